//! Merges concurrent edits of one rule of the settings, part by part.
//!
//! Two administrators may edit one rule on nodes that cannot reach each other. Afterwards all nodes have the same rule,
//! with the changes of both. Where both have changed the same item of a set, the restrictive change wins: the one that
//! grants less or protects more. Where both have changed the same single value, the later change wins.
//!
//! Example: a rule lets `alice` and `bob` push. One side removes `bob`, and the other adds `carol`. The merged rule names
//! `alice` and `carol`. With the whole rule as one value, either `bob` would return or `carol` would be lost.
//!
//! A rule is stored as a row, which is a JSON text with the rule under the key `value`. Nodes exchange each row as a
//! record with several fields. The field `ROW` holds the whole text, and is the only field that earlier releases read.
//!
//! An edit also writes one field for each part that it changes. Without these fields, a merge could not tell whether
//! one side removed an item or the other side added it. Every write carries a stamp: its time and its writer.

use std::collections::{BTreeMap, BTreeSet};

use dockless_oci::Digest;
use serde_json::{Map, Value, json};

use super::fields;
use super::record::{Stamp, Version, VersionedRow};
use super::table::ROW;

/// The settings whose rules are merged part by part.
///
/// In all other settings, a merge takes each entry whole. Such an entry can contain an address and a secret, and a
/// merge must not pair the secret with another address.
const LISTS: [&str; 6] =
    ["access.rules", "tags.immutable", "gc.retention", "storage.quotas", "trust.policy", "sync"];

/// The sets that may be written as a single text in place of a list.
const PATTERNS: [&str; 4] = ["repositories", "tags", "keep_tags", "images"];

/// The sets that say what a rule is about. If one of them is empty, the rule applies to nothing.
const SUBJECTS: [&str; 5] = ["repositories", "tags", "images", "users", "actions"];

/// A marker field. An edit that records its changed parts also writes this field, with the same stamp.
const EDITED: &str = "edited";

pub(super) fn is_rule(key: &str) -> bool {
    fields::list_of(key).is_some_and(|list| LISTS.contains(&list))
}

/// Where a part of a rule is in its row.
#[derive(Clone, PartialEq)]
enum Place {
    /// A key of the row next to `value`: the rule's position or name.
    Row(String),
    /// A key of the rule with a single value.
    Value(String),
    /// An item of the set with this key.
    Item(String),
}

/// One independently merged piece of a rule.
struct Part {
    /// The name of the field that records changes of this part.
    field: String,
    place: Place,
    value: Value,
}

/// A part of the merged rule, with the value that has won.
struct MergedPart<'a> {
    field: &'a str,
    place: &'a Place,
    value: &'a Value,
}

/// Splits the text of a row into its parts, in order. `None` if this release cannot read the text.
fn parts(text: &str) -> Option<Vec<Part>> {
    let mut row: Map<String, Value> = serde_json::from_str(text).ok()?;
    let Value::Object(rule) = row.remove("value")? else {
        return None;
    };
    if row.get("version") != Some(&json!(1)) {
        return None;
    }
    let mut parts: Vec<_> = row
        .into_iter()
        .map(|(name, value)| Part { field: format!("row/{name}"), place: Place::Row(name), value })
        .collect();
    for (name, value) in rule {
        let items = match value {
            Value::Array(items) => items,
            pattern if PATTERNS.contains(&name.as_str()) => vec![pattern],
            value => {
                parts.push(Part { field: format!("value/{name}"), place: Place::Value(name), value });
                continue;
            }
        };
        for item in items {
            let hash = Digest::sha256(item.to_string().as_bytes());
            let field = format!("item/{name}/{:.16}", hash.hex());
            parts.push(Part { field, place: Place::Item(name.clone()), value: item });
        }
    }
    Some(parts)
}

/// The field values for these parts. An item's field holds only `true`, because the field name identifies the item.
fn field_values(parts: &[Part]) -> BTreeMap<String, Value> {
    let mut values = BTreeMap::new();
    for part in parts {
        let value = if matches!(part.place, Place::Item(_)) { json!(true) } else { part.value.clone() };
        values.insert(part.field.clone(), value);
    }
    values
}

/// The part fields to write when a rule's row changes from `before` to `after`. A new rule needs none.
pub(super) fn edits(
    record: &VersionedRow,
    before: Option<&str>,
    after: Option<&str>,
) -> Vec<(String, Value)> {
    let (Some(before), Some(after)) = (before.and_then(parts), after.and_then(parts)) else {
        // Clear all part fields, so that those of a removed rule do not affect a later rule with the same id.
        let set = record.versions().filter(|(field, version)| *field != ROW && !version.value.is_null());
        let set: BTreeSet<_> = set.map(|(field, _)| field.clone()).collect();
        return set.into_iter().map(|field| (field, Value::Null)).collect();
    };
    let before = field_values(&before);
    let after = field_values(&after);
    let removed =
        before.keys().filter(|field| !after.contains_key(*field)).map(|field| (field.clone(), Value::Null));
    let written = after.iter().filter(|(field, value)| before.get(*field) != Some(value));
    let written = written.map(|(field, value)| (field.clone(), value.clone()));
    removed.chain(written).chain([(EDITED.to_owned(), json!(true))]).collect()
}

/// Whether this write of a field can be part of an edit that only removes items. Such an edit writes `ROW` and
/// `EDITED`, and sets the field of each removed item to null.
pub(super) fn belongs_to_removal(field: &str, value: &Value) -> bool {
    field == ROW || field == EDITED || (field.starts_with("item/") && value.is_null())
}

/// One of the concurrent versions of a rule.
struct Edit {
    stamp: Stamp,
    /// Whether the edit recorded which parts it changed. If not, it counts as a write of all parts.
    has_fields: bool,
    parts: Vec<Part>,
    values: BTreeMap<String, Value>,
}

/// The concurrent versions of a rule, the latest first.
pub(super) struct Concurrent<'a> {
    list: &'a str,
    record: &'a VersionedRow,
    edits: Vec<Edit>,
}

impl<'a> Concurrent<'a> {
    /// Parses the versions of a rule. `None` unless there are several, and all are readable.
    pub(super) fn read(
        key: &'a str,
        record: &'a VersionedRow,
        versions: impl DoubleEndedIterator<Item = &'a Version>,
    ) -> Option<Self> {
        let edit = |Version { stamp, value, .. }: &Version| {
            let parts = parts(value.as_str()?)?;
            let has_fields =
                record.field(EDITED).iter().any(|marker| marker.stamp == *stamp && marker.value == true);
            Some(Edit { stamp: *stamp, has_fields, values: field_values(&parts), parts })
        };
        let edits: Vec<_> = versions.rev().map(edit).collect::<Option<_>>()?;
        (edits.len() > 1).then_some(Self { list: fields::list_of(key)?, record, edits })
    }

    /// The row that combines all edits; `None` if together they leave a rule that applies to nothing.
    pub(super) fn merged(&self) -> Option<String> {
        // Choose the value of each part that any edit has.
        let mut seen_fields = BTreeSet::new();
        let mut merged = Vec::new();
        for part in self.edits.iter().flat_map(|edit| &edit.parts) {
            if !seen_fields.insert(&part.field) {
                continue;
            }
            let Some(winner) = self.value_of(&part.field, &part.place) else { continue };
            // The field of an item holds only `true`, so take the item itself.
            let value = if matches!(part.place, Place::Item(_)) { &part.value } else { winner };
            merged.push(MergedPart { field: &part.field, place: &part.place, value });
        }
        if self.list == "access.rules" {
            self.drop_combined_grants(&mut merged);
        }

        // A set can end up empty although every edit left items in it, because the edits removed different items.
        for Part { field, place, value } in self.edits.iter().flat_map(|edit| &edit.parts) {
            let Place::Item(name) = place else { continue };
            let is_emptied = !merged.iter().any(|part| part.place == place);
            let has_set = |edit: &Edit| edit.parts.iter().any(|part| part.place == *place);
            if is_emptied && self.edits.iter().all(has_set) {
                if SUBJECTS.contains(&name.as_str()) {
                    return None;
                }
                // Keep one item rather than an empty set. A trust policy that lists no signing keys or signers would
                // accept more than either side does.
                merged.push(MergedPart { field, place, value });
            }
        }

        // Assemble the row.
        let mut row = Map::new();
        let mut rule = Map::new();
        let mut sets = BTreeMap::<_, Vec<_>>::new();
        for MergedPart { place, value, .. } in merged {
            match place {
                Place::Row(name) => drop(row.insert(name.clone(), value.clone())),
                Place::Value(name) => drop(rule.insert(name.clone(), value.clone())),
                Place::Item(name) => sets.entry(name.clone()).or_default().push(value.clone()),
            }
        }
        rule.extend(sets.into_iter().map(|(name, items)| (name, Value::Array(items))));
        row.insert("value".to_owned(), Value::Object(rule));
        Some(Value::Object(row).to_string())
    }

    /// The merged value of one part. For an item of a set the restrictive write wins; for other parts, the later write.
    fn value_of(&self, field: &str, place: &Place) -> Option<&Value> {
        let latest = self.edits[0].values.get(field);
        if self.edits.iter().all(|edit| edit.values.get(field) == latest) {
            return latest;
        }
        // Collect the writes of this part, as stamps with values. The value `None` is a removal.
        let recorded = self.record.field(field).iter();
        let recorded =
            recorded.map(|version| (version.stamp, Some(&version.value).filter(|value| !value.is_null())));
        let unrecorded = self.edits.iter().filter(|edit| !edit.has_fields);
        let writes = recorded.chain(unrecorded.map(|edit| (edit.stamp, edit.values.get(field))));
        let Place::Item(set) = place else {
            return writes.max_by_key(|(stamp, _)| *stamp).map_or(latest, |(_, value)| value);
        };
        let presence_is_stricter = matches!(
            (self.list, set.as_str()),
            ("tags.immutable" | "storage.quotas", _) | ("trust.policy", "repositories") | (_, "keep_tags")
        );
        // The item stays or goes according to the stricter write. `true` sorts last, so `max_by_key` picks a write in
        // the stricter direction if there is one.
        let strictest = writes
            .map(|(_, value)| value.is_some())
            .max_by_key(|is_present| *is_present == presence_is_stricter);
        let keeps_item = strictest.unwrap_or(presence_is_stricter);
        if keeps_item { self.edits.iter().find_map(|edit| edit.values.get(field)) } else { None }
    }

    /// Keeps the merge from granting access that no edit granted.
    ///
    /// Suppose that one side added a user and the other added a repository. The merged rule would give that user that
    /// repository. So if items were added to several sets, only the additions of one edit are kept.
    fn drop_combined_grants(&self, merged: &mut Vec<MergedPart<'_>>) {
        let lacks = |edit: &Edit, part: &MergedPart<'_>| {
            matches!(part.place, Place::Item(_)) && !edit.values.contains_key(part.field)
        };
        // An item counts as added if the merged rule has it but some edit does not.
        let mut added = merged.iter().filter(|part| self.edits.iter().any(|edit| lacks(edit, part)));
        let Some(first_added) = added.next() else { return };
        let adds_to_several_sets = added.any(|part| part.place != first_added.place);
        if !adds_to_several_sets {
            return;
        }
        // Keep the additions of the edit that lacks the fewest of the merged items.
        let widest =
            self.edits.iter().min_by_key(|edit| merged.iter().filter(|part| lacks(edit, part)).count());
        if let Some(widest) = widest {
            merged.retain(|part| !lacks(widest, part));
        }
    }
}

/// Merges concurrent writes of the row that stores the order of a setting's rules.
///
/// That row holds each ordering as a list of rules, under the key `lists`. The merged row keeps every distinct
/// ordering.
pub(super) fn all_orders(versions: &[Version]) -> String {
    let mut lists = Vec::new();
    for version in versions {
        for list in fields::parsed(&version.value)["lists"].as_array().into_iter().flatten() {
            if !lists.contains(list) {
                lists.push(list.clone());
            }
        }
    }
    json!({ "version": 1, "lists": lists }).to_string()
}
