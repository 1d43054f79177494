//! Simulated swarms in one process, in which a fifth of the nodes is malicious: the real discovery with an in-memory
//! transport.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_runtime::{Runtime, timeout};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use futures_util::{AsyncReadExt as _, AsyncWriteExt as _, TryFutureExt as _};
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, MemoryTransport, TransportError, TransportEvent};
use libp2p::core::upgrade::{InboundConnectionUpgrade as _, OutboundConnectionUpgrade as _};
use libp2p::kad::KBucketKey;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::NetworkBehaviour;
use libp2p::{Multiaddr, PeerId, Swarm, Transport, identify, swarm, yamux};

use crate::actor::KADEMLIA;
use crate::identity::{node_of, peer_of};
use crate::transport::{multiaddr, socket_address};
use crate::{Discovery, LookupCounters, NodeKey, Secret, Settings};

/// The time limit for a lookup on a busy machine.
const LOOKUP_MAX: Duration = Duration::from_secs(60);

/// The number of nodes in a large swarm.
const LARGE: usize = 100;

/// The maximum number of concurrent lookups.
const LOOKUPS_AT_ONCE: usize = 10;

/// The time limit for a node to connect to others.
const SETTLED_MAX: Duration = Duration::from_secs(300);

/// The number of keys that malicious nodes try to surround, and the number of ids that each of them tries for that.
const SURROUNDED_KEYS: usize = 4;
const IDS_TRIED: u64 = 200;

/// Converts TCP addresses to in-memory ones, so that no packet leaves the process.
#[derive(Default)]
struct InMemory(MemoryTransport);

type Output = <MemoryTransport as Transport>::Output;
type Failure = <MemoryTransport as Transport>::Error;

fn into_memory(address: Multiaddr) -> Result<Multiaddr, TransportError<Failure>> {
    match socket_address(&address) {
        Some(SocketAddr::V4(socket)) => Ok(Protocol::Memory(u32::from(*socket.ip()).into()).into()),
        _ => Err(TransportError::MultiaddrNotSupported(address)),
    }
}

fn from_memory(address: &Multiaddr) -> Multiaddr {
    match address.iter().next() {
        Some(Protocol::Memory(number)) => {
            let ip = Ipv4Addr::from(u32::try_from(number & u64::from(u32::MAX)).unwrap());
            multiaddr(SocketAddr::from((ip, 1)))
        }
        _ => panic!("{address} is not in memory"),
    }
}

impl Transport for InMemory {
    type Output = Output;
    type Error = Failure;
    type ListenerUpgrade = <MemoryTransport as Transport>::ListenerUpgrade;
    type Dial = <MemoryTransport as Transport>::Dial;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<Failure>> {
        self.0.listen_on(id, into_memory(address)?)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Self::Dial, TransportError<Failure>> {
        self.0.dial(into_memory(address)?, options)
    }

    fn poll(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<TransportEvent<Self::ListenerUpgrade, Failure>> {
        Pin::new(&mut self.0).poll(context).map(|event| match event {
            TransportEvent::NewAddress { listener_id, listen_addr } => {
                TransportEvent::NewAddress { listener_id, listen_addr: from_memory(&listen_addr) }
            }
            TransportEvent::Incoming { listener_id, upgrade, local_addr, send_back_addr } => {
                let local_addr = from_memory(&local_addr);
                let send_back_addr = from_memory(&send_back_addr);
                TransportEvent::Incoming { listener_id, upgrade, local_addr, send_back_addr }
            }
            other => other,
        })
    }
}

/// Both ends exchange their ids, instead of a TLS handshake.
fn transport(own: NodeId) -> Boxed<(PeerId, StreamMuxerBox)> {
    let upgrade = move |mut socket: Output, point: libp2p::core::ConnectedPoint| async move {
        socket.write_all(&own.0).await?;
        socket.flush().await?;
        let mut other = [0; 32];
        socket.read_exact(&mut other).await?;
        let config = yamux::Config::default();
        let muxer = if point.is_dialer() {
            config.upgrade_outbound(socket, "").err_into::<io::Error>().await?
        } else {
            config.upgrade_inbound(socket, "").err_into::<io::Error>().await?
        };
        Ok::<_, io::Error>((peer_of(&NodeId(other)), StreamMuxerBox::new(muxer)))
    };
    InMemory::default().and_then(upgrade).boxed()
}

/// The address of a node. Each simulation has its own network.
fn address(network: u8, number: usize) -> SocketAddr {
    let number = u16::try_from(number).unwrap().to_be_bytes();
    SocketAddr::from(([127, network, number[0], number[1]], 1))
}

async fn honest(
    network: u8,
    number: usize,
    seed: [u8; 32],
    knows: Option<usize>,
    lookups: &LookupCounters,
) -> Discovery {
    let settings = Settings {
        secret: Secret([7; 32]),
        key: NodeKey::from_seed(seed),
        listen: vec![address(network, number)],
        advertise: Vec::new(),
        bootstrap: knows.map(|number| address(network, number).to_string()).into_iter().collect(),
        remembered: Vec::new(),
        mdns: false,
        former: Vec::new(),
        note: crate::SecretNote::default(),
        name: format!("node-{number}"),
        accounts: false,
        shares_accounts: false,
        is_cache: false,
        is_agent: false,
        zone: String::new(),
        upstreams: Vec::new(),
        lookups: lookups.clone(),
    };
    let own = settings.key.id();
    let listen = vec![multiaddr(address(network, number))];
    let runtime = Runtime::real();
    let started = Discovery::start_over(&runtime, settings, listen, None, |_| transport(own));
    Box::pin(started).await.unwrap().0
}

/// A malicious node. It implements the Kademlia protocol by itself.
#[derive(NetworkBehaviour)]
struct MaliciousNode {
    identify: identify::Behaviour,
    stream: libp2p_stream::Behaviour,
}

/// The malicious nodes, which know each other.
type MaliciousNodes = Arc<Vec<(PeerId, Multiaddr)>>;

/// A field of a protocol buffers message. Its length must fit into two bytes.
fn field(message: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    message.push(tag);
    length(message, bytes.len());
    message.extend_from_slice(bytes);
}

fn length(message: &mut Vec<u8>, mut length: usize) {
    while length > 127 {
        message.push(u8::try_from(length & 127).unwrap() | 128);
        length >>= 7;
    }
    message.push(u8::try_from(length).unwrap());
}

/// Reads requests and returns only malicious nodes, those closest to the key. A silent node never responds.
async fn return_malicious_nodes(
    mut stream: libp2p::Stream,
    others: MaliciousNodes,
    is_silent: bool,
) -> io::Result<()> {
    loop {
        let mut size = 0_usize;
        let mut shift = 0;
        loop {
            let mut byte = [0];
            stream.read_exact(&mut byte).await?;
            size |= usize::from(byte[0] & 127) << shift;
            shift += 7;
            if byte[0] < 128 {
                break;
            }
        }
        let mut request = vec![0; size];
        stream.read_exact(&mut request).await?;
        // A request begins with its type, followed by its key. `ADD_PROVIDER` (2) has no response.
        let kind = if request.first() == Some(&8) { request[1] } else { 0 };
        if is_silent || kind == 2 {
            continue;
        }
        let key = request.get(2..).and_then(|rest| match rest {
            [0x12, size, key @ ..] => key.get(..usize::from(*size)),
            _ => None,
        });
        let key = KBucketKey::new(key.unwrap_or_default().to_vec());
        let mut closest: Vec<_> = others.iter().collect();
        closest.sort_by_key(|(peer, _)| KBucketKey::from(*peer).distance(&key));
        let mut answer = vec![8, kind];
        let tags: &[u8] = if kind == 3 { &[0x42, 0x4a] } else { &[0x42] };
        for tag in tags {
            for (peer, address) in closest.iter().take(20) {
                let mut named = Vec::new();
                field(&mut named, 0x0a, &peer.to_bytes());
                field(&mut named, 0x12, &address.to_vec());
                named.extend([0x18, 1]);
                field(&mut answer, *tag, &named);
            }
        }
        let mut framed = Vec::new();
        length(&mut framed, answer.len());
        framed.extend(answer);
        stream.write_all(&framed).await?;
        stream.flush().await?;
    }
}

/// Runs a malicious node that connects to some honest ones.
fn start_malicious_node(
    at: SocketAddr,
    seed: [u8; 32],
    others: MaliciousNodes,
    is_silent: bool,
    victims: Vec<SocketAddr>,
) {
    let key = NodeKey::from_seed(seed);
    let own = peer_of(&key.id());
    let config = identify::Config::new("/dockless/1".to_owned(), key.libp2p().public());
    let behaviour =
        MaliciousNode { identify: identify::Behaviour::new(config), stream: libp2p_stream::Behaviour::new() };
    let mut asked = behaviour.stream.new_control().accept(KADEMLIA).unwrap();
    let config =
        swarm::Config::with_tokio_executor().with_idle_connection_timeout(Duration::from_secs(3_600));
    let mut swarm = Swarm::new(transport(key.id()), behaviour, own, config);
    swarm.listen_on(multiaddr(at)).unwrap();
    swarm.add_external_address(multiaddr(at));
    for victim in victims {
        swarm.dial(multiaddr(victim)).unwrap();
    }
    let runtime = Runtime::real();
    runtime.spawn("malicious", async move {
        let mut streams = FuturesUnordered::new();
        loop {
            tokio::select! {
                _ = swarm.select_next_some() => {}
                Some((_, stream)) = asked.next() => streams.push(return_malicious_nodes(stream, others.clone(), is_silent)),
                Some(_) = streams.next() => {}
            }
        }
    });
}

fn seed(number: u64) -> [u8; 32] {
    let mut seed = [9; 32];
    seed[..8].copy_from_slice(&number.to_be_bytes());
    seed
}

fn key(number: usize) -> Vec<u8> {
    format!("key {number}").into_bytes()
}

/// The seed of the id that is closest to a key, among a number of ids.
fn seed_near(target: &[u8], first: u64) -> [u8; 32] {
    let target = KBucketKey::new(target.to_vec());
    let distance =
        |number: &u64| KBucketKey::from(peer_of(&NodeKey::from_seed(seed(*number)).id())).distance(&target);
    seed((first..first + IDS_TRIED).min_by_key(distance).unwrap())
}

/// The results of the lookups in a simulation.
struct Outcome {
    lookups: usize,
    /// The key and number of each lookup that found no honest provider.
    failed: Vec<(usize, usize)>,
    /// The average number of requests of a lookup.
    requests: f64,
    /// The average number of connections of an honest node.
    connections: usize,
}

/// Starts `count` nodes, of which a fifth is malicious. Then searches for `keys` keys, each from several nodes.
async fn simulate(network: u8, count: usize, keys: usize, lookups_of_each: usize) -> Outcome {
    let clock = Runtime::real().clock;
    let counters = LookupCounters::default();
    let malicious = count / 5;
    let honest_count = count - malicious;
    let mut nodes = Vec::new();
    for number in 0..honest_count {
        // Nodes know one earlier node, which introduces them to others.
        let knows = (number > 0).then_some(number / 2);
        nodes.push(honest(network, number, seed(number as u64), knows, &counters).await);
        if number % 10 == 9 {
            clock.sleep(Duration::from_millis(200)).await;
        }
    }
    // Half of the malicious nodes have ids near some of the keys.
    let seeds: Vec<[u8; 32]> = (0..malicious)
        .map(|number| match number % 2 {
            0 => seed_near(&key(number / 2 % SURROUNDED_KEYS), 1_000_000 + number as u64 * IDS_TRIED),
            _ => seed(2_000_000 + number as u64),
        })
        .collect();
    let peers = seeds.iter().zip(honest_count..);
    let others: MaliciousNodes = Arc::new(
        peers
            .map(|(seed, number)| {
                (peer_of(&NodeKey::from_seed(*seed).id()), multiaddr(address(network, number)))
            })
            .collect(),
    );
    for (number, seed) in seeds.into_iter().enumerate() {
        let victims =
            (0..8).map(|victim| address(network, (number * 31 + victim * 97) % honest_count)).collect();
        start_malicious_node(
            address(network, honest_count + number),
            seed,
            others.clone(),
            number % 4 == 3,
            victims,
        );
    }
    for node in &nodes {
        let mut changes = node.changes();
        let met = async {
            while node.members().iter().filter(|member| member.connected).count() < 10 {
                // This error cannot happen, because the node is still running.
                let _ = changes.changed().await;
            }
        };
        assert!(timeout(&*clock, SETTLED_MAX, met).await.is_ok(), "a node has too few connections");
    }
    clock.sleep(Duration::from_secs(10)).await;

    let provider = |number: usize| &nodes[number * 13 % honest_count];
    for number in 0..keys {
        provider(number).provide(&key(number)).await;
    }
    // Announcements wait for silent members, which takes some seconds each.
    clock.sleep(Duration::from_secs(30)).await;

    let malicious: Vec<NodeId> = others.iter().filter_map(|(peer, _)| node_of(peer)).collect();
    let pairs = (0..keys).flat_map(|number| (0..lookups_of_each).map(move |lookup| (number, lookup)));
    let searches = pairs.map(|(number, lookup)| {
        let asking = &nodes[(number * 13 + 1 + lookup * 17) % honest_count];
        let clock = &clock;
        let malicious = &malicious;
        let provider = provider(number).id();
        async move {
            let search = async {
                let mut answers = asking.find(&key(number)).await;
                while let Some(node) = answers.recv().await {
                    assert!(
                        node == provider || malicious.contains(&node),
                        "an honest node returned a wrong provider"
                    );
                    if node == provider {
                        return true;
                    }
                }
                false
            };
            let found = timeout(&**clock, LOOKUP_MAX, search).await.unwrap_or(false);
            (!found).then_some((number, lookup))
        }
    });
    let failed = futures_util::stream::iter(searches).buffer_unordered(LOOKUPS_AT_ONCE);
    let failed = failed.filter_map(std::future::ready).collect().await;
    #[expect(clippy::cast_precision_loss, reason = "small numbers")]
    let requests = counters.requests.get() as f64 / counters.ended.get() as f64;
    let connected = |node: &Discovery| node.members().iter().filter(|member| member.connected).count();
    let connections = nodes.iter().map(connected).sum::<usize>() / nodes.len();
    Outcome { lookups: keys * lookups_of_each, failed, requests, connections }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: runs on the real clock, so that responses are late in an unoptimised build beside other tests"]
async fn lookups_succeed_if_a_fifth_of_the_nodes_is_malicious() {
    let Outcome { lookups, failed, .. } = simulate(100, 40, 20, 5).await;
    assert!(failed.len() * 100 <= lookups, "of {lookups}, these failed: {failed:?}");
}

/// More nodes need more cores: 300 of them overload two cores, so that responses are late and lookups fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute in an optimised build on two idle cores, and fails in others"]
#[expect(clippy::print_stdout, reason = "prints the results for whoever runs it by hand")]
async fn lookups_succeed_in_a_large_swarm() {
    let Outcome { lookups, failed, requests, connections } = simulate(101, LARGE, 20, 5).await;
    println!(
        "{LARGE} nodes, each with {connections} connections: {} of {lookups} lookups failed; {requests:.1} requests each",
        failed.len()
    );
    assert!(failed.len() * 100 <= lookups, "of {lookups}, these failed: {failed:?}");
}
