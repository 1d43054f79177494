//! Reads files with secrets, and reloads a secret when its file is renewed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::disk::read_file;
use dockless_runtime::{Disk, ProblemKind, Reporter, Runtime, decode_text};
use parking_lot::Mutex;

/// The maximum size of a file. A bundle of all public certificate authorities has about 200 KiB.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The minimum time between two reads of a file. Some secrets are needed for each request, which would otherwise read
/// the file every time.
const READ_EVERY: Duration = Duration::from_secs(1);

const UNREADABLE: ProblemKind = ProblemKind::warning(
    "secret",
    "cannot reload a secret from its file",
    "the previous one stays in use until the node restarts",
    "put the secret back into the file",
);

/// Reads a whole file as [`decode_text`] does. Blocks.
pub fn read_secret_file(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    let bytes = read_file(disk, path, FILE_BYTES_MAX)?;
    decode_text(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// The only line of a file, without the white space around it.
fn read_line(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    let invalid = |why| Err(io::Error::new(io::ErrorKind::InvalidData, why));
    match read_secret_file(disk, path)?.trim() {
        "" => invalid("the file is empty; write the secret into it"),
        text if text.contains(['\r', '\n']) => {
            invalid("the file has several lines; leave only the secret in it")
        }
        text => Ok(text.to_owned()),
    }
}

/// A one-line secret. It is either a fixed value, or comes from a file that may be renewed while the node runs. Clones
/// share the value.
#[derive(Clone)]
pub struct SecretSource {
    path: Option<PathBuf>,
    state: Arc<Mutex<State>>,
}

struct State {
    value: String,
    /// The earliest time at which the file is read again, by the monotonic clock.
    next_read: Duration,
    /// Reports failed reloads to the operator. The first reload creates it.
    reporter: Option<Reporter>,
}

impl SecretSource {
    /// Reads the file for the first time. Blocks.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        Ok(Self { path: Some(path.to_owned()), ..Self::from(read_line(disk, path)?.as_str()) })
    }

    /// The value as of the last read.
    pub fn loaded(&self) -> String {
        self.state.lock().value.clone()
    }

    /// The current value. While the file is missing or invalid, as it may be during a renewal, the previous value stays
    /// in use.
    pub async fn current(&self, runtime: &Runtime) -> String {
        if let Some(path) = &self.path
            && self.is_due(runtime.clock.monotonic())
        {
            let this = self.clone();
            let task_runtime = runtime.clone();
            let path = path.clone();
            // Fails only while the node is stopping.
            let _ = runtime.blocking("secret file", move || this.refresh(&task_runtime, &path)).await;
        }
        self.loaded()
    }

    /// Whether the file should be read now. If so, also schedules the next read.
    fn is_due(&self, now: Duration) -> bool {
        let mut state = self.state.lock();
        let due = state.next_read <= now;
        if due {
            state.next_read = now + READ_EVERY;
        }
        due
    }

    fn refresh(&self, runtime: &Runtime, path: &Path) {
        let read = read_line(&*runtime.disk, path).map_err(|error| format!("{}: {error}", path.display()));
        let mut state = self.state.lock();
        state.reporter.get_or_insert_with(|| runtime.reporter()).record(&UNREADABLE, &read);
        if let Ok(value) = read {
            state.value = value;
        }
    }
}

impl From<&str> for SecretSource {
    fn from(value: &str) -> Self {
        let state = State { value: value.to_owned(), next_read: Duration::ZERO, reporter: None };
        Self { path: None, state: Arc::new(Mutex::new(state)) }
    }
}

impl std::fmt::Debug for SecretSource {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("SecretSource").field("path", &self.path).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::disk::write_file_durable;
    use dockless_runtime::simulation::Simulation;

    use super::*;

    fn open(simulation: &Simulation, bytes: &[u8]) -> io::Result<SecretSource> {
        let disk = simulation.disk();
        let path = Path::new("/secret");
        write_file_durable(&*disk, path, bytes, true).unwrap();
        SecretSource::open(&*disk, path)
    }

    #[test]
    fn a_secret_is_read_as_editors_save_it_or_refused() {
        let simulation = Simulation::new(1);
        for saved in [
            &b"a b"[..],
            b"a b \r\n\r\n",
            b"\xef\xbb\xbfa b\n",
            b"\xff\xfea\0 \0b\0\r\0\n\0",
            b"\xfe\xff\0a\0 \0b",
        ] {
            assert_eq!(open(&simulation, saved).unwrap().loaded(), "a b", "{saved:?}");
        }
        for (saved, why) in [
            (&b"\r\n"[..], "empty"),
            (b"# key\na", "several lines"),
            (b"a\0b\0", "UTF-8"),
            (b"\xe4", "UTF-8"),
        ] {
            assert!(open(&simulation, saved).unwrap_err().to_string().contains(why), "{saved:?}");
        }
    }

    #[test]
    fn a_renewed_file_counts_and_a_truncated_one_does_not() {
        let simulation = Simulation::new(1);
        let secret = open(&simulation, b"first").unwrap();
        for (saved, expected) in [("second\n", "second"), ("", "second"), ("third", "third")] {
            let _ = open(&simulation, saved.as_bytes());
            simulation.run_for(READ_EVERY);
            assert_eq!(simulation.block_on(secret.current(&simulation.runtime())), expected);
        }
        assert!(!format!("{secret:?}").contains("third"));
    }
}
