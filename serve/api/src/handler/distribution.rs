//! Where a node that replaces CNCF distribution answers as that registry does: below a prefix, with Basic challenges, and
//! on a debug port.

use dockless_common::body::response::ResponseBody;
use dockless_common::connection::{Connection, Peer};
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::ErrorCode;
use http::request::Parts;
use http::{Response, StatusCode, header};

use super::Handler;

const FORWARDED_PREFIX: header::HeaderName = header::HeaderName::from_static("x-forwarded-prefix");

impl Handler {
    /// Removes the configured prefix from a request, as a proxy would. Returns the prefix if the request had it.
    pub(super) fn strip_prefix(&self, parts: &mut Parts) -> Option<&str> {
        let prefix = self.settings.prefix.as_deref()?;
        let rest =
            parts.uri.path_and_query()?.as_str().strip_prefix(prefix).filter(|rest| rest.starts_with('/'))?;
        let mut uri = parts.uri.clone().into_parts();
        uri.path_and_query = Some(rest.parse().ok()?);
        parts.uri = http::Uri::from_parts(uri).ok()?;
        reply::set(&mut parts.headers, FORWARDED_PREFIX, prefix);
        Some(prefix)
    }

    /// Gives a request to the debug port the path that the node has for it. Nothing else is served there.
    pub(super) fn route_debug_request(&self, parts: &mut Parts) -> Result<(), ApiError> {
        let path = parts.uri.path();
        if path == "/debug/health" {
            parts.uri = http::Uri::from_static("/healthz");
        } else if self.settings.debug_metrics_path.as_deref() == Some(path) {
            parts.uri = http::Uri::from_static("/metrics");
        } else {
            let message = "the debug port has only `/debug/health`, and the metrics if `http.debug.prometheus` enables them";
            return Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::Unsupported, message));
        }
        Ok(())
    }

    /// Asks for a password instead of a token, if tokens could add nothing. Other nodes always get tokens.
    pub(super) fn challenge_for_password(
        &self,
        response: &mut Response<ResponseBody>,
        parts: &Parts,
        connection: &Connection,
    ) {
        if let Some(realm) = &self.settings.basic_realm
            && response.status() == StatusCode::UNAUTHORIZED
            && parts.uri.path().starts_with("/v2")
            && matches!(connection.peer, Peer::Tcp(_) | Peer::Unix)
            && !parts.headers.contains_key(reply::AGENT)
            && !self.access.has_rules()
        {
            let realm: String = realm.chars().filter(|letter| matches!(letter, ' '..='~')).collect();
            let realm = realm.replace('\\', "\\\\").replace('"', "\\\"");
            reply::set(response.headers_mut(), header::WWW_AUTHENTICATE, &format!("Basic realm=\"{realm}\""));
        }
    }
}

/// Adds a prefix to the paths of the registry API in a response. The console adds it to its own.
pub(super) fn add_prefix(response: &mut Response<ResponseBody>, prefix: &str) {
    for (name, before) in [(header::LOCATION, ""), (header::LINK, "<")] {
        let value = response.headers().get(&name).and_then(|value| value.to_str().ok());
        if let Some(path) =
            value.and_then(|value| value.strip_prefix(before)).filter(|path| path.starts_with("/v2/"))
        {
            let value = format!("{before}{prefix}{path}");
            reply::set(response.headers_mut(), name, &value);
        }
    }
}
