//! Tokens for agents. An agent is a node that serves pulls on behalf of a cluster, and it verifies these tokens without
//! asking the cluster.
//!
//! The tokens have the same claims as ordinary tokens. They are signed with Ed25519 (`EdDSA`, RFC 8037), so that an
//! agent can check them but cannot issue them.

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use dockless_oci::RepositoryName;

use super::{Claims, Purpose, TOKEN_BYTES_MAX};
use crate::jwt::{self, Jwt};
use crate::policy::Action;
use crate::scope::{Resource, ScopeClaim};

/// `{"alg":"EdDSA","typ":"JWT"}`
pub(crate) const HEADER: &str = "eyJhbGciOiJFZERTQSIsInR5cCI6IkpXVCJ9";

/// The public key with which an agent verifies the tokens of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenKey([u8; 32]);

impl TokenKey {
    /// Reads the 64 hexadecimal digits that `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }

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

    /// Whether a token allows pulls from `repository` at `now_s`, in seconds since 1970.
    #[must_use]
    pub fn allows_pull(&self, token: &str, repository: &RepositoryName, now_s: u64) -> bool {
        let Some(claims) = self.verify(token) else { return false };
        let is_granted = claims.access.iter().filter_map(ScopeClaim::scope).any(|scope| {
            scope.actions.contains(Action::Pull)
                && matches!(&scope.resource, Resource::Repository(name) if name == repository)
        });
        is_granted && claims.purpose == Purpose::Access && now_s < claims.exp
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
    use crate::scope::Scope;

    #[test]
    fn a_token_allows_only_its_pulls_until_it_expires() {
        let name = |text: &str| RepositoryName::parse(text).unwrap();
        let scopes =
            [Scope::repository(name("a"), [Action::Pull]), Scope::repository(name("b"), [Action::Push])];
        let claims = Claims {
            iss: "dockless".to_owned(),
            aud: "dockless".to_owned(),
            sub: None,
            iat: 100,
            nbf: 100,
            exp: 200,
            jti: String::new(),
            purpose: Purpose::Access,
            access: scopes.iter().map(ScopeClaim::from).collect(),
            password: None,
            via: None,
            content: None,
        };
        let key = TokenKey::of_seed(&[1; 32]).unwrap();
        let token = sign(&[1; 32], &claims).unwrap();
        assert_eq!(TokenKey::parse(&key.to_string()), Some(key));
        assert!(key.allows_pull(&token, &name("a"), 199));
        let of_another = sign(&[2; 32], &claims).unwrap();
        let link = sign(&[1; 32], &Claims { purpose: Purpose::Link, ..claims }).unwrap();
        for (token, repository, now) in [
            (&token, "a", 200),
            (&token, "b", 150),
            (&token, "c", 150),
            (&of_another, "a", 150),
            (&link, "a", 150),
        ] {
            assert!(!key.allows_pull(token, &name(repository), now), "{repository} {now}");
        }
    }
}
