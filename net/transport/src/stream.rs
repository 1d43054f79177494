//! Authenticated connections between members.

use std::net::SocketAddr;

use dockless_meta::NodeId;
use dockless_runtime::Duplex;

/// An encrypted connection to an authenticated member.
pub type PeerStream = Box<dyn Duplex>;

/// A connection on which another member sends HTTP requests.
pub struct IncomingStream {
    /// The node that sends the requests.
    pub node: NodeId,
    /// Its address; `None` if another member relays the connection.
    pub address: Option<SocketAddr>,
    /// The connection.
    pub stream: PeerStream,
}
