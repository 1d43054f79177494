//! Counts the bytes that this node has lately received from each member, so that a diagram of the swarm can show the
//! traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use dockless_meta::NodeId;
use parking_lot::Mutex;

/// Bytes are counted in periods of this length. The present one and the one before it are kept.
const PERIOD: Duration = Duration::from_secs(30 * 60);

/// Bytes by period and sender. Times are those of the monotonic clock.
#[derive(Default)]
pub struct RecentSenders(Mutex<BTreeMap<(u64, NodeId), u64>>);

impl RecentSenders {
    pub(super) fn add(&self, now: Duration, sender: NodeId, bytes: u64) {
        let mut counts = self.0.lock();
        let period = now.as_secs() / PERIOD.as_secs();
        while counts.first_key_value().is_some_and(|((first, _), _)| first + 1 < period) {
            counts.pop_first();
        }
        *counts.entry((period, sender)).or_default() += bytes;
    }

    /// The bytes received from each sender in the present period and the one before it.
    pub fn list(&self, now: Duration) -> BTreeMap<NodeId, u64> {
        let mut sums = BTreeMap::new();
        let present = now.as_secs() / PERIOD.as_secs();
        for ((_, sender), bytes) in self.0.lock().iter().filter(|((period, _), _)| period + 1 >= present) {
            *sums.entry(*sender).or_default() += bytes;
        }
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_count_for_two_periods() {
        let senders = RecentSenders::default();
        let node = NodeId([1; 32]);
        senders.add(Duration::ZERO, node, 1);
        senders.add(PERIOD, node, 2);
        let sums = [1, 2, 3].map(|periods| senders.list(PERIOD * periods).get(&node).copied());
        assert_eq!(sums, [Some(3), Some(2), None]);
    }
}
