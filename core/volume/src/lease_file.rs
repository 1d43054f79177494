//! The lease file, which lies beside a volume's log of writes. A *lease* is the right of one node to write a volume.
//!
//! The file records the lease and the *base*, the compacted state on top of which the log applies. With this file, a
//! node can resume a lease before it has caught up with its cluster.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::{Disk, DiskFile, OpenMode, StateFile};
use serde::{Deserialize, Serialize};

use crate::catalog::{Base, CatalogEntry, Fence};
use crate::envelope;

const FILE: &str = "lease";
const LOCK_FILE: &str = "lock";

/// The size limit of a lease file. The base of the largest volume takes about 80 KiB.
const FILE_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseFile {
    /// Identifies the volume, and has the fencing token of the lease.
    pub(crate) fence: Fence,
    /// Consecutive leases of one node share a log. This is the fencing token of the first of them.
    pub(crate) since: u64,
    /// The size of the volume in bytes.
    pub(crate) size: u64,
    pub(crate) base: Base,
}

impl LeaseFile {
    pub(crate) fn of(entry: &CatalogEntry) -> Option<Self> {
        let since = entry.lease.as_ref()?.since;
        Some(Self { fence: entry.fence(), since, size: entry.volume.size, base: entry.base.clone() })
    }

    /// The name of the directory of the log.
    pub(crate) fn directory(&self) -> String {
        format!("{}-{}", self.fence.id, self.since)
    }

    /// Adopts the size and the base of the volume's entry in the catalog (the list of volumes) where they are newer.
    pub(crate) fn update(&mut self, entry: &CatalogEntry) {
        self.size = self.size.max(entry.volume.size);
        if entry.base.version() > self.base.version() {
            self.base = entry.base.clone();
        }
    }

    fn file(directory: &Path) -> StateFile<Self> {
        StateFile::with_format(
            directory.join(FILE),
            FILE_BYTES_MAX,
            |lease| Ok(envelope::encode(lease, []).into()),
            |bytes| Ok(envelope::decode(&Bytes::copy_from_slice(bytes)).ok_or("it is damaged")?.0),
        )
    }

    /// Writes the file durably. Blocks.
    pub(crate) fn write(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        Self::file(directory).save(disk, self)
    }

    /// Reads the lease files of all logs. A damaged file yields its path as the error. A new log that has no file yet
    /// is skipped. Blocks.
    pub(crate) fn read_all(disk: &dyn Disk, logs: &Path) -> io::Result<Vec<Result<Self, PathBuf>>> {
        let mut leases = Vec::new();
        for name in directories_in(disk, logs)? {
            let file = Self::file(&logs.join(name));
            leases.extend(file.load(disk).map_err(|_| file.path().to_owned()).transpose());
        }
        Ok(leases)
    }
}

/// The names of the directories in `parent`, which need not exist. Blocks.
pub(crate) fn directories_in(disk: &dyn Disk, parent: &Path) -> io::Result<Vec<String>> {
    let entries = match disk.list(parent) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };
    Ok(entries
        .into_iter()
        .filter(|entry| entry.is_dir)
        .filter_map(|entry| entry.name.into_string().ok())
        .collect())
}

/// Locks the directory of a log; `None` if it is in use. Blocks.
pub(crate) fn lock_directory(disk: &dyn Disk, directory: &Path) -> io::Result<Option<Arc<dyn DiskFile>>> {
    let file = disk.open(&directory.join(LOCK_FILE), OpenMode::ReadWriteOrCreate)?;
    Ok(file.try_lock()?.then_some(file))
}
