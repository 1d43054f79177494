//! A change is acknowledged once the other nodes have applied it too, so that a client may send its next request to any of
//! them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;

use crate::entry::Node;
use crate::member::Member;
use crate::message::{Answer, Request};

/// How long an acknowledgement waits for the other nodes.
pub(crate) const SHOWN_WITHIN: Duration = Duration::from_millis(500);

/// How long acknowledgements do not wait for a node that did not answer in time.
const SKIPPED_FOR: Duration = Duration::from_secs(10);

/// Which changes the other nodes have applied.
pub(crate) struct Visible {
    /// The number of the latest change whose acknowledgement waits.
    wanted: watch::Sender<u64>,
    /// The number of the latest change that the other nodes have applied, or were too slow for.
    shown: watch::Sender<u64>,
}

impl Default for Visible {
    fn default() -> Self {
        Self { wanted: watch::Sender::new(0), shown: watch::Sender::new(0) }
    }
}

impl Member {
    /// Waits until the other nodes show a change that this one has applied.
    pub(crate) async fn until_shown(&self, index: u64) {
        let mut shown = self.visible.shown.subscribe();
        self.visible.wanted.send_if_modified(|wanted| {
            let is_later = index > *wanted;
            *wanted = index.max(*wanted);
            is_later
        });
        tokio::select! {
            () = self.stopping.requested() => {}
            // The sender is in `self`.
            _ = shown.wait_for(|shown| *shown >= index) => {}
        }
    }

    /// Asks the other nodes for all changes that wait at the same time.
    pub(crate) async fn watch_visible(self: Arc<Self>) {
        let mut wanted = self.visible.wanted.subscribe();
        // By id, until when they are skipped.
        let mut away: HashMap<u64, Duration> = HashMap::new();
        loop {
            tokio::select! {
                () = self.stopping.requested() => return,
                changed = wanted.changed() => if changed.is_err() { return },
            }
            let index = *wanted.borrow_and_update();
            let now = self.runtime.clock.monotonic();
            away.retain(|_, until| *until > now);
            let members = self.members();
            let voters =
                members.voters.iter().flatten().filter(|id| **id != self.id && !away.contains_key(id));
            let asking = voters.filter_map(|id| Some((*id, members.nodes.get(id)?)));
            let asking = asking.map(async |(id, node)| (!self.shows(node, index).await).then_some(id));
            let behind = join_all(asking).await.into_iter().flatten();
            let until = self.runtime.clock.monotonic() + SKIPPED_FOR;
            away.extend(behind.map(|id| (id, until)));
            self.visible.shown.send_replace(index);
        }
    }

    async fn shows(&self, node: &Node, index: u64) -> bool {
        let request = Request::Follow { applied: index };
        matches!(self.peers.ask(node, &request, &[], SHOWN_WITHIN).await, Ok(Answer::Done))
    }
}
