//! What a node tells its neighbours about its part in the [`Chain`](crate::Chain).
//!
//! The chain is a line of nodes in which each passes the pieces of a blob on to the next. A node gets its place as a
//! *ticket* from a *queue* that one member keeps. Without a ticket, it chooses a place after a *trial*, in which it
//! measures how fast pieces arrive.

/// The unit of [`Place::speed`].
#[derive(Clone, Copy)]
struct Scale {
    steps_per_doubling: f64,
    /// A node counts as faster if it is this many steps above another. A smaller difference may be a measurement error.
    faster_by: u8,
    much_faster_by: u8,
}

/// The unit of places from trials. Here, "much faster" means 1.4 to 2.8 times as fast.
const COARSE: Scale = Scale { steps_per_doubling: 2.0, faster_by: 1, much_faster_by: 2 };

/// The unit of places from tickets. Here, "much faster" means about 1.5 times as fast.
const FINE: Scale = Scale { steps_per_doubling: 8.0, faster_by: 3, much_faster_by: 5 };

/// A node is far ahead of another if it has this many more pieces.
pub(crate) const AHEAD_BY: isize = 12;

/// A position in the chain. Fields are compared in order, and the lowest is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The number of the node's ticket, or one more than the highest that the node had seen.
    pub(crate) number: u32,
    /// Identifies the queue of the ticket. Without a ticket it is random, to order nodes that take their places at the
    /// same time.
    pub(crate) lot: u32,
    /// The best rate of the node's link so far, as the logarithm of the bytes per second: see [`Scale`].
    pub(crate) speed: u8,
}

impl Place {
    /// The bits that are set in `lot` if the place comes from a ticket. No other place has both bits set.
    pub(crate) const OF_QUEUE: u32 = 0b11 << 30;

    /// Whether both places are from the same queue, or neither is from a queue. Other places cannot be compared.
    pub(crate) fn is_in_chain_of(self, other: Self) -> bool {
        self.lot == other.lot || (!self.is_from_queue() && !other.is_from_queue())
    }

    pub(crate) fn is_from_queue(self) -> bool {
        self.lot >= Self::OF_QUEUE
    }

    /// A little less than the bytes per second that `speed` stands for.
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

    /// Whether the node at this place, which comes from a trial, holds up the node at `later`.
    ///
    /// The later node has `lead` more pieces, and `best_speed` is the highest speed in the chain. A node behind a slow
    /// one cannot show its speed, so it need only be a little faster.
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
    /// The node asks all its neighbours.
    #[default]
    Unplaced,
    /// The node asks only the nearest node before it.
    Placed(Place),
    /// The node has a place, and gets this blob from an upstream registry. The blob goes round the chain from there.
    Origin(Place),
    /// No node should take a place, because the chain has failed, or because not all receivers are each other's
    /// neighbours.
    NoChain,
    /// The node has held up the chain, or is distant. It asks all its neighbours, and gets only the bandwidth that the
    /// chain leaves unused.
    Aside,
}

impl Role {
    /// The role to assume for a node that was skipped for being slow.
    ///
    /// The messages of such a node are late, so it may have left its place long ago. It also mistakes its own slow link
    /// for a failure of the chain.
    #[must_use]
    pub fn after_skip(self) -> Self {
        if matches!(self, Self::Placed(_) | Self::NoChain) { Self::Aside } else { self }
    }

    /// The node's place, if it has one.
    pub(crate) fn place(self) -> Option<Place> {
        if let Self::Placed(place) | Self::Origin(place) = self { Some(place) } else { None }
    }
}
