//! What a node tells its neighbours about its part in the [`Chain`](crate::Chain).

/// The unit of [`Place::speed`].
#[derive(Clone, Copy)]
struct Scale {
    steps_per_doubling: f64,
    /// A node that is so many steps above another is faster, and not only by the error of the measurement.
    faster_by: u8,
    much_faster_by: u8,
}

/// Places from trials keep the unit of release 0.3.0. Much faster is 1.4 to 2.8 times.
const COARSE: Scale = Scale { steps_per_doubling: 2.0, faster_by: 1, much_faster_by: 2 };

/// The unit of places from tickets. Much faster is about 1.5 times.
const FINE: Scale = Scale { steps_per_doubling: 8.0, faster_by: 3, much_faster_by: 5 };

/// A node is far ahead of another if it has so many more pieces.
pub(crate) const AHEAD_BY: isize = 12;

/// A position in the chain. Fields are compared in order, and the lowest is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The number of the node's ticket, or one more than the highest that the node had seen.
    pub(crate) number: u32,
    /// Identifies the queue of the ticket. Without a ticket it is random, to order nodes that take their places at the
    /// same time.
    pub(crate) lot: u32,
    /// The best rate of its link so far, as the logarithm of the bytes per second: see [`Scale`].
    pub(crate) speed: u8,
}

impl Place {
    /// The bits that are set in the lot of a ticket, and in no other.
    pub(crate) const OF_QUEUE: u32 = 0b11 << 30;

    /// Whether both places are from one queue, or from none. Other places cannot be compared.
    pub(crate) fn is_in_chain_of(self, other: Self) -> bool {
        self.lot == other.lot || (!self.is_from_queue() && !other.is_from_queue())
    }

    pub(crate) fn is_from_queue(self) -> bool {
        self.lot >= Self::OF_QUEUE
    }

    /// A little less than the bytes per second that its speed stands for.
    pub(crate) fn expected_rate(self) -> f64 {
        (f64::from(self.speed) / self.scale().steps_per_doubling - 0.25).exp2()
    }

    fn scale(self) -> Scale {
        if self.is_from_queue() { FINE } else { COARSE }
    }

    pub(crate) fn speed_of(self, bytes_per_second: f64) -> u8 {
        (self.scale().steps_per_doubling * bytes_per_second.log2()) as u8
    }

    pub(crate) fn is_faster_than(self, other: Self) -> bool {
        self.speed >= other.speed.saturating_add(self.scale().faster_by)
    }

    /// The least speed that is much faster than `speed`.
    pub(crate) fn much_faster_than(self, speed: u8) -> u8 {
        speed.saturating_add(self.scale().much_faster_by)
    }

    /// Whether both places are the same position. The speed is ignored, because it changes.
    pub(crate) fn is_at(self, other: Self) -> bool {
        (self.number, self.lot) == (other.number, other.lot)
    }

    /// Whether a node that has made a trial holds up a later one, which has `lead` more pieces. A node behind a slow one
    /// cannot show its speed, so it need only be a little faster.
    pub(crate) fn holds_up(self, later: Self, lead: isize, best_speed: u8) -> bool {
        let is_slow = self.much_faster_than(self.speed.min(later.speed)) <= best_speed;
        if is_slow && (later.is_faster_than(self) || self.is_faster_than(later)) {
            self.speed < later.speed && lead > -AHEAD_BY
        } else {
            lead >= AHEAD_BY
        }
    }
}

/// What a node tells its neighbours about its part in the chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The node asks all its neighbours, as nodes do that know no chains.
    #[default]
    Unplaced,
    /// The node asks only the nearest node before it.
    Placed(Place),
    /// The node has a place, and gets this blob from an upstream registry. The blob goes round the chain from there.
    Origin(Place),
    /// No node should take a place, because the chain has failed, or because not all receivers are each other's
    /// neighbours.
    NoChain,
    /// The node has held up the chain, or is distant. It asks all its neighbours, and gets what the chain leaves of
    /// their links.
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
