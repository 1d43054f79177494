//! Asks other members for newer changes of tags and manifests.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use dockless_meta::{NameChange, NodeId};
use dockless_oci::{Digest, Index, Reference, RepositoryName};
use dockless_overlay::{ANSWERS_REUSED_FOR, ASKED_MAX, Leasing, Purpose};
use dockless_registry::{Error, Freshness, Names, NamesError};
use dockless_runtime::timeout;
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;

use crate::absence::Coverage;
use crate::client::PeerError;
use crate::directory::position;
use crate::lookup::{ANSWER_MAX, Subject};
use crate::swarm::{Running, Swarm};
use crate::wire::{Change, Changes, Entry};
use crate::{clocks, lock};

/// The maximum number of names whose answers are kept.
const REMEMBERED_MAX: usize = 10_000;

/// The maximum number of referrers of a manifest that are copied when a client lists them; images have a few signatures
/// and SBOMs.
const REFERRERS_MAX: usize = 100;

/// How long listing referrers waits for them to be copied.
const REFERRERS_WITHIN: Duration = Duration::from_secs(5);

/// How long a change on this node may take after its announcement.
const PUSHING_FOR: Duration = Duration::from_secs(60);

/// How soon after its announcement another member has pushed or deleted a manifest.
const DONE_WITHIN: Duration = Duration::from_secs(2);

/// How often a node asks other members for changes in all its repositories.
const REFRESH_EVERY: Duration = Duration::from_secs(3600);

/// Recent queries to other members about tags and manifests.
#[derive(Default)]
pub(crate) struct RecentQueries(Mutex<Memory>);

#[derive(Default)]
struct Memory {
    /// When members were asked about a name, or about all names of a repository, and whether they answered.
    answered: HashMap<(RepositoryName, Option<Reference>), (Duration, Freshness)>,
    /// Names that another member is about to change, and when it announced that.
    expected: HashMap<(RepositoryName, Reference), Duration>,
    /// When this node last announced a change that is not done yet.
    pushing: HashMap<RepositoryName, Duration>,
    /// Manifests that this node may be about to delete, and when it announced that.
    deleting: BTreeMap<(RepositoryName, Digest), Duration>,
}

impl RecentQueries {
    fn fresh(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
        now: Duration,
    ) -> Option<Freshness> {
        let memory = lock(&self.0);
        let one = |name: Option<&Reference>| {
            let (at, freshness) = memory.answered.get(&(repository.clone(), name.cloned()))?;
            (now.saturating_sub(*at) < ANSWERS_REUSED_FOR).then_some(*freshness)
        };
        if let Some(freshness) = one(None) {
            return Some(freshness);
        }
        let each: Option<Vec<Freshness>> = names?.iter().map(|name| one(Some(name))).collect();
        let confirmed = each?.iter().all(|freshness| *freshness == Freshness::Current);
        Some(if confirmed { Freshness::Current } else { Freshness::Unconfirmed })
    }

    fn note(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
        now: Duration,
        freshness: Freshness,
    ) {
        let mut memory = lock(&self.0);
        if memory.answered.len() >= REMEMBERED_MAX {
            memory.answered.retain(|_, (at, _)| now.saturating_sub(*at) < ANSWERS_REUSED_FOR);
        }
        let names: Vec<Option<Reference>> =
            names.map_or_else(|| vec![None], |names| names.iter().cloned().map(Some).collect());
        for name in names {
            memory.answered.insert((repository.clone(), name), (now, freshness));
        }
    }

    /// This node is about to change names.
    fn begins_change(&self, repository: &RepositoryName, names: &[Reference], now: Duration) {
        let mut memory = lock(&self.0);
        memory.pushing.retain(|_, at| now < *at + PUSHING_FOR);
        memory.pushing.insert(repository.clone(), now);
        if let [Reference::Digest(digest)] = names {
            memory.deleting.retain(|_, at| now < *at + PUSHING_FOR);
            memory.deleting.insert((repository.clone(), digest.clone()), now);
        }
    }

    /// This node has changed names. Returns the manifests that `is_done` is true for, of those that it announced alone.
    fn ends_change(&self, repository: &RepositoryName, is_done: impl Fn(&Digest) -> bool) -> Vec<Digest> {
        let mut memory = lock(&self.0);
        memory.pushing.remove(repository);
        let done = memory.deleting.extract_if(.., |(of, digest), _| of == repository && is_done(digest));
        done.map(|((_, digest), _)| digest).collect()
    }

    /// Whether a manifest is being pushed to this node, whose layers may have been uploaded to any member.
    pub(crate) fn is_pushing(&self, repository: &RepositoryName, now: Duration) -> bool {
        lock(&self.0).pushing.get(repository).is_some_and(|at| now < *at + PUSHING_FOR)
    }

    /// Another member is about to change a name, and may not send the result.
    pub(crate) fn expect(&self, repository: &RepositoryName, name: &Reference, now: Duration) {
        let mut memory = lock(&self.0);
        // If there are too many, this node learns of the rest later, like nodes that were away.
        if memory.expected.len() < REMEMBERED_MAX {
            memory.expected.insert((repository.clone(), name.clone()), now);
        }
    }

    /// Removes and returns names that should have been changed by now.
    fn take_done(&self, now: Duration) -> Vec<(RepositoryName, Reference)> {
        lock(&self.0).expected.extract_if(|_, at| *at + DONE_WITHIN <= now).map(|(name, _)| name).collect()
    }
}

/// What a member is asked about a repository.
#[derive(Clone, Copy, Default)]
pub(crate) struct Question<'a> {
    /// Some names, or all.
    pub(crate) names: Option<&'a [Reference]>,
    /// Of all names, only what has changed since this position of the member.
    pub(crate) since: Option<u64>,
    /// Further parameters of the query, each with `&`.
    pub(crate) parameters: &'a str,
}

/// The answer of one member.
#[derive(Default)]
pub(crate) struct MemberChanges {
    /// The changes that it knows and this node accepts.
    pub(crate) changes: Vec<NameChange>,
    /// Its clock, if it has the repository.
    pub(crate) clock: Option<u64>,
    /// Its position before the answer.
    pub(crate) position: Option<u64>,
    /// See [`Changes`].
    pub(crate) writers: Vec<NodeId>,
    pub(crate) holders_away: bool,
    pub(crate) connected: usize,
    pub(crate) entry: Option<Entry>,
}

/// The answers of the members about some names.
pub(crate) struct NameAnswers {
    freshness: Freshness,
    /// The clocks of those that answered, in milliseconds since 1970.
    clocks: Vec<u64>,
    /// Whether no member was changing names, so that the next one will tell this node.
    is_reusable: bool,
    pub(crate) coverage: Coverage,
}

impl Running {
    /// Merges the changes that other members know of some names, or all names, of a repository.
    pub(crate) async fn ask_members(&self, subject: Subject<'_>) -> NameAnswers {
        let Subject { repository, names, purpose, .. } = subject;
        let begun = self.runtime.clock.monotonic();
        let mut outcome = self.look_up(subject).await;
        let found = &mut outcome.found;
        if let Some(newest) = outcome.changes.iter().max_by_key(|change| change.stamp.time_ms) {
            self.has_content(newest.stamp.node, repository);
        }
        if purpose == Purpose::Change && found.is_hot {
            lock(&self.directory).note_leases((position(repository), repository), begun);
        }
        match (self.merge(outcome.changes).await, names) {
            (Ok(true), None) => {
                for (member, position) in &outcome.positions {
                    self.merged.reached(member, repository, *position);
                }
            }
            (Ok(true), Some([name])) if subject.leasing != Leasing::Never && !outcome.is_cut_short => {
                self.leases.extend(repository, name, begun, found.lease);
            }
            (Ok(_), _) => {}
            (Err(error), _) => {
                tracing::warn!(%repository, %error, "changes of other members are not kept");
                found.silent.append(&mut found.answered);
            }
        }
        let coverage = Coverage {
            answered: if outcome.is_cut_short { 0 } else { found.answered.len() },
            silent: &found.silent | &self.standings.silent(),
            holders_away: outcome.holders_away || found.keepers_away >= self.sharing.settings.copies,
            swarm_size: if found.horizon.is_some() { 0 } else { outcome.swarm_size },
        };
        let is_passed_on = found.lease.is_some_and(|(giver, _)| giver.is_some());
        if purpose == Purpose::Read && !is_passed_on {
            self.note_coverage(repository, names, &coverage);
        }
        let is_current = coverage.answered > 0 || self.is_only_member();
        let freshness = if is_current { Freshness::Current } else { Freshness::Unconfirmed };
        let is_reusable = found.writers.is_empty() && !is_passed_on;
        NameAnswers { freshness, clocks: outcome.clocks, is_reusable, coverage }
    }

    /// Asks the keepers about some names, or all names, of a repository.
    pub(crate) async fn read_names(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
    ) -> NameAnswers {
        self.ask_members(Subject::new(repository, names, Purpose::Read)).await
    }

    /// An earlier answer that still holds.
    fn reusable(&self, repository: &RepositoryName, names: Option<&[Reference]>) -> Option<Freshness> {
        let now = self.runtime.clock.monotonic();
        if let Some([name]) = names
            && self.leases.left(repository, name, now).is_some()
        {
            return Some(Freshness::Current);
        }
        self.asked.fresh(repository, names, now).filter(|_| self.writers(repository).is_empty())
    }

    /// Tells the holders and the connected members of manifests that this node has just deleted, because a pull by
    /// digest asks nobody.
    fn announce_deletions(self: &Arc<Self>, repository: &RepositoryName) {
        let Ok(view) = self.registry.snapshot() else { return };
        let is_deleted = |digest: &Digest| {
            let change = view.change(repository, &Reference::Digest(digest.clone()));
            change.is_ok_and(|change| change.is_some_and(|change| change.target.is_none()))
        };
        let names: Vec<_> =
            self.asked.ends_change(repository, is_deleted).into_iter().map(Reference::Digest).collect();
        if names.is_empty() {
            return;
        }
        let (running, repository) = (self.clone(), repository.clone());
        self.spawn("announce a deletion", async move {
            let mut members = running.holders(&repository).await;
            let mut others = running.connected();
            others.retain(|other| other.connected && members.iter().all(|member| member.node != other.node));
            members.extend(others.into_iter().take(ASKED_MAX));
            let question = Question { names: Some(&names), since: None, parameters: "&changing" };
            join_all(
                members.iter().map(|member| running.changes_of(member, &repository, question, ANSWER_MAX)),
            )
            .await;
        });
    }

    /// The valid changes of a repository that this node accepts. Its own are among them, because it may have been restored
    /// from a backup.
    pub(crate) fn accepted(&self, repository: &RepositoryName, changes: Vec<Change>) -> Vec<NameChange> {
        let verified = changes.into_iter().filter_map(Change::verified);
        verified.filter(|change| change.repository == *repository && self.sharing.accepts(change)).collect()
    }

    /// Merges accepted changes. Returns false if some are from the future, and must be merged later.
    pub(crate) async fn merge(&self, mut changes: Vec<NameChange>) -> Result<bool, Error> {
        let (count, newest_ms) = (changes.len(), self.newest_plausible_ms());
        changes.retain(|change| change.stamp.time_ms <= newest_ms);
        let is_complete = changes.len() == count;
        self.registry.merge_changes(changes).await?;
        Ok(is_complete)
    }

    /// Prepares a change for sending. One of this node is signed with the key that the node had then.
    pub(crate) fn signed(&self, change: NameChange) -> Change {
        let key = self.retired_keys.iter().find(|key| key.id() == change.stamp.node).unwrap_or(&self.key);
        Change::of(change, |bytes| key.sign(bytes))
    }

    /// Asks for the changes that this node may have missed, until it leaves the swarm.
    pub(crate) async fn keep_names_current(self: Arc<Self>) {
        let clock = &self.runtime.clock;
        let (mut asked, mut refreshed_at) = (BTreeSet::new(), clock.monotonic());
        loop {
            let connected = self.discovery.select(|member| member.is_reachable().then_some(member.node));
            let connected: BTreeSet<NodeId> = connected.into_iter().collect();
            // If most connected members are new, this node was away. Otherwise, members report their changes themselves.
            // Nodes that only pulled an image learn here that it was deleted.
            let now = clock.monotonic();
            if connected.difference(&asked).count() * 2 > connected.len()
                || now > refreshed_at + REFRESH_EVERY
            {
                for repository in self.shared_here().unwrap_or_default() {
                    self.merged.forget(&repository);
                    self.read_names(&repository, None).await;
                }
                refreshed_at = now;
            }
            asked = connected;
            self.ask_about_deletions().await;
            clock.sleep(DONE_WITHIN).await;
        }
    }

    /// Whether this node has heard of one of the names, or of the repository.
    pub(crate) fn knows(&self, repository: &RepositoryName, names: Option<&[Reference]>) -> bool {
        let Ok(view) = self.registry.snapshot() else { return false };
        match names {
            Some(names) => {
                names.iter().any(|name| view.change(repository, name).is_ok_and(|change| change.is_some()))
            }
            None => view.tags(repository, None, 1).is_ok_and(|tags| !tags.is_empty()),
        }
    }

    /// Whether this node has a manifest, but knows of no push of it.
    fn is_only_cached(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        let view = self.registry.snapshot()?;
        Ok(view.manifest_head(repository, digest)?.is_some()
            && view.change(repository, &Reference::Digest(digest.clone()))?.is_none()
            && view.tags_of(repository, digest, 1)?.is_empty())
    }

    /// Asks what became of the names of this node that other members were about to change.
    async fn ask_about_deletions(&self) {
        for (repository, name) in self.asked.take_done(self.runtime.clock.monotonic()) {
            let is_here = self.registry.snapshot().and_then(|view| {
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

    /// Asks one member.
    pub(crate) async fn changes_of(
        &self,
        member: &Member,
        repository: &RepositoryName,
        question: Question<'_>,
        limit: Duration,
    ) -> Result<MemberChanges, PeerError> {
        let mut path = format!("/peer/v1/changes?repository={repository}");
        for name in question.names.unwrap_or_default() {
            path.push_str(&format!("&name={name}"));
        }
        path.push_str(question.parameters);
        if question.names.is_none()
            && let Some(since) = question.since
        {
            path.push_str(&format!("&since={since}"));
        }
        let (mut answer, mut after) = (MemberChanges::default(), None);
        loop {
            let place = after.as_ref().map(|after| format!("&after={after}")).unwrap_or_default();
            let page: Option<Changes> =
                self.client.json(&member.node, &format!("{path}{place}"), limit).await?;
            let Some(page) = page else { return Ok(answer) };
            answer.clock = Some(page.now_ms);
            if after.is_none() {
                (answer.position, answer.entry) = (page.position, page.entry);
            }
            self.note_clock(member.node, page.now_ms);
            answer.writers = page.writers.iter().filter_map(|writer| writer.parse().ok()).collect();
            (answer.holders_away, answer.connected) = (page.holders_away, page.connected);
            answer.changes.extend(self.accepted(repository, page.changes));
            match page.next {
                Some(next) => after = Some(next),
                None => return Ok(answer),
            }
        }
    }
}

#[async_trait]
impl Names for Swarm {
    async fn refresh(&self, repository: &RepositoryName, names: Option<&[Reference]>) -> Freshness {
        let Some(running) = self.running() else {
            return if self.is_reconnecting() { Freshness::Unconfirmed } else { Freshness::Current };
        };
        if !running.sharing.is_shared(repository) {
            return Freshness::Current;
        }
        if let Some(freshness) = running.reusable(repository, names) {
            return freshness;
        }
        // Writers tell only those members that have asked within the time of reuse, so it counts from before the lookup.
        let begun = running.runtime.clock.monotonic();
        let leasing =
            if matches!(names, Some([Reference::Tag(_)])) { Leasing::Takes } else { Leasing::Never };
        let answers =
            running.ask_members(Subject { leasing, ..Subject::new(repository, names, Purpose::Read) }).await;
        if answers.is_reusable {
            running.asked.note(repository, names, begun, answers.freshness);
        }
        answers.freshness
    }

    async fn before_change(
        &self,
        repository: &RepositoryName,
        names: &[Reference],
    ) -> Result<(), NamesError> {
        let Some(running) = self.running() else { return Ok(()) };
        if !running.sharing.is_shared(repository) {
            return Ok(());
        }
        if running.copies.is_leaving() {
            return Err(NamesError::Leaving);
        }
        let answers = running.ask_members(Subject::new(repository, Some(names), Purpose::Change)).await;
        running.asked.begins_change(repository, names, running.runtime.clock.monotonic());
        clocks::check(running.runtime.clock.unix_ms(), &answers.clocks)
    }

    async fn changed(&self, repository: &RepositoryName) -> Result<(), NamesError> {
        match self.running() {
            Some(running) => {
                running.claims.note_own_change(repository);
                running.announce_deletions(repository);
                let (clock, leased_until) = (&running.runtime.clock, running.leased_until(repository));
                let acknowledged = running.acknowledge(repository).await;
                if let Some(until) = leased_until {
                    clock.sleep(until.saturating_sub(clock.monotonic())).await;
                }
                acknowledged
            }
            None if self.is_reconnecting() && self.settings.acknowledge > 1 => Err(NamesError::Reconnecting),
            None if self.settings.acknowledge > 1 && !self.is_in_cluster() => {
                Err(NamesError::NoSwarm(self.settings.acknowledge))
            }
            None => Ok(()),
        }
    }

    async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
    ) -> Result<(), NamesError> {
        match self.running() {
            Some(running) if running.sharing.is_shared(repository) => {
                running.confirm_absent(repository, name).await
            }
            None if self.is_reconnecting() => Err(NamesError::Reconnecting),
            _ => Ok(()),
        }
    }

    fn mirrors_of(&self, repository: &RepositoryName) -> Vec<NodeId> {
        self.running().map(|running| running.mirrors_of(repository)).unwrap_or_default()
    }

    async fn gather_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<(), NamesError> {
        let Some(running) = self.running() else { return Ok(()) };
        if !running.sharing.is_shared(repository) {
            return Ok(());
        }
        let name = [Reference::Digest(subject.clone())];
        let now = running.runtime.clock.monotonic();
        if running.reusable(repository, Some(&name)).is_some() {
            return Ok(());
        }
        let path = format!("/v2/{repository}/referrers/{subject}");
        let members = running.sources_of_names(repository).await;
        let asking = members.iter().map(|member| running.client.json(&member.node, &path, ANSWER_MAX));
        let mut asking: FuturesUnordered<_> = asking.collect();
        let mut found: Vec<Digest> = Vec::new();
        let mut is_source_down = false;
        while let Some(answer) = asking.next().await {
            is_source_down |= matches!(answer, Err(PeerError::Refused(StatusCode::SERVICE_UNAVAILABLE)));
            let index: Option<Index> = answer.ok().flatten();
            let listed = index.into_iter().flat_map(|index| index.manifests);
            found.extend(listed.map(|referrer| referrer.digest).take(REFERRERS_MAX));
        }
        found.sort_unstable();
        found.dedup();
        let copy = async {
            let mut copied = Ok(());
            for digest in found.iter().take(REFERRERS_MAX) {
                match running.registry.copy_image(repository, digest).await {
                    Err(error @ Error::Unavailable(_)) => copied = Err(error),
                    Err(error) => {
                        tracing::debug!(%repository, %digest, %error, "a referrer of another member is not listed")
                    }
                    Ok(()) => {}
                }
            }
            copied
        };
        // If copying takes longer, the referrers are listed the next time.
        let copied = timeout(&*running.runtime.clock, REFERRERS_WITHIN, copy).await;
        copied.map_err(|_| NamesError::ReferrersIncomplete)??;
        // An image that was not pushed to the swarm may come from the registry beside that member.
        if is_source_down && running.is_only_cached(repository, subject)? {
            return Err(NamesError::ReferrersIncomplete);
        }
        if let Some(at) = running.reusable_since(repository) {
            running.asked.note(repository, Some(&name), at.min(now), Freshness::Current);
        }
        Ok(())
    }
}
