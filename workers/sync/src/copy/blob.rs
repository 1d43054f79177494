//! Brings a blob into a repository of the target: it is skipped, mounted or transferred.

use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::manifest::ReferenceFact;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{BlobStream, BlobUpload, SourceError};
use dockless_runtime::{Clock, Lru, Runtime};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::sync::Semaphore;

use super::side::{ATTEMPTS_MAX, RETRY};
use super::{Copier, Options, Route};

/// The blobs that are handled at once.
const AT_ONCE: usize = 16;

/// The same under a bandwidth limit, so that images are finished one after another and no connection idles.
const LIMITED_AT_ONCE: usize = 4;

/// The blobs that are remembered, about 300 bytes each. A forgotten one costs a request.
const REMEMBERED_MAX: usize = 50_000;

/// Under a bandwidth limit, bytes are sent in pieces of at most this size.
const PIECE_BYTES: usize = 16 << 10;

/// Time in which nothing was sent counts for this long. It makes up for timers that fire late.
const BURST: Duration = Duration::from_millis(50);

/// For blobs of the target, a repository that had each. They are mounted from there.
#[derive(Clone)]
pub struct Holders(Arc<Lru<Digest, RepositoryName>>);

impl Default for Holders {
    fn default() -> Self {
        Self(Arc::new(Lru::new(REMEMBERED_MAX)))
    }
}

/// What the concurrent copies of one run share.
pub(super) struct Blobs {
    permits: Semaphore,
    /// Whether a repository of the target has a blob. Locked while that is found out or changed.
    present: Lru<(RepositoryName, Digest), Arc<tokio::sync::Mutex<bool>>>,
    /// Locked until the first repository has the blob, so that the others can mount it.
    first: Lru<Digest, Arc<tokio::sync::Mutex<()>>>,
    limit: Option<Arc<Bandwidth>>,
}

impl Blobs {
    pub(super) fn new(runtime: &Runtime, options: &Options) -> Self {
        let limit = options.bandwidth.map(|bytes_per_second| {
            Arc::new(Bandwidth {
                clock: runtime.clock.clone(),
                bytes_per_second,
                used_until: Mutex::default(),
            })
        });
        Self {
            permits: Semaphore::new(if limit.is_some() { LIMITED_AT_ONCE } else { AT_ONCE }),
            present: Lru::new(REMEMBERED_MAX),
            first: Lru::new(REMEMBERED_MAX),
            limit,
        }
    }

    /// Bytes under the bandwidth limit, if there is one.
    pub(super) fn limited(&self, bytes: BlobStream) -> BlobStream {
        match self.limit.clone() {
            Some(limit) => limit.apply(bytes),
            None => bytes,
        }
    }
}

struct Bandwidth {
    clock: Arc<dyn Clock>,
    bytes_per_second: u64,
    /// The monotonic time at which all bytes so far are paid for.
    used_until: Mutex<Duration>,
}

impl Bandwidth {
    /// How long to wait before sending this many bytes.
    fn reserve(&self, bytes: usize) -> Duration {
        let (now, mut until) =
            (self.clock.monotonic(), self.used_until.lock().unwrap_or_else(PoisonError::into_inner));
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.max(1) as f64);
        *until = (*until).max(now.saturating_sub(BURST)) + takes;
        until.saturating_sub(now)
    }

    fn apply(self: Arc<Self>, bytes: BlobStream) -> BlobStream {
        let split = |bytes: Bytes| {
            let starts = (0..bytes.len()).step_by(PIECE_BYTES);
            stream::iter(
                starts
                    .map(move |at| Ok::<_, SourceError>(bytes.slice(at..bytes.len().min(at + PIECE_BYTES)))),
            )
        };
        let wait = move |piece: Bytes| {
            let pause = Some(self.reserve(piece.len())).filter(|pause| !pause.is_zero());
            let pause = pause.map(|pause| self.clock.sleep(pause));
            async move {
                if let Some(pause) = pause {
                    pause.await;
                }
                Ok::<_, SourceError>(piece)
            }
        };
        bytes.map_ok(split).try_flatten().and_then(wait).boxed()
    }
}

impl Copier {
    /// Returns the bytes that were transferred; `None` if the repository had the blob.
    pub(super) async fn copy_blob(
        &self,
        route: &Route,
        blob: &ReferenceFact,
    ) -> Result<Option<u64>, SourceError> {
        let (digest, holders) = (&blob.digest, &self.options.holders.0);
        let present =
            self.blobs.present.get_or_insert_with(&(route.to.clone(), digest.clone()), 0, Arc::default);
        let mut is_present = present.lock().await;
        if *is_present {
            return Ok(None);
        }
        let first = self.blobs.first.get_or_insert_with(digest, 0, Arc::default).lock_owned().await;
        let is_one_registry = self.source.endpoint.name() == self.target.endpoint.name();
        let holder = if is_one_registry { Some(route.from.clone()) } else { holders.get(digest) };
        let holder = holder.filter(|holder| *holder != route.to);
        let _first = holder.is_none().then_some(first);
        let _permit = self.blobs.permits.acquire().await;
        let held = match self.target.ask(|target| target.blob_size(&route.to, digest)).await {
            // Some registries deny a repository until it exists. The answer to the push tells.
            Err(SourceError::Denied(_)) => None,
            held => held?,
        };
        let added = if held.is_some() {
            None
        } else if self.source.ask(|source| source.blob_size(&route.from, digest)).await?.is_none() {
            // Clients get a foreign layer from the address in its descriptor. Any other must not be mounted, or naming a
            // blob in a manifest would be enough to get it.
            let lacks = format!("{} lacks the blob {digest}", self.source.endpoint.name());
            return if blob.foreign { Ok(None) } else { Err(SourceError::Damaged(lacks)) };
        } else if self.options.is_dry_run {
            Some(if holder.is_some() { 0 } else { blob.size })
        } else {
            Some(self.move_blob(route, blob, holder.as_ref()).await?)
        };
        *is_present = true;
        if holder.is_none() || added.is_some_and(|bytes| bytes > 0) {
            holders.insert(digest.clone(), route.to.clone());
        }
        Ok(added)
    }

    /// Mounts or transfers a blob that the target's repository lacks; returns the bytes that were transferred. Every
    /// blob of every copy goes through here.
    async fn move_blob(
        &self,
        route: &Route,
        blob: &ReferenceFact,
        holder: Option<&RepositoryName>,
    ) -> Result<u64, SourceError> {
        let begin = || self.target.ask(|target| target.mount_or_begin(&route.to, &blob.digest, holder));
        let Some(mut upload) = begin().await? else { return Ok(0) };
        let (target, mut backoff) = (&self.target.endpoint, RETRY);
        let (mut furthest, mut attempts) = (0, 0);
        let mut sent = self.send_or_patch(route, &mut upload, blob).await;
        loop {
            let Err(error) = sent else { return sent };
            attempts += 1;
            if !matches!(error, SourceError::Unavailable(_)) || attempts == ATTEMPTS_MAX {
                target.cancel(&upload).await;
                return Err(error);
            }
            self.runtime.clock.sleep(backoff.next_delay(&*self.runtime.entropy)).await;
            let offset =
                target.upload_offset(&mut upload).await.filter(|held| *held <= blob.size).unwrap_or(0);
            if offset > furthest {
                (furthest, attempts, backoff) = (offset, 0, RETRY);
            } else if offset == 0 {
                target.cancel(&upload).await;
                let Some(next) = begin().await? else { return Ok(blob.size) };
                upload = next;
            }
            sent = self.send(route, &mut upload, offset..blob.size).await.map(|()| blob.size);
        }
    }

    /// Streams the `rest` of a blob from the source into an upload.
    pub(super) async fn send(
        &self,
        route: &Route,
        upload: &mut BlobUpload,
        rest: Range<u64>,
    ) -> Result<(), SourceError> {
        let digest = upload.digest.clone();
        let bytes = match rest.is_empty() {
            true => Some(stream::empty().boxed()),
            false => self.source.ask(|source| source.read_blob(&route.from, &digest, rest.clone())).await?,
        };
        let bytes = bytes.ok_or_else(|| {
            SourceError::Damaged(format!("{} lacks the blob {digest}", self.source.endpoint.name()))
        })?;
        let bytes = self.blobs.limited(bytes);
        self.progress.total.fetch_add(rest.end - rest.start, Ordering::Relaxed);
        // The target only sees that the request broke off.
        let (progress, cause) = (self.progress.clone(), Arc::new(OnceLock::new()));
        let noted = cause.clone();
        let bytes = bytes.inspect(move |next| match next {
            Ok(bytes) => drop(progress.sent.fetch_add(bytes.len() as u64, Ordering::Relaxed)),
            Err(error) => drop(noted.set(error.clone())),
        });
        let sent = self.target.endpoint.upload(upload, rest, bytes.boxed()).await;
        sent.map_err(|error| cause.get().cloned().unwrap_or(error))
    }
}
