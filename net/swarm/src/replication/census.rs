//! Counts the confirmed replicas of this node's repositories, and lists the repositories that have too few.
//!
//! The *replica holders* are the members chosen to store a repository. A *spread* repository has its blobs divided into
//! *parts* (or shares) with different holders. The *ledger* is this node's metadata store.

use std::collections::BTreeSet;

use dockless_meta::{NodeId, View};
use dockless_oci::RepositoryName;
use dockless_overlay::spread::Parts;
use dockless_peers::{LocalReplicas as _, Members};
use dockless_registry::Error;
use dockless_transport::Member;

use super::Replication;
use super::tracker::Tracked;

/// The maximum number of tags and digests that `keeps_deletions` searches for a deletion.
const SEARCHED_MAX: usize = 1_000;

/// A repository with fewer than `swarm.copies` whole replicas on members that answer.
pub(crate) struct UnderReplicated {
    pub(crate) repository: RepositoryName,
    pub(crate) replicas: Replicas,
    /// Whether this node has only deletions of the repository, and no manifest.
    pub(crate) is_deletion: bool,
    /// Whether a member that answers is expected to confirm a replica.
    pub(crate) is_copying: bool,
    pub(crate) problem: Option<String>,
}

/// The confirmed replicas of a repository, or, if it is spread, of the part that has the fewest replicas.
#[derive(Clone, Copy)]
pub(crate) struct Replicas {
    /// The complete replicas, including those on members that are away for less than `swarm.absent_after`.
    pub(crate) whole: usize,
    /// The complete replicas on this node and on members that answer.
    pub(crate) answering: usize,
    /// The number of other members that have everything that this node has. Layers that this node lacks may be missing
    /// there too.
    pub(crate) others: usize,
    /// How many of the `others` answer.
    pub(crate) others_answering: usize,
}

impl Replicas {
    fn fewest(self, other: Self) -> Self {
        Self {
            whole: self.whole.min(other.whole),
            answering: self.answering.min(other.answering),
            others: self.others.min(other.others),
            others_answering: self.others_answering.min(other.others_answering),
        }
    }
}

impl Replication {
    /// The repositories with too few replicas. If `answered` is given, only the members in it count as answering, and
    /// the ledger is also searched for repositories that have become shared.
    pub(crate) fn under_replicated(
        &self,
        answered: Option<&BTreeSet<NodeId>>,
    ) -> Result<Vec<UnderReplicated>, Error> {
        self.track_changes(answered.is_some())?;
        let members = self.locator.present();
        let view = self.peers.registry.stored().view()?;
        let answers = |member: &Member| {
            member.is_reachable() && answered.is_none_or(|nodes| nodes.contains(&member.node))
        };
        let has_receiver = members.values().any(answers);
        let mut missing = Vec::new();
        for (repository, tracked) in &self.state.tracker.lock().repositories {
            let confirmed = tracked.confirmed(&members, tracked.changed, Parts::NONE);
            let mut once_lacking = confirmed.flat_map(|(_, confirmation)| &confirmation.lacking_here);
            // Find a layer that this node should hold and still lacks, although another member has confirmed it.
            let lacking = if tracked.is_holder && tracked.own_parts.is_none() {
                once_lacking.find(|blob| self.lacks(&view, repository, blob))
            } else {
                None
            };
            let count = |share| self.count(repository, tracked, share, &members, answers, lacking.is_some());
            let Some(replicas) = tracked.shares().into_iter().map(count).reduce(Replicas::fewest) else {
                continue;
            };
            if replicas.answering >= self.peers.sharing.settings.copies
                || tracked.is_exempt
                || !self.needs_replicas(repository)
            {
                continue;
            }
            let is_deletion = view.usage(repository)?.manifests == 0;
            if is_deletion && !self.keeps_deletions(&view, repository)? {
                continue;
            }
            let mut confirmed = tracked.confirmed(&members, tracked.changed, Parts::NONE);
            let image = confirmed.find_map(|(_, confirmation)| confirmation.incomplete.first());
            missing.push(UnderReplicated {
                repository: repository.clone(),
                replicas,
                is_deletion,
                is_copying: has_receiver && !tracked.is_settled,
                problem: image
                    .map(|image| format!("layers of {image} are missing"))
                    .or_else(|| lacking.map(|blob| format!("this node lacks the layer {blob}")))
                    .or_else(|| tracked.problem()),
            });
        }
        Ok(missing)
    }

    /// Counts the replicas of one `share` of a repository. `lacks_layer` says that this node's replica lacks a layer.
    fn count(
        &self,
        repository: &RepositoryName,
        tracked: &Tracked,
        share: Parts,
        members: &Members,
        answers: impl Fn(&Member) -> bool,
        lacks_layer: bool,
    ) -> Replicas {
        let confirmed = Vec::from_iter(tracked.confirmed(members, tracked.changed, share));
        let whole = || confirmed.iter().filter(|(_, confirmation)| confirmation.incomplete.is_empty());
        let is_complete = || !lacks_layer && self.state.senders(repository).is_empty();
        // Decide whether this node's own copy is complete. A node that is not a replica holder may have pulled only
        // some layers.
        let is_whole_here = whole().count() == confirmed.len()
            && match tracked.own_parts {
                Some(parts) => parts.contains(share) && is_complete(),
                None => confirmed.is_empty() || (tracked.is_holder && is_complete()),
            };
        let own = usize::from(is_whole_here && !self.peers.is_cache());
        Replicas {
            whole: own + whole().count(),
            answering: own + whole().filter(|(member, _)| answers(member)).count(),
            others: confirmed.len(),
            others_answering: confirmed.iter().filter(|(member, _)| answers(member)).count(),
        }
    }

    /// Whether a repository without a manifest here has deletions that need replicas.
    ///
    /// Without the deletions, an absent member would bring the images back. A node that has only listed the tags of a
    /// repository has no deletions to replicate.
    pub(super) fn keeps_deletions(&self, view: &View, repository: &RepositoryName) -> Result<bool, Error> {
        if view.usage(repository)?.tags > 0 && !self.locator.is_author(repository) {
            return Ok(false);
        }
        let (changes, next) = view.changes(repository, None, SEARCHED_MAX)?;
        Ok(next.is_some() || changes.iter().any(|change| change.target.is_none()))
    }
}
