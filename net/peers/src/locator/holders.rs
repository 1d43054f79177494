//! Chooses the members to ask for content of a repository. The holders, which have some of its content, come first.
//!
//! A *lookup* finds the holders in the *directory*, the swarm's distributed index of repositories. A holder's *claim*
//! says what it has: from the weakest to the strongest, a pulled copy, images of a container engine, some of the blobs,
//! a replica, or changes of its own. The *likeliest* member is the one that was last seen with content of the
//! repository. A repository is *hot* if many members read it. They then share a *lease*, which lets them reuse an
//! answer for a while.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_overlay::table::closest;
use dockless_overlay::{ANSWERS_REUSED_FOR, ASKED_MAX, Claim, Findings, Position, Purpose};
use dockless_registry::SourceError;
use dockless_runtime::Lru;
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::Locator;
use super::lookup::LookupRequest;
use crate::wire::{NodeStatus, position};

/// How long the holders that a lookup has found are used, before a new lookup is needed.
const KNOWN_FOR: Duration = Duration::from_secs(60);

/// The number of repositories whose holders are remembered.
const REMEMBERED_MAX: usize = 2_000;

/// How long only the likeliest member is asked, before all others are.
pub const ASKED_ALONE_FOR: Duration = Duration::from_millis(200);

/// With at least this many candidates, the likeliest member is asked alone for longer.
///
/// When many nodes pull at once, that member is busy, and without the wait all members would connect to each other.
pub const MANY_MEMBERS: usize = 6;
/// Replaces `ASKED_ALONE_FOR` if there are at least `MANY_MEMBERS` candidates.
const AMONG_MANY_ALONE_FOR: Duration = Duration::from_secs(1);

/// How long only the likeliest member is asked when there are `members` candidates.
#[must_use]
pub fn asked_alone_for(members: usize) -> Duration {
    if members < MANY_MEMBERS { ASKED_ALONE_FOR } else { AMONG_MANY_ALONE_FOR }
}

/// How long the members of one stage of a search are asked before those of the next.
const STAGE_ALONE_FOR: Duration = Duration::from_secs(2);

/// Replaces `STAGE_ALONE_FOR` if a member of the stage is unresponsive, or if a working upstream registry is the
/// alternative.
const DOUBTFUL_ALONE_FOR: Duration = Duration::from_millis(300);

/// The result of the last lookup of each repository, and when it began.
pub(super) struct Located(Lru<RepositoryName, (Duration, Arc<Findings>)>);

impl Default for Located {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

/// The stages of a search, the cheapest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SearchStage {
    /// Members that offer the repository, or that an earlier lookup has found.
    Known,
    /// Members that the directory lists now.
    Listed,
    /// Any near members, which may have the content in another repository or from an upload.
    Near,
    Done,
}

/// A search for content that widens until it is found.
pub struct Search<'a> {
    locator: &'a Locator,
    repository: &'a RepositoryName,
    is_expected: bool,
    /// The members to ask before the first stage.
    favourites: Vec<Member>,
    next: SearchStage,
    asked: BTreeSet<NodeId>,
}

/// What some members have answered.
pub struct Answers<T> {
    /// The content, if a member has it.
    pub found: Option<T>,
    /// Whether some member has answered that it lacks the content.
    pub absent: bool,
    /// The error of a member that gave no answer.
    pub failed: Option<SourceError>,
}

impl<T> Answers<T> {
    /// The state before any member has answered.
    pub fn none() -> Self {
        Self { found: None, absent: false, failed: None }
    }

    /// Adds the answer of a member. Returns whether the content is found.
    pub fn add(&mut self, answer: Result<Option<T>, SourceError>) -> bool {
        match answer {
            Ok(None) => self.absent = true,
            Ok(found) => self.found = found,
            Err(error) => self.failed = Some(error),
        }
        self.found.is_some()
    }
}

impl Search<'_> {
    /// Lets the search begin with members that very probably have the content.
    ///
    /// While they are late, only the replica holders are asked too. In a rollout they are late because they are busy,
    /// and if each node asked all other nodes then, those would be overloaded too.
    #[must_use]
    pub fn favouring(self, favourites: Vec<Member>) -> Self {
        Self { favourites, ..self }
    }

    /// Calls `ask` with further members, stage by stage, until one has the content. Slow members do not hold up the
    /// next stage.
    pub async fn run<T, F>(mut self, ask: impl Fn(Vec<Member>) -> F) -> Answers<T>
    where
        F: Future<Output = Answers<T>>,
    {
        let peers = &*self.locator.peers;
        let has_working_upstream = peers.registry.has_working_upstream(self.repository);
        let mut all = Box::pin(self.ask_favourites(&ask)).await;
        let mut asking = FuturesUnordered::new();
        let mut has_more = true;
        let mut widens_at = Duration::ZERO;
        while all.found.is_none() && (has_more || !asking.is_empty()) {
            let now = peers.runtime.clock.monotonic();
            let wait = if asking.is_empty() { Duration::ZERO } else { widens_at.saturating_sub(now) };
            let next = async {
                if !wait.is_zero() {
                    peers.runtime.clock.sleep(wait).await;
                }
                self.next().await
            };
            tokio::select! {
                members = Box::pin(next), if has_more => {
                    has_more = members.is_some();
                    let Some(members) = members else { continue };
                    let is_doubtful = has_working_upstream
                        || members.iter().any(|member| peers.is_unresponsive(&member.node));
                    let alone_for = if is_doubtful { DOUBTFUL_ALONE_FOR } else { STAGE_ALONE_FOR };
                    widens_at = peers.runtime.clock.monotonic() + alone_for;
                    asking.push(ask(members));
                }
                Some(answers) = asking.next() => {
                    let Answers { found, absent, failed } = answers;
                    all = Answers { found, absent: absent || all.absent, failed: failed.or(all.failed) };
                }
            }
        }
        all
    }

    async fn ask_favourites<T, F>(&mut self, ask: impl Fn(Vec<Member>) -> F) -> Answers<T>
    where
        F: Future<Output = Answers<T>>,
    {
        let favourites = std::mem::take(&mut self.favourites);
        if favourites.is_empty() {
            return Answers::none();
        }
        self.asked.extend(favourites.iter().map(|member| member.node));
        let Self { locator, repository, .. } = *self;
        let ask_replica_holders = async {
            locator.peers.runtime.clock.sleep(AMONG_MANY_ALONE_FOR).await;
            let mut members = locator.known_holders(repository, Some(Claim::Engine)).await;
            // The last lookup may be from before the replicas were made.
            if members.iter().all(|member| self.asked.contains(&member.node)) {
                members = locator.sources_of_names(repository).await;
            }
            members.retain(|member| !self.asked.contains(&member.node));
            let answers = ask(members).await;
            answers.found.is_some().then_some(answers)
        };
        tokio::select! {
            biased;
            answers = ask(favourites) => answers,
            Some(answers) = ask_replica_holders => answers,
        }
    }

    /// The next members to ask; `None` if there are no more.
    async fn next(&mut self) -> Option<Vec<Member>> {
        let Self { locator, repository, is_expected, .. } = *self;
        // For unexpected content, skip members that have only pulled: the replica holders know everything that such
        // members have. `None` admits every claim.
        let weakest_claim = (!is_expected).then_some(Claim::Engine);
        loop {
            let (mut members, next) = match self.next {
                SearchStage::Known => {
                    (locator.known_holders(repository, weakest_claim).await, SearchStage::Listed)
                }
                SearchStage::Listed => {
                    (locator.listed_holders(repository, weakest_claim).await, SearchStage::Near)
                }
                SearchStage::Near if is_expected => (locator.near_members(), SearchStage::Done),
                SearchStage::Near | SearchStage::Done => return None,
            };
            self.next = next;
            members.retain(|member| self.asked.insert(member.node));
            if !members.is_empty() {
                return Some(members);
            }
        }
    }
}

impl Locator {
    fn near_members(&self) -> Vec<Member> {
        let mut members = self.peers.connected();
        members.truncate(ASKED_MAX);
        members
    }

    /// Records that a member has content of a repository, which makes it the likeliest member.
    pub fn has_content(&self, node: NodeId, repository: &RepositoryName) {
        self.likeliest.insert(repository.clone(), node);
    }

    /// As [`Locator::has_content`], for a member that may have no layers. It has no effect if the repository already
    /// has a likeliest member.
    pub fn has_manifest(&self, node: NodeId, repository: &RepositoryName) {
        self.likeliest.get_or_insert_with(repository, 0, || node);
    }

    /// The one among `members` that was last seen with content of the repository. When many members pull an image that
    /// only one has, asking all of them each time would take longer than receiving the first pieces.
    pub fn likeliest<'a>(&self, repository: &RepositoryName, members: &'a [Member]) -> Option<&'a Member> {
        let node = self.likeliest.get(repository)?;
        members.iter().find(|member| member.node == node && member.is_reachable())
    }

    /// Begins a search for a digest or tag. `is_expected` means that something refers to the content, which is usually
    /// false for the digests that clients check before a push.
    pub fn search<'a>(&'a self, repository: &'a RepositoryName, is_expected: bool) -> Search<'a> {
        Search {
            locator: self,
            repository,
            is_expected,
            favourites: Vec::new(),
            next: SearchStage::Known,
            asked: BTreeSet::new(),
        }
    }

    /// Members that may have content of a repository.
    pub async fn holders(&self, repository: &RepositoryName) -> Vec<Member> {
        self.listed_holders(repository, None).await
    }

    /// Members that may have tags or referrers of a repository that other members lack.
    pub async fn sources_of_names(&self, repository: &RepositoryName) -> Vec<Member> {
        self.listed_holders(repository, Some(Claim::Engine)).await
    }

    /// The members that say that they have a replica of a repository, nearest first, and then those that have changed
    /// it. Members that have stopped responding come last.
    pub async fn replica_holders(&self, repository: &RepositoryName) -> Vec<NodeId> {
        let found = self.locate(repository).await;
        let claimed = |claim: Claim| {
            let nodes = found.holders.iter().filter(|(_, claimed)| **claimed == claim).map(|(node, _)| *node);
            self.members_of(nodes.collect())
        };
        let mut members = [claimed(Claim::Replica), claimed(Claim::Original)].concat();
        let silent = self.peers.statuses.silent();
        members.sort_by_key(|member| silent.contains(&member.node));
        members.iter().map(|member| member.node).collect()
    }

    /// Whether the last lookup has found that a member offers a repository from an engine or from another registry that
    /// runs beside the member.
    pub fn offers_from_engine(&self, node: &NodeId, repository: &RepositoryName) -> bool {
        let found = self.located_within(repository, KNOWN_FOR);
        found.is_some_and(|found| found.holders.get(node) == Some(&Claim::Engine))
    }

    /// Whether a member may offer a repository from an engine, as far as that is known without a request. With
    /// `or_copies`, any holder counts.
    pub fn may_be_in_engine(&self, repository: &RepositoryName, or_copies: bool) -> bool {
        let offers = |(node, claim): (&NodeId, &Claim)| {
            or_copies || *claim == Claim::Engine || self.peers.statuses.had_engines(node)
        };
        self.located_within(repository, KNOWN_FOR).is_none_or(|found| found.holders.iter().any(offers))
            || !self.unregistered(|status| status.has_engines).is_empty()
    }

    /// Members that may be receiving a blob of a repository, or have it: those that were seen with it, then any near
    /// ones.
    pub async fn exchange_partners(&self, repository: &RepositoryName) -> Vec<Member> {
        let mut members = self.known_holders(repository, None).await;
        let mut others = self.near_members();
        others.retain(|other| members.iter().all(|member| member.node != other.node));
        members.extend(others);
        members
    }

    pub(super) fn note_holders(&self, repository: &RepositoryName, found: &Findings, begun: Duration) {
        self.located.0.insert(repository.clone(), (begun, Arc::new(found.clone())));
    }

    /// Whether the last lookup of a repository showed that it is hot: it has many readers already, or a lease.
    pub(super) fn is_hot(&self, repository: &RepositoryName) -> bool {
        self.located.0.get(repository).is_some_and(|(_, found)| found.is_hot || found.lease.is_some())
    }

    /// Whether the last lookup of a repository was answered by a member that is not one of its holders.
    pub fn was_answered(&self, repository: &RepositoryName) -> bool {
        let found = self.located_within(repository, KNOWN_FOR);
        found.is_some_and(|found| found.answered.iter().any(|node| !found.holders.contains_key(node)))
    }

    /// The holders that the last lookup of a repository has found.
    pub(super) fn last_holders(&self, repository: &RepositoryName) -> BTreeSet<NodeId> {
        self.located
            .0
            .get(repository)
            .map(|(_, found)| found.holders.keys().copied().collect())
            .unwrap_or_default()
    }

    fn located_within(&self, repository: &RepositoryName, age: Duration) -> Option<Arc<Findings>> {
        let (at, found) = self.located.0.get(repository)?;
        (self.peers.runtime.clock.monotonic() < at + age).then_some(found)
    }

    /// The members that may have content, as far as this node knows without a new lookup.
    async fn known_holders(&self, repository: &RepositoryName, weakest_claim: Option<Claim>) -> Vec<Member> {
        let senders = self.replicas.senders(repository);
        match self.located_within(repository, KNOWN_FOR) {
            // For a hot repository, ask its other readers first, to keep load off the replica holders.
            Some(found) if found.lease.is_some() && weakest_claim.is_none() => {
                self.members_of(found.readers.iter().chain(&found.answered).copied().collect())
            }
            Some(found) => self.holders_in(repository, &found, weakest_claim).await,
            None => self.members_of(senders.into_iter().collect()),
        }
    }

    /// Looks up the holders of a repository, or reuses a very recent result.
    async fn locate(&self, repository: &RepositoryName) -> Arc<Findings> {
        if let Some(found) = self.located_within(repository, ANSWERS_REUSED_FOR)
            && found.lease.is_none()
        {
            return found;
        }
        let request = LookupRequest::new(repository, Some(&[]), Purpose::Locate);
        Arc::new(self.look_up(request).await.found)
    }

    /// The members that may have content, according to a current lookup.
    async fn listed_holders(&self, repository: &RepositoryName, weakest_claim: Option<Claim>) -> Vec<Member> {
        let found = self.locate(repository).await;
        self.holders_in(repository, &found, weakest_claim).await
    }

    /// The holders whose claim is at least `weakest_claim`, and the members whose content the directory cannot know.
    /// With `None`, all holders and some readers are included.
    async fn holders_in(
        &self,
        repository: &RepositoryName,
        found: &Findings,
        weakest_claim: Option<Claim>,
    ) -> Vec<Member> {
        let has_replica_holder = found.holders.values().any(|claim| *claim >= Claim::Replica);
        let claimed =
            found.holders.iter().filter(|(_, claim)| !has_replica_holder || Some(**claim) >= weakest_claim);
        let claimed: BTreeSet<NodeId> = claimed.map(|(node, _)| *node).collect();
        let mut nodes = claimed.clone();
        if weakest_claim.is_none() {
            nodes.extend(found.readers.iter().take(ASKED_MAX / 2));
        }
        nodes.extend(found.writers.iter().copied().chain(self.writers(repository)));
        nodes.extend(self.replicas.senders(repository).into_iter().chain(self.likeliest.get(repository)));
        let unlisted = self.unregistered(|status| status.has_engines);
        nodes.extend(closest(position(repository), unlisted.into_iter(), ASKED_MAX));
        // Drop members that have stopped responding, but keep such a holder if there is no other holder.
        let silent = self.peers.statuses.silent();
        let has_other = claimed.iter().any(|node| !silent.contains(node))
            || self.claim(repository) >= Some(Claim::Replica);
        nodes.retain(|node| {
            let is_last_resort = !has_other && claimed.contains(node);
            !silent.contains(node) || is_last_resort
        });
        // Connect to members that offer engine images: their self-descriptions decide whether their tags are trusted.
        let engines =
            found.holders.iter().filter(|(node, claim)| **claim == Claim::Engine && nodes.contains(node));
        join_all(engines.map(|(node, _)| self.peers.discovery.reach(node))).await;
        self.members_of(nodes)
    }

    /// The members with the ids `nodes`, nearest first, without this node and members that are known to be gone.
    fn members_of(&self, mut nodes: BTreeSet<NodeId>) -> Vec<Member> {
        nodes.remove(&self.peers.discovery.id());
        nodes.retain(|node| {
            self.peers
                .discovery
                .member(node)
                .map_or(!self.peers.departures.has_left(node), |member| member.is_reachable())
        });
        let mut members: Vec<Member> = nodes.iter().map(|node| self.peers.member(node)).collect();
        self.peers.sort_by_nearness(&mut members);
        members
    }

    /// The connected members whose content the directory may not list, and those for which `is_also_wanted` is true.
    ///
    /// A member reports when it has registered all its claims.
    pub(super) fn unregistered(
        &self,
        is_also_wanted: impl Fn(NodeStatus) -> bool,
    ) -> Vec<(NodeId, Position)> {
        self.peers.discovery.select(|member| {
            if !member.connected {
                return None;
            }
            let status = self.peers.statuses.of(member);
            (!status.is_registered || is_also_wanted(status)).then_some((member.node, member.position))
        })
    }
}
