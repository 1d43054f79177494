//! A leader whose disk is full or hangs, or which cannot be reached, lets another member lead.

use std::sync::Arc;
use std::time::Duration;

use crate::volumes::VolumeRaft;

const LOOK_EVERY: Duration = Duration::from_secs(1);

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
        if member.leads() && (is_hung || is_unreachable || member.contact.is_overtaken()) {
            member.hand_over().await;
        }
        if is_hung || is_unreachable {
            volume_raft.hand_volumes_over().await;
        }
    }
}
