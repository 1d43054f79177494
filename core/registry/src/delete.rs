//! Deletes tags, manifests with their tags, and blobs that no manifest of the repository references.

use std::time::Duration;

use dockless_meta::command::{Command, TagCondition};
use dockless_meta::view::View;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use futures_util::future::join_all;

use crate::error::Error;
use crate::local::LocalStorage;
use crate::registry::Registry;
use crate::source::RequestContext;
use crate::statistics::Content;

/// The number of concurrent deletes in one repository, which share syncs of the journal.
const DELETED_AT_ONCE: usize = 64;

/// The result of deleting a repository.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// Manifests.
    pub manifests: u64,
    /// Blobs.
    pub blobs: u64,
    /// Whether the repository is empty now.
    pub complete: bool,
}

impl Registry {
    /// Deletes a tag, or a manifest with the tags that point to it.
    ///
    /// [`Error::TagChanged`] if the condition `only_if` is not met. [`Error::HeldElsewhere`] if only a source has it,
    /// because content of sources cannot be deleted from here.
    pub fn delete<'a>(
        &'a self,
        context: &'a RequestContext,
        reference: &'a Reference,
        only_if: Option<TagCondition>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let deleted = match reference {
                Reference::Tag(tag) => self.delete_tag_if(&context.repository, tag, only_if).await,
                // The content of a digest never changes, so the condition can be checked before the command.
                Reference::Digest(digest)
                    if only_if.as_ref().is_some_and(|condition| !condition.holds(Some(digest))) =>
                {
                    let exists = self.local.view()?.manifest_head(&context.repository, digest)?.is_some();
                    Err(if exists { Error::TagChanged } else { Error::ManifestUnknown })
                }
                Reference::Digest(digest) => match self.delete_manifest(&context.repository, digest).await {
                    // Another node may have it. A deletion needs a copy here, so that all nodes learn of it.
                    Err(Error::ManifestUnknown) if self.mirror.names.0.is_some() => {
                        match self.mirror.manifest_elsewhere(context, reference).await {
                            Ok((_, source)) if self.mirror.is_member(source) => {
                                self.delete_manifest(&context.repository, digest).await
                            }
                            _ => Err(Error::ManifestUnknown),
                        }
                    }
                    deleted => deleted,
                },
            };
            if deleted == Err(Error::ManifestUnknown)
                && let Some(by) = self.mirror.holder(context, reference).await
            {
                return Err(Error::HeldElsewhere { by });
            }
            self.mirror.unless_unreachable(&context.repository, Some(reference), deleted).await
        })
    }

    /// Deletes a tag, but not its manifest.
    pub fn delete_tag<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.delete_tag_if(repository, tag, None).await })
    }

    async fn delete_tag_if(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        only_if: Option<TagCondition>,
    ) -> Result<(), Error> {
        self.local
            .delete_tag(&self.mirror.names, repository, tag, only_if, self.is_mirrored(repository))
            .await
    }

    /// Deletes a manifest with the tags that point to it, unless one of them is immutable.
    pub fn delete_manifest<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.local.writable()?;
            // Other nodes may have set tags that point to it.
            self.mirror.names.refresh_list(repository).await?;
            self.mirror.names.before_change(repository, Vec::new(), Some(digest)).await?;
            let command = Command::DeleteManifest { repository: repository.clone(), digest: digest.clone() };
            if self.settings().has_immutable(repository) {
                let (name, digest, is_mirrored) =
                    (repository.clone(), digest.clone(), self.is_mirrored(repository));
                let check = move |local: &LocalStorage, view: &View| match local.has_immutable_tag(
                    view,
                    &name,
                    &digest,
                    is_mirrored,
                )? {
                    true => Err(Error::TagImmutable),
                    false => Ok(()),
                };
                self.local.submit_checked("manifest delete", repository.clone(), command, check).await?;
            } else {
                self.local.submit(command).await??;
            }
            self.local.statistics.delete(Content::Manifest);
            self.mirror.names.deleted(repository).await;
            self.gc.note_deleted(repository, digest)
        })
    }

    /// Deletes everything in a repository; stops after about `limit`. Refused if it has an immutable tag.
    pub fn delete_repository<'a>(
        &'a self,
        repository: &'a RepositoryName,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Removed, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            if !self.local.view()?.repository_exists(repository)? {
                return Err(Error::NameUnknown);
            }
            let until = self.local.runtime.clock.monotonic() + limit;
            let mut removed = Removed::default();
            while self.local.runtime.clock.monotonic() < until {
                let view = self.local.view()?;
                let tags = view.tags(repository, None, DELETED_AT_ONCE)?;
                let manifests = view.manifests(repository, None, DELETED_AT_ONCE)?;
                let blobs = view.blobs_of(repository, DELETED_AT_ONCE)?;
                drop(view);
                if !manifests.is_empty() {
                    let deleting = manifests.iter().map(|digest| self.delete_manifest(repository, digest));
                    removed.manifests += count(join_all(deleting).await)?;
                } else if !tags.is_empty() {
                    // Tags whose manifests only other nodes of a swarm have.
                    let deleting = tags.iter().map(|(tag, _)| self.delete_tag(repository, tag));
                    count(join_all(deleting).await)?;
                } else if !blobs.is_empty() {
                    let deleting = blobs.iter().map(|digest| self.unlink_blob(repository, digest));
                    removed.blobs += count(join_all(deleting).await)?;
                } else {
                    self.pull_counts.forget(repository);
                    removed.complete = true;
                    break;
                }
            }
            Ok(removed)
        })
    }

    /// Deletes a blob from one repository.
    pub fn delete_blob<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let member = self.local.view()?.member()?.filter(|_| !self.is_mirrored(repository));
            match member {
                Some(member) => self.delete_blob_everywhere(member, repository, digest).await,
                None => self.unlink_blob(repository, digest).await,
            }
        })
    }

    /// Deletes a blob from one repository of this node or its cluster.
    pub(crate) async fn unlink_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        let command = Command::UnlinkBlob { repository: repository.clone(), digest: digest.clone() };
        self.local.submit(command).await??;
        self.local.statistics.delete(Content::Blob);
        Ok(())
    }
}

/// The number of successful deletes. Content that was already gone is no error.
fn count(deleted: Vec<Result<(), Error>>) -> Result<u64, Error> {
    let mut count = 0;
    for deleted in deleted {
        match deleted {
            Ok(()) => count += 1,
            Err(Error::ManifestUnknown | Error::BlobUnknown) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(count)
}
