//! Tells whether a lookup has reached the members that matter.
//!
//! The *replica holders* are the members chosen to store a repository, and its *directory* consists of the members that
//! track who has it.

use std::collections::BTreeSet;

use dockless_meta::NodeId;
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::ASKED_MAX;
use dockless_overlay::absence::{Presence, replica_holders_lost_together};
use dockless_overlay::placement::Candidate;
use dockless_peers::wire::position;
use dockless_peers::{DOUBTED_FOR_MS, JOINED_WITHIN, ledger};
use dockless_registry::{Error, NamesError};
use dockless_transport::Member;

use super::NameResolver;

/// Which members a query about names has reached.
#[derive(Clone, Default)]
pub(super) struct Coverage {
    pub(super) answered: usize,
    /// Members that were asked in vain.
    pub(super) silent: BTreeSet<NodeId>,
    /// Whether the holders may be away, or the lookup did not get as far as their directory.
    pub(super) holders_away: bool,
    /// The largest number of storage members that another member reports as connected. It is 0 if enough members of the
    /// directory have answered.
    pub(super) swarm_size: usize,
    /// Why the answers could not be merged. The members that sent them then count as silent.
    pub(super) merge_error: Option<Error>,
}

impl Coverage {
    /// The error for a query that has too few usable answers.
    pub(super) fn why_unanswered(&self) -> NamesError {
        self.merge_error.clone().map_or(NamesError::NotConnected, NamesError::Unrecorded)
    }
}

impl NameResolver {
    /// Whether another member has answered a lookup, or none had to.
    pub(super) fn is_answered(&self, coverage: &Coverage) -> bool {
        if coverage.answered > 0 {
            return true;
        }
        coverage.silent.is_empty() && self.peers.is_only_storage_member()
    }

    pub(super) fn misses_storage_member(&self) -> bool {
        let is_missing = |member: &Member| !member.is_reachable() && !member.is_cache;
        let missing = self.peers.discovery.select(|member| is_missing(member).then_some(()));
        !missing.is_empty()
    }

    /// Whether a name is a blob that may be only on unreachable members, because the repository is spread: each replica
    /// holder stores only a part of its blobs.
    pub(super) fn part_may_be_away(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
    ) -> Result<bool, Error> {
        let Some(Reference::Digest(digest)) = name else { return Ok(false) };
        Ok(self.locator.replicas().is_spread(repository)
            && self.misses_storage_member()
            && ledger::must_exist(&self.peers.registry, repository, digest)?)
    }

    /// Whether this node has just connected, and has asked fewer members than the other members know of.
    pub(super) fn is_joining(&self, coverage: &Coverage) -> bool {
        let sessions =
            self.peers.discovery.select(|member| member.is_reachable().then_some(member.session_ms));
        let joined_ms =
            sessions.into_iter().min().map(|first_ms| first_ms + JOINED_WITHIN.as_millis() as u64);
        coverage.answered + coverage.silent.len() < coverage.swarm_size.min(ASKED_MAX)
            && joined_ms.is_none_or(|joined_ms| self.peers.runtime.clock.unix_ms() < joined_ms)
    }

    /// Whether all replicas of some content of a repository may be on members that are disconnected or `silent`.
    ///
    /// That happens if the writer was lost before replicating the content. It also happens if the replica holders were
    /// lost together, before other members could replace them.
    pub(super) fn holders_may_be_away(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
        silent: &BTreeSet<NodeId>,
    ) -> bool {
        let settings = &self.peers.sharing.settings;
        let now_ms = self.peers.runtime.clock.unix_ms();
        let together_ms = self.peers.lost_together_ms();
        let seen_ms = |member: &Member| if member.is_reachable() { now_ms } else { member.seen_ms };
        let is_lost = |member: &Member| {
            (!member.is_reachable() || silent.contains(&member.node))
                && now_ms < seen_ms(member) + DOUBTED_FOR_MS
        };
        // Members that others have named, and this node has never reached.
        let unmet = silent.iter().filter(|node| {
            self.peers.discovery.member(node).is_none() && !self.peers.departures.has_left(node)
        });
        let mut unmet: Vec<Member> = unmet.map(|node| self.peers.member(node)).collect();
        for member in &mut unmet {
            member.seen_ms = now_ms;
        }
        let mut lost =
            self.peers.discovery.select(|member| is_lost(member).then(|| (member.node, seen_ms(member))));
        lost.extend(unmet.iter().map(|member| (member.node, now_ms)));

        // Was the writer lost just now?
        let writer = name.and_then(|name| self.writer_of(repository, name));
        let was_writing =
            |node| Some(node) == writer || (name.is_none() && self.awaits_tag_of(node, repository));
        if lost.iter().any(|(node, seen_ms)| now_ms < seen_ms + together_ms && was_writing(*node)) {
            return true;
        }

        // Were the replica holders lost together?
        if lost.len() < settings.copies {
            return false;
        }
        let mut members = self.peers.discovery.members();
        members.append(&mut unmet);
        let presences = members.iter().filter(|member| !member.is_cache).map(|member| Presence {
            candidate: Candidate {
                node: member.node,
                position: member.position,
                zone: &member.zone,
                is_crowded: false,
            },
            met_ms: member.met_ms,
            seen_ms: seen_ms(member),
            is_lost: is_lost(member),
        });
        let own = Candidate {
            node: self.peers.discovery.id(),
            position: self.peers.position,
            zone: &settings.zone,
            is_crowded: false,
        };
        // This node counts as having always been present.
        let own = (!self.peers.is_cache()).then_some(Presence {
            candidate: own,
            met_ms: 0,
            seen_ms: u64::MAX,
            is_lost: false,
        });
        let presences: Vec<_> = presences.chain(own).collect();
        replica_holders_lost_together(position(repository), &presences, settings.copies, together_ms)
    }
}
