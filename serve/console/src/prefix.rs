//! The path below which a proxy shows the console.
//!
//! Pages are written as if the console were at `/`. The prefix is added here, once for the whole response.

use dockless_common::reply;
use http::{HeaderMap, header};
use maud::{Markup, PreEscaped};

/// Longer ones are ignored: each link of a page repeats it.
const PREFIX_BYTES_MAX: usize = 256;

/// The attributes that hold addresses.
const ATTRIBUTES: [&str; 3] = ["href", "src", "action"];

/// A path such as `/registry`, or nothing. It is safe in HTML, in headers and in cookies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathPrefix(String);

impl PathPrefix {
    /// The header `X-Forwarded-Prefix`, or else the path of the public URL. Any sender is believed, as the prefix changes
    /// only the response to that sender.
    pub fn of(public_url: Option<&str>, headers: &HeaderMap) -> Self {
        let forwarded = headers.get("x-forwarded-prefix").and_then(|value| value.to_str().ok());
        let configured = || public_url?.splitn(4, '/').nth(3);
        let path = forwarded.or_else(configured).unwrap_or_default().trim().trim_matches('/');
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~%@+".contains(&byte);
        let is_segment = |part: &str| !matches!(part, "" | "." | "..") && part.bytes().all(is_plain);
        let is_valid = path.len() < PREFIX_BYTES_MAX && path.split('/').all(is_segment);
        Self(if is_valid { format!("/{path}") } else { String::new() })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The rest of a path that begins with the prefix. A browser that bypasses the proxy sends such paths.
    pub(crate) fn strip<'a>(&self, path: &'a str) -> Option<&'a str> {
        match path.strip_prefix(&self.0).filter(|_| !self.0.is_empty())? {
            "" => Some("/"),
            rest => rest.starts_with('/').then_some(rest),
        }
    }

    /// Adds the prefix to the addresses in a page. Quotes in text are escaped, so only attributes can match.
    pub(crate) fn add_to_page(&self, page: Markup) -> Markup {
        if self.0.is_empty() {
            return page;
        }
        let add = |text: String, name: &str| {
            text.replace(&format!(" {name}=\"/"), &format!(" {name}=\"{}/", self.0))
        };
        PreEscaped(ATTRIBUTES.into_iter().fold(page.into_string(), add))
    }

    /// Adds the prefix to a redirect, and keeps a cookie from the other applications of the host.
    pub(crate) fn add_to_headers(&self, headers: &mut HeaderMap) {
        let text = |name| Some(headers.get(name)?.to_str().ok()?.to_owned()).filter(|_| !self.0.is_empty());
        let (location, cookie) = (text(header::LOCATION), text(header::SET_COOKIE));
        if let Some(path) = location.filter(|location| location.starts_with('/')) {
            reply::set(headers, header::LOCATION, &format!("{}{path}", self.0));
        }
        if let Some(cookie) = cookie {
            let cookie =
                cookie.replace("; Path=/;", "; Path=;").replace("; Path=", &format!("; Path={}", self.0));
            reply::set(headers, header::SET_COOKIE, &cookie);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_paths_are_prefixes() {
        let forwarded = |text: &str| {
            let headers =
                HeaderMap::from_iter([("x-forwarded-prefix".parse().unwrap(), text.parse().unwrap())]);
            PathPrefix::of(Some("https://example.org/configured"), &headers).0
        };
        assert_eq!(forwarded("/tools/registry/"), "/tools/registry");
        for text in ["/", "/a//b", "/a/../b", "/\\other.example", "/a\"b", "/a;b", "https://other.example"] {
            assert_eq!(forwarded(text), "", "{text}");
        }
        for (url, expected) in [("https://example.org/r/", "/r"), ("https://example.org", "")] {
            assert_eq!(PathPrefix::of(Some(url), &HeaderMap::new()).0, expected);
        }
    }
}
