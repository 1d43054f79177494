//! The operations with which the replication of a swarm or cluster copies content and merges changes.
//!
//! A *change* sets or deletes a tag or digest. A *stamp* (a time and a node id) orders the changes of a tag or digest.
//! A *link* records that a repository has a blob. The *ledger* is the node's metadata store.

use std::time::Duration;

use dockless_fetch::RequestContext;
use dockless_local::{BlobLink, Error, Manifest};
use dockless_meta::{CHANGES_MAX, Command, Member, NameChange, Restamp, Stamp, UnusedCause};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, timeout};

use crate::internal::InternalRegistry;

/// The maximum number of repositories that are listed for a blob.
const LINKS_MAX: usize = 100;

/// How long `links` waits for a running download of the blob. A client may already have read the last byte, although
/// the blob is not linked yet.
const ARRIVES_WITHIN: Duration = Duration::from_secs(1);

impl InternalRegistry {
    /// Copies an image or index from other nodes, with everything that it references, but without a tag.
    ///
    /// Fails with [`Error::ManifestUnknown`] if no node has the image, or if the image is known to be deleted.
    pub fn copy_image<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.fetcher.copy_image(repository, digest).await })
    }

    /// Copies a manifest from another node, without what it references. The caller has verified its digest.
    pub fn keep_copy<'a>(
        &'a self,
        repository: &'a RepositoryName,
        manifest: &'a Manifest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.fetcher.keep_copy(repository, manifest).await })
    }

    /// Sets the swarm member whose id stamps this node's future changes. With `None`, changes are not stamped.
    pub fn set_member(&self, member: Option<Member>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            if self.local.view()?.member()? != member {
                self.local.submit(Command::SetMember { member }).await??;
                self.local.unrecorded.clear();
            }
            Ok(())
        })
    }

    /// Applies changes of other nodes that are newer than what is known here. The caller has to verify their
    /// signatures. If the ledger cannot be written, this fails, but pulls already follow the changes of tags.
    pub fn merge_changes(&self, changes: Vec<NameChange>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let view = self.local.view()?;
            let mut newer = Vec::new();
            for change in changes {
                let known = view.change(&change.repository, &change.name)?;
                if known.is_none_or(|known| known.stamp < change.stamp)
                    && self.replicas.upstream_permits(&view, &change)?
                {
                    newer.push(change);
                }
            }
            for changes in newer.chunks(CHANGES_MAX) {
                match self.local.submit(Command::MergeChanges { changes: changes.to_vec() }).await {
                    Ok(applied) => drop(applied?),
                    Err(error) => {
                        // The tags of a mirror follow its upstream registry instead.
                        let mut pushed = changes.to_vec();
                        pushed.retain(|change| !self.is_mirrored(&change.repository));
                        self.local.unrecorded.remember(&self.local.view()?, &pushed)?;
                        return Err(error);
                    }
                }
                self.local.unrecorded.forget(changes);
            }
            self.replicas.unlink_deleted(&newer).await
        })
    }

    /// Replaces the stamps of changes.
    pub fn restamp(&self, names: Vec<Restamp>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            for names in names.chunks(CHANGES_MAX) {
                self.local.submit(Command::Restamp { names: names.to_vec() }).await??;
            }
            Ok(())
        })
    }

    /// Releases an image to garbage collection because its tag was deleted. This is needed when the node has received
    /// the deletion, but never the change that pointed the tag to the image.
    pub fn release<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
        image: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let view = self.local.view()?;
            let deletion =
                view.change(repository, &Reference::Tag(tag.clone()))?.filter(|known| known.target.is_none());
            let unused = view.unused_since(ReferenceKind::Manifest, repository, image)?;
            drop(view);
            if let Some(deletion) = deletion
                && unused.is_some_and(|unused| unused.cause == UnusedCause::Pushed)
            {
                // Merge the missed change that pointed the tag to the image. The change gets the time 0, so that it
                // loses against the deletion.
                let stamp = Stamp { time_ms: 0, ..deletion.stamp };
                let missed = NameChange {
                    target: Some(image.clone()),
                    stamp,
                    signature: None,
                    last_target: None,
                    ..deletion
                };
                self.local.submit(Command::MergeChanges { changes: vec![missed] }).await??;
            }
            Ok(())
        })
    }

    /// Forgets the deletions made before `before_ms` (milliseconds since 1970). All nodes must have received those
    /// deletions by now.
    pub fn forget_deletions(&self, before_ms: u64) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let job = self.local.runtime.job("forgetting old deletions");
            let view = self.local.view()?.for_job(&job);
            // Search before submitting a command, because a read does not block the ledger's writer and usually finds
            // nothing.
            let find = move || view.has_deletions_before(before_ms);
            let mut has_more = self.local.runtime.blocking("find old deletions", find).await??;
            while has_more {
                self.local.submit(Command::ForgetDeletions { before_ms }).await??;
                job.advance(0);
                has_more = self.local.view()?.is_forgetting_deletions()?;
            }
            Ok(())
        })
    }

    /// The links of a blob on this node: in `repository`, or, for `None`, in the first hundred repositories that have
    /// the blob.
    pub fn links<'a>(
        &'a self,
        digest: &'a Digest,
        repository: Option<&'a RepositoryName>,
    ) -> BoxFuture<'a, Result<Vec<BlobLink>, Error>> {
        Box::pin(async move {
            let repositories = match repository {
                Some(repository) => {
                    if let Some(download) = self.fetcher.downloads.find(repository, digest) {
                        // The result is ignored: the ledger shows below whether the blob has arrived.
                        let _ = timeout(&*self.local.runtime.clock, ARRIVES_WITHIN, download.wait_for_end())
                            .await;
                    }
                    vec![repository.clone()]
                }
                None => self.local.view()?.blob_holders(digest, None, LINKS_MAX)?,
            };
            let view = self.local.view()?;
            repositories
                .iter()
                .filter_map(|repository| self.replicas.link(&view, repository, digest).transpose())
                .collect()
        })
    }

    /// Like [`Replicas::replicate_blob`], for a blob of a manifest that this node has.
    ///
    /// If the manifest and the blob are deleted during the copy, the blob is unlinked again, so that the copy does not
    /// undo the deletion.
    pub fn replicate_layer<'a>(
        &'a self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let repository = &context.repository;
            let name = Reference::Digest(digest.clone());
            if self.local.view()?.referenced_by(repository, digest)?.is_none() {
                return Err(Error::BlobUnknown);
            }
            let before = self.local.view()?.change(repository, &name)?;
            self.replicas.replicate_blob(context, digest).await?;
            let after = self.local.view()?.change(repository, &name)?;
            if after != before && after.is_some_and(|change| change.target.is_none()) {
                let unlink = Command::UnlinkBlob { repository: repository.clone(), digest: digest.clone() };
                // The ledger refuses to unlink a blob that a manifest references.
                if self.local.submit(unlink).await?.is_ok() {
                    return Err(Error::BlobUnknown);
                }
            }
            Ok(())
        })
    }
}
