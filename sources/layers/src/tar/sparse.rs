//! Maps of sparse files.

use super::HeaderError;

/// The most parts of a sparse file; they take 1 MiB. `tar --sparse` writes about one per MiB of a disk image.
pub(super) const EXTENTS_MAX: usize = 65_536;

/// A part of a sparse file that has data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extent {
    /// Its offset in the file.
    pub(crate) offset: u64,
    /// Its length in bytes.
    pub(crate) length: u64,
}

/// Checks that the parts are in order, within the file, and add up to the stored bytes. Drops empty parts.
pub(super) fn checked(mut extents: Vec<Extent>, size: u64, stored: u64) -> Result<Vec<Extent>, HeaderError> {
    let mut end = 0;
    let mut sum = 0_u64;
    for extent in &extents {
        let next = extent.offset.checked_add(extent.length);
        match next {
            Some(next) if extent.offset >= end && next <= size => end = next,
            _ => return Err(HeaderError("a sparse file whose parts are not in order")),
        }
        sum += extent.length;
    }
    if sum != stored {
        return Err(HeaderError("a sparse file whose parts do not add up to its content"));
    }
    extents.retain(|extent| extent.length > 0);
    Ok(extents)
}
