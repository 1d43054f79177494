//! Bearer tokens in the format of the CNCF distribution registry: JSON Web Tokens (RFC 7519) signed with ES256 or RS256
//! (RFC 7518). A token server signs them with its private key, and a registry verifies them with the public key.
//!
//! [`TokenServer`] is a server elsewhere whose tokens this node accepts. [`TokenSigner`] issues tokens for other
//! registries.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, RSA_PKCS1_2048_8192_SHA256,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};

use crate::error::Refusal;
use crate::jwt::{self, Audience, Jwt};
use crate::scope::ScopeClaim;
use crate::token::TOKEN_BYTES_MAX;

/// How far the clocks of the token server and this node may differ, in seconds. CNCF distribution allows the same.
const LEEWAY: u64 = 60;

/// A public key that verifies tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerifyingKey {
    /// A point on the curve P-256, uncompressed, for `ES256`.
    P256(Vec<u8>),
    /// An RSA key of 2,048 bits or more (PKCS#1, DER), for `RS256`.
    Rsa(Vec<u8>),
    /// An RSA key given as modulus and exponent, as in a JSON Web Key.
    RsaComponents(Vec<u8>, Vec<u8>),
}

/// A server that issues the tokens for this registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenServer {
    /// The address that clients are sent to.
    pub realm: String,
    /// The issuer that its tokens name.
    pub issuer: String,
    /// The server's public keys; more than one during a key rotation.
    pub keys: Vec<VerifyingKey>,
}

/// Issues tokens for other registries.
pub struct TokenSigner {
    /// The issuer that the tokens name.
    issuer: String,
    /// The service names of the registries for which tokens are issued.
    services: Vec<String>,
    key: EcdsaKeyPair,
    /// The JWT header of every token, already encoded in base64url.
    header: String,
}

/// The private key is not suitable for ES256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it is not a private key on the curve P-256: `openssl ecparam -genkey -name prime256v1 -noout` makes one"
)]
pub struct NoSigningKey;

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    typ: Option<String>,
    /// The certificate of the signing key. CNCF distribution uses it to find the public key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    x5c: Vec<String>,
}

/// The claims of a token in this format, whether it comes from a token server or is issued for another registry.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SharedClaims {
    pub(crate) iss: String,
    #[serde(default)]
    pub(crate) sub: String,
    pub(crate) aud: Audience,
    #[serde(deserialize_with = "jwt::seconds")]
    pub(crate) exp: u64,
    #[serde(default, deserialize_with = "jwt::seconds")]
    pub(crate) nbf: u64,
    #[serde(default, deserialize_with = "jwt::seconds")]
    pub(crate) iat: u64,
    #[serde(default)]
    pub(crate) jti: String,
    #[serde(default, deserialize_with = "list_or_null")]
    pub(crate) access: Vec<ScopeClaim>,
}

/// Servers written in Go send `null` for an empty list.
fn list_or_null<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<ScopeClaim>, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

impl VerifyingKey {
    fn verifies(&self, algorithm: &str, signed: &str, signature: &[u8]) -> bool {
        let signed = signed.as_bytes();
        let rsa = &RSA_PKCS1_2048_8192_SHA256;
        let verified = match (self, algorithm) {
            (Self::P256(point), "ES256") => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(signed, signature)
            }
            (Self::Rsa(key), "RS256") => UnparsedPublicKey::new(rsa, key).verify(signed, signature),
            (Self::RsaComponents(n, e), "RS256") => {
                RsaPublicKeyComponents { n, e }.verify(rsa, signed, signature)
            }
            _ => return false,
        };
        verified.is_ok()
    }
}

impl TokenServer {
    /// The claims of a token for `service`, and whether it has expired. Its scopes are not checked.
    pub(crate) fn verify(
        &self,
        token: &str,
        service: &str,
        now: u64,
    ) -> Result<(SharedClaims, bool), Refusal> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Refusal::Invalid);
        }
        let jwt = Jwt::split(token).ok_or(Refusal::Invalid)?;
        let header: Header = jwt::decode(jwt.header).ok_or(Refusal::Invalid)?;
        let signature = jwt.signature().ok_or(Refusal::Invalid)?;
        if jwt.has_critical_header()
            || !self.keys.iter().any(|key| key.verifies(&header.alg, jwt.signed, &signature))
        {
            return Err(Refusal::Invalid);
        }
        let claims: SharedClaims = jwt::decode(jwt.claims).ok_or(Refusal::Invalid)?;
        if claims.iss != self.issuer || !claims.aud.has(service) || claims.nbf > now + LEEWAY {
            tracing::debug!(issuer = claims.iss, audience = ?claims.aud, "rejected a token with another audience or issuer");
            return Err(Refusal::Invalid);
        }
        let expired = claims.exp.saturating_add(LEEWAY) <= now;
        Ok((claims, expired))
    }
}

impl TokenSigner {
    /// A signer for the registries called `services`.
    ///
    /// `key` is a private key on the curve P-256 (PKCS#8 or SEC 1, DER). `certificate` is the key's certificate (DER),
    /// which registries use to find the public key.
    ///
    /// # Errors
    /// `key` is not a P-256 private key in one of these formats.
    pub fn new(
        issuer: String,
        services: Vec<String>,
        key: &[u8],
        certificate: Option<&[u8]>,
    ) -> Result<Self, NoSigningKey> {
        let key = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_FIXED_SIGNING, key);
        let header = Header {
            alg: "ES256".to_owned(),
            typ: Some("JWT".to_owned()),
            x5c: certificate.map(|certificate| STANDARD.encode(certificate)).into_iter().collect(),
        };
        let header = serde_json::to_vec(&header).expect("a header has only text");
        Ok(Self {
            issuer,
            services,
            key: key.map_err(|_| NoSigningKey)?,
            header: URL_SAFE_NO_PAD.encode(header),
        })
    }

    /// Whether it issues tokens for a registry of this name.
    pub(crate) fn serves(&self, service: &str) -> bool {
        self.services.iter().any(|served| served == service)
    }

    /// A signed token; `None` if it would be longer than [`TOKEN_BYTES_MAX`].
    pub(crate) fn sign(&self, claims: &SharedClaims) -> Option<String> {
        let claims = serde_json::to_vec(claims).expect("claims have only string keys");
        let token =
            jwt::encode(&self.header, &claims, |signed| self.key.sign(&SystemRandom::new(), signed).ok())?;
        (token.len() <= TOKEN_BYTES_MAX).then_some(token)
    }

    /// The issuer that its tokens name.
    pub(crate) fn issuer(&self) -> &str {
        &self.issuer
    }
}

impl std::fmt::Debug for TokenSigner {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("TokenSigner").field("services", &self.services).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::KeyPair as _;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    /// A signer, and a server that is told its public key.
    fn pair() -> (TokenSigner, TokenServer) {
        let key =
            EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new()).unwrap();
        let signer =
            TokenSigner::new("auth".into(), vec!["other".into()], key.as_ref(), Some(b"der")).unwrap();
        let public = VerifyingKey::P256(signer.key.public_key().as_ref().to_vec());
        let server =
            TokenServer { realm: "https://a/token".into(), issuer: "auth".into(), keys: vec![public] };
        (signer, server)
    }

    fn claims() -> SharedClaims {
        SharedClaims {
            iss: "auth".into(),
            sub: "alice".into(),
            aud: Audience::One("other".into()),
            exp: NOW + 300,
            nbf: NOW,
            iat: NOW,
            jti: "1".into(),
            access: Vec::new(),
        }
    }

    #[test]
    fn a_token_is_accepted_by_the_registry_and_in_the_time_it_is_for() {
        let (signer, server) = pair();
        let token = signer.sign(&claims()).unwrap();
        let (read, expired) = server.verify(&token, "other", NOW).unwrap();
        assert_eq!((read.sub.as_str(), expired), ("alice", false));
        assert!(server.verify(&token, "other", NOW + 400).unwrap().1);
        assert_eq!(server.verify(&token, "another", NOW).unwrap_err(), Refusal::Invalid);
        assert_eq!(server.verify(&token, "other", NOW - 100).unwrap_err(), Refusal::Invalid);
        let elsewhere = TokenServer { issuer: "somebody".into(), ..server };
        assert_eq!(elsewhere.verify(&token, "other", NOW).unwrap_err(), Refusal::Invalid);
    }

    #[test]
    fn forged_tokens_are_refused() {
        let (signer, server) = pair();
        let (_, stranger) = pair();
        let token = signer.sign(&claims()).unwrap();
        assert!(stranger.verify(&token, "other", NOW).is_err());
        let parts: Vec<&str> = token.split('.').collect();
        let none = URL_SAFE_NO_PAD.encode(br#"{"alg":"none"}"#);
        let admin = URL_SAFE_NO_PAD
            .encode(serde_json::to_vec(&SharedClaims { sub: "root".into(), ..claims() }).unwrap());
        for forged in [
            format!("{none}.{}.", parts[1]),
            format!("{none}.{}.{}", parts[1], parts[2]),
            format!("{}.{admin}.{}", parts[0], parts[2]),
            format!("{}.{}.", parts[0], parts[1]),
            token[1..].to_owned(),
            "a.b".into(),
            String::new(),
        ] {
            assert!(server.verify(&forged, "other", NOW).is_err(), "{forged}");
        }
    }

    #[test]
    fn times_may_have_a_fraction_and_critical_headers_are_refused() {
        let (signer, server) = pair();
        let claims = format!(r#"{{"iss":"auth","aud":"other","exp":{NOW}.5,"nbf":1.5,"iat":1.5e9}}"#);
        let verify = |header: &str| {
            let sign = |signed: &[u8]| signer.key.sign(&SystemRandom::new(), signed).ok();
            let token = jwt::encode(&URL_SAFE_NO_PAD.encode(header), claims.as_bytes(), sign).unwrap();
            server.verify(&token, "other", NOW).map(|(claims, _)| claims.exp)
        };
        assert_eq!(verify(r#"{"alg":"ES256","later":1}"#), Ok(NOW));
        assert_eq!(verify(r#"{"alg":"ES256","later":1,"crit":["later"]}"#), Err(Refusal::Invalid));
    }

    #[test]
    fn claims_are_read_as_other_servers_write_them() {
        let text = r#"{"iss":"a","sub":"","aud":["x","y"],"exp":5,"nbf":1,"iat":1,"jti":"2","access":null}"#;
        let claims: SharedClaims = serde_json::from_str(text).unwrap();
        assert!(claims.aud.has("y") && !claims.aud.has("z") && claims.access.is_empty());
    }
}
