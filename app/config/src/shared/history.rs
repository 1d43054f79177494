//! The last changes of the settings, each with the rows that it has replaced. They are rows too, so every member has
//! them.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::{AccountChange, LedgerError, RowKind, View};
use dockless_rest::settings::PastChange;
use serde::{Deserialize, Serialize};

use super::rows::{self, Rows};
use super::{Document, invalid};
use crate::ConfigError;

/// The number of changes that are kept, and the size of what they have replaced. Every member has that in memory.
const KEPT_MAX: usize = 100;
const KEPT_BYTES_MAX: usize = 8 << 20;

/// The size of the entries that a change lists.
const LISTED_BYTES_MAX: usize = 32 << 10;

/// The size of a part of the replaced rows.
const PART_BYTES: usize = 200 << 10;

/// The value of a row `TIME-ID`.
#[derive(Serialize, Deserialize)]
struct HistoryRow {
    version: u32,
    change: PastChange,
    /// The size of the replaced rows.
    bytes: usize,
    /// Their cached images are still there.
    removed_upstreams: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Replaced {
    name: String,
    before: Option<String>,
    /// The [`rows::content`] that it got.
    after: Option<String>,
}

/// The changes with the names of their rows, the latest first.
pub struct History(Vec<(String, HistoryRow)>);

/// Owners must neither displace the history of administrators, nor get in the way of their undo.
fn is_of_owners(change: &PastChange) -> bool {
    change.changes.first().is_some_and(|first| first.key.starts_with(crate::organisation::PREFIX))
}

fn parts_of(id: &str) -> String {
    format!("{}{id}/", RowKind::SettingsUndo.prefix())
}

impl History {
    /// Reads the changes, without the rows that they have replaced.
    pub fn read(view: &View) -> Result<Self, LedgerError> {
        let rows = view.rows_below(RowKind::SettingsChange.prefix())?.into_iter().rev();
        let records =
            rows.filter_map(|(name, text)| Some((name, serde_json::from_str::<HistoryRow>(&text).ok()?)));
        Ok(Self(records.filter(|(_, record)| record.version == 1).collect()))
    }

    /// The latest first.
    pub fn changes(&self) -> impl Iterator<Item = &PastChange> {
        self.0.iter().map(|(_, record)| &record.change)
    }

    /// When an upstream of this name was last removed, in milliseconds since 1970.
    pub fn removal_of_upstream(&self, name: &str) -> Option<u64> {
        let removal =
            self.0.iter().find(|(_, record)| record.removed_upstreams.iter().any(|one| one == name));
        removal.map(|(_, record)| record.change.time_ms)
    }

    /// The change with this id, or else the latest one of an administrator that is in force and no undo itself.
    pub fn find(&self, id: Option<&str>) -> Option<&PastChange> {
        let mut undone = BTreeSet::new();
        self.changes().find(|change| match (id, &change.undoes) {
            (Some(id), _) => change.id == id,
            _ if undone.contains(&change.id) => false,
            (None, Some(other)) => {
                undone.insert(other.clone());
                false
            }
            (None, None) => !is_of_owners(change),
        })
    }

    /// The rows that record `change`, which is made by `changed`.
    pub fn rows_for(
        &self,
        mut change: PastChange,
        changed: &[AccountChange],
        removed_upstreams: Vec<String>,
    ) -> Vec<AccountChange> {
        let replaced = changed.iter().filter_map(|AccountChange { key, before, after }| {
            let (_, after) = rows::content(key, after.as_deref())?;
            Some(Replaced { name: key.clone(), before: before.clone(), after })
        });
        let text = serde_json::to_string(&replaced.collect::<Vec<_>>()).expect("it has only texts");
        let (count, mut listed) = (change.changes.len(), 0);
        change.changes.retain(|one| {
            listed += one.to_string().len();
            listed <= LISTED_BYTES_MAX
        });
        change.more = count - change.changes.len();
        // The order must hold although the clocks of members differ.
        let latest = self
            .0
            .first()
            .and_then(|(name, _)| name.rsplit('/').next()?.split('-').next()?.parse::<u64>().ok());
        let order = latest.map_or(change.time_ms, |latest| change.time_ms.max(latest + 1));
        let (mut rows, mut rest) = (Vec::new(), text.as_str());
        while !rest.is_empty() {
            let (part, more) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
            rows.push((format!("{}{:02}", parts_of(&change.id), rows.len()), part.to_owned()));
            rest = more;
        }
        let name = format!("{}{order:015}-{}", RowKind::SettingsChange.prefix(), change.id);
        let record = HistoryRow { version: 1, change, bytes: text.len(), removed_upstreams };
        rows.push((name, serde_json::to_string(&record).expect("it has only texts")));
        rows.into_iter().map(|(key, text)| AccountChange { key, before: None, after: Some(text) }).collect()
    }

    /// For each change that is too old, the deletions of its rows.
    pub fn surplus(&self, view: &View) -> Result<Vec<Vec<AccountChange>>, LedgerError> {
        let (mut totals, mut all) = ([(0, 0); 2], Vec::new());
        for (name, record) in &self.0 {
            let (count, bytes) = &mut totals[usize::from(is_of_owners(&record.change))];
            (*count, *bytes) = (*count + 1, *bytes + record.bytes);
            if *count > KEPT_MAX || *bytes > KEPT_BYTES_MAX {
                let rows =
                    view.rows_below(&parts_of(&record.change.id))?.into_iter().chain(view.rows_below(name)?);
                all.push(
                    rows.map(|(key, text)| AccountChange { key, before: Some(text), after: None }).collect(),
                );
            }
        }
        Ok(all)
    }
}

/// Whether a part of the rows that a change has replaced has a secret. One of several parts cannot be read, and may have.
#[must_use]
pub fn has_secret(part: &str) -> bool {
    let is_secret = |row: &Replaced| rows::has_secret(&row.name, row.before.as_deref().unwrap_or_default());
    !part.is_empty()
        && !serde_json::from_str::<Vec<Replaced>>(part).is_ok_and(|all| !all.iter().any(is_secret))
}

/// The settings without the change `id`. The later changes of other entries stay.
///
/// # Errors
/// The inner one: an entry was changed again, or the record has not arrived completely.
pub fn undone(view: &View, rows: &Rows, id: &str) -> Result<Result<Document, ConfigError>, LedgerError> {
    let text: String = view.rows_below(&parts_of(id))?.into_values().collect();
    let Ok(replaced) = serde_json::from_str::<Vec<Replaced>>(&text) else {
        return Ok(Err(invalid(format!("this member has only a part of the change {id} so far: try again"))));
    };
    let mut restored = BTreeMap::new();
    for Replaced { name, before, after } in replaced {
        let present = rows::content(&name, rows.0.get(&name).map(String::as_str));
        let (Some((key, present)), Some((_, earlier))) = (present, rows::content(&name, before.as_deref()))
        else {
            continue;
        };
        if present == after {
            restored.insert(name, before);
        } else if present != earlier && earlier != after {
            return Ok(Err(invalid(format!(
                "an entry of `{key}` was changed again after {id}; undo the later change first, which `dockless settings history` shows"
            ))));
        }
    }
    Ok(Ok(rows.with(&restored).document()))
}
