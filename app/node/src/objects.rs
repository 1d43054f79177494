//! Object storage on a port of its own.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use dockless_api::{AuditDetails, ObjectAnswer, ObjectApi, ObjectBody, ObjectData};
use dockless_cluster::Cluster;
use dockless_config::failure::Failure;
use dockless_config::{ConfigError, Settings};
use dockless_registry::access::Caller;
use dockless_registry::{Access, Registry};
use dockless_runtime::{ProblemKind, Runtime, Worker, async_trait};
use dockless_s3::{Answer, ChangedKeys, Data, Expired, Parts, S3Service};
use http::{Request, Response};

use super::bind::{self, Bound};

/// The time from the start to the first run of lifecycle rules. A cluster has a leader by then.
const FIRST_EXPIRY: Duration = Duration::from_secs(60);

/// The time between two runs. The rules count in days.
const EXPIRE_EVERY: Duration = Duration::from_secs(60 * 60);

const EXPIRY: ProblemKind = ProblemKind::warning(
    "lifecycle",
    "cannot apply the lifecycle rules of buckets",
    "expired objects stay until an attempt succeeds",
    "remove the cause",
);

/// Opens its sockets, if there are any.
///
/// # Errors
/// As [`bind::bind`].
pub(super) async fn bind(runtime: &Runtime, settings: &Settings) -> Result<Vec<Bound>, Failure> {
    if settings.s3.listen.is_empty() {
        Ok(Vec::new())
    } else {
        bind::bind(runtime, &settings.s3.listen, Vec::new(), false).await
    }
}

/// Creates the handler of the requests. It also applies the lifecycle rules of buckets; in a cluster, the leader does.
///
/// # Errors
/// An access key cannot be read, or would protect nothing.
pub(super) fn open(
    runtime: &Runtime,
    settings: &Settings,
    registry: &Registry,
    access: &Arc<Access>,
    cluster: Arc<Cluster>,
) -> Result<Arc<dyn ObjectApi>, Failure> {
    let keys = settings.access_keys(&*runtime.disk)?;
    if !keys.is_empty() && !settings.s3.listen.is_empty() && !access.required() {
        // Checking them on this port would not help: the registry serves the same buckets as repositories.
        let text = "`s3.keys` would protect nothing: this node has no users, so everybody may read and delete \
                    its buckets; add users with `access.htpasswd` or `access.accounts`, or remove `s3.keys`";
        return Err(ConfigError::Contradiction(text.to_owned()).into());
    }
    let domains = settings.s3.domains.clone();
    let parts =
        Parts { registry: registry.clone(), access: access.clone(), runtime: runtime.clone(), keys, domains };
    let objects = Arc::new(Objects(S3Service::new(parts)));
    if !settings.s3.listen.is_empty() && !settings.read_only {
        Worker::every(runtime, "applying lifecycle rules", EXPIRE_EVERY)
            .first_after(FIRST_EXPIRY)
            .reporting(&EXPIRY)
            .spawn(&objects, move |objects| {
                let is_leader = cluster.delivers();
                async move { if is_leader { objects.expire().await } else { Ok(()) } }
            });
    }
    Ok(objects)
}

/// Connects the service with the HTTP server.
#[derive(Debug)]
struct Objects(S3Service);

impl Objects {
    async fn expire(&self) -> Result<(), impl Display + use<>> {
        self.0.expire().await.map(|Expired { objects, versions, uploads }| {
            if objects + versions + uploads > 0 {
                tracing::info!(
                    objects,
                    versions,
                    uploads,
                    "deleted expired objects and uploads by the lifecycle rules of buckets"
                );
            }
        })
    }
}

#[async_trait]
impl ObjectApi for Objects {
    async fn answer(&self, request: Request<ObjectBody>) -> ObjectAnswer {
        let Answer { mut response, subject } = self.0.answer(request).await;
        if let Some(ChangedKeys(keys)) = response.extensions_mut().remove() {
            response.extensions_mut().insert(AuditDetails::of_keys(keys));
        }
        ObjectAnswer { response: response.map(data), subject }
    }

    async fn answer_older(
        &self,
        caller: &Caller,
        path: &str,
        request: Request<ObjectBody>,
    ) -> Response<ObjectData> {
        self.0.answer_older(caller, path, request).await.map(data)
    }
}

fn data(data: Data) -> ObjectData {
    match data {
        Data::Memory(bytes) => ObjectData::Memory(bytes),
        Data::Blobs(ranges) => ObjectData::Blobs(ranges),
        Data::Stream(length, stream) => ObjectData::Stream(length, stream),
    }
}
