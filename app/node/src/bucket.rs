//! The regular work on the bucket of a node: saving the metadata, checking the bucket, and looking after a shared
//! prefix.

mod change_log;
pub(crate) mod secrets;

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_cluster::Cluster;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_meta::Ledger;
use dockless_registry::Access;
use dockless_runtime::{
    Backoff, Impact, Job, ProblemKind, Runtime, Shutdown, ShutdownTrigger, Worker, shutdown, timeout,
};
use dockless_store::{BucketFault, BucketStore, MetadataKey, PROBE_LOOK_EVERY, SnapshotOptions, StoreError};

pub(crate) use self::change_log::ChangeLog;
use super::Context;
use super::protection::LastProtection;

/// How soon a new cluster takes the shared prefix over from the node that created it.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

/// The longest pause after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The limits of the time between two looks whether a sweep is due, which is `gc.grace` / 4.
const SWEEP_LOOK_MIN: Duration = Duration::from_secs(1);
const SWEEP_LOOK_MAX: Duration = Duration::from_secs(3600);

/// How soon after the start a snapshot is saved. It has what the last run has applied without saving it, and what the
/// configuration has changed.
const FIRST_SAVED_AFTER: Duration = Duration::from_secs(5);

/// Saving large tables takes about one part in so many of the time.
const SAVING_SHARE: u32 = 10;

/// So much of it does not count, because a slow bucket or a busy machine takes as long for small tables.
const SAVING_SHORT: Duration = Duration::from_secs(20);

/// How soon a check that failed is repeated. One failure alone is no problem, unless requests are refused.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// All members may share it, and they still serve what they have in memory or on their disks.
const UNUSABLE: ProblemKind = ProblemKind {
    code: "bucket",
    impact: Impact::Changes,
    summary: Some("the bucket cannot be used"),
    effect: "pushes fail, and so do pulls of blobs that cannot be read",
    remedy: "repair the service or the way to it, or give the node a key that may read, write, delete and list",
};

const FOREIGN: ProblemKind = ProblemKind {
    summary: Some("the prefix in the bucket is not this registry's"),
    effect: "pushes get 503, and nothing is deleted",
    remedy: "correct the prefix or its object `owner`, as the message says",
    ..UNUSABLE
};

const WRONG_PREFIX: ProblemKind =
    ProblemKind { impact: Impact::Pulls, effect: "this node finds no blobs, and pushes get 503", ..FOREIGN };

const UNSAVED: ProblemKind = ProblemKind::warning(
    "snapshots",
    "cannot save the metadata into the bucket",
    "pushes and deletions get 503 if their changes cannot be saved either",
    "let the key read, write, delete and list below `metadata/` of the prefix",
);

/// Only other members can have stored them.
const WITHOUT_KEY: ProblemKind = ProblemKind::warning(
    "snapshots",
    "secrets are not saved into the bucket, because no key encrypts them",
    "a restore from the bucket lacks them, and this node will refuse its next start",
    secrets::REMEDY,
);

const UNSWEPT: ProblemKind = ProblemKind::warning(
    "gc",
    "the sweep of the shared bucket failed",
    "what interrupted work has left stays there",
    "let the key list and delete; the sweep resumes by itself",
);

fn saves_metadata(settings: &Settings) -> bool {
    settings.storage.driver != Default::default() && settings.storage.save_metadata_every.0.is_some()
}

/// What the snapshots need besides the ledger.
struct Snapshots {
    every: Duration,
    key: Option<MetadataKey>,
    access: Arc<Access>,
    keys: PathBuf,
    scratch: PathBuf,
    /// Held while `scratch` is in use.
    saving: tokio::sync::Mutex<()>,
}

impl Snapshots {
    async fn options(&self, runtime: &Runtime) -> Result<SnapshotOptions, String> {
        let (disk, keys) = (runtime.disk.clone(), self.keys.clone());
        let record =
            runtime.blocking("read the protection", move || LastProtection::read(&*disk, &keys)).await;
        let record = record.map_err(|lost| lost.to_string())?.map_err(|failure| failure.message)?;
        let rows = secrets::snapshot_rows(record.for_snapshot(self.access.required()), self.key.is_some());
        Ok(SnapshotOptions { key: self.key.clone(), rows, is_awaited: false })
    }

    /// See [`BucketStore::save_metadata`].
    async fn save(
        &self,
        runtime: &Runtime,
        bucket: &BucketStore,
        ledger: &dyn Ledger,
        options: &SnapshotOptions,
        are_new: bool,
    ) -> Result<u64, String> {
        let _saving = self.saving.lock().await;
        let job = CancelledAtStop(runtime.job("saving the metadata into the bucket"));
        let saved = bucket.save_metadata(ledger, options, are_new, &self.scratch, &job.0).await;
        saved.map_err(|error| error.to_string())
    }
}

/// The parts of the node, which the loops do not keep alive.
#[derive(Clone)]
struct Upkeep {
    runtime: Runtime,
    bucket: Weak<BucketStore>,
    cluster: Weak<Cluster>,
}

/// Ends the reading of the tables when its task is dropped, which the stop would wait for otherwise.
struct CancelledAtStop(Job);

impl Drop for CancelledAtStop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Saves the metadata once more when a node stops whose successor will start from the bucket.
pub(super) struct LastSnapshot {
    begin: ShutdownTrigger,
    saved: Shutdown,
}

impl LastSnapshot {
    pub(super) async fn save(&self, runtime: &Runtime) {
        self.begin.trigger();
        if timeout(&*runtime.clock, RETRY_AFTER, self.saved.requested()).await.is_err() {
            tracing::warn!(
                "cannot save the metadata into the bucket in time; only the data directory has the latest changes"
            );
        }
    }
}

/// Starts the work; it ends with the node.
pub(super) fn start(
    context: &Context<'_>,
    buckets: &[Arc<BucketStore>],
    cluster: &Arc<Cluster>,
    access: &Arc<Access>,
    changes: Option<&Arc<ChangeLog>>,
) -> Result<Option<LastSnapshot>, Failure> {
    let Context { runtime, settings, data, directory, .. } = context;
    let mut last = None;
    for bucket in buckets {
        let upkeep = Upkeep {
            runtime: runtime.clone(),
            bucket: Arc::downgrade(bucket),
            cluster: Arc::downgrade(cluster),
        };
        if bucket.is_leaving() {
            runtime.spawn("leave the shared bucket", upkeep.leave());
            continue;
        }
        runtime.spawn("check the bucket", upkeep.clone().check());
        let key = settings.metadata_key(&*runtime.disk)?;
        if let Some(every) = settings.storage.save_metadata_every.0 {
            let (access, keys, scratch) = (access.clone(), directory.keys(), data.join("saving"));
            let ((begin, stopping), (end, saved)) = (shutdown(), shutdown());
            let stopping = settings.distribution.has_bucket().then_some(stopping);
            last = stopping.is_some().then_some(LastSnapshot { begin, saved });
            let saving = tokio::sync::Mutex::default();
            let snapshots = Arc::new(Snapshots { every, key, access, keys, scratch, saving });
            if let Some(changes) = changes {
                changes.start(upkeep.bucket.clone(), snapshots.clone());
            }
            let saving = upkeep.clone().save(snapshots, stopping);
            runtime.spawn("save the metadata", async move {
                saving.await;
                end.trigger();
            });
        }
        if bucket.is_shared() {
            runtime.spawn("own the shared bucket", upkeep.clone().follow_membership());
            if !settings.read_only {
                runtime.spawn("sweep the shared bucket", upkeep.sweep(settings.gc.grace.0));
            }
        }
    }
    Ok(last)
}

impl Upkeep {
    /// The parts for the next round; `None` once the node has stopped.
    async fn next_round(&self, worker: &mut Worker) -> Option<(Arc<BucketStore>, Arc<Cluster>)> {
        worker.next_round().await;
        self.bucket.upgrade().zip(self.cluster.upgrade())
    }

    /// Saves regularly, and for the last time when `stopping` says so.
    async fn save(self, snapshots: Arc<Snapshots>, stopping: Option<Shutdown>) {
        let every = snapshots.every;
        let mut worker = Worker::every(&self.runtime, "saving the metadata", every)
            .first_after(every.min(FIRST_SAVED_AFTER))
            .retrying(Backoff::new(every.min(RETRY_AFTER), every.min(RETRY_AFTER)))
            .reporting(&UNSAVED);
        if let Some(stopping) = stopping {
            worker = worker.until(stopping);
        }
        let key_reporter = self.runtime.reporter();
        let (mut saved, mut is_last) = (None::<(u64, SnapshotOptions)>, false);
        while !is_last {
            is_last = !worker.next_round().await;
            let Some((bucket, cluster)) = self.bucket.upgrade().zip(self.cluster.upgrade()) else { return };
            let (ledger, began) = (cluster.ledger(), self.runtime.clock.monotonic());
            let index = *ledger.applied().borrow();
            worker.set_period(every);
            if snapshots.key.is_none()
                && let Ok(stored) = ledger.view().and_then(|view| secrets::stored(&view))
            {
                key_reporter.set(stored.map(|what| WITHOUT_KEY.with(format!("the registry has {what}"))));
            }
            if bucket.is_shared() && !cluster.delivers() {
                worker.record(&Ok::<_, String>(()));
                continue;
            }
            let saving = async {
                let options = snapshots.options(&self.runtime).await?;
                let known = saved
                    .as_ref()
                    .filter(|(_, before)| before.rows.added == options.rows.added)
                    .map(|(index, _)| *index);
                if known == Some(index) {
                    return Ok((index, options));
                }
                let index =
                    snapshots.save(&self.runtime, &bucket, &*ledger, &options, known.is_none()).await?;
                Ok::<_, String>((index, options))
            };
            let result = saving.await;
            worker.record(&result);
            if result.is_ok() {
                let took = self.runtime.clock.monotonic().saturating_sub(began);
                worker.set_period(every.max(took.saturating_sub(SAVING_SHORT) * SAVING_SHARE));
            }
            if is_last
                && result.is_ok()
                && let Err(error) = bucket.leave_to_successor().await
            {
                tracing::debug!(%error, "cannot tell the next node that this one has stopped; it will wait longer");
            }
            saved = result.ok().or(saved);
        }
    }

    async fn check(self) {
        let name = dockless_config::host_name();
        let reporter = self.runtime.reporter();
        let mut has_failed = self.bucket.upgrade().is_some_and(|bucket| bucket.has_outage());
        reporter.replace(has_failed.then(|| UNUSABLE.with("it did not answer at the start")));
        let pause = |has_failed| if has_failed { RECHECK_AFTER } else { PROBE_LOOK_EVERY };
        let mut worker = Worker::every(&self.runtime, "checking the bucket", PROBE_LOOK_EVERY)
            .first_after(pause(has_failed));
        while let Some((bucket, _)) = self.next_round(&mut worker).await {
            let fault = bucket.check(&name).await.err();
            let is_repeated = std::mem::replace(&mut has_failed, fault.is_some());
            worker.set_period(pause(has_failed));
            reporter.set(fault.filter(|_| is_repeated || bucket.has_outage()).map(|fault| match fault {
                BucketFault::Unusable(_) => UNUSABLE.with(fault),
                BucketFault::Foreign(_) => FOREIGN.with(fault),
                BucketFault::WrongPrefix(_) => WRONG_PREFIX.with(fault),
            }));
        }
    }

    async fn leave(self) {
        let mut worker = Worker::every(&self.runtime, "leaving the shared bucket", PROBE_LOOK_EVERY)
            .first_after(FOLLOW_EVERY)
            .retrying(Backoff::new(2 * FOLLOW_EVERY, RETRY_AFTER));
        while let Some((bucket, _)) = self.next_round(&mut worker).await {
            worker.record(&match bucket.note_leaving().await {
                Ok(()) => return,
                // A missing quorum is a problem of its own.
                Err(StoreError::Unavailable(_)) => Ok(()),
                failed => failed,
            });
        }
    }

    async fn follow_membership(self) {
        let mut worker = Worker::every(&self.runtime, "taking over the shared bucket", FOLLOW_EVERY)
            .first_after(FOLLOW_EVERY)
            .retrying(Backoff::new(RETRY_AFTER, RETRY_AFTER));
        while let Some((bucket, _)) = self.next_round(&mut worker).await {
            let followed = bucket.follow_membership().await;
            worker.record(&followed);
        }
    }

    async fn sweep(self, grace: Duration) {
        let every = (grace / 4).clamp(SWEEP_LOOK_MIN, SWEEP_LOOK_MAX);
        let mut worker = Worker::every(&self.runtime, "sweeping the shared bucket", every)
            .first_after(every)
            .reporting(&UNSWEPT);
        while let Some((bucket, cluster)) = self.next_round(&mut worker).await {
            let swept = if cluster.delivers() { bucket.sweep(grace).await } else { Ok(0) };
            worker.record(&swept);
            if let Ok(deleted @ 1..) = swept {
                tracing::info!(deleted, "deleted what interrupted work had left in the bucket");
            }
        }
    }
}
