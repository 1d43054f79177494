//! What agents and guests report to their servers, and what the servers show of them. Both are *caches* here.
//!
//! A *site* is a cache with a *subscription*: patterns of tags, which it fetches as they are pushed and never evicts.
//! The answer to its report is the *inventory*, the list of these tags.

use std::collections::BTreeMap;

use dockless_oci::{Digest, RepositoryName, Tag};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The path to which a cache posts its [`Report`], and gets an [`Inventory`].
pub const REPORT_PATH: &str = "/agent/v1/report";

/// The maximum size of a report, which suffices for the revisions of 10,000 repositories.
pub const REPORT_BYTES_MAX: usize = 4 << 20;

/// The number of patterns in a subscription.
pub const PATTERNS_MAX: usize = 32;

/// The number of lacking tags that are named.
pub const LACKING_NAMED_MAX: usize = 20;

/// What a cache regularly tells a server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// A random text that stays the same after a restart.
    pub id: String,
    /// Its host name.
    pub name: String,
    /// Present if it is a site.
    pub subscription: Option<Subscription>,
    /// The revisions of the repositories that the site knows. Without them, the inventory has only its version.
    pub revisions: Option<BTreeMap<RepositoryName, String>>,
}

/// The subscribed tags that a site may pull.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// It changes with every revision.
    pub version: String,
    /// When the server began to list them, in milliseconds since 1970.
    pub listed_ms: u64,
    /// Why tags may be missing.
    pub problem: Option<String>,
    /// The repositories; `None` for one whose revision the site knows.
    pub repositories: BTreeMap<RepositoryName, Option<Listing>>,
}

/// The subscribed tags of a repository.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing {
    /// It changes with the repository's tags and manifests.
    pub revision: String,
    /// The tags with their images.
    pub tags: BTreeMap<Tag, ListedImage>,
}

/// The image of a subscribed tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedImage {
    /// Its manifest.
    pub digest: Digest,
    /// A hash of all its manifests, with referrers and signatures.
    pub fingerprint: String,
    /// When it got the tag, in milliseconds since 1970; 0 if that is unknown.
    pub tagged_ms: u64,
}

/// The agents and guests of a registry. An agent or guest lists only itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Caches {
    /// Those with a subscription come first.
    pub caches: Vec<Cache>,
    /// The members that have not named theirs.
    pub unanswered: Vec<String>,
}

/// An agent or a guest.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Cache {
    /// A hash that identifies it.
    pub id: String,
    /// Its host name.
    pub name: String,
    /// Whether it is a guest, and no agent.
    pub is_guest: bool,
    /// When it last reached a server, in milliseconds since 1970; null if it has not since its start.
    pub contact_ms: Option<u64>,
    /// Null unless it has one.
    pub subscription: Option<Subscription>,
}

/// The tags that a cache keeps.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Subscription {
    /// As `agent.keep`.
    pub patterns: Vec<String>,
    /// When the cache last got the list of matching tags, in milliseconds since 1970; null if not since its start.
    pub listed_ms: Option<u64>,
    /// The number of tags in that list.
    pub tags: u64,
    /// The number of tags that it lacks. At a server, that includes those that were pushed since.
    pub lacking: u64,
    /// Up to 20 of them.
    pub lacking_tags: Vec<LackingTag>,
    /// Why the list may be incomplete.
    pub problem: Option<String>,
}

/// A subscribed tag that a cache does not have completely.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LackingTag {
    /// `REPOSITORY:TAG`
    pub image: String,
    /// Why fetching it has failed; null if it has not.
    pub problem: Option<String>,
}

impl Subscription {
    /// Whether the cache is known to have every tag.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.listed_ms.is_some() && self.lacking == 0 && self.problem.is_none()
    }

    /// The patterns and their state, in a few words.
    #[must_use]
    pub fn summary(&self) -> String {
        let state = match (&self.problem, self.lacking) {
            (Some(problem), 0) => problem.clone(),
            (Some(problem), lacking) => format!("{lacking} lacking; {problem}"),
            (None, 0) if self.listed_ms.is_none() => "no list of tags yet".to_owned(),
            (None, 0) => format!("has all tags ({})", self.tags),
            (None, lacking) => format!("{lacking} lacking"),
        };
        format!("{}: {state}", self.patterns.join(" "))
    }
}

impl std::fmt::Display for LackingTag {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.problem {
            Some(problem) => write!(formatter, "{}: {problem}", self.image),
            None => formatter.write_str(&self.image),
        }
    }
}
