//! Slows down password guessing without locking accounts.
//!
//! The attempts of a client wait in a queue and are checked one at a time. After a few failures, each further failure
//! delays the next attempt. The delay comes before the check, so a client learns nothing by sending guesses in parallel
//! or by disconnecting early. Failures at one address never delay another address.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::pool::network_of;
use dockless_runtime::{Backoff, Clock, Lru, timeout};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::error::Refusal;

/// The number of failures after which delays begin for one user at one address. It allows for a few typing errors.
const FREE_PER_USER: u32 = 5;

/// The number of failures after which delays begin for all users at one address. A whole office may share the address.
const FREE_PER_ADDRESS: u32 = 30;

/// The delays after further failures. The maximum is low enough for other users at the same address to tolerate.
const DELAYS: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));

/// How long an attempt waits in a queue before it is refused as one of too many. docker gives up after 15 s.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Failures are forgotten after this much time without a new failure.
const FORGET_AFTER: Duration = Duration::from_secs(15 * 60);

/// The maximum number of queues for users, and likewise for addresses. Each queue takes about 300 bytes.
const QUEUES_MAX: usize = 16_384;

/// Attempts form a queue by waiting for this mutex.
type Queue = Arc<Mutex<History>>;

#[derive(Clone, Copy, Default)]
struct History {
    failures: u32,
    /// The earliest time of the next attempt, by the monotonic clock.
    next: Duration,
    has_succeeded: bool,
}

/// The recent failures of clients.
pub(crate) struct Throttle {
    clock: Arc<dyn Clock>,
    /// A queue for each pair of address and user name. The name is hashed, because it may be of any length.
    users: Lru<(Option<IpAddr>, [u8; 32]), Queue>,
    addresses: Lru<IpAddr, Queue>,
}

/// The permission to check one password. It counts as a failure unless [`Attempt::succeed`] is called.
pub(crate) struct Attempt(Vec<Charge>);

/// A locked history in which a failure was recorded in advance.
struct Charge {
    history: OwnedMutexGuard<History>,
    /// The history without that failure.
    before: History,
}

impl Throttle {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, users: Lru::new(QUEUES_MAX), addresses: Lru::new(QUEUES_MAX) }
    }

    /// Waits until this client may try a password of `user`.
    pub(crate) async fn admit(&self, address: Option<IpAddr>, user: &str) -> Result<Attempt, Refusal> {
        let address = address.map(network_of);
        let key = (address, Sha256::digest(user).into());
        let user_history = self.wait(self.users.get_or_insert_with(&key, 0, Queue::default)).await?;
        let mut charged = Vec::new();
        // Wait in the queue of the address too, unless the user has logged in from this address before. Such a user is
        // not delayed by the failures of other user names.
        if let Some(address) = address
            && !user_history.has_succeeded
        {
            let address_history =
                self.wait(self.addresses.get_or_insert_with(&address, 0, Queue::default)).await?;
            charged.push(self.charge(address_history, FREE_PER_ADDRESS));
        }
        charged.push(self.charge(user_history, FREE_PER_USER));
        Ok(Attempt(charged))
    }

    async fn wait(&self, queue: Queue) -> Result<OwnedMutexGuard<History>, Refusal> {
        let history = match queue.clone().try_lock_owned() {
            Ok(history) => history,
            Err(_) => {
                timeout(&*self.clock, WAIT_MAX, queue.lock_owned()).await.map_err(|_| Refusal::TooMany)?
            }
        };
        let delay = history.next.saturating_sub(self.clock.monotonic());
        if !delay.is_zero() {
            self.clock.sleep(delay).await;
        }
        Ok(history)
    }

    /// Records a failure in advance. Once there are `free` failures, each one delays the next attempt.
    fn charge(&self, mut history: OwnedMutexGuard<History>, free: u32) -> Charge {
        let before = *history;
        let now = self.clock.monotonic();
        history.failures =
            if now < before.next + FORGET_AFTER { before.failures.saturating_add(1) } else { 1 };
        let delay = match history.failures.checked_sub(free) {
            Some(earlier_delays) => DELAYS.delay(earlier_delays),
            None => Duration::ZERO,
        };
        history.next = now + delay;
        Charge { history, before }
    }
}

impl Attempt {
    /// Takes back the failure that was recorded for this attempt. Earlier failures still count: otherwise each login of
    /// the user would give an attacker at the same address new guesses.
    pub(crate) fn succeed(self) {
        for Charge { mut history, before } in self.0 {
            *history = History { has_succeeded: true, ..before };
        }
    }

    /// Takes back the recorded failure without recording a success. For an attempt that ended without showing that the
    /// password is wrong.
    pub(crate) fn cancel(self) {
        for Charge { mut history, before } in self.0 {
            *history = before;
        }
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;
    use futures_util::future::join_all;

    use super::*;

    struct Fixture(Simulation, Throttle);

    impl Fixture {
        fn new() -> Self {
            let simulation = Simulation::new(1);
            let throttle = Throttle::new(simulation.runtime().clock);
            Self(simulation, throttle)
        }

        /// How long an attempt waits, in milliseconds.
        fn delay(&self, address: &str, user: &str, right: bool) -> u128 {
            let began = self.1.clock.monotonic();
            let attempt = self.0.block_on(self.1.admit(Some(address.parse().unwrap()), user)).unwrap();
            if right {
                attempt.succeed();
            }
            (self.1.clock.monotonic() - began).as_millis()
        }
    }

    #[test]
    fn guesses_are_slowed_and_the_user_still_gets_in() {
        let fixture = Fixture::new();
        let delays: Vec<_> =
            (1..=10).map(|host| fixture.delay(&format!("2001:db8::{host}"), "alice", false)).collect();
        assert_eq!(delays, [0, 0, 0, 0, 0, 250, 500, 1000, 2000, 2000]);
        assert_eq!(fixture.delay("192.0.2.1", "alice", true), 0);
        assert_eq!(fixture.delay("2001:db8::1", "bob", true), 0);
        let here = |right| fixture.delay("2001:db8::1", "alice", right);
        assert_eq!([true, true, false, false].map(here), [2000, 0, 0, 2000]);
        fixture.0.run_for(FORGET_AFTER + DELAYS.delay(u32::MAX));
        assert_eq!([false, false].map(here), [0, 0]);
    }

    #[test]
    fn guesses_at_many_names_do_not_delay_known_users() {
        let fixture = Fixture::new();
        fixture.delay("192.0.2.1", "alice", true);
        let delays: Vec<_> =
            (0..40).map(|number| fixture.delay("192.0.2.1", &format!("u{number}"), false)).collect();
        assert_eq!((delays[29], delays[39]), (0, 2000));
        assert_eq!(fixture.delay("192.0.2.1", "alice", true), 0);
    }

    #[test]
    fn parallel_guesses_are_no_faster() {
        let Fixture(simulation, throttle) = Fixture::new();
        let guesses = (0..100).map(|_| async { throttle.admit(None, "alice").await.is_ok() });
        let checked = simulation.block_on(join_all(guesses)).into_iter().filter(|admitted| *admitted).count();
        assert_eq!(checked, 13);
    }
}
