//! A member whose disk is full or hangs: its raft waits, and another member leads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::Runtime;

use crate::log::FULL_RETRY;
use crate::volumes::VolumeRaft;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Repeats blocking work while it finds the disk full. An error would end the raft of this node.
pub(crate) async fn until_room<T: Send + 'static, E: std::error::Error + Send + Sync + 'static>(
    runtime: &Runtime,
    name: &'static str,
    is_full: fn(&E) -> bool,
    work: impl Fn() -> Result<T, E> + Send + Sync + 'static,
) -> io::Result<T> {
    let work = Arc::new(work);
    loop {
        let work = work.clone();
        match runtime.blocking(name, move || work()).await.map_err(io::Error::other)? {
            Err(error) if is_full(&error) => runtime.clock.sleep(FULL_RETRY).await,
            done => return done.map_err(io::Error::other),
        }
    }
}

/// Hands the lead over while this member cannot store what its cluster commits, or cannot be reached. Runs until the stop.
pub(crate) async fn step_down_when_stuck(volume_raft: Arc<VolumeRaft>) {
    let member = &volume_raft.member;
    while !member.stopping.is_requested() {
        member.pause(LOOK_EVERY).await;
        let is_hung = member.runtime.disk_watch.check().is_err();
        let is_unreachable =
            member.leads() && member.leader_reach.begin_step_down(member.runtime.clock.monotonic());
        if is_unreachable {
            tracing::warn!(
                "a member cannot connect to this leader, so another one takes the lead; check the firewall"
            );
        }
        if member.leads() && (is_hung || is_unreachable || member.is_overtaken()) {
            member.hand_over().await;
        }
        if is_hung || is_unreachable {
            volume_raft.hand_volumes_over().await;
        }
    }
}
