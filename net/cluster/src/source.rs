//! The other nodes of the cluster as a source of blobs that this one still has to copy.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    Manifest, PartRequest, Principal, RequestContext, Source, SourceBlob, SourceError, SourceKind,
    SourceStatus, SourceTraits, StreamedBlob,
};
use dockless_runtime::timeout;
use dockless_transport::PeerStream;
use futures_util::StreamExt as _;
use futures_util::stream;
use tokio::io::AsyncReadExt as _;

use crate::cluster::Cluster;
use crate::entry::Node;
use crate::member::Member;
use crate::message::{Answer, Request};
use crate::peers::exchange;

/// How long a node may take to say whether it has a blob.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long it may send nothing. Another one then goes on.
const STALL_MAX: Duration = Duration::from_secs(5);

/// Bytes that are received at once.
const PIECE_BYTES: usize = 256 << 10;

/// The other nodes of the cluster. There are none while the node is in no cluster.
pub struct ClusterSource {
    cluster: Arc<Cluster>,
    traits: SourceTraits,
}

impl ClusterSource {
    /// The nodes that `cluster` knows.
    #[must_use]
    pub fn new(cluster: Arc<Cluster>) -> Arc<Self> {
        let traits = SourceTraits {
            label: "cluster".to_owned(),
            kind: SourceKind::Cluster,
            absence_holds: Duration::ZERO,
            private: false,
        };
        Arc::new(Self { cluster, traits })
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

    /// All nodes have the same manifests.
    async fn manifest(&self, _: &RequestContext, _: &Reference) -> Result<Option<Manifest>, SourceError> {
        Ok(None)
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some(member) = self.cluster.member() else { return Ok(None) };
        let linked = member.replica.view().blob(&context.repository, digest);
        if linked.map_err(|error| SourceError::Unavailable(error.to_string()))?.is_none() {
            return Ok(None);
        }
        let mut download = Download { member, digest: digest.clone(), offset: 0, failed: Vec::new() };
        let Some((stream, size, from)) = download.find().await? else { return Ok(None) };
        let from = from.name.into();
        let bytes = stream::try_unfold((download, Some(stream)), move |(mut download, stream)| async move {
            let next = download.next(stream, size).await?;
            Ok(next.map(|(bytes, stream)| (bytes, (download, Some(stream)))))
        });
        let verdict = Box::new(|_| {});
        Ok(Some(SourceBlob::Streamed(StreamedBlob {
            size,
            from,
            bytes: bytes.boxed(),
            arrived: None,
            ahead: None,
            file: None,
            verdict,
        })))
    }

    async fn layer_part(
        &self,
        request: &PartRequest,
        is_right: &(dyn for<'a> Fn(&'a Bytes) -> bool + Sync),
    ) -> Result<Option<Bytes>, SourceError> {
        let Some(member) = self.cluster.member() else { return Ok(None) };
        member.fetch_layer_part(request, is_right).await
    }

    async fn tags(&self, _: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        Ok(None)
    }

    async fn repositories(&self, _: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        Ok(Vec::new())
    }

    async fn status(&self) -> SourceStatus {
        let others = self.cluster.member().map_or(0, |member| member.members().nodes.len().saturating_sub(1));
        SourceStatus {
            description: format!("{others} other nodes of the cluster"),
            images: None,
            problem: None,
            note: None,
        }
    }
}

/// A blob on its way from the other nodes: when one fails, the next goes on where it stopped.
struct Download {
    member: Arc<Member>,
    digest: Digest,
    offset: u64,
    /// Keys of the nodes that failed.
    failed: Vec<String>,
}

impl Download {
    /// The first node that has the blob, with its size.
    async fn find(&mut self) -> Result<Option<(PeerStream, u64, Node)>, SourceError> {
        let mut problem = None;
        for (id, node) in self.member.members().nodes {
            if id == self.member.id || self.failed.contains(&node.key) {
                continue;
            }
            match self.ask(&node).await {
                Ok(Some((stream, size))) => return Ok(Some((stream, size, node))),
                Ok(None) => {}
                Err(error) => problem = Some(format!("{}: {error}", node.name)),
            }
        }
        // One that does not answer may have it.
        problem.map_or(Ok(None), |problem| Err(SourceError::Refused(problem)))
    }

    async fn ask(&self, node: &Node) -> io::Result<Option<(PeerStream, u64)>> {
        let asked = async {
            let mut stream = self.member.peers.connect(node).await?;
            let request = Request::Read { digest: self.digest.clone(), offset: self.offset };
            match exchange(&mut stream, &request, &[]).await? {
                Answer::Blob { size } => Ok(size.map(|size| (stream, size))),
                Answer::Refused { why } => Err(io::Error::other(why)),
                _ => Err(io::Error::new(io::ErrorKind::InvalidData, "an unexpected response")),
            }
        };
        let asked = timeout(&*self.member.runtime.clock, ANSWER_MAX, asked).await;
        asked.map_err(|_| {
            io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {ANSWER_MAX:?}"))
        })?
    }

    /// The next bytes; `None` after the last.
    async fn next(
        &mut self,
        stream: Option<PeerStream>,
        size: u64,
    ) -> Result<Option<(Bytes, PeerStream)>, SourceError> {
        let Some(mut stream) = stream.filter(|_| self.offset < size) else { return Ok(None) };
        loop {
            let left = usize::try_from(size - self.offset).unwrap_or(usize::MAX).min(PIECE_BYTES);
            let mut piece = BytesMut::with_capacity(left);
            let mut limited = (&mut stream).take(left as u64);
            let read = timeout(&*self.member.runtime.clock, STALL_MAX, limited.read_buf(&mut piece)).await;
            let why = match read {
                Ok(Ok(1..)) => {
                    self.offset += piece.len() as u64;
                    return Ok(Some((piece.freeze(), stream)));
                }
                Ok(Ok(0)) => "it ended too early".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no data arrived for {STALL_MAX:?}"),
            };
            tracing::info!(digest = %self.digest, offset = self.offset, why, "fetching a blob from a member failed; trying the next one");
            (stream, _, _) = match self.find_next(size).await? {
                Some(found) => found,
                None => {
                    return Err(SourceError::Unavailable(format!("{why}, and no other node has the blob")));
                }
            };
        }
    }

    /// Another node than the one that just failed. Which one that was is not known, so each is given a second chance first.
    async fn find_next(&mut self, size: u64) -> Result<Option<(PeerStream, u64, Node)>, SourceError> {
        while let Some((stream, found, node)) = self.find().await? {
            self.failed.push(node.key.clone());
            if found == size {
                return Ok(Some((stream, found, node)));
            }
        }
        Ok(None)
    }
}
