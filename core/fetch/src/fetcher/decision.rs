//! The order in which sources are asked, with hedged requests. A state machine without I/O or clock.
//!
//! A *source* is a place that may have the wanted content, such as a container engine, a swarm or an upstream registry.
//! It is identified by its position in the list of sources. A *lookup* asks the sources for one manifest or blob.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use crate::sources::selection::Candidate;

/// An event that the caller passes to the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    /// The lookup begins.
    Start,
    /// The source at this position answered a request that was not cancelled.
    Answer(usize, Answer),
    /// The time of [`Output::WaitUntil`] has come.
    Time,
}

/// The answer of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The source has the content, which was verified.
    Good,
    /// The source has the content, which is now being copied and verified. A second answer of this source follows.
    Promise,
    /// The source does not have the content.
    No,
    /// The source refused, failed, or sent wrong bytes.
    Nothing,
}

/// An action for the caller. The actions must be carried out in the order in which they are returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// Ask this source.
    Ask(usize),
    /// Cancel the request to this source.
    Cancel(usize),
    /// Send [`Input::Time`] at this time, unless there is another input before.
    WaitUntil(Duration),
    /// The lookup has ended. This is always the last output.
    Done(Outcome),
}

/// The result of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// This source delivered the content.
    Won(usize),
    /// No source delivered the content, and at least one said that it does not have it.
    Absent,
    /// No source answered.
    Unanswered,
}

/// The state of one lookup.
///
/// Sources are asked in order. The next one is asked when the latest one has answered without the content, or
/// takes too long (a hedged request). The first good answer wins, and the other requests are cancelled. While
/// content is copied from a source, the others are cancelled and go back to the front of the queue, in case the copy
/// fails.
#[derive(Clone, Debug)]
pub(super) struct Decision {
    queue: VecDeque<Candidate>,
    under_way: Vec<Candidate>,
    /// The source that was asked last.
    last_asked: Option<usize>,
    /// When the next source is asked as well.
    hedge_at: Option<Duration>,
    /// The source from which the content is being copied.
    promised: Option<usize>,
    is_known_absent: bool,
}

impl Decision {
    /// Creates a lookup that asks `candidates`. `is_known_absent` is true if some other source is already known to lack
    /// the content.
    pub(super) fn new(candidates: impl IntoIterator<Item = Candidate>, is_known_absent: bool) -> Self {
        let queue = candidates.into_iter().collect();
        Self {
            queue,
            under_way: Vec::new(),
            last_asked: None,
            hedge_at: None,
            promised: None,
            is_known_absent,
        }
    }

    /// Handles `input` at the monotonic time `now`.
    pub(super) fn handle(&mut self, now: Duration, input: Input) -> Vec<Output> {
        let mut outputs = Vec::new();
        match input {
            Input::Start => self.ask_next(now, &mut outputs),
            Input::Time => {
                if self.hedge_at.is_some_and(|at| at <= now) {
                    self.ask_next(now, &mut outputs);
                }
            }
            Input::Answer(source, answer) => self.answer(now, source, answer, &mut outputs),
        }
        if let Some(at) = self.hedge_at {
            outputs.push(Output::WaitUntil(at));
        } else if self.under_way.is_empty() && !matches!(outputs.last(), Some(Output::Done(_))) {
            let outcome = if self.is_known_absent { Outcome::Absent } else { Outcome::Unanswered };
            outputs.push(Output::Done(outcome));
        }
        outputs
    }

    /// Asks `source` once more if the source `later` fails, or has not answered within the time `alone_for`. Does
    /// nothing if `later` was asked already.
    pub(super) fn repeat_after(&mut self, source: usize, later: usize, alone_for: Duration) {
        if let Some(later) = self.queue.iter_mut().find(|candidate| candidate.source == later) {
            later.alone_for = alone_for;
            self.queue.push_back(Candidate { source, alone_for });
        }
    }

    /// Removes `source` from the queue, which undoes [`Decision::repeat_after`].
    pub(super) fn skip(&mut self, source: usize) {
        self.queue.retain(|candidate| candidate.source != source);
    }

    fn answer(&mut self, now: Duration, source: usize, answer: Answer, outputs: &mut Vec<Output>) {
        let Some(at) = self.under_way.iter().position(|candidate| candidate.source == source) else { return };
        match answer {
            Answer::Good => {
                self.under_way.remove(at);
                outputs.extend(self.under_way.drain(..).map(|other| Output::Cancel(other.source)));
                self.queue.clear();
                self.hedge_at = None;
                outputs.push(Output::Done(Outcome::Won(source)));
            }
            Answer::Promise => {
                let candidate = self.under_way.remove(at);
                let cancelled = std::mem::replace(&mut self.under_way, vec![candidate]);
                for other in cancelled.into_iter().rev() {
                    outputs.push(Output::Cancel(other.source));
                    self.queue.push_front(other);
                }
                self.promised = Some(source);
                self.hedge_at = None;
            }
            Answer::No | Answer::Nothing => {
                self.under_way.remove(at);
                self.is_known_absent |= answer == Answer::No;
                if self.promised == Some(source) {
                    self.promised = None;
                }
                // Ask the next source, unless a source that was asked after this one still has time to answer alone.
                if self.last_asked == Some(source) || self.hedge_at.is_none() {
                    self.ask_next(now, outputs);
                }
            }
        }
    }

    fn ask_next(&mut self, now: Duration, outputs: &mut Vec<Output>) {
        if self.promised.is_some() {
            return;
        }
        self.hedge_at = None;
        let Some(candidate) = self.queue.pop_front() else { return };
        outputs.push(Output::Ask(candidate.source));
        self.under_way.push(candidate);
        self.last_asked = Some(candidate.source);
        if !self.queue.is_empty() {
            self.hedge_at = Some(now.saturating_add(candidate.alone_for));
        }
    }
}
