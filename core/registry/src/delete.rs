//! Deletes tags, manifests with their tags, and blobs that no manifest of the repository references.
//!
//! A *swarm* is a group of nodes (*members*) that each keep their own metadata and exchange changes. A deletion reaches
//! the other members as a *tombstone*: a change without a target. A *source* is another place that has content: an
//! upstream registry, a container engine or another node. A *link* records that a repository has a blob.

mod repository;

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_contents::{Contents, PullCounts, TaggedIndex};
use dockless_fetch::{Fetcher, RequestContext, Swept};
use dockless_local::gc::GarbageCollector;
use dockless_local::{Actor, Content, Error, Fetch, LocalStorage, Missing, NamesError, scan};
use dockless_meta::command::{Command, PutManifest, TAGS_MAX, TagCondition};
use dockless_meta::view::View;
use dockless_meta::{Member, NameChange, Stamp};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use crate::replica::Replicas;
use crate::running::RunningImages;

pub use self::repository::Removed;

/// The maximum number of tags that the audit event of a deleted manifest names.
const NAMED_TAGS_MAX: usize = 1_000;

/// Deletes from the whole registry, whichever members store the content.
#[derive(Clone)]
pub struct Deleter {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) pull_counts: Arc<PullCounts>,
    pub(crate) contents: Arc<Contents>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) running: Arc<RunningImages>,
    /// Whether images that run are deleted too.
    pub(crate) is_forced: bool,
}

impl Deleter {
    /// A deleter that, if `is_forced`, also deletes images that run.
    #[must_use]
    pub fn forced(&self, is_forced: bool) -> Self {
        Self { is_forced, ..self.clone() }
    }

    /// Fails with [`Error::Running`] unless the deletion is forced. Without a `reference` it is that of the repository.
    async fn check_containers(
        &self,
        repository: &RepositoryName,
        reference: Option<&Reference>,
    ) -> Result<(), Error> {
        if self.is_forced {
            return Ok(());
        }
        self.local.writable()?;
        self.running.check_deletion(repository, reference).await
    }

    /// Deletes a tag, or a manifest with the tags that point to it.
    ///
    /// Fails with [`Error::TagChanged`] if the condition `only_if` is not met. Fails with [`Error::HeldElsewhere`] if
    /// only a source has the tag or manifest, because the content of sources cannot be deleted from here. Fails with
    /// [`Error::PlatformOfTag`] if a tagged index lists the manifest, and with [`Error::Running`] if the image runs.
    pub fn delete<'a>(
        &'a self,
        context: &'a RequestContext,
        reference: &'a Reference,
        only_if: Option<TagCondition>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.check_containers(&context.repository, Some(reference)).await?;
            let deleted = match reference {
                Reference::Tag(tag) => self.delete_tag_if(&context.repository, tag, only_if).await,
                // The content of a digest never changes, so the condition can be checked here, without a race.
                Reference::Digest(digest)
                    if only_if.as_ref().is_some_and(|condition| !condition.holds(Some(digest))) =>
                {
                    let exists = self.local.view()?.manifest_head(&context.repository, digest)?.is_some();
                    Err(if exists { Error::TagChanged } else { Error::ManifestUnknown })
                }
                Reference::Digest(digest) => match self.delete_image(&context.repository, digest).await {
                    // If this node exchanges changes with others (`names` is set), another member may have the
                    // manifest. Fetch the manifest first, because the other nodes learn of a deletion only if this node
                    // has a copy to delete.
                    Err(Error::ManifestUnknown) if self.fetcher.names.0.is_some() => {
                        match self.fetcher.manifest_elsewhere(context, reference).await {
                            Ok((_, source)) if self.fetcher.sources.is_member(source) => {
                                self.delete_image(&context.repository, digest).await
                            }
                            _ => Err(Error::ManifestUnknown),
                        }
                    }
                    deleted => deleted,
                },
            };
            if deleted == Err(Error::ManifestUnknown)
                && let Some(by) = self.fetcher.lists.holder(context, reference).await
            {
                return Err(Error::HeldElsewhere { by });
            }
            self.fetcher.unless_unreachable(&context.repository, Missing::Manifest(reference), deleted).await
        })
    }

    /// Waits until the deletions in a repository have as many copies as a push.
    ///
    /// A deletion itself does not fail for lack of copies, because its repetition would get 404. This is for protocols
    /// in which a repeated deletion succeeds.
    pub fn await_copies<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.fetcher.names.replicated(repository).await.map(drop) })
    }

    /// Deletes the files of deleted images from the storage of the registry that this node replaces.
    pub fn sweep_old_registry(&self) -> BoxFuture<'_, Result<Swept, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let failed =
                |error| Error::Unavailable(format!("cannot free the files of the old registry: {error}"));
            self.fetcher.sources.sweep().await.map_err(failed)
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
            .delete_tag(
                &self.fetcher.names,
                repository,
                tag,
                only_if,
                self.fetcher.sources.is_mirrored(repository),
            )
            .await
    }

    /// Deletes a manifest with the tags that point to it, unless one of them is immutable.
    pub fn delete_manifest<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.refresh_tags(repository, digest).await?;
            self.delete_with_tags(repository, digest).await
        })
    }

    /// Like [`Deleter::delete_manifest`], but refuses to take a platform from a tagged index.
    async fn delete_image(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        if self.fetcher.sources.is_mirrored(repository) {
            return self.delete_manifest(repository, digest).await;
        }
        self.refresh_tags(repository, digest).await?;
        let Some(record) = self.local.view()?.manifest_record(repository, digest)? else {
            return self.delete_with_tags(repository, digest).await;
        };
        if let Some(index) = self.contents.tagged_index_of(repository, digest).await? {
            return Err(self.refusal_by(repository, index));
        }
        let tags = self.local.view()?.tags_of(repository, digest, TAGS_MAX)?;
        self.delete_with_tags(repository, digest).await?;
        // No lock covers the members of a cluster, so an index may have been tagged since the check. Its push has seen
        // the platform, which must therefore come back.
        let Some(index) = self.contents.stored_tagged_index_of(repository, digest)? else { return Ok(()) };
        let view = self.local.view()?;
        let mut put = PutManifest::of(repository.clone(), record);
        for tag in tags {
            if view.tag(repository, &tag)?.is_none() {
                put.tags.push(tag);
            }
        }
        drop(view);
        self.local.commit(put, false).await?;
        Err(self.refusal_by(repository, index))
    }

    fn refusal_by(&self, repository: &RepositoryName, TaggedIndex { digest, tag }: TaggedIndex) -> Error {
        if self.local.settings().is_immutable(repository, &tag) {
            return Error::TagImmutable;
        }
        Error::PlatformOfTag { index: digest, tag }
    }

    /// Fetches the latest changes, because other nodes may have set tags that point to the manifest `digest`.
    async fn refresh_tags(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        self.local.writable()?;
        self.fetcher.names.refresh_list(repository).await?;
        if self.local.unrecorded.moves_tag_from(&self.local.view()?, repository, digest) {
            // The ledger would delete that tag with the manifest, and the deletion would win against the move.
            return Err(NamesError::Unrecorded(Error::DiskFull).into());
        }
        Ok(())
    }

    /// Deletes a manifest with the tags that it has in the ledger. The caller has refreshed the tags.
    async fn delete_with_tags(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let _admission = self.local.admit(repository).await?;
        let _announced = self.fetcher.names.before_change(repository, Vec::new(), Some(digest)).await?;
        let tags = self.local.view()?.tags_of(repository, digest, NAMED_TAGS_MAX)?;
        let command = Command::DeleteManifest { repository: repository.clone(), digest: digest.clone() };
        if self.local.settings().has_immutable(repository) {
            Box::pin(self.fetch_immutable_images(repository)).await?;
            let name = repository.clone();
            let digest = digest.clone();
            let is_mirrored = self.fetcher.sources.is_mirrored(repository);
            let check = move |local: &LocalStorage, view: &View| {
                if local.has_immutable_tag(view, &name, &digest, is_mirrored)? {
                    return Err(Error::TagImmutable);
                }
                Ok(())
            };
            self.local.submit_checked("manifest delete", repository.clone(), command, check).await?;
        } else {
            self.local.submit(command).await??;
        }
        // Record the deleted tags for the audit event.
        Actor::note_deleted(&tags);
        self.local.statistics.delete(Content::Manifest);
        self.fetcher.names.deleted(repository).await;
        self.gc.note_deleted(repository, digest)?;
        Ok(self.local.ledger.until_saved().await?)
    }

    /// The images of the immutable tags that this node knows. A mirrored repository has no immutable tags.
    fn immutable_images(&self, repository: &RepositoryName) -> Result<BTreeSet<Digest>, Error> {
        let view = self.local.view()?;
        let mut images = BTreeSet::new();
        if self.fetcher.sources.is_mirrored(repository) {
            return Ok(images);
        }
        for row in scan(|after: Option<&(Tag, _)>, limit| {
            view.tags(repository, after.map(|(tag, _)| tag.as_str()), limit)
        }) {
            let (tag, image) = row?;
            if self.local.settings().is_immutable(repository, &tag) {
                images.insert(image);
            }
        }
        Ok(images)
    }

    /// On a swarm member, fetches the manifests that immutable tags point to. An index among them protects the platform
    /// manifests that it lists from deletion.
    async fn fetch_immutable_images(&self, repository: &RepositoryName) -> Result<(), Error> {
        if self.local.view()?.member()?.is_none() {
            return Ok(());
        }
        let images = self.immutable_images(repository)?;
        let fetcher: Arc<dyn Fetch> = self.fetcher.clone();
        for image in &images {
            self.local.fetch_manifests_of(&fetcher, repository, image).await?;
        }
        Ok(())
    }

    /// Deletes a blob from one repository.
    pub fn delete_blob<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let _admission = self.local.admit(repository).await?;
            let member = if self.fetcher.sources.is_mirrored(repository) {
                None
            } else {
                self.local.view()?.member()?
            };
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
        Ok(self.local.ledger.until_saved().await?)
    }
}

impl Deleter {
    /// Deletes a blob from a repository on all members, unless a manifest on any member references the blob.
    pub(crate) async fn delete_blob_everywhere(
        &self,
        member: Member,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        let name = Reference::Digest(digest.clone());
        let mut links = self.replicas.links_elsewhere(digest, Some(repository)).await;
        links.extend(self.replicas.link(&self.local.view()?, repository, digest)?);
        if links.is_empty() {
            return self
                .fetcher
                .unless_unreachable(repository, Missing::Blob(digest), Err(Error::BlobUnknown))
                .await;
        }
        let _announced = self.fetcher.names.before_change(repository, Vec::new(), Some(digest)).await?;
        let parents: BTreeSet<_> = links.iter().filter_map(|link| link.referenced_by.clone()).collect();
        if !parents.is_empty() {
            // Fetch the latest changes of the manifests that reference the blob. This node may know that such a
            // manifest was deleted, but not that it was pushed again later.
            let names: Vec<_> = parents.iter().cloned().map(Reference::Digest).collect();
            self.fetcher.names.catch_up(repository, &names).await;
        }
        let view = self.local.view()?;
        for parent in parents.into_iter().chain(view.referenced_by(repository, digest)?) {
            let change = view.change(repository, &Reference::Digest(parent.clone()))?;
            let is_deleted = change.is_some_and(|change| change.target.is_none());
            if !is_deleted {
                return Err(Error::BlobReferenced { by: parent });
            }
        }
        let known = view.change(repository, &name)?;
        // The same digest may also belong to a manifest. In that case no tombstone is written, because the tombstone
        // would delete the manifest too.
        let is_manifest = known.as_ref().is_some_and(|known| known.target.is_some())
            || view.manifest_head(repository, digest)?.is_some();
        drop(view);
        match self.unlink_blob(repository, digest).await {
            Err(Error::BlobUnknown) if !is_manifest => {}
            unlinked => unlinked?,
        }
        if !is_manifest {
            // The tombstone must be later than every use of the blob and later than the blob's last known change.
            let earlier = links.iter().map(|link| link.used_ms).chain(known.map(|known| known.stamp.time_ms));
            let time_ms = earlier
                .map(|at_ms| at_ms.saturating_add(1))
                .fold(self.local.runtime.clock.unix_ms(), u64::max);
            let changes = vec![tombstone(&member, repository, name, time_ms)];
            self.local.submit(Command::MergeChanges { changes }).await??;
        }
        self.fetcher.names.deleted(repository).await;
        Ok(())
    }
}

/// The change by which `member` deletes a manifest or blob at all members.
pub(crate) fn tombstone(
    member: &Member,
    repository: &RepositoryName,
    name: Reference,
    time_ms: u64,
) -> NameChange {
    NameChange {
        repository: repository.clone(),
        name,
        target: None,
        stamp: Stamp { time_ms, node: member.node },
        accounts: member.accounts,
        signature: None,
        last_target: None,
    }
}
