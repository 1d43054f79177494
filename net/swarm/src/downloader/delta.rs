//! Gets deltas (a layer encoded against a base layer) from other members. Members serve deltas below `/v2/`, as a
//! registry does.
//!
//! When many members need one delta, they form a tree: the member that has the layer (the holder) is the root. It sends
//! the delta to the first few members that ask, and refers each later member to an earlier one
//! ([`calls::ChooseDeltaSender`]).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_http::ResumedBody;
use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::calls;
use dockless_peers::wire::SenderRequest;
use dockless_peers::{PeerError, Response, label};
use dockless_registry::{BlobStream, DeltaAnswer, DeltaRequest, Error, SourceError};
use dockless_runtime::Lru;
use dockless_transport::Member;
use futures_util::{StreamExt as _, stream};
use http::header;
use parking_lot::Mutex;

use super::{Downloader, unavailable};

/// The time limit for a response, and between two parts of its body.
const STALL_MAX: Duration = Duration::from_secs(15);

/// The number of members to which each member passes a delta on.
const FAN_OUT: usize = 3;

/// How long a tree and the choice of a sender stay valid. This is longer than a rollout of an image takes.
const TREE_HOLDS: Duration = Duration::from_secs(10 * 60);

/// The number of layers whose trees and senders are remembered.
const LAYERS_MAX: usize = 256;
/// The maximum number of members in a tree.
const MEMBERS_MAX: usize = 4_096;

/// Identifies a tree by repository, layer, base layer and zone. Each zone has its own tree for a delta.
type TreeKey = (RepositoryName, Digest, Digest, String);

/// The members that have asked for a delta, in the order of their requests.
type Tree = Arc<Mutex<Vec<NodeId>>>;

/// Who passes deltas on to whom. The `Duration` in each entry is its expiry time.
pub(super) struct DeltaTrees {
    trees: Lru<TreeKey, (Duration, Tree)>,
    /// The member that this node asks for a delta, keyed by the layer and the member that holds the layer.
    senders: Lru<(Digest, NodeId), (Duration, NodeId)>,
}

impl Default for DeltaTrees {
    fn default() -> Self {
        Self { trees: Lru::new(LAYERS_MAX), senders: Lru::new(LAYERS_MAX) }
    }
}

impl DeltaTrees {
    /// Adds a member to a tree, and returns its parent; `None` if the parent is the root.
    fn join(&self, key: TreeKey, node: NodeId, now: Duration) -> Option<NodeId> {
        if self.trees.get(&key).is_some_and(|(until, _)| now >= until) {
            self.trees.remove(&key);
        }
        let (_, members) = self.trees.get_or_insert_with(&key, 0, || (now + TREE_HOLDS, Arc::default()));
        let mut members = members.lock();
        let place = members.iter().position(|member| *member == node).unwrap_or(members.len());
        if place == members.len() && place < MEMBERS_MAX {
            members.push(node);
        }
        // The first `FAN_OUT` members are children of the root. The next `FAN_OUT` are children of `members[0]`, and so
        // on.
        let parent_place = (place / FAN_OUT).checked_sub(1)?;
        Some(members[parent_place])
    }
}

impl Downloader {
    /// Requests the delta for a layer. `holder` is the label (display name) of the member that is sending the layer.
    pub(crate) async fn delta(
        &self,
        wanted: &DeltaRequest,
        holder: &str,
    ) -> Result<DeltaAnswer<BlobStream>, SourceError> {
        let holder =
            self.peers.discovery.select(|member| (label(member) == holder).then(|| member.clone())).pop();
        let Some(holder) = holder else {
            return Ok(DeltaAnswer::Declined);
        };
        // Decline if a member is suspected of wrong bytes: the layer could not be resumed if its delta failed.
        if self.has_suspects(&wanted.digest) {
            return Ok(DeltaAnswer::Declined);
        }
        let key = (wanted.digest.clone(), holder.node);
        let now = self.peers.runtime.clock.monotonic();
        let sender = match self.delta_trees.senders.get(&key).filter(|(until, _)| now < *until) {
            Some((_, sender)) => sender,
            None => self.ask_for_sender(&holder, wanted).await.unwrap_or(holder.node),
        };
        // Try this node's parent in the tree first, and fall back to the holder.
        if sender != holder.node
            && let Ok(answer @ (DeltaAnswer::Windows(_) | DeltaAnswer::Pending)) =
                self.delta_from(self.peers.member(&sender), wanted).await
        {
            self.delta_trees.senders.insert(key, (now + TREE_HOLDS, sender));
            return Ok(answer);
        }
        self.delta_trees.senders.insert(key, (now + TREE_HOLDS, holder.node));
        self.delta_from(holder.clone(), wanted).await.map_err(|error| unavailable(&holder, &error))
    }

    async fn ask_for_sender(&self, holder: &Member, wanted: &DeltaRequest) -> Option<NodeId> {
        let repository = wanted.repository.clone();
        let digest = wanted.digest.clone();
        let asked = SenderRequest { repository, digest, base: wanted.bases.first()?.clone() };
        let request = calls::ChooseDeltaSender::request(STALL_MAX, &asked);
        let sender = self.peers.client.json(&holder.node, request).await.ok().flatten()?;
        sender?.parse().ok()
    }

    async fn delta_from(
        &self,
        member: Member,
        wanted: &DeltaRequest,
    ) -> Result<DeltaAnswer<BlobStream>, PeerError> {
        let request = calls::ReadDelta::request(&wanted.repository, &wanted.path(), STALL_MAX);
        let sending = self.peers.client.send(&member.node, request);
        let response = self.ask(&member, &wanted.repository, sending).await?;
        let status = response.status();
        let content_type = response.headers().get(header::CONTENT_TYPE).cloned();
        let state = (ResumedBody::new(response, 0, u64::MAX)?, self.peers.clone(), member);
        let body = stream::try_unfold(state, |(mut body, peers, member)| async move {
            let next = body.next(&*peers.runtime.clock, STALL_MAX).await;
            let next = next.map_err(|error| unavailable(&member, &error.into()))?;
            peers.received(&member, next.as_ref().map_or(0, Bytes::len) as u64);
            Ok(next.map(|bytes| (bytes, (body, peers, member))))
        });
        Ok(DeltaAnswer::of_response(status.as_u16(), content_type.as_ref().map(AsRef::as_ref), body.boxed()))
    }

    /// Tells a member whom to ask for a delta.
    pub(crate) fn answer_delta_sender(
        &self,
        member: Option<&Member>,
        body: &[u8],
    ) -> Result<Response, Error> {
        let SenderRequest { repository, digest, base } =
            calls::ChooseDeltaSender::read(body).ok_or(Error::BlobUnknown)?;
        let member = member.ok_or(Error::BlobUnknown)?;
        let key = (repository, digest, base, member.zone.clone());
        let now = self.peers.runtime.clock.monotonic();
        Ok(calls::ChooseDeltaSender::respond(
            &self.delta_trees.join(key, member.node, now).map(|parent| parent.to_string()),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_passes_a_delta_on_to_three_of_its_zone() {
        let trees = DeltaTrees::default();
        let join = |zone: &str, node: u8, now| {
            let key =
                ("app".parse().unwrap(), Digest::sha256(b"new"), Digest::sha256(b"old"), zone.to_owned());
            trees.join(key, NodeId([node; 32]), now).map(|parent| parent.0[0])
        };
        let parents = Vec::from_iter((0..8).map(|node| join("a", node, Duration::ZERO)));
        assert_eq!(parents, [None, None, None, Some(0), Some(0), Some(0), Some(1), Some(1)]);
        assert_eq!(join("a", 3, Duration::ZERO), Some(0), "a member keeps its place");
        assert_eq!(join("b", 8, Duration::ZERO), None);
        assert_eq!(join("a", 9, TREE_HOLDS), None);
    }
}
