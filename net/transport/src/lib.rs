//! Finds the nodes of a swarm and their addresses.
//!
//! A [`Discovery`] keeps connections to a bounded number of members, and finds more members through these connections,
//! mDNS and host names. The swarm's Kademlia table introduces new nodes, and finds the addresses of members. All
//! connections use mutual TLS with certificates that are derived from the swarm's [`Secret`], so that only members can
//! connect. HTTP between nodes uses the same port and certificates: [`Discovery::connect`] and [`Incoming`]. Answers of
//! other nodes are only hints, which the caller must verify.

mod actor;
mod addresses;
mod bootstrap;
mod certificate;
mod channel;
mod congestion;
mod dial;
mod dial_back;
mod discovery;
mod error;
mod guest;
mod http_streams;
mod identity;
mod libp2p_links;
pub mod links;
mod member;
mod parting;
mod protocol;
mod secret;
mod settings;
mod shared;
mod stream;
#[cfg(test)]
mod tests;
mod token;
mod transport;

pub use bootstrap::Unreached;
pub use channel::{Accepted, SecureChannel};
pub use discovery::Discovery;
pub use error::StartError;
pub use guest::{GuestStream, GuestToken, Issuer, Permit, has_signed_certificates};
pub use identity::{NodeKey, position_of, position_of_node, verify};
pub use member::{Contact, Member};
pub use protocol::{Incompatible, PREVIOUS_RELEASE, Protocol};
pub use secret::{Former, SECRET_BYTES, Secret, SecretNote, SecretReport};
pub use settings::{LookupCounters, Settings};
pub use stream::{IncomingStream, PeerStream};
pub use token::{ClusterToken, JoinToken, SwarmToken, TokenError, TokenKind, last_word, with_port};
pub use transport::Incoming;
