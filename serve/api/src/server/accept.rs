//! The accept loop of one listener.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dockless_common::connection::Peer;
use dockless_runtime::{Shutdown, timeout};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::http::{ListenerPolicy, Server, Socket};
use super::{BoundListener, ListenerSocket, MemberStream};

/// Pause after the system refused to accept a connection, for example because of too many open files.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a connection waits for busy ones before shares are enforced, and for how long they then are.
const WAIT_MAX: Duration = Duration::from_secs(5);
const CONGESTED_FOR: Duration = Duration::from_secs(10);

/// The connections that are still accepted at shutdown: a full queue of the kernel.
const QUEUED_MAX: usize = 4096;

/// Accepts connections until shutdown.
pub(super) async fn run(
    server: Arc<Server>,
    mut listener: BoundListener,
    permits: Arc<Semaphore>,
    shutdown: Shutdown,
) {
    let policy = ListenerPolicy {
        plain: listener.plain,
        tls: listener.tls,
        admin: listener.admin,
        debug: listener.debug,
        objects: listener.objects.clone(),
    };
    let serve = |socket, peer, permit: OwnedSemaphorePermit| {
        let (serving, policy) = (server.clone(), policy.clone());
        server.handler.runtime.spawn("connection", async move {
            serving.connection(socket, peer, &policy).await;
            drop(permit);
        });
    };
    let mut admission = Admission { server: &server, permits: &permits, congested_until: Duration::ZERO };
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.requested() => break,
            accepted = poll_fn(|context| poll_accept(&mut listener.socket, context)) => accepted,
        };
        match accepted {
            Ok((socket, peer)) => tokio::select! {
                biased;
                permit = admission.permit(peer, policy.admin) => {
                    if let Some(permit) = permit {
                        serve(socket, peer, permit);
                    }
                }
                () = shutdown.requested() => break,
            },
            // The client disconnected before it was accepted.
            Err(error) if is_of_client(&error) => {}
            Err(error) => {
                server.handler.metrics.pauses.inc();
                tracing::warn!(%error, listener = listener.address(), "cannot accept a connection; pausing the listener briefly");
                server.handler.runtime.clock.sleep(PAUSE).await;
            }
        }
    }
    // Closing the socket resets the connections in its queue, whose clients may have sent a request already.
    let ListenerSocket::Tcp(socket) = listener.socket else { return };
    let Ok(socket) = socket.into_std() else { return };
    for _ in 0..QUEUED_MAX {
        let Ok(permit) = permits.clone().try_acquire_owned() else { return };
        let Ok((stream, address)) = socket.accept() else { return };
        if let Ok(stream) = stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream)) {
            serve(Socket::Tcp(stream), Peer::Tcp(address), permit);
        }
    }
}

/// Gives accepted connections their permits.
struct Admission<'a> {
    server: &'a Server,
    permits: &'a Arc<Semaphore>,
    /// Until then, shares are enforced without a wait. The queue of the kernel has other clients behind this one.
    congested_until: Duration,
}

impl Admission<'_> {
    /// Waits for a permit, for which other connections make room. `None` if the address of `peer` is beyond its share.
    async fn permit(&mut self, peer: Peer, is_admin: bool) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Some(permit);
        }
        let Server { handler, connections, .. } = self.server;
        let (clock, mut permit) = (&*handler.runtime.clock, pin!(self.permits.clone().acquire_owned()));
        handler.metrics.pauses.inc();
        if is_admin {
            return permit.await.ok();
        }
        let began = clock.monotonic();
        loop {
            let now = clock.monotonic();
            if !connections.close_idle() && (now < self.congested_until || now > began + WAIT_MAX) {
                if std::mem::replace(&mut self.congested_until, now + CONGESTED_FOR) <= now {
                    tracing::warn!(
                        "the connection limit is reached, and no connection is idle; new ones wait"
                    );
                }
                if !connections.enforce_share(peer) {
                    return None;
                }
            }
            if let Ok(permit) = timeout(clock, PAUSE, &mut permit).await {
                return permit.ok();
            }
        }
    }
}

fn poll_accept(socket: &mut ListenerSocket, context: &mut Context<'_>) -> Poll<io::Result<(Socket, Peer)>> {
    let of_tcp = |(stream, address): (TcpStream, _)| {
        // Responses are written whole, so waiting to fill a packet would only add delay.
        let _ = stream.set_nodelay(true);
        (Socket::Tcp(stream), Peer::Tcp(address))
    };
    match socket {
        ListenerSocket::Tcp(listener) => listener.poll_accept(context).map_ok(of_tcp),
        ListenerSocket::Borrowed(listeners) => match listeners.0.as_mut().poll_next(context) {
            Poll::Ready(Some(accepted)) => Poll::Ready(accepted.map(of_tcp)),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        },
        ListenerSocket::Unix(listener) => {
            listener.poll_accept(context).map_ok(|(stream, _)| (Socket::Unix(stream), Peer::Unix))
        }
        ListenerSocket::Members(streams) => match streams.poll_recv(context) {
            Poll::Ready(Some(MemberStream { peer, stream })) => {
                Poll::Ready(Ok((Socket::Member(stream), peer)))
            }
            // After the node has left the swarm, no more connections come.
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        },
    }
}

/// Whether an error of `accept` concerns only the one connection.
fn is_of_client(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::ConnectionAborted | Kind::ConnectionReset | Kind::ConnectionRefused | Kind::Interrupted
    )
}
