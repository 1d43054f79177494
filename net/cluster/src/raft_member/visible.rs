//! Delays the acknowledgement of a change until the other nodes have applied it too, so that a client may send its next
//! request to any of them. A node *shows* a change once it has applied it. A node that is too slow is skipped until it
//! keeps up again.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::Worker;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::RaftMember;
use crate::entry::Node;
use crate::message::{Answer, Request};

/// How long an acknowledgement waits for the other nodes.
pub(crate) const SHOWN_WITHIN: Duration = Duration::from_millis(500);

/// How often a skipped node is asked whether it keeps up again. A load balancer takes longer than this to notice that
/// the node has recovered.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Which changes the other nodes have applied.
pub(crate) struct Visible {
    /// The log index of the latest change that is waiting to be acknowledged.
    wanted: watch::Sender<u64>,
    /// The log index of the latest change that all other nodes have applied, not counting the skipped nodes.
    shown: watch::Sender<u64>,
    /// The nodes that did not answer in time. Acknowledgements do not wait for them.
    skipped: Mutex<HashSet<u64>>,
}

impl Default for Visible {
    fn default() -> Self {
        Self { wanted: watch::Sender::new(0), shown: watch::Sender::new(0), skipped: Mutex::default() }
    }
}

impl RaftMember {
    /// Waits until the other nodes show a change that this node has applied.
    pub(crate) async fn until_shown(&self, index: u64) {
        let mut shown = self.visible.shown.subscribe();
        self.visible.wanted.send_if_modified(|wanted| {
            let is_later = index > *wanted;
            *wanted = index.max(*wanted);
            is_later
        });
        tokio::select! {
            () = self.stopping.requested() => {}
            // The wait cannot fail: `self` owns the sender.
            _ = shown.wait_for(|shown| *shown >= index) => {}
        }
    }

    /// Waits for the other voters to apply the pending changes. One round of requests covers all changes that wait.
    pub(crate) async fn watch_visible(self: Arc<Self>) {
        let mut worker = Worker::on_demand(&self.runtime, "waiting for the members to show a change")
            .woken_by_changes(self.visible.wanted.subscribe())
            .until(self.stopping.clone());
        while worker.next_round().await {
            let index = *self.visible.wanted.borrow();
            let members = self.members();
            let skipped = self.visible.skipped.lock().clone();
            let voters =
                members.voters.iter().flatten().filter(|id| **id != self.id && !skipped.contains(*id));
            let asking = voters.filter_map(|id| Some((*id, members.nodes.get(id)?)));
            // Each request yields the id of its node if that node is too slow.
            let asking = asking.map(async |(id, node)| (!self.shows(node, index).await).then_some(id));
            for id in join_all(asking).await.into_iter().flatten() {
                if self.visible.skipped.lock().insert(id) {
                    self.runtime.spawn("cluster member that is behind", self.clone().skip_while_behind(id));
                }
            }
            self.visible.shown.send_replace(index);
        }
    }

    /// Polls a skipped node until it keeps up. Acknowledgements then wait for it again, because clients are sent to it
    /// again.
    async fn skip_while_behind(self: Arc<Self>, id: u64) {
        while !self.stopping.is_requested() {
            self.pause(ASK_EVERY).await;
            let Some(node) = self.members().nodes.remove(&id) else { break };
            if self.shows(&node, self.applied()).await {
                break;
            }
        }
        self.visible.skipped.lock().remove(&id);
    }

    /// Whether a node confirms in time that it has applied the entries up to `index`.
    async fn shows(&self, node: &Node, index: u64) -> bool {
        let request = Request::Follow { applied: index };
        matches!(self.peers.ask(node, &request, &[], SHOWN_WITHIN).await, Ok(Answer::Done))
    }
}
