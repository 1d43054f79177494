//! Lets a member set a new immutable tag only with the votes of a majority, so that the tag never has two images.
//!
//! 1. The member that takes a push begins an *attempt*, and asks the voters ([`quorum`]) to vote for its image.
//! 2. A voter stores its vote before it answers, and supports no other image while it has that vote. Its answer has
//!    the tag as the voter knows it.
//! 3. With a majority, and unless the tag turns out to exist, the member sets the tag in its own ledger.
//! 4. The member tells the voters that the attempt has ended. They merge the tag, if it was set, and release the votes.
//!
//! Two majorities share a voter, which has either its vote or the tag. Only step 3 sets the tag, so a refused push
//! cannot win later. A vote never expires: if the member fails between steps 2 and 4, only it knows whether it has set
//! the tag. The voters then refuse other images until it is back or forgotten. They accept the same image from anybody.

mod quorum;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_peers::calls::{self, Call, VOTED_WITHIN};
use dockless_peers::wire::{Change, Ended, Hint, VoteRequest, VoteResponse, position};
use dockless_peers::{LOOKUP_ANSWER_MAX, PeerError, Peers, Request, Response, label};
use dockless_registry::{Attempt, Error, NamesError, Vote};
use dockless_runtime::{Backoff, Worker, timeout};
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use parking_lot::Mutex;

use self::quorum::{Candidate, Quorum, quorums};

/// How long an attempt goes on once a voter supports another image. Both attempts may have to end for one to succeed.
const CONTESTED_WITHIN: Duration = Duration::from_secs(1);

/// How long a push makes further attempts while voters support another image, or are still unknown.
const RETRIED_FOR: Duration = Duration::from_secs(6);
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// How often a voter asks about the attempts whose end it has missed.
const RELEASED_EVERY: Duration = Duration::from_secs(3600);

/// The maximum number of members that one attempt asks. Members usually name the same three.
const ASKED_MAX: usize = 64;

/// The ids of this node's attempts that may still set their tag. They outlast a reconnection to the swarm, as a push
/// does, but not a restart.
pub(crate) type OpenAttempts = Arc<Mutex<BTreeSet<u64>>>;

/// Asks for votes, and votes.
pub(crate) struct Majority {
    peers: Arc<Peers>,
    open: OpenAttempts,
}

/// An attempt of this node. It ends when this is dropped.
pub(crate) struct OwnAttempt {
    majority: Arc<Majority>,
    repository: RepositoryName,
    request: VoteRequest,
    asked: BTreeSet<NodeId>,
}

/// The result of an attempt's requests.
enum Tally {
    /// The attempt has its majority, or the ledger has the tag by now.
    Decided,
    /// Another attempt may succeed in a moment.
    Open(NamesError),
    /// Too few voters have answered.
    Short(NamesError),
}

impl Majority {
    pub(crate) fn new(peers: Arc<Peers>, open: OpenAttempts) -> Arc<Self> {
        Arc::new(Self { peers, open })
    }

    /// See [`dockless_registry::Names::reserve`].
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        repository: &RepositoryName,
        tag: &Tag,
        image: &Digest,
    ) -> Result<OwnAttempt, NamesError> {
        let runtime = &self.peers.runtime;
        let until = runtime.clock.monotonic() + RETRIED_FOR;
        let mut backoff = RETRY;
        loop {
            let mut id = [0; 8];
            runtime.entropy.fill(&mut id);
            let request =
                VoteRequest { tag: tag.clone(), image: image.clone(), attempt: u64::from_le_bytes(id) };
            self.open.lock().insert(request.attempt);
            let mut attempt = OwnAttempt {
                majority: self.clone(),
                repository: repository.clone(),
                request,
                asked: BTreeSet::new(),
            };
            match self.collect_votes(&mut attempt).await? {
                Tally::Decided => return Ok(attempt),
                Tally::Short(error) => return Err(error),
                Tally::Open(error) if runtime.clock.monotonic() >= until => return Err(error),
                Tally::Open(_) => drop(attempt),
            }
            runtime.clock.sleep(backoff.next_delay(&*runtime.entropy)).await;
        }
    }

    /// Asks the voters that this node knows, and those that they name, until all their quorums are met.
    async fn collect_votes(&self, attempt: &mut OwnAttempt) -> Result<Tally, NamesError> {
        let OwnAttempt { repository, request, asked, .. } = attempt;
        let (repository, request) = (&*repository, &*request);
        let peers = &self.peers;
        let clock = &*peers.runtime.clock;
        if self.has_yet_to_meet_voters() {
            return Ok(Tally::Open(NamesError::VotersUnknown(request.tag.clone())));
        }
        let mut quorums = self.quorums(repository);
        // A push that would miss `swarm.acknowledge` is refused before it sets the tag.
        if let Some(largest) = quorums.iter().max_by_key(|quorum| quorum.voters.len()).cloned() {
            let needed = peers.sharing.settings.required_copies().min(largest.voters.len());
            quorums.insert(Quorum { needed, ..largest });
        }
        let mut deadline = clock.monotonic() + VOTED_WITHIN;
        let mut granted = BTreeSet::new();
        let mut rival = None;
        let mut asking = FuturesUnordered::new();
        while let Some(unmet) = quorums.iter().find(|quorum| !quorum.is_met_by(&granted)) {
            for &voter in quorums.iter().flat_map(|quorum| &quorum.voters) {
                if asked.len() < ASKED_MAX && asked.insert(voter) {
                    asking.push(async move { (voter, self.ask_for_vote(voter, repository, request).await) });
                }
            }
            let left = deadline.saturating_sub(clock.monotonic());
            let Ok(Some((voter, response))) = timeout(clock, left, asking.next()).await else {
                return Ok(rival.map_or_else(|| self.shortage(&request.tag, unmet, &granted), Tally::Open));
            };
            let response = match response {
                Ok(Some(response)) => response,
                // The member runs 0.4.0, or does not share the repository with this node.
                Ok(None) => {
                    granted.insert(voter);
                    continue;
                }
                Err(error) => {
                    tracing::debug!(%repository, tag = %request.tag, member = ?voter, %error, "asking for a vote failed; it does not count");
                    continue;
                }
            };
            let is_merged = self.merge(&voter, repository, response.change).await?;
            if peers.registry.stored().view()?.tag(repository, &request.tag)?.is_some() {
                return Ok(Tally::Decided);
            }
            quorums.extend(response.quorums.into_iter().map(|named| self.introduce(named)));
            if let Some(member) = response.taken_by {
                rival = Some(NamesError::TagContested { tag: request.tag.clone(), member });
                deadline = deadline.min(clock.monotonic() + CONTESTED_WITHIN);
            } else if is_merged {
                granted.insert(voter);
            }
        }
        Ok(Tally::Decided)
    }

    /// Whether this node knows no other storage member, although its swarm may have some.
    fn has_yet_to_meet_voters(&self) -> bool {
        let peers = &self.peers;
        let are_caches = peers.discovery.select(|member| Some(member.is_cache));
        let is_filling = peers.join.record().is_filling;
        are_caches.iter().all(|is_cache| *is_cache)
            && !peers.is_only_member()
            && (are_caches.is_empty() || is_filling || peers.is_cache())
    }

    fn quorums(&self, repository: &RepositoryName) -> BTreeSet<Quorum> {
        let peers = &self.peers;
        let sharing = &peers.sharing;
        let mut members = peers.discovery.members();
        members.retain(|member| {
            !member.is_cache && sharing.may_read(Some(member), repository) && sharing.trusts_names_of(member)
        });
        let mut candidates = Vec::from_iter(members.iter().map(|member| Candidate {
            node: member.node,
            position: member.position,
            met_ms: member.met_ms,
            lost_ms: (!peers.answers(member)).then_some(member.seen_ms),
        }));
        if !peers.is_cache() {
            let node = peers.discovery.id();
            candidates.push(Candidate { node, position: peers.position, met_ms: 0, lost_ms: None });
        }
        quorums(position(repository), &candidates, sharing.settings.copies)
    }

    /// Reads a quorum that a voter has named, and remembers how to reach its members.
    fn introduce(&self, (hints, needed): (Vec<Hint>, usize)) -> Quorum {
        let mut voters = BTreeSet::new();
        for contact in hints.into_iter().take(ASKED_MAX).filter_map(Hint::contact) {
            self.peers.discovery.introduce(&contact);
            voters.insert(contact.node);
        }
        // The voter may not have heard yet that a member has left.
        let count = voters.len();
        voters.retain(|voter| !self.peers.has_departed(voter));
        let needed = if voters.len() < count { voters.len().div_ceil(2) } else { needed };
        Quorum { voters, needed }
    }

    fn shortage(&self, tag: &Tag, unmet: &Quorum, granted: &BTreeSet<NodeId>) -> Tally {
        let missing = Vec::from_iter(unmet.voters.difference(granted).map(|node| self.label(node)));
        Tally::Short(NamesError::NoMajority {
            tag: tag.clone(),
            needed: unmet.needed,
            voters: unmet.voters.len(),
            missing: missing.join(", "),
        })
    }

    fn label(&self, node: &NodeId) -> String {
        if *node == self.peers.discovery.id() {
            "this node".to_owned()
        } else {
            label(&self.peers.member(node))
        }
    }

    async fn ask_for_vote(
        &self,
        voter: NodeId,
        repository: &RepositoryName,
        request: &VoteRequest,
    ) -> Result<Option<VoteResponse>, PeerError> {
        if voter == self.peers.discovery.id() {
            let voted = self.vote(&voter, repository, request).await;
            return voted.map(Some).map_err(|error| PeerError::Reported(error.to_string()));
        }
        let is_lost = self.peers.discovery.member(&voter).is_some_and(|member| !member.is_reachable());
        let mut request = calls::Vote::request(repository, request);
        if is_lost {
            request = request.within(LOOKUP_ANSWER_MAX);
        }
        self.peers.client.json(&voter, request).await
    }

    /// Handles [`calls::Vote`], [`calls::EndAttempt`] and [`calls::ShowAttempt`]. It never responds with 404, because
    /// that counts as consent.
    pub(crate) async fn answer(
        &self,
        node: &NodeId,
        call: Call,
        repository: &RepositoryName,
        request: &Request,
    ) -> Response {
        let invalid =
            || Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid request about a vote");
        let answered = if call == Call::ShowAttempt {
            let tag = request.get("tag").and_then(|tag| Tag::parse(tag).ok());
            let id = request.get("id").and_then(|id| id.parse().ok());
            let Some((tag, id)) = tag.zip(id) else { return invalid() };
            self.end_of(repository, &tag, id).map(|ended| calls::ShowAttempt::respond(&ended))
        } else if call == Call::Vote {
            let Some(request) = calls::Vote::read(&request.body) else { return invalid() };
            self.vote(node, repository, &request).await.map(|response| calls::Vote::respond(&response))
        } else {
            let Some(ended) = calls::EndAttempt::read(&request.body) else { return invalid() };
            self.release(node, repository, ended).await.map(|()| Response::done())
        };
        answered
            .unwrap_or_else(|error| Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()))
    }

    async fn vote(
        &self,
        pusher: &NodeId,
        repository: &RepositoryName,
        VoteRequest { tag, image, attempt }: &VoteRequest,
    ) -> Result<VoteResponse, Error> {
        let attempt = Attempt { node: pusher.to_string(), id: *attempt };
        let cast = async || {
            let vote = self.peers.tags.cast_vote(repository, tag, image, &attempt).await?;
            Ok::<_, Error>(vote.filter(|vote| !vote.attempts.contains(&attempt)))
        };
        let mut taken = cast().await?;
        if let Some(vote) = &taken
            && self.peers.registry.stored().view()?.tag(repository, tag)?.is_none()
        {
            self.release_ended(vote).await?;
            taken = cast().await?;
        }
        let taken_by = taken.map(|vote| {
            let node = vote.attempts.first().and_then(|attempt| attempt.node.parse::<NodeId>().ok());
            match node {
                Some(node) if node == self.peers.discovery.id() => {
                    label(&Member::named(node, &self.peers.sharing.settings.name))
                }
                Some(node) => label(&self.peers.member(&node)),
                None => "an unknown member".to_owned(),
            }
        });
        let hints = |quorum: Quorum| {
            (
                Vec::from_iter(quorum.voters.iter().map(|node| Hint::of(&self.peers.member(node)))),
                quorum.needed,
            )
        };
        // Read the tag after the vote: a vote is released only after its tag was merged.
        let change = self.latest_change(repository, tag)?;
        Ok(VoteResponse {
            taken_by,
            change,
            quorums: self.quorums(repository).into_iter().map(hints).collect(),
        })
    }

    /// The end of an attempt of this node; `None` while it may still set its tag.
    fn end_of(&self, repository: &RepositoryName, tag: &Tag, attempt: u64) -> Result<Option<Ended>, Error> {
        let is_open = self.open.lock().contains(&attempt);
        if is_open || !self.peers.tags.are_writes_decided() {
            return Ok(None);
        }
        Ok(Some(Ended { tag: tag.clone(), attempt, change: self.latest_change(repository, tag)? }))
    }

    fn latest_change(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<Change>, Error> {
        let change = self.peers.registry.stored().view()?.change(repository, &Reference::Tag(tag.clone()))?;
        Ok(change.map(|change| self.peers.signed(change)))
    }

    /// Merges a member's change of a tag. Returns false if that has to wait.
    async fn merge(
        &self,
        sender: &NodeId,
        repository: &RepositoryName,
        change: Option<Change>,
    ) -> Result<bool, Error> {
        let Some(change) = change else { return Ok(true) };
        if *sender == self.peers.discovery.id() {
            return Ok(true);
        }
        // Whether the change is accepted may depend on what the member says about itself.
        let mut member = self.peers.member(sender);
        if !member.has_description() {
            let Some(described) = self.peers.discovery.reach(sender).await else { return Ok(false) };
            member = described;
        }
        self.peers.merge(repository, self.peers.accepted(&member, repository, vec![change])).await
    }

    async fn release(&self, pusher: &NodeId, repository: &RepositoryName, ended: Ended) -> Result<(), Error> {
        if self.merge(pusher, repository, ended.change).await? {
            let attempt = Attempt { node: pusher.to_string(), id: ended.attempt };
            self.peers.tags.release_vote(repository, &ended.tag, &attempt).await?;
        }
        Ok(())
    }

    /// Asks the members that have a vote of this node, and takes it back from the attempts that have ended.
    async fn release_ended(&self, vote: &Vote) -> Result<(), Error> {
        let releasing =
            Vec::from_iter(vote.attempts.iter().map(|attempt| self.release_if_ended(vote, attempt)));
        join_all(releasing).await.into_iter().collect()
    }

    async fn release_if_ended(&self, vote: &Vote, attempt: &Attempt) -> Result<(), Error> {
        let Vote { repository, tag, .. } = vote;
        let peers = &self.peers;
        let Ok(pusher) = attempt.node.parse::<NodeId>() else { return Ok(()) };
        let without_change = || Some(Ended { tag: tag.clone(), attempt: attempt.id, change: None });
        let ended = if pusher == peers.discovery.id() {
            self.end_of(repository, tag, attempt.id)?
        } else if peers.has_departed(&pusher) {
            without_change()
        } else {
            match peers.client.json(&pusher, calls::ShowAttempt::request(repository, tag, attempt.id)).await {
                Ok(Some(ended)) => ended,
                // The member no longer shares the repository with this node.
                Ok(None) => without_change(),
                Err(_) => None,
            }
        };
        let Some(ended) = ended else { return Ok(()) };
        self.release(&pusher, repository, ended).await
    }

    /// Releases the votes of attempts whose end this node has missed, until it leaves the swarm.
    pub(crate) async fn keep_releasing(self: Arc<Self>) {
        let mut worker =
            Worker::every(&self.peers.runtime, "releasing votes for immutable tags", RELEASED_EVERY)
                .first_after(RELEASED_EVERY);
        while worker.next_round().await {
            let votes = self.peers.tags.votes();
            worker.record(&votes);
            for vote in votes.unwrap_or_default() {
                if let Err(error) = self.release_ended(&vote).await {
                    tracing::debug!(repository = %vote.repository, tag = %vote.tag, %error, "releasing a vote failed; retrying later");
                }
            }
        }
    }

    /// Tells the voters that an attempt has ended. A voter that misses this asks when it needs to know.
    async fn announce_end(
        self: Arc<Self>,
        repository: RepositoryName,
        tag: Tag,
        id: u64,
        voters: BTreeSet<NodeId>,
    ) {
        let Ok(Some(ended)) = self.end_of(&repository, &tag, id) else { return };
        let request = calls::EndAttempt::request(&repository, &ended);
        let own = self.peers.discovery.id();
        let others = Vec::from_iter(voters.into_iter().filter(|voter| *voter != own));
        let _ =
            tokio::join!(self.release(&own, &repository, ended), self.peers.client.ask_all(&others, request));
    }
}

impl Drop for OwnAttempt {
    fn drop(&mut self) {
        let VoteRequest { tag, attempt, .. } = &self.request;
        self.majority.open.lock().remove(attempt);
        let voters = std::mem::take(&mut self.asked);
        let announcing =
            self.majority.clone().announce_end(self.repository.clone(), tag.clone(), *attempt, voters);
        self.majority.peers.spawn("end of an attempt", announcing);
    }
}
