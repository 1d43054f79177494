//! Checks the volumes of a stopped node or of a backup.
//!
//! The *catalog* lists the volumes. The data of a volume is in *chunks* (files that are named by their hash), which
//! *pages* list, and in a log of recent writes. Each log belongs to a *lease*, the right of one node to write the
//! volume.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dockless_runtime::{Disk, OpenMode};
use serde::Serialize;

use crate::catalog::Catalog;
use crate::chunk::ChunkId;
use crate::error::Error;
use crate::lease_file::LeaseFile;
use crate::log::{scan, segment_path, segments_in};
use crate::name::VolumeName;
use crate::storage::{CATALOG_FILE, LOGS, catalog_file};
use crate::store::{ReadError, Store};

/// The result of [`check`].
#[derive(Debug, Default, Serialize)]
pub struct Checked {
    /// The number of files that were read.
    pub files: u64,
    /// The total size of those files in bytes.
    pub bytes: u64,
    /// The files that are missing or damaged.
    pub findings: Vec<Finding>,
}

/// A file that is missing or damaged.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// `missing` or `damaged`.
    pub state: &'static str,
    pub file: PathBuf,
    /// The volumes that need the file. Empty if they are not known.
    pub volumes: Vec<VolumeName>,
}

/// Reads and verifies all chunks and logs in a directory of volumes, which need not exist. This function blocks.
///
/// A member of a cluster passes its `saved` [state](crate::Engine::state). With `repair`, a member's damaged chunks are
/// renamed, so that the member copies them again from other members. A node outside a cluster keeps its damaged chunks,
/// because they may still contain intact blocks.
///
/// # Errors
/// If the catalog is damaged, or the disk fails.
pub fn check(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    saved: Option<&Bytes>,
    repair: bool,
) -> Result<Checked, Error> {
    let store = Store::new(disk.clone(), directory);
    let mut checked = Checked::default();
    let catalog = catalog_file(directory.join(CATALOG_FILE)).load(&**disk)?;
    // Only a node outside a cluster has a catalog file. On a member, verify every file that is present.
    let is_member = catalog.is_none();
    let present = if is_member { store.list()? } else { Vec::new() };
    let unreadable =
        || Error::Failed("the saved catalog of volumes is damaged, or of a later release".to_owned());
    let saved = saved.map(|state| Catalog::decode(state).ok_or_else(unreadable)).transpose()?;
    // Use the saved catalog only if it has `keeps_files`, which promises that its files were not deleted.
    let catalog = catalog.or(saved.filter(|saved| saved.keeps_files));

    // Find the files to verify, each with the volumes that need it.
    let mut needed: BTreeMap<ChunkId, Vec<VolumeName>> =
        present.into_iter().map(|file| (file, Vec::new())).collect();
    for (name, entry) in catalog.iter().flat_map(|catalog| &catalog.volumes) {
        let pages = entry.base.root.pages.iter().map(|(_, id)| *id);
        let chunks = pages
            .clone()
            .filter_map(|id| store.read_page(id).ok())
            .flat_map(|page| page.files().collect::<Vec<_>>());
        for file in pages.chain(chunks).chain(entry.tail.files()) {
            let volumes = needed.entry(file).or_default();
            if volumes.last() != Some(name) {
                volumes.push(name.clone());
            }
        }
    }

    // Verify those files.
    for (id, volumes) in needed {
        checked.files += 1;
        match store.get(id) {
            Ok(bytes) => checked.bytes += bytes.len() as u64,
            Err(ReadError::Other(error)) => return Err(error),
            Err(ReadError::Lacking(_)) => {
                let file = store.path(id);
                let state = if disk.stat(&store.path(id)).is_ok() { "damaged" } else { "missing" };
                if repair && is_member && state == "damaged" {
                    disk.rename(&file, &file.with_extension("damaged"))?;
                }
                checked.findings.push(Finding { state, file, volumes });
            }
        }
    }

    // Verify the logs.
    for lease in LeaseFile::read_all(&**disk, &directory.join(LOGS))? {
        let lease = match lease {
            Ok(lease) => lease,
            Err(file) => {
                checked.findings.push(Finding { state: "damaged", file, volumes: Vec::new() });
                continue;
            }
        };
        let log = directory.join(LOGS).join(lease.directory());
        for first in segments_in(&**disk, &log)? {
            let file = segment_path(&log, first);
            let end = scan(&*disk.open(&file, OpenMode::Read)?, first, |_, _, _, _| Ok(()))?;
            checked.files += 1;
            checked.bytes += end.unwrap_or(0);
            if end.is_none() {
                checked.findings.push(Finding {
                    state: "damaged",
                    file,
                    volumes: vec![lease.fence.name.clone()],
                });
            }
        }
    }
    Ok(checked)
}
