//! Connects a node to its swarm, and starts and stops the components (parts) that run while the node is a member.
//!
//! A swarm is a peer-to-peer group of nodes, its members, which share a secret. The secret can be rotated (replaced) in
//! order to exclude members. A guest is a node that pulls through a swarm without being a member.
//! A *name* is a tag or a manifest digest.

mod guests;
mod rollout;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dockless_accounts::SharedAccounts;
use dockless_exchange::Pieces;
use dockless_meta::{Member as Identity, NodeId};
use dockless_peers::calls::HEARTBEAT_EVERY;
use dockless_peers::{
    Absentees, Clocks, DanglingTags, Departures, ExpiringStream, Guest, Liveness, Locator, MemberClient,
    NodeStatuses, Peers, Received, Redials, Role, Sent, Settings, Sharing, Stamps, State,
};
use dockless_registry::{Access, InternalRegistry, Source, TagGuard};
use dockless_runtime::metric::{Counter, Gauge};
use dockless_runtime::{Backoff, MetricRegistry, Runtime, ShutdownTrigger, Worker, shutdown};
use dockless_transport::links::StartLinks;
use dockless_transport::{
    Discovery, Incoming, IncomingStream, LookupCounters, Member, StartError, position_of_node,
};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, mpsc, watch};

use crate::builds::Builds;
use crate::downloader::Downloader;
use crate::error::SwarmError;
use crate::heartbeats::Heartbeats;
use crate::jobs::JobOffers;
use crate::joining::Joining;
use crate::majority::{Majority, OpenAttempts};
use crate::names::NameResolver;
use crate::pair::Pair;
use crate::replication::state::ReplicaState;
use crate::replication::{Replication, ReplicationParts};
use crate::reports::Reports;
use crate::rotation::{SecretWatch, StoredGeneration};
use crate::safety::Safety;
use crate::safety::share::Newcomers;
use crate::uploads::{self, Uploads};
use crate::{Token, releases, rotation as secrets, tombstones};

/// How long to wait for the port to become free after leaving a swarm. The port stays in use until the task that owns
/// it is next scheduled.
const PORT_FREE_WITHIN: Duration = Duration::from_secs(30);

/// The delay before the list of members is saved. Several members often connect at the same time, and their addresses
/// follow a moment later.
const SETTLED_WITHIN: Duration = Duration::from_secs(1);

/// The same delay for a new member. After a crash, only saved members get a rotated secret, or are asked for it.
const NEW_MEMBER_SAVED_WITHIN: Duration = Duration::from_millis(100);

/// How often the list of members is saved.
const REMEMBER_EVERY: Duration = Duration::from_secs(30);

/// The retries of a failed save. They are frequent, so that the problem ends soon after a full disk has room again.
const SAVE_RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(5));

/// How a node enters its swarm.
#[derive(PartialEq, Eq)]
pub(crate) enum JoinKind {
    /// The node has just created the swarm.
    Founder,
    /// The node connects to an existing swarm.
    Joiner,
    /// A joiner whose process has just started. Members may have been excluded meanwhile.
    Returner,
}

/// The parts of a node while it is in a swarm. Each part uses only the parts listed before it.
pub(crate) struct Running {
    pub(crate) token: Token,
    pub(crate) peers: Arc<Peers>,
    pub(crate) secrets: Arc<SecretWatch>,
    pub(crate) pair: Arc<Pair>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) jobs: Arc<JobOffers>,
    pub(crate) locator: Arc<Locator>,
    pub(crate) names: Arc<NameResolver>,
    pub(crate) majority: Arc<Majority>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) pieces: Arc<Pieces>,
    pub(crate) downloader: Arc<Downloader>,
    pub(crate) builds: Arc<Builds>,
    pub(crate) reports: Arc<Reports>,
    /// Counts the repositories that lack replicas.
    pub(crate) safety: Arc<Safety>,
}

impl Running {
    /// Saves the list of members, and the lists of those that have left or are away.
    pub(crate) async fn save_members(&self, state: &State) -> io::Result<()> {
        state.save("departed", &self.peers.departures.departed()).await?;
        self.peers.absentees.save(state).await?;
        state.keep_members(&self.peers.discovery.members()).await
    }
}

/// A node's connection to its swarm. It is made anew when the secret, the key or the logins of the node change.
pub(crate) struct Connection {
    pub(crate) runtime: Runtime,
    pub(crate) settings: Arc<Settings>,
    pub(crate) access: Arc<Access>,
    pub(crate) accounts: Arc<SharedAccounts>,
    pub(crate) state: State,
    pub(crate) joining: Joining,
    pub(crate) under_replicated: Gauge,
    received: Received,
    pub(crate) received_total: Counter,
    sent: Sent,
    offered: Counter,
    lookups: LookupCounters,
    pub(crate) uploads: Arc<Uploads>,
    attempts: OpenAttempts,
    /// Receives the connections of other members.
    connections: mpsc::Sender<IncomingStream>,
    /// Receives the connections of guests.
    pub(crate) guests: OnceLock<mpsc::Sender<dockless_transport::GuestStream>>,
    /// Set if this node is a guest itself.
    pub(crate) guest: OnceLock<Arc<Guest>>,
    /// Starts another transport. Set only if the node does not use libp2p.
    pub(crate) links: OnceLock<Arc<StartLinks>>,
    /// The registry, and the sources (such as container engines) whose images this node offers to members.
    pub(crate) registry: OnceLock<(InternalRegistry, Vec<Arc<dyn Source>>)>,
    running: RwLock<Option<(Arc<Running>, ShutdownTrigger)>>,
    /// Held while the membership changes.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Whether this process has left a swarm, whose port may still be in use for a moment.
    has_left: AtomicBool,
    /// Whether the node is in a swarm, even while nothing runs because its secret or key changes.
    pub(crate) is_member: AtomicBool,
    /// A hash of the registry settings in this node's configuration. The node reports it in its status.
    pub(crate) rules_hash: Arc<AtomicU64>,
    /// The mirrored registries, as last announced to the other members.
    upstreams: Mutex<Vec<String>>,
    /// How often this process has switched to a new secret.
    pub(crate) rotations: Arc<AtomicU64>,
    /// The token with which the node could not connect again, and why.
    pub(crate) failed_reconnection: Mutex<Option<(Token, String)>>,
    /// Notified when an attempt to connect to the swarm ends, whether it succeeded or failed.
    pub(crate) connected: Notify,
    /// Notified only when an attempt succeeds. Wakes the task that waits for a new member's share of the replicas.
    pub(crate) entered: Notify,
}

impl Connection {
    pub(crate) fn new(
        runtime: Runtime,
        settings: Settings,
        directory: PathBuf,
        access: Arc<Access>,
        connections: mpsc::Sender<IncomingStream>,
        metrics: &MetricRegistry,
    ) -> Arc<Self> {
        let received = Received::default();
        let sent = Sent::default();
        let offered = Counter::default();
        let lookups = LookupCounters::default();
        let under_replicated = Gauge::default();
        let help = "Bytes of blobs that came from other members";
        metrics.register("swarm_received_bytes", help, received.clone());
        metrics.register("swarm_requests", "HTTP requests to other members", sent.clone());
        let help = "Names and manifests that were offered to replica holders";
        metrics.register("swarm_offered", help, offered.clone());
        metrics.register("swarm_lookups", "Lookups of names and holders in the swarm", lookups.ended.clone());
        let help = "Requests to other members for these lookups";
        metrics.register("swarm_lookup_requests", help, lookups.requests.clone());
        let help = "Repositories of this node that lack replicas on members that answer";
        metrics.register("swarm_under_replicated_repositories", help, under_replicated.clone());
        let state = State::new(runtime.clone(), directory);
        let accounts = SharedAccounts::new(runtime.clone(), access.clone(), &settings);
        let settings = Arc::new(settings);
        Arc::new(Self {
            joining: Joining::new(runtime.clone(), settings.clone(), state.clone(), accounts.clone()),
            under_replicated,
            state,
            accounts,
            runtime,
            settings,
            access,
            received,
            received_total: Counter::default(),
            sent,
            offered,
            lookups,
            connections,
            uploads: Arc::default(),
            attempts: OpenAttempts::default(),
            guests: OnceLock::new(),
            guest: OnceLock::new(),
            links: OnceLock::new(),
            registry: OnceLock::new(),
            running: RwLock::default(),
            changing: tokio::sync::Mutex::default(),
            has_left: AtomicBool::new(false),
            is_member: AtomicBool::new(false),
            rules_hash: Arc::default(),
            upstreams: Mutex::default(),
            rotations: Arc::default(),
            failed_reconnection: Mutex::default(),
            connected: Notify::new(),
            entered: Notify::new(),
        })
    }

    /// Whether the node is a member. Callers ask this when no parts are running: a node that is still a member then is
    /// reconnecting with a new secret or key.
    pub(crate) fn is_reconnecting(&self) -> bool {
        self.is_member.load(Ordering::SeqCst)
    }

    /// Whether the node is in a cluster, whose own rules then decide when a push is acknowledged.
    pub(crate) fn is_in_cluster(&self) -> bool {
        self.registry.get().is_some_and(|(registry, _)| registry.is_in_cluster())
    }

    pub(crate) fn running(&self) -> Option<Arc<Running>> {
        let running = self.running.read();
        running.as_ref().map(|(running, _)| running.clone())
    }

    /// Connects to the swarm of `token`, and starts the parts.
    pub(crate) async fn run(&self, token: Token, join_kind: JoinKind) -> Result<(), SwarmError> {
        let (registry, engines) =
            self.registry.get().cloned().ok_or_else(|| {
                SwarmError::Start(StartError::Other("the node has no registry yet".to_owned()))
            })?;
        let guest = self.guest.get().cloned();
        let key = if let Some(guest) = &guest { guest.key.clone() } else { self.state.key().await? };
        let position = position_of_node(&key.id());
        let is_cache = self.settings.role == Role::Cache;
        // A pure cache has had the cache role ever since it joined, so it has no replicas.
        let is_pure_cache = self.state.is_pure_cache(is_cache).await?;

        // Prepare the accounts and the metadata store for this swarm.
        let mut remembered = self.state.members().await;
        let was_member = !remembered.is_empty() || registry.stored().view()?.member()?.is_some();
        self.accounts
            .enter(&token, join_kind == JoinKind::Founder, was_member, self.joining.note_joining())
            .await?;
        self.joining.prepare(&token, join_kind == JoinKind::Founder, &registry, &remembered).await?;
        // Undo the changes that this node accepted from excluded members before it learned of their exclusion.
        self.joining.take_back_from_excluded(&registry).await?;

        // Shut out the members that rotations of the secret have excluded.
        let generation = StoredGeneration::load(&self.state, &token).await;
        remembered.retain(|member| !generation.excludes(&member.node));
        let mut former = self.state.former(self.runtime.clock.unix_ms(), &token).await?;
        let excluded = Vec::from_iter(generation.excluded.keys().filter_map(|id| id.parse().ok()));
        for former_secret in &mut former {
            former_secret.excluded.clone_from(&excluded);
        }
        let generation = Arc::new(Mutex::new(generation));
        // The secret may have been rotated while this node was down. So after a restart the secret counts as
        // unconfirmed, unless the node remembers no members to ask.
        let is_confirmed = watch::Sender::new(join_kind != JoinKind::Returner || remembered.is_empty());

        // Describe this node to the members, and open the port.
        let announced = self.accounts.to_announce();
        if announced.has_logins {
            // If this node is only now starting to require logins, withdraw the pushes that it accepted without one.
            self.joining.withdraw_open_pushes(&registry, &remembered).await?;
        }
        let sharing = Sharing {
            shares_accounts: announced.shares_accounts,
            settings: self.settings.clone(),
            access: self.access.clone(),
            registry: registry.for_clients(),
        };
        // List the repositories that this node had before it joined and has yet to compare with those of the swarm.
        self.joining.list_brought(&sharing)?;
        let settings = dockless_transport::Settings {
            secret: token.secret.clone(),
            former,
            // Produces a message with this node's time and the generation (version) of its secret.
            note: secrets::note(self.runtime.clock.clone(), generation.clone()),
            key: key.clone(),
            listen: self.settings.listen.clone(),
            advertise: self.settings.advertise.clone(),
            bootstrap: token.addresses.iter().chain(&self.settings.bootstrap).cloned().collect(),
            remembered,
            mdns: self.settings.mdns,
            name: self.settings.name.clone(),
            accounts: announced.has_logins,
            shares_accounts: announced.shares_accounts,
            is_cache,
            is_agent: self.settings.is_agent,
            zone: self.settings.zone.clone(),
            upstreams: registry.upstream_names(),
        };
        self.upstreams.lock().clone_from(&settings.upstreams);
        let (discovery, mut incoming) = self.start_discovery(settings).await?;
        registry.set_member(Some(Identity { node: key.id(), accounts: announced.has_logins })).await?;

        // Build the parts, and start their tasks.
        let (stop, stopping) = shutdown();
        let peers = Arc::new(Peers {
            runtime: self.runtime.clone(),
            key,
            retired_keys: self.state.retired_keys().await?,
            position,
            joined_at: (join_kind != JoinKind::Founder).then(|| self.runtime.clock.monotonic()),
            stopping,
            client: MemberClient::new(
                self.runtime.clone(),
                discovery.clone(),
                self.sent.clone(),
                guest.is_some(),
                is_confirmed.subscribe(),
            ),
            guest: guest.clone(),
            discovery,
            sharing,
            tags: TagGuard::new(registry.clone(), is_cache)?,
            dangling: DanglingTags::default(),
            registry,
            engines,
            departures: Departures::new(self.state.load("departed").await),
            absentees: Absentees::new(self.state.load("absent").await),
            clocks: Clocks::default(),
            stamps: Stamps::default(),
            join: self.joining.join.clone(),
            statuses: NodeStatuses::new(self.rules_hash.clone()),
            liveness: Liveness::default(),
            redials: Redials::default(),
            received: self.received.clone(),
            received_total: self.received_total.clone(),
            recent_senders: dockless_peers::RecentSenders::default(),
            lookups: self.lookups.clone(),
        });
        let state = self.state.clone();
        let excluded_by = Mutex::default();
        let secrets = SecretWatch { peers, state, token, generation, is_confirmed, excluded_by };
        let running = Arc::new(self.start_parts(secrets, is_pure_cache).await);
        self.pass_on_guests(&mut incoming);
        self.accept_members(&running, incoming);
        match guest {
            Some(guest) => running.peers.spawn("greetings", running.clone().run_as_guest(guest)),
            None => running
                .peers
                .spawn("members to remember", keep_saving_members(running.clone(), self.state.clone())),
        }

        // Publish the parts.
        self.is_member.store(true, Ordering::SeqCst);
        *self.running.write() = Some((running.clone(), stop));
        self.accounts.on_connect(&running.peers, announced);
        *self.failed_reconnection.lock() = None;
        self.connected.notify_one();
        self.entered.notify_one();
        Ok(())
    }

    /// Hands each connection of a member to the piece exchange, the uploads or the HTTP server, in the background.
    fn accept_members(&self, running: &Arc<Running>, mut incoming: Incoming) {
        let connections = self.connections.clone();
        let runtime = self.runtime.clone();
        let uploads = self.uploads.clone();
        let rotations = self.rotations.clone();
        let opened_at = rotations.load(Ordering::SeqCst);
        // Weak, so that this task keeps no parts alive.
        let accepting = Arc::downgrade(running);
        self.runtime.spawn("connections of members", async move {
            while let Some(mut stream) = incoming.next().await {
                let rotations = rotations.clone();
                let node = stream.node;
                let parts = accepting.clone();
                // A connection expires as soon as the secret is replaced, or the member is refused.
                let has_expired = move || {
                    rotations.load(Ordering::SeqCst) != opened_at
                        || parts.upgrade().is_some_and(|running| running.peers.discovery.is_refused(&node))
                };
                stream.stream =
                    Box::new(ExpiringStream { unread: Bytes::new(), stream: stream.stream, has_expired });
                let Some(running) = accepting.upgrade() else { return };
                let connections = connections.clone();
                let uploads = uploads.clone();
                runtime.spawn("connection of a member", async move {
                    if running.peers.discovery.admit(&node).await.is_err() {
                        return;
                    }
                    let Some((stream, first_bytes)) = running.pieces.accept(stream).await else { return };
                    if first_bytes == *uploads::INTRODUCTION {
                        uploads.accept(&running.peers, stream).await;
                    } else {
                        // The server may have been stopped.
                        let _ = connections.send(stream).await;
                    }
                });
            }
        });
    }

    /// Builds the parts of a member in the order of their dependencies, and starts their background tasks.
    async fn start_parts(&self, secrets: SecretWatch, is_pure_cache: bool) -> Running {
        let token = secrets.token.clone();
        let peers = secrets.peers.clone();
        let secrets = Arc::new(secrets);
        let replicas = ReplicaState::load(&self.state).await;
        let locator = Locator::new(peers.clone(), replicas.clone());
        let names = NameResolver::new(peers.clone(), locator.clone());
        let replication = Replication::start(ReplicationParts {
            peers: peers.clone(),
            locator: locator.clone(),
            names: names.clone(),
            state: replicas,
            files: self.state.clone(),
            is_pure_cache,
            offered: self.offered.clone(),
        })
        .await;
        let pieces = Pieces::new(peers.clone(), locator.clone(), self.state.pieces());
        self.runtime.budget.register(Arc::<Pieces>::downgrade(&pieces));
        let downloader = Downloader::new(peers.clone(), locator.clone(), names.clone(), pieces.clone());
        peers.spawn("review of exchanges", pieces.clone().keep_reviewing());
        peers.spawn("claims", locator.clone().keep_claims());
        peers.spawn("directory", locator.clone().keep_directory());
        peers.spawn("missed changes", names.clone().keep_names_current());
        peers.spawn("old deletions", tombstones::keep_removing(peers.clone()));
        let majority = Majority::new(peers.clone(), self.attempts.clone());
        let pair = Pair::load(peers.clone(), self.state.clone()).await;
        let heartbeats = Arc::new(Heartbeats::new(peers.clone(), self.accounts.clone(), pair.clone()));
        let safety = Arc::new(Safety {
            peers: peers.clone(),
            heartbeats: heartbeats.clone(),
            locator: locator.clone(),
            replication: replication.clone(),
            newcomers: Newcomers::default(),
            missing: Mutex::default(),
            metric: self.under_replicated.clone(),
        });
        if !self.settings.is_agent {
            peers.spawn("count of replicas", safety.clone().keep_counting());
            peers.spawn("timestamps in the future", peers.clone().keep_correcting_stamps());
            peers.spawn("brought repositories", names.clone().compare_brought());
            peers.spawn("votes of ended attempts", majority.clone().keep_releasing());
        }
        // The operator of a guest cannot upgrade the other guests.
        if peers.guest.is_none() {
            peers.spawn("refused members", releases::report_refused(peers.clone()));
        }
        let jobs = JobOffers::start(peers.clone());
        let builds = Builds::load(peers.clone(), locator.clone(), self.state.clone()).await;
        let reports = Reports::new(peers.clone());
        Running {
            token,
            peers,
            secrets,
            pair,
            heartbeats,
            jobs,
            locator,
            names,
            majority,
            replication,
            pieces,
            downloader,
            builds,
            reports,
            safety,
        }
    }

    /// Sends heartbeats while the node is in a swarm, and replaces the node's key if another member has the same key.
    pub(crate) async fn send_heartbeats(self: Arc<Self>) {
        let mut worker =
            Worker::every(&self.runtime, "sending heartbeats", HEARTBEAT_EVERY).first_after(HEARTBEAT_EVERY);
        let mut round = 0;
        while worker.next_round().await {
            worker.record(&self.send_heartbeat(round).await);
            round += 1;
        }
    }

    async fn send_heartbeat(&self, round: usize) -> Result<(), SwarmError> {
        let Some(running) = self.running() else { return Ok(()) };
        let is_clone = running.peers.until_stopped(running.heartbeats.heartbeat(round)).await == Some(true);
        drop(running);
        if is_clone {
            self.replace_key("another member has the same key, as on a cloned machine").await?;
        }
        Ok(())
    }

    /// Starts the discovery service. Retries while the service of a swarm that was just left still holds the port.
    async fn start_discovery(
        &self,
        settings: dockless_transport::Settings,
    ) -> Result<(Discovery, Incoming), StartError> {
        let clock = &self.runtime.clock;
        let until = clock.monotonic() + PORT_FREE_WITHIN;
        loop {
            let started = match self.links.get() {
                Some(links) => Discovery::with_links(&self.runtime, settings.clone(), &**links),
                None => Discovery::start(&self.runtime, settings.clone()).await,
            };
            match started {
                Err(StartError::Listen { error, .. })
                    if error.kind() == io::ErrorKind::AddrInUse
                        && self.has_left.load(Ordering::Relaxed)
                        && clock.monotonic() < until => {}
                started => return started,
            }
            clock.sleep(Duration::from_millis(50)).await;
        }
    }

    /// Reconnects with a new key, and logs `why` as the reason.
    pub(crate) async fn replace_key(&self, why: &str) -> Result<(), SwarmError> {
        let _changing = self.changing.lock().await;
        let running = self.running().ok_or(SwarmError::Alone)?;
        running.save_members(&self.state).await?;
        let old = running.peers.key.id();
        let new = self.state.replace_key().await?.id();
        tracing::warn!(?old, ?new, "{why}: this node has a new id now");
        let token = running.token.clone();
        drop(running);
        self.stop();
        self.reconnect(token).await
    }

    /// Connects again after [`Connection::stop`]. If that fails, as on a full disk, the `Rotator` tries again.
    pub(crate) async fn reconnect(&self, token: Token) -> Result<(), SwarmError> {
        let result = self.run(token.clone(), JoinKind::Joiner).await;
        if let Err(error) = &result {
            *self.failed_reconnection.lock() = Some((token, error.to_string()));
            self.connected.notify_one();
        }
        result
    }

    /// Stops all tasks and closes the port, even if requests still use the parts.
    pub(crate) fn stop(&self) {
        self.has_left.store(true, Ordering::Relaxed);
        self.accounts.on_disconnect();
        let stopped = self.running.write().take();
        if let Some((running, _)) = &stopped {
            running.peers.discovery.close();
        }
    }

    /// Whether this is a new storage member that has yet to get its share of the replicas.
    pub(crate) fn is_filling(&self) -> bool {
        self.settings.role == Role::Storage && self.is_reconnecting() && self.joining.join.record().is_filling
    }

    /// The number of members that were ever excluded.
    pub(crate) fn exclusions(&self) -> usize {
        self.running().map_or(0, |running| running.secrets.generation.lock().excluded.len())
    }

    /// Connects again if the members have an outdated description of this node.
    pub(crate) async fn announce_anew(&self) -> Result<(), SwarmError> {
        let _changing = self.changing.lock().await;
        let Some(running) = self.running() else { return Ok(()) };
        if !self.is_misannounced() {
            return Ok(());
        }
        if let Err(error) = running.save_members(&self.state).await {
            tracing::warn!(%error, "saving the list of members failed; reconnecting to those that were saved earlier");
        }
        let token = running.token.clone();
        drop(running);
        // Wait until pending account changes have been sent to the members. Each sender holds a read lock.
        let spreading = self.accounts.spreading.write().await;
        self.stop();
        drop(spreading);
        self.reconnect(token).await
    }

    /// Whether the members have an outdated description of this node.
    pub(crate) fn is_misannounced(&self) -> bool {
        let has_other_upstreams = self
            .running()
            .is_some_and(|running| running.peers.registry.upstream_names() != *self.upstreams.lock());
        // An agent (a cache in front of other registries) does not reconnect for new upstreams. With the upstream `*`,
        // it would drop its peers at the first pull from each registry.
        (has_other_upstreams && !self.settings.is_agent) || self.accounts.is_misannounced()
    }

    pub(crate) fn pass_on_guests(&self, incoming: &mut Incoming) {
        let Some((mut guests, queue)) = incoming.guests().zip(self.guests.get().cloned()) else { return };
        self.runtime.spawn("connections of guests", async move {
            while let Some(guest) = guests.recv().await {
                // The server may have been stopped.
                let _ = queue.send(guest).await;
            }
        });
    }

    /// The token for other nodes to join, with the addresses of this node.
    pub(crate) fn token(&self) -> Result<Token, SwarmError> {
        let running = self.running().ok_or(SwarmError::Alone)?;
        let addresses = running.peers.discovery.addresses().iter().map(ToString::to_string).collect();
        Ok(Token::new(running.token.secret.clone(), addresses))
    }
}

/// Saves the list of members while the node is in the swarm, and deletes the old pieces of partly received blobs.
async fn keep_saving_members(running: Arc<Running>, state: State) {
    let mut written = Vec::new();
    let mut changes = running.peers.discovery.changes();
    let mut worker = Worker::every(&running.peers.runtime, "saving the list of members", REMEMBER_EVERY)
        .retrying(SAVE_RETRY);
    let mut has_begun = false;
    let mut saved = BTreeSet::new();
    while worker.next_round_or(changes.changed()).await {
        // The first member is saved at once: without it, a node that restarts would assume that it is the only member.
        let is_first = match &running.peers.discovery.members()[..] {
            [member] => written.is_empty() && !member.addresses.is_empty(),
            _ => false,
        };
        if has_begun && !is_first {
            let_members_settle(&running.peers, &saved).await;
        }
        has_begun = true;
        changes.mark_unchanged();
        let members = running.peers.discovery.members();
        // Compare `seen_ms` by the hour, so that the saved time stays roughly current although the file is not written
        // in every round.
        let current: Vec<_> = members
            .into_iter()
            .map(|member| {
                (
                    member.node,
                    member.addresses,
                    member.session_ms,
                    member.idle,
                    member.is_cache,
                    member.zone,
                    member.shares_accounts,
                    member.seen_ms / 3_600_000,
                )
            })
            .collect();
        // Saving the members includes the absentees.
        let result = if current == written {
            running.peers.absentees.save(&state).await
        } else {
            running.save_members(&state).await
        };
        if result.is_ok() {
            let with_address = current.iter().filter(|(_, addresses, ..)| !addresses.is_empty());
            saved = with_address.map(|(node, ..)| *node).collect();
            written = current;
        }
        worker.record(&result);
        running.pieces.clear().await;
    }
}

/// Waits for [`SETTLED_WITHIN`], or until the address of a member is known that is not among the `saved` ones.
async fn let_members_settle(peers: &Peers, saved: &BTreeSet<NodeId>) {
    let clock = &peers.runtime.clock;
    let until = clock.monotonic() + SETTLED_WITHIN;
    while clock.monotonic() < until {
        clock.sleep(NEW_MEMBER_SAVED_WITHIN).await;
        let unsaved = peers.discovery.select(|member| {
            (!member.addresses.is_empty() && !saved.contains(&member.node)).then_some(member.node)
        });
        if !unsaved.is_empty() {
            return;
        }
    }
}

/// The shortest id prefix that selects a member. The status output shows this many digits. A shorter prefix could be
/// the name of another machine, such as `db`.
const ID_DIGITS_MIN: usize = 8;

/// The one member with this name, or else with an id that begins with this text.
pub(crate) fn find_member<'a>(members: &'a [Member], text: &str) -> Result<&'a Member, SwarmError> {
    let mut named = Vec::from_iter(members.iter().filter(|member| !text.is_empty() && member.name == text));
    if named.is_empty() && text.len() >= ID_DIGITS_MIN {
        named.extend(members.iter().filter(|member| member.node.to_string().starts_with(text)));
    }
    match named[..] {
        [] => Err(SwarmError::NoSuchMember(text.to_owned())),
        [member] => Ok(member),
        _ => Err(SwarmError::Ambiguous(text.to_owned())),
    }
}
