//! The accept loop of one listener.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dockless_common::connection::Peer;
use dockless_runtime::Shutdown;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::http::{ListenerPolicy, Server, Socket};
use super::{BoundListener, ListenerSocket, MemberStream};

/// Pause after the system refused to accept a connection, for example because of too many open files.
const PAUSE: Duration = Duration::from_millis(100);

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
        objects: listener.objects.clone(),
    };
    let serve = |socket, peer, permit: OwnedSemaphorePermit| {
        let (serving, policy) = (server.clone(), policy.clone());
        server.handler.runtime.spawn("connection", async move {
            serving.connection(socket, peer, &policy).await;
            drop(permit);
        });
    };
    loop {
        let (permit, accepted) = tokio::select! {
            biased;
            () = shutdown.requested() => break,
            next = admit(&server, &mut listener, &permits) => match next {
                Some(next) => next,
                None => return,
            },
        };
        match accepted {
            Ok((socket, peer)) => serve(socket, peer, permit),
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

/// Waits for a connection and its permit. `None` only after shutdown.
async fn admit(
    server: &Server,
    listener: &mut BoundListener,
    permits: &Arc<Semaphore>,
) -> Option<(OwnedSemaphorePermit, io::Result<(Socket, Peer)>)> {
    loop {
        // The listeners share the permits, so one that has no client returns its permit until it is woken.
        let mut permit = Some(permit(server, listener, permits).await?);
        let attempt = poll_fn(|context| match permit.take() {
            Some(permit) => {
                poll_accept(&mut listener.socket, context).map(|accepted| Some((permit, accepted)))
            }
            None => Poll::Ready(None),
        });
        if let Some(admitted) = attempt.await {
            return Some(admitted);
        }
    }
}

/// Waits for a connection permit. `None` only after shutdown.
async fn permit(
    server: &Server,
    listener: &BoundListener,
    permits: &Arc<Semaphore>,
) -> Option<OwnedSemaphorePermit> {
    if let Ok(permit) = permits.clone().try_acquire_owned() {
        return Some(permit);
    }
    server.handler.metrics.pauses.inc();
    tracing::warn!(listener = listener.address(), "the connection limit is reached; new connections wait");
    permits.clone().acquire_owned().await.ok()
}

fn poll_accept(socket: &mut ListenerSocket, context: &mut Context<'_>) -> Poll<io::Result<(Socket, Peer)>> {
    match socket {
        ListenerSocket::Tcp(listener) => listener.poll_accept(context).map_ok(|(stream, address)| {
            // Responses are written whole, so waiting to fill a packet would only add delay.
            let _ = stream.set_nodelay(true);
            (Socket::Tcp(stream), Peer::Tcp(address))
        }),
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
