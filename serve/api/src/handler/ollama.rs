//! Where ollama differs from other clients.
//!
//! It follows only whole URLs. It downloads a blob from the `Location` of a first response, and sends no credentials
//! there. At the token endpoint it has no password, but signs the URL with its key.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_common::body::response::ResponseBody;
use dockless_common::connection::proxy::RequestOrigin;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, ErrorCode};
use dockless_registry::access::{Access, Caller, PublicKey};
use http::request::Parts;
use http::{HeaderName, Method, Response, StatusCode, header};

use super::Handler;

/// The query of a download's URL, followed by a link to its blob. The log redacts it.
const TOKEN_QUERY: &str = "token=";

/// How far the time in a signed URL may be from ours, in seconds. For so long, an overheard signature can be used again.
const CLOCK_DIFFERENCE_MAX_S: u64 = 300;

fn text(parts: &Parts, name: HeaderName) -> Option<&str> {
    parts.headers.get(name)?.to_str().ok()
}

fn is_ollama(parts: &Parts) -> bool {
    text(parts, header::USER_AGENT).is_some_and(|agent| agent.starts_with("ollama/"))
}

/// Whether this is a registry token, which expires soon. Personal tokens have no dots, and do not belong in URLs.
fn is_registry_token(token: &str) -> bool {
    token.contains('.') && token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// The blob that a request downloads.
fn downloaded_blob(parts: &Parts) -> Option<Digest> {
    match dockless_v2::endpoint(parts.uri.path()) {
        Ok(Endpoint::Blob { digest, .. }) if parts.method == Method::GET => Digest::parse(&digest).ok(),
        _ => None,
    }
}

/// Lets the link in the URL of a download stand for the header that ollama leaves out.
pub(super) fn move_token_to_header(access: &Access, parts: &mut Parts) {
    if let Some(link) = parts.uri.query().and_then(|query| query.strip_prefix(TOKEN_QUERY))
        && is_registry_token(link)
        && !parts.headers.contains_key(header::AUTHORIZATION)
        && let Some(blob) = downloaded_blob(parts)
    {
        // It may also be another issuer's token for anonymous callers.
        let token = access.token_for_link(link, &blob).unwrap_or_else(|| link.to_owned());
        reply::set(&mut parts.headers, header::AUTHORIZATION, &format!("Bearer {token}"));
    }
}

/// The key and the signature in `Authorization: KEY:SIGNATURE`, if ollama has sent the request.
pub(super) fn signed_login(parts: &Parts) -> Option<(PublicKey, Vec<u8>)> {
    if !is_ollama(parts) {
        return None;
    }
    let (key, signature) = text(parts, header::AUTHORIZATION)?.split_once(':')?;
    Some((PublicKey::parse(key).ok()?, STANDARD.decode(signature).ok()?))
}

impl Handler {
    /// Gives ollama the `Location` that it needs. `route` is the kind of endpoint. An agent does this for its own clients.
    pub(super) fn locate_for_ollama(
        &self,
        response: &mut Response<ResponseBody>,
        parts: &Parts,
        origin: &RequestOrigin,
        route: &str,
    ) {
        if !matches!(route, "blob" | "upload")
            || !is_ollama(parts)
            || parts.headers.contains_key(reply::AGENT)
        {
            return;
        }
        let given = response.headers().get(header::LOCATION).and_then(|location| location.to_str().ok());
        let target = match given {
            Some(path) if path.starts_with('/') => path.to_owned(),
            None if route == "blob" && parts.method == Method::GET && response.status() == StatusCode::OK => {
                let token =
                    text(parts, header::AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer "));
                let query = token
                    .filter(|token| is_registry_token(token))
                    .and_then(|token| self.access.link_for_token(token, &downloaded_blob(parts)?))
                    .map(|link| format!("?{TOKEN_QUERY}{link}"));
                format!("{}{}", parts.uri.path(), query.unwrap_or_default())
            }
            _ => return,
        };
        reply::set(response.headers_mut(), header::LOCATION, &self.address(origin).url(&target));
    }

    /// The caller who has signed a request for a token. Refusals are `403`, because ollama hides the message of a `401`.
    pub(super) async fn ollama_caller(
        &self,
        (key, signature): &(PublicKey, Vec<u8>),
        parts: &Parts,
        origin: &RequestOrigin,
        query: &Query,
    ) -> Result<Caller, ApiError> {
        let refused =
            |message: &str| ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message.to_owned());
        if parts.headers.contains_key(reply::AGENT) {
            return Err(refused(
                "ollama cannot log in through an agent or a guest: use the address of a server",
            ));
        }
        if !self.is_own_address(origin) {
            return Err(refused(
                "ollama can log in only if the node knows its address: set `http.public_url`",
            ));
        }
        let url = format!("{}?{}", self.realm(origin), parts.uri.query().unwrap_or_default());
        let message = format!("GET,{url},{}", STANDARD.encode(Digest::sha256(b"").hex()));
        if !key.has_signed(message.as_bytes(), signature) {
            return Err(refused("the signature of ollama is not one for this address"));
        }
        let signed_s: u64 = query.get("ts").and_then(|time| time.parse().ok()).unwrap_or(0);
        if signed_s.abs_diff(self.runtime.clock.unix_ms() / 1000) > CLOCK_DIFFERENCE_MAX_S {
            return Err(refused("the clocks of ollama and the registry differ by more than five minutes"));
        }
        self.access.holder_of_key(key).await.map_err(|refusal| {
            dockless_common::auth::token::postponed(&refusal).unwrap_or_else(|| refused(
                "the key of this ollama belongs to no valid token: add it in the console, or with `dockless token add NAME \
                 --key ~/.ollama/id_ed25519.pub`",
            ))
        })
    }

    /// Whether the URL in a challenge is certainly ours. ollama signs for any registry that it pulls from, and that one
    /// could send the signature here with its own name as `Host`.
    fn is_own_address(&self, origin: &RequestOrigin) -> bool {
        let host = origin.host.as_deref().unwrap_or_default();
        let name = host
            .rsplit_once(':')
            .filter(|(_, port)| port.parse::<u16>().is_ok())
            .map_or(host, |(name, _)| name);
        let is_local = ["localhost", "127.0.0.1", "[::1]"].contains(&name)
            && origin.client.is_some_and(|client| client.is_loopback());
        self.settings.public_url.is_some()
            || is_local
            || self.settings.allowed_hosts.iter().any(|own| own.eq_ignore_ascii_case(name))
    }
}
