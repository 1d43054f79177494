//! Decides which members of a swarm a node knows, asks and gives replicas to. This crate does no I/O and reads no
//! clock.
//!
//! Members and repositories have a [`Position`] in the key space of Kademlia. The storage members closest to a
//! repository keep its [`Directory`] entry, which lists the members that have the repository. A [`Lookup`] finds that
//! entry.
//!
//! The module [`placement`] chooses the members that hold a repository's replicas, and the module [`spread`] divides a
//! large repository among more members. The module [`table`] bounds what a node remembers of other members. The module
//! [`absence`] decides when lost members may have had the only copies.

pub mod absence;
mod directory;
mod lease;
mod lookup;
pub mod placement;
mod position;
mod spacing;
pub mod spread;
pub mod table;
#[cfg(test)]
mod tests;
mod witnesses;

pub use directory::{
    ANSWERS_REUSED_FOR, ASKED_MAX, Claim, DIRECTORY_MEMBERS, Directory, Handover, Listing, Neighbour, Query,
};
pub use lease::{LEASE, Lease, Leasing};
pub use lookup::{Findings, Lookup, Purpose, Reply};
pub use position::Position;
