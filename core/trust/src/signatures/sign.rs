//! Writes signatures, and the manifests that hold them.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use dockless_oci::{Descriptor, Digest, media_type};
use serde_json::{Value, json};

use super::algorithm::{self, Hash, Scheme};
use super::certificates::{CODE_SIGNING, check_code_signing, check_dates, parsed};
use super::{
    BUNDLE, BUNDLE_PREDICATE, COSIGN_PAYLOAD, Format, JWS, NOTARY, SIMPLE_SIGNING, SignError, cosign, date,
    key_name, notation,
};
use crate::der::{BIT_STRING, INTEGER, OCTET_STRING, OID, SEQUENCE, SET, encode};
use crate::keys::{Certificate, KeyKind, PrivateKey, to_pem};

/// The DER tag of a UTF-8 string. The next two constants are the tags of the two time formats.
const UTF8_STRING: u8 = 0x0c;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// An OCI manifest with one signature, and its blobs.
#[derive(Clone, Debug)]
pub struct Artifact {
    pub manifest: Bytes,
    /// The config and the layer of the manifest.
    pub blobs: [Bytes; 2],
}

impl Artifact {
    /// Wraps a GPG signature as a referrer of `image`, so that it is copied and garbage-collected like other
    /// signatures.
    pub fn simple_signing(image: &Descriptor, signature: Vec<u8>) -> Self {
        Self::referrer(image, SIMPLE_SIGNING, SIMPLE_SIGNING, signature, json!({}))
    }

    fn referrer(
        image: &Descriptor,
        kind: &str,
        layer_type: &str,
        layer: Vec<u8>,
        annotations: Value,
    ) -> Self {
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": media_type::OCI_MANIFEST,
            "artifactType": kind,
            "config": describe(media_type::OCI_EMPTY, b"{}"),
            "layers": [describe(layer_type, &layer)],
            "subject": image,
            "annotations": annotations,
        });
        Self { manifest: manifest.to_string().into(), blobs: [Bytes::from_static(b"{}"), layer.into()] }
    }
}

fn describe(media_type: &str, bytes: &[u8]) -> Descriptor {
    Descriptor::new(media_type, Digest::sha256(bytes), bytes.len() as u64)
}

/// A private key with its certificates.
#[derive(Debug)]
pub struct Signer {
    key: PrivateKey,
    /// The certificate of the key, followed by its issuers in order. May be empty.
    chain: Vec<Certificate>,
}

impl Signer {
    /// Creates a signer.
    ///
    /// `others` holds the certificate of the key and the certificates of its authorities, in any order. If `others` is
    /// empty, a self-signed certificate is derived from the key. The same key always gives the same certificate. `now`
    /// is in seconds since 1970.
    pub fn new(key: PrivateKey, mut others: Vec<Certificate>, now: i64) -> Result<Self, SignError> {
        if others.is_empty() {
            return Ok(Self { chain: Vec::from_iter(self_signed(&key)), key });
        }
        let leaf = others.iter().position(|certificate| certificate.public_key() == key.public_key());
        let mut chain = vec![others.remove(leaf.ok_or(SignError::OtherKey)?)];
        loop {
            let issuer = chain[chain.len() - 1].issuer_der();
            let Some(next) =
                others.iter().position(|certificate| parsed(certificate).subject().as_raw() == issuer)
            else {
                break;
            };
            chain.push(others.remove(next));
        }
        chain.iter().try_for_each(|certificate| check_dates(certificate, now))?;
        Ok(Self { key, chain })
    }

    /// The name by which verification reports the key.
    pub fn name(&self) -> String {
        key_name(self.key.public_key())
    }

    /// The certificate that notation must trust, in PEM.
    pub fn root_certificate(&self) -> Option<String> {
        Some(to_pem("CERTIFICATE", self.chain.last()?.der()))
    }

    /// Signs `image`. `name` is the image's repository, as clients address it.
    pub fn sign(
        &self,
        format: Format,
        name: &str,
        image: &Descriptor,
        now: i64,
    ) -> Result<Artifact, SignError> {
        match format {
            Format::CosignTag => self.cosign_payload(name, image),
            Format::CosignBundle => self.bundle(image, now),
            Format::Notation => self.notation(image, now),
            Format::Gpg => Err(SignError::Gpg),
        }
    }

    fn signature(&self, scheme: Scheme, hash: Hash, message: &[u8]) -> Result<Vec<u8>, SignError> {
        algorithm::sign(&self.key, scheme, hash, message).ok_or_else(|| SignError::Failed(self.key.kind()))
    }

    fn cosign_payload(&self, name: &str, image: &Descriptor) -> Result<Artifact, SignError> {
        let critical = json!({
            "identity": {"docker-reference": name},
            "image": {"docker-manifest-digest": image.digest},
            "type": cosign::PAYLOAD_TYPE,
        });
        let payload = json!({"critical": critical, "optional": null}).to_string();
        let signature = self.signature(Scheme::X509, Hash::Sha256, payload.as_bytes())?;
        let mut layer = describe(COSIGN_PAYLOAD, payload.as_bytes());
        layer.annotations = Some([(cosign::SIGNATURE.to_owned(), STANDARD.encode(signature))].into());
        let rootfs = json!({"type": "layers", "diff_ids": [layer.digest]});
        let config = json!({"architecture": "", "os": "", "config": {}, "rootfs": rootfs}).to_string();
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": media_type::OCI_MANIFEST,
            "config": describe(media_type::OCI_CONFIG, config.as_bytes()),
            "layers": [layer],
        });
        Ok(Artifact { manifest: manifest.to_string().into(), blobs: [config.into(), payload.into()] })
    }

    fn bundle(&self, image: &Descriptor, now: i64) -> Result<Artifact, SignError> {
        let statement = json!({
            "_type": "https://in-toto.io/Statement/v1",
            "subject": [{"digest": {image.digest.algorithm().as_str(): image.digest.hex()}, "annotations": {}}],
            "predicateType": cosign::PREDICATE,
            "predicate": {},
        })
        .to_string();
        let message = cosign::dsse_message(cosign::IN_TOTO, statement.as_bytes());
        let bundle = json!({
            "mediaType": BUNDLE,
            "verificationMaterial": {"publicKey": {"hint": STANDARD.encode(Hash::Sha256.of(self.key.public_key().spki_der()))}},
            "dsseEnvelope": {
                "payload": STANDARD.encode(&statement),
                "payloadType": cosign::IN_TOTO,
                "signatures": [{"sig": STANDARD.encode(self.signature(Scheme::X509, Hash::Sha256, &message)?)}],
            },
        });
        let annotations = json!({
            "dev.sigstore.bundle.content": "dsse-envelope",
            BUNDLE_PREDICATE: cosign::PREDICATE,
            "org.opencontainers.image.created": date(now),
        });
        Ok(Artifact::referrer(image, BUNDLE, BUNDLE, bundle.to_string().into_bytes(), annotations))
    }

    fn notation(&self, image: &Descriptor, now: i64) -> Result<Artifact, SignError> {
        let kind = self.key.kind();
        let algorithm = notation::algorithm_name(kind).ok_or(SignError::NotForNotation(kind))?;
        let (Some(leaf), Some(root)) = (self.chain.first(), self.chain.last()) else {
            return Err(SignError::NoCertificate(kind));
        };
        check_code_signing(leaf)?;
        if parsed(root).subject().as_raw() != root.issuer_der() {
            return Err(SignError::IncompleteChain(root.subject().to_owned()));
        }
        let protected = json!({
            "alg": algorithm,
            "crit": [notation::SIGNING_SCHEME],
            "cty": notation::PAYLOAD_TYPE,
            notation::SIGNING_SCHEME: notation::X509_SCHEME,
            "io.cncf.notary.signingTime": date(now),
        });
        let [protected, payload] = [protected, json!({"targetArtifact": image})]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signature =
            self.signature(Scheme::Jose, Hash::matching(kind), format!("{protected}.{payload}").as_bytes())?;
        let chain: Vec<_> = self.chain.iter().map(|certificate| STANDARD.encode(certificate.der())).collect();
        let envelope = json!({
            "payload": payload,
            "protected": protected,
            "header": {"x5c": chain, "io.cncf.notary.signingAgent": "dockless"},
            "signature": URL_SAFE_NO_PAD.encode(signature),
        });
        let thumbprints: Vec<_> =
            self.chain.iter().map(|certificate| hex::encode(Hash::Sha256.of(certificate.der()))).collect();
        let annotations = json!({
            "io.cncf.notary.x509chain.thumbprint#S256": json!(thumbprints).to_string(),
            "org.opencontainers.image.created": date(now),
        });
        Ok(Artifact::referrer(image, NOTARY, JWS, envelope.to_string().into_bytes(), annotations))
    }
}

/// Makes a self-signed code-signing certificate. `None` if the key does not sign deterministically.
///
/// The certificate depends only on the key, so it need not be stored. Trust stores compare certificates byte by byte,
/// so the output of this function must never change.
fn self_signed(key: &PrivateKey) -> Option<Certificate> {
    let sequence = |parts: &[&[u8]]| encode(SEQUENCE, parts);
    let oid = |number: &[u8]| encode(OID, &[number]);
    let (algorithm, hash) = match key.kind() {
        KeyKind::Rsa { .. } => {
            (sequence(&[&oid(b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0b"), &[5, 0]]), Hash::Sha256)
        }
        KeyKind::P256 => (sequence(&[&oid(b"\x2a\x86\x48\xce\x3d\x04\x03\x02")]), Hash::Sha256),
        KeyKind::P384 => (sequence(&[&oid(b"\x2a\x86\x48\xce\x3d\x04\x03\x03")]), Hash::Sha384),
        KeyKind::P521 | KeyKind::Ed25519 => return None,
    };
    let common_name = format!("key sha256:{}", &key.public_key().fingerprint()[..16]);
    let attribute = sequence(&[&oid(b"\x55\x04\x03"), &encode(UTF8_STRING, &[common_name.as_bytes()])]);
    let name = sequence(&[&encode(SET, &[&attribute])]);
    let not_before = encode(UTC_TIME, &[b"000101000000Z"]);
    let not_after = encode(GENERALIZED_TIME, &[b"29991231235959Z"]);
    let validity = sequence(&[&not_before, &not_after]);
    // The BOOLEAN true in DER.
    let critical = [1, 1, 0xff];
    let digital_signature = encode(BIT_STRING, &[&[7, 0x80]]);
    let key_usage =
        sequence(&[&oid(b"\x55\x1d\x0f"), &critical, &encode(OCTET_STRING, &[&digital_signature])]);
    let purpose =
        sequence(&[&oid(b"\x55\x1d\x25"), &encode(OCTET_STRING, &[&sequence(&[&oid(CODE_SIGNING)])])]);
    let version_3 = encode(0xa0, &[&encode(INTEGER, &[&[2]])]);
    let serial = encode(INTEGER, &[&[1]]);
    let extensions = encode(0xa3, &[&sequence(&[&key_usage, &purpose])]);
    let spki = key.public_key().spki_der();
    let signed = sequence(&[&version_3, &serial, &algorithm, &name, &validity, &name, spki, &extensions]);
    let signature = algorithm::sign(key, Scheme::X509, hash, &signed)?;
    Certificate::from_der(&sequence(&[&signed, &algorithm, &encode(BIT_STRING, &[&[0], &signature])])).ok()
}

/// Merges two cosign manifests: the result is `new`, plus the signatures that only `current` has.
///
/// Returns `None` if `new` can be used as it is. That is the case if `new` already has all signatures of `current`, if
/// `new` adds no signature, or if either manifest is not a cosign manifest.
pub fn merge_cosign_manifests(current: &[u8], new: &[u8]) -> Option<Bytes> {
    let current: Value = serde_json::from_slice(current).ok()?;
    let mut merged: Value = serde_json::from_slice(new).ok()?;
    let old = current["layers"].as_array()?;
    let layers = merged.get_mut("layers")?.as_array_mut()?;
    let key =
        |layer: &Value| (layer["digest"].to_string(), layer["annotations"][cosign::SIGNATURE].to_string());
    let keys = |layers: &[Value]| layers.iter().map(key).collect::<std::collections::HashSet<_>>();
    let old_keys = keys(old);
    let new_keys = keys(layers);
    let is_cosign = old.iter().chain(layers.iter()).all(|layer| layer["mediaType"] == COSIGN_PAYLOAD);
    if !is_cosign || new_keys.is_subset(&old_keys) || old_keys.is_subset(&new_keys) {
        return None;
    }
    layers.splice(..0, old.iter().filter(|layer| !new_keys.contains(&key(layer))).cloned());
    Some(merged.to_string().into())
}
