//! The other nodes of the cluster as a source of blobs that this node still has to copy.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_fetch::{
    Attempts, BlobSender, PartRequest, RequestContext, Source, SourceBlob, SourceError, SourceKind,
    SourceStatus, SourceTraits, StreamedBlob,
};
use dockless_oci::Digest;
use dockless_runtime::{async_trait, timeout};
use dockless_transport::PeerStream;
use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use tokio::io::AsyncReadExt as _;

use crate::cluster::Cluster;
use crate::entry::Node;
use crate::member::Member;
use crate::message::{Answer, Request};
use crate::peers::exchange;

/// How long a node may take to say whether it has a blob.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long to wait for a node's answer before the next node is asked too (hedged request).
const ALONE_FOR: Duration = Duration::from_millis(500);

/// How long a node may send nothing before another node continues the blob.
const STALL_MAX: Duration = Duration::from_secs(5);

/// The maximum number of bytes in one read from the connection.
const PIECE_BYTES: usize = 256 << 10;

/// The other nodes of the cluster. There are none while the node is in no cluster.
pub struct ClusterSource {
    cluster: Arc<Cluster>,
    traits: SourceTraits,
    /// The id of the node that most recently began to send a blob. That node is asked first.
    preferred: AtomicU64,
}

impl ClusterSource {
    /// Creates a source that asks the nodes that `cluster` knows.
    #[must_use]
    pub fn new(cluster: Arc<Cluster>) -> Arc<Self> {
        let traits = SourceTraits::new("cluster", SourceKind::Cluster);
        Arc::new(Self { cluster, traits, preferred: AtomicU64::new(0) })
    }

    /// Finds a node that sends a blob from `offset` on, and skips the nodes named in `tried`. Also returns the size of
    /// the blob.
    async fn begin(
        &self,
        context: &RequestContext,
        digest: &Digest,
        offset: u64,
        tried: &[Arc<str>],
    ) -> Result<Option<(BlobSender, u64)>, SourceError> {
        let Some(member) = self.cluster.member() else { return Ok(None) };
        // Ask other nodes only if the cluster's metadata lists the blob in this repository.
        let linked = member.replica.view().blob(&context.repository, digest);
        if linked.map_err(|error| SourceError::Unavailable(error.to_string()))?.is_none() {
            return Ok(None);
        }
        let download = Download { member, digest: digest.clone(), offset };
        let mut nodes = Vec::from_iter(download.member.members().nodes);
        nodes.retain(|(id, node)| *id != download.member.id && !tried.contains(&name_of(node)));
        let preferred = self.preferred.load(Ordering::Relaxed);
        nodes.sort_by_key(|(id, _)| *id != preferred);
        let Some(Sending { stream, size, id, node }) = download.find(nodes).await? else { return Ok(None) };
        self.preferred.store(id, Ordering::Relaxed);
        let bytes = stream::try_unfold((download, stream), move |(mut download, mut stream)| async move {
            let next = download.next(&mut stream, size).await.map_err(SourceError::Unavailable)?;
            Ok(next.map(|bytes| (bytes, (download, stream))))
        });
        Ok(Some((BlobSender { name: name_of(&node), bytes: bytes.boxed() }, size)))
    }
}

#[async_trait]
impl Source for ClusterSource {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    fn is_present(&self) -> bool {
        self.cluster.member().is_some_and(|member| member.members().nodes.len() > 1)
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some((BlobSender { name, bytes }, size)) = self.begin(context, digest, 0, &[]).await? else {
            return Ok(None);
        };
        Ok(Some(SourceBlob::Streamed(StreamedBlob::new(size, name, bytes))))
    }

    async fn sender(
        &self,
        context: &RequestContext,
        digest: &Digest,
        rest: Range<u64>,
        tried: &[Arc<str>],
        _: &Attempts,
    ) -> Result<Option<BlobSender>, SourceError> {
        let found = self.begin(context, digest, rest.start, tried).await?;
        Ok(found.filter(|(_, size)| *size == rest.end).map(|(sender, _)| sender))
    }

    async fn layer_part(
        &self,
        request: &PartRequest,
        is_right: &(dyn for<'a> Fn(&'a Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        let Some(member) = self.cluster.member() else { return Ok(None) };
        member.copies.fetch_layer_part(request, is_right).await
    }

    async fn status(&self) -> SourceStatus {
        let others = self.cluster.member().map_or(0, |member| member.members().nodes.len().saturating_sub(1));
        SourceStatus { description: format!("{others} other nodes of the cluster"), ..Default::default() }
    }
}

/// A node that has begun to send a blob.
struct Sending {
    stream: PeerStream,
    /// The size of the whole blob.
    size: u64,
    id: u64,
    node: Node,
}

/// The name of a node, followed by the beginning of its key. The key is added because host names need not be unique.
fn name_of(node: &Node) -> Arc<str> {
    format!("{} {}", node.name, node.key.get(..8).unwrap_or(&node.key)).into()
}

/// A blob on its way from another node.
struct Download {
    member: Arc<Member>,
    digest: Digest,
    offset: u64,
}

impl Download {
    /// Asks `nodes` in order, and returns the first node that answers that it has the blob.
    async fn find(&self, nodes: Vec<(u64, Node)>) -> Result<Option<Sending>, SourceError> {
        let mut waiting = nodes.into_iter();
        let mut asking = FuturesUnordered::new();
        let mut problem = None;
        loop {
            if let Some((id, node)) = waiting.next() {
                asking.push(async move { (self.ask(&node).await, id, node) });
            }
            let Ok(finished) = timeout(&*self.member.runtime.clock, ALONE_FOR, asking.next()).await else {
                // No answer yet, so ask the next node too.
                continue;
            };
            let Some((answer, id, node)) = finished else { break };
            match answer {
                Ok(Some((stream, size))) => return Ok(Some(Sending { stream, size, id, node })),
                Ok(None) => {}
                Err(error) => problem = Some(format!("{}: {error}", node.name)),
            }
        }
        // Fail if a node did not answer: it may have the blob.
        match problem {
            Some(problem) => Err(SourceError::Refused(problem)),
            None => Ok(None),
        }
    }

    /// The connection on which `node` sends the blob, and the size of the blob; `None` if the node lacks it.
    async fn ask(&self, node: &Node) -> io::Result<Option<(PeerStream, u64)>> {
        let asked = async {
            let mut stream = self.member.peers.connect(node).await?;
            let request = Request::Read { digest: self.digest.clone(), offset: self.offset };
            match exchange(&mut stream, &request, &[]).await? {
                Answer::Blob { size } => Ok(size.map(|size| (stream, size))),
                Answer::Refused { why, .. } => Err(io::Error::other(why)),
                _ => Err(io::Error::new(io::ErrorKind::InvalidData, "an unexpected response")),
            }
        };
        let asked = timeout(&*self.member.runtime.clock, ANSWER_MAX, asked).await;
        asked.map_err(|_| {
            io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {ANSWER_MAX:?}"))
        })?
    }

    /// The next bytes; `None` after the last.
    async fn next(&mut self, stream: &mut PeerStream, size: u64) -> Result<Option<Bytes>, String> {
        if self.offset >= size {
            return Ok(None);
        }
        let piece_length = usize::try_from(size - self.offset).unwrap_or(usize::MAX).min(PIECE_BYTES);
        let mut piece = BytesMut::with_capacity(piece_length);
        let mut limited = stream.take(piece_length as u64);
        match timeout(&*self.member.runtime.clock, STALL_MAX, limited.read_buf(&mut piece)).await {
            Ok(Ok(1..)) => {
                self.offset += piece.len() as u64;
                Ok(Some(piece.freeze()))
            }
            Ok(Ok(0)) => Err("the member ended the blob too early".to_owned()),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no data arrived for {STALL_MAX:?}")),
        }
    }
}
