//! Deletes tags, manifests with their tags, and blobs that no manifest of the repository references.

use std::time::Duration;

use dockless_meta::command::{Command, TagCondition};
use dockless_meta::view::View;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use futures_util::future::join_all;

use crate::error::Error;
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

/// The maximum number of tags of one manifest that are checked for immutable ones. A manifest with more is not deleted
/// if the repository has immutable tags.
const TAGS_CHECKED_MAX: usize = 10_000;

impl Registry {
    /// Deletes a tag, or a manifest with the tags that point to it.
    ///
    /// [`Error::TagChanged`] if the condition `only_if` is not met. [`Error::HeldElsewhere`] if only a source has it,
    /// because content of sources cannot be deleted from here.
    pub async fn delete(
        &self,
        context: &RequestContext,
        reference: &Reference,
        only_if: Option<TagCondition>,
    ) -> Result<(), Error> {
        let deleted = match reference {
            Reference::Tag(tag) => self.delete_tag_if(&context.repository, tag, only_if).await,
            // The content of a digest never changes, so the condition can be checked before the command.
            Reference::Digest(digest)
                if only_if.as_ref().is_some_and(|condition| !condition.holds(Some(digest))) =>
            {
                let exists = self.inner.view()?.manifest_head(&context.repository, digest)?.is_some();
                Err(if exists { Error::TagChanged } else { Error::ManifestUnknown })
            }
            Reference::Digest(digest) => match self.delete_manifest(&context.repository, digest).await {
                // Another node may have it. A deletion needs a copy here, so that all nodes learn of it.
                Err(Error::ManifestUnknown) if self.names.is_some() => {
                    match self.manifest_elsewhere(context, reference).await {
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
            return Err(Error::HeldElsewhere { by: by.to_owned() });
        }
        self.unless_unreachable(&context.repository, Some(reference), deleted).await
    }

    /// Deletes a tag, but not its manifest.
    pub async fn delete_tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<(), Error> {
        self.delete_tag_if(repository, tag, None).await
    }

    pub(crate) async fn delete_tag_if(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        only_if: Option<TagCondition>,
    ) -> Result<(), Error> {
        self.inner.writable()?;
        self.before_change(repository, vec![Reference::Tag(tag.clone())], None).await?;
        if self.is_immutable(repository, tag) {
            let exists = self.inner.view()?.tag(repository, tag)?.is_some();
            return Err(if exists { Error::TagImmutable } else { Error::ManifestUnknown });
        }
        let command = Command::DeleteTag { repository: repository.clone(), tag: tag.clone(), only_if };
        self.inner.submit(command).await??;
        self.inner.statistics.delete(Content::Tag);
        self.changed(repository).await;
        Ok(())
    }

    /// Deletes a manifest with the tags that point to it, unless one of them is immutable.
    pub async fn delete_manifest(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        self.inner.writable()?;
        if let Some(names) = &self.names {
            // Other nodes may have set tags that point to it.
            names.refresh(repository, None).await;
        }
        self.before_change(repository, Vec::new(), Some(digest)).await?;
        let command = Command::DeleteManifest { repository: repository.clone(), digest: digest.clone() };
        if self.settings().has_immutable(repository) {
            let (place, digest) = (repository.clone(), digest.clone());
            let look = move |this: &Self, view: &View| match this.has_immutable_tag(view, &place, &digest)? {
                true => Err(Error::TagImmutable),
                false => Ok(()),
            };
            self.submit_after_look("manifest delete", repository.clone(), command, look).await?;
        } else {
            self.inner.submit(command).await??;
        }
        self.inner.statistics.delete(Content::Manifest);
        self.changed(repository).await;
        Ok(())
    }

    /// Deletes everything in a repository; stops after about `limit`. Refused if it has an immutable tag.
    pub async fn delete_repository(
        &self,
        repository: &RepositoryName,
        limit: Duration,
    ) -> Result<Removed, Error> {
        self.inner.writable()?;
        if !self.inner.view()?.repository_exists(repository)? {
            return Err(Error::NameUnknown);
        }
        let until = self.inner.runtime.clock.monotonic() + limit;
        let mut removed = Removed::default();
        while self.inner.runtime.clock.monotonic() < until {
            let view = self.inner.view()?;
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
                let deleting = blobs.iter().map(|digest| self.delete_blob(repository, digest));
                removed.blobs += count(join_all(deleting).await)?;
            } else {
                removed.complete = true;
                break;
            }
        }
        Ok(removed)
    }

    /// Deletes a blob from one repository.
    pub async fn delete_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        self.inner.writable()?;
        let command = Command::UnlinkBlob { repository: repository.clone(), digest: digest.clone() };
        self.inner.submit(command).await??;
        self.inner.statistics.delete(Content::Blob);
        Ok(())
    }

    /// Whether a tag is immutable. The tags of a mirror never are, because its upstream registry decides about them.
    fn is_immutable(&self, repository: &RepositoryName, tag: &Tag) -> bool {
        self.settings().is_immutable(repository, tag) && !self.is_mirrored(repository)
    }

    /// Whether an immutable tag points to the manifest.
    pub(crate) fn has_immutable_tag(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Error> {
        let tags = view.tags_of(repository, digest, TAGS_CHECKED_MAX)?;
        let full = tags.len() == TAGS_CHECKED_MAX;
        Ok(full || tags.iter().any(|tag| self.is_immutable(repository, tag)))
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
