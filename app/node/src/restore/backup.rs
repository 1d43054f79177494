//! Makes the data directory of a new node from a backup.

use std::sync::Arc;

use dockless_backup::backup::{Copied, Origin};
use dockless_backup::restored::{Unfinished, set_may_be_drill};
use dockless_config::failure::Failure;
use dockless_runtime::{Disk, StateFile};
use dockless_store::DataDirectory;
use dockless_swarm::DETACH_FILE;

use crate::protection::LastProtection;

/// What the restored node is for.
#[derive(Clone, Copy)]
pub struct RestoreOptions {
    /// Whether it stays out of the swarm of the backup.
    pub outside_swarm: bool,
    /// Whether it is the registry, and no drill.
    pub live: bool,
}

/// Copies a state to `to`, or continues that. No node starts there until the caller calls [`Unfinished::finish`], which
/// it must not do if the result lacks keys. Blocks.
///
/// `begin` gets the size of the blobs, and returns the function that gets the bytes that are done.
///
/// # Errors
/// If the backup cannot be read, or `to` cannot be written.
pub fn copy_backup<P: Fn(u64) + Sync>(
    disk: &Arc<dyn Disk>,
    origin: &Origin,
    to: &DataDirectory,
    RestoreOptions { outside_swarm, live }: RestoreOptions,
    begin: impl FnOnce(u64) -> P,
) -> Result<Copied, Failure> {
    let data = to.path();
    let failed = |error| Failure::failed(format!("cannot copy to `{}`: {error}", data.display()));
    Unfinished::begin(&**disk, to, format!("{} {outside_swarm}", origin.identity(&**disk)))
        .map_err(failed)?;
    set_may_be_drill(&**disk, data, !live).map_err(failed)?;
    let blobs = origin.blobs(&**disk, data)?;
    if outside_swarm {
        let marker = StateFile::marker(to.swarm().join(DETACH_FILE)).creating_directory();
        marker.save(&**disk, &()).map_err(failed)?;
    }
    let progress = begin(blobs.bytes().map_err(failed)?);
    let copied = origin.copy(disk, &blobs, to, false, progress).map_err(failed)?;
    // Without its record of protection, the node might serve without logins.
    if !copied.lacks_keys {
        LastProtection::mark_restored(&**disk, &to.keys())?;
    }
    Ok(copied)
}
