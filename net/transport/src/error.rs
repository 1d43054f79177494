//! The error that is returned when the transport cannot start.

use std::io;
use std::net::SocketAddr;

/// Why a node cannot join the swarm.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node cannot listen on the address.
    #[error("cannot listen for other nodes on {address}: {error}")]
    Listen {
        address: SocketAddr,
        /// The error from the operating system.
        #[source]
        error: io::Error,
    },
    /// Anything else.
    #[error("{0}")]
    Other(String),
}
