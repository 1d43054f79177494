//! The connections of clients, and which of them make room at the limit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_common::connection::Peer;
use dockless_common::connection::activity::Activity;
use dockless_runtime::pool::{Consumer, Pool, Resource};
use dockless_runtime::{Clock, Runtime};
use parking_lot::Mutex;
use tokio::sync::Notify;

const CONNECTIONS: Resource = Resource::new(
    "connections (`limits.connections_max`)",
    "let that client close its connections, or raise the node's limit of open files",
);

/// A younger connection may be about to send its first request.
const SPARED_FOR: Duration = Duration::from_secs(1);

/// One part in so many is closed at once, because each search reads all.
const CLOSED_SHARE: usize = 32;

pub(super) struct Connections {
    clock: Arc<dyn Clock>,
    pool: Arc<Pool>,
    /// In the order in which they were accepted.
    open: Mutex<BTreeMap<u64, Arc<OpenConnection>>>,
}

struct OpenConnection {
    consumer: Consumer,
    accepted_at: Duration,
    /// Set after the TLS handshake.
    activity: OnceLock<Arc<Activity>>,
    close: Notify,
}

/// The place of a connection, until it is dropped.
pub(super) struct Registration<'a> {
    connections: &'a Connections,
    number: u64,
    entry: Arc<OpenConnection>,
}

fn consumer_of(peer: Peer) -> Consumer {
    Consumer::at(if let Peer::Tcp(address) = peer { Some(address.ip()) } else { None })
}

fn counts(open: &BTreeMap<u64, Arc<OpenConnection>>) -> HashMap<&Consumer, u64> {
    let mut counts = HashMap::new();
    open.values().for_each(|entry| *counts.entry(&entry.consumer).or_default() += 1);
    counts
}

impl Connections {
    pub(super) fn new(runtime: &Runtime, connections_max: usize) -> Self {
        let pool = Pool::new(runtime, &CONNECTIONS, connections_max as u64);
        Self { clock: runtime.clock.clone(), pool, open: Mutex::default() }
    }

    pub(super) fn register(&self, peer: Peer) -> Registration<'_> {
        let (consumer, accepted_at) = (consumer_of(peer), self.clock.monotonic());
        let entry = Arc::new(OpenConnection {
            consumer,
            accepted_at,
            activity: OnceLock::new(),
            close: Notify::new(),
        });
        let mut open = self.open.lock();
        let number = open.last_key_value().map_or(0, |(last, _)| last + 1);
        open.insert(number, entry.clone());
        Registration { connections: self, number, entry }
    }

    /// Closes some connections without a request, those of the address with the most first. Returns whether there were any.
    pub(super) fn close_idle(&self) -> bool {
        let (open, now) = (self.open.lock(), self.clock.monotonic());
        let is_idle = |entry: &&Arc<OpenConnection>| {
            entry.accepted_at + SPARED_FOR <= now
                && entry
                    .activity
                    .get()
                    .is_none_or(|activity| !activity.is_active() && !activity.holds_frames())
        };
        let (counts, mut idle) = (counts(&open), Vec::from_iter(open.values().filter(is_idle)));
        idle.sort_by_cached_key(|entry| Reverse(counts[&entry.consumer]));
        let Some(OpenConnection { consumer, .. }) = idle.first().map(|entry| &***entry) else { return false };
        if self.pool.exceeds_any_share(counts[consumer]) {
            self.pool.refuse(consumer);
        }
        let of_that = idle.iter().take_while(|entry| entry.consumer == *consumer);
        of_that.take(open.len().div_ceil(CLOSED_SHARE)).for_each(|entry| entry.close.notify_one());
        true
    }

    /// For a node whose connections all stay busy. If one address exceeds its share, its newest connection gives way to
    /// another address. Returns `false` if the newcomer has that address itself.
    pub(super) fn enforce_share(&self, newcomer: Peer) -> bool {
        let open = self.open.lock();
        let Some((consumer, _)) =
            counts(&open).into_iter().find(|(_, count)| self.pool.exceeds_any_share(*count))
        else {
            return true;
        };
        self.pool.refuse(consumer);
        let is_another = *consumer != consumer_of(newcomer);
        if let Some(newest) = open.values().rfind(|entry| is_another && entry.consumer == *consumer) {
            newest.close.notify_one();
        }
        is_another
    }
}

impl Registration<'_> {
    /// From now on, the connection is idle only while its activity says so.
    pub(super) fn track(&self, activity: Activity) -> Arc<Activity> {
        self.entry.activity.get_or_init(|| Arc::new(activity)).clone()
    }

    /// Serves the connection until it must make room.
    pub(super) async fn unless_displaced(
        &self,
        serving: impl Future<Output = io::Result<()>> + Unpin,
    ) -> io::Result<()> {
        tokio::select! {
            biased;
            ended = serving => ended,
            () = self.entry.close.notified() => Err(io::Error::other("it made room for another connection")),
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.connections.open.lock().remove(&self.number);
    }
}
