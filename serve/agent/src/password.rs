//! Slow hashes of credentials, by which a client is recognised while its registry is down.

use std::num::NonZeroU32;

use aws_lc_rs::pbkdf2;
use dockless_oci::{Digest, hex};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Lru, Runtime};

/// The iterations of PBKDF2 with HMAC-SHA256 that OWASP recommends. They take about 0.1 s.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("it is not zero");

/// The number of credentials whose hashes are cached.
const HASHES_MAX: usize = 1_000;

pub(crate) struct PasswordHasher {
    runtime: Runtime,
    salt: String,
    /// Keeps the keys of `hashes` from revealing passwords.
    cache_salt: String,
    hashes: Lru<Digest, String>,
    /// Held while a hash is computed, so that wrong passwords occupy one core at most.
    hashing: futures_util::lock::Mutex<()>,
}

impl PasswordHasher {
    pub(crate) fn new(runtime: Runtime, salt: String) -> Self {
        let cache_salt = hex_id(&*runtime.entropy, 16);
        Self { runtime, salt, cache_salt, hashes: Lru::new(HASHES_MAX), hashing: Default::default() }
    }

    /// The hash in hexadecimal digits; `None` only while the node stops.
    pub(crate) async fn hash(&self, secret: &str) -> Option<String> {
        let key = Digest::sha256(format!("{} {secret}", self.cache_salt).as_bytes());
        if let Some(hash) = self.hashes.get(&key) {
            return Some(hash);
        }
        let _alone = self.hashing.lock().await;
        if let Some(hash) = self.hashes.get(&key) {
            return Some(hash);
        }
        let salt = self.salt.clone();
        let secret = secret.to_owned();
        // Simulated nodes have no secrets.
        let is_simulated = dockless_runtime::simulation::ambient::current().is_some();
        let iterations = if is_simulated { NonZeroU32::MIN } else { ITERATIONS };
        let derive = move || {
            let mut hash = [0; 16];
            pbkdf2::derive(
                pbkdf2::PBKDF2_HMAC_SHA256,
                iterations,
                salt.as_bytes(),
                secret.as_bytes(),
                &mut hash,
            );
            hex::encode(&hash)
        };
        let hash = self.runtime.blocking("hash a password", derive).await.ok()?;
        self.hashes.insert(key, hash.clone());
        Some(hash)
    }
}
