//! Finds and deletes the blobs in a swarm that no manifest references. Such blobs are not replicated, so members ask
//! each other for their *links*, the records that a repository has a blob.
//!
//! The deletion of such a blob is a tombstone for its digest, as for a manifest. Earlier releases pass it on.

use dockless_local::{BlobLink, Error};
use dockless_meta::{Command, NameChange, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};

use crate::replica::Replicas;

impl Replicas {
    pub(crate) fn link(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<BlobLink>, Error> {
        let Some(size) = view.blob(repository, digest)? else { return Ok(None) };
        let unused = view.unused_since(ReferenceKind::Blob, repository, digest)?;
        let pushed_ms =
            unused.filter(|unused| unused.cause == UnusedCause::Pushed).map_or(0, |unused| unused.since_ms);
        Ok(Some(BlobLink {
            repository: repository.clone(),
            size,
            referenced_by: view.referenced_by(repository, digest)?,
            used_ms: pushed_ms.max(self.gc.wanted.last(repository, digest)),
        }))
    }

    /// The links of a blob on other members that respond.
    pub(crate) async fn links_elsewhere(
        &self,
        digest: &Digest,
        repository: Option<&RepositoryName>,
    ) -> Vec<BlobLink> {
        let Some(names) = &self.fetcher.names.0 else { return Vec::new() };
        names.links(digest, repository).await
    }

    /// Removes the blobs that merged tombstones name, unless they are referenced or were pushed again since.
    pub(crate) async fn unlink_deleted(&self, merged: &[NameChange]) -> Result<(), Error> {
        for NameChange { repository, name, target, stamp, .. } in merged {
            let (Reference::Digest(digest), None) = (name, target) else { continue };
            let link = self.link(&self.local.view()?, repository, digest)?;
            if link.is_some_and(|link| link.referenced_by.is_none() && link.used_ms < stamp.time_ms) {
                let unlink = Command::UnlinkBlob { repository: repository.clone(), digest: digest.clone() };
                // Ignore a rejection: the blob may have been referenced or removed meanwhile.
                let _ = self.local.submit(unlink).await?;
            }
        }
        Ok(())
    }
}
