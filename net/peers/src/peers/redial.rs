//! Dials lost (unreachable) members as soon as a request needs them, because the regular attempts to reconnect may be
//! many seconds apart. A dial first sends a probe, a trivial request, and connects if the member answers.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_runtime::{Lru, timeout};
use dockless_transport::Member;
use tokio::sync::watch;

use super::Peers;
use super::liveness::{GONE_AFTER, is_response};
use crate::calls;

/// The minimum time between two dials of one member.
const DIALLED_EVERY: Duration = Duration::from_secs(2);

/// A request waits this many round trips for the member's first sign of life. A new connection takes three. The wait is
/// clamped to `GRACE_MIN` and `GRACE_MAX`.
const ROUND_TRIPS: u32 = 6;
const GRACE_MIN: Duration = Duration::from_millis(50);
const GRACE_MAX: Duration = Duration::from_secs(1);

/// The wait for the first sign of life if this process has never been connected to the member.
const GRACE_UNMEASURED: Duration = Duration::from_millis(250);

/// How long a request waits for the connection to a member that has answered. An earlier attempt may have to time out.
const CONNECTED_WITHIN: Duration = Duration::from_secs(12);
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The number of members that are remembered: more than a node knows.
const REMEMBERED_MAX: usize = 2_048;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Probing,
    /// The member has answered the probe.
    Connecting,
    Ended,
}

/// The dials of lost members.
pub struct Redials {
    /// The latest dial of each member, and when it began.
    latest: Lru<NodeId, (Duration, watch::Receiver<Stage>)>,
    /// When a dial of each member last got no answer, in milliseconds since 1970.
    failed_ms: Lru<NodeId, u64>,
}

impl Default for Redials {
    fn default() -> Self {
        Self { latest: Lru::new(REMEMBERED_MAX), failed_ms: Lru::new(REMEMBERED_MAX) }
    }
}

impl Peers {
    /// Dials a lost member, unless that was just done. Returns when it is connected, or after a few round trips without
    /// a sign of life.
    pub async fn redial(self: &Arc<Self>, member: &Member) {
        let clock = &*self.runtime.clock;
        let (began, mut stage) = self.current_dial(member.node);
        let grace = match member.round_trip {
            Some(round_trip) => (round_trip * ROUND_TRIPS).clamp(GRACE_MIN, GRACE_MAX),
            None => GRACE_UNMEASURED,
        };
        let remaining = (began + grace).saturating_sub(clock.monotonic());
        // The result is ignored: the stage is checked below.
        let _ = timeout(clock, remaining, async {
            stage.wait_for(|stage| *stage != Stage::Probing).await.is_ok()
        })
        .await;
        if *stage.borrow() == Stage::Connecting {
            // An error means that the node is leaving its swarm.
            let _ = stage.wait_for(|stage| *stage == Stage::Ended).await;
        }
    }

    /// Whether a member is confirmed to be gone: it is silent, or a dial has failed since it was last seen. Dials the
    /// member if necessary, since a node that has just started has dialled nobody.
    pub async fn confirm_gone(self: &Arc<Self>, member: &Member) -> bool {
        if member.is_reachable() {
            return self.silence(&member.node) >= GONE_AFTER;
        }
        let has_failed = || self.redials.failed_ms.get(&member.node) >= Some(member.seen_ms);
        if !has_failed() {
            let (_, mut stage) = self.current_dial(member.node);
            // An error means that the node is leaving its swarm.
            let _ = stage.wait_for(|stage| *stage != Stage::Probing).await;
        }
        has_failed()
    }

    /// The start time and the stage of a member's dial. Starts a new dial unless the last one is recent or still
    /// connecting.
    fn current_dial(self: &Arc<Self>, node: NodeId) -> (Duration, watch::Receiver<Stage>) {
        let now = self.runtime.clock.monotonic();
        if let Some((began, stage)) = self.redials.latest.get(&node)
            && (now < began + DIALLED_EVERY || *stage.borrow() == Stage::Connecting)
        {
            return (began, stage);
        }
        let (progress, stage) = watch::channel(Stage::Probing);
        self.redials.latest.insert(node, (now, stage.clone()));
        let peers = self.clone();
        self.spawn("dial a lost member", async move {
            if is_response(&peers.client.ask(&node, calls::Probe::request()).await) {
                progress.send_replace(Stage::Connecting);
                peers.connect_again(&node).await;
            } else {
                peers.redials.failed_ms.insert(node, peers.runtime.clock.unix_ms());
            }
            progress.send_replace(Stage::Ended);
        });
        (now, stage)
    }

    async fn connect_again(&self, node: &NodeId) {
        let clock = &*self.runtime.clock;
        let until = clock.monotonic() + CONNECTED_WITHIN;
        while clock.monotonic() < until {
            if self.discovery.reach(node).await.is_some() {
                self.heard(node);
                self.statuses.note_heard(node);
                return;
            }
            clock.sleep(RETRY_AFTER).await;
        }
    }
}
