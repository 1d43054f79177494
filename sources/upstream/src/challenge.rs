//! Parses `WWW-Authenticate` (RFC 9110, section 11.6.1; Docker's token specification).
//!
//! The parser is lenient, unlike the crate `http-auth`: registries send values with `/` and `:` without quotes.

use http::{HeaderMap, header};

/// The authentication that a registry requires.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Challenge {
    /// A token of the server at `realm`.
    Bearer { realm: String, service: Option<String>, scope: Option<String> },
    /// A user and password in each request.
    Basic,
}

impl Challenge {
    /// The first supported challenge in a response. Tokens are preferred to passwords.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let values = headers.get_all(header::WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let challenges: Vec<Self> = values.flat_map(read).collect();
        let bearer = challenges.iter().find(|challenge| matches!(challenge, Self::Bearer { .. }));
        bearer.or(challenges.first()).cloned()
    }
}

/// The supported challenges in one header value.
fn read(text: &str) -> Vec<Challenge> {
    let mut found: Vec<(String, Vec<(String, String)>)> = Vec::new();
    for part in parts(text) {
        // A scheme precedes its first parameter, or stands alone.
        let (scheme, parameter) = match part.find([' ', '=']) {
            Some(at) if part[at..].starts_with(' ') => (Some(&part[..at]), part[at..].trim()),
            Some(_) => (None, part),
            None => (Some(part), ""),
        };
        if let Some(scheme) = scheme {
            found.push((scheme.to_ascii_lowercase(), Vec::new()));
        }
        if let (Some((_, parameters)), Some((name, value))) = (found.last_mut(), parameter.split_once('=')) {
            let value = value.trim().trim_matches('"').replace('\\', "");
            parameters.push((name.trim().to_ascii_lowercase(), value));
        }
    }
    let challenges = found.into_iter().filter_map(|(scheme, parameters)| {
        let get =
            |wanted: &str| parameters.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.clone());
        match scheme.as_str() {
            "bearer" => {
                Some(Challenge::Bearer { realm: get("realm")?, service: get("service"), scope: get("scope") })
            }
            "basic" => Some(Challenge::Basic),
            _ => None,
        }
    });
    challenges.collect()
}

/// Splits a text at commas outside of quotes.
fn parts(text: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    let parts = text.split(move |character: char| {
        quoted ^= character == '"';
        character == ',' && !quoted
    });
    parts.map(str::trim).filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn check(values: &[&'static str], expected: Option<Challenge>) {
        let mut headers = HeaderMap::new();
        for value in values {
            headers.append(header::WWW_AUTHENTICATE, HeaderValue::from_static(value));
        }
        assert_eq!(Challenge::of(&headers), expected, "{values:?}");
    }

    #[test]
    fn challenges_of_common_registries_are_parsed() {
        let bearer = |realm: &str, service: Option<&str>, scope: Option<&str>| {
            let (service, scope) = (service.map(str::to_owned), scope.map(str::to_owned));
            Some(Challenge::Bearer { realm: realm.to_owned(), service, scope })
        };
        check(
            &["Bearer realm=\"https://auth.docker.io/token\",service=\"registry.docker.io\",\
               scope=\"repository:library/alpine:pull,push\""],
            bearer(
                "https://auth.docker.io/token",
                Some("registry.docker.io"),
                Some("repository:library/alpine:pull,push"),
            ),
        );
        check(&["bearer Realm = https://a/t , service=b"], bearer("https://a/t", Some("b"), None));
        check(&["Basic realm=\"a, b\", Bearer realm=\"/token\""], bearer("/token", None, None));
        check(&["Basic realm=x", "Bearer realm=\"/token\""], bearer("/token", None, None));
        check(&["Basic realm=\"Registry Realm\""], Some(Challenge::Basic));
        check(&["Basic realm=/"], Some(Challenge::Basic));
        check(&["basic"], Some(Challenge::Basic));
    }

    #[test]
    fn unsupported_challenges_are_ignored() {
        check(&[], None);
        check(&["Negotiate", "Digest realm=\"a\", nonce=\"b\""], None);
        check(&["Bearer service=\"a\"", ",,=,\"", "= a"], None);
    }
}
