//! The lists in which the first matching rule applies. Concurrent changes can merge into a list that nobody has meant,
//! so each writer also stores its whole list. Until somebody confirms the merged one, the lists of all sides apply too.

use dockless_meta::RowKind;
use serde::{Deserialize, Serialize};
use toml::Value;

use super::SettingValue;
use super::identity::{may_overlap, without_name};
use super::keys::SharedKey;

/// The size of a list that is stored whole. A row has room for several.
const LIST_BYTES_MAX: usize = 64 << 10;

/// The value of a row. A merge joins the lists of concurrent ones.
#[derive(Serialize, Deserialize)]
struct Orders {
    version: u32,
    /// `None` for one that was too large.
    lists: Vec<Option<Vec<Value>>>,
}

pub(super) fn row_name(key: &SharedKey) -> String {
    format!("{}{}", RowKind::RuleOrder.prefix(), key.name)
}

/// The row of a writer with these rules.
pub(super) fn encode(rules: &[SettingValue]) -> String {
    let text = |list| {
        serde_json::to_string(&Orders { version: 1, lists: vec![list] }).expect("TOML has only string keys")
    };
    let whole = text(Some(rules.iter().map(|rule| without_name(&rule.value)).collect()));
    if whole.len() <= LIST_BYTES_MAX { whole } else { text(None) }
}

/// The lists in a row that may treat a repository otherwise than the `merged` rules.
pub(super) fn contested(row: &str, merged: &[Value]) -> Vec<Vec<Value>> {
    let lists = serde_json::from_str::<Orders>(row).map(|orders| orders.lists).unwrap_or_default();
    if lists.len() < 2 {
        return Vec::new();
    }
    let of_side = |list: Option<Vec<Value>>| match list {
        Some(list) => Vec::from_iter((!agrees(&list, merged)).then_some(list)),
        // Any rule may have been the first.
        None => merged.iter().map(|rule| vec![rule.clone()]).collect(),
    };
    lists.into_iter().flat_map(of_side).collect()
}

/// Whether the merged rules give each repository the rule that a side gives it, if both have one.
fn agrees(side: &[Value], merged: &[Value]) -> bool {
    side.iter().enumerate().all(|(at, rule)| {
        let earlier = merged.iter().take_while(|other| *other != rule);
        earlier.filter(|other| may_overlap(rule, other)).all(|other| side[..at].contains(other))
    })
}
