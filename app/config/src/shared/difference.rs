//! What a change of the settings does, without secrets.

use dockless_rest::settings::{Change, ChangeKind, Effect, EffectKind};
use toml::Value;

use super::edit::covers_some;
use super::identity::{patterns, without_name};
use super::keys::{KEYS, SharedKey};
use super::{Document, SettingValue};
use crate::FileOrText;

/// The keys whose entries protect something.
const PROTECTIONS: [&str; 6] = [
    "access.accounts",
    "tags.immutable",
    "storage.quotas",
    "trust.policy",
    "organisation.immutable",
    "organisation.policy",
];

impl Document {
    /// The protections that `after` removes or changes, and the entries whose secrets it removes.
    pub fn losses_in(&self, after: &Self) -> Vec<Effect> {
        let mut losses = Vec::new();
        for key in &KEYS {
            for entry in self.entries(key) {
                let new = after.entries(key).iter().find(|new| new.id == entry.id).map(|new| &new.value);
                let is_lost = |field: &&str| {
                    entry.value.get(*field).is_some() && new.is_none_or(|new| new.get(*field).is_none())
                };
                let what = match new {
                    _ if key.secrets.iter().any(is_lost) => "a secret is removed",
                    _ if !PROTECTIONS.contains(&key.name) => continue,
                    None => "a protection is removed",
                    Some(new) if without_name(new) != without_name(&entry.value) => "a protection is changed",
                    Some(_) => continue,
                };
                let description = format!("{what}: {} = {}", key.name, summary(key, &entry.value));
                losses.push(Effect::new(EffectKind::Unprotected, description));
            }
        }
        losses.extend(self.ended_keeps(after));
        losses
    }

    /// The names of tags that a retention rule keeps, and that a new or changed rule in its place does not.
    fn ended_keeps(&self, after: &Self) -> Vec<Effect> {
        let Some(key) = SharedKey::named("gc.retention") else { return Vec::new() };
        let kept = |rule: &Value| match rule.get("keep_tags") {
            Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            name => Vec::from_iter(name.and_then(Value::as_str).map(str::to_owned)),
        };
        let ended = |new: &SettingValue| {
            // The first rule that matches applies. One without conditions keeps all tags.
            let old = self.entries(key).iter().find(|old| covers_some(&old.value, &new.value))?;
            new.value.as_table()?.keys().find(|field| field.starts_with("keep_"))?;
            let names =
                Vec::from_iter(kept(&old.value).into_iter().filter(|name| !kept(&new.value).contains(name)));
            let repositories = Vec::from_iter(patterns(&new.value)).join(", ");
            let text = format!(
                "tags called {} are no longer kept for their name in {repositories}",
                names.join(", ")
            );
            (!names.is_empty()).then(|| Effect::new(EffectKind::Unprotected, text))
        };
        after.entries(key).iter().filter(|new| !self.entries(key).contains(new)).filter_map(ended).collect()
    }

    /// The entries in which `after` differs.
    pub fn changes_to(&self, after: &Self) -> Vec<Change> {
        let mut changes = Vec::new();
        for key in &KEYS {
            let (before, after) = (self.entries(key), after.entries(key));
            let find = |entries: &[SettingValue], id: &str| entries.iter().position(|entry| entry.id == id);
            let mut note = |kind, before: Option<&SettingValue>, after: Option<&SettingValue>| {
                let shown = |entry: &SettingValue| summary(key, &entry.value);
                let (before, after) = (before.map(shown), after.map(shown));
                add(&mut changes, Change { key: key.name.to_owned(), kind, before, after });
            };
            for entry in before.iter().filter(|entry| find(after, &entry.id).is_none()) {
                note(ChangeKind::Removed, Some(entry), None);
            }
            let mut last = 0;
            for entry in after {
                let Some(at) = find(before, &entry.id) else {
                    note(ChangeKind::Added, None, Some(entry));
                    continue;
                };
                if before[at] != *entry {
                    note(ChangeKind::Changed, Some(&before[at]), Some(entry));
                }
                if at < last {
                    note(ChangeKind::Moved, None, Some(entry));
                }
                last = last.max(at);
            }
        }
        changes
    }
}

/// Adds a change. An entry that replaces one with the same summary differs only in a hidden part, such as the path of a
/// webhook, so the two are one change.
fn add(changes: &mut Vec<Change>, change: Change) {
    let replaced = changes.iter().position(|earlier| {
        (earlier.kind, change.kind) == (ChangeKind::Removed, ChangeKind::Added)
            && earlier.key == change.key
            && earlier.before == change.after
    });
    match replaced {
        Some(at) => {
            changes[at] = Change { kind: ChangeKind::Changed, before: change.after.clone(), ..change }
        }
        None => changes.push(change),
    }
}

/// An entry on one line, as it also goes into the audit log: keys by their hashes, and a webhook without the path and
/// query of its address, which are a secret for some receivers.
fn summary(key: &SharedKey, entry: &Value) -> String {
    let mut entry = entry.clone();
    key.hide_secrets(&mut entry);
    for field in key.files {
        let values = match entry.get_mut(*field) {
            Some(Value::Array(values)) => values.iter_mut().collect(),
            value => Vec::from_iter(value),
        };
        for value in values {
            if let Ok(content @ FileOrText::Content(_)) = value.clone().try_into::<FileOrText>() {
                *value = content.name().into();
            }
        }
    }
    if key.name == "webhook"
        && let Some(Value::String(url)) = entry.get_mut("url")
    {
        *url = dockless_webhooks::without_secret(url);
    }
    entry.to_string()
}
