//! The used fields of docker's API responses. podman's have the same format.

use dockless_oci::Digest;
use serde::Deserialize;

use super::super::containers::parse_id;
use super::super::driver::Image;
use super::super::name::{EngineName, is_nameless};

/// The longest response about the engine. It has a few KiB, and a line per warning, plugin and registry.
pub(crate) const ABOUT_BYTES_MAX: usize = 1 << 20;
/// The longest list of images: 40,000 with some labels each.
pub(crate) const LIST_BYTES_MAX: usize = 64 << 20;
/// The longest response about an image. Configs have up to 4 MiB, parts of which are repeated.
pub(crate) const IMAGE_BYTES_MAX: usize = 16 << 20;

/// `GET /version`.
#[derive(Debug, Deserialize)]
pub(crate) struct Version {
    #[serde(rename = "Version", default)]
    pub(crate) version: String,
    #[serde(rename = "ApiVersion", default)]
    pub(crate) api_version: String,
    #[serde(rename = "Components", default)]
    pub(crate) components: Vec<Component>,
}

/// A component of the engine.
#[derive(Debug, Deserialize)]
pub(crate) struct Component {
    #[serde(rename = "Name", default)]
    pub(crate) name: String,
}

/// `GET /info`.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct DockerInfo {
    #[serde(rename = "ID", default)]
    pub(crate) id: String,
    #[serde(rename = "Name", default)]
    pub(crate) host_name: Option<String>,
    #[serde(rename = "ServerVersion", default)]
    pub(crate) version: String,
    #[serde(rename = "Driver", default)]
    pub(crate) driver: String,
    #[serde(rename = "DriverStatus", default)]
    pub(crate) driver_status: Option<Vec<Vec<String>>>,
    #[serde(rename = "DockerRootDir", default)]
    pub(crate) root: String,
    /// The containerd in use; reported since API version 1.46.
    #[serde(rename = "Containerd", default)]
    pub(crate) containerd: Option<ContainerdInUse>,
    /// Set if `/info` is not available.
    #[serde(skip)]
    pub(crate) hidden: Option<LimitedInfo>,
}

/// The containerd that docker uses.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ContainerdInUse {
    /// Its socket.
    #[serde(rename = "Address", default)]
    pub(crate) address: String,
}

/// What is known of an engine without its `/info`.
#[derive(Clone, Debug)]
pub(crate) struct LimitedInfo {
    /// Why `/info` is not available.
    pub(crate) why: String,
    /// Whether the images show that docker uses the containerd image store.
    pub(crate) over_containerd: bool,
}

/// An entry of `GET /images/json`.
#[derive(Debug, Deserialize)]
pub(crate) struct Row {
    #[serde(rename = "Id")]
    pub(crate) id: String,
    #[serde(rename = "RepoTags", default)]
    pub(crate) tags: Option<Vec<String>>,
    #[serde(rename = "RepoDigests", default)]
    pub(crate) digests: Option<Vec<String>>,
}

/// `GET /images/{name}/json`.
#[derive(Debug, Deserialize)]
pub(crate) struct Inspected {
    #[serde(flatten)]
    pub(crate) row: Row,
    #[serde(rename = "RootFS", default)]
    pub(crate) root: RootFs,
}

/// The layers of an image.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct RootFs {
    /// The diffIDs, lowest first; absent for an image without layers.
    #[serde(rename = "Layers", default)]
    pub(crate) layers: Option<Vec<Digest>>,
}

impl Version {
    /// Whether this is podman.
    pub(crate) fn is_podman(&self) -> bool {
        self.components.iter().any(|component| component.name == "Podman Engine")
    }
}

impl DockerInfo {
    /// Whether the same engine reported this, with the same configuration.
    pub(crate) fn is_same(&self, other: &Self, podman: bool) -> bool {
        // podman generates a new id for each response.
        let same_id = podman || self.id == other.id;
        let said = |about: &Self| {
            let Self { version, driver, root, .. } = about.clone();
            (version, driver, root, about.has_containerd_store())
        };
        same_id && said(self) == said(other)
    }

    /// Whether docker uses the containerd image store.
    pub(crate) fn has_containerd_store(&self) -> bool {
        let mut status = self.driver_status.iter().flatten();
        self.hidden.as_ref().is_some_and(|hidden| hidden.over_containerd)
            || status.any(|row| row.iter().eq(["driver-type", "io.containerd.snapshotter.v1"]))
    }

    /// A description of the engine for people.
    pub(crate) fn description(&self, name: &str, version: &Version) -> String {
        let driver = if self.driver.is_empty() { String::new() } else { format!(", {}", self.driver) };
        format!("{name} {}{driver}", version.version)
    }
}

impl Row {
    /// Whether the id is the digest of a manifest or index, as in the containerd image store.
    pub(crate) fn is_of_containerd(&self) -> bool {
        let digests = self.digests.iter().flatten();
        digests.filter_map(|name| name.split_once('@')).any(|(_, digest)| digest == self.id)
    }

    /// The image with its valid names, including digests if `by_digest`; `None` if its id is invalid.
    pub(crate) fn image(self, by_digest: bool) -> Option<Image> {
        let id = parse_id(&self.id)?;
        let digests = self.digests.filter(|_| by_digest).into_iter().flatten();
        let names = self.tags.into_iter().flatten().chain(digests);
        let names = names.filter(|name| !is_nameless(name) && EngineName::parse(name).is_some()).collect();
        Some(Image { id, names })
    }
}
