//! Caches the recent responses of an LDAP directory.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Entropy, Lru};
use tokio::sync::Mutex;

use crate::rows::record::User;

/// Maximum number of entries in each of the two caches. An entry takes about 300 bytes.
const REMEMBERED_MAX: usize = 16_384;

/// The recent responses of a directory, each with the monotonic time of its query.
pub(crate) struct LdapCache {
    /// A random salt for the keys of `passwords`, so that these keys do not reveal passwords.
    salt: String,
    /// The result of each login, by `key_of`: the account, or `None` for a wrong password.
    ///
    /// Wrong passwords are cached too. Otherwise a client that repeats a wrong password would make the directory lock
    /// the person out.
    pub(crate) passwords: Lru<Digest, (Option<NamedAccount>, Duration)>,
    /// The last presence check of each person, by subject (the id or DN of the entry). The mutex is held during a
    /// query, so that concurrent requests share that query.
    pub(crate) checks: Lru<String, Arc<Mutex<Option<Check>>>>,
}

/// The name and the record of an account on this node.
pub(crate) type NamedAccount = Arc<(String, User)>;

/// The result of a presence check, which asks whether a person is still in the directory.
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
