//! Which logins may pull private images of a mirrored registry while it is down.
//!
//! Each agent records the registry's latest answer to a login for a repository, under a slow hash whose salt all agents
//! derive from their token. In an outage it collects the records of the others, and the latest one decides. A refusal
//! is also sent to them at once, so that it outlasts the agent that saw it.
//!
//! A consent covers only content that the agents had when it was given: the login may have been revoked since.
//!
//! Example: the registry serves alice at agent A on Monday, and is down on Wednesday. B hashes her pull secret, finds A's
//! consent, and serves her Monday's build, but not the one that bob pulled on Tuesday. B keeps that record with Monday's
//! time, so passing it on never extends it.

use dockless_oci::{Digest, RepositoryName};
use dockless_rest::agents::{Consent, Publicity};

use crate::{Agent, CONSENT_HOLDS};

/// How long a consent counts in an outage. The pods that move then were pulled days before.
const CONSENT_HOLDS_MS: u64 = 7 * 24 * 3600 * 1000;

impl Agent {
    /// Records that the registry has refused the login with this hash, here or at another agent.
    pub async fn end_consent(&self, copy: &RepositoryName, login: &str) {
        self.note_refusal(copy, Some(login));
        let earlier = self.memory.consent(copy, login);
        // The consent may be from a clock that is ahead.
        let at_ms = self.runtime.clock.unix_ms().max(earlier.map_or(0, |consent| consent.at_ms));
        self.memory.note_consent(copy, login, Consent { at_ms, is_refused: true });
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

    /// Whether a login may pull `digest` in an outage, by the `answers` of this agent and the others.
    pub(crate) fn adopt_consent(
        &self,
        copy: &RepositoryName,
        login: &str,
        digest: &Digest,
        answers: &[Publicity],
    ) -> bool {
        let known = answers.iter().filter_map(|answer| answer.consent);
        // A refusal may have arrived while the others answered.
        let Some(latest) = known.chain(self.memory.consent(copy, login)).max() else { return false };
        self.memory.note_consent(copy, login, latest);
        let Some(cached_ms) = first_cached_ms(digest, answers) else { return false };
        self.memory.note_cached(copy, digest, cached_ms);
        allows(latest, cached_ms, self.runtime.clock.unix_ms())
    }
}

/// When the first of the agents had `digest`. Their tags may name other images.
fn first_cached_ms(digest: &Digest, answers: &[Publicity]) -> Option<u64> {
    let is_about = |answer: &&Publicity| {
        answer.tagged.as_ref().map(|(image, _)| image).or(answer.in_engine.as_ref()) == Some(digest)
    };
    answers.iter().filter(is_about).filter_map(|answer| answer.cached_ms).min()
}

fn allows(consent: Consent, cached_ms: u64, now_ms: u64) -> bool {
    !consent.is_refused && cached_ms <= consent.at_ms && now_ms.abs_diff(consent.at_ms) < CONSENT_HOLDS_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consent_ends_after_a_week_or_with_a_refusal_that_is_not_older() {
        let consent = Consent { at_ms: 5, is_refused: false };
        assert!(allows(consent, 0, CONSENT_HOLDS_MS + 4) && !allows(consent, 0, CONSENT_HOLDS_MS + 5));
        let after_refusal = |at_ms| allows(consent.max(Consent { at_ms, is_refused: true }), 0, 9);
        assert_eq!([4, 5, 6].map(after_refusal), [true, false, false]);
    }
}
