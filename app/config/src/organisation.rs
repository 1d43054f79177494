//! The rules that owners set for their organisations. They are only in the ledger, and only tighten those of
//! administrators. The organisation of a rule is the first part of its patterns.

use dockless_oci::RepositoryName;
use dockless_registry::PolicyRule;
use dockless_runtime::Disk;
use serde::Deserialize;
use toml::Value;

use crate::retention::Retention;
use crate::settings::ImmutableTags;
use crate::trust::{self, Trust};
use crate::{ConfigError, Settings};

/// What the keys of the rules begin with.
pub const PREFIX: &str = "organisation.";

/// Limits that keep one owner from slowing down the registry.
pub(crate) const RULES_MAX: usize = 100;
const PATTERNS_MAX: usize = 20;
const RULE_BYTES_MAX: usize = 32 << 10;

/// The rules of all organisations.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OrganisationRules {
    pub(crate) retention: Vec<Retention>,
    pub(crate) immutable: Vec<ImmutableTags>,
    pub(crate) policy: Vec<trust::Rule>,
}

impl OrganisationRules {
    /// The required signatures, each rule in a list of its own after `last_list`, so that it overrides no other one.
    pub fn policy(&self, disk: &dyn Disk, last_list: usize) -> Vec<PolicyRule> {
        let alone =
            |rule: &trust::Rule| Trust { policy: vec![rule.clone()], ..Trust::default() }.merged_rules(disk);
        let lists = self.policy.iter().map(alone).zip(last_list + 1..);
        lists
            .flat_map(|(rules, list)| rules.into_iter().map(move |rule| PolicyRule { list, ..rule }))
            .collect()
    }

    /// Validates the required signatures that `before` does not have.
    pub fn check_policy(
        &self,
        before: &Self,
        disk: &dyn Disk,
        (has_scans, has_signature_api): (bool, bool),
    ) -> Result<(), ConfigError> {
        for rule in self.policy.iter().filter(|rule| !before.policy.contains(rule)) {
            let alone = Trust { policy: vec![rule.clone()], ..Trust::default() };
            alone.check_scans(has_scans)?;
            if alone.rules(disk)?.iter().any(|rule| rule.trust.has_gpg_keys()) && !has_signature_api {
                return Err(ConfigError::Contradiction(
                    "a GPG key changes where all clients look for signatures; ask an administrator to set \
                     `trust.signature_api` first"
                        .to_owned(),
                ));
            }
        }
        Ok(())
    }
}

impl Settings {
    /// These settings with only the rules of owners, in the places of those of administrators.
    pub(crate) fn of_owners(&self) -> Self {
        let mut own = Self::default();
        own.gc.retention.clone_from(&self.organisation.retention);
        own.tags.immutable.clone_from(&self.organisation.immutable);
        own
    }
}

fn texts<'a>(rule: &'a Value, field: &str) -> Vec<&'a str> {
    let value = rule.get(field);
    let items =
        value.and_then(Value::as_array).map_or_else(|| Vec::from_iter(value), |items| items.iter().collect());
    items.into_iter().filter_map(Value::as_str).collect()
}

/// The organisation of a rule, if all its patterns are below one.
pub(crate) fn owner_of(rule: &Value) -> Option<&str> {
    let names = [texts(rule, "repositories"), texts(rule, "signature_repository")].concat();
    let (owner, _) =
        names.first()?.split_once('/').filter(|(owner, _)| RepositoryName::parse(owner).is_ok())?;
    names.iter().all(|name| name.split_once('/').is_some_and(|(first, _)| first == owner)).then_some(owner)
}

/// Validates what is special about a rule of owners.
pub(crate) fn check(rule: &Value) -> Result<(), ConfigError> {
    let mistake = if owner_of(rule).is_none() {
        "a rule of an organisation applies only below its name: begin each repository with the same `NAME/`"
            .to_owned()
    } else if ["repositories", "tags", "keep_tags"]
        .iter()
        .any(|field| texts(rule, field).len() > PATTERNS_MAX)
    {
        format!(
            "a rule of an organisation has at most {PATTERNS_MAX} patterns in a list; use stars, or two rules"
        )
    } else if rule.to_string().len() > RULE_BYTES_MAX {
        "a rule of an organisation has at most 32 KiB; remove keys that are not needed".to_owned()
    } else if texts(rule, "mode") == ["off"] {
        "a rule of an organisation cannot be `off`: it makes no exception from other rules, so remove it"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(ConfigError::Contradiction(mistake))
}
