//! Stores blobs and manifests on this node in an order that survives crashes, and enforces immutable tags.
//!
//! A blob is stored in three steps. `ExpectBlob` announces it to the ledger (the metadata database), so that a crash
//! leaves no unknown file. Then the blob store publishes the file. Finally `LinkBlob` *links* the blob, which adds it
//! to a repository.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_meta::command::{Command, PutManifest, TagCondition};
use dockless_meta::view::View;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_store::{Blob, UploadId, VerifiedFile};
use futures_util::future::join;

use super::LocalStorage;
use crate::error::Error;
use crate::names::{NameSync, NamesError};
use crate::settings::is_bucket;
use crate::statistics::Content;

/// The maximum number of tags of one manifest that are checked for immutable ones. A manifest with more is not deleted
/// if the repository has immutable tags.
const TAGS_CHECKED_MAX: usize = 10_000;

/// Returns a manifest and the indexes that list it directly or through other indexes. A tag on any of them needs the
/// manifest. The search ends at [`TAGS_CHECKED_MAX`] indexes.
pub fn with_its_indexes(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<BTreeSet<Digest>, Error> {
    let mut found = BTreeSet::from([digest.clone()]);
    let mut next = vec![digest.clone()];
    while let Some(child) = next.pop()
        && found.len() < TAGS_CHECKED_MAX
    {
        let indexes = view.referencing(repository, &child, TAGS_CHECKED_MAX)?;
        for index in indexes {
            if found.insert(index.clone()) {
                next.push(index);
            }
        }
    }
    Ok(found)
}

impl LocalStorage {
    /// Turns an upload into a durable blob and links it to a repository; returns the size. Runs to its end even if the
    /// client disconnects, so that garbage collection never sees an intermediate state.
    ///
    /// Fails with [`Error::DigestInvalid`] if the bytes have another digest; the caller then deletes the upload.
    pub async fn store_upload(
        self: &Arc<Self>,
        id: &UploadId,
        digest: &Digest,
        repository: Option<&RepositoryName>,
    ) -> Result<u64, Error> {
        let this = self.clone();
        let id = id.clone();
        let digest = digest.clone();
        let repository = repository.cloned();
        let work = async move {
            let _file_lock = this.file_lock(&digest).read().await;
            let expect = this.submit(Command::ExpectBlob { digest: digest.clone() });
            let (sealed, expected) = join(this.blobs.seal(&id, &digest), expect).await;
            let size = sealed?;
            expected??;
            let is_indexed = repository.as_ref().is_some_and(|name| !is_bucket(name))
                && !this.blobs.is_on_disk()
                && this.index_demand.is_met_in_background(&this);
            // If the layer goes to an S3 bucket and will be indexed for random access, keep its local file open.
            // Without that file, indexing downloads the layer from the bucket.
            let file = if is_indexed { this.blobs.open_upload(&id).await.ok().flatten() } else { None };
            this.blobs.publish(&id, &digest).await?;
            if let Some(file) = file {
                this.pushed.keep(digest.clone(), Blob::new(size, file));
            }
            this.note_present(&digest);
            if let Some(repository) = repository {
                this.submit(Command::LinkBlob { repository, digest, size }).await??;
            }
            Ok(size)
        };
        self.detached("blob", work).await
    }

    /// Turns a verified file into a durable blob and links it to a repository. Returns `false` if the store cannot take the
    /// file. In other respects like [`LocalStorage::store_upload`].
    pub async fn store_file(
        self: &Arc<Self>,
        digest: &Digest,
        file: VerifiedFile,
        repository: Option<&RepositoryName>,
    ) -> Result<bool, Error> {
        let this = self.clone();
        let digest = digest.clone();
        let repository = repository.cloned();
        let work = async move {
            let _file_lock = this.file_lock(&digest).read().await;
            this.submit(Command::ExpectBlob { digest: digest.clone() }).await??;
            let size = file.list.size();
            if !this.blobs.take_verified(&digest, file).await? {
                return Ok(false);
            }
            this.note_present(&digest);
            if let Some(repository) = repository {
                this.submit(Command::LinkBlob { repository, digest, size }).await??;
            }
            Ok(true)
        };
        self.detached("blob", work).await
    }

    /// Restores the lost files of small blobs from the in-memory cache.
    ///
    /// The cache serves the pulls of these blobs, so nothing else would notice the loss, and clients would not upload
    /// the blobs again.
    pub async fn restore_lost(&self, digests: &[Digest]) -> Result<(), Error> {
        for digest in digests {
            let Some(bytes) = self.cache.get(digest) else { continue };
            let _file_lock = self.file_lock(digest).read().await;
            let is_linked = !self.view()?.blob_holders(digest, None, 1)?.is_empty();
            if is_linked && !self.has_file(digest).await? {
                self.blobs.store(digest, bytes).await?;
                self.note_present(digest);
            }
        }
        Ok(())
    }

    /// Submits a manifest to the ledger. With immutable tags, pushes by digest are checked as well, because the same
    /// bytes with another media type would change the manifest of a tag.
    pub async fn commit(self: &Arc<Self>, put: PutManifest, is_mirrored: bool) -> Result<(), Error> {
        if self.settings().has_immutable(&put.repository) {
            return self.commit_immutable(put, is_mirrored).await;
        }
        self.submit(Command::PutManifest(put)).await??;
        Ok(())
    }

    /// Submits a manifest unless that would change an immutable tag. A command cannot express that only some of its
    /// tags are immutable, so the tags are checked first, under the lock of the repository.
    async fn commit_immutable(self: &Arc<Self>, put: PutManifest, is_mirrored: bool) -> Result<(), Error> {
        let repository = put.repository.clone();
        let digest = put.digest.clone();
        let tags = put.tags.clone();
        let media_type = put.media_type.clone();
        let check = move |this: &Self, view: &View| {
            let stored = view.manifest_head(&repository, &digest)?;
            if stored.is_some_and(|stored| stored.media_type != media_type)
                && this.has_immutable_tag(view, &repository, &digest, is_mirrored)?
            {
                return Err(Error::TagImmutable);
            }
            for tag in tags.iter().filter(|tag| this.settings().is_immutable(&repository, tag)) {
                if view.tag(&repository, tag)?.is_some_and(|current| current != digest) {
                    return Err(Error::TagImmutable);
                }
            }
            Ok(())
        };
        let repository = put.repository.clone();
        self.submit_checked("manifest put", repository, Command::PutManifest(put), check).await
    }

    /// Submits a command if `check` succeeds. The repository is locked meanwhile, and the command is completed
    /// even if the client disconnects.
    pub async fn submit_checked(
        self: &Arc<Self>,
        name: &'static str,
        repository: RepositoryName,
        command: Command,
        check: impl FnOnce(&Self, &View) -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let this = self.clone();
        self.detached(name, async move {
            let _repository_lock = this.lock_repository(&repository).await;
            check(&this, &this.view()?)?;
            this.submit(command).await??;
            Ok(())
        })
        .await
    }

    /// Whether an immutable tag points to the manifest, or to an index that lists it. A mirror has no immutable tags:
    /// its upstream registry decides about tags.
    ///
    /// Also returns true if there are too many tags or indexes to check.
    pub fn has_immutable_tag(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: &Digest,
        is_mirrored: bool,
    ) -> Result<bool, Error> {
        let images = with_its_indexes(view, repository, digest)?;
        for image in &images {
            let tags = view.tags_of(repository, image, TAGS_CHECKED_MAX)?;
            let is_over_limit = tags.len().max(images.len()) >= TAGS_CHECKED_MAX;
            if is_over_limit
                || (!is_mirrored && tags.iter().any(|tag| self.settings().is_immutable(repository, tag)))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes a tag, and tells the other nodes through `names`.
    pub async fn delete_tag(
        &self,
        names: &NameSync,
        repository: &RepositoryName,
        tag: &Tag,
        only_if: Option<TagCondition>,
        is_mirrored: bool,
    ) -> Result<(), Error> {
        self.writable()?;
        let _admission = self.admit(repository).await?;
        let _announced = names.before_change(repository, vec![Reference::Tag(tag.clone())], None).await?;
        let view = self.view()?;
        let recorded = view.tag(repository, tag)?;
        let latest = self.unrecorded.latest_target(&view, repository, tag)?;
        drop(view);
        if !is_mirrored && self.settings().is_immutable(repository, tag) {
            return Err(if latest.is_some() { Error::TagImmutable } else { Error::ManifestUnknown });
        }
        // The ledger would call the tag unknown, or check the condition against an outdated image.
        if latest != recorded && (recorded.is_none() || only_if.is_some()) {
            return Err(NamesError::Unrecorded(Error::DiskFull).into());
        }
        let command = Command::DeleteTag { repository: repository.clone(), tag: tag.clone(), only_if };
        self.submit(command).await??;
        self.statistics.delete(Content::Tag);
        names.deleted(repository).await;
        Ok(self.ledger.until_saved().await?)
    }
}
