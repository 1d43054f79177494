//! Asks other members for newer changes of tags and manifests.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use dockless_meta::{NameChange, NodeId};
use dockless_oci::{Digest, Index, Reference, RepositoryName};
use dockless_registry::{Error, Freshness, Names};
use dockless_runtime::timeout;
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::absence::Coverage;
use crate::client::PeerError;
use crate::clocks;
use crate::swarm::{RECONNECTING, Running, Swarm};
use crate::wire::{Change, Changes};

/// How long a pull waits for other members' answers about a tag. On a LAN they answer in a millisecond. Members that
/// are slower are ignored.
const ANSWERS_MAX: Duration = Duration::from_millis(500);

/// How long a pull waits if nothing is known of the tag so far, which a busy member may have, and for members that have
/// announced a change. Lists of signatures wait as long.
const NEEDED_ANSWERS_MAX: Duration = Duration::from_secs(3);

/// How long answers are reused: clients request the same tag several times in one pull.
const REUSED_FOR: Duration = Duration::from_secs(1);

/// The maximum number of names whose answers are kept.
const REMEMBERED_MAX: usize = 10_000;

/// The maximum number of members that a query asks in addition, because others name them as writers.
pub(crate) const WRITERS_MAX: usize = 8;

/// The maximum number of referrers of a manifest that are copied when a client lists them; images have a few signatures
/// and SBOMs.
const REFERRERS_MAX: usize = 100;

/// How long listing referrers waits for them to be copied.
const REFERRERS_WITHIN: Duration = Duration::from_secs(5);

/// How long answers about a repository are not reused after another member announced changes there: longer than the
/// rest of any push takes.
const CHANGING_FOR: Duration = Duration::from_secs(60);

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
    /// Until when names of a repository may be changing, and the members that change them.
    changing: HashMap<RepositoryName, (Duration, BTreeSet<NodeId>)>,
    /// Manifests that another member is about to push or delete, and when it announced that.
    manifests: HashMap<(RepositoryName, Digest), Duration>,
}

impl RecentQueries {
    fn fresh(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
        now: Duration,
    ) -> Option<Freshness> {
        let memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if memory.changing.get(repository).is_some_and(|(until, _)| *until > now) {
            return None;
        }
        let one = |name: Option<&Reference>| {
            let (at, freshness) = memory.answered.get(&(repository.clone(), name.cloned()))?;
            (now.saturating_sub(*at) < REUSED_FOR).then_some(*freshness)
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
        let mut memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if memory.answered.len() >= REMEMBERED_MAX {
            memory.answered.retain(|_, (at, _)| now.saturating_sub(*at) < REUSED_FOR);
        }
        let names: Vec<Option<Reference>> =
            names.map_or_else(|| vec![None], |names| names.iter().cloned().map(Some).collect());
        for name in names {
            memory.answered.insert((repository.clone(), name), (now, freshness));
        }
    }

    /// Another member is about to change names of a repository, so previous answers are no longer valid.
    pub(crate) fn changes(&self, member: &NodeId, repository: &RepositoryName, now: Duration) {
        let mut memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if memory.changing.len() >= REMEMBERED_MAX {
            memory.changing.retain(|_, (until, _)| *until > now);
        }
        let (until, members) = memory.changing.entry(repository.clone()).or_default();
        if *until <= now {
            members.clear();
        }
        *until = now + CHANGING_FOR;
        members.insert(*member);
    }

    /// The members that may be changing names of a repository.
    pub(crate) fn changing(&self, repository: &RepositoryName, now: Duration) -> BTreeSet<NodeId> {
        let memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let changing = memory.changing.get(repository).filter(|(until, _)| *until > now);
        changing.map(|(_, members)| members.clone()).unwrap_or_default()
    }

    /// Another member is about to push or delete a manifest.
    pub(crate) fn puts_or_deletes(&self, repository: &RepositoryName, digest: &Digest, now: Duration) {
        let mut memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // If there are too many, this node learns of the rest later, like nodes that were away.
        if memory.manifests.len() < REMEMBERED_MAX {
            memory.manifests.insert((repository.clone(), digest.clone()), now);
        }
    }

    /// Removes and returns manifests that should have been pushed or deleted by now.
    fn take_done(&self, now: Duration) -> Vec<(RepositoryName, Digest)> {
        let mut memory = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        memory.manifests.extract_if(|_, at| *at + DONE_WITHIN <= now).map(|(manifest, _)| manifest).collect()
    }
}

/// Why members are asked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryPurpose {
    /// To read what a name points to.
    Read,
    /// To change it: the other members will then ask again.
    Change,
}

/// What a member is asked about a repository.
#[derive(Clone, Copy)]
pub(crate) struct Question<'a> {
    /// Some names, or all.
    pub(crate) names: Option<&'a [Reference]>,
    pub(crate) purpose: QueryPurpose,
    /// Of all names, only what has changed since this position of the member.
    pub(crate) since: Option<u64>,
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
    writers: Vec<NodeId>,
    holders_away: bool,
    connected: usize,
}

/// The answers of the members about some names.
pub(crate) struct NameAnswers {
    freshness: Freshness,
    /// The clocks of those that answered, in milliseconds since 1970.
    clocks: Vec<u64>,
    pub(crate) coverage: Coverage,
}

impl Running {
    /// Merges the changes that other members know of some names, or all names, of a repository.
    pub(crate) async fn ask_members(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
        purpose: QueryPurpose,
    ) -> NameAnswers {
        let members = self.holders(repository).await;
        let clock = &*self.runtime.clock;
        let begun = clock.monotonic();
        let is_unknown = purpose == QueryPurpose::Read && !self.knows(repository, names);
        let mut asked: BTreeSet<NodeId> = members.iter().map(|member| member.node).collect();
        let asked_max = asked.len() + WRITERS_MAX;
        let mut needed = &self.asked.changing(repository, begun) & &asked;
        let ask = |member: Member| async move {
            let question = Question { names, purpose, since: self.merged.find(&member, repository) };
            let answer = self.changes_of(&member, repository, question, NEEDED_ANSWERS_MAX).await;
            (member, answer)
        };
        let mut asking: FuturesUnordered<_> = members.into_iter().map(ask).collect();
        let (mut received, mut clocks, mut positions) = (Vec::new(), Vec::new(), Vec::new());
        let (mut answered, mut coverage) = (BTreeSet::new(), Coverage::default());
        loop {
            // Without any answer, a change from a slow clock would lose against the one that it replaces.
            let is_blind = purpose == QueryPurpose::Change && answered.is_empty();
            let waits = !needed.is_empty() || is_blind || is_unknown && received.is_empty();
            let until = begun + if waits { NEEDED_ANSWERS_MAX } else { ANSWERS_MAX };
            let left = until.saturating_sub(clock.monotonic());
            // Members that have not answered by then are ignored.
            let Ok(Some((member, answer))) = timeout(clock, left, asking.next()).await else { break };
            let node = member.node;
            needed.remove(&node);
            let answer = match answer {
                Ok(answer) => answer,
                Err(error) => {
                    tracing::debug!(%repository, ?node, %error, "a member did not answer which tags changed");
                    continue;
                }
            };
            answered.insert(node);
            received.extend(answer.changes);
            clocks.extend(answer.clock);
            positions.extend(answer.position.map(|position| (member, position)));
            coverage.holders_away |= answer.holders_away;
            coverage.swarm_size = coverage.swarm_size.max(answer.connected);
            for writer in answer.writers {
                if writer != self.discovery.id() && asked.len() < asked_max && asked.insert(writer) {
                    needed.insert(writer);
                    asking.push(ask(self.member(&writer)));
                }
            }
        }
        drop(asking);
        if let Some(newest) = received.iter().max_by_key(|change| change.stamp.time_ms) {
            self.has_content(newest.stamp.node, repository);
        }
        match self.merge(received).await {
            Ok(true) if names.is_none() => {
                positions
                    .iter()
                    .for_each(|(member, position)| self.merged.reached(member, repository, *position));
            }
            Ok(_) => {}
            Err(error) => {
                tracing::warn!(%repository, %error, "changes of other members are not kept");
                answered.clear();
            }
        }
        (coverage.answered, coverage.silent) = (answered.len(), &asked - &answered);
        if purpose == QueryPurpose::Read {
            self.note_coverage(repository, names, &coverage);
        }
        let is_current = !answered.is_empty() || self.is_only_member();
        let freshness = if is_current { Freshness::Current } else { Freshness::Unconfirmed };
        NameAnswers { freshness, clocks, coverage }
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
            let connected: BTreeSet<NodeId> = self.connected().iter().map(|member| member.node).collect();
            // If most connected members are new, this node was away. Otherwise, members report their changes themselves.
            // Nodes that only pulled an image learn here that it was deleted.
            let now = clock.monotonic();
            if connected.difference(&asked).count() * 2 > connected.len()
                || now > refreshed_at + REFRESH_EVERY
            {
                for repository in self.shared_here().unwrap_or_default() {
                    self.merged.forget(&repository);
                    self.ask_members(&repository, None, QueryPurpose::Read).await;
                }
                refreshed_at = now;
            }
            asked = connected;
            self.ask_about_deletions().await;
            clock.sleep(DONE_WITHIN).await;
        }
    }

    /// Whether this node has heard of one of the names, or of the repository.
    fn knows(&self, repository: &RepositoryName, names: Option<&[Reference]>) -> bool {
        let Ok(view) = self.registry.snapshot() else { return false };
        match names {
            Some(names) => {
                names.iter().any(|name| view.change(repository, name).is_ok_and(|change| change.is_some()))
            }
            None => view.tags(repository, None, 1).is_ok_and(|tags| !tags.is_empty()),
        }
    }

    /// Asks which of this node's manifests other members have deleted, because a pull by digest does not ask.
    async fn ask_about_deletions(&self) {
        for (repository, digest) in self.asked.take_done(self.runtime.clock.monotonic()) {
            let head =
                self.registry.snapshot().and_then(|view| Ok(view.manifest_head(&repository, &digest)?));
            if head.is_ok_and(|head| head.is_some()) {
                self.ask_members(&repository, Some(&[Reference::Digest(digest)]), QueryPurpose::Read).await;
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
        if question.purpose == QueryPurpose::Change {
            path.push_str("&changing");
        }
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
                answer.position = page.position;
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
        let now = running.runtime.clock.monotonic();
        if let Some(freshness) = running.asked.fresh(repository, names, now) {
            return freshness;
        }
        let freshness = running.ask_members(repository, names, QueryPurpose::Read).await.freshness;
        running.asked.note(repository, names, running.runtime.clock.monotonic(), freshness);
        freshness
    }

    async fn before_change(&self, repository: &RepositoryName, names: &[Reference]) -> Result<(), String> {
        let Some(running) = self.running() else { return Ok(()) };
        if !running.sharing.is_shared(repository) {
            return Ok(());
        }
        if running.copies.is_leaving() {
            return Err("this node is leaving its swarm: use another member".to_owned());
        }
        let answers = running.ask_members(repository, Some(names), QueryPurpose::Change).await;
        clocks::check(running.runtime.clock.unix_ms(), &answers.clocks)
    }

    async fn changed(&self, repository: &RepositoryName) -> Result<(), String> {
        match self.running() {
            Some(running) => running.acknowledge(repository).await,
            None if self.is_reconnecting() && self.settings.acknowledge > 1 => Err(RECONNECTING.to_owned()),
            None => Ok(()),
        }
    }

    async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
    ) -> Result<(), String> {
        match self.running() {
            Some(running) if running.sharing.is_shared(repository) => {
                running.confirm_absent(repository, name).await.map_err(|error| error.to_string())
            }
            None if self.is_reconnecting() => Err(RECONNECTING.to_owned()),
            _ => Ok(()),
        }
    }

    fn mirrors_of(&self, repository: &RepositoryName) -> Vec<NodeId> {
        self.running().map(|running| running.mirrors_of(repository)).unwrap_or_default()
    }

    async fn gather_referrers(&self, repository: &RepositoryName, subject: &Digest) -> Result<(), String> {
        let Some(running) = self.running() else { return Ok(()) };
        if !running.sharing.is_shared(repository) {
            return Ok(());
        }
        let name = [Reference::Digest(subject.clone())];
        let now = running.runtime.clock.monotonic();
        if running.asked.fresh(repository, Some(&name), now).is_some() {
            return Ok(());
        }
        let path = format!("/v2/{repository}/referrers/{subject}");
        let members = running.holders(repository).await;
        let asking =
            members.iter().map(|member| running.client.json(&member.node, &path, NEEDED_ANSWERS_MAX));
        let mut asking: FuturesUnordered<_> = asking.collect();
        let mut found: Vec<Digest> = Vec::new();
        while let Some(answer) = asking.next().await {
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
                    Err(Error::Unavailable(why)) => copied = Err(why),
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
        copied.map_err(|_| "the referrers of other members are still being copied")??;
        running.asked.note(repository, Some(&name), running.runtime.clock.monotonic(), Freshness::Current);
        Ok(())
    }
}
