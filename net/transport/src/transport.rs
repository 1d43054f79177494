//! One port for all connections between nodes: mutual TLS, and inside it libp2p or HTTP, as the client requests (ALPN).
//!
//! Besides members, the port serves guests (nodes that use the swarm without being members), and nodes that ask whether
//! the swarm's secret was replaced.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use libp2p::core::muxing::StreamMuxerBox;
use libp2p::core::transport::Boxed;
use libp2p::core::transport::timeout::TransportTimeout;
use libp2p::core::upgrade::{InboundConnectionUpgrade as _, OutboundConnectionUpgrade as _};
use libp2p::core::{ConnectedPoint, Endpoint};
use libp2p::{Multiaddr, PeerId, Transport as _, multiaddr::Protocol, relay, tcp, yamux};
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};
use tokio_util::compat::{FuturesAsyncReadCompatExt as _, TokioAsyncReadCompatExt as _};

use crate::certificate::{Certificates, HTTP_PROTOCOL, NOTE_PROTOCOL, node_behind};
use crate::guest::{GuestAcceptor, GuestStream};
use crate::identity::peer_of;
use crate::secret::{Former, SecretNote};
use crate::shared::Shared;
use crate::stream::IncomingStream;

/// The time limit from the first packet to an established connection. Half of it is enough between continents.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The maximum number of incoming HTTP connections that are queued for the server. In a rollout, each member may ask
/// one holder about a dozen layers at the same moment.
const WAITING_MAX: usize = 1_024;

/// The HTTP connections that other members open. Ends when the node leaves the swarm.
pub struct Incoming {
    members: mpsc::Receiver<IncomingStream>,
    guests: Option<mpsc::Receiver<GuestStream>>,
}

impl Incoming {
    /// The next connection.
    pub async fn next(&mut self) -> Option<IncomingStream> {
        self.members.recv().await
    }

    /// The connections that guests open; `None` after the first call.
    pub fn guests(&mut self) -> Option<mpsc::Receiver<GuestStream>> {
        self.guests.take()
    }
}

pub(crate) fn incoming() -> (mpsc::Sender<IncomingStream>, mpsc::Sender<GuestStream>, Incoming) {
    let (of_members, members) = mpsc::channel(WAITING_MAX);
    let (of_guests, guests) = mpsc::channel(WAITING_MAX);
    (of_members, of_guests, Incoming { members, guests: Some(guests) })
}

/// Adds TLS to connections and selects the protocol.
#[derive(Clone)]
pub(crate) struct Secure {
    pub(crate) certificates: Certificates,
    pub(crate) http: mpsc::Sender<IncomingStream>,
    pub(crate) guest_acceptor: GuestAcceptor,
    pub(crate) guests: mpsc::Sender<GuestStream>,
    /// Replaced secrets, with their certificates.
    pub(crate) former: Arc<Vec<(Certificates, Former)>>,
    pub(crate) note: SecretNote,
    pub(crate) shared: Arc<Shared>,
}

/// The maximum number of unsent bytes that a socket queues in the kernel. With a lower limit, a fast link would
/// sometimes be idle.
#[cfg(target_os = "linux")]
const WAITING_BYTES_MAX: u32 = 64 << 10;

type Connected = (PeerId, StreamMuxerBox);

/// TCP connections, and connections that other members relay.
pub(crate) fn over_tcp(secure: Secure, circuits: relay::client::Transport) -> Boxed<Connected> {
    let over_circuits = secure.clone();
    let direct =
        tcp::tokio::Transport::new(tcp::Config::default().nodelay(true)).and_then(move |socket, point| {
            limit_waiting(&socket.0);
            secure.shared.congestion.choose(&socket.0);
            secure.upgrade(socket.0, point)
        });
    let relayed = circuits.and_then(move |socket, point| over_circuits.upgrade(socket.compat(), point));
    let either = relayed.or_transport(direct).map(|connected, _| connected.into_inner());
    TransportTimeout::new(either, HANDSHAKE_MAX).boxed()
}

/// Limits the bytes that wait in the kernel, where later messages would be stuck behind them on a slow link.
pub(crate) fn limit_waiting(socket: &TcpStream) {
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(socket).set_tcp_notsent_lowat(WAITING_BYTES_MAX) {
        tracing::debug!(%error, "cannot limit the send buffer of a connection; messages may queue behind blob data");
    }
    #[cfg(not(target_os = "linux"))]
    let _ = socket;
}

impl Secure {
    /// Runs the TLS handshake, and returns the connection if it is for libp2p. A connection for another protocol is
    /// served or passed on here, and libp2p gets an error in its place.
    async fn upgrade<S>(self, socket: S, point: ConnectedPoint) -> io::Result<Connected>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let missing_node_id =
            || io::Error::new(io::ErrorKind::PermissionDenied, "the certificate does not contain a node id");
        // This node is the TLS client if it dialled and kept that role. In hole punching both nodes dial, and one of
        // them takes the role of the server.
        if matches!(point, ConnectedPoint::Dialer { role_override: Endpoint::Dialer, .. }) {
            let connector = TlsConnector::from(self.certificates.discovery);
            let connected = connector.connect(self.certificates.name, socket).await;
            if let Some(address) = socket_address(point.get_remote_address()) {
                self.shared.bootstrap.note_handshake(address, connected.as_ref().err());
            }
            let stream = connected?;
            let node = node_behind(stream.get_ref().1.peer_certificates()).ok_or_else(missing_node_id)?;
            let muxer = yamux::Config::default()
                .upgrade_outbound(stream.compat(), "")
                .err_into::<io::Error>()
                .await?;
            return Ok((peer_of(&node), StreamMuxerBox::new(muxer)));
        }

        // This node is the server. The client may be a guest, a node with a replaced secret, or a member.
        let hello = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        if GuestAcceptor::is_meant(&hello.client_hello()) {
            let address = socket_address(point.get_remote_address()).map(|address| address.ip());
            let guest = self.guest_acceptor.accept(hello, address).await?;
            // If the queue is full, the connection is dropped and the guest tries another member.
            let _ = self.guests.try_send(guest);
            return Err(io::Error::other("taken over by the HTTP server"));
        }
        let name = hello.client_hello().server_name().unwrap_or_default().to_owned();
        if let Some((certificates, former)) =
            self.former.iter().find(|(certificates, _)| certificates.name.to_str() == name)
        {
            let stream = hello.into_stream(certificates.former_server.clone()).await?;
            return Err(answer_about_secret(stream, Some(former), &self.note).await);
        }
        let stream = hello.into_stream(self.certificates.server).await?;
        let (_, session) = stream.get_ref();
        let node = node_behind(session.peer_certificates()).ok_or_else(missing_node_id)?;
        if session.alpn_protocol() == Some(NOTE_PROTOCOL) {
            if let Some(address) = socket_address(point.get_remote_address()) {
                self.shared.on_question_about_secret(node, address.ip());
            }
            return Err(answer_about_secret(stream, None, &self.note).await);
        }
        if session.alpn_protocol() == Some(HTTP_PROTOCOL) {
            let address = socket_address(point.get_remote_address());
            let incoming = IncomingStream { node, address, stream: Box::new(stream) };
            // A full queue means that the server is overloaded: the client tries another member.
            return Err(match self.http.try_send(incoming) {
                Ok(()) => io::Error::other("taken over by the HTTP server"),
                Err(_) => io::Error::new(io::ErrorKind::ConnectionRefused, "too many waiting connections"),
            });
        }
        let muxer =
            yamux::Config::default().upgrade_inbound(stream.compat(), "").err_into::<io::Error>().await?;
        Ok((peer_of(&node), StreamMuxerBox::new(muxer)))
    }
}

/// Tells a node whether its secret was replaced.
///
/// `former` is that secret, or `None` if the node uses the current one. The connection cannot be used for anything
/// else, so this returns the error that ends it.
async fn answer_about_secret<S>(
    mut stream: TlsStream<S>,
    former: Option<&Former>,
    note: &SecretNote,
) -> io::Error
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let node = node_behind(stream.get_ref().1.peer_certificates());
    if let Some(text) = node.and_then(|node| note.response(&node, former)) {
        let send = async {
            stream.write_all(text.as_bytes()).await?;
            stream.shutdown().await
        };
        if let Err(error) = send.await {
            return error;
        }
    }
    io::Error::other("a question about a secret")
}

/// The TCP address at the beginning of a libp2p address; `None` for relayed connections, for link-local IPv6 addresses,
/// which are useless without an interface, and for addresses that are not TCP.
pub(crate) fn socket_address(address: &Multiaddr) -> Option<SocketAddr> {
    if address.iter().any(|part| matches!(part, Protocol::P2pCircuit)) {
        return None;
    }
    let ip = ip_address(address)?;
    if matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
        return None;
    }
    match address.iter().nth(1)? {
        Protocol::Tcp(port) => Some(SocketAddr::new(ip, port)),
        _ => None,
    }
}

/// The IP address at the beginning of a libp2p address; for a relayed connection, the address of the relay.
pub(crate) fn ip_address(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) => Some(ip.into()),
        Protocol::Ip6(ip) => Some(ip.into()),
        _ => None,
    }
}

/// A TCP address in libp2p's format.
pub(crate) fn multiaddr(address: SocketAddr) -> Multiaddr {
    Multiaddr::from(address.ip()).with(Protocol::Tcp(address.port()))
}
