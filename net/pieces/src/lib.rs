//! The exchange of pieces between nodes that want the same blob at the same time.
//!
//! Each node tells its neighbours which pieces it lacks, and each sender decides by itself which piece it sends to whom
//! ([`Exchange`]). Nodes that pull together form a [`Chain`] instead, in which each node passes all pieces on to the
//! next, for as long as the chain is fast. A chain spreads a blob to all nodes in about the time of one transfer.
//! Nothing here does I/O or reads a clock: the caller sends the [`Message`]s, verifies the pieces and stores them.

mod chain;
mod control;
mod exchange;
pub mod fuzz;
mod laggards;
mod message;
mod piece_set;
mod place;
mod queue;
#[cfg(test)]
mod simulation;
mod slots;
mod traffic;

pub use chain::{Chain, Survey, UNQUEUED_NODES_MAX};
pub use control::Control;
pub use exchange::{Due, Exchange, INBOUND_MAX, Status, Urgency};
pub use laggards::{BLOCK_BYTES_MAX, Laggards};
pub use message::{HEADER_BYTES, Message, MessageError, message_length};
pub use piece_set::PieceSet;
pub use place::{Place, Role};
pub use queue::{PREDECESSORS, Queue, Ticket};
pub use slots::Slots;
pub use traffic::Traffic;
