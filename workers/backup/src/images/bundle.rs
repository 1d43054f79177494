//! Images in files of any format.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use dockless_oci::manifest::{MANIFEST_BYTES_MAX, ParsedManifest};
use dockless_oci::{Digest, Reference, RepositoryName};

use super::files::Files;
use super::slice::FileSlice;
use crate::error::Error;

/// An image or another manifest, and its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// Absent if the files do not contain it.
    pub repository: Option<RepositoryName>,
    /// A tag or the digest of the manifest.
    pub reference: Option<Reference>,
    pub manifest: Digest,
    /// When its tag was pushed, in milliseconds since 1970, if the files say so.
    pub pushed_ms: Option<u64>,
}

/// Returns the name of the file for the digest of a blob.
pub(super) type Locate = fn(&Digest) -> String;

/// Images and the location of their content.
pub struct Bundle {
    files: Files,
    locate: Locate,
    /// The file names of content that is not at its usual location.
    pub(super) elsewhere: HashMap<Digest, String>,
    /// Content that had to be unpacked.
    pub(super) unpacked: HashMap<Digest, FileSlice>,
    /// By their digests, the indexes of which the files say which entries were left out on purpose.
    pub omitted: HashMap<Digest, Vec<Digest>>,
    /// The manifest to which an entry belongs, where the index of the files says so.
    pub subjects: HashMap<Digest, Digest>,
    /// Manifests that have no file.
    pub(super) made: HashMap<Digest, Bytes>,
    pub images: Vec<Image>,
    /// The names that an engine would give them, with their registries, each with its manifest.
    pub engine_names: Vec<(String, Digest)>,
    /// Entries that could not be read, each with the reason.
    pub unreadable: Vec<(String, String)>,
    /// The name of the format.
    pub format: &'static str,
    /// Whether the files of blobs never change, so that a store can share them.
    pub(super) is_shareable: bool,
}

impl Bundle {
    pub(super) fn new(files: Files, format: &'static str, locate: Locate) -> Self {
        let (elsewhere, unpacked, omitted, subjects, made, images, unreadable) = Default::default();
        Self {
            files,
            locate,
            elsewhere,
            unpacked,
            omitted,
            subjects,
            made,
            images,
            engine_names: Vec::new(),
            unreadable,
            format,
            is_shareable: false,
        }
    }

    pub(super) fn file(&self, name: &str) -> io::Result<Option<FileSlice>> {
        self.files.find(name)
    }

    pub(super) fn list(&self, name: &str) -> io::Result<Vec<String>> {
        self.files.list(name)
    }

    /// When a file of a directory was last written, in milliseconds since 1970.
    pub(super) fn modified_ms(&self, name: &str) -> Option<u64> {
        let Files::Directory { root, .. } = &self.files else { return None };
        // `Disk` reports only the change time, which a copy of the directory does not preserve.
        let stat = rustix::fs::stat(root.join(name)).ok()?;
        u64::try_from(i128::from(stat.st_mtime) * 1_000 + i128::from(stat.st_mtime_nsec) / 1_000_000).ok()
    }

    /// The content of a blob, if it exists here.
    pub fn blob(&self, digest: &Digest) -> io::Result<Option<FileSlice>> {
        if let Some(file) = self.unpacked.get(digest) {
            return Ok(Some(file.clone()));
        }
        match self.elsewhere.get(digest) {
            Some(name) => self.files.find(name),
            None => self.files.find(&(self.locate)(digest)),
        }
    }

    /// The path of a blob, if a store can share it.
    pub fn shareable(&self, digest: &Digest) -> Option<PathBuf> {
        match &self.files {
            Files::Directory { root, .. } if self.is_shareable => Some(root.join((self.locate)(digest))),
            _ => None,
        }
    }

    /// A manifest, if it exists here. Its digest is verified.
    pub fn manifest(&self, digest: &Digest) -> Result<Option<(Bytes, ParsedManifest)>, Error> {
        let broken = |why: String| Error::failed(format!("cannot use the manifest {digest}: {why}"));
        let bytes = match self.made.get(digest) {
            Some(bytes) => bytes.clone(),
            None => {
                let Some(part) = self.blob(digest).map_err(|error| broken(error.to_string()))? else {
                    return Ok(None);
                };
                part.whole(MANIFEST_BYTES_MAX).map_err(|error| broken(error.to_string()))?
            }
        };
        if Digest::of(digest.algorithm(), &bytes) != *digest {
            return Err(broken("its file was changed or is damaged".to_owned()));
        }
        let parsed = ParsedManifest::parse(&bytes, None).map_err(|error| broken(error.to_string()))?;
        Ok(Some((bytes, parsed)))
    }
}
