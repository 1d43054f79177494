//! Tracks the addresses of the bootstrap names: the configured host names at which a node looks for members of its
//! swarm. This lets the node tell the operator why it cannot reach one of these addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::Mutex;

/// Why the node at a bootstrap address is not a reachable member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreached {
    /// No handshake was completed.
    Silent,
    /// The node's certificate was derived from another swarm secret.
    OtherSecret,
}

/// The addresses from the latest DNS lookup of the bootstrap names.
#[derive(Default)]
pub(crate) struct BootstrapAddresses(Mutex<BTreeMap<SocketAddr, Unreached>>);

impl BootstrapAddresses {
    /// Replaces the addresses, and keeps what is known about the addresses that remain.
    pub(crate) fn replace(&self, addresses: Vec<SocketAddr>) {
        let mut known = self.0.lock();
        let with_state = |address| (address, known.get(&address).copied().unwrap_or(Unreached::Silent));
        *known = addresses.into_iter().map(with_state).collect();
    }

    /// Records the result of a TLS handshake. Does nothing unless `address` is a bootstrap address.
    pub(crate) fn note_handshake(&self, address: SocketAddr, error: Option<&std::io::Error>) {
        let cause = error.and_then(|error| error.get_ref()?.downcast_ref::<rustls::Error>());
        if let Some(state) = self.0.lock().get_mut(&address) {
            let is_foreign = matches!(cause, Some(rustls::Error::InvalidCertificate(_)));
            *state = if is_foreign { Unreached::OtherSecret } else { Unreached::Silent };
        }
    }

    pub(crate) fn all(&self) -> BTreeMap<SocketAddr, Unreached> {
        self.0.lock().clone()
    }
}
