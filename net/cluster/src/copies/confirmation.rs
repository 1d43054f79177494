//! Asks members whether they have the blobs of a manifest. The queries of all waiting pushes go to a member in one
//! message.
//!
//! Answers are not cached, because a file can be lost or garbage-collected at any time. A query never makes the member
//! copy a blob, so that a large layer does not delay the other pushes in the batch.

use std::collections::HashSet;
use std::sync::OnceLock;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::timeout;
use futures_util::{FutureExt as _, StreamExt as _, stream};

use super::BlobCopies;
use crate::batches::Batches;
use crate::entry::Node;
use crate::message::{APPLIED_WITHIN, Answer, Request};
use crate::raft_member::Content;

/// A manifest with more blobs than this is not queried here, so that a batch fits into a message.
const BLOBS_MAX: usize = 256;

/// The number of files that are looked up at the same time.
const AT_ONCE: usize = 16;

/// How long a member may take to answer.
const ANSWER_MAX: Duration = APPLIED_WITHIN.saturating_add(Duration::from_secs(1));

/// How long a push waits for its answer.
///
/// A query is sent only after the previous batch has ended. This limit is short so that a batch which hangs on a lost
/// connection does not hold up later pushes.
const WAITED_MAX: Duration = Duration::from_secs(2);

/// Asks whether a member has all of these blobs.
pub(crate) struct BlobQuery {
    digests: Vec<Digest>,
    /// The raft log entry that the member must apply first.
    applied: u64,
}

/// Batches the queries by member id.
pub(crate) type Confirmations = Batches<u64, BlobQuery, bool>;

impl BlobCopies {
    /// Whether a member has these blobs on its disk once it has applied the log entry `applied`. Also returns `false`
    /// if the member cannot be asked or does not answer.
    pub(crate) async fn confirms(&self, id: u64, node: &Node, digests: &[Digest], applied: u64) -> bool {
        let is_own = id == self.member.id;
        if digests.len() > BLOBS_MAX {
            return false;
        }
        let content = self.member.content.clone();
        let peers = self.member.peers.clone();
        let node = node.clone();
        let send = move |batch: Vec<BlobQuery>| {
            let content = content.clone();
            let peers = peers.clone();
            let node = node.clone();
            async move {
                let all: HashSet<Digest> = batch.iter().flat_map(|query| &query.digests).cloned().collect();
                let digests = Vec::from_iter(all);
                let applied = batch.iter().map(|query| query.applied).max().unwrap_or(0);
                let lacking = if is_own {
                    lacking(&content, digests).await
                } else {
                    match peers.ask(&node, &Request::Has { digests, applied }, &[], ANSWER_MAX).await {
                        Ok(Answer::Lacks(lacking)) => lacking,
                        // An empty result confirms none of the queries.
                        _ => return Vec::new(),
                    }
                };
                let lacking: HashSet<Digest> = lacking.into_iter().collect();
                batch.iter().map(|query| !query.digests.iter().any(|blob| lacking.contains(blob))).collect()
            }
            .boxed()
        };
        let query = BlobQuery { digests: digests.to_vec(), applied };
        let asking = self.confirmations.ask(&self.member.runtime, id, query, send);
        matches!(timeout(&*self.member.runtime.clock, WAITED_MAX, asking).await, Ok(Some(true)))
    }
}

/// The blobs among `digests` that are not known to be on this node's disk.
pub(crate) async fn lacking(content: &OnceLock<Content>, digests: Vec<Digest>) -> Vec<Digest> {
    let Some(Content { registry, .. }) = content.get() else { return digests };
    let mut checks = Vec::new();
    for digest in digests {
        let check = async move {
            let is_held = registry.replicas().holds_blob(&digest).await == Ok(true);
            if is_held { None } else { Some(digest) }
        };
        checks.push(check.boxed());
    }
    let checked: Vec<_> = stream::iter(checks).buffer_unordered(AT_ONCE).collect().await;
    checked.into_iter().flatten().collect()
}
