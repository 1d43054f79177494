//! The HTTP server: listeners, connection limits, and shutdown.

mod accept;
pub(crate) mod bare_error;
mod connections;
mod http;
mod http1;
mod limit;
mod sendfile_stream;
pub(crate) mod stream;
#[cfg(test)]
mod tests;
mod timer;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_common::connection::Peer;
use dockless_common::objects::ObjectApi;
pub use dockless_runtime::Duplex;
use dockless_runtime::{Shutdown, shutdown, timeout};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::BoxStream;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{Semaphore, mpsc};

use crate::handler::Handler;

/// Connections to the admin socket. They have a limit of their own, so that the operator reaches a node that is full.
const ADMIN_CONNECTIONS_MAX: usize = 64;

/// Assumed limit of open files where the system states none: the usual minimum of POSIX.
const OPEN_FILES_FALLBACK: u64 = 1024;

/// How long connections have to end after they were cut at the end of the drain time.
const CUT_TIME: Duration = Duration::from_secs(5);

/// A bound, listening socket.
#[derive(Debug)]
pub enum ListenerSocket {
    /// TCP over IPv4 or IPv6.
    Tcp(TcpListener),
    /// A unix socket.
    Unix(UnixListener),
    /// Connections from other members of the swarm, accepted and authenticated elsewhere.
    Members(mpsc::Receiver<MemberStream>),
    /// The TCP ports of other processes.
    Borrowed(BorrowedListeners),
}

/// The connections to the ports that other processes have lent to this one. Each is accepted when it is asked for.
pub struct BorrowedListeners(pub BoxStream<'static, io::Result<(TcpStream, SocketAddr)>>);

impl std::fmt::Debug for BorrowedListeners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BorrowedListeners").finish_non_exhaustive()
    }
}

/// A connection to the port for members.
pub struct MemberStream {
    /// The member or guest, as proved by the handshake.
    pub peer: Peer,
    /// The connection.
    pub stream: Box<dyn Duplex>,
}

impl std::fmt::Debug for MemberStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemberStream").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// A listener and the protocols it accepts.
#[derive(Debug)]
pub struct BoundListener {
    pub socket: ListenerSocket,
    /// Whether plain HTTP is accepted. Otherwise such requests get an error that names the HTTPS address.
    pub plain: bool,
    /// Whether TLS is accepted. Otherwise a TLS client gets `400` in plain HTTP. Always off on unix sockets.
    pub tls: bool,
    /// Whether `/admin/v1` is served. Only for a unix socket that nobody but the operator can open.
    pub admin: bool,
    /// Whether only the health and the metrics are served, as at `http.debug.addr` of distribution.
    pub debug: bool,
    /// Answers all requests on this socket instead of the registry.
    pub objects: Option<Arc<dyn ObjectApi>>,
}

impl BoundListener {
    /// The address for log messages.
    fn address(&self) -> String {
        match &self.socket {
            ListenerSocket::Tcp(listener) => {
                listener.local_addr().map_or_else(|e| e.to_string(), |a| a.to_string())
            }
            ListenerSocket::Unix(_) => "a unix socket".to_owned(),
            ListenerSocket::Members(_) => "the port for other members".to_owned(),
            ListenerSocket::Borrowed(_) => "the port of another process".to_owned(),
        }
    }
}

/// The result of [`serve`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Served {
    /// Connections that were still busy at the end of the drain time, and were cut.
    pub cut: usize,
}

/// Accepts and serves connections until `shutdown`. Closes the listening sockets, then gives running requests at most
/// [`Settings::drain_timeout`](crate::Settings::drain_timeout) to finish.
#[inline(never)]
pub fn serve(
    handler: Arc<Handler>,
    listeners: Vec<BoundListener>,
    shutdown: Shutdown,
) -> BoxFuture<'static, Served> {
    // An `async fn` is compiled in the crate that awaits it, and the binary is optimised for size.
    Box::pin(run(handler, listeners, shutdown))
}

async fn run(handler: Arc<Handler>, listeners: Vec<BoundListener>, shutdown: Shutdown) -> Served {
    if let Some(objects) = listeners.iter().find_map(|listener| listener.objects.clone()) {
        // Already set if the handler serves other listeners, too.
        let _ = handler.objects.set(objects);
    }
    let (force, forced) = self::shutdown();
    let clients = Permits::new(connections_max(&handler));
    let admin = Permits::new(ADMIN_CONNECTIONS_MAX);
    let server = Arc::new(http::Server::new(handler.clone(), shutdown.clone(), forced));
    // The listeners for the owner and for members may be served apart, and need no certificate.
    let is_for_clients =
        |one: &BoundListener| !one.admin && !matches!(one.socket, ListenerSocket::Members(_));
    if let Some(tls) = handler.tls.as_ref().filter(|_| listeners.iter().any(is_for_clients)) {
        let (tls, shutdown) = (tls.clone(), shutdown.clone());
        handler.runtime.spawn("certificate renewal", async move { tls.keep_fresh(shutdown).await });
    }
    let loops = listeners.into_iter().map(|listener| {
        let permits = if listener.admin { &admin } else { &clients };
        accept::run(server.clone(), listener, permits.semaphore.clone(), shutdown.clone())
    });
    // Each accept loop owns its socket, so the ports are free when all loops have ended.
    join_all(loops).await;
    shutdown.requested().await;
    handler.draining.store(true, Ordering::Relaxed);
    let clock = handler.runtime.clock.clone();
    let all_closed = async || {
        clients.all_free().await;
        admin.all_free().await;
    };
    if timeout(&*clock, handler.settings.drain_timeout, all_closed()).await.is_ok() {
        return Served { cut: 0 };
    }
    let cut = clients.taken() + admin.taken();
    tracing::warn!(cut, "aborting the requests that are still running after `http.drain_timeout`");
    force.trigger();
    // A task that has not ended by now is stuck; the process exits anyway.
    let _ = timeout(&*clock, CUT_TIME, all_closed()).await;
    Served { cut }
}

/// A fixed number of connection permits.
struct Permits {
    semaphore: Arc<Semaphore>,
    count: usize,
}

impl Permits {
    fn new(count: usize) -> Self {
        let count = count.min(Semaphore::MAX_PERMITS).min(u32::MAX as usize);
        Self { semaphore: Arc::new(Semaphore::new(count)), count }
    }

    fn taken(&self) -> usize {
        self.count - self.semaphore.available_permits()
    }

    async fn all_free(&self) {
        let count = u32::try_from(self.count).unwrap_or(u32::MAX);
        // Fails only if the semaphore were closed, which never happens.
        let _ = self.semaphore.acquire_many(count).await;
    }
}

/// By default 95 % of the open files that the process may have. The rest is for the store, the ledger and the listeners.
fn connections_max(handler: &Handler) -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let allowed = usize::try_from(limit.unwrap_or(OPEN_FILES_FALLBACK) / 100 * 95).unwrap_or(usize::MAX);
    handler.settings.connections_max.unwrap_or(allowed).max(1)
}
