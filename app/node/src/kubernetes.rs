//! Reads objects from the API of the Kubernetes in which this process runs, as the service account of its pod.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_config as config;
use dockless_config::failure::Failure;
use dockless_registry::access::read_secret_file;
use dockless_runtime::{Runtime, timeout};
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Empty, Limited};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// Where the kubelet puts the files of the service account.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The time limit for a request.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// More than Kubernetes allows for an object.
const ANSWER_BYTES_MAX: usize = 4 << 20;

/// The pods in one answer, at about 10 KiB each.
const PODS_AT_ONCE: usize = 100;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// An object cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {path} from Kubernetes: {source}")]
pub struct ReadError {
    path: String,
    source: Error,
}

#[derive(Debug, thiserror::Error)]
#[error("the API answers {0}")]
struct Refusal(StatusCode);

impl ReadError {
    /// Whether Kubernetes says that the object does not exist.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        matches!(self.source.downcast_ref(), Some(Refusal(StatusCode::NOT_FOUND)))
    }
}

/// The API of Kubernetes.
pub struct Api {
    runtime: Runtime,
    origin: String,
}

impl Api {
    /// # Errors
    /// If this process runs in no pod.
    pub fn of_pod(runtime: Runtime) -> Result<Self, Failure> {
        let environment = config::environment()?;
        let variable = |name: &str| {
            let value = environment.iter().find(|(variable, _)| variable == name).map(|(_, value)| value);
            value.ok_or_else(|| {
                Failure::usage(format!("this process is not in a Kubernetes pod: {name} is not set"))
            })
        };
        let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
        let origin = if host.contains(':') {
            format!("https://[{host}]:{port}")
        } else {
            format!("https://{host}:{port}")
        };
        Ok(Self { runtime, origin })
    }

    /// An object of the group `apps` in the namespace of the pod, such as `statefulsets/NAME`.
    pub async fn workload(&self, path: &str) -> Result<Value, ReadError> {
        self.read("apis/apps/v1", path).await
    }

    /// The pods in the namespace that have these labels, such as `a=1,b=2`.
    pub async fn pods(&self, labels: &str) -> Result<Vec<Value>, ReadError> {
        let (mut pods, mut next) = (Vec::new(), String::new());
        loop {
            let query = form_urlencoded::Serializer::new(String::new())
                .extend_pairs([("labelSelector", labels), ("continue", next.as_str())])
                .finish();
            let page = self.read("api/v1", &format!("pods?limit={PODS_AT_ONCE}&{query}")).await?;
            pods.extend(page["items"].as_array().into_iter().flatten().cloned());
            page["metadata"]["continue"].as_str().unwrap_or_default().clone_into(&mut next);
            if next.is_empty() {
                return Ok(pods);
            }
        }
    }

    async fn read(&self, group: &str, path: &str) -> Result<Value, ReadError> {
        let read = async {
            // The kubelet renews these files.
            let disk = self.runtime.disk.clone();
            let read = move || {
                ["namespace", "token", "ca.crt"]
                    .map(|name| read_secret_file(&*disk, &Path::new(ACCOUNT).join(name)))
            };
            let [namespace, token, ca] = self.runtime.blocking("read the service account", read).await?;
            let url = format!("{}/{group}/namespaces/{}/{path}", self.origin, namespace?.trim());
            let tls = dockless_http::trusting(ca?.as_bytes())?;
            match get(&self.runtime, &url.parse()?, tls, Some(token?.trim())).await? {
                (StatusCode::OK, body) => Ok::<Value, Error>(serde_json::from_slice(&body)?),
                (status, _) => Err(Refusal(status).into()),
            }
        };
        read.await.map_err(|source| ReadError { path: path.to_owned(), source })
    }
}

/// Sends a GET to an address within the cluster, without a proxy.
///
/// # Errors
/// If there is no answer.
pub async fn get(
    runtime: &Runtime,
    url: &Uri,
    tls: Arc<ClientConfig>,
    token: Option<&str>,
) -> Result<(StatusCode, Bytes), Error> {
    let exchange = async {
        let authority = url.authority().ok_or("the address has no host")?;
        let (host, is_tls) = (authority.host().trim_matches(['[', ']']), url.scheme_str() == Some("https"));
        let stream =
            TcpStream::connect((host, url.port_u16().unwrap_or(if is_tls { 443 } else { 80 }))).await?;
        let mut sender = if is_tls {
            let name = ServerName::try_from(host.to_owned())?;
            dockless_http::handshake(runtime, TlsConnector::from(tls).connect(name, stream).await?).await?
        } else {
            dockless_http::handshake(runtime, stream).await?
        };
        let target = url.path_and_query().map_or("/", |target| target.as_str());
        let mut request = Request::get(target).header(header::HOST, authority.as_str());
        if let Some(token) = token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let (head, body) = sender.send_request(request.body(Empty::<Bytes>::new())?).await?.into_parts();
        Ok::<_, Error>((head.status, Limited::new(body, ANSWER_BYTES_MAX).collect().await?.to_bytes()))
    };
    timeout(&*runtime.clock, ANSWER_MAX, Box::pin(exchange)).await.map_err(|_| "no answer in time")?
}
