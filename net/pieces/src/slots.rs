//! Limits how many pieces a node sends at the same time.
//!
//! Too few transfers leave the uplink idle. Too many fill the queues of the links, so that messages come late and
//! pieces are sent twice. Like TCP Vegas, a node compares its total delivery rate with the rate of its fastest recent
//! transfer.

use std::time::Duration;

/// Transfers beyond the number that fills the uplink. They cover pauses and probe for more bandwidth.
const SPARE: usize = 2;

/// The maximum number of transfers.
const SLOTS_MAX: usize = 8;

/// The maximum number of transfers to lagging (very slow) receivers that are allowed in addition to the limit.
const STUCK_MAX: usize = 4 * SLOTS_MAX;

/// The limit is computed anew after this time, provided that at least `limit` pieces were confirmed.
const WINDOW: Duration = Duration::from_millis(500);

/// How long the fastest transfer is remembered. It expires because its receiver may have had a faster link than the
/// remaining receivers.
const FASTEST_FOR: Duration = Duration::from_secs(20);

/// Decides whether a node may begin another transfer. The limit is the number of transfers that fills the uplink, so it
/// is higher if the receivers are slow.
#[derive(Debug)]
pub struct Slots {
    active: usize,
    /// The active transfers whose receivers lag. They hardly use the uplink.
    stuck: usize,
    limit: usize,
    /// The highest rate of a single transfer in bytes per second.
    fastest_rate: u64,
    /// When the fastest transfer ended.
    fastest_at: Duration,
    window: Option<Window>,
}

/// The pieces that were confirmed since the time `since`.
#[derive(Debug)]
struct Window {
    since: Duration,
    pieces: usize,
    bytes: u64,
}

impl Default for Slots {
    fn default() -> Self {
        Self { active: 0, stuck: 0, limit: SPARE, fastest_rate: 0, fastest_at: Duration::ZERO, window: None }
    }
}

impl Slots {
    /// Whether another transfer may begin.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.active.saturating_sub(self.stuck) < self.limit
    }

    /// Records the number of transfers to receivers that lag.
    pub fn set_stuck(&mut self, transfers: usize) {
        self.stuck = transfers.min(STUCK_MAX);
    }

    /// Records that a transfer began.
    pub fn began(&mut self) {
        self.active += 1;
    }

    /// Records that a transfer was written or given up.
    pub fn ended(&mut self) {
        self.active = self.active.saturating_sub(1);
    }

    /// Records that a piece of `bytes` was confirmed. Written bytes would not show the rate, since buffers take them at once.
    pub fn confirmed(&mut self, began: Duration, now: Duration, bytes: u64) {
        let piece_rate = rate(bytes, now.saturating_sub(began));
        if piece_rate > self.fastest_rate || now >= self.fastest_at + FASTEST_FOR {
            self.fastest_rate = piece_rate;
            self.fastest_at = now;
        }
        let window = self.window.get_or_insert(Window { since: began, pieces: 0, bytes: 0 });
        window.pieces += 1;
        window.bytes += bytes;
        let passed = now.saturating_sub(window.since);
        if passed >= WINDOW && window.pieces >= self.limit {
            let filling_uplink = rate(window.bytes, passed).div_ceil(self.fastest_rate);
            self.limit =
                usize::try_from(filling_uplink).map_or(SLOTS_MAX, |count| (count + SPARE).min(SLOTS_MAX));
            self.window = Some(Window { since: now, pieces: 0, bytes: 0 });
        }
    }
}

/// Bytes per second, at least one.
fn rate(bytes: u64, time: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000_000 / time.as_micros().max(1)).unwrap_or(u64::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: u64 = 1 << 18;

    /// Sends as many pieces at once as are allowed, for so many rounds. Returns their number in the last round.
    fn send(slots: &mut Slots, now: &mut Duration, rounds: usize, time_for: impl Fn(u32) -> Duration) -> u32 {
        let mut count = 0;
        for _ in 0..rounds {
            count = 0;
            while slots.has_room() {
                slots.began();
                count += 1;
            }
            let began = std::mem::replace(now, *now + time_for(count));
            for _ in 0..count {
                slots.ended();
                slots.confirmed(began, *now, PIECE);
            }
        }
        count
    }

    #[test]
    fn transfers_that_share_a_full_uplink_stay_few() {
        let mut slots = Slots::default();
        let mut now = Duration::from_millis(200);
        slots.confirmed(Duration::ZERO, now, PIECE);
        assert_eq!(send(&mut slots, &mut now, 10, |count| Duration::from_millis(200) * count), 3);
    }

    #[test]
    fn slow_receivers_get_more_transfers_once_a_fast_one_is_forgotten() {
        let mut slots = Slots::default();
        let mut now = Duration::from_millis(10);
        slots.confirmed(Duration::ZERO, now, PIECE);
        assert_eq!(send(&mut slots, &mut now, 15, |_| Duration::from_secs(1)), 3);
        assert_eq!(send(&mut slots, &mut now, 15, |_| Duration::from_secs(1)), 8);
    }

    #[test]
    fn transfers_to_lagging_receivers_take_no_slot() {
        let mut slots = Slots::default();
        (0..SPARE).for_each(|_| slots.began());
        assert!(!slots.has_room());
        slots.set_stuck(1);
        assert!(slots.has_room());
    }
}
