//! Handles the expiry of robots: warns before they expire, explains the refusal afterwards, and renews them.
//!
//! A robot is a token with its own user name (`OWNER+NAME`) and its own permissions.

use dockless_runtime::{Problem, ProblemKind};

use super::{AccountError, Accounts, Directory, NewToken, Result, Token, TokenRequest, require_owner};
use crate::caller::Caller;
use crate::secret;

/// A robot is reported as a problem for this long before and after its expiry: a week.
const WARNED_MS: u64 = 7 * 24 * 3600 * 1000;

/// Maximum number of robots that the problem names.
const NAMED_MAX: usize = 10;

const EXPIRING: ProblemKind = ProblemKind::warning(
    "access",
    "robots expire within a week, or have just expired",
    "the programs that use them cannot log in after that",
    "renew them with `dockless token renew OWNER+NAME`, or delete them",
);

impl Token {
    /// Whether the token expires within a week, or expired in the last week. Always `false` for a token with a lifetime
    /// of two weeks or less.
    #[must_use]
    pub fn expires_soon(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|end_ms| {
            end_ms.abs_diff(now_ms) < WARNED_MS && end_ms > self.created_ms + 2 * WARNED_MS
        })
    }
}

fn time(unix_ms: u64) -> String {
    let at = i64::try_from(unix_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.unwrap_or_default().strftime("%Y-%m-%d %H:%M UTC").to_string()
}

impl Directory {
    /// The message that explains that the token `id` has expired. `None` if it has not expired, or if `token` is not
    /// its secret.
    pub(crate) fn expiry(&self, id: &str, token: &str, now_ms: u64) -> Option<String> {
        let record = &self.tokens.get(id)?.record;
        if record.hash != secret::hash(token) {
            return None;
        }
        let end_ms = record.expires_ms?;
        if end_ms > now_ms {
            return None;
        }
        let end = time(end_ms);
        if record.robot {
            Some(format!("the robot {} has expired at {end}: its owner can renew it", record.user()))
        } else {
            Some(format!("the token has expired at {end}: make a new one"))
        }
    }
}

impl Accounts {
    /// A warning that lists the robots that [expire soon](Token::expires_soon), if there are any.
    pub async fn expiring_robots(&self) -> Option<Problem> {
        let directory = self.current().await;
        let now_ms = self.now_ms();
        let robots = directory
            .tokens
            .values()
            .map(|token| &token.record)
            .filter(|token| token.robot && token.expires_soon(now_ms));
        let mut robots = Vec::from_iter(robots.map(|robot| (robot.expires_ms.unwrap_or(0), robot.user())));
        robots.sort();
        let named = Vec::from_iter(
            robots.iter().take(NAMED_MAX).map(|(end_ms, user)| format!("{user} at {}", time(*end_ms))),
        );
        (!named.is_empty()).then(|| EXPIRING.with(named.join(", ")))
    }

    /// Replaces a robot with one that has the same name and permissions, but a new secret. Without `expires_ms`, the
    /// new robot gets the same lifetime as the old robot had.
    pub async fn renew_robot(
        &self,
        caller: &Caller,
        owner: &str,
        name: &str,
        expires_ms: Option<u64>,
    ) -> Result<NewToken> {
        let directory = self.try_current().await?;
        require_owner(&directory, caller, owner)?;
        let user = format!("{owner}+{name}");
        let found = directory.robot_id(&user).and_then(|id| Some((id, &directory.tokens.get(id)?.record)));
        let (id, old) = found.ok_or_else(|| AccountError::Unknown(format!("there is no robot {user}")))?;
        if old.has_key() {
            return Err(AccountError::Invalid(format!(
                "{user} logs in with a key: delete it, and add it again"
            )));
        }
        let lifetime_ms = old.expires_ms.map(|end_ms| end_ms.saturating_sub(old.created_ms));
        let request = TokenRequest {
            owner: owner.to_owned(),
            name: name.to_owned(),
            robot: true,
            grants: old.grants.clone(),
            expires_ms: expires_ms
                .or(lifetime_ms.map(|lifetime_ms| self.now_ms().saturating_add(lifetime_ms))),
            workload: old.workload.clone(),
            key: None,
        };
        self.make_token(caller, &request, Some(id)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_lived_robot_is_warned_of_around_its_end() {
        let robot = |weeks: u64| Token {
            owner: "acme".to_owned(),
            name: "ci".to_owned(),
            robot: true,
            hash: String::new(),
            grants: Vec::new(),
            created_ms: 0,
            expires_ms: Some(weeks * WARNED_MS),
            parent: None,
            workload: None,
            signing_secret: None,
        };
        let warned = |weeks, days: u64| robot(weeks).expires_soon(days * WARNED_MS / 7);
        assert_eq!([62, 64, 76, 78].map(|days| warned(10, days)), [false, true, true, false]);
        assert!(!warned(1, 6));
    }
}
