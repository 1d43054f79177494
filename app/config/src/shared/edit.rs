//! The ways to change the settings: all at once, some sections, or one entry of a list.

use std::path::Path;

use dockless_rest::settings::StoredRule;
use toml::{Table, Value};

use super::identity::{free_id, patterns, without_name};
use super::keys::{KEYS, SharedKey};
use super::{Document, NAME, OwnEdit, SettingValue, invalid};
use crate::{ConfigError, organisation};

/// A change of the settings, which can be made to whatever is stored.
pub enum Edit {
    /// Replaces all.
    Whole(Document),
    /// Keeps what the document does not mention.
    Partial(Document),
    /// Adds the entry of a document. It replaces only one with its name.
    Add(Document),
    /// Replaces or removes one entry of a list.
    Entry {
        /// The list.
        key: String,
        /// The id or name of the entry.
        id: String,
        /// A document with only the new entry; `None` removes it.
        new: Option<Document>,
    },
    /// Changes a rule of an organisation.
    Own(OwnEdit),
}

/// Whether administrators can change the entries of a key one by one.
fn has_entries(key: &SharedKey) -> bool {
    (key.is_list && !key.name.starts_with(organisation::PREFIX)) || matches!(key.name, "openid" | "ldap")
}

fn list_named(name: &str) -> Result<&'static SharedKey, ConfigError> {
    SharedKey::named(name).filter(|key| has_entries(key)).ok_or_else(|| {
        let lists: Vec<_> = KEYS.iter().filter(|key| has_entries(key)).map(|key| key.name).collect();
        invalid(format!("`{name}` is no list of the settings; these are: {}", lists.join(", ")))
    })
}

impl Edit {
    /// Whether it says what all entries of a list are, and so confirms them after concurrent changes.
    pub(super) fn confirms(&self, key: &SharedKey) -> bool {
        match self {
            Self::Whole(_) => true,
            Self::Partial(document) | Self::Add(document) => document.keys.contains_key(key.name),
            Self::Entry { key: name, .. } => name == key.name,
            Self::Own(_) => false,
        }
    }

    /// The settings after the change, with the ids and secrets of the `stored` ones. `None` if the entry is unknown.
    ///
    /// # Errors
    /// The list is unknown, a name is ambiguous, or a secret is missing.
    pub fn apply_to(&self, stored: &Document) -> Result<Option<Document>, ConfigError> {
        let mut document = stored.clone();
        match self {
            Self::Whole(new) => {
                document.keys.retain(|name, _| name.starts_with(organisation::PREFIX));
                let of_owners = std::mem::replace(&mut document.keys, new.keys.clone());
                document.keep_ids(stored);
                document.keys.extend(of_owners);
            }
            Self::Own(edit) => return edit.apply_to(stored),
            Self::Partial(new) => KEYS.iter().for_each(|key| document.overlay(key, new)),
            Self::Add(new) => {
                for key in &KEYS {
                    new.entries(key).iter().try_for_each(|entry| stored.check_addable(key, entry))?;
                    document.overlay(key, new);
                }
            }
            Self::Entry { key, id, new } => {
                if !document.replace(list_named(key)?, id, new.as_ref())? {
                    return Ok(None);
                }
            }
        }
        document.keys.retain(|_, entries| !entries.is_empty());
        document.keep_secrets(stored)?;
        Ok(Some(document))
    }

    /// The entries of `outcome` that the change names and that have an address, with their secrets.
    pub fn addresses_in(&self, outcome: &Document) -> Document {
        let (Self::Whole(named)
        | Self::Partial(named)
        | Self::Add(named)
        | Self::Entry { new: Some(named), .. }) = self
        else {
            return Document::default();
        };
        let keys = KEYS.iter().filter(|key| !key.destination.is_empty()).map(|key| {
            let is_named =
                |entry: &&SettingValue| named.entries(key).iter().any(|other| other.id == entry.id);
            (key.name, Vec::from_iter(outcome.entries(key).iter().filter(is_named).cloned()))
        });
        Document { keys: keys.collect(), ..Document::default() }
    }
}

impl Document {
    /// The settings with only one entry of the list `key`.
    ///
    /// # Errors
    /// As [`Document::parse`].
    pub fn of_entry(key: &str, value: &serde_json::Value) -> Result<Self, ConfigError> {
        let value = Value::try_from(value)
            .map_err(|_| invalid("`value` has a null; leave that field out".to_owned()))?;
        let mut table = Table::new();
        list_named(key)?.put(&mut table, vec![value]);
        // A form has no lines that an error could name.
        super::typed(table.clone())?;
        Self::parse(Path::new("value"), &toml::to_string(&table).map_err(|error| invalid(error.to_string()))?)
    }

    /// The entries of all lists, and the login providers.
    pub fn rules(&self) -> Vec<StoredRule> {
        let keys = KEYS.iter().filter(|key| key.is_list || has_entries(key));
        keys.flat_map(|key| self.entries(key).iter().map(|entry| entry.stored(key.name))).collect()
    }

    /// The settings with only the entry of this id.
    pub fn only(&self, StoredRule { key, id, .. }: &StoredRule) -> Self {
        let is_meant = |entry: &&SettingValue| entry.id.is_empty() || entry.id == *id;
        let keys = SharedKey::named(key)
            .map(|key| (key.name, self.entries(key).iter().filter(is_meant).cloned().collect()));
        Self { keys: keys.into_iter().collect(), ..Self::default() }
    }

    /// Refuses a rule that would take the place of one with another name.
    fn check_addable(&self, key: &SharedKey, new: &SettingValue) -> Result<(), ConfigError> {
        let entries = self.entries(key);
        if !key.is_rule
            || entries
                .iter()
                .any(|old| old.value == new.value || (new.name().is_some() && old.name() == new.name()))
        {
            return Ok(());
        }
        let Some(old) = entries.iter().find(|old| is_replaced_by(key, old, new)) else { return Ok(()) };
        let name = old.name().map(|name| format!(", called `{name}`")).unwrap_or_default();
        Err(invalid(format!(
            "there is a rule for these `repositories` already{name}, and only one would apply; change that one"
        )))
    }

    /// Takes what `new` says about a key.
    fn overlay(&mut self, key: &'static SharedKey, new: &Self) {
        let entries = self.keys.entry(key.name).or_default();
        if new.cleared.contains_key(key.name) {
            entries.clear();
        }
        let mut written = Vec::new();
        for mut entry in new.entries(key).iter().cloned() {
            let is_free = |old: &SettingValue| !written.contains(&old.id);
            let named = entries
                .iter()
                .position(|old| key.is_rule && entry.name().is_some() && old.name() == entry.name());
            let at = named
                .or_else(|| entries.iter().position(|old| is_free(old) && is_replaced_by(key, old, &entry)));
            if let Some(old) = at.map(|at| &mut entries[at]) {
                if let Some((name, fields)) =
                    old.name().filter(|_| key.is_rule).zip(entry.value.as_table_mut())
                {
                    fields.entry(NAME).or_insert_with(|| name.into());
                }
                old.value = entry.value;
                written.push(old.id.clone());
                continue;
            }
            entry.id = free_id(key, &entry.value, entries.iter());
            written.push(entry.id.clone());
            // Behind a wider rule it would never apply.
            let wider =
                entries.iter().position(|old| key.is_ordered && covers_some(&old.value, &entry.value));
            entries.insert(wider.unwrap_or(entries.len()), entry);
        }
    }

    /// Returns whether there is such an entry.
    fn replace(
        &mut self,
        key: &'static SharedKey,
        id: &str,
        new: Option<&Self>,
    ) -> Result<bool, ConfigError> {
        let entries = self.keys.entry(key.name).or_default();
        let is_meant = |at: &usize| {
            (!key.is_list && id == key.name) || entries[*at].id == id || entries[*at].name() == Some(id)
        };
        let at = match (0..entries.len()).filter(is_meant).collect::<Vec<_>>()[..] {
            [] => return Ok(false),
            [at] => at,
            _ => {
                return Err(invalid(format!(
                    "several rules of `{}` are called `{id}`; use the id",
                    key.name
                )));
            }
        };
        let old = entries.remove(at);
        for mut entry in new.iter().flat_map(|new| new.entries(key)).cloned() {
            let is_alike = |other: &SettingValue| {
                key.id_of(&other.value) == entry.id
                    || (entry.name().is_some() && other.name() == entry.name())
            };
            if entries.iter().any(is_alike) {
                return Err(invalid(format!("`{}` has such an entry already; change that one", key.name)));
            }
            if key.is_rule {
                entry.id.clone_from(&old.id);
            }
            entries.insert(at, entry);
        }
        Ok(true)
    }
}

/// Whether a new entry takes the place of an old one that does not have its name.
fn is_replaced_by(key: &SharedKey, old: &SettingValue, new: &SettingValue) -> bool {
    if !key.is_rule {
        return old.id == new.id;
    }
    // Several access rules or rules for immutable tags may add up for the same repositories.
    let has_one_each = key.is_ordered || key.name == "storage.quotas";
    without_name(&old.value) == without_name(&new.value)
        || (has_one_each && patterns(&old.value).eq(patterns(&new.value)))
}

/// Whether `wider` matches all repositories of a pattern of `rule`.
pub(super) fn covers_some(wider: &Value, rule: &Value) -> bool {
    let covers = |wider: &str, own: &str| {
        let start = wider.strip_suffix("**").filter(|start| !start.contains('*'));
        let is_name = || {
            !own.contains('*')
                && dockless_registry::access::Pattern::parse(wider).is_ok_and(|one| one.matches(own))
        };
        wider == own || start.is_some_and(|start| own.starts_with(start)) || is_name()
    };
    patterns(wider).any(|wider| patterns(rule).any(|own| covers(wider, own)))
}
