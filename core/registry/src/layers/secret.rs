//! Keeps the index and the cached spans of an encrypted layer as secret as the layer.
//!
//! Its index file is a tag of 32 bytes, then the index in AES-256-CTR. The tag is the HMAC of the index, and selects the
//! cipher's key (synthetic IV). All keys are derived from the layer's.

use bytes::{Bytes, BytesMut};
use dockless_index::{IndexError, LayerIndex};
use dockless_oci::{Descriptor, hex};
use dockless_trust::encryption::{EncryptedLayer, LayerKey};

use crate::error::Error;
use crate::registry::Registry;
use crate::source::RequestContext;

const TAG_BYTES: usize = 32;

/// A stream cipher for the bytes of a file, or none.
#[derive(Clone, Default)]
pub(super) struct Cipher(pub(super) Option<LayerKey>);

impl Cipher {
    /// Encrypts or decrypts the bytes at `offset`.
    pub(super) fn apply(&self, offset: u64, bytes: Bytes) -> Bytes {
        let Some(key) = &self.0 else { return bytes };
        let mut bytes = BytesMut::from(bytes);
        key.apply(offset, &mut bytes);
        bytes.freeze()
    }

    /// The cipher for another file.
    pub(super) fn derive(&self, purpose: &[u8]) -> Self {
        Self(self.0.as_ref().map(|key| key.derive(purpose)))
    }

    /// Tells indexes for different keys apart, and reveals nothing about the key.
    pub(super) fn id(&self) -> Option<String> {
        Some(hex::encode(&self.0.as_ref()?.derive(b"id").authenticate(&[])[..16]))
    }

    /// An index as it is stored and sent.
    pub(super) fn seal(&self, index: Vec<u8>) -> Bytes {
        let Some(key) = &self.0 else { return index.into() };
        let tag = key.derive(b"index").authenticate(&index);
        [&tag[..], &self.derive(&tag).apply(0, index.into())].concat().into()
    }

    /// Checks a stored index.
    pub(super) fn open(&self, file: &Bytes) -> Result<OpenedIndex, IndexError> {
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

/// The head of an index, and how to read the rest from its file.
pub(super) struct OpenedIndex {
    pub(super) head: LayerIndex,
    /// Where the index begins in the file.
    pub(super) start: u64,
    pub(super) cipher: Cipher,
}

impl Registry {
    /// The cipher of a layer. The caller checks that the user may see it decrypted.
    pub(super) async fn cipher_of(
        &self,
        context: &RequestContext,
        layer: &Descriptor,
    ) -> Result<Cipher, Error> {
        let Some(encrypted) = EncryptedLayer::parse(layer)? else { return Ok(Cipher(None)) };
        let name = context.repository.as_str();
        let rule = self.settings().decryption.iter().find(|rule| rule.repositories.matches(name));
        let keys = rule.map(|rule| rule.keys.clone()).ok_or_else(|| {
            Error::Denied(format!(
                "the image is encrypted, and this node has no key for {name}: add a `[[decryption]]` rule"
            ))
        })?;
        Ok(Cipher(Some(self.local.runtime.blocking("unwrap a key", move || keys.unwrap(&encrypted)).await??)))
    }
}
