//! Tells members which jobs (such as webhooks, scans and sync rules) each node offers to run, and answers the requests
//! between their workers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_peers::calls;
use dockless_peers::wire::Announcement;
use dockless_peers::{Peers, Request, Response};
use dockless_registry::jobs::{Message, Offers, Rank, Topology, Unanswered, Worker, Workers};
use dockless_transport::Member;
use futures_util::StreamExt as _;
use http::StatusCode;
use parking_lot::Mutex;

/// How often the node checks whether a connected member lacks this node's current offers. Nothing is sent to members
/// that have them.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The number of members with which offers are exchanged at the same time.
const EXCHANGED_AT_ONCE: usize = 16;

/// The maximum size of a member's offers, enough for a few hundred webhooks, scans and sync rules.
const OFFERS_BYTES_MAX: usize = 256 << 10;

/// How long a node needs after its start to connect to the members that it remembers.
const MET_WITHIN: Duration = Duration::from_secs(3);

/// What is known of a member.
#[derive(Default)]
struct Known {
    offers: Option<Arc<Offers>>,
    /// The state at the last successful exchange: the start of the member's session, the id of its process, and the
    /// version of this node's announcement.
    ///
    /// If any of them changes, the offers are exchanged again.
    exchanged: Option<(u64, u64, u64)>,
    /// Whether an exchange has ended, successfully or not.
    was_asked: bool,
}

/// The part of a [`Member`] that describes its worker.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct MemberSummary {
    node: NodeId,
    name: String,
    is_cache: bool,
    is_reachable: bool,
    is_connected: bool,
    shares_accounts: bool,
}

/// The offers of the other members.
pub(crate) struct JobOffers {
    peers: Arc<Peers>,
    known: Mutex<HashMap<NodeId, Known>>,
}

impl JobOffers {
    /// Starts to exchange offers.
    pub(crate) fn start(peers: Arc<Peers>) -> Arc<Self> {
        let offers = Arc::new(Self { peers, known: Mutex::default() });
        if offers.peers.guest.is_none() {
            offers.peers.spawn("offers of jobs", offers.clone().keep_announcing());
        }
        offers
    }

    fn announcement(&self) -> Announcement {
        let offers = Offers::clone(&self.peers.registry.jobs().offers());
        Announcement { offers }
    }

    /// Sends the offers of this node to each member that connects, and to all when they change.
    async fn keep_announcing(self: Arc<Self>) {
        let mut announced = Announcement::default();
        // The version stays 0 until this node first offers a job.
        let mut version = 0;
        let mut worker =
            dockless_runtime::Worker::every(&self.peers.runtime, "exchanging offers of jobs", CHECK_EVERY)
                .woken_by_changes(self.peers.discovery.changes());
        while worker.next_round().await {
            let current = self.announcement();
            // A node that has never offered a job announces nothing, and only answers the announcements of others.
            if current != announced && (version > 0 || !current.offers.is_empty()) {
                announced = current;
                version += 1;
            }
            let mut members = self.peers.discovery.members();
            {
                let mut known = self.known.lock();
                known.retain(|node, _| members.iter().any(|member| member.node == *node));
                members.retain(|member| {
                    let exchanged = known.get(&member.node).and_then(|known| known.exchanged);
                    version > 0
                        && member.is_ready()
                        && exchanged != Some((member.session_ms, member.instance, version))
                });
            }
            let exchanges: Vec<_> =
                members.iter().map(|member| self.exchange(member, &announced, version)).collect();
            futures_util::stream::iter(exchanges).buffer_unordered(EXCHANGED_AT_ONCE).count().await;
            // Bounds the rounds while members come and go.
            self.peers.runtime.clock.sleep(CHECK_EVERY / 5).await;
        }
    }

    async fn exchange(&self, member: &Member, own: &Announcement, version: u64) {
        let answer = if self.peers.sharing.trusts_names_of(member) {
            self.peers.client.ask(&member.node, calls::ExchangeOffers::request(own)).await
        } else {
            Ok(None)
        };
        match &answer {
            Ok(Some(reply)) => self.note_offers(member.node, &reply.body),
            // Record no offers: one of the two nodes does not trust the other.
            Ok(None) => self.note_offers(member.node, b"{}"),
            Err(error) => {
                tracing::debug!(node = ?member.node, %error, "exchanging offers of jobs failed; retrying")
            }
        }
        let mut known = self.known.lock();
        let known = known.entry(member.node).or_default();
        known.was_asked = true;
        known.exchanged = answer.is_ok().then_some((member.session_ms, member.instance, version));
    }

    fn note_offers(&self, node: NodeId, body: &[u8]) {
        let Announcement { offers } = if body.len() <= OFFERS_BYTES_MAX {
            calls::ExchangeOffers::read(body).unwrap_or_default()
        } else {
            Announcement::default()
        };
        let mut known = self.known.lock();
        let known = known.entry(node).or_default();
        known.offers = Some(Arc::new(offers));
        known.was_asked = true;
    }

    /// Handles [`calls::ExchangeOffers`].
    pub(crate) fn on_offers(&self, node: NodeId, body: &[u8]) -> Response {
        self.note_offers(node, body);
        calls::ExchangeOffers::respond(&self.announcement())
    }

    /// Handles [`calls::AskWorker`], which has a `repository`, and [`calls::QueryWorker`], which has none.
    pub(crate) async fn on_request(
        &self,
        node: &NodeId,
        repository: Option<RepositoryName>,
        request: &Request,
    ) -> Response {
        let (Some(kind), Some(body)) = (request.get("kind"), calls::AskWorker::read(&request.body)) else {
            return Response::unknown();
        };
        let message = Message { kind, repository: repository.as_ref(), body };
        match self.peers.registry.jobs().answer(&node.to_string(), message).await {
            Ok(answer) => calls::AskWorker::respond(&answer),
            Err(Unanswered::Refused) => Response::unknown(),
            Err(error) => Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        }
    }

    /// Describes this node and the other members as workers. The list is settled once this node has had time to
    /// connect, and is not waiting for a first exchange of offers.
    pub(crate) fn workers(&self) -> Workers {
        let rank = |is_cache| if is_cache { Rank::Cache } else { Rank::Storage };
        let shares_state = self.peers.sharing.shares_accounts;
        let silent = self.peers.statuses.silent();
        let members = self.peers.discovery.select(|member| {
            Some(MemberSummary {
                node: member.node,
                name: member.name.clone(),
                is_cache: member.is_cache,
                is_reachable: member.is_reachable(),
                is_connected: member.connected,
                shares_accounts: member.shares_accounts,
            })
        });
        let now = self.peers.runtime.clock.monotonic();
        let has_met_all = self.peers.joined_at.is_none_or(|at| at + MET_WITHIN <= now);
        let mut is_settled = has_met_all;
        let has_offers = !self.peers.registry.jobs().offers().is_empty();
        let known = self.known.lock();
        let mut others = Vec::with_capacity(members.len());
        for MemberSummary { node, name, is_cache, is_reachable, is_connected, shares_accounts } in members {
            let known = known.get(&node);
            let is_silent = silent.contains(&node);
            let was_asked = known.is_some_and(|known| known.was_asked);
            if has_offers && is_connected && !is_silent && !was_asked {
                is_settled = false;
            }
            // Assume that a reachable member without an announcement offers nothing, because members announce their
            // offers when they connect.
            let no_offers = || (is_reachable && has_met_all).then(Arc::default);
            others.push(Worker {
                id: node.to_string(),
                name: label(&name, &node.to_string()),
                rank: rank(is_cache),
                is_reachable: is_reachable && !is_silent,
                shares_state: shares_state && shares_accounts,
                offers: known.and_then(|known| known.offers.clone()).or_else(no_offers),
            });
        }
        let id = self.peers.discovery.id().to_string();
        let rank = rank(self.peers.is_cache());
        let name = label(&self.peers.sharing.settings.name, &id);
        let own = Worker { id, name, rank, is_reachable: true, shares_state, offers: None };
        Workers { topology: Topology::Swarm, own, others, is_settled }
    }
}

/// A worker's name followed by the start of its id, because machines of a fleet may have the same name.
fn label(name: &str, id: &str) -> String {
    format!("{name} {id:.8}").trim_start().to_owned()
}
