//! Pauses the timers of both raft groups while this member's disk hangs for long.
//!
//! openraft waits for some writes in its main task, while its timer queues 50 ticks a second for that task. After 22
//! minutes the queue is full. When the write ends, the task reports that into the same queue, and so waits for itself
//! for ever.

use std::sync::Arc;
use std::time::Duration;

use crate::volumes::VolumeRaft;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// How long the timers keep running. It leaves a leader ample time to hand over.
const PAUSED_AFTER: Duration = Duration::from_mins(5);

/// Runs until the node stops.
pub(crate) async fn pause_ticks_while_disk_hangs(volume_raft: Arc<VolumeRaft>) {
    let member = &volume_raft.member;
    let mut worked_at = member.runtime.clock.monotonic();
    let mut was_ticking = true;
    let mut worker = member.worker("checking whether the disk hangs", CHECK_EVERY).first_after(CHECK_EVERY);
    while worker.next_round().await {
        let now = member.runtime.clock.monotonic();
        if member.runtime.disk_watch.check().is_ok() {
            worked_at = now;
        }
        let is_ticking = now < worked_at + PAUSED_AFTER;
        if is_ticking == was_ticking {
            continue;
        }
        was_ticking = is_ticking;
        member.raft.runtime_config().tick(is_ticking);
        if let Some(volumes) = member.volumes.group.get() {
            volumes.raft.runtime_config().tick(is_ticking);
        }
    }
}
