//! Reads manifests and blobs of this node, through the cache.
//!
//! The ledger (the metadata database) holds the manifests, and records which repository has which blob. The blob store
//! holds the bytes of blobs, on a disk or in an S3 bucket that the members of a cluster share.

use bytes::{Bytes, BytesMut};
use dockless_meta::view::View;
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_spans::{IsReferenced, SpanError};
use dockless_store::{Blob, Sharing, StoreError};

use super::LocalStorage;
use crate::cache::ITEM_BYTES_MAX;
use crate::content::{BlobBody, BlobContent, Manifest, ManifestHead, Origin};
use crate::error::Error;

/// Up to this many references are looked up without moving to a blocking thread. 1,000 lookups take about a
/// millisecond.
const INLINE_MAX: usize = 1_000;

impl LocalStorage {
    /// The digest, type and size of a stored manifest.
    pub fn manifest_head(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<ManifestHead, Error> {
        self.find(&self.view()?, repository, reference)
    }

    /// A stored manifest, verified.
    pub async fn manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<(Manifest, Origin), Error> {
        let view = self.view()?;
        let head = self.find(&view, repository, reference)?;
        let cached = self.cache.get(&head.digest);
        self.statistics.lookup(cached.is_some());
        let (bytes, origin) = match cached {
            Some(bytes) => (bytes, Origin::Memory),
            None if head.size > ITEM_BYTES_MAX as u64 => {
                let load = self.load_manifest(&view, repository, &head.digest);
                (Box::pin(self.large_manifests.get_or_load(&head.digest, load)).await?, Origin::Store)
            }
            None => (self.load_manifest(&view, repository, &head.digest).await?, Origin::Store),
        };
        Ok((Manifest { digest: head.digest, media_type: head.media_type, bytes }, origin))
    }

    /// Finds a manifest. Uses one view, so that tag and manifest are consistent.
    fn find(
        &self,
        view: &View,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<ManifestHead, Error> {
        let digest = match reference {
            Reference::Digest(digest) => digest.clone(),
            Reference::Tag(tag) => {
                self.unrecorded.latest_target(view, repository, tag)?.ok_or(Error::ManifestUnknown)?
            }
        };
        let head = view.manifest_head(repository, &digest)?.ok_or(Error::ManifestUnknown)?;
        Ok(ManifestHead { digest, media_type: head.media_type, size: head.size })
    }

    /// A stored blob. Small ones are verified and cached.
    pub async fn blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(BlobContent, Origin), Error> {
        let size = self.blob_size(repository, digest)?;
        let cacheable_size = usize::try_from(size).ok().filter(|size| *size <= ITEM_BYTES_MAX);
        if cacheable_size.is_some() {
            let cached = self.cache.get(digest);
            self.statistics.lookup(cached.is_some());
            if let Some(bytes) = cached {
                return Ok((BlobContent { size, body: BlobBody::Cached(bytes) }, Origin::Memory));
            }
        }
        let blob = self.open_linked(digest, size).await?;
        let body = match cacheable_size {
            Some(size) => BlobBody::Cached(self.load_blob(digest, &blob, size).await?),
            None => BlobBody::File(blob),
        };
        Ok((BlobContent { size, body }, Origin::Store))
    }

    /// Opens a blob that the ledger has, and records the blob as missing if the store has lost it.
    async fn open_linked(&self, digest: &Digest, size: u64) -> Result<Blob, Error> {
        // Read the sharing state before opening, so that a blob that is stored during the lookup does not count as
        // lost.
        let sharing = self.blobs.sharing(digest);
        match self.blobs.open(digest).await {
            Ok(Some(blob)) if blob.size == size => {
                if sharing == Sharing::Stored {
                    self.note_present(digest);
                }
                Ok(blob)
            }
            // In a cluster, the blob is not lost: it is still on its way from the node that received it.
            Ok(None) if self.ledger.is_replicated() && sharing != Sharing::Stored => Err(Error::BlobUnknown),
            Ok(_) | Err(StoreError::Damaged(_)) => {
                self.note_missing(digest);
                Err(Error::BlobUnknown)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// As [`LocalStorage::blob_size`], but checks that a shared bucket really has the blob, because members do not tell
    /// each other about lost blobs.
    pub async fn confirmed_size(&self, repository: &RepositoryName, digest: &Digest) -> Result<u64, Error> {
        let size = self.blob_size(repository, digest)?;
        if self.blobs.sharing(digest) != Sharing::Own {
            self.open_linked(digest, size).await?;
        }
        Ok(size)
    }

    /// The size of a blob according to the ledger, unless its file is known to be missing.
    pub fn blob_size(&self, repository: &RepositoryName, digest: &Digest) -> Result<u64, Error> {
        match self.view()?.blob(repository, digest)? {
            Some(size) if !self.is_missing(digest) => Ok(size),
            _ => Err(Error::BlobUnknown),
        }
    }

    /// Whether the store has the file of a blob.
    pub async fn has_file(&self, digest: &Digest) -> Result<bool, Error> {
        if self.is_missing(digest) {
            return Ok(false);
        }
        match self.blobs.open(digest).await {
            Ok(blob) => Ok(blob.is_some()),
            Err(StoreError::Damaged(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads a manifest from the ledger, verifies it, and adds it to the cache.
    async fn load_manifest(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Bytes, Error> {
        let record = view.manifest_record(repository, digest)?.ok_or(Error::ManifestUnknown)?;
        let bytes = record.bytes;
        let is_intact = if bytes.len() <= ITEM_BYTES_MAX {
            Digest::of(digest.algorithm(), &bytes) == *digest
        } else {
            let digest = digest.clone();
            let bytes = bytes.clone();
            self.runtime
                .blocking("manifest check", move || Digest::of(digest.algorithm(), &bytes) == digest)
                .await?
        };
        if !is_intact {
            tracing::error!(%digest, %repository, "a manifest in the ledger is damaged; pushing it again repairs it");
            return Err(Error::Unavailable(format!("the manifest {digest} is damaged: push it again")));
        }
        self.cache.insert(digest, &bytes);
        Ok(bytes)
    }

    /// Reads a blob of `size` bytes into memory.
    pub async fn load_blob(&self, digest: &Digest, blob: &Blob, size: usize) -> Result<Bytes, Error> {
        let mut bytes = BytesMut::with_capacity(size);
        while bytes.len() < size {
            let offset = bytes.len() as u64;
            // Try first to read without waiting.
            let read = match blob.try_read(offset, size - bytes.len()) {
                Some(read) => read,
                None => blob.read(offset, size - bytes.len()).await,
            };
            match read {
                Ok(part) if !part.is_empty() => bytes.extend_from_slice(&part),
                Ok(_) | Err(StoreError::Damaged(_)) => {
                    self.note_missing(digest);
                    return Err(Error::BlobUnknown);
                }
                Err(error) => return Err(error.into()),
            }
        }
        let bytes = bytes.freeze();
        self.cache.insert(digest, &bytes);
        Ok(bytes)
    }

    /// The references of a manifest that the repository does not have, in the manifest's order. Foreign layers are left
    /// out, because they are stored elsewhere by design.
    pub async fn missing_references(
        &self,
        repository: &RepositoryName,
        facts: &ManifestFacts,
    ) -> Result<Vec<(Digest, ReferenceKind)>, Error> {
        let view = self.view()?;
        if facts.references.len() <= INLINE_MAX {
            return missing(&view, repository, facts);
        }
        let repository = repository.clone();
        let facts = facts.clone();
        let work = move || missing(&view, &repository, &facts);
        self.runtime.blocking("references check", work).await?
    }

    /// The size of a blob according to a manifest of the repository.
    pub fn stated_size(&self, repository: &RepositoryName, digest: &Digest) -> Result<Option<u64>, Error> {
        let view = self.view()?;
        let Some(by) = view.referenced_by(repository, digest)? else { return Ok(None) };
        let facts = view.facts(repository, &by)?.unwrap_or_default();
        Ok(facts
            .references
            .iter()
            .find(|reference| reference.digest == *digest)
            .map(|reference| reference.size))
    }
}

fn missing(
    view: &View,
    repository: &RepositoryName,
    facts: &ManifestFacts,
) -> Result<Vec<(Digest, ReferenceKind)>, Error> {
    let mut missing = Vec::new();
    for reference in facts.references.iter().filter(|reference| !reference.foreign) {
        let is_stored = match reference.kind {
            ReferenceKind::Blob => view.blob(repository, &reference.digest)?.is_some(),
            ReferenceKind::Manifest => view.manifest_head(repository, &reference.digest)?.is_some(),
        };
        if !is_stored {
            missing.push((reference.digest.clone(), reference.kind));
        }
    }
    Ok(missing)
}

impl IsReferenced for LocalStorage {
    fn is_referenced(&self, repository: &RepositoryName, layer: &Digest) -> Result<bool, SpanError> {
        Ok(self.view()?.referenced_by(repository, layer).map_err(Error::from)?.is_some())
    }
}
