//! Lets an upload begin on one node and continue on another. Behind a load balancer, each request of a push may reach a
//! different node.
//!
//! The node where an upload began, its *holder*, keeps the bytes and [`serve`]s the other nodes. These nodes forward
//! the bytes that they receive to the holder. The node that gets the final request copies the whole upload from the
//! holder. It then *seals* the copy (verifies its digest) and *publishes* it as a blob.

mod holder;
mod message;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_oci::{Algorithm, Digest};
use dockless_runtime::clock::Elapsed;
use dockless_runtime::{Clock, async_trait, timeout};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

pub use self::holder::serve;
use self::message::UploadResponse;
pub use self::message::{HeldUpload, UploadRequest};
use crate::blob::{Blob, BlobRead};
use crate::blob_store::{BlobStore, VerifiedFile};
use crate::chain::ChainList;
use crate::error::StoreError;
use crate::upload::{NewUpload, UploadId, UploadStatus, UploadWriter};

/// How long a node may take to respond to a request about an upload.
pub const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long a transfer between two nodes may stall.
const STALL_MAX: Duration = Duration::from_secs(20);

/// The longest piece in which bytes are forwarded.
const PIECE_BYTES_MAX: usize = 1 << 20;

/// An authenticated connection to another node.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// The other members of a group of nodes that this node belongs to: a peer-to-peer swarm or a cluster.
#[async_trait]
pub trait UploadPeers: Send + Sync {
    /// Finds the member that has an upload, and the upload's status; `None` if no responding member has it.
    async fn find_upload(&self, id: &UploadId) -> Option<(Box<dyn UploadHolder>, UploadStatus)>;
}

/// A member that has an upload.
#[async_trait]
pub trait UploadHolder: Send + Sync {
    /// Opens a connection on which the member expects an [`UploadRequest`].
    ///
    /// # Errors
    /// The member is unreachable.
    async fn connect(&self) -> io::Result<Box<dyn Connection>>;
}

/// A blob store that has the blobs of this node, and gives access to the uploads of all members.
pub struct SharedUploads {
    local: Arc<dyn BlobStore>,
    clock: Arc<dyn Clock>,
    peers: Vec<Arc<dyn UploadPeers>>,
    /// Maps the id of another node's upload to the id of its local copy, between sealing and publishing.
    copies: Mutex<HashMap<UploadId, UploadId>>,
}

/// An upload of another node.
struct RemoteUpload {
    holder: Box<dyn UploadHolder>,
    clock: Arc<dyn Clock>,
    status: UploadStatus,
}

fn stalled(_: Elapsed) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the node that has the upload stopped responding")
}

fn unexpected() -> StoreError {
    StoreError::Io("another node sent an unexpected response".to_owned())
}

impl SharedUploads {
    /// Wraps the store `local`, so that it also finds the uploads of `peers`.
    #[must_use]
    pub fn new(
        local: Arc<dyn BlobStore>,
        clock: Arc<dyn Clock>,
        peers: Vec<Arc<dyn UploadPeers>>,
    ) -> Arc<Self> {
        Arc::new(Self { local, clock, peers, copies: Mutex::default() })
    }

    async fn find(&self, id: &UploadId) -> Result<RemoteUpload, StoreError> {
        for peers in &self.peers {
            if let Some((holder, status)) = peers.find_upload(id).await {
                return Ok(RemoteUpload { holder, clock: self.clock.clone(), status });
            }
        }
        Err(StoreError::UploadUnknown)
    }

    /// Copies an upload of another node into a new upload of this node.
    async fn copy(&self, from: &RemoteUpload) -> Result<UploadId, StoreError> {
        let UploadStatus { repository, subject, hint, .. } = from.status.clone();
        let copy = self.local.begin(NewUpload { repository, subject, hint, resumable: true }).await?;
        let copied = async {
            let mut writer = self.local.append(&copy, Some(0)).await?;
            let (mut stream, size) = from.read().await?;
            let mut received = 0;
            while received < size {
                let piece_max = usize::try_from(size - received).unwrap_or(usize::MAX).min(PIECE_BYTES_MAX);
                let mut piece = BytesMut::with_capacity(piece_max);
                let mut limited = (&mut stream).take(piece_max as u64);
                let read = timeout(&*from.clock, STALL_MAX, limited.read_buf(&mut piece)).await;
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
                // If cancelling fails, the copy expires later.
                let _ = self.local.cancel(&copy).await;
                Err(error)
            }
        }
    }
}

impl RemoteUpload {
    async fn send_request(
        &self,
        request: UploadRequest,
    ) -> Result<(UploadResponse, Box<dyn Connection>), StoreError> {
        let exchange = async {
            let mut stream = self.holder.connect().await?;
            message::send(&mut stream, &request).await?;
            Ok::<_, io::Error>((message::receive(&mut stream).await?, stream))
        };
        match timeout(&*self.clock, ANSWER_MAX, exchange).await.map_err(stalled)?? {
            (UploadResponse::UploadFailed(problem), _) => Err(problem.into()),
            answered => Ok(answered),
        }
    }

    async fn read(&self) -> Result<(Box<dyn Connection>, u64), StoreError> {
        match self.send_request(UploadRequest::Read { id: self.status.id.to_string() }).await? {
            (UploadResponse::Blob { size: Some(size) }, stream) => Ok((stream, size)),
            _ => Err(StoreError::UploadUnknown),
        }
    }

    async fn write(&self, at: Option<u64>) -> Result<Box<dyn UploadWriter>, StoreError> {
        match self.send_request(UploadRequest::Write { id: self.status.id.to_string(), at }).await? {
            (UploadResponse::Done, stream) => {
                Ok(Box::new(RemoteWriter { clock: self.clock.clone(), stream }))
            }
            _ => Err(unexpected()),
        }
    }

    async fn cancel(&self) -> Result<(), StoreError> {
        self.send_request(UploadRequest::Cancel { id: self.status.id.to_string() }).await.map(drop)
    }
}

/// Forwards bytes to the holder as length-prefixed pieces. An empty piece marks the end.
struct RemoteWriter {
    clock: Arc<dyn Clock>,
    stream: Box<dyn Connection>,
}

impl RemoteWriter {
    /// Reads the holder's response: the final size of the upload, or the error that made the holder stop.
    async fn response(&mut self) -> Result<u64, StoreError> {
        let response = message::receive(&mut self.stream);
        match timeout(&*self.clock, STALL_MAX, response).await.map_err(stalled)?? {
            UploadResponse::Blob { size: Some(size) } => Ok(size),
            UploadResponse::UploadFailed(problem) => Err(problem.into()),
            _ => Err(unexpected()),
        }
    }

    async fn send(&mut self, piece: &[u8]) -> io::Result<()> {
        let sent = async {
            self.stream.write_u32_le(u32::try_from(piece.len()).map_err(io::Error::other)?).await?;
            self.stream.write_all(piece).await?;
            if piece.is_empty() { self.stream.flush().await } else { Ok(()) }
        };
        timeout(&*self.clock, STALL_MAX, sent).await.map_err(stalled)?
    }
}

#[async_trait]
impl UploadWriter for RemoteWriter {
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        for piece in bytes.chunks(PIECE_BYTES_MAX) {
            if let Err(error) = self.send(piece).await {
                // Prefer the holder's error, which explains why sending failed.
                self.response().await?;
                return Err(error.into());
            }
        }
        Ok(())
    }

    async fn close(mut self: Box<Self>) -> Result<u64, StoreError> {
        let sent = self.send(&[]).await;
        let size = self.response().await?;
        sent?;
        Ok(size)
    }
}

#[async_trait]
impl BlobStore for SharedUploads {
    async fn open(&self, digest: &Digest) -> Result<Option<Blob>, StoreError> {
        self.local.open(digest).await
    }

    async fn size(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        self.local.size(digest).await
    }

    fn is_open(&self, digest: &Digest) -> bool {
        self.local.is_open(digest)
    }

    fn is_on_disk(&self) -> bool {
        self.local.is_on_disk()
    }

    fn packing(&self) -> Option<Arc<dyn crate::Packing>> {
        self.local.packing()
    }

    async fn list_buckets(&self, first: u8) -> Result<HashMap<Digest, u64>, StoreError> {
        self.local.list_buckets(first).await
    }

    fn sharing(&self, digest: &Digest) -> crate::Sharing {
        self.local.sharing(digest)
    }

    async fn chain_list(&self, digest: &Digest) -> Result<Option<ChainList>, StoreError> {
        self.local.chain_list(digest).await
    }

    async fn begin(&self, upload: NewUpload) -> Result<UploadId, StoreError> {
        self.local.begin(upload).await
    }

    async fn upload(&self, id: &UploadId) -> Result<UploadStatus, StoreError> {
        match self.local.upload(id).await {
            Err(StoreError::UploadUnknown) => Ok(self.find(id).await?.status),
            result => result,
        }
    }

    async fn uploads(&self) -> Result<Vec<UploadStatus>, StoreError> {
        self.local.uploads().await
    }

    async fn append(&self, id: &UploadId, at: Option<u64>) -> Result<Box<dyn UploadWriter>, StoreError> {
        match self.local.append(id, at).await {
            Err(StoreError::UploadUnknown) => self.find(id).await?.write(at).await,
            result => result,
        }
    }

    async fn open_upload(&self, id: &UploadId) -> Result<Option<Arc<dyn BlobRead>>, StoreError> {
        self.local.open_upload(id).await
    }

    async fn read_upload(&self, id: &UploadId, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        self.local.read_upload(id, offset, max).await
    }

    async fn upload_digest(&self, id: &UploadId, algorithm: Algorithm) -> Result<Option<Digest>, StoreError> {
        self.local.upload_digest(id, algorithm).await
    }

    async fn partial_chain_list(&self, id: &UploadId, size: u64) -> Result<Option<ChainList>, StoreError> {
        self.local.partial_chain_list(id, size).await
    }

    async fn seal(&self, id: &UploadId, digest: &Digest) -> Result<u64, StoreError> {
        match self.local.seal(id, digest).await {
            Err(StoreError::UploadUnknown) => {}
            result => return result,
        }
        let copy = self.copy(&self.find(id).await?).await?;
        let sealed = self.local.seal(&copy, digest).await;
        if sealed.is_ok() {
            self.copies.lock().insert(id.clone(), copy);
        } else {
            // If cancelling fails, the copy expires later.
            let _ = self.local.cancel(&copy).await;
        }
        sealed
    }

    async fn publish(&self, id: &UploadId, digest: &Digest) -> Result<(), StoreError> {
        let Some(copy) = self.copies.lock().remove(id) else { return self.local.publish(id, digest).await };
        self.local.publish(&copy, digest).await?;
        if let Ok(remote) = self.find(id).await
            && let Err(error) = remote.cancel().await
        {
            tracing::debug!(%id, %error, "cannot delete an upload that moved to this node from the other member; it will expire");
        }
        Ok(())
    }

    async fn store(&self, digest: &Digest, bytes: Bytes) -> Result<(), StoreError> {
        self.local.store(digest, bytes).await
    }

    async fn take_over(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        self.local.take_over(digest).await
    }

    fn takes_verified(&self, size: u64) -> bool {
        self.local.takes_verified(size)
    }

    async fn take_verified(&self, digest: &Digest, file: VerifiedFile) -> Result<bool, StoreError> {
        self.local.take_verified(digest, file).await
    }

    async fn settle(&self, digest: &Digest) -> Result<Option<u64>, StoreError> {
        self.local.settle(digest).await
    }

    async fn scrub(&self, digest: &Digest, rate: u64) -> Result<Option<u64>, StoreError> {
        self.local.scrub(digest, rate).await
    }

    async fn delete(&self, digests: &[Digest]) -> Result<u64, StoreError> {
        self.local.delete(digests).await
    }

    async fn cancel(&self, id: &UploadId) -> Result<(), StoreError> {
        self.copies.lock().retain(|_, copy| copy != id);
        match self.local.cancel(id).await {
            Err(StoreError::UploadUnknown) => self.find(id).await?.cancel().await,
            result => result,
        }
    }
}
