//! What the node stores about a mount in `mounts/image/`, for the holder and for the next node, which may be a later
//! release. Nothing is synced, because mounts end with the machine.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_registry::ImageRecord;
use dockless_runtime::disk::{read_file, write_all_at};
use dockless_runtime::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

use super::NAME_PREFIX;
use super::device::Layout;

/// A record has a manifest's descriptors, and the metadata a block for each directory.
pub(super) const RECORD_BYTES_MAX: usize = 16 << 20;
const METADATA_BYTES_MAX: usize = 1 << 30;

/// Some layers of an image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Piece {
    pub(super) record: ImageRecord,
    /// Their directories in the span cache.
    pub(super) directories: Vec<PathBuf>,
}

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
    pub(super) fn directories(&self) -> Vec<PathBuf> {
        self.pieces.iter().flat_map(|piece| piece.directories.clone()).collect()
    }

    pub(super) fn load(disk: &dyn Disk, data: &Path, name: &str) -> Option<Self> {
        serde_json::from_slice(&read_file(disk, &path(data, name, "json"), RECORD_BYTES_MAX).ok()?).ok()
    }

    pub(super) fn store(&self, disk: &dyn Disk, data: &Path, name: &str) -> io::Result<()> {
        write(disk, &path(data, name, "json"), &serde_json::to_vec(self)?)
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
    for kind in ["json", "erofs"] {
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
