//! This node's leases on hot tags, meaning tags that many members read. While a lease holds, the node answers for the
//! tag without asking other members.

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

    /// The time left on the lease for a tag. For this long, this node's record of the tag is known to be current.
    pub(crate) fn left(
        &self,
        repository: &RepositoryName,
        name: &Reference,
        now: Duration,
    ) -> Option<Duration> {
        self.find(repository, name)?.left(now)
    }

    /// Extends the lease on a tag with the result of a lookup that started at `begun`. The changes that the lookup
    /// found must already be merged.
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
    /// Returns the time left on this node's lease, to pass it on to a member that reads the tag.
    ///
    /// If there are many readers, this node also gets or renews its lease. It does so in the background, so that the
    /// reader never waits for a request to a third member.
    pub(super) fn lease_for_reader(
        self: &Arc<Self>,
        repository: &RepositoryName,
        name: &Reference,
        reader: Leasing,
    ) -> Option<Duration> {
        // A mirror has no lease to pass on, because it does not merge what other members know.
        if self.peers.registry.is_mirrored(repository) {
            return None;
        }
        // Members and repositories have positions in one key space. Leases are renewed from the members that store the
        // repository, or from members that are closer to the repository.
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
