//! Delays the response to a client's push or deletion until other members have confirmed replicas.
//!
//! A push waits for as long as a member reports that it is copying. That member ends a download that stalls, which
//! counts as a failure, and after two failures the next member gets the offer. Unless `swarm.acknowledge` is set, a
//! push succeeds with one copy only if no reachable member may store the repository.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_peers::calls::REPLICATION_ANSWER_MAX;
use dockless_peers::{GONE_AFTER, LocalReplicas as _, Members};
use dockless_registry::{Copies, NamesError};
use dockless_runtime::timeout;
use dockless_transport::Member;

use super::tracker::{Replica, Tracked};
use super::{RETRY_MIN, Replication};

/// How long a change waits for its replicas while no member is copying. Many proxies give up after a minute, and would
/// hide the reason.
const IDLE_MAX: Duration = Duration::from_secs(50);

/// How long a push is retried although all members have failed, because a fault may be brief.
const RETRIED_FOR: Duration = Duration::from_secs(10);

/// How long a push waits for the last member after losing it, because a connection that was reset returns at once.
const RETURN_WITHIN: Duration = Duration::from_secs(3);

/// How long a deletion waits for a second copy. It has taken effect here and cannot be repeated, so it does not fail.
const DELETION_WAITS: Duration = Duration::from_secs(3);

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
        } else if settings.acknowledge.is_none() && self.expects_others() {
            let copying = self.peers.until_stopped(self.await_second_copy(repository, index));
            let copies = if is_push {
                copying.await
            } else {
                timeout(&*self.peers.runtime.clock, DELETION_WAITS, copying)
                    .await
                    .unwrap_or(Some(Ok(Copies::OnlyHere)))
            };
            return copies.unwrap_or(Err(NamesError::Reconnecting));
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
            if clock.monotonic() > copying_at.unwrap_or(begun).max(begun) + IDLE_MAX {
                let problem = problem.unwrap_or_else(|| "too few members respond".to_owned());
                return Err(NamesError::TooFewReplicas { confirmed: copies, required: wanted, problem });
            }
            self.replicate(repository, &members);
            if self.peers.until_stopped(timeout(clock, RETRY_MIN, progress.changed())).await.is_none() {
                return Err(NamesError::Reconnecting);
            }
        }
    }

    /// The storage members. Requests also time out on a congested line, so if all members seem to be away, a member
    /// that still answers probes counts as reachable.
    fn candidates_for_copy(&self) -> Members {
        let mut members = self.locator.present();
        if members.values().any(Member::is_reachable) {
            return members;
        }
        for (node, member) in &mut members {
            if self.peers.member(node).connected {
                self.peers.probe(node);
                member.connected = self.peers.silence(node) < GONE_AFTER;
            }
        }
        members
    }

    /// Waits until one other member confirms the changes up to `index`, or none that could is reachable.
    async fn await_second_copy(
        self: &Arc<Self>,
        repository: &RepositoryName,
        index: u64,
    ) -> Result<Copies, NamesError> {
        let clock = &*self.peers.runtime.clock;
        let begun = clock.monotonic();
        let mut progress = self.state.progress.subscribe();
        let mut reachable_at = None;
        // End the back-off after earlier failures: a push is refused only for a fault that still exists.
        if let Some(tracked) = self.state.tracker.lock().repositories.get_mut(repository) {
            tracked.replicas.values_mut().for_each(|replica| replica.retry_at = Duration::ZERO);
        }
        loop {
            if !self.needs_replicas(repository) {
                return Ok(Copies::Enough);
            }
            let members = self.candidates_for_copy();
            let mirrors = self.peers.mirrors_of(repository);
            self.replicate(repository, &members);
            let now = clock.monotonic();
            {
                let mut tracker = self.state.tracker.lock();
                let tracked = tracker.repositories.entry(repository.clone()).or_default();
                if tracked.fewest_replicas(&members, index, Member::is_reachable) > 0 {
                    return Ok(Copies::Enough);
                }
                let outlook = Outlook::of(tracked, &members, &mirrors);
                // A copy that fills the link can delay the heartbeats, so that its member seems to be away.
                let is_copying = tracked.copying_at.is_some_and(|at| now < at + REPLICATION_ANSWER_MAX);
                let idle = now.saturating_sub(tracked.copying_at.unwrap_or(begun).max(begun));
                let may_return = reachable_at.is_some_and(|at| now < at + RETURN_WITHIN);
                match outlook {
                    Outlook::Alone | Outlook::Unwanted if is_copying => {}
                    Outlook::Alone if may_return => {}
                    Outlook::Alone | Outlook::Unwanted => return Ok(Copies::OnlyHere),
                    Outlook::Awaited if idle < IDLE_MAX => reachable_at = Some(now),
                    Outlook::Failed if now < begun + RETRIED_FOR => reachable_at = Some(now),
                    Outlook::Awaited | Outlook::Failed => {
                        let problem = tracked.problem().unwrap_or_else(|| "none responds".to_owned());
                        return Err(NamesError::NoSecondCopy(problem));
                    }
                }
            }
            // Check again when replication makes progress or the timeout expires.
            let _ = timeout(clock, RETRY_MIN, progress.changed()).await;
        }
    }
}

/// Whether a change that no other member has confirmed can still get a copy.
enum Outlook {
    /// No other storage member is reachable.
    Alone,
    /// An offer is running or due.
    Awaited,
    /// The reachable members do not store this repository, by their settings.
    Unwanted,
    /// All reachable members that should store it have failed repeatedly.
    Failed,
}

impl Outlook {
    /// `mirrors` are the members that mirror the repository, and so store nothing that is pushed to it.
    fn of(tracked: &Tracked, members: &Members, mirrors: &[NodeId]) -> Self {
        if !members.values().any(Member::is_reachable) {
            return Self::Alone;
        }
        let is_candidate =
            |node| members.get(node).is_some_and(Member::is_reachable) && !mirrors.contains(node);
        let replicas: Vec<&Replica> = tracked
            .replicas
            .iter()
            .filter(|(node, _)| is_candidate(*node))
            .map(|(_, replica)| replica)
            .collect();
        if !tracked.is_settled || replicas.iter().any(|replica| replica.is_active) {
            Self::Awaited
        } else if replicas.iter().all(|replica| replica.is_refused) {
            Self::Unwanted
        } else {
            Self::Failed
        }
    }
}
