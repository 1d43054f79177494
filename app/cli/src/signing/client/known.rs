//! What was learnt of registries with signed files: their keys, and the time of the newest list of each repository.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dockless_config as config;
use dockless_config::failure::Failure;
use dockless_runtime::{Disk, StateFile};
use serde::{Deserialize, Serialize};

use super::Address;

/// The largest file: a repository takes 600 bytes.
const FILE_BYTES_MAX: usize = 16 << 20;

/// The file of this user, `dockless/files.json` in the directory for configuration.
pub(super) struct Known {
    file: StateFile<BTreeMap<String, KnownNamespace>>,
    repositories: BTreeMap<String, KnownNamespace>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct KnownNamespace {
    /// The public key of the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The time of the newest list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    updated: Option<String>,
}

impl Known {
    /// Reads the file; a missing one is empty.
    pub(super) fn open(disk: &dyn Disk) -> Result<Self, Failure> {
        let environment = config::environment()?;
        let directory = config::directory(&environment, "XDG_CONFIG_HOME").map(PathBuf::from);
        let directory =
            directory.or_else(|| config::directory(&environment, "HOME").map(|home| home.join(".config")));
        let directory = directory.ok_or_else(|| {
            Failure::usage("there is no directory for the keys of registries")
                .hint("set HOME or XDG_CONFIG_HOME")
        })?;
        let file = StateFile::with_format(
            directory.join("dockless/files.json"),
            FILE_BYTES_MAX,
            |repositories| Ok(serde_json::to_vec_pretty(repositories)?),
            |bytes| Ok(serde_json::from_slice(bytes)?),
        )
        .creating_directory();
        let repositories = file.load(disk).map_err(|error| Failure::failed(error.to_string()))?;
        Ok(Self { file, repositories: repositories.unwrap_or_default() })
    }

    /// Writes the file.
    pub(super) fn save(&self, disk: &dyn Disk) -> Result<(), Failure> {
        self.file.save(disk, &self.repositories).map_err(|error| Failure::failed(error.to_string()))
    }

    /// The repositories, in order.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.repositories.keys().map(String::as_str)
    }

    pub(super) fn add(&mut self, address: &Address) {
        self.repositories.entry(address.to_string()).or_default();
    }

    /// Returns whether it was known.
    pub(super) fn remove(&mut self, address: &Address) -> bool {
        self.repositories.remove(&address.to_string()).is_some()
    }

    /// Remembers the first key; returns whether this one is the same.
    pub(super) fn accept_key(&mut self, address: &Address, key: &str) -> bool {
        let entry = self.repositories.entry(address.to_string()).or_default();
        entry.key.get_or_insert_with(|| key.to_owned()) == key
    }

    pub(super) fn key(&self, address: &Address) -> Option<&str> {
        self.repositories.get(&address.to_string())?.key.as_deref()
    }

    pub(super) fn updated(&self, address: &Address) -> Option<&str> {
        self.repositories.get(&address.to_string())?.updated.as_deref()
    }

    pub(super) fn set_updated(&mut self, address: &Address, updated: &str) {
        self.repositories.entry(address.to_string()).or_default().updated = Some(updated.to_owned());
    }
}
