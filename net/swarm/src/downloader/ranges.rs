//! Fetches and serves parts of layers (a layer's index, or a range of its bytes).

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::calls;
use dockless_peers::{Asked, GONE_AFTER, PeerError, Response, label};
use dockless_registry::{Error, INDEX_BYTES_MAX, IndexesFor, LayerPart, PartRequest, SourceError};
use dockless_runtime::{Clock, Lru, timeout};
use dockless_transport::Member;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::StatusCode;
use http_body_util::BodyExt as _;

use super::Downloader;

/// How long a member may take for the headers of its response, and between two parts of the body.
const STALL_MAX: Duration = Duration::from_secs(5);
/// How long a member may take for the headers if an index is requested. The member may have to build the index first.
const BUILD_MAX: Duration = Duration::from_secs(300);
/// How long a member is asked alone, before the next one is asked too (hedged request).
const ALONE_FOR: Duration = Duration::from_millis(500);
/// How long a member is asked alone once its response has begun.
const SENT_ALONE_FOR: Duration = Duration::from_secs(3);
/// How long this node caches the list of members that may have a repository. A container start reads hundreds of ranges
/// in this time.
const HOLDERS_FOR: Duration = Duration::from_secs(2);
/// The number of random members that a background download tries before the member that is known to have the layer.
/// When many nodes start one image, this spreads the load.
const RANDOM_FIRST: usize = 2;
/// The capacity of each cache in `PartHolders`.
const REMEMBERED_MAX: usize = 1_000;

/// What the node remembers about the members that have layers.
pub(super) struct PartHolders {
    /// For each repository, the expiry time of the entry and the members that may have the repository.
    of_repository: Lru<RepositoryName, (Duration, Arc<[Member]>)>,
    /// For each layer, the member that sent the most recent part. Background downloads are not recorded.
    last_sender: Lru<Digest, NodeId>,
}

impl Default for PartHolders {
    fn default() -> Self {
        Self { of_repository: Lru::new(REMEMBERED_MAX), last_sender: Lru::new(REMEMBERED_MAX) }
    }
}

impl Downloader {
    /// Asks members for a part until one sends bytes that `is_right` accepts.
    pub(crate) async fn layer_part(
        &self,
        request: &PartRequest,
        is_right: &(dyn Fn(&Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        let clock = &*self.peers.runtime.clock;
        let members = self.members_for_part(request).await;
        let is_index = request.part.is_index();
        // The number of responses whose body is being received.
        let receiving = &AtomicUsize::new(0);
        let mut waiting = members.iter();
        let mut asking = FuturesUnordered::new();
        let mut failure = None;
        let mut hedged_at = clock.monotonic();
        let mut asks_next = true;
        loop {
            if asks_next && let Some(member) = waiting.next() {
                hedged_at = clock.monotonic();
                asking.push(async move {
                    let limit = if is_index { BUILD_MAX } else { STALL_MAX };
                    let sending =
                        self.peers.client.send(&member.node, calls::ReadLayerPart::request(limit, request));
                    let response = self
                        .peers
                        .unless_silent(&member.node, Asked::Content, GONE_AFTER, Box::pin(sending))
                        .await;
                    receiving.fetch_add(1, Ordering::Relaxed);
                    let received = receive(clock, response).await;
                    receiving.fetch_sub(1, Ordering::Relaxed);
                    (member, received)
                });
            }
            let alone_for = if is_index { STALL_MAX } else { ALONE_FOR };
            let next = timeout(clock, alone_for, asking.next()).await;
            // A second transfer slows down the first, so start it only after `SENT_ALONE_FOR`. Never start a third.
            asks_next = match receiving.load(Ordering::Relaxed) {
                0 => true,
                1 => clock.monotonic() >= hedged_at + SENT_ALONE_FOR,
                _ => false,
            };
            let Ok(next) = next else { continue };
            let Some((member, received)) = next else { return failure.map_or(Ok(None), Err) };
            let why = match received {
                Ok(None) => continue,
                Ok(Some(bytes)) if is_right(&bytes) => {
                    if !matches!(request.part, LayerPart::Range { is_urgent: false, .. }) {
                        self.part_holders.last_sender.insert(request.digest.clone(), member.node);
                    }
                    return Ok(Some(bytes));
                }
                Ok(Some(_)) => {
                    tracing::warn!(member = %label(member), layer = %request.digest, "a part of a layer from a member failed verification; trying the next member");
                    "its part of the layer failed verification".to_owned()
                }
                Err(error) => error.to_string(),
            };
            failure = Some(SourceError::Unavailable(format!("{}: {why}", label(member))));
        }
    }

    /// The members to ask, in order.
    async fn members_for_part(&self, request: &PartRequest) -> Vec<Member> {
        let repository = &request.repository;
        let now = self.peers.runtime.clock.monotonic();
        let mut members =
            match self.part_holders.of_repository.get(repository).filter(|(until, _)| now < *until) {
                Some((_, members)) => members.to_vec(),
                None => {
                    let members = self.locator.holders(repository).await;
                    self.part_holders
                        .of_repository
                        .insert(repository.clone(), (now + HOLDERS_FOR, members.as_slice().into()));
                    members
                }
            };
        // Only a range can be verified. For other parts, ask only trusted members: this node cannot check that the
        // layer belongs to the repository, or that the index belongs to the layer.
        if !matches!(request.part, LayerPart::Range { .. }) {
            members.retain(|member| self.peers.may_resolve(member, repository));
        }
        let mut random_count = 0;
        if let LayerPart::Range { is_urgent: false, .. } = request.part {
            let random = RandomState::new();
            members.sort_by_cached_key(|member| (!self.peers.is_near(member), random.hash_one(member.node)));
            random_count = RANDOM_FIRST;
        }
        let known_holder = self.part_holders.last_sender.get(&request.digest);
        let known_holder =
            known_holder.or_else(|| self.locator.likeliest(repository, &members).map(|member| member.node));
        // Move the known holder forward, to just behind the random members.
        if let Some(position) = members.iter().position(|member| Some(member.node) == known_holder)
            && position > random_count
        {
            members[random_count..=position].rotate_right(1);
        }
        // Ask unresponsive and slow members last.
        members.sort_by_cached_key(|member| self.pieces.is_avoided(&member.node));
        members
    }
}

/// The body of a response; `None` if the member does not have the part.
async fn receive(
    clock: &dyn Clock,
    response: Result<http::Response<hyper::body::Incoming>, PeerError>,
) -> Result<Option<Bytes>, PeerError> {
    let mut response = response?;
    let status = response.status();
    if status != StatusCode::OK && status != StatusCode::NOT_FOUND {
        return Err(PeerError::Status(status));
    }
    // The body of a 404 is read too, so that the connection can be used again.
    let mut bytes = Vec::new();
    let stalled = |_| PeerError::Timeout(STALL_MAX);
    while let Some(frame) = timeout(clock, STALL_MAX, response.frame()).await.map_err(stalled)? {
        let frame = frame?;
        bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        if bytes.len() > INDEX_BYTES_MAX {
            return Err(PeerError::Status(StatusCode::PAYLOAD_TOO_LARGE));
        }
    }
    Ok((status == StatusCode::OK).then(|| bytes.into()))
}

impl Downloader {
    /// Answers a member's request for a part.
    pub(crate) async fn answer_layer_part(
        &self,
        member: Option<&Member>,
        body: &[u8],
    ) -> Result<Response, Error> {
        let request = calls::ReadLayerPart::read(body).ok_or(Error::BlobUnknown)?;
        let is_as_strict = member.is_some_and(|member| self.peers.sharing.is_as_strict_as(member));
        let asker = if is_as_strict { IndexesFor::SameTrust } else { IndexesFor::LessTrust };
        let bytes = self.peers.registry.layer_part(&request, asker).await?.ok_or(Error::BlobUnknown)?;
        if matches!(request.part, LayerPart::Range { is_urgent: true, .. }) {
            // Record that a reader is waiting for this range, so that it takes precedence over other transfers.
            self.pieces.precedence.note_urgent_span(self.peers.runtime.clock.monotonic());
        }
        Ok(Response::Json(StatusCode::OK, bytes.into()))
    }
}
