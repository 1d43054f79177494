//! Changes and reads the rules of one organisation.

use dockless_rest::settings::StoredRule;
use toml::Value;

use super::keys::{KEYS, SharedKey};
use super::{Document, SettingValue, check_entry, check_names, invalid};
use crate::ConfigError;
use crate::organisation::{PREFIX, RULES_MAX, owner_of};

/// A change of one rule by the owners of an organisation.
#[derive(Clone)]
pub struct OwnEdit {
    /// The organisation.
    pub organisation: String,
    /// The key of the list, without [`PREFIX`].
    pub kind: String,
    /// The id or name of the rule; `None` adds one, or replaces the one with its name.
    pub id: Option<String>,
    /// `None` removes it.
    pub value: Option<serde_json::Value>,
}

impl OwnEdit {
    /// The settings after the change; `None` if the organisation has no such rule. It sees no other rules.
    pub(super) fn apply_to(&self, stored: &Document) -> Result<Option<Document>, ConfigError> {
        let Self { organisation, kind, .. } = self;
        let key = SharedKey::named(&format!("{PREFIX}{kind}")).ok_or_else(|| {
            invalid(format!(
                "owners have rules of the kinds `retention`, `immutable` and `policy`, not `{kind}`"
            ))
        })?;
        let mut document = stored.clone();
        let entries = document.keys.entry(key.name).or_default();
        let is_own = |entry: &SettingValue| owner_of(&entry.value) == Some(organisation);
        let value = self.value.as_ref().map(|value| self.checked(key, value)).transpose()?;
        let name = value.as_ref().and_then(|value| value.get(super::NAME)?.as_str());
        let is_meant = |entry: &SettingValue| match &self.id {
            Some(id) => entry.id == *id || entry.name() == Some(id),
            None => (name.is_some() && entry.name() == name) || Some(&entry.value) == value.as_ref(),
        };
        match (entries.iter().position(|entry| is_own(entry) && is_meant(entry)), value) {
            (None, _) if self.id.is_some() => return Ok(None),
            (Some(at), Some(value)) => entries[at].value = value,
            (Some(at), None) => drop(entries.remove(at)),
            (None, value) => {
                let id = value.as_ref().map(|value| super::identity::free_id(key, value, entries.iter()));
                entries.extend(id.zip(value).map(|(id, value)| SettingValue { id, value }));
            }
        }
        let own = Vec::from_iter(entries.iter().filter(|entry| is_own(entry)).cloned());
        if own.len() > RULES_MAX && self.value.is_some() {
            return Err(invalid(format!(
                "{organisation} has {RULES_MAX} rules of this kind already; combine some"
            )));
        }
        if self.value.is_some() {
            check_names(key, &own)?;
        }
        document.keys.retain(|_, entries| !entries.is_empty());
        Ok(Some(document))
    }

    fn checked(&self, key: &SharedKey, value: &serde_json::Value) -> Result<Value, ConfigError> {
        let value = Value::try_from(value)
            .map_err(|_| invalid("`value` has a null; leave that field out".to_owned()))?;
        let name = &self.organisation;
        if owner_of(&value) != Some(name) {
            return Err(invalid(format!(
                "a rule of {name} applies only to its own repositories: write `{name}/NAME` or `{name}/**`"
            )));
        }
        check_entry(key, &value).map(|()| value)
    }
}

impl Document {
    /// The rules of an organisation. Their keys are without [`PREFIX`].
    pub fn rules_of(&self, organisation: &str) -> Vec<StoredRule> {
        let lists = KEYS.iter().filter_map(|key| Some((key.name.strip_prefix(PREFIX)?, self.entries(key))));
        let rules = lists.flat_map(|(kind, entries)| {
            let own = entries.iter().filter(|entry| owner_of(&entry.value) == Some(organisation));
            own.map(move |entry| entry.stored(kind))
        });
        rules.collect()
    }

    /// The same without the rules of owners, which no file has.
    #[must_use]
    pub fn without_owners(mut self) -> Self {
        self.keys.retain(|name, _| !name.starts_with(PREFIX));
        self
    }
}
