//! Blobs that an OCI layout has only as their difference from an earlier image.
//!
//! Such a blob has the file `deltas/ALGORITHM/HEX` instead of one below `blobs/`: a line of JSON, and the windows of a
//! delta. A blob that the earlier image has too has no windows.

use std::io;

use dockless_delta::{HEAD_BYTES, Window, WindowHead};
use dockless_oci::{Digest, RepositoryName};
use serde::{Deserialize, Serialize};

use super::bundle::Bundle;
use super::slice::FileSlice;

/// More than the line of JSON needs.
const LINE_BYTES_MAX: u64 = 4 << 10;

/// The blob of an earlier image from which another one is made.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Base {
    pub digest: Digest,
    /// The repository that had it.
    pub repository: RepositoryName,
    /// The name of its image, for messages.
    pub image: String,
}

/// A blob of a layout that needs a [`Base`].
pub struct Difference {
    /// What it needs.
    pub base: Base,
    file: FileSlice,
    /// The offset of the next window.
    offset: u64,
}

/// The name of the file with the difference for a blob.
#[must_use]
pub fn difference_path(digest: &Digest) -> String {
    format!("deltas/{}/{}", digest.algorithm(), digest.hex())
}

impl Base {
    /// The first line of a difference.
    pub fn line(&self) -> io::Result<Vec<u8>> {
        Ok([serde_json::to_vec(self)?, vec![b'\n']].concat())
    }
}

impl Bundle {
    /// The difference for a blob, if there is one.
    pub fn difference(&self, digest: &Digest) -> io::Result<Option<Difference>> {
        let Some(file) = self.file(&difference_path(digest))? else { return Ok(None) };
        let beginning = file.read(0, LINE_BYTES_MAX)?;
        let line = beginning.split(|byte| *byte == b'\n').next().unwrap_or_default();
        Ok(Some(Difference { base: serde_json::from_slice(line)?, file, offset: line.len() as u64 + 1 }))
    }
}

impl Difference {
    /// The next window of the delta to a blob of `size` bytes.
    pub fn next_window(&mut self, size: u64) -> io::Result<Window> {
        let head = self.file.read(self.offset, HEAD_BYTES as u64)?;
        let length = WindowHead::parse(&head, size).map_err(io::Error::other)?.bytes as u64;
        let bytes = self.file.read(self.offset, length)?;
        self.offset += length;
        Window::take(&mut &*bytes, size).map_err(io::Error::other)
    }
}
