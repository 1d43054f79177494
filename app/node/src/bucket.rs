//! The regular work on the bucket of a node: saving the metadata, answering a recovery, and looking after a shared
//! prefix.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_cluster::Cluster;
use dockless_meta::Ledger as _;
use dockless_runtime::{Job, Runtime};
use dockless_store::{BucketStore, PROBE_LOOK_EVERY};

use super::Context;

/// How soon a new cluster takes the shared prefix over from the node that created it.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

/// The longest pause after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The limits of the time between two looks whether a sweep is due, which is `gc.grace` / 4.
const SWEEP_LOOK_MIN: Duration = Duration::from_secs(1);
const SWEEP_LOOK_MAX: Duration = Duration::from_secs(3600);

/// Saving large tables takes about one part in so many of the time.
const SAVING_SHARE: u32 = 10;

/// So much of it does not count, because a slow bucket or a busy machine takes as long for small tables.
const SAVING_SHORT: Duration = Duration::from_secs(20);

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

/// Starts the work; it ends with the node.
pub(super) fn start(context: &Context<'_>, bucket: &Arc<BucketStore>, cluster: &Arc<Cluster>) {
    let Context { runtime, settings, data, .. } = context;
    let upkeep =
        Upkeep { runtime: runtime.clone(), bucket: Arc::downgrade(bucket), cluster: Arc::downgrade(cluster) };
    runtime.spawn("answer a recovery", upkeep.clone().answer_probes());
    if let Some(every) = settings.storage.save_metadata_every.0 {
        runtime.spawn("save the metadata", upkeep.clone().save(every, data.join("saving")));
    }
    if bucket.is_shared() {
        runtime.spawn("own the shared bucket", upkeep.clone().follow_membership());
        if !settings.read_only {
            runtime.spawn("sweep the shared bucket", upkeep.sweep(settings.gc.grace.0));
        }
    }
}

impl Upkeep {
    /// The parts after a pause; `None` once the node has stopped.
    async fn after(&self, pause: Duration) -> Option<(Arc<BucketStore>, Arc<Cluster>)> {
        self.runtime.clock.sleep(pause).await;
        self.bucket.upgrade().zip(self.cluster.upgrade())
    }

    async fn save(self, every: Duration, scratch: std::path::PathBuf) {
        let (mut pause, mut saved) = (every, None);
        while let Some((bucket, cluster)) = self.after(pause).await {
            let (ledger, began) = (cluster.ledger(), self.runtime.clock.monotonic());
            let index = *ledger.applied().borrow();
            pause = every;
            if saved == Some(index) || (bucket.is_shared() && !cluster.delivers()) {
                continue;
            }
            let job = CancelledAtStop(self.runtime.job("saving the metadata into the bucket"));
            match Box::pin(bucket.save_metadata(&*ledger, &scratch, &job.0)).await {
                Ok(index) => {
                    let took = self.runtime.clock.monotonic().saturating_sub(began);
                    saved = Some(index);
                    pause = every.max(took.saturating_sub(SAVING_SHORT) * SAVING_SHARE);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot save the metadata into the bucket; a recovery would get an older state");
                    pause = every.min(RETRY_AFTER);
                }
            }
        }
    }

    async fn answer_probes(self) {
        let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        while let Some((bucket, _)) = self.after(PROBE_LOOK_EVERY).await {
            if let Err(error) = bucket.answer_probe(&name).await {
                tracing::debug!(%error, "cannot look whether a recovery asks for running nodes");
            }
        }
    }

    async fn follow_membership(self) {
        let mut pause = FOLLOW_EVERY;
        while let Some((bucket, _)) = self.after(pause).await {
            pause = match bucket.follow_membership().await {
                Ok(()) => FOLLOW_EVERY,
                Err(error) => {
                    tracing::warn!(%error, "the cluster cannot take over the shared bucket; retrying");
                    RETRY_AFTER
                }
            };
        }
    }

    async fn sweep(self, grace: Duration) {
        while let Some((bucket, cluster)) =
            self.after((grace / 4).clamp(SWEEP_LOOK_MIN, SWEEP_LOOK_MAX)).await
        {
            if !cluster.delivers() {
                continue;
            }
            match Box::pin(bucket.sweep(grace)).await {
                Ok(0) => {}
                Ok(deleted) => {
                    tracing::info!(deleted, "deleted what interrupted work had left in the bucket")
                }
                Err(error) => {
                    tracing::warn!(%error, "the sweep of the shared bucket failed; it resumes later")
                }
            }
        }
    }
}
