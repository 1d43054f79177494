//! Caches what is known about encrypted images: their decrypted manifests, and the keys of their layers.

pub(crate) mod layer;
pub(crate) mod manifest;

use std::sync::Arc;

use dockless_local::Error;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Lru, SingleFlight};

use self::layer::LayerId;
use self::manifest::Image;

/// The maximum number of entries in the cache `images`. An entry takes a few KiB.
const IMAGES_MAX: usize = 4_096;
/// The maximum estimated size of all entries in the cache `images`.
const IMAGE_BYTES_MAX: u64 = 32 << 20;
/// The maximum number of entries in each of the caches `origins` and `verified`. An entry takes a few hundred bytes.
const LAYERS_MAX: usize = 32_768;

/// The maximum number of encrypted manifests that are remembered for one decrypted digest. One is not enough, because
/// images share layers, and the latest manifest may have been deleted.
const ORIGINS_MAX: usize = 4;

/// The caches for decrypted images. They are never written to disk, because they contain the keys of layers.
pub(crate) struct DecryptionCache {
    /// Decrypted images, by the digest of the encrypted manifest.
    pub(crate) images: Lru<(RepositoryName, Digest), Arc<Image>>,
    /// Maps the digest of a decrypted manifest or blob to the encrypted manifests that it was derived from (its
    /// *origins*), the latest first.
    origins: Lru<(RepositoryName, Digest), Vec<Digest>>,
    /// The result of each completed layer verification: the digest of the decrypted layer, or why the layer is refused.
    pub(crate) verified: Lru<LayerId, Result<Digest, Error>>,
    /// The running verifications. Concurrent requests for one layer share a verification.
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

    /// Records the manifest `encrypted` as the latest origin of the decrypted `digest`.
    pub(crate) fn note_origin(&self, repository: &RepositoryName, digest: &Digest, encrypted: &Digest) {
        let others = self.origins(repository, digest).into_iter().filter(|other| other != encrypted);
        let origins = [encrypted.clone()].into_iter().chain(others).take(ORIGINS_MAX).collect();
        self.origins.insert((repository.clone(), digest.clone()), origins);
    }
}
