//! `Discovery`: the handle through which the rest of a node lists, finds and connects to the members of its swarm.
//!
//! A connected member *describes* itself: it sends its name, role and addresses. A member is *idle* if its unused
//! connection was closed, and *lost* if it cannot be reached. The bootstrap names are the configured host names or
//! addresses at which a node looks for members.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_runtime::{Lru, Runtime, timeout};
use libp2p::kad::KBucketKey;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use crate::bootstrap::Unreached;
use crate::congestion::CongestionControl;
use crate::error::StartError;
use crate::identity::peer_of;
use crate::libp2p_links::Libp2pLinks;
use crate::links::{Command, Links, MemberTable, StartLinks};
use crate::member::{Contact, Member, agent, with_upstreams};
use crate::secret::{Former, Secret, SecretReport};
use crate::settings::Settings;
use crate::shared::{Shared, millis};
use crate::stream::{IncomingStream, PeerStream};
use crate::transport::{self, Incoming};

/// The capacity of the cache of introduced members, which this node knows only from other members' answers. It holds
/// the results of about fifty lookups.
const INTRODUCED_MAX: usize = 2_048;

/// The time limit for connecting to a member that was found by a lookup.
const REACHED_WITHIN: Duration = Duration::from_secs(3);

/// The time limit for a direct connection to a member that is connected already; after that HTTP uses the existing
/// connection.
const DIRECT_WITHIN: Duration = Duration::from_secs(1);

/// How long HTTP keeps using the existing libp2p connection after a direct connection has failed.
const INDIRECT_FOR: Duration = Duration::from_secs(300);

/// The swarm connections of a node. Clones share them; the node leaves when any clone is closed, or the last clone is
/// dropped.
#[derive(Clone)]
pub struct Discovery {
    own: NodeId,
    instance: u64,
    runtime: Runtime,
    links: Arc<dyn Links>,
    shared: Arc<Shared>,
    introduced: Arc<Lru<NodeId, Member>>,
    secrets: Arc<Secrets>,
}

/// The secret of the swarm, and those that it has replaced.
struct Secrets {
    current: Secret,
    former: Vec<Former>,
}

impl std::fmt::Debug for Discovery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Discovery").field("own", &self.own).finish_non_exhaustive()
    }
}

impl Discovery {
    /// Listens for other members and looks for them until all handles are dropped.
    ///
    /// # Errors
    /// [`StartError`]. It is not an error if no other member answers.
    pub async fn start(runtime: &Runtime, mut settings: Settings) -> Result<(Self, Incoming), StartError> {
        if let Ok(interfaces) = if_addrs::get_if_addrs() {
            settings.listen =
                usable(&settings.listen, &Vec::from_iter(interfaces.iter().map(if_addrs::Interface::ip)))?;
        }
        for address in &settings.listen {
            // Check that the port is free, because libp2p would share it with any process that allows that, even with
            // another node.
            let free = TcpListener::bind(address).map(drop);
            free.map_err(|error| StartError::Listen { address: *address, error })?;
        }
        let (http, guests, incoming) = transport::incoming();
        let (table, build_handle) = Self::prepare(runtime, &settings, http, guests);
        // Boxed, because the future is very large.
        let links = Box::pin(Libp2pLinks::start(runtime, settings, table)).await?;
        Ok((build_handle(Arc::new(links)), incoming))
    }

    /// Like [`Discovery::start`], without libp2p.
    ///
    /// # Errors
    /// The error that `start` returns.
    pub fn with_links(
        runtime: &Runtime,
        settings: Settings,
        start: &StartLinks,
    ) -> Result<(Self, Incoming), StartError> {
        let (http, guests, incoming) = transport::incoming();
        let (table, build_handle) = Self::prepare(runtime, &settings, http, guests);
        Ok((build_handle(start(runtime, settings, table)?), incoming))
    }

    /// Returns the table to which the `Links` report, and a function that builds the handle from the started `Links`.
    fn prepare(
        runtime: &Runtime,
        settings: &Settings,
        http: mpsc::Sender<IncomingStream>,
        guests: mpsc::Sender<crate::GuestStream>,
    ) -> (MemberTable, impl FnOnce(Arc<dyn Links>) -> Self + use<>) {
        let own = settings.key.id();
        let members: BTreeMap<_, _> = settings
            .remembered
            .iter()
            .filter(|member| member.node != own)
            .map(|member| (member.node, Member { connected: false, relayed: false, ..member.clone() }))
            .collect();
        let shared = Arc::new(Shared {
            members: Mutex::new(members),
            refused: Mutex::default(),
            addresses: Mutex::default(),
            announced: Mutex::default(),
            own_key_at: Mutex::default(),
            unknown_askers: Mutex::default(),
            names_others: AtomicBool::new(!settings.bootstrap.is_empty()),
            bootstrap: Arc::default(),
            changed: watch::Sender::new(0),
            routes: Mutex::default(),
            usage: Mutex::default(),
            congestion: Arc::new(CongestionControl::new(runtime.clock.clone(), settings.is_agent)),
        });
        let mut random = [0; 8];
        runtime.entropy.fill(&mut random);
        let instance = u64::from_le_bytes(random);
        let agent = agent(&settings.name, settings.accounts, &settings.zone, settings.is_cache, instance);
        let agent = if settings.shares_accounts { agent + " shares=accounts" } else { agent };
        let description = with_upstreams(agent, &settings.upstreams);
        let runtime = runtime.clone();
        let table = MemberTable {
            description,
            incoming: http,
            guests,
            shared: shared.clone(),
            clock: runtime.clock.clone(),
        };
        let introduced = Arc::new(Lru::new(INTRODUCED_MAX));
        let secrets = Arc::new(Secrets { current: settings.secret.clone(), former: settings.former.clone() });
        (table, move |links| Self { own, instance, runtime, links, shared, introduced, secrets })
    }

    /// Frees the port and ends the connections, even if other clones of this handle exist.
    pub fn close(&self) {
        self.links.close();
    }

    /// The id of this node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.own
    }

    /// The random number that distinguishes this start of the node from others.
    #[must_use]
    pub fn instance(&self) -> u64 {
        self.instance
    }

    /// Whether the bootstrap names may lead to any node other than this one.
    #[must_use]
    pub fn expects_members(&self) -> bool {
        self.shared.names_others.load(Ordering::Relaxed)
    }

    /// The addresses of the bootstrap names that lead neither to this node nor to a reachable member.
    #[must_use]
    pub fn unreached_addresses(&self) -> Vec<(SocketAddr, Unreached)> {
        let mut reached =
            self.select(|member| member.is_reachable().then(|| member.addresses.clone())).concat();
        reached.extend(self.shared.addresses.lock().iter());
        reached.extend(self.shared.own_key_at.lock().keys());
        self.shared.bootstrap.all().into_iter().filter(|(address, _)| !reached.contains(address)).collect()
    }

    /// Removes the disconnected members for which `has_left` is true. A member that connects again is listed again.
    pub fn forget(&self, has_left: impl Fn(&Member) -> bool) {
        let mut members = self.shared.members();
        let before = members.len();
        members.retain(|_, member| member.connected || !has_left(member));
        if members.len() < before {
            self.shared.notify_member_change();
        }
    }

    /// Opens HTTP connections to the addresses at which a node with this node's own key has answered since the last
    /// call.
    ///
    /// Each leads to a cloned machine with the same key, or to this node through a forwarded port.
    pub async fn connect_to_own_key(&self) -> Vec<PeerStream> {
        let mut addresses = Vec::new();
        for (address, is_new) in self.shared.own_key_at.lock().iter_mut() {
            if *is_new {
                *is_new = false;
                addresses.push(*address);
            }
        }
        let mut streams = Vec::new();
        for address in addresses {
            if let Ok((_, stream)) = self.links.dial(self.own, &[address]).await {
                streams.push(stream);
            }
        }
        streams
    }

    /// The addresses of this node for other machines, as far as they are known; loopback addresses only if there are no
    /// others.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let mut addresses = self.shared.announced.lock().clone();
        if addresses.iter().any(|address| !address.ip().is_loopback()) {
            addresses.retain(|address| !address.ip().is_loopback());
        }
        addresses
    }

    /// All known members except this node, connected or not, sorted by id.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.shared.members().values().cloned().collect()
    }

    /// Calls `read` for each known member and collects the results that are `Some`, without cloning the members.
    pub fn select<T>(&self, read: impl FnMut(&Member) -> Option<T>) -> Vec<T> {
        self.shared.members().values().filter_map(read).collect()
    }

    /// Sets the members that are never evicted from the member table. Each value is the interval at which that member
    /// is probed while it is idle; `None` means no regular probes.
    pub fn watch(&self, members: HashMap<NodeId, Option<Duration>>) {
        self.shared.usage.lock().watched = members;
    }

    /// Keeps the connection to a member open for a while.
    pub fn touch(&self, node: &NodeId) {
        if let Some(used) = self.shared.usage.lock().used.get_mut(node) {
            *used = self.runtime.clock.monotonic();
        }
    }

    /// A member by its id.
    #[must_use]
    pub fn member(&self, node: &NodeId) -> Option<Member> {
        self.shared.members().get(node).cloned()
    }

    /// Remembers how to connect to a member that another member has mentioned. The member enters the member table only
    /// when it connects.
    pub fn introduce(&self, contact: &Contact) {
        if !contact.addresses.is_empty() {
            self.introduced.insert(contact.node, Member::introduced(contact));
        }
    }

    /// Returns a member from the table, or else its introduced contact, or else a record with only its id.
    #[must_use]
    pub fn member_or_introduced(&self, node: &NodeId) -> Member {
        self.member(node).or_else(|| self.introduced.get(node)).unwrap_or_else(|| Member::new(*node))
    }

    /// A counter that changes when a member arrives, restarts or is lost.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.changed.subscribe()
    }

    /// Ends a connection that has stopped working, so that a new one is made.
    pub async fn disconnect(&self, node: NodeId) {
        self.links.command(Command::Disconnect(node)).await;
    }

    /// Looks for members at further names or addresses, until the node leaves or restarts.
    pub async fn bootstrap(&self, names: Vec<String>) {
        self.links.command(Command::Bootstrap(names)).await;
    }

    /// The `count` entries of `nodes` whose ids are closest to a key, closest first.
    #[must_use]
    pub fn closest_of(&self, key: &[u8], nodes: impl Iterator<Item = NodeId>, count: usize) -> Vec<NodeId> {
        let key = KBucketKey::new(key.to_vec());
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_by_cached_key(|node| KBucketKey::from(peer_of(node)).distance(&key));
        nodes.dedup();
        nodes.truncate(count);
        nodes
    }

    /// The unknown nodes that have asked about the current secret since the last call. They count this node as a member,
    /// and may have a newer secret.
    ///
    /// A question does not tell on which port its sender listens, so the addresses have the ports of this node.
    #[must_use]
    pub fn take_unknown_askers(&self) -> Vec<Member> {
        let askers = std::mem::take(&mut *self.shared.unknown_askers.lock());
        let ports: BTreeSet<u16> = self.addresses().iter().map(SocketAddr::port).collect();
        let as_member = |(node, from): (NodeId, IpAddr)| {
            let addresses = ports.iter().map(|port| SocketAddr::new(from, *port)).collect();
            Member { addresses, ..Member::new(node) }
        };
        askers.into_iter().map(as_member).collect()
    }

    /// Asks a member whether the swarm's secret was replaced. The question is about the newest secret that both nodes
    /// know.
    ///
    /// If both nodes have replaced the secret concurrently, they share only a former secret. An answer about a former
    /// secret is trusted only from a node that was a member when that secret was in use.
    pub async fn ask_about_secret(&self, member: &Member) -> Option<SecretReport> {
        let ask_at = |address: &SocketAddr| Box::pin(self.ask_about_secret_at(*address, member.node));
        let mut asking: futures_util::stream::FuturesUnordered<_> =
            member.addresses.iter().map(ask_at).collect();
        while let Some(report) = futures_util::StreamExt::next(&mut asking).await {
            if report.is_some() {
                return report;
            }
        }
        None
    }

    async fn ask_about_secret_at(&self, address: SocketAddr, member: NodeId) -> Option<SecretReport> {
        use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
        let Secrets { current, former } = &*self.secrets;
        let shared = former.iter().filter(|former| former.members.contains(&member));
        // `None` stands for the current secret, which is asked about first.
        for former in [None].into_iter().chain(shared.map(Some)) {
            match self.links.successor(address, former.map_or(current, |former| &former.secret)).await {
                Ok((node, text))
                    if !text.is_empty() && former.is_none_or(|former| former.members.contains(&node)) =>
                {
                    // The first line is the member's note, and the second is its new token.
                    let (note, successor) = text.split_once('\n')?;
                    let note = note.to_owned();
                    let successor = successor.to_owned();
                    return Some(SecretReport { node, is_about_current: former.is_none(), note, successor });
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut
                    ) =>
                {
                    break;
                }
                _ => {}
            }
        }
        None
    }

    /// Whether this node exchanges nothing with a node, because their releases do not work together.
    #[must_use]
    pub fn is_refused(&self, node: &NodeId) -> bool {
        self.shared.is_refused(node)
    }

    /// Waits for the description of a member that has just connected.
    ///
    /// # Errors
    /// If the node is refused.
    pub async fn admit(&self, node: &NodeId) -> io::Result<()> {
        let is_awaited = self
            .shared
            .members()
            .get(node)
            .is_some_and(|member| member.connected && !member.has_description());
        if is_awaited {
            Box::pin(self.reach(node)).await;
        }
        if self.is_refused(node) {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "its release does not work with this one",
            ));
        }
        Ok(())
    }

    /// Opens a connection for HTTP requests to a member: directly if possible, else through an existing libp2p
    /// connection, which another member may relay.
    ///
    /// # Errors
    /// If the member cannot be reached.
    pub async fn connect(&self, node: &NodeId) -> io::Result<PeerStream> {
        let must_reach = match self.member(node) {
            Some(member) => member.idle || (member.addresses.is_empty() && !member.connected),
            None => true,
        };
        if must_reach {
            self.reach(node).await;
        }
        self.admit(node).await?;
        let member = self.member(node);
        let is_relayed = member.as_ref().is_some_and(|member| member.relayed);
        let is_connected = member.as_ref().is_some_and(|member| member.connected);
        let addresses = member.map(|member| member.addresses).unwrap_or_default();

        // Try a direct connection, unless the member is behind a NAT or a recent attempt has failed.
        let clock = &self.runtime.clock;
        let skips_direct = is_relayed || {
            let until_ms = self.shared.skip_direct_until_ms(node);
            is_connected && until_ms.is_some_and(|until_ms| millis(clock.monotonic()) < until_ms)
        };
        let failed = if skips_direct {
            io::Error::new(io::ErrorKind::NotConnected, "the node is behind a NAT")
        } else {
            let dialling = self.links.dial(*node, &addresses);
            let dialled = if is_connected {
                timeout(&**clock, DIRECT_WITHIN, dialling)
                    .await
                    .unwrap_or(Err(io::ErrorKind::TimedOut.into()))
            } else {
                dialling.await
            };
            match dialled {
                Ok((address, stream)) => {
                    if let Some(member) = self.shared.members().get_mut(node) {
                        member.reached_at(address);
                    }
                    return Ok(stream);
                }
                Err(failed) => failed,
            }
        };

        // Fall back to a stream within the libp2p connection.
        if !self.member(node).is_some_and(|member| member.connected) {
            return Err(failed);
        }
        let stream = self.open_stream(node).await.map_err(|_| failed)?;
        if !skips_direct && let Some(route) = self.shared.routes.lock().get(node) {
            let until = clock.monotonic() + INDIRECT_FOR;
            route.skip_direct_until_ms.store(millis(until), Ordering::Relaxed);
        }
        Ok(stream)
    }

    /// Opens a stream for HTTP within the libp2p connection to a member, which saves a handshake.
    ///
    /// # Errors
    /// If there is no connection.
    pub async fn open_stream(&self, node: &NodeId) -> io::Result<PeerStream> {
        self.admit(node).await?;
        self.links.open_stream(*node).await
    }

    /// Connects to a member unless it is connected. Returns the member once it has described itself; `None` if that
    /// fails.
    pub async fn reach(&self, node: &NodeId) -> Option<Member> {
        let member = self.member_or_introduced(node);
        if member.is_ready() {
            return Some(member);
        }
        let mut contact = member.contact();
        if let Some(introduced) = self.introduced.get(node) {
            // Also try the introduced addresses: the member may have moved since this node last met it.
            contact
                .addresses
                .extend(introduced.addresses.iter().filter(|new| !member.addresses.contains(new)));
            contact.uses_relay |= introduced.uses_relay;
        }
        let (done, reached) = oneshot::channel();
        self.links.command(Command::Reach(contact, done)).await;
        // Ignore the result: the member table shows whether the attempt succeeded.
        let _ = timeout(&*self.runtime.clock, REACHED_WITHIN, reached).await;
        self.member(node).filter(Member::is_ready)
    }
}

/// Leaves out the wildcard address of IPv4 or IPv6 if this machine has no address of that IP version. A listener on
/// that wildcard address would never become ready.
fn usable(listen: &[SocketAddr], own_ips: &[IpAddr]) -> Result<Vec<SocketAddr>, StartError> {
    let is_usable = |address: &SocketAddr| {
        !address.ip().is_unspecified() || own_ips.iter().any(|ip| ip.is_ipv6() == address.is_ipv6())
    };
    let usable: Vec<_> = listen.iter().copied().filter(is_usable).collect();
    match listen.first() {
        Some(&address) if usable.is_empty() => {
            let why = "this machine has no address of that IP version; change `swarm.listen`";
            Err(StartError::Listen { address, error: io::Error::new(io::ErrorKind::AddrNotAvailable, why) })
        }
        _ => Ok(usable),
    }
}
