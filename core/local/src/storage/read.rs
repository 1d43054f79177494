//! Reads manifests and blobs of this node, through the cache.
//!
//! The ledger (the metadata database) holds the manifests, and records which repository has which blob. The blob store
//! holds the bytes of blobs, on a disk or in an S3 bucket that the members of a cluster share.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_meta::view::View;
use dockless_oci::manifest::{ManifestFacts, ReferenceFact, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_spans::{IsReferenced, SpanError};
use dockless_store::{Blob, Form, Sharing, StoreError};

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
            Ok(None) if self.may_be_on_its_way(sharing) => Err(Error::BlobUnknown),
            Ok(_) | Err(StoreError::Damaged(_)) => {
                self.note_missing(digest);
                Err(Error::BlobUnknown)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// The size of a blob that the repository links and the store has. Whatever tells a client that a blob exists asks
    /// this.
    pub async fn confirmed_size(&self, repository: &RepositoryName, digest: &Digest) -> Result<u64, Error> {
        let size = self.blob_size(repository, digest)?;
        let sharing = self.blobs.sharing(digest);
        let stored = self.stored_size(digest).await?;
        if stored != Some(size) {
            if stored.is_none() && self.may_be_on_its_way(sharing) {
                return Err(Error::BlobUnknown);
            }
            self.note_missing(digest);
            // Look again, because an upload may have repaired the blob just before it was noted.
            if self.stored_size(digest).await? != Some(size) {
                return Err(Error::BlobUnknown);
            }
            self.note_present(digest);
        } else if sharing == Sharing::Stored {
            self.note_present(digest);
        }
        Ok(size)
    }

    async fn stored_size(&self, digest: &Digest) -> Result<Option<u64>, Error> {
        match self.blobs.size(digest).await {
            Err(StoreError::Damaged(_)) => Ok(None),
            size => Ok(size?),
        }
    }

    /// Whether a linked blob without a file may still be coming from the member of the cluster that received it.
    fn may_be_on_its_way(&self, sharing: Sharing) -> bool {
        self.ledger.is_replicated() && sharing != Sharing::Stored
    }

    /// The size of a blob according to the ledger, unless its file is known to be missing.
    pub fn blob_size(&self, repository: &RepositoryName, digest: &Digest) -> Result<u64, Error> {
        match self.view()?.blob(repository, digest)? {
            Some(size) if !self.is_missing(digest) => Ok(size),
            _ => Err(Error::BlobUnknown),
        }
    }

    /// Whether the store has the file of a blob, with the right size and no known damage.
    pub async fn has_file(&self, digest: &Digest) -> Result<bool, Error> {
        if self.is_missing(digest) {
            return Ok(false);
        }
        let Some(stored) = self.stored_size(digest).await? else { return Ok(false) };
        let view = self.view()?;
        match view.blob_holders(digest, None, 1)?.first() {
            Some(repository) => Ok(view.blob(repository, digest)? == Some(stored)),
            None => Ok(digest.allows_size(stored)),
        }
    }

    /// Like [`LocalStorage::has_file`], and also true for a deleted blob that packed layers still depend on.
    pub(crate) async fn has_bytes_of(&self, digest: &Digest) -> Result<bool, Error> {
        if self.has_file(digest).await? {
            return Ok(true);
        }
        let Some(packing) = self.blobs.packing() else { return Ok(false) };
        Ok(packing.is_deleted_base(digest).await?)
    }

    /// The bytes that deleting a blob of `size` bytes frees: fewer if it is packed, and none if packed layers depend on
    /// it. Blocks.
    pub(crate) fn freed_by_deleting(&self, digest: &Digest, size: u64) -> Result<u64, Error> {
        let Some(packing) = self.blobs.packing() else { return Ok(size) };
        Ok(match packing.form(digest)? {
            Form::Packed { delta_bytes, .. } => delta_bytes,
            Form::Whole { is_base: true, .. } if packing.has_dependants(digest)? => 0,
            Form::Whole { .. } | Form::Absent => size,
        })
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

    /// The references of a manifest that the repository does not have or is known to have lost, in the manifest's
    /// order. Foreign layers are left out, because they are stored elsewhere by design.
    pub async fn missing_references(
        self: &Arc<Self>,
        repository: &RepositoryName,
        facts: &ManifestFacts,
    ) -> Result<Vec<(Digest, ReferenceKind)>, Error> {
        if facts.references.len() <= INLINE_MAX {
            return self.find_missing(repository, facts);
        }
        let this = self.clone();
        let repository = repository.clone();
        let facts = facts.clone();
        self.runtime.blocking("references check", move || this.find_missing(&repository, &facts)).await?
    }

    fn find_missing(
        &self,
        repository: &RepositoryName,
        facts: &ManifestFacts,
    ) -> Result<Vec<(Digest, ReferenceKind)>, Error> {
        let view = self.view()?;
        let mut missing = Vec::new();
        for ReferenceFact { digest, kind, .. } in
            facts.references.iter().filter(|reference| !reference.foreign)
        {
            let is_stored = match kind {
                ReferenceKind::Blob => view.blob(repository, digest)?.is_some() && !self.is_missing(digest),
                ReferenceKind::Manifest => view.manifest_head(repository, digest)?.is_some(),
            };
            if !is_stored {
                missing.push((digest.clone(), *kind));
            }
        }
        Ok(missing)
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

impl IsReferenced for LocalStorage {
    fn is_referenced(&self, repository: &RepositoryName, layer: &Digest) -> Result<bool, SpanError> {
        Ok(self.view()?.referenced_by(repository, layer).map_err(Error::from)?.is_some())
    }
}
