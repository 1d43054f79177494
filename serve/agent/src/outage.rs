//! The one rule for outages, of a cluster, of the members of a guest, and of a mirrored registry.
//!
//! A *consent* is a registry's latest word that a login may pull from a repository. For a week, it covers the content
//! that the cache had at that time, unless the registry has refused that content since. Later content is not covered:
//! the login may have been revoked in between. Public content needs no consent.
//!
//! A client's own pull renews its consent, and so does `following.rs`. Agents know a login by a slow hash whose salt they
//! derive from their token. In an outage they ask each other, and the latest word decides.
//!
//! Example: the registry serves alice at agent A on Monday, and is down on Wednesday. B hashes her pull secret, finds A's
//! consent, and serves her Monday's build, but not the one that bob pulled on Tuesday. B keeps that record with Monday's
//! time, so passing it on never extends it.

use dockless_common::call::Call;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    DELTA_SUFFIX, Error, Freshness, PAGE_ITEMS_MAX, Page, ReferrersPage, Registry, SIMILAR_SUFFIX,
};
use dockless_rest::agents::{Consent, Publicity};
use http::header;

use crate::{Agent, Answer, CONSENT_HOLDS, copies};

/// How long a consent counts in an outage: a week of travel, or of a site without its line.
pub(crate) const CONSENT_HOLDS_MS: u64 = 7 * 24 * 3600 * 1000;

/// The number of cached tags of a repository that a list can have.
const TAGS_MAX: usize = 10_000;

/// What a client may have without its registry.
pub(crate) enum Cached {
    Content(Digest),
    Tags(Vec<Tag>),
    Referrers(Digest, ReferrersPage),
}

/// The verdict of the rule.
pub(crate) enum Fallback {
    Serve(Cached),
    /// The client has no login, and one may have consent.
    NeedsLogin,
    None,
}

impl Agent {
    /// Decides a read whose registry is down. `login` is the hash of the client's credentials.
    pub(crate) async fn fallback(
        &self,
        call: &Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        login: Option<&str>,
    ) -> Fallback {
        let registry = call.registry;
        let list = match endpoint {
            Endpoint::Tags { .. } => self.cached_tags(registry, copy, login),
            Endpoint::Referrers { digest, .. } => self.cached_referrers(call, copy, digest, login),
            _ => {
                let reference = copies::tag(endpoint).map(Reference::Tag);
                return match reference.or_else(|| content_of(endpoint).map(Reference::Digest)) {
                    Some(reference) => self.find_content(registry, copy, &reference, login).await,
                    None => Fallback::None,
                };
            }
        };
        match list {
            Some(list) => Fallback::Serve(list),
            None if login.is_none() && self.public.is_private(copy) => Fallback::NeedsLogin,
            None => Fallback::None,
        }
    }

    async fn find_content(
        &self,
        registry: &Registry,
        copy: &RepositoryName,
        reference: &Reference,
        login: Option<&str>,
    ) -> Fallback {
        let own = self.public.publicity(registry, copy, reference, login).await;
        if let Some(digest) = own.public {
            return Fallback::Serve(Cached::Content(digest));
        }
        // The servers tell each cache of revocations, so the others know no more about them.
        if copies::is_of_cluster(copy)
            && let Some((digest, _)) = &own.tagged
            && self.allows_here(registry, copy, digest, login)
        {
            return Fallback::Serve(Cached::Content(digest.clone()));
        }
        let mut answers = self.registries.ask_agents(copy, reference, login).await;
        answers.push(own);
        let content = match (self.public.adopt(copy, reference, &answers), login) {
            (Some(digest), _) => Some(digest),
            (None, Some(login)) => self.adopt_consent(copy, reference, login, &answers),
            (None, None) => {
                // What is known of a whole repository does not reveal which of its tags exist.
                let is_private =
                    copies::is_of_cluster(copy) && answers.iter().any(|answer| answer.is_private);
                let may_help = is_private || latest_image(&answers).is_some();
                return if may_help { Fallback::NeedsLogin } else { Fallback::None };
            }
        };
        match content {
            Some(digest) if !self.public.is_refused(registry, copy, &digest) => {
                Fallback::Serve(Cached::Content(digest))
            }
            _ => Fallback::None,
        }
    }

    /// Applies the rule to what this cache knows itself.
    fn allows_here(
        &self,
        registry: &Registry,
        copy: &RepositoryName,
        digest: &Digest,
        login: Option<&str>,
    ) -> bool {
        let (is_public, cached_ms) = self.public.standing(registry, copy, digest);
        let consent = login.and_then(|login| self.memory.consent(copy, login));
        let now_ms = self.runtime.clock.unix_ms();
        is_public
            || consent.zip(cached_ms).is_some_and(|(consent, cached_ms)| allows(consent, cached_ms, now_ms))
    }

    /// The content that a login may pull by the `answers` of this agent and the others.
    fn adopt_consent(
        &self,
        copy: &RepositoryName,
        reference: &Reference,
        login: &str,
        answers: &[Publicity],
    ) -> Option<Digest> {
        let (digest, since_ms) = latest_image(answers)?;
        let known = answers.iter().filter_map(|answer| answer.consent);
        // A refusal may have arrived while the others answered.
        let latest = known.chain(self.memory.consent(copy, login)).max()?;
        self.memory.note_consent(copy, login, latest);
        let cached_ms = first_cached_ms(&digest, answers)?;
        self.memory.note_cached(copy, &digest, cached_ms);
        if !allows(latest, cached_ms, self.runtime.clock.unix_ms()) {
            return None;
        }
        if let Reference::Tag(tag) = reference {
            self.memory.note_tag(copy, tag, (digest.clone(), since_ms));
        }
        Some(digest)
    }

    /// The tags whose images the client would get; `None` if there is none.
    fn cached_tags(&self, registry: &Registry, copy: &RepositoryName, login: Option<&str>) -> Option<Cached> {
        let mut tags = registry.stored().view().ok()?.tags(copy, None, TAGS_MAX).ok()?;
        tags.retain(|(_, digest)| self.allows_here(registry, copy, digest, login));
        (!tags.is_empty()).then(|| Cached::Tags(tags.into_iter().map(|(tag, _)| tag).collect()))
    }

    /// The referrers that the client would get; `None` if it gets neither one of them nor their subject.
    fn cached_referrers(
        &self,
        call: &Call<'_>,
        copy: &RepositoryName,
        subject: &str,
        login: Option<&str>,
    ) -> Option<Cached> {
        let subject = Digest::parse(subject).ok()?;
        let after = call.query.get("last").map(Digest::parse).transpose().ok()?;
        let mut page = call.registry.contents().stored_referrers(copy, &subject, after.as_ref()).ok()?;
        page.descriptors.retain(|referrer| self.allows_here(call.registry, copy, &referrer.digest, login));
        let is_allowed =
            !page.descriptors.is_empty() || self.allows_here(call.registry, copy, &subject, login);
        is_allowed.then_some(Cached::Referrers(subject, page))
    }

    /// Serves the verdict of [`Agent::fallback`]. Tags and lists are marked as unconfirmed.
    pub(crate) async fn serve_in_outage(
        &self,
        call: &mut Call<'_>,
        endpoint: &Endpoint,
        copy: &RepositoryName,
        cached: Cached,
    ) -> Answer {
        let name = endpoint.repository().unwrap_or(copy);
        let digest = match cached {
            Cached::Content(digest) => digest,
            Cached::Tags(tags) => {
                let limit = call.query.page_size()?.unwrap_or(PAGE_ITEMS_MAX).min(PAGE_ITEMS_MAX);
                let page = Page::<Tag>::default().merged(tags, call.query.get("last"), limit);
                return Ok(dockless_v2::tag_page(call, name, &page, Freshness::Stale));
            }
            // Unknown must not count as unsigned.
            Cached::Referrers(_, page) if page.descriptors.is_empty() && page.next.is_none() => {
                let why = "the registry of this image does not answer, and none of its referrers is cached";
                return Err(Error::Unavailable(why.to_owned()).into());
            }
            Cached::Referrers(subject, page) => {
                return Ok(dockless_v2::referrers_page(call, name, &subject, &page, Freshness::Stale));
            }
        };
        let mut response = copies::serve_stale(call, endpoint, copy, &digest).await?;
        let media_type = response.headers().get(header::CONTENT_TYPE).cloned();
        if let (Endpoint::Manifest { .. }, Some(bytes)) = (endpoint, response.body_mut().in_memory())
            && self.memory.was_public(copy, &digest)
        {
            self.public.note_parts(copy, bytes, media_type.as_ref().and_then(|value| value.to_str().ok()));
        }
        Ok(response)
    }

    /// Records that the registry has just let the login with this hash pull from a repository.
    pub(crate) fn renew_consent(&self, copy: &RepositoryName, login: &str) {
        let consent = Consent { at_ms: self.runtime.clock.unix_ms(), is_refused: false, expires_ms: None };
        self.memory.note_consent(copy, login, consent);
    }

    /// Records that the registry has refused the login with this hash, here or at another agent.
    pub async fn end_consent(&self, copy: &RepositoryName, login: &str) {
        self.note_refusal(copy, Some(login));
        let earlier = self.memory.consent(copy, login);
        // The consent may be from a clock that is ahead.
        let at_ms = self.runtime.clock.unix_ms().max(earlier.map_or(0, |consent| consent.at_ms));
        self.memory.note_consent(copy, login, Consent { at_ms, is_refused: true, expires_ms: None });
        if earlier.is_some_and(|consent| !consent.is_refused) {
            // A crash must not bring the consent back.
            self.memory.save().await;
        }
    }

    /// The time from which content counts as cached that a caller is served now. For a login it is that of its consent,
    /// which came a moment earlier and must cover the content.
    pub(crate) fn time_of_pull(&self, copy: &RepositoryName, login: Option<&str>) -> u64 {
        let now_ms = self.runtime.clock.unix_ms();
        let is_recent = |consent: &Consent| {
            !consent.is_refused && u128::from(now_ms.abs_diff(consent.at_ms)) <= CONSENT_HOLDS.as_millis()
        };
        let consent = login.and_then(|login| self.memory.consent(copy, login));
        consent.filter(is_recent).map_or(now_ms, |consent| consent.at_ms)
    }
}

/// The content that a request names by digest. `DIGEST.index`, with the names of a layer's files, counts as that layer.
fn content_of(endpoint: &Endpoint) -> Option<Digest> {
    match endpoint {
        // A delta reveals other layers, which may be refused.
        Endpoint::Blob { digest, .. }
            if digest.ends_with(DELTA_SUFFIX) || digest.ends_with(SIMILAR_SUFFIX) =>
        {
            None
        }
        Endpoint::Blob { digest, .. } => Digest::parse(digest.split('.').next()?).ok(),
        Endpoint::Manifest { reference, .. } => Digest::parse(reference).ok(),
        _ => None,
    }
}

/// The image that was confirmed last, and since when; or else one that an engine has.
fn latest_image(answers: &[Publicity]) -> Option<(Digest, u64)> {
    let confirmed =
        answers.iter().filter_map(|answer| answer.tagged.clone()).max_by_key(|(_, since_ms)| *since_ms);
    confirmed.or_else(|| answers.iter().rev().find_map(|answer| Some((answer.in_engine.clone()?, 0))))
}

/// When the first of the agents had `digest`. Their tags may name other images.
fn first_cached_ms(digest: &Digest, answers: &[Publicity]) -> Option<u64> {
    let is_about = |answer: &&Publicity| {
        answer.tagged.as_ref().map(|(image, _)| image).or(answer.in_engine.as_ref()) == Some(digest)
    };
    answers.iter().filter(is_about).filter_map(|answer| answer.cached_ms).min()
}

fn allows(consent: Consent, cached_ms: u64, now_ms: u64) -> bool {
    let is_expired = consent.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms);
    let is_recent = now_ms.abs_diff(consent.at_ms) < CONSENT_HOLDS_MS;
    !consent.is_refused && !is_expired && is_recent && cached_ms <= consent.at_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consent_ends_after_a_week_with_its_login_or_with_a_refusal() {
        let consent = Consent { at_ms: 5, is_refused: false, expires_ms: None };
        assert!(allows(consent, 0, CONSENT_HOLDS_MS + 4) && !allows(consent, 0, CONSENT_HOLDS_MS + 5));
        let expiring = Consent { expires_ms: Some(9), ..consent };
        assert!(allows(expiring, 0, 8) && !allows(expiring, 0, 9));
        let after_refusal = |at_ms| allows(consent.max(Consent { at_ms, is_refused: true, ..consent }), 0, 9);
        assert_eq!([4, 5, 6].map(after_refusal), [true, false, false]);
    }
}
