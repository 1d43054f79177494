//! Which logins may pull private images of a mirrored registry while it is down.
//!
//! Each agent records the registry's latest answer to a login for a repository, under a slow hash whose salt all agents
//! derive from their token. In an outage it collects the records of the others, and the latest one decides. A refusal
//! is also sent to them at once, so that it outlasts the agent that saw it.
//!
//! Example: the registry serves alice at agent A on Monday, and is down on Tuesday. B hashes her pull secret, finds A's
//! consent, and serves her. B keeps that record with Monday's time, so passing it on never extends it.

use dockless_oci::RepositoryName;
use dockless_rest::agents::{Consent, Publicity};

use crate::Agent;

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

    /// Whether a login may pull in an outage, by the `answers` of this agent and the others.
    pub(crate) fn adopt_consent(&self, copy: &RepositoryName, login: &str, answers: &[Publicity]) -> bool {
        let known = answers.iter().filter_map(|answer| answer.consent);
        // A refusal may have arrived while the others answered.
        let Some(latest) = known.chain(self.memory.consent(copy, login)).max() else { return false };
        self.memory.note_consent(copy, login, latest);
        allows(latest, self.runtime.clock.unix_ms())
    }
}

fn allows(consent: Consent, now_ms: u64) -> bool {
    !consent.is_refused && now_ms.abs_diff(consent.at_ms) < CONSENT_HOLDS_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consent_ends_after_a_week_or_with_a_refusal_that_is_not_older() {
        let consent = Consent { at_ms: 5, is_refused: false };
        assert!(allows(consent, CONSENT_HOLDS_MS + 4) && !allows(consent, CONSENT_HOLDS_MS + 5));
        let after_refusal = |at_ms| allows(consent.max(Consent { at_ms, is_refused: true }), 9);
        assert_eq!([4, 5, 6].map(after_refusal), [true, false, false]);
    }
}
