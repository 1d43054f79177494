//! Saves each change of the ledger into the bucket, so that it survives the loss of the data directory.
//!
//! Changes queue up, and one task saves all that wait as one object. A push or deletion is acknowledged only after
//! that ([`Ledger::until_saved`]); other changes follow within a second. A change stays in the queue until it is saved,
//! so an empty queue means that the bucket has everything.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_config::Settings;
use dockless_meta::snapshot::RowFilter;
use dockless_meta::{Applied, Command, Event, Ledger, LedgerError, View, record, redo};
use dockless_runtime::{Backoff, ProblemKind, Runtime, Worker, async_trait};
use dockless_store::{BucketStore, ChangeWriter, SavedChange, SnapshotOptions};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use super::{Snapshots, saves_metadata, secrets};

/// How long changes gather that nobody waits for.
const GATHERED_FOR: Duration = Duration::from_secs(1);

/// After each failure that time doubles, up to this limit.
const PAUSE_MAX: Duration = Duration::from_secs(30);

const UNSAVED: ProblemKind = ProblemKind {
    summary: Some("cannot save changes into the bucket"),
    effect: "pushes and deletions get 503 until it works",
    ..super::UNSAVED
};

/// The limit of the queue, which only an outage reaches. A snapshot then replaces the changes in it.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// A ledger whose changes are also saved into a bucket.
pub(crate) struct ChangeLog {
    runtime: Runtime,
    ledger: Arc<dyn Ledger>,
    left_out: RowFilter,
    /// Whether the ledger has had a repository. Until then it claims no prefix, because the node may be about to join a
    /// cluster.
    is_used: AtomicBool,
    queue: Mutex<Queue>,
    /// Notified when somebody waits.
    awaited: Arc<Notify>,
}

#[derive(Default)]
struct Queue {
    changes: Vec<SavedChange>,
    bytes: usize,
    /// How often changes were left out of the queue since the last snapshot that was saved for that reason.
    gaps: u64,
    /// Each is told whether the changes were saved.
    waiting: Vec<oneshot::Sender<bool>>,
}

impl Queue {
    fn is_saved(&self) -> bool {
        self.changes.is_empty() && self.gaps == 0
    }
}

fn size(change: &SavedChange) -> usize {
    change.records.iter().map(Bytes::len).sum()
}

impl ChangeLog {
    /// Wraps `ledger`, if the node saves its metadata into a bucket.
    pub(crate) fn of(runtime: &Runtime, settings: &Settings, ledger: Arc<dyn Ledger>) -> Option<Arc<Self>> {
        saves_metadata(settings).then(|| {
            Arc::new(Self {
                runtime: runtime.clone(),
                ledger,
                left_out: secrets::left_out(settings.has_metadata_key()),
                is_used: AtomicBool::new(false),
                queue: Mutex::default(),
                awaited: Arc::default(),
            })
        })
    }

    fn is_used(&self) -> bool {
        if !self.is_used.load(Ordering::Relaxed) {
            let first = self.ledger.view().and_then(|view| view.repositories(None, 1));
            self.is_used.fetch_or(first.is_ok_and(|first| !first.is_empty()), Ordering::Relaxed);
        }
        self.is_used.load(Ordering::Relaxed)
    }

    /// Queues a command that has taken effect.
    fn note(&self, index: u64, time_ms: u64, command: Command, events: &[Event]) {
        let effects =
            self.ledger.view().and_then(|view| redo::effects(&view, command, events, self.left_out));
        let change = match effects {
            Ok(effects) if effects.is_empty() => return,
            Ok(effects) if self.is_used() => {
                let records = effects.iter().map(|effect| record::encode(time_ms, effect).into()).collect();
                Some(SavedChange { index, records })
            }
            Ok(_) | Err(_) => None,
        };
        let mut queue = self.queue.lock();
        match change.filter(|change| queue.bytes + size(change) <= QUEUE_BYTES_MAX) {
            Some(change) => {
                queue.bytes += size(&change);
                queue.changes.push(change);
            }
            None => queue.gaps += 1,
        }
    }

    /// Starts the task that saves the changes; it ends with the node.
    pub(super) fn start(self: &Arc<Self>, bucket: Weak<BucketStore>, snapshots: Arc<Snapshots>) {
        let log = Arc::downgrade(self);
        let mut worker = Worker::every(&self.runtime, "saving changes into the bucket", GATHERED_FOR)
            .first_after(GATHERED_FOR)
            .woken_by(self.awaited.clone())
            .retrying(Backoff::new(2 * GATHERED_FOR, PAUSE_MAX))
            .reporting(&UNSAVED);
        self.runtime.spawn("save the changes", async move {
            let mut writer = None;
            while worker.next_round().await {
                let Some((log, bucket)) = log.upgrade().zip(bucket.upgrade()) else { return };
                let waiting = std::mem::take(&mut log.queue.lock().waiting);
                let result = log.save(&bucket, &snapshots, &mut writer).await;
                worker.record(&result);
                for waiter in waiting {
                    // The client may be gone.
                    let _ = waiter.send(result.is_ok());
                }
            }
        });
    }

    /// Saves what is in the queue now. `writer` is kept between the calls.
    async fn save(
        &self,
        bucket: &BucketStore,
        snapshots: &Snapshots,
        writer: &mut Option<ChangeWriter>,
    ) -> Result<(), String> {
        if self.queue.lock().is_saved() || !self.is_used() {
            return Ok(());
        }
        let key = snapshots.key.as_ref();
        let (changes, gaps) = {
            let queue = self.queue.lock();
            (queue.changes.clone(), queue.gaps)
        };
        // The second round is for a registry that has got another id meanwhile.
        for _ in 0..2 {
            let mut current = match writer.take().filter(|_| gaps == 0) {
                Some(current) => Some(current),
                None => bucket.change_writer(key).await.map_err(|error| error.to_string())?,
            };
            if current.is_none() || gaps > 0 {
                let options = SnapshotOptions { is_awaited: true, ..snapshots.options(&self.runtime).await? };
                snapshots.save(&self.runtime, bucket, &*self.ledger, &options, true).await?;
                current = bucket.change_writer(key).await.map_err(|error| error.to_string())?;
            }
            let is_saved = match &current {
                Some(current) => {
                    bucket.save_changes(current, &changes, key).await.map_err(|error| error.to_string())?
                }
                // A ledger whose last repository is gone gets no snapshot, and has nothing to lose.
                None => self.is_empty()?,
            };
            if is_saved {
                *writer = current;
                let mut queue = self.queue.lock();
                queue.changes.drain(..changes.len());
                queue.bytes -= changes.iter().map(size).sum::<usize>();
                queue.gaps -= gaps;
                return Ok(());
            }
        }
        Err("another member has just saved a snapshot with another `storage.metadata_key_file`, or has taken the \
             prefix over"
            .to_owned())
    }

    fn is_empty(&self) -> Result<bool, String> {
        let first = self.ledger.view().and_then(|view| view.repositories(None, 1));
        first.map(|first| first.is_empty()).map_err(|error| error.to_string())
    }
}

#[async_trait]
impl Ledger for ChangeLog {
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
        // Look before the command too, which may delete the last repository.
        self.is_used();
        let saved_ms = time_ms.unwrap_or_else(|| self.runtime.clock.unix_ms());
        let applied = self.ledger.submit_at(command.clone(), time_ms).await?;
        // A command with the index 0 has changed nothing that members share.
        if let Ok(events) = &applied.outcome
            && applied.index > 0
        {
            self.note(applied.index, saved_ms, command, events);
        }
        Ok(applied)
    }

    async fn until_saved(&self) -> Result<(), LedgerError> {
        let (waiter, result) = oneshot::channel();
        {
            let mut queue = self.queue.lock();
            if queue.is_saved() {
                return Ok(());
            }
            queue.waiting.push(waiter);
        }
        self.awaited.notify_one();
        if result.await.map_err(|_| LedgerError::Stopped)? {
            return Ok(());
        }
        // Only the log has the cause, which names the bucket and its address.
        let why =
            "this node has the change, but cannot save it into its bucket: try again, or see the node's log";
        Err(LedgerError::Unavailable(why.to_owned()))
    }

    fn check(&self) -> Result<(), LedgerError> {
        self.ledger.check()
    }

    fn view(&self) -> Result<View, LedgerError> {
        self.ledger.view()
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.ledger.applied()
    }

    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        self.ledger.events(after, limit).await
    }

    fn is_replicated(&self) -> bool {
        self.ledger.is_replicated()
    }

    async fn stop(&self) -> Result<(), LedgerError> {
        self.ledger.stop().await
    }
}
