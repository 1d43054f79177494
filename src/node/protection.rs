//! Remembers which settings protect a data directory, so that a start without them is noticed.
//!
//! The record is the file `keys/protection`, with one setting on each line. Backups contain it, but not the
//! configuration.

use std::io::ErrorKind;
use std::path::Path;

use dockless_meta::Ledger;
use dockless_registry::access::{TOKEN_KEY_FILE, USER_ROWS};
use dockless_runtime::disk::{create_dir_durable, read_file, write_file_durable};
use dockless_runtime::{Disk, Runtime};
use dockless_store::DataDirectory;

use super::failed;
use crate::config::Settings;
use crate::failure::Failure;

const FILE: &str = "protection";

/// Far more than all lines take.
const FILE_BYTES_MAX: usize = 4096;

/// The line that records the operator's decision to run without logins.
const OPEN: &str = "access.open";

/// A setting that protects content.
struct Protection {
    key: &'static str,
    /// Whether it makes clients log in.
    is_login: bool,
    is_set: fn(&Settings) -> bool,
}

const PROTECTIONS: [Protection; 8] = [
    Protection { key: "access.accounts", is_login: true, is_set: |settings| settings.access.accounts },
    Protection {
        key: "access.htpasswd",
        is_login: true,
        is_set: |settings| settings.access.htpasswd.is_some(),
    },
    Protection {
        key: "access.token.realm",
        is_login: true,
        is_set: |settings| settings.access.token.realm.is_some(),
    },
    Protection {
        key: "agent.servers",
        is_login: true,
        is_set: |settings| settings.agent.is_on() && !settings.agent.is_guest(),
    },
    Protection {
        key: "--swarm-token dlg1-…", is_login: true, is_set: |settings| settings.agent.is_guest()
    },
    Protection { key: "access.rules", is_login: false, is_set: |settings| !settings.access.rules.is_empty() },
    Protection {
        key: "tags.immutable",
        is_login: false,
        is_set: |settings| !settings.tags.immutable.is_empty(),
    },
    Protection { key: "trust.policy", is_login: false, is_set: |settings| !settings.trust.policy.is_empty() },
];

/// Compares the settings with those of the last start, warns of lost protection, and records the present one.
///
/// # Errors
/// The data directory had logins, the settings have none, and `access.open` is not set.
pub(super) async fn check(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
    ledger: &dyn Ledger,
) -> Result<(), Failure> {
    let users = ledger.view().and_then(|view| view.accounts(USER_ROWS, None, 1));
    let has_users = !users.map_err(failed("cannot read the accounts"))?.is_empty();
    let (disk, settings, keys) = (runtime.disk.clone(), settings.clone(), directory.keys());
    let work = move || compare_and_record(&*disk, &settings, &keys, has_users);
    runtime.blocking("check the protection", work).await.map_err(failed("cannot check the protection"))?
}

fn compare_and_record(
    disk: &dyn Disk,
    settings: &Settings,
    keys: &Path,
    has_users: bool,
) -> Result<(), Failure> {
    let path = keys.join(FILE);
    let record = match read_file(disk, &path, FILE_BYTES_MAX) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        Err(error) => return Err(Failure::failed(format!("cannot read `{}`: {error}", path.display()))),
    };
    let was_set = |key: &str| record.lines().any(|line| line == key);
    let (present, absent): (Vec<_>, Vec<_>) = PROTECTIONS.iter().partition(|one| (one.is_set)(settings));
    let lost: Vec<_> = absent.into_iter().filter(|one| was_set(one.key)).collect();
    let lost_keys = lost.iter().map(|one| format!("`{}`", one.key)).collect::<Vec<_>>().join(", ");
    let has_logins = present.iter().any(|one| one.is_login);
    let is_opened = !has_logins && (settings.access.open || was_set(OPEN));
    if !has_logins && !is_opened {
        if lost.iter().any(|one| one.is_login) {
            return Err(refusal(&format!("was last used with {lost_keys}")));
        }
        // Earlier releases kept no record, and a member of a cluster gets its accounts from the others.
        if has_users {
            return Err(refusal("has accounts"));
        }
        if disk.stat(&keys.join(TOKEN_KEY_FILE)).is_ok() {
            return Err(refusal("was used with logins"));
        }
    }
    if !lost.is_empty() {
        tracing::warn!(
            "the last start had {lost_keys}, and this one does not: that protection no longer applies"
        );
    }
    let lines = present.iter().map(|one| one.key).chain(is_opened.then_some(OPEN));
    let updated: String = lines.flat_map(|key| [key, "\n"]).collect();
    if updated != record {
        let written = create_dir_durable(disk, keys)
            .and_then(|()| write_file_durable(disk, &path, updated.as_bytes(), true));
        // A node with a full disk must start, so that space can be freed.
        if let Err(error) = written {
            tracing::warn!(path = %path.display(), %error, "cannot record the protection; the next start tries again");
        }
    }
    Ok(())
}

fn refusal(history: &str) -> Failure {
    Failure::usage(format!(
        "this data directory {history}, but no logins are configured now: everybody could pull, push and delete its images"
    ))
    .hint("start with the node's configuration, `--accounts` or `--htpasswd FILE`; to run without logins, add `--open`")
}
