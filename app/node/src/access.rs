//! Sets up authentication and authorisation.

use std::path::{Path, PathBuf};

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_registry::access::{Access, KEY_BYTES, OpenError, TOKEN_KEY_FILE, open_or_create_key};
use dockless_runtime::{Disk, Runtime, StateFile, Worker};
use dockless_store::DataDirectory;

use super::failed;

/// The key for tokens of a node that has never needed logins. Its file would say that the node had.
pub(super) struct UnsavedKey {
    file: StateFile<Vec<u8>>,
    key: [u8; KEY_BYTES],
}

impl UnsavedKey {
    /// Writes the key; whether that worked.
    pub(super) fn save(&self, disk: &dyn Disk) -> bool {
        let written = self.file.save(disk, &self.key.to_vec());
        if let Err(error) = &written {
            tracing::warn!(%error, "cannot store the key for tokens; they end with a restart");
        }
        written.is_ok()
    }
}

/// Reads the keys and the password file. It needs logins until it gets its rules from the settings in force.
pub(super) async fn open(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
) -> Result<(Access, Option<UnsavedKey>), Failure> {
    let (within, settings, keys) = (runtime.clone(), settings.clone(), directory.keys());
    let open = move || read(within, &settings, &keys);
    runtime.blocking("open access", open).await.map_err(failed("cannot read the users"))?
}

fn read(runtime: Runtime, settings: &Settings, keys: &Path) -> Result<(Access, Option<UnsavedKey>), Failure> {
    let disk = runtime.disk.clone();
    let mut unsaved = None;
    let key = match settings.token_key(&*disk)? {
        Some(key) => key,
        None if settings.has_logins() || disk.stat(&keys.join(TOKEN_KEY_FILE)).is_ok() => {
            open_or_create_key(&runtime, keys).map_err(|error| Failure::failed(error.to_string()))?
        }
        None => {
            let mut key = [0; KEY_BYTES];
            runtime.entropy.fill(&mut key);
            let file = StateFile::bytes(keys.join(TOKEN_KEY_FILE), KEY_BYTES).creating_directory();
            unsaved = Some(UnsavedKey { file, key });
            key
        }
    };
    let token_server = settings.token_server(&*disk)?;
    let signer = settings.token_signer(&*disk)?;
    let of_access = dockless_registry::access::Settings { token_server, ..settings.access() };
    let access = Access::open(runtime, settings.access.htpasswd.clone(), settings.rules(), key, of_access);
    let access = access.map_err(|error| {
        let failure = Failure::usage(error.to_string());
        match error {
            OpenError::Unreadable { .. } => {
                failure.hint("`access.htpasswd` must name a file; create one with: htpasswd -B -c FILE USER")
            }
            _ => failure,
        }
    })?;
    let access = match signer {
        Some(signer) => access.with_signer(signer),
        None => access,
    };
    Ok((access, unsaved))
}

/// Lists the robots that are about to expire as a problem, and saves when accounts were used, as long as the node runs.
pub(super) async fn watch_accounts(runtime: Runtime, access: std::sync::Weak<Access>, data: PathBuf) {
    const LOOK_EVERY: std::time::Duration = std::time::Duration::from_secs(10);
    let mut worker = Worker::every(&runtime, "checking the accounts", LOOK_EVERY);
    let reporter = runtime.reporter();
    while worker.next_round().await
        && let Some(access) = access.upgrade()
    {
        reporter.set(match access.accounts() {
            Some(accounts) => accounts.expiring_robots().await,
            None => None,
        });
        let last_uses = access.accounts().map(|_| access.last_uses());
        drop(access);
        if let Some(last_uses) = last_uses {
            last_uses.synchronize(&runtime, &data).await;
        }
    }
}
