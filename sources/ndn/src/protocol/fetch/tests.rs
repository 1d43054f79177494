//! Fetching over a simulated link that loses, delays and reorders packets.

use std::collections::BTreeMap;
use std::ops::Range;

use super::*;

const LIMITS: FetchLimits = FetchLimits { retries: 10, window: 32 };

/// A link with a fixed round-trip time. Times are microseconds.
struct Link {
    round_trip: u64,
    /// The share of packets that are lost, per mille.
    loss: u64,
    /// The largest additional delay.
    jitter: u64,
    /// When the producer does nothing, as on a busy machine. It answers afterwards.
    pause: Range<u64>,
    random: u64,
}

const CLEAN: Link = Link { round_trip: 1000, loss: 0, jitter: 0, pause: 0..0, random: 1 };

impl Link {
    fn below(&mut self, limit: u64) -> u64 {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % limit.max(1)
    }

    /// Fetches `segments` segments; returns how long it took, and how many Interests it needed.
    fn fetch(self, segments: u64) -> (Duration, u64) {
        let (time, interests, _) = self.observe(segments);
        (time, interests)
    }

    /// Also returns the longest time in which no segment arrived.
    fn observe(mut self, segments: u64) -> (Duration, u64, Duration) {
        let (mut arrived, mut silence) = (0, 0);
        let (mut fetcher, mut now, mut interests) = (Fetcher::new(LIMITS), 0, 0);
        let (mut arriving, mut read): (BTreeMap<(u64, u64), u64>, u64) = (BTreeMap::new(), 0);
        while !fetcher.is_complete() {
            let time = Duration::from_micros(now);
            fetcher.check(time).unwrap();
            while let Some(segment) = fetcher.send(time) {
                interests += 1;
                assert!(fetcher.unanswered <= LIMITS.window);
                if self.below(1000) >= self.loss {
                    let start = if self.pause.contains(&now) { self.pause.end } else { now };
                    let delay = self.round_trip + self.below(self.jitter);
                    arriving.insert((start + delay, interests), segment);
                }
            }
            let next = arriving.first_key_value().map(|((at, _), _)| *at);
            let deadline = fetcher.deadline().map(|at| u64::try_from(at.as_micros()).unwrap() + 1);
            now = next.into_iter().chain(deadline).min().unwrap().max(now);
            if next == Some(now) {
                let (_, segment) = arriving.pop_first().unwrap();
                silence = silence.max(now - arrived);
                arrived = now;
                let content = Bytes::copy_from_slice(&segment.to_be_bytes());
                fetcher
                    .receive(Duration::from_micros(now), segment, content, Some(segments - 1), false)
                    .unwrap();
            }
            while let Some(content) = fetcher.read() {
                assert_eq!(content[..], read.to_be_bytes());
                read += 1;
            }
        }
        assert_eq!(read, segments);
        (Duration::from_micros(now), interests, Duration::from_micros(silence))
    }
}

#[test]
fn a_clean_link_needs_one_interest_per_segment() {
    for segments in [1, 2, 33, 5000] {
        let (time, interests) = CLEAN.fetch(segments);
        assert_eq!(interests, segments);
        assert!(time <= Duration::from_micros(1000 * (segments.div_ceil(32) + 5)), "{segments}: {time:?}");
    }
}

#[test]
fn losses_are_repaired_without_waiting_for_the_timeout() {
    let link = Link { round_trip: 50_000, loss: 50, jitter: 0, random: 7, ..CLEAN };
    let (time, interests) = link.fetch(2000);
    assert!(interests < 2250, "{interests} Interests");
    // The window alone makes it 18 s (RFC 9438, section 5.1). Timeouts would add at least 200 ms for each of 100 losses.
    assert!(time < Duration::from_secs(25), "{time:?}");
}

#[test]
fn reordered_answers_are_not_mistaken_for_losses() {
    let link = Link { round_trip: 20_000, loss: 0, jitter: 4000, random: 3, ..CLEAN };
    let (_, interests) = link.fetch(5000);
    assert!(interests < 5050, "{interests} Interests");
}

#[test]
fn every_seed_completes_under_loss_and_reordering() {
    for random in 0..40 {
        let link = Link { round_trip: 3000, loss: 200, jitter: 9000, random, ..CLEAN };
        link.fetch(300);
    }
}

#[test]
fn a_producer_that_pauses_does_not_stall_the_transfer() {
    for random in 0..200 {
        let pause = 100_000..1_000_000;
        let (.., silence) = Link { loss: 20, jitter: 3000, pause, random, ..CLEAN }.observe(2000);
        assert!(silence < Duration::from_secs(2), "seed {random}: {silence:?}");
    }
}

#[test]
fn a_silent_link_is_given_up() {
    let mut fetcher = Fetcher::new(FetchLimits { retries: 2, ..LIMITS });
    let mut sent = 0;
    let ended = loop {
        let now = fetcher.deadline().unwrap_or_default();
        if let Err(error) = fetcher.check(now) {
            break error;
        }
        assert_eq!(fetcher.send(now), Some(0));
        sent += 1;
    };
    assert_eq!((ended, sent), (FetchError::Lost, 3));
}

#[test]
fn refusals_and_contradictions_end_it() {
    let mut fetcher = Fetcher::new(LIMITS);
    fetcher.send(Duration::ZERO);
    assert_eq!(fetcher.refuse(Duration::ZERO, NackReason::Duplicate), Ok(()));
    assert_eq!(fetcher.refuse(Duration::ZERO, NackReason::NoRoute), Err(FetchError::Missing));
    fetcher.receive(Duration::ZERO, 0, Bytes::new(), Some(5), false).unwrap();
    let other = fetcher.receive(Duration::ZERO, 1, Bytes::new(), Some(6), false);
    assert_eq!(other, Err(FetchError::Inconsistent));
}

#[test]
fn what_the_reader_does_not_take_is_bounded() {
    let mut fetcher = Fetcher::new(FetchLimits { retries: 1, window: 100_000 });
    let now = Duration::ZERO;
    let mut received = 0;
    while let Some(segment) = fetcher.send(now) {
        fetcher.receive(now, segment, Bytes::new(), Some(1 << 40), false).unwrap();
        received += 1;
    }
    assert_eq!(received, AHEAD_MAX);
}
