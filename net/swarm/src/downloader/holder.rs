//! Finds the members that have a blob (its holders), and chooses the one that sends it.
//!
//! A member *offers* a repository when it asks this node to store a replica. Large blobs are *exchanged*: members pass
//! pieces of them to each other, along a chain of members. The *ledger* is this node's metadata store.

use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use dockless_fetch::Attempts;
use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::calls::{self, Reply};
use dockless_peers::wire::EXCHANGED_BYTES_MIN;
use dockless_peers::{Answers, GONE_AFTER, MANY_MEMBERS, PeerError, asked_alone_for, ledger};
use dockless_registry::SourceError;
use dockless_runtime::timeout;
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::{StatusCode, header};
use parking_lot::Mutex;

use super::{Downloader, unavailable};

/// How long the member that offers a repository may take to answer before others are asked for the blob too. That
/// member may be busy with many offers.
const SENDER_ALONE_FOR: Duration = Duration::from_secs(2);

/// How long the likeliest member may take to confirm a whole image, before the search for a layer begins too.
const WHOLE_IMAGE_ALONE_FOR: Duration = Duration::from_secs(1);

/// The time limit for a member to say whether it has a blob that an upstream registry has as well.
const HURRIED_ANSWER_MAX: Duration = Duration::from_secs(3);

/// The maximum number of remembered suspicions.
const SUSPECTS_MAX: usize = 10_000;

/// Members that sent wrong bytes of a blob. If several members sent parts of it, each is suspected. The next download
/// uses only one member, which shows who is responsible.
///
/// The value is the weight of the suspicion: members with a higher weight are asked later.
#[derive(Default)]
pub(super) struct Suspects(Mutex<HashMap<(Digest, NodeId), u32>>);

impl Suspects {
    pub(super) fn add(&self, digest: &Digest, nodes: &[NodeId]) {
        // A sole sender is certainly responsible.
        let weight = if nodes.len() == 1 { 100 } else { 1 };
        let mut suspects = self.0.lock();
        if suspects.len() >= SUSPECTS_MAX {
            suspects.clear();
        }
        for node in nodes {
            *suspects.entry((digest.clone(), *node)).or_default() += weight;
        }
    }

    fn weight(&self, digest: &Digest, node: &NodeId) -> u32 {
        let suspects = self.0.lock();
        suspects.get(&(digest.clone(), *node)).copied().unwrap_or_default()
    }
}

impl Downloader {
    /// Like [`Downloader::find_holder`], but retries while members answer too slowly, if a known manifest references
    /// the blob.
    ///
    /// During a rollout the only holder is also the busiest member, and most clients give up after a 503.
    pub(super) async fn find_first_holder(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        attempts: &Attempts,
    ) -> Result<Option<(Member, u64)>, SourceError> {
        let clock = &self.peers.runtime.clock;
        attempts.progressed(clock.monotonic());
        loop {
            let begun = clock.monotonic();
            let found = Box::pin(self.find_holder_of_layer(repository, digest, attempts)).await;
            let was_late = Attempts::is_late(clock.monotonic().saturating_sub(begun));
            // A mirror does not retry, because its upstream registry has the blob as well.
            let is_needed = || {
                !self.peers.registry.is_mirrored(repository)
                    && ledger::stated(&self.peers.registry, repository, digest).is_some()
            };
            if matches!(found, Ok(Some(_)))
                || !was_late
                || !is_needed()
                || !attempts.retries(clock.monotonic())
            {
                return found;
            }
        }
    }

    /// Like [`Downloader::find_holder`], but needs no search if the likeliest member has the whole image.
    async fn find_holder_of_layer(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        attempts: &Attempts,
    ) -> Result<Option<(Member, u64)>, SourceError> {
        let confirmed = async {
            let (manifest, size) = ledger::stated(&self.peers.registry, repository, digest)?;
            // A small blob should rather come from the parent in the chain, which only a search finds.
            if size < EXCHANGED_BYTES_MIN {
                return None;
            }
            let favourite = self.favourites(repository, digest).pop()?;
            let is_whole = self.has_whole_image(&favourite, repository, &manifest).await;
            is_whole.then_some((favourite, size))
        };
        let mut confirmed = pin!(confirmed);
        let search = self.find_holder(repository, digest, &[], attempts);
        match timeout(&*self.peers.runtime.clock, WHOLE_IMAGE_ALONE_FOR, &mut confirmed).await {
            Ok(Some(found)) => Ok(Some(found)),
            Ok(None) => search.await,
            Err(_) => tokio::select! {
                biased;
                Some(found) = confirmed => Ok(Some(found)),
                found = search => found,
            },
        }
    }

    /// Finds a member that has a blob, and returns it with the size that it reports. Ignores the members in `without`.
    ///
    /// Members are ranked first by low suspicion, then by being responsive, then by being in the zone of this node.
    pub(super) async fn find_holder(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        without: &[NodeId],
        attempts: &Attempts,
    ) -> Result<Option<(Member, u64)>, SourceError> {
        // A guest, which pulls from the swarm without being a member, looks among the other guests.
        if let Some(guest) = &self.peers.guest {
            let is_wanted = |node: &NodeId| {
                !without.contains(node)
                    && self.suspects.weight(digest, node) == 0
                    && !self.pieces.is_avoided(node)
            };
            return Ok(guest.find_holder(&self.peers, repository, digest, is_wanted).await);
        }
        let is_expected = ledger::stated(&self.peers.registry, repository, digest).is_some();
        let ask = |mut members: Vec<Member>| {
            members.retain(|member| !without.contains(&member.node));
            self.find_among(repository, digest, members, attempts)
        };
        let favourites = if without.is_empty() { self.favourites(repository, digest) } else { Vec::new() };
        let Answers { mut found, absent, failed } =
            self.search_members(repository, is_expected).favouring(favourites).run(ask).await;
        // Remember the holder of a large blob as the likeliest source for the repository. The member that sent the
        // manifest is a worse guess, because it may still be pulling the image itself.
        if let Some((holder, size)) = &found
            && *size >= EXCHANGED_BYTES_MIN
        {
            self.locator.has_content(holder.node, repository);
        }
        if found.is_none() && !self.is_expected_in(repository, digest) {
            let uploader = self.names.find_uploader(repository, digest).await;
            found = uploader.filter(|(member, _)| !without.contains(&member.node));
        }
        // Report a failure only if no member has answered that it lacks the blob or the repository.
        match failed {
            Some(error) if found.is_none() && !absent && !self.locator.was_answered(repository) => Err(error),
            _ => Ok(found),
        }
    }

    /// The members with which a search for a layer begins in a large swarm. There are none if other members may be a
    /// better choice, or if an upstream registry makes it pointless to wait.
    fn favourites(&self, repository: &RepositoryName, digest: &Digest) -> Vec<Member> {
        let Some((_, size)) = ledger::stated(&self.peers.registry, repository, digest) else {
            return Vec::new();
        };
        let mut near = self.peers.connected();
        near.retain(|member| self.peers.is_near(member));
        let is_replicating = !self.locator.replicas().senders(repository).is_empty();
        if near.len() < MANY_MEMBERS
            || self.peers.guest.is_some()
            || is_replicating
            || self.is_hurried(repository)
            || self.has_suspects(digest)
        {
            return Vec::new();
        }
        let (favourites, _) = self.asked_first(repository, &near, size >= EXCHANGED_BYTES_MIN);
        // In a running chain, it is usual that the holder seems slow.
        let is_in_chain = self.pieces.is_queued();
        let is_usable = |member: &&Member| is_in_chain || !self.pieces.is_avoided(&member.node);
        favourites.into_iter().filter(is_usable).cloned().collect()
    }

    async fn find_among(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        mut members: Vec<Member>,
        attempts: &Attempts,
    ) -> Answers<(Member, u64)> {
        let nodes = members.iter().map(|member| member.node);
        let avoided: Vec<NodeId> = nodes.filter(|node| self.pieces.is_avoided(node)).collect();
        let mut limit = attempts.limit();
        if self.is_hurried(repository) {
            members.retain(|member| !avoided.contains(&member.node));
            limit = HURRIED_ANSWER_MAX;
        }
        let rank = |member: &Member| {
            let suspicion = self.suspects.weight(digest, &member.node);
            (suspicion, avoided.contains(&member.node), !self.peers.is_near(member))
        };
        members.sort_by_key(rank);
        let clock = &self.peers.runtime.clock;
        let ask = async |member: &Member| {
            let begun = clock.monotonic();
            let asking = self.size_on(member, repository, digest, limit);
            let size = self.ask(member, repository, asking).await.map_err(|error| {
                self.note_failure(repository, member, begun, attempts);
                unavailable(member, &error)
            })?;
            Ok::<_, SourceError>(size.map(|size| (member.clone(), size)))
        };
        // Smaller blobs are not exchanged, and come from the member that answers first.
        let is_exchanged = ledger::stated(&self.peers.registry, repository, digest)
            .is_some_and(|(_, size)| size >= EXCHANGED_BYTES_MIN);
        let mut answers = Answers { absent: members.is_empty(), ..Answers::none() };
        let senders = self.locator.replicas().senders(repository);
        for equals in members.chunk_by(|left, right| rank(left) == rank(right)) {
            // First ask only a member that offers the repository. It almost always has the blob, so the others get no
            // request.
            if let Some(sender) =
                equals.iter().find(|member| senders.contains(&member.node) && !avoided.contains(&member.node))
                && let Ok(Ok(Some(found))) =
                    timeout(&*self.peers.runtime.clock, SENDER_ALONE_FOR, ask(sender)).await
            {
                return Answers { found: Some(found), ..answers };
            }
            let (preferred, alone_for) = self.asked_first(repository, equals, is_exchanged);
            let mut asking: FuturesUnordered<_> = preferred.iter().copied().map(ask).collect();
            let ask_preferred = async {
                while let Some(answer) = asking.next().await {
                    if answers.add(answer) {
                        return true;
                    }
                }
                false
            };
            // After `alone_for`, ask the remaining members too, but keep the first requests running: during a rollout,
            // their answers may be queued behind pieces.
            if timeout(&*self.peers.runtime.clock, alone_for, ask_preferred)
                .await
                .is_ok_and(|is_found| is_found)
            {
                return answers;
            }
            asking.extend(
                equals
                    .iter()
                    .filter(|member| preferred.iter().all(|asked| asked.node != member.node))
                    .map(ask),
            );
            while let Some(answer) = asking.next().await {
                if answers.add(answer) {
                    return answers;
                }
            }
        }
        answers
    }

    /// The members that are asked before all others, and for how long.
    fn asked_first<'a>(
        &self,
        repository: &RepositoryName,
        members: &'a [Member],
        is_exchanged: bool,
    ) -> (Vec<&'a Member>, Duration) {
        let mut preferred = Vec::from_iter(self.locator.likeliest(repository, members));
        let alone_for = asked_alone_for(members.len());
        if members.len() < MANY_MEMBERS {
            return (if is_exchanged { preferred } else { Vec::new() }, alone_for);
        }
        if !is_exchanged
            && let Some(parent) = self.pieces.parent()
            && preferred.iter().all(|member| member.node != parent)
        {
            // Also ask this node's parent in the chain, so that the holder need not send the blob to every member.
            preferred.extend(members.iter().find(|member| member.node == parent));
        }
        (preferred, alone_for)
    }

    /// Whether a manifest or an upstream registry implies that a blob belongs to a repository.
    ///
    /// Only then may a member supply it from another repository: otherwise the blob would appear in a repository to
    /// which it was never uploaded or mounted, or from which it was deleted.
    fn is_expected_in(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        ledger::stated(&self.peers.registry, repository, digest).is_some()
            || self.peers.registry.is_mirrored(repository)
            || !self.peers.mirrors_of(repository).is_empty()
    }

    /// The size of a blob on a member; `None` if the member does not have the blob.
    async fn size_on(
        &self,
        member: &Member,
        repository: &RepositoryName,
        digest: &Digest,
        limit: Duration,
    ) -> Result<Option<u64>, PeerError> {
        let mut request = calls::HasBlob::request(repository, digest, limit);
        if !self.is_expected_in(repository, digest) {
            request = request.flag("linked");
        }
        // In a rollout, each member asks all others about many layers at once, and cancels most requests. Use the
        // existing libp2p connection, because a new connection for each request would fill the network with handshakes.
        let over_libp2p = if member.connected && member.has_description() {
            Some(self.peers.client.ask_over_libp2p(&member.node, request.clone()).await)
        } else {
            None
        };
        let answer = match over_libp2p {
            // Fall back to an HTTP connection: a member drops the libp2p streams for which its queue has no room.
            None | Some(Err(PeerError::Connect(_) | PeerError::Http(_) | PeerError::Body(_))) => {
                self.peers.client.ask(&member.node, request).await
            }
            Some(answer) => answer,
        };
        match answer {
            Ok(Some(Reply { head, .. })) if head.status() == StatusCode::OK => {
                let length = head.headers().get(header::CONTENT_LENGTH);
                Ok(length.and_then(|value| value.to_str().ok()).and_then(|text| text.parse().ok()))
            }
            Err(PeerError::Status(status)) if !status.is_server_error() => Ok(None),
            other => other.map(|_| None),
        }
    }

    /// Notes in `attempts` that a member is only busy, if the request to it failed after a long wait and the member is
    /// still connected.
    ///
    /// A mirror does not wait for busy members, because its upstream registry has the blob as well.
    pub(super) fn note_failure(
        &self,
        repository: &RepositoryName,
        member: &Member,
        begun: Duration,
        attempts: &Attempts,
    ) {
        if Attempts::is_late(self.peers.runtime.clock.monotonic().saturating_sub(begun))
            && self.peers.discovery.member(&member.node).is_some_and(|member| member.connected)
            && self.peers.silence(&member.node) < GONE_AFTER
            && !self.peers.registry.is_mirrored(repository)
        {
            attempts.note_busy();
        }
    }

    /// Whether a connected member is suspected of wrong bytes for a blob. Then one member must send all of it, so that
    /// wrong bytes can be attributed.
    pub(super) fn has_suspects(&self, digest: &Digest) -> bool {
        self.peers.connected().iter().any(|member| self.suspects.weight(digest, &member.node) > 0)
    }
}
