//! Blobs that are served while they are received from a source, such as another node or an upstream registry.
//!
//! Clients get bytes before the digest of the whole blob is verified. The end of the blob is held back until then, so
//! that no download of wrong bytes completes. The end is served as soon as the digest is verified, even if the blob is
//! not durable yet.
//!
//! The received bytes are written to an *upload* in the blob store. Some sources instead collect pieces in an *arriving
//! file*, which the store can take over when it is complete.

pub(crate) mod delta;
pub(crate) mod failover;
pub(crate) mod kept;
pub(crate) mod pace;
pub(crate) mod race;
pub(crate) mod transfer;
pub(crate) mod verify;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::digest::Hasher;
use dockless_oci::{Algorithm, Digest, RepositoryName};
use dockless_runtime::{Clock, async_trait, timeout};
use dockless_store::{Blob, BlobRead, BlobStore, ChainList, Sent, StoreError, UploadId};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::kept::KeptLayers;
use self::pace::Pace;
use crate::deltas::Deltas;
use crate::lookup::TransferError;
use crate::source::ArrivingFile;

/// The number of bytes at the end of a blob that are held back until its digest is verified.
pub(crate) const HELD_BACK_BYTES: u64 = 64 << 10;

/// How long a transfer continues without readers, since clients that lost their connection often try again.
const UNREAD_MAX: Duration = Duration::from_secs(30);

/// A reader whose offset is at least this far beyond the received bytes asks the source for that part directly.
const AHEAD_BYTES_MIN: u64 = 1 << 20;

/// How long a read of bytes that have arrived may take.
const READ_WITHIN: Duration = Duration::from_secs(10);

/// How long a digest stays suspect after wrong bytes were received for it. A suspect blob is verified completely before
/// it is served.
const SUSPECTED_FOR: Duration = Duration::from_secs(600);

/// The maximum number of suspect digests that are remembered.
const SUSPECTS_MAX: usize = 10_000;

/// The length and digest of the first part of a blob, which clients may have read unverified.
#[derive(Clone)]
pub(crate) struct Served {
    pub(crate) bytes: u64,
    pub(crate) digest: Digest,
}

type Key = (RepositoryName, Digest);

/// The running transfers that can be read, and the digests for which wrong bytes were received.
pub struct Downloads {
    /// The deltas that may replace a transfer.
    pub deltas: Arc<Deltas>,
    pub kept: Arc<KeptLayers>,
    under_way: Mutex<HashMap<Key, Weak<Download>>>,
    /// The suspect digests, each with the time at which the suspicion ends.
    suspects: Mutex<HashMap<Digest, Duration>>,
    pub(crate) pace: Mutex<Pace>,
}

/// An in-flight download.
pub struct Download {
    size: u64,
    /// The position of the source in the list of sources.
    pub(crate) source: usize,
    /// The name of the source's node that sends the blob.
    pub(crate) from: Arc<str>,
    /// Reads parts of the blob before they arrive in order. See
    /// [`StreamedBlob::ahead`](crate::source::StreamedBlob::ahead).
    ahead: Option<Arc<dyn BlobRead>>,
    /// The arriving file, if there is one. See [`StreamedBlob::file`](crate::source::StreamedBlob::file).
    arriving: Option<Weak<dyn ArrivingFile>>,
    /// Reads the `arriving` file. It is used until there is an upload.
    arriving_file: Option<Arc<dyn BlobRead>>,
    /// The file of the upload, if the store has one. Readers that are slower than the source are served from it.
    pub(crate) upload_file: OnceLock<Option<Arc<dyn BlobRead>>>,
    /// Set just before the transfer fails for lack of disk space, so that readers can continue from another stream and
    /// check that it begins with the same bytes.
    pub(crate) served: OnceLock<Served>,
    blobs: Arc<dyn BlobStore>,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    changed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    upload: Option<UploadId>,
    /// The latest bytes, which may not be in the store yet.
    recent: VecDeque<Bytes>,
    /// The offset of `recent`. The bytes before it are in the upload, or in the file that `ahead` reads if there is no
    /// upload.
    recent_from: u64,
    /// The greatest length that the arriving file has had. Clients may have read these bytes, even if an upload began
    /// again at 0.
    file_bytes: u64,
    /// Whether all bytes are in the store and have the right digest.
    is_verified: bool,
    end: Option<Result<Blob, TransferError>>,
    /// Further repositories that get the blob; `None` once it is too late to join.
    joined: Option<BTreeSet<RepositoryName>>,
    readers: usize,
    unread_since: Duration,
    /// When a reader last asked for bytes after the blob was verified.
    read_at: Duration,
}

impl State {
    /// The number of bytes that were received in order, without a gap.
    fn received(&self) -> u64 {
        self.recent_from + self.recent.iter().map(|part| part.len() as u64).sum::<u64>()
    }
}

impl Downloads {
    pub(crate) fn new(deltas: Arc<Deltas>) -> Self {
        let kept = Arc::new(KeptLayers::new(deltas.local.clone()));
        Self { deltas, kept, under_way: Mutex::default(), suspects: Mutex::default(), pace: Mutex::default() }
    }

    /// The running transfer of a blob into a repository.
    pub fn find(&self, repository: &RepositoryName, digest: &Digest) -> Option<Arc<Download>> {
        self.under_way.lock().get(&(repository.clone(), digest.clone()))?.upgrade()
    }

    /// A running transfer of a blob into any repository for which `is_accepted` holds.
    pub(crate) fn find_among(
        &self,
        digest: &Digest,
        is_accepted: impl Fn(&RepositoryName) -> bool,
    ) -> Option<Arc<Download>> {
        let under_way = self.under_way.lock();
        let mut same =
            under_way.iter().filter(|((repository, other), _)| other == digest && is_accepted(repository));
        same.find_map(|(_, download)| download.upgrade())
    }

    /// The blobs that are being received.
    pub(crate) fn running(&self) -> Vec<Key> {
        self.under_way.lock().keys().cloned().collect()
    }

    /// How many bytes of a blob have been received for a repository.
    pub fn received(&self, repository: &RepositoryName, digest: &Digest) -> u64 {
        self.find(repository, digest).map_or(0, |download| download.state.lock().received())
    }

    /// Makes a running transfer available to other requests.
    pub(crate) fn add(&self, repository: &RepositoryName, digest: &Digest, download: &Arc<Download>) {
        let mut under_way = self.under_way.lock();
        under_way.retain(|_, download| download.strong_count() > 0);
        under_way.insert((repository.clone(), digest.clone()), Arc::downgrade(download));
    }

    /// Removes a transfer that has ended.
    pub(crate) fn remove(&self, repository: &RepositoryName, digest: &Digest) {
        self.under_way.lock().remove(&(repository.clone(), digest.clone()));
    }

    /// Records that wrong bytes were received for a digest.
    pub(crate) fn suspect(&self, digest: &Digest, now: Duration) {
        let mut suspects = self.suspects.lock();
        suspects.retain(|_, until| *until > now);
        if suspects.len() < SUSPECTS_MAX {
            suspects.insert(digest.clone(), now + SUSPECTED_FOR);
        }
    }

    /// Whether a blob must be verified completely before it is served.
    pub(crate) fn is_suspect(&self, digest: &Digest, now: Duration) -> bool {
        self.suspects.lock().get(digest).is_some_and(|until| *until > now)
    }
}

impl Download {
    pub(crate) fn new(
        size: u64,
        source: usize,
        from: Arc<str>,
        ahead: Option<Arc<dyn BlobRead>>,
        file: Option<&Arc<dyn ArrivingFile>>,
        blobs: Arc<dyn BlobStore>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        let state =
            State { unread_since: clock.monotonic(), joined: Some(BTreeSet::new()), ..State::default() };
        let changed = watch::Sender::new(());
        Arc::new(Self {
            size,
            source,
            from,
            ahead,
            arriving: file.map(Arc::downgrade),
            arriving_file: file.and_then(|file| file.reader()),
            upload_file: OnceLock::new(),
            served: OnceLock::new(),
            blobs,
            clock,
            state: Mutex::new(state),
            changed,
        })
    }

    /// Opens the blob for one more reader.
    pub fn read(self: &Arc<Self>) -> Blob {
        self.state.lock().readers += 1;
        Blob::new(self.size, Arc::new(Reader(self.clone())))
    }

    /// Waits until the transfer has completed or failed.
    pub async fn wait_for_end(self: &Arc<Self>) {
        drop(self.whole().await);
    }

    /// Waits until the blob is complete; returns its size, or why the transfer failed.
    pub(crate) async fn whole(self: &Arc<Self>) -> Result<u64, TransferError> {
        // Counts as a reader, so that the transfer is not abandoned.
        let _wanted = self.read();
        let mut changed = self.changed.subscribe();
        loop {
            changed.mark_unchanged();
            if let Some(end) = &self.state.lock().end {
                return end.clone().map(|blob| blob.size);
            }
            // `changed` cannot fail: the download owns the sender of the channel.
            let _ = changed.changed().await;
        }
    }

    /// The chain list (the checksums that verify the pieces of a blob) for the bytes that the store has hashed so far.
    pub async fn chain_list(&self, digest: &Digest) -> Result<Option<ChainList>, StoreError> {
        let Some(upload) = self.state.lock().upload.clone() else { return Ok(None) };
        match self.blobs.partial_chain_list(&upload, self.size).await {
            // The upload has finished and is now the stored blob.
            Err(StoreError::UploadUnknown) => self.blobs.chain_list(digest).await,
            list => list,
        }
    }

    /// Asks for the blob to be added to another repository too; `false` if it is too late.
    pub(crate) fn join(&self, repository: &RepositoryName) -> bool {
        let mut state = self.state.lock();
        let Some(joined) = &mut state.joined else { return false };
        joined.insert(repository.clone());
        true
    }

    /// Returns the repositories that have joined, and lets no more join.
    pub(crate) fn close_joining(&self) -> BTreeSet<RepositoryName> {
        self.state.lock().joined.take().unwrap_or_default()
    }

    /// Lets no more repositories join, unless one besides `own` has. Returns whether it did.
    fn close_unless_joined(&self, own: &RepositoryName) -> bool {
        self.state.lock().joined.take_if(|joined| joined.iter().all(|repository| repository == own)).is_some()
    }

    /// When a reader last asked for bytes of the verified blob, on the monotonic clock.
    fn read_at(&self) -> Duration {
        self.state.lock().read_at
    }

    /// Records the upload that the bytes are written to. The upload already has the bytes before `offset`.
    pub(crate) fn began(&self, upload: &UploadId, offset: u64) {
        let mut state = self.state.lock();
        state.upload = Some(upload.clone());
        state.recent_from = offset;
        drop(state);
        self.changed.send_replace(());
    }

    /// Records that the first `held` bytes are in the file that `ahead` reads.
    pub(crate) fn file_grew(&self, held: u64) {
        let mut state = self.state.lock();
        state.recent_from = held;
        state.file_bytes = state.file_bytes.max(held);
        drop(state);
        self.changed.send_replace(());
    }

    /// Adds received bytes. `written` is the length of the upload in the store.
    pub(crate) fn received(&self, part: Bytes, written: u64) {
        let mut state = self.state.lock();
        state.recent.push_back(part);
        while let Some(first) = state.recent.front() {
            let end = state.recent_from + first.len() as u64;
            if end > written {
                break;
            }
            state.recent_from = end;
            state.recent.pop_front();
        }
        drop(state);
        self.changed.send_replace(());
    }

    /// Records that all bytes were written and have the right digest.
    pub(crate) fn verified(&self) {
        let mut state = self.state.lock();
        state.recent.clear();
        state.recent_from = self.size;
        state.is_verified = true;
        drop(state);
        self.changed.send_replace(());
    }

    /// Hashes the bytes that clients may have read, and sets [`Download::served`]. Does nothing if some of these bytes
    /// cannot be read again.
    pub(crate) async fn hash_served(self: &Arc<Self>, algorithm: Algorithm) {
        let blob = self.read();
        let mut hasher = Hasher::new(algorithm);
        let mut offset = 0;
        let bytes = {
            let state = self.state.lock();
            if state.received() < state.file_bytes {
                return;
            }
            state.received().min(self.servable_end(&state))
        };
        while offset < bytes {
            let read = blob.read(offset, usize::try_from(bytes - offset).unwrap_or(usize::MAX));
            match timeout(&*self.clock, READ_WITHIN, read).await {
                Ok(Ok(part)) if !part.is_empty() => {
                    hasher.update(&part);
                    offset += part.len() as u64;
                }
                _ => return,
            }
        }
        self.served.get_or_init(|| Served { bytes, digest: hasher.finish() });
    }

    /// Ends the transfer with the verified blob, or with the reason of its failure.
    pub(crate) fn ended(&self, end: Result<Blob, TransferError>) {
        let mut state = self.state.lock();
        state.recent.clear();
        state.end = Some(end);
        drop(state);
        self.changed.send_replace(());
    }

    /// Whether the download has had no reader for [`UNREAD_MAX`].
    pub(crate) fn is_abandoned(&self) -> bool {
        let state = self.state.lock();
        state.readers == 0 && self.clock.monotonic().saturating_sub(state.unread_since) > UNREAD_MAX
    }

    /// The offset up to which bytes may be served. The rest is held back until the digest is verified.
    fn servable_end(&self, state: &State) -> u64 {
        if state.is_verified { self.size } else { self.size.saturating_sub(HELD_BACK_BYTES) }
    }

    /// The beginning of the blob that may be served from a file now, if it includes `offset`.
    fn on_disk(&self, offset: u64) -> Option<Blob> {
        let mut state = self.state.lock();
        if state.is_verified {
            state.read_at = self.clock.monotonic();
        }
        let blob = match &state.end {
            Some(end) => end.as_ref().ok()?.clone(),
            None => {
                let file = match state.upload {
                    Some(_) => self.upload_file.get()?,
                    None => &self.arriving_file,
                };
                Blob::new(state.recent_from.min(self.servable_end(&state)), file.clone()?)
            }
        };
        (offset < blob.size).then_some(blob)
    }

    /// Bytes from memory that may be served now.
    fn recent(&self, state: &State, offset: u64, max: usize) -> Option<Bytes> {
        let servable_end = self.servable_end(state);
        let mut from = state.recent_from;
        for part in &state.recent {
            let end = from + part.len() as u64;
            if offset >= from && offset < end.min(servable_end) {
                let start = usize::try_from(offset - from).ok()?;
                let length = usize::try_from(end.min(servable_end) - offset).ok()?.min(max);
                return Some(part.slice(start..start + length));
            }
            from = end;
        }
        None
    }
}

/// A reader of a blob that is being received.
struct Reader(Arc<Download>);

impl Drop for Reader {
    fn drop(&mut self) {
        let now = self.0.clock.monotonic();
        let mut state = self.0.state.lock();
        state.readers -= 1;
        state.unread_since = now;
    }
}

#[async_trait]
impl BlobRead for Reader {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        match self.0.on_disk(offset) {
            Some(blob) => blob.try_read(offset, max),
            None => self.0.recent(&self.0.state.lock(), offset, max).map(Ok),
        }
    }

    fn sendable(&self, offset: u64, max: usize) -> usize {
        self.0.on_disk(offset).map_or(0, |blob| blob.sendable(offset, max))
    }

    fn try_send(&self, socket: BorrowedFd<'_>, offset: u64, max: usize) -> io::Result<Option<Sent>> {
        self.0.on_disk(offset).map_or(Ok(None), |blob| blob.try_send(socket, offset, max))
    }

    fn verifies_ranges(&self) -> bool {
        self.0.state.lock().is_verified
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let mut changed = self.0.changed.subscribe();
        let mut ahead = self.0.ahead.as_ref();
        if let Some(file) = self.0.arriving.as_ref().and_then(Weak::upgrade) {
            file.awaited();
        }
        loop {
            changed.mark_unchanged();
            if let Some(blob) = self.0.on_disk(offset) {
                return blob.read(offset, max).await;
            }
            let (end, upload, servable_end, is_on_disk, is_far_ahead) = {
                let state = self.0.state.lock();
                let servable_end = self.0.servable_end(&state);
                if state.end.is_none()
                    && let Some(bytes) = self.0.recent(&state, offset, max)
                {
                    return Ok(bytes);
                }
                let is_on_disk = offset < state.recent_from.min(servable_end);
                let is_far_ahead = offset >= state.received() + AHEAD_BYTES_MIN && offset < servable_end;
                (state.end.clone(), state.upload.clone(), servable_end, is_on_disk, is_far_ahead)
            };
            match end {
                Some(Ok(blob)) => return blob.read(offset, max).await,
                Some(Err(why)) => return Err(StoreError::Io(why.to_string())),
                None => {}
            }
            let length_max =
                usize::try_from(servable_end.saturating_sub(offset)).unwrap_or(usize::MAX).min(max);
            let source = match upload {
                Some(upload) if is_on_disk => {
                    match self.0.blobs.read_upload(&upload, offset, length_max).await {
                        // The upload has just become a blob, and `ended` follows in a moment.
                        Err(StoreError::UploadUnknown) => None,
                        read => return read,
                    }
                }
                // Without an upload, the bytes are in the arriving file, which `ahead` reads.
                None if is_on_disk => self.0.ahead.as_ref(),
                // Ask the source for this part, but only once. After a failure, wait for the bytes to arrive.
                _ if is_far_ahead => ahead.take(),
                _ => None,
            };
            if let Some(source) = source
                && let Ok(bytes) = source.read(offset, length_max).await
            {
                return Ok(bytes);
            }
            // `changed` cannot fail: the download owns the sender of the channel.
            let _ = changed.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;
    use dockless_store::{MemoryStore, NewUpload};

    use super::*;

    #[test]
    fn the_end_is_served_once_it_is_verified_and_before_it_is_durable() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        let clock = runtime.clock.clone();
        let bytes = Bytes::from(vec![7; 3 * usize::try_from(HELD_BACK_BYTES).unwrap()]);
        let size = bytes.len() as u64;
        simulation.block_on(async move {
            let blobs = MemoryStore::new(runtime, dockless_store::Settings::default());
            let new = NewUpload {
                repository: "app".parse().unwrap(),
                subject: String::new(),
                hint: None,
                resumable: false,
            };
            let upload = blobs.begin(new).await.unwrap();
            let download = Download::new(size, 0, "peer".into(), None, None, blobs.clone(), clock);
            download.began(&upload, 0);
            let mut writer = blobs.append(&upload, Some(0)).await.unwrap();
            writer.write(bytes.clone()).await.unwrap();
            writer.close().await.unwrap();
            download.received(bytes, size);
            let reader = download.read();
            let end = size - HELD_BACK_BYTES;
            assert!(reader.read(end - 1, 9).await.unwrap().len() == 1);
            assert!(reader.try_read(end, 9).is_none(), "the end is not verified yet");
            download.verified();
            assert_eq!(reader.read(size - 1, 9).await.unwrap(), &[7][..]);
        });
    }

    #[test]
    fn served_bytes_stay_unknown_until_a_restarted_download_has_caught_up() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        let clock = runtime.clock.clone();
        let part = Bytes::from(vec![7; 1_000]);
        simulation.block_on(async move {
            let blobs = MemoryStore::new(runtime, dockless_store::Settings::default());
            let new = NewUpload {
                repository: "app".parse().unwrap(),
                subject: String::new(),
                hint: None,
                resumable: false,
            };
            let upload = blobs.begin(new).await.unwrap();
            let download = Download::new(2 * HELD_BACK_BYTES, 0, "peer".into(), None, None, blobs, clock);
            download.file_grew(2_000);
            download.began(&upload, 0);
            for expected in [None, Some(2_000)] {
                download.received(part.clone(), 0);
                download.hash_served(Algorithm::Sha256).await;
                assert_eq!(download.served.get().map(|served| served.bytes), expected);
            }
        });
    }
}
