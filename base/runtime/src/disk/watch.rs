//! Notices a disk that takes no writes. An idle disk is left alone: it is probed only while blocking work is slow.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use super::{Disk, OpenMode, write_all_at};
use crate::clock::timeout;
use crate::problems::{Impact, ProblemKind};
use crate::runtime::Runtime;
use crate::worker::Worker;

/// Work that outlasts this interval causes a probe.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A disk counts as hung if the probe takes longer. A sync on a busy disk can take several seconds.
const HUNG_AFTER: Duration = Duration::from_secs(10);

/// The pause after a probe, for work that is slow for another reason.
const PAUSE: Duration = Duration::from_secs(4);

/// Exists only during a probe.
const PROBE_FILE: &str = "probe";

/// The problem of a disk that does not answer.
pub const HUNG_DISK: ProblemKind = ProblemKind {
    code: "disk",
    impact: Impact::Pulls,
    summary: None,
    effect: "changes are refused, and those of other members do not arrive",
    remedy: "check the disk of the data directory; the node resumes by itself",
};

/// The disk takes no writes at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the disk of this node takes no writes: try another node, or again later")]
pub struct HungDisk;

/// Knows whether the disk hangs, while [`Runtime::watch_disk`] runs.
#[derive(Debug, Default)]
pub struct DiskWatch {
    /// The blocking work that has not ended, by the parity of the period in which it began.
    pending: [AtomicUsize; 2],
    period: AtomicUsize,
    is_hung: AtomicBool,
}

/// Blocking work, until it is dropped.
pub(crate) struct PendingWork(Arc<DiskWatch>, usize);

impl DiskWatch {
    /// Whether writes can be expected to end.
    pub fn check(&self) -> Result<(), HungDisk> {
        if self.is_hung.load(Ordering::Relaxed) { Err(HungDisk) } else { Ok(()) }
    }

    pub(crate) fn begin_work(self: &Arc<Self>) -> PendingWork {
        let parity = self.period.load(Ordering::Relaxed) % 2;
        self.pending[parity].fetch_add(1, Ordering::Relaxed);
        PendingWork(self.clone(), parity)
    }

    /// Begins the next period, unless work of the previous one is left.
    fn has_slow_work(&self) -> bool {
        let next = self.period.load(Ordering::Relaxed).wrapping_add(1);
        let is_left = self.pending[next % 2].load(Ordering::Relaxed) > 0;
        if !is_left {
            self.period.store(next, Ordering::Relaxed);
        }
        is_left
    }
}

impl Drop for PendingWork {
    fn drop(&mut self) {
        self.0.pending[self.1].fetch_sub(1, Ordering::Relaxed);
    }
}

impl Runtime {
    /// Watches the disks of these directories for ever, and lists the problem while one hangs.
    pub async fn watch_disk(self, directories: Vec<PathBuf>) {
        let (reporter, directories) = (self.reporter(), Arc::new(directories));
        let mut worker = Worker::every(&self, "watching the disk", LOOK_EVERY).first_after(LOOK_EVERY);
        while worker.next_round().await {
            if !self.disk_watch.has_slow_work() {
                continue;
            }
            let (disk, directories) = (self.disk.clone(), directories.clone());
            // An error, as of a full disk, is an answer too.
            let work = move || directories.iter().for_each(|directory| drop(probe(&*disk, directory)));
            let mut probing = pin!(self.blocking("probe the disk", work));
            if timeout(&*self.clock, HUNG_AFTER, &mut probing).await.is_err() {
                self.disk_watch.is_hung.store(true, Ordering::Relaxed);
                reporter.set(Some(
                    HUNG_DISK.with(format_args!("the disk has taken no write for {HUNG_AFTER:?}")),
                ));
                let _ended = probing.await;
                self.disk_watch.is_hung.store(false, Ordering::Relaxed);
                reporter.set(None);
            }
            self.clock.sleep(PAUSE).await;
        }
    }
}

fn probe(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    let path = directory.join(PROBE_FILE);
    let file = disk.open(&path, OpenMode::ReadWriteOrCreate)?;
    let synced = write_all_at(&*file, &[0], 0).and_then(|()| file.sync_data());
    disk.remove(&path).and(synced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::Simulation;

    #[test]
    fn the_disk_is_probed_only_while_work_is_slow() {
        let simulation = Simulation::new(1);
        let (runtime, disk) = (simulation.runtime(), simulation.disk());
        runtime.spawn("watch", runtime.clone().watch_disk(vec!["/".into()]));
        drop(runtime.disk_watch.begin_work());
        simulation.run_for(Duration::from_secs(60));
        assert_eq!(disk.operations(), 0);

        let _slow = runtime.disk_watch.begin_work();
        simulation.run_for(Duration::from_secs(60));
        assert!(disk.sync_count() > 1 && disk.list(Path::new("/")).unwrap().is_empty());
        assert_eq!((runtime.disk_watch.check(), runtime.problems.list()), (Ok(()), Vec::new()));
    }
}
