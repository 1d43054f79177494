//! What web pages may do on the registry's port, and CORS for the allowed origins.

use dockless_common::body::response::ResponseBody;
use dockless_common::browser::{Arrival, Initiator, is_embedded};
use dockless_common::connection::proxy::RequestOrigin;
use dockless_common::connection::{Connection, Peer, Scheme};
use dockless_common::error::ApiError;
use dockless_common::query::percent_decode;
use dockless_common::reply;
use dockless_oci::ErrorCode;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use super::Handler;

const METHODS: HeaderValue = HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE");

/// Response headers that a page of an allowed origin may read. `*` does not apply to requests with credentials.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "Docker-Content-Digest, Docker-Distribution-Api-Version, Docker-Upload-Uuid, Content-Range, ETag, Link, \
     Location, OCI-Filters-Applied, OCI-Subject, Range, Retry-After, Warning, WWW-Authenticate, X-Request-Id",
);

/// How long a browser may cache a preflight response, in seconds.
const PREFLIGHT_AGE: HeaderValue = HeaderValue::from_static("600");

impl Handler {
    /// Who caused a request.
    pub(super) fn initiator(
        &self,
        parts: &Parts,
        connection: &Connection,
        origin: &RequestOrigin,
    ) -> Initiator {
        // A proxy decides itself which hosts it serves. On loopback, it cannot be told from a browser.
        let is_proxy = match connection.peer {
            Peer::Tcp(peer) => !peer.ip().to_canonical().is_loopback() && self.proxies.trusts(peer.ip()),
            Peer::Unix | Peer::Member(_) | Peer::Guest(_) => true,
        };
        // A browser has no credentials for a rebound name.
        let changes_need_login =
            self.access.required() && !self.settings.anonymous_writes && !self.access.has_anonymous_writes();
        let arrival = Arrival {
            any_host: connection.scheme == Scheme::Https || is_proxy || changes_need_login,
            outer_hosts: [origin.host.as_deref(), self.settings.public_host()],
        };
        match self.guard.initiator(parts, arrival) {
            // The console acts on a cookie, so it is open to no other origin.
            Initiator::AllowedOrigin(_) if connection.objects.is_none() && !is_api(parts) => {
                Initiator::OtherOrigin
            }
            initiator => initiator,
        }
    }
}

fn is_api(parts: &Parts) -> bool {
    let path = percent_decode(parts.uri.path(), false).unwrap_or_default();
    path == "/v2" || path == "/token" || path.starts_with("/v2/") || path.starts_with("/api/v1/")
}

/// The response to a request that is not routed: a refusal, or the answer to a CORS preflight.
pub(super) fn intercept(initiator: &Initiator, parts: &Parts) -> Option<Response<ResponseBody>> {
    let message = match initiator {
        Initiator::Direct => return None,
        Initiator::AllowedOrigin(_) => return (parts.method == Method::OPTIONS).then(|| preflight(parts)),
        Initiator::OtherOrigin => {
            let reads = parts.method == Method::GET || parts.method == Method::HEAD;
            // Links work. The browser keeps other responses from the page, unless it embeds them.
            if reads && !(is_embedded(&parts.headers) && is_api(parts)) {
                return None;
            }
            "the request was sent by a page of another site; `http.allowed_origins` opens the APIs to such pages"
                .to_owned()
        }
        Initiator::UnknownHost(name) => format!(
            "{name} is not known as a name of this node, so another web site may be using it (DNS rebinding): add it \
             to `http.allowed_hosts`, or use HTTPS or the node's address"
        ),
    };
    Some(ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message).into_response())
}

fn preflight(parts: &Parts) -> Response<ResponseBody> {
    let mut response = reply::empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, METHODS);
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_AGE);
    if let Some(requested) = parts.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, requested.clone());
    }
    response
}

/// Sets the CORS headers of a node that allows some origins.
pub(super) fn set_cors_headers(headers: &mut HeaderMap, initiator: Initiator) {
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
    if let Initiator::AllowedOrigin(origin) = initiator {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
    }
}
