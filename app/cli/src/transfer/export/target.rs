//! An image layout that is being written, as the target of a copy.

use std::collections::HashSet;
use std::io;
use std::ops::Range;

use bytes::Bytes;
use dockless_backup::images::Output;
use dockless_oci::digest::Hasher;
use dockless_oci::layout::blob_path;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    BlobStream, BlobUpload, CopyEndpoint, CopyTarget, Manifest, SourceError, TagCondition,
};
use dockless_runtime::async_trait;
use futures_util::TryStreamExt as _;
use tokio::sync::Mutex;

/// Takes blobs and manifests. It has no tags: the command names the images in the index.
pub(super) struct LayoutFiles {
    /// The path, for messages.
    name: String,
    /// An archive is written one file after the other.
    pub(super) state: Mutex<Written>,
}

pub(super) struct Written {
    pub(super) output: Output,
    /// The content that this export has dealt with.
    pub(super) digests: HashSet<Digest>,
}

impl LayoutFiles {
    pub(super) fn new(name: String, output: Output) -> Self {
        Self { name, state: Mutex::new(Written { output, digests: HashSet::new() }) }
    }

    fn failed(&self, error: &io::Error) -> SourceError {
        SourceError::Refused(format!("cannot write {}: {error}", self.name))
    }
}

/// Writes bytes that must have the digest and the size of a blob.
async fn write_verified(
    mut bytes: BlobStream,
    (digest, size): (&Digest, u64),
    mut write: impl FnMut(&[u8]) -> Result<(), SourceError>,
) -> Result<(), SourceError> {
    let (mut hasher, mut read) = (Hasher::new(digest.algorithm()), 0);
    while let Some(piece) = bytes.try_next().await? {
        read += piece.len() as u64;
        if read > size {
            break;
        }
        hasher.update(&piece);
        write(&piece)?;
    }
    if read != size || hasher.finish() != *digest {
        return Err(SourceError::Damaged(format!("the blob {digest} does not match its digest")));
    }
    Ok(())
}

#[async_trait]
impl CopyEndpoint for LayoutFiles {
    fn name(&self) -> &str {
        &self.name
    }

    async fn repositories(&self) -> Result<Vec<String>, SourceError> {
        Ok(Vec::new())
    }

    async fn tags(&self, _: &RepositoryName) -> Result<Option<Vec<Tag>>, SourceError> {
        Ok(None)
    }

    async fn resolve(
        &self,
        _: &RepositoryName,
        _: &Reference,
        _: bool,
    ) -> Result<Option<Digest>, SourceError> {
        Ok(None)
    }

    async fn manifest(&self, _: &RepositoryName, _: &Reference) -> Result<Option<Manifest>, SourceError> {
        Ok(None)
    }

    /// Referrers are in the index, and need no tag that lists them.
    async fn referrers(
        &self,
        _: &RepositoryName,
        _: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, SourceError> {
        Ok(Some(Vec::new()))
    }

    async fn blob_size(&self, _: &RepositoryName, digest: &Digest) -> Result<Option<u64>, SourceError> {
        Ok(self.state.lock().await.digests.contains(digest).then_some(0))
    }

    /// What has gone into an archive cannot be read again.
    async fn read_blob(
        &self,
        _: &RepositoryName,
        _: &Digest,
        _: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        Ok(None)
    }
}

#[async_trait]
impl CopyTarget for LayoutFiles {
    async fn append_delta(&self, _: &mut BlobUpload, _: Bytes) -> Result<(), SourceError> {
        Err(SourceError::Refused(format!("{} cannot apply a delta", self.name)))
    }

    async fn mount_or_begin(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        _: Option<&RepositoryName>,
    ) -> Result<Option<BlobUpload>, SourceError> {
        let (repository, digest, location) = (repository.clone(), digest.clone(), self.name.clone());
        Ok(Some(BlobUpload { repository, digest, location, from: None }))
    }

    async fn upload(
        &self,
        upload: &mut BlobUpload,
        rest: Range<u64>,
        bytes: BlobStream,
    ) -> Result<(), SourceError> {
        let Written { output, digests } = &mut *self.state.lock().await;
        let (name, failed) = (blob_path(&upload.digest), |error| self.failed(&error));
        let mut file = output.begin_unsized(&name).map_err(failed)?;
        let write = |piece: &[u8]| file.write(piece).map_err(failed);
        if let Err(error) = write_verified(bytes, (&upload.digest, rest.end), write).await {
            output.abandon(&file).map_err(failed)?;
            return Err(error);
        }
        output.end_unsized(&name, &mut file).map_err(failed)?;
        digests.insert(upload.digest.clone());
        Ok(())
    }

    async fn put_manifest(
        &self,
        _: &RepositoryName,
        _: &Reference,
        manifest: &Manifest,
        _: Option<TagCondition>,
        _: Option<u64>,
    ) -> Result<bool, SourceError> {
        let Written { output, digests } = &mut *self.state.lock().await;
        if digests.insert(manifest.digest.clone()) {
            output.put(&blob_path(&manifest.digest), &manifest.bytes).map_err(|error| self.failed(&error))?;
        }
        Ok(true)
    }
}
