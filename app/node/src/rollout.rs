//! Lets a container replace another one on the same volume, as in the rolling update of a Deployment.
//!
//! Only one process can use a data directory, but the old container is stopped only after the new one answers. So the
//! *successor* opens its ports and lends them to the running node, which then answers at the addresses of both. When that
//! node stops, new connections wait in the kernel until the successor has started.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::task::Poll;
use std::time::Duration;

use dockless_api::BorrowedListeners;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_fuse::{Channel, Listener};
use dockless_runtime::{OpenMode, Runtime, timeout};
use futures_util::{Stream, StreamExt as _, stream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::activation::PassedSocket;
use super::bind::{self, Bound};

/// The socket in the data directory at which a node takes the ports of a successor.
const SOCKET: &str = "successor.sock";

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// How long a client of a waiting successor may take to send its request.
const REQUEST_WITHIN: Duration = Duration::from_secs(2);

/// The paths that only ask whether the process lives.
const PROBES: [&str; 3] = ["/", "/healthz", "/debug/health"];

const CANNOT_PASS_ON: &str = "another process uses the data directory and takes no requests from this one, because it is on \
                              another machine; this one takes over when that one has stopped";

const BUCKET_IN_USE: &str = "another node uses the bucket; this one takes over when that one has stopped";

/// Whether a node takes part in rollouts. An agent has the ports of its machine, and never runs twice there.
pub(super) fn takes_part(settings: &Settings) -> bool {
    let has_port = settings.listen.iter().any(|address| !address.starts_with("unix:"));
    settings.is_in_image && has_port && !settings.agent.is_on()
}

/// Answers probes until `resumed` ends. The node that has the bucket is on another disk, and cannot take the ports.
pub(super) async fn wait_for_bucket<T>(
    runtime: &Runtime,
    settings: &Settings,
    clients: &[Bound],
    resumed: impl Future<Output = T>,
) -> T {
    tracing::warn!("{BUCKET_IN_USE}");
    let debug = bind::debug_port(runtime, settings).await;
    tokio::select! {
        result = resumed => result,
        never = answer_probes(runtime, clients, BUCKET_IN_USE) => match never {},
        never = answer_probes(runtime, &debug, BUCKET_IN_USE) => match never {},
    }
}

/// Waits until no other process uses the data directory. Returns the ports for clients if it had to open them for that.
///
/// # Errors
/// If they cannot be opened.
pub(super) async fn wait_for_turn(
    runtime: &Runtime,
    settings: &Settings,
    data: &Path,
    passed: &mut Vec<PassedSocket>,
) -> Result<Option<Vec<Bound>>, Failure> {
    if !takes_part(settings) || !is_in_use(runtime, data).await {
        return Ok(None);
    }
    let is_public = !settings.tls.domains.is_empty();
    let clients = bind::bind(runtime, &settings.listen, std::mem::take(passed), is_public).await?;
    let debug = bind::debug_port(runtime, settings).await;
    tracing::info!("another process uses the data directory; this one takes over when that one has stopped");
    let is_free = async {
        while is_in_use(runtime, data).await {
            runtime.clock.sleep(CHECK_EVERY).await;
        }
    };
    tokio::select! {
        () = is_free => {}
        () = keep_lending(runtime, data, &clients) => {}
        never = answer_probes(runtime, &debug, CANNOT_PASS_ON) => match never {},
    }
    Ok(Some(clients))
}

/// Any other fault is reported when the directory is opened.
async fn is_in_use(runtime: &Runtime, data: &Path) -> bool {
    let (disk, lock) = (runtime.disk.clone(), data.join("lock"));
    let try_lock = move || disk.open(&lock, OpenMode::ReadWrite)?.try_lock();
    matches!(runtime.blocking("try the lock", try_lock).await, Ok(Ok(false)))
}

/// Lends the ports to the node that has the data directory. Never returns.
async fn keep_lending(runtime: &Runtime, data: &Path, clients: &[Bound]) {
    let connect = async || loop {
        match Channel::connect(&data.join(SOCKET)) {
            Ok(channel) => return channel,
            Err(_) => runtime.clock.sleep(CHECK_EVERY).await,
        }
    };
    let mut channel = tokio::select! {
        biased;
        channel = connect() => channel,
        () = async {
            tracing::warn!("{CANNOT_PASS_ON}");
            answer_probes(runtime, clients, CANNOT_PASS_ON).await;
        } => return,
    };
    loop {
        // The end of the channel means that the node is stopping.
        let _ended = lend(&channel, clients).await;
        runtime.clock.sleep(CHECK_EVERY).await;
        channel = connect().await;
    }
}

/// Returns when the node has given the ports up.
async fn lend(channel: &Channel, clients: &[Bound]) -> io::Result<()> {
    for listener in tcp_listeners(clients) {
        channel.send(b"listener", Some(listener.as_fd())).await?;
    }
    tracing::info!("the running node answers at the addresses of this one too");
    channel.receive().await.map(drop)
}

/// Answers in plain HTTP that this process lives, and `why` it serves nothing.
async fn answer_probes(runtime: &Runtime, bound: &[Bound], why: &str) -> Infallible {
    loop {
        let Ok((connection, _)) = accept_any(|| tcp_listeners(bound)).await else {
            runtime.clock.sleep(CHECK_EVERY).await;
            continue;
        };
        // The client may be gone.
        let _ = timeout(&*runtime.clock, REQUEST_WITHIN, answer_probe(connection, why)).await;
    }
}

async fn answer_probe(mut connection: TcpStream, why: &str) -> io::Result<()> {
    let mut request = vec![0; 16 << 10];
    let length = connection.read(&mut request).await?;
    let request = String::from_utf8_lossy(&request[..length]);
    let is_probe = request.split(' ').nth(1).is_some_and(|path| PROBES.contains(&path));
    // Engines show the status line, but no body.
    let status = if is_probe { "200 OK".to_owned() } else { format!("503 Service Unavailable: {why}") };
    let response = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    connection.write_all(response.as_bytes()).await
}

fn tcp_listeners(bound: &[Bound]) -> impl Iterator<Item = &TcpListener> {
    bound.iter().filter_map(|bound| match bound {
        Bound::Tcp(listener, _) => Some(listener),
        Bound::Unix(..) | Bound::PassedUnix(..) => None,
    })
}

async fn accept_any<'a, I>(listeners: impl Fn() -> I) -> io::Result<(TcpStream, SocketAddr)>
where
    I: Iterator<Item = &'a TcpListener>,
{
    poll_fn(move |context| {
        listeners()
            .map(|listener| listener.poll_accept(context))
            .find(Poll::is_ready)
            .unwrap_or(Poll::Pending)
    })
    .await
}

/// The ports of the successors of a running node; `None` if it can have none.
pub(super) fn borrow_ports(settings: &Settings, data: &Path) -> Option<BorrowedListeners> {
    if !takes_part(settings) {
        return None;
    }
    // Some volumes can hold no socket. A successor then says why it serves nothing.
    let listener = Listener::bind(&data.join(SOCKET)).ok()?;
    let successors = stream::unfold(listener, |listener| async move {
        let channel = listener.accept().await.ok()?;
        Some((connections_of(channel).boxed(), listener))
    });
    Some(BorrowedListeners(successors.boxed().flatten_unordered(None).fuse().boxed()))
}

/// The connections to the ports of one successor, until it ends.
fn connections_of(channel: Channel) -> impl Stream<Item = io::Result<(TcpStream, SocketAddr)>> {
    stream::unfold((channel, Vec::new()), |(channel, mut listeners): (_, Vec<TcpListener>)| async move {
        loop {
            let (_, socket) = tokio::select! {
                received = channel.receive() => received.ok()?,
                accepted = accept_any(|| listeners.iter()) => break Some((accepted, (channel, listeners))),
            };
            listeners.push(TcpListener::from_std(socket?.into()).ok()?);
        }
    })
}
