//! The compact form of JSON Web Tokens (RFC 7519): header, claims and signature, separated by dots. Each part is in
//! base64url without padding (RFC 7515, section 2). This module handles no keys and checks no claims; its callers do.
//!
//! The crate `jsonwebtoken` writes the fields of a header in another order, and members accept only the exact header.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The parts of a token, still encoded and not verified.
pub(crate) struct Jwt<'a> {
    pub(crate) header: &'a str,
    pub(crate) claims: &'a str,
    /// The header and the claims, which the signature covers.
    pub(crate) signed: &'a str,
    signature: &'a str,
}

/// The claim `aud`: one recipient, or a list.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Audience {
    One(String),
    Many(Vec<String>),
}

impl<'a> Jwt<'a> {
    /// `None` unless the token has exactly three parts.
    pub(crate) fn split(token: &'a str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.').filter(|(_, claims)| !claims.contains('.'))?;
        Some(Self { header, claims, signed, signature })
    }

    /// Whether the header lists extensions that a recipient must understand (RFC 7515, section 4.1.11). No extension is
    /// implemented here, so such a token is invalid.
    pub(crate) fn has_critical_header(&self) -> bool {
        decode::<Map<String, Value>>(self.header.trim_end_matches('='))
            .is_some_and(|header| header.contains_key("crit"))
    }

    pub(crate) fn signature(&self) -> Option<Vec<u8>> {
        URL_SAFE_NO_PAD.decode(self.signature).ok()
    }
}

impl Audience {
    pub(crate) fn has(&self, name: &str) -> bool {
        match self {
            Self::One(recipient) => recipient == name,
            Self::Many(recipients) => recipients.iter().any(|recipient| recipient == name),
        }
    }
}

/// Parses the header or the claims.
pub(crate) fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// Deserializes a time such as `exp`, and rounds it down to whole seconds. The time in a token may have a fraction (RFC
/// 7519, section 2).
pub(crate) fn seconds<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    // The cast saturates: a time before 1970 becomes 0, which is still in the past.
    f64::deserialize(from).map(|time| time as u64)
}

/// Builds a signed token from the already encoded `header` and the JSON of the `claims`. `None` if `sign` fails.
pub(crate) fn encode<S: AsRef<[u8]>>(
    header: &str,
    claims: &[u8],
    sign: impl FnOnce(&[u8]) -> Option<S>,
) -> Option<String> {
    let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(claims));
    Some(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(sign(signed.as_bytes())?)))
}

/// The values of the claim at `path`, as text; `None` if the claim is missing.
///
/// Dots in `path` lead into nested objects, but a key may contain dots too. For example, `kubernetes.io.namespace` is
/// the key `namespace` in the object `kubernetes.io`.
pub(crate) fn values(claims: &Map<String, Value>, path: &str) -> Option<Vec<String>> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    };
    match claims.get(path) {
        Some(Value::Array(list)) => Some(list.iter().filter_map(text).collect()),
        Some(value) => text(value).map(|text| vec![text]),
        None => path
            .match_indices('.')
            .find_map(|(dot, _)| values(claims.get(&path[..dot])?.as_object()?, &path[dot + 1..])),
    }
}
