//! The containers of an engine, stopped ones included.
//!
//! The image of a container never changes, but the engine may forget it: its tag can move, and the image can be removed.
//! So a container keeps the name and the digests with which it was first listed.

use std::collections::BTreeMap;

use dockless_oci::Digest;
use serde::{Deserialize, Serialize};

use crate::name::EngineName;

/// The containers of one engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerList {
    /// The engine's name for its machine. A node in a container has another host name each time that is created.
    pub host_name: Option<String>,
    pub containers: Containers,
}

/// By their ids.
pub(crate) type Containers = BTreeMap<String, Container>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    pub image: ContainerImage,
    /// The namespace in Kubernetes, or the project of Compose.
    pub namespace: Option<String>,
    /// Such as `deployment/shop`, a service of Compose, or the name of the container.
    pub workload: Option<String>,
    /// In milliseconds since 1970.
    pub created_ms: u64,
    pub is_running: bool,
}

/// The image from which a container was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerImage {
    /// With its host.
    pub name: String,
    /// Those of its index or manifest in registries, and then the engine's id for it.
    pub digests: Vec<Digest>,
}

impl ContainerImage {
    /// `ids` are digests, or names with a digest. `None` if neither they nor the name have any.
    pub(crate) fn new<'a>(name: &'a str, ids: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let mut digests = Vec::new();
        for text in name.split_once('@').map(|(_, digest)| digest).into_iter().chain(ids) {
            let digest = parse_id(text.rsplit('@').next().unwrap_or(text));
            digests.extend(digest.filter(|digest| !digests.contains(digest)));
        }
        let name = match EngineName::parse(name) {
            Some(parsed) if parse_id(name).is_none() => parsed.to_string(),
            _ => name.to_owned(),
        };
        (!digests.is_empty()).then_some(Self { name, digests })
    }
}

/// An id of an image. podman may omit the algorithm.
pub(crate) fn parse_id(text: &str) -> Option<Digest> {
    Digest::parse(text).or_else(|_| Digest::parse(&format!("sha256:{text}"))).ok()
}

/// The namespace and the workload in the labels of a container that Kubernetes or Compose has created.
pub(crate) fn owner(labels: &BTreeMap<String, String>) -> Option<(String, String)> {
    if let Some(pod) = labels.get("io.kubernetes.pod.name") {
        return Some((labels.get("io.kubernetes.pod.namespace")?.clone(), workload_of_pod(pod, labels)));
    }
    let service = labels.get("com.docker.compose.service")?;
    Some((labels.get("com.docker.compose.project")?.clone(), service.clone()))
}

/// Each controller labels its pods, and names them after itself. Asking the API server would need a permission.
fn workload_of_pod(pod: &str, labels: &BTreeMap<String, String>) -> String {
    let controller = pod.rsplit_once('-').map_or(pod, |(name, _)| name);
    if let Some(job) = labels.get("batch.kubernetes.io/job-name").or(labels.get("job-name")) {
        format!("job/{job}")
    } else if labels.contains_key("statefulset.kubernetes.io/pod-name") {
        format!("statefulset/{controller}")
    } else if labels.contains_key("pod-template-generation") {
        format!("daemonset/{controller}")
    } else if let Some(hash) = labels.get("pod-template-hash")
        && let Some(deployment) = controller.strip_suffix(&format!("-{hash}"))
    {
        format!("deployment/{deployment}")
    } else {
        format!("pod/{pod}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_labels_of_a_pod_name_its_workload() {
        for (pod, label, value, workload) in [
            ("my-shop-7d9c6b-x2x4z", "pod-template-hash", "7d9c6b", "deployment/my-shop"),
            ("my-db-0", "statefulset.kubernetes.io/pod-name", "my-db-0", "statefulset/my-db"),
            ("my-agent-x2x4z", "pod-template-generation", "1", "daemonset/my-agent"),
            ("report-2901-x2x4z", "batch.kubernetes.io/job-name", "report-2901", "job/report-2901"),
            ("my-pod", "run", "my-pod", "pod/my-pod"),
        ] {
            let labels =
                [("io.kubernetes.pod.name", pod), ("io.kubernetes.pod.namespace", "a"), (label, value)];
            let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            assert_eq!(owner(&labels), Some(("a".to_owned(), workload.to_owned())));
        }
    }

    #[test]
    fn an_image_gets_its_host_and_each_digest_once() {
        let [index, config] = ["index", "config"].map(|text| Digest::sha256(text.as_bytes()));
        let pulled = format!("app@{index}");
        let image = ContainerImage::new("app", [&*pulled, index.as_str(), config.hex(), ""]).unwrap();
        assert_eq!((&*image.name, image.digests), ("docker.io/library/app:latest", vec![index, config]));
        assert_eq!(ContainerImage::new("app", [""]), None);
    }
}
