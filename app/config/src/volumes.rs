//! The `[volumes]` section.

use std::path::{Path, PathBuf};

use dockless_oci::hex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::settings::Settings;
use super::units::Size;

/// Volumes, and the drivers through which container engines use them. Only a node that runs as root can mount them.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Volumes {
    /// The size of a volume for which none is given. Only what is written takes space.
    pub default_size: Size,
    /// Whether the node is the volume plugin of docker and podman. If not set: on if the node runs as root with the
    /// data directory `/var/lib/dockless`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plugin: Option<bool>,
    /// The socket of the plugin. docker names the driver after it.
    pub plugin_socket: PathBuf,
    /// The directory of this host's kubelet, such as `/var/lib/kubelet`. The node is then its CSI driver.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubelet: Option<PathBuf>,
    /// The socket of the CSI driver. With `kubelet`, the default is `plugins/dockless/csi.sock` there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub csi_socket: Option<PathBuf>,
    /// The directory in which Dockyard's volume API mounts volumes. If set, the node serves that API below
    /// `/volume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dockyard: Option<PathBuf>,
    /// The keys of nodes outside this swarm or cluster whose snapshots may be restored and cloned. The error for a
    /// refused snapshot shows its key. Anyone with root on such a node can attack the kernel of this one.
    pub(crate) trusted_keys: Vec<String>,
}

impl Default for Volumes {
    fn default() -> Self {
        let plugin_socket = "/run/docker/plugins/dockless.sock".into();
        Self {
            default_size: Size(10 << 30),
            plugin: None,
            plugin_socket,
            kubelet: None,
            csi_socket: None,
            dockyard: None,
            trusted_keys: Vec::new(),
        }
    }
}

impl Volumes {
    /// Whether the node with this data directory is the plugin.
    pub fn is_plugin(&self, data: &Path) -> bool {
        let is_default = || super::default_data(&[], true).is_ok_and(|default| default == data);
        self.plugin.unwrap_or_else(|| rustix::process::geteuid().is_root() && is_default())
    }

    /// The socket of the CSI driver, if the node is one.
    pub fn csi(&self) -> Option<PathBuf> {
        self.csi_socket.clone().or_else(|| Some(self.kubelet.as_ref()?.join("plugins/dockless/csi.sock")))
    }

    /// Validates the section.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let contradiction = |text: &str| Err(ConfigError::Contradiction(text.to_owned()));
        if !(dockless_volumes::SIZE_MIN..=dockless_volumes::SIZE_MAX).contains(&self.default_size.0) {
            return contradiction("`volumes.default_size` must be from `16MiB` to `1TiB`");
        }
        if self.dockyard.as_ref().is_some_and(|directory| !directory.is_absolute()) {
            return contradiction("`volumes.dockyard` must be an absolute path, such as `/srv/volumes`");
        }
        if self.kubelet.is_some() && self.csi().is_some_and(|socket| !socket.is_absolute()) {
            return contradiction("`volumes.kubelet` and `volumes.csi_socket` must be absolute paths");
        }
        let is_key = |key: &&String| hex::decode(key).is_some_and(|bytes| bytes.len() == 32);
        match self.trusted_keys.iter().find(|key| !is_key(key)) {
            Some(bad) => Err(ConfigError::Contradiction(format!(
                "`volumes.trusted_keys` has `{bad}`; write the 64 lower-case hexadecimal digits that the error for an untrusted snapshot shows"
            ))),
            None => Ok(()),
        }
    }
}

impl Settings {
    /// The settings of the volumes that are stored in `directory`.
    pub fn volume_storage(&self, directory: &Path) -> dockless_volume::Settings {
        dockless_volume::Settings {
            name: crate::host_name(),
            read_only: self.read_only,
            scrub_every: self.storage.scrub_every.0,
            trusted_keys: self.volumes.trusted_keys.clone(),
            ..dockless_volume::Settings::new(directory.to_owned())
        }
    }
}
