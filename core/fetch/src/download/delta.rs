//! Decides when a download on a slow link changes to a delta. A delta rebuilds the layer from a similar layer on this
//! node, its *base*. It consists of *windows*, each of which rebuilds one range of the layer.
//!
//! Every download begins with the layer itself, so a fast link never waits for anything. If the link turns out to be
//! slow, its sender is asked for a delta, which the download then [`receive`]s from the byte that it has reached. An
//! upstream registry whose link is known to be slow is asked at once.
//!
//! In an *exchange*, swarm members send each other the pieces of a blob, so the download has many senders.

mod receive;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{BoxFuture, timeout};
use futures_util::FutureExt as _;
use futures_util::future::Shared;

use self::receive::{Batch, DeltaDownload, DeltaFailure};
use super::failover::Failover;
use crate::deltas::link::{LinkMemory, LinkSamples, SLOW_RATE};
use crate::deltas::{DELTA_BASES_MAX, DeltaRequest, Deltas};
use crate::source::{ArrivingFile, BlobStream};

/// A delta is asked for only if the rest of the layer would take this long.
const REST_MIN: Duration = Duration::from_secs(1);

/// The back-off after a sender has declined, perhaps because it is still receiving the layer. It doubles each time.
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// How long an exchange of pieces is paused while the delta is made. After ten seconds the exchange would count as
/// stalled.
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// A node leaves an exchange with other receivers only if the layer is at least this many times larger than the delta.
///
/// To spread pieces, each node sends one copy; to spread a delta, a node sends several.
const SHARED_PART: u64 = 10;

/// To replace a delta, another sender must be this many times faster than the measured rate of the link.
const BEATING_FACTOR: u64 = 8;

/// A snapshot of a running download.
pub(super) struct Status<'a> {
    pub(super) now: Duration,
    /// The position of the download's source in the list of sources.
    pub(super) source: usize,
    /// The name of the source's node that sends the layer.
    pub(super) sender: &'a Arc<str>,
    /// The file in which the pieces arrive, while the download is an exchange.
    pub(super) file: Option<&'a Weak<dyn ArrivingFile>>,
    pub(super) offset: u64,
    /// The rate of this download in bytes per second; `None` before its first bytes.
    pub(super) rate: Option<u64>,
    /// The bytes that the whole node has received.
    pub(super) total: u64,
}

/// A delta that a sender has promised, with its first windows if they have arrived.
pub(super) type Offer = Result<(DeltaDownload, Batch), DeltaFailure>;

/// The part of a download that looks for a delta.
pub(crate) struct DeltaSwitch {
    deltas: Arc<Deltas>,
    /// Counts the bytes of the delta, so that the transfer does not count as stalled.
    pub(super) arrived: Arc<AtomicU64>,
    link: LinkSamples,
    /// What is known of the link to the sender, once the download has been observed. It outlives the download only if
    /// the sender is an upstream registry.
    memory: Option<Arc<LinkMemory>>,
    /// The latest rate that showed the link to be slow, in bytes per second; 0 if there is none. It is not updated once
    /// a delta was requested.
    link_rate: u64,
    /// Whether an earlier attempt found no base on this node.
    lacks_base: bool,
    state: State,
    retry_after: Duration,
    /// The guard from `Deltas::expect`, kept until the layer is stored.
    expected: Option<Arc<(RepositoryName, Digest)>>,
}

enum State {
    /// The link is being measured. No delta is requested before this time.
    Measuring(Duration),
    Asking(Shared<BoxFuture<'static, Offer>>),
    Receiving,
    /// This download makes no further attempt to get a delta.
    Over,
}

impl DeltaSwitch {
    pub(crate) fn new(deltas: Arc<Deltas>, arrived: Arc<AtomicU64>) -> Self {
        let link = LinkSamples::default();
        let state = State::Measuring(Duration::ZERO);
        Self {
            deltas,
            arrived,
            link,
            memory: None,
            link_rate: 0,
            lacks_base: false,
            state,
            retry_after: RETRY_AFTER,
            expected: None,
        }
    }

    /// Records that the node itself has delayed the download for `time`.
    pub(super) fn hold_up(&mut self, time: Duration) {
        self.link.hold_up(time);
    }

    /// Measures the link and asks for a delta if that would save time.
    pub(super) fn observe(&mut self, failover: &Failover, status: &Status<'_>) {
        let measured = self.link.record(status.now, status.total);
        let State::Measuring(due) = self.state else { return };

        // Update what is known about the link.
        let is_first_observation = self.memory.is_none();
        let memory =
            self.memory.get_or_insert_with(|| match failover.sources[status.source].source.upstream() {
                Some(_) => self.deltas.links.get_or_insert_with(status.sender, 0, Arc::default),
                None => Arc::default(),
            });
        memory.note_samples(status.now, &self.link, measured);
        let rest = failover.size.saturating_sub(status.offset);
        let remembered = if is_first_observation { memory.rate_for_delta(status.now, rest) } else { None };
        let is_fast = self.link.was_fast(status.now);
        let link_rate = if is_fast { 0 } else { measured.or(remembered).unwrap_or(self.link_rate) };
        self.link_rate = link_rate;

        // Decide whether a delta is worth a request.
        let is_due = link_rate > 0 && due <= status.now && memory.allows_deltas(status.now);
        let Some(own_rate) = remembered.or(status.rate) else { return };
        if !is_due {
            return;
        }
        let is_long = remembered.is_some() || rest / link_rate >= REST_MIN.as_secs();
        let memory = memory.clone();
        // In an exchange, one member fetches the layer from the distant sender for all members. While that member waits
        // for a delta, no pieces arrive. A node without a base then requests a delta too, but only in order to wait
        // instead of turning to the distant sender itself.
        let is_silent_exchange = status.file.is_some() && self.link.is_silent();
        let has_reason = !self.lacks_base || is_silent_exchange;
        let is_unsupported =
            || self.deltas.unsupported.get(status.sender).is_some_and(|until| status.now < until);
        if !is_long || !has_reason || is_unsupported() {
            return;
        }

        let repository = failover.context.repository.clone();
        let digest = failover.digest.clone();
        let download = DeltaDownload {
            deltas: self.deltas.clone(),
            source: failover.sources[status.source].source.clone(),
            sender: status.sender.clone(),
            request: DeltaRequest { repository, digest, bases: Vec::new(), offset: status.offset },
            size: failover.size,
            arrived: self.arrived.clone(),
            began_at: status.now,
            began_offset: status.offset,
            plain_rate: own_rate.clamp(1, link_rate),
            memory,
            outage: Arc::default(),
            unread: Arc::default(),
            expected: None,
        };
        self.state = State::Asking(ask(download, status.file.cloned(), self.lacks_base).boxed().shared());
    }

    /// The pending answer of the sender, if a delta was requested. Pass its result to [`DeltaSwitch::accept`].
    pub(super) fn answer(&self) -> Option<Shared<BoxFuture<'static, Offer>>> {
        if let State::Asking(answer) = &self.state { Some(answer.clone()) } else { None }
    }

    /// Handles the sender's answer. If the download changes to the delta, returns the bytes of the layer from `offset`
    /// on.
    pub(super) fn accept(&mut self, offer: Offer, now: Duration, offset: u64) -> Option<BlobStream> {
        match offer {
            Ok((download, batch)) if !self.link.was_fast(now) => {
                self.state = State::Receiving;
                self.expected.clone_from(&download.expected);
                self.deltas.local.index_duties.build_here(&download.request.digest);
                return Some(download.into_stream(batch, offset));
            }
            Ok(_) | Err(DeltaFailure::Declined) => {
                self.state = State::Measuring(now + self.retry_after);
                self.retry_after *= 2;
            }
            Err(DeltaFailure::NoBase) => {
                self.lacks_base = true;
                self.state = State::Measuring(now);
            }
            Err(error) => {
                tracing::debug!(%error, "no delta is used for a layer; downloading all of it");
                self.state = State::Over;
            }
        }
        None
    }

    /// Resets the measurements after the download has changed to another sender of the layer itself.
    pub(super) fn restart(&mut self) {
        self.state = match self.state {
            State::Measuring(_) | State::Asking(_) => State::Measuring(Duration::ZERO),
            State::Receiving | State::Over => State::Over,
        };
        self.link = LinkSamples::default();
        self.link_rate = 0;
        self.memory = None;
        self.expected = None;
    }

    /// The minimum rate that another sender needs to take over. Without this minimum, any sender would beat a delta
    /// that is still being made and so sends nothing.
    pub(super) fn rate_to_beat(&self) -> u64 {
        if matches!(self.state, State::Asking(_) | State::Receiving) {
            self.link_rate * BEATING_FACTOR
        } else {
            0
        }
    }

    /// Whether it is worth measuring other senders, although such trials cost bandwidth.
    pub(super) fn allows_trials(&self) -> bool {
        self.rate_to_beat() < SLOW_RATE
    }
}

/// Asks for the delta. A download from one sender can be resumed at any time, so it switches as soon as a delta is
/// promised. An exchange cannot be resumed, so it switches only when windows have arrived.
async fn ask(mut download: DeltaDownload, file: Option<Weak<dyn ArrivingFile>>, lacks_base: bool) -> Offer {
    if lacks_base {
        // This request only waits: the sender answers once its own delta has arrived. No windows can be used without a
        // base.
        download.next_batch().await?;
        return Err(DeltaFailure::Unrequested);
    }
    let DeltaRequest { repository, digest, .. } = &download.request;
    download.request.bases = download.deltas.bases(repository, digest, DELTA_BASES_MAX).await?;
    if download.request.bases.is_empty() {
        return Err(DeltaFailure::NoBase);
    }
    download.expected = Some(download.deltas.expect(&download.request.repository, &download.request.digest));
    let Some(file) = file else {
        download.ask().await?;
        return Ok((download, Batch::default()));
    };
    let is_shared = || file.upgrade().is_some_and(|file| file.received_by_neighbours() > 0);
    // Pause the exchange while the delta is made, unless other nodes are receiving pieces too.
    let pause = (!is_shared()).then(|| Pause::begin(&file));
    let clock = download.deltas.local.runtime.clock.clone();
    let batch = {
        let mut waiting = Box::pin(download.next_batch());
        match timeout(&*clock, PAUSE_MAX, &mut waiting).await {
            Ok(batch) => batch?,
            Err(_) => {
                drop(pause);
                waiting.await?
            }
        }
    };
    if is_shared() && batch.bytes > batch.covered() / SHARED_PART {
        return Err(DeltaFailure::Large);
    }
    Ok((download, batch))
}

/// A guard that pauses an exchange until the guard is dropped.
struct Pause(Weak<dyn ArrivingFile>);

impl Pause {
    fn begin(file: &Weak<dyn ArrivingFile>) -> Self {
        if let Some(file) = file.upgrade() {
            file.set_paused(true);
        }
        Self(file.clone())
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        if let Some(file) = self.0.upgrade() {
            file.set_paused(false);
        }
    }
}
