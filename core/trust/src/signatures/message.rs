//! The content that a Sigstore signature covers. This is either bytes that are stored with the signature, or an image
//! manifest. For a manifest, only the digest is available.

use dockless_oci::Digest;

use super::algorithm::{self, Hash};
use crate::keys::PublicKey;

/// The content that was signed.
pub(super) enum Message<'a> {
    /// The payload of a signature that cosign stores under the tag `sha256-HEX.sig`.
    Payload(&'a [u8]),
    /// A DSSE envelope: its payload, and the encoded form of the payload that the signature covers.
    Envelope { payload: &'a [u8], encoded: Vec<u8> },
    /// The manifest with this digest.
    Manifest(&'a Digest),
}

impl Message<'_> {
    pub(super) fn is_signed_by(&self, key: &PublicKey, signature: &[u8]) -> bool {
        match self {
            Self::Payload(bytes) => algorithm::verify_any_hash(key, bytes, signature),
            Self::Envelope { encoded, .. } => algorithm::verify_any_hash(key, encoded, signature),
            Self::Manifest(digest) => {
                algorithm::verify_digest(key, &Vec::from_iter(digest.bytes()), signature)
            }
        }
    }

    /// Whether `digest` is the digest of the signed bytes.
    pub(super) fn has_digest(&self, digest: &[u8]) -> bool {
        match self {
            Self::Payload(bytes) => is_digest_of(digest, bytes),
            Self::Envelope { encoded, .. } => is_digest_of(digest, encoded),
            Self::Manifest(manifest) => manifest.bytes().eq(digest.iter().copied()),
        }
    }

    /// Whether this is an envelope whose payload has `digest`.
    pub(super) fn has_payload_digest(&self, digest: &[u8]) -> bool {
        matches!(self, Self::Envelope { payload, .. } if is_digest_of(digest, payload))
    }
}

fn is_digest_of(digest: &[u8], bytes: &[u8]) -> bool {
    Hash::with_length(digest.len()).is_some_and(|hash| hash.of(bytes) == digest)
}
