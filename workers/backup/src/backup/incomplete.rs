//! The record of what an incomplete backup lacks. A restore notices a missing blob by itself, but not a missing volume
//! or key.

use std::io;
use std::path::Path;

use dockless_runtime::{Disk, StateFile};
use serde::{Deserialize, Serialize};

use super::{LeftOut, SMALL_BYTES_MAX};

/// A complete backup does not have this file.
const FILE: &str = "incomplete.json";

/// The most items that are recorded for a state. A failing disk can lose millions of files.
const ITEMS_MAX: usize = 2_000;

/// What the states of a backup lack.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Incomplete {
    /// Of the newest state.
    pub(super) newest: Vec<LeftOut>,
    /// Of the state that is kept beside it, if there is one.
    pub(super) previous: Option<Vec<LeftOut>>,
}

impl Incomplete {
    fn file(backup: &Path) -> StateFile<Self> {
        StateFile::json(backup.join(FILE), SMALL_BYTES_MAX)
    }

    pub(super) fn read(disk: &dyn Disk, backup: &Path) -> io::Result<Self> {
        Ok(Self::file(backup).load(disk)?.unwrap_or_default())
    }

    /// Removes the file if the newest state is complete.
    pub(super) fn write(mut self, disk: &dyn Disk, backup: &Path) -> io::Result<()> {
        if self.newest.is_empty() {
            return Self::file(backup).remove(disk);
        }
        self.newest.truncate(ITEMS_MAX);
        Self::file(backup).save(disk, &self)
    }
}
