//! Uploads that go on at another node than the one where they began: behind a load balancer, each request of a push may
//! reach another node.
//!
//! The node where an upload began keeps its bytes. The others pass on what they receive, and copy the whole when it ends
//! with them, as every node needs the blob anyway.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use dockless_oci::Digest;
use dockless_runtime::clock::Elapsed;
use dockless_runtime::timeout;
use dockless_store::{
    Blob, BlobRead, BlobStore, ChainList, NewUpload, READ_BYTES_MAX, StoreError, UploadId, UploadStatus,
    UploadWriter, VerifiedFile,
};
use dockless_transport::PeerStream;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::cluster::Cluster;
use crate::entry::Node;
use crate::member::Member;
use crate::message::{self, Answer, HeldUpload, Request};
use crate::peers::exchange;

/// How long a node may take to answer a question about an upload.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long a node may take no bytes, or send none.
const STALL_MAX: Duration = Duration::from_secs(20);

/// How long the client of another node may pause. That node closes the connection when the client is gone.
const CLIENT_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The longest piece in which bytes are passed on.
const PIECE_BYTES_MAX: usize = 1 << 20;

/// The blobs of this node, with the uploads of the whole cluster.
pub struct ClusterStore {
    own: Arc<dyn BlobStore>,
    cluster: Arc<Cluster>,
    /// Uploads of other nodes that end here, with the local copies.
    copies: Mutex<HashMap<UploadId, UploadId>>,
}

/// An upload of another node.
struct Elsewhere {
    member: Arc<Member>,
    node: Node,
    status: UploadStatus,
}

fn stalled(_: Elapsed) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the node that has the upload stopped responding")
}

impl ClusterStore {
    /// The blobs of `own`, and the uploads of the nodes that `cluster` knows.
    #[must_use]
    pub fn new(own: Arc<dyn BlobStore>, cluster: Arc<Cluster>) -> Arc<Self> {
        Arc::new(Self { own, cluster, copies: Mutex::default() })
    }

    /// Asks all other nodes for an upload.
    async fn find(&self, id: &UploadId) -> Result<Elsewhere, StoreError> {
        let member = self.cluster.member().ok_or(StoreError::UploadUnknown)?;
        let nodes = member.members().nodes.into_iter().filter(|(id, _)| *id != member.id);
        let ask = async |node: Node| {
            let request = Request::FindUpload { id: id.to_string() };
            match member.peers.ask(&node, &request, &[], ANSWER_MAX).await {
                Ok(Answer::Upload(Some(held))) => Some((node, held.status(id)?)),
                _ => None,
            }
        };
        let asking: Vec<_> = nodes.map(|(_, node)| ask(node).boxed()).collect();
        let found = join_all(asking).await.into_iter().flatten().next();
        let (node, status) = found.ok_or(StoreError::UploadUnknown)?;
        Ok(Elsewhere { member: member.clone(), node, status })
    }

    /// Copies an upload of another node into one of this node.
    async fn copy(&self, from: &Elsewhere) -> Result<UploadId, StoreError> {
        let UploadStatus { repository, subject, hint, .. } = from.status.clone();
        let copy = self.own.begin(NewUpload { repository, subject, hint, resumable: true }).await?;
        let copied = async {
            let mut writer = self.own.append(&copy, Some(0)).await?;
            let (mut stream, size) = from.read().await?;
            let mut received = 0;
            while received < size {
                let left = usize::try_from(size - received).unwrap_or(usize::MAX).min(PIECE_BYTES_MAX);
                let mut piece = BytesMut::with_capacity(left);
                let mut limited = (&mut stream).take(left as u64);
                let read =
                    timeout(&*from.member.runtime.clock, STALL_MAX, limited.read_buf(&mut piece)).await;
                if read.map_err(stalled)?? == 0 {
                    return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
                }
                received += piece.len() as u64;
                writer.write(piece.freeze()).await?;
            }
            writer.close().await
        };
        match copied.await {
            Ok(_) => Ok(copy),
            Err(error) => {
                // Otherwise it expires.
                let _ = self.own.cancel(&copy).await;
                Err(error)
            }
        }
    }

    fn copies(&self) -> std::sync::MutexGuard<'_, HashMap<UploadId, UploadId>> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Elsewhere {
    async fn read(&self) -> Result<(PeerStream, u64), StoreError> {
        let asked = async {
            let mut stream = self.member.peers.connect(&self.node).await?;
            let request = Request::ReadUpload { id: self.status.id.to_string() };
            Ok::<_, io::Error>((exchange(&mut stream, &request, &[]).await?, stream))
        };
        match timeout(&*self.member.runtime.clock, ANSWER_MAX, asked).await.map_err(stalled)?? {
            (Answer::Blob { size: Some(size) }, stream) => Ok((stream, size)),
            _ => Err(StoreError::UploadUnknown),
        }
    }

    async fn write(&self, at: Option<u64>) -> Result<Box<dyn UploadWriter>, StoreError> {
        let asked = async {
            let mut stream = self.member.peers.connect(&self.node).await?;
            let request = Request::WriteUpload { id: self.status.id.to_string(), at };
            Ok::<_, io::Error>((exchange(&mut stream, &request, &[]).await?, stream))
        };
        match timeout(&*self.member.runtime.clock, ANSWER_MAX, asked).await.map_err(stalled)?? {
            (Answer::Done, stream) => Ok(Box::new(RemoteWriter { member: self.member.clone(), stream })),
            (Answer::UploadFailed(problem), _) => Err(problem.into()),
            _ => Err(StoreError::Io("another node sent an unexpected response".to_owned())),
        }
    }

    async fn cancel(&self) -> Result<(), StoreError> {
        let request = Request::CancelUpload { id: self.status.id.to_string() };
        match self.member.peers.ask(&self.node, &request, &[], ANSWER_MAX).await? {
            Answer::UploadFailed(problem) => Err(problem.into()),
            _ => Ok(()),
        }
    }
}

/// Passes bytes on to the node that has the upload: pieces with their lengths, the last one empty.
struct RemoteWriter {
    member: Arc<Member>,
    stream: PeerStream,
}

impl RemoteWriter {
    /// Why the other node takes no more, or what it says at the end.
    async fn answer(&mut self) -> Result<u64, StoreError> {
        let answer = message::receive::<Answer>(&mut self.stream);
        match timeout(&*self.member.runtime.clock, STALL_MAX, answer).await.map_err(stalled)??.0 {
            Answer::Blob { size: Some(size) } => Ok(size),
            Answer::UploadFailed(problem) => Err(problem.into()),
            _ => Err(StoreError::Io("another node sent an unexpected response".to_owned())),
        }
    }

    async fn send(&mut self, piece: &[u8]) -> io::Result<()> {
        let sent = async {
            self.stream.write_u32_le(u32::try_from(piece.len()).map_err(io::Error::other)?).await?;
            self.stream.write_all(piece).await?;
            if piece.is_empty() { self.stream.flush().await } else { Ok(()) }
        };
        timeout(&*self.member.runtime.clock, STALL_MAX, sent).await.map_err(stalled)?
    }
}

#[async_trait]
impl UploadWriter for RemoteWriter {
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        for piece in bytes.chunks(PIECE_BYTES_MAX) {
            if let Err(error) = self.send(piece).await {
                self.answer().await?;
                return Err(error.into());
            }
        }
        Ok(())
    }

    async fn close(mut self: Box<Self>) -> Result<u64, StoreError> {
        let sent = self.send(&[]).await;
        let size = self.answer().await?;
        sent?;
        Ok(size)
    }
}

#[async_trait]
impl BlobStore for ClusterStore {
    async fn open(&self, digest: &Digest) -> Result<Option<Blob>, StoreError> {
        self.own.open(digest).await
    }

    fn is_open(&self, digest: &Digest) -> bool {
        self.own.is_open(digest)
    }

    fn is_on_disk(&self) -> bool {
        self.own.is_on_disk()
    }

    async fn chain_list(&self, digest: &Digest) -> Result<Option<ChainList>, StoreError> {
        self.own.chain_list(digest).await
    }

    async fn begin(&self, upload: NewUpload) -> Result<UploadId, StoreError> {
        self.own.begin(upload).await
    }

    async fn upload(&self, id: &UploadId) -> Result<UploadStatus, StoreError> {
        match self.own.upload(id).await {
            Err(StoreError::UploadUnknown) => Ok(self.find(id).await?.status),
            known => known,
        }
    }

    async fn uploads(&self) -> Result<Vec<UploadStatus>, StoreError> {
        self.own.uploads().await
    }

    async fn append(&self, id: &UploadId, at: Option<u64>) -> Result<Box<dyn UploadWriter>, StoreError> {
        match self.own.append(id, at).await {
            Err(StoreError::UploadUnknown) => self.find(id).await?.write(at).await,
            known => known,
        }
    }

    async fn open_upload(&self, id: &UploadId) -> Result<Option<Arc<dyn BlobRead>>, StoreError> {
        self.own.open_upload(id).await
    }

    async fn read_upload(&self, id: &UploadId, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        self.own.read_upload(id, offset, max).await
    }

    async fn has_digest(&self, id: &UploadId, digest: &Digest) -> Result<bool, StoreError> {
        self.own.has_digest(id, digest).await
    }

    async fn partial_chain_list(&self, id: &UploadId, size: u64) -> Result<Option<ChainList>, StoreError> {
        self.own.partial_chain_list(id, size).await
    }

    async fn seal(&self, id: &UploadId, digest: &Digest) -> Result<u64, StoreError> {
        match self.own.seal(id, digest).await {
            Err(StoreError::UploadUnknown) => {}
            known => return known,
        }
        let copy = self.copy(&self.find(id).await?).await?;
        let sealed = self.own.seal(&copy, digest).await;
        if sealed.is_ok() {
            self.copies().insert(id.clone(), copy);
        } else {
            // Otherwise it expires.
            let _ = self.own.cancel(&copy).await;
        }
        sealed
    }

    async fn publish(&self, id: &UploadId, digest: &Digest) -> Result<(), StoreError> {
        let Some(copy) = self.copies().remove(id) else { return self.own.publish(id, digest).await };
        self.own.publish(&copy, digest).await?;
        if let Ok(elsewhere) = self.find(id).await
            && let Err(error) = elsewhere.cancel().await
        {
            tracing::debug!(%id, %error, "cannot delete an upload that moved to this node from the other member; it will expire");
        }
        Ok(())
    }

    async fn store(&self, digest: &Digest, bytes: Bytes) -> Result<(), StoreError> {
        self.own.store(digest, bytes).await
    }

    async fn take_over(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        self.own.take_over(digest).await
    }

    fn takes_verified(&self, size: u64) -> bool {
        self.own.takes_verified(size)
    }

    async fn take_verified(&self, digest: &Digest, file: VerifiedFile) -> Result<bool, StoreError> {
        self.own.take_verified(digest, file).await
    }

    async fn settle(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        self.own.settle(digest).await
    }

    async fn scrub(&self, digest: &Digest, rate: u64) -> Result<Option<u64>, StoreError> {
        self.own.scrub(digest, rate).await
    }

    async fn delete(&self, digests: &[Digest]) -> Result<u64, StoreError> {
        self.own.delete(digests).await
    }

    async fn cancel(&self, id: &UploadId) -> Result<(), StoreError> {
        self.copies().retain(|_, copy| copy != id);
        match self.own.cancel(id).await {
            Err(StoreError::UploadUnknown) => self.find(id).await?.cancel().await,
            known => known,
        }
    }
}

impl Member {
    fn own_blobs(&self) -> Result<&Arc<dyn BlobStore>, StoreError> {
        let content = self.content.get();
        content
            .map(|content| &content.blobs)
            .ok_or_else(|| StoreError::Io("this node is starting".to_owned()))
    }

    /// The status of an upload of this node, for another one.
    pub(crate) async fn held_upload(&self, id: &str) -> Option<HeldUpload> {
        Some(self.own_blobs().ok()?.upload(&id.parse().ok()?).await.ok()?.into())
    }

    pub(crate) async fn cancel_held_upload(&self, id: &str) -> Result<(), StoreError> {
        let id = id.parse().map_err(|_| StoreError::UploadUnknown)?;
        self.own_blobs()?.cancel(&id).await
    }

    /// Appends what another node receives to an upload of this one.
    pub(crate) async fn receive_upload(
        &self,
        stream: &mut PeerStream,
        id: &str,
        at: Option<u64>,
    ) -> io::Result<()> {
        let opened = async {
            let id = id.parse().map_err(|_| StoreError::UploadUnknown)?;
            self.own_blobs()?.append(&id, at).await
        };
        let mut writer = match opened.await {
            Ok(writer) => writer,
            Err(error) => return message::send(stream, &Answer::UploadFailed(error.into()), &[]).await,
        };
        message::send(stream, &Answer::Done, &[]).await?;
        loop {
            let length = timeout(&*self.runtime.clock, CLIENT_PAUSE_MAX, stream.read_u32_le());
            let length = length.await.map_err(stalled)?? as usize;
            if length > PIECE_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a piece of an upload is too long"));
            }
            if length == 0 {
                let answer = match writer.close().await {
                    Ok(size) => Answer::Blob { size: Some(size) },
                    Err(error) => Answer::UploadFailed(error.into()),
                };
                return message::send(stream, &answer, &[]).await;
            }
            let mut piece = vec![0; length];
            timeout(&*self.runtime.clock, STALL_MAX, stream.read_exact(&mut piece))
                .await
                .map_err(stalled)??;
            if let Err(error) = writer.write(piece.into()).await {
                message::send(stream, &Answer::UploadFailed(error.into()), &[]).await?;
                return Err(io::Error::other("the upload cannot continue"));
            }
        }
    }

    /// Sends the bytes of an upload of this node. They are verified where it ends.
    pub(crate) async fn send_upload(&self, stream: &mut PeerStream, id: &str) -> io::Result<()> {
        let status = async {
            let blobs = self.own_blobs().ok()?;
            Some((blobs, blobs.upload(&id.parse().ok()?).await.ok()?))
        };
        let Some((blobs, status)) = status.await else {
            return message::send(stream, &Answer::Blob { size: None }, &[]).await;
        };
        message::send(stream, &Answer::Blob { size: Some(status.offset) }, &[]).await?;
        let mut sent = 0;
        while sent < status.offset {
            let max = usize::try_from(status.offset - sent).unwrap_or(usize::MAX).min(READ_BYTES_MAX);
            let piece = blobs.read_upload(&status.id, sent, max).await.map_err(io::Error::other)?;
            if piece.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            timeout(&*self.runtime.clock, STALL_MAX, stream.write_all(&piece)).await.map_err(stalled)??;
            sent += piece.len() as u64;
        }
        stream.flush().await
    }
}
