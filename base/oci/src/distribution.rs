//! The layout of the storage of CNCF distribution (`registry:2`, `registry:3`), in which files named `link` contain digests.

use std::fmt::Display;

use crate::{Digest, RepositoryName};

/// The folder of all content, below the configured root directory.
pub const ROOT: &str = "docker/registry/v2";

/// The maximum length of a `link` file, which is that of a SHA-512 digest.
pub const LINK_BYTES_MAX: usize = 256;

/// The file of a blob or manifest, below [`ROOT`].
#[must_use]
pub fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}/{}/data", digest.algorithm().as_str(), &digest.hex()[..2], digest.hex())
}

/// What a folder below `repositories` is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Folder {
    /// It makes its parent a repository.
    Manifests,
    /// The next component of the names of repositories.
    Component,
    /// Layers or uploads.
    Other,
}

impl Folder {
    #[must_use]
    pub fn named(name: &str) -> Self {
        match name {
            "_manifests" => Self::Manifests,
            _ if name.starts_with('_') => Self::Other,
            _ => Self::Component,
        }
    }
}

/// The digest in a `link` file.
#[must_use]
pub fn parse_link(content: &[u8]) -> Option<Digest> {
    Digest::parse(String::from_utf8_lossy(content).trim()).ok()
}

/// Has a folder for each tag. One without its [`tag_link`] is not served.
#[must_use]
pub fn tags_folder(repository: &RepositoryName) -> String {
    format!("repositories/{repository}/_manifests/tags")
}

/// Has a folder `ALGORITHM/HEX` for each manifest. That of a deleted one stays, without its [`manifest_link`].
#[must_use]
pub fn revisions_folder(repository: &RepositoryName) -> String {
    format!("repositories/{repository}/_manifests/revisions")
}

/// Has a folder `ALGORITHM/HEX` for each blob.
#[must_use]
pub fn layers_folder(repository: &RepositoryName) -> String {
    format!("repositories/{repository}/_layers")
}

/// The folder of a tag, which also names its earlier manifests.
#[must_use]
pub fn tag_folder(repository: &RepositoryName, tag: impl Display) -> String {
    format!("{}/{tag}", tags_folder(repository))
}

/// The file that links a tag to its manifest.
#[must_use]
pub fn tag_link(repository: &RepositoryName, tag: impl Display) -> String {
    format!("{}/current/link", tag_folder(repository, tag))
}

/// The file that links a blob to a repository.
#[must_use]
pub fn layer_link(repository: &RepositoryName, digest: &Digest) -> String {
    format!("{}/{}/{}/link", layers_folder(repository), digest.algorithm(), digest.hex())
}

/// The file that links a manifest to a repository.
#[must_use]
pub fn manifest_link(repository: &RepositoryName, digest: &Digest) -> String {
    format!("{}/{}/{}/link", revisions_folder(repository), digest.algorithm(), digest.hex())
}
