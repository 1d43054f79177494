//! Tries to reach the holders (the members that store a repository) that a lookup would skip, before a tag is answered
//! from what this node already knows.
//!
//! A push is acknowledged once two members have it. So a read that misses one holder still sees it, and a read that
//! misses two may not. With one server at each of two sites, for example, a network link that is saturated by uploads
//! makes the other server miss the time limit of the lookup, although it has the tag that was just pushed.
//!
//! A lost holder is dialled before the lookup. After the lookup, the connected holders that were late are asked again
//! with more patience, if the answers prove nothing without them or their link is known to be slow. If more than one
//! holder is still missing then, the tag counts as unconfirmed.
//!
//! A *lookup* asks other members for changes of names (tags and digests). A *writer* is a member that is changing
//! names, and a *lost* member is one that has recently become unreachable.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::table::closest;
use dockless_overlay::{ASKED_MAX, Claim, Findings};
use dockless_peers::wire::position;
use dockless_peers::{Asked, ChangesQuery, DOUBTED_FOR_MS, DOWN_AFTER, PeerError};
use dockless_runtime::Lru;
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::{NameLookup, NameResolver};

/// How long a read waits for a connected holder. Clients give up after 30 seconds.
pub(super) const READ_WITHIN: Duration = DOWN_AFTER;

/// How long a push waits for a connected holder. The push then waits for its second copy.
pub(super) const ANNOUNCED_WITHIN: Duration = Duration::from_secs(12);

/// A holder with a longer round trip is late because of its network link, so this node waits for it even if other
/// holders have answered.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(250);

/// After a wait for a member has timed out, this node does not wait for it again for this long. Such a member may still
/// answer probes.
const GIVEN_UP_FOR: Duration = Duration::from_secs(60);

/// When this node last waited for each member in vain.
pub(super) struct GivenUp(Lru<NodeId, Duration>);

impl Default for GivenUp {
    fn default() -> Self {
        Self(Lru::new(8 * ASKED_MAX))
    }
}

impl NameResolver {
    /// Whether members decide what the names of a repository point to. Agents and mirrors only cache images, so their
    /// upstream registries decide instead.
    fn has_holders(&self, repository: &RepositoryName) -> bool {
        !self.peers.sharing.settings.is_agent && !self.peers.registry.is_mirrored(repository)
    }

    /// Dials the lost members that may have newer names.
    pub(super) async fn dial_lost_holders(&self, repository: &RepositoryName, names: &[Reference]) {
        let lost = self.peers.lost_members();
        if lost.is_empty() || !self.has_holders(repository) {
            return;
        }
        let holders = self.likely_holders(repository, names);
        let lost = lost.iter().filter(|(node, _)| holders.contains(node));
        let lost: Vec<Member> = lost.map(|(node, _)| self.peers.member(node)).collect();
        join_all(lost.iter().map(|member| self.peers.redial(member))).await;
    }

    /// The holders as far as this node can tell without asking. It does not use its directory (the record of who has
    /// which repository), which is empty after a restart.
    fn likely_holders(&self, repository: &RepositoryName, names: &[Reference]) -> BTreeSet<NodeId> {
        let mut holders = self.locator.replicas().confirmed_holders(repository);
        let copies = self.peers.sharing.settings.copies;
        if copies > 1 {
            let mut storage = self
                .peers
                .discovery
                .select(|member| (!member.is_cache).then_some((member.node, member.position)));
            if !self.peers.is_cache() {
                storage.push((self.peers.discovery.id(), self.peers.position));
            }
            holders.extend(closest(position(repository), storage.into_iter(), copies));
        }
        if let Ok(view) = self.peers.registry.stored().view() {
            let changes = names.iter().filter_map(|name| view.change(repository, name).ok()?);
            holders.extend(changes.map(|change| change.stamp.node));
        }
        holders.extend(names.iter().filter_map(|name| self.writer_of(repository, name)));
        holders
    }

    /// The holders and writers that have not answered a lookup, without those that have been away for a day.
    fn missing_holders(
        &self,
        repository: &RepositoryName,
        names: &[Reference],
        found: &Findings,
    ) -> Vec<Member> {
        let now_ms = self.peers.runtime.clock.unix_ms();
        let mut missing = self.peers.discovery.select(|member| {
            let has_failed = !self.peers.answers(member) || found.silent.contains(&member.node);
            let is_recent = member.is_reachable() || now_ms < member.seen_ms + DOUBTED_FOR_MS;
            (has_failed && is_recent && !found.answered.contains(&member.node)).then(|| member.clone())
        });
        if missing.is_empty() {
            return missing;
        }
        let likely = self.likely_holders(repository, names);
        missing.retain(|member| {
            let is_holder =
                likely.contains(&member.node) || found.holders.get(&member.node) >= Some(&Claim::Replica);
            let is_storage_holder = is_holder && !member.is_cache;
            found.writers.contains(&member.node) || is_storage_holder
        });
        missing
    }

    /// Asks the late holders until `deadline`, and decides whether the names are confirmed. `parameters` are the extra
    /// query parameters of [`ChangesQuery`].
    pub(super) async fn await_late_holders(
        &self,
        repository: &RepositoryName,
        names: &[Reference],
        parameters: &str,
        deadline: Duration,
        lookup: &mut NameLookup,
    ) {
        // Do not wait if another member has vouched for the result by passing on its lease.
        if lookup.found.is_passed_on || !self.has_holders(repository) {
            return;
        }
        let mut missing = self.missing_holders(repository, names, &lookup.found);
        let is_needed = |member: &Member, missing: &[Member], lookup: &NameLookup| {
            missing.len() > 1
                || lookup.found.answered.is_empty()
                || lookup.found.writers.contains(&member.node)
                || member.round_trip.is_some_and(|round_trip| round_trip > SLOW_ROUND_TRIP)
        };
        let query = ChangesQuery { names: Some(names), since: None, parameters };
        let mut awaited = missing.clone();
        awaited.retain(|member| is_needed(member, &missing, lookup) && self.may_answer_late(member));
        let mut asking = FuturesUnordered::new();
        for member in awaited.clone() {
            asking.push(
                async move { (member.node, self.ask_late(&member, repository, query, deadline).await) },
            );
        }
        while awaited.iter().any(|member| is_needed(member, &missing, lookup))
            && let Some((node, has_answered)) = asking.next().await
        {
            awaited.retain(|member| member.node != node);
            if has_answered {
                missing.retain(|member| member.node != node);
                lookup.found.silent.remove(&node);
                lookup.found.answered.insert(node);
                lookup.coverage.silent.remove(&node);
                lookup.coverage.answered += 1;
                lookup.is_confirmed = true;
            }
        }
        if missing.len() > 1 || self.is_in_minority(repository, names, &lookup.found) {
            lookup.is_confirmed = false;
        }
    }

    /// Whether the storage members that are out of reach are enough to take changes of their own. While all holders
    /// answer, members that are only late are no reason to think so.
    pub(super) fn is_in_minority(
        &self,
        repository: &RepositoryName,
        names: &[Reference],
        found: &Findings,
    ) -> bool {
        let silent = &(&found.silent | &self.peers.statuses.silent()) - &found.answered;
        if !self.has_holders(repository) || self.peers.reaches_majority(&silent) {
            return false;
        }
        !self.peers.reaches_majority(&BTreeSet::new())
            || !self.missing_holders(repository, names, found).is_empty()
    }

    fn may_answer_late(&self, member: &Member) -> bool {
        let now = self.peers.runtime.clock.monotonic();
        let is_given_up = self.given_up.0.get(&member.node).is_some_and(|at| now < at + GIVEN_UP_FOR);
        member.connected && !is_given_up && !self.peers.is_down(&member.node)
    }

    /// Asks a late holder until `deadline`. Returns whether its changes were merged.
    async fn ask_late(
        &self,
        member: &Member,
        repository: &RepositoryName,
        query: ChangesQuery<'_>,
        deadline: Duration,
    ) -> bool {
        let peers = &self.peers;
        let clock = &self.peers.runtime.clock;
        let limit = deadline.saturating_sub(clock.monotonic());
        let asking = Box::pin(peers.changes_of(member, repository, query, limit));
        match peers.unless_silent(&member.node, Asked::Lookup, DOWN_AFTER, asking).await {
            Ok(answer) => {
                peers.statuses.note_heard(&member.node);
                peers.merge(repository, answer.changes).await.is_ok()
            }
            Err(error) => {
                if matches!(error, PeerError::Timeout(_)) && !peers.is_unresponsive(&member.node) {
                    self.given_up.0.insert(member.node, clock.monotonic());
                }
                tracing::debug!(%repository, member = ?member.node, %error, "asking a late holder failed; the names stay as they are known");
                false
            }
        }
    }
}
