//! Decides when background downloads pause, so that readers get the full bandwidth.
//!
//! A reader is a process that reads a file of a mounted image. It waits while the node fetches the missing bytes from a
//! source, such as another node.

use std::time::Duration;

use dockless_runtime::Clock;
use parking_lot::Mutex;

/// The pause after an image was opened. Its container is about to start, and has not read anything yet.
const BEFORE_START: Duration = Duration::from_secs(3);
/// The pause after a reader has waited for data, because the reader will probably read more.
const AFTER_READ: Duration = Duration::from_secs(1);
/// The longest pause for one read. The source of that read may be gone, and the downloads of other images must not
/// stall because of it.
const DURING_READ_MAX: Duration = Duration::from_secs(5);
/// How often a paused download checks again, because the readers may turn out to need the whole image.
const RECHECK: Duration = Duration::from_millis(250);

/// The reads of a node that wait for a source. Times are monotonic.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<Reads>);

#[derive(Default)]
struct Reads {
    waiting: usize,
    /// When a read last began or stopped waiting.
    changed_at: Option<Duration>,
}

/// Counts a read as waiting until this is dropped.
pub(crate) struct WaitingRead<'a> {
    pauses: &'a Pauses,
    clock: &'a dyn Clock,
}

impl Pauses {
    pub(crate) fn reader_waits<'a>(&'a self, clock: &'a dyn Clock) -> WaitingRead<'a> {
        let mut reads = self.0.lock();
        reads.waiting += 1;
        reads.changed_at = Some(clock.monotonic());
        WaitingRead { pauses: self, clock }
    }

    /// How long a background download must sleep before it calls this again; `None` if it may continue. `opened` is the
    /// time at which its image was opened.
    pub(crate) fn left(&self, opened: Duration, now: Duration) -> Option<Duration> {
        let reads = self.0.lock();
        let pause = if reads.waiting > 0 { DURING_READ_MAX } else { AFTER_READ };
        let until = (opened + BEFORE_START).max(reads.changed_at.map_or(Duration::ZERO, |at| at + pause));
        (now < until).then(|| (until - now).min(RECHECK))
    }
}

impl Drop for WaitingRead<'_> {
    fn drop(&mut self) {
        let mut reads = self.pauses.0.lock();
        reads.waiting -= 1;
        reads.changed_at = Some(self.clock.monotonic());
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;

    use super::*;

    /// When a download goes on, in ms after its image was opened, beside a read that waits during these seconds.
    fn resumes_beside(begins: u64, ends: u64) -> u128 {
        let simulation = Simulation::new(1);
        let clock = simulation.runtime().clock.clone();
        let pauses = Pauses::default();
        let opened = clock.monotonic();
        let read = async {
            clock.sleep(Duration::from_secs(begins)).await;
            let _waiting = pauses.reader_waits(&*clock);
            clock.sleep(Duration::from_secs(ends - begins)).await;
        };
        let download = async {
            while let Some(left) = pauses.left(opened, clock.monotonic()) {
                clock.sleep(left).await;
            }
            (clock.monotonic() - opened).as_millis()
        };
        simulation.block_on(futures_util::future::join(read, download)).1
    }

    #[test]
    fn a_container_has_time_for_its_first_read() {
        assert_eq!(resumes_beside(60, 61), 3_000);
    }

    #[test]
    fn a_slow_read_pauses_downloads_until_after_its_end() {
        assert_eq!(resumes_beside(2, 6), 7_000);
    }

    #[test]
    fn a_read_from_a_lost_source_does_not_stop_downloads() {
        assert_eq!(resumes_beside(2, 32), 7_000);
    }
}
