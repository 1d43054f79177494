//! Links: tokens in URLs, for clients that cannot log in. Each opens one image or blob.
//!
//! URLs are passed on and logged, so a link is no login anywhere else. It allows no more than its user may do now, and
//! ends with that user's password or token.

use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use serde_json::Value;

use super::Access;
use crate::caller::Caller;
use crate::error::Refusal;
use crate::jwt::{self, Jwt};
use crate::policy::Action;
use crate::scope::{Scope, ScopeClaim};
use crate::token::{Claims, Purpose};

/// How long the link in a torrent is valid. Most files are shared over BitTorrent for a shorter time.
pub const LINK_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);

impl Access {
    /// A link to the image or blob `content` that is valid for [`LINK_LIFETIME`]. `None` for a caller with an access
    /// token, because the link would outlive that token.
    pub fn issue_link(
        &self,
        caller: &Caller,
        repository: &RepositoryName,
        content: &Digest,
    ) -> Option<String> {
        let guard = self.guard()?;
        if caller.has_token() || !caller.may(repository, Action::Pull) {
            return None;
        }
        guard.signer.sign(&Claims {
            access: vec![ScopeClaim::from(&Scope::repository(repository.clone(), [Action::Pull]))],
            content: Some(content.clone()),
            ..guard.new_claims(caller, &self.service, Purpose::Link, LINK_LIFETIME.as_secs())
        })
    }

    /// The caller for a request that presents a link, and the only content that it may get. Without access control,
    /// there is no such limit.
    pub async fn follow_link(&self, link: &str) -> Result<(Caller, Option<Digest>), Refusal> {
        let Some(guard) = self.guard() else { return Ok((Caller::anonymous(), None)) };
        let claims = guard.claims(link, &self.service, Purpose::Link)?;
        let content = claims.content.clone().ok_or(Refusal::Invalid)?;
        let caller = guard.token_caller(claims).await?;
        if caller.is_expired() { Err(Refusal::Expired) } else { Ok((caller, Some(content))) }
    }

    /// What the URL of `blob` may have in place of an access token: a link that expires with the token.
    ///
    /// The token of another issuer cannot be narrowed. It is returned as it is if anybody gets one like it.
    pub fn link_for_token(&self, token: &str, blob: &Digest) -> Option<String> {
        if let Some(guard) = self.guard()
            && let Ok(claims) = guard.claims(token, &self.service, Purpose::Access)
        {
            return guard.signer.sign(&Claims {
                purpose: Purpose::Link,
                content: Some(blob.clone()),
                ..claims
            });
        }
        let claims: Value = jwt::decode(Jwt::split(token)?.claims)?;
        let has_user = claims["sub"].as_str().is_some_and(|user| !user.is_empty());
        (!has_user).then(|| token.to_owned())
    }

    /// The access token for one download of `blob`, if the link opens that. The token must not leave the node.
    pub fn token_for_link(&self, link: &str, blob: &Digest) -> Option<String> {
        let guard = self.guard()?;
        let claims = guard.claims(link, &self.service, Purpose::Link).ok()?;
        if claims.content.as_ref() != Some(blob) {
            return None;
        }
        guard.signer.sign(&Claims { purpose: Purpose::Access, content: None, ..claims })
    }
}
