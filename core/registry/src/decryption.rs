//! Caches what is known about encrypted images: their decrypted manifests, and the keys of their layers.

pub(crate) mod layer;
pub(crate) mod manifest;

use std::sync::Arc;

use dockless_local::Error;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Lru, SingleFlight};

use self::layer::LayerId;
use self::manifest::Image;

/// Cache sizes. An entry of `images` takes some KiB; the other caches take some hundred bytes for each layer.
const IMAGES_MAX: usize = 4_096;
const IMAGE_BYTES_MAX: u64 = 32 << 20;
const LAYERS_MAX: usize = 32_768;

/// The most encrypted manifests that are remembered for one digest. Images share layers, and the latest manifest may
/// have been deleted.
const ORIGINS_MAX: usize = 4;

/// What is remembered about decrypted images. Only in memory, since it holds the keys of layers.
pub(crate) struct DecryptionCache {
    /// Decrypted images, by the digest of the encrypted manifest.
    pub(crate) images: Lru<(RepositoryName, Digest), Arc<Image>>,
    /// The encrypted manifests behind the digest of a decrypted manifest or blob, the latest first.
    origins: Lru<(RepositoryName, Digest), Vec<Digest>>,
    /// The digests of decrypted layers that were read to their end, or why they are refused.
    pub(crate) verified: Lru<LayerId, Result<Digest, Error>>,
    pub(crate) verifying: SingleFlight<LayerId, Result<Digest, Error>>,
}

impl Default for DecryptionCache {
    fn default() -> Self {
        Self {
            images: Lru::with_cost(IMAGES_MAX, IMAGE_BYTES_MAX),
            origins: Lru::new(LAYERS_MAX),
            verified: Lru::new(LAYERS_MAX),
            verifying: SingleFlight::default(),
        }
    }
}

impl DecryptionCache {
    pub(crate) fn origins(&self, repository: &RepositoryName, digest: &Digest) -> Vec<Digest> {
        self.origins.get(&(repository.clone(), digest.clone())).unwrap_or_default()
    }

    pub(crate) fn note_origin(&self, repository: &RepositoryName, digest: &Digest, encrypted: &Digest) {
        let others = self.origins(repository, digest).into_iter().filter(|other| other != encrypted);
        let origins = [encrypted.clone()].into_iter().chain(others).take(ORIGINS_MAX).collect();
        self.origins.insert((repository.clone(), digest.clone()), origins);
    }
}
