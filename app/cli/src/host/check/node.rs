//! What a node answers to this machine. No credentials are sent.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_common::probe::{Audience, NEEDS_LOGIN, Probe};
use dockless_common::reply::DOCKER_CONTENT_DIGEST;
use dockless_config::failure::{Exit, Failure};
use dockless_http::TlsConfig;
use dockless_oci::{Digest, Platform, RepositoryName};
use dockless_runtime::{Runtime, timeout};
use http::response::Parts;
use http::{Request, StatusCode, Uri, header};
use http_body_util::Empty;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use crate::admin_client::remote::installed_authority;
use crate::host::mirror::clients::{Node, Registry};

/// The time limit of a request. Short, because a user waits for it.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// A node that answers.
pub(crate) struct AskedNode {
    pub(crate) address: Node,
    pub(super) has_logins: bool,
}

/// An image that an engine gets only with the node as its mirror.
pub(super) struct MirroredProbe {
    /// By its digest, so that no other registry can send something else.
    pub(super) image: String,
    /// One that needs a login, if the real images of that registry do.
    pub(super) private: Option<String>,
}

impl AskedNode {
    /// Fails unless a registry answers at exactly this address.
    pub(crate) async fn ask(address: &Node) -> Result<Self, Failure> {
        let node = Self::ask_with_either_scheme(address).await?;
        if node.address != *address {
            return Err(Failure::usage(format!("the node at {} accepts only HTTPS", address.host))
                .hint(format!("give `--node {}`", node.address.url())));
        }
        Ok(node)
    }

    /// As [`AskedNode::ask`], but changes to HTTPS if the node demands that.
    pub(crate) async fn ask_with_either_scheme(address: &Node) -> Result<Self, Failure> {
        let mut address = address.clone();
        let mut answer = head(&address, "/v2/", dockless_http::trusting_any().ok()).await;
        if !address.https && answer.as_ref().is_ok_and(|answer| answer.status == StatusCode::BAD_REQUEST) {
            address.https = true;
            answer = head(&address, "/v2/", dockless_http::trusting_any().ok()).await;
        }
        let why = match answer.map(|answer| answer.status) {
            Ok(StatusCode::OK) => return Ok(Self { address, has_logins: false }),
            Ok(StatusCode::UNAUTHORIZED) => return Ok(Self { address, has_logins: true }),
            Ok(status) => format!("`/v2/` has the status {status}"),
            Err(error) => error.to_string(),
        };
        Err(Failure {
            exit: Exit::Unreachable,
            message: format!("no node answers at {}: {why}", address.url()),
            hint: Some("start it with `dockless serve`, or name its machine with `--node`".to_owned()),
        })
    }

    /// Whether the system or `dockless trust` vouches for its certificate, or it needs none.
    pub(super) async fn is_trusted(&self) -> bool {
        let authority = installed_authority(&self.address.url()).unwrap_or_default();
        head(&self.address, "/v2/", dockless_http::also_trusting(authority.as_deref(), None).ok())
            .await
            .is_ok()
    }

    /// A new probe under the node's own name.
    pub(super) fn probe(&self, audience: Audience) -> String {
        format!("{}/{}:latest", self.address.host, new_name(audience))
    }

    /// A new probe under the name of a registry. `None` if the node does not serve it.
    pub(super) async fn mirrored_probe(&self, registry: &Registry) -> Option<MirroredProbe> {
        let registry = registry.example();
        let name = format!("library/{}", new_name(Audience::Everybody));
        let answer = self.manifest(&format!("{}/{name}", registry.there())).await?;
        let digest = Digest::parse(answer.headers.get(DOCKER_CONTENT_DIGEST)?.to_str().ok()?).ok()?;
        let private =
            if answer.headers.contains_key(NEEDS_LOGIN) { self.private_probe(&registry).await } else { None };
        Some(MirroredProbe { image: format!("{}/{name}@{digest}", registry.0), private })
    }

    /// A new probe for users under the name of a registry. `None` if everybody gets it.
    async fn private_probe(&self, registry: &Registry) -> Option<String> {
        let name: RepositoryName = format!("library/{}", new_name(Audience::Users)).parse().ok()?;
        let answer = self.manifest(&format!("{}/{name}", registry.there())).await;
        if answer.is_some_and(|answer| answer.status == StatusCode::OK) {
            return None;
        }
        let digest = Digest::sha256(&Probe::named(&name)?.image(&self.address.host).manifest);
        Some(format!("{}/{name}@{digest}", registry.0))
    }

    async fn manifest(&self, repository: &str) -> Option<Parts> {
        let path = format!("/v2/{repository}/manifests/latest");
        head(&self.address, &path, dockless_http::trusting_any().ok()).await.ok()
    }
}

fn new_name(audience: Audience) -> String {
    Probe::new_name(audience, Platform::own_architecture(), &*Runtime::real().entropy)
}

async fn head(node: &Node, path: &str, tls: Option<TlsConfig>) -> io::Result<Parts> {
    let runtime = Runtime::real();
    let exchange = async {
        let stream = dockless_http::connect(&node.url()).await?;
        let sender = if node.https {
            let url: Uri = node.url().parse().map_err(io::Error::other)?;
            let name = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
            let name = ServerName::try_from(name).map_err(io::Error::other)?;
            let tls = tls.ok_or_else(|| io::Error::other("cannot set up TLS"))?;
            let stream = TlsConnector::from(Arc::new(tls)).connect(name, stream).await?;
            dockless_http::handshake(&runtime, stream).await
        } else {
            dockless_http::handshake(&runtime, stream).await
        };
        let request = Request::head(path).header(header::HOST, &node.host).body(Empty::<Bytes>::new());
        let answer = sender.map_err(io::Error::other)?.send_request(request.map_err(io::Error::other)?).await;
        Ok(answer.map_err(io::Error::other)?.into_parts().0)
    };
    let answer = timeout(&*runtime.clock, ANSWER_MAX, Box::pin(exchange)).await;
    answer.map_err(|_| io::Error::other(format!("no response within {} s", ANSWER_MAX.as_secs())))?
}
