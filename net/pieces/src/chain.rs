//! Decides whether a node takes part in the chain of a rollout, and at which place.
//!
//! In a chain, each node gets all pieces from the one before it. No piece is requested, and no two senders share a link, so
//! all links stay full. But the chain is only as fast as its slowest link. So a node begins with a *trial*, in which it asks
//! all its neighbours, and then takes the last place: fast nodes come first, and slow or late ones last. A node that lags
//! is skipped by the next one, and steps aside.
//!
//! Example: A and B have fast links, and C a slow one. The order is holder, A, B, C, so C delays nobody. If A's link
//! becomes slow, B skips A and reads from the holder.
//!
//! If the chain still delivers much less than the trial did, the node leaves it for a longer trial. If one of its nodes
//! lags then, all give up the chain for the rest of the pull: those that stayed would take the senders from those that left.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

use crate::laggards::Laggards;

/// The first trial lasts for so many pieces, and at least this long. A shorter one would measure the buffers.
const TRIAL_PIECES: u64 = 4;
const TRIAL_TIME: Duration = Duration::from_millis(250);

/// Each further trial of a pull is so many times longer, up to a limit, so that a chain that keeps failing costs little.
const TRIAL_GROWTH: u32 = 4;
const TRIAL_FACTOR_MAX: u32 = 256;

/// The chain must deliver this part of the best rate that the node has seen.
const RATE_PART: f64 = 0.6;

/// The rate of the chain is measured over so many pieces, and at least this long.
const MEASURED_PIECES: u64 = 24;
const MEASURED_TIME: Duration = Duration::from_millis(1_500);

/// The own link is compared with that of the parent after this time.
const SUPPLIED_TIME: Duration = Duration::from_millis(700);

/// The chain may pause for so many measurements, in which it can skip two lagging nodes in a row.
const PAUSE_MEASUREMENTS: f64 = 3.0;

/// The smallest piece whose time counts as a measurement. A smaller one fits into the burst that a shaped link allows.
const MEASURED_BYTES_MIN: u64 = 256 << 10;

/// A node whose shortest round trip is longer takes no place. There, each lost packet stops its one connection for long, and
/// with it all later nodes.
const DISTANT_FROM: Duration = Duration::from_millis(60);

/// A node that has lacked nothing for this long begins a new pull.
const PULL_ENDED_AFTER: Duration = Duration::from_secs(5);

/// A node is much faster than another if it is so many steps of [`Place::speed`] above it: two to four times.
const FASTER_BY: u8 = 3;

/// A node is far ahead of another if it has so many more pieces.
const AHEAD_BY: isize = 12;

/// How often a node lets others pass in one pull. Nodes may disagree about their order.
const MOVES_MAX: u8 = 16;

/// A position in the chain. Fields are compared in order, and the lowest is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// One more than the highest that the node had seen.
    pub(crate) number: u32,
    /// Random, for nodes that take their places at the same time.
    pub(crate) lot: u32,
    /// The best rate of its link so far: twice the binary logarithm of the bytes per second.
    pub(crate) speed: u8,
}

impl Place {
    /// Whether both are one position. Its speed changes.
    pub(crate) fn is_at(self, other: Self) -> bool {
        (self.number, self.lot) == (other.number, other.lot)
    }

    /// Whether the node should go behind a later one that has `lead` more pieces, because it holds that one up. A node behind a
    /// slow one cannot show its speed, so it need only be a little faster.
    fn holds_up(self, later: Self, lead: isize, best_speed: u8) -> bool {
        let is_slow = self.speed.min(later.speed).saturating_add(FASTER_BY) <= best_speed;
        if is_slow && self.speed != later.speed {
            self.speed < later.speed && lead > -AHEAD_BY
        } else {
            lead >= AHEAD_BY
        }
    }
}

/// What a node tells its neighbours about its part in the chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// It asks all its neighbours, as nodes do that know no chains.
    #[default]
    Unplaced,
    /// It asks only the nearest node before it.
    Placed(Place),
    /// It has a place, and gets this blob from an upstream registry. The blob goes round the chain from there.
    Origin(Place),
    /// None should take a place, because the chain has failed, or because not all receivers are each other's neighbours.
    NoChain,
    /// It has held up the chain, or is distant. It asks all its neighbours, and gets what the chain leaves of their links.
    Aside,
}

impl Role {
    /// What the role counts as if its node was skipped. The messages of such a node are late, so it may have left its place long
    /// ago, and it takes its own slow link for a failure of the chain.
    #[must_use]
    pub fn after_skip(self) -> Self {
        if matches!(self, Self::Placed(_) | Self::NoChain) { Self::Aside } else { self }
    }

    /// Its place, if it has one.
    pub(crate) fn place(self) -> Option<Place> {
        if let Self::Placed(place) | Self::Origin(place) = self { Some(place) } else { None }
    }
}

/// What the exchanges of a node show, summed up by [`Exchange::survey`](crate::Exchange::survey).
#[derive(Debug)]
pub struct Survey<P> {
    /// The round trip to the nearest other node, if the caller knows it.
    pub nearest: Option<Duration>,
    /// The size of the largest missing piece; zero if none is missing.
    pub(crate) piece_bytes: u64,
    /// The most other receivers of one blob.
    pub(crate) receivers: usize,
    /// Whether one of them is [`Role::NoChain`].
    pub(crate) has_no_chain: bool,
    /// Whether a node of the chain lags or is silent.
    pub(crate) has_laggard: bool,
    /// The highest number and the highest speed of their places.
    pub(crate) last_number: u32,
    pub(crate) best_speed: u8,
    /// The later nodes of the chain, or all while this one has no place, and how many more pieces each has of the blobs that
    /// both exchange.
    pub(crate) later: BTreeMap<P, (Place, isize)>,
    /// The nearest node before this one.
    pub(crate) parent: Option<(Place, P)>,
    /// Whether it has pieces that this node lacks.
    pub(crate) is_parent_ahead: bool,
}

impl<P> Default for Survey<P> {
    fn default() -> Self {
        Self {
            nearest: None,
            piece_bytes: 0,
            receivers: 0,
            has_no_chain: false,
            has_laggard: false,
            last_number: 0,
            best_speed: 0,
            later: BTreeMap::new(),
            parent: None,
            is_parent_ahead: false,
        }
    }
}

/// The bytes that had arrived at a time.
#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Duration,
    bytes: u64,
}

impl Reading {
    /// The bytes per second since an earlier reading, if so many bytes and so much time have passed.
    fn rate_since(self, earlier: Self, bytes: u64, time: Duration) -> Option<f64> {
        let arrived = self.bytes - earlier.bytes;
        let passed = self.at.saturating_sub(earlier.at);
        (arrived >= bytes && passed >= time).then(|| arrived as f64 / passed.as_secs_f64())
    }
}

#[derive(Debug)]
enum Phase {
    /// It is measured from its first bytes on.
    Trial(Option<Reading>),
    Placed {
        place: Place,
        /// The best rate, in bytes per second, and the beginning of the next measurement.
        rate: f64,
        measured: Reading,
        /// Since when the present parent has had pieces to send.
        supplied: Reading,
        /// The bytes by which the chain has lately stayed below its part of that rate.
        shortfall: f64,
        /// Whether the first pieces of the chain have arrived.
        is_flowing: bool,
        /// Whether the node was slow although its parent is fast. It then announces half its rate, so that later nodes
        /// move ahead of it and can measure their own.
        is_outrun: bool,
    },
    NoChain,
    Aside,
}

/// The part of one node in the chain, for all its blobs. Times are those of the caller's monotonic clock.
#[derive(Debug)]
pub struct Chain<P> {
    phase: Phase,
    /// The length of the next trial, as a multiple of the first.
    trial_factor: u32,
    /// How often it has let others pass in this pull.
    moves: u8,
    /// The last update, and the last one at which a piece was missing.
    last: Reading,
    pulled_at: Duration,
    /// The most bytes per second that its link has carried in this pull, in either direction.
    link_rate: f64,
    parent: Option<P>,
    random: Rng,
}

impl<P: Copy + Ord> Chain<P> {
    /// The most nodes of a chain. With more, not all of them are each other's neighbours.
    const NODES_MAX: usize = 16;

    /// `seed` should differ between nodes.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let last = Reading { at: Duration::ZERO, bytes: 0 };
        let random = Rng::with_seed(seed);
        Self {
            phase: Phase::Trial(None),
            trial_factor: 1,
            moves: 0,
            last,
            pulled_at: Duration::ZERO,
            link_rate: 0.0,
            parent: None,
            random,
        }
    }

    /// A node keeps its place after its pull, for those who come later.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.phase {
            Phase::Trial(_) => Role::Unplaced,
            Phase::Placed { place, .. } => Role::Placed(place),
            Phase::NoChain => Role::NoChain,
            Phase::Aside => Role::Aside,
        }
    }

    /// The node at a place was skipped. If it is this one, it leaves the chain for the rest of the pull, because its parent
    /// cannot send two copies.
    pub fn on_skip(&mut self, skipped: Place) {
        if self.role().place().is_some_and(|own| own.is_at(skipped)) {
            (self.phase, self.parent) = (Phase::Aside, None);
        }
    }

    /// Records a parent that lags as skipped, as the neighbours will when the exchanges tell them.
    pub fn skip_lagging_parent(&self, now: Duration, laggards: &mut Laggards<P>) {
        if let Some(parent) = self.parent.filter(|parent| laggards.lags(now, *parent)) {
            laggards.skipped(now, parent);
        }
    }

    /// How long a neighbour may leave a probe unanswered, if pieces are overdue after `patience`. In a chain, all later nodes
    /// wait meanwhile.
    #[must_use]
    pub fn silent_after(&self, patience: Duration) -> Duration {
        if self.role().place().is_some() { patience / 3 } else { Duration::MAX }
    }

    /// A neighbour has confirmed a piece of `bytes` this long after it began. That shows what the link can do.
    pub fn sent(&mut self, bytes: u64, took: Duration) {
        if bytes >= MEASURED_BYTES_MIN {
            self.link_rate = self.link_rate.max(bytes as f64 / took.as_secs_f64().max(1e-6));
        }
    }

    /// The node that will probably pass on the next blob too.
    pub(crate) fn parent(&self) -> Option<P> {
        self.parent
    }

    /// `arrived` counts the bytes of all pieces. The caller does this several times a second, when an exchange begins, and
    /// during a trial after each piece.
    pub fn update(&mut self, now: Duration, arrived: u64, survey: &Survey<P>) {
        let reading = Reading { at: now.max(self.last.at), bytes: arrived.max(self.last.bytes) };
        let before = std::mem::replace(&mut self.last, reading);
        if survey.piece_bytes == 0 {
            return;
        }
        let lacked_at = std::mem::replace(&mut self.pulled_at, now);
        if now > lacked_at + PULL_ENDED_AFTER {
            (self.phase, self.trial_factor, self.moves, self.link_rate) = (Phase::Trial(None), 1, 0, 0.0);
        }
        // Later in a pull, full queues make every node look distant.
        if self.is_beginning() && survey.nearest > Some(DISTANT_FROM) {
            self.phase = Phase::Aside;
        }
        if survey.has_no_chain || survey.receivers >= Self::NODES_MAX {
            self.phase = Phase::NoChain;
        }
        if let Some(rate) = self.rate_of_running_chain(survey) {
            self.take_last_place(rate, survey);
        }
        match &mut self.phase {
            Phase::Trial(began @ None) => *began = (reading.bytes > before.bytes).then_some(reading),
            Phase::Trial(Some(began)) => {
                let bytes = survey.piece_bytes * TRIAL_PIECES * u64::from(self.trial_factor);
                if let Some(rate) = reading.rate_since(*began, bytes, TRIAL_TIME * self.trial_factor)
                    && survey.receivers > 0
                {
                    self.link_rate = self.link_rate.max(rate);
                    self.take_last_place(rate, survey);
                }
            }
            Phase::Placed { place, rate, measured, supplied, shortfall, is_flowing, is_outrun } => {
                let measured_bytes = survey.piece_bytes * MEASURED_PIECES;
                if let Some(latest) = reading.rate_since(*measured, measured_bytes, MEASURED_TIME) {
                    (*rate, *measured) = (rate.max(latest), reading);
                    *shortfall =
                        if std::mem::replace(is_flowing, true) { *shortfall } else { shortfall.min(0.0) };
                }
                // Only a parent that has pieces to send shows what the own link can do.
                if !survey.is_parent_ahead || survey.parent.map(|(_, node)| node) != self.parent {
                    *supplied = reading;
                } else if let Some(own) =
                    reading.rate_since(*supplied, survey.piece_bytes * TRIAL_PIECES, SUPPLIED_TIME)
                {
                    (self.link_rate, *supplied) = (self.link_rate.max(own), reading);
                    let least = speed(own.max(*rate)).saturating_add(FASTER_BY);
                    *is_outrun = survey.parent.is_some_and(|(parent, _)| parent.speed >= least)
                        || *is_outrun && survey.best_speed >= least;
                }
                // Time in which nothing was missing does not count.
                let waited =
                    if lacked_at < before.at { Duration::ZERO } else { reading.at.saturating_sub(before.at) };
                let expected = RATE_PART * *rate * waited.as_secs_f64();
                *shortfall = (*shortfall + expected - (reading.bytes - before.bytes) as f64).max(0.0);
                let pause =
                    (measured_bytes as f64).max(*rate * MEASURED_TIME.as_secs_f64()) * PAUSE_MEASUREMENTS;
                place.speed = speed(if *is_outrun { *rate / 2.0 } else { rate.max(self.link_rate) });
                let best_speed = survey.best_speed.max(place.speed);
                let passing = survey
                    .later
                    .values()
                    .filter(|(later, lead)| {
                        place.holds_up(*later, *lead, best_speed) || *is_outrun && later.speed > place.speed
                    })
                    .max();
                if *shortfall > RATE_PART * pause {
                    self.phase = if survey.has_laggard { Phase::NoChain } else { Phase::Trial(None) };
                    self.trial_factor = (self.trial_factor * TRIAL_GROWTH).min(TRIAL_FACTOR_MAX);
                } else if let Some((later, _)) = passing
                    && self.moves < MOVES_MAX
                {
                    let lot = later.lot.saturating_add(self.random.u32(1..1 << 16));
                    *place = Place { number: later.number, lot, speed: place.speed };
                    self.moves += 1;
                }
            }
            Phase::NoChain | Phase::Aside => {}
        }
        self.parent = self.role().place().and(survey.parent).map(|(_, node)| node);
    }

    /// Whether no byte of this pull has arrived yet.
    fn is_beginning(&self) -> bool {
        matches!(self.phase, Phase::Trial(None)) && self.trial_factor == 1
    }

    /// A node that comes late joins a fast chain at once, because its trial would take bandwidth from all nodes. It expects a
    /// little less than the last one has reached.
    fn rate_of_running_chain(&self, survey: &Survey<P>) -> Option<f64> {
        let is_late = survey.later.values().any(|(_, lead)| *lead >= AHEAD_BY);
        if !self.is_beginning() || !is_late {
            return None;
        }
        let (last, _) = survey.later.values().max()?;
        (last.speed.saturating_add(FASTER_BY) > survey.best_speed)
            .then(|| (f64::from(last.speed) / 2.0 - 0.25).exp2())
    }

    fn take_last_place(&mut self, rate: f64, survey: &Survey<P>) {
        let number = survey.last_number.saturating_add(1);
        let lot = self.random.u32(..1 << 31);
        let place = Place { number, lot, speed: speed(rate.max(self.link_rate)) };
        self.phase = Phase::Placed {
            place,
            rate,
            measured: self.last,
            supplied: self.last,
            shortfall: 0.0,
            is_flowing: false,
            is_outrun: false,
        };
    }
}

/// See [`Place::speed`].
fn speed(bytes_per_second: f64) -> u8 {
    (2.0 * bytes_per_second.log2()) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u64 = 1 << 18;
    const TICK: Duration = Duration::from_millis(250);

    /// Lets so many pieces arrive in each of some ticks, beside another receiver at place 7. Returns the number of the
    /// place afterwards.
    fn receive(chain: &mut Chain<char>, ticks: u32, pieces: u64) -> Option<u32> {
        let survey = Survey { piece_bytes: PIECE, receivers: 1, last_number: 7, ..Survey::default() };
        (0..ticks)
            .for_each(|_| chain.update(chain.last.at + TICK, chain.last.bytes + pieces * PIECE, &survey));
        chain.role().place().map(|place| place.number)
    }

    #[test]
    fn a_node_takes_the_last_place_and_leaves_a_slow_chain_for_longer() {
        let mut chain = Chain::new(1);
        assert_eq!(receive(&mut chain, 8, 0), None);
        assert_eq!(receive(&mut chain, 2, 10), Some(8));
        assert_eq!(receive(&mut chain, 5, 0), Some(8), "the first piece is on its way");
        assert_eq!(receive(&mut chain, 100, 7), Some(8));
        assert_eq!(receive(&mut chain, 26, 2), Some(8), "an earlier node may be skipping its parent");
        assert_eq!(receive(&mut chain, 2, 2), None);
        assert_eq!(receive(&mut chain, 3, 10), None);
        assert_eq!(receive(&mut chain, 2, 10), Some(8));
    }

    #[test]
    fn a_chain_with_a_laggard_is_given_up_until_the_next_pull_when_it_is_slow() {
        let mut chain = Chain::new(1);
        receive(&mut chain, 2, 10);
        let survey = Survey { piece_bytes: PIECE, receivers: 1, has_laggard: true, ..Survey::default() };
        for (pieces, has_place) in [(10, true), (0, false)] {
            (0..20)
                .for_each(|_| chain.update(chain.last.at + TICK, chain.last.bytes + pieces * PIECE, &survey));
            assert_eq!(chain.role() != Role::NoChain, has_place);
        }
        assert_eq!(receive(&mut chain, 100, 10), None);
        chain.update(chain.last.at + PULL_ENDED_AFTER, chain.last.bytes, &Survey::default());
        assert_eq!(receive(&mut chain, 2, 10), Some(8));
    }

    #[test]
    fn only_the_skipped_node_steps_aside_until_its_next_pull() {
        let mut chain = Chain::new(1);
        receive(&mut chain, 2, 10);
        let own = chain.role().place().unwrap();
        chain.on_skip(Place { lot: own.lot + 1, ..own });
        assert_eq!(chain.role(), Role::Placed(own));
        chain.on_skip(Place { speed: 0, ..own });
        receive(&mut chain, 100, 10);
        assert_eq!(chain.role(), Role::Aside);
        chain.update(chain.last.at + PULL_ENDED_AFTER, chain.last.bytes, &Survey::default());
        assert_eq!(receive(&mut chain, 2, 10), Some(8));
    }

    #[test]
    fn a_node_takes_no_place_if_it_is_distant_before_its_pull() {
        let survey = Survey { piece_bytes: PIECE, nearest: Some(2 * DISTANT_FROM), ..Survey::default() };
        for (ticks_before, place) in [(0, None), (1, Some(8))] {
            let mut chain = Chain::new(1);
            receive(&mut chain, ticks_before, 10);
            chain.update(chain.last.at, chain.last.bytes, &survey);
            assert_eq!(receive(&mut chain, 10, 10), place);
        }
    }

    #[test]
    fn a_pause_of_the_client_is_no_fault_of_the_chain() {
        let mut chain = Chain::new(1);
        receive(&mut chain, 2, 10);
        (0..16).for_each(|_| chain.update(chain.last.at + TICK, chain.last.bytes, &Survey::default()));
        assert_eq!(receive(&mut chain, 2, 0), Some(8));
    }
}
