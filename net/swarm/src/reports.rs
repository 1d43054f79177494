//! Requests and caches the members' reports on their transfers, for the page that shows a rollout to the operator.
//!
//! In a rollout, many members pull the same image. This saturates the link of the member that sends the layers, so
//! requests to and from that member are slow. A request therefore outlives the page load that caused it, and the next
//! load shows its result.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::Digest;
use dockless_peers::Peers;
use dockless_peers::calls;
use dockless_rest::nodes::NodeProgress;
use dockless_runtime::{Lru, timeout};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The maximum number of members that are asked for a report. The page asks again every few seconds.
pub(crate) const MEMBERS_MAX: usize = 50;

/// The maximum number of layers in a report or in a request for one. Images have at most 127 layers.
pub(crate) const LAYERS_MAX: usize = 128;

/// How long a page waits for a report.
const AWAITED_FOR: Duration = Duration::from_secs(1);

/// The time limit for a request. A cached report is also shown for at most this long.
const REPORT_MAX: Duration = Duration::from_secs(15);

/// The reports, and the requests for them.
pub(crate) struct Reports {
    peers: Arc<Peers>,
    /// The latest report of each member, with the time of its arrival.
    latest: Lru<NodeId, (Duration, NodeProgress)>,
    /// The running requests. A channel is closed when its request has ended.
    requests: Mutex<HashMap<NodeId, watch::Receiver<()>>>,
    /// The layers that were being transferred at the last page load.
    pub(crate) layers: Mutex<BTreeSet<Digest>>,
}

impl Reports {
    pub(crate) fn new(peers: Arc<Peers>) -> Arc<Self> {
        let (requests, layers) = Default::default();
        Arc::new(Self { peers, latest: Lru::new(2 * MEMBERS_MAX), requests, layers })
    }

    /// What a member transfers, and which of `layers` it has. If the member answers late, returns its previous report.
    pub(crate) async fn of(
        self: &Arc<Self>,
        node: NodeId,
        layers: &BTreeSet<Digest>,
    ) -> Option<NodeProgress> {
        let mut request = self.request(node, layers);
        let clock = &*self.peers.runtime.clock;
        let _ = timeout(clock, AWAITED_FOR, request.changed()).await;
        let (at, progress) = self.latest.get(&node)?;
        (clock.monotonic() < at + REPORT_MAX).then_some(progress)
    }

    /// Requests a member's report, unless a request is already running. The returned channel closes when it ends.
    fn request(self: &Arc<Self>, node: NodeId, layers: &BTreeSet<Digest>) -> watch::Receiver<()> {
        let mut requests = self.requests.lock();
        requests.retain(|_, request| request.has_changed().is_ok());
        let begin = || {
            let this = self.clone();
            let (running, request) = watch::channel(());
            let layers = Vec::from_iter(layers.iter().map(Digest::as_str)).join(",");
            self.peers.spawn("report on a rollout", async move {
                let request = calls::ShowProgress::request(&layers, REPORT_MAX);
                if let Ok(Some(mut progress)) = this.peers.client.json(&node, request).await {
                    progress.transfers.truncate(LAYERS_MAX);
                    this.latest.insert(node, (this.peers.runtime.clock.monotonic(), progress));
                }
                drop(running);
            });
            request
        };
        requests.entry(node).or_insert_with(begin).clone()
    }
}
