//! Caches the recent responses of an LDAP directory.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Entropy, Lru};
use tokio::sync::Mutex;

use crate::rows::record::User;

/// Maximum number of cached logins, and of cached presence checks, at about 300 bytes each.
const REMEMBERED_MAX: usize = 16_384;

/// The recent answers of a directory, each with the monotonic time at which it was asked.
pub(crate) struct LdapCache {
    /// Keeps the keys of `passwords` from revealing passwords.
    salt: String,
    /// The account that a name and password led to; `None` for a wrong password. Wrong passwords are cached too, so
    /// that a client that repeats one does not make the directory lock the person out.
    pub(crate) passwords: Lru<Digest, (Option<NamedAccount>, Duration)>,
    /// The last presence check of each subject. Locked during a query, so that concurrent requests share it.
    pub(crate) checks: Lru<String, Arc<Mutex<Option<Check>>>>,
}

pub(crate) type NamedAccount = Arc<(String, User)>;

#[derive(Clone, Copy)]
pub(crate) struct Check {
    pub(crate) is_present: bool,
    pub(crate) at: Duration,
}

impl LdapCache {
    pub(crate) fn new(entropy: &dyn Entropy) -> Self {
        Self {
            salt: hex_id(entropy, 32),
            passwords: Lru::new(REMEMBERED_MAX),
            checks: Lru::new(REMEMBERED_MAX),
        }
    }

    pub(crate) fn key_of(&self, user: &str, password: &str) -> Digest {
        Digest::sha256(format!("{} {user:?} {password:?}", self.salt).as_bytes())
    }

    pub(crate) fn check_of(&self, subject: &str) -> Arc<Mutex<Option<Check>>> {
        self.checks.get_or_insert_with(&subject.to_owned(), 0, Arc::default)
    }
}
