//! Lets a client continue a blob upload on another member than the one that holds it (see [`shared_uploads`]).
//!
//! [`calls::ShowUpload`] finds the holder, and a separate connection then carries the bytes.

use std::io;
use std::sync::{Arc, OnceLock};

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_overlay::ASKED_MAX;
use dockless_peers::calls;
use dockless_peers::{Peers, Request, Response};
use dockless_runtime::{Lru, async_trait, timeout};
use dockless_store::shared_uploads::{self, ANSWER_MAX, Connection, HeldUpload, UploadHolder, UploadRequest};
use dockless_store::{BlobStore, UploadId, UploadStatus};
use dockless_transport::{IncomingStream, Member};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The first bytes on a connection for an upload. HTTP requests never begin like this.
pub(crate) const INTRODUCTION: &[u8; 9] = b"UPLOAD/1 ";

/// The uploads of this node, and a cache of which member holds each other upload.
#[derive(Default)]
pub(crate) struct Uploads {
    pub(crate) own: OnceLock<Arc<dyn BlobStore>>,
    holders: Lru<UploadId, NodeId>,
}

struct Holder {
    peers: Arc<Peers>,
    node: NodeId,
}

#[async_trait]
impl UploadHolder for Holder {
    async fn connect(&self) -> io::Result<Box<dyn Connection>> {
        let mut stream = self.peers.discovery.connect(&self.node).await?;
        stream.write_all(INTRODUCTION).await?;
        Ok(Box::new(stream))
    }
}

async fn status_on(peers: &Peers, member: &Member, id: &UploadId) -> Option<(NodeId, UploadStatus)> {
    let held = peers.client.json(&member.node, calls::ShowUpload::request(id)).await.ok()??;
    let status = held.status(id)?;
    shares_uploads(peers, member, &status.repository).then_some((member.node, status))
}

/// Whether this node and a member may continue each other's uploads to a repository. Each relies on the other to have
/// authorized the client. Guests, which are not members, cannot do that.
fn shares_uploads(peers: &Peers, member: &Member, repository: &RepositoryName) -> bool {
    peers.guest.is_none()
        && peers.sharing.trusts_names_of(member)
        && peers.sharing.may_read(Some(member), repository)
}

impl Uploads {
    /// The member that has an upload, and its state there.
    pub(crate) async fn find(
        &self,
        peers: Arc<Peers>,
        id: &UploadId,
    ) -> Option<(Box<dyn UploadHolder>, UploadStatus)> {
        let mut members = match self.holders.get(id) {
            Some(node) => vec![peers.member(&node)],
            None => peers.connected(),
        };
        members.retain(|member| peers.sharing.trusts_names_of(member));
        // Members behind one load balancer are near each other, so the first group usually has the upload.
        for members in members.chunks(ASKED_MAX) {
            let mut asking = FuturesUnordered::new();
            for member in members {
                asking.push(status_on(&peers, member, id));
            }
            while let Some(found) = asking.next().await {
                if let Some((node, status)) = found {
                    self.holders.insert(id.clone(), node);
                    return Some((Box::new(Holder { peers: peers.clone(), node }), status));
                }
            }
        }
        None
    }

    /// The status of an upload on this node; `None` unless the upload exists and the member may continue it.
    async fn status_for(&self, peers: &Peers, node: &NodeId, id: Option<UploadId>) -> Option<UploadStatus> {
        let status = self.own.get()?.upload(&id?).await.ok()?;
        let member = peers.discovery.reach(node).await?;
        shares_uploads(peers, &member, &status.repository).then_some(status)
    }

    /// Handles [`calls::ShowUpload`].
    pub(crate) async fn on_status_request(
        &self,
        peers: &Peers,
        node: &NodeId,
        request: &Request,
    ) -> Response {
        let status = self.status_for(peers, node, request.get("id").and_then(|id| id.parse().ok())).await;
        status.map_or_else(Response::unknown, |status| calls::ShowUpload::respond(&HeldUpload::from(status)))
    }

    /// Answers a connection that begins with [`INTRODUCTION`].
    pub(crate) async fn accept(&self, peers: &Peers, incoming: IncomingStream) {
        let IncomingStream { node, mut stream, .. } = incoming;
        let clock = &*peers.runtime.clock;
        let served = async {
            stream.read_exact(&mut [0; INTRODUCTION.len()]).await?;
            let request = timeout(clock, ANSWER_MAX, UploadRequest::receive(&mut stream)).await;
            let request = request.map_err(|_| io::ErrorKind::TimedOut)??;
            let is_permitted = self.status_for(peers, &node, request.id()).await.is_some();
            let own = if is_permitted { self.own.get().map(|own| &**own) } else { None };
            shared_uploads::serve(own, clock, &mut stream, request).await
        };
        if let Some(Err(error)) = peers.until_stopped(served).await {
            tracing::debug!(member = ?node, %error, "serving an upload to a member failed; its client has to resume it");
        }
    }
}
