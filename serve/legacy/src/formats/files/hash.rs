//! The hashes of a stored file.

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY as SHA1};
use dockless_oci::Digest;
use dockless_oci::digest::{Algorithm, Hasher};

/// Hashes a file in pieces.
pub struct FileHasher {
    sha256: Hasher,
    sha1: Context,
    size: u64,
}

/// What is known of a stored file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileHashes {
    /// The SHA-256 digest.
    pub digest: Digest,
    /// The SHA-1 hash in hexadecimal.
    pub sha1: String,
    /// The size in bytes.
    pub size: u64,
}

impl Default for FileHasher {
    fn default() -> Self {
        Self { sha256: Hasher::new(Algorithm::Sha256), sha1: Context::new(&SHA1), size: 0 }
    }
}

impl FileHasher {
    /// Takes the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.sha256.update(bytes);
        self.sha1.update(bytes);
        self.size += bytes.len() as u64;
    }

    #[must_use]
    pub fn finish(self) -> FileHashes {
        let sha1 = hex::encode(self.sha1.finish());
        FileHashes { digest: self.sha256.finish(), sha1, size: self.size }
    }
}
