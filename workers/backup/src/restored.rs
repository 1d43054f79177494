//! The files that mark the data directory of a restore: while that is unfinished, and while the copy may be a drill.

use std::io::{self, ErrorKind};
use std::path::Path;

use dockless_registry::REGISTRY_ID_FILE;
use dockless_runtime::disk::remove_tree;
use dockless_runtime::{Disk, StateFile};
use dockless_store::DataDirectory;
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// Has the [`Unfinished`] restore.
const UNFINISHED_FILE: &str = "restore-unfinished";

/// The maximum size of that file, which has one line.
const UNFINISHED_BYTES_MAX: usize = 64 << 10;

/// See [`may_be_drill`].
const DRILL_FILE: &str = "restored-copy";

/// What a restore writes into a data directory.
const WRITTEN: [&str; 6] = ["ledger", "store", "keys", "swarm", dockless_volume::DIRECTORY, REGISTRY_ID_FILE];

/// The record of a restore, from before its first step until after its last.
#[derive(Deserialize, Serialize)]
pub struct Unfinished {
    /// Tells whether a further command restores the same.
    source: String,
    /// Those of [`WRITTEN`] that the directory did not have before.
    created: Vec<String>,
}

impl Unfinished {
    fn file(data: &Path) -> StateFile<Self> {
        StateFile::json(data.join(UNFINISHED_FILE), UNFINISHED_BYTES_MAX).public()
    }

    /// Whether a data directory has one. Blocks.
    pub fn exists(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
        exists(disk, &data.join(UNFINISHED_FILE))
    }

    /// Fails if a data directory has one. Its node would be an empty registry without logins. Blocks.
    pub fn refuse(disk: &dyn Disk, data: &Path) -> Result<(), Error> {
        let place = data.display();
        match Self::exists(disk, data) {
            Ok(false) => Ok(()),
            Ok(true) => Err(Error::failed(format!("the restore into `{place}` has not finished"))
                .hint("run the same `dockless restore` again, which continues it")),
            Err(error) => Err(Error::failed(format!("cannot read `{place}`: {error}"))),
        }
    }

    /// Records a restore of `source`. Keeps what an interrupted one of the same source has written, and removes what
    /// one of another source has. Blocks.
    pub fn begin(disk: &dyn Disk, to: &DataDirectory, source: String) -> io::Result<()> {
        let (data, file) = (to.path(), Self::file(to.path()));
        if let Some(earlier) = file.load(disk)? {
            if earlier.source == source {
                return Ok(());
            }
            for name in WRITTEN.into_iter().filter(|name| earlier.created.iter().any(|one| one == name)) {
                remove_tree(disk, &data.join(name))?;
            }
            disk.sync_dir(data)?;
        }
        let mut created = Vec::new();
        for name in WRITTEN {
            if !exists(disk, &data.join(name))? {
                created.push(name.to_owned());
            }
        }
        file.save(disk, &Self { source, created })
    }

    /// Lets a node start. Blocks.
    pub fn finish(disk: &dyn Disk, to: &DataDirectory) -> io::Result<()> {
        Self::file(to.path()).remove(disk)
    }
}

/// Whether a data directory is a backup or was restored, and the operator has not said that it is the registry. Its node
/// must then neither send webhooks nor replicate. Blocks.
pub fn may_be_drill(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
    exists(disk, &data.join(DRILL_FILE))
}

/// Sets what [`may_be_drill`] returns. Blocks.
pub fn set_may_be_drill(disk: &dyn Disk, data: &Path, may_be_drill: bool) -> io::Result<()> {
    let marker = StateFile::marker(data.join(DRILL_FILE)).public();
    if may_be_drill { marker.save(disk, &()) } else { marker.remove(disk) }
}

fn exists(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.stat(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
