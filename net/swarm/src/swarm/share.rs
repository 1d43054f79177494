//! Finds out when a new member has its share: the replicas that it should hold. Until then, the member is *filling*.

use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::{Backoff, Worker};

use super::Swarm;
use crate::connection::Running;
use crate::safety::Share;

/// The pauses between two questions about the share.
const ASK_AGAIN: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// How long a node whose token names no member looks for others, before it assumes that it is the first member.
const FIRST_AFTER: Duration = Duration::from_secs(15);

impl Swarm {
    /// Finds out when a new member has its share, for as long as the process runs.
    pub(super) async fn await_share(self: Arc<Self>) {
        let mut backoff = ASK_AGAIN;
        let runtime = &self.connection.runtime;
        let mut worker = Worker::every(runtime, "waiting for the replicas of a new member", Duration::ZERO);
        while worker.next_round().await {
            let running = if self.connection.is_filling() { self.connection.running() } else { None };
            let Some(running) = running else {
                self.connection.entered.notified().await;
                backoff = ASK_AGAIN;
                worker.set_period(Duration::ZERO);
                continue;
            };
            let share = running.peers.until_stopped(Box::pin(self.share(&running))).await;
            drop(running);
            match share {
                Some(Share::Complete) if self.connection.accounts.is_caught_up() => {
                    self.connection.joining.join.record().is_filling = false;
                    // If saving fails, the next start asks again.
                    let _ = self.connection.joining.join.save().await;
                }
                // Keep the previous state, so that the first member of a swarm stays ready while it asks the second
                // member about its share.
                Some(Share::Complete | Share::Unknown) | None => {}
                Some(share) => *self.connection.joining.share.lock() = share,
            }
            worker.set_period(backoff.next_delay(&*runtime.entropy));
        }
    }

    /// Asks the members about this node's share. Returns [`Share::Unreached`] only if this node may be the first
    /// member.
    async fn share(&self, running: &Running) -> Share {
        let share = running.safety.ask_for_share().await;
        if share != Share::Unreached {
            return share;
        }
        let peers = &running.peers;
        // This node is not the first if it knows a member, or if its token has addresses: only a member prints such a
        // token.
        if !running.token.addresses.is_empty() || !peers.discovery.members().is_empty() {
            return Share::Unknown;
        }
        let has_images = peers.sharing.pushed_here().is_ok_and(|names| !names.is_empty());
        let has_searched =
            peers.joined_at.is_none_or(|at| self.connection.runtime.clock.monotonic() > at + FIRST_AFTER);
        let is_only_member = peers.is_only_member();
        // The only member already has all images that exist. Other nodes first search for `FIRST_AFTER`.
        if is_only_member && has_images {
            Share::Complete
        } else if !is_only_member && !has_searched {
            Share::Unknown
        } else {
            Share::Unreached
        }
    }
}
