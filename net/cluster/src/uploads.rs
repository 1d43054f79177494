//! Connects the [`shared_uploads`] of the store with the other nodes of the cluster.
//!
//! An unfinished upload is stored on one node, its *holder*. The client's next request may arrive at another node,
//! which then finds the holder and connects to it.

use std::io;
use std::sync::Arc;

use dockless_runtime::async_trait;
use dockless_store::shared_uploads::{
    self, ANSWER_MAX, Connection, HeldUpload, UploadHolder, UploadPeers, UploadRequest,
};
use dockless_store::{UploadId, UploadStatus};
use dockless_transport::PeerStream;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::cluster::Cluster;
use crate::copies::BlobCopies;
use crate::entry::Node;
use crate::member::Member;
use crate::message::{Answer, Request};

/// Another node of the cluster, which may hold an upload.
struct Holder {
    member: Arc<Member>,
    node: Node,
}

#[async_trait]
impl UploadHolder for Holder {
    async fn connect(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(self.member.peers.connect(&self.node).await?))
    }
}

impl Holder {
    /// Asks the node for the status of an upload; `None` if the node lacks the upload or does not answer.
    async fn find(self, id: &UploadId) -> Option<(Self, UploadStatus)> {
        let request = Request::FindUpload { id: id.to_string() };
        match self.member.peers.ask(&self.node, &request, &[], ANSWER_MAX).await {
            Ok(Answer::Upload(Some(held))) => Some((self, held.status(id)?)),
            _ => None,
        }
    }
}

#[async_trait]
impl UploadPeers for Cluster {
    async fn find_upload(&self, id: &UploadId) -> Option<(Box<dyn UploadHolder>, UploadStatus)> {
        let member = self.member()?;
        let mut asking = FuturesUnordered::new();
        for (node_id, node) in member.members().nodes {
            if node_id != member.id {
                asking.push(Holder { member: member.clone(), node }.find(id));
            }
        }
        while let Some(found) = asking.next().await {
            if let Some((holder, status)) = found {
                return Some((Box::new(holder), status));
            }
        }
        None
    }
}

impl BlobCopies {
    /// Answers another member that asks for the status of an upload on this node.
    pub(crate) async fn held_upload(&self, id: &str) -> Option<HeldUpload> {
        let content = self.member.content.get()?;
        let status = content.blobs.upload(&id.parse().ok()?).await.ok()?;
        Some(status.into())
    }

    /// Serves another member's request for an upload that this node holds.
    pub(crate) async fn serve_upload(
        &self,
        stream: &mut PeerStream,
        request: UploadRequest,
    ) -> io::Result<()> {
        let blobs = self.member.content.get().map(|content| &*content.blobs);
        shared_uploads::serve(blobs, &*self.member.runtime.clock, stream, request).await
    }
}
