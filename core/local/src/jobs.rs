//! Assigns jobs: work that one node does on behalf of all members of its cluster or swarm. Each member announces
//! *offers*, which are the jobs that it can do. This module also passes questions between the members.
//!
//! Each member decides independently who does a job, and chooses among the members that it can reach. When the chosen
//! member is lost, the next one takes over. During a network partition, both sides may do the same job.

mod members;
mod questions;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock, Weak};

use dockless_oci::RepositoryName;
use dockless_runtime::Clock;
use parking_lot::Mutex;
use serde_json::Value;

pub use self::members::{
    Members, Message, Offers, Rank, Topology, Unanswered, Uses, UsesUnavailable, Worker, Workers,
};
pub use self::questions::{Answers, Asker, Payload, Question, RepositoryQuestion};

/// The jobs that this node offers, and its connection to the other members.
pub struct Jobs {
    clock: Arc<dyn Clock>,
    offers: Mutex<Arc<Offers>>,
    handlers: Mutex<questions::Handlers>,
    /// The swarm and the cluster. Weak, because they own the registry.
    groups: OnceLock<Vec<Weak<dyn Members>>>,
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
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            clock,
            offers: Mutex::default(),
            handlers: Mutex::default(),
            groups: OnceLock::new(),
        })
    }

    /// Sets the connections to the swarm and to the cluster. Only the first call has an effect. The node is a member of
    /// at most one of the two.
    pub fn connect(&self, groups: &[Arc<dyn Members>]) {
        self.groups.get_or_init(|| groups.iter().map(Arc::downgrade).collect());
    }

    /// Tells the members that this node can do a job. Neither name nor details may contain secrets.
    #[must_use]
    pub fn offer(self: &Arc<Self>, job: String, details: Value) -> Offer {
        Arc::make_mut(&mut self.offers.lock()).entry(job.clone()).or_default().push(details.clone());
        Offer { jobs: self.clone(), job, details }
    }

    /// What this node offers.
    #[must_use]
    pub fn offers(&self) -> Arc<Offers> {
        self.offers.lock().clone()
    }

    /// This node and the other members, as they are now.
    #[must_use]
    pub fn workers(&self) -> Workers {
        let mut workers = self.groups().iter().find_map(|members| members.workers()).unwrap_or_else(|| {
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
        self.joined().is_some_and(|members| members.shares_with(member, repository))
    }

    /// The swarm and the cluster, whether or not this node is a member.
    pub(crate) fn groups(&self) -> Vec<Arc<dyn Members>> {
        self.groups.get().into_iter().flatten().filter_map(Weak::upgrade).collect()
    }

    /// The cluster or swarm of which this node is a member.
    fn joined(&self) -> Option<Arc<dyn Members>> {
        self.groups().into_iter().find(|members| members.workers().is_some())
    }
}
