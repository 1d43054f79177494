//! The connection that a request came over.

pub mod activity;
pub mod proxy;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use dockless_meta::NodeId;

use crate::connection::activity::Activity;
use crate::objects::ObjectApi;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// A TCP connection from this address.
    Tcp(SocketAddr),
    /// A connection over a unix socket.
    Unix,
    /// Another member of the swarm, authenticated by its key.
    Member(NodeId),
    /// A guest, which passes on the requests of its clients.
    Guest(Guest),
}

/// A node that has proved that it has a guest token. That gives it no permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guest {
    /// Its key.
    pub node: NodeId,
    pub address: Option<IpAddr>,
    /// The issuer of its token.
    pub issuer: NodeId,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix => f.write_str("unix"),
            Self::Member(node) => write!(f, "member {node:?}"),
            Self::Guest(guest) => write!(f, "guest {:?}", guest.node),
        }
    }
}

/// Whether the connection is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Plain HTTP.
    Http,
    /// HTTP over TLS.
    Https,
}

impl Scheme {
    /// As in a URL.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

/// The connection of a request.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The other end.
    pub peer: Peer,
    /// Plain or encrypted.
    pub scheme: Scheme,
    /// Whether `/admin/v1` is served: only on the operator's socket.
    pub admin: bool,
    /// Whether only the health and the metrics are served, as at `http.debug.addr` of distribution.
    pub debug: bool,
    /// Whether requests are refused because the listener accepts only HTTPS.
    pub refuse_plain: bool,
    /// Answers the requests instead of the registry.
    pub objects: Option<Arc<dyn ObjectApi>>,
    /// Tracks progress for the timeouts; `None` without a socket.
    pub activity: Option<Arc<Activity>>,
}

impl Connection {
    /// A connection without a socket, for requests from within the process.
    pub fn new(peer: Peer, scheme: Scheme, admin: bool) -> Self {
        Self { peer, scheme, admin, debug: false, refuse_plain: false, objects: None, activity: None }
    }
}
