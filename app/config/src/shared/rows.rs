//! The settings of the registry as rows of the ledger: `settings/KEY`, and `settings/KEY/ID` for an entry of a list.

use std::collections::BTreeMap;

use dockless_meta::{AccountChange, LedgerError, RowKind, View};
use dockless_registry::PolicyRule;
use dockless_registry::access::Pattern;
use dockless_registry::access::merge::{FALLBACK_RULE, FALLBACK_RULE_TEXT};
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::keys::{KEYS, SharedKey};
use super::{Document, Edit, NAME, SettingValue, check_entry, order, short_hash, typed};
use crate::Settings;
use crate::patterns::Patterns;
use crate::trust::refusing_rule;

const PREFIX: &str = RowKind::Setting.prefix();

/// Gets a random value at each change. So two changes always conflict, and a version reveals no secret.
const REVISION: &str = "settings/revision";

/// The format of a row.
const FORMAT: u32 = 1;

/// The distance between appended entries, which leaves room to insert others without rewriting rows.
const POSITION_STEP: u64 = 1024;

/// The kinds of rows that the settings in force depend on.
pub const KINDS: [RowKind; 2] = [RowKind::Setting, RowKind::RuleOrder];

#[derive(PartialEq, Serialize, Deserialize)]
struct Row {
    version: u32,
    value: Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    /// The name of a rule, which stored rows have beside the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<Value>,
}

impl Row {
    fn new(value: Value) -> Self {
        Self { version: FORMAT, value, position: None, name: None }
    }

    fn of_entry(key: &SharedKey, mut value: Value, position: Option<u64>) -> Self {
        let name = value.as_table_mut().filter(|_| key.is_rule).and_then(|fields| fields.remove(NAME));
        Self { version: FORMAT, value, position, name }
    }

    /// The value as it was written.
    fn entry(mut self) -> Value {
        if let Some((fields, name)) = self.value.as_table_mut().zip(self.name) {
            fields.insert(NAME.to_owned(), name);
        }
        self.value
    }

    fn encode(&self) -> String {
        serde_json::to_string(self).expect("TOML has only string keys")
    }

    fn decode(text: &str) -> Option<Self> {
        serde_json::from_str::<Self>(text).ok().filter(|row| row.version == FORMAT)
    }
}

/// All rows of settings at one moment.
#[derive(Clone, Default, PartialEq)]
pub struct Rows(pub(crate) BTreeMap<String, String>);

/// What a node makes of the rows.
#[derive(Default)]
pub struct Usable {
    /// With only the keys of the registry.
    pub settings: Settings,
    /// They stand in for rules of the trust policy that cannot be read.
    pub refusals: Vec<PolicyRule>,
    /// The ordered lists as members have written them at the same time, each alone. They apply too.
    pub contested: Vec<Settings>,
    /// Whether the settings have had access rules, and have none now.
    pub has_lost_rules: bool,
    /// What the operator should correct.
    pub problems: Vec<String>,
}

impl Rows {
    /// Reads all rows of the settings.
    pub fn read(view: &View) -> Result<Self, LedgerError> {
        let mut rows = BTreeMap::new();
        for kind in KINDS {
            rows.append(&mut view.rows_below(kind.prefix())?);
        }
        Ok(Self(rows))
    }

    /// These rows with some written or deleted. Rows of other kinds are ignored.
    #[must_use]
    pub fn with<'a>(&self, changed: impl IntoIterator<Item = (&'a String, &'a Option<String>)>) -> Self {
        let mut rows = self.0.clone();
        for (name, text) in changed {
            match text {
                Some(text) if RowKind::of(name).is_some_and(|kind| KINDS.contains(&kind)) => {
                    rows.insert(name.clone(), text.clone())
                }
                _ => rows.remove(name),
            };
        }
        Self(rows)
    }

    /// Whether the ledger has no settings.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Changes with every change of a row.
    pub fn version(&self) -> String {
        short_hash(
            &self
                .0
                .iter()
                .flat_map(|(key, value)| [key.as_str(), "\n", value.as_str(), "\n"])
                .collect::<String>(),
        )
    }

    /// The rows of a key in the order of its entries, each with its id.
    fn of(&self, key: &SharedKey) -> Vec<(&str, Option<Row>)> {
        let own = self.0.iter().filter(|(name, _)| *name != FALLBACK_RULE).filter_map(|(name, text)| {
            let (name, id) = split(name);
            (name == key.name && key.is_list != id.is_empty()).then(|| (id, Row::decode(text)))
        });
        let mut rows: Vec<_> = own.collect();
        rows.sort_by_key(|(id, row)| (row.as_ref().and_then(|row| row.position), *id));
        rows
    }

    /// The settings as they were written.
    pub fn document(&self) -> Document {
        let entries = |key: &SharedKey| -> Vec<SettingValue> {
            let rows = self.of(key).into_iter();
            rows.filter_map(|(id, row)| Some(SettingValue { id: id.to_owned(), value: row?.entry() }))
                .collect()
        };
        Document {
            keys: KEYS
                .iter()
                .map(|key| (key.name, entries(key)))
                .filter(|(_, all)| !all.is_empty())
                .collect(),
            ..Document::default()
        }
    }

    /// The valid entries. In place of each other one, something that allows no more than it may have.
    pub fn usable(&self) -> Usable {
        let (mut table, mut usable) = (
            Table::new(),
            Usable { has_lost_rules: self.0.contains_key(FALLBACK_RULE), ..Usable::default() },
        );
        for key in &KEYS {
            let mut values = Vec::new();
            for (_, row) in self.of(key) {
                let value = row.map(|row| row.value);
                let checked = value.as_ref().map(|value| check_entry(key, value));
                let cause = match checked {
                    Some(Ok(())) => {
                        values.extend(value);
                        continue;
                    }
                    Some(Err(error)) => error.to_string().replace('\n', " "),
                    None => "it is damaged, or a later release wrote it".to_owned(),
                };
                let repositories = value
                    .as_ref()
                    .and_then(|value| Patterns::deserialize(value.get("repositories")?.clone()).ok());
                let repositories = repositories
                    .unwrap_or_else(|| Pattern::parse("**").expect("two stars are a pattern").into());
                let (substitute, effect) = substitute(key, &repositories);
                values.extend(substitute);
                if matches!(key.name, "trust.policy" | "organisation.policy") {
                    usable.refusals.extend(repositories.iter().map(|one| refusing_rule(one.clone(), &cause)));
                }
                usable.problems.push(format!(
                    "an entry of `{}` in the ledger cannot be used ({cause}), so {effect}; correct it with `dockless \
                     settings apply`",
                    key.name
                ));
            }
            let contested = self.contested(key);
            if !contested.is_empty() {
                usable.problems.push(format!(
                    "several members have changed `{}` at the same time, so the rules of each side apply too; check \
                     `dockless settings show`, and confirm or correct it with `dockless settings apply`",
                    key.name
                ));
            }
            for mut list in contested {
                let mut alone = Table::new();
                list.retain(|value| check_entry(key, value).is_ok());
                key.put(&mut alone, list);
                usable.contested.extend(typed(alone));
            }
            key.put(&mut table, values);
        }
        let is_known = |name: &&String| {
            !name.starts_with(PREFIX) || *name == REVISION || SharedKey::named(split(name).0).is_some()
        };
        for name in self.0.keys().filter(|name| !is_known(name)) {
            usable.problems.push(format!(
                "this release does not apply the setting `{}`; upgrade this node",
                split(name).0
            ));
        }
        usable.problems.dedup();
        usable.settings = typed(table).expect("each entry was parsed by itself");
        usable
    }

    /// Whether [`Rows::document`] lacks an entry, so that writing it would remove that.
    pub fn has_unreadable(&self) -> bool {
        KEYS.iter().any(|key| self.of(key).iter().any(|(_, row)| row.is_none()))
    }

    fn contested(&self, key: &SharedKey) -> Vec<Vec<Value>> {
        let Some(row) = self.0.get(&order::row_name(key)) else { return Vec::new() };
        let merged: Vec<_> = self.of(key).into_iter().filter_map(|(_, row)| Some(row?.value)).collect();
        order::contested(row, &merged)
    }

    /// The keys whose lists an edit confirms, after members have changed them at the same time.
    pub fn confirmed_by(&self, edit: &Edit) -> Vec<&'static str> {
        let keys = KEYS.iter().filter(|key| edit.confirms(key) && !self.contested(key).is_empty());
        keys.map(|key| key.name).collect()
    }

    /// The changes that make the rows those of `document`. Rows of unknown keys stay. `revision` is a random text.
    pub fn changes_to(&self, document: &Document, confirmed: &[&str], revision: &str) -> Vec<AccountChange> {
        let (mut wanted, before) = (BTreeMap::new(), self.document());
        for key in &KEYS {
            let stored: BTreeMap<_, _> =
                self.of(key).into_iter().filter_map(|(id, row)| Some((id, row?))).collect();
            let entries = document.entries(key);
            if key.is_ordered && (entries != before.entries(key) || confirmed.contains(&key.name)) {
                wanted.insert(order::row_name(key), order::encode(entries));
            }
            let last_stored = entries.iter().rposition(|entry| stored.contains_key(entry.id.as_str()));
            let mut previous = 0_u64;
            for (at, SettingValue { id, value }) in entries.iter().enumerate() {
                let row = stored.get(id.as_str());
                let step = if last_stored.is_some_and(|last| at < last) { 1 } else { POSITION_STEP };
                // Merged entries may share a position; their ids then order them.
                let follows = |position: &u64| {
                    *position > previous || (*position == previous && at > 0 && entries[at - 1].id < *id)
                };
                previous =
                    row.and_then(|row| row.position).filter(follows).unwrap_or(previous.saturating_add(step));
                let new = Row::of_entry(key, value.clone(), key.is_list.then_some(previous));
                let name = format!("{PREFIX}{}{}{id}", key.name, if key.is_list { "/" } else { "" });
                let is_same = row == Some(&new);
                let text = self.0.get(&name).filter(|_| is_same).cloned();
                wanted.insert(name, text.unwrap_or_else(|| new.encode()));
            }
        }
        let is_rule = |name: &String| split(name).0 == "access.rules";
        let is_opened = wanted.contains_key("settings/access.open");
        if self.0.keys().any(is_rule) && !wanted.keys().any(is_rule) && !is_opened {
            wanted.insert(FALLBACK_RULE.to_owned(), FALLBACK_RULE_TEXT.to_owned());
        }
        let removed = self
            .0
            .keys()
            .filter(|name| SharedKey::named(split(name).0).is_some() && !wanted.contains_key(*name));
        let mut changes: Vec<_> = removed.map(|name| self.change(name, None)).collect();
        changes.extend(wanted.into_iter().map(|(name, text)| self.change(&name, Some(text))));
        changes.retain(|change| change.before != change.after);
        if !changes.is_empty() {
            changes.push(self.change(REVISION, Some(Row::new(revision.into()).encode())));
        }
        changes
    }

    /// The changes that make the registry need logins.
    pub fn changes_for_accounts(&self) -> Vec<AccountChange> {
        let mut changes = vec![
            self.change("settings/access.accounts", Some(Row::new(true.into()).encode())),
            self.change("settings/access.open", None),
        ];
        changes.retain(|change| change.before != change.after);
        changes
    }

    fn change(&self, name: &str, after: Option<String>) -> AccountChange {
        AccountChange { key: name.to_owned(), before: self.0.get(name).cloned(), after }
    }
}

/// Whether a row has a part in who may do what, or in which tags are deleted. None of these has a secret.
#[must_use]
pub fn decides_effects(name: &str) -> bool {
    let key = name.strip_prefix(RowKind::RuleOrder.prefix()).unwrap_or(split(name).0);
    [
        "access.accounts",
        "access.open",
        "access.administrators",
        "access.rules",
        "tags.immutable",
        "gc.retention",
        "organisation.immutable",
        "organisation.retention",
    ]
    .contains(&key)
}

/// Whether the row with this name belongs to a setting that can have a secret.
#[must_use]
pub fn may_have_secret(name: &str) -> bool {
    name != REVISION && SharedKey::named(split(name).0).is_none_or(|key| !key.secrets.is_empty())
}

/// Whether a row of the settings has a secret. One that this release cannot read may have any.
#[must_use]
pub fn has_secret(name: &str, text: &str) -> bool {
    if text.is_empty() || !may_have_secret(name) {
        return false;
    }
    let Some((key, row)) = SharedKey::named(split(name).0).zip(Row::decode(text)) else { return true };
    // The address of a webhook often is its password.
    key.name == "webhook" || key.secrets.iter().any(|field| row.value.get(*field).is_some())
}

/// The key of the entry or setting in a row, and a hash of what it says apart from its position.
pub(super) fn content<'a>(name: &'a str, text: Option<&str>) -> Option<(&'a str, Option<String>)> {
    let hash = |text: &str| {
        short_hash(&Row::decode(text).map_or_else(|| text.to_owned(), |row| row.entry().to_string()))
    };
    SharedKey::named(split(name).0).map(|_| (split(name).0, text.map(hash)))
}

/// The key and the id in the name of a row.
fn split(name: &str) -> (&str, &str) {
    let name = name.strip_prefix(PREFIX).unwrap_or(name);
    name.split_once('/').unwrap_or((name, ""))
}

/// What stands in for an entry that cannot be used, and what that means.
fn substitute(key: &SharedKey, repositories: &Patterns) -> (Option<Value>, &'static str) {
    let entry = |field: &str, value: Value| {
        let repositories = Value::Array(repositories.iter().map(|one| one.as_str().into()).collect());
        let fields = [("repositories".to_owned(), repositories), (field.to_owned(), value)];
        Some(Value::Table(Table::from_iter(fields)))
    };
    match key.name {
        "access.accounts" => (Some(true.into()), "logins are needed"),
        "access.token_lifetime" | "access.refresh_lifetime" => (Some("60s".into()), "tokens last one minute"),
        // Without any rule, the users of a password file may do everything. No user has a colon in the name.
        "access.rules" => {
            let rule = "users = [':']\nrepositories = ['none']\nactions = ['pull']".parse().ok();
            (rule.map(Value::Table), "it grants nothing")
        }
        "tags.immutable" | "organisation.immutable" => {
            (entry("tags", "*".into()), "all tags of its repositories are immutable")
        }
        "gc.retention" | "organisation.retention" => {
            (entry("untagged_after", "never".into()), "its repositories keep all images")
        }
        "storage.quotas" => (entry("bytes", "0".into()), "its repositories accept nothing new"),
        "trust.policy" | "organisation.policy" => (None, "the images of its repositories are refused"),
        _ => (None, "it is left out"),
    }
}
