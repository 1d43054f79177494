//! One image in files, as the source of a copy.

use std::ops::Range;
use std::sync::Arc;

use dockless_backup::images::{Bundle, FileSlice};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_registry::{BlobStream, CopyEndpoint, Manifest, SourceError};
use dockless_runtime::async_trait;
use futures_util::stream::{self, StreamExt as _};

/// The files of an import, as far as they are one image. Its signatures are images of their own.
pub(super) struct ImageFiles {
    pub(super) bundle: Arc<Bundle>,
    /// Its manifests that are whole. The last is its own, and every tag names that one.
    pub(super) manifests: Vec<Manifest>,
    pub(super) pushed_ms: Option<u64>,
}

fn unreadable(digest: &Digest, error: &std::io::Error) -> SourceError {
    SourceError::Damaged(format!("cannot read {digest}: {error}"))
}

impl ImageFiles {
    fn find(&self, reference: &Reference) -> Option<&Manifest> {
        match reference {
            Reference::Tag(_) => self.manifests.last(),
            Reference::Digest(digest) => self.manifests.iter().find(|manifest| manifest.digest == *digest),
        }
    }

    fn blob(&self, digest: &Digest) -> Result<Option<FileSlice>, SourceError> {
        self.bundle.blob(digest).map_err(|error| unreadable(digest, &error))
    }
}

#[async_trait]
impl CopyEndpoint for ImageFiles {
    fn name(&self) -> &str {
        self.bundle.format
    }

    /// The command gives the image its names.
    async fn repositories(&self) -> Result<Vec<String>, SourceError> {
        Ok(Vec::new())
    }

    async fn tags(&self, _: &RepositoryName) -> Result<Option<Vec<Tag>>, SourceError> {
        Ok(None)
    }

    async fn resolve(
        &self,
        _: &RepositoryName,
        reference: &Reference,
        _: bool,
    ) -> Result<Option<Digest>, SourceError> {
        Ok(self.find(reference).map(|manifest| manifest.digest.clone()))
    }

    async fn pushed(&self, _: &RepositoryName, _: &Tag) -> Result<Option<(Digest, u64)>, SourceError> {
        Ok(self.manifests.last().map(|manifest| manifest.digest.clone()).zip(self.pushed_ms))
    }

    async fn manifest(
        &self,
        _: &RepositoryName,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        Ok(self.find(reference).cloned())
    }

    async fn referrers(
        &self,
        _: &RepositoryName,
        _: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, SourceError> {
        Ok(None)
    }

    async fn blob_size(&self, _: &RepositoryName, digest: &Digest) -> Result<Option<u64>, SourceError> {
        Ok(self.blob(digest)?.map(|file| file.size))
    }

    async fn read_blob(
        &self,
        _: &RepositoryName,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        let (Some(file), digest) = (self.blob(digest)?, digest.clone()) else { return Ok(None) };
        let pieces =
            file.pieces(rest.start).map(move |piece| piece.map_err(|error| unreadable(&digest, &error)));
        Ok(Some(stream::iter(pieces).boxed()))
    }
}
