//! Named Data Networking: packet format v0.3, link protocol NDNLPv2, signatures, segment fetching, and the tables of a
//! forwarder. Nothing here does I/O or reads a clock: callers pass bytes and times in, and send what comes out.

pub mod blob;
pub mod command;
pub mod data;
pub mod fetch;
pub mod forwarder;
pub mod fuzz;
pub mod identity;
pub mod interest;
pub mod keychain;
pub mod link;
pub mod name;
pub mod signature;
#[cfg(test)]
mod tests;
pub mod tlv;
mod window;

pub use data::{Data, DataFields};
pub use identity::Identity;
pub use interest::{Interest, InterestFields};
pub use link::LpPacket;
pub use name::{Component, Name};
pub use signature::{Signer, Verifier};
pub use tlv::Malformed;

/// The largest packet that all known forwarders accept, link headers included (`MAX_NDN_PACKET_SIZE` of ndn-cxx). They
/// close a connection that sends more.
pub const PACKET_BYTES_MAX: usize = 8800;
