//! Chooses the bases for a delta. A delta rebuilds a new layer (the target) from a similar layer (the base).

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;

use dockless_local::Error;
use dockless_local::similar::{is_patchable, read_image, similar_layers};
use dockless_meta::view::View;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, ImageManifest, RepositoryName};

use super::Deltas;

/// The number of tags, newest first, whose images are searched.
const TAGS_MAX: usize = 64;

/// The maximum number of manifests that are examined for these tags. The same number of manifests is then examined
/// regardless of tags, to find untagged images.
const MANIFESTS_MAX: usize = 256;

/// The maximum number of manifests that are read to find the media type of a layer.
const PARENTS_MAX: usize = 16;

impl Deltas {
    /// The layers of a repository on this node from which `layer` may be patched, the best first.
    pub async fn bases(
        self: &Arc<Self>,
        repository: &RepositoryName,
        layer: &Digest,
        limit: usize,
    ) -> Result<Vec<Digest>, Error> {
        let this = self.clone();
        let repository = repository.clone();
        let layer = layer.clone();
        self.local
            .runtime
            .blocking("similar layers", move || this.find_bases(&repository, &layer, limit))
            .await?
    }

    /// The blocking part of `bases`: reads up to several hundred manifests.
    fn find_bases(
        &self,
        repository: &RepositoryName,
        layer: &Digest,
        limit: usize,
    ) -> Result<Vec<Digest>, Error> {
        let view = self.local.view()?;
        let Some(parent) = view.referenced_by(repository, layer)? else { return Ok(Vec::new()) };
        let Some(new) = read_image(&view, repository, &parent)? else { return Ok(Vec::new()) };
        let similar = similar_layers(&new, layer, &earlier_images(&view, repository)?);
        let here = similar
            .into_iter()
            .map(|base| base.digest)
            .filter(|base| self.local.blob_size(repository, base).is_ok());
        Ok(here.take(limit).collect())
    }

    /// The size of a layer if the repository has it on this node, and its manifests allow deltas.
    pub fn patchable_size(&self, repository: &RepositoryName, layer: &Digest) -> Result<Option<u64>, Error> {
        let view = self.local.view()?;
        let mut descriptors = Vec::new();
        for parent in view.referencing(repository, layer, PARENTS_MAX)? {
            let layers = read_image(&view, repository, &parent)?.into_iter().flat_map(|image| image.layers);
            descriptors.extend(layers.filter(|descriptor| descriptor.digest == *layer));
        }
        let is_allowed = !descriptors.is_empty() && descriptors.iter().all(is_patchable);
        if !is_allowed {
            return Ok(None);
        }
        Ok(self.local.blob_size(repository, layer).ok())
    }
}

/// Images of a repository, each with the time of its tag. An image that was not found through a tag has the time 0.
fn earlier_images(view: &View, repository: &RepositoryName) -> Result<Vec<(u64, ImageManifest)>, Error> {
    let mut tags = view.tag_times(repository)?;
    tags.sort_by_key(|(time, _)| Reverse(*time));
    let mut manifests = Vec::new();
    for (time, tag) in tags.into_iter().take(TAGS_MAX) {
        let Some(tagged) = view.tag(repository, &tag)? else { continue };
        let references = view.facts(repository, &tagged)?.unwrap_or_default().references;
        let platforms = references.into_iter().filter(|reference| reference.kind == ReferenceKind::Manifest);
        manifests
            .extend(platforms.map(|platform| platform.digest).chain([tagged]).map(|digest| (time, digest)));
        manifests.truncate(MANIFESTS_MAX);
    }
    manifests.extend(view.manifests(repository, None, MANIFESTS_MAX)?.into_iter().map(|digest| (0, digest)));
    let mut seen = HashSet::new();
    let mut images = Vec::new();
    for (time, digest) in manifests.into_iter().filter(|(_, digest)| seen.insert(digest.clone())) {
        images.extend(read_image(view, repository, &digest)?.map(|image| (time, image)));
    }
    Ok(images)
}
