//! The permits of this guest (a node that pulls through a swarm without being a member), and those that other guests
//! have shown to it. A permit is a member's signed statement that a guest may read a blob. Permits alone decide which
//! guest gets a blob.

use std::sync::Arc;

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Clock, Lru};
use dockless_transport::Permit;

/// The number of remembered permits of this guest: enough for the layers that it pulls in a few minutes.
const OWN_MAX: usize = 2_000;

/// The number of remembered permits of other guests, about 150 bytes each.
const SHOWN_MAX: usize = 20_000;

pub struct Permits {
    clock: Arc<dyn Clock>,
    /// The id of this guest.
    node: NodeId,
    /// The key that must have signed each permit.
    issuer: NodeId,
    /// This guest's permits, each with the repository from which a client pulls the blob.
    own: Lru<Digest, (RepositoryName, Permit)>,
    /// Until when a guest may receive a blob, in milliseconds since 1970.
    shown: Lru<(NodeId, Digest), u64>,
}

impl Permits {
    pub(crate) fn new(clock: Arc<dyn Clock>, node: NodeId, issuer: NodeId) -> Self {
        Self { clock, node, issuer, own: Lru::new(OWN_MAX), shown: Lru::new(SHOWN_MAX) }
    }

    /// Records and returns a permit that a member has issued to this guest; `None` if it is invalid.
    pub(crate) fn keep_own(&self, repository: &RepositoryName, text: &str) -> Option<Permit> {
        let permit = self.verify(&self.node, text)?;
        self.own.insert(permit.digest.clone(), (repository.clone(), permit.clone()));
        Some(permit)
    }

    /// The valid permit of this guest for a blob.
    pub fn own(&self, digest: &Digest) -> Option<(RepositoryName, Permit)> {
        self.own.get(digest).filter(|(_, permit)| self.clock.unix_ms() < permit.expires_ms)
    }

    /// Records a permit that came over a connection with `node`, and returns its blob; `None` if it is invalid.
    pub(crate) fn accept(&self, node: &NodeId, text: &str) -> Option<Digest> {
        let Permit { digest, expires_ms, .. } = self.verify(node, text)?;
        self.shown.insert((*node, digest.clone()), expires_ms);
        Some(digest)
    }

    /// Whether `node` may receive a blob now.
    pub fn allows(&self, node: &NodeId, digest: &Digest) -> bool {
        self.shown.get(&(*node, digest.clone())).is_some_and(|until_ms| self.clock.unix_ms() < until_ms)
    }

    fn verify(&self, holder: &NodeId, text: &str) -> Option<Permit> {
        Permit::parse(text).filter(|permit| permit.is_valid(&self.issuer, holder, self.clock.unix_ms()))
    }
}
