//! The holder: the process that keeps connections open while no node runs.
//!
//! Holder and node may be different releases, so their messages are frozen. When a node connects, the holder sends
//! [`HOLD`] for each of its connections, then [`DONE`]. The node sends [`HOLD`] and [`RELEASE`], and the holder confirms
//! each with [`DONE`].

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_runtime::{BoxFuture, Runtime, Shutdown, timeout};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::connection::Connection;
use crate::filesystem::Filesystem;
use crate::turn::{self, TURN_POLL, TURN_WITHIN};
use crate::{Channel, Listener};

/// The first byte of a message with the name and the descriptor of a connection.
pub(crate) const HOLD: u8 = b'+';
/// The first byte of a message with the name of a connection that has ended.
pub(crate) const RELEASE: u8 = b'-';
/// A whole message.
pub(crate) const DONE: u8 = b'.';

/// How long holder and node wait for each other. Both answer at once unless the machine is overloaded.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a permanent holder looks whether its predecessor has ended.
const PREDECESSOR_POLL: Duration = Duration::from_secs(1);

/// What decides whether a holder may stop.
#[derive(Default)]
struct Duty {
    has_connections: AtomicBool,
    /// Whether a node has them too.
    has_node: AtomicBool,
}

/// Runs the holder at `socket`, until it has neither a node nor a connection. While no node is connected, the file
/// system from `stand_in` answers the requests of the connection with that name.
///
/// # Errors
/// If it cannot listen, or the node that started it does not connect.
pub async fn hold(
    runtime: &Runtime,
    socket: &Path,
    stand_in: impl Fn(&str) -> BoxFuture<'static, Arc<dyn Filesystem>>,
) -> io::Result<()> {
    let listener = Listener::bind(socket)?;
    let node =
        timeout(&*runtime.clock, REPLY_TIMEOUT, listener.accept()).await.map_err(io::Error::other)??;
    hold_for(&listener, node, &stand_in, &Duty::default()).await;
    Ok(())
}

/// As [`hold`], but nodes use it instead of starting a holder. For a node in a container, whose processes all end with
/// it. After `stopping`, it ends as soon as the mounts survive that.
///
/// # Errors
/// If it cannot listen.
pub async fn hold_permanently(
    runtime: &Runtime,
    socket: &Path,
    stand_in: impl Fn(&str) -> BoxFuture<'static, Arc<dyn Filesystem>>,
    stopping: Shutdown,
) -> io::Result<()> {
    let (duty, clock, own) = (Duty::default(), &runtime.clock, permanent_socket(socket));
    let holding = async {
        // The next node must find the one that has the connections.
        while Channel::connect(&own).map_or_else(|error| error.kind() == io::ErrorKind::WouldBlock, |_| true)
        {
            clock.sleep(PREDECESSOR_POLL).await;
        }
        let listener = Listener::bind(&own)?;
        loop {
            hold_for(&listener, listener.accept().await?, &stand_in, &duty).await;
        }
    };
    let may_stop = || {
        !duty.has_connections.load(Ordering::Relaxed)
            || (duty.has_node.load(Ordering::Relaxed) && turn::take(socket))
    };
    let leaving = async {
        stopping.requested().await;
        let until = clock.monotonic() + TURN_WITHIN;
        while !may_stop() && clock.monotonic() < until {
            clock.sleep(TURN_POLL).await;
        }
    };
    tokio::select! {
        biased;
        failed = holding => failed,
        () = leaving => Ok(()),
    }
}

/// Where a permanent holder listens instead of `socket`.
pub(crate) fn permanent_socket(socket: &Path) -> PathBuf {
    socket.with_extension("stay")
}

/// Holds the connections of a node and of its successors, until there is neither a node nor a connection.
async fn hold_for(
    listener: &Listener,
    mut node: Channel,
    stand_in: &impl Fn(&str) -> BoxFuture<'static, Arc<dyn Filesystem>>,
    duty: &Duty,
) {
    let mut held = BTreeMap::new();
    loop {
        // However the channel ends, the node no longer serves.
        let _: io::Result<()> = attend(&node, &mut held, duty).await;
        duty.has_node.store(false, Ordering::Relaxed);
        let mut serving: FuturesUnordered<_> = held
            .clone()
            .into_iter()
            .map(|(name, connection)| {
                let files = stand_in(&name);
                async move {
                    let _: io::Result<()> = connection.serve(&*files.await).await;
                    name
                }
            })
            .collect();
        node = loop {
            tokio::select! {
                biased;
                Ok(next) = listener.accept() => break next,
                unmounted = serving.next() => match unmounted {
                    Some(name) => drop(held.remove(&name)),
                    None => return duty.has_connections.store(false, Ordering::Relaxed),
                },
            }
        };
    }
}

/// Gives the connections to a node, and follows its changes until the channel ends.
async fn attend(node: &Channel, held: &mut BTreeMap<String, Connection>, duty: &Duty) -> io::Result<()> {
    for (name, connection) in held.iter() {
        node.send(&message(HOLD, name), Some(connection.as_fd())).await?;
    }
    loop {
        duty.has_connections.store(!held.is_empty(), Ordering::Relaxed);
        node.send(&[DONE], None).await?;
        duty.has_node.store(true, Ordering::Relaxed);
        let (message, descriptor) = node.receive().await?;
        let name = String::from_utf8_lossy(&message[1..]).into_owned();
        match (message[0], descriptor) {
            (HOLD, Some(descriptor)) => drop(held.insert(name, descriptor.into())),
            (RELEASE, None) => drop(held.remove(&name)),
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

pub(crate) fn message(kind: u8, name: &str) -> Vec<u8> {
    [&[kind], name.as_bytes()].concat()
}
