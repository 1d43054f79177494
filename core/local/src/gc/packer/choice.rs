//! Chooses the layers of a repository that are packed, and their bases. All methods block.

use std::cmp::Reverse;
use std::collections::HashSet;

use dockless_meta::View;
use dockless_oci::{Digest, ImageManifest, RepositoryName};
use dockless_store::{Form, Packing};

use crate::error::Error;
use crate::gc::cached_image::{CachedImage, TAGS_MAX};
use crate::gc::uses::UseTracker;
use crate::signature_tag::signature_subject;
use crate::similar::{read_image, similar_layers};
use crate::storage::LocalStorage;

/// A smaller layer stays whole: its delta and its entries in directories would take several blocks too.
const LAYER_BYTES_MIN: u64 = 32 << 10;

/// Similar layers are searched in this many images before and after that of a layer.
const NEIGHBOURS: usize = 8;

/// The number of the most similar layers that are asked for their bases.
const SIMILAR_MAX: usize = 4;

/// The number of these bases that are tried.
const KNOWN_BASES_MAX: usize = 2;

/// The images of a repository, the newest first.
pub(super) struct History {
    repository: RepositoryName,
    images: Vec<Release>,
}

struct Release {
    image: CachedImage,
    /// Images with a tag come first, because one without has the time at which it lost its tag.
    order: (bool, u64),
}

impl History {
    pub(super) fn read(view: &View, uses: &UseTracker, repository: RepositoryName) -> Result<Self, Error> {
        let mut images = Vec::new();
        for image in CachedImage::list(view, uses, &repository)? {
            let mut tagged_ms = None;
            for tag in view.tags_of(&repository, &image.root, TAGS_MAX)? {
                if signature_subject(&tag).is_none() {
                    tagged_ms = tagged_ms.max(view.tagged_since(&repository, &tag, &image.root)?);
                }
            }
            let order = (tagged_ms.is_some(), tagged_ms.unwrap_or(image.used_ms));
            images.push(Release { image, order });
        }
        images.sort_by_key(|release| Reverse(release.order));
        Ok(Self { repository, images })
    }

    /// The layers that must stay whole for this repository.
    pub(super) fn warm_layers(
        &self,
        local: &LocalStorage,
        cold_before_ms: u64,
    ) -> Result<Vec<Digest>, Error> {
        let view = local.view()?;
        let mut warm = Vec::new();
        for Release { image, order } in &self.images {
            let is_newest = *order == self.images[0].order;
            if is_newest
                || image.used_ms >= cold_before_ms
                || local.fleet.runs(&view, &self.repository, &image.root)?
            {
                warm.extend(large_blobs(image));
            }
        }
        Ok(warm)
    }

    /// Each layer that is large enough, with the position of its newest image.
    pub(super) fn layers(&self) -> Vec<(usize, Digest)> {
        let mut seen = HashSet::new();
        let mut layers = Vec::new();
        for (position, release) in self.images.iter().enumerate() {
            let new = large_blobs(&release.image).filter(|layer| seen.insert(layer.clone()));
            layers.extend(new.map(|layer| (position, layer)));
        }
        layers
    }

    /// The whole layers to try as the base of a layer of the image at `position`, in this order:
    ///
    /// 1. The bases that similar layers have or are, since each further base costs its whole size.
    /// 2. The similar layer of the newest image. It is whole anyway, and retention deletes it last.
    /// 3. The most similar whole layer.
    pub(super) fn bases(
        &self,
        local: &LocalStorage,
        packing: &dyn Packing,
        position: usize,
        layer: &Digest,
    ) -> Result<Vec<Digest>, Error> {
        let view = local.view()?;
        let has_layer = |manifest: &ImageManifest| manifest.layers.iter().any(|one| one.digest == *layer);
        let own = self.manifests(&view, position, position)?;
        let Some((_, own)) = own.iter().find(|(_, manifest)| has_layer(manifest)) else {
            return Ok(Vec::new());
        };
        let mut neighbours = Vec::new();
        for other in position.saturating_sub(NEIGHBOURS)..self.images.len().min(position + NEIGHBOURS + 1) {
            if other != position {
                neighbours.extend(self.manifests(&view, other, position)?);
            }
        }
        let mut known = Vec::new();
        let mut nearest_whole = None;
        for similar in similar_layers(own, layer, &neighbours).into_iter().take(SIMILAR_MAX) {
            match packing.form(&similar.digest)? {
                Form::Packed { base, is_base_deleted: false, .. } => push_new(&mut known, base),
                Form::Whole { is_base: true, .. } => push_new(&mut known, similar.digest),
                Form::Whole { is_base: false, .. } => nearest_whole = nearest_whole.or(Some(similar.digest)),
                Form::Packed { .. } | Form::Absent => {}
            }
        }
        let mut bases = known;
        bases.truncate(KNOWN_BASES_MAX);
        let of_newest = similar_layers(own, layer, &self.manifests(&view, 0, position)?).into_iter().next();
        if let Some(of_newest) = of_newest
            && matches!(packing.form(&of_newest.digest)?, Form::Whole { .. })
        {
            push_new(&mut bases, of_newest.digest);
        }
        if let Some(nearest_whole) = nearest_whole {
            push_new(&mut bases, nearest_whole);
        }
        Ok(bases)
    }

    /// The manifests of the image at `position`, each with a number that grows with its nearness to the image at `from`.
    /// Of two images that are equally near, the newer has the higher number.
    fn manifests(
        &self,
        view: &View,
        position: usize,
        from: usize,
    ) -> Result<Vec<(u64, ImageManifest)>, Error> {
        let nearness = u64::MAX - 2 * position.abs_diff(from) as u64 - u64::from(position > from);
        let mut manifests = Vec::new();
        for digest in &self.images[position].image.manifests {
            manifests
                .extend(read_image(view, &self.repository, digest)?.map(|manifest| (nearness, manifest)));
        }
        Ok(manifests)
    }
}

fn large_blobs(image: &CachedImage) -> impl Iterator<Item = Digest> {
    image.blobs.iter().filter(|(_, size)| **size >= LAYER_BYTES_MIN).map(|(digest, _)| digest.clone())
}

fn push_new(list: &mut Vec<Digest>, digest: Digest) {
    if !list.contains(&digest) {
        list.push(digest);
    }
}
