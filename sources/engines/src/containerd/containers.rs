//! Lists the containers of containerd.
//!
//! Its own record of a container has only the name of the image, whose tag may have moved. For those of Kubernetes, its
//! CRI service knows the image itself, and the pod. The numbers in the messages are those of the `.proto` files.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Debug;

use prost::Message;

use super::KUBERNETES;
use super::grpc::{CallError, Scope};
use super::messages::List;
use super::services::{LIST_BYTES_MAX, Services};
use crate::containers::{Container, ContainerImage, Containers, owner};

/// `containers.v1.Container`.
#[derive(Message)]
struct Record {
    #[prost(string, tag = 1)]
    id: String,
    #[prost(btree_map = "string, string", tag = 2)]
    labels: BTreeMap<String, String>,
    #[prost(string, tag = 3)]
    image: String,
    #[prost(message, required, tag = 8)]
    created: Timestamp,
}

#[derive(Message)]
struct Timestamp {
    #[prost(uint64, tag = 1)]
    seconds: u64,
}

/// `v1.types.Process`.
#[derive(Message)]
struct Task {
    #[prost(string, tag = 2)]
    id: String,
    #[prost(int32, tag = 4)]
    status: i32,
}

/// The values of `status` for running, paused and pausing.
const TASK_IS_ALIVE: [i32; 3] = [2, 4, 5];

/// `runtime.v1.Container`.
#[derive(Message)]
struct PodContainer {
    #[prost(string, tag = 1)]
    id: String,
    #[prost(string, tag = 2)]
    pod: String,
    #[prost(message, required, tag = 4)]
    image: ImageSpec,
    #[prost(string, tag = 5)]
    image_ref: String,
    #[prost(int32, tag = 6)]
    state: i32,
    #[prost(string, tag = 10)]
    image_id: String,
}

const CONTAINER_RUNNING: i32 = 1;

/// `runtime.v1.ImageSpec`.
#[derive(Message)]
struct ImageSpec {
    /// The name in the specification of the pod.
    #[prost(string, tag = 18)]
    user_specified: String,
}

/// `runtime.v1.PodSandbox`.
#[derive(Message)]
struct Pod {
    #[prost(string, tag = 1)]
    id: String,
    #[prost(int32, tag = 3)]
    state: i32,
    #[prost(btree_map = "string, string", tag = 5)]
    labels: BTreeMap<String, String>,
}

const POD_READY: i32 = 0;

/// `runtime.v1.Image`.
#[derive(Message)]
struct PodImage {
    #[prost(string, tag = 1)]
    id: String,
    #[prost(string, repeated, tag = 3)]
    pulled_as: Vec<String>,
}

/// What the CRI service knows, by id.
#[derive(Default)]
struct Cri {
    containers: HashMap<String, PodContainer>,
    pods: HashMap<String, Pod>,
    images: Vec<PodImage>,
}

impl Cri {
    fn is_running(&self, id: &str) -> Option<bool> {
        let of_container = self.containers.get(id).map(|container| container.state == CONTAINER_RUNNING);
        of_container.or(self.pods.get(id).map(|pod| pod.state == POD_READY))
    }

    fn image_of(&self, record: &Record) -> Option<ContainerImage> {
        let PodContainer { image, image_ref, image_id, .. } = self.containers.get(&record.id)?;
        let stored = self.images.iter().find(|one| one.id == *image_ref || one.id == *image_id);
        let pulled_as = stored.iter().flat_map(|stored| &stored.pulled_as);
        let name = if image.user_specified.is_empty() { &record.image } else { &image.user_specified };
        ContainerImage::new(name, pulled_as.chain([image_ref, image_id]).map(String::as_str))
    }

    /// The namespace and the workload. The sandboxes of pods have none, so that a machine reports them as one group.
    fn owner_of(&self, record: &Record) -> (Option<String>, Option<String>) {
        if self.pods.contains_key(&record.id) {
            return (None, None);
        }
        let pod = self.containers.get(&record.id).and_then(|container| self.pods.get(&container.pod));
        let (namespace, workload) = owner(pod.map_or(&record.labels, |pod| &pod.labels)).unzip();
        let name = record.labels.get("nerdctl/name").unwrap_or(&record.id);
        (namespace, workload.or(Some(name.clone())))
    }
}

/// Only the images of containers that are not `known` are looked up.
pub(super) async fn list(services: &Services, known: &Containers) -> Result<Containers, CallError> {
    let mut containers = Containers::new();
    for namespace in services.namespaces().await? {
        let scope = Scope::from(&*namespace);
        let mut records: Vec<Record> =
            items(services, scope, "/containerd.services.containers.v1.Containers/List").await?;
        // docker keeps the images of its containers to itself.
        records.retain(|record| !record.image.is_empty());
        let mut cri = Cri::default();
        if namespace == KUBERNETES && !records.is_empty() {
            let has_new = records.iter().any(|record| !known.contains_key(&record.id));
            cri = match ask_cri(services, has_new).await {
                // The service is switched off.
                Err(CallError::Refused(_)) if !has_pods(&records) => Cri::default(),
                cri => cri?,
            };
        }
        let mut alive = HashSet::new();
        if records.iter().any(|record| cri.is_running(&record.id).is_none()) {
            let tasks: Vec<Task> = items(services, scope, "/containerd.services.tasks.v1.Tasks/List").await?;
            alive.extend(
                tasks.into_iter().filter(|task| TASK_IS_ALIVE.contains(&task.status)).map(|task| task.id),
            );
        }
        for record in records {
            let created_ms = record.created.seconds.saturating_mul(1000);
            // The users of `ctr` choose ids themselves, and use them again.
            let id = if namespace == KUBERNETES {
                record.id.clone()
            } else {
                format!("{namespace}/{}/{created_ms}", record.id)
            };
            let image =
                match known.get(&id).map(|known| known.image.clone()).or_else(|| cri.image_of(&record)) {
                    Some(image) => Some(image),
                    None => image_by_name(services, &namespace, &record.image).await?,
                };
            let Some(image) = image else { continue };
            let is_running = cri.is_running(&record.id).unwrap_or(alive.contains(&record.id));
            let (namespace, workload) = cri.owner_of(&record);
            containers.insert(id, Container { image, namespace, workload, created_ms, is_running });
        }
    }
    Ok(containers)
}

fn has_pods(records: &[Record]) -> bool {
    records.iter().any(|record| record.labels.contains_key("io.cri-containerd.kind"))
}

async fn image_by_name(
    services: &Services,
    namespace: &str,
    name: &str,
) -> Result<Option<ContainerImage>, CallError> {
    let named = services.image(namespace, name).await?;
    Ok(ContainerImage::new(name, named.iter().map(|named| named.target.as_str())))
}

async fn ask_cri(services: &Services, with_images: bool) -> Result<Cri, CallError> {
    let scope = Scope::default();
    let containers: Vec<PodContainer> =
        items(services, scope, "/runtime.v1.RuntimeService/ListContainers").await?;
    let pods: Vec<Pod> = items(services, scope, "/runtime.v1.RuntimeService/ListPodSandbox").await?;
    let mut images = Vec::new();
    if with_images {
        images = items(services, scope, "/runtime.v1.ImageService/ListImages").await?;
    }
    Ok(Cri {
        containers: containers.into_iter().map(|container| (container.id.clone(), container)).collect(),
        pods: pods.into_iter().map(|pod| (pod.id.clone(), pod)).collect(),
        images,
    })
}

async fn items<T: Message + Default + Debug>(
    services: &Services,
    scope: Scope<'_>,
    path: &str,
) -> Result<Vec<T>, CallError> {
    let bytes = services.0.call_undecoded(scope, path, &(), LIST_BYTES_MAX).await?;
    Ok(List::decode(bytes).map_err(|error| services.0.failed(error))?.items)
}
