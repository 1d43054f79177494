//! Answers Interests for segments with the blobs of a registry.

mod node;
mod registry;

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::blob::{self, BlobName, SEGMENT_BYTES_DEFAULT};
use crate::protocol::interest::INTEREST;
use crate::protocol::link::NackReason;
use crate::protocol::{Interest, LpPacket, Name, Signer};
use bytes::Bytes;
use dockless_runtime::{Runtime, async_trait};
use tokio::sync::{Semaphore, mpsc};

use crate::face::{Batch, Face, FaceSender};

pub use node::{IsServed, NodeParts};
pub use registry::RegistryParts;

/// Interests that wait for one part. A part has 512 segments, and forwarders ask for each once.
const WAITING_MAX: usize = 4096;

/// Parts that are loaded or waited for. Each further one is refused until others are done.
const LOADING_MAX: usize = 256;

/// How long it holds that a blob is missing. Somebody may be about to push it.
const MISSING_HOLDS: Duration = Duration::from_secs(1);

/// How long a part is answered from memory. Meanwhile the blob may have been deleted, or a remote registry made it private.
const PART_HOLDS: Duration = Duration::from_secs(10);

/// A part of a blob.
#[derive(Clone, Debug)]
pub struct Part {
    /// The size of the whole blob.
    pub total: u64,
    /// The bytes of the range that was asked for, as far as the blob has them.
    pub bytes: Bytes,
}

/// The error of a [`BlobParts`]. The producer logs it, and refuses the waiting Interests.
pub type PartError = Box<dyn std::error::Error + Send + Sync>;

/// A place that has blobs.
#[async_trait]
pub trait BlobParts: Send + Sync {
    /// Reads a part of a blob; `None` if there is none that everybody may read.
    ///
    /// # Errors
    /// What keeps it from being read.
    async fn part(&self, blob: &BlobName, range: Range<u64>) -> Result<Option<Part>, PartError>;

    /// `false` if a repository is known not to be public now. Also asked for parts that are in memory.
    fn serves(&self, _repository: &str) -> bool {
        true
    }
}

/// How blobs are served.
#[derive(Debug)]
pub struct ProducerSettings {
    /// What the names of all segments begin with.
    pub prefix: Name,
    /// Bytes in a segment.
    pub segment_bytes: usize,
    /// Segments that are read from the registry at once.
    pub part_segments: u64,
    /// Parts that are kept in memory.
    pub parts_max: usize,
    /// Parts that are read at a time.
    pub loads_max: usize,
    /// Signs the segments.
    pub signer: Signer,
}

impl ProducerSettings {
    /// The settings of the original server.
    #[must_use]
    pub fn new(prefix: Name) -> Self {
        Self {
            prefix,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            part_segments: 512,
            parts_max: 8,
            loads_max: 8,
            signer: Signer::Null,
        }
    }
}

/// Serves blobs.
pub struct Producer {
    runtime: Runtime,
    settings: ProducerSettings,
    source: Arc<dyn BlobParts>,
    loads: Arc<Semaphore>,
}

impl std::fmt::Debug for Producer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Producer").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Producer {
    /// Serves the blobs of `source`.
    #[must_use]
    pub fn new(runtime: Runtime, settings: ProducerSettings, source: Arc<dyn BlobParts>) -> Arc<Self> {
        let loads = Arc::new(Semaphore::new(settings.loads_max.clamp(1, LOADING_MAX)));
        Arc::new(Self { runtime, settings, source, loads })
    }

    /// What the names of all segments begin with.
    #[must_use]
    pub fn prefix(&self) -> &Name {
        &self.settings.prefix
    }

    /// Answers the Interests of one face, until it ends.
    pub async fn run(self: &Arc<Self>, mut face: Face) {
        let mut session = self.session(face.sender.clone());
        loop {
            tokio::select! {
                batch = face.receiver.recv() => match batch {
                    Some(batch) => session.receive(batch),
                    None => return,
                },
                () = session.loaded() => {}
            }
        }
    }

    /// Begins to answer the Interests of one face.
    pub(crate) fn session(self: &Arc<Self>, face: FaceSender) -> Session {
        let (done, results) = mpsc::channel(LOADING_MAX);
        Session { producer: self.clone(), face, parts: HashMap::new(), kept: VecDeque::new(), done, results }
    }

    async fn load(&self, (blob, number): &Key) -> Result<Option<Part>, PartError> {
        // Fails only if the semaphore were closed, which never happens.
        let _permit = self.loads.acquire().await?;
        let bytes = self.settings.part_segments * self.settings.segment_bytes as u64;
        let start = number.saturating_mul(bytes);
        self.source.part(blob, start..start.saturating_add(bytes)).await
    }
}

/// A blob and the number of a part.
type Key = (BlobName, u64);

/// The parts that one face asks for.
pub(crate) struct Session {
    producer: Arc<Producer>,
    face: FaceSender,
    parts: HashMap<Key, State>,
    /// The parts that are not being loaded, least recently used first.
    kept: VecDeque<Key>,
    done: mpsc::Sender<(Key, Result<Option<Part>, PartError>)>,
    results: mpsc::Receiver<(Key, Result<Option<Part>, PartError>)>,
}

enum State {
    /// The Interests that wait for it, with their segments.
    Loading(Vec<(LpPacket, Interest, u64)>),
    /// The part, and until when it is used.
    Ready(Part, Duration),
    /// Until when it holds that there is no such blob.
    Missing(Duration),
}

impl Session {
    /// Answers Interests, at once or after loading.
    pub(crate) fn receive(&mut self, batch: Batch) {
        let mut answers = Batch::new();
        // The Interests of a batch are mostly for one repository, which is checked once.
        let mut served = None;
        for packet in batch {
            if packet.nack.is_some() || packet.payload.first().is_none_or(|kind| u32::from(*kind) != INTEREST)
            {
                continue;
            }
            let Ok(interest) = Interest::decode(&packet.payload) else { continue };
            // Other names are not answered, as the original server does.
            let Some((blob, segment)) = BlobName::read(self.producer.prefix(), &interest.name) else {
                continue;
            };
            if served.as_ref() != Some(&blob.repository) {
                if !self.producer.source.serves(&blob.repository) {
                    answers.push(packet.refusal(NackReason::NoRoute));
                    continue;
                }
                served = Some(blob.repository.clone());
            }
            answers.extend(self.answer(packet, interest, blob, segment));
        }
        self.face.send(answers);
    }

    fn answer(
        &mut self,
        packet: LpPacket,
        interest: Interest,
        blob: BlobName,
        segment: u64,
    ) -> Option<LpPacket> {
        let key = (blob, segment / self.producer.settings.part_segments);
        let now = self.producer.runtime.clock.monotonic();
        if matches!(self.parts.get(&key), Some(State::Missing(until) | State::Ready(_, until)) if *until <= now)
        {
            self.parts.remove(&key);
            self.kept.retain(|kept| *kept != key);
        }
        let full = self.parts.len() >= self.kept.len() + LOADING_MAX;
        match self.parts.get_mut(&key) {
            Some(State::Ready(part, _)) => {
                let answer = self.producer.segment(part, &packet, &interest, segment);
                let total = part.total;
                if segment.is_multiple_of(self.producer.settings.part_segments) {
                    self.touch(&key);
                    self.load_next(&key, total);
                }
                Some(answer)
            }
            Some(State::Missing(_)) => Some(packet.refusal(NackReason::NoRoute)),
            Some(State::Loading(waiting)) if waiting.len() < WAITING_MAX => {
                waiting.push((packet, interest, segment));
                None
            }
            Some(State::Loading(_)) => Some(packet.refusal(NackReason::Congestion)),
            None if full => Some(packet.refusal(NackReason::Congestion)),
            None => {
                self.load(key, vec![(packet, interest, segment)]);
                None
            }
        }
    }

    fn load(&mut self, key: Key, waiting: Vec<(LpPacket, Interest, u64)>) {
        self.parts.insert(key.clone(), State::Loading(waiting));
        let (producer, done) = (self.producer.clone(), self.done.clone());
        self.producer.runtime.spawn("ndn load", async move {
            let result = producer.load(&key).await;
            // The face may be gone.
            let _ = done.send((key, result)).await;
        });
    }

    /// Waits until a part is loaded, and answers who waited for it. Cancellation-safe.
    pub(crate) async fn loaded(&mut self) {
        let Some((key, result)) = self.results.recv().await else { return };
        let Some(State::Loading(waiting)) = self.parts.remove(&key) else { return };
        let (state, answers) = match result {
            Ok(Some(part)) => {
                let answer = |(packet, interest, segment): &(LpPacket, Interest, u64)| {
                    self.producer.segment(&part, packet, interest, *segment)
                };
                let answers = waiting.iter().map(answer).collect();
                // A part that nobody has asked for yet needs no next one.
                if !waiting.is_empty() {
                    self.load_next(&key, part.total);
                }
                (Some(State::Ready(part, self.producer.runtime.clock.monotonic() + PART_HOLDS)), answers)
            }
            other => {
                if let Err(error) = &other {
                    tracing::warn!(repository = key.0.repository, %error, "cannot read a blob for NDN");
                }
                let missing = State::Missing(self.producer.runtime.clock.monotonic() + MISSING_HOLDS);
                let refused = waiting.iter().map(|(packet, ..)| packet.refusal(NackReason::NoRoute));
                (other.is_ok().then_some(missing), refused.collect())
            }
        };
        self.face.send(answers);
        if let Some(state) = state {
            self.parts.insert(key.clone(), state);
            self.kept.push_back(key);
        }
        while self.kept.len() > self.producer.settings.parts_max.max(1) {
            if let Some(oldest) = self.kept.pop_front() {
                self.parts.remove(&oldest);
            }
        }
    }

    /// Loads the part after `key` before it is asked for. The blob has `total` bytes.
    fn load_next(&mut self, (blob, number): &Key, total: u64) {
        let settings = &self.producer.settings;
        let end = (number + 1).saturating_mul(settings.part_segments * settings.segment_bytes as u64);
        let next = (blob.clone(), number + 1);
        let room = settings.parts_max > 1 && self.parts.len() < self.kept.len() + settings.loads_max;
        if end < total && room && !self.parts.contains_key(&next) {
            self.load(next, Vec::new());
        }
    }

    fn touch(&mut self, key: &Key) {
        if let Some(at) = self.kept.iter().position(|kept| kept == key)
            && let Some(key) = self.kept.remove(at)
        {
            self.kept.push_back(key);
        }
    }
}

impl Producer {
    /// The answer to an Interest for a segment of `part`.
    fn segment(&self, part: &Part, packet: &LpPacket, interest: &Interest, segment: u64) -> LpPacket {
        let size = self.settings.segment_bytes;
        if segment >= blob::segments(part.total, size) {
            return packet.refusal(NackReason::NoRoute);
        }
        let start =
            usize::try_from(segment % self.settings.part_segments).unwrap_or(usize::MAX).saturating_mul(size);
        let end = start.saturating_add(size).min(part.bytes.len());
        let content = part.bytes.get(start..end).unwrap_or_default();
        packet.answer(blob::segment(&interest.name, content, part.total, size, &self.settings.signer))
    }
}
