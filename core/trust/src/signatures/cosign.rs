//! Verifies the two formats of cosign: signed payloads that are stored under the tag `sha256-HEX.sig`, and Sigstore
//! bundles.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::certificates::{check_dates, parsed, read_chain};
use super::keyless::{Chain, Identity, PROOFS_MAX, Proofs, Raw, Signed};
use super::message::Message;
use super::rekor::LogEntry;
use super::{BUNDLE, Base64, Check, Layer, Verified, VerifyError, base64, json, key_name};
use crate::keys::{Certificate, KeyKind};

pub(super) const PAYLOAD_TYPE: &str = "cosign container image signature";
pub(super) const SIGNATURE: &str = "dev.cosignproject.cosign/signature";
pub(super) const IN_TOTO: &str = "application/vnd.in-toto+json";
pub(super) const PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";

/// The first version of bundles, whose transparency log entries need no inclusion proof.
const BUNDLE_0_1: &str = "application/vnd.dev.sigstore.bundle+json;version=0.1";
const BUNDLE_VERSIONS: [&str; 4] = [
    BUNDLE_0_1,
    "application/vnd.dev.sigstore.bundle+json;version=0.2",
    "application/vnd.dev.sigstore.bundle+json;version=0.3",
    BUNDLE,
];

/// Checks a signature that is stored under the tag. The layer's content is the payload, and its annotations carry the
/// signature, the certificates and the proofs.
pub(super) fn check_payload(check: &mut Check<'_>, layer: &Layer, payload: &[u8]) -> Verified {
    let annotation = |name| layer.annotation(name).filter(|text| !text.is_empty());
    let encoded =
        annotation(SIGNATURE).ok_or(VerifyError::Malformed("its layer has no signature annotation"))?;
    let signature = base64(encoded)?;
    let mut chain = Vec::new();
    for pem in
        ["dev.sigstore.cosign/certificate", "dev.sigstore.cosign/chain"].into_iter().filter_map(annotation)
    {
        chain.extend(Certificate::parse_all(pem.as_bytes())?);
    }
    let proofs = || {
        let entry = annotation("dev.sigstore.cosign/bundle").map(LogEntry::from_annotation).transpose()?;
        let stamp = annotation("dev.sigstore.cosign/rfc3161timestamp").unwrap_or("{}");
        let mut stamp: BTreeMap<String, Base64> = json(stamp.as_bytes(), "its timestamp")?;
        let timestamps = Vec::from_iter(stamp.remove("SignedRFC3161Timestamp").map(|token| token.0));
        Ok(Proofs { entries: Vec::from_iter(entry), timestamps })
    };
    check_signer(check, &Signed { message: Message::Payload(payload), signature, chain }, proofs)?;
    check.simple_signing(payload, PAYLOAD_TYPE)
}

pub(super) fn check_bundle(check: &mut Check<'_>, bundle: &[u8]) -> Verified {
    let Bundle { media_type, verification_material: material, dsse_envelope, message_signature } =
        json(bundle, "the bundle")?;
    if !BUNDLE_VERSIONS.contains(&media_type.as_str()) {
        return Err(VerifyError::Unsupported(format!("the bundle has the unknown version `{media_type}`")));
    }
    // The hint is the SHA-256 of the public key. It names the claimed signer in case the check fails.
    if let Some(hint) = material.public_key.and_then(|key| base64(key["hint"].as_str()?).ok()) {
        check.signer = hint.get(..8).map(|start| format!("key sha256:{}", hex::encode(start)));
    }
    let (message, Base64(signature)) = match (&dsse_envelope, message_signature) {
        (Some(Envelope { payload: Base64(payload), payload_type, signatures }), None)
            if signatures.len() == 1 =>
        {
            (
                Message::Envelope { payload, encoded: dsse_message(payload_type, payload) },
                signatures[0].sig.clone(),
            )
        }
        (None, Some(MessageSignature { message_digest, signature })) => {
            let message = Message::Manifest(check.image);
            if let Some(stated) = message_digest.filter(|stated| !message.has_digest(&stated.digest.0)) {
                return Err(VerifyError::OtherDigest(hex::encode(&stated.digest.0)));
            }
            (message, signature)
        }
        _ => return Err(VerifyError::Malformed("the bundle must have exactly one signature")),
    };
    let listed = material.x509_certificate_chain.into_iter().flat_map(|chain| chain.certificates);
    let chain = read_chain(material.certificate.into_iter().chain(listed).map(|raw| raw.raw_bytes.0))?;
    let signed = Signed { message, signature, chain };
    let proofs = || {
        let is_root =
            |certificate: &Certificate| parsed(certificate).subject().as_raw() == certificate.issuer_der();
        if signed.chain.iter().any(is_root) {
            return Err(VerifyError::Malformed("the bundle must not contain a root certificate"));
        }
        let entries = material.tlog_entries.iter().take(PROOFS_MAX);
        let entries = entries.map(|entry| LogEntry::from_bundle(entry, media_type != BUNDLE_0_1));
        let stamps =
            material.timestamp_verification_data["rfc3161Timestamps"].as_array().into_iter().flatten();
        Ok(Proofs {
            entries: entries.collect::<Verified<_>>()?,
            timestamps: stamps.filter_map(|stamp| base64(stamp["signedTimestamp"].as_str()?).ok()).collect(),
        })
    };
    check_signer(check, &signed, proofs)?;
    dsse_envelope.as_ref().map_or(Ok(()), |envelope| check_statement(check, envelope))
}

fn check_statement(check: &Check<'_>, envelope: &Envelope) -> Verified {
    let statement: Statement = json(&envelope.payload.0, "its statement")?;
    // Refuse attestations. A trusted key may also attest that a scan failed, and such a statement does not approve the
    // image.
    if envelope.payload_type != IN_TOTO || statement.predicate_type != PREDICATE {
        return Err(VerifyError::Unsupported(format!(
            "it is an attestation of the type {}, not a signature",
            statement.predicate_type
        )));
    }
    let digests = statement.subject.iter().flat_map(|subject| &subject.digest);
    let digests: Vec<_> = digests.map(|(algorithm, hex)| format!("{algorithm}:{hex}")).collect();
    // If no digest is that of the image, take the first digest so that the error can name it.
    let named = digests.iter().find(|digest| *digest == check.image.as_str()).or(digests.first());
    check.is_for_image(named.ok_or(VerifyError::Malformed("its statement names no digest"))?)
}

/// The bytes that a DSSE envelope signs.
pub(super) fn dsse_message(payload_type: &str, payload: &[u8]) -> Vec<u8> {
    [format!("DSSEv1 {} {payload_type} {} ", payload_type.len(), payload.len()).as_bytes(), payload].concat()
}

/// Checks that a trusted key, certificate or identity made the signature. `proofs` reads the log entries and
/// timestamps, and is called only for a keyless signature.
fn check_signer(
    check: &mut Check<'_>,
    signed: &Signed<'_>,
    proofs: impl FnOnce() -> Verified<Proofs>,
) -> Verified {
    let trust = check.trust;
    let is_by = |key| signed.message.is_signed_by(key, &signed.signature);
    if let Some(key) = trust.keys.iter().find(|key| is_by(&key.value)) {
        check.signer = Some(format!("{} ({})", key_name(&key.value), key.file));
        return Ok(());
    }
    // Look for a directly trusted (pinned) certificate. Prefer one that is valid now, because an expired certificate
    // and its renewal may have the same key.
    let pinned = trust.certificates.iter().filter(|pinned| is_by(pinned.value.public_key()));
    if let Some(pinned) = pinned.min_by_key(|pinned| check_dates(&pinned.value, check.now).is_err()) {
        check.signer = Some(format!("{} ({})", pinned.value.subject(), pinned.file));
        return check_dates(&pinned.value, check.now);
    }
    let Some((leaf, intermediates)) = signed.chain.split_first() else {
        // No trusted key made the signature, and it carries no certificate, so it is refused. The error depends on
        // which key the signature claims to be from.
        let claimed = trust.keys.iter().find(|key| Some(key_name(&key.value)) == check.signer);
        return Err(match (claimed.map(|key| key.value.kind()), &check.signer) {
            (Some(KeyKind::Ed25519), _) => {
                VerifyError::Untrusted("it was changed, or uses Ed25519ph, which is not supported")
            }
            (Some(_), _) => VerifyError::Changed,
            (None, Some(_)) => VerifyError::Untrusted("the key is not trusted"),
            (None, None) => VerifyError::Untrusted("no trusted key made it, or it was changed after signing"),
        });
    };

    // The signature carries a certificate. A keyless certificate names an identity, which must be trusted. Any other
    // certificate must come from a trusted authority.
    let identity = Identity::of(leaf);
    check.signer = Some(identity.as_ref().map_or_else(|| leaf.subject().to_owned(), Identity::to_string));
    if !is_by(leaf.public_key()) {
        return Err(VerifyError::Changed);
    }
    match (identity, &trust.keyless) {
        (None, _) => trust.check_issued(leaf, intermediates, check.now),
        (Some(_), None) => Err(VerifyError::Untrusted("it is keyless, and no trusted root is configured")),
        (Some(signer), Some((root, allowed))) => {
            root.check(leaf, signed, &proofs()?)?;
            let is_allowed = allowed.iter().any(|allowed| allowed.allows(&signer));
            if is_allowed { Ok(()) } else { Err(VerifyError::Untrusted("the identity is not trusted")) }
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bundle {
    media_type: String,
    verification_material: Material,
    dsse_envelope: Option<Envelope>,
    message_signature: Option<MessageSignature>,
}

/// A signature of the manifest itself.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MessageSignature {
    message_digest: Option<MessageDigest>,
    signature: Base64,
}

#[derive(Deserialize)]
struct MessageDigest {
    digest: Base64,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Material {
    public_key: Option<Value>,
    certificate: Option<Raw>,
    x509_certificate_chain: Option<Chain>,
    tlog_entries: Vec<Value>,
    timestamp_verification_data: Value,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Envelope {
    payload: Base64,
    payload_type: String,
    signatures: Vec<Sig>,
}

#[derive(Deserialize)]
struct Sig {
    sig: Base64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Statement {
    subject: Vec<Subject>,
    predicate_type: String,
}

#[derive(Deserialize)]
struct Subject {
    digest: BTreeMap<String, String>,
}
