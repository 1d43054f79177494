//! The unfinished uploads of clients: whose they are, and which ones are abandoned.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use dockless_access::Caller;
use dockless_runtime::pool::{Consumer, InUse, Pool, Resource};
use dockless_runtime::{Clock, Runtime, async_trait};
use dockless_store::{StoreError, UploadId, UploadStatus, UploadWriter};
use parking_lot::Mutex;

use crate::storage::interrupted;

const UPLOADS: Resource = Resource::new(
    "open uploads (`uploads.open_max`)",
    "finish some, or try again later; `dockless uploads` lists and cancels them",
);

/// An upload without a request for this long is cancelled if its slot, quota or disk space is needed. Clients retry
/// sooner.
const ABANDONED_AFTER_MS: u64 = 15_000;

/// The state of uploads that the blob store does not track: their clients and their running requests.
pub(crate) struct OpenUploads {
    /// The slots for open uploads, which are shared among the clients.
    pub(crate) pool: Arc<Pool>,
    /// The number of running requests for each upload.
    requests: Arc<Mutex<HashMap<UploadId, usize>>>,
    /// The client that began each upload since the node started. The store has only the names of users.
    consumers: Mutex<HashMap<UploadId, Consumer>>,
    clock: Arc<dyn Clock>,
    /// When the node started, in milliseconds since 1970.
    started_ms: u64,
}

/// Counts as a running request for an upload until it is dropped.
pub(crate) struct RunningRequest {
    requests: Arc<Mutex<HashMap<UploadId, usize>>>,
    id: UploadId,
}

/// A writer that keeps its upload from counting as abandoned.
pub(crate) struct TrackedWriter {
    pub(crate) writer: Box<dyn UploadWriter>,
    pub(crate) _request: RunningRequest,
}

impl OpenUploads {
    pub(crate) fn new(runtime: &Runtime, uploads_max: usize) -> Self {
        let pool = Pool::new(runtime, &UPLOADS, uploads_max as u64);
        Self {
            pool,
            requests: Arc::default(),
            consumers: Mutex::default(),
            clock: runtime.clock.clone(),
            started_ms: runtime.clock.unix_ms(),
        }
    }

    /// Whether an upload belongs to a client, and not to one of the node's own downloads, which are stored as uploads
    /// too.
    pub(crate) fn is_of_client(&self, upload: &UploadStatus) -> bool {
        self.consumers.lock().contains_key(&upload.id)
            || (upload.begun_ms < self.started_ms && interrupted::digest_of(upload).is_none())
    }

    pub(crate) fn note_begun(&self, id: &UploadId, consumer: Consumer) {
        self.consumers.lock().insert(id.clone(), consumer);
    }

    pub(crate) fn begin_request(&self, id: &UploadId) -> RunningRequest {
        *self.requests.lock().entry(id.clone()).or_default() += 1;
        RunningRequest { requests: self.requests.clone(), id: id.clone() }
    }

    /// Reduces `uploads`, the store's sorted list of all uploads, to those of the caller. Returns the number of the
    /// caller's uploads and the number of all uploads.
    pub(crate) fn keep_own(&self, uploads: &mut Vec<UploadStatus>, caller: &Caller) -> InUse {
        let mut consumers = self.consumers.lock();
        let all = uploads.len();
        let consumer = caller.consumer();
        // Forget the clients of uploads that have ended, once those uploads clearly outnumber the open ones.
        if consumers.len() > 2 * all + 64 {
            consumers.retain(|id, _| uploads.binary_search_by(|upload| upload.id.cmp(id)).is_ok());
        }
        uploads.retain(|upload| {
            upload.subject == caller.subject()
                && consumers.get(&upload.id).is_none_or(|owner| *owner == consumer)
        });
        InUse { own: uploads.len() as u64, all: all as u64 }
    }

    /// The uploads among `uploads` that clients have abandoned, the longest idle first.
    pub(crate) fn abandoned(&self, mut uploads: Vec<UploadStatus>) -> Vec<UploadStatus> {
        let requests = self.requests.lock();
        let now_ms = self.clock.unix_ms();
        uploads.retain(|upload| {
            upload.touched_ms + ABANDONED_AFTER_MS <= now_ms
                && !requests.contains_key(&upload.id)
                && self.is_of_client(upload)
        });
        uploads.sort_by_key(|upload| upload.touched_ms);
        uploads
    }
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        let mut requests = self.requests.lock();
        match requests.get_mut(&self.id) {
            Some(count @ 2..) => *count -= 1,
            _ => {
                requests.remove(&self.id);
            }
        }
    }
}

#[async_trait]
impl UploadWriter for TrackedWriter {
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        self.writer.write(bytes).await
    }

    async fn close(self: Box<Self>) -> Result<u64, StoreError> {
        self.writer.close().await
    }
}
