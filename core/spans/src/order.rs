//! The order in which containers first read the spans of a layer, as a file of their offsets (8 bytes each,
//! little-endian). The order is only a hint for prefetching, so any node may supply it.
//!
//! A span is a part of a layer that can be fetched by itself.

use std::io;
use std::path::Path;

use dockless_runtime::disk::{read_file, write_all_at};
use dockless_runtime::{Disk, OpenMode};

use crate::found;

/// The name of the order file, which is in the same directory as the index of the layer.
pub(crate) const FILE: &str = "order";
/// The maximum number of offsets. A container start that reads more spans gains little from their order.
pub(crate) const OFFSETS_MAX: usize = 1024;

pub(crate) fn decode(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().take(OFFSETS_MAX).map(|offset| u64::from_le_bytes(*offset)).collect()
}

/// The content of the order file in `directory`; empty if there is no such file.
pub(crate) fn read(disk: &dyn Disk, directory: &Path) -> Vec<u8> {
    read_file(disk, &directory.join(FILE), 8 * OFFSETS_MAX).unwrap_or_default()
}

/// Appends the offsets that are new, if `directory` exists. If two calls run concurrently, the offsets of one call may
/// be lost.
pub(crate) fn append(disk: &dyn Disk, directory: &Path, offsets: &[u64]) -> io::Result<()> {
    let mut known = decode(&read(disk, directory));
    let before = known.len();
    for offset in offsets {
        if known.len() < OFFSETS_MAX && !known.contains(offset) {
            known.push(*offset);
        }
    }
    if known.len() > before
        && let Some(file) = found(disk.open(&directory.join(FILE), OpenMode::ReadWriteOrCreate))?
    {
        let new: Vec<u8> = known[before..].iter().flat_map(|offset| offset.to_le_bytes()).collect();
        write_all_at(&*file, &new, 8 * before as u64)?;
    }
    Ok(())
}
