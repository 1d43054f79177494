//! Creates the directories of a store and syncs them before they are used.

use std::collections::HashSet;
use std::path::PathBuf;

use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::disk::{create_dir_durable, remove_tree};
use parking_lot::Mutex;

use super::context::Context;
use crate::error::StoreError;

/// The shard directories that are known to exist durably. A shard holds the blobs whose digests begin with the same
/// byte, so each algorithm has at most 256 shards.
pub(crate) struct Shards(Mutex<HashSet<PathBuf>>);

/// Creates missing directories. All shard directories for sha256 are created now, so that pushes need not create them.
///
/// Blocks.
pub(crate) fn prepare(context: &Context) -> Result<Shards, StoreError> {
    let disk = context.disk();
    let layout = &context.layout;
    for directory in [layout.blobs(), layout.uploads(), layout.quarantine()] {
        create_dir_durable(disk, &directory)?;
    }
    // Discard what an interrupted import left in `incoming`. The directory is not synced: losing it costs nothing.
    remove_tree(disk, &layout.incoming_files())?;
    disk.create_dir_all(&layout.incoming_files())?;
    let sha256 = layout.blobs_of(Algorithm::Sha256);
    create_dir_durable(disk, &sha256)?;
    let present: HashSet<_> = disk.list(&sha256)?.into_iter().map(|entry| entry.name).collect();
    let mut shards = HashSet::new();
    for first in 0..=u8::MAX {
        let name = format!("{first:02x}");
        let path = sha256.join(&name);
        if !present.contains(std::ffi::OsStr::new(&name)) {
            disk.create_dir_all(&path)?;
        }
        shards.insert(path);
    }
    // Sync even if all shards existed, because an earlier start may have been interrupted before this sync.
    disk.sync_dir(&sha256)?;
    Ok(Shards(Mutex::new(shards)))
}

impl Shards {
    /// Creates the directory for the blob of `digest` if it is missing. Blocks.
    pub(crate) fn ensure(&self, context: &Context, digest: &Digest) -> Result<(), StoreError> {
        let shard = context.layout.shard(digest);
        let is_known = self.0.lock().contains(&shard);
        // Somebody may have removed the directory to free space.
        if is_known && context.disk().stat(&shard).is_ok() {
            return Ok(());
        }
        create_dir_durable(context.disk(), &context.layout.blobs())?;
        create_dir_durable(context.disk(), &context.layout.blobs_of(digest.algorithm()))?;
        create_dir_durable(context.disk(), &shard)?;
        self.0.lock().insert(shard);
        Ok(())
    }
}
