//! Keeps the users of the password file (htpasswd) in memory, and reads the file again when it changes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dockless_runtime::disk::read_file;
use dockless_runtime::{Runtime, Stat};
use parking_lot::RwLock;

use super::error::OpenError;
use super::htpasswd::{FILE_BYTES_MAX, Htpasswd};

/// The users of the password file, and whether they are up to date.
pub(super) struct Passwords {
    runtime: Runtime,
    path: PathBuf,
    check_every: Duration,
    /// The time of the last check, in milliseconds of the monotonic clock.
    checked_ms: AtomicU64,
    loaded: RwLock<Loaded>,
}

struct Loaded {
    file: Arc<Htpasswd>,
    /// The file's metadata when it was read; `None` if it could not be read.
    stat: Option<Stat>,
    /// Why the file could not be read, or why some of its lines are ignored.
    problem: Option<Arc<str>>,
    /// When `file` was read, in milliseconds since 1970.
    read_ms: u64,
}

impl Passwords {
    /// Reads the file. A node does not start with an invalid password file.
    pub(super) fn open(runtime: Runtime, path: PathBuf, check_every: Duration) -> Result<Self, OpenError> {
        let (loaded, error) = load(&runtime, &path);
        if let Some(error) = error {
            return Err(error);
        }
        let checked_ms = AtomicU64::new(millis(runtime.clock.monotonic()));
        Ok(Self { runtime, path, check_every, checked_ms, loaded: RwLock::new(loaded) })
    }

    /// The current users. Checks at most once per `check_every` whether the file changed. If the new file is invalid,
    /// only its valid lines count, and [`Passwords::problem`] has the reason.
    pub(super) async fn current(self: &Arc<Self>) -> Arc<Htpasswd> {
        // Always check an empty file again, because its users are probably about to be written. For example, a test may
        // copy the file into a running container.
        if self.due() || self.loaded.read().file.is_empty() {
            self.check().await;
        }
        Arc::clone(&self.loaded.read().file)
    }

    /// Whether the file has `user`. Checks the file first, so that even a change of a moment ago is seen.
    pub(super) async fn has_now(self: &Arc<Self>, user: &str) -> bool {
        self.check().await;
        self.loaded.read().file.hash(user).is_some()
    }

    async fn check(self: &Arc<Self>) {
        let this = Arc::clone(self);
        // Fails only while the node is stopping; the loaded file stays valid.
        let _ = self.runtime.blocking("password file", move || this.refresh()).await;
    }

    /// The users as of the last check.
    pub(super) fn loaded(&self) -> Arc<Htpasswd> {
        Arc::clone(&self.loaded.read().file)
    }

    /// Whether the loaded file has `user` and was read before `time_s`, in seconds since 1970.
    pub(super) fn is_unchanged_since(&self, user: &str, time_s: u64) -> bool {
        let loaded = self.loaded.read();
        loaded.read_ms / 1000 < time_s && loaded.file.hash(user).is_some()
    }

    /// Why the current file is ignored, wholly or in part.
    pub(super) fn problem(&self) -> Option<Arc<str>> {
        self.loaded.read().problem.clone()
    }

    /// Whether a check is due. Only one caller per interval gets `true`.
    fn due(&self) -> bool {
        let now = millis(self.runtime.clock.monotonic());
        let last = self.checked_ms.load(Ordering::Acquire);
        now.saturating_sub(last) >= millis(self.check_every)
            && self.checked_ms.compare_exchange(last, now, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    fn refresh(&self) {
        let found = self.runtime.disk.stat(&self.path).ok();
        if found.is_some() && found == self.loaded.read().stat {
            return;
        }
        let (loaded, error) = load(&self.runtime, &self.path);
        match error {
            None => {
                tracing::info!(path = %self.path.display(), users = loaded.file.len(), "the password file was read again")
            }
            Some(problem) if loaded.problem != self.problem() => {
                tracing::error!(%problem, "only users with a valid line in the password file can log in with it")
            }
            // This problem has been logged already.
            Some(_) => {}
        }
        *self.loaded.write() = loaded;
    }
}

/// Reads the valid lines. Nothing is kept from the previous content, even after an error: the change may have removed a
/// user or a password.
fn load(runtime: &Runtime, path: &Path) -> (Loaded, Option<OpenError>) {
    let disk = &*runtime.disk;
    // The metadata is read first, so that a change during the read is noticed at the next check.
    let read = disk.stat(path).and_then(|stat| Ok((stat, read_file(disk, path, FILE_BYTES_MAX)?)));
    let path = path.to_owned();
    let (stat, file, error) = match read {
        Ok((stat, bytes)) => {
            let (file, cause) = Htpasswd::parse_valid_lines(&bytes);
            if file.is_empty() && cause.is_none() {
                tracing::warn!(path = %path.display(), "the password file has no users, so nobody can log in; add one with: htpasswd -B FILE USER");
            }
            (Some(stat), file, cause.map(|cause| OpenError::Htpasswd { path, cause }))
        }
        Err(source) => (None, Htpasswd::empty(), Some(OpenError::Unreadable { path, source })),
    };
    let problem = error.as_ref().map(|error| error.to_string().into());
    (Loaded { file: Arc::new(file), stat, problem, read_ms: runtime.clock.unix_ms() }, error)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
