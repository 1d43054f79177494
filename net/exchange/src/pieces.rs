//! Exchanges blobs that several members of a swarm fetch at the same time: each member passes on the pieces that it
//! has.
//!
//! The module [`shared`] has the state of one blob. In [`session`], that blob is exchanged with one other member. The
//! handshake of a session is in [`connect`], and the connection between two members is in [`link`].
//!
//! The module [`file`] stores the received pieces, and the module [`download`] returns them in order. The module
//! [`first`] fetches a blob's first copy from an upstream registry, and [`head`] does so for a long chain of caches. The
//! module [`review`] finds members that delay pieces. The crate [`dockless_pieces`] decides which piece goes where.

mod chain;
mod connect;
pub(crate) mod download;
mod election;
mod file;
mod first;
mod guests;
mod head;
mod incoming;
mod interrupted;
mod link;
mod precedence;
mod queue;
mod review;
mod session;
mod shared;
mod upload_limit;

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::wire::EXCHANGED_BYTES_MIN;
use dockless_peers::{Locator, Peers};
use dockless_pieces::{Chain, Laggards, Slots, Traffic};
use dockless_rest::nodes::Transfer;
use dockless_runtime::Lru;
use dockless_transport::PeerStream;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::chain::Ticketing;
use self::connect::{INTRODUCED_WITHIN, Links};
use self::election::FetcherElection;
pub use self::head::Lookup;
use self::precedence::Precedence;
use self::queue::Queues;
use self::shared::SharedBlob;
use self::upload_limit::UploadLimit;

/// How long a node that has received a blob counts as a relay, which other members ask before the blob's original
/// sources.
///
/// Those sources are busy with the other layers of the image for about this long.
const RELAY_FOR: Duration = Duration::from_secs(60);

/// The maximum number of recently received blobs that are remembered.
const RELAYED_MAX: usize = 1_024;

/// How long the pieces of an interrupted download are kept. Clients try again soon.
const INTERRUPTED_KEPT: Duration = Duration::from_secs(3600);

/// The exchanges of a node.
pub struct Pieces {
    peers: Arc<Peers>,
    locator: Arc<Locator>,
    upload_limit: Option<Arc<UploadLimit>>,
    /// Gives spans (parts of layers that a running container waits for) priority over pieces.
    pub precedence: Precedence,
    /// Decides which agent fetches content from the upstream registry. An agent is a node that fetches with its
    /// client's login.
    pub election: FetcherElection,
    /// Assigns the places in chains, the lines of nodes along which pieces are passed on.
    pub queues: Queues,
    directory: PathBuf,
    /// The running exchanges, by the digest of their blob.
    blobs: Mutex<HashMap<Digest, Weak<SharedBlob>>>,
    /// Wakes the task that reviews the exchanges when an exchange begins.
    inserted: Notify,
    /// Tracks the members that delay pieces.
    laggards: Mutex<Laggards<NodeId>>,
    /// This node's place in the chain. Lock it before the state of any blob.
    chain: Mutex<Chain<NodeId>>,
    ticketing: Ticketing,
    /// The number of running [`Lookup`]s.
    lookups: AtomicUsize,
    /// Held while a file for pieces is opened, so that two downloads of a blob get the same file.
    opening: tokio::sync::Mutex<()>,
    links: Links,
    /// The running uploads of all exchanges.
    uploads: Mutex<Slots>,
    /// The number of bytes that have arrived, over all blobs.
    arrived: AtomicU64,
    /// When the last piece of each blob arrived.
    relayed: Lru<Digest, Duration>,
    /// Blobs that this node fetches from an upstream registry for other members.
    fetched: Mutex<HashSet<Digest>>,
}

impl Pieces {
    /// Creates the state without any exchange. Received pieces are stored in `directory`.
    pub fn new(peers: Arc<Peers>, locator: Arc<Locator>, directory: PathBuf) -> Arc<Self> {
        let limit = |limit| UploadLimit::new(peers.runtime.clock.clone(), limit);
        Arc::new(Self {
            upload_limit: peers.sharing.settings.upload_limit.map(limit),
            precedence: Precedence::default(),
            election: FetcherElection::new(peers.clone()),
            queues: Queues::new(peers.clone()),
            ticketing: Ticketing::default(),
            lookups: AtomicUsize::new(0),
            chain: Mutex::new(Chain::new(seed(&peers))),
            peers,
            locator,
            directory,
            blobs: Mutex::default(),
            inserted: Notify::new(),
            laggards: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
            links: Links::new(),
            uploads: Mutex::default(),
            arrived: AtomicU64::new(0),
            relayed: Lru::new(RELAYED_MAX),
            fetched: Mutex::default(),
        })
    }

    /// Deletes the files of interrupted downloads that were not resumed within an hour.
    pub async fn clear(&self) {
        let disk = self.peers.runtime.disk.clone();
        let directory = self.directory.clone();
        let now_ns = i128::from(self.peers.runtime.clock.unix_ms()) * 1_000_000;
        let clear = move || -> io::Result<()> {
            for file in disk.list(&directory)? {
                let path = directory.join(file.name);
                if now_ns - disk.stat(&path)?.changed_ns > INTERRUPTED_KEPT.as_nanos().cast_signed() {
                    disk.remove(&path)?;
                }
            }
            Ok(())
        };
        match self.peers.runtime.blocking("delete old pieces", clear).await {
            Ok(Err(error)) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, "deleting the pieces of interrupted downloads failed; retrying later");
            }
            _ => {}
        }
    }

    fn blobs(&self) -> MutexGuard<'_, HashMap<Digest, Weak<SharedBlob>>> {
        // Every change is a single step, so the map is valid even after a panic.
        self.blobs.lock()
    }

    /// Whether this node fetches a blob for other members.
    fn is_fetched_here(&self, digest: &Digest) -> bool {
        self.fetched.lock().contains(digest)
    }

    /// Marks a blob as fetched here for other members. Returns `false` if it is marked already.
    fn begin_fetch(&self, digest: &Digest) -> bool {
        self.fetched.lock().insert(digest.clone())
    }

    fn end_fetch(&self, digest: &Digest) {
        self.fetched.lock().remove(digest);
    }

    /// The running exchange of a blob.
    fn find(&self, digest: &Digest) -> Option<Arc<SharedBlob>> {
        self.blobs().get(digest)?.upgrade()
    }

    /// Adds an exchange and returns it. If the blob has an exchange already, returns that one instead.
    fn insert(&self, blob: Arc<SharedBlob>) -> Arc<SharedBlob> {
        let mut blobs = self.blobs();
        blobs.retain(|_, blob| blob.strong_count() > 0);
        if let Some(running) = blobs.get(&blob.digest).and_then(Weak::upgrade) {
            return running;
        }
        blobs.insert(blob.digest.clone(), Arc::downgrade(&blob));
        drop(blobs);
        self.inserted.notify_one();
        self.update_chain();
        blob
    }

    /// Whether this node has just received a blob.
    fn is_relay(&self, digest: &Digest) -> bool {
        self.relayed.get(digest).is_some_and(|at| self.peers.runtime.clock.monotonic() < at + RELAY_FOR)
    }

    /// Starts more uploads while the uplink has free capacity. Each upload goes to the most urgent blob.
    fn send_more(&self) {
        let now = self.peers.runtime.clock.monotonic();
        let mut uploads = self.uploads.lock();
        while uploads.has_room() {
            let blobs: Vec<_> = self.blobs().values().filter_map(Weak::upgrade).collect();
            let mut traffic = Traffic::default();
            blobs.iter().for_each(|blob| blob.add_to(&mut traffic));
            let ranked = blobs.iter().filter_map(|blob| Some((blob.urgency(now, &traffic)?, blob)));
            let Some((_, most_urgent)) = ranked.min_by_key(|(rank, _)| *rank) else { return };
            if most_urgent.send_next() {
                uploads.began();
                uploads.set_stuck(blobs.iter().map(|blob| blob.stuck_uploads()).sum());
            }
        }
    }

    /// The progress of the running exchanges. `name` returns the display name of a node.
    pub fn transfers(&self, name: impl Fn(&NodeId) -> String) -> Vec<Transfer> {
        let blobs: Vec<_> = self.blobs().values().filter_map(Weak::upgrade).collect();
        blobs.iter().map(|blob| blob.progress(&name)).collect()
    }

    /// The exchange of a blob, if the other member may read it. For a stored blob, starts an exchange if none is
    /// running.
    async fn blob_for(
        self: &Arc<Self>,
        node: &NodeId,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Option<Arc<SharedBlob>> {
        // A guest, a node that is not a member of the swarm, has its own access rules.
        if self.peers.guest.is_some() {
            return self.blob_for_guest(node, digest).await;
        }
        let member = self.peers.discovery.member(node);
        let clock = &self.peers.runtime.clock;
        let until = clock.monotonic() + INTRODUCED_WITHIN / 2;
        // If this node is fetching the blob, wait for its exchange, because the upstream registry may take a moment to
        // respond.
        while self.is_fetched_here(digest) && self.find(digest).is_none() && clock.monotonic() < until {
            clock.sleep(Duration::from_millis(20)).await;
        }
        if let Some(blob) = self.find(digest) {
            return self.peers.sharing.may_read(member.as_ref(), &blob.repository).then_some(blob);
        }
        // Find a repository that has the blob and that the member may read.
        let Some(shared) = self.peers.sharing.shared_holder(member.as_ref(), digest).ok()? else {
            let (kept_for, blob, list) =
                Box::pin(self.peers.registry.kept_layers().in_pieces(digest)).await?;
            if !self.peers.sharing.may_read(member.as_ref(), &kept_for) {
                return None;
            }
            return Some(self.insert(SharedBlob::stored(self.seed(), digest.clone(), kept_for, blob, list)));
        };
        if !self.peers.sharing.may_read(member.as_ref(), repository) && shared != *repository {
            tracing::debug!(%digest, %shared, "serving a blob from another shared repository that links it");
        }
        let (blob, list) = self.peers.registry.blob_in_pieces(&shared, digest).await.ok()??;
        if blob.size < EXCHANGED_BYTES_MIN {
            return None;
        }
        Some(self.insert(SharedBlob::stored(self.seed(), digest.clone(), shared, blob, list)))
    }

    /// Applies the upload limit, if there is one, to a connection.
    fn limited(&self, stream: PeerStream) -> PeerStream {
        match &self.upload_limit {
            Some(limit) => limit.apply(stream),
            None => stream,
        }
    }

    /// A seed for the random choices of an exchange.
    fn seed(&self) -> u64 {
        seed(&self.peers)
    }
}

fn seed(peers: &Peers) -> u64 {
    let mut seed = [0; 8];
    peers.runtime.entropy.fill(&mut seed);
    u64::from_be_bytes(seed)
}
