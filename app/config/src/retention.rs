//! A retention rule as people write it: in the configuration, and as flags. CONTRIBUTING.md says where else a new key
//! goes.

use std::time::Duration;

use dockless_registry::access::Pattern;
use dockless_registry::gc::retention::{self, Keep};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use crate::ConfigError;
use crate::patterns::{self, Patterns};
use crate::units::{Period, PeriodOrNever};

/// The fields after whose time something is deleted.
pub(crate) const DELETING: [&str; 4] =
    ["keep_pushed_within", "keep_pulled_within", "untagged_after", "grace"];

/// Which tags stay in some repositories: each that one of the keys below keeps.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    /// What you call the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// Patterns of the repositories.
    #[schemars(with = "Vec<String>")]
    pub repositories: Patterns,
    /// Patterns of the tags to which the rule applies, such as `pr-*`. If not set, all tags.
    #[schemars(with = "Option<Vec<String>>")]
    #[serde(default, deserialize_with = "given_tags", skip_serializing_if = "Option::is_none")]
    pub(crate) tags: Option<Patterns>,
    /// The number of most recently pushed images whose tags are kept.
    #[serde(default)]
    pub(crate) keep_newest: usize,
    /// Tags that were pushed within this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keep_pushed_within: Option<Period>,
    /// Tags whose image was pulled within this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keep_pulled_within: Option<Period>,
    /// Patterns of tags, such as `v*`.
    #[schemars(with = "Vec<String>")]
    #[serde(default, deserialize_with = "patterns::tags")]
    pub(crate) keep_tags: Vec<Pattern>,
    /// Replaces `gc.untagged_after` in these repositories. A rule with only this key keeps all tags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub untagged_after: Option<PeriodOrNever>,
}

fn given_tags<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Patterns>, D::Error> {
    Patterns::of_tags(deserializer).map(Some)
}

impl Retention {
    /// Whether it has a condition for keeping tags.
    fn keeps_something(&self) -> bool {
        self.keep_newest > 0
            || self.keep_pushed_within.is_some()
            || self.keep_pulled_within.is_some()
            || !self.keep_tags.is_empty()
    }

    /// Refuses a rule that would delete every tag, or that contradicts itself.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        if self.tags.is_some() && self.untagged_after.is_some() {
            return Err(ConfigError::Contradiction(format!(
                "the rule of `gc.retention` for `{}` has `tags`, which no untagged image matches; set `untagged_after` in \
                 a rule without `tags`",
                self.repositories
            )));
        }
        if self.keeps_something() || self.untagged_after.is_some() {
            return Ok(());
        }
        Err(ConfigError::Contradiction(format!(
            "the rule of `gc.retention` for `{}` keeps nothing, so it would delete every tag there; set `keep_newest`, \
             `keep_pushed_within`, `keep_pulled_within`, `keep_tags` or `untagged_after`",
            self.repositories
        )))
    }

    /// The rules of the registry: one for each pattern.
    pub(crate) fn parts(&self) -> impl Iterator<Item = retention::Retention> {
        let keep = Keep {
            among: self.tags.iter().flat_map(Patterns::iter).cloned().collect(),
            newest: self.keep_newest,
            pushed_within: self.keep_pushed_within.map(|period| period.0),
            pulled_within: self.keep_pulled_within.map(|period| period.0),
            tags: match self.keeps_something() {
                true => self.keep_tags.clone(),
                false => Pattern::parse_tags("*").into_iter().collect(),
            },
            untagged_for: self.untagged_after.map(|time| time.0.unwrap_or(Duration::MAX)),
        };
        let patterns = self.repositories.iter().cloned();
        patterns.map(move |repositories| retention::Retention { repositories, keep: keep.clone() })
    }
}

/// The conditions as flags of `dockless org rule`, which defines `name` and `fields`. The node validates them.
#[derive(clap::Args, Serialize)]
#[group(skip)]
pub struct KeepFlags {
    /// retention: keep the tags of this many of the newest images
    #[arg(long, value_name = "N", requires = "name", group = "fields")]
    keep_newest: Option<u32>,
    /// retention: keep the tags that were pushed within this time, such as 30d
    #[arg(long, value_name = "TIME", requires = "name", group = "fields")]
    keep_pushed_within: Option<String>,
    /// retention: keep the tags that were pulled within this time
    #[arg(long, value_name = "TIME", requires = "name", group = "fields")]
    keep_pulled_within: Option<String>,
    /// retention: keep the tags that match; may be given several times
    #[arg(long, value_name = "PATTERN", requires = "name", group = "fields")]
    keep_tags: Vec<String>,
}

impl KeepFlags {
    /// The keys of the rule. A flag that was not given is null or an empty list.
    pub fn fields(&self) -> Map<String, Value> {
        json!(self).as_object().cloned().unwrap_or_default()
    }
}
