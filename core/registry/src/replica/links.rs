//! Finds and deletes unreferenced blobs in a swarm, a group of nodes (*members*) that share their images.
//!
//! A *link* is the record that a repository has a blob. Blobs that no manifest references are not replicated, so a
//! member has to ask the other members for their links to such a blob.
//!
//! The deletion of such a blob is recorded as a tombstone for its digest, just like the deletion of a manifest. Members
//! that run earlier releases forward these tombstones too.

use dockless_local::{BlobLink, Error};
use dockless_meta::{Command, NameChange, UnusedCause, View};
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};

use crate::replica::Replicas;

impl Replicas {
    /// This node's link from a repository to a blob; `None` if the repository does not have the blob.
    pub(crate) fn link(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<BlobLink>, Error> {
        let Some(size) = view.blob(repository, digest)? else { return Ok(None) };
        let unused = view.unused_since(ReferenceKind::Blob, repository, digest)?;
        // The time is 0 if no push is recorded.
        let pushed_ms =
            unused.filter(|unused| unused.cause == UnusedCause::Pushed).map_or(0, |unused| unused.since_ms);
        Ok(Some(BlobLink {
            repository: repository.clone(),
            size,
            referenced_by: view.referenced_by(repository, digest)?,
            // `wanted` records when an unfinished push last relied on the blob.
            used_ms: pushed_ms.max(self.gc.wanted.last(repository, digest)),
        }))
    }

    /// Asks the other members for their links to a blob. Members that do not respond are left out.
    pub(crate) async fn links_elsewhere(
        &self,
        digest: &Digest,
        repository: Option<&RepositoryName>,
    ) -> Vec<BlobLink> {
        let Some(names) = &self.fetcher.names.0 else { return Vec::new() };
        names.links(digest, repository).await
    }

    /// Applies the tombstones among `merged`, the changes from other members: unlinks each deleted blob, unless it is
    /// referenced or was pushed again after the deletion.
    pub(crate) async fn unlink_deleted(&self, merged: &[NameChange]) -> Result<(), Error> {
        let earlier = earlier_tombstones(&self.local.view()?, merged)?;
        for NameChange { repository, name, target, stamp, .. } in merged.iter().chain(&earlier) {
            // A change without a target is a tombstone.
            let (Reference::Digest(digest), None) = (name, target) else { continue };
            let link = self.link(&self.local.view()?, repository, digest)?;
            // A use in the future was recorded while the clock was ahead, and would outlast every deletion until then.
            let now_ms = self.local.runtime.clock.unix_ms();
            let is_used_later = |link: &BlobLink| (stamp.time_ms..=now_ms).contains(&link.used_ms);
            if link.is_some_and(|link| link.referenced_by.is_none() && !is_used_later(&link)) {
                let unlink = Command::UnlinkBlob { repository: repository.clone(), digest: digest.clone() };
                // Ignore a rejection: the blob may have been referenced or removed meanwhile.
                let _ = self.local.submit(unlink).await?;
            }
        }
        Ok(())
    }
}

/// The tombstones of what the manifests referenced that `merged` has deleted. One that arrived before the tombstone of
/// its manifest has left its blob linked.
fn earlier_tombstones(view: &View, merged: &[NameChange]) -> Result<Vec<NameChange>, Error> {
    let mut found = Vec::new();
    for NameChange { repository, name, target, stamp, .. } in merged {
        let (Reference::Digest(digest), None) = (name, target) else { continue };
        let Some((media_type, text)) = view.bin().manifest(repository, digest)? else { continue };
        let Ok(manifest) = ParsedManifest::parse(text.as_bytes(), Some(&media_type)) else { continue };
        for part in manifest.facts.references {
            // An older tombstone may precede the push of this manifest.
            if let Some(change) = view.change(repository, &Reference::Digest(part.digest))?
                && change.stamp.time_ms >= stamp.time_ms
            {
                found.push(change);
            }
        }
    }
    Ok(found)
}
