//! Stands in for libp2p: one connection to every member, with pings. It has no NAT, no idle members and no TLS
//! between members; a handshake compares the secrets.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_runtime::{
    BoxFuture, Listener, Network as _, Runtime, Shutdown, ShutdownTrigger, shutdown, timeout,
};
use dockless_transport::links::{Command, Links, MemberTable, StartLinks};
use dockless_transport::{IncomingStream, PeerStream, Secret, Settings, StartError};
use futures_util::future::{select, try_join};
use serde::{Deserialize, Serialize};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::sync::Notify;

use crate::network::Interface;

/// The times of libp2p in the product.
const CONNECT_MAX: Duration = Duration::from_secs(3);
const PING_EVERY: Duration = Duration::from_secs(15);
const SILENCE_MAX: Duration = Duration::from_secs(35);

/// The product backs off to this while few members are lost.
const RETRY_EVERY: Duration = Duration::from_secs(10);
const RETRY_ALONE_EVERY: Duration = Duration::from_secs(4);

/// The time limit for the handshake of a connection that stays.
const LINK_MAX: Duration = Duration::from_secs(10);

/// The first byte from a guest. That from a member is the 0 of a length.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Purpose {
    Link,
    Http,
    Successor,
}

#[derive(Serialize, Deserialize)]
struct Hello {
    purpose: Purpose,
    node: String,
    /// A few bytes that follow from the secret.
    secret: u64,
    address: SocketAddr,
    description: String,
}

fn fingerprint(secret: &Secret) -> u64 {
    u64::from_le_bytes(*secret.0.first_chunk().unwrap())
}

struct SimulatedLinks {
    node: Arc<Node>,
    stop: ShutdownTrigger,
}

struct Node {
    runtime: Runtime,
    interface: Interface,
    settings: Settings,
    id: NodeId,
    table: MemberTable,
    /// The number of connections to each member, and what ends them.
    connections: Mutex<BTreeMap<NodeId, (usize, Arc<Notify>)>>,
    stopping: Shutdown,
}

/// `words` are added to the node's description, where they replace its own.
pub(crate) fn on(interface: Interface, words: &'static str) -> Arc<StartLinks> {
    Arc::new(move |runtime, settings, mut table| {
        table.description += words;
        let address = settings.listen[0];
        let listener = interface.listen(address).map_err(|error| StartError::Listen { address, error })?;
        table.on_listening(&[address], settings.bootstrap.iter().any(|name| *name != address.to_string()));
        let ((stop, stopping), runtime, interface) = (shutdown(), runtime.clone(), interface.clone());
        let (id, connections) = (settings.key.id(), Mutex::default());
        let node = Arc::new(Node { runtime, interface, settings, id, table, connections, stopping });
        node.spawn(node.clone().accept(listener));
        node.spawn(node.clone().reconnect());
        Ok(Arc::new(SimulatedLinks { node, stop }))
    })
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_vec(message)?;
    stream.write_all(&[&(text.len() as u32).to_be_bytes()[..], &text].concat()).await
}

async fn receive<T: for<'a> Deserialize<'a>>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut text = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut text).await?;
    Ok(serde_json::from_slice(&text)?)
}

impl Node {
    /// The task ends with the links.
    fn spawn<T>(&self, task: impl Future<Output = T> + Send + 'static) {
        let stopping = self.stopping.clone();
        self.runtime.spawn("links", async move {
            select(Box::pin(stopping.requested()), Box::pin(task)).await;
        });
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<NodeId, (usize, Arc<Notify>)>> {
        self.connections.lock().unwrap()
    }

    fn connected(&self) -> Vec<SocketAddr> {
        self.table.members().into_iter().filter(|one| one.connected).flat_map(|one| one.addresses).collect()
    }

    fn hello(&self, purpose: Purpose) -> Hello {
        let (secret, address) = (fingerprint(&self.settings.secret), self.settings.listen[0]);
        Hello {
            purpose,
            node: self.id.to_string(),
            secret,
            address,
            description: self.table.description.clone(),
        }
    }

    async fn ask<T: for<'a> Deserialize<'a>>(
        &self,
        address: SocketAddr,
        hello: Hello,
        is_multiplexed: bool,
    ) -> io::Result<(T, PeerStream)> {
        let limit = if hello.purpose == Purpose::Link {
            LINK_MAX
        } else if is_multiplexed {
            SILENCE_MAX
        } else {
            CONNECT_MAX
        };
        let asking = async {
            let mut stream = self.interface.open(address, is_multiplexed).await?;
            send(&mut stream, &hello).await?;
            Ok((receive(&mut stream).await?, stream))
        };
        timeout(&*self.runtime.clock, limit, asking).await.map_err(|_| ErrorKind::TimedOut)?
    }

    async fn open(&self, node: NodeId, address: SocketAddr, is_multiplexed: bool) -> io::Result<PeerStream> {
        let (hello, stream) = self.ask::<Hello>(address, self.hello(Purpose::Http), is_multiplexed).await?;
        if hello.node == node.to_string() {
            Ok(stream)
        } else {
            Err(io::Error::other("another node answers"))
        }
    }

    async fn accept(self: Arc<Self>, listener: Box<dyn Listener>) {
        while let Ok((stream, from)) = listener.accept().await {
            self.spawn(self.clone().answer(stream, from));
        }
    }

    async fn answer(self: Arc<Self>, stream: PeerStream, from: SocketAddr) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        if stream.fill_buf().await?.first() == Some(&TLS_HANDSHAKE) {
            return self.table.on_guest(&self.settings, Box::new(stream), from.ip()).await;
        }
        let mut stream: PeerStream = Box::new(stream);
        let hello: Hello = receive(&mut stream).await?;
        let node = hello.node.parse().unwrap();
        let report = |former| Some((self.id.to_string(), self.settings.note.response(&node, former)?));
        if hello.secret != fingerprint(&self.settings.secret) {
            let former = self.settings.former.iter().find(|one| fingerprint(&one.secret) == hello.secret);
            return match former
                .filter(|_| hello.purpose == Purpose::Successor)
                .and_then(|one| report(Some(one)))
            {
                Some(report) => send(&mut stream, &report).await,
                None => Ok(()),
            };
        }
        if hello.purpose != Purpose::Successor {
            send(&mut stream, &self.hello(hello.purpose)).await?;
        }
        match hello.purpose {
            Purpose::Link => self.keep(&hello, stream),
            // With a full queue, the member tries another one.
            Purpose::Http => drop(self.table.incoming.try_send(IncomingStream {
                node,
                address: Some(hello.address),
                stream,
            })),
            Purpose::Successor => {
                self.table.on_question_about_secret(node, from.ip());
                send(&mut stream, &report(None).unwrap()).await?;
            }
        }
        Ok(())
    }

    async fn reconnect(self: Arc<Self>) {
        loop {
            let lost =
                self.table.members().into_iter().filter(|one| !one.connected).flat_map(|one| one.addresses);
            let mut addresses: Vec<_> =
                lost.chain(self.settings.bootstrap.iter().flat_map(|name| name.parse())).collect();
            addresses.sort_unstable();
            addresses.dedup();
            let is_alone = self.connected().is_empty();
            addresses.into_iter().for_each(|address| self.spawn(self.clone().connect(address)));
            self.runtime.clock.sleep(if is_alone { RETRY_ALONE_EVERY } else { RETRY_EVERY }).await;
        }
    }

    async fn connect(self: Arc<Self>, address: SocketAddr) {
        if address != self.settings.listen[0]
            && !self.connected().contains(&address)
            && let Ok((hello, stream)) = self.ask(address, self.hello(Purpose::Link), false).await
        {
            self.keep(&hello, stream);
        }
    }

    /// Keeps a connection. Its pings name the other members, as Kademlia would.
    fn keep(self: &Arc<Self>, hello: &Hello, stream: PeerStream) {
        let (this, node): (_, NodeId) = (self.clone(), hello.node.parse().unwrap());
        let end = self.connections().entry(node).or_default().1.clone();
        self.connections().entry(node).or_default().0 += 1;
        self.table.on_connection(node, hello.address, &hello.description);
        let address = hello.address;
        let pinging: BoxFuture<'static, ()> = Box::pin(async move {
            let (mut input, mut output) = tokio::io::split(stream);
            let pings = try_join(this.ping(&mut output), this.listen(node, address, &mut input));
            select(Box::pin(end.notified()), Box::pin(pings)).await;
            let left = this.connections().entry(node).and_modify(|(count, _)| *count -= 1).or_default().0;
            if left == 0 {
                this.table.on_state(node, false);
            }
        });
        self.spawn(pinging);
    }

    async fn ping(&self, output: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        loop {
            send(output, &self.connected()).await?;
            self.runtime.clock.sleep(PING_EVERY).await;
        }
    }

    async fn listen(
        self: &Arc<Self>,
        node: NodeId,
        address: SocketAddr,
        input: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<()> {
        loop {
            let ping = timeout(&*self.runtime.clock, SILENCE_MAX, receive::<Vec<SocketAddr>>(input)).await;
            let others = ping.map_err(|_| ErrorKind::TimedOut)??;
            self.table.on_state(node, true);
            self.table.on_round_trip(node, self.interface.round_trip_to(address.ip()));
            others.into_iter().for_each(|address| self.spawn(self.clone().connect(address)));
        }
    }
}

impl Links for SimulatedLinks {
    fn dial<'a>(
        &'a self,
        node: NodeId,
        addresses: &'a [SocketAddr],
    ) -> BoxFuture<'a, io::Result<(SocketAddr, PeerStream)>> {
        Box::pin(async move {
            let address = *addresses.first().ok_or(ErrorKind::NotFound)?;
            Ok((address, self.node.open(node, address, false).await?))
        })
    }

    fn open_stream(&self, node: NodeId) -> BoxFuture<'_, io::Result<PeerStream>> {
        Box::pin(async move {
            let member = self.node.table.members().into_iter().find(|one| one.node == node && one.connected);
            self.node.open(node, member.ok_or(ErrorKind::NotConnected)?.addresses[0], true).await
        })
    }

    fn successor<'a>(
        &'a self,
        address: SocketAddr,
        secret: &'a Secret,
    ) -> BoxFuture<'a, io::Result<(NodeId, String)>> {
        Box::pin(async move {
            let hello = Hello { secret: fingerprint(secret), ..self.node.hello(Purpose::Successor) };
            let ((node, text), _) = self.node.ask::<(String, String)>(address, hello, false).await?;
            Ok((node.parse().unwrap(), text))
        })
    }

    fn command(&self, command: Command) -> BoxFuture<'_, ()> {
        let node = self.node.clone();
        match command {
            Command::Disconnect(member) => node.connections().entry(member).or_default().1.notify_waiters(),
            Command::Bootstrap(names) => {
                for address in names.iter().flat_map(|name| name.parse()) {
                    node.spawn(node.clone().connect(address));
                }
            }
            Command::Reach(contact, done) => self.node.spawn(async move {
                for address in contact.addresses {
                    node.clone().connect(address).await;
                }
                drop(done);
            }),
        }
        Box::pin(async {})
    }

    fn close(&self) {
        self.stop.trigger();
    }
}
