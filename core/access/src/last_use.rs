//! Records when this node last accepted each user and token. The times are only informational: they revoke nothing.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dockless_runtime::{Disk, Runtime, StateFile};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};

use crate::caller::Caller;

const FILE: &str = "last-use.json";

/// A recorded time is updated only once it is this old, so that a busy client causes few writes.
const RESOLUTION_MS: u64 = 10 * 60_000;

/// Maximum number of entries in each of the two maps (users and tokens). Beyond that, the least recently used entries
/// are evicted.
const ENTRIES_MAX: usize = 100_000;

/// Size limit of the file. Full maps with the longest possible names still fit.
const FILE_BYTES_MAX: usize = 64 << 20;

/// Times in milliseconds since 1970.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UseTimes {
    /// The last use of each user, by name. Using a personal token also counts as a use of its user.
    pub users: BTreeMap<String, u64>,
    /// The last use of each token, by id. This includes the tokens of robots (machine accounts).
    pub tokens: BTreeMap<String, u64>,
}

impl UseTimes {
    /// Merges `other` into these times, keeping the later time for each user and token.
    pub fn merge(&mut self, other: Self) {
        for (known, times) in [(&mut self.users, other.users), (&mut self.tokens, other.tokens)] {
            for (key, at_ms) in times {
                let known_ms = known.entry(key).or_default();
                *known_ms = at_ms.max(*known_ms);
            }
        }
    }

    /// The times of the users and tokens that are keys in `wanted`. The values in `wanted` are ignored.
    fn of(&self, wanted: &Self) -> Self {
        let pick = |known: &BTreeMap<String, u64>, wanted: &BTreeMap<String, u64>| {
            wanted.keys().filter_map(|key| Some((key.clone(), *known.get(key)?))).collect()
        };
        Self { users: pick(&self.users, &wanted.users), tokens: pick(&self.tokens, &wanted.tokens) }
    }
}

/// The last-use times that this node has recorded.
#[derive(Default)]
pub struct LastUses {
    times: RwLock<UseTimes>,
    /// Whether a time has changed since the file was last written.
    is_changed: AtomicBool,
    /// Whether the file has been read. The lock is held while the file is read or written.
    is_loaded: Mutex<bool>,
}

impl LastUses {
    /// Records that the caller's user and login token were used at `now_ms`.
    pub(crate) fn note(&self, caller: &Caller, now_ms: u64) {
        let user = caller.user();
        let token = caller.login_token();
        let is_recent = |times: &BTreeMap<String, u64>, key: Option<&str>| {
            key.is_none_or(|key| times.get(key).is_some_and(|at_ms| at_ms.abs_diff(now_ms) < RESOLUTION_MS))
        };
        let times = self.times.read();
        if is_recent(&times.users, user) && is_recent(&times.tokens, token) {
            return;
        }
        drop(times);
        let UseTimes { users, tokens } = &mut *self.times.write();
        for (times, key) in [(users, user), (tokens, token)] {
            if let Some(key) = key {
                times.insert(key.to_owned(), now_ms);
            }
            if times.len() > ENTRIES_MAX {
                let oldest_ms = times.values().min().copied();
                times.retain(|_, at_ms| Some(*at_ms) > oldest_ms);
            }
        }
        self.is_changed.store(true, Ordering::Relaxed);
    }

    /// The times of the users and tokens that are keys in `wanted`. The values in `wanted` are ignored.
    pub fn of(&self, wanted: &UseTimes) -> UseTimes {
        self.times.read().of(wanted)
    }

    /// Writes the times to the file in the directory `data` if any has changed. The first call loads that file first.
    pub async fn synchronize(self: &Arc<Self>, runtime: &Runtime, data: &Path) {
        let this = self.clone();
        let disk = runtime.disk.clone();
        let file = StateFile::json(data.join(FILE), FILE_BYTES_MAX);
        if let Ok(Err(error)) =
            runtime.blocking("last use of accounts", move || this.load_and_save(&*disk, &file)).await
        {
            tracing::debug!(%error, "storing when accounts were used failed; a restart may lose those times");
        }
    }

    fn load_and_save(&self, disk: &dyn Disk, file: &StateFile<UseTimes>) -> io::Result<()> {
        let mut is_loaded = self.is_loaded.lock();
        if !*is_loaded {
            match file.load(disk) {
                // A damaged file is replaced.
                Err(error) if error.kind() == ErrorKind::InvalidData => {}
                loaded => {
                    let stored = loaded?.unwrap_or_default();
                    self.times.write().merge(stored);
                }
            }
            *is_loaded = true;
        }
        if !self.is_changed.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let times = self.times.read().clone();
        file.save(disk, &times).inspect_err(|_| self.is_changed.store(true, Ordering::Relaxed))
    }
}
