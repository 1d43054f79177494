//! The cipher of layers: AES-256 in counter mode, and HMAC-SHA256 of the ciphertext with the same key.
//!
//! The OCIcrypt format describes an encrypted layer with two JSON objects. The *private options* hold the layer's key,
//! and are stored encrypted in *key packets*. The *public options* are an unencrypted annotation of the layer.

use aws_lc_rs::cipher::{AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_oci::Digest;
use serde_json::Value;

use super::random;

const BLOCK_BYTES: usize = 16;

/// The secret of one layer: what OCIcrypt calls its private options.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct LayerKey {
    key: [u8; 32],
    /// The first counter block.
    nonce: [u8; BLOCK_BYTES],
    /// The digest of the plain layer, if the key packet states it.
    digest: Option<Digest>,
}

impl LayerKey {
    /// A new key for the layer with this digest.
    pub fn generate(plain: Digest) -> Self {
        Self { key: random(), nonce: random(), digest: Some(plain) }
    }

    /// Reads the content of a key packet. `public_nonce` is used only if the packet has no nonce, because anybody can
    /// change the public options, and the HMAC does not cover the nonce.
    pub(super) fn parse(options: &[u8], public_nonce: Option<[u8; BLOCK_BYTES]>) -> Option<Self> {
        let options: Value = serde_json::from_slice(options).ok()?;
        let nonce = match &options["cipheroptions"]["nonce"] {
            Value::Null => public_nonce?,
            nonce => decode(nonce)?,
        };
        let digest = options["digest"].as_str().filter(|digest| !digest.is_empty());
        Some(Self {
            key: decode(&options["symkey"])?,
            nonce,
            digest: digest.map(str::parse).transpose().ok()?,
        })
    }

    /// The content of a key packet.
    pub(super) fn options(&self) -> Vec<u8> {
        let key = STANDARD.encode(self.key);
        let nonce = STANDARD.encode(self.nonce);
        let digest = self.digest.as_ref().map_or("", Digest::as_str);
        format!(r#"{{"symkey":"{key}","digest":"{digest}","cipheroptions":{{"nonce":"{nonce}"}}}}"#)
            .into_bytes()
    }

    /// The digest of the plain layer, as stated by the tool that encrypted it.
    pub(super) fn digest(&self) -> Option<&Digest> {
        self.digest.as_ref()
    }

    /// Encrypts or decrypts the bytes that begin at `offset` of the layer.
    pub fn apply(&self, offset: u64, bytes: &mut [u8]) {
        let mut block = offset / BLOCK_BYTES as u64;
        let skipped = (offset % BLOCK_BYTES as u64) as usize;
        // `head` is the part before the next block boundary; it is empty if `offset` is at one.
        let bytes_to_boundary = (BLOCK_BYTES - skipped) % BLOCK_BYTES;
        let (head, rest) = bytes.split_at_mut(bytes_to_boundary.min(bytes.len()));
        if !head.is_empty() {
            let mut stream = [0; BLOCK_BYTES];
            self.apply_at_block(block, &mut stream);
            for (byte, mask) in head.iter_mut().zip(&stream[skipped..]) {
                *byte ^= mask;
            }
            block += 1;
        }
        self.apply_at_block(block, rest);
    }

    fn apply_at_block(&self, block: u64, bytes: &mut [u8]) {
        let counter = u128::from_be_bytes(self.nonce).wrapping_add(block.into()).to_be_bytes();
        UnboundCipherKey::new(&AES_256, &self.key)
            .and_then(EncryptingKey::ctr)
            .and_then(|key| key.less_safe_encrypt(bytes, EncryptionContext::Iv128(counter.into())))
            .expect("the key and the counter have the sizes of AES-256");
    }

    /// Derives an independent key, for data that must be as secret as the layer.
    #[must_use]
    pub fn derive(&self, purpose: &[u8]) -> Self {
        // Do not use the layer's key directly as the HMAC key, because it also authenticates the ciphertext, which an
        // attacker may choose. The input here is longer than a SHA-256 block, so HMAC hashes it first.
        let key = hmac::Key::new(
            hmac::HMAC_SHA256,
            &[b"dockless derived key", &self.key[..], &self.nonce].concat(),
        );
        let key = hmac::sign(&key, purpose).as_ref().try_into().expect("the length of SHA-256");
        Self { key, nonce: [0; BLOCK_BYTES], digest: None }
    }

    /// The HMAC of `bytes`.
    pub fn authenticate(&self, bytes: &[u8]) -> [u8; 32] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.key), bytes);
        tag.as_ref().try_into().expect("the length of SHA-256")
    }

    /// Whether `tag` is the HMAC of `bytes`. The comparison takes constant time.
    pub fn has_authenticated(&self, bytes: &[u8], tag: &[u8]) -> bool {
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, &self.key), bytes, tag).is_ok()
    }

    /// Begins the HMAC of the ciphertext.
    pub fn mac(&self) -> Mac {
        Mac(Box::new(hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.key))))
    }
}

impl std::fmt::Debug for LayerKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LayerKey").finish_non_exhaustive()
    }
}

/// The HMAC of an encrypted layer, while it is computed.
pub struct Mac(Box<hmac::Context>);

impl Mac {
    /// Takes the next bytes of the ciphertext.
    pub fn update(&mut self, ciphertext: &[u8]) {
        self.0.update(ciphertext);
    }

    pub(super) fn finish(self) -> hmac::Tag {
        self.0.sign()
    }
}

/// Decodes a JSON string that holds exactly `N` bytes in base64.
pub(super) fn decode<const N: usize>(value: &Value) -> Option<[u8; N]> {
    STANDARD.decode(value.as_str()?).ok()?.try_into().ok()
}
