//! Regularly fetches images of mirrored registries.

use std::time::Duration;

use dockless_oci::Reference;
use dockless_registry::{Error, ImagePattern, Registry, Selection};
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
        let images = match registry.matching_images(pattern).await {
            Ok(images) => images,
            Err(error) => {
                tracing::warn!(images = pattern.repositories.as_str(), %error, "cannot list the images to fetch");
                continue;
            }
        };
        for (repository, tag) in images {
            match registry.prefetch(&repository, &Reference::Tag(tag.clone()), selection).await {
                Ok(0) => {}
                Ok(bytes) => tracing::info!(%repository, %tag, bytes, "fetched an image"),
                Err(Error::ManifestUnknown) => {
                    tracing::warn!(%repository, %tag, "the image to fetch does not exist")
                }
                Err(error) => tracing::warn!(%repository, %tag, %error, "an image was not fetched"),
            }
        }
    }
}
