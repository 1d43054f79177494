//! Answers requests for deltas, and makes each delta once.
//!
//! A delta rebuilds a target layer from a similar base layer; the two layers are a *pair*. The delta consists of
//! *windows*, each of which rebuilds one range of the target. Windows can be sent before the delta is complete.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_delta::{DeltaError, Encoder, Input, Wanted};
use dockless_local::Error;
use dockless_local::similar::have_similar_sizes;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Lru, TaskLost};
use dockless_store::StoreError;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::cache::{DeltaCache, Stage};
use super::{DeltaAnswer, DeltaEvent, DeltaRequest, Deltas, Pair, read_ranges};

/// The maximum number of deltas that are made at once. Each takes a processor and up to 90 MiB.
const RUNNING_MAX: usize = 2;

/// The maximum number of deltas that are being made or are queued. Further requests are declined.
const QUEUED_MAX: usize = 16;

/// How long a request waits for windows.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The polling interval of a waiting request.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// A delta is offered to receivers once it has saved this percentage of its layer's size.
const SAVED_PERCENT_MIN: u64 = 30;
/// A delta that has saved this many bytes is offered even if it is below `SAVED_PERCENT_MIN`.
const SAVED_BYTES_MIN: u64 = 32 << 20;

/// A delta is discarded if it has not saved enough within this many bytes of the layer.
const TRIED_BYTES_MAX: u64 = 512 << 20;

/// How long a pair is declined after its delta has saved too little.
const DISCARDED_FOR: Duration = Duration::from_secs(24 * 3_600);
/// How long a pair is declined after a failure such as a full disk.
const FAILED_FOR: Duration = Duration::from_secs(60);

/// Tracks the deltas that are being made, and the pairs of layers for which that failed or saved too little.
pub(super) struct Maker {
    /// The deltas in progress. The value is true once a delta has saved enough to be offered.
    making: Mutex<HashMap<Pair, bool>>,
    declined_until: Lru<Pair, Duration>,
    permits: Semaphore,
}

#[derive(Debug, thiserror::Error)]
enum MakeError {
    #[error("it saves too little")]
    SmallSaving,
    #[error("the node is stopping")]
    Stopping,
    #[error("writing it failed: {0}")]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Registry(#[from] Error),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Delta(#[from] DeltaError),
    #[error(transparent)]
    Task(#[from] TaskLost),
}

impl Maker {
    pub(super) fn new() -> Self {
        Self {
            making: Mutex::default(),
            declined_until: Lru::default(),
            permits: Semaphore::new(RUNNING_MAX),
        }
    }
}

impl Deltas {
    /// Answers a request for a delta. The caller must have checked that the requester may read the layer and all bases.
    pub async fn answer(self: &Arc<Self>, request: &DeltaRequest) -> Result<DeltaAnswer<Bytes>, Error> {
        let DeltaRequest { repository, digest, offset, .. } = request;
        let maker = &self.maker;
        let Some(cache) = self.cache.as_ref() else {
            return Ok(DeltaAnswer::Declined);
        };
        let clock = &self.local.runtime.clock;
        let until = clock.monotonic() + WAIT_MAX;
        // If this node may itself be receiving the layer as a delta, wait until the layer is stored.
        while self.is_expected(repository, digest) && self.local.blob_size(repository, digest).is_err() {
            if clock.monotonic() >= until {
                return Ok(DeltaAnswer::Pending);
            }
            clock.sleep(CHECK_EVERY).await;
        }
        let size = self.patchable_size(repository, digest)?.filter(|size| offset < size);
        let Some(size) = size else { return Ok(DeltaAnswer::Declined) };
        let Some(pair) = self.choose_pair(cache, request, size).await? else {
            return Ok(DeltaAnswer::Declined);
        };
        loop {
            let is_offered = maker.making.lock().get(&pair).copied();
            let is_being_made = is_offered.is_some();
            let has_saved_too_little_yet = is_offered == Some(false);
            let stage = if is_being_made { Stage::Making } else { Stage::Complete };
            if !has_saved_too_little_yet && let Some(windows) = cache.read(&pair, stage, size, *offset).await
            {
                return Ok(DeltaAnswer::Windows(windows));
            }
            if !is_being_made {
                // Answer without waiting, so that the receiver stops the download that the delta replaces.
                return Ok(self.begin_delta(cache, repository, pair));
            }
            if clock.monotonic() >= until {
                return Ok(DeltaAnswer::Pending);
            }
            clock.sleep(CHECK_EVERY).await;
        }
    }

    /// Chooses the first base whose delta is cached or in progress. Otherwise chooses the first usable base that was
    /// not declined recently.
    async fn choose_pair(
        &self,
        cache: &DeltaCache,
        request: &DeltaRequest,
        size: u64,
    ) -> Result<Option<Pair>, Error> {
        let mut untried = None;
        for base in request.bases.iter().filter(|base| **base != request.digest) {
            let base_size = self.patchable_size(&request.repository, base)?;
            if base_size.is_none_or(|base_size| !have_similar_sizes(base_size, size)) {
                continue;
            }
            let pair = Pair { base: base.clone(), target: request.digest.clone() };
            let is_being_made = self.maker.making.lock().contains_key(&pair);
            if is_being_made || cache.has(&pair).await {
                return Ok(Some(pair));
            }
            if untried.is_none() && !self.is_declined(&pair) {
                untried = Some(pair);
            }
        }
        Ok(untried)
    }

    fn is_declined(&self, pair: &Pair) -> bool {
        self.maker.declined_until.get(pair).is_some_and(|until| self.local.runtime.clock.monotonic() < until)
    }

    /// Starts to make a delta in the background, unless the queue is full or the pair was declined recently.
    fn begin_delta(
        self: &Arc<Self>,
        cache: &Arc<DeltaCache>,
        repository: &RepositoryName,
        pair: Pair,
    ) -> DeltaAnswer<Bytes> {
        let mut making = self.maker.making.lock();
        if making.contains_key(&pair) {
            return DeltaAnswer::Pending;
        }
        if making.len() >= QUEUED_MAX || self.is_declined(&pair) {
            return DeltaAnswer::Declined;
        }
        making.insert(pair.clone(), false);
        let this = self.clone();
        let cache = cache.clone();
        let repository = repository.clone();
        self.local.runtime.spawn("make a delta", async move {
            let maker = &this.maker;
            let Pair { base, target } = &pair;
            let _permit = maker.permits.acquire().await;
            match this.make_delta(&cache, &repository, &pair).await {
                Ok(bytes) => {
                    this.count(DeltaEvent::Made);
                    tracing::info!(%repository, digest = %target, %base, bytes, "made a delta");
                }
                Err(error) => {
                    let pause = if matches!(error, MakeError::SmallSaving) { DISCARDED_FOR } else { FAILED_FOR };
                    maker.declined_until.insert(pair.clone(), this.local.runtime.clock.monotonic() + pause);
                    this.count(DeltaEvent::Discarded);
                    tracing::info!(%repository, digest = %target, %base, %error, "a delta was discarded; sending the whole layer");
                }
            }
            maker.making.lock().remove(&pair);
        });
        DeltaAnswer::Pending
    }

    /// Encodes a delta into the cache, and returns its size.
    async fn make_delta(
        &self,
        cache: &Arc<DeltaCache>,
        repository: &RepositoryName,
        pair: &Pair,
    ) -> Result<u64, MakeError> {
        let open = async |digest: &Digest| {
            self.local.blob(repository, digest).await.map(|(blob, _)| blob.into_blob())
        };
        let base = open(&pair.base).await?;
        let target = open(&pair.target).await?;
        let saving_min = (target.size / 100 * SAVED_PERCENT_MIN).min(SAVED_BYTES_MIN);
        let mut writer = cache.create(pair, Stage::Making).await?;
        let mut encoder = Encoder::new(pair.base.as_str(), base.size, target.size);
        let mut written = 0;
        let mut is_offered = false;
        while let Some(Wanted { input, ranges }) = encoder.wanted() {
            if self.local.stopping().is_requested() {
                return Err(MakeError::Stopping);
            }
            let bytes = read_ranges(if input == Input::Base { &base } else { &target }, &ranges).await?;
            let window;
            (window, encoder) = self
                .local
                .runtime
                .blocking("make a delta", move || (encoder.advance(&bytes), encoder))
                .await?;
            let Some(window) = window? else { continue };
            let bytes = window.to_bytes();
            let covered = window.target.end;
            written += bytes.len() as u64;
            is_offered |= written + saving_min <= covered;
            let is_hopeless = written + saving_min > target.size || covered > TRIED_BYTES_MAX;
            if !is_offered && is_hopeless {
                return Err(MakeError::SmallSaving);
            }
            writer.append(bytes).await?;
            self.maker.making.lock().insert(pair.clone(), is_offered);
        }
        writer.finish().await?;
        Ok(written)
    }
}
