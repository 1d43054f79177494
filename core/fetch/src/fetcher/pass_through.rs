//! Blobs for which the disk has no room: each client gets them straight from a source (such as another node or an
//! upstream registry), and nothing is stored.
//!
//! The end of the blob is held back until the digest is verified, so that no client completes a pull of wrong bytes.
//!
//! A client may begin by reading a *download*, which stores the blob while it arrives. If the disk fills up, the client
//! continues with a stream of its own.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dockless_local::{BlobBody, BlobContent, Error};
use dockless_oci::Digest;
use dockless_oci::digest::Hasher;
use dockless_runtime::{BoxFuture, async_trait};
use dockless_store::{Blob, BlobRead, Sent, StoreError};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;

use super::Fetcher;
use super::request::SourceRequest;
use super::running_lookup::{Ask, RunningLookup};
use crate::download::{Download, HELD_BACK_BYTES, Served};
use crate::lookup::{LookupKey, Won};
use crate::source::{BlobStream, RequestContext, SourceError};

/// The unverified bytes of a blob, from `offset` to its end.
pub(super) struct SourceStream {
    pub(super) size: u64,
    pub(super) offset: u64,
    pub(super) bytes: BlobStream,
    /// Tells the source whether the bytes had the right digest. See
    /// [`StreamedBlob::verdict`](crate::source::StreamedBlob::verdict).
    pub(super) verdict: Option<Box<dyn FnOnce(bool) + Send>>,
}

/// Asks the sources for a blob from an offset on. The stream may begin before that offset.
type Open = Box<dyn Fn(u64) -> BoxFuture<'static, Result<Won<SourceStream>, Error>> + Send + Sync>;

/// Reads a blob for one client.
struct PassThrough {
    open: Open,
    digest: Digest,
    size: u64,
    /// The download and a reader of it, until the download fails for lack of disk space.
    download: Mutex<Option<(Arc<Download>, Blob)>>,
    /// The length and digest of the bytes that the client may have received from that download.
    served: Mutex<Option<Served>>,
    /// The offset at which the client will stop reading.
    end: AtomicU64,
    cursor: tokio::sync::Mutex<Option<Cursor>>,
}

/// A stream and its most recent bytes.
struct Cursor {
    /// The stream, whose offset is the end of all bytes received so far.
    stream: SourceStream,
    latest: Bytes,
    /// The last bytes of the blob, until they are verified.
    held_back: Vec<u8>,
    /// `None` if the stream does not begin at offset 0, so that the digest cannot be verified.
    hasher: Option<Hasher>,
}

impl Fetcher {
    /// Returns a reader of a running download. If the blob does not fit on the disk, the reader continues straight from
    /// a source.
    pub(super) fn follow(
        &self,
        context: &RequestContext,
        digest: &Digest,
        download: &Arc<Download>,
    ) -> Won<BlobContent> {
        let blob = download.read();
        let mut reader = PassThrough::new(self.opener(context, digest), digest, blob.size);
        reader.download = Mutex::new(Some((download.clone(), blob)));
        Won { content: reader.into_content(), source: download.source, from: Some(download.from.clone()) }
    }

    /// Gets a blob from a source without storing it.
    pub(super) async fn pass_through(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Won<BlobContent>, Error> {
        let open = self.opener(context, digest);
        let Won { content: stream, source, from } = open(0).await?;
        let mut reader = PassThrough::new(open, digest, stream.size);
        if stream.size == 0 && *digest != Digest::of(digest.algorithm(), b"") {
            return Err(Error::Unavailable(format!("a source sent no bytes for the blob {digest}")));
        }
        reader.cursor = tokio::sync::Mutex::new(Some(Cursor::new(stream, digest)));
        Ok(Won { content: reader.into_content(), source, from })
    }

    fn opener(&self, context: &RequestContext, digest: &Digest) -> Open {
        let local = self.local.clone();
        let downloads = self.downloads.clone();
        let sources = self.sources.all();
        let context = context.clone();
        let digest = digest.clone();
        Box::new(move |offset| {
            tracing::info!(repository = %context.repository, %digest, "the disk has no room for a blob; passing it through to the client");
            let key = LookupKey::blob(&context, &digest);
            let digest = digest.clone();
            let ask: Ask<SourceStream> =
                Arc::new(move |request: SourceRequest| request.stream(digest.clone(), offset).boxed());
            let lookup = RunningLookup::run(local.clone(), downloads.clone(), sources.clone(), key, ask);
            Box::pin(async move { lookup.await.map_err(|failure| failure.error) })
        })
    }
}

impl PassThrough {
    fn new(open: Open, digest: &Digest, size: u64) -> Self {
        let (download, served, cursor) = Default::default();
        Self { open, digest: digest.clone(), size, download, served, end: size.into(), cursor }
    }

    fn into_content(self) -> BlobContent {
        BlobContent { size: self.size, body: BlobBody::File(Blob::new(self.size, Arc::new(self))) }
    }

    fn downloaded(&self) -> Option<Blob> {
        self.download.lock().as_ref().map(|(_, blob)| blob.clone())
    }

    /// Releases the download and its file if the download ran out of disk space. Returns `false` if it failed for
    /// another reason.
    fn leave_download(&self) -> bool {
        let mut download = self.download.lock();
        if let Some((ended, _)) = &*download {
            // `served` is set only when a download runs out of space.
            let Some(served) = ended.served.get() else { return false };
            *self.served.lock() = Some(served.clone());
        }
        *download = None;
        true
    }

    async fn read_source(&self, offset: u64, max: usize) -> Result<Bytes, SourceError> {
        let mut slot = self.cursor.lock().await;
        let end = self.end.load(Ordering::Relaxed).max(offset + 1);
        // Only the whole blob can be verified, so a range that reaches the held-back end is read from offset 0.
        let start = if end <= self.size.saturating_sub(HELD_BACK_BYTES) { offset } else { 0 };
        let is_reusable = |cursor: &Cursor| {
            if cursor.start() > offset {
                return false;
            }
            // Only a stream that began at offset 0 has a hasher.
            if start == 0 { cursor.hasher.is_some() } else { start <= cursor.stream.offset }
        };
        let cursor = match slot.take().filter(is_reusable) {
            Some(cursor) => slot.insert(cursor),
            None => {
                let opened =
                    (self.open)(start).await.map_err(|error| SourceError::Unavailable(error.to_string()))?;
                if opened.content.size != self.size {
                    return Err(damaged(&self.digest));
                }
                slot.insert(Cursor::new(opened.content, &self.digest))
            }
        };
        let served = self.served.lock().clone();
        while cursor.start() + cursor.latest.len() as u64 <= offset {
            if let Err(error) = cursor.advance(&self.digest, served.as_ref()).await {
                *slot = None;
                return Err(error);
            }
        }
        let from = usize::try_from(offset - cursor.start()).unwrap_or(usize::MAX);
        Ok(cursor.latest.slice(from..cursor.latest.len().min(from + max)))
    }
}

impl Cursor {
    fn new(stream: SourceStream, digest: &Digest) -> Self {
        let hasher = (stream.offset == 0).then(|| Hasher::new(digest.algorithm()));
        Self { stream, latest: Bytes::new(), held_back: Vec::new(), hasher }
    }

    /// The offset of `latest`.
    fn start(&self) -> u64 {
        self.stream.offset - (self.latest.len() + self.held_back.len()) as u64
    }

    /// Replaces `latest` with the next bytes that may be served. `latest` is empty if all new bytes are held back.
    async fn advance(&mut self, digest: &Digest, served: Option<&Served>) -> Result<(), SourceError> {
        let part = self.stream.bytes.next().await.ok_or_else(|| damaged(digest))??;
        let part_start = self.stream.offset;
        let size = self.stream.size;
        let position_in_part = |offset: u64| {
            usize::try_from(offset.saturating_sub(part_start)).unwrap_or(usize::MAX).min(part.len())
        };
        self.stream.offset += part.len() as u64;
        let mut is_right = self.stream.offset <= size;
        if let Some(hasher) = &mut self.hasher {
            // What the client got from the abandoned download must equal the same bytes of this stream.
            let served_end = position_in_part(served.map_or(0, |served| served.bytes));
            let (served_part, rest) = part.split_at(served_end);
            hasher.update(served_part);
            if let Some(served) = served
                && !served_part.is_empty()
                && served.bytes <= self.stream.offset
            {
                is_right &= hasher.clone().finish() == served.digest;
            }
            hasher.update(rest);
            if self.stream.offset == size {
                let is_intact = hasher.clone().finish() == *digest;
                if let Some(verdict) = self.stream.verdict.take() {
                    verdict(is_intact);
                }
                is_right &= is_intact;
            }
        }
        if !is_right {
            return Err(damaged(digest));
        }
        if self.stream.offset == size {
            self.held_back.extend_from_slice(&part);
            self.latest = std::mem::take(&mut self.held_back).into();
        } else {
            let held_back_start = position_in_part(size.saturating_sub(HELD_BACK_BYTES));
            self.held_back.extend_from_slice(&part[held_back_start..]);
            self.latest = part.slice(..held_back_start);
        }
        Ok(())
    }
}

fn damaged(digest: &Digest) -> SourceError {
    SourceError::Damaged(format!("the blob {digest} does not match its digest or its size"))
}

#[async_trait]
impl BlobRead for PassThrough {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        self.downloaded()?.try_read(offset, max)
    }

    fn will_read(&self, range: Range<u64>) {
        self.end.store(range.end, Ordering::Relaxed);
    }

    fn sendable(&self, offset: u64, max: usize) -> usize {
        self.downloaded().map_or(0, |blob| blob.sendable(offset, max))
    }

    fn try_send(&self, socket: BorrowedFd<'_>, offset: u64, max: usize) -> io::Result<Option<Sent>> {
        self.downloaded().map_or(Ok(None), |blob| blob.try_send(socket, offset, max))
    }

    fn verifies_ranges(&self) -> bool {
        self.downloaded().is_some_and(|blob| blob.verifies_ranges())
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        if let Some(blob) = self.downloaded() {
            let read = blob.read(offset, max).await;
            if read.is_ok() || !self.leave_download() {
                return read;
            }
        }
        self.read_source(offset, max).await.map_err(|error| {
            tracing::warn!(digest = %self.digest, %error, "passing a blob through failed; the pull is aborted");
            StoreError::Io(error.to_string())
        })
    }
}
