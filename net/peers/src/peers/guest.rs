//! The guest role: a node that pulls through a swarm without being a member. Guests are connected to each other like
//! members, but do not trust each other.
//!
//! No request between guests names a repository. A guest shows a permit (a member's proof that it may read a blob) and
//! asks whether the receiver has the blob, or will fetch it. It also reads the blob, and takes a place in a chain.
//! Guests neither send nor answer the other requests of members.
//!
//! When two guests want a blob at once, one *yields*: it leaves the download to the other, and gets the blob from
//! there. Among many guests, each *follows* the head of its chain instead, and asks nobody else.

mod permits;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::guests::{GuestStatus, KnownGuest};
use dockless_runtime::{Clock, Lru, async_trait};
use dockless_transport::{Member, NodeKey, Permit};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;

use self::permits::Permits;
use crate::calls::{self, Reply};
use crate::client::PeerError;
use crate::ledger;
use crate::peers::Peers;
use crate::peers::liveness::{Asked, SILENT_AFTER};
use crate::wire::{PermitRequest, PermitResponse};

/// The placeholder that guests send where the protocol of members has a repository name.
pub(crate) const NO_REPOSITORY: &str = "guest";

/// How long a guest that did not answer in time is skipped. After this time, its connection counts as lost.
const SILENT_FOR: Duration = Duration::from_secs(60);

/// The number of silent guests that are remembered.
const SILENT_MAX: usize = 1_000;

/// The number of running permit requests that are remembered: enough for each layer of an image and each guest that is
/// asked.
const SHOWING_MAX: usize = 4_000;

/// How often a guest asks again for one blob after it has yielded.
const YIELDS_MAX: usize = 3;

/// A guest's interface to the members of the swarm.
#[async_trait]
pub trait Host: Send + Sync {
    /// Asks a member for a permit, with the credentials of the client that pulls from `repository`.
    async fn permit(&self, repository: &RepositoryName, digest: &Digest) -> Option<String>;

    /// Tells the members where this guest listens. Returns other guests; `None` if no member answers.
    async fn greet(&self, addresses: Vec<SocketAddr>) -> Option<Vec<KnownGuest>>;

    /// The result of the last greeting.
    fn status(&self) -> GuestStatus;

    /// Whether a member has said that the guests' token was replaced. Permits are then refused, because a machine that
    /// was excluded from the swarm can still sign permits for the old token.
    fn is_token_replaced(&self) -> bool;
}

/// What a guest has instead of a membership.
pub struct Guest {
    /// The guest's key, which is new after each start.
    pub key: NodeKey,
    /// The connection to the members.
    pub host: Arc<dyn Host>,
    /// This guest's permits, and those that other guests have shown.
    pub permits: Permits,
    /// When each guest last failed to answer in time.
    silent: Lru<NodeId, Duration>,
    /// The latest request that shows a permit, by receiver and blob.
    showing: Lru<(NodeId, Digest), Showing>,
    /// For each blob, the latest request to the head of the chain.
    following: Lru<Digest, Showing>,
    /// For each blob, the guest to which this one has last left the download.
    yielded: Lru<Digest, NodeId>,
}

/// A request that shows a permit.
#[derive(Clone)]
struct Showing {
    /// When the permit expires, in milliseconds since 1970.
    expires_ms: u64,
    /// Closes when the request has ended. Nothing is ever sent on it.
    ended: watch::Receiver<()>,
}

impl Showing {
    fn is_running(&self) -> bool {
        self.ended.has_changed().is_ok()
    }
}

impl Guest {
    /// Creates a guest with `key` that trusts the permits of `issuer`.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, key: NodeKey, issuer: NodeId, host: Arc<dyn Host>) -> Self {
        let silent = Lru::new(SILENT_MAX);
        let showing = Lru::new(SHOWING_MAX);
        let following = Lru::new(SHOWING_MAX);
        let yielded = Lru::new(SHOWING_MAX);
        Self {
            permits: Permits::new(clock, key.id(), issuer),
            key,
            host,
            silent,
            showing,
            following,
            yielded,
        }
    }

    /// Records the permit of another guest, and returns its blob; `None` if it is invalid.
    pub fn accept_permit(&self, node: &NodeId, permit: &str) -> Option<Digest> {
        if self.host.is_token_replaced() { None } else { self.permits.accept(node, permit) }
    }

    /// Finds a guest that has a blob and passes `is_wanted`, and returns it with the blob's size from the manifest. The
    /// requests also show this node's permit to the guests of its zone, so that they exchange pieces with it.
    pub async fn find_holder(
        self: &Arc<Self>,
        peers: &Arc<Peers>,
        repository: &RepositoryName,
        digest: &Digest,
        is_wanted: impl Fn(&NodeId) -> bool,
    ) -> Option<(Member, u64)> {
        let (_, size) = ledger::stated(&peers.registry, repository, digest)?;
        // A small blob is not worth the requests, and a blob that another repository has here needs no download.
        if size < crate::wire::EXCHANGED_BYTES_MIN || peers.repository_with(digest).is_some() {
            return None;
        }
        let is_silent = |node: &NodeId| self.is_silent(peers, node);
        let mut others = peers.connected();
        others.retain(|other| peers.is_near(other) && is_wanted(&other.node) && !is_silent(&other.node));
        others.truncate(dockless_overlay::ASKED_MAX);
        if others.is_empty() {
            return None;
        }
        let permit = self.permits.keep_own(repository, &self.host.permit(repository, digest).await?)?;
        let ask = |other: Member| {
            let (running, _) = self.begin_showing(other.node, &permit);
            self.clone().show_permit(peers.clone(), other, permit.clone()).inspect(|_| drop(running))
        };
        let mut asking: FuturesUnordered<_> = others.iter().cloned().map(ask).collect();
        for _ in 0..=YIELDS_MAX {
            while let Some(answer) = asking.next().await {
                if let Some(holder) = answer {
                    peers.spawn("permits for other guests", asking.for_each(|_| std::future::ready(())));
                    return Some((holder, size));
                }
            }
            // If this guest has yielded to another, ask that guest once more. It may have said no before its own client
            // asked for the blob, and then both guests would fetch it.
            let fetcher = self.yielded.get(digest)?;
            self.yielded.remove(digest);
            asking.push(ask(others.iter().find(|other| other.node == fetcher)?.clone()));
        }
        None
    }

    /// Asks `head`, the first guest of this guest's chain, to fetch a blob. Returns whether it has or is receiving the
    /// blob.
    pub async fn follow(
        &self,
        peers: &Peers,
        head: &NodeId,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> bool {
        let permit = self.host.permit(repository, digest).await;
        let Some(permit) = permit.and_then(|permit| self.permits.keep_own(repository, &permit)) else {
            return false;
        };
        let (_running, showing) = self.begin_showing(*head, &permit);
        self.following.insert(digest.clone(), showing);
        let request = calls::FetchPermitted::request(&PermitRequest { permit: permit.to_string() });
        let asking = Box::pin(peers.client.ask(head, request));
        let answer = peers.unless_silent(head, Asked::Content, SILENT_AFTER, asking).await;
        self.on_answer(peers, head, answer)
    }

    /// Whether this guest is waiting for its head to begin a blob. It must not let the head wait in turn.
    pub fn is_following(&self, digest: &Digest) -> bool {
        self.following.get(digest).is_some_and(|showing| showing.is_running())
    }

    /// Whether a guest has lately failed to answer in time.
    pub fn is_silent(&self, peers: &Peers, node: &NodeId) -> bool {
        self.silent.get(node).is_some_and(|at| peers.runtime.clock.monotonic() < at + SILENT_FOR)
    }

    /// Whether this guest leaves the download of a blob to `asker`, and will ask `asker` for the blob.
    ///
    /// A guest yields while it awaits answers itself, and only to a lower id, so that guests do not wait for each other
    /// in a circle.
    pub fn yields_to(&self, asker: &NodeId, digest: &Digest) -> bool {
        let is_asking = self.showing.any(|(_, shown), showing| shown == digest && showing.is_running());
        let yields = is_asking && *asker < self.key.id();
        if yields {
            self.yielded.insert(digest.clone(), *asker);
        }
        yields
    }

    /// Shows `node` the permit for a blob, or waits for the request that does so. Until then, `node` would refuse an
    /// exchange.
    pub async fn show_permit_once(self: &Arc<Self>, peers: &Arc<Peers>, node: &NodeId, digest: &Digest) {
        let Some((_, permit)) = self.permits.own(digest) else { return };
        match self.showing.get(&(*node, digest.clone())) {
            Some(mut showing) if showing.expires_ms == permit.expires_ms => {
                // The only possible result is that the channel has closed.
                let _ = showing.ended.changed().await;
            }
            _ if self.is_silent(peers, node) => {}
            _ => {
                let (_running, _) = self.begin_showing(*node, &permit);
                Box::pin(self.clone().show_permit(peers.clone(), peers.member(node), permit)).await;
            }
        }
    }

    /// Records a request that shows `node` a permit. It counts as running until the returned sender is dropped.
    fn begin_showing(&self, node: NodeId, permit: &Permit) -> (watch::Sender<()>, Showing) {
        let (running, ended) = watch::channel(());
        let showing = Showing { expires_ms: permit.expires_ms, ended };
        self.showing.insert((node, permit.digest.clone()), showing.clone());
        (running, showing)
    }

    /// Shows a permit to the guest `other`, and returns that guest if it has the blob.
    async fn show_permit(
        self: Arc<Self>,
        peers: Arc<Peers>,
        other: Member,
        permit: Permit,
    ) -> Option<Member> {
        let request = calls::ShowPermit::request(&PermitRequest { permit: permit.to_string() });
        let answer = peers.client.ask(&other.node, request).await;
        self.on_answer(&peers, &other.node, answer).then_some(other)
    }

    /// Handles the answer to a permit. Returns whether `node` has the blob.
    fn on_answer(
        &self,
        peers: &Peers,
        node: &NodeId,
        answer: Result<Option<Reply<PermitResponse>>, PeerError>,
    ) -> bool {
        if matches!(answer, Err(PeerError::Timeout(_))) {
            self.silent.insert(*node, peers.runtime.clock.monotonic());
        }
        let Some(response) = answer.ok().flatten().and_then(|reply| reply.json().ok()) else { return false };
        if let Some(their_permit) = &response.permit {
            self.accept_permit(node, their_permit);
        }
        response.has
    }
}

impl Peers {
    /// Any repository of this node that has a blob.
    pub fn repository_with(&self, digest: &Digest) -> Option<RepositoryName> {
        self.registry.stored().view().ok()?.blob_holders(digest, None, 1).ok()?.pop()
    }

    /// Whether a node must get no piece of a blob, although it takes part in the blob's exchange. That applies to a
    /// guest without a permit.
    pub fn withholds(&self, node: &NodeId, digest: &Digest) -> bool {
        self.guest.as_ref().is_some_and(|guest| !guest.permits.allows(node, digest))
    }

    /// The name of a repository as other nodes may learn it.
    pub fn public_name<'a>(&self, repository: &'a RepositoryName) -> &'a str {
        if self.guest.is_some() { NO_REPOSITORY } else { repository.as_str() }
    }
}
