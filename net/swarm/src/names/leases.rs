//! This node's leases on hot tags, which many members read. While a lease holds, the node answers for the tag without
//! asking other members.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::{Findings, Lease, Leasing, Purpose};
use dockless_peers::LookupRequest;
use dockless_peers::wire::position;
use dockless_runtime::Lru;
use parking_lot::Mutex;

use super::NameResolver;

/// The number of hot tags that are remembered.
const LEASES_MAX: usize = 1_000;

/// Leases by repository and tag.
pub(super) struct Leases(Lru<(RepositoryName, Reference), Arc<Mutex<Lease>>>);

impl Default for Leases {
    fn default() -> Self {
        Self(Lru::new(LEASES_MAX))
    }
}

impl Leases {
    fn find(&self, repository: &RepositoryName, name: &Reference) -> Option<Lease> {
        self.0.get(&(repository.clone(), name.clone())).map(|lease| *lease.lock())
    }

    fn change<T>(
        &self,
        repository: &RepositoryName,
        name: &Reference,
        change: impl FnOnce(&mut Lease) -> T,
    ) -> T {
        change(&mut self.0.get_or_insert_with(&(repository.clone(), name.clone()), 0, Arc::default).lock())
    }

    /// How much longer the ledger of this node is known to be current for a tag.
    pub(crate) fn left(
        &self,
        repository: &RepositoryName,
        name: &Reference,
        now: Duration,
    ) -> Option<Duration> {
        self.find(repository, name)?.left(now)
    }

    /// Extends the lease on a tag with the result of a lookup whose changes are merged.
    pub(crate) fn extend(
        &self,
        repository: &RepositoryName,
        name: &Reference,
        begun: Duration,
        found: &Findings,
    ) {
        if found.lease.is_some() || self.find(repository, name).is_some() {
            self.change(repository, name, |lease| lease.extend(begun, found.lease));
        }
    }
}

impl NameResolver {
    /// The lease that this node passes on to a reader. With many readers, this node gets or renews the lease in the
    /// background, so that no member waits for another on behalf of a third.
    pub(super) fn lease_for_reader(
        self: &Arc<Self>,
        repository: &RepositoryName,
        name: &Reference,
        reader: Leasing,
    ) -> Option<Duration> {
        // A mirror does not merge what other members know.
        if self.peers.registry.is_mirrored(repository) {
            return None;
        }
        let key = position(repository);
        let now = self.peers.runtime.clock.monotonic();
        let distance = key.distance(self.peers.position);
        if self.locator.has_many_readers(repository, now)
            && self.leases.change(repository, name, |lease| lease.begin_renewal(reader, distance, now))
        {
            let resolver = self.clone();
            let repository = repository.clone();
            let names = [name.clone()];
            self.peers.spawn("lease on a tag", async move {
                let read = LookupRequest::new(&repository, Some(&names), Purpose::Read);
                resolver.look_up_names(LookupRequest { leasing: Leasing::Renews(distance), ..read }).await;
                let now = resolver.peers.runtime.clock.monotonic();
                resolver.leases.change(&repository, &names[0], |lease| lease.end_renewal(now));
            });
        }
        self.leases.left(repository, name, now)
    }
}
