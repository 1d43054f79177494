//! Finds the stored rule that an edited one was. A file has no ids, so names and contents must tell.
//!
//! A wrong match only makes a concurrent removal apply to the new rule. A missed one lets an edit undo that removal, so
//! any likeness counts.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use toml::Value;

use super::keys::{KEYS, SharedKey};
use super::{Document, NAME, SettingValue, short_hash};

/// The fields that unrelated rules often share.
const COMMON_FIELDS: [&str; 4] = [NAME, "actions", "mode", "each"];

/// The id of the access rule that a swarm adds when no other is left. No edit makes it a real one.
const FALLBACK: &str = "fallback";

/// The items of a field, which may be written as one text.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// The patterns of the repositories of a rule.
pub(super) fn patterns(rule: &Value) -> impl Iterator<Item = &str> + Clone {
    rule.get("repositories").map(items).unwrap_or_default().iter().filter_map(Value::as_str)
}

/// Whether a repository may match both rules.
pub(super) fn may_overlap(one: &Value, other: &Value) -> bool {
    let within = |pattern: &str, other: &str| match pattern.split_once('*') {
        Some((start, _)) => other.starts_with(start),
        None => pattern == other,
    };
    patterns(one).any(|one| patterns(other).any(|other| within(one, other) || within(other, one)))
}

pub(super) fn without_name(rule: &Value) -> Value {
    let mut rule = rule.clone();
    rule.as_table_mut().map(|fields| fields.remove(NAME));
    rule
}

/// Each item with its field.
fn traits(rule: &Value) -> BTreeSet<(&str, String)> {
    let fields =
        rule.as_table().into_iter().flatten().filter(|(field, _)| !COMMON_FIELDS.contains(&field.as_str()));
    fields
        .flat_map(|(field, value)| items(value).iter().map(|item| (field.as_str(), item.to_string())))
        .collect()
}

/// An id for a new entry that none of `taken` has.
pub(super) fn free_id<'a>(
    key: &SharedKey,
    value: &Value,
    taken: impl Iterator<Item = &'a SettingValue> + Clone,
) -> String {
    let mut id = key.id_of(value);
    while taken.clone().any(|entry| entry.id == id) {
        id = short_hash(&id);
    }
    id
}

impl Document {
    /// Gives each rule the id of the `stored` one that it continues.
    pub(super) fn keep_ids(&mut self, stored: &Self) {
        for key in KEYS.iter().filter(|key| key.is_rule) {
            let (Some(rules), stored) = (self.keys.get_mut(key.name), stored.entries(key)) else { continue };
            for (at, origin) in origins(rules, stored).into_iter().enumerate() {
                rules[at].id = match origin {
                    Some(origin) => stored[origin].id.clone(),
                    None => free_id(key, &rules[at].value, stored.iter().chain(&rules[..at])),
                };
            }
        }
    }
}

/// For each rule, the position of the stored one: with its name, else with its content, else the most similar.
fn origins(rules: &[SettingValue], stored: &[SettingValue]) -> Vec<Option<usize>> {
    let (mut origins, mut free) = (vec![None; rules.len()], BTreeSet::from_iter(0..stored.len()));
    let [contents, stored_contents] =
        [rules, stored].map(|all| Vec::from_iter(all.iter().map(|rule| without_name(&rule.value))));
    let has_same_name =
        |at: usize, old: usize| rules[at].name().is_some() && rules[at].name() == stored[old].name();
    let has_same_content = |at: usize, old: usize| contents[at] == stored_contents[old];
    for is_same in [&has_same_name as &dyn Fn(usize, usize) -> bool, &has_same_content] {
        for (at, origin) in origins.iter_mut().enumerate().filter(|(_, origin)| origin.is_none()) {
            *origin = free.iter().copied().find(|old| is_same(at, *old));
            origin.map(|old| free.remove(&old));
        }
    }
    let candidates = free.iter().filter(|old| stored[**old].id != FALLBACK);
    let candidates: Vec<_> = candidates.map(|old| (*old, traits(&stored[*old].value))).collect();
    let mut pairs = Vec::new();
    for (at, rule) in rules.iter().enumerate().filter(|(at, _)| origins[*at].is_none()) {
        let own = traits(&rule.value);
        for (old, theirs) in
            candidates.iter().filter(|(old, _)| rule.name().and(stored[*old].name()).is_none())
        {
            let shared = own.intersection(theirs);
            let of_repositories = shared.clone().filter(|(field, _)| *field == "repositories").count();
            let likeness = (of_repositories, may_overlap(&rule.value, &stored[*old].value), shared.count());
            pairs.extend((likeness != (0, false, 0)).then_some((Reverse(likeness), at, *old)));
        }
    }
    pairs.sort_unstable();
    for (_, at, old) in pairs {
        if origins[at].is_none() && free.remove(&old) {
            origins[at] = Some(old);
        }
    }
    origins
}
