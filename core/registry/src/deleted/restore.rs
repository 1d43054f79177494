//! Restores deleted images from the recycle bin. Each image is pushed again, so quotas, the trust policy and
//! replication apply as they do to any push.

use std::collections::{BTreeMap, BTreeSet};

use dockless_fetch::RequestContext;
use dockless_local::{Actor, Error, Manifest};
use dockless_oci::manifest::{ParsedManifest, ReferenceFact, ReferenceKind};
use dockless_oci::{Digest, Reference, Tag};
use dockless_runtime::BoxFuture;

use super::{Bin, DeletedImage, Deletions, unknown};
use crate::dated_tags::DatedTags;
use crate::push::PutRequest;

/// The maximum depth of indexes and referrers in one recursion.
const DEPTH_MAX: usize = 12;

/// Referrers from this depth on begin a new recursion, so that a chain of them may have any length.
const DEFERRED_FROM: usize = 3;

/// The result of a restore.
#[derive(Debug, Default)]
pub struct Restored {
    /// The images that were restored.
    pub images: Vec<DeletedImage>,
    /// Images whose tag points to another image by now. The tag is left as it is.
    pub replaced: Vec<DeletedImage>,
    /// Images that could not be restored, because a manifest or layer is gone or unusable.
    pub lost: Vec<DeletedImage>,
    /// Restored tags that the retention rule of the repository will remove again.
    pub expiring: Vec<Tag>,
    /// The number of images that the request did not select. They stay in the repository's bin.
    pub others: usize,
}

impl Bin {
    /// Restores deleted images of a repository. `deletions` selects the images by their time of deletion. If
    /// `reference` is given, only images with that tag or digest are restored.
    ///
    /// Fails with [`Error::ManifestUnknown`] if the bin has no such image. After any other error, a retry continues the
    /// restore.
    pub fn restore<'a>(
        &'a self,
        context: &'a RequestContext,
        reference: Option<&'a Reference>,
        deletions: Deletions,
    ) -> BoxFuture<'a, Result<Restored, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let _admission = self.local.admit(&context.repository).await?;
            // `missing` lists the nodes of the registry that did not answer. Their bins may have further entries.
            let (entries, missing) = self.entries_of(&context.repository).await?;
            let all = entries.images(self.grace_ms());
            let chosen = choose(&all, reference, deletions);
            if chosen.is_empty() {
                return Err(unknown(&missing));
            }
            let mut restored = Restored { others: all.len() - chosen.len(), ..Restored::default() };
            let mut restore = Restore {
                bin: self,
                context,
                attachments: entries.attachments(),
                tags: DatedTags::new(&self.pusher, context),
                stored: BTreeSet::new(),
                deferred: Vec::new(),
            };
            let is_by_tag = matches!(reference, Some(Reference::Tag(_)));
            for image in chosen {
                // If the tag now points to another image, restore the old image untagged, unless the request named that
                // tag. The last argument is the nesting depth, which starts at 0.
                match Actor::current().admitted().run(restore.restore_image(&image, !is_by_tag, 0)).await {
                    Ok(()) => restored.images.push(image),
                    Err(Error::TagChanged) => restored.replaced.push(image),
                    Err(Error::ManifestUnknown | Error::BlobUnknown | Error::ManifestInvalid(_)) => {
                        restored.lost.push(image)
                    }
                    Err(error) => return Err(error),
                }
            }
            restored.expiring = self.retention.expiring(&context.repository).await?;
            let tags = BTreeSet::from_iter(restored.images.iter().filter_map(|image| image.tag.as_ref()));
            restored.expiring.retain(|tag| tags.contains(tag));
            Ok(restored)
        })
    }
}

/// The images that a request selects, in the order of their pushes. `all` has the latest deletion first.
fn choose(all: &[DeletedImage], reference: Option<&Reference>, deletions: Deletions) -> Vec<DeletedImage> {
    let mut chosen = all.to_vec();
    chosen.retain(|image| match reference {
        Some(Reference::Tag(tag)) => image.tag.as_ref() == Some(tag),
        Some(Reference::Digest(digest)) => image.digest == *digest,
        None => true,
    });
    let times = match deletions {
        Deletions::Latest => chosen.first().map_or(0..=0, |latest| latest.deleted_ms..=latest.deleted_ms),
        Deletions::At(time_ms) => time_ms..=time_ms,
        Deletions::Since(time_ms) => time_ms..=u64::MAX,
    };
    chosen.retain(|image| times.contains(&image.deleted_ms));
    // If a tag was deleted several times, keep only the image of the latest deletion.
    let mut seen = BTreeSet::new();
    chosen.retain(|image| seen.insert(image.reference().to_string()));
    chosen.sort_by_key(|image| image.pushed_ms);
    chosen
}

/// The progress of one restore request.
struct Restore<'a> {
    bin: &'a Bin,
    context: &'a RequestContext,
    /// The signatures and other referrers that are not restored yet, by their subject.
    attachments: BTreeMap<Digest, Vec<DeletedImage>>,
    tags: DatedTags<'a>,
    /// The manifests that are back with all their parts.
    stored: BTreeSet<Digest>,
    /// See [`DEFERRED_FROM`].
    deferred: Vec<DeletedImage>,
}

impl Restore<'_> {
    /// Restores one image. Fails with [`Error::TagChanged`] if its tag now points to another image. In that case the
    /// manifest is restored, untagged, only if `also_without_tag` is set.
    fn restore_image<'b>(
        &'b mut self,
        image: &'b DeletedImage,
        also_without_tag: bool,
        depth: usize,
    ) -> BoxFuture<'b, Result<(), Error>> {
        Box::pin(async move {
            let Some(tag) = &image.tag else { return self.restore_untagged(&image.digest, depth).await };
            if self.tags.current(tag).await?.is_some_and(|current| current != image.digest) {
                if also_without_tag {
                    self.restore_untagged(&image.digest, depth).await?;
                }
                return Err(Error::TagChanged);
            }
            let manifest = self.prepare(&image.digest, depth).await?;
            self.tags.set(manifest, tag, image.pushed_ms, None).await?;
            self.stored.insert(image.digest.clone());
            Ok(())
        })
    }

    fn restore_untagged<'b>(
        &'b mut self,
        digest: &'b Digest,
        depth: usize,
    ) -> BoxFuture<'b, Result<(), Error>> {
        Box::pin(async move {
            if self.stored.contains(digest) {
                return Ok(());
            }
            let Manifest { media_type, bytes, .. } = self.prepare(digest, depth).await?;
            let request = PutRequest::new(Reference::Digest(digest.clone()), &media_type, bytes);
            self.bin.pusher.put_manifest(self.context, request).await?;
            self.stored.insert(digest.clone());
            Ok(())
        })
    }

    /// Restores everything that belongs to a manifest, and returns the manifest for the caller to push. Signatures are
    /// restored first, so that no pull finds the image without them.
    async fn prepare(&mut self, digest: &Digest, depth: usize) -> Result<Manifest, Error> {
        if depth > DEPTH_MAX {
            return Err(Error::ManifestInvalid(format!("the image has more than {DEPTH_MAX} levels")));
        }
        let (manifest, missing) = self.bin.members.manifest(&self.context.repository, digest).await?;
        let manifest = manifest.ok_or_else(|| unknown(&missing))?;
        if self.stored.contains(digest) {
            return Ok(manifest);
        }
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type));
        let references = parsed.map_err(|error| Error::ManifestInvalid(error.to_string()))?.facts.references;
        let (blobs, platforms): (Vec<_>, Vec<_>) =
            references.into_iter().partition(|reference| reference.kind == ReferenceKind::Blob);
        self.link_blobs(&blobs).await?;
        for platform in &platforms {
            match self.restore_untagged(&platform.digest, depth + 1).await {
                // Skip an unknown platform, because an index may have been pushed with only some of its platforms.
                Ok(()) | Err(Error::ManifestUnknown) => {}
                Err(error) => return Err(error),
            }
        }
        let mut attachments = self.attachments.remove(digest).unwrap_or_default();
        if depth >= DEFERRED_FROM {
            self.deferred.append(&mut attachments);
        }
        attachments.reverse();
        loop {
            if depth == 0 {
                attachments.append(&mut self.deferred);
            }
            let Some(attachment) = attachments.pop() else { break };
            match self.restore_image(&attachment, false, depth + 1).await {
                // `TagChanged` is no failure: it means that the signature tag points to newer signatures.
                Ok(()) | Err(Error::TagChanged) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(manifest)
    }

    /// Adds the blobs of a manifest to the repository again, within its quotas. No data is copied for a blob that a
    /// member (a node of the registry) still stores.
    async fn link_blobs(&self, blobs: &[ReferenceFact]) -> Result<(), Error> {
        if blobs.is_empty() {
            return Ok(());
        }
        let Bin { local, members, pusher, .. } = self.bin;
        let repository = &self.context.repository;
        let digests = Vec::from_iter(blobs.iter().map(|blob| blob.digest.clone()));
        let view = local.view()?;
        let mut linked = Vec::new();
        let mut new_bytes = 0;
        for blob in blobs {
            match view.blob(repository, &blob.digest)? {
                Some(_) => linked.push(blob.digest.clone()),
                None if blob.foreign => {}
                None => new_bytes += blob.size,
            }
        }
        drop(view);
        if new_bytes > 0 {
            // The quota check makes room by releasing the blobs of deleted images. First mark the blobs that the
            // repository still has as in use again, so that the check does not release them.
            members.local_bin.relink(repository, &linked).await?;
            // The second size is the part that this node does not store yet. Count all new bytes as such.
            pusher.quotas.check(repository, new_bytes, new_bytes).await?;
        }
        let (found, missing) = members.relink(repository, &digests).await?;
        pusher.quotas.added(repository, new_bytes);
        for blob in blobs.iter().filter(|blob| !blob.foreign && !found.contains(&blob.digest)) {
            // No member has the blob. Try to copy it from an external source that may still serve it.
            match pusher.replicas.replicate_blob(self.context, &blob.digest).await {
                Err(Error::BlobUnknown) if !missing.is_empty() => return Err(unknown(&missing)),
                copied => copied?,
            }
        }
        Ok(())
    }
}
