//! Tokens for agents. An agent is a node that serves pulls on behalf of a cluster, and it verifies these tokens without
//! asking the cluster.
//!
//! The tokens have the same claims as ordinary tokens. They are signed with Ed25519 (`EdDSA`, RFC 8037), so that an
//! agent can check them but cannot issue them.

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

use super::{Claims, TOKEN_BYTES_MAX};
use crate::jwt::{self, Jwt};

/// `{"alg":"EdDSA","typ":"JWT"}`
pub(crate) const HEADER: &str = "eyJhbGciOiJFZERTQSIsInR5cCI6IkpXVCJ9";

/// The public key with which an agent verifies the tokens of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenKey([u8; 32]);

impl TokenKey {
    pub(crate) fn of_seed(seed: &[u8; 32]) -> Option<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
        pair.public_key().as_ref().try_into().ok().map(Self)
    }

    /// Verifies the signature of a token with this key, and returns its claims. Does not check the validity period.
    pub(crate) fn verify(&self, token: &str) -> Option<Claims> {
        let jwt = Jwt::split(token)?;
        if token.len() > TOKEN_BYTES_MAX || jwt.header != HEADER {
            return None;
        }
        UnparsedPublicKey::new(&ED25519, self.0).verify(jwt.signed.as_bytes(), &jwt.signature()?).ok()?;
        jwt::decode(jwt.claims)
    }
}

impl std::fmt::Display for TokenKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&hex::encode(self.0))
    }
}

/// A signed token; `None` if it would be longer than [`TOKEN_BYTES_MAX`].
pub(crate) fn sign(seed: &[u8; 32], claims: &Claims) -> Option<String> {
    let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
    let token = jwt::encode(HEADER, &serde_json::to_vec(claims).ok()?, |signed| Some(pair.sign(signed)))?;
    (token.len() <= TOKEN_BYTES_MAX).then_some(token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::Purpose;

    #[test]
    fn only_the_key_of_its_seed_verifies_a_token() {
        let claims = Claims {
            iss: "dockless".to_owned(),
            aud: "dockless".to_owned(),
            sub: None,
            iat: 100,
            nbf: 100,
            exp: 200,
            jti: String::new(),
            purpose: Purpose::Access,
            access: Vec::new(),
            password: None,
            via: None,
            content: None,
        };
        let key = TokenKey::of_seed(&[1; 32]).unwrap();
        assert_eq!(key.verify(&sign(&[1; 32], &claims).unwrap()).map(|claims| claims.exp), Some(200));
        assert!(key.verify(&sign(&[2; 32], &claims).unwrap()).is_none());
    }
}
