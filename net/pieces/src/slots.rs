//! How many pieces a node sends at the same time.

/// The usual number of transfers. The receiver can pass a piece on sooner if that has the whole uplink.
const SLOTS_USUAL: usize = 1;

/// The number of transfers until the rate of the uplink is known. A single one might stall.
const SLOTS_FIRST: usize = 2;

/// The maximum number of transfers.
pub const SLOTS_MAX: usize = 8;

/// The maximum number of further transfers to receivers that lag.
const STUCK_MAX: usize = 4 * SLOTS_MAX;

/// Part of the highest rate, in percent, below which the uplink has room for another transfer.
const FILLED_PERCENT: u64 = 70;

/// Decides whether a node may begin another transfer: as many as fill its uplink, which takes more if the receivers are
/// slow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Slots {
    active: usize,
    /// Those of them whose receivers lag. They hardly use the uplink.
    stuck: usize,
    /// The highest total rate so far, in bytes per second.
    highest: u64,
}

impl Slots {
    /// Whether another transfer may begin while the running ones have a total rate of `rate` bytes per second.
    #[must_use]
    pub fn has_room(&self, rate: u64) -> bool {
        let usual = if self.highest == 0 { SLOTS_FIRST } else { SLOTS_USUAL };
        let active = self.active.saturating_sub(self.stuck);
        active < usual || active < SLOTS_MAX && rate < self.highest / 100 * FILLED_PERCENT
    }

    /// Records the number of transfers to receivers that lag.
    pub fn set_stuck(&mut self, transfers: usize) {
        self.stuck = transfers.min(STUCK_MAX);
    }

    /// Records that a transfer began.
    pub fn began(&mut self) {
        self.active += 1;
    }

    /// Records that a transfer ended. The total rate before was `rate`.
    pub fn ended(&mut self, rate: u64) {
        self.active = self.active.saturating_sub(1);
        self.highest = self.highest.max(rate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_receivers_get_company() {
        let mut slots = Slots::default();
        for _ in 0..SLOTS_FIRST {
            assert!(slots.has_room(0));
            slots.began();
        }
        assert!(!slots.has_room(0), "the uplink is not known yet");
        slots.ended(1_000_000);
        assert!(!slots.has_room(900_000) && slots.has_room(500_000));
        (SLOTS_USUAL..SLOTS_MAX).for_each(|_| slots.began());
        assert!(!slots.has_room(0));
    }
}
