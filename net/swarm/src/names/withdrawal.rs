//! Takes back the announcement of a change of tags that was not made, such as a refused push.
//!
//! Otherwise, if this node then went away, other members would assume that it has a newer image, and fail pulls of
//! these tags: see [`super::awaited`].

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_meta::{NodeId, Stamp};
use dockless_oci::{Reference, RepositoryName};
use dockless_peers::calls;
use dockless_peers::wire::Withdrawal;

use super::NameResolver;

/// An announcement of this node. When it is dropped, it is withdrawn unless one of its tags has changed.
pub(crate) struct OwnAnnouncement {
    resolver: Arc<NameResolver>,
    withdrawal: Withdrawal,
    /// The members that have received the announcement.
    receivers: BTreeSet<NodeId>,
    /// The latest change of each tag at the time of the announcement.
    stamps_before: Vec<Option<Stamp>>,
}

impl OwnAnnouncement {
    pub(super) fn new(
        resolver: Arc<NameResolver>,
        repository: &RepositoryName,
        names: &[Reference],
        mut receivers: BTreeSet<NodeId>,
    ) -> Self {
        receivers.remove(&resolver.peers.discovery.id());
        let names = names.iter().map(ToString::to_string).collect();
        let withdrawal = Withdrawal { repository: repository.clone(), names };
        let stamps_before = stamps_of_tags(&resolver, &withdrawal).unwrap_or_default();
        Self { resolver, withdrawal, receivers, stamps_before }
    }
}

/// The latest change of each tag among the names; `None` if the ledger cannot be read.
fn stamps_of_tags(resolver: &NameResolver, withdrawal: &Withdrawal) -> Option<Vec<Option<Stamp>>> {
    let view = resolver.peers.registry.stored().view().ok()?;
    let mut stamps = Vec::new();
    for tag in withdrawal.names().iter().filter(|name| matches!(name, Reference::Tag(_))) {
        let change = view.change(&withdrawal.repository, tag).ok()?;
        stamps.push(change.map(|change| change.stamp));
    }
    Some(stamps)
}

impl Drop for OwnAnnouncement {
    fn drop(&mut self) {
        if self.stamps_before.is_empty() {
            return;
        }
        let stamps = stamps_of_tags(&self.resolver, &self.withdrawal);
        if stamps.as_ref() != Some(&self.stamps_before) {
            return;
        }
        let request = calls::Withdraw::request(&self.withdrawal);
        let receivers = Vec::from_iter(std::mem::take(&mut self.receivers));
        let client = self.resolver.peers.client.clone();
        self.resolver.peers.spawn("withdraw an announcement", async move {
            // A member that misses this keeps the announcement. That is the cautious side.
            client.ask_all(&receivers, request).await;
        });
    }
}
