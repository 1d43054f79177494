//! What the node stores about a mount in `mounts/image/`, for the holder and for the next node, which may be a later
//! release. Nothing is synced, because mounts end with the machine.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_runtime::disk::{read_file, write_all_at};
use dockless_runtime::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

use super::NAME_PREFIX;
use super::device::Layout;
use super::pieces::Piece;

/// A record has a manifest's descriptors, and the metadata a block for each directory.
pub(super) const RECORD_BYTES_MAX: usize = 16 << 20;
const METADATA_BYTES_MAX: usize = 1 << 30;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct MountRecord {
    /// The layers, the lowest first.
    pub(super) pieces: Vec<Piece>,
    /// Where it was mounted.
    pub(super) directory: PathBuf,
    pub(super) read_timeout: Duration,
    /// `None` for plain FUSE.
    pub(super) device: Option<Layout>,
}

impl MountRecord {
    pub(super) fn load(disk: &dyn Disk, data: &Path, name: &str) -> Option<Self> {
        let read = |kind| read_file(disk, &path(data, name, kind), RECORD_BYTES_MAX).ok();
        serde_json::from_slice(&read("json").or_else(|| read("layers"))?).ok()
    }

    pub(super) fn store(&self, disk: &dyn Disk, data: &Path, name: &str) -> io::Result<()> {
        // A holder of an earlier release must not find these: it would merge the layers, and number the inodes differently.
        let is_new = self.device.is_none() && self.pieces.iter().any(|piece| piece.stacked.is_some());
        write(disk, &path(data, name, if is_new { "layers" } else { "json" }), &serde_json::to_vec(self)?)
    }
}

/// The kernel has cached parts of the metadata, so the next node must serve the same bytes, however it would write them.
pub(super) fn store_metadata(disk: &dyn Disk, data: &Path, name: &str, metadata: &[u8]) -> io::Result<()> {
    write(disk, &path(data, name, "erofs"), metadata)
}

pub(super) fn load_metadata(disk: &dyn Disk, data: &Path, name: &str) -> io::Result<Vec<u8>> {
    read_file(disk, &path(data, name, "erofs"), METADATA_BYTES_MAX)
}

pub(super) fn remove(disk: &dyn Disk, data: &Path, name: &str) {
    for kind in ["json", "layers", "erofs"] {
        let _: io::Result<()> = disk.remove(&path(data, name, kind));
    }
}

/// The records of these connections. Removes the files of all others.
pub(super) fn load_only(
    disk: &dyn Disk,
    data: &Path,
    names: &[String],
) -> io::Result<Vec<Option<MountRecord>>> {
    let entries = match disk.list(&data.join("mounts").join(NAME_PREFIX)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    for entry in entries {
        let name = format!("{NAME_PREFIX}{}", Path::new(&entry.name).with_extension("").display());
        if !names.contains(&name) {
            remove(disk, data, &name);
        }
    }
    Ok(names.iter().map(|name| MountRecord::load(disk, data, name)).collect())
}

fn path(data: &Path, name: &str, kind: &str) -> PathBuf {
    data.join("mounts").join(name).with_extension(kind)
}

fn write(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    disk.create_dir_all(path.parent().unwrap_or(path))?;
    write_all_at(&*disk.open(path, OpenMode::CreateNewPrivate)?, bytes, 0)
}
