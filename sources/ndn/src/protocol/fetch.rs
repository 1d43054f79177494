//! Fetches the segments of an object: which to ask for, when to ask again, and the content in order.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::link::NackReason;
use super::window::{RoundTrip, Window};

/// Segments that are asked for or kept before the one that the reader needs next: 8 MB, enough for 80 ms at 800 Mbit/s.
const AHEAD_MAX: usize = 1024;

/// Answers to later Interests after which an earlier one counts as lost, as in TCP.
const REORDERED_MAX: u64 = 3;

/// Why an object cannot be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// Nobody has it.
    #[error("no producer has it")]
    Missing,
    /// A segment was asked for too often.
    #[error("a segment was not answered in time")]
    Lost,
    /// The answers do not belong to one object.
    #[error("the segments contradict each other")]
    Inconsistent,
}

/// The limits of a [`Fetcher`].
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    /// How often a segment is asked for again.
    pub retries: u32,
    /// The most unanswered Interests.
    pub window: usize,
}

/// The state of fetching one object. The caller sends the Interests and passes on what arrives.
#[derive(Debug)]
pub struct Fetcher {
    limits: FetchLimits,
    window: Window,
    round_trip: RoundTrip,
    /// The segments from `next` on that were asked for.
    slots: VecDeque<Slot>,
    /// The segment that the reader gets next.
    next: u64,
    /// The last segment, once known.
    last: Option<u64>,
    /// Interests in the order in which they were sent. Some are answered already.
    sent: VecDeque<Sent>,
    /// Segments to ask for again. Some were answered late.
    lost: VecDeque<u64>,
    unanswered: usize,
    /// The number of Interests that were sent.
    count: u64,
    /// The latest Interest that was answered.
    answered: u64,
}

#[derive(Debug)]
enum Slot {
    /// Asked for; `number` is that of the latest Interest.
    Waiting {
        number: u64,
        tries: u32,
    },
    Lost {
        tries: u32,
    },
    Received(Bytes),
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    number: u64,
    segment: u64,
    at: Duration,
}

impl Fetcher {
    /// Fetches all segments.
    #[must_use]
    pub fn new(limits: FetchLimits) -> Self {
        Self {
            limits,
            window: Window::new(limits.window),
            round_trip: RoundTrip::new(),
            slots: VecDeque::new(),
            next: 0,
            last: None,
            sent: VecDeque::new(),
            lost: VecDeque::new(),
            unanswered: 0,
            count: 0,
            answered: 0,
        }
    }

    /// The last segment, once known.
    #[must_use]
    pub fn last(&self) -> Option<u64> {
        self.last
    }

    /// Whether the reader has everything.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.last.is_some_and(|last| self.next > last)
    }

    /// The next segment in order, if it arrived.
    pub fn read(&mut self) -> Option<Bytes> {
        match self.slots.front() {
            Some(Slot::Received(_)) => {
                self.next += 1;
                let Some(Slot::Received(content)) = self.slots.pop_front() else { return None };
                Some(content)
            }
            _ => None,
        }
    }

    /// A segment to ask for now; `None` if nothing may be sent. An Interest for it has to be sent, with a new nonce.
    pub fn send(&mut self, now: Duration) -> Option<u64> {
        // The first answer tells how many there are.
        let few = self.last.is_none() && self.unanswered > 0;
        if few || !self.window.allows(self.unanswered) {
            return None;
        }
        let number = self.count + 1;
        let segment = loop {
            let Some(segment) = self.lost.pop_front() else { break None };
            if let Some(slot) = self.slot(segment)
                && let Slot::Lost { tries } = *slot
            {
                *slot = Slot::Waiting { number, tries: tries + 1 };
                break Some(segment);
            }
        };
        let segment = match segment {
            Some(segment) => segment,
            None => {
                let segment = self.next + self.slots.len() as u64;
                if self.slots.len() >= AHEAD_MAX || self.last.is_some_and(|last| segment > last) {
                    return None;
                }
                self.slots.push_back(Slot::Waiting { number, tries: 0 });
                segment
            }
        };
        self.count = number;
        self.unanswered += 1;
        self.sent.push_back(Sent { number, segment, at: now });
        Some(segment)
    }

    /// Takes the content of a segment, and the number of the last one if the packet states it. `congested` packets had to
    /// wait on the way. `at` is when it arrived.
    ///
    /// # Errors
    /// [`FetchError::Inconsistent`].
    pub fn receive(
        &mut self,
        at: Duration,
        segment: u64,
        content: Bytes,
        last: Option<u64>,
        congested: bool,
    ) -> Result<(), FetchError> {
        let contradicts =
            last.is_some_and(|last| segment > last || self.last.is_some_and(|known| known != last));
        if contradicts {
            return Err(FetchError::Inconsistent);
        }
        let Some(slot) = self.slot(segment) else { return Ok(()) };
        let waiting = match slot {
            Slot::Received(_) => return Ok(()),
            Slot::Waiting { number, tries } => Some((*number, *tries)),
            Slot::Lost { .. } => None,
        };
        *slot = Slot::Received(content);
        self.last = self.last.or(last);
        if let Some((number, tries)) = waiting {
            let index = self.sent.binary_search_by_key(&number, |sent| sent.number);
            if let (0, Ok(index)) = (tries, index) {
                let sample = at.saturating_sub(self.sent[index].at);
                self.round_trip.measured(sample, self.unanswered);
            }
            self.unanswered -= 1;
            self.answered = self.answered.max(number);
        }
        if congested {
            self.window.decrease(at, self.round_trip.smoothed());
        } else {
            self.window.increase(at, self.round_trip.smoothed());
        }
        Ok(())
    }

    /// Takes the refusal of an Interest.
    ///
    /// # Errors
    /// [`FetchError::Missing`] if nobody has the segment.
    pub fn refuse(&mut self, now: Duration, reason: NackReason) -> Result<(), FetchError> {
        match reason {
            NackReason::NoRoute => Err(FetchError::Missing),
            NackReason::Duplicate => Ok(()),
            NackReason::Congestion => {
                self.window.decrease(now, self.round_trip.smoothed());
                // It is asked for again when its time is over, because the link is full now.
                Ok(())
            }
        }
    }

    /// When [`Self::check`] has to be called, if nothing arrives before.
    #[must_use]
    pub fn deadline(&self) -> Option<Duration> {
        let first = self.sent.iter().find(|sent| self.is_waiting(sent))?;
        Some(first.at + self.limit(first))
    }

    /// Finds lost Interests, whose segments are then asked for again.
    ///
    /// # Errors
    /// [`FetchError::Lost`] if one was asked for too often.
    pub fn check(&mut self, now: Duration) -> Result<(), FetchError> {
        let mut timed_out = false;
        while let Some(first) = self.sent.front().copied() {
            if self.is_waiting(&first) {
                if now < first.at + self.limit(&first) {
                    break;
                }
                timed_out |= !self.is_overtaken(&first);
                let retries = self.limits.retries;
                if let Some(slot) = self.slot(first.segment)
                    && let Slot::Waiting { tries, .. } = *slot
                {
                    if tries >= retries {
                        return Err(FetchError::Lost);
                    }
                    *slot = Slot::Lost { tries };
                }
                self.unanswered -= 1;
                self.lost.push_back(first.segment);
                self.window.decrease(now, self.round_trip.smoothed());
            }
            self.sent.pop_front();
        }
        if timed_out {
            self.round_trip.back_off();
        }
        Ok(())
    }

    /// How long an answer may take.
    fn limit(&self, sent: &Sent) -> Duration {
        if self.is_overtaken(sent) { self.round_trip.patience() } else { self.round_trip.timeout() }
    }

    fn is_overtaken(&self, sent: &Sent) -> bool {
        sent.number + REORDERED_MAX <= self.answered
    }

    fn is_waiting(&self, sent: &Sent) -> bool {
        let index = sent.segment.checked_sub(self.next).and_then(|index| usize::try_from(index).ok());
        let slot = index.and_then(|index| self.slots.get(index));
        matches!(slot, Some(Slot::Waiting { number, .. }) if *number == sent.number)
    }

    fn slot(&mut self, segment: u64) -> Option<&mut Slot> {
        let index = usize::try_from(segment.checked_sub(self.next)?).ok()?;
        self.slots.get_mut(index)
    }
}

#[cfg(test)]
mod tests;
