//! Encrypts the metadata snapshots that are saved in a bucket, and the changes that follow them.
//!
//! A snapshot is a random salt, followed by chunks that are each sealed with AES-256-GCM. The key is derived from the
//! operator's secret and the salt by HKDF-SHA256. The nonce consists of the number of the chunk and a flag for the last
//! chunk, so chunks cannot be reordered or cut off unnoticed.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use bytes::Bytes;
use dockless_runtime::{Entropy, async_trait};

use super::read_part;
use crate::blob::{Blob, BlobRead};
use crate::error::StoreError;

pub(super) const SALT_BYTES: u64 = 32;
const CHUNK_BYTES: u64 = 64 << 10;
const TAG_BYTES: u64 = 16;
/// The size of an encrypted chunk, including its authentication tag.
pub(super) const SEALED_BYTES: u64 = CHUNK_BYTES + TAG_BYTES;

/// The secret with which snapshots are encrypted.
#[derive(Clone, PartialEq, Eq)]
pub struct MetadataKey(String);

impl fmt::Debug for MetadataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetadataKey").finish_non_exhaustive()
    }
}

impl MetadataKey {
    /// The minimum length of the secret. There is no key stretching, so the secret must be random.
    pub const CHARS_MIN: usize = 32;

    /// `None` if the secret is too short.
    #[must_use]
    pub fn new(secret: String) -> Option<Self> {
        (secret.chars().count() >= Self::CHARS_MIN).then_some(Self(secret))
    }

    /// The cipher of the snapshot that begins with `salt` and has `size` bytes, including the salt.
    pub(super) fn cipher(&self, salt: &[u8], size: u64) -> Cipher {
        let secret = Salt::new(HKDF_SHA256, salt).extract(self.0.as_bytes());
        let key = secret.expand(&[b"dockless metadata 1"], &AES_256_GCM).expect("one key is not too long");
        let chunks = size.saturating_sub(SALT_BYTES).div_ceil(SEALED_BYTES);
        Cipher { key: LessSafeKey::new(UnboundKey::from(key)), chunks }
    }

    /// The encrypted form of `plain`, which must not be empty. The chunks are encrypted on demand, as the result is
    /// read.
    pub(super) fn encrypt(&self, entropy: &dyn Entropy, plain: Blob) -> Blob {
        let mut salt = vec![0; SALT_BYTES as usize];
        entropy.fill(&mut salt);
        let size = sealed_size(plain.size);
        Blob::new(size, Arc::new(Encrypting { cipher: self.cipher(&salt, size), salt: salt.into(), plain }))
    }

    /// As [`MetadataKey::encrypt`], in memory.
    pub(super) fn seal(&self, entropy: &dyn Entropy, plain: &[u8]) -> Result<Vec<u8>, StoreError> {
        let mut sealed = vec![0; SALT_BYTES as usize];
        entropy.fill(&mut sealed);
        let cipher = self.cipher(&sealed, sealed_size(plain.len() as u64));
        for (chunk, number) in plain.chunks(CHUNK_BYTES as usize).zip(0..) {
            sealed.extend(cipher.seal(number, chunk.to_vec())?);
        }
        Ok(sealed)
    }

    /// Decrypts `sealed`, which is an object of `size` bytes or its first chunks. `None` if the key is wrong or a byte
    /// was changed.
    pub(super) fn open(&self, sealed: &[u8], size: u64) -> Option<Vec<u8>> {
        let (salt, chunks) = sealed.split_at_checked(SALT_BYTES as usize)?;
        self.cipher(salt, size).decrypt(SALT_BYTES, chunks)
    }
}

fn sealed_size(plain: u64) -> u64 {
    SALT_BYTES + plain + plain.div_ceil(CHUNK_BYTES) * TAG_BYTES
}

/// Seals and opens the chunks of one snapshot.
pub(super) struct Cipher {
    key: LessSafeKey,
    chunks: u64,
}

impl Cipher {
    fn nonce(&self, chunk: u64) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&chunk.to_be_bytes());
        nonce[8] = u8::from(chunk + 1 == self.chunks);
        Nonce::assume_unique_for_key(nonce)
    }

    fn seal(&self, number: u64, mut chunk: Vec<u8>) -> Result<Vec<u8>, StoreError> {
        self.key
            .seal_in_place_append_tag(self.nonce(number), Aad::empty(), &mut chunk)
            .map_err(|_| StoreError::Io("cannot encrypt the metadata".to_owned()))?;
        Ok(chunk)
    }

    /// Decrypts `sealed`, which consists of complete chunks and begins at `offset` in the snapshot. Returns `None` if
    /// the key is wrong or a byte was changed.
    pub(super) fn decrypt(&self, offset: u64, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut plain = Vec::with_capacity(sealed.len());
        for (sealed, number) in
            sealed.chunks(SEALED_BYTES as usize).zip((offset - SALT_BYTES) / SEALED_BYTES..)
        {
            let mut chunk = sealed.to_vec();
            plain.extend_from_slice(
                self.key.open_in_place(self.nonce(number), Aad::empty(), &mut chunk).ok()?,
            );
        }
        Some(plain)
    }
}

/// Reads as an encrypted snapshot: first the salt, then the sealed chunks of `plain`.
struct Encrypting {
    cipher: Cipher,
    salt: Bytes,
    plain: Blob,
}

#[async_trait]
impl BlobRead for Encrypting {
    fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
        None
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let (bytes, from) = match offset.checked_sub(SALT_BYTES) {
            None => (self.salt.clone(), offset as usize),
            Some(offset) => {
                let number = offset / SEALED_BYTES;
                let chunk = read_part(&self.plain, number * CHUNK_BYTES, CHUNK_BYTES, None).await?;
                (self.cipher.seal(number, chunk.to_vec())?.into(), (offset % SEALED_BYTES) as usize)
            }
        };
        Ok(bytes.slice(from..bytes.len().min(from + max)))
    }
}

#[cfg(test)]
mod tests {
    use dockless_oci::Digest;
    use dockless_runtime::simulation::Simulation;

    use super::*;
    use crate::{BlobStore as _, MemoryStore};

    #[test]
    fn only_the_whole_unchanged_snapshot_is_decrypted_and_only_with_its_key() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        let [key, other] = ["a", "b"].map(|letter| MetadataKey::new(letter.repeat(32)).unwrap());
        let decrypt = |key: &MetadataKey, bytes: &[u8]| {
            let (salt, sealed) = bytes.split_at(SALT_BYTES as usize);
            key.cipher(salt, bytes.len() as u64).decrypt(SALT_BYTES, sealed)
        };
        for size in [CHUNK_BYTES + 1, 2 * CHUNK_BYTES] {
            let plain = Bytes::from(vec![7; size as usize]);
            let encrypted = simulation.block_on(async {
                let store = MemoryStore::new(runtime.clone(), crate::Settings::default());
                let digest = Digest::sha256(&plain);
                store.store(&digest, plain.clone()).await.unwrap();
                let blob = key.encrypt(&*runtime.entropy, store.open(&digest).await.unwrap().unwrap());
                // The parts of an upload need not end at chunk boundaries.
                let first = read_part(&blob, 0, 1_000, None).await.unwrap();
                [first, read_part(&blob, 1_000, blob.size, None).await.unwrap()].concat()
            });
            assert_eq!(decrypt(&key, &encrypted).as_deref(), Some(&plain[..]));
            assert_eq!(decrypt(&other, &encrypted), None);
            let sealed = key.seal(&*runtime.entropy, &plain).unwrap();
            assert_eq!(key.open(&sealed, sealed.len() as u64).as_deref(), Some(&plain[..]));
            assert_eq!(decrypt(&key, &encrypted[..(SALT_BYTES + SEALED_BYTES) as usize]), None);
            let mut changed = encrypted.clone();
            changed[100] ^= 1;
            assert_eq!(decrypt(&key, &changed), None);
        }
        assert_eq!(MetadataKey::new("a".repeat(31)), None);
    }
}
