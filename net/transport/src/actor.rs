//! The task that runs libp2p: it maintains connections and executes the commands that `Discovery` handles send.
//!
//! The members are the other nodes of the swarm. A member is *lost* while it cannot be reached. The bootstrap names are
//! the configured host names or addresses at which a node looks for members.

mod links;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_overlay::Position;
use dockless_overlay::table::{self, Known, LINKS_MAX, MEMBERS_MAX};
use dockless_runtime::{Backoff, Runtime, Spawn};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{Boxed, ListenerId};
use libp2p::core::{ConnectedPoint, Endpoint};
use libp2p::kad::{self, store::MemoryStore};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{self, ConnectionId, DialError, NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, PeerId, StreamProtocol, Swarm, dcutr, identify, mdns, ping, relay};
use tokio::sync::mpsc;
use tracing::field;

use self::links::Reaching;
use crate::addresses::OwnAddresses;
use crate::dial_back;
use crate::http_streams::HttpStreams;
use crate::identity::{node_of, peer_of, position_of_node};
use crate::links::Command;
use crate::member::Member;
use crate::settings::Settings;
use crate::shared::Shared;
use crate::transport::{ip_address, multiaddr, socket_address};

const KADEMLIA: StreamProtocol = StreamProtocol::new("/dockless/kad/1");

/// The number of concurrent queries of a lookup, on disjoint paths. If 20 % of the members are malicious, eight paths
/// succeed in 99 of 100 cases among ten thousand nodes (Baumgart and Mies, S/Kademlia).
const PATHS: usize = 8;

/// How often the Kademlia table is refreshed, which connects to a few hundred members. This can be rare, because new
/// members introduce themselves.
const REFRESH_EVERY: Duration = Duration::from_secs(3600);

/// The number of addresses of one bootstrap name that are dialled at a time. The name of a headless Kubernetes Service
/// resolves to all members.
const NAMED_DIALS_MAX: usize = 16;

/// The maximum size of a message: a response has 20 members, each of which may have many relayed addresses.
const MESSAGE_BYTES_MAX: usize = 128 << 10;

/// The interval between pings on each connection.
const PING_EVERY: Duration = Duration::from_secs(15);
/// The timeout of a ping. It is long, because closing the connections of an overloaded machine would cause new
/// handshakes.
const PING_MAX: Duration = Duration::from_secs(20);

/// The timeout for a query of a lookup. The queries on a path are sequential, so each member that does not respond
/// delays the path by this time.
const ANSWER_MAX: Duration = Duration::from_secs(4);

/// The interval of the periodic work, such as dialling lost members.
const TICK: Duration = Duration::from_secs(2);

/// The minimum time between two attempts to reach a lost member.
const RETRY_MIN: Duration = Duration::from_secs(2);
/// The upper limit of the back-off between two attempts.
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The longest retry delay while few members are lost. With more than ten lost members, the limit is one second per
/// lost member.
const RETRY_FEW_MAX: Duration = Duration::from_secs(10);

/// A node keeps searching for members while it reaches fewer than this number.
const FEW: usize = 20;

/// The maximum duration of a connection relayed for members behind NATs. Its amount of data is not limited, because it
/// may transfer layers.
const CIRCUIT_MAX: Duration = Duration::from_secs(3600);
/// The maximum total number of connections that this node relays.
const CIRCUITS_MAX: usize = 512;
/// The maximum number of connections relayed for one member, which needs one for each member behind another NAT.
const CIRCUITS_OF_ONE_MAX: usize = 64;

/// The number of relays that a node behind a NAT uses. It uses more than one, in case a relay goes away.
const RELAYS: usize = 2;
/// The number of members that are asked at the same time whether they can connect to this node.
const ASKED_AT_ONCE: usize = 4;
/// The minimum age of a connection before it affects decisions about relays. By then, both ends know each other's
/// addresses.
const SETTLED: Duration = Duration::from_secs(2);
/// A relayed connection is closed if there is also a direct one, and neither was used for HTTP for this long.
const RELAY_UNUSED: Duration = Duration::from_secs(10);

/// The libp2p protocols of a node.
#[derive(NetworkBehaviour)]
pub(crate) struct Behaviour {
    kademlia: kad::Behaviour<MemoryStore>,
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    mdns: Toggle<mdns::tokio::Behaviour>,
    /// One instance of mDNS covers only one IP version.
    mdns_v6: Toggle<mdns::tokio::Behaviour>,
    stream: libp2p_stream::Behaviour,
    http: HttpStreams,
    relay: relay::Behaviour,
    relay_client: relay::client::Behaviour,
    hole_punching: dcutr::Behaviour,
}

impl Behaviour {
    pub(crate) fn streams(&self) -> libp2p_stream::Control {
        self.stream.new_control()
    }
}

/// Creates the protocols. `agent` is this node's description of itself, which Identify sends as the agent version.
pub(crate) fn behaviour(
    settings: &Settings,
    agent: String,
    relay_client: relay::client::Behaviour,
    http: HttpStreams,
) -> io::Result<Behaviour> {
    let own_peer = peer_of(&settings.key.id());
    let paths = NonZeroUsize::new(PATHS).expect("not 0");
    let mut config = kad::Config::new(KADEMLIA);
    config
        .set_parallelism(paths)
        .disjoint_query_paths(true)
        .set_max_packet_size(MESSAGE_BYTES_MAX)
        .set_substreams_timeout(ANSWER_MAX)
        .set_periodic_bootstrap_interval(Some(REFRESH_EVERY))
        .set_kbucket_inserts(kad::BucketInserts::Manual)
        // The table only finds members, so it stores and publishes no records.
        .set_record_filtering(kad::StoreInserts::FilterBoth)
        .set_provider_publication_interval(None)
        .set_replication_interval(None)
        .set_publication_interval(None);
    let mut kademlia = kad::Behaviour::with_config(own_peer, MemoryStore::new(own_peer), config);
    kademlia.set_mode(Some(if settings.is_cache { kad::Mode::Client } else { kad::Mode::Server }));
    let public = settings.key.libp2p().public();
    let identify = identify::Config::new("/dockless/1".to_owned(), public)
        .with_agent_version(agent)
        .with_cache_size(0)
        // The actor chooses which listen addresses to announce, because a message may be too small for all of them.
        .with_hide_listen_addrs(true);
    let ping = ping::Config::new().with_interval(PING_EVERY).with_timeout(PING_MAX);
    let mdns = |enable_ipv6: bool| {
        let listens = settings.listen.iter().any(|address| address.is_ipv6() == enable_ipv6);
        let config = mdns::Config { enable_ipv6, ..mdns::Config::default() };
        (settings.mdns && listens).then(|| mdns::tokio::Behaviour::new(config, own_peer)).transpose()
    };
    let relay = relay::Config {
        // 0 means no limit.
        max_circuit_bytes: 0,
        max_circuit_duration: CIRCUIT_MAX,
        max_circuits: CIRCUITS_MAX,
        max_circuits_per_peer: CIRCUITS_OF_ONE_MAX,
        ..relay::Config::default()
    };
    Ok(Behaviour {
        kademlia,
        identify: identify::Behaviour::new(identify),
        ping: ping::Behaviour::new(ping),
        mdns: mdns(false)?.into(),
        mdns_v6: mdns(true)?.into(),
        stream: libp2p_stream::Behaviour::new(),
        http,
        relay: relay::Behaviour::new(own_peer, relay),
        hole_punching: dcutr::Behaviour::new(own_peer),
        relay_client,
    })
}

/// Schedules attempts with exponential back-off.
struct Retry {
    at: Duration,
    backoff: Backoff,
}

impl Retry {
    fn at_once() -> Self {
        Self { at: Duration::ZERO, backoff: Backoff::new(RETRY_MIN * 2, RETRY_MAX) }
    }

    /// Whether the next attempt is due. If so, doubles the time until the following one.
    fn is_due(&mut self, now: Duration, runtime: &Runtime) -> bool {
        let due = self.at <= now;
        if due {
            self.at = now + self.backoff.next_delay(&*runtime.entropy);
        }
        due
    }
}

/// A connection to a member.
struct Link {
    id: ConnectionId,
    since: Duration,
    is_relayed: bool,
    /// The other end, unless the connection is relayed.
    address: Option<SocketAddr>,
    /// The address to which this node connected without a relay or hole punching.
    dialled: Option<Multiaddr>,
}

/// The state of the task.
pub(crate) struct Actor {
    runtime: Runtime,
    settings: Settings,
    swarm: Swarm<Behaviour>,
    shared: Arc<Shared>,
    retries: BTreeMap<NodeId, Retry>,
    bootstrap: Retry,
    /// The schedule for searching for more members.
    member_search: Retry,
    links: HashMap<PeerId, Vec<Link>>,
    streams: libp2p_stream::Control,
    /// The schedule for asking members whether they can connect to this node.
    dial_back: Retry,
    /// The pending answers to these questions; `None` if a member does not answer.
    dialled_back: FuturesUnordered<BoxFuture<'static, (PeerId, Option<bool>)>>,
    /// The relays of this node.
    relays: HashMap<ListenerId, PeerId>,
    /// Whether this node has a new relay, through which other members behind NATs can now reach it.
    has_new_relay: bool,
    /// The members that use this node as their relay.
    reservations: HashSet<PeerId>,
    /// Both ends of each connection that this node relays.
    circuits: Vec<[PeerId; 2]>,
    /// The attempts to connect for which callers are waiting.
    reaching: HashMap<PeerId, Reaching>,
    /// The answers of members that were asked to close their connection.
    parting: FuturesUnordered<BoxFuture<'static, (PeerId, bool)>>,
    addresses: OwnAddresses,
    /// This node's position in the Kademlia key space.
    position: Position,
    ticks: u32,
}

struct Executor(Arc<dyn Spawn>);

impl swarm::Executor for Executor {
    fn exec(&self, task: std::pin::Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn("connection to a member", task);
    }
}

impl Actor {
    pub(crate) fn new(
        runtime: Runtime,
        settings: Settings,
        behaviour: Behaviour,
        transport: Boxed<(PeerId, StreamMuxerBox)>,
        shared: Arc<Shared>,
    ) -> Self {
        // Make the idle timeout very long. Unused connections are closed only by agreement, because any other
        // disconnect is taken to mean that the member is gone.
        let config = swarm::Config::with_executor(Executor(runtime.spawn.clone()))
            .with_idle_connection_timeout(Duration::from_secs(24 * 3600));
        let own_peer = peer_of(&settings.key.id());
        Self {
            streams: behaviour.streams(),
            swarm: Swarm::new(transport, behaviour, own_peer, config),
            bootstrap: Retry::at_once(),
            member_search: Retry::at_once(),
            links: HashMap::new(),
            dial_back: Retry::at_once(),
            dialled_back: FuturesUnordered::new(),
            relays: HashMap::new(),
            has_new_relay: false,
            reservations: HashSet::new(),
            circuits: Vec::new(),
            reaching: HashMap::new(),
            parting: FuturesUnordered::new(),
            addresses: OwnAddresses::new(&settings.advertise),
            position: position_of_node(&settings.key.id()),
            runtime,
            settings,
            shared,
            retries: BTreeMap::new(),
            ticks: 0,
        }
    }

    /// Listens on all addresses.
    pub(crate) async fn listen(mut self, addresses: Vec<Multiaddr>) -> io::Result<Self> {
        let mut waiting: Vec<ListenerId> = Vec::new();
        for address in addresses {
            waiting.push(self.swarm.listen_on(address).map_err(io::Error::other)?);
        }
        while !waiting.is_empty() {
            match self.swarm.select_next_some().await {
                SwarmEvent::NewListenAddr { listener_id, address } => {
                    waiting.retain(|id| *id != listener_id);
                    self.listens_on(address);
                }
                SwarmEvent::ListenerError { error, .. } => return Err(error),
                SwarmEvent::ListenerClosed { reason: Err(error), .. } => return Err(error),
                _ => {}
            }
        }
        for address in &self.settings.advertise {
            self.shared.listens_on(*address);
        }
        self.announce_addresses();
        Ok(self)
    }

    /// Runs until all handles are dropped.
    pub(crate) async fn run(mut self, mut requests: mpsc::Receiver<Command>) {
        let clock = self.runtime.clock.clone();
        let mut tick = clock.sleep(Duration::ZERO);
        loop {
            tokio::select! {
                request = requests.recv() => match request {
                    Some(request) => self.execute(request),
                    None => return,
                },
                event = self.swarm.select_next_some() => self.on_swarm_event(event),
                Some((peer, reached)) = self.dialled_back.next() => {
                    if reached == Some(false) {
                        self.listen_through(peer);
                    }
                }
                Some((peer, agrees)) = self.parting.next() => {
                    if agrees {
                        self.part(peer);
                    }
                }
                () = &mut tick => {
                    self.tick().await;
                    tick = clock.sleep(TICK);
                }
            }
        }
    }

    fn execute(&mut self, request: Command) {
        match request {
            // An error means that the connection has ended already.
            Command::Disconnect(node) => drop(self.swarm.disconnect_peer_id(peer_of(&node))),
            Command::Bootstrap(names) => {
                self.settings.bootstrap.retain(|known| !names.contains(known));
                self.settings.bootstrap.extend(names);
                self.bootstrap = Retry::at_once();
            }
            Command::Reach(contact, done) => self.reach(&contact, done),
        }
    }

    fn on_swarm_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::ConnectionEstablished { peer_id, connection_id, endpoint, .. } => {
                self.on_connected(&peer_id, connection_id, &endpoint);
            }
            SwarmEvent::ConnectionClosed { peer_id, connection_id, num_established, .. } => {
                self.on_disconnected(&peer_id, connection_id);
                if num_established == 0 {
                    self.reaching.remove(&peer_id);
                    self.on_member_gone(&peer_id);
                }
            }
            SwarmEvent::Behaviour(BehaviourEvent::Relay(event)) => self.on_relay_event(&event),
            SwarmEvent::ListenerClosed { listener_id, reason, addresses } => {
                for address in &addresses {
                    self.addresses.remove(address);
                }
                if let Some(relay) = self.relays.remove(&listener_id) {
                    let error = reason.as_ref().err().map(field::display);
                    tracing::info!(member = short_id(&relay), error, "the connection to a relay was lost");
                    // Look for a new relay at once, unless the listener failed: a relay that refuses this node must not
                    // be asked again immediately.
                    if reason.is_ok() {
                        self.dial_back = Retry::at_once();
                    }
                }
            }
            SwarmEvent::Behaviour(BehaviourEvent::RelayClient(
                relay::client::Event::ReservationReqAccepted { relay_peer_id, renewal: false, .. },
            )) => {
                tracing::info!(
                    member = short_id(&relay_peer_id),
                    "this node is behind a NAT and uses a relay"
                );
                self.has_new_relay = true;
            }
            SwarmEvent::Behaviour(BehaviourEvent::HolePunching(dcutr::Event { remote_peer_id, result })) => {
                tracing::debug!(member = ?node_of(&remote_peer_id), ?result, "hole punching ended");
            }
            SwarmEvent::NewListenAddr { address, .. } => self.listens_on(address),
            SwarmEvent::ExpiredListenAddr { address, .. } => {
                if let Some(socket) = socket_address(&address)
                    && !self.settings.advertise.contains(&socket)
                {
                    self.shared.addresses.lock().retain(|known| *known != socket);
                }
                self.addresses.remove(&address);
            }
            SwarmEvent::Behaviour(BehaviourEvent::Identify(identify::Event::Received {
                peer_id,
                info,
                ..
            })) => {
                self.on_identified(&peer_id, info);
            }
            SwarmEvent::Behaviour(BehaviourEvent::Ping(ping::Event { peer, result: Ok(took), .. })) => {
                let now_ms = self.runtime.clock.unix_ms();
                self.with_member(&peer, |member| {
                    self.shared.congestion.on_ping(&member.addresses, took);
                    member.round_trip = Some(took);
                    member.seen_ms = now_ms;
                });
            }
            SwarmEvent::Behaviour(BehaviourEvent::Ping(ping::Event {
                connection, result: Err(_), ..
            })) => {
                // The ping failed, so the member is gone although TCP has not detected it.
                self.swarm.close_connection(connection);
            }
            SwarmEvent::Behaviour(
                BehaviourEvent::Mdns(mdns::Event::Discovered(found))
                | BehaviourEvent::MdnsV6(mdns::Event::Discovered(found)),
            ) => {
                let missing = self.missing_neighbours();
                for (peer, _) in found {
                    if node_of(&peer).is_some_and(|node| missing.contains(&node)) {
                        self.dial_neighbour(&peer);
                    }
                }
            }
            SwarmEvent::OutgoingConnectionError { error: DialError::LocalPeerId { address }, .. } => {
                if let Some(address) = socket_address(&address) {
                    self.shared.found_own_key(address);
                }
            }
            SwarmEvent::OutgoingConnectionError { peer_id, error, .. } => {
                tracing::debug!(?peer_id, %error, "a member cannot be reached");
                // If an unknown node answered at the address, dial that node. A machine with a new disk has a new key,
                // and may know no other member.
                if let DialError::WrongPeerId { obtained, address } = &error
                    && node_of(obtained).is_some_and(|node| !self.shared.members().contains_key(&node))
                {
                    self.dial(obtained, socket_address(address).into_iter().map(multiaddr).collect());
                }
                if let Some(peer) = peer_id {
                    self.on_dial_failed(&peer);
                }
            }
            _ => {}
        }
    }

    fn on_relay_event(&mut self, event: &relay::Event) {
        match event {
            relay::Event::ReservationReqAccepted { src_peer_id, .. } => {
                self.reservations.insert(*src_peer_id);
            }
            relay::Event::ReservationTimedOut { src_peer_id } => {
                self.reservations.remove(src_peer_id);
            }
            relay::Event::CircuitReqAccepted { src_peer_id, dst_peer_id } => {
                self.circuits.push([*src_peer_id, *dst_peer_id]);
            }
            relay::Event::CircuitClosed { src_peer_id, dst_peer_id, .. } => {
                if let Some(at) = self.circuits.iter().position(|ends| *ends == [*src_peer_id, *dst_peer_id])
                {
                    self.circuits.swap_remove(at);
                }
            }
            _ => {}
        }
    }

    fn listens_on(&mut self, address: Multiaddr) {
        if let Some(socket) = socket_address(&address) {
            self.shared.listens_on(socket);
        }
        self.addresses.add(address);
        if self.addresses.are_few() {
            self.announce_addresses();
        }
    }

    /// Tells the connected members if the choice of this node's addresses has changed.
    fn announce_addresses(&mut self) {
        let Some((before, chosen)) = self.addresses.choose() else { return };
        for address in before.iter().filter(|address| !chosen.contains(address)) {
            self.swarm.remove_external_address(address);
        }
        *self.shared.announced.lock() = chosen.iter().filter_map(socket_address).collect();
        for address in chosen {
            self.swarm.add_external_address(address);
        }
        let peers: Vec<PeerId> = self.swarm.connected_peers().copied().collect();
        self.swarm.behaviour_mut().identify.push(peers);
    }

    fn on_connected(&mut self, peer: &PeerId, id: ConnectionId, endpoint: &ConnectedPoint) {
        let links = self.links.entry(*peer).or_default();
        // If there is also a relayed connection, the direct one may come from hole punching. Its address then works
        // for no other connection.
        let is_plain_dial =
            matches!(endpoint, ConnectedPoint::Dialer { role_override: Endpoint::Dialer, .. })
                && !endpoint.is_relayed()
                && links.iter().all(|link| !link.is_relayed);
        links.push(Link {
            id,
            since: self.runtime.clock.monotonic(),
            is_relayed: endpoint.is_relayed(),
            address: socket_address(endpoint.get_remote_address()),
            dialled: is_plain_dial.then(|| endpoint.get_remote_address().clone()),
        });
        self.note_connection(peer);
    }

    /// Records the latest connection to a member in the member table.
    fn note_connection(&mut self, peer: &PeerId) {
        let Some(links) = self.links.get(peer) else { return };
        let is_relayed = links.iter().all(|link| link.is_relayed);
        let dialled = links.last().and_then(|link| socket_address(link.dialled.as_ref()?));
        let now_ms = self.runtime.clock.unix_ms();
        let was_lost = self.with_member(peer, |member| member.on_connection(dialled, is_relayed, now_ms));
        if was_lost == Some(true) {
            self.member_search = Retry::at_once();
            let address = links.last().and_then(|link| link.address).map(field::display);
            tracing::info!(
                member = short_id(peer),
                address,
                is_relayed,
                "a member of the swarm is connected"
            );
            self.shared.notify_member_change();
        }
        if let Some(node) = node_of(peer) {
            self.retries.remove(&node);
            self.shared.usage.lock().used.insert(node, self.runtime.clock.monotonic());
        }
    }

    fn on_disconnected(&mut self, peer: &PeerId, id: ConnectionId) {
        let Some(links) = self.links.get_mut(peer) else { return };
        links.retain(|link| link.id != id);
        let is_relayed = !links.is_empty() && links.iter().all(|link| link.is_relayed);
        if links.is_empty() {
            self.links.remove(peer);
        }
        self.with_member(peer, |member| member.relayed = is_relayed);
    }

    /// Takes a member's description of itself, and adds its addresses to the Kademlia table.
    fn on_identified(&mut self, peer: &PeerId, info: identify::Info) {
        if let Some(ip) = socket_address(&info.observed_addr).map(|address| address.ip())
            && self.addresses.confirm(ip)
        {
            self.announce_addresses();
        }
        let mut addresses: Vec<Multiaddr> = info.listen_addrs;
        if !self.is_local(peer) {
            // The loopback address of another machine would lead to this machine, so drop it.
            addresses.retain(|address| ip_address(address).is_none_or(|ip| !ip.is_loopback()));
        }
        let sockets: Vec<SocketAddr> = addresses.iter().filter_map(socket_address).collect();
        let now_ms = self.runtime.clock.unix_ms();
        let Some(node) = node_of(peer) else { return };
        let was_refused = self.shared.is_refused(&node);
        if !self.shared.vet(node, &info.agent_version, &sockets, now_ms) {
            self.reaching.remove(peer);
            self.swarm.behaviour_mut().kademlia.remove_peer(peer);
            return;
        }
        if was_refused {
            self.note_connection(peer);
        }
        let is_relayed = self.links.get(peer).is_some_and(|links| links.iter().all(|link| link.is_relayed));
        if is_relayed && !sockets.is_empty() {
            // Try a direct connection. It works if only one of the nodes is behind a NAT, or if both are behind the
            // same NAT.
            let direct = sockets.iter().copied().map(multiaddr).collect();
            self.dial_if(PeerCondition::NotDialing, peer, direct);
        }
        let is_new = self.with_member(peer, |member| {
            member.uses_relay = addresses.iter().flatten().any(|part| part == Protocol::P2pCircuit);
            member.on_description(&info.agent_version, &sockets, now_ms)
        });
        self.reaching.remove(peer);
        if is_new == Some(true) {
            self.shared.notify_member_change();
        }
        if !info.protocols.contains(&KADEMLIA) {
            self.swarm.behaviour_mut().kademlia.remove_peer(peer);
            return;
        }
        let kademlia = &mut self.swarm.behaviour_mut().kademlia;
        // Skip the member if its Kademlia bucket is full, because adding an address would make libp2p connect
        // needlessly to the oldest member in that bucket.
        let bucket_max = kad::K_VALUE.get();
        let is_full = kademlia.kbucket(*peer).is_some_and(|bucket| {
            bucket.num_entries() >= bucket_max
                && !bucket.iter().any(|entry| entry.node.key.preimage() == peer)
        });
        if is_full {
            return;
        }
        for address in addresses {
            kademlia.add_address(peer, address);
        }
    }

    /// Whether a member runs on this machine.
    fn is_local(&self, peer: &PeerId) -> bool {
        let members = self.shared.members();
        let member = node_of(peer).and_then(|node| members.get(&node));
        let only_loopback = self.settings.listen.iter().all(|address| address.ip().is_loopback());
        only_loopback
            || member.is_some_and(|member| {
                member.addresses.first().is_some_and(|address| address.ip().is_loopback())
            })
    }

    /// The periodic work of the node.
    async fn tick(&mut self) {
        let now = self.runtime.clock.monotonic();
        self.ticks += 1;
        self.announce_addresses();

        // Dial lost members, neighbours on the LAN and the bootstrap names, each when its retry is due.
        let lost: Vec<(NodeId, Vec<SocketAddr>)> = {
            let members = self.shared.members();
            let lost = members.values().filter(|member| !member.is_reachable());
            lost.map(|member| (member.node, member.addresses.clone())).collect()
        };
        let is_alone = self.swarm.connected_peers().all(|peer| self.is_refused(peer));
        let neighbours = self.missing_neighbours();
        self.retries.retain(|node, _| neighbours.contains(node) || lost.iter().any(|(lost, _)| lost == node));
        let latest_retry = now + RETRY_FEW_MAX.max(Duration::from_secs(lost.len() as u64));
        for (node, addresses) in lost {
            let retry = self.retries.entry(node).or_insert_with(Retry::at_once);
            if retry.is_due(now, &self.runtime) {
                retry.at = retry.at.min(latest_retry);
                self.dial(&peer_of(&node), addresses.into_iter().map(multiaddr).collect());
            }
        }
        for node in neighbours {
            if self.retries.entry(node).or_insert_with(Retry::at_once).is_due(now, &self.runtime) {
                self.dial_neighbour(&peer_of(&node));
            }
        }
        if self.bootstrap.at <= now && !self.settings.bootstrap.is_empty() {
            // Resolve the names occasionally even while this node has connections, because a name may lead to further
            // members.
            self.bootstrap.at = now + if is_alone { RETRY_MIN } else { RETRY_MAX };
            self.dial_names().await;
        }

        // Maintain relays and connections.
        self.ask_to_be_dialled(now);
        self.close_needless_circuits(now);
        self.balance_links(now);

        // Search again while few members are reachable, because two members that joined at the same time may have
        // missed each other in the first search.
        let has_few = self.shared.members().values().filter(|member| member.is_reachable()).count() < FEW;
        let kademlia = &mut self.swarm.behaviour_mut().kademlia;
        if self.has_new_relay {
            self.has_new_relay = false;
            // An error means that no other member is known.
            let _ = kademlia.bootstrap();
        } else if has_few && !is_alone && self.member_search.is_due(now, &self.runtime) {
            // One lookup is enough to reach `FEW` members. A bootstrap would run a lookup for each bucket.
            kademlia.get_closest_peers(peer_of(&self.settings.key.id()));
        }
    }

    /// Asks members whether they can connect to this node, unless it already has enough relays.
    fn ask_to_be_dialled(&mut self, now: Duration) {
        if self.relays.len() >= RELAYS || !self.dialled_back.is_empty() {
            return;
        }
        let is_settled = |link: &Link| link.dialled.is_some() && link.since + SETTLED <= now;
        let candidates = self.links.iter().filter(|(peer, links)| {
            links.iter().any(is_settled)
                && !self.is_refused(peer)
                && !self.relays.values().any(|relay| relay == *peer)
        });
        let mut candidates: Vec<PeerId> = candidates.map(|(peer, _)| *peer).collect();
        if !candidates.is_empty() && self.dial_back.is_due(now, &self.runtime) {
            // Asks different members each time, because those on the same LAN can always connect.
            let first = self.ticks as usize % candidates.len();
            candidates.rotate_left(first);
            for peer in candidates.into_iter().take(ASKED_AT_ONCE) {
                let clock = self.runtime.clock.clone();
                let streams = self.streams.clone();
                let asking = async move { (peer, dial_back::ask(&*clock, streams, peer).await) };
                self.dialled_back.push(Box::pin(asking));
            }
        }
    }

    /// Uses a member as a relay. It is called for a member that this node can dial, but that cannot dial this node.
    /// Such a member is outside the NAT, so others can reach it.
    fn listen_through(&mut self, relay: PeerId) {
        let links = self.links.get(&relay).into_iter().flatten();
        let Some(address) = links.filter_map(|link| link.dialled.clone()).next() else { return };
        if self.relays.len() >= RELAYS || self.relays.values().any(|known| *known == relay) {
            return;
        }
        let Ok(address) = address.with_p2p(relay) else { return };
        match self.swarm.listen_on(address.with(Protocol::P2pCircuit)) {
            Ok(listener) => {
                self.relays.insert(listener, relay);
            }
            Err(error) => tracing::debug!(%error, "a member cannot be used as a relay"),
        }
    }

    /// Closes relayed connections to members with a direct connection.
    fn close_needless_circuits(&mut self, now: Duration) {
        let mut needless = Vec::new();
        for (peer, links) in &self.links {
            let is_direct = links.iter().any(|link| !link.is_relayed && link.since + SETTLED <= now);
            let used = node_of(peer).and_then(|node| self.shared.route_used(&node));
            if is_direct && used.is_none_or(|used| used + RELAY_UNUSED <= now) {
                needless.extend(links.iter().filter(|link| link.is_relayed).map(|link| link.id));
            }
        }
        for connection in needless {
            self.swarm.close_connection(connection);
        }
    }

    /// Resolves the bootstrap names, and connects to their addresses.
    async fn dial_names(&mut self) {
        // Whether the names may lead to any node other than this one.
        let mut names_others = false;
        let mut named = Vec::new();
        for name in self.settings.bootstrap.clone() {
            let addresses = match tokio::net::lookup_host(&name).await {
                Ok(addresses) => addresses,
                Err(error) => {
                    tracing::debug!(%name, %error, "cannot resolve a name in `swarm.bootstrap`");
                    names_others = true;
                    continue;
                }
            };
            let mut addresses: Vec<SocketAddr> = addresses.collect();
            // Rotate the list, so that each node and each attempt starts at a different address.
            let rotation = (self.position.0 as usize).wrapping_add(self.ticks as usize * NAMED_DIALS_MAX);
            let start = rotation.checked_rem(addresses.len()).unwrap_or(0);
            addresses.rotate_left(start);
            for address in addresses.into_iter().take(NAMED_DIALS_MAX) {
                if self.shared.addresses.lock().contains(&address) {
                    continue;
                }
                named.push(address);
                names_others |= !self.shared.own_key_at.lock().contains_key(&address);
                let members = self.shared.members();
                let is_known = members
                    .values()
                    .any(|member| member.is_reachable() && member.addresses.contains(&address));
                drop(members);
                // A refused member is not reachable, but keeps its connection.
                let is_linked = self.links.values().flatten().any(|link| link.address == Some(address));
                if !is_known && !is_linked {
                    // If this leads to a connected member, the handshake detects it.
                    let _ = self.swarm.dial(DialOpts::unknown_peer_id().address(multiaddr(address)).build());
                }
            }
        }
        self.shared.bootstrap.replace(named);
        self.shared.names_others.store(names_others, Ordering::Relaxed);
    }

    /// The nodes on the LAN that this node should dial: those that are not reachable yet, but only as many as it still
    /// needs. mDNS reports a node only once, so failed attempts must be repeated.
    fn missing_neighbours(&self) -> Vec<NodeId> {
        let Behaviour { mdns, mdns_v6, .. } = self.swarm.behaviour();
        let found =
            mdns.as_ref().into_iter().chain(mdns_v6.as_ref()).flat_map(|mdns| mdns.discovered_nodes());
        let members = self.shared.members();
        let missing =
            found.filter_map(node_of).filter(|node| !members.get(node).is_some_and(Member::is_reachable));
        let missing: HashSet<NodeId> = missing.collect();
        let reachable = members.values().filter(|member| member.is_reachable()).count();
        let wanted = LINKS_MAX.saturating_sub(reachable);
        let candidates = missing.into_iter().map(|node| (node, position_of_node(&node)));
        table::closest(self.position, candidates, wanted)
    }

    /// Connects to a node on the same LAN, at the address that it announced.
    ///
    /// The connection uses a new local port, because both nodes discover each other at the same moment. If they
    /// connected from their listening ports, TCP would merge both attempts into one connection without a server.
    fn dial_neighbour(&mut self, peer: &PeerId) {
        let options = DialOpts::peer_id(*peer).allocate_new_port();
        let _ = self.swarm.dial(options.build());
    }

    fn dial(&mut self, peer: &PeerId, addresses: Vec<Multiaddr>) {
        self.dial_if(PeerCondition::DisconnectedAndNotDialing, peer, addresses);
    }

    fn dial_if(&mut self, condition: PeerCondition, peer: &PeerId, addresses: Vec<Multiaddr>) {
        let mut options = DialOpts::peer_id(*peer).addresses(addresses).condition(condition);
        if matches!(condition, PeerCondition::DisconnectedAndNotDialing) {
            options = options.extend_addresses_through_behaviour();
        }
        let options = options.build();
        // An error means that there already is a connection or an attempt.
        let _ = self.swarm.dial(options);
    }

    fn is_refused(&self, peer: &PeerId) -> bool {
        node_of(peer).is_some_and(|node| self.shared.is_refused(&node))
    }

    /// Changes the record of a member; `None` for a refused member, and for an id that no member can have.
    fn with_member<T>(&self, peer: &PeerId, change: impl FnOnce(&mut Member) -> T) -> Option<T> {
        let node = node_of(peer).filter(|node| !self.shared.is_refused(node))?;
        let mut members = self.shared.members();
        if !members.contains_key(&node) && members.len() >= MEMBERS_MAX {
            // The table is full, so evict members to make room.
            let usage = self.shared.usage.lock();
            let known = members.values().map(|member| Known {
                node: member.node,
                position: member.position,
                is_cache: member.is_cache,
                is_in_use: member.connected || usage.watched.contains_key(&member.node),
                seen_ms: member.seen_ms,
            });
            let mut known: Vec<Known> = known.collect();
            while members.len() >= MEMBERS_MAX
                && let Some(evicted) = table::evictee(self.position, &known)
            {
                members.remove(&evicted);
                known.retain(|member| member.node != evicted);
            }
        }
        let new = || Member { met_ms: self.runtime.clock.unix_ms(), ..Member::new(node) };
        Some(change(members.entry(node).or_insert_with(new)))
    }
}

/// The short id of a member, as a field of a log line.
fn short_id(peer: &PeerId) -> Option<impl tracing::Value> {
    node_of(peer).map(field::debug)
}
