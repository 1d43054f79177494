//! Keeps changes out of a repository while an operation, such as a rename, *holds* it.
//!
//! A hold is a row of the ledger, so it outlasts a crash. A change counts itself as running and then looks for the row.
//! An operation writes the row and then waits for the running changes. So at least one of the two sees the other.

use std::collections::HashMap;
use std::time::Duration;

use dockless_meta::RowKind;
use dockless_oci::RepositoryName;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::LocalStorage;
use crate::actor::Actor;
use crate::error::Error;

/// How long a change waits for the end of a hold: below the 60 seconds after which common proxies give up.
const ADMITTED_WITHIN: Duration = Duration::from_secs(45);

/// How long an operation waits for the running changes: below the time limit of a request between members.
const DRAINED_WITHIN: Duration = Duration::from_secs(20);

/// The polling interval of both waits.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// How far a rename is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The members are being asked to hold the repositories. Nothing has changed.
    Holding,
    /// The old name is complete, and the new one has only copies.
    Copying,
    /// The new name is complete, and the old one is being deleted.
    Deleting,
    /// The old name is complete, and the copies are being deleted.
    Undoing,
}

/// What readers need of the record of a rename.
#[derive(Deserialize)]
struct Progress {
    from: RepositoryName,
    to: RepositoryName,
    phase: Phase,
    is_copy: bool,
}

impl Progress {
    fn decode(text: &str) -> Result<Self, Error> {
        serde_json::from_str(text)
            .map_err(|error| Error::Internal(format!("the record of a rename is invalid: {error}")))
    }

    /// The name that has only some of the images.
    fn partial_name(&self) -> Option<&RepositoryName> {
        match self.phase {
            Phase::Holding => None,
            Phase::Copying | Phase::Undoing => Some(&self.to),
            Phase::Deleting => Some(&self.from),
        }
    }
}

/// The number of running changes in each repository that has some.
#[derive(Default)]
pub(super) struct RunningChanges(Mutex<HashMap<RepositoryName, usize>>);

/// A running change. No operation begins its work on the repository until this is dropped.
#[must_use]
pub struct Admission<'a> {
    running: &'a RunningChanges,
    repository: &'a RepositoryName,
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        let mut running = self.running.0.lock();
        let Some(count) = running.get_mut(self.repository) else { return };
        *count -= 1;
        if *count == 0 {
            running.remove(self.repository);
        }
    }
}

/// The key of the row that holds a repository.
#[must_use]
pub fn hold_key(repository: &RepositoryName) -> String {
    format!("{}{repository}", RowKind::Hold.prefix())
}

impl LocalStorage {
    /// Waits until no operation holds a repository. Every push and deletion begins with this. One that consists of
    /// several runs them as [`Actor::admitted`].
    pub async fn admit<'a>(&'a self, repository: &'a RepositoryName) -> Result<Admission<'a>, Error> {
        let clock = &self.runtime.clock;
        let deadline = clock.monotonic() + ADMITTED_WITHIN;
        loop {
            *self.running_changes.0.lock().entry(repository.clone()).or_default() += 1;
            let admission = Admission { running: &self.running_changes, repository };
            if self.view()?.row(&hold_key(repository))?.is_none() || Actor::is_admitted() {
                return Ok(admission);
            }
            drop(admission);
            if clock.monotonic() >= deadline {
                return Err(renaming(repository));
            }
            clock.sleep(POLL_EVERY).await;
        }
    }

    /// The repositories that a rename is filling or emptying. The catalog leaves them out.
    pub fn partial_repositories(&self) -> Result<Vec<RepositoryName>, Error> {
        let mut names = Vec::new();
        for text in self.view()?.rows_below(RowKind::Hold.prefix())?.values() {
            names.extend(Progress::decode(text)?.partial_name().cloned());
        }
        Ok(names)
    }

    /// Fails if a repository may have only some of its tags because of a rename.
    pub fn require_all_tags(&self, repository: &RepositoryName) -> Result<(), Error> {
        let Some(text) = self.view()?.row(&hold_key(repository))? else { return Ok(()) };
        let progress = Progress::decode(&text)?;
        // This member may have missed the start of the next phase.
        let may_be_behind = progress.is_copy && matches!(progress.phase, Phase::Holding | Phase::Copying);
        if may_be_behind || progress.partial_name() == Some(repository) {
            return Err(renaming(repository));
        }
        Ok(())
    }

    /// Waits for the changes that were admitted before the repository was held.
    pub async fn drain(&self, repository: &RepositoryName) -> Result<(), Error> {
        let clock = &self.runtime.clock;
        let deadline = clock.monotonic() + DRAINED_WITHIN;
        while self.running_changes.0.lock().contains_key(repository) {
            if clock.monotonic() >= deadline {
                return Err(Error::Unavailable(format!(
                    "a push, restore or deletion is still running in {repository}: try again"
                )));
            }
            clock.sleep(POLL_EVERY).await;
        }
        Ok(())
    }
}

fn renaming(repository: &RepositoryName) -> Error {
    Error::Unavailable(format!("a rename is at work in {repository}: try again when it has ended"))
}
