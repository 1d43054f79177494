//! The record of what an incomplete backup lacks. A restore notices a missing blob by itself, but not a missing volume
//! or key.

use std::io::{self, ErrorKind};
use std::path::Path;

use dockless_runtime::Disk;
use dockless_runtime::disk::{read_file, remove_durable, write_file_durable};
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
    pub(super) fn read(disk: &dyn Disk, backup: &Path) -> io::Result<Self> {
        let path = backup.join(FILE);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("`{}`: {error}", path.display()));
        match read_file(disk, &path, SMALL_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(named),
        }
    }

    /// Removes the file if the newest state is complete.
    pub(super) fn write(mut self, disk: &dyn Disk, backup: &Path) -> io::Result<()> {
        if self.newest.is_empty() {
            return remove_durable(disk, &backup.join(FILE));
        }
        self.newest.truncate(ITEMS_MAX);
        write_file_durable(disk, &backup.join(FILE), &serde_json::to_vec(&self)?, true)
    }
}
