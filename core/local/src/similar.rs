//! Guesses from manifests which layers are similar. A delta rebuilds a layer (the target) from a similar one (the base).

use std::cmp::Reverse;
use std::collections::HashSet;

use dockless_meta::View;
use dockless_oci::{Descriptor, Digest, ImageManifest, RepositoryName, media_type};
use dockless_trust::encryption::is_encrypted;

use crate::error::Error;

/// The maximum size of a manifest that is read. An image manifest has a few KiB.
const MANIFEST_BYTES_MAX: u64 = 64 << 10;

/// A base is at most this many times larger or smaller than its target. Indexing a larger base would take more time
/// than the delta saves.
const SIZE_FACTOR_MAX: u64 = 8;

/// The layers of `earlier` images from which `layer` of the image `new` may be patched, the most promising first. Each
/// earlier image comes with a timestamp in any unit.
///
/// A rebuilt layer keeps its position, counted from either end, and roughly its size. Among the layers that match, the
/// newest has changed least, and other nodes probably choose it as their base too.
#[must_use]
pub fn similar_layers(
    new: &ImageManifest,
    layer: &Digest,
    earlier: &[(u64, ImageManifest)],
) -> Vec<Descriptor> {
    let mut layers = new.layers.iter().enumerate();
    let Some((place, wanted)) =
        layers.find(|(_, descriptor)| descriptor.digest == *layer && is_patchable(descriptor))
    else {
        return Vec::new();
    };
    let new_layers: HashSet<&Digest> = new.layers.iter().map(|descriptor| &descriptor.digest).collect();
    let mut ranked = Vec::new();
    for (time, image) in earlier {
        for (base_place, base) in image.layers.iter().enumerate() {
            let is_alike = is_patchable(base)
                && compression(base) == compression(wanted)
                && have_similar_sizes(base.size, wanted.size);
            if is_alike && !new_layers.contains(&base.digest) {
                let has_moved =
                    base_place != place && image.layers.len() - base_place != new.layers.len() - place;
                let size_difference = base.size.abs_diff(wanted.size);
                let is_resized = size_difference > wanted.size / 4;
                // The lowest rank is the best.
                let rank = (is_resized, has_moved, Reverse(*time), size_difference);
                ranked.push((rank, base));
            }
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut seen = HashSet::new();
    ranked.into_iter().filter(|(_, base)| seen.insert(&base.digest)).map(|(_, base)| base.clone()).collect()
}

/// Whether a layer may be part of a delta. Encrypted layers are excluded, because a delta reveals both of its layers.
pub fn is_patchable(layer: &Descriptor) -> bool {
    layer.media_type.contains(".tar") && !is_encrypted(&layer.media_type)
}

fn compression(layer: &Descriptor) -> Option<&'static str> {
    ["gzip", "zstd"].into_iter().find(|name| layer.media_type.ends_with(name))
}

/// Whether one of two layers may be the base of the other, by their sizes.
pub fn have_similar_sizes(one: u64, other: u64) -> bool {
    one.max(other) / SIZE_FACTOR_MAX <= one.min(other)
}

/// Reads an image manifest; `None` if it is missing, too large, an index, or cannot be parsed.
pub fn read_image(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<ImageManifest>, Error> {
    let head = view.manifest_head(repository, digest)?;
    if head.is_none_or(|head| head.size > MANIFEST_BYTES_MAX || media_type::is_index(&head.media_type)) {
        return Ok(None);
    }
    Ok(view
        .manifest_record(repository, digest)?
        .and_then(|record| serde_json::from_slice(&record.bytes).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(name: &str, size: u64) -> Descriptor {
        Descriptor::new(media_type::OCI_LAYER_GZIP, Digest::sha256(name.as_bytes()), size)
    }

    fn image(layers: &[&Descriptor]) -> ImageManifest {
        ImageManifest::artifact("a/b", layer("config", 1), layers.iter().copied().cloned().collect())
    }

    #[test]
    fn the_newest_layer_of_the_same_place_and_size_comes_first() {
        let system = layer("system", 1_000);
        let app = layer("app 4", 1_000);
        let [first, second, shrunk] = [layer("app 1", 1_000), layer("app 2", 900), layer("app 3", 500)];
        let other = layer("other system", 1_000);
        let tiny = layer("tiny", 10);
        let earlier = [
            (1, image(&[&system, &first])),
            (2, image(&[&system, &tiny, &second])),
            (3, image(&[&other, &shrunk])),
            (4, image(&[&system, &app])),
        ];
        let similar = similar_layers(&image(&[&system, &app]), &app.digest, &earlier);
        assert_eq!(similar, [second, first, other, shrunk]);
    }

    #[test]
    fn encrypted_and_differently_compressed_layers_are_never_paired() {
        let typed =
            |name, media_type: &str| Descriptor { media_type: media_type.to_owned(), ..layer(name, 1_000) };
        let encrypted = format!("{}+encrypted", media_type::OCI_LAYER);
        let pairs = |new: &str, old: &str| {
            let new = typed("new", new);
            !similar_layers(&image(&[&new]), &new.digest, &[(1, image(&[&typed("old", old)]))]).is_empty()
        };
        assert!(pairs(media_type::OCI_LAYER_GZIP, media_type::DOCKER_LAYER));
        assert!(pairs(media_type::OCI_LAYER, media_type::OCI_LAYER));
        assert!(!pairs(media_type::OCI_LAYER_GZIP, media_type::OCI_LAYER_ZSTD));
        assert!(!pairs(&encrypted, media_type::OCI_LAYER) && !pairs(media_type::OCI_LAYER, &encrypted));
        assert!(!pairs(&encrypted, &encrypted));
    }
}
