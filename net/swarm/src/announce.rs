//! Lists the repositories of this node, and announces them by Kademlia provider records while a large swarm has members
//! of releases without directories.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_registry::Error;
use dockless_runtime::Shutdown;

use crate::directory::key_of;
use crate::swarm::Running;

/// Half of the size up to which those releases ask all members, because another member may know more members than this one.
const MEMBERS_MIN: usize = 16;

/// How often the node looks for new repositories.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The time after which an announcement is repeated: half of its validity.
const REPEATED_AFTER: Duration = Duration::from_secs(12 * 3600);

/// The time between two announcements, each of which sends requests to some 20 members. At this rate, 100,000
/// repositories take three hours.
const PAUSE: Duration = Duration::from_millis(100);

/// The number of repositories that are read from the ledger at once.
const PAGE: usize = 1_000;

impl Running {
    /// Announces the repositories of this node until it leaves the swarm.
    pub(crate) async fn keep_announcing(self: Arc<Self>, shutdown: Shutdown) {
        let mut announced = BTreeMap::new();
        let clock = &self.runtime.clock;
        loop {
            tokio::select! {
                () = shutdown.requested() => return,
                () = clock.sleep(LOOK_EVERY) => {}
            }
            if self.discovery.members().len() < MEMBERS_MIN || !self.has_earlier_releases() {
                continue;
            }
            let had = std::mem::take(&mut announced);
            let mut offered = self.engine_repositories().await;
            offered.extend(self.shared_here().unwrap_or_default());
            for repository in offered {
                let now = clock.monotonic();
                let last = had.get(&repository).copied().filter(|at| now < *at + REPEATED_AFTER);
                if last.is_none() {
                    self.discovery.provide(&key_of(&repository)).await;
                    tokio::select! {
                        () = shutdown.requested() => return,
                        () = clock.sleep(PAUSE) => {}
                    }
                }
                announced.insert(repository, last.unwrap_or(now));
            }
            for gone in had.keys().filter(|repository| !announced.contains_key(*repository)) {
                self.discovery.withdraw(&key_of(gone)).await;
            }
        }
    }

    /// The shared repositories of which this node has a manifest.
    pub(crate) fn shared_here(&self) -> Result<Vec<RepositoryName>, Error> {
        self.repositories_here(|repository| self.sharing.is_shared(repository))
    }

    /// The pushed repositories that the settings keep on this node alone.
    pub(crate) fn unshared_here(&self) -> Result<Vec<RepositoryName>, Error> {
        self.repositories_here(|name| !self.sharing.is_shared(name) && !self.registry.is_mirrored(name))
    }

    fn repositories_here(
        &self,
        is_wanted: impl Fn(&RepositoryName) -> bool,
    ) -> Result<Vec<RepositoryName>, Error> {
        let view = self.registry.snapshot()?;
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let page = view.repositories(after.as_deref(), PAGE)?;
            let Some(last) = page.last() else { return Ok(found) };
            after = Some(last.to_string());
            found.extend(page.into_iter().filter(&is_wanted));
        }
    }
}
