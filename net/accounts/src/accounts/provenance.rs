//! Tracks when this member last received changes of the shared accounts from each of the other members, directly or
//! indirectly.
//!
//! A sender may turn out to have been excluded from the swarm before its last changes arrived. This member then cannot
//! trust its own copy of the accounts.

use std::collections::BTreeMap;

use dockless_meta::{AccountChange, LedgerError, NodeId, RowKind, View};
use serde::{Deserialize, Serialize};

use super::store::unavailable;

const ROW: &str = RowKind::Provenance.prefix();

/// Maximum number of members that are tracked individually. Every message that announces a change carries the whole
/// list.
const SOURCES_MAX: usize = 64;

/// The members from which changes have come. All times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sources {
    /// When changes last came from each member, by id prefix.
    latest_ms: BTreeMap<u64, u64>,
    /// The latest time among the members that did not fit into `latest_ms`.
    others_ms: u64,
}

/// The provenance that a member stores in a row of its ledger (its metadata store).
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Provenance {
    pub(super) sources: Sources,
    /// The time since which the accounts may contain changes from an excluded machine; `None` if they are trusted.
    pub(super) distrusted_ms: Option<u64>,
}

/// The first 8 bytes of a node id.
pub(super) fn id_prefix(node: &NodeId) -> u64 {
    node.0.iter().take(8).fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

impl Sources {
    /// Records that `node` has sent changes now, and merges `theirs`, the sources of that node. Times in the future
    /// count as `now_ms`.
    pub(super) fn add(&mut self, node: &NodeId, theirs: &Self, now_ms: u64) {
        self.others_ms = self.others_ms.max(theirs.others_ms.min(now_ms));
        for (id, at_ms) in theirs.latest_ms.iter().take(SOURCES_MAX).chain([(&id_prefix(node), &now_ms)]) {
            let known_ms = self.latest_ms.entry(*id).or_default();
            *known_ms = now_ms.min(*at_ms).max(*known_ms);
        }
        while self.latest_ms.len() > SOURCES_MAX
            && let Some((&id, &at_ms)) = self.latest_ms.iter().min_by_key(|(_, at_ms)| **at_ms)
        {
            self.latest_ms.remove(&id);
            self.others_ms = self.others_ms.max(at_ms);
        }
    }

    /// Whether changes may have come from `node` at or after `since_ms`.
    pub(super) fn include(&self, node: &NodeId, since_ms: u64) -> bool {
        *self.latest_ms.get(&id_prefix(node)).unwrap_or(&self.others_ms) >= since_ms
    }
}

impl Provenance {
    pub(super) fn read(view: &View) -> Result<Self, LedgerError> {
        view.row(ROW)?.map_or(Ok(Self::default()), |text| serde_json::from_str(&text).map_err(unavailable))
    }

    /// Applies `edit` to the stored provenance, and returns the resulting change of the row. The list is empty if
    /// nothing changes.
    pub(super) fn change(
        view: &View,
        edit: impl FnOnce(&mut Self),
    ) -> Result<Vec<AccountChange>, LedgerError> {
        let before = Self::read(view)?;
        let mut after = before.clone();
        edit(&mut after);
        if after == before {
            return Ok(Vec::new());
        }
        let after = if after == Self::default() {
            None
        } else {
            Some(serde_json::to_string(&after).map_err(unavailable)?)
        };
        Ok(vec![AccountChange { key: ROW.to_owned(), before: view.row(ROW)?, after }])
    }
}
