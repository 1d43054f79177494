//! Decides whether content that was not found is absent (404), or may be on unreachable members (503).
//!
//! An unreachable member does not always justify a 503: clients ask for a manifest before they push it, and in a large
//! swarm some member is always away.
//!
//! A *name* is a tag or digest, and a *lookup* asks other members about names. The *replica holders* are the members
//! chosen to store a repository, and its *directory* consists of the members that track who has it. A *writer* is a
//! member that has announced a change of a name.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_overlay::ASKED_MAX;
use dockless_overlay::absence::{Presence, replica_holders_lost_together};
use dockless_overlay::placement::Candidate;
use dockless_peers::wire::position;
use dockless_peers::{DOUBTED_FOR_MS, JOINED_WITHIN, ledger};
use dockless_registry::{Error, NamesError};
use dockless_runtime::Lru;
use dockless_transport::Member;

use super::NameResolver;

/// How long the outcome of a query or lookup counts for the request that caused it.
const REUSED_FOR: Duration = Duration::from_secs(1);

/// The number of remembered queries, lookups and announcements.
const REMEMBERED_MAX: usize = 10_000;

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

/// Recent observations that suggest that missing content may still exist.
pub(super) struct Evidence {
    /// The time and coverage of the last query, by repository and first name (`None` for all names).
    queries: Lru<(RepositoryName, Option<Reference>), (Duration, Coverage)>,
    /// When a member last failed to say whether it has a digest.
    failed_lookups: Lru<Digest, Duration>,
    /// The member that last announced a change of a name.
    announced: Lru<(RepositoryName, Reference), NodeId>,
    /// The tag whose change each member announced last.
    last_tags: Lru<(RepositoryName, NodeId), Reference>,
}

impl Default for Evidence {
    fn default() -> Self {
        Self {
            queries: Lru::new(REMEMBERED_MAX),
            failed_lookups: Lru::new(REMEMBERED_MAX),
            announced: Lru::new(REMEMBERED_MAX),
            last_tags: Lru::new(REMEMBERED_MAX),
        }
    }
}

impl NameResolver {
    pub(super) fn note_coverage(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
        coverage: &Coverage,
    ) {
        let key = (repository.clone(), names.and_then(<[_]>::first).cloned());
        self.evidence.queries.insert(key, (self.peers.runtime.clock.monotonic(), coverage.clone()));
    }

    /// Records that a member failed to say whether it has a digest.
    pub(crate) fn lookup_failed(&self, digest: &Digest) {
        self.evidence.failed_lookups.insert(digest.clone(), self.peers.runtime.clock.monotonic());
    }

    /// Records that a member is about to change a name.
    pub(super) fn note_writer(&self, node: NodeId, repository: &RepositoryName, name: &Reference) {
        self.evidence.announced.insert((repository.clone(), name.clone()), node);
    }

    /// Replaces the member that is about to change a name; `None` if no member is.
    pub(super) fn set_writer(&self, node: Option<NodeId>, repository: &RepositoryName, name: &Reference) {
        match node {
            Some(node) => self.note_writer(node, repository, name),
            None => self.evidence.announced.remove(&(repository.clone(), name.clone())),
        }
    }

    /// Records the tag among the names that a member is about to change.
    pub(super) fn note_last_tag(&self, node: NodeId, repository: &RepositoryName, names: &[Reference]) {
        if let Some(tag) = names.iter().find(|name| matches!(name, Reference::Tag(_))) {
            self.evidence.last_tags.insert((repository.clone(), node), tag.clone());
        }
    }

    /// Whether this node is a replica holder, and has not received the new tag that a member announced last.
    fn awaits_tag_of(&self, node: NodeId, repository: &RepositoryName) -> bool {
        // If pushes wait for a second replica, a tag that only its writer has was never acknowledged, so it can be
        // ignored.
        if self.peers.sharing.settings.required_copies() > 1 {
            return false;
        }
        let Some(tag) = self.evidence.last_tags.get(&(repository.clone(), node)) else { return false };
        let view = self.peers.registry.stored().view();
        let is_unknown = view.is_ok_and(|view| matches!(view.change(repository, &tag), Ok(None)));
        is_unknown && self.locator.replicas().role_in(repository).is_holder
    }

    /// The member that last announced a change of a name.
    pub(super) fn writer_of(&self, repository: &RepositoryName, name: &Reference) -> Option<NodeId> {
        self.evidence.announced.get(&(repository.clone(), name.clone()))
    }

    /// See [`dockless_registry::Names::confirm_absent`].
    pub(crate) async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
    ) -> Result<(), NamesError> {
        if self.peers.is_only_member() {
            return Ok(());
        }

        // If this node knows the tag, check the digest that the tag points to instead.
        let stored = self.peers.registry.stored();
        let digest = match name {
            Some(Reference::Tag(tag)) => stored.latest_target(repository, tag)?,
            Some(Reference::Digest(digest)) => Some(digest.clone()),
            None => None,
        };
        let name = digest.clone().map(Reference::Digest).or_else(|| name.cloned());
        let now = self.peers.runtime.clock.monotonic();
        let searched_ms = self.peers.runtime.clock.unix_ms().saturating_sub(REUSED_FOR.as_millis() as u64);
        let coverage = match self.evidence.queries.get(&(repository.clone(), name.clone())) {
            Some((at, coverage)) if now < at + REUSED_FOR => coverage,
            _ => self.read_names(repository, name.as_ref().map(std::slice::from_ref)).await.coverage,
        };
        let change = name.as_ref().map(|name| stored.latest_change(repository, name)).transpose()?.flatten();
        // A tombstone proves absence only if nothing references the digest. A blob that was deleted and pushed again
        // keeps its tombstone. So does a manifest whose tag has arrived here before the manifest.
        let must_exist = |digest| ledger::must_exist(&self.peers.registry, repository, digest);
        let is_deleted = change.as_ref().is_some_and(|change| change.target.is_none());
        if is_deleted && !digest.as_ref().map_or(Ok(false), must_exist)? {
            return Ok(());
        }
        // A node without connections may list its own copy of a repository, just as it serves the tags of that copy.
        let has_images = stored.view()?.usage(repository)?.manifests > 0;
        let lists_own_copy = name.is_none() && has_images;
        let is_alone = !self.is_answered(&coverage) || self.is_joining(&coverage);
        if is_alone && !lists_own_copy {
            let may_answer_alone = has_images && self.answers_for_both(repository).await;
            if !may_answer_alone {
                return Err(coverage.why_unanswered());
            }
        }
        let mut is_doubtful =
            coverage.holders_away || self.holders_may_be_away(repository, name.as_ref(), &coverage.silent);
        if let Some(digest) = &digest
            && ledger::must_exist(&self.peers.registry, repository, digest)?
        {
            is_doubtful |= self.misses_storage_member()
                || self.has_met_storage_member_since(searched_ms)
                || !coverage.silent.is_empty()
                || self.evidence.failed_lookups.get(digest).is_some_and(|at| now < at + REUSED_FOR);
        }
        if change.is_some_and(|change| change.target.is_some()) {
            is_doubtful |= self.has_met_storage_member_since(searched_ms);
        }
        if is_doubtful {
            return Err(NamesError::HoldersUnreachable);
        }
        Ok(())
    }

    /// Whether a member that does not answer may have taken the upload of a blob, as part of a push that has continued
    /// here. Caches count only briefly, because they often stay away for long.
    pub(crate) fn upload_may_be_away(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        let clock = &self.peers.runtime.clock;
        let is_recent = |at: Duration| clock.monotonic() < at + REUSED_FOR;
        let query = self.evidence.queries.get(&(repository.clone(), Some(Reference::Digest(digest.clone()))));
        if query.is_some_and(|(_, coverage)| !coverage.silent.is_empty())
            || self.evidence.failed_lookups.get(digest).is_some_and(is_recent)
        {
            return true;
        }
        let is_lost = |member: &Member| {
            let doubted_for_ms = if member.is_cache { self.peers.lost_together_ms() } else { DOUBTED_FOR_MS };
            !member.is_reachable() && clock.unix_ms() < member.seen_ms + doubted_for_ms
        };
        !self.peers.discovery.select(|member| is_lost(member).then_some(())).is_empty()
    }

    /// Whether this is one of two servers, and the other one is off. Each server has everything that the other has
    /// confirmed.
    async fn answers_for_both(&self, repository: &RepositoryName) -> bool {
        match self.peers.only_partner() {
            Some(partner) => self.locator.has_replica(repository) && self.peers.confirm_gone(&partner).await,
            None => false,
        }
    }

    /// Whether another member has answered a lookup, or none had to.
    pub(super) fn is_answered(&self, coverage: &Coverage) -> bool {
        if coverage.answered > 0 {
            return true;
        }
        coverage.silent.is_empty() && self.peers.is_only_storage_member()
    }

    fn misses_storage_member(&self) -> bool {
        let is_missing = |member: &Member| !member.is_reachable() && !member.is_cache;
        let missing = self.peers.discovery.select(|member| is_missing(member).then_some(()));
        !missing.is_empty()
    }

    /// Whether a storage member has connected so recently that the search for the content may have skipped it.
    fn has_met_storage_member_since(&self, since_ms: u64) -> bool {
        // A session that seems to begin in the future began before the clock was set back.
        let recent = since_ms..self.peers.runtime.clock.unix_ms() + REUSED_FOR.as_millis() as u64;
        let is_new = |member: &Member| !member.is_cache && recent.contains(&member.session_ms);
        !self.peers.discovery.select(|member| is_new(member).then_some(())).is_empty()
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
