//! Shares this node's uplink between two kinds of traffic to other members. *Spans* are the parts of layers that a
//! starting container waits for. *Pieces* are the parts of bulk transfers of whole blobs. Spans have priority.
//!
//! Spans need priority because a starting container reads a few megabytes in many round trips, while the pieces of the
//! same image fill the link.

use std::time::Duration;

use dockless_runtime::Clock;
use parking_lot::Mutex;

/// How long a span has precedence after it was asked for. A starting container sends its next request within this time.
const AFTER_REQUEST: Duration = Duration::from_millis(500);

/// The pause before each block of a piece while spans have precedence. Pieces still keep moving, so that no member
/// considers this node stalled.
const PAUSE: Duration = Duration::from_millis(200);

/// Pieces yield only during the first `YIELDING` of each `PERIOD`, so that a container that keeps reading cannot starve
/// them.
const YIELDING: Duration = Duration::from_secs(5);
/// The length of one cycle, in which pieces first yield and then run at full speed.
const PERIOD: Duration = Duration::from_secs(10);

/// When members asked for urgent spans.
#[derive(Default)]
pub struct Precedence(Mutex<Option<Requests>>);

#[derive(Clone, Copy)]
struct Requests {
    period_began: Duration,
    latest: Duration,
}

impl Precedence {
    /// Notes that this node is sending a span that a reader waits for.
    pub fn note_urgent_span(&self, now: Duration) {
        let mut requests = self.0.lock();
        let began = requests.map(|requests| requests.period_began).filter(|began| now < *began + PERIOD);
        *requests = Some(Requests { period_began: began.unwrap_or(now), latest: now });
    }

    /// Waits before a block of a piece is sent, if spans have precedence.
    pub(super) async fn give_way(&self, clock: &dyn Clock) {
        let Some(Requests { period_began, latest }) = *self.0.lock() else { return };
        if clock.monotonic() < (latest + AFTER_REQUEST).min(period_began + YIELDING) {
            clock.sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;

    use super::*;

    #[test]
    fn pieces_give_way_to_spans_at_most_half_of_the_time() {
        let simulation = Simulation::new(1);
        let clock = simulation.runtime().clock;
        let precedence = Precedence::default();
        let waits = async || {
            let before = clock.monotonic();
            precedence.give_way(&*clock).await;
            clock.monotonic() - before
        };
        simulation.block_on(async {
            assert_eq!(waits().await, Duration::ZERO);
            let end = clock.monotonic() + 3 * PERIOD;
            let mut waited = Duration::ZERO;
            while clock.monotonic() < end {
                precedence.note_urgent_span(clock.monotonic());
                let pause = waits().await;
                waited += pause;
                clock.sleep(PAUSE - pause).await;
            }
            assert_eq!(waited, 3 * YIELDING);
            precedence.note_urgent_span(clock.monotonic());
            clock.sleep(AFTER_REQUEST).await;
            assert_eq!(waits().await, Duration::ZERO);
        });
    }
}
