//! Remembers which settings protect a data directory, so that a start without them is noticed.
//!
//! The record is the file `keys/protection`, with one setting on each line. Backups and the snapshots in a
//! bucket contain it, but not the configuration. Nothing else decides whether a node may run without logins.

mod exposure;

use std::io;
use std::path::{Path, PathBuf};

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_registry::access::TOKEN_KEY_FILE;
use dockless_runtime::{Disk, StateFile};

pub(super) use self::exposure::Exposure;

const FILE: &str = "protection";

/// Far more than all lines take.
const FILE_BYTES_MAX: usize = 4096;

/// The line that records the operator's decision to run without logins.
const OPEN: &str = "access.open";

/// The line that records that the settings in the ledger make clients log in.
const LOGINS_IN_LEDGER: &str = "settings/access.accounts";

/// The line of a registry that was restored from a snapshot without a record.
const UNKNOWN: &str = "unknown";

/// The line of a registry that was restored, and has not started since.
const RESTORED: &str = "restored";

/// The line that records that the configuration has access rules.
const RULES: &str = "access.rules";

/// The line that records that it had some. Its password file then grants nothing by itself.
const FORMER_RULES: &str = "former access.rules";

/// The line that records that the node is a guest.
const GUEST: &str = "--swarm-token dlg1-…";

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
    Protection { key: GUEST, is_login: true, is_set: |settings| settings.agent.is_guest() },
    Protection { key: RULES, is_login: false, is_set: |settings| !settings.access.rules.is_empty() },
    Protection {
        key: "tags.immutable",
        is_login: false,
        is_set: |settings| !settings.tags.immutable.is_empty(),
    },
    Protection { key: "trust.policy", is_login: false, is_set: |settings| !settings.trust.policy.is_empty() },
];

/// The protection that the data directory had last.
pub(super) struct LastProtection {
    keys: PathBuf,
    text: String,
    /// Whether the file has `text`.
    is_saved: bool,
}

/// What protects the data directory now.
pub(super) struct Present<'a> {
    /// The node's own configuration.
    pub(super) file: &'a Settings,
    /// The settings in the ledger.
    pub(super) shared: &'a Settings,
    /// Whether both together make clients log in.
    pub(super) has_logins: bool,
    /// Whether the ledger has accounts of users.
    pub(super) has_users: bool,
    /// Whether the configuration of another member of the cluster makes clients log in.
    pub(super) members_have_logins: bool,
}

fn record_file(keys: &Path) -> StateFile<Vec<u8>> {
    StateFile::bytes(keys.join(FILE), FILE_BYTES_MAX).creating_directory()
}

impl LastProtection {
    pub(super) fn read(disk: &dyn Disk, keys: &Path) -> Result<Self, Failure> {
        let bytes = record_file(keys).load(disk).map_err(|error| Failure::failed(error.to_string()))?;
        let text = String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned();
        Ok(Self { keys: keys.to_owned(), text, is_saved: true })
    }

    /// Writes the record of a registry that was restored from a snapshot, which has `text` unless an earlier release
    /// made it.
    pub(super) fn restore(disk: &dyn Disk, keys: &Path, text: Option<String>) -> io::Result<()> {
        let text = text.unwrap_or_else(|| format!("{UNKNOWN}\n"));
        record_file(keys).save(disk, &format!("{text}{RESTORED}\n").into_bytes())
    }

    /// Notes that the record has come from a backup.
    pub(super) fn mark_restored(disk: &dyn Disk, keys: &Path) -> Result<(), Failure> {
        Self::restore(disk, keys, Some(Self::read(disk, keys)?.text))
            .map_err(|error| Failure::failed(error.to_string()))
    }

    fn was_set(&self, key: &str) -> bool {
        self.text.lines().any(|line| line == key)
    }

    /// Whether the last configuration made clients log in.
    pub(super) fn had_logins(&self) -> bool {
        PROTECTIONS.iter().any(|one| one.is_login && self.was_set(one.key))
    }

    /// Whether the configuration has access rules, or has had some.
    pub(super) fn has_had_rules(&self) -> bool {
        self.was_set(RULES) || self.was_set(FORMER_RULES)
    }

    /// Refuses a start that lacks a protection of the last one, unless the operator has removed it: by editing the node's
    /// configuration file, or by giving its key an empty value. After a restore, the file may be another one.
    pub(super) fn check_nothing_is_missing(&self, file: &Settings, shared: &Settings) -> Result<(), Failure> {
        let is_restored = self.was_set(RESTORED);
        if file.stated.has_file && !is_restored {
            return Ok(());
        }
        let mut missing = Vec::new();
        for one in PROTECTIONS.iter().filter(|one| self.was_set(one.key)) {
            let empty_value = match one.key {
                "access.accounts" if is_restored && !file.access.open => "false",
                RULES if file.access.open => continue,
                _ if !one.is_login => "[]",
                _ => continue,
            };
            if !(one.is_set)(file) && !(one.is_set)(shared) && !file.stated.has(one.key) {
                missing.push((one.key, empty_value));
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let keys = Vec::from_iter(missing.iter().map(|(key, _)| format!("`{key}`"))).join(", ");
        let variable = |(key, value): &(&str, &str)| {
            format!("DOCKLESS_{}={value}", key.to_uppercase().replace('.', "_"))
        };
        let variables = Vec::from_iter(missing.iter().map(variable)).join(" ");
        Err(Failure::usage(format!("this data directory was last used with {keys}, which this start lacks")).hint(format!(
            "give the node's configuration with `--config FILE`; to go on without it, start once with {variables}"
        )))
    }

    /// The text for a snapshot. The file lags behind on a full disk, so the node says whether it `has_logins`.
    pub(super) fn for_snapshot(self, has_logins: bool) -> String {
        let kept = self.text.lines().filter(|line| !(has_logins && [OPEN, LOGINS_IN_LEDGER].contains(line)));
        kept.chain(has_logins.then_some(LOGINS_IN_LEDGER)).flat_map(|line| [line, "\n"]).collect()
    }

    /// Compares the protection with the recorded one, and takes note of the present one.
    ///
    /// # Errors
    /// The data directory had logins or the node has a public name, the settings have none, and `access.open` is not set.
    pub(super) fn update(&mut self, disk: &dyn Disk, now: &Present<'_>) -> Result<(), Failure> {
        let Present { file, shared, has_logins, has_users, members_have_logins } = *now;
        // Neither the ledger nor an earlier start can decide this.
        if !has_logins
            && !file.access.open
            && let Some(domain) = file.tls.domains.first()
        {
            return Err(Failure::usage(format!(
                "this node has the public name {domain}, but no logins are configured: everybody could pull, push and delete its images"
            ))
            .hint("add `--accounts` or `--htpasswd FILE`; to run without logins, add `--open`"));
        }
        let was_set = |key: &str| self.was_set(key);
        let (present, absent): (Vec<_>, Vec<_>) = PROTECTIONS.iter().partition(|one| (one.is_set)(file));
        let lost: Vec<_> =
            absent.into_iter().filter(|one| was_set(one.key) && !(one.is_set)(shared)).collect();
        let lost_keys = lost.iter().map(|one| format!("`{}`", one.key)).collect::<Vec<_>>().join(", ");
        let has_lost_logins = lost.iter().any(|one| one.is_login);
        // The ledger cannot open what this node's own configuration has protected.
        let is_opened =
            !has_logins && (file.access.open || was_set(OPEN) || (shared.access.open && !has_lost_logins));
        if !has_logins && !is_opened {
            if was_set(GUEST) {
                return Err(Failure::usage(
                    "this data directory belongs to a guest, but no guest token is given: everybody could pull its cached images",
                )
                .hint("a guest needs its token at each start, in `--join`, `DOCKLESS_SWARM_TOKEN` or `swarm.token_file`; `dockless swarm token --guest` prints it on a member. To run without logins instead, add `--open`"));
            }
            if has_lost_logins {
                return Err(refusal(&format!("was last used with {lost_keys}")));
            }
            // Earlier releases kept no record, and a member of a cluster gets its accounts from the others.
            if has_users {
                return Err(refusal("has accounts"));
            }
            if members_have_logins {
                return Err(refusal(
                    "is that of a cluster whose members have a password file or a token server",
                ));
            }
            if was_set(LOGINS_IN_LEDGER) || disk.stat(&self.keys.join(TOKEN_KEY_FILE)).is_ok() {
                return Err(refusal("was used with logins"));
            }
            if was_set(UNKNOWN) {
                return Err(refusal("was restored from a snapshot that does not say whether it had logins"));
            }
        }
        if !lost.is_empty() {
            tracing::info!("the last start had {lost_keys}, which the configuration no longer has");
        }
        let by_ledger = (has_logins && !file.has_logins()).then_some(LOGINS_IN_LEDGER);
        let has_lost_rules = has_logins && self.has_had_rules() && file.access.rules.is_empty();
        let notes = [by_ledger, is_opened.then_some(OPEN), has_lost_rules.then_some(FORMER_RULES)];
        let lines = present.iter().map(|one| one.key).chain(notes.into_iter().flatten());
        let updated: String = lines.flat_map(|key| [key, "\n"]).collect();
        self.is_saved &= updated == self.text;
        self.text = updated;
        Ok(())
    }

    /// Writes the record if it has changed. A failure is only logged, so that a node with a full disk starts and space
    /// can be freed.
    pub(super) fn save(&mut self, disk: &dyn Disk) {
        if self.is_saved {
            return;
        }
        let written = record_file(&self.keys).save(disk, &self.text.clone().into_bytes());
        self.is_saved = written.is_ok();
        if let Err(error) = written {
            tracing::warn!(%error, "cannot record the protection; the next start tries again");
        }
    }
}

fn refusal(history: &str) -> Failure {
    Failure::usage(format!(
        "this data directory {history}, but no logins are configured now: everybody could pull, push and delete its images"
    ))
    .hint("start with the node's configuration, `--accounts` or `--htpasswd FILE`; to run without logins, add `--open`")
}
