//! The other members of a swarm or cluster: the trait that both implement, and the types in its methods.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The other members of a swarm or cluster.
#[async_trait]
pub trait Members: Send + Sync {
    /// The current members; `None` unless this node is one of them. The offers of this node are filled in later.
    fn workers(&self) -> Option<Workers>;

    /// Whether a member may learn of the content of a repository.
    fn shares_with(&self, _member: &str, _repository: &RepositoryName) -> bool {
        true
    }

    /// Sends a question to the member with this id, and waits `limit` at most.
    async fn ask(&self, member: &str, message: Message<'_>, limit: Duration) -> Result<Value, Unanswered>;

    /// Tells other members about uses, as far as they can be reached.
    async fn announce_uses(&self, repository: &RepositoryName, uses: &Uses);

    /// Asks every member for its uses, and merges the responses into this node's use log.
    ///
    /// Members in `failed` are not asked. Members that fail now are added to it, so that a garbage collection waits for
    /// each of them only once.
    async fn gather_uses(
        &self,
        repository: &RepositoryName,
        failed: &mut HashSet<String>,
    ) -> Result<(), UsesUnavailable>;
}

/// A question as it travels between members.
pub struct Message<'a> {
    pub kind: &'a str,
    /// The repository that both members must share. Without one, they must share their accounts.
    pub repository: Option<&'a RepositoryName>,
    pub body: Value,
}

/// Why a member has given no answer.
#[derive(Debug, thiserror::Error)]
pub enum Unanswered {
    /// The member does not know the question, or does not permit it. A retry is pointless.
    #[error("it does not know this query, or does not share the accounts")]
    Refused,
    /// The member is unreachable or too slow.
    #[error("it does not answer")]
    Silent,
    /// The connection or the handler failed, but a later attempt may succeed.
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}

impl Unanswered {
    /// Wraps the cause of a failure.
    pub fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Failed(error.into())
    }
}

impl From<crate::error::Error> for Unanswered {
    fn from(error: crate::error::Error) -> Self {
        Self::failed(error)
    }
}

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

/// What a member knows about the uses in one repository. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uses {
    /// The clock of the member.
    pub now_ms: u64,
    /// Uses until this time may be missing, so that every manifest counts as used then; 0 if none are missing.
    pub unknown_until_ms: u64,
    /// Manifests with their last use.
    pub manifests: Vec<(Digest, u64)>,
}

/// A member has not reported its uses.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the member {member} is unreachable")]
pub struct UsesUnavailable {
    /// Its name.
    pub member: String,
    /// The time until which all members have reported their uses; 0 if a member has never reported.
    pub known_until_ms: u64,
    /// Whether all members that have not reported are only caches. A cache hands pushed content over to other members.
    pub are_caches: bool,
}

impl UsesUnavailable {
    /// The error for a member that has never reported, as far as this node knows.
    #[must_use]
    pub fn never_reported(member: String) -> Self {
        Self { member, known_until_ms: 0, are_caches: false }
    }
}
