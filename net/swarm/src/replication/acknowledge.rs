//! Delays the response to a client's push or deletion until other members have confirmed replicas.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_peers::LocalReplicas as _;
use dockless_registry::{Copies, NamesError};
use dockless_runtime::timeout;
use dockless_transport::Member;

use super::{RETRY_MIN, Replication};

/// How long a push waits for `swarm.acknowledge` replicas. Many proxies give up after a minute, and would hide the
/// reason.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(50);
/// The maximum total wait, which applies while a member keeps reporting that it is still copying.
const ACKNOWLEDGED_WHILE_COPYING: Duration = Duration::from_secs(600);

/// How long a push waits for a second copy if `swarm.acknowledge` is not set. Clients give up after 30 seconds.
const SECOND_COPY_WITHIN: Duration = Duration::from_secs(10);

impl Replication {
    /// Replicates a change that a client made here. Returns when `swarm.acknowledge` nodes have it.
    pub(crate) async fn acknowledge(
        self: &Arc<Self>,
        repository: &RepositoryName,
        is_push: bool,
    ) -> Result<Copies, NamesError> {
        let settings = &self.peers.sharing.settings;
        let required = settings.required_copies();
        if required > 1 && self.peers.sharing.is_withheld_as_private(repository) {
            return Err(NamesError::PrivateNotReplicated { required, repository: repository.clone() });
        }
        if !self.needs_replicas(repository) {
            return Ok(Copies::Enough);
        }
        let index = self.peers.registry.stored().view()?.index();
        self.state.tracker.lock().note_change(repository, index, Duration::ZERO);
        self.state.progress.send_replace(());
        // The replica of a node that is leaving is not enough, and the replica of a cache node does not count.
        let own = usize::from(!self.peers.is_cache());
        let wanted = required.max(own + usize::from(self.state.is_leaving()));
        if wanted > own {
            self.require_copies(repository, index, own, wanted).await?;
        } else if is_push && settings.acknowledge.is_none() && self.expects_others() {
            let copies = self.peers.until_stopped(self.await_second_copy(repository, index)).await;
            return Ok(copies.unwrap_or(Copies::OnlyHere));
        }
        Ok(Copies::Enough)
    }

    /// Whether the swarm is expected to have other storage members. A new member may not have met any yet.
    fn expects_others(&self) -> bool {
        self.peers.known_storage_members() > 1 || self.peers.join.record().is_filling
    }

    /// Waits until `wanted` nodes have the changes up to `index` in this node's log. `own` is 1 if this node's replica
    /// counts, and otherwise 0.
    async fn require_copies(
        self: &Arc<Self>,
        repository: &RepositoryName,
        index: u64,
        own: usize,
        wanted: usize,
    ) -> Result<(), NamesError> {
        let clock = &*self.peers.runtime.clock;
        let begun = clock.monotonic();
        let mut progress = self.state.progress.subscribe();
        loop {
            let members = self.locator.present();
            let (copies, copying_at, problem) = {
                let mut tracker = self.state.tracker.lock();
                let tracked = tracker.repositories.entry(repository.clone()).or_default();
                let others = tracked.fewest_replicas(&members, index, Member::is_reachable);
                // A repository is exempt if this node is a cache and has changed nothing in it. No copies are needed
                // then.
                let copies = if tracked.is_exempt { wanted } else { own + others };
                (copies, tracked.copying_at, tracked.problem())
            };
            if copies >= wanted {
                return Ok(());
            }
            let until = copying_at.unwrap_or(begun).max(begun) + ACKNOWLEDGED_WITHIN;
            if clock.monotonic() > until.min(begun + ACKNOWLEDGED_WHILE_COPYING) {
                let problem = problem.unwrap_or_else(|| "too few members respond".to_owned());
                return Err(NamesError::TooFewReplicas { confirmed: copies, required: wanted, problem });
            }
            self.replicate(repository, &members);
            if self.peers.until_stopped(timeout(clock, RETRY_MIN, progress.changed())).await.is_none() {
                return Err(NamesError::Reconnecting);
            }
        }
    }

    /// Waits until one other member confirms the change. Gives up early if no confirmation can be expected soon.
    async fn await_second_copy(self: &Arc<Self>, repository: &RepositoryName, index: u64) -> Copies {
        let clock = &*self.peers.runtime.clock;
        let until = clock.monotonic() + SECOND_COPY_WITHIN;
        let mut progress = self.state.progress.subscribe();
        loop {
            let members = self.locator.present();
            {
                let mut tracker = self.state.tracker.lock();
                let tracked = tracker.repositories.entry(repository.clone()).or_default();
                let is_copied = |index| tracked.fewest_replicas(&members, index, Member::is_reachable) > 0;
                if is_copied(index) {
                    return Copies::Enough;
                }
                // Do not wait while an earlier push is overdue: each manifest of an image would wait again behind the
                // same slow copy.
                let is_behind = tracked.overdue.is_some_and(|earlier| !is_copied(earlier));
                if is_behind || tracked.is_settled || !members.values().any(Member::is_reachable) {
                    return Copies::OnlyHere;
                }
                if clock.monotonic() >= until {
                    tracked.overdue = Some(index);
                    return Copies::OnlyHere;
                }
            }
            self.replicate(repository, &members);
            // Check again when replication makes progress or the timeout expires.
            let _ = timeout(clock, RETRY_MIN, progress.changed()).await;
        }
    }
}
