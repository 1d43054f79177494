//! Decides whether a backup may be written to a directory, and lets one command at a time use that.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use dockless_meta::snapshot;
use dockless_oci::Digest;
use dockless_registry::REGISTRY_ID_FILE;
use dockless_runtime::disk::read_file;
use dockless_runtime::{Disk, DiskFile, OpenMode};
use dockless_store::{DataDirectory, DataDirectoryError};

use super::{Origin, SMALL_BYTES_MAX, blob_files, blobs_in, is_backup, is_node, snapshots_in, unreadable};
use crate::error::Error;

/// Entries of a directory that counts as empty: that of a new file system, and those of an interrupted start.
const IGNORED: [&str; 3] = ["lost+found", "lock", "format.new"];

/// Random keys, by which a node recognises its backups from before they had an id.
const OWN_KEYS: [&str; 3] = ["keys/authority.key", "keys/token.key", "swarm/node.key"];

fn refusal(path: &Path, why: &str) -> Error {
    let message = format!("`{}` {why}; nothing was changed", path.display());
    Error::failed(message).hint("name an empty directory for the backup")
}

/// Locks a directory that is empty, or holds an earlier backup of the same registry.
pub fn open(disk: &dyn Disk, path: &Path, origin: &Origin) -> Result<DataDirectory, Error> {
    let directory = try_lock(disk, path)?.ok_or_else(|| refusal(path, "is in use"))?;
    check(disk, &directory, origin)?;
    Ok(directory)
}

/// The lock of a backup that is being read, which keeps backups from removing its states.
pub struct ReadLock {
    _file: Option<Arc<dyn DiskFile>>,
}

/// `None` while another command uses the backup. One whose lock cannot be used, as on some read-only media, is read
/// without it.
pub fn try_lock_to_read(disk: &dyn Disk, path: &Path) -> Option<ReadLock> {
    let file = if is_backup(disk, path) { disk.open(&path.join("lock"), OpenMode::Read).ok() } else { None };
    let is_in_use = file.as_ref().is_some_and(|file| matches!(file.try_lock(), Ok(false)));
    if is_in_use { None } else { Some(ReadLock { _file: file }) }
}

/// Locks a directory that is empty or a backup; `None` while another command uses it.
pub fn try_lock(disk: &dyn Disk, path: &Path) -> Result<Option<DataDirectory>, Error> {
    let refuse = |why: &str| refusal(path, why);
    let entries = match disk.list(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries.map_err(|error| refuse(&format!("cannot be read ({error})")))?,
    };
    let is_empty = entries.iter().all(|entry| IGNORED.iter().any(|name| entry.name == *name));
    if !is_empty && disk.stat(&path.join("format")).is_err() {
        return Err(refuse("is neither empty nor a backup"));
    }
    if is_node(disk, path) {
        return Err(refuse("is the data directory of a node"));
    }
    match DataDirectory::open(disk, path) {
        Err(DataDirectoryError::Locked { .. }) => Ok(None),
        opened => opened.map(Some).map_err(unreadable),
    }
}

/// Fails unless a locked directory is empty, or has an earlier state of the same registry.
pub fn check(disk: &dyn Disk, directory: &DataDirectory, origin: &Origin) -> Result<(), Error> {
    let path = directory.path();
    let refuse = |why: &str| refusal(path, why);
    let newest = snapshot::list(disk, &snapshots_in(path)).map_err(unreadable)?.pop();
    let hint = "if this node has lost its data, stop it and run `dockless restore`; otherwise name an empty directory";
    if !is_own(disk, path, origin, newest)? {
        return Err(refuse("holds the backup of another node").hint(hint));
    }
    if newest.is_some_and(|newest| newest > origin.index) {
        return Err(refuse("holds a newer state than this node has").hint(hint));
    }
    Ok(())
}

fn is_own(disk: &dyn Disk, backup: &Path, origin: &Origin, newest: Option<u64>) -> Result<bool, Error> {
    let read = |root: &Path, name: &str| read_file(disk, &root.join(name), SMALL_BYTES_MAX).ok();
    let is_same =
        |name: &str| read(backup, name).is_some_and(|bytes| read(&origin.data, name) == Some(bytes));
    if disk.stat(&backup.join(REGISTRY_ID_FILE)).is_ok() {
        return Ok(is_same(REGISTRY_ID_FILE));
    }
    if OWN_KEYS.iter().any(|name| disk.stat(&backup.join(name)).is_ok()) {
        return Ok(OWN_KEYS.into_iter().any(is_same));
    }
    // Without an id and keys, the node must have everything that the backup has.
    let own = origin.blobs(disk, backup)?;
    let has_all = |held: &mut dyn Iterator<Item = io::Result<Digest>>| -> io::Result<bool> {
        let mut own = own.sorted();
        for digest in held {
            if !own.advance_to(&digest?)? {
                return Ok(false);
            }
        }
        Ok(true)
    };
    let is_own = match newest {
        Some(index) => blobs_in(disk, backup, index)
            .and_then(|held| has_all(&mut held.sorted().map(|blob| blob.map(|blob| blob.digest)))),
        None => blob_files(disk, &backup.join("store")).and_then(|mut held| has_all(&mut held)),
    };
    is_own.map_err(unreadable)
}
