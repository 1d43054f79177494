//! Images in files of any format.

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::manifest::{MANIFEST_BYTES_MAX, ParsedManifest};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::Disk;

use super::files::{FileSlice, Files};
use super::{distribd, distribution, docker, layout};
use crate::failure::Failure;

/// An image or another manifest, and its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    /// Absent if the files do not contain it.
    pub(crate) repository: Option<RepositoryName>,
    /// A tag or the digest of the manifest.
    pub(crate) reference: Option<Reference>,
    pub(crate) manifest: Digest,
    /// When its tag was pushed, in milliseconds since 1970, if the files say so.
    pub(crate) pushed_ms: Option<u64>,
}

/// Returns the name of the file for the digest of a blob.
pub(super) type Locate = fn(&Digest) -> String;

/// Images and the location of their content.
pub(crate) struct Bundle {
    files: Files,
    locate: Locate,
    /// The file names of content that is not at its usual location.
    pub(super) elsewhere: HashMap<Digest, String>,
    /// Generated manifests, for formats without them.
    pub(super) made: HashMap<Digest, Bytes>,
    pub(crate) images: Vec<Image>,
    /// Entries that could not be read, each with the reason.
    pub(crate) unreadable: Vec<(String, String)>,
    /// The name of the format.
    pub(crate) format: &'static str,
    /// Whether the files of blobs never change, so that a store can share them.
    pub(super) is_shareable: bool,
}

impl Bundle {
    pub(super) fn new(files: Files, format: &'static str, locate: Locate) -> Self {
        let (elsewhere, made, images) = (HashMap::new(), HashMap::new(), Vec::new());
        Self { files, locate, elsewhere, made, images, unreadable: Vec::new(), format, is_shareable: false }
    }

    /// Opens a directory or an archive, and detects its format. `names` is a file with the names of the images, which
    /// the storage of distribd needs.
    pub(crate) fn open(disk: &Arc<dyn Disk>, path: &Path, names: Option<&Path>) -> Result<Self, Failure> {
        if names.is_some() && !distribd::is_storage(disk, path) {
            let message =
                format!("`{}` is not the storage of distribd, to which `--names` belongs", path.display());
            return Err(Failure::usage(message).hint("it is the directory with `blobs` and `manifests`"));
        }
        let files = Files::open(disk, path)?;
        let failed = |error: io::Error| Failure::failed(format!("cannot read `{}`: {error}", path.display()));
        let has = |name: &str| files.find(name).map(|found| found.is_some()).map_err(failed);
        if has("index.json")? {
            return layout::read(files, path);
        }
        if has("manifest.json")? {
            return docker::read(files, path);
        }
        if let Some(root) = distribution::find(disk, path).map_err(failed)? {
            return Ok(distribution::read(Files::Directory { disk: disk.clone(), root }));
        }
        if distribd::is_storage(disk, path) {
            return distribd::read(disk, path, names);
        }
        Err(Failure::failed(format!("`{}` contains no images", path.display())).hint(
            "images are read from OCI layouts, `docker save` and the storage directory of a registry, which contains `docker/registry/v2`",
        ))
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
    pub(crate) fn blob(&self, digest: &Digest) -> io::Result<Option<FileSlice>> {
        match self.elsewhere.get(digest) {
            Some(name) => self.files.find(name),
            None => self.files.find(&(self.locate)(digest)),
        }
    }

    /// The path of a blob, if a store can share it.
    pub(crate) fn shareable(&self, digest: &Digest) -> Option<PathBuf> {
        match &self.files {
            Files::Directory { root, .. } if self.is_shareable => Some(root.join((self.locate)(digest))),
            _ => None,
        }
    }

    /// A manifest, if it exists here. Its digest is verified.
    pub(crate) fn manifest(&self, digest: &Digest) -> Result<Option<(Bytes, ParsedManifest)>, Failure> {
        let broken = |why: String| Failure::failed(format!("cannot use the manifest {digest}: {why}"));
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
