//! `WWW-Authenticate` challenges (RFC 6750, section 3, and Docker's token specification).

use std::fmt::Write as _;

use dockless_oci::{ErrorCode, RepositoryName};
use dockless_registry::access::Action;
use http::{StatusCode, header};

use crate::connection::proxy::RequestOrigin;
use crate::error::ApiError;

/// The path of the token endpoint in challenges. Many proxies forward only `/v2/`. No repository can have this name.
pub const TOKEN_PATH: &str = "/v2/token";

/// ChallengeReason a challenge is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChallengeReason {
    /// The request has no credentials.
    Missing,
    /// The credentials are wrong or expired.
    Invalid,
    /// The token lacks a scope.
    Insufficient,
}

/// A scope that a request needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequiredScope {
    /// The repository; `None` for the catalog.
    pub repository: Option<RepositoryName>,
    /// The actions; never empty.
    pub actions: Vec<Action>,
}

impl RequiredScope {
    /// Appends it in the syntax of the token endpoint.
    fn write(&self, text: &mut String) {
        let Some(repository) = &self.repository else {
            text.push_str("registry:catalog:*");
            return;
        };
        let mut separator = ':';
        write!(text, "repository:{repository}").expect("writing to a String cannot fail");
        for action in &self.actions {
            text.push(separator);
            text.push_str(action.as_str());
            separator = ',';
        }
    }
}

/// The URL of the token endpoint as this client reaches it: below the public URL, or the host of the request.
pub fn realm(public_url: Option<&str>, origin: &RequestOrigin) -> String {
    match (public_url, &origin.host) {
        (Some(url), _) => format!("{}{TOKEN_PATH}", url.trim_end_matches('/')),
        (None, Some(host)) => format!("{}://{host}{TOKEN_PATH}", origin.scheme.as_str()),
        // Only HTTP/1.0 requests may lack a host. A relative URL is all that is left then.
        (None, None) => TOKEN_PATH.to_owned(),
    }
}

/// `401` with a challenge.
pub fn unauthorized(realm: &str, service: &str, wanted: &[RequiredScope], why: ChallengeReason) -> ApiError {
    let mut value = format!("Bearer realm=\"{realm}\",service=\"{service}\"");
    if !wanted.is_empty() {
        value.push_str(",scope=\"");
        for (position, wanted) in wanted.iter().enumerate() {
            if position > 0 {
                value.push(' ');
            }
            wanted.write(&mut value);
        }
        value.push('"');
    }
    let message = match why {
        ChallengeReason::Missing => "authentication required",
        ChallengeReason::Invalid => {
            value.push_str(",error=\"invalid_token\"");
            "the credentials are wrong or expired"
        }
        ChallengeReason::Insufficient => {
            value.push_str(",error=\"insufficient_scope\"");
            "authentication required: the token lacks a scope for this"
        }
    };
    ApiError::new(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message)
        .with(header::WWW_AUTHENTICATE, value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::Scheme;

    fn origin(scheme: Scheme, host: Option<&str>) -> RequestOrigin {
        RequestOrigin { scheme, host: host.map(str::to_owned), client: None, doubt: None }
    }

    #[test]
    fn the_realm_is_absolute_and_follows_the_client() {
        let here = origin(Scheme::Https, Some("a.example:5000"));
        assert_eq!(realm(None, &here), "https://a.example:5000/v2/token");
        assert_eq!(realm(Some("https://b.example/"), &here), "https://b.example/v2/token");
        assert_eq!(realm(None, &origin(Scheme::Http, None)), "/v2/token");
    }

    #[test]
    fn values_are_quoted_and_scopes_joined_by_spaces() {
        let name = |text| Some(RepositoryName::parse(text).unwrap());
        let wanted = [
            RequiredScope { repository: name("a/b"), actions: vec![Action::Pull, Action::Push] },
            RequiredScope { repository: name("c"), actions: vec![Action::Pull] },
            RequiredScope { repository: None, actions: vec![Action::Catalog] },
        ];
        let error = unauthorized("http://h/token", "dockless", &wanted, ChallengeReason::Insufficient);
        assert_eq!(error.status, StatusCode::UNAUTHORIZED);
        assert_eq!(
            error.headers[0].1,
            "Bearer realm=\"http://h/token\",service=\"dockless\",\
             scope=\"repository:a/b:pull,push repository:c:pull registry:catalog:*\",error=\"insufficient_scope\""
        );
        let bare = unauthorized("/token", "s", &[], ChallengeReason::Missing);
        assert_eq!(bare.headers[0].1, "Bearer realm=\"/token\",service=\"s\"");
    }
}
