//! Swarms: a client pushes to one node, and clients of the other nodes pull.

mod artifacts;
mod beside;
mod clients;
mod engines;
mod extra;
pub(crate) mod members;
mod nat;
mod pair;
