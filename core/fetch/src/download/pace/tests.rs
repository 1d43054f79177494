//! The decisions about trials, on simulated time.

use super::*;

const STEP: Duration = Duration::from_millis(250);
const FAST: u64 = 50_000_000;
const SLOW_LINK: u64 = 200_000;

/// A node with the download under test, and another one.
struct Node {
    now: Duration,
    pace: Pace,
    download: SenderProgress,
    other: SenderProgress,
}

impl Node {
    fn new(is_exchange: bool) -> Self {
        let progress = |name: &str| SenderProgress::new(Duration::ZERO, name.into(), is_exchange);
        Self { now: Duration::ZERO, pace: Pace::default(), download: progress("a"), other: progress("b") }
    }

    /// Receives at the rates of the download, its neighbours and the other download, until a trial begins.
    fn run(&mut self, seconds: u64, [own, neighbours, other]: [u64; 3]) -> Option<Trial> {
        (0..seconds * 4).find_map(|_| {
            self.now += STEP;
            self.pace.record(self.now, &mut self.other, other / 4, 0);
            self.pace.record(self.now, &mut self.download, own / 4, neighbours / 4);
            self.pace.begin(self.now, &self.download)
        })
    }

    /// Ends a trial in which the other sender had a rate. Returns whether it won.
    fn judge(&mut self, trial: Trial, rate: u64) -> bool {
        let is_won = trial.is_won(self.now, &self.download, rate);
        let outcome = if is_won { Outcome::Won } else { Outcome::Lost(rate) };
        self.pace.end(self.now, &mut self.download, trial, outcome);
        is_won
    }

    fn next_layer(&mut self, sender: &str) {
        self.download = SenderProgress::new(self.now, sender.into(), false);
    }
}

#[test]
fn a_sender_that_stops_or_trickles_is_left_within_seconds() {
    for (before, after) in [(FAST, 0), (FAST, 2_000_000), (2_000_000, 30_000), (0, 0), (0, 100_000)] {
        let mut node = Node::new(true);
        assert!(node.run(if before > 0 { 5 } else { 0 }, [before, 0, 0]).is_none());
        let trial = node.run(3, [after, 0, 0]).unwrap();
        assert!(node.judge(trial, FAST), "{before} and then {after}");
    }
}

#[test]
fn a_layer_waits_for_its_turn_while_the_link_or_its_neighbours_are_busy() {
    for rates in [[0, 0, 1_500_000], [0, 1_500_000, 0]] {
        let mut node = Node::new(true);
        assert!(node.run(85, rates).is_none(), "{rates:?}");
        assert!(node.run(10, rates).is_some(), "other downloads must not hide a stall for ever");
    }
    assert!(Node::new(false).run(11, [1_000, 0, FAST]).is_some(), "a connection has no turn to wait for");
}

#[test]
fn on_a_slow_link_trials_are_rare_and_never_won() {
    for rates in [[SLOW_LINK, 0, 0], [SLOW_LINK / 10, 0, SLOW_LINK * 9 / 10]] {
        let mut node = Node::new(true);
        let mut trials = 0;
        while node.now < Duration::from_secs(600) {
            if let Some(trial) = node.run(1, rates) {
                assert!(!node.judge(trial, SLOW_LINK));
                trials += 1;
            }
        }
        assert!((2..=11).contains(&trials), "{trials}");
    }
}

#[test]
fn a_pause_between_pieces_from_a_slow_upstream_sends_nobody_there() {
    let mut node = Node::new(true);
    let first = node.run(3, [0; 3]).unwrap();
    assert!(!node.judge(first, SLOW_LINK), "the first piece is on its way");
    assert!(node.run(1, [4 << 20, 0, 0]).is_none());
    let second = node.run(10, [0; 3]).unwrap();
    assert!(!node.judge(second, SLOW_LINK));
}

#[test]
fn a_slow_sender_is_better_than_one_that_sends_nothing() {
    let mut node = Node::new(true);
    let wins = (0..3).any(|_| node.run(6, [0; 3]).is_some_and(|trial| node.judge(trial, 20_000)));
    assert!(wins && node.now < Duration::from_secs(15));
}

#[test]
fn the_next_layer_of_a_loser_begins_with_a_trial_until_it_recovers() {
    for has_recovered in [false, true] {
        let mut node = Node::new(false);
        let trial = node.run(3, [10_000, 0, 0]).unwrap();
        assert!(node.judge(trial, FAST));
        node.next_layer("c");
        assert!(node.run(1, [FAST, 0, 0]).is_none(), "other senders are not suspected");
        node.next_layer("a");
        let trial = node.run(1, [if has_recovered { FAST } else { 10_000 }, 0, 0]).unwrap();
        assert_eq!(node.judge(trial, FAST), !has_recovered);
        node.now += if has_recovered { Duration::ZERO } else { LOSS_HOLDS };
        node.next_layer("a");
        assert!(node.run(5, [FAST, 0, 0]).is_none());
    }
}

#[test]
fn trials_run_one_at_a_time_and_not_while_the_node_holds_a_download_up() {
    let mut node = Node::new(false);
    for _ in 0..5 {
        node.download.interrupt(node.now);
        assert!(node.run(1, [0; 3]).is_none());
    }
    let trial = node.run(2, [0; 3]).unwrap();
    assert!(node.pace.begin(node.now, &node.other).is_none());
    node.pace.end(node.now, &mut node.download, trial, Outcome::Void);
    assert!(node.pace.begin(node.now, &node.other).is_some());
}
