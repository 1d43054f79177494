//! Tracks whether this member of a swarm may have missed changes of the shared accounts. If so, requests must wait
//! until the member has caught up.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use dockless_runtime::Clock;
use tokio::sync::Notify;

/// A process that has not run for this long counts as suspended. A member that sends a change waits equally long for an
/// answer, so a suspended process may have missed changes.
const SUSPENDED_AFTER_MS: u64 = 2_000;

/// A member that has not compared the checksums of its accounts with any other member for this long has missed a
/// heartbeat.
const OUT_OF_TOUCH_AFTER_MS: u64 = 5_000;

/// Why a member is refusing clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotCaughtUp {
    /// The member is fetching or applying changes.
    #[error("this node is catching up with the accounts and settings of its swarm: try again in a moment")]
    Behind,
    /// The member is new, and knows that its swarm has others.
    #[error(
        "this new member has not reached its swarm yet, so it does not know its logins and rules: start another member, \
         or check the addresses in the token, `swarm.bootstrap` and the firewall"
    )]
    Unreached,
    /// The member knows of changes that it cannot store.
    #[error(
        "this node cannot store changes of the accounts of its swarm: free space on its disk, or see its log"
    )]
    Unstored,
    /// The member has changes from a machine that was excluded from the swarm.
    #[error(
        "this node has taken changes of accounts from an excluded machine, and needs those of a member that has not: \
         connect one, or remove the other members with `dockless swarm forget`"
    )]
    Distrusted,
    /// The member has been cut off from its swarm for too long.
    #[error(
        "this node has reached no member of its swarm for 30 days, so it may accept revoked logins: connect it, or \
         remove lost members with `dockless swarm forget`"
    )]
    Isolated,
}

/// What a member knows about the age of its copy of the accounts. The times are those of the wall clock, which keeps
/// running while a machine sleeps.
pub struct Freshness {
    clock: Arc<dyn Clock>,
    /// Counts how often a catch-up became necessary.
    doubts: AtomicU64,
    /// The value of `doubts` when the last completed catch-up began.
    cleared: AtomicU64,
    /// When the process was last known to run.
    ticked_ms: AtomicU64,
    /// When checksums were last compared with another member; 0 means never.
    contact_ms: AtomicU64,
    has_unstored: AtomicBool,
    is_isolated: AtomicBool,
    is_unreached: AtomicBool,
    /// Wakes the requests that wait for a catch-up.
    changed: Arc<Notify>,
}

impl Freshness {
    pub(crate) fn new(clock: Arc<dyn Clock>, changed: Arc<Notify>) -> Self {
        Self {
            doubts: AtomicU64::new(0),
            cleared: AtomicU64::new(0),
            ticked_ms: AtomicU64::new(clock.unix_ms()),
            contact_ms: AtomicU64::new(0),
            has_unstored: AtomicBool::new(false),
            is_isolated: AtomicBool::new(false),
            is_unreached: AtomicBool::new(false),
            changed,
            clock,
        }
    }

    /// Makes requests wait for a catch-up that begins after now.
    pub fn doubt(&self) {
        self.doubts.fetch_add(1, SeqCst);
    }

    /// Returns `None` unless a catch-up is necessary. Otherwise returns the number to pass to [`Freshness::clear`]
    /// after the catch-up.
    pub fn pending(&self) -> Option<u64> {
        if self.was_suspended() {
            self.tick();
        }
        let doubts = self.doubts.load(SeqCst);
        if doubts == self.cleared.load(SeqCst) { None } else { Some(doubts) }
    }

    /// Ends the catch-up for which `pending` returned `doubts`, and wakes the waiting requests.
    pub fn clear(&self, doubts: u64) {
        self.cleared.store(doubts, SeqCst);
        self.changed.notify_waiters();
    }

    /// Whether the member knows of changes that it cannot store.
    pub(crate) fn has_unstored(&self) -> bool {
        self.has_unstored.load(SeqCst)
    }

    /// Sets the flag, and returns whether its value changed.
    pub(crate) fn set_unstored(&self, has_unstored: bool) -> bool {
        self.set(&self.has_unstored, has_unstored)
    }

    /// Sets the flag, and returns whether its value changed.
    pub(crate) fn set_isolated(&self, is_isolated: bool) -> bool {
        self.set(&self.is_isolated, is_isolated)
    }

    /// Whether the member is new, and has yet to get the rows of its swarm.
    pub(crate) fn is_unreached(&self) -> bool {
        self.is_unreached.load(SeqCst)
    }

    pub(crate) fn set_unreached(&self, is_unreached: bool) {
        if self.is_unreached() != is_unreached {
            self.set(&self.is_unreached, is_unreached);
        }
    }

    fn set(&self, flag: &AtomicBool, value: bool) -> bool {
        let before = flag.swap(value, SeqCst);
        self.changed.notify_waiters();
        before != value
    }

    /// Records that the process is running. Requires a catch-up if it was suspended since the last tick.
    pub fn tick(&self) {
        if self.was_suspended() {
            self.doubt();
        }
        self.ticked_ms.store(self.clock.unix_ms(), SeqCst);
    }

    pub(crate) fn note_contact(&self) {
        self.contact_ms.store(self.clock.unix_ms(), SeqCst);
    }

    pub fn is_out_of_touch(&self) -> bool {
        self.clock.unix_ms().abs_diff(self.contact_ms.load(SeqCst)) > OUT_OF_TOUCH_AFTER_MS
    }

    /// Returns a reason to refuse clients, if there is one that a catch-up would not resolve.
    pub(crate) fn problem(&self) -> Option<NotCaughtUp> {
        if self.has_unstored.load(SeqCst) {
            return Some(NotCaughtUp::Unstored);
        }
        self.is_isolated.load(SeqCst).then_some(NotCaughtUp::Isolated)
    }

    fn was_suspended(&self) -> bool {
        self.ticked_ms.load(SeqCst).abs_diff(self.clock.unix_ms()) > SUSPENDED_AFTER_MS
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use dockless_runtime::simulation::Simulation;
    use futures_util::FutureExt as _;

    use super::*;

    fn freshness() -> Freshness {
        Freshness::new(Simulation::new(1).runtime().clock, Arc::default())
    }

    #[test]
    fn a_catch_up_clears_only_the_doubts_from_before_it() {
        let freshness = freshness();
        assert_eq!(freshness.pending(), None);
        freshness.doubt();
        let began = freshness.pending().unwrap();
        freshness.doubt();
        freshness.clear(began);
        freshness.clear(freshness.pending().expect("the second doubt is left"));
        assert_eq!(freshness.pending(), None);
    }

    #[test]
    fn the_end_of_a_catch_up_and_each_problem_wake_waiting_requests() {
        let changes: [fn(&Freshness); 3] = [
            |one| one.clear(0),
            |one| assert!(one.set_unstored(true)),
            |one| assert!(one.set_isolated(true)),
        ];
        for change in changes {
            let freshness = freshness();
            let mut waiting = pin!(freshness.changed.notified());
            assert!(waiting.as_mut().now_or_never().is_none());
            change(&freshness);
            assert!(waiting.now_or_never().is_some());
        }
    }
}
