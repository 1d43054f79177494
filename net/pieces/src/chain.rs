//! Decides whether a node takes part in the chain of a rollout (many nodes pulling one image at once), and at which
//! place.
//!
//! In a chain, each node gets all pieces of a blob from its *parent*, the node before it. The first node reads from a
//! *holder*, which has the whole blob. No piece is requested individually, and no two senders share a link, so all
//! links stay full. But the chain is only as fast as its slowest link, so a slow node moves to the end. A node that
//! lags is skipped by the next one, and steps aside, that is, leaves the chain.
//!
//! A node gets its place as a *ticket* from a [`Queue`](crate::Queue). Without a ticket, it begins with a *trial*, in
//! which it asks all its neighbours for pieces and measures the rate. Then it takes the last place that it knows of.
//! That works only among nodes that are all neighbours.
//!
//! Example: A and B have fast links, and C a slow one. The order is holder, A, B, C, so C delays nobody. If A's link
//! becomes slow, B skips A and reads from the holder.
//!
//! If the chain still delivers much less than the trial did, the node leaves it for a longer trial. If a node of the
//! chain lags at that time, all nodes give up the chain for the rest of the pull: otherwise the nodes that stayed would
//! keep the senders busy, at the expense of the nodes that left.
//!
//! A *rate* is in bytes per second. A *speed* is the logarithm of a rate, which a node announces with its place.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

use crate::laggards::Laggards;
use crate::place::{AHEAD_BY, Place, Role};
use crate::queue::{PREDECESSORS, Ticket};

/// The maximum number of nodes in a chain without tickets. With more, not all of them are each other's neighbours.
pub const UNQUEUED_NODES_MAX: usize = 16;

/// The minimum number of pieces in the first trial.
const TRIAL_PIECES: u64 = 4;
/// The minimum duration of the first trial. A shorter trial would measure the buffers instead of the link.
const TRIAL_TIME: Duration = Duration::from_millis(250);

/// Each further trial of a pull is this many times longer than the previous one, so that a chain that keeps failing
/// costs little.
const TRIAL_GROWTH: u32 = 4;
/// The maximum length of a trial, as a multiple of the first.
const TRIAL_FACTOR_MAX: u32 = 256;

/// The chain must deliver this fraction of the best rate that the node has seen.
const RATE_PART: f64 = 0.6;

/// The rate of the chain is measured over at least this many pieces.
const MEASURED_PIECES: u64 = 24;
/// The minimum duration of a measurement of the chain's rate.
const MEASURED_TIME: Duration = Duration::from_millis(1_500);

/// This node's link is compared with that of the parent after this time.
const SUPPLIED_TIME: Duration = Duration::from_millis(700);

/// The link is measured only while the parent has at least this many pieces left to send. With fewer, the parent may be
/// waiting for pieces itself.
const BACKLOG_MIN: usize = 2;

/// The chain may pause for the length of this many measurements, which is enough to skip two lagging nodes in a row.
const PAUSE_MEASUREMENTS: f64 = 3.0;

/// A rate-limited link that was idle lets this many bytes pass at once, so they do not count towards its rate.
const BURST_BYTES: u64 = 128 << 10;

/// A node whose shortest round trip is longer than this takes no place. At that distance, each lost packet stalls the
/// node's only connection for a long time, and with it all later nodes.
const DISTANT_FROM: Duration = Duration::from_millis(60);

/// A node that has lacked nothing for this long begins a new pull.
const PULL_ENDED_AFTER: Duration = Duration::from_secs(5);

/// The maximum number of times that a node moves back in one pull. The limit is needed because nodes may disagree about
/// their order.
const MOVES_MAX: u8 = 16;

/// The number of nodes that take a turn at reading from the holder, before the next node keeps the first place.
const TRIED_AS_FIRST: usize = 2;

/// How long a node that was slow in its last pull lets the others take their tickets first.
const SLOW_NODE_WAITS: Duration = Duration::from_millis(500);

/// The state of all exchanges (one per blob) of a node, summed up by [`Exchange::survey`](crate::Exchange::survey).
#[derive(Debug)]
pub struct Survey<P> {
    /// The round trip to the nearest other node, if the caller knows it.
    pub nearest: Option<Duration>,
    /// The size of the largest missing piece; zero if none is missing.
    pub(crate) piece_bytes: u64,
    /// The largest number of other receivers of any one blob.
    pub(crate) receivers: usize,
    /// Whether one of the receivers is [`Role::NoChain`].
    pub(crate) has_no_chain: bool,
    /// Whether a node of the chain lags or is silent.
    pub(crate) has_laggard: bool,
    /// The highest place number among the other nodes of the chain.
    pub(crate) last_number: u32,
    /// The highest speed that another node of the chain announces.
    pub(crate) best_speed: u8,
    /// The nodes behind this one, or all nodes of the chain while this one has no place. Each has its place and its
    /// lead: how many more pieces it has than this node, in the blobs that both exchange.
    pub(crate) later: BTreeMap<P, (Place, isize)>,
    /// The nearest node before this one.
    pub(crate) parent: Option<(Place, P)>,
    /// The number of pieces that the parent has and this node lacks.
    pub(crate) owed: usize,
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
            owed: 0,
        }
    }
}

/// The total number of bytes that had arrived by the time `at`.
#[derive(Clone, Copy, Debug)]
struct Reading {
    at: Duration,
    bytes: u64,
}

impl Reading {
    /// The bytes per second since an earlier reading, once at least `bytes` have arrived and `time` has passed.
    fn rate_since(self, earlier: Self, bytes: u64, time: Duration) -> Option<f64> {
        let arrived = self.bytes - earlier.bytes;
        let passed = self.at.saturating_sub(earlier.at);
        (arrived >= bytes && passed >= time).then(|| arrived as f64 / passed.as_secs_f64())
    }
}

/// Which link keeps pieces from arriving as fast as the sender could supply them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bottleneck {
    None,
    /// This node's own link is slow. The node announces half its rate, and moves behind the later nodes, which can then
    /// measure their own links.
    OwnLink,
    /// The parent's uplink seems slow, because this node has sent faster than it receives. The node skips the parent.
    /// If the next parent is no better, the node blames its own link.
    Uplink,
}

/// A place in the chain, and how fast pieces arrive there. Rates are in bytes per second.
#[derive(Debug)]
struct Position {
    place: Place,
    /// The best rate, or zero before the first measurement.
    rate: f64,
    /// The beginning of the next measurement of the chain.
    measured: Reading,
    /// The beginning of the next measurement of the link, which is shorter than a measurement of the chain.
    recent: Reading,
    /// The rate at which this node sent its latest piece.
    sent_rate: f64,
    /// Since when the present parent has had pieces to send.
    supplied: Reading,
    /// The bytes by which the chain has lately stayed below `RATE_PART` of the best rate.
    shortfall: f64,
    /// Whether the first pieces of the chain have arrived.
    is_flowing: bool,
    bottleneck: Bottleneck,
}

impl Position {
    /// Measures the chain. `waited` is the time since `before` in which pieces were missing. Returns whether the chain has
    /// stayed far below its best rate.
    fn has_failed(&mut self, now: Reading, before: Reading, waited: Duration, piece_bytes: u64) -> bool {
        let measured_bytes = piece_bytes * MEASURED_PIECES;
        if let Some(latest) = now.rate_since(self.measured, measured_bytes, MEASURED_TIME) {
            self.rate = self.rate.max(latest);
            self.measured = now;
            if !self.is_flowing {
                self.is_flowing = true;
                self.shortfall = 0.0;
            }
        }
        let expected = RATE_PART * self.rate * waited.as_secs_f64();
        self.shortfall = (self.shortfall + expected - (now.bytes - before.bytes) as f64).max(0.0);
        let pause = (measured_bytes as f64).max(self.rate * MEASURED_TIME.as_secs_f64()) * PAUSE_MEASUREMENTS;
        self.shortfall > RATE_PART * pause
    }

    /// Measures this node's link, and compares it with that of the parent. The first node reads from a holder, whose
    /// speed is unknown, so it compares with the fastest neighbour.
    fn measure_link<P: Copy + Eq>(
        &mut self,
        now: Reading,
        parent: Option<P>,
        link_rate: &mut f64,
        survey: &Survey<P>,
    ) {
        let bytes = survey.piece_bytes * TRIAL_PIECES;
        if let Some(recent) = now.rate_since(self.recent, bytes, SUPPLIED_TIME) {
            *link_rate = link_rate.max(recent);
            self.recent = now;
        }
        // Only a sender that has pieces to send shows what this node's link can do.
        let has_same_sender = survey.parent.map(|(_, node)| node) == parent;
        if !has_same_sender || (parent.is_some() && survey.owed < BACKLOG_MIN) {
            self.supplied = now;
        } else if let Some(supplied_rate) = now.rate_since(self.supplied, bytes, SUPPLIED_TIME) {
            *link_rate = link_rate.max(supplied_rate);
            self.supplied = now;
            let (own_rate, compared_speed) = match survey.parent {
                Some((parent, _)) => (supplied_rate.max(self.rate), parent.speed),
                None => (*link_rate, survey.best_speed),
            };
            let much_faster = self.place.much_faster_than(self.place.speed_of(own_rate));
            let is_outpaced = compared_speed >= much_faster;
            let has_sent_faster = self.place.speed_of(self.sent_rate) >= much_faster;
            // If the sender is much faster, blame its uplink once, and otherwise this node's link. The verdict
            // `OwnLink` stays while any neighbour is much faster.
            self.bottleneck = match self.bottleneck {
                Bottleneck::None if is_outpaced && has_sent_faster && self.place.is_from_queue() => {
                    Bottleneck::Uplink
                }
                _ if is_outpaced => Bottleneck::OwnLink,
                Bottleneck::OwnLink if survey.best_speed >= much_faster => Bottleneck::OwnLink,
                _ => Bottleneck::None,
            };
        }
        let rate = self.rate.max(*link_rate);
        let announced_rate = if self.bottleneck == Bottleneck::OwnLink { rate / 2.0 } else { rate };
        self.place.speed = self.place.speed_of(announced_rate);
    }

    /// The last of the later nodes that this one holds up.
    fn last_held_up<P>(&self, survey: &Survey<P>) -> Option<Place> {
        let place = self.place;
        let best_speed = survey.best_speed.max(place.speed);
        let is_held_up = |later: Place, lead: isize| {
            // A speed of zero means that the node has not measured its link yet.
            let may_be_faster = later.is_faster_than(place) || later.speed == 0;
            (self.bottleneck == Bottleneck::OwnLink && may_be_faster)
                || (!place.is_from_queue() && place.holds_up(later, lead, best_speed))
        };
        survey.later.values().filter(|(later, lead)| is_held_up(*later, *lead)).map(|(later, _)| *later).max()
    }
}

#[derive(Debug)]
enum Phase {
    /// The node asks all its neighbours. The rate is measured from the first bytes on.
    Trial(Option<Reading>),
    Placed(Position),
    NoChain,
    Aside,
}

/// Whether a node has a ticket from the queue, or will ask for one.
#[derive(Debug)]
enum Queueing<P> {
    /// The node asks for a ticket after this time.
    Due(Duration),
    /// The first request brought no ticket, so the node asks once more while it pulls.
    Missed,
    /// The node has no ticket, and asks for none in this pull.
    Without,
    Held(Ticket<P>),
    /// The node keeps this ticket until it gets a new one for the last place.
    Moving(Ticket<P>),
}

impl<P> Queueing<P> {
    fn ticket(&self) -> Option<&Ticket<P>> {
        match self {
            Self::Held(ticket) | Self::Moving(ticket) => Some(ticket),
            Self::Due(_) | Self::Missed | Self::Without => None,
        }
    }

    /// Asks for the last place. Returns `false` for a node without a ticket.
    fn move_to_end(&mut self) -> bool {
        *self = match std::mem::replace(self, Self::Without) {
            Self::Held(ticket) => Self::Moving(ticket),
            other => other,
        };
        self.ticket().is_some()
    }
}

/// The state of one node in the chain, for all its blobs. Times are those of the caller's monotonic clock.
#[derive(Debug)]
pub struct Chain<P> {
    phase: Phase,
    queueing: Queueing<P>,
    /// The length of the next trial, as a multiple of the first.
    trial_factor: u32,
    /// How often this node has let others pass in this pull.
    moves: u8,
    was_skipped: bool,
    /// The reading at the last update.
    last: Reading,
    /// The time of the last update at which a piece was missing, or of the last ticket if that is later.
    pulled_at: Duration,
    /// The highest rate that this node's link has carried in this pull, in either direction.
    link_rate: f64,
    parent: Option<P>,
    /// Whether the parent has yet to send pieces of a blob that both exchange.
    is_parent_busy: bool,
    /// A parent with a slow uplink that has yet to be skipped.
    slow_parent: Option<P>,
    random: Rng,
}

impl<P: Copy + Ord> Chain<P> {
    /// `seed` should differ between nodes.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let last = Reading { at: Duration::ZERO, bytes: 0 };
        let random = Rng::with_seed(seed);
        Self {
            phase: Phase::Trial(None),
            queueing: Queueing::Due(Duration::ZERO),
            trial_factor: 1,
            moves: 0,
            was_skipped: false,
            last,
            pulled_at: Duration::ZERO,
            link_rate: 0.0,
            parent: None,
            is_parent_busy: false,
            slow_parent: None,
            random,
        }
    }

    /// This node's role. A node keeps its place after its pull, to serve nodes that come later.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.phase {
            Phase::Trial(_) => Role::Unplaced,
            Phase::Placed(Position { place, .. }) => Role::Placed(place),
            Phase::NoChain => Role::NoChain,
            Phase::Aside => Role::Aside,
        }
    }

    /// Handles the news that the node at a place was skipped.
    ///
    /// If that is this node, it leaves the place, because its parent cannot send two copies. With a ticket it gets one
    /// more chance at the end, where it delays few others. Otherwise it steps aside.
    pub fn on_skip(&mut self, skipped: Place) {
        let is_own_place = self.role().place().is_some_and(|place| place.is_at(skipped));
        if !is_own_place || matches!(self.queueing, Queueing::Moving(_)) {
            return;
        }
        let has_ticket = self.queueing.move_to_end();
        if !has_ticket || self.was_skipped {
            self.phase = Phase::Aside;
            self.parent = None;
        }
        self.was_skipped = true;
    }

    /// Whether this node was skipped in this pull. All nodes look slow from behind its link, so a skipped node reports
    /// no other node as lagging.
    pub(crate) fn was_skipped(&self) -> bool {
        self.was_skipped
    }

    /// The delay after which the caller should ask for the first ticket of a pull, before it connects to any node.
    /// `None` if no such request is due.
    #[must_use]
    pub fn first_ticket_due(&self) -> Option<Duration> {
        match self.queueing {
            Queueing::Due(after) if self.is_beginning() => Some(after),
            _ => None,
        }
    }

    /// Whether a queue has given this node a place in this pull.
    #[must_use]
    pub fn has_ticket(&self) -> bool {
        self.queueing.ticket().is_some()
    }

    /// Whether the caller should ask for another ticket, and connect to the nodes that the ticket names.
    #[must_use]
    pub fn wants_last_place(&self) -> bool {
        matches!(self.queueing, Queueing::Moving(_) | Queueing::Missed)
    }

    /// Records that the first request for a ticket has failed. The node wants to ask again: outside the chain, it
    /// would take half of the holder's uplink from all other nodes.
    pub fn on_missed_ticket(&mut self) {
        self.queueing = Queueing::Missed;
    }

    /// Records the ticket from the queue; `None` if the request brought none.
    pub fn on_ticket(&mut self, now: Duration, ticket: Option<Ticket<P>>) {
        let is_first = self.first_ticket_due().is_some();
        let Some(mut ticket) = ticket.or_else(|| self.queueing.ticket().cloned()) else {
            self.queueing = Queueing::Without;
            return;
        };
        // A node that moves is late, but its blobs still come from the same head.
        if let Some(earlier) = self.queueing.ticket() {
            ticket.head = earlier.head;
        }
        self.pulled_at = now;
        if let Phase::Placed(Position { place, .. }) = &mut self.phase {
            *place = ticket.place(place.speed);
        } else if is_first && !ticket.is_late {
            self.take_place(ticket.place(0), 0.0);
            self.parent = ticket.predecessors.last().copied();
        }
        self.queueing = Queueing::Held(ticket);
    }

    /// The earlier nodes that this node's ticket names, the nearest last.
    #[must_use]
    pub fn predecessors(&self) -> &[P] {
        self.queueing.ticket().map_or(&[], |ticket| &ticket.predecessors)
    }

    /// The head that this node's ticket names; `None` without a ticket, or if this node is the head.
    #[must_use]
    pub fn head(&self) -> Option<P> {
        self.queueing.ticket()?.head
    }

    /// Whether this node has a ticket that makes it the head.
    #[must_use]
    pub fn is_head(&self) -> bool {
        self.has_ticket() && self.head().is_none()
    }

    /// Whether the node needs no neighbours other than its predecessors and a holder.
    #[must_use]
    pub fn follows_predecessors(&self) -> bool {
        self.parent.is_some_and(|parent| self.predecessors().contains(&parent))
    }

    /// Marks the parent as skipped if it lags or sends slowly. The neighbours do the same once the exchanges have told
    /// them.
    pub fn skip_lagging_parent(&mut self, now: Duration, laggards: &mut Laggards<P>) {
        let lagging = self.parent.filter(|parent| laggards.lags(now, *parent));
        if let Some(parent) = self.slow_parent.take().or(lagging) {
            laggards.skipped(now, parent);
        }
    }

    /// How long a neighbour may leave a probe unanswered, given that pieces are overdue after `patience`. Only a node
    /// with a place has a limit, because all later nodes wait with it.
    #[must_use]
    pub fn silent_after(&self, patience: Duration) -> Duration {
        if self.role().place().is_some() { patience / 3 } else { Duration::MAX }
    }

    /// Records that a neighbour confirmed a piece of `bytes`, `took` after the transfer began. That shows what the link
    /// can do.
    pub fn sent(&mut self, bytes: u64, took: Duration) {
        if bytes >= 2 * BURST_BYTES {
            let seconds = took.as_secs_f64().max(1e-6);
            self.link_rate = self.link_rate.max((bytes - BURST_BYTES) as f64 / seconds);
            if let Phase::Placed(position) = &mut self.phase {
                position.sent_rate = bytes as f64 / seconds;
            }
        }
    }

    /// The node that will probably pass on the next blob too.
    #[must_use]
    pub fn parent(&self) -> Option<P> {
        self.parent
    }

    /// The parent, if the ticket names it and it is busy sending other blobs. Waiting for such a parent costs nothing.
    pub(crate) fn busy_parent(&self) -> Option<P> {
        if self.is_parent_busy && self.follows_predecessors() { self.parent } else { None }
    }

    /// Records that a blob is missing, which may begin a new pull. [`Chain::update`] does so too, but only once the blob
    /// has an exchange. `nearest` is as in [`Survey::nearest`].
    pub fn on_missing_blob(&mut self, now: Duration, nearest: Option<Duration>) {
        if now > std::mem::replace(&mut self.pulled_at, now) + PULL_ENDED_AFTER {
            self.begin_pull();
        }
        // Check the distance only at the beginning: later in a pull, full queues make every node look distant.
        if self.is_beginning() && nearest > Some(DISTANT_FROM) {
            self.phase = Phase::Aside;
        }
    }

    /// Records that the pull has lasted until `now`, although no blob had an exchange.
    pub fn prolong_pull(&mut self, now: Duration) {
        self.pulled_at = now;
    }

    /// Measures progress, and updates this node's role and parent.
    ///
    /// `arrived` counts the bytes of all pieces. Call this several times a second, when an exchange begins, and during
    /// a trial after each piece.
    pub fn update(&mut self, now: Duration, arrived: u64, survey: &Survey<P>) {
        let reading = Reading { at: now.max(self.last.at), bytes: arrived.max(self.last.bytes) };
        let before = std::mem::replace(&mut self.last, reading);
        if survey.piece_bytes == 0 {
            return;
        }
        let lacked_at = self.pulled_at;
        self.on_missing_blob(now, survey.nearest);
        // A node that may still get a ticket must not give up, because its neighbours would do the same.
        let awaits_ticket = self.first_ticket_due().is_some() || matches!(self.queueing, Queueing::Missed);
        let is_too_long = !self.has_ticket() && !awaits_ticket && survey.receivers >= UNQUEUED_NODES_MAX;
        if survey.has_no_chain || is_too_long {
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
            Phase::Placed(position) => {
                // Time in which nothing was missing does not count.
                let waited =
                    if lacked_at < before.at { Duration::ZERO } else { reading.at.saturating_sub(before.at) };
                let bottleneck_before = position.bottleneck;
                let has_failed = position.has_failed(reading, before, waited, survey.piece_bytes);
                position.measure_link(reading, self.parent, &mut self.link_rate, survey);
                let held_up = position.last_held_up(survey);
                let is_measured_now = position.is_flowing && position.measured.at == reading.at;
                if position.bottleneck == Bottleneck::Uplink && bottleneck_before != Bottleneck::Uplink {
                    self.slow_parent = self.parent;
                }
                let place = position.place;
                if has_failed {
                    // A node with a ticket that has moved or was skipped is at the end. Slow nodes gather there, where
                    // they hold up only each other.
                    let is_at_end = (self.was_skipped || self.moves > 0) && self.queueing.ticket().is_some();
                    // If a node lags, step aside when already at the end, and otherwise give up the chain. If no node
                    // lags, begin a longer trial.
                    self.phase = match (survey.has_laggard, is_at_end) {
                        (true, true) => Phase::Aside,
                        (true, false) => Phase::NoChain,
                        (false, _) => Phase::Trial(None),
                    };
                    self.trial_factor = (self.trial_factor * TRIAL_GROWTH).min(TRIAL_FACTOR_MAX);
                    if matches!(self.phase, Phase::Trial(_)) {
                        self.queueing.move_to_end();
                    }
                } else if let Some(later) = held_up {
                    self.move_behind(later);
                } else if is_measured_now && let Some(last) = self.place_after_turn(place, survey) {
                    self.move_behind(last);
                }
            }
            Phase::NoChain | Phase::Aside => {}
        }
        let parent = survey.parent.map(|(_, node)| node);
        self.is_parent_busy = parent.is_some();
        // Keep waiting for the parent that the ticket names, until it joins the exchange or bytes arrive from other
        // nodes.
        let is_awaited = self.queueing.ticket().is_some() && reading.bytes == before.bytes;
        if self.role().place().is_none() {
            self.parent = None;
        } else if parent.is_some() || !is_awaited {
            let had_parent = std::mem::replace(&mut self.parent, parent).is_some();
            // This node has become the first. Restart the measurement, to cover only what the holder delivers.
            if had_parent
                && parent.is_none()
                && let Phase::Placed(position) = &mut self.phase
            {
                position.measured = reading;
            }
        }
    }

    /// Returns the last place if this node should now let the next node read from the holder.
    ///
    /// If the first node is slow and no two fast nodes follow each other, no node can measure its true speed. That is
    /// likely only in a short chain, so there the first two nodes give up the first place in turn.
    fn place_after_turn(&self, place: Place, survey: &Survey<P>) -> Option<Place> {
        let is_among_first = match self.queueing.ticket() {
            Some(ticket) => ticket.predecessors.len() < TRIED_AS_FIRST && survey.receivers < PREDECESSORS,
            None => survey.receivers <= TRIED_AS_FIRST,
        };
        let later_places = survey.later.values().map(|(later, _)| *later);
        let is_faster = later_places
            .clone()
            .any(|later| later.speed > 0 && place.speed >= place.much_faster_than(later.speed));
        if self.parent.is_some() || self.moves > 0 || !is_among_first || is_faster {
            return None;
        }
        later_places.max()
    }

    /// Moves this node behind the place `later`. A node with a ticket asks for the last place instead.
    fn move_behind(&mut self, later: Place) {
        if self.moves >= MOVES_MAX || self.wants_last_place() {
            return;
        }
        self.moves += 1;
        if !self.queueing.move_to_end()
            && let Phase::Placed(Position { place, .. }) = &mut self.phase
        {
            place.number = later.number;
            place.lot = later.lot.saturating_add(self.random.u32(1..1 << 16));
        }
    }

    fn begin_pull(&mut self) {
        let was_slow = matches!(self.phase, Phase::Placed(Position { bottleneck: Bottleneck::OwnLink, .. }));
        self.queueing = Queueing::Due(if was_slow { SLOW_NODE_WAITS } else { Duration::ZERO });
        self.phase = Phase::Trial(None);
        self.trial_factor = 1;
        self.moves = 0;
        self.was_skipped = false;
        self.link_rate = 0.0;
    }

    /// Whether no byte of this pull has arrived yet.
    fn is_beginning(&self) -> bool {
        matches!(self.phase, Phase::Trial(None)) && self.trial_factor == 1
    }

    /// The rate that a late node expects from a fast chain: a little less than the last node has reached. Such a node
    /// joins at once, because its trial would take bandwidth from all nodes.
    fn rate_of_running_chain(&self, survey: &Survey<P>) -> Option<f64> {
        let is_late = survey.later.values().any(|(_, lead)| *lead >= AHEAD_BY);
        if !self.is_beginning() || !is_late {
            return None;
        }
        let (last, _) = survey.later.values().max()?;
        let is_fast = last.much_faster_than(last.speed) > survey.best_speed;
        is_fast.then(|| last.expected_rate())
    }

    fn take_last_place(&mut self, rate: f64, survey: &Survey<P>) {
        let place = match self.queueing.ticket() {
            Some(ticket) => ticket.place(0),
            None => Place {
                number: survey.last_number.saturating_add(1),
                lot: self.random.u32(..1 << 31),
                speed: 0,
            },
        };
        self.take_place(Place { speed: place.speed_of(rate.max(self.link_rate)), ..place }, rate);
    }

    /// Takes a place, and restarts all measurements. `rate` is zero if it is unknown.
    fn take_place(&mut self, place: Place, rate: f64) {
        let now = self.last;
        self.phase = Phase::Placed(Position {
            place,
            rate,
            measured: now,
            recent: now,
            sent_rate: 0.0,
            supplied: now,
            shortfall: 0.0,
            is_flowing: false,
            bottleneck: Bottleneck::None,
        });
    }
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
    fn a_skipped_node_with_a_ticket_gets_one_more_chance_at_the_end() {
        let ticket =
            |number, head| Some(Ticket { queue: 1, number, predecessors: vec!['a'], is_late: false, head });
        let mut chain = Chain::new(1);
        chain.on_ticket(Duration::ZERO, ticket(2, Some('a')));
        assert_eq!(chain.parent(), Some('a'), "it needs no trial");
        chain.on_skip(chain.role().place().unwrap());
        assert!(chain.wants_last_place());
        chain.on_ticket(TICK, ticket(9, None));
        assert_eq!(chain.head(), Some('a'));
        let last = chain.role().place().unwrap();
        assert_eq!(last.number, 9);
        chain.on_skip(last);
        assert_eq!(chain.role(), Role::Aside);
    }

    #[test]
    fn a_ticket_outlasts_a_slow_lookup_but_not_the_pull() {
        let mut chain = Chain::<char>::new(1);
        chain.on_ticket(Duration::ZERO, crate::Queue::new(1).issue(Duration::ZERO, 'a'));
        chain.prolong_pull(2 * PULL_ENDED_AFTER);
        chain.on_missing_blob(2 * PULL_ENDED_AFTER, None);
        assert!(chain.is_head());
        chain.on_missing_blob(4 * PULL_ENDED_AFTER, None);
        assert_eq!(chain.first_ticket_due(), Some(Duration::ZERO));
    }

    #[test]
    fn a_node_among_many_gives_up_the_chain_only_when_no_ticket_can_come() {
        let survey = Survey { piece_bytes: PIECE, receivers: UNQUEUED_NODES_MAX, ..Survey::default() };
        let mut chain = Chain::<char>::new(1);
        chain.update(TICK, 0, &survey);
        assert_eq!(chain.role(), Role::Unplaced, "its first request is under way");
        chain.on_missed_ticket();
        chain.update(2 * TICK, PIECE, &survey);
        assert_eq!(chain.role(), Role::Unplaced, "it asks again");
        chain.on_ticket(2 * TICK, None);
        chain.update(3 * TICK, PIECE, &survey);
        assert_eq!(chain.role(), Role::NoChain);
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
