//! Packs the layers of old images, so that each is stored as a delta of a similar layer, its *base* (ADR 28).
//!
//! A round first finds the *warm* layers of all repositories: those of the newest image of each, of running images, and
//! of images that were pushed or pulled within `storage.pack_after`. It then tries to pack the other layers, the newest
//! first. A layer for which no base is good enough becomes a base itself, and is not tried again.
//!
//! Layers whose base was deleted or is damaged get another one or become whole, so that its bytes can leave the disk.

mod choice;

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::metric::collector::Collector;
use dockless_runtime::metric::encoding::{DescriptorEncoder, EncodeMetric as _};
use dockless_runtime::{Backoff, BoxFuture, Job, MetricRegistry, Priority, ProblemKind, timeout};
use dockless_store::{DataDirectory, Form, PackOutcome, PackedTotals, Packing, StoreError};
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use parking_lot::Mutex;

use self::choice::History;
use super::eviction::Evictor;
use super::{COLLECTION_JOB, GarbageCollector, millis};
use crate::error::Error;
use crate::page::scan;
use crate::settings::is_bucket;
use crate::statistics::gauge;
use crate::storage::LocalStorage;

/// How often the packed layers are counted, and deleted bases looked for.
const CHECK_EVERY: Duration = Duration::from_secs(3600);

/// The longest time between two rounds. Each reads all manifests.
const ROUND_EVERY_MAX: Duration = Duration::from_secs(24 * 3600);

const FAILED: ProblemKind = ProblemKind::warning(
    "gc",
    "packing old layers failed",
    "they take more space",
    "remove the cause; the next round tries again",
);

/// A round that `gc --now` has asked for.
type Round = Shared<BoxFuture<'static, Result<PackedTotals, Error>>>;

pub(crate) struct Packer {
    local: Arc<LocalStorage>,
    gc: Arc<GarbageCollector>,
    evictor: Arc<Evictor>,
    packing: Arc<dyn Packing>,
    /// When the last round ended, on the monotonic clock. Held by a round.
    last_round: tokio::sync::Mutex<Option<Duration>>,
    requested: Mutex<Option<Round>>,
}

impl Packer {
    /// Starts the rounds, which end with the storage. `None` unless the blobs are on the disk.
    pub(crate) fn start(
        gc: &Arc<GarbageCollector>,
        evictor: &Arc<Evictor>,
        metrics: &MetricRegistry,
    ) -> Option<Arc<Self>> {
        let local = gc.local.clone();
        if !local.blobs.is_on_disk() {
            return None;
        }
        let packing = local.blobs.packing()?;
        metrics.register_collector(Box::new(PackedCollector(Arc::downgrade(&packing))));
        let counted = packing.clone();
        let runtime = local.runtime.clone();
        // For the metrics. The first check reports a failure.
        let count =
            async move { drop(runtime.blocking("count packed layers", move || counted.count()).await) };
        local.runtime.spawn("count packed layers", count);
        let period =
            local.settings.pack_after.unwrap_or(CHECK_EVERY).clamp(Duration::from_secs(1), CHECK_EVERY);
        let worker = local.worker("packing", period).first_after(period).reporting(&FAILED);
        let packer = Arc::new(Self {
            local,
            gc: gc.clone(),
            evictor: evictor.clone(),
            packing,
            last_round: tokio::sync::Mutex::default(),
            requested: Mutex::default(),
        });
        let check = |packer: Arc<Self>| async move {
            match packer.run(false).await {
                Err(error) if !packer.local.stopping().is_requested() => Err(error),
                _ => Ok(()),
            }
        };
        worker.retrying(Backoff::new(period, period)).spawn(&packer, check);
        Some(packer)
    }

    /// Begins a round, or with `is_continued` joins the one that was begun last. Returns what it has packed, or `None`
    /// if it goes on after `limit`.
    pub(crate) async fn pack_now(
        self: &Arc<Self>,
        is_continued: bool,
        limit: Duration,
    ) -> Result<Option<PackedTotals>, Error> {
        let round = {
            let mut requested = self.requested.lock();
            match &*requested {
                Some(round) if is_continued => round.clone(),
                _ => {
                    let this = self.clone();
                    let round = async move { this.run(true).await }.boxed().shared();
                    self.local.runtime.spawn("pack layers", round.clone().map(drop));
                    requested.insert(round).clone()
                }
            }
        };
        timeout(&*self.local.runtime.clock, limit, round).await.ok().transpose()
    }

    /// Runs a round if it is due or `is_requested`. A shutdown may cancel it at any point.
    async fn run(self: &Arc<Self>, is_requested: bool) -> Result<PackedTotals, Error> {
        let stopping = self.local.stopping();
        tokio::select! {
            biased;
            () = stopping.requested() => Err(Error::Unavailable("the node is stopping".to_owned())),
            packed = Box::pin(self.run_if_due(is_requested)) => packed,
        }
    }

    async fn run_if_due(self: &Arc<Self>, is_requested: bool) -> Result<PackedTotals, Error> {
        let mut packed = PackedTotals::default();
        let may_go_back = self.local.membership().is_some_and(|membership| !membership.is_upgraded());
        if self.local.settings.read_only || may_go_back {
            return Ok(packed);
        }
        let mut last_round = self.last_round.lock().await;
        let clock = &self.local.runtime.clock;
        let has_deleted_base = self.on_disk(|this| this.tidy()).await?;
        let is_due = self.local.settings.pack_after.is_some_and(|pack_after| {
            let every = pack_after.min(ROUND_EVERY_MAX);
            is_requested || last_round.is_none_or(|last| last + every <= clock.monotonic())
        });
        if is_due || has_deleted_base {
            self.round(&mut packed).await?;
            *last_round = Some(clock.monotonic());
        }
        if packed.layers > 0 {
            tracing::info!(
                layers = packed.layers,
                saved_bytes = packed.saved_bytes(),
                "packed the layers of old images"
            );
        }
        self.on_disk(|this| Ok(this.packing.count()?)).await?;
        Ok(packed)
    }

    /// Returns whether deltas depend on a deleted base. Blocks.
    fn tidy(&self) -> Result<bool, Error> {
        // A packed layer that was missing with its base is back once the base is repaired.
        for digest in self.local.all_missing() {
            if matches!(self.packing.form(&digest)?, Form::Packed { .. }) {
                self.local.note_present(&digest);
            }
        }
        Ok(self.packing.tidy()?)
    }

    async fn round(self: &Arc<Self>, packed: &mut PackedTotals) -> Result<(), Error> {
        self.gc.uses.synchronize().await?;
        self.local.fleet.load().await?;
        let job = self.local.runtime.job(COLLECTION_JOB);
        let pack_after_ms = self.local.settings.pack_after.map_or(u64::MAX, millis);
        let cold_before_ms = self.local.runtime.clock.unix_ms().saturating_sub(pack_after_ms);
        let repositories = self.on_disk(|this| this.repositories()).await?;
        job.begin_step("repositories searched for cold layers", Some(repositories.len() as u64));
        let mut warm = HashSet::new();
        for repository in &repositories {
            let repository = repository.clone();
            let find = move |this: &Self| this.history(repository)?.warm_layers(&this.local, cold_before_ms);
            warm.extend(self.on_disk(find).await?);
            job.advance(1);
        }
        job.begin_step("layers of old images packed", None);
        let is_cold =
            |layer: &Digest| !warm.contains(layer) && self.packing.unpacked_ms(layer) < cold_before_ms;
        for repository in repositories {
            // Eviction makes room in a cache.
            if self.evictor.is_cached(&repository) {
                continue;
            }
            let history = self.on_disk(move |this| this.history(repository)).await?;
            match self.pack_repository(Arc::new(history), is_cold, packed, &job).await {
                // The next round tries again.
                Err(Error::DiskFull) => return Ok(()),
                done => done?,
            }
        }
        Ok(())
    }

    async fn pack_repository(
        self: &Arc<Self>,
        history: Arc<History>,
        is_cold: impl Fn(&Digest) -> bool,
        packed: &mut PackedTotals,
        job: &Job,
    ) -> Result<(), Error> {
        for (position, layer) in history.layers() {
            let digest = layer.clone();
            let form = self.on_disk(move |this| Ok(this.packing.form(&digest)?)).await?;
            match form {
                Form::Whole { size, is_base: false } if is_cold(&layer) => {
                    match self.pack(&history, position, &layer).await? {
                        PackOutcome::Packed { delta_bytes } => {
                            packed.layers += 1;
                            packed.whole_bytes += size;
                            packed.bytes += delta_bytes;
                            job.advance(1);
                        }
                        PackOutcome::TooDifferent => self.packing.make_base(&layer).await?,
                        PackOutcome::Skipped => {}
                    }
                }
                Form::Packed { is_base_deleted: true, .. } => {
                    let has_new_base = is_cold(&layer)
                        && matches!(self.pack(&history, position, &layer).await?, PackOutcome::Packed { .. });
                    if !has_new_base {
                        match self.packing.unpack(&layer, Priority::Cache).await {
                            // Without room, the deleted base stays. The scrub repairs a damaged layer.
                            Ok(()) | Err(StoreError::DiskFull | StoreError::Damaged(_)) => {}
                            Err(error) => return Err(error.into()),
                        }
                    }
                }
                Form::Whole { .. } | Form::Packed { .. } | Form::Absent => {}
            }
        }
        Ok(())
    }

    /// Tries the possible bases of a layer of the image at `position`, until one is good enough.
    async fn pack(
        self: &Arc<Self>,
        history: &Arc<History>,
        position: usize,
        layer: &Digest,
    ) -> Result<PackOutcome, Error> {
        let history = history.clone();
        let digest = layer.clone();
        let choose = move |this: &Self| {
            let bases = history.bases(&this.local, &*this.packing, position, &digest)?;
            if !bases.is_empty()
                && let Some(data) = &this.local.settings.data_directory
            {
                DataDirectory::allow_packed_layers(&*this.local.runtime.disk, data)
                    .map_err(StoreError::from)?;
            }
            Ok(bases)
        };
        let bases = self.on_disk(choose).await?;
        let mut outcome = if bases.is_empty() { PackOutcome::Skipped } else { PackOutcome::TooDifferent };
        for base in bases {
            match self.packing.pack(layer, &base).await? {
                PackOutcome::TooDifferent => {}
                PackOutcome::Skipped => outcome = PackOutcome::Skipped,
                packed @ PackOutcome::Packed { .. } => return Ok(packed),
            }
        }
        Ok(outcome)
    }

    /// The repositories of images. Blocks.
    fn repositories(&self) -> Result<Vec<RepositoryName>, Error> {
        let view = self.local.view()?;
        let all = scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit));
        let mut repositories = all.collect::<Result<Vec<_>, _>>()?;
        repositories.retain(|repository| !is_bucket(repository));
        Ok(repositories)
    }

    /// Blocks.
    fn history(&self, repository: RepositoryName) -> Result<History, Error> {
        History::read(&self.local.view()?, &self.gc.uses, repository)
    }

    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let this = self.clone();
        self.local.runtime.blocking("choose layers to pack", move || work(&this)).await?
    }
}

/// Reports the latest count of the packed layers.
#[derive(Debug)]
struct PackedCollector(Weak<dyn Packing>);

impl Collector for PackedCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(totals) = self.0.upgrade().and_then(|packing| packing.counted()) else { return Ok(()) };
        for (name, help, value) in [
            ("packed_layers", "Layers that are stored as deltas, counted hourly", totals.layers),
            ("packed_saved_bytes", "Bytes of the disk that packed layers save", totals.saved_bytes()),
        ] {
            let gauge = gauge(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        Ok(())
    }
}
