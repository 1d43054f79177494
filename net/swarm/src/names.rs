//! Keeps this node's names (the tags and manifest digests of its repositories) current with those of the other members.
//!
//! A read or a change begins with a *lookup*: this node asks other members for their changes, and merges these into its
//! *ledger* (metadata store). The *replica holders* are the members chosen to store a repository. A *writer* is a
//! member that is changing names. A *lease* lets this node answer for a tag without a lookup for a while.
//!
//! - [`recent`] and [`leases`] keep the results that make a lookup unnecessary.
//! - [`serve`] answers the lookups of other members.
//! - [`absence`] decides between 404 and 503, from what [`coverage`] and [`writers`] know.
//! - [`deletions`] announces deleted digests, because a pull by digest makes no lookup.
//! - [`links`] finds blobs that no manifest references yet.
//! - [`long_lists`] reads long lists of names in the background.
//! - [`completeness`] decides whether a list may be served.
//! - [`inventory`] finds what is left of a repository that is being deleted.
//! - [`absent_holders`] tries to reach missing replica holders before a tag is answered without them.
//! - [`awaited`] finds tags whose newest image is only on a member that does not answer.
//! - [`withdrawal`] tells other members that an announced change was not made.

mod absence;
mod absent_holders;
mod awaited;
mod comparison;
mod completeness;
mod coverage;
mod deletions;
mod inventory;
mod leases;
mod links;
mod long_lists;
mod recent;
mod referrers;
mod serve;
mod withdrawal;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{NameChange, NodeId};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_overlay::{ANSWERS_REUSED_FOR, Claim, Findings, Leasing, Purpose};
use dockless_peers::{ChangesQuery, LOOKUP_ANSWER_MAX, Locator, LookupRequest, Peers, Positions};
use dockless_registry::{Error, Freshness, NamesError, TagAnswers};
use dockless_runtime::{Lru, UnixTime, Worker};
use dockless_transport::Member;

use self::absent_holders::{ANNOUNCED_WITHIN, GivenUp, READ_WITHIN};
use self::awaited::Announcements;
use self::coverage::Coverage;
use self::leases::Leases;
use self::long_lists::{Arrival, LongLists};
use self::recent::{Answer, DONE_WITHIN, RecentQueries};
use self::withdrawal::OwnAnnouncement;
use self::writers::Writers;

/// How often a node asks other members for changes in all its repositories.
const REFRESH_EVERY: Duration = Duration::from_secs(3600);

/// The answers of the members about some names.
struct NameLookup {
    /// Whether every member has answered that may have acknowledged a newer change.
    is_confirmed: bool,
    /// Whether another member has more names of the repository, which are still arriving.
    is_partial: bool,
    /// The clocks of the members that answered, in milliseconds since 1970.
    clocks: Vec<UnixTime>,
    /// Whether no member was changing names, so that the next writer will notify this node.
    is_reusable: bool,
    coverage: Coverage,
    found: Findings,
    /// Members that have more names than they have sent.
    unfinished: Vec<Member>,
    /// The time of the newest change that the members have sent, in milliseconds since 1970.
    newest_ms: Option<u64>,
}

impl NameLookup {
    /// Whether every member that may have changed a name has answered.
    fn is_complete(&self) -> bool {
        self.is_confirmed
            && !self.is_partial
            && self.found.silent.is_empty()
            && !self.found.lacks_holder
            && !self.coverage.holders_away
    }

    fn partial(self) -> Self {
        Self { is_partial: true, is_reusable: false, ..self }
    }

    fn answer(self) -> Answer {
        // A result that rests on another member's lease says nothing about the other holders.
        let coverage = if self.found.is_passed_on { None } else { Some(Arc::new(self.coverage)) };
        Answer { is_confirmed: self.is_confirmed, coverage }
    }
}

/// What this node knows about the names on other members, beyond its ledger.
pub(crate) struct NameResolver {
    peers: Arc<Peers>,
    locator: Arc<Locator>,
    asked: RecentQueries,
    /// The position in each member's ledger up to which its changes are merged.
    merged: Arc<Positions>,
    long_lists: Arc<LongLists>,
    leases: Leases,
    writers: Writers,
    announcements: Announcements,
    /// The members for which this node has recently waited in vain.
    given_up: GivenUp,
    /// When the referrers of a manifest were last gathered from all their holders.
    referrers_listed: Lru<(RepositoryName, Digest), Duration>,
}

impl NameResolver {
    pub(crate) fn new(peers: Arc<Peers>, locator: Arc<Locator>) -> Arc<Self> {
        let merged = Arc::<Positions>::default();
        let long_lists = LongLists::new(peers.clone(), merged.clone());
        Arc::new(Self {
            peers,
            locator,
            asked: RecentQueries::default(),
            merged,
            long_lists,
            leases: Leases::default(),
            writers: Writers::default(),
            announcements: Announcements::default(),
            given_up: GivenUp::default(),
            referrers_listed: Lru::default(),
        })
    }

    /// See [`dockless_registry::Names::look_up_tag`].
    pub(crate) async fn look_up_tag(&self, repository: &RepositoryName, tag: &Tag) -> TagAnswers {
        let name = Reference::Tag(tag.clone());
        let Answer { is_confirmed, coverage } = self.update(repository, std::slice::from_ref(&name)).await;
        let mut answers = TagAnswers { is_confirmed, ..TagAnswers::ALONE };
        match self.peers.registry.stored().latest_change(repository, &name) {
            Ok(Some(NameChange { target: Some(image), stamp, .. })) => {
                answers.awaited = self.awaited_image(repository, tag, image, stamp);
            }
            // The upstream registry decides what exists in a mirrored repository.
            _ if self.peers.registry.is_mirrored(repository) => {}
            _ => {
                answers.may_exist = Box::pin(self.confirm_tag_absent(repository, &name, coverage)).await.err()
            }
        }
        answers
    }

    /// See [`dockless_registry::Names::look_up_tags`].
    pub(crate) async fn look_up_tags(&self, repository: &RepositoryName) -> Result<Freshness, NamesError> {
        // Only complete lists are reused.
        if self.recent_answer(repository, None).is_some() {
            return Ok(Freshness::Current);
        }
        let begun = self.peers.runtime.clock.monotonic();
        self.dial_lost_holders(repository, &[]).await;
        let lookup = self.read_names(repository, None).await;
        if lookup.is_partial {
            return Err(NamesError::ListIncomplete);
        }
        // After a failed merge, even a replica's list is known to be outdated.
        if let Some(error) = lookup.coverage.merge_error {
            return Err(NamesError::Unrecorded(error));
        }
        // Late members count as failed only without replication, because only then does the lookup wait for all of them.
        let needs_all = self.peers.sharing.settings.copies == 1;
        let failed = if needs_all { lookup.found.silent.clone() } else { BTreeSet::new() };
        let freshness = self.completeness(repository, &lookup, &failed)?;
        if freshness == Freshness::Current {
            self.remember(repository, None, begun, lookup);
        }
        Ok(freshness)
    }

    /// See [`dockless_registry::Names::catch_up`].
    pub(crate) async fn catch_up(&self, repository: &RepositoryName, names: &[Reference]) {
        self.update(repository, names).await;
    }

    /// Merges the latest changes of some names, unless a lease or a recent answer makes that unnecessary.
    async fn update(&self, repository: &RepositoryName, names: &[Reference]) -> Answer {
        // Take the time before the lookup: writers notify only the members that have asked within the reuse period.
        let begun = self.peers.runtime.clock.monotonic();
        if let [name] = names
            && self.leases.left(repository, name, begun).is_some()
        {
            return Answer { is_confirmed: true, coverage: None };
        }
        if let Some(answer) = self.asked.covering(repository, names, begun)
            && self.locator.writers(repository).is_empty()
        {
            return answer;
        }
        Box::pin(self.ask_holders(repository, names, begun)).await
    }

    async fn ask_holders(&self, repository: &RepositoryName, names: &[Reference], begun: Duration) -> Answer {
        let leasing = if matches!(names, [Reference::Tag(_)]) { Leasing::Takes } else { Leasing::Never };
        self.dial_lost_holders(repository, names).await;
        let request = LookupRequest { leasing, ..LookupRequest::new(repository, Some(names), Purpose::Read) };
        let mut lookup = self.look_up_names(request).await;
        if let [tag @ Reference::Tag(_)] = names {
            Box::pin(self.await_late_holders(repository, names, "", begun + READ_WITHIN, &mut lookup)).await;
            self.update_announcement(repository, tag, &lookup.found);
        }
        self.remember(repository, Some(names), begun, lookup)
    }

    /// Keeps the result of a lookup for other requests, if the next writer will notify this node.
    fn remember(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
        begun: Duration,
        lookup: NameLookup,
    ) -> Answer {
        let is_reusable = lookup.is_reusable;
        let answer = lookup.answer();
        if is_reusable {
            self.asked.note(repository, names, begun, &answer);
        }
        answer
    }

    /// The answer of an earlier lookup of exactly this name, or of all names, if it still holds.
    fn recent_answer(&self, repository: &RepositoryName, name: Option<&Reference>) -> Option<Answer> {
        let answer = self.asked.exact(repository, name, self.peers.runtime.clock.monotonic())?;
        self.locator.writers(repository).is_empty().then_some(answer)
    }

    /// See [`dockless_registry::Names::refresh_completely`].
    pub(crate) async fn refresh_completely(&self, repository: &RepositoryName) -> bool {
        self.read_names(repository, None).await.is_complete()
    }

    /// See [`dockless_registry::Names::before_change`].
    pub(crate) async fn before_change(
        self: &Arc<Self>,
        repository: &RepositoryName,
        names: &[Reference],
    ) -> Result<OwnAnnouncement, NamesError> {
        let deadline = self.peers.runtime.clock.monotonic() + ANNOUNCED_WITHIN;
        self.dial_lost_holders(repository, names).await;
        let mut answers =
            self.look_up_names(LookupRequest::new(repository, Some(names), Purpose::Change)).await;
        if let Some(Reference::Tag(_)) = names.first() {
            Box::pin(self.await_late_holders(repository, names, "&changing", deadline, &mut answers)).await;
        }
        // A reader that was not told goes on with its last answer, and does not know that it should doubt it. The
        // readers of a hot repository are never told: the change waits for their leases afterwards.
        if !answers.found.is_hot && !answers.found.readers.is_subset(&answers.found.answered) {
            self.peers.runtime.clock.sleep(ANSWERS_REUSED_FOR).await;
        }
        self.asked.begins_change(repository, names, self.peers.runtime.clock.monotonic());
        let announcement = OwnAnnouncement::new(self.clone(), repository, names, answers.found.answered);
        self.peers.check_clock(&answers.clocks)?;
        // A request may fail after some of its changes, whose stamps must be corrected too if this clock is ahead.
        self.peers.stamps.note(self.peers.runtime.clock.unix_ms());
        match answers.coverage.merge_error.zip(answers.newest_ms) {
            // Fail, because the new change would get an earlier timestamp than the unmerged change that it must
            // replace.
            Some((error, newest_ms)) if newest_ms >= self.peers.runtime.clock.unix_ms() => Err(error.into()),
            _ => Ok(announcement),
        }
    }

    /// Whether a manifest is being pushed to this node. The manifest's layers may have been uploaded to any member.
    pub(crate) fn is_pushing(&self, repository: &RepositoryName) -> bool {
        self.asked.is_pushing(repository, self.peers.runtime.clock.monotonic())
    }

    /// Looks up some or all names of a repository, and merges the changes that other members report.
    async fn look_up_names(&self, subject: LookupRequest<'_>) -> NameLookup {
        self.look_up_since(LookupRequest { merged: Some(&*self.merged), ..subject }).await
    }

    /// Like [`NameResolver::look_up_names`]. If `subject.merged` is `None`, the members also send the changes that were
    /// merged before.
    async fn look_up_since<'a>(&'a self, mut subject: LookupRequest<'a>) -> NameLookup {
        let mut may_repeat = true;
        loop {
            let mut lookup = self.look_up_once(subject).await;
            if subject.names.is_some() {
                return lookup;
            }
            let members = std::mem::take(&mut lookup.unfinished);
            if members.is_empty() {
                return self.unless_holders_are_silent(subject.repository, lookup);
            }
            match Box::pin(self.long_lists.read(subject.repository, members, subject.merged.is_none())).await
            {
                Arrival::Complete => return lookup,
                // A list was already being read before this lookup, and may lack the latest changes. Ask once more.
                Arrival::Earlier if may_repeat => {
                    may_repeat = false;
                    subject.merged = Some(&*self.merged);
                }
                _ => return lookup.partial(),
            }
        }
    }

    /// Marks a lookup as partial, and reads the lists in the background, if all replica holders are connected but
    /// silent.
    ///
    /// The holders' first page may have been too long for a slow network, and a node that has only pulled from a
    /// repository knows few of its names.
    fn unless_holders_are_silent(&self, repository: &RepositoryName, lookup: NameLookup) -> NameLookup {
        let silent = self.silent_holders(&lookup, &BTreeSet::new());
        let mut holders = lookup.found.holders.iter().filter(|(_, claim)| **claim >= Claim::Replica);
        if silent.len() < self.peers.sharing.settings.copies
            || holders.any(|(node, _)| !silent.contains(node))
            || self.peers.registry.is_mirrored(repository)
            || self.locator.claim(repository) >= Some(Claim::Replica)
        {
            return lookup;
        }
        self.long_lists.start(repository, silent.iter().map(|node| self.peers.member(node)).collect(), false);
        lookup.partial()
    }

    /// The connected replica holders that have not answered a lookup, or are among the `failed`.
    fn silent_holders(&self, lookup: &NameLookup, failed: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let holders = lookup.found.holders.iter().filter(|(_, claim)| **claim >= Claim::Replica);
        holders.map(|(node, _)| *node).filter(|node| self.has_not_answered(lookup, failed, node)).collect()
    }

    fn has_not_answered(&self, lookup: &NameLookup, failed: &BTreeSet<NodeId>, node: &NodeId) -> bool {
        let is_silent = lookup.coverage.silent.contains(node) && self.peers.statuses.silent().contains(node);
        (is_silent || failed.contains(node)) && self.peers.member(node).is_reachable()
    }

    async fn look_up_once(&self, subject: LookupRequest<'_>) -> NameLookup {
        let LookupRequest { repository, names, purpose, .. } = subject;
        let begun = self.peers.runtime.clock.monotonic();
        let mut outcome = self.locator.look_up(subject).await;
        if let (Some(writer), Some([name, ..])) = (outcome.writer, names) {
            self.note_writer(writer, repository, name);
        }
        let found = &mut outcome.found;
        let newest = outcome.changes.iter().map(|change| change.stamp).max_by_key(|stamp| stamp.time_ms);
        if let Some(newest) = newest {
            self.locator.has_content(newest.node, repository);
        }
        let of_tags = outcome.changes.iter().filter(|change| matches!(change.name, Reference::Tag(_)));
        let newest_of_tags = of_tags.map(|change| change.stamp).max();
        if purpose == Purpose::Change && found.is_hot {
            self.locator.note_leases(repository, begun);
        }

        // Merge the changes. `Ok(true)` means that all of them were merged.
        let mut merge_error = None;
        let mut is_recorded = true;
        match (self.peers.merge(repository, outcome.changes).await, names) {
            (Ok(true), None) => {
                for (member, position) in &outcome.positions {
                    self.merged.reached(member, repository, *position);
                }
            }
            (Ok(true), Some([name])) if subject.leasing != Leasing::Never && !outcome.is_cut_short => {
                self.leases.extend(repository, name, begun, found);
            }
            (Ok(_), _) => {}
            // A read of one tag needs only its latest change, which is in memory now.
            (Err(error), Some([tag @ Reference::Tag(_)]))
                if purpose == Purpose::Read && self.latest_stamp(repository, tag) >= newest_of_tags =>
            {
                tracing::debug!(%repository, %tag, %error, "recording a change of a tag failed; serving the tag from memory");
                is_recorded = false;
            }
            (Err(error), _) => {
                tracing::warn!(%repository, %error, "merging changes of tags from other members failed; the local tags may be outdated");
                found.silent.append(&mut found.answered);
                merge_error = Some(error);
                is_recorded = false;
            }
        }

        // Decide how far the answers can be relied on.
        let coverage = Coverage {
            answered: if outcome.is_cut_short { 0 } else { found.answered.len() },
            silent: &found.silent | &self.peers.statuses.silent(),
            holders_away: outcome.holders_away
                || found.is_exhausted
                || found.replica_holders_away >= self.peers.sharing.settings.copies,
            // The size of the swarm matters only if too few members answered, in which case there is no horizon.
            swarm_size: if found.horizon.is_some() { 0 } else { outcome.swarm_size },
            merge_error,
        };
        let is_confirmed = self.is_answered(&coverage) || self.peers.is_only_member();
        // `is_passed_on` means that the result rests on another member's lease.
        let is_reusable = is_recorded && found.writers.is_empty() && !found.is_passed_on;
        NameLookup {
            is_confirmed,
            is_partial: false,
            clocks: outcome.clocks,
            is_reusable,
            coverage,
            found: outcome.found,
            unfinished: outcome.unfinished,
            newest_ms: newest.map(|newest| newest.time_ms),
        }
    }

    /// Asks the replica holders about some names, or all names, of a repository.
    async fn read_names(&self, repository: &RepositoryName, names: Option<&[Reference]>) -> NameLookup {
        self.look_up_names(LookupRequest::new(repository, names, Purpose::Read)).await
    }

    /// Asks for the changes that this node may have missed, until it leaves the swarm.
    pub(crate) async fn keep_names_current(self: Arc<Self>) {
        let clock = &self.peers.runtime.clock;
        let mut connected_before = BTreeSet::new();
        let mut refreshed_at = clock.monotonic();
        let mut dangling = None;
        let mut worker = Worker::every(&self.peers.runtime, "updating tags", DONE_WITHIN);
        while worker.next_round().await {
            for (repository, manifest) in dangling.into_iter().flatten() {
                if let Err(error) = self.delete_dangling_tags(&repository, manifest).await {
                    tracing::warn!(%repository, %error, "deleting the tags of a deleted manifest failed; they stay listed for now");
                }
            }
            self.peers.tags.observe_rules().await;
            let connected =
                self.peers.discovery.select(|member| member.is_reachable().then_some(member.node));
            let connected: BTreeSet<NodeId> = connected.into_iter().collect();
            // If most connected members are new, this node was away. It then looks up all its repositories, as it also
            // does every `REFRESH_EVERY`. In between, members report their changes themselves. A node that only pulled
            // an image learns of the image's deletion from these lookups.
            let now = clock.monotonic();
            let are_most_new = connected.difference(&connected_before).count() * 2 > connected.len();
            if are_most_new || now > refreshed_at + REFRESH_EVERY {
                for repository in self.peers.sharing.shared_here().unwrap_or_default() {
                    self.look_up_since(LookupRequest::new(&repository, None, Purpose::Read)).await;
                }
                refreshed_at = now;
            }
            connected_before = connected;
            self.ask_about_deletions().await;
            dangling = Some(self.peers.dangling.take());
        }
    }

    /// Deletes the tags that a deleted manifest still has, once the replica holders and the authors of the tags have
    /// answered.
    async fn delete_dangling_tags(&self, repository: &RepositoryName, manifest: Digest) -> Result<(), Error> {
        let tags = self.peers.dangling_tags(&self.peers.registry.stored().view()?, repository, &manifest)?;
        let authors = BTreeMap::from_iter(tags.iter().map(|tag| (tag.stamp.node, tag.name.clone())));
        if authors.is_empty() {
            return Ok(());
        }
        // Also ask for the digest, because the list of all names omits pushes of manifests. The member that set a tag
        // may have pushed this manifest again.
        let names = [Reference::Digest(manifest.clone())];
        let mut is_certain = self.refresh_completely(repository).await
            && self.read_names(repository, Some(&names)).await.found.silent.is_empty();
        for (author, tag) in authors {
            let Some(author) = self.peers.discovery.member(&author) else { continue };
            if !is_certain {
                break;
            }
            // A member that withholds the repository sends no changes, which proves nothing. Any other knows its tag.
            let names = [names[0].clone(), tag];
            let query = ChangesQuery { names: Some(&names), ..ChangesQuery::default() };
            is_certain = match self.peers.changes_of(&author, repository, query, LOOKUP_ANSWER_MAX).await {
                Ok(answer) if !answer.changes.is_empty() => {
                    self.peers.merge(repository, answer.changes).await?
                }
                _ => false,
            };
        }
        if is_certain {
            return self.peers.delete_dangling(repository, &manifest, &tags).await;
        }
        self.peers.note_dangling(repository, [manifest].into())
    }

    /// Looks up the names for which other members announced a change, possibly a deletion, if this node stores them.
    async fn ask_about_deletions(&self) {
        for (repository, name) in self.asked.take_done(self.peers.runtime.clock.monotonic()) {
            let is_here = self.peers.registry.stored().view().and_then(|view| {
                Ok(match &name {
                    Reference::Digest(digest) => view.manifest_head(&repository, digest)?.is_some(),
                    Reference::Tag(tag) => view.tag(&repository, tag)?.is_some(),
                })
            });
            if is_here.is_ok_and(|is_here| is_here) {
                self.read_names(&repository, Some(&[name])).await;
            }
        }
    }
}
