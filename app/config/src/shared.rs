//! The settings of the registry: the keys of the configuration that can also be kept in the ledger.
//!
//! A [`Document`] has them as they were written. [`rows`] stores it, and `combine` joins it with a node's file.

mod combine;
mod difference;
mod edit;
mod files;
pub mod history;
mod identity;
mod keys;
mod order;
mod owners;
pub(crate) mod periods;
pub mod rows;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use dockless_oci::Digest;
use dockless_registry::access::Policy;
use dockless_rest::settings::StoredRule;
use dockless_runtime::Disk;
use toml::{Table, Value};

pub use self::edit::Edit;
use self::keys::{KEYS, SharedKey};
pub use self::owners::OwnEdit;
use super::secret::{REDACTED, has_login};
use super::{
    ConfigError, Settings, file, insert, issuer, ldap, openid, organisation, replication, sync, upstream,
};

/// The maximum size of settings as text, with the keys in them.
pub const TEXT_BYTES_MAX: usize = file::FILE_BYTES_MAX;

/// The field with the name of a rule.
const NAME: &str = "name";

/// The most characters in such a name.
const NAME_CHARS_MAX: usize = 100;

/// One value of a key: an entry of a list, or the whole value of another key.
#[derive(Clone, PartialEq)]
struct SettingValue {
    /// The same wherever the same entry is made, and for a rule also after edits. Empty if the key is no list.
    id: String,
    value: Value,
}

impl SettingValue {
    fn name(&self) -> Option<&str> {
        self.value.get(NAME)?.as_str()
    }

    /// As the REST API shows it. The only value of a key has that key as its id.
    fn stored(&self, key: &str) -> StoredRule {
        let id = if self.id.is_empty() { key } else { &self.id }.to_owned();
        StoredRule { key: key.to_owned(), id, value: serde_json::to_value(&self.value).unwrap_or_default() }
    }
}

/// Settings of the registry, with their secrets. Keys without a value are absent.
#[derive(Clone, Default, PartialEq)]
pub struct Document {
    keys: BTreeMap<&'static str, Vec<SettingValue>>,
    /// The keys that were written as `false` or empty, which differs from absent ones in a partial change.
    cleared: BTreeMap<&'static str, Value>,
}

fn invalid(message: String) -> ConfigError {
    ConfigError::Contradiction(message)
}

impl Document {
    /// Parses text in the syntax of the configuration file. `name` is only used in errors.
    ///
    /// # Errors
    /// The first mistake, also a key that belongs to one machine.
    pub fn parse(name: &Path, text: &str) -> Result<Self, ConfigError> {
        if text.trim().is_empty() {
            return Err(invalid(format!(
                "`{}` is empty; to remove all settings, apply one with only a comment, such as `# none`",
                name.display()
            )));
        }
        if text.len() > TEXT_BYTES_MAX {
            return Err(invalid(format!("`{}` is larger than 1 MiB", name.display())));
        }
        let mut table = file::parse(name, text)?;
        let document = Self::take(&mut table)?;
        match first_key(&table) {
            None => Ok(document),
            Some(key) => Err(invalid(format!(
                "`{key}` is a setting of one node, not of the registry; remove it here, and keep it in that node's \
                 configuration file"
            ))),
        }
    }

    /// Moves the keys of the registry out of `table`.
    fn take(table: &mut Table) -> Result<Self, ConfigError> {
        let mut document = Self::default();
        for key in &KEYS {
            let mut entries: Vec<SettingValue> = Vec::new();
            let written = key.remove(table);
            for value in key.entries_of(written.clone()) {
                let entry = SettingValue { id: key.id_of(&value), value };
                match entries.iter().find(|other| other.id == entry.id) {
                    None => entries.push(entry),
                    Some(other) if *other == entry => {}
                    Some(_) => {
                        let (name, field) = (key.name, key.identified_by.unwrap_or_default());
                        return Err(invalid(format!(
                            "two entries of `{name}` have the same `{field}`; make them one"
                        )));
                    }
                }
            }
            if key.is_rule {
                check_names(key, &entries)?;
            }
            if entries.is_empty() {
                document.cleared.extend(written.map(|value| (key.name, value)));
            } else {
                document.keys.insert(key.name, entries);
            }
        }
        Ok(document)
    }

    fn entries(&self, key: &SharedKey) -> &[SettingValue] {
        self.keys.get(key.name).map_or(&[], Vec::as_slice)
    }

    fn entries_mut(&mut self) -> impl Iterator<Item = (&'static SharedKey, &mut SettingValue)> {
        let lists =
            self.keys.iter_mut().filter_map(|(name, entries)| Some((SharedKey::named(name)?, entries)));
        lists.flat_map(|(key, entries)| entries.iter_mut().map(move |entry| (key, entry)))
    }

    /// The settings as in a configuration file, with their secrets.
    pub fn table(&self) -> Table {
        let mut table = Table::new();
        for key in &KEYS {
            key.put(&mut table, self.entries(key).iter().map(|entry| entry.value.clone()).collect());
        }
        self.cleared.iter().for_each(|(name, value)| insert(&mut table, name, value.clone()));
        table
    }

    /// The settings in the syntax of the configuration file, with their secrets, below a line of comment.
    pub fn text(&self, comment: &str) -> Result<String, ConfigError> {
        let text = toml::to_string(&self.table()).map_err(|error| invalid(error.to_string()))?;
        Ok(format!("{comment}\n{text}"))
    }

    /// The same with `(secret)` in place of each secret.
    pub fn hidden(&self) -> Self {
        let mut hidden = self.clone();
        hidden.entries_mut().for_each(|(key, entry)| key.hide_secrets(&mut entry.value));
        hidden
    }

    /// Replaces each `(secret)` by the value in `stored`.
    ///
    /// # Errors
    /// There is none, or it would be sent to another address.
    pub fn keep_secrets(&mut self, stored: &Self) -> Result<(), ConfigError> {
        for (key, entry) in self.entries_mut() {
            let before =
                stored.entries(key).iter().find(|before| before.id == entry.id).map(|before| &before.value);
            let is_kept = |field: &&str| entry.value.get(*field).and_then(Value::as_str) == Some(REDACTED);
            let kept: Vec<&str> = key.secrets.iter().copied().filter(is_kept).collect();
            let is_same_place = |before: &&Value| {
                key.destination
                    .iter()
                    .all(|field| kept.contains(field) || before.get(*field) == entry.value.get(*field))
            };
            let before = before.filter(is_same_place);
            for field in kept {
                let Some(secret) = before.and_then(|before| before.get(field)) else {
                    return Err(invalid(format!(
                        "`{field}` of `{}` is `{REDACTED}`, but none is stored for it; write the secret itself. A stored \
                         one is kept only while these stay the same: `{}`",
                        key.name,
                        key.destination.join("`, `")
                    )));
                };
                if let Some(table) = entry.value.as_table_mut() {
                    table.insert(field.to_owned(), secret.clone());
                }
            }
        }
        Ok(())
    }

    /// The settings with only these keys.
    ///
    /// # Errors
    /// The first entry that is invalid by itself, or names a file.
    pub fn settings(&self) -> Result<Settings, ConfigError> {
        for key in &KEYS {
            self.entries(key).iter().try_for_each(|entry| check_entry(key, &entry.value))?;
        }
        typed(self.table())
    }

    /// The addresses of the webhooks.
    pub fn webhook_urls(&self) -> impl Iterator<Item = &str> {
        self.keys.get("webhook").into_iter().flatten().filter_map(|entry| entry.value.get("url")?.as_str())
    }
}

impl Settings {
    /// Validates what [`Settings::combined_with`] hides of settings for the ledger. `has_scans`: whether a member runs any.
    pub fn check_shared(&self, has_scans: bool) -> Result<(), ConfigError> {
        upstream::Upstream::check(&self.upstream, false)?;
        self.trust.check_scans(has_scans)
    }

    /// The keys of the registry that differ from their defaults, with secrets hidden.
    pub fn rules_as_table(&self) -> Table {
        let all = |settings: &Self| Table::try_from(settings).unwrap_or_default();
        let (mut own, mut defaults, mut rules) = (all(self), all(&Self::default()), Table::new());
        for key in &KEYS {
            let values = key.take(&mut own);
            if values != key.take(&mut defaults) {
                key.put(&mut rules, values);
            }
        }
        rules
    }

    /// A hash that is equal for nodes whose files agree in the keys of the registry. Secrets
    /// do not count, and keys count by their content. Whether accounts are on is left to the ledger.
    pub fn rules_hash(&self, disk: &dyn Disk) -> u64 {
        let (mut table, mut values) = (self.rules_as_table(), Vec::new());
        for key in KEYS.iter().filter(|key| !matches!(key.name, "access.accounts" | "access.open")) {
            for mut value in key.take(&mut table) {
                files::replace_paths_for_comparison(key, &mut value, disk);
                values.push(format!("{} {value}", key.name));
            }
        }
        // Short enough for programs that read JSON numbers as floating point.
        u64::from_str_radix(&short_hash(&values.join("\n"))[..12], 16).unwrap_or_default()
    }
}

/// 64 bits in hexadecimal.
fn short_hash(text: &str) -> String {
    format!("{:.16}", Digest::sha256(text.as_bytes()).hex())
}

fn typed(table: Table) -> Result<Settings, ConfigError> {
    table.try_into().map_err(|error: toml::de::Error| invalid(error.to_string().trim_end().to_owned()))
}

fn check_names(key: &SharedKey, rules: &[SettingValue]) -> Result<(), ConfigError> {
    let mut names = std::collections::BTreeSet::new();
    for name in rules.iter().filter_map(SettingValue::name) {
        if !(1..=NAME_CHARS_MAX).contains(&name.chars().count()) || name.contains(char::is_control) {
            return Err(invalid(format!(
                "a `name` in `{}` must be one line of 1 to {NAME_CHARS_MAX} characters",
                key.name
            )));
        }
        if !names.insert(name) {
            return Err(invalid(format!("two rules of `{}` are called `{name}`; rename one", key.name)));
        }
    }
    Ok(())
}

/// Validates an entry as far as that needs no other one.
fn check_entry(key: &SharedKey, value: &Value) -> Result<(), ConfigError> {
    files::refuse_paths(key, value)?;
    let mut table = Table::new();
    insert(&mut table, "access.accounts", true.into());
    key.put(&mut table, vec![value.clone()]);
    let settings = typed(table)?;
    if key.name.starts_with(organisation::PREFIX) {
        organisation::check(value)?;
        return settings.of_owners().check_limits();
    }
    settings.check_limits()?;
    Policy::new(settings.rules()).map_err(|error| invalid(error.to_string()))?;
    upstream::Upstream::check(&settings.upstream, false)?;
    openid::OpenId::check(&settings)?;
    ldap::Ldap::check(&settings)?;
    issuer::Issuer::check(&settings)?;
    replication::Replication::check(&settings)?;
    if settings.webhook.iter().any(|webhook| has_login(webhook.url.reveal())) {
        return Err(invalid(
            "the `url` of a `webhook` has a login, which could be read back; move it to `authorization`"
                .to_owned(),
        ));
    }
    settings.sync.iter().try_for_each(sync::Sync::check_one)
}

/// The dotted name of the first value in `table`.
fn first_key(table: &Table) -> Option<String> {
    table.iter().find_map(|(name, value)| match value {
        Value::Table(inner) => first_key(inner).map(|key| format!("{name}.{key}")),
        _ => Some(name.clone()),
    })
}
