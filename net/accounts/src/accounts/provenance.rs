//! Tracks when this member last received changes of the shared accounts from each of the other members, directly or
//! indirectly.
//!
//! A sender may turn out to have been excluded from the swarm before its last changes arrived. This member then cannot
//! trust its own copy of the accounts.

use dockless_meta::{AccountChange, LedgerError, RowKind, View};
use dockless_peers::wire::accounts::Sources;
use serde::{Deserialize, Serialize};

use super::store::unavailable;

const ROW: &str = RowKind::Provenance.prefix();

/// The provenance that a member stores in a row of its ledger (its metadata store).
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Provenance {
    pub(super) sources: Sources,
    /// The time since which the accounts may contain changes from an excluded machine; `None` if they are trusted.
    pub(super) distrusted_ms: Option<u64>,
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
