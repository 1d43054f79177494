//! What a machine reports about its containers, and what a member keeps of that.

use std::collections::{BTreeMap, BTreeSet};

use dockless_access::Namespace;
use dockless_oci::{Digest, RepositoryName, Tag};
use serde::{Deserialize, Serialize};

/// The number of groups in a report. Kubernetes starts at most some hundred pods on a machine.
pub const GROUPS_MAX: usize = 2_000;

/// The size of a report in JSON. A group takes about 300 bytes.
pub const REPORT_BYTES_MAX: usize = 1 << 20;

/// What a machine sends to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// A random text that stays the same after a restart. It keeps others from reporting in this machine's name.
    pub id: String,
    /// The host name.
    pub name: String,
    pub groups: Vec<ContainerGroup>,
    /// The proofs of a guest that it was allowed to pull from these repositories.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub receipts: BTreeMap<RepositoryName, String>,
}

/// The containers of one image and one workload on a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerGroup {
    /// The name with which they were created, with its host: `registry.lan:5000/team/app:1`.
    pub image: Box<str>,
    /// What the engine knows of the digests of the image's index, manifest and configuration.
    pub digests: Box<[Digest]>,
    /// The namespace in Kubernetes, or the project of Compose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Box<str>>,
    /// Such as `deployment/shop`, a service of Compose, or the name of a container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<Box<str>>,
    pub running: u32,
    pub stopped: u32,
    /// When the oldest was created, in milliseconds since 1970.
    pub since_ms: u64,
}

impl ContainerGroup {
    /// The host, the path and the tag in the name of the image.
    fn parts(&self) -> Option<(&str, &str, Option<&str>)> {
        let (host, rest) = self.image.split('@').next()?.split_once('/')?;
        Some(match rest.split_once(':') {
            Some((path, tag)) => (host, path, Some(tag)),
            None => (host, rest, None),
        })
    }

    /// The tag in the name of the image.
    #[must_use]
    pub fn tag(&self) -> Option<Tag> {
        Tag::parse(self.parts()?.2?).ok()
    }

    /// The repositories that the name may mean: that of the registry itself, or a copy in a mirror.
    #[must_use]
    pub fn named_repositories(&self) -> Vec<RepositoryName> {
        let Some((host, path, _)) = self.parts() else { return Vec::new() };
        let mut names = vec![path.to_owned(), format!("{}/{path}", host.replacen(':', "_", 1))];
        // An image that was loaded under a short name.
        if host == "docker.io" {
            names.extend(path.strip_prefix("library/").map(str::to_owned));
        }
        names.iter().filter_map(|name| RepositoryName::parse(name).ok()).collect()
    }
}

/// Identifies a machine among the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MachineId(pub(super) u64);

/// The containers of a machine. This is also the content of its file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub id: MachineId,
    pub name: Box<str>,
    pub groups: Box<[ContainerGroup]>,
    /// The repositories that its sender may pull from; `None` for an agent or a member, which may pull all images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repositories: Option<BTreeSet<RepositoryName>>,
}

impl Machine {
    #[must_use]
    pub fn new(report: Report, repositories: Option<BTreeSet<RepositoryName>>) -> Self {
        // Cloned disks share the id.
        let id = MachineId(short_hash(format!("{} {}", report.id, report.name).as_bytes()));
        Self { id, name: report.name.into(), groups: report.groups.into(), repositories }
    }

    /// Whether its containers count for the images of a repository.
    #[must_use]
    pub fn may_keep(&self, repository: &RepositoryName) -> bool {
        !Namespace::holds_data(repository.as_str())
            && self.repositories.as_ref().is_none_or(|permitted| permitted.contains(repository))
    }
}

pub(super) fn short_hash(bytes: &[u8]) -> u64 {
    u64::from_str_radix(&Digest::sha256(bytes).hex()[..16], 16).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The file of a machine, as 0.5.0 writes it.
    const STORED: &str = r#"{"id":7,"name":"a","groups":[{"image":"r.lan:5000/team/app:1","digests":["sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"],"namespace":"shop","workload":"deployment/web","running":2,"stopped":1,"since_ms":5}],"repositories":["team/app"]}"#;

    #[test]
    fn the_stored_form_stays_the_same() {
        let machine: Machine = serde_json::from_str(STORED).unwrap();
        assert_eq!(serde_json::to_string(&machine).unwrap(), STORED);
    }

    #[test]
    fn a_name_gives_its_tag_and_repositories() {
        let mut group = serde_json::from_str::<Machine>(STORED).unwrap().groups[0].clone();
        for (image, tag, repositories) in [
            ("r.lan:5000/team/app:1", Some("1"), "team/app r.lan_5000/team/app"),
            ("docker.io/library/app:2@sha256:00", Some("2"), "library/app docker.io/library/app app"),
            ("r.lan/app@sha256:00", None, "app r.lan/app"),
            ("sha256:00", None, ""),
        ] {
            group.image = image.into();
            assert_eq!(group.tag().as_ref().map(Tag::as_str), tag);
            let names = Vec::from_iter(group.named_repositories().iter().map(ToString::to_string));
            assert_eq!(names.join(" "), repositories);
        }
    }
}
