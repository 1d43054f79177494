//! Volumes, as the configuration describes them.

use std::path::Path;

use dockless_oci::hex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::settings::Settings;

/// Volumes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Volumes {
    /// Nodes outside this one's swarm or cluster whose snapshots may be restored and cloned. The refusal of a snapshot
    /// names its key. Whoever has root on such a node can attack the kernel of this one.
    pub(crate) trusted_keys: Vec<String>,
}

impl Volumes {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let is_key = |key: &&String| hex::decode(key).is_some_and(|bytes| bytes.len() == 32);
        match self.trusted_keys.iter().find(|key| !is_key(key)) {
            Some(bad) => Err(ConfigError::Contradiction(format!(
                "`volumes.trusted_keys` has `{bad}`; write the 64 lower-case hexadecimal digits that the refusal of a \
                 snapshot names"
            ))),
            None => Ok(()),
        }
    }
}

impl Settings {
    /// The settings of the volumes that are stored in `directory`.
    pub(crate) fn volume_storage(&self, directory: &Path) -> dockless_volume::Settings {
        dockless_volume::Settings {
            name: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            read_only: self.read_only,
            free_bytes_min: self.reserve().0,
            scrub_every: self.storage.scrub_every.0,
            trusted_keys: self.volumes.trusted_keys.clone(),
            ..dockless_volume::Settings::new(directory.to_owned())
        }
    }
}
