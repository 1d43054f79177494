//! The REST API's requests and responses for replication rules, which copy images to and from other registries.
//!
//! A rule copies tags from a *source* registry to a *target* registry. A *comparison* is a run that compares all tags
//! of the rule on both sides, and copies those that differ. Requests for a comparison are numbered, so that a client
//! can tell when its comparison has ended.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RuleStatus {
    /// Its name.
    pub name: String,
    /// What it does, such as `pushes to https://backup.lan`.
    pub description: String,
    /// The tags that wait to be copied or deleted, including those that failed.
    pub pending: u64,
    /// Since when the target lacks a change, in milliseconds since 1970; null if it has all.
    pub behind_since_ms: Option<u64>,
    /// The number of tags and lists whose latest attempt failed.
    pub failed: u64,
    /// The first of them, each with its reason.
    pub failures: Vec<String>,
    /// The bytes that the rule has transferred.
    pub bytes: u64,
    /// The latest comparison of all tags; null before the first has ended.
    pub comparison: Option<Comparison>,
}

/// The result of comparing and copying all tags of a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Comparison {
    /// When it ended, in milliseconds since 1970.
    pub finished_ms: u64,
    /// The number of the latest request for a comparison that it has answered.
    pub request: u64,
    /// The tags that were equal already.
    pub equal: u64,
    /// The tags that were copied.
    pub copied: u64,
    /// The tags that were deleted at the target.
    pub deleted: u64,
    /// The tags that the trust policy does not let leave.
    pub withheld: u64,
    /// The tags that were changed or deleted at the target, and stay so.
    pub kept: u64,
    /// The first of them.
    pub kept_tags: Vec<String>,
    /// The tags whose deletion waits for a confirmation, because the source has lost too many at once.
    pub unconfirmed: u64,
    /// The first of them.
    pub unconfirmed_tags: Vec<String>,
}

/// A request to compare and copy all tags of a rule now.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunRule {
    /// The name of the rule.
    pub name: String,
    /// Also delete the tags whose deletion waits for a confirmation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirm_deletions: bool,
}

/// A comparison was requested.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RequestedRun {
    /// It has ended when `comparison.request` in the status of the rule is at least this.
    pub request: u64,
}

impl RuleStatus {
    /// How many seconds the target has been behind the source; 0 if the target is up to date.
    #[must_use]
    pub fn lag_seconds(&self, now_ms: u64) -> u64 {
        self.behind_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms) / 1000)
    }
}
