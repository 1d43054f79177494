//! The state of replication. Only [`Replication`](super::Replication) changes it; lookups read it as [`LocalReplicas`].
//!
//! An *offer* asks a member to store a replica, and the *replica holders* are the members chosen to store a repository.
//! A *spread* repository has its blobs divided into *parts* with different holders.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_overlay::spread::Parts;
use dockless_peers::{LocalReplicas, ReplicaRole, Response, State};
use dockless_transport::Member;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::spread::Spread;
use super::tracker::{Tracked, Tracker};

/// The replication state of a node. Only `spread` is saved; the rest is rebuilt after a restart.
#[derive(Default)]
pub(crate) struct ReplicaState {
    pub(super) tracker: Mutex<Tracker>,
    /// Notified when an offer or a lookup ends, or a push waits.
    pub(super) progress: watch::Sender<()>,
    /// The requests of other members that are in progress.
    pub(super) jobs: Mutex<HashMap<JobKey, Job>>,
    /// The members that were away when a new member joined, which may replace them. The value is the start of the
    /// absent member's session, so the entry stops applying when that member returns.
    pub(super) replaced: Mutex<BTreeMap<NodeId, u64>>,
    pub(super) leaving: AtomicBool,
    /// The repository whose surplus replica is being evicted. If only blobs are evicted and the manifests stay, the
    /// second value has the parts of those blobs.
    releasing: Mutex<Option<(RepositoryName, Option<Parts>)>>,
    /// Held by a [`Releasing`], so that only one eviction runs at a time.
    releases: tokio::sync::Mutex<()>,
    /// No cached image is evicted before this time, because the replica holders did not answer.
    pub(super) unconfirmed_until: Mutex<Duration>,
    pub(super) spread: Mutex<Spread>,
}

/// While this exists, the node does not confirm to other members that it stores the content that it is giving up.
pub(super) struct Releasing<'a> {
    state: &'a ReplicaState,
    _alone: tokio::sync::MutexGuard<'a, ()>,
}

impl Drop for Releasing<'_> {
    fn drop(&mut self) {
        *self.state.releasing.lock() = None;
    }
}

/// Identifies a request that its sender repeats until it gets the result.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct JobKey {
    pub(super) sender: NodeId,
    /// The digest of its body.
    request: Digest,
}

/// The background work for one request of another member.
pub(super) struct Job {
    pub(super) repository: RepositoryName,
    pub(super) response: watch::Receiver<Option<Response>>,
    pub(super) finished_at: Option<Duration>,
}

impl JobKey {
    pub(super) fn new(sender: NodeId, body: &[u8]) -> Self {
        Self { sender, request: Digest::sha256(body) }
    }
}

impl ReplicaState {
    pub(crate) async fn load(files: &State) -> Arc<Self> {
        let spread = Mutex::new(files.load("spread").await);
        Arc::new(Self { spread, ..Self::default() })
    }

    /// Begins to give up a repository, or only some `parts` of it.
    pub(super) async fn begin_release(
        &self,
        repository: &RepositoryName,
        parts: Option<Parts>,
    ) -> Releasing<'_> {
        let _alone = self.releases.lock().await;
        *self.releasing.lock() = Some((repository.clone(), parts));
        Releasing { state: self, _alone }
    }

    /// Waits for the offers of a repository that are being stored now, but not for later ones.
    pub(super) async fn until_offers_are_stored(&self, repository: &RepositoryName) {
        let responses: Vec<_> = {
            let jobs = self.jobs.lock();
            jobs.values()
                .filter(|job| job.repository == *repository)
                .map(|job| job.response.clone())
                .collect()
        };
        for mut response in responses {
            // An error means that the job was cancelled, which ends it too.
            let _ = response.wait_for(Option::is_some).await;
        }
    }

    /// Whether this node is giving up a repository, or any of these `parts`. It must not confirm them then: otherwise
    /// two nodes could each delete their replica, relying on the other's.
    pub(super) fn is_giving_up(&self, repository: &RepositoryName, parts: Option<Parts>) -> bool {
        self.is_leaving()
            || self.releasing.lock().as_ref().is_some_and(|(name, released)| {
                name == repository
                    && released.zip(parts).is_none_or(|(released, asked)| released & asked != Parts::NONE)
            })
    }
}

impl LocalReplicas for ReplicaState {
    fn role_in(&self, repository: &RepositoryName) -> ReplicaRole {
        let role = |tracked: &Tracked| ReplicaRole {
            is_holder: tracked.is_holder,
            is_handed_over: tracked.is_handed_over,
            has_parts: tracked.has_parts(),
        };
        self.tracker.lock().repositories.get(repository).map(role).unwrap_or_default()
    }

    fn confirmed_holders(&self, repository: &RepositoryName) -> BTreeSet<NodeId> {
        let tracker = self.tracker.lock();
        let replicas = tracker.repositories.get(repository).into_iter().flat_map(|tracked| &tracked.replicas);
        replicas.filter(|(_, replica)| replica.confirmation.is_some()).map(|(node, _)| *node).collect()
    }

    fn partners(&self) -> BTreeMap<NodeId, bool> {
        let mut partners = BTreeMap::new();
        for tracked in self.tracker.lock().repositories.values() {
            for node in tracked.replicas.keys() {
                // The value says whether this node must notice the loss of the member.
                *partners.entry(*node).or_default() |= !tracked.is_handed_over || tracked.has_parts();
            }
        }
        partners
    }

    fn senders(&self, repository: &RepositoryName) -> Vec<NodeId> {
        let jobs = self.jobs.lock();
        let active =
            jobs.iter().filter(|(_, job)| job.repository == *repository && job.finished_at.is_none());
        active.map(|(key, _)| key.sender).collect()
    }

    fn is_spread(&self, repository: &RepositoryName) -> bool {
        self.spread.lock().contains(repository)
    }

    fn is_replaced(&self, member: &Member) -> bool {
        self.replaced.lock().get(&member.node) == Some(&member.session_ms)
    }

    fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
    }
}
