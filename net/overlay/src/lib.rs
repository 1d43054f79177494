//! Decides which members of a swarm a node knows, asks and gives replicas to. No I/O and no clock.
//!
//! Members and repositories have a [`Position`]. The storage members closest to a repository keep its [`Directory`]
//! entry, which a [`Lookup`] finds, and [`placement`] chooses its replica holders near them, among which [`spread`]
//! divides a large repository. [`table`] bounds what a node remembers of other members, and [`absence`] decides when
//! lost members may have had the only copies.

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
