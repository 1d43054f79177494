//! The names of repositories that had images. Such a name stays reserved after its last image is gone, because clients
//! may still pull it, and must not get what somebody else offers under it.
//!
//! | row | value | written by |
//! | --- | --- | --- |
//! | `last-removal/REPOSITORY` | when the repository last lost a tag or manifest | `apply`, whoever has submitted the removal |
//! | `job/name/REPOSITORY` | a `NameState` | an administrator who frees the name, a move that cannot copy it, or a member of a swarm that tells the others |
//!
//! Earlier releases write no row of the first kind. So no command may expect a value there, or the members of a cluster
//! would disagree about its outcome.

use dockless_oci::RepositoryName;
use serde::{Deserialize, Serialize};

use crate::account::AccountChange;
use crate::error::LedgerError;
use crate::row_kind::RowKind;
use crate::view::View;

const LAST_REMOVAL: &str = RowKind::LastRemoval.prefix();
const NAME_STATE: &str = RowKind::NameState.prefix();

/// What all members of a registry know about the name of a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum NameState {
    /// The repository had images.
    Reserved,
    /// An administrator has freed the name. A later removal reserves it again.
    Freed {
        /// In milliseconds since 1970.
        time_ms: u64,
    },
}

impl View {
    /// Whether a repository has lost images, and no administrator has freed its name since.
    pub fn is_reserved(&self, repository: &RepositoryName) -> Result<bool, LedgerError> {
        Ok(match self.name_state(repository)? {
            Some(NameState::Reserved) => true,
            Some(NameState::Freed { time_ms }) => self.last_removal_ms(repository)? > Some(time_ms),
            None => self.last_removal_ms(repository)?.is_some(),
        })
    }

    /// Whether a name that begins with `namespace/` [is reserved](View::is_reserved).
    pub fn has_reserved_name_below(&self, namespace: &str) -> Result<bool, LedgerError> {
        for prefix in [LAST_REMOVAL, NAME_STATE] {
            for key in self.rows_below(&format!("{prefix}{namespace}/"))?.keys() {
                if let Ok(repository) = RepositoryName::parse(&key[prefix.len()..])
                    && self.is_reserved(&repository)?
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Up to `limit` repositories after `after` that have lost a tag or manifest.
    pub fn repositories_with_removals(
        &self,
        after: Option<&RepositoryName>,
        limit: usize,
    ) -> Result<Vec<RepositoryName>, LedgerError> {
        let after = after.map(|after| format!("{LAST_REMOVAL}{after}"));
        let rows = self.accounts(LAST_REMOVAL, after.as_deref(), limit)?;
        Ok(rows
            .iter()
            .filter_map(|(key, _)| RepositoryName::parse(&key[LAST_REMOVAL.len()..]).ok())
            .collect())
    }

    /// The change that tells all members of a reserved name; `None` if they know, or the name is not reserved.
    pub fn sharing_of_name(&self, repository: &RepositoryName) -> Result<Option<AccountChange>, LedgerError> {
        if self.name_state(repository)? == Some(NameState::Reserved) || !self.is_reserved(repository)? {
            return Ok(None);
        }
        self.reserving_of_name(repository).map(Some)
    }

    /// The change that reserves a name.
    pub fn reserving_of_name(&self, repository: &RepositoryName) -> Result<AccountChange, LedgerError> {
        self.change_of_state(repository, NameState::Reserved)
    }

    /// The change that frees a reserved name.
    pub fn freeing_of_name(
        &self,
        repository: &RepositoryName,
        now_ms: u64,
    ) -> Result<AccountChange, LedgerError> {
        // The clock of the member that removed the last image may be ahead.
        let time_ms = now_ms.max(self.last_removal_ms(repository)?.unwrap_or(0));
        self.change_of_state(repository, NameState::Freed { time_ms })
    }

    fn change_of_state(
        &self,
        repository: &RepositoryName,
        state: NameState,
    ) -> Result<AccountChange, LedgerError> {
        let key = format!("{NAME_STATE}{repository}");
        let after = serde_json::to_string(&state).expect("a state has no failing serializer");
        Ok(AccountChange { before: self.row(&key)?, key, after: Some(after) })
    }

    /// A row that cannot be read keeps the name reserved.
    fn name_state(&self, repository: &RepositoryName) -> Result<Option<NameState>, LedgerError> {
        let row = self.row(&format!("{NAME_STATE}{repository}"))?;
        Ok(row.map(|text| serde_json::from_str(&text).unwrap_or(NameState::Reserved)))
    }

    fn last_removal_ms(&self, repository: &RepositoryName) -> Result<Option<u64>, LedgerError> {
        let row = self.row(&format!("{LAST_REMOVAL}{repository}"))?;
        Ok(row.map(|text| text.parse().unwrap_or(u64::MAX)))
    }
}
