//! Faces over UDP: one packet or fragment per datagram.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::LpPacket;
use crate::protocol::link::Reassembler;
use bytes::{Bytes, BytesMut};
use dockless_runtime::Runtime;
use socket2::SockRef;
use tokio::net::{UdpSocket, lookup_host};
use tokio::sync::mpsc;

use super::{Backlog, Batch, Face, LinkEnds, face};

/// The longest datagram that is read: a whole packet, as NFD sends it.
const DATAGRAM_BYTES_MAX: usize = 9000;

/// Datagrams that are read before their packets are passed on.
const BATCH_MAX: usize = 32;

/// The buffer that the kernel is asked for; it gives as much as `net.core.rmem_max` allows. Its default of 208 KiB
/// overruns with 20 packets.
const SOCKET_BYTES: usize = 4 << 20;

/// The most programs at one UDP socket.
const PEERS_MAX: usize = 1024;

/// A program that sends nothing for so long is gone, as in NFD.
const IDLE_MAX: Duration = Duration::from_mins(10);

/// How often silent programs are looked for.
const IDLE_CHECK: Duration = Duration::from_mins(1);

/// A socket that sends to and receives from one host.
pub(super) async fn connect(host: &str) -> io::Result<UdpSocket> {
    let address = lookup_host(host).await?.next().ok_or(ErrorKind::AddrNotAvailable)?;
    let any: SocketAddr = if address.is_ipv4() { ([0; 4], 0).into() } else { ([0; 16], 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(address).await?;
    widen(&socket);
    Ok(socket)
}

fn widen(socket: &UdpSocket) {
    let socket = SockRef::from(socket);
    // The kernel may refuse; then the link loses packets earlier.
    let _ = socket.set_recv_buffer_size(SOCKET_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BYTES);
}

/// Runs the link until the face is dropped or the other host says that nobody listens.
pub(super) fn start(runtime: &Runtime, socket: UdpSocket, mtu: usize, link: LinkEnds) {
    let LinkEnds { incoming, mut outgoing, backlog } = link;
    let clock = runtime.clock.clone();
    runtime.spawn("ndn datagrams", async move {
        let receive = async {
            let (mut buffer, mut reassembler) = (BytesMut::new(), Reassembler::default());
            while let Ok(()) = socket.readable().await {
                let mut batch = Batch::new();
                let ended = loop {
                    buffer.reserve(DATAGRAM_BYTES_MAX);
                    match socket.try_recv_buf(&mut buffer) {
                        Ok(_) => {
                            let packet = decode(buffer.split().freeze());
                            batch.extend(
                                packet.and_then(|packet| reassembler.receive(clock.monotonic(), &(), packet)),
                            );
                        }
                        Err(error) => break error.kind() != ErrorKind::WouldBlock,
                    }
                    if batch.len() >= BATCH_MAX {
                        break false;
                    }
                };
                if ended || (!batch.is_empty() && incoming.send(batch).await.is_err()) {
                    return;
                }
            }
        };
        let send = send(&socket, None, mtu, &mut outgoing, &backlog);
        tokio::select! {
            () = receive => {}
            () = send => {}
        }
    });
}

fn decode(datagram: Bytes) -> Option<LpPacket> {
    LpPacket::decode(&datagram).ok()
}

/// Sends packets until the face is dropped, to `peer` if the socket is not connected.
async fn send(
    socket: &UdpSocket,
    peer: Option<SocketAddr>,
    mtu: usize,
    outgoing: &mut mpsc::Receiver<Batch>,
    backlog: &Backlog,
) {
    let (mut buffer, mut sequence) = (Vec::new(), 0);
    while let Some(batch) = outgoing.recv().await {
        backlog.remove(&batch);
        for packet in batch.into_iter().flat_map(|packet| packet.split(mtu, &mut sequence)) {
            buffer.clear();
            packet.encode(&mut buffer);
            // A datagram that cannot be sent is lost like any other.
            let _ = match peer {
                Some(peer) => socket.send_to(&buffer, peer).await,
                None => socket.send(&buffer).await,
            };
        }
    }
}

/// A program at a socket that many use.
struct Peer {
    incoming: mpsc::Sender<Batch>,
    heard: Duration,
}

/// Makes a face for each program that sends something.
pub(super) async fn listen(
    runtime: &Runtime,
    host: &str,
    mtu: usize,
    accepted: mpsc::Sender<Face>,
) -> io::Result<()> {
    let socket = Arc::new(UdpSocket::bind(host).await?);
    widen(&socket);
    let within = runtime.clone();
    runtime.spawn("ndn datagrams", async move {
        let (mut peers, mut reassembler) = (HashMap::<SocketAddr, Peer>::new(), Reassembler::default());
        let (mut buffer, mut check) = (BytesMut::new(), within.clock.sleep(IDLE_CHECK));
        loop {
            buffer.reserve(DATAGRAM_BYTES_MAX);
            let received = tokio::select! {
                received = socket.recv_buf_from(&mut buffer) => received,
                () = accepted.closed() => return,
                () = &mut check => {
                    let now = within.clock.monotonic();
                    peers.retain(|_, peer| now < peer.heard + IDLE_MAX && !peer.incoming.is_closed());
                    check = within.clock.sleep(IDLE_CHECK);
                    continue;
                }
            };
            // Errors belong to a datagram that was sent before.
            let Ok((_, from)) = received else { continue };
            let Some(packet) = decode(buffer.split().freeze()) else { continue };
            let now = within.clock.monotonic();
            if peers.get(&from).is_none_or(|peer| peer.incoming.is_closed()) {
                if peers.len() >= PEERS_MAX {
                    continue;
                }
                let (face, link) = face(false, from.ip().to_canonical().is_loopback());
                peers.insert(from, Peer { incoming: link.incoming, heard: now });
                let (socket, mut outgoing, backlog) = (socket.clone(), link.outgoing, link.backlog);
                within.spawn("ndn datagrams to a peer", async move {
                    send(&socket, Some(from), mtu, &mut outgoing, &backlog).await;
                });
                if accepted.send(face).await.is_err() {
                    return;
                }
            }
            let Some(peer) = peers.get_mut(&from) else { continue };
            peer.heard = now;
            if let Some(packet) = reassembler.receive(now, &from, packet) {
                // What a program does not take in time is lost, as in the kernel's buffer.
                let _ = peer.incoming.try_send(vec![packet]);
            }
        }
    });
    Ok(())
}
