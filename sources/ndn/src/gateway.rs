//! The registry that `dockless ndn client` is for this machine: blobs come over NDN, everything else from the upstream
//! registry.

mod download;
mod forward;

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::Name;
use crate::protocol::blob::{BlobName, segments};
use crate::protocol::fetch::FetchLimits;
use bytes::Bytes;
use dockless_oci::digest::Algorithm;
use dockless_oci::endpoint::{Endpoint, parse_path};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Lru, Runtime, timeout};
use dockless_upstream::PublicBlobs;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use tokio::sync::Semaphore;

use crate::consumer::ObjectReader;
use crate::router::{Router, RouterSettings};
use download::Download;
use forward::Forward;

/// How long the first segment may take. After that the blob comes over HTTP.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(2);

/// Blobs that come over NDN at a time, each with up to 10 MB in memory. Engines pull three layers at once. Further blobs come
/// over HTTP.
const DOWNLOADS_MAX: usize = 32;

/// Blobs whose content over NDN was wrong, and repositories that everybody may read.
const REMEMBERED_MAX: usize = 1024;

/// An error in the body of a request or an answer. It ends the connection.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// The body of an answer.
pub type Body = UnsyncBoxBody<Bytes, BodyError>;

/// What a gateway is told.
#[derive(Clone, Debug)]
pub struct GatewaySettings {
    /// Scheme and host of the registry that has everything.
    pub upstream: String,
    /// Certificates in PEM format that are trusted for it, besides those of this machine.
    pub ca: Option<Vec<u8>>,
    /// What the names of blobs begin with.
    pub prefix: Name,
    /// The NDN router.
    pub router: RouterSettings,
    /// Limits of fetching.
    pub limits: FetchLimits,
    /// How long a blob may take over NDN. The rest of it comes over HTTP.
    pub time_max: Duration,
}

/// Answers the requests of container engines.
pub struct Gateway {
    runtime: Runtime,
    settings: GatewaySettings,
    forward: Forward,
    public: PublicBlobs,
    router: Router,
    downloads: Arc<Semaphore>,
    /// Repositories that everybody may read, as seen lately.
    public_repositories: Lru<String, ()>,
    /// Blobs that were wrong over NDN.
    distrusted: Lru<Digest, ()>,
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Gateway {
    /// Connects to nothing yet.
    ///
    /// # Errors
    /// If the upstream registry is written wrongly.
    pub fn new(runtime: Runtime, settings: GatewaySettings) -> Result<Arc<Self>, GatewayError> {
        let forward = Forward::new(&settings.upstream, settings.ca.as_deref())?;
        let address = format!("upstream={}", forward.origin()).parse();
        let address = address.map_err(GatewayError::Address)?;
        let upstream = dockless_upstream::Settings {
            ca: settings.ca.clone(),
            ..dockless_upstream::Settings::new(address)
        };
        let public = PublicBlobs::new(runtime.clone(), upstream).map_err(GatewayError::Upstream)?;
        Ok(Arc::new(Self {
            router: Router::new(runtime.clone(), settings.router.clone()),
            runtime,
            settings,
            forward,
            public,
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            public_repositories: Lru::new(REMEMBERED_MAX),
            distrusted: Lru::new(REMEMBERED_MAX),
        }))
    }

    /// Answers a request.
    pub async fn answer<B>(self: Arc<Self>, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes, Error: Into<BodyError>> + Send + Sync + 'static,
    {
        if request.uri().path() == "/robots.txt" {
            return Response::new(text("User-agent: *\nDisallow: /\n"));
        }
        if let Some((repository, digest)) = whole_blob(&request)
            && let Some(answer) = self.over_ndn(&request, &repository, &digest).await
        {
            return answer;
        }
        self.forward.send(request).await
    }

    /// The answer with a blob that comes over NDN; `None` if it has to come over HTTP.
    async fn over_ndn<B>(
        self: &Arc<Self>,
        request: &Request<B>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Option<Response<Body>> {
        if self.distrusted.get(digest).is_some() {
            return None;
        }
        let permit = self.downloads.clone().try_acquire_owned().ok()?;
        let size = self.public_size(request, repository, digest).await?;
        let consumer = self.router.get().await?;
        let sha256: Vec<u8> = digest.bytes().collect();
        let blob = BlobName { repository: repository.as_str().to_owned(), sha256: sha256.try_into().ok()? };
        let mut reader = consumer.open(blob.below(&self.settings.prefix), self.settings.limits);
        let first = match timeout(&*self.runtime.clock, FIRST_ANSWER_MAX, reader.next()).await {
            Ok(Ok(first)) => first,
            Ok(Err(error)) => {
                tracing::info!(%repository, %digest, %error, "cannot fetch a blob over NDN; falling back to HTTP");
                return None;
            }
            Err(_) => {
                tracing::info!(%repository, %digest, "no response over NDN for a blob; falling back to HTTP");
                self.router.back_off();
                return None;
            }
        };
        if !fits(&reader, size) {
            tracing::info!(%repository, %digest, "a blob has the wrong size over NDN; falling back to HTTP");
            return None;
        }
        let rest = self.forward.rest(request.uri().path(), request.headers());
        let body = Download::start(self.clone(), permit, digest.clone(), first, reader, rest, size);
        Some(answer(digest, size, body))
    }

    /// The size of a blob, if it may travel over NDN: everybody may read it, or the registry cannot be asked. `None` if
    /// it has to come over HTTP, `Some(None)` if the size is unknown.
    async fn public_size<B>(
        &self,
        request: &Request<B>,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Option<Option<u64>> {
        let repository = repository.as_str().to_owned();
        match self.public.size(&repository, digest.as_str()).await {
            Ok(Some(size)) => {
                self.public_repositories.insert(repository, ());
                Some(Some(size))
            }
            Ok(None) => None,
            Err(_) => {
                let is_anonymous = !request.headers().contains_key(header::AUTHORIZATION);
                (is_anonymous || self.public_repositories.get(&repository).is_some()).then_some(None)
            }
        }
    }
}

/// The repository and the digest, if the request is for a whole blob that NDN can name.
fn whole_blob<B>(request: &Request<B>) -> Option<(RepositoryName, Digest)> {
    let partly = [header::RANGE, header::IF_NONE_MATCH, header::IF_MATCH];
    if request.method() != Method::GET || partly.iter().any(|name| request.headers().contains_key(name)) {
        return None;
    }
    let Ok(Endpoint::Blob { repository, digest }) = parse_path(request.uri().path()) else { return None };
    let digest = Digest::parse(&digest).ok().filter(|digest| digest.algorithm() == Algorithm::Sha256)?;
    Some((repository, digest))
}

/// Whether the number of segments fits the size.
fn fits(reader: &ObjectReader, size: Option<u64>) -> bool {
    let Some((count, segment_bytes)) = reader.shape() else { return false };
    size.is_none_or(|size| {
        if count == 1 { size == segment_bytes as u64 } else { segments(size, segment_bytes.max(1)) == count }
    })
}

fn answer(digest: &Digest, size: Option<u64>, body: Body) -> Response<Body> {
    let mut answer = Response::new(body);
    let headers = answer.headers_mut();
    let fixed = |text: &'static str| HeaderValue::from_static(text);
    headers.insert(header::CONTENT_TYPE, fixed("application/octet-stream"));
    headers.insert("docker-distribution-api-version", fixed("registry/2.0"));
    headers.insert(header::ACCEPT_RANGES, fixed("bytes"));
    if let Some(size) = size {
        headers.insert(header::CONTENT_LENGTH, size.into());
    }
    headers.extend(HeaderValue::from_str(digest.as_str()).ok().map(|digest| (DIGEST, digest)));
    headers.extend(HeaderValue::from_str(&format!("\"{digest}\"")).ok().map(|tag| (header::ETAG, tag)));
    answer
}

const DIGEST: http::HeaderName = http::HeaderName::from_static("docker-content-digest");

/// A short body.
fn text(text: impl Into<Bytes>) -> Body {
    Full::new(text.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Why a gateway cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// The address of the upstream is not an HTTP URL.
    #[error("`{0}` is not the address of a registry; write it like `https://registry.lan:5000`")]
    InvalidUpstream(String),
    /// The URL is not valid for an upstream.
    #[error(transparent)]
    Address(dockless_upstream::UpstreamAddressError),
    /// A proxy variable is invalid.
    #[error(transparent)]
    Setup(#[from] dockless_http::SetupError),
    /// The client that forwards requests cannot be built.
    #[error(transparent)]
    Client(reqwest::Error),
    /// The client that checks whether blobs are public cannot be built.
    #[error(transparent)]
    Upstream(dockless_upstream::UpstreamSetupError),
}

/// The answer when the upstream registry cannot be reached, in the format of the registry API.
fn unreachable(why: &str) -> Response<Body> {
    let message = format!("the upstream registry cannot be reached: {why}");
    let error = serde_json::json!({ "errors": [{ "code": "UNKNOWN", "message": message }] });
    let mut answer = Response::new(text(error.to_string()));
    *answer.status_mut() = StatusCode::BAD_GATEWAY;
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

#[cfg(test)]
mod tests;
