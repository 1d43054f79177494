//! Assigns jobs: work that one node does on behalf of all members of its cluster or swarm. Each member announces
//! *offers*, which are the jobs that it can do. This module also passes requests between the members.
//!
//! Each member decides independently who does a job, and chooses among the members that it can reach. When the chosen
//! member is lost, the next one takes over. During a network partition, both sides may do the same job.

mod queries;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::async_trait;
use parking_lot::Mutex;
use serde_json::Value;

pub use self::queries::{Queries, QueryHandler, Unanswered};

/// Maps the name of each job that a member can do to the details of its offers. A job has one offer for each of its
/// entries in the member's settings.
pub type Offers = BTreeMap<String, Vec<Value>>;

/// The priority of a member for jobs. Earlier variants get a job first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// The leader of a cluster.
    Leader,
    /// Another member of a cluster, or a storage member of a swarm.
    Storage,
    /// A member of a swarm that keeps no replicas.
    Cache,
}

/// A member that may do jobs.
#[derive(Clone, Debug)]
pub struct Worker {
    /// Its id in the cluster or swarm.
    pub id: String,
    /// Its display name.
    pub name: String,
    pub rank: Rank,
    /// Whether it can work now.
    pub is_reachable: bool,
    /// Whether the member has the same accounts, settings and keys as this node. In the entry for this node itself,
    /// whether this node shares them with other members.
    pub shares_state: bool,
    /// What it last offered; `None` if that is unknown.
    pub offers: Option<Arc<Offers>>,
}

impl Worker {
    /// The details of its offers for a job.
    #[must_use]
    pub fn details(&self, job: &str) -> &[Value] {
        self.offers.as_ref().and_then(|offers| offers.get(job)).map_or(&[][..], Vec::as_slice)
    }
}

/// What kind of registry a node is part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// The node runs by itself.
    Alone,
    /// All members have the same ledger (metadata database).
    Cluster,
    /// Each member has its own ledger.
    Swarm,
}

/// A snapshot of this node and the other members.
#[derive(Clone, Debug)]
pub struct Workers {
    /// Whether they form a cluster, a swarm or neither.
    pub topology: Topology,
    /// This node.
    pub own: Worker,
    /// The other members.
    pub others: Vec<Worker>,
    /// Whether this node knows enough to assign jobs. False just after the node has started, and while its cluster has
    /// no leader.
    pub is_settled: bool,
}

impl Workers {
    /// This node and the others.
    pub fn all(&self) -> impl Iterator<Item = &Worker> {
        std::iter::once(&self.own).chain(&self.others)
    }

    /// The reachable members for which `qualify` is true, in the order in which they get the work named `key`.
    ///
    /// Any two members are in the same order on every node (rendezvous hashing).
    pub fn ranked(&self, key: &str, qualify: impl Fn(&Worker) -> bool) -> Vec<&Worker> {
        let mut found: Vec<_> = self.all().filter(|worker| worker.is_reachable && qualify(worker)).collect();
        found.sort_by_cached_key(|worker| {
            (worker.rank, Digest::sha256(format!("{key} {}", worker.id).as_bytes()))
        });
        found
    }

    /// Whether a member is this node.
    #[must_use]
    pub fn is_own(&self, worker: &Worker) -> bool {
        worker.id == self.own.id
    }

    /// Whether the offers of all members are known, except those of caches.
    #[must_use]
    pub fn knows_all_offers(&self) -> bool {
        self.others.iter().all(|worker| worker.offers.is_some() || worker.rank == Rank::Cache)
    }
}

/// Why another member did not handle a request.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// The member does not know the request, or does not share the repository with this node.
    #[error("the member does not take such requests")]
    Refused,
    /// The request failed, but a later attempt may succeed.
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}

impl JobError {
    /// Wraps the cause of a failure.
    pub fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Failed(error.into())
    }
}

/// A request from one member of a swarm to a handler on another member.
#[derive(Clone, Debug)]
pub struct JobRequest {
    /// The name under which the handler was registered with [`Jobs::handle`].
    pub kind: String,
    /// The repository that it concerns. Both members must share it.
    pub repository: RepositoryName,
    /// The payload, which only the handler interprets.
    pub body: Value,
}

/// Handles one kind of request from other members.
#[async_trait]
pub trait JobHandler: Send + Sync {
    /// Handles a request.
    async fn handle(&self, request: JobRequest) -> Result<Value, JobError>;

    /// Like `handle`, for a handler whose answer depends on what the asking member is allowed to see.
    async fn handle_for(&self, _member: &str, request: JobRequest) -> Result<Value, JobError> {
        self.handle(request).await
    }
}

/// The other members of a cluster or swarm.
#[async_trait]
pub trait JobPeers: Send + Sync {
    /// The current members; `None` unless this node is one of them. [`Jobs`] fills in the offers of this node.
    fn workers(&self) -> Option<Workers>;

    /// Whether a member may learn of the content of a repository.
    fn shares_with(&self, _member: &str, _repository: &RepositoryName) -> bool {
        true
    }

    /// Sends a request to a member. A cluster needs no requests, because its members see the same events.
    async fn request(&self, _member: &str, _request: JobRequest) -> Result<Value, JobError> {
        Err(JobError::Refused)
    }

    /// Sends a query to a member, which passes it to [`Queries::answer`].
    async fn query(&self, member: &str, kind: &str, body: Value) -> Result<Value, JobError>;
}

/// The jobs that this node offers, and its connection to the other members.
#[derive(Default)]
pub struct Jobs {
    offers: Mutex<Arc<Offers>>,
    handlers: Mutex<BTreeMap<&'static str, Weak<dyn JobHandler>>>,
    query_handlers: queries::Handlers,
    peers: OnceLock<Vec<Weak<dyn JobPeers>>>,
}

/// Withdraws an offer when it is dropped.
pub struct Offer {
    jobs: Arc<Jobs>,
    job: String,
    details: Value,
}

impl Drop for Offer {
    fn drop(&mut self) {
        let mut offers = self.jobs.offers.lock();
        let offers = Arc::make_mut(&mut offers);
        let Some(entries) = offers.get_mut(&self.job) else { return };
        if let Some(at) = entries.iter().position(|details| *details == self.details) {
            entries.remove(at);
        }
        if entries.is_empty() {
            offers.remove(&self.job);
        }
    }
}

impl Jobs {
    /// Sets the connections to the swarm and to the cluster. Only the first call has an effect. The node is a member of
    /// at most one of the two.
    pub fn connect(&self, peers: &[Arc<dyn JobPeers>]) {
        self.peers.get_or_init(|| peers.iter().map(Arc::downgrade).collect());
    }

    /// Tells the members that this node can do a job. Neither name nor details may contain secrets.
    #[must_use]
    pub fn offer(self: &Arc<Self>, job: String, details: Value) -> Offer {
        Arc::make_mut(&mut self.offers.lock()).entry(job.clone()).or_default().push(details.clone());
        Offer { jobs: self.clone(), job, details }
    }

    /// Sends and answers the queries that do not concern a single repository.
    #[must_use]
    pub fn queries(&self) -> Queries<'_> {
        Queries(self)
    }

    /// What this node offers.
    #[must_use]
    pub fn offers(&self) -> Arc<Offers> {
        self.offers.lock().clone()
    }

    /// This node and the other members, as they are now.
    #[must_use]
    pub fn workers(&self) -> Workers {
        let mut workers = self.peers().find_map(|peers| peers.workers()).unwrap_or_else(|| {
            // A node that runs by itself needs no id, and is its own leader.
            let id = String::new();
            let rank = Rank::Leader;
            let own =
                Worker { name: id.clone(), id, rank, is_reachable: true, shares_state: false, offers: None };
            Workers { topology: Topology::Alone, own, others: Vec::new(), is_settled: true }
        });
        workers.own.offers = Some(self.offers());
        workers
    }

    /// Whether another member may learn of the content of a repository.
    #[must_use]
    pub fn shares_with(&self, member: &str, repository: &RepositoryName) -> bool {
        self.joined().is_some_and(|peers| peers.shares_with(member, repository))
    }

    /// Passes the requests of a kind to `handler`, for as long as the handler exists.
    pub fn handle(&self, kind: &'static str, handler: Weak<dyn JobHandler>) {
        self.handlers.lock().insert(kind, handler);
    }

    /// Sends a request to another member of the swarm.
    pub async fn request(&self, member: &str, request: JobRequest) -> Result<Value, JobError> {
        self.joined()
            .ok_or_else(|| JobError::failed("this node is in no swarm"))?
            .request(member, request)
            .await
    }

    /// Handles the request of another member.
    pub async fn answer(&self, member: &str, request: JobRequest) -> Result<Value, JobError> {
        let handler = self.handlers.lock().get(request.kind.as_str()).and_then(Weak::upgrade);
        handler.ok_or(JobError::Refused)?.handle_for(member, request).await
    }

    fn peers(&self) -> impl Iterator<Item = Arc<dyn JobPeers>> {
        self.peers.get().into_iter().flatten().filter_map(Weak::upgrade)
    }

    /// The cluster or swarm of which this node is a member.
    fn joined(&self) -> Option<Arc<dyn JobPeers>> {
        self.peers().find(|peers| peers.workers().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen_by(own: usize, members: &[(Rank, bool)]) -> Workers {
        let worker = |(id, &(rank, is_reachable)): (usize, &(Rank, bool))| Worker {
            name: String::new(),
            id: id.to_string(),
            rank,
            is_reachable,
            shares_state: true,
            offers: None,
        };
        let mut others: Vec<_> = members.iter().enumerate().map(worker).collect();
        Workers { topology: Topology::Swarm, own: others.remove(own), others, is_settled: true }
    }

    #[test]
    fn all_members_choose_the_same_reachable_storage_member() {
        let members =
            [(Rank::Cache, true), (Rank::Storage, true), (Rank::Storage, false), (Rank::Storage, true)];
        let mut chosen = std::collections::BTreeSet::new();
        for key in 0..20 {
            let first = |own| seen_by(own, &members).ranked(&key.to_string(), |_| true)[0].id.clone();
            assert_eq!((first(0), first(1)), (first(3), first(3)));
            chosen.insert(first(0));
        }
        assert_eq!(Vec::from_iter(chosen), ["1", "3"]);
    }

    #[test]
    fn an_offer_ends_with_its_last_entry() {
        let jobs = Arc::new(Jobs::default());
        let [old, new] = [(); 2].map(|()| jobs.offer("sync/a".to_owned(), Value::Null));
        drop(old);
        assert_eq!(jobs.workers().own.details("sync/a").len(), 1);
        drop(new);
        assert!(jobs.offers().is_empty());
    }
}
