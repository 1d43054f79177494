//! Swarms: equal nodes that serve each other's images.
//!
//! A [`Swarm`] manages the membership of a node. It provides the registry with content of other members
//! ([`SwarmSource`]) and with their changes of tags ([`Names`](dockless_registry::Names)), handles requests of other
//! members, and ensures that each repository has enough copies. Nothing is trusted: content is verified by its digest,
//! and changes of tags by the signature of the node that made them.

mod absence;
mod accepted;
mod announce;
mod claims;
mod client;
mod clocks;
mod copies;
mod directory;
mod download;
pub mod fuzz;
mod holders;
mod leases;
mod lookup;
mod membership;
mod names;
mod node_keys;
mod ownership;
mod patience;
mod pieces;
mod positions;
mod ranges;
mod requests;
mod rotation;
mod settings;
mod sharing;
mod source;
mod standing;
mod state;
mod status;
mod swarm;
mod upload_limit;
mod uses;
mod wire;

pub use dockless_transport::{SwarmToken as Token, TokenError, with_port as address};
pub use requests::{Request, Response};
pub use settings::{Private, Role, Settings};
pub use source::SwarmSource;
pub use swarm::{Swarm, SwarmError};

/// Locks state that is valid after each step, even after a panic.
fn lock<T>(state: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
