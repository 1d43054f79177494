//! Moves a blob download to a faster sender, at the byte that it has reached. [`Pace`] makes the decisions.
//!
//! In a *trial*, a second sender sends the same bytes for a moment, and wins if it is clearly faster. The current
//! sender continues meanwhile, so a download never gives up a slow sender without a better one. When the
//! [`DeltaSwitch`] decides so, a delta (the difference from a layer on this node) takes over like a winner.
//!
//! A *sender* is one node of a *source*, such as a swarm or an upstream registry. In an *exchange*, the first sender
//! stands for many swarm members, whose pieces arrive in a file.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use dockless_runtime::{BoxFuture, async_trait, timeout};
use dockless_store::{BlobRead, VerifiedFile};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::Mutex;

use super::Downloads;
use super::delta::{DeltaSwitch, Offer, Status};
use super::failover::Failover;
use super::pace::{Outcome, SenderProgress, Trial, rate};
use crate::source::{ArrivingFile, BlobSender, BlobStream, SourceError, SourceKind};

/// How often the rate of a waiting download is checked.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// How long another sender may take to respond.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long a sender sends during a trial: ten round trips across an ocean, after which TCP has found its rate.
const TRIAL_FOR: Duration = Duration::from_secs(1);

/// A trial ends early after this many bytes, because they are buffered in memory.
const TRIAL_BYTES_MAX: u64 = 4 << 20;

/// Trials are postponed once the node itself, its disk or its client has delayed the download for this long.
const HELD_UP_MAX: Duration = Duration::from_secs(1);

/// A running download, and its trials of other senders.
pub(crate) struct Race {
    current: Feed,
    /// The sender that has won. It takes over when the stream reaches its offset. The earlier bytes are in the file of
    /// the current sender.
    winner: Option<Feed>,
    /// The offset of the next byte of the stream.
    offset: u64,
    /// The bytes that are in the file of the first sender.
    file_bytes: u64,
    /// The senders that have failed since the last retry of all senders.
    tried: Vec<Arc<str>>,
    trials: Trials,
}

/// A sender, with the position of its source and the offset of its next byte.
struct Feed {
    source: usize,
    sender: BlobSender,
    offset: u64,
    is_delta: bool,
}

/// Measures the current sender, and tries others.
struct Trials {
    failover: Arc<Failover>,
    downloads: Arc<Downloads>,
    source: usize,
    name: Arc<str>,
    progress: SenderProgress,
    /// Counts all bytes that have arrived, including those out of order. See
    /// [`StreamedBlob`](crate::source::StreamedBlob). While a delta is received, it counts the bytes of the delta.
    arrived: Option<Arc<AtomicU64>>,
    /// The file of an exchange, while the first sender is the current one.
    file: Option<Weak<dyn ArrivingFile>>,
    /// The byte counts of this node and of its neighbours that were already passed to `Pace`.
    recorded_own: u64,
    recorded_of_neighbours: u64,
    /// When the download last ran.
    active_at: Duration,
    /// The sum of the delays that this node has caused since the last call of `postpone`.
    held_up: Duration,
    round: Option<Round>,
    /// `None` if no delta may be used for this blob.
    delta: Option<DeltaSwitch>,
}

/// The trials of the senders that may have the blob, one after the other.
struct Round {
    trial: Trial,
    /// The positions of the sources that are still to be tried.
    candidates: VecDeque<usize>,
    tried: Vec<Arc<str>>,
    /// The highest rate of the senders tried so far, in bytes per second.
    best: Option<u64>,
    step: Step,
}

enum Step {
    Next,
    Asking(usize, BoxFuture<'static, Option<Feed>>),
    Receiving(Challenger),
}

/// A sender on trial. Its bytes are used only if it wins.
struct Challenger {
    feed: Feed,
    since: Duration,
    parts: Vec<Bytes>,
    bytes: u64,
}

impl Race {
    /// Begins a download from `sender`, which belongs to the source at position `source`. Returns the bytes from
    /// `offset` on, and the file in which they arrive until another sender takes over.
    pub(crate) fn begin(
        failover: Failover,
        downloads: Arc<Downloads>,
        source: usize,
        (sender, offset): (BlobSender, u64),
        arrived: Option<Arc<AtomicU64>>,
        file: Option<Arc<dyn ArrivingFile>>,
        delta: Option<DeltaSwitch>,
    ) -> (BlobStream, Option<Arc<dyn ArrivingFile>>) {
        let now = failover.clock.monotonic();
        failover.attempts.progressed(now);
        let trials = Trials {
            failover: Arc::new(failover),
            downloads,
            source,
            name: sender.name.clone(),
            progress: SenderProgress::new(now, sender.name.clone(), file.is_some()),
            recorded_own: arrived.as_ref().map_or(0, |bytes| bytes.load(Ordering::Relaxed)),
            recorded_of_neighbours: 0,
            arrived,
            file: file.as_ref().map(Arc::downgrade),
            active_at: now,
            held_up: Duration::ZERO,
            round: None,
            delta,
        };
        let current = Feed { source, sender, offset, is_delta: false };
        let race = Arc::new(Mutex::new(Self {
            current,
            winner: None,
            offset,
            file_bytes: 0,
            tried: Vec::new(),
            trials,
        }));
        let file = file.map(|file| Arc::new(RacedFile { file, race: race.clone() }) as Arc<dyn ArrivingFile>);
        let bytes = stream::try_unfold(race, |race| async move {
            let next = race.lock().await.next().await?;
            Ok(next.map(|bytes| (bytes, race)))
        });
        (bytes.boxed(), file)
    }

    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        self.trials.resume();
        loop {
            if let Some(winner) = self.winner.take_if(|winner| winner.offset <= self.offset) {
                self.change_to(winner);
            }
            let next = tokio::select! {
                biased;
                next = self.current.sender.bytes.try_next() => next,
                winner = self.trials.winner(self.offset.max(self.file_bytes)), if self.winner.is_none() => {
                    self.winner = Some(winner);
                    continue;
                }
            };
            let mut bytes = match next {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return Ok(None),
                Err(error) => {
                    self.fail_over(error).await?;
                    continue;
                }
            };
            self.trials.record(bytes.len() as u64);
            self.trials.failover.attempts.progressed(self.trials.active_at);
            // Skip the bytes that the previous sender delivered during the trial.
            let duplicate_bytes = usize::try_from(self.offset - self.current.offset).unwrap_or(usize::MAX);
            self.current.offset += bytes.len() as u64;
            if duplicate_bytes < bytes.len() {
                bytes.advance(duplicate_bytes);
                self.offset = self.current.offset;
                return Ok(Some(bytes));
            }
        }
    }

    /// Continues at another sender after the current one has failed.
    async fn fail_over(&mut self, error: SourceError) -> Result<(), SourceError> {
        let failover = self.trials.failover.clone();
        let offset = self.offset;
        let Feed { source: failed, sender: BlobSender { name, .. }, is_delta, .. } = &self.current;
        // A sender on trial can take over at once, unless it would leave a gap or a delta has failed.
        let on_trial = self.trials.end(Outcome::Void).filter(|feed| feed.offset <= offset && !is_delta);
        if *is_delta {
            // Do not exclude the sender of a failed delta: it may still send the layer itself.
            failover.attempts.progressed(failover.clock.monotonic());
        } else {
            self.tried.push(name.clone());
        }
        let may_be_temporary = match failover.sources[*failed].traits.kind {
            SourceKind::Member | SourceKind::Cluster => true,
            SourceKind::Upstream if offset > 0 && matches!(error, SourceError::Unavailable(_)) => true,
            _ => *is_delta,
        };
        let name = name.clone();
        let failed = *failed;
        let is_delta = *is_delta;
        let next = match on_trial {
            Some(feed) => feed,
            None => {
                let next = failover.next_sender(failed, offset, may_be_temporary, &mut self.tried).await;
                let (source, sender) = next.ok_or_else(|| error.clone())?;
                Feed { source, sender, offset, is_delta: false }
            }
        };
        let repository = &failover.context.repository;
        let digest = &failover.digest;
        if is_delta {
            tracing::info!(%repository, %digest, offset, %error, "a delta cannot be used; downloading the rest of the layer");
        } else {
            tracing::info!(%repository, %digest, offset, source = %name, next = %next.sender.name, %error, "a blob download broke off; resuming it from the next source");
        }
        self.change_to(next);
        Ok(())
    }

    fn change_to(&mut self, next: Feed) {
        let trials = &mut self.trials;
        trials.failover.attempts.note_successor(&next.sender.name);
        trials.source = next.source;
        trials.name = next.sender.name.clone();
        trials.progress =
            SenderProgress::new(trials.failover.clock.monotonic(), next.sender.name.clone(), false);
        trials.arrived = None;
        trials.file = None;
        match &mut trials.delta {
            // Measure the bytes of the delta, which cross the link, and not the rebuilt bytes.
            Some(delta) if next.is_delta => {
                trials.recorded_own = delta.arrived.load(Ordering::Relaxed);
                trials.recorded_of_neighbours = 0;
                trials.arrived = Some(delta.arrived.clone());
            }
            Some(delta) => delta.restart(),
            None => {}
        }
        self.current = next;
    }
}

impl Trials {
    /// Called when the caller wants more bytes. The time since the last activity counts as a delay by this node.
    fn resume(&mut self) {
        let now = self.failover.clock.monotonic();
        let held_up = now.saturating_sub(self.active_at);
        self.active_at = now;
        self.held_up += held_up;
        if let Some(delta) = &mut self.delta {
            delta.hold_up(held_up);
        }
        if self.held_up > HELD_UP_MAX {
            self.postpone(now);
        }
    }

    /// Ends the running trials and postpones the next, because this node has caused the delay and not the sender.
    fn postpone(&mut self, now: Duration) {
        self.held_up = Duration::ZERO;
        self.progress.interrupt(now);
        self.end(Outcome::Void);
    }

    /// Reports the newly arrived bytes to `Pace`. `streamed` is the number of new bytes that came in order; it is used
    /// if there is no `arrived` counter.
    fn record(&mut self, streamed: u64) {
        self.active_at = self.failover.clock.monotonic();
        let file = self.file.as_ref().and_then(Weak::upgrade);
        let own_total = match &self.arrived {
            Some(arrived) => arrived.load(Ordering::Relaxed),
            None => self.recorded_own + streamed,
        };
        let neighbours_total =
            file.map_or(0, |file| file.received_by_neighbours()).max(self.recorded_of_neighbours);
        let own = own_total.saturating_sub(self.recorded_own);
        let of_neighbours = neighbours_total - self.recorded_of_neighbours;
        self.recorded_own = own_total;
        self.recorded_of_neighbours = neighbours_total;
        self.downloads.pace.lock().record(self.active_at, &mut self.progress, own, of_neighbours);
    }

    /// Runs trials from `offset` on when they are due, until a sender wins. A later call continues a cancelled one.
    async fn winner(&mut self, offset: u64) -> Feed {
        if offset >= self.failover.size {
            return pending().await;
        }
        let clock = self.failover.clock.clone();
        loop {
            self.record(0);
            let now = self.active_at;
            self.observe_link(offset);
            if self.file.as_ref().and_then(Weak::upgrade).is_some_and(|file| file.is_on_its_way()) {
                self.progress.interrupt(now);
            }
            if self.round.is_none() && self.delta.as_ref().is_none_or(DeltaSwitch::allows_trials) {
                let trial = self.downloads.pace.lock().begin(now, &self.progress);
                self.round = trial.map(|trial| self.new_round(trial));
            }
            if let Ok(Some(winner)) = timeout(&*clock, CHECK_EVERY, self.advance_or_take_delta(offset)).await
            {
                return winner;
            }
            // The timeout fired much too late, so this node itself has delayed the download.
            if clock.monotonic() > now + CHECK_EVERY + HELD_UP_MAX {
                self.postpone(clock.monotonic());
            }
        }
    }

    fn observe_link(&mut self, offset: u64) {
        let now = self.active_at;
        let rate = self.progress.rate(now);
        let Some(delta) = &mut self.delta else { return };
        let total = self.downloads.pace.lock().total;
        let file = self.file.as_ref().filter(|file| file.strong_count() > 0);
        delta.observe(
            &self.failover,
            &Status { now, source: self.source, sender: &self.name, file, offset, rate, total },
        );
    }

    /// Takes the next step of the round, unless the answer about a delta comes first.
    async fn advance_or_take_delta(&mut self, offset: u64) -> Option<Feed> {
        let Some(answer) = self.delta.as_ref().and_then(DeltaSwitch::answer) else {
            return self.advance(offset).await;
        };
        tokio::select! {
            biased;
            offer = answer => self.on_offer(offer, offset),
            winner = self.advance(offset) => winner,
        }
    }

    fn on_offer(&mut self, offer: Offer, offset: u64) -> Option<Feed> {
        let bytes = self.delta.as_mut()?.accept(offer, self.failover.clock.monotonic(), offset)?;
        self.end(Outcome::Void);
        if let Some(file) = self.file.as_ref().and_then(Weak::upgrade) {
            file.replaced();
        }
        Some(Feed {
            source: self.source,
            sender: BlobSender { name: self.name.clone(), bytes },
            offset,
            is_delta: true,
        })
    }

    fn new_round(&self, trial: Trial) -> Round {
        let is_exchange = self.file.as_ref().is_some_and(|file| file.strong_count() > 0);
        // Exclude the current sender, except in an exchange. There, many members send pieces, and `name` is only the
        // one that answered first, which may not be the slow one.
        let tried = if is_exchange { Vec::new() } else { vec![self.name.clone()] };
        let candidates = self.failover.candidates(self.source, is_exchange);
        Round { trial, candidates, tried, best: None, step: Step::Next }
    }

    /// Takes the next step of the round.
    async fn advance(&mut self, offset: u64) -> Option<Feed> {
        let Some(round) = &mut self.round else { return pending().await };
        let failover = self.failover.clone();
        match &mut round.step {
            Step::Next => match round.candidates.pop_front() {
                Some(source) => {
                    let file = self.file.as_ref().and_then(Weak::upgrade);
                    let mut excluded = file.map_or_else(Vec::new, |file| file.shared_senders());
                    excluded.extend_from_slice(&round.tried);
                    round.step = Step::Asking(source, ask(failover, source, offset, excluded));
                }
                None => {
                    let outcome = round.best.map_or(Outcome::Void, Outcome::Lost);
                    self.end(outcome);
                }
            },
            Step::Asking(source, asking) => {
                let feed = asking.await;
                if feed.is_none() {
                    round.candidates.retain(|other| *other != *source);
                }
                let since = failover.clock.monotonic();
                round.step = feed.map_or(Step::Next, |feed| {
                    Step::Receiving(Challenger { feed, since, parts: Vec::new(), bytes: 0 })
                });
            }
            Step::Receiving(challenger) => {
                let measured = challenger.measure(&failover).await;
                round.tried.push(challenger.feed.sender.name.clone());
                let now = failover.clock.monotonic();
                let rate_to_beat = self.delta.as_ref().map_or(0, DeltaSwitch::rate_to_beat);
                if measured
                    .is_some_and(|rate| rate >= rate_to_beat && round.trial.is_won(now, &self.progress, rate))
                {
                    let winner = self.end(Outcome::Won)?;
                    self.on_win(&winner);
                    return Some(winner);
                }
                round.best = round.best.max(measured);
                round.step = Step::Next;
            }
        }
        None
    }

    /// Ends the round, if there is one. Returns the sender that was on trial.
    fn end(&mut self, outcome: Outcome) -> Option<Feed> {
        let round = self.round.take()?;
        let now = self.failover.clock.monotonic();
        self.downloads.pace.lock().end(now, &mut self.progress, round.trial, outcome);
        let Step::Receiving(Challenger { mut feed, parts, .. }) = round.step else { return None };
        feed.sender.bytes = stream::iter(parts.into_iter().map(Ok)).chain(feed.sender.bytes).boxed();
        Some(feed)
    }

    fn on_win(&self, winner: &Feed) {
        self.failover.sources[self.source].was_overtaken();
        if let Some(file) = self.file.as_ref().and_then(Weak::upgrade) {
            file.overtaken();
        }
        tracing::info!(
            repository = %self.failover.context.repository,
            digest = %self.failover.digest,
            offset = winner.offset,
            source = %self.name,
            next = %winner.sender.name,
            "a blob download is slow; resuming it from the next source, which is faster"
        );
    }
}

impl Drop for Trials {
    fn drop(&mut self) {
        self.end(Outcome::Void);
    }
}

/// Asks the source at position `source` for a sender that was not tried yet.
fn ask(
    failover: Arc<Failover>,
    source: usize,
    offset: u64,
    tried: Vec<Arc<str>>,
) -> BoxFuture<'static, Option<Feed>> {
    async move {
        let Failover { clock, sources, context, digest, size, attempts } = &*failover;
        let asking = sources[source].source.sender(context, digest, offset..*size, &tried, attempts);
        let Ok(Ok(Some(sender))) = timeout(&**clock, ANSWER_MAX, asking).await else { return None };
        Some(Feed { source, sender, offset, is_delta: false })
    }
    .boxed()
}

impl Challenger {
    /// Receives until the trial is over, and returns the rate; `None` if the sender fails.
    async fn measure(&mut self, failover: &Failover) -> Option<u64> {
        let clock = &*failover.clock;
        while self.bytes < TRIAL_BYTES_MAX.min(failover.size - self.feed.offset) {
            let time_left = (self.since + TRIAL_FOR).saturating_sub(clock.monotonic());
            let Ok(next) = timeout(clock, time_left, self.feed.sender.bytes.next()).await else { break };
            let part = next?.ok()?;
            self.bytes += part.len() as u64;
            self.parts.push(part);
        }
        Some(rate(self.bytes, clock.monotonic().saturating_sub(self.since)))
    }
}

/// The file of the first sender, which stops growing when another sender wins.
struct RacedFile {
    file: Arc<dyn ArrivingFile>,
    race: Arc<Mutex<Race>>,
}

#[async_trait]
impl ArrivingFile for RacedFile {
    async fn grown(&self, file_bytes: u64) -> Option<u64> {
        let race = &mut *self.race.lock().await;
        race.trials.resume();
        tokio::select! {
            biased;
            grown = self.file.grown(file_bytes) => {
                race.trials.record(0);
                race.trials.failover.attempts.progressed(race.trials.active_at);
                race.file_bytes = grown.unwrap_or(file_bytes);
                grown
            }
            winner = race.trials.winner(file_bytes) => {
                race.winner = Some(winner);
                None
            }
        }
    }

    fn reader(&self) -> Option<Arc<dyn BlobRead>> {
        self.file.reader()
    }

    fn awaited(&self) {
        self.file.awaited();
    }

    fn whole(&self) -> Option<VerifiedFile> {
        self.file.whole()
    }

    fn taken(&self) {
        self.file.taken();
    }
}
