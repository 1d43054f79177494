//! Receives a blob in pieces and returns its bytes in order.
//!
//! The download connects to the *holder*, a member that is known to have the blob, and to members that may be fetching
//! the blob too. Nodes that pull together may form a *chain*, in which each node gets its pieces from the node before
//! it, its *parent*. If the exchange stalls, the caller falls back to an HTTP download from a single member.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::{SILENT_AFTER, label};
use dockless_pieces::Exchange;
use dockless_registry::ArrivingFile;
use dockless_runtime::{Priority, async_trait, timeout};
use dockless_store::{BlobRead, READ_BYTES_MAX, StoreError, VerifiedFile, piece_bytes};
use dockless_transport::Member;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Pieces;
use super::file::PieceFile;
use super::shared::SharedBlob;

/// The number of members to connect to. More would not make an exchange faster.
const NEIGHBOURS: usize = 16;

/// HTTP delivers a smaller blob before other members could offer its pieces.
const SMALL_BELOW_BYTES: u64 = 4 << 20;

/// After this time without a new piece, the download falls back to a single member, unless bytes arrive steadily.
const PROGRESS_WITHIN: Duration = Duration::from_secs(10);

/// The maximum wait for a piece while members are busy with other blobs or receivers.
///
/// Falling back sooner would add load to the busiest member, and make further downloads fall back.
const TURN_WITHIN: Duration = Duration::from_secs(90);

/// How long the first piece may take to come down a chain. A hop takes up to the time of one piece.
const FIRST_PIECE_WITHIN: Duration = Duration::from_secs(30);

/// After this time without a new piece, all members are asked for the missing pieces, unless bytes arrive steadily.
const ASKED_WITHIN: Duration = Duration::from_secs(2);

/// Bytes arrive steadily if their rate is at least the average so far divided by this number.
///
/// A piece is then late only because it is large for the link. A lower rate means that members withhold pieces.
const STEADY_PART: u128 = 10;

/// The maximum number of reconnects after all connections were lost.
const ATTEMPTS_MAX: usize = 5;
/// The pause before each reconnect.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// The download of a blob that other members may be fetching too.
pub struct PieceDownload {
    pieces: Arc<Pieces>,
    blob: Arc<SharedBlob>,
    /// A member that is known to have the blob.
    holder: NodeId,
    /// The members to connect to unless the node follows a chain.
    others: Vec<NodeId>,
    /// The members that the download has tried to connect to. It connects only when bytes are wanted, not for a request
    /// that only needs the size.
    tried: Mutex<BTreeSet<NodeId>>,
    /// Whether the holder refuses the exchange, for example because only its container engine has the blob.
    is_refused: Arc<AtomicBool>,
    /// When the download began, and the number of bytes that had arrived by then.
    began: (Duration, u64),
    /// Whether the download has given up waiting for the missing pieces.
    has_failed: AtomicBool,
}

impl PieceDownload {
    /// Begins to receive a blob of `size` bytes that `holder` has.
    pub async fn begin(
        pieces: &Arc<Pieces>,
        repository: &RepositoryName,
        digest: &Digest,
        size: u64,
        holder: &Member,
    ) -> io::Result<Self> {
        // Only check that there is enough disk space. The registry's transfer, which reads this download, allocates the
        // space itself or does not keep the file.
        drop(pieces.peers.runtime.budget.allocate(Priority::Cache, size).await?);
        let directory = pieces.directory.clone();
        let opening = pieces.opening.lock().await;
        let blob = match pieces.find(digest) {
            Some(blob) if blob.size != size => {
                return Err(io::Error::other("a running exchange of the blob has a different size"));
            }
            Some(blob) => blob,
            None => {
                let (file, length) = PieceFile::open(&pieces.peers.runtime, directory, digest, size).await?;
                let blob = SharedBlob::partial(
                    pieces.seed(),
                    digest.clone(),
                    repository.clone(),
                    size,
                    file,
                    length,
                );
                if !pieces.peers.is_near(holder) {
                    blob.review(Exchange::bring_from_other_zone);
                }
                let blob = pieces.insert(blob);
                let recovering = blob.clone();
                pieces.peers.runtime.spawn("pieces of an interrupted download", async move {
                    if let Err(error) = recovering.recover().await {
                        tracing::warn!(digest = %recovering.digest, %error, "verifying the pieces of an interrupted download failed; they are downloaded again");
                    }
                });
                blob
            }
        };
        drop(opening);
        let mut members = pieces.locator.exchange_partners(repository).await;
        // Keep only the members of this zone: only the connection to the holder may lead into another zone.
        members.retain(|member| member.node != holder.node && pieces.peers.is_near(member));
        members.truncate(NEIGHBOURS - 1);
        let began = (pieces.peers.runtime.clock.monotonic(), blob.arrived_bytes().load(Ordering::Relaxed));
        blob.begin_download();
        Ok(Self {
            pieces: pieces.clone(),
            blob,
            holder: holder.node,
            others: members.iter().map(|member| member.node).collect(),
            tried: Mutex::default(),
            is_refused: Arc::default(),
            began,
            has_failed: AtomicBool::new(false),
        })
    }

    /// Connects again to every partner that has no connection.
    fn connect_again(&self) {
        self.tried.lock().clear();
        self.connect();
    }

    /// Connects to the partners that were not tried yet. The partners change with this node's place in the chain.
    fn connect(&self) {
        let mut nodes = self.pieces.partners(&self.blob, &self.others);
        nodes.push(self.holder);
        nodes.retain(|node| self.tried.lock().insert(*node) && self.blob.begin_opening(*node));
        for node in nodes {
            let pieces = self.pieces.clone();
            let blob = self.blob.clone();
            let is_refused = (node == self.holder).then(|| self.is_refused.clone());
            self.pieces.peers.runtime.spawn("exchange of pieces", async move {
                let opened = pieces.open_exchange(&blob, &node).await;
                if let Some(is_refused) = is_refused {
                    is_refused.store(matches!(opened, Ok(None)), Ordering::Relaxed);
                }
                match opened {
                    Ok(Some(neighbour)) => {
                        let own = pieces.peers.discovery.id();
                        let exchange = blob.exchange_with(&pieces, node, own, neighbour);
                        // Poll the exchange once before `end_opening`, because the first poll registers the connection.
                        let mut exchange = std::pin::pin!(exchange);
                        let begun = futures_util::poll!(&mut exchange);
                        blob.end_opening(&node);
                        if begun.is_pending() {
                            exchange.await;
                        }
                    }
                    failed => {
                        tracing::debug!(digest = %blob.digest, ?node, error = ?failed.err(), "a member refused or failed the piece exchange; continuing without it");
                        blob.end_opening(&node);
                        blob.notify();
                    }
                }
            });
        }
    }

    /// Whether bytes still arrive at about the usual rate, although no piece was completed. `before` is the byte count
    /// at the start of the period, and `within` is its length.
    fn is_steady(&self, before: u64, within: Duration) -> bool {
        let (since, first) = self.began;
        let now = self.blob.arrived_bytes().load(Ordering::Relaxed);
        let passed = self.pieces.peers.runtime.clock.monotonic().saturating_sub(since);
        is_steady(now - before, within, now - first, passed)
    }

    /// A reader for any part of the blob, which requests the pieces that it needs before all other pieces.
    pub fn ahead(&self) -> Arc<dyn BlobRead> {
        Arc::new(Ahead { pieces: self.pieces.clone(), blob: Arc::downgrade(&self.blob) })
    }

    /// The number of bytes that arrived so far, in any order.
    pub fn arrived(&self) -> Arc<AtomicU64> {
        self.blob.arrived_bytes().clone()
    }

    /// Marks the received pieces for deletion, because the blob is received in another way.
    pub fn discard(&self) {
        self.blob.discard();
    }

    /// The next bytes from `offset`. `None` if other members do not send them in pieces.
    pub async fn next(&self, offset: u64) -> Option<Bytes> {
        if !self.has(offset).await {
            return None;
        }
        let read = self.blob.read(offset, READ_BYTES_MAX).await;
        read.inspect_err(|error| tracing::warn!(digest = %self.blob.digest, %error, "reading received pieces from the disk failed; downloading the rest of the blob from one member")).ok()
    }

    /// Waits for the piece with this offset. Returns `false` if other members do not send it.
    async fn has(&self, offset: u64) -> bool {
        let mut changes = self.blob.changes();
        let mut attempts = 0;
        loop {
            changes.mark_unchanged();
            if self.blob.has(offset) {
                return true;
            }
            if self.has_failed.load(Ordering::Relaxed) {
                return false;
            }
            if self.tried.lock().is_empty() {
                self.pieces.take_first_ticket(&self.blob.repository, &self.blob.digest).await;
            }
            self.connect();
            if self.needs_http() {
                break;
            }
            let clock = &*self.pieces.peers.runtime.clock;
            if self.is_alone() {
                if attempts == ATTEMPTS_MAX {
                    break;
                }
                attempts += 1;
                // Wait before reconnecting. If two members connect to each other at once, one connection is closed,
                // perhaps before the other connection is registered here.
                clock.sleep(AGAIN_AFTER).await;
                if self.blob.connections() == 0 {
                    self.connect_again();
                }
                continue;
            }
            if !self.progresses(offset, &mut changes).await {
                break;
            }
        }
        self.has_failed.store(true, Ordering::Relaxed);
        false
    }

    /// Whether no connection is open or being opened.
    fn is_alone(&self) -> bool {
        self.blob.connections() == 0 && !self.blob.is_opening()
    }

    /// The members on which the missing pieces depend.
    fn suppliers(&self) -> Vec<NodeId> {
        let suppliers = self.blob.review(|exchange| exchange.suppliers());
        if suppliers.is_empty() { vec![self.holder] } else { suppliers.into_iter().collect() }
    }

    /// Whether all members with the missing pieces have stopped answering, while an upstream registry could send them.
    fn is_deserted(&self) -> bool {
        let peers = &self.pieces.peers;
        let suppliers = self.suppliers();
        suppliers.iter().for_each(|node| peers.probe(node));
        peers.registry.has_working_upstream(&self.blob.repository)
            && suppliers.iter().all(|node| peers.silence(node) >= SILENT_AFTER)
    }

    /// Whether a responsive member has pieces that this node lacks, while other receivers wait too. On a slow link, the
    /// member may serve those receivers for longer than [`PROGRESS_WITHIN`].
    fn has_busy_sender(&self) -> bool {
        let peers = &self.pieces.peers;
        let senders = self.blob.review(|exchange| exchange.shared_senders());
        senders.iter().for_each(|node| peers.probe(node));
        senders.iter().any(|node| peers.silence(node) < SILENT_AFTER)
    }

    /// Whether to fall back to HTTP: the holder refuses the exchange, and no other member is connected. A small blob
    /// does not wait for other members.
    fn needs_http(&self) -> bool {
        let is_small = self.blob.size < SMALL_BELOW_BYTES;
        self.is_refused.load(Ordering::Relaxed) && (is_small || self.is_alone())
    }

    /// Waits for the next piece, and asks more members the longer that takes. Returns `false` if the exchange has
    /// stalled.
    async fn progresses(&self, offset: u64, changes: &mut watch::Receiver<u64>) -> bool {
        let own = || self.blob.arrived_bytes().load(Ordering::Relaxed);
        let other_blobs_bytes = || self.pieces.arrived.load(Ordering::Relaxed).wrapping_sub(own());
        let before = own();
        let pieces = self.blob.held_pieces();
        let mut waited = Duration::ZERO;
        // A member that connects, disconnects or refuses does not count as progress.
        let has_news = || {
            self.blob.held_pieces() != pieces || self.blob.has(offset) || self.is_alone() || self.needs_http()
        };
        // The value of `waited` when the senders were last seen busy with other blobs or receivers. The timeout starts
        // anew then.
        let mut busy_at = Duration::ZERO;
        // The time in which the chain has sent more urgent blobs. It is not a part of `waited`.
        let mut deferred = Duration::ZERO;
        while waited < (busy_at + PROGRESS_WITHIN).min(TURN_WITHIN) {
            let other_blobs_before = other_blobs_bytes();
            let of_receivers_before = self.blob.pieces_of_receivers();
            let news = async {
                while !has_news() {
                    changes.changed().await.ok()?;
                }
                Some(())
            };
            if let Ok(news) = timeout(&*self.pieces.peers.runtime.clock, ASKED_WITHIN, news).await {
                return news.is_some();
            }
            let other_blobs_arrive = other_blobs_bytes() != other_blobs_before;
            // On slow links, a layer that is fetched ahead gets no piece for long. If the nodes of a chain took that for
            // a stall, all would turn to the holder at once.
            if other_blobs_arrive && self.blob.review(|exchange| exchange.is_deferred_in_chain()) {
                deferred += ASKED_WITHIN;
                if deferred >= TURN_WITHIN {
                    // Get priority before the registry gives the download up.
                    self.blob.awaited();
                }
                self.connect_again();
                continue;
            }
            waited += ASKED_WITHIN;
            if other_blobs_arrive && self.blob.is_offered()
                || self.blob.pieces_of_receivers() > of_receivers_before
                || self.has_busy_sender()
            {
                busy_at = waited;
            }
            if self.is_deserted() {
                return false;
            }
            if self.is_steady(before, waited) {
                continue;
            }
            // Give up if the holder refuses the exchange and no byte has arrived since the download began.
            if self.is_refused.load(Ordering::Relaxed) && own() == self.began.1 {
                return false;
            }
            // Do not ask all members too early. Before the first bytes arrive, the members are busy with other
            // receivers or have no pieces yet. While other blobs arrive, this blob probably waits for its turn. In a
            // chain, one pause reaches every later node, and their requests would crowd out the chain on all links.
            let has_begun = before > self.began.1;
            // The pause grows with each hop if larger pieces follow smaller ones.
            let awaits_parent = self.blob.review(|exchange| exchange.is_following());
            let has_stalled = has_begun && !other_blobs_arrive && !awaits_parent;
            if has_stalled || waited > FIRST_PIECE_WITHIN {
                tracing::debug!(digest = %self.blob.digest, ?waited, "no piece arrives; asking all neighbours");
                self.blob.ask_all();
            }
            // Members that had no pieces before may have some now.
            self.connect_again();
        }
        self.is_steady(before, waited)
    }
}

#[async_trait]
impl ArrivingFile for PieceDownload {
    async fn grown(&self, held: u64) -> Option<u64> {
        self.has(held).await.then(|| self.blob.held())
    }

    fn reader(&self) -> Option<Arc<dyn BlobRead>> {
        self.blob.reader()
    }

    fn awaited(&self) {
        self.blob.awaited();
    }

    fn received_by_neighbours(&self) -> u64 {
        self.blob.review(|exchange| {
            exchange.received_by_neighbours(piece_bytes(self.blob.size).min(self.blob.size))
        })
    }

    fn shared_senders(&self) -> Vec<Arc<str>> {
        let peers = &self.pieces.peers;
        let mut senders = self.blob.review(|exchange| exchange.shared_senders());
        // In a chain, count all connected members of the zone, because the network link of each is saturated. Most
        // nodes of a long chain are not connected to this exchange.
        if self.pieces.is_queued() {
            senders.extend(
                peers.connected().iter().filter(|member| peers.is_near(member)).map(|member| member.node),
            );
        }
        senders.iter().map(|node| label(&peers.member(node)).into()).collect()
    }

    fn is_on_its_way(&self) -> bool {
        let peers = &self.pieces.peers;
        let (since, arrived_before) = self.began;
        let is_waiting = self.blob.arrived_bytes().load(Ordering::Relaxed) == arrived_before
            && peers.runtime.clock.monotonic() < since + FIRST_PIECE_WITHIN;
        let has_relay = {
            let chain = self.pieces.chain.lock();
            chain.follows_predecessors() && chain.parent() != Some(self.holder)
        };
        is_waiting && has_relay && peers.silence(&self.holder) < SILENT_AFTER
    }

    fn overtaken(&self) {
        self.suppliers().into_iter().for_each(|node| self.pieces.note_overdue(node, Duration::ZERO));
        self.discard();
    }

    fn replaced(&self) {
        self.discard();
    }

    fn set_paused(&self, is_paused: bool) {
        self.blob.review(|exchange| exchange.set_paused(is_paused));
    }

    fn whole(&self) -> Option<VerifiedFile> {
        self.blob.whole()
    }

    fn taken(&self) {
        self.blob.moved();
    }
}

/// Whether the rate of `latest` bytes in `within` is at least a tenth of the rate of `all` bytes in `passed`.
fn is_steady(latest: u64, within: Duration, all: u64, passed: Duration) -> bool {
    let expected = u128::from(all) * within.as_millis() / passed.as_millis().max(1);
    latest > 0 && u128::from(latest) * STEADY_PART >= expected
}

impl Drop for PieceDownload {
    fn drop(&mut self) {
        self.blob.end_download();
    }
}

/// Reads any piece as soon as it has arrived, and requests a missing piece ahead of the others.
struct Ahead {
    pieces: Arc<Pieces>,
    blob: Weak<SharedBlob>,
}

#[async_trait]
impl BlobRead for Ahead {
    fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let ended = || StoreError::Io("the exchange of pieces has ended".to_owned());
        let blob = self.blob.upgrade().ok_or_else(ended)?;
        let mut changes = blob.changes();
        while !blob.has(offset) {
            blob.want(offset);
            let changed =
                timeout(&*self.pieces.peers.runtime.clock, PROGRESS_WITHIN, changes.changed()).await;
            if !matches!(changed, Ok(Ok(()))) || blob.connections() == 0 && !blob.is_opening() {
                return Err(ended());
            }
        }
        Ok(blob.read(offset, max).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_link_differs_from_members_that_hold_back_pieces() {
        let within = Duration::from_secs(10);
        let passed = Duration::from_secs(100);
        assert!(is_steady(400_000, within, 4_000_000, passed), "40 KB/s, as before");
        assert!(!is_steady(300_000, within, 400_000_000, passed), "4 MB/s before, and 30 KB/s now");
        assert!(!is_steady(0, within, 0, passed));
    }
}
