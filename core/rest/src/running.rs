//! Which images run where.

use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::fleet::runs_on;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The path to which an agent or guest posts the report of its containers.
pub const CONTAINERS_PATH: &str = "/agent/v1/containers";

/// The number of machines that a sentence names.
const NAMED_MAX: usize = 10;

/// A page of the images that have containers, sorted by repository.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Running {
    pub images: Vec<RunningImage>,
    /// Why images may be missing, one sentence for each cause.
    pub gaps: Vec<String>,
    /// If the list continues, the `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The containers that were created from one image by one tag.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunningImage {
    /// `REPOSITORY:TAG` or `REPOSITORY`. If the registry does not have the image, the machines' name for it.
    pub name: String,
    /// Null if the registry does not have the image. Only administrators get such images.
    pub repository: Option<RepositoryName>,
    /// The tag by which the containers were created.
    pub tag: Option<Tag>,
    pub digest: Digest,
    /// Whether that tag has another image now, or none.
    pub tag_has_moved: bool,
    pub machine_count: usize,
    /// The number of containers that are running.
    pub running: u64,
    /// The number of containers that are stopped.
    pub stopped: u64,
    /// When the oldest container was created, in milliseconds since 1970.
    pub since_ms: u64,
    /// Where they are. Only administrators get this list.
    pub places: Vec<Place>,
}

/// The containers of one workload on one machine.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Place {
    /// Its host name.
    pub machine: String,
    /// The namespace in Kubernetes, or the project of Compose.
    pub namespace: Option<String>,
    /// Such as `deployment/shop`, a service of Compose, or the name of a container.
    pub workload: Option<String>,
    /// The number of containers that are running.
    pub running: u64,
    /// The number of containers that are stopped.
    pub stopped: u64,
    /// When the oldest was created, in milliseconds since 1970.
    pub since_ms: u64,
    /// The time of the machine's last report, if that was over five minutes ago.
    pub silent_since_ms: Option<u64>,
}

impl Place {
    /// `NAMESPACE/WORKLOAD`, or what is known of that.
    #[must_use]
    pub fn owner(&self) -> String {
        Vec::from_iter(self.namespace.iter().chain(&self.workload).map(String::as_str)).join("/")
    }
}

/// `2 running, 1 stopped`.
#[must_use]
pub fn containers(running: u64, stopped: u64) -> String {
    match (running, stopped) {
        (_, 0) => format!("{running} running"),
        (0, _) => format!("{stopped} stopped"),
        _ => format!("{running} running, {stopped} stopped"),
    }
}

/// The machines on which an image runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RunsOn {
    /// The number of machines that have containers of it.
    pub machine_count: usize,
    /// Their names. Only administrators get them.
    pub machines: Vec<String>,
}

impl RunsOn {
    /// `runs on 12 machines: a, b, …`; `None` if there are none.
    #[must_use]
    pub fn in_words(&self) -> Option<String> {
        if self.machine_count == 0 {
            return None;
        }
        let mut text = runs_on(self.machine_count);
        if !self.machines.is_empty() {
            text = format!("{text}: {}", self.machines[..self.machines.len().min(NAMED_MAX)].join(", "));
        }
        if self.machines.len() > NAMED_MAX {
            text.push_str(", ...");
        }
        Some(text)
    }
}

/// The result of forgetting a machine.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ForgottenMachines {
    /// The number of machines that had the name.
    pub machines: usize,
}
