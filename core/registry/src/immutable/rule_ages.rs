//! Records when this node got each of its rules for immutable tags. With these times, the node can recognise tag
//! changes that were made before a rule applied.

use std::collections::BTreeMap;

use dockless_local::{Error, ImmutableTags};
use dockless_meta::View;
use dockless_oci::{RepositoryName, Tag};
use serde::{Deserialize, Serialize};

use super::{decode, read_row, write_row};
use crate::registry::Registry;

const KEY: &str = dockless_meta::RowKind::RuleAges.prefix();

/// The rules as they were last observed.
#[derive(Clone)]
pub(super) struct RuleAges {
    /// `None` before the first observation.
    rules: Option<Vec<ImmutableTags>>,
    row: Row,
    /// The time of the last observation, or of loading if there was none yet.
    observed_ms: u64,
}

/// The data that is persisted in the metadata store, under `KEY`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Row {
    /// Maps the [`name`] of each rule to the last time at which the node did not have the rule yet.
    since_ms: BTreeMap<String, u64>,
}

fn name(rule: &ImmutableTags) -> String {
    format!("{}:{}", rule.repositories, rule.tags)
}

impl RuleAges {
    pub(super) fn load(view: &View, now_ms: u64) -> Result<Self, Error> {
        let row = read_row(view, KEY)?.and_then(|text| decode(&text)).unwrap_or_default();
        Ok(Self { rules: None, row, observed_ms: now_ms })
    }

    /// Reads the current rules from the settings, and persists any change. A new rule is dated to the previous
    /// observation.
    pub(super) async fn observe(&mut self, registry: &Registry) {
        let before_ms = std::mem::replace(&mut self.observed_ms, registry.local.runtime.clock.unix_ms());
        if self.rules.as_ref() == Some(&registry.settings().storage.immutable_tags) {
            return;
        }
        let rules = self.rules.insert(registry.settings().storage.immutable_tags.clone());
        let since_ms = rules.iter().map(name).map(|name| {
            let since_ms = self.row.since_ms.get(&name).copied().unwrap_or(before_ms);
            (name, since_ms)
        });
        let row = Row { since_ms: since_ms.collect() };
        if row != self.row {
            self.row = row;
            if let Err(error) = write_row(registry, KEY.to_owned(), &self.row).await {
                tracing::warn!(%error, "storing the age of the rules for immutable tags failed; after a restart they count as new");
            }
        }
    }

    /// The time since which a tag has been immutable on this node. If no observed rule covers the tag, this is the time
    /// of the last observation.
    pub(super) fn since_ms(&self, repository: &RepositoryName, tag: &Tag) -> u64 {
        let applies = |rule: &&ImmutableTags| {
            rule.repositories.matches(repository.as_str()) && rule.tags.matches(tag.as_str())
        };
        let rules = self.rules.iter().flatten().filter(applies);
        rules.filter_map(|rule| self.row.since_ms.get(&name(rule)).copied()).min().unwrap_or(self.observed_ms)
    }
}
