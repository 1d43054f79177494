//! Takes a snapshot of one repository from the ledger, which is the node's metadata database.
//!
//! The tags of the registry's other member nodes are merged into the ledger first, through `fetcher.names`. The tags of
//! other *sources*, such as upstream registries and container engines, are not.

use std::collections::BTreeSet;

use dockless_fetch::RequestContext;
use dockless_local::{Checked, Error, Freshness};
use dockless_meta::{ImageParts, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Descriptor, Digest, ImageWalk, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use super::Contents;
use crate::kind;

/// A snapshot of one repository with all its tags. While the snapshot is open, the ledger cannot reuse freed disk
/// space.
pub struct RepositoryView {
    pub(super) view: View,
    pub(super) name: RepositoryName,
}

impl Contents {
    /// Takes a snapshot of a repository, which need not exist.
    pub fn repository<'a>(
        &'a self,
        name: &'a RepositoryName,
    ) -> BoxFuture<'a, Result<Checked<RepositoryView>, Error>> {
        let read = async move {
            Checked::current(self.local.view().map(|view| RepositoryView { view, name: name.clone() }))
        };
        self.list_of_tags(name, Box::pin(read))
    }

    /// Like [`Contents::repository`], but first copies the referrers of `image` and the manifests of its platforms from
    /// other members.
    pub fn repository_with_image<'a>(
        &'a self,
        context: &'a RequestContext,
        image: &'a Digest,
    ) -> BoxFuture<'a, Result<Checked<RepositoryView>, Error>> {
        Box::pin(async move {
            let repository = &context.repository;
            let mut gathered = Ok(());
            if self.local.view()?.member()?.is_some() && !self.fetcher.sources.is_mirrored(repository) {
                gathered = self.gather_image(context, image).await;
            }
            Ok(self.repository(repository).await?.and(gathered.map(|()| Freshness::Current)))
        })
    }

    async fn gather_image(&self, context: &RequestContext, image: &Digest) -> Result<(), Error> {
        let (Some(names), repository) = (&self.fetcher.names.0, &context.repository) else { return Ok(()) };
        names.gather_referrers(repository, image).await.complete()?.0?;
        // Stop if the image was not pushed. It may come from a container engine, and the walk below would then ask that
        // engine for every platform.
        if !self.reader.is_known_as_pushed(repository, image)? {
            return Ok(());
        }
        let mut walk = ImageWalk::new(image.clone());
        while let Some(digest) = walk.next() {
            self.reader.copy_manifest_of_members(context, &digest).await?;
            walk.add_entries(&self.local.view()?.facts(repository, &digest)?.unwrap_or_default().references);
        }
        Ok(walk.check()?)
    }
}

impl RepositoryView {
    /// Whether the repository has a tag, or any other content on this node.
    pub fn exists(&self) -> Result<bool, Error> {
        Ok(self.view.repository_exists(&self.name)?)
    }

    /// The number of its tags.
    pub fn tag_count(&self) -> Result<u64, Error> {
        Ok(self.view.usage(&self.name)?.tags)
    }

    /// Its first tags in byte order. Tags that only a source has are left out.
    pub fn first_tags(&self, limit: usize) -> Result<Vec<Tag>, Error> {
        Ok(self.view.tags(&self.name, None, limit)?.into_iter().map(|(tag, _)| tag).collect())
    }

    /// The manifest of a tag.
    pub fn tag(&self, tag: &Tag) -> Result<Option<Digest>, Error> {
        Ok(self.view.tag(&self.name, tag)?)
    }

    /// When a tag was set to a manifest, in milliseconds since 1970, if that is known.
    pub fn tagged_since(&self, tag: &Tag, digest: &Digest) -> Result<Option<u64>, Error> {
        Ok(self.view.tagged_since(&self.name, tag, digest)?)
    }

    /// The first tags that point to a manifest.
    pub fn tags_of(&self, digest: &Digest, limit: usize) -> Result<Vec<Tag>, Error> {
        Ok(self.view.tags_of(&self.name, digest, limit)?)
    }

    /// The tag that represents the repository: `latest` if it exists, or else one of the `newest` tags.
    pub fn describing_tag(&self, newest: &[Tag]) -> Result<Option<Tag>, Error> {
        kind::describing_tag(&self.view, &self.name, newest)
    }

    /// Whether this node has a manifest or blob.
    pub fn is_here(&self, kind: ReferenceKind, digest: &Digest) -> Result<bool, Error> {
        Ok(match kind {
            ReferenceKind::Manifest => self.view.manifest_head(&self.name, digest)?.is_some(),
            ReferenceKind::Blob => self.view.blob(&self.name, digest)?.is_some(),
        })
    }

    /// The first `limit` referrers of an image. Pass the image for which [`Contents::repository_with_image`] took this
    /// snapshot.
    pub fn referrers(&self, image: &Digest, limit: usize) -> Result<Vec<Descriptor>, Error> {
        Ok(self.view.referrers(&self.name, image, None, limit)?)
    }

    /// The size in bytes of the snapshot's image or of one of its platforms, including everything that it references;
    /// `None` if the size is unknown.
    pub fn image_size(&self, image: &Digest) -> Result<Option<u64>, Error> {
        image_size(&self.view, &self.name, image)
    }
}

/// The size of a manifest and of everything that it references, each counted once. Platforms that the ledger lacks are
/// left out. `None` if the ledger lacks the manifest itself, or the image has too many manifests.
pub(super) fn image_size(
    view: &View,
    repository: &RepositoryName,
    image: &Digest,
) -> Result<Option<u64>, Error> {
    if view.manifest_head(repository, image)?.is_none() {
        return Ok(None);
    }
    let mut counted = BTreeSet::new();
    let mut bytes = 0_u64;
    let walked = view.walk_image(repository, image, ImageParts::Entries, |digest, facts| {
        bytes = bytes.saturating_add(view.manifest_head(repository, &digest)?.map_or(0, |head| head.size));
        for blob in facts.unwrap_or_default().references {
            if blob.kind == ReferenceKind::Blob && counted.insert(blob.digest) {
                bytes = bytes.saturating_add(blob.size);
            }
        }
        Ok::<_, Error>(())
    })?;
    Ok(walked.ok().map(|()| bytes))
}
