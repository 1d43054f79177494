//! Keeps the index and the cached spans (fetched parts) of an encrypted layer as secret as the layer.
//!
//! The index file of such a layer consists of a 32-byte tag, followed by the index encrypted with AES-256-CTR. The tag
//! is the HMAC of the plain index, and the key for AES is derived from the tag (as with a synthetic IV). All keys are
//! derived from the layer's key.

use bytes::{Bytes, BytesMut};
use dockless_index::{IndexError, LayerIndex};
use dockless_oci::hex;
use dockless_trust::encryption::LayerKey;

const TAG_BYTES: usize = 32;

/// A stream cipher for the bytes of a file. Without a key, it leaves the bytes unchanged.
#[derive(Clone, Default)]
pub(crate) struct Cipher(pub(crate) Option<LayerKey>);

impl Cipher {
    /// Encrypts or decrypts the bytes at `offset`.
    pub(crate) fn apply(&self, offset: u64, bytes: Bytes) -> Bytes {
        let Some(key) = &self.0 else { return bytes };
        let mut bytes = BytesMut::from(bytes);
        key.apply(offset, &mut bytes);
        bytes.freeze()
    }

    /// Derives an independent cipher for another file, which `purpose` identifies.
    pub(crate) fn derive(&self, purpose: &[u8]) -> Self {
        Self(self.0.as_ref().map(|key| key.derive(purpose)))
    }

    /// An id of the key, which distinguishes indexes that were encrypted with different keys. The id reveals nothing
    /// about the key.
    pub(crate) fn id(&self) -> Option<String> {
        Some(hex::encode(&self.0.as_ref()?.derive(b"id").authenticate(&[])[..16]))
    }

    /// Converts an index into the form that is stored and sent: encrypted if there is a key, and otherwise unchanged.
    pub(crate) fn seal(&self, index: Vec<u8>) -> Bytes {
        let Some(key) = &self.0 else { return index.into() };
        let tag = key.derive(b"index").authenticate(&index);
        [&tag[..], &self.derive(&tag).apply(0, index.into())].concat().into()
    }

    /// Verifies a stored index, and decodes its head.
    pub(crate) fn open(&self, file: &Bytes) -> Result<OpenedIndex, IndexError> {
        let Some(key) = &self.0 else {
            return Ok(OpenedIndex { head: LayerIndex::decode(file)?, start: 0, cipher: Self(None) });
        };
        let tag = file.get(..TAG_BYTES).ok_or(IndexError::Damaged)?;
        let cipher = self.derive(tag);
        let index = cipher.apply(0, file.slice(TAG_BYTES..));
        if !key.derive(b"index").has_authenticated(&index, tag) {
            return Err(IndexError::Damaged);
        }
        Ok(OpenedIndex { head: LayerIndex::decode(&index)?, start: TAG_BYTES as u64, cipher })
    }
}

/// The decoded head of an index, with the offset and the cipher that are needed to read the rest of the index file.
pub(crate) struct OpenedIndex {
    pub(crate) head: LayerIndex,
    /// Where the index begins in the file.
    pub(crate) start: u64,
    pub(crate) cipher: Cipher,
}
