//! The claims of an ID token.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::ProviderError;
use crate::jwt::{self, Audience, Jwt};

/// How far the clocks of provider and node may differ.
const CLOCK_SKEW_S: u64 = 60;

/// The claims of an ID token. Those that are checked (OpenID Connect Core, section 2) have fields of their own.
#[derive(Debug, Deserialize)]
pub(crate) struct Claims {
    iss: String,
    pub(crate) sub: String,
    aud: Audience,
    #[serde(deserialize_with = "jwt::seconds")]
    exp: u64,
    nonce: Option<String>,
    azp: Option<String>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// What the claims must say.
pub(crate) struct Expected<'a> {
    pub(crate) issuer: &'a str,
    pub(crate) client_id: &'a str,
    pub(crate) nonce: &'a str,
    pub(crate) now_s: u64,
}

impl Claims {
    /// Reads the claims of a token and checks them.
    pub(crate) fn read(token: &str, expected: &Expected<'_>) -> Result<Self, ProviderError> {
        let jwt = Jwt::split(token);
        if jwt.as_ref().is_some_and(Jwt::has_critical_header) {
            return Err(ProviderError::InvalidResponse("an ID token with the unsupported header `crit`"));
        }
        // Remove the Base64 padding that some providers add.
        let claims = jwt.and_then(|jwt| jwt::decode(jwt.claims.trim_end_matches('=')));
        let claims: Self = claims.ok_or(ProviderError::InvalidResponse("an ID token that cannot be read"))?;
        claims.check(expected)?;
        Ok(claims)
    }

    fn check(&self, expected: &Expected<'_>) -> Result<(), ProviderError> {
        let has_several_audiences = matches!(&self.aud, Audience::Many(audiences) if audiences.len() > 1);
        // `azp` names the client to which the token was issued. A token with several audiences must have it.
        let is_issued_to_us = match self.azp.as_deref() {
            Some(client_id) => client_id == expected.client_id,
            None => !has_several_audiences,
        };
        let refused = |what| Err(ProviderError::InvalidResponse(what));
        if self.iss != expected.issuer {
            return refused("an ID token of another issuer");
        }
        if self.sub.is_empty() {
            return refused("an ID token without a subject");
        }
        if !self.aud.has(expected.client_id) || !is_issued_to_us {
            return refused("an ID token for another client");
        }
        if self.nonce.as_deref() != Some(expected.nonce) {
            return refused("an ID token for another login");
        }
        if self.exp.saturating_add(CLOCK_SKEW_S) <= expected.now_s {
            return refused("an ID token that has expired: compare the clocks");
        }
        Ok(())
    }

    /// A claim that is text and not empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        let value = if name == "sub" { Some(self.sub.as_str()) } else { self.others.get(name)?.as_str() };
        value.filter(|text| !text.is_empty())
    }

    /// The values of the claim at `path`; `None` if the claim is missing. The claim may be a list, and may be nested in
    /// another claim.
    pub(crate) fn list(&self, path: &str) -> Option<Vec<String>> {
        jwt::values(&self.others, path)
    }

    /// Whether the claim is missing, and the provider names another source for it (OpenID Connect Core, section 5.6.2).
    /// Entra ID does so with the groups of a user who has more than 200.
    pub(crate) fn is_left_out(&self, name: &str) -> bool {
        self.list(name).is_none()
            && self.others.get("_claim_names").is_some_and(|names| names.get(name).is_some())
    }

    /// Whether the provider has verified `email`; `None` if it does not say. Some providers send the value as text.
    pub(crate) fn email_verified(&self) -> Option<bool> {
        self.others.get("email_verified").map(|value| *value == true || *value == "true")
    }

    /// Adds the claims of `user` that the ID token lacks.
    pub(crate) fn complete(&mut self, mut user: UserInfo) -> Result<(), ProviderError> {
        if user.sub != self.sub {
            return Err(ProviderError::InvalidResponse(
                "the claims of another user than the one who logged in",
            ));
        }
        // Drop an `email_verified` that did not come with the address that is kept, because it vouches only for its own
        // address.
        if self.text("email").is_none() {
            self.others.remove("email_verified");
        } else if user.others.get("email") != self.others.get("email") {
            user.others.remove("email_verified");
        }
        // The claims of the ID token take precedence, unless they are empty.
        self.others.retain(|_, value| !value.is_null() && *value != "");
        user.others.append(&mut self.others);
        self.others = user.others;
        Ok(())
    }
}

/// The response of the provider's userinfo endpoint (OpenID Connect Core, section 5.3.2).
#[derive(Debug, Deserialize)]
pub(crate) struct UserInfo {
    sub: String,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use serde_json::json;

    use super::*;

    fn read(claims: &Value) -> Result<Claims, ProviderError> {
        let expected =
            Expected { issuer: "https://login.example", client_id: "dockless", nonce: "n", now_s: 1_000 };
        let payload = URL_SAFE_NO_PAD.encode(claims.to_string());
        Claims::read(&format!("e30.{payload}.c2ln"), &expected)
    }

    #[test]
    fn a_token_is_for_one_issuer_client_and_login() {
        let good = json!({
            "iss": "https://login.example", "sub": "7", "aud": "dockless", "exp": 2_000, "nonce": "n",
            "preferred_username": "alice", "email": "",
        });
        let claims = read(&good).unwrap();
        assert_eq!(
            (claims.text("preferred_username"), claims.text("email"), claims.text("sub")),
            (Some("alice"), None, Some("7"))
        );
        let changed = |name: &str, value: Value| {
            let mut claims = good.clone();
            claims[name] = value;
            read(&claims)
        };
        assert!(changed("aud", json!(["dockless"])).is_ok());
        assert!(changed("exp", json!(950)).is_ok());
        assert!(changed("exp", json!(1_999.5)).is_ok());
        let critical = format!("{}.e30.c2ln", URL_SAFE_NO_PAD.encode(r#"{"crit":["later"]}"#));
        let expected = Expected { issuer: "", client_id: "", nonce: "", now_s: 0 };
        assert!(Claims::read(&critical, &expected).unwrap_err().to_string().contains("`crit`"));
        for (name, value) in [
            ("iss", json!("https://other.example")),
            ("aud", json!("other")),
            ("aud", json!(["dockless", "other"])),
            ("azp", json!("other")),
            ("nonce", json!("m")),
            ("nonce", Value::Null),
            ("exp", json!(900)),
            ("sub", Value::Null),
            ("sub", json!("")),
        ] {
            assert!(changed(name, value.clone()).is_err(), "{name}: {value}");
        }
        let expected = Expected { issuer: "", client_id: "", nonce: "", now_s: 0 };
        for token in ["", "a.b", "a.b.c", "a.b.c.d"] {
            assert!(Claims::read(token, &expected).is_err(), "{token}");
        }
    }
}
