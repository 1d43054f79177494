//! Fetches objects over a face: Interests for their segments, and the content in order.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::Runtime;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::face::{Batch, Face, FaceSender};
use crate::protocol::data::{DATA, content_type};
use crate::protocol::fetch::{FetchError, FetchLimits, Fetcher};
use crate::protocol::interest::INTEREST;
use crate::protocol::link::NackReason;
use crate::protocol::name::kind;
use crate::protocol::{Data, Interest, InterestFields, LpPacket, Name, Verifier};

/// Groups of packets that wait for the reader of an object, besides one for each Interest of its window.
const ARRIVED_MORE: usize = 16;

/// The largest window that is useful: so many segments are fetched ahead.
const WINDOW_MAX: usize = 1024;

/// The distance of nonces. It is odd, so that all 2^32 of them come before one returns.
const NONCE_STEP: u32 = 0x9E37_79B9;

/// The limits of the original client.
pub const LIMITS_DEFAULT: FetchLimits = FetchLimits { retries: 10, window: 32 };

/// Sends Interests over a face, and passes the answers on to whoever asked.
pub struct Consumer {
    sender: FaceSender,
    readers: Readers,
    runtime: Runtime,
    anchor: Option<Arc<Verifier>>,
    next_reader: AtomicU64,
    next_nonce: AtomicU32,
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer").finish_non_exhaustive()
    }
}

/// The readers of each object. The answer to one Interest may be for several.
#[derive(Clone, Default)]
struct Readers(Arc<Mutex<HashMap<Name, Vec<Reader>>>>);

struct Reader {
    id: u64,
    arrived: mpsc::Sender<Arrived>,
}

/// Answers that arrived together.
#[derive(Clone)]
struct Arrived {
    at: Duration,
    answers: Vec<(u64, Answer)>,
}

#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "nearly every answer has data")]
enum Answer {
    Data { data: Data, congested: bool },
    Refused(NackReason),
}

impl Readers {
    /// Passes answers on.
    fn distribute(&self, at: Duration, batch: Batch) {
        let mut answers: Vec<(Name, Vec<(u64, Answer)>)> = Vec::new();
        for packet in batch {
            let Some((name, answer)) = read(packet) else { continue };
            let Some((object, last)) = name.split_last() else { continue };
            let Some(segment) = last.segment() else { continue };
            match answers.iter_mut().find(|(known, _)| *known == object) {
                Some((_, answers)) => answers.push((segment, answer)),
                None => answers.push((object, vec![(segment, answer)])),
            }
        }
        let readers = self.0.lock();
        for (object, answers) in answers {
            for reader in readers.get(&object).into_iter().flatten() {
                // A reader that is so far behind asks again.
                let _ = reader.arrived.try_send(Arrived { at, answers: answers.clone() });
            }
        }
    }
}

/// The name and the meaning of a packet that answers an Interest.
fn read(packet: LpPacket) -> Option<(Name, Answer)> {
    match (u32::from(*packet.payload.first()?), packet.nack) {
        (DATA, None) => {
            let data = Data::decode(&packet.payload).ok()?;
            Some((data.name.clone(), Answer::Data { data, congested: packet.congested }))
        }
        (INTEREST, Some(reason)) => {
            Some((Interest::decode(&packet.payload).ok()?.name, Answer::Refused(reason)))
        }
        _ => None,
    }
}

/// Why an object cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// It cannot be fetched.
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// The link ended.
    #[error("the connection to the NDN forwarder ended")]
    Closed,
    /// A packet is not signed with the required key.
    #[error("a packet is not signed with the required key")]
    Untrusted,
}

impl Consumer {
    /// Uses `face`. If there is a trust `anchor`, only packets that are signed with it count.
    #[must_use]
    pub fn new(runtime: Runtime, face: Face, anchor: Option<Arc<Verifier>>) -> Arc<Self> {
        let (readers, clock) = (Readers::default(), runtime.clock.clone());
        let (waiting, mut receiver) = (readers.clone(), face.receiver);
        runtime.spawn("ndn answers", async move {
            while let Some(batch) = receiver.recv().await {
                waiting.distribute(clock.monotonic(), batch);
            }
            // Nothing more comes: dropping their senders tells all readers.
            waiting.0.lock().clear();
        });
        let mut nonce = [0; 4];
        runtime.entropy.fill(&mut nonce);
        Arc::new(Self {
            sender: face.sender,
            readers,
            runtime,
            anchor,
            next_reader: AtomicU64::new(0),
            next_nonce: AtomicU32::new(u32::from_be_bytes(nonce)),
        })
    }

    /// Whether the link has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Begins to read the object whose segments have names below `name`.
    #[must_use]
    pub fn open(self: &Arc<Self>, name: Name, limits: FetchLimits) -> ObjectReader {
        let (arrived, answers) = mpsc::channel(limits.window.min(WINDOW_MAX) + ARRIVED_MORE);
        let id = self.next_reader.fetch_add(1, Ordering::Relaxed);
        self.readers.0.lock().entry(name.clone()).or_default().push(Reader { id, arrived });
        ObjectReader {
            consumer: self.clone(),
            name,
            id,
            answers,
            fetcher: Fetcher::new(limits),
            segment_bytes: None,
        }
    }

    /// A new nonce. Only the first is random, which saves a system call for each Interest.
    fn nonce(&self) -> [u8; 4] {
        self.next_nonce.fetch_add(NONCE_STEP, Ordering::Relaxed).to_be_bytes()
    }
}

/// Reads one object.
pub struct ObjectReader {
    consumer: Arc<Consumer>,
    name: Name,
    id: u64,
    answers: mpsc::Receiver<Arrived>,
    fetcher: Fetcher,
    /// The size of the first segment.
    segment_bytes: Option<usize>,
}

impl ObjectReader {
    /// The next segments in order; none after the last. Interests are sent only while this runs.
    pub async fn next(&mut self) -> Result<Vec<Bytes>, ReadError> {
        let clock = self.consumer.runtime.clock.clone();
        loop {
            while let Ok(arrived) = self.answers.try_recv() {
                self.take(arrived)?;
            }
            if self.consumer.is_closed() {
                return Err(ReadError::Closed);
            }
            let now = clock.monotonic();
            self.fetcher.check(now)?;
            self.ask(now);
            let ready: Vec<_> = std::iter::from_fn(|| self.fetcher.read()).collect();
            if !ready.is_empty() || self.fetcher.is_complete() {
                // What was read makes room for more.
                self.ask(now);
                return Ok(ready);
            }
            let deadline =
                self.fetcher.deadline().map_or(Duration::MAX, |deadline| deadline.saturating_sub(now));
            tokio::select! {
                arrived = self.answers.recv() => self.take(arrived.ok_or(ReadError::Closed)?)?,
                () = clock.sleep(deadline.min(DEADLINE_MAX)) => {}
            }
        }
    }

    /// The number of segments, and the size of each but the last. Known once the first one arrived.
    #[must_use]
    pub fn shape(&self) -> Option<(u64, usize)> {
        Some((self.fetcher.last()? + 1, self.segment_bytes?))
    }

    fn take(&mut self, arrived: Arrived) -> Result<(), ReadError> {
        for (segment, answer) in arrived.answers {
            match answer {
                Answer::Refused(reason) => self.fetcher.refuse(arrived.at, reason)?,
                Answer::Data { data, congested } => {
                    if self.consumer.anchor.as_ref().is_some_and(|anchor| !data.is_signed_by(anchor)) {
                        return Err(ReadError::Untrusted);
                    }
                    if data.content_type == content_type::NACK {
                        return Err(FetchError::Missing.into());
                    }
                    if segment == 0 {
                        self.segment_bytes = Some(data.content.len());
                    }
                    let last = data.final_segment();
                    // Without a last segment there is no end to ask for.
                    if last.is_none() && self.fetcher.last().is_none() {
                        return Err(FetchError::Inconsistent.into());
                    }
                    self.fetcher.receive(arrived.at, segment, data.content, last, congested)?;
                }
            }
        }
        Ok(())
    }

    /// Sends the Interests that may be sent now.
    fn ask(&mut self, now: Duration) {
        let segments = std::iter::from_fn(|| self.fetcher.send(now));
        let interest = |segment| {
            let fields = InterestFields { nonce: self.consumer.nonce(), ..InterestFields::default() };
            LpPacket::new(fields.encode(&self.name.with_number(kind::SEGMENT, segment)))
        };
        self.consumer.sender.send(segments.map(interest).collect());
    }
}

/// A wait that is longer ends earlier, without harm.
const DEADLINE_MAX: Duration = Duration::from_secs(60);

impl Drop for ObjectReader {
    fn drop(&mut self) {
        let mut readers = self.consumer.readers.0.lock();
        if let Some(others) = readers.get_mut(&self.name) {
            others.retain(|reader| reader.id != self.id);
            if others.is_empty() {
                readers.remove(&self.name);
            }
        }
    }
}
