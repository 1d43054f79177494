//! Verifies an encrypted layer once, and decrypts any range of the layer while that range is sent to a client.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_local::{BlobBody, BlobContent, Error};
use dockless_oci::Digest;
use dockless_oci::digest::{Algorithm, Hasher};
use dockless_runtime::{Runtime, async_trait};
use dockless_store::{Blob, BlobRead, StoreError};
use dockless_trust::encryption::{EncryptedLayer, LayerKey};
use futures_util::future::join;

/// The number of bytes that are hashed in one step: enough to make the hand-off to another thread cheap.
const BATCH_BYTES: usize = 2 << 20;

/// An encrypted layer with its key.
pub(crate) struct Layer {
    pub(crate) encrypted: EncryptedLayer,
    pub(crate) key: LayerKey,
    /// The layer's digest after decryption, if it is known in advance.
    pub(crate) expected: Option<Digest>,
}

/// The cache key of a verification, with all of its inputs: the ciphertext's digest, the HMAC, the layer's key and the
/// expected digest.
pub(crate) type LayerId = (Digest, [u8; 32], LayerKey, Option<Digest>);

impl Layer {
    pub(crate) fn encrypted_digest(&self) -> &Digest {
        &self.encrypted.descriptor().digest
    }

    /// Reads the whole layer, verifies its HMAC and digest, and returns the decrypted digest. The outer error means
    /// that reading failed, and the inner error means that the verification failed.
    pub(crate) async fn read_all(
        &self,
        runtime: &Runtime,
        content: &BlobContent,
    ) -> Result<Result<Digest, Error>, Error> {
        let algorithm = self.expected.as_ref().map_or(Algorithm::Sha256, Digest::algorithm);
        let mut mac = self.key.mac();
        let mut hasher = Hasher::new(algorithm);
        let mut offset = 0;
        if let BlobBody::File(blob) = &content.body {
            blob.will_read(0..content.size);
        }
        while offset < content.size {
            let start = offset;
            let mut pieces = Vec::new();
            while offset < content.size && offset - start < BATCH_BYTES as u64 {
                let piece = content.read(offset).await?;
                offset += piece.len() as u64;
                pieces.push(piece);
            }
            // Compute the HMAC of the ciphertext and the digest of the plaintext in parallel.
            let ciphertext = pieces.clone();
            let key = self.key.clone();
            let authenticate = move || {
                for piece in &ciphertext {
                    mac.update(piece);
                }
                mac
            };
            let hash = move || {
                let mut piece_offset = start;
                for piece in &pieces {
                    hasher.update(&decrypt(&key, piece_offset, piece));
                    piece_offset += piece.len() as u64;
                }
                hasher
            };
            let (authenticated, hashed) = join(
                runtime.blocking("HMAC of a layer", authenticate),
                runtime.blocking("digest of a layer", hash),
            )
            .await;
            (mac, hasher) = (authenticated?, hashed?);
        }
        let digest = hasher.finish();
        Ok(self.encrypted.verify(mac, &digest, self.expected.as_ref()).map(|()| digest).map_err(Error::from))
    }

    /// Wraps this layer's ciphertext in a reader that decrypts it.
    pub(crate) fn decrypt(&self, content: BlobContent) -> BlobContent {
        let ciphertext = match content.body {
            BlobBody::Cached(bytes) => bytes.into(),
            BlobBody::File(blob) => blob,
        };
        let reader = Arc::new(Decrypting { ciphertext, key: self.key.clone() });
        BlobContent { size: content.size, body: BlobBody::File(Blob::new(content.size, reader)) }
    }
}

/// Decrypts bytes that start at `offset` in the layer.
fn decrypt(key: &LayerKey, offset: u64, ciphertext: &[u8]) -> Bytes {
    let mut bytes = BytesMut::from(ciphertext);
    key.apply(offset, &mut bytes);
    bytes.freeze()
}

/// Decrypts a blob as it is read. The ciphertext is checked against its digest, like any blob.
struct Decrypting {
    ciphertext: Blob,
    key: LayerKey,
}

#[async_trait]
impl BlobRead for Decrypting {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        Some(self.ciphertext.try_read(offset, max)?.map(|bytes| decrypt(&self.key, offset, &bytes)))
    }

    fn will_read(&self, range: Range<u64>) {
        self.ciphertext.will_read(range);
    }

    fn verifies_ranges(&self) -> bool {
        self.ciphertext.verifies_ranges()
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        Ok(decrypt(&self.key, offset, &self.ciphertext.read(offset, max).await?))
    }
}
