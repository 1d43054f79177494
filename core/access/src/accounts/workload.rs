//! The conditions under which a workload, such as a CI job or a pod, may log in as a robot (a machine account).
//!
//! The workload sends an OpenID Connect token as its password. Each condition is a pattern that one claim of that token
//! must match.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Map, Value};

use super::{AccountError, Result};
use crate::jwt;
use crate::rows::record::Workload;

/// Maximum number of conditions per robot.
const CLAIMS_MAX: usize = 20;
/// Maximum length of a claim's name or value in bytes.
const CLAIM_BYTES_MAX: usize = 512;

/// The claims that identify the owner of a workload. A robot must check one of them, because anybody can get a GitHub
/// or GitLab token that meets a condition on any other claim.
const OWNERS: [&str; 13] = [
    "sub",
    "repository",
    "repository_id",
    "repository_owner",
    "repository_owner_id",
    "workflow_ref",
    "project_path",
    "project_id",
    "namespace_path",
    "namespace_id",
    "kubernetes.io.namespace",
    "kubernetes.io.serviceaccount.uid",
    "email",
];

impl fmt::Display for Workload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "tokens of {} with", self.issuer)?;
        self.claims.iter().try_for_each(|(name, value)| write!(formatter, " {name}={value}"))
    }
}

impl Workload {
    /// Reads conditions of the form `NAME=VALUE`.
    pub fn parse<'a>(issuer: &str, conditions: impl Iterator<Item = &'a str>) -> Result<Self> {
        let mut claims = BTreeMap::new();
        for condition in conditions {
            let is_new_claim = match condition.split_once('=') {
                Some((name, value)) => {
                    claims.insert(name.trim().to_owned(), value.trim().to_owned()).is_none()
                }
                None => false,
            };
            if !is_new_claim {
                let why = format!(
                    "{condition:?} is invalid, or repeats a claim: write NAME=VALUE, once for each claim"
                );
                return Err(AccountError::Invalid(why));
            }
        }
        Ok(Self { issuer: issuer.to_owned(), claims })
    }

    /// Validates the conditions, and refuses them if anybody could meet them. `issuers` are the names of the configured
    /// issuers.
    pub(super) fn check(&self, issuers: &[String]) -> Result<()> {
        let invalid = |why: String| Err(AccountError::Invalid(why));
        if !issuers.contains(&self.issuer) {
            let known = if issuers.is_empty() { "none".to_owned() } else { issuers.join(", ") };
            return invalid(format!("`access.issuers` has no issuer {:?}; it has: {known}", self.issuer));
        }
        let fits = |text: &String| (1..=CLAIM_BYTES_MAX).contains(&text.len());
        if self.claims.len() > CLAIMS_MAX
            || !self.claims.iter().all(|(name, value)| fits(name) && fits(value))
        {
            return invalid(format!(
                "a robot has at most {CLAIMS_MAX} claims, with names and values of 1 to {CLAIM_BYTES_MAX} bytes"
            ));
        }
        if !self.claims.iter().any(|(name, value)| OWNERS.contains(&name.as_str()) && names_owner(value)) {
            return invalid(format!(
                "the claims must say whose workload it is, with no `*` in the name of the owner, such as \
                 `repository=acme/*`; use one of: {}",
                OWNERS.join(", ")
            ));
        }
        Ok(())
    }

    /// The name of the first claim that does not meet its condition; `None` if all conditions are met.
    pub(crate) fn unmet(&self, claims: &Map<String, Value>) -> Option<&str> {
        let is_met = |name: &str, pattern: &str| {
            // Anybody can enter an address that the issuer does not verify.
            let is_verified = |flag: &Value| *flag == true || *flag == "true";
            if name == "email" && !claims.get("email_verified").is_some_and(is_verified) {
                return false;
            }
            jwt::values(claims, name).is_some_and(|values| values.iter().any(|value| matches(pattern, value)))
        };
        self.claims.iter().find(|(name, pattern)| !is_met(name, pattern)).map(|(name, _)| name.as_str())
    }
}

/// Whether a pattern has the owner's complete name before its first `*`, as `acme/*` does. `acme*` does not qualify,
/// because anybody can register `acme-evil`.
fn names_owner(pattern: &str) -> bool {
    let Some((start, _)) = pattern.split_once('*') else { return true };
    // Skip the prefix with which the `sub` claim of GitHub or GitLab begins.
    let start = ["repo:", "project_path:"].iter().find_map(|kind| start.strip_prefix(kind)).unwrap_or(start);
    start.find(['/', ':']).is_some_and(|end| end > 0)
}

/// Whether `value` matches `pattern`, in which `*` matches any text.
fn matches(pattern: &str, value: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == value };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(after_start) = value.strip_prefix(start) else { return false };
    let Some(mut unmatched) = after_start.strip_suffix(end) else { return false };
    for part in middle.split('*') {
        let Some((_, after_part)) = unmatched.split_once(part) else { return false };
        unmatched = after_part;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_text() {
        for (pattern, value, expected) in [
            ("acme/app", "acme/app", true),
            ("acme/app", "acme/app2", false),
            ("acme/*", "acme/a/b", true),
            ("acme/*", "acme2/a", false),
            ("a*a", "a", false),
            ("repo:acme/*:ref:*/main", "repo:acme/x:ref:refs/heads/main", true),
            ("repo:acme/*:ref:*/main", "repo:acme/x:pull_request/main", false),
        ] {
            assert_eq!(matches(pattern, value), expected, "{pattern} {value}");
        }
    }

    #[test]
    fn an_address_counts_only_if_the_issuer_has_verified_it() {
        let workload = Workload::parse("cloud", ["email=ci@a.test"].into_iter()).unwrap();
        for (verified, unmet) in
            [(Value::Bool(true), None), (Value::Bool(false), Some("email")), (Value::Null, Some("email"))]
        {
            let claims = serde_json::json!({ "email": "ci@a.test", "email_verified": verified });
            assert_eq!(workload.unmet(claims.as_object().unwrap()), unmet);
        }
    }

    #[test]
    fn a_pattern_must_spell_out_the_owner() {
        for pattern in ["acme", "acme/*", "repo:acme/*", "system:serviceaccount:ci:*"] {
            assert!(names_owner(pattern), "{pattern}");
        }
        for pattern in ["*", "acme*", "*/app", "repo:*", "repo:acme*", "project_path:*"] {
            assert!(!names_owner(pattern), "{pattern}");
        }
    }
}
