//! Protection against web pages: cross-site requests, DNS rebinding, and uploaded content that would run.
//!
//! A page cannot set or remove `Host`, `Origin` and `Sec-Fetch-*`. It can set forwarding headers on requests to its own
//! origin, so they never make a host acceptable.

use std::net::IpAddr;

use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, header};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// The `Content-Security-Policy` under which a document has an origin of its own, no scripts and no forms.
pub const SANDBOX: HeaderValue = HeaderValue::from_static("sandbox");

/// The `X-Content-Type-Options` of every response.
pub const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// Domains that the public DNS does not delegate, so that no web site has a name there.
const PRIVATE_DOMAINS: [&str; 9] =
    [".localhost", ".local", ".localdomain", ".lan", ".home", ".home.arpa", ".corp", ".internal", ".svc"];

/// Who caused a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Initiator {
    /// A program that is no browser, the browser's user, or a page of this server.
    Direct,
    /// A page of this origin, which the settings allow.
    AllowedOrigin(HeaderValue),
    /// A page of any other origin.
    OtherOrigin,
    /// A browser that uses this unknown host name without TLS. A web site may have pointed its own name at the server.
    UnknownHost(String),
}

/// An invalid entry in the settings of a [`Guard`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuardError {
    /// Not an origin.
    #[error(
        "{0:?} is not an origin: write scheme, host and port without a path or `*`, such as https://ui.example.org"
    )]
    Origin(String),
    /// Not a host name.
    #[error("{0:?} is not a host name: write it without scheme and path, such as registry.example.org")]
    Host(String),
}

/// Finds the [`Initiator`] of requests.
#[derive(Clone, Debug, Default)]
pub struct Guard {
    origins: Vec<String>,
    hosts: Vec<String>,
}

/// How a request arrived.
#[derive(Clone, Copy, Debug, Default)]
pub struct Arrival<'a> {
    /// Whether any host name is acceptable, for instance because the browser verified it by TLS.
    pub any_host: bool,
    /// The hosts by which browsers reach the server through a proxy that rewrites `Host`.
    pub outer_hosts: [Option<&'a str>; 2],
}

impl Guard {
    /// A guard that allows pages of `origins`, and `hosts` (`name` or `*.domain`) as names of the server.
    ///
    /// # Errors
    /// [`GuardError`] for the first invalid entry.
    pub fn new<'a>(origins: &[String], hosts: impl IntoIterator<Item = &'a str>) -> Result<Self, GuardError> {
        let origin = |text: &String| parse_origin(text).ok_or_else(|| GuardError::Origin(text.clone()));
        let host = |text: &str| parse_host(text).ok_or_else(|| GuardError::Host(text.to_owned()));
        Ok(Self {
            origins: origins.iter().map(origin).collect::<Result<_, _>>()?,
            hosts: hosts.into_iter().map(host).collect::<Result<_, _>>()?,
        })
    }

    /// Who caused this request.
    #[must_use]
    pub fn initiator(&self, request: &Parts, arrival: Arrival<'_>) -> Initiator {
        let headers = &request.headers;
        let (site, origin) = (text(headers, SEC_FETCH_SITE), text(headers, header::ORIGIN));
        if site.is_none() && origin.is_none() && !looks_like_browser(headers) {
            return Initiator::Direct;
        }
        let host = request.uri.authority().map(Authority::as_str).or_else(|| text(headers, header::HOST));
        let is_same_origin = match (site, origin) {
            (Some(site), _) => site == "same-origin" || site == "none",
            (None, Some(origin)) => origin.split_once("://").is_some_and(|(_, from)| {
                let mut own = arrival.outer_hosts.into_iter().chain([host]).flatten();
                own.any(|own| own.eq_ignore_ascii_case(from))
            }),
            (None, None) => true,
        };
        if !is_same_origin {
            let is_allowed = |origin: &&HeaderValue| self.origins.iter().any(|allowed| *origin == allowed);
            let allowed = headers.get(header::ORIGIN).filter(is_allowed);
            return allowed.cloned().map_or(Initiator::OtherOrigin, Initiator::AllowedOrigin);
        }
        // Browsers send `Sec-Fetch-Site` only to loopback names and over TLS, which a proxy may have terminated.
        let used_tls = origin.map_or(site.is_some(), |origin| origin.starts_with("https://"));
        let is_trusted = arrival.any_host || used_tls || self.is_from_allowed_page(headers);
        match host.map(host_name) {
            Some(name) if !is_trusted && !self.knows(&name) => Initiator::UnknownHost(name),
            _ => Initiator::Direct,
        }
    }

    /// The proxy of a web interface may send any `Host`, but no page can name another site as its own.
    fn is_from_allowed_page(&self, headers: &HeaderMap) -> bool {
        let Some(page) = text(headers, header::ORIGIN).or_else(|| text(headers, header::REFERER)) else {
            return false;
        };
        let is_of = |origin: &String| {
            page.strip_prefix(origin.as_str()).is_some_and(|path| path.is_empty() || path.starts_with('/'))
        };
        self.origins.iter().any(is_of)
    }

    fn knows(&self, name: &str) -> bool {
        let matches = |host: &String| host.strip_prefix('*').map_or(host == name, |end| name.ends_with(end));
        !name.contains('.')
            || name.parse::<IpAddr>().is_ok()
            || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
            || self.hosts.iter().any(matches)
            || self
                .origins
                .iter()
                .filter_map(|origin| origin.split_once("://"))
                .any(|(_, host)| host_name(host) == name)
    }
}

/// Whether a page loads the response as an image, script or style, which needs no permission by CORS.
#[must_use]
pub fn is_embedded(headers: &HeaderMap) -> bool {
    text(headers, SEC_FETCH_MODE) == Some("no-cors")
}

/// Recognises a browser's GET over plain HTTP, which has neither `Origin` nor `Sec-Fetch-*`. Some browsers let a page
/// replace `User-Agent`, but they still send `Accept-Language`. Node's `fetch` and PowerShell each imitate one of them.
fn looks_like_browser(headers: &HeaderMap) -> bool {
    let agent = text(headers, header::USER_AGENT).unwrap_or_default();
    (agent.starts_with("Mozilla/") && !agent.contains("PowerShell"))
        || (headers.contains_key(header::ACCEPT_LANGUAGE) && !headers.contains_key(SEC_FETCH_MODE))
}

/// A header that is not text counts as present and empty.
fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// A host in lower case, without port, brackets and final dot.
#[must_use]
pub fn host_name(host: &str) -> String {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase()
}

fn is_host(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
}

fn parse_host(text: &str) -> Option<String> {
    let text = text.trim();
    is_host(text.strip_prefix("*.").unwrap_or(text)).then(|| host_name(text))
}

/// An origin as browsers write it: in lower case and without the default port.
fn parse_origin(text: &str) -> Option<String> {
    let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let (default_port, host) = match text.split_once("://")? {
        ("http", host) => (":80", host),
        ("https", host) => (":443", host),
        _ => return None,
    };
    is_host(host).then(|| text.strip_suffix(default_port).unwrap_or(&text).to_owned())
}

#[cfg(test)]
mod tests;
