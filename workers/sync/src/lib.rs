//! Regularly fetches images of mirrored registries.

use std::time::Duration;

use dockless_oci::Reference;
use dockless_registry::{Error, ImagePattern, Matches, Registry, Selection};
use dockless_runtime::Runtime;

/// Fetches the images now, and again after each `pause`. Never ends.
pub async fn run(
    registry: Registry,
    runtime: Runtime,
    images: Vec<ImagePattern>,
    selection: Selection,
    pause: Duration,
) {
    loop {
        fetch(&registry, &images, &selection).await;
        runtime.clock.sleep(pause).await;
    }
}

/// Fetches the images once. Errors are logged, and the images are tried again next time.
async fn fetch(registry: &Registry, patterns: &[ImagePattern], selection: &Selection) {
    for pattern in patterns {
        let Matches { images, unlisted } = match registry.matching_images(pattern).await {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(images = pattern.repositories.as_str(), %error, "cannot list the images to fetch");
                continue;
            }
        };
        if images.is_empty() && unlisted.is_empty() {
            let (repositories, tags) = (pattern.repositories.as_str(), pattern.tags.as_str());
            tracing::warn!(repositories, tags, "no image matches a pattern of `sync`");
        }
        for error in unlisted {
            tracing::warn!(images = pattern.repositories.as_str(), error, "cannot list the images to fetch");
        }
        for (repository, tag) in images {
            match registry.prefetch(&repository, &Reference::Tag(tag.clone()), selection).await {
                Ok(0) => {}
                Ok(bytes) => tracing::info!(%repository, %tag, bytes, "fetched an image"),
                Err(Error::ManifestUnknown) => {
                    tracing::warn!(%repository, %tag, "the image to fetch does not exist")
                }
                Err(error) => {
                    tracing::warn!(%repository, %tag, %error, "cannot fetch an image completely; the next sync tries again")
                }
            }
        }
    }
}
