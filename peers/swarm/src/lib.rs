//! Swarms: equal nodes that serve each other's images.
//!
//! A [`Swarm`] manages the membership of a node. It provides the registry with content of other members
//! ([`SwarmSource`]) and with their changes of tags ([`Names`](dockless_registry::Names)), handles requests of other
//! members, and ensures that each repository has enough copies. Nothing is trusted: content is verified by its digest,
//! and changes of tags by the signature of the node that made them.

mod announce;
mod beside;
mod client;
mod copies;
mod download;
mod holders;
mod names;
mod ownership;
mod pieces;
mod positions;
mod requests;
mod settings;
mod sharing;
mod source;
mod state;
mod status;
mod swarm;
mod token;
mod upload_limit;
mod wire;

pub use beside::{Beside, BesideAddress, BesideAddressError};
pub use requests::{Request, Response};
pub use settings::{Private, Settings};
pub use source::SwarmSource;
pub use swarm::{Swarm, SwarmError};
pub use token::{Token, TokenError, with_port as address};
