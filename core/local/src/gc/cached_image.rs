//! Describes a cached image, which is evicted as a whole, together with its platforms and referrers. Also finds out
//! when the image was last used.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::{ImageParts, Keeper, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};

use super::uses::UseTracker;
use crate::error::Error;
use crate::page::scan;
use crate::signature_tag::signature_subject;

/// The maximum number of tags of one manifest that are read.
pub(super) const TAGS_MAX: usize = 1_000;

/// An image as this node has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CachedImage {
    pub(super) repository: RepositoryName,
    /// Its top-level manifest.
    pub(super) root: Digest,
    pub(super) manifests: BTreeSet<Digest>,
    /// The blobs of the image that the repository has on this node, with their sizes.
    pub(super) blobs: BTreeMap<Digest, u64>,
    /// When any of its manifests was last pulled, tagged or copied, in milliseconds since 1970.
    pub(super) used_ms: u64,
}

impl CachedImage {
    /// The images of a repository.
    pub(super) fn list(
        view: &View,
        uses: &UseTracker,
        repository: &RepositoryName,
    ) -> Result<Vec<Self>, Error> {
        let mut images = Vec::new();
        for digest in scan(|after, limit| view.manifests(repository, after, limit)) {
            let digest = digest?;
            // The keeper is the tag or manifest that protects this manifest from garbage collection. A manifest is
            // top-level if it has a tag of its own, or no keeper at all.
            let is_root = match view.keeper(repository, &digest)? {
                Some(Keeper::Tag { of, .. }) => of == digest,
                keeper => keeper.is_none(),
            };
            if is_root {
                images.push(Self::read(view, uses, repository, &digest)?);
            }
        }
        Ok(images)
    }

    pub(super) fn read(
        view: &View,
        uses: &UseTracker,
        repository: &RepositoryName,
        root: &Digest,
    ) -> Result<Self, Error> {
        let mut manifests = BTreeSet::new();
        let mut blobs = BTreeMap::new();
        let mut used_ms = 0;
        // Ignore that the walk may stop at its limit of manifests. The remaining manifests count as separate images
        // once this image is gone.
        let _ = view.walk_image(repository, root, ImageParts::EntriesAndReferrers, |digest, facts| {
            let Some(facts) = facts else { return Ok(()) };
            used_ms = used_ms.max(last_use(view, uses, repository, &digest)?);
            manifests.insert(digest);
            for blob in facts.references.into_iter().filter(|part| part.kind == ReferenceKind::Blob) {
                if let Some(size) = view.blob(repository, &blob.digest)? {
                    blobs.insert(blob.digest, size);
                }
            }
            Ok::<_, Error>(())
        })?;
        Ok(Self { repository: repository.clone(), root: root.clone(), manifests, blobs, used_ms })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.blobs.values().sum()
    }
}

/// When a manifest, or the image that it signs, was last pulled, tagged or copied.
pub fn last_use(
    view: &View,
    uses: &UseTracker,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<u64, Error> {
    let pulled_ms = |digest: &Digest| -> Result<u64, Error> {
        Ok(uses.log.last_recorded(view, repository, digest)?.max(uses.latest.get(digest).unwrap_or(0)))
    };
    let unused = view.unused_since(ReferenceKind::Manifest, repository, digest)?;
    let mut last_ms = pulled_ms(digest)?.max(unused.map_or(0, |unused| unused.since_ms));
    for tag in view.tags_of(repository, digest, TAGS_MAX)? {
        last_ms = last_ms.max(view.tagged_since(repository, &tag, digest)?.unwrap_or(0));
        if let Some(subject) = signature_subject(&tag) {
            last_ms = last_ms.max(pulled_ms(&subject)?);
        }
    }
    Ok(last_ms)
}

/// Whether a client pushed the manifest to this node, rather than to another member of its swarm (a group of nodes that
/// share images). Always `false` outside a swarm.
pub(super) fn was_pushed_here(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<bool, Error> {
    let change = view.change(repository, &Reference::Digest(digest.clone()))?;
    // The stamp of the manifest's latest change names the node that made the change.
    Ok(change.zip(view.member()?).is_some_and(|(change, member)| change.stamp.node == member.node))
}
