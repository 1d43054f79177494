//! Faces: links over which packets are sent and received.

mod datagram;
mod stream;
mod websocket;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::protocol::LpPacket;
use dockless_runtime::{Runtime, timeout};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::address::FaceAddress;

/// The longest UDP datagram that is sent by default. Internet paths carry it without IP fragmentation.
pub const MTU_DEFAULT: usize = 1400;

/// How long it may take to connect.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Groups of packets that wait to be sent on one face. [`BACKLOG_MAX`] limits their bytes.
const OUTGOING_MAX: usize = 1024;

/// Groups of packets that wait to be handled: 16 MiB for each face, when nobody handles them. Over UDP each packet is a group,
/// and this is eight windows.
const INCOMING_MAX: usize = 256;

/// Bytes that wait to be sent on one face. What is more is dropped, as on any full link: 3 ms at 10 Gbit/s, 300 ms at
/// 100 Mbit/s.
const BACKLOG_MAX: usize = 4 << 20;

/// Accepted connections that wait to be taken. Further ones wait in the kernel.
const ACCEPTED_MAX: usize = 16;

/// How long to wait after an error of `accept`.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Packets that were received together.
pub type Batch = Vec<LpPacket>;

/// A link to another program. It closes when this is dropped.
#[derive(Debug)]
pub struct Face {
    /// Sends packets.
    pub sender: FaceSender,
    /// Receives packets; ends with the link.
    pub receiver: mpsc::Receiver<Batch>,
    /// Whether names below `/localhost` may be used: the other program is on this machine, and the link is not UDP, as in
    /// NFD.
    pub local: bool,
    /// Whether the other program is on this machine.
    pub same_machine: bool,
}

/// Sends packets over a face.
#[derive(Clone, Debug)]
pub struct FaceSender {
    queue: mpsc::Sender<Batch>,
    backlog: Backlog,
}

/// The number of bytes that wait to be sent.
#[derive(Clone, Debug, Default)]
struct Backlog(Arc<AtomicUsize>);

impl Backlog {
    fn add(&self, packets: &Batch) {
        self.0.fetch_add(size(packets), Ordering::Relaxed);
    }

    fn remove(&self, packets: &Batch) {
        self.0.fetch_sub(size(packets), Ordering::Relaxed);
    }
}

/// The ends of a face that belong to its link.
struct LinkEnds {
    incoming: mpsc::Sender<Batch>,
    outgoing: mpsc::Receiver<Batch>,
    backlog: Backlog,
}

impl FaceSender {
    /// Queues packets. They are dropped if the link is full or closed.
    pub fn send(&self, packets: Batch) {
        if packets.is_empty() || self.backlog() > BACKLOG_MAX {
            return;
        }
        self.backlog.add(&packets);
        if let Err(TrySendError::Full(packets) | TrySendError::Closed(packets)) = self.queue.try_send(packets)
        {
            self.backlog.remove(&packets);
        }
    }

    /// The number of bytes that wait.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.backlog.0.load(Ordering::Relaxed)
    }

    /// Waits for the end of the link.
    pub async fn closed(&self) {
        self.queue.closed().await;
    }

    /// Whether the link has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }
}

fn size(packets: &Batch) -> usize {
    packets.iter().map(|packet| packet.payload.len()).sum()
}

/// A face and the ends for its link.
fn face(local: bool, same_machine: bool) -> (Face, LinkEnds) {
    let (incoming, receiver) = mpsc::channel(INCOMING_MAX);
    let (queue, outgoing) = mpsc::channel(OUTGOING_MAX);
    let backlog = Backlog::default();
    let sender = FaceSender { queue, backlog: backlog.clone() };
    (Face { sender, receiver, local, same_machine }, LinkEnds { incoming, outgoing, backlog })
}

/// Two faces that are connected within this process.
#[must_use]
pub fn pair(runtime: &Runtime) -> (Face, Face) {
    let ((left, left_end), (right, right_end)) = (face(true, true), face(true, true));
    runtime.spawn("ndn pair", async move {
        tokio::select! {
            () = pump(left_end.outgoing, left_end.backlog, right_end.incoming) => {}
            () = pump(right_end.outgoing, right_end.backlog, left_end.incoming) => {}
        }
    });
    (left, right)
}

async fn pump(mut from: mpsc::Receiver<Batch>, backlog: Backlog, to: mpsc::Sender<Batch>) {
    while let Some(batch) = from.recv().await {
        backlog.remove(&batch);
        if to.send(batch).await.is_err() {
            return;
        }
    }
}

/// Connects to an NDN program. `mtu` is the longest datagram.
///
/// # Errors
/// If it cannot be reached within 2 s.
pub async fn connect(runtime: &Runtime, address: &FaceAddress, mtu: usize) -> io::Result<Face> {
    let connected = timeout(&*runtime.clock, CONNECT_MAX, connect_now(runtime, address, mtu)).await;
    connected.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer within 2 s")))
}

async fn connect_now(runtime: &Runtime, address: &FaceAddress, mtu: usize) -> io::Result<Face> {
    let (face, link) =
        face(address.is_local() && !matches!(address, FaceAddress::Udp(_)), address.is_local());
    match address {
        FaceAddress::Unix(path) => {
            let (reader, writer) = UnixStream::connect(path).await?.into_split();
            stream::start(runtime, reader, writer, link);
        }
        FaceAddress::Tcp(host) => {
            let socket = TcpStream::connect(host).await?;
            socket.set_nodelay(true)?;
            let (reader, writer) = socket.into_split();
            stream::start(runtime, reader, writer, link);
        }
        FaceAddress::Udp(host) => datagram::start(runtime, datagram::connect(host).await?, mtu, link),
        FaceAddress::WebSocket(host) => {
            let socket = TcpStream::connect(host).await?;
            socket.set_nodelay(true)?;
            websocket::start(runtime, websocket::request(host, socket).await?, link);
        }
    }
    Ok(face)
}

/// Accepts NDN programs at an address, until the receiver is dropped.
///
/// # Errors
/// If the address cannot be used.
pub async fn listen(
    runtime: &Runtime,
    address: &FaceAddress,
    mtu: usize,
) -> io::Result<mpsc::Receiver<Face>> {
    let (accepted, faces) = mpsc::channel(ACCEPTED_MAX);
    match address {
        FaceAddress::Unix(path) => {
            let listener = bind_unix(runtime, path).await?;
            runtime.spawn("ndn accept", accept_unix(runtime.clone(), listener, accepted));
        }
        FaceAddress::Tcp(host) | FaceAddress::WebSocket(host) => {
            let listener = TcpListener::bind(host).await?;
            let is_websocket = matches!(address, FaceAddress::WebSocket(_));
            runtime.spawn("ndn accept", accept_tcp(runtime.clone(), listener, is_websocket, accepted));
        }
        FaceAddress::Udp(host) => datagram::listen(runtime, host, mtu, accepted).await?,
    }
    Ok(faces)
}

/// Opens a unix socket. One whose process is gone is replaced.
async fn bind_unix(runtime: &Runtime, path: &Path) -> io::Result<UnixListener> {
    if let Some(folder) = path.parent() {
        runtime.disk.create_dir_all(folder)?;
    }
    match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let gone = UnixStream::connect(path)
                .await
                .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
            if !gone {
                return Err(error);
            }
            runtime.disk.remove(path)?;
            UnixListener::bind(path)
        }
        bound => bound,
    }
}

async fn accept_unix(runtime: Runtime, listener: UnixListener, accepted: mpsc::Sender<Face>) {
    while let Some(socket) = next(listener.accept(), &accepted).await {
        let Some(socket) = usable(&runtime, socket).await else { continue };
        let (face, link) = face(true, true);
        let (reader, writer) = socket.into_split();
        stream::start(&runtime, reader, writer, link);
        let _ = accepted.send(face).await;
    }
}

async fn accept_tcp(
    runtime: Runtime,
    listener: TcpListener,
    is_websocket: bool,
    accepted: mpsc::Sender<Face>,
) {
    while let Some(socket) = next(listener.accept(), &accepted).await {
        let Some(socket) = usable(&runtime, socket).await else { continue };
        let local = socket.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
        // Packets are written in large groups already.
        let _ = socket.set_nodelay(true);
        if !is_websocket {
            let (face, link) = face(local, local);
            let (reader, writer) = socket.into_split();
            stream::start(&runtime, reader, writer, link);
            let _ = accepted.send(face).await;
            continue;
        }
        let (within, accepted) = (runtime.clone(), accepted.clone());
        // A client that is slow to ask must not keep others waiting.
        runtime.spawn("ndn websocket", async move {
            let asked = timeout(&*within.clock, CONNECT_MAX, websocket::accept(socket)).await;
            if let Ok(Ok((socket, is_remote_page))) = asked {
                // Any web site can make a browser connect to loopback.
                let local = local && !is_remote_page;
                let (face, link) = face(local, local);
                websocket::start(&within, socket, link);
                let _ = accepted.send(face).await;
            }
        });
    }
}

/// The next connection; `None` when nobody wants more.
async fn next<Socket, Address>(
    accept: impl Future<Output = io::Result<(Socket, Address)>>,
    accepted: &mpsc::Sender<Face>,
) -> Option<io::Result<Socket>> {
    tokio::select! {
        () = accepted.closed() => None,
        socket = accept => Some(socket.map(|(socket, _)| socket)),
    }
}

/// The connection, or a pause after an error such as too many open files.
async fn usable<Socket>(runtime: &Runtime, socket: io::Result<Socket>) -> Option<Socket> {
    match socket {
        Ok(socket) => Some(socket),
        Err(error) => {
            tracing::warn!(%error, "cannot accept an NDN connection");
            runtime.clock.sleep(ACCEPT_PAUSE).await;
            None
        }
    }
}
