//! Reads a blob from a source, such as another registry, without storing the blob. The last bytes are returned only if
//! the digest is right.
//!
//! The blob is fetched in windows of a fixed size. When a client reads sequentially, each window is returned when it
//! arrives, except the last one, which must wait for the digest. When a client starts at another offset, the whole blob
//! is hashed first, and a checksum of each window is kept. A window that is fetched again must match its checksum.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_oci::Digest;
use dockless_oci::digest::Hasher;
use dockless_runtime::{BoxFuture, async_trait};
use dockless_store::{Blob, BlobRead, READ_BYTES_MAX, StoreError};
use futures_util::TryStreamExt as _;
use tokio::sync::Mutex;

use crate::source::{BlobStream, SourceError};

/// The number of bytes that are fetched and checked together: the maximum size of a read.
const WINDOW_BYTES: u64 = READ_BYTES_MAX as u64;

/// A future that opens a stream of a blob's bytes from some offset. It yields `None` if the blob no longer exists.
pub type OpenedStream = BoxFuture<'static, Result<Option<BlobStream>, SourceError>>;

struct Reader {
    open: Box<dyn Fn(u64) -> OpenedStream + Send + Sync>,
    digest: Digest,
    size: u64,
    state: Mutex<State>,
}

struct State {
    /// The hash of the blob from its start; `None` after it was finished.
    hasher: Option<Hasher>,
    /// The checksums of the windows that were added to `hasher`.
    checksums: Vec<Digest>,
    is_verified: bool,
    /// All bytes before this offset were returned in order.
    returned: u64,
    /// The window that was fetched last, and its offset in the blob.
    window: Bytes,
    window_start: u64,
    transfer: Option<Transfer>,
}

/// A response that is being read.
struct Transfer {
    body: BlobStream,
    /// The offset of the next byte.
    at: u64,
    /// Received bytes that were not used yet.
    unused: Bytes,
}

/// Creates a blob that is verified while one client reads it. `open` streams the unverified bytes from a given offset.
pub fn verified_blob(
    digest: Digest,
    size: u64,
    open: impl Fn(u64) -> OpenedStream + Send + Sync + 'static,
) -> Blob {
    let state = State {
        hasher: Some(Hasher::new(digest.algorithm())),
        checksums: Vec::new(),
        is_verified: false,
        returned: 0,
        window: Bytes::new(),
        window_start: 0,
        transfer: None,
    };
    Blob::new(size, Arc::new(Reader { open: Box::new(open), digest, size, state: Mutex::new(state) }))
}

#[async_trait]
impl BlobRead for Reader {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        self.state.try_lock().ok()?.take(offset, max).map(Ok)
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let mut state = self.state.lock().await;
        let start = offset - offset % WINDOW_BYTES;
        let is_in_order = offset <= state.returned;
        // For a sequential read, hash up to and including this window. For any other read, hash the whole blob first.
        self.hash_through(&mut state, if is_in_order { start + 1 } else { self.size }).await?;
        if state.window_start != start || state.window.is_empty() {
            let bytes = self.fetch(&mut state, start).await?;
            let number = usize::try_from(start / WINDOW_BYTES).unwrap_or(usize::MAX);
            if state.checksums.get(number) != Some(&Digest::sha256(&bytes)) {
                return Err(StoreError::Damaged(self.digest.clone()));
            }
            state.window = bytes;
            state.window_start = start;
        }
        state.take(offset, max).ok_or_else(|| StoreError::Io("a window of a blob was empty".into()))
    }
}

impl Reader {
    /// Hashes all windows that begin before `through`. If this includes the last one, also checks the digest.
    async fn hash_through(&self, state: &mut State, through: u64) -> Result<(), StoreError> {
        loop {
            let start = state.checksums.len() as u64 * WINDOW_BYTES;
            if start >= through.min(self.size) {
                return Ok(());
            }
            let damaged = || StoreError::Damaged(self.digest.clone());
            let bytes = self.fetch(state, start).await?;
            // There is no hasher if the digest was wrong.
            state.hasher.as_mut().ok_or_else(damaged)?.update(&bytes);
            if start + bytes.len() as u64 == self.size {
                state.is_verified = state.hasher.take().is_some_and(|hasher| hasher.finish() == self.digest);
                if !state.is_verified {
                    return Err(damaged());
                }
            }
            state.checksums.push(Digest::sha256(&bytes));
            state.window = bytes;
            state.window_start = start;
        }
    }

    /// Fetches the window that begins at `start`, without checking it.
    async fn fetch(&self, state: &mut State, start: u64) -> Result<Bytes, StoreError> {
        // Take the transfer out of the state, so that it is not used again if it fails.
        let mut transfer = match state.transfer.take().filter(|transfer| transfer.at == start) {
            Some(transfer) => transfer,
            None => self.begin(start).await.map_err(failed)?,
        };
        let end = self.size.min(start + WINDOW_BYTES);
        let mut window = BytesMut::new();
        while transfer.at < end {
            if transfer.unused.is_empty() {
                let next = transfer.body.try_next().await.map_err(failed)?;
                transfer.unused =
                    next.ok_or_else(|| StoreError::Io(format!("the blob {} ended early", self.digest)))?;
            }
            let taken = transfer.unused.len().min(usize::try_from(end - transfer.at).unwrap_or(usize::MAX));
            window.extend_from_slice(&transfer.unused.split_to(taken));
            transfer.at += taken as u64;
        }
        if transfer.at < self.size {
            state.transfer = Some(transfer);
        }
        Ok(window.freeze())
    }

    /// Requests the blob beginning at `start`.
    async fn begin(&self, start: u64) -> Result<Transfer, SourceError> {
        let deleted = || SourceError::Refused(format!("the blob {} was deleted there", self.digest));
        let body = (self.open)(start).await?.ok_or_else(deleted)?;
        Ok(Transfer { body, at: start, unused: Bytes::new() })
    }
}

impl State {
    /// Returns up to `max` bytes at `offset` from the last window, if they may be returned already.
    fn take(&mut self, offset: u64, max: usize) -> Option<Bytes> {
        if offset > self.returned && !self.is_verified {
            return None;
        }
        let from = usize::try_from(offset.checked_sub(self.window_start)?).ok()?;
        if from >= self.window.len() {
            return None;
        }
        let length = (self.window.len() - from).min(max);
        let returned = self.window.slice(from..from + length);
        if offset <= self.returned {
            self.returned = self.returned.max(offset + returned.len() as u64);
        }
        Some(returned)
    }
}

fn failed(error: SourceError) -> StoreError {
    StoreError::Io(error.to_string())
}
