//! Makes a raft leader step down if its disk is full or hangs, or if another member cannot reach it.
//!
//! A cluster has two raft groups, one for the registry's metadata and one for volumes. Each group has its own leader.

use std::sync::Arc;
use std::time::Duration;

use crate::volumes::VolumeRaft;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Hands the leadership over whenever this member cannot store what its cluster commits, or cannot be reached. Runs
/// until the node stops.
pub(crate) async fn step_down_when_stuck(volume_raft: Arc<VolumeRaft>) {
    let member = &volume_raft.member;
    let mut worker =
        member.worker("checking whether this leader is stuck", CHECK_EVERY).first_after(CHECK_EVERY);
    while worker.next_round().await {
        let is_hung = member.runtime.disk_watch.check().is_err();
        let is_unreachable =
            member.leads() && member.leader_reach.begin_step_down(member.runtime.clock.monotonic());
        if is_unreachable {
            tracing::warn!(
                "a member cannot connect to this leader, so another one takes the lead; check the firewall"
            );
        }
        // A member is overtaken if other members have accepted changes for some seconds while it could not.
        if member.leads() && (is_hung || is_unreachable || member.contact.is_overtaken()) {
            member.hand_over().await;
        }
        if is_hung || is_unreachable {
            volume_raft.hand_volumes_over().await;
        }
    }
}
