//! Finds out whether a new storage member has its share: the replicas that it should hold. The member asks the others
//! what they are still copying, and then checks its own layers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dockless_meta::NodeId;
use dockless_overlay::ASKED_MAX;
use dockless_peers::calls::{self, HEARTBEAT_EVERY};
use dockless_peers::wire::ShareProgress;
use dockless_peers::{JOINED_WITHIN, Request, Response, ids};
use dockless_runtime::{Lru, Worker};
use dockless_transport::Member;

use super::Safety;

/// The number of new members that are remembered.
const NEWCOMERS_MAX: usize = 256;

/// The new members that have asked for their share, keyed by id and session (which changes at each restart). The flag
/// says whether this node has planned its replicas again for that member.
pub(crate) struct Newcomers(Lru<(NodeId, u64), Arc<AtomicBool>>);

impl Default for Newcomers {
    fn default() -> Self {
        Self(Lru::new(NEWCOMERS_MAX))
    }
}

/// What a new member knows about its share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    Complete,
    /// Replicas are still arriving. Has the highest number of pending repositories that any member reports, and an
    /// example.
    Arriving(usize, Option<String>),
    /// The members are done, but a layer is not on this node's disk. The text names the layer and the reason.
    Lacking(String),
    /// Not all members have reported their progress.
    Unknown,
    /// No member answers.
    Unreached,
}

impl Safety {
    /// Handles [`calls::ShowShare`]. A new member may replace a member that is away. So the replicas on members that do
    /// not answer now are recreated elsewhere at once.
    pub(crate) fn on_share_request(self: &Arc<Self>, member: Option<&Member>, request: &Request) -> Response {
        let instance = request.get("instance").and_then(|text| text.parse().ok());
        // Ignore the member until it has described itself since its last start (`instance`), because its permissions
        // and role come from that description.
        let member = member.filter(|member| member.is_ready() && Some(member.instance) == instance);
        let is_planned = member.is_some_and(|member| {
            let mut is_new = false;
            let is_planned =
                self.newcomers.0.get_or_insert_with(&(member.node, member.session_ms), 0, || {
                    is_new = true;
                    Arc::default()
                });
            if is_new {
                self.peers.spawn(
                    "replicas for a new member",
                    self.clone().plan_for(member.clone(), is_planned.clone()),
                );
            }
            is_planned.load(Ordering::SeqCst)
        });
        let members =
            self.peers.connected().into_iter().filter(|other| !other.is_cache && self.peers.answers(other));
        let (pending, example) = self.replication.refilling(member);
        calls::ShowShare::respond(&ShareProgress {
            pending: is_planned.then_some(pending),
            example,
            members: members.count(),
        })
    }

    async fn plan_for(self: Arc<Self>, newcomer: Member, is_planned: Arc<AtomicBool>) {
        self.heartbeats.call(self.partners()).await;
        self.forget_replaced().await;
        let mut worker =
            Worker::every(&self.peers.runtime, "planning the replicas of a new member", HEARTBEAT_EVERY);
        while worker.next_round().await {
            let planned = self.replication.refill(&newcomer);
            worker.record(&planned);
            if planned.is_ok() {
                break;
            }
        }
        is_planned.store(true, Ordering::SeqCst);
    }

    /// Asks the connected members whether they are still copying replicas, and then checks this node's own layers.
    pub(crate) async fn ask_for_share(&self) -> Share {
        let mut members = self.peers.connected();
        // A member that is silent for a moment may have more replicas for this node.
        let is_interrupted = members.iter().any(|member| self.may_return(member));
        members.retain(|member| member.connected && self.peers.answers(member));
        let Some(met_ms) = members.iter().map(|member| member.session_ms).min() else {
            return Share::Unreached;
        };
        let clock = &self.peers.runtime.clock;
        let request = calls::ShowShare::request(self.peers.discovery.instance());
        let has_settled = clock.unix_ms() > met_ms + JOINED_WITHIN.as_millis() as u64;
        let replies = self.peers.client.ask_all(&ids(&members), request).await;
        let mut pending = 0;
        let mut expected = 0;
        let mut is_known = !is_interrupted && replies.answered.len() == members.len();
        let mut first_example = None;
        for (_, reply) in replies.answered {
            match reply.json() {
                Ok(ShareProgress { pending: Some(count), example, members }) => {
                    first_example = first_example.or(example);
                    pending = pending.max(count);
                    expected = expected.max(members);
                }
                Ok(_) | Err(_) => is_known = false,
            }
        }
        if pending > 0 {
            return Share::Arriving(pending, first_example.map(|text| text.replace(char::is_control, " ")));
        }
        if !is_known {
            return Share::Unknown;
        }
        // Wait for the remaining members only shortly after joining. Otherwise this node would stay unready for ever if
        // it cannot reach a member or get its accounts.
        if !has_settled && !self.has_met_all(&members, expected).await {
            return Share::Unknown;
        }
        // Check the layers here too: a member can only copy those that it has.
        match self.replication.complete_own_layers().await {
            Ok(None) => Share::Complete,
            Ok(Some(layer)) => Share::Lacking(layer),
            Err(_) => Share::Unknown,
        }
    }

    /// Whether this node knows as many storage members as the other members do, and has the same user accounts as they
    /// have. Its share depends on both.
    async fn has_met_all(&self, members: &[Member], expected: usize) -> bool {
        let sharers =
            members.iter().filter(|member| self.peers.sharing.shares_accounts && member.shares_accounts);
        let sharers = BTreeSet::from_iter(sharers.map(|member| member.node));
        let storage_members = members.iter().filter(|member| !member.is_cache).count();
        if storage_members < expected.min(ASKED_MAX) {
            return false;
        }
        let answers = self.heartbeats.call(sharers.clone()).await;
        answers.into_values().filter(|has_same_accounts| *has_same_accounts).count() == sharers.len()
    }
}
