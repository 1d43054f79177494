//! Passes requests on to the upstream registry.

use std::time::Duration;

use bytes::Bytes;
use dockless_http::{ClientOptions, ResumedBody, range_from};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use reqwest::Url;
use reqwest::redirect::Policy;

use super::{Body, BodyError, GatewayError, unreachable};

/// How long it may take to connect.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// How long an answer may stand still.
pub(super) const STALL_MAX: Duration = Duration::from_secs(60);

/// Headers that belong to one connection (RFC 9110, section 7.6.1), and the name of the host.
const OF_CONNECTION: [HeaderName; 8] = [
    header::CONNECTION,
    header::HOST,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// The upstream registry.
pub(super) struct Forward {
    origin: Url,
    /// Follows redirects, for requests without a body.
    following: reqwest::Client,
    plain: reqwest::Client,
}

/// A blob of the upstream registry, of which a part is missing.
pub(super) struct Rest {
    client: reqwest::Client,
    url: Url,
    headers: HeaderMap,
}

impl Forward {
    pub(super) fn new(upstream: &str, ca: Option<&[u8]>) -> Result<Self, GatewayError> {
        let wrong = || GatewayError::InvalidUpstream(upstream.to_owned());
        let mut origin = Url::parse(upstream).map_err(|_| wrong())?;
        if !matches!(origin.scheme(), "http" | "https") || origin.host_str().is_none() {
            return Err(wrong());
        }
        if origin.path() != "/" {
            tracing::warn!(%upstream, "the path of the upstream registry is ignored");
        }
        origin.set_path("/");
        origin.set_query(None);
        let client = |policy| {
            let builder = dockless_http::client(ClientOptions { ca, ..ClientOptions::default() });
            builder.map(|builder| builder.redirect(policy).connect_timeout(CONNECT_MAX))
        };
        let build = |builder: reqwest::ClientBuilder| builder.build().map_err(GatewayError::Client);
        let following = build(client(Policy::default())?.read_timeout(STALL_MAX))?;
        // An upload may last long before the answer begins.
        Ok(Self { origin, following, plain: build(client(Policy::none())?)? })
    }

    /// Scheme and host of the registry.
    pub(super) fn origin(&self) -> &Url {
        &self.origin
    }

    fn url(&self, path_and_query: &str) -> Url {
        let mut url = self.origin.clone();
        let (path, query) = path_and_query
            .split_once('?')
            .map_or((path_and_query, None), |(path, query)| (path, Some(query)));
        url.set_path(path);
        url.set_query(query);
        url
    }

    /// Sends a request and returns the answer.
    pub(super) async fn send<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes, Error: Into<BodyError>> + Send + Sync + 'static,
    {
        let (parts, body) = request.into_parts();
        let url = self.url(parts.uri.path_and_query().map_or("/", |path| path.as_str()));
        let reads = matches!(parts.method, Method::GET | Method::HEAD);
        let client = if reads { &self.following } else { &self.plain };
        let mut sent = client.request(parts.method, url).headers(own_headers(&parts.headers));
        if !reads {
            sent = sent.body(reqwest::Body::wrap(body));
        }
        match sent.send().await {
            Ok(answer) => self.translate(answer),
            Err(error) => unreachable(&plain(&error)),
        }
    }

    fn translate(&self, answer: reqwest::Response) -> Response<Body> {
        let (mut parts, body) = Response::<reqwest::Body>::from(answer).into_parts();
        parts.headers = own_headers(&parts.headers);
        parts.version = http::Version::HTTP_11;
        // Uploads go on where they began: here.
        let location = parts.headers.get(header::LOCATION).and_then(|location| location.to_str().ok());
        let location = location.and_then(|location| Url::parse(location).ok());
        if let Some(location) = location.filter(|location| location.origin() == self.origin.origin())
            && let Ok(relative) = HeaderValue::from_str(&path_and_query(&location))
        {
            parts.headers.insert(header::LOCATION, relative);
        }
        Response::from_parts(parts, body.map_err(Into::into).boxed_unsync())
    }

    /// The rest of a blob, with the rights of the request for it.
    pub(super) fn rest(&self, path: &str, headers: &HeaderMap) -> Rest {
        let mut headers = own_headers(headers);
        headers.remove(header::CONTENT_LENGTH);
        Rest { client: self.following.clone(), url: self.url(path), headers }
    }
}

impl Rest {
    /// The bytes from `offset` on; `None` if there are none.
    pub(super) async fn after(&self, offset: u64) -> Result<Option<ResumedBody<reqwest::Body>>, BodyError> {
        let request =
            self.client.get(self.url.clone()).headers(self.headers.clone()).headers(range_from(offset));
        let response = request.send().await.map_err(|error| plain(&error))?;
        match response.status() {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => {
                Ok(Some(ResumedBody::new(response.into(), offset, u64::MAX)?))
            }
            StatusCode::RANGE_NOT_SATISFIABLE => Ok(None),
            status => Err(format!("the registry answers {status}").into()),
        }
    }
}

fn path_and_query(url: &Url) -> String {
    url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()))
}

fn own_headers(headers: &HeaderMap) -> HeaderMap {
    let own = headers.iter().filter(|(name, _)| !OF_CONNECTION.contains(name) && *name != header::EXPECT);
    own.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// What went wrong, without the address: that may hold a signature.
fn plain(error: &reqwest::Error) -> String {
    dockless_http::root_cause(error).to_string()
}
