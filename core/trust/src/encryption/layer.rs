//! The descriptor of an encrypted layer: its media type, and the annotations with the HMAC and the key packets. A *key
//! packet* is a copy of the layer's key that is encrypted for some recipients.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_PAD_INDIFFERENT};
use dockless_oci::{Descriptor, Digest, media_type};
use serde::Serialize;
use serde_json::Value;

use super::cipher::{LayerKey, Mac, decode};
use super::{EncryptionError, jwe, openpgp, pkcs7};

const SUFFIX: &str = "+encrypted";
/// The prefix of all annotations that encryption adds.
const ANNOTATIONS: &str = "org.opencontainers.image.enc.";
/// The annotation that states the cipher and the HMAC, as JSON in base64.
const PUBLIC_OPTIONS: &str = "org.opencontainers.image.enc.pubopts";
/// The prefix of the annotations with key packets. The name ends with the scheme, and the value is a comma-separated
/// list of packets in base64.
const KEYS: &str = "org.opencontainers.image.enc.keys.";
const CIPHER: &str = "AES_256_CTR_HMAC_SHA256";

/// The maximum number of key packets of a layer. Each run of an encryption tool adds one packet per scheme, and opening
/// a packet may start an external program (a key provider).
const PACKETS_MAX: usize = 64;

/// The maximum number of recipients that an error names.
const NAMED_MAX: usize = 5;

/// Whether a layer of this media type is encrypted.
pub fn is_encrypted(media_type: &str) -> bool {
    media_type.ends_with(SUFFIX)
}

/// The media type that a layer has after encryption; `None` if clients cannot decrypt layers of its type.
pub fn encrypted_type(plain: &str) -> Option<String> {
    let plain = match plain {
        media_type::OCI_LAYER | "application/vnd.docker.image.rootfs.diff.tar" => media_type::OCI_LAYER,
        media_type::OCI_LAYER_GZIP | media_type::DOCKER_LAYER => media_type::OCI_LAYER_GZIP,
        media_type::OCI_LAYER_ZSTD => media_type::OCI_LAYER_ZSTD,
        _ => return None,
    };
    Some(format!("{plain}{SUFFIX}"))
}

/// The key of a layer, encrypted for some recipients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Packet {
    /// `jwe`, `pkcs7`, `pgp`, `pkcs11` or `provider.NAME`.
    pub scheme: String,
    pub bytes: Vec<u8>,
}

/// Somebody who can decrypt a layer, as far as a key packet tells.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Recipient {
    /// `jwe`, `pkcs7`, `pgp`, `pkcs11` or `provider`.
    pub scheme: String,
    /// The kind or the name of the key. Whoever wrote the manifest chose this text.
    pub key: String,
}

#[derive(Clone, Debug)]
pub struct EncryptedLayer {
    descriptor: Descriptor,
    hmac: [u8; 32],
    pub(super) public_nonce: Option<[u8; 16]>,
    pub(super) packets: Vec<Packet>,
}

impl EncryptedLayer {
    /// Reads the annotations of a layer; `None` if it is not encrypted.
    pub fn parse(descriptor: &Descriptor) -> Result<Option<Self>, EncryptionError> {
        if !is_encrypted(&descriptor.media_type) {
            return Ok(None);
        }
        let invalid = |why: &str| EncryptionError::Invalid(format!("layer {} {why}", descriptor.digest));
        let options = descriptor.annotations.as_ref().and_then(|all| all.get(PUBLIC_OPTIONS));
        let options = options.ok_or_else(|| {
            invalid(&format!("lacks the annotation {PUBLIC_OPTIONS}; a tool may have dropped it in a copy"))
        })?;
        let options = STANDARD_PAD_INDIFFERENT.decode(options).ok();
        let options: Value = options
            .and_then(|options| serde_json::from_slice(&options).ok())
            .ok_or_else(|| invalid(&format!("has a damaged annotation {PUBLIC_OPTIONS}")))?;
        if options["cipher"] != CIPHER {
            return Err(invalid(&format!("is encrypted with another cipher than {CIPHER}")));
        }
        let hmac = decode(&options["hmac"]).ok_or_else(|| invalid("has no valid HMAC"))?;
        let mut packets = Vec::new();
        for (name, value) in descriptor.annotations.iter().flatten() {
            let Some(scheme) = name.strip_prefix(KEYS) else { continue };
            for packet in value.split(',').filter(|packet| !packet.is_empty()) {
                if packets.len() == PACKETS_MAX {
                    return Err(invalid(&format!("has more than {PACKETS_MAX} key packets")));
                }
                let bytes = STANDARD_PAD_INDIFFERENT.decode(packet);
                let bytes = bytes.map_err(|_| invalid("has a key packet that is not base64"))?;
                packets.push(Packet { scheme: scheme.to_owned(), bytes });
            }
        }
        if packets.is_empty() {
            return Err(invalid("has no key packet, so nobody can decrypt it"));
        }
        let public_nonce = decode(&options["cipheroptions"]["nonce"]);
        Ok(Some(Self { descriptor: descriptor.clone(), hmac, public_nonce, packets }))
    }

    /// Describes the layer `plain` after encryption. The result has no key packets yet. `digest` and `mac` are those of
    /// the ciphertext.
    pub fn new(plain: &Descriptor, media_type: String, digest: Digest, mac: Mac) -> Self {
        let hmac: [u8; 32] = mac.finish().as_ref().try_into().expect("the length of SHA-256");
        let options =
            format!(r#"{{"cipher":"{CIPHER}","hmac":"{}","cipheroptions":{{}}}}"#, STANDARD.encode(hmac));
        let mut descriptor = Descriptor { media_type, digest, ..without_keys(plain) };
        descriptor
            .annotations
            .get_or_insert_default()
            .insert(PUBLIC_OPTIONS.into(), STANDARD.encode(options));
        Self { descriptor, hmac, public_nonce: None, packets: Vec::new() }
    }

    pub(super) fn add(&mut self, packet: Packet) -> Result<(), EncryptionError> {
        if self.packets.len() == PACKETS_MAX {
            let layer = &self.descriptor.digest;
            return Err(EncryptionError::Invalid(format!(
                "layer {layer} has {PACKETS_MAX} key packets already; decrypt the image and encrypt it again"
            )));
        }
        let annotations = self.descriptor.annotations.get_or_insert_default();
        let value = annotations.entry(format!("{KEYS}{}", packet.scheme)).or_default();
        if !value.is_empty() {
            value.push(',');
        }
        STANDARD.encode_string(&packet.bytes, value);
        self.packets.push(packet);
        Ok(())
    }

    pub fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    /// The HMAC that the layer's annotations state.
    pub fn hmac(&self) -> [u8; 32] {
        self.hmac
    }

    /// The descriptor of the decrypted layer. `digest` is the digest of the decrypted bytes.
    pub fn decrypted(&self, digest: Digest) -> Descriptor {
        let media_type = self.plain_type().to_owned();
        Descriptor { media_type, digest, ..without_keys(&self.descriptor) }
    }

    fn plain_type(&self) -> &str {
        self.descriptor.media_type.strip_suffix(SUFFIX).unwrap_or_default()
    }

    /// The digest of the decrypted layer, if `key` states it.
    ///
    /// podman and buildah compress a layer before they encrypt it, but state its uncompressed digest. Such a digest is
    /// among the image's `diff_ids`, and is ignored.
    pub fn plain_digest(&self, key: &LayerKey, diff_ids: &[Digest]) -> Option<Digest> {
        let is_compressed = !self.plain_type().ends_with(".tar");
        key.digest().filter(|stated| !(is_compressed && diff_ids.contains(stated))).cloned()
    }

    /// Checks a layer that was read to its end: `mac` has seen the ciphertext, and `found` is the digest of the
    /// decrypted bytes. `expected` is the result of [`EncryptedLayer::plain_digest`].
    pub fn verify(&self, mac: Mac, found: &Digest, expected: Option<&Digest>) -> Result<(), EncryptionError> {
        let layer = self.descriptor.digest.clone();
        if verify_slices_are_equal(mac.finish().as_ref(), &self.hmac).is_err() {
            return Err(EncryptionError::Changed(layer));
        }
        match expected {
            Some(expected) if expected != found => {
                Err(EncryptionError::OtherDigest { layer, expected: expected.clone(), found: found.clone() })
            }
            _ => Ok(()),
        }
    }

    pub fn recipients(&self) -> Vec<Recipient> {
        let mut recipients = Vec::new();
        for Packet { scheme, bytes } in &self.packets {
            // The scheme of a key provider has the form `provider.NAME`. Other schemes have no name.
            let (scheme, name) = scheme.split_once('.').unwrap_or((scheme.as_str(), "unknown key"));
            let keys = match scheme {
                "jwe" => jwe::describe(bytes),
                "pkcs7" => pkcs7::describe(bytes),
                "pgp" => openpgp::describe(bytes),
                _ => Some(vec![name.to_owned()]),
            };
            let keys = keys.unwrap_or_else(|| vec!["damaged key packet".to_owned()]);
            recipients.extend(
                keys.into_iter().map(|key| Recipient { scheme: printable(scheme), key: printable(&key) }),
            );
        }
        recipients
    }

    /// Lists the first few recipients for an error message.
    pub(super) fn recipient_names(&self) -> String {
        let all = self.recipients();
        let mut names: Vec<_> = all
            .iter()
            .take(NAMED_MAX)
            .map(|recipient| format!("{} ({})", recipient.scheme, recipient.key))
            .collect();
        if all.len() > NAMED_MAX {
            names.push(format!("{} more", all.len() - NAMED_MAX));
        }
        names.join(", ")
    }
}

/// A copy of the descriptor without the annotations that encryption adds.
fn without_keys(descriptor: &Descriptor) -> Descriptor {
    let mut annotations = descriptor.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| !name.starts_with(ANNOTATIONS));
    Descriptor { annotations: Some(annotations).filter(|all| !all.is_empty()), ..descriptor.clone() }
}

/// Shortens untrusted text and replaces its control characters, so that it is safe to print in a terminal.
pub(super) fn printable(text: &str) -> String {
    text.trim().chars().map(|char| if char.is_control() { ' ' } else { char }).take(300).collect()
}
