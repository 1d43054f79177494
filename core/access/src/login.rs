//! Checks passwords against bcrypt hashes. Limits the number of concurrent checks, and caches successful logins.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dockless_runtime::{Lru, Runtime};
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use tokio::sync::Semaphore;

use crate::error::Refusal;
use crate::settings::Settings;

/// Maximum number of successful logins in the cache, at about 80 bytes each. A password file holds fewer users than
/// this.
const REMEMBERED_MAX: usize = 16_384;

/// Maximum number of waiting logins. Further logins are refused.
///
/// If a check takes a tenth of a second and four run at once, the last login waits about six seconds.
const WAITING_MAX: usize = 256;

/// A hash over user, stored hash and password.
type Key = [u8; 32];

/// Checks passwords.
pub(super) struct Logins {
    runtime: Runtime,
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    /// The successful logins, each with the monotonic time at which its cache entry expires.
    remembered: Lru<Key, Duration>,
    remember_for: Duration,
    salt: Hmac<Sha256>,
}

impl Logins {
    pub(super) fn new(runtime: Runtime, settings: &Settings) -> Self {
        let mut salt = [0; 32];
        runtime.entropy.fill(&mut salt);
        Self {
            runtime,
            permits: Arc::new(Semaphore::new(settings.logins_at_once.max(1))),
            waiting: AtomicUsize::new(0),
            remembered: Lru::new(REMEMBERED_MAX),
            remember_for: settings.login_remembered,
            salt: Hmac::new_from_slice(&salt).expect("HMAC takes keys of any length"),
        }
    }

    /// Whether `password` is the user's password. `hash` is the stored hash, or for an unknown user (`is_known` is
    /// `false`) a decoy that takes as long to check.
    pub(super) async fn check(
        &self,
        hash: &str,
        is_known: bool,
        user: &str,
        password: &str,
    ) -> Result<bool, Refusal> {
        let key = self.key(user, hash, password);
        if self.remembers(&key) {
            return Ok(true);
        }
        let _place = Place::take(&self.waiting).ok_or(Refusal::TooMany)?;
        let permit = self.permits.clone().acquire_owned().await.map_err(|_| Refusal::TooMany)?;
        // The same login may have succeeded while this one waited.
        if self.remembers(&key) {
            return Ok(true);
        }
        let hash = hash.to_owned();
        let password = password.to_owned();
        let compare = move || {
            // Hold the permit until the check is over, even if the client disconnects. Otherwise clients that
            // disconnect immediately could start any number of checks.
            let _permit = permit;
            bcrypt::verify(password, &hash).unwrap_or(false)
        };
        let is_match =
            self.runtime.blocking("password check", compare).await.map_err(|_| Refusal::TooMany)?;
        if is_match && is_known {
            self.remember(key);
        }
        Ok(is_match && is_known)
    }

    /// The cache key of a login. The salt changes with each process, so that the cache does not reveal passwords. The
    /// stored hash is included, so that a changed password is checked again.
    fn key(&self, user: &str, hash: &str, password: &str) -> Key {
        let mut mac = self.salt.clone();
        for part in [user, hash, password] {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part.as_bytes());
        }
        mac.finalize().into_bytes().into()
    }

    fn remembers(&self, key: &Key) -> bool {
        let now = self.runtime.clock.monotonic();
        self.remembered.get(key).is_some_and(|until| now < until)
    }

    fn remember(&self, key: Key) {
        self.remembered.insert(key, self.runtime.clock.monotonic() + self.remember_for);
    }
}

/// A place in the queue of logins, released on drop.
struct Place<'a>(&'a AtomicUsize);

impl<'a> Place<'a> {
    fn take(waiting: &'a AtomicUsize) -> Option<Self> {
        let taken = waiting.fetch_add(1, Ordering::AcqRel);
        // Create the place even if the queue is full, because dropping it undoes the increment.
        let place = Self(waiting);
        (taken < WAITING_MAX).then_some(place)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;
    use futures_util::FutureExt as _;

    use super::*;
    use crate::htpasswd::Htpasswd;

    #[test]
    fn clients_that_leave_start_no_more_comparisons_than_those_that_stay() {
        let simulation = Simulation::new(1);
        let settings = Settings::default();
        let logins = Logins::new(simulation.runtime(), &settings);
        let hash = bcrypt::hash_with_salt("secret", 4, [7; 16]).unwrap();
        let file = format!("alice:{}", hash.format_for_version(bcrypt::Version::TwoY));
        let file = Htpasswd::parse(file.as_bytes()).unwrap();
        let (hash, known) = file.hash_or_decoy("alice");
        for _ in 0..settings.logins_at_once {
            assert_eq!(logins.check(hash, known, "alice", "secret").now_or_never(), None);
        }
        assert_eq!(logins.permits.available_permits(), 0, "the comparisons go on");
        assert_eq!(simulation.block_on(logins.check(hash, known, "alice", "secret")), Ok(true));
        simulation.run_for(Duration::from_secs(1));
        assert_eq!(logins.permits.available_permits(), settings.logins_at_once);
    }
}
