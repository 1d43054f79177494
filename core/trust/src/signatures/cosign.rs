//! Verifies the two formats of cosign: payloads under a tag, and Sigstore bundles.

use std::collections::BTreeMap;

use dockless_oci::hex;
use serde::Deserialize;
use serde_json::Value;

use super::algorithm::verify_any_hash;
use super::certificates::{check_dates, read_chain};
use super::keyless::{Chain, Identity, LogEntry, Proofs, Raw};
use super::{Base64, Check, Layer, Verified, VerifyError, base64, json, key_name};
use crate::keys::{Certificate, KeyKind};

pub(super) const PAYLOAD_TYPE: &str = "cosign container image signature";
pub(super) const SIGNATURE: &str = "dev.cosignproject.cosign/signature";
pub(super) const IN_TOTO: &str = "application/vnd.in-toto+json";
pub(super) const PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";

/// What both formats carry.
struct Signed {
    message: Vec<u8>,
    signature: Vec<u8>,
    /// Leaf first; empty for a plain key.
    chain: Vec<Certificate>,
    proofs: Proofs,
}

pub(super) fn check_payload(check: &mut Check<'_>, layer: &Layer, payload: &[u8]) -> Verified {
    let annotation = |name| layer.annotation(name).filter(|text| !text.is_empty());
    let signature = base64(
        annotation(SIGNATURE).ok_or(VerifyError::Malformed("its layer has no signature annotation"))?,
    )?;
    let mut chain = Vec::new();
    for pem in
        ["dev.sigstore.cosign/certificate", "dev.sigstore.cosign/chain"].into_iter().filter_map(annotation)
    {
        chain.extend(Certificate::parse_all(pem.as_bytes())?);
    }
    let mut proofs = Proofs::default();
    if let Some(entry) = annotation("dev.sigstore.cosign/bundle") {
        let RekorBundle { signed_entry_timestamp, payload } = json(entry.as_bytes(), "its log entry")?;
        proofs.entries.push(LogEntry {
            body: payload.body.0,
            time: payload.integrated_time,
            index: payload.log_index,
            log_id: hex::decode(&payload.log_id).unwrap_or_default(),
            promise: signed_entry_timestamp.0,
        });
    }
    if let Some(stamp) = annotation("dev.sigstore.cosign/rfc3161timestamp") {
        let mut stamp: BTreeMap<String, Base64> = json(stamp.as_bytes(), "its timestamp")?;
        proofs.timestamps.extend(stamp.remove("SignedRFC3161Timestamp").map(|token| token.0));
    }
    check_signer(check, &Signed { message: payload.to_vec(), signature, chain, proofs })?;
    check.simple_signing(payload, PAYLOAD_TYPE)
}

pub(super) fn check_bundle(check: &mut Check<'_>, bundle: &[u8]) -> Verified {
    let Bundle { verification_material: material, dsse_envelope } = json(bundle, "the bundle")?;
    let envelope = dsse_envelope.ok_or(VerifyError::Malformed("the bundle signs a file, not an image"))?;
    let [Sig { sig }] = &envelope.signatures[..] else {
        return Err(VerifyError::Malformed("the bundle must have exactly one signature"));
    };
    if let Some(hint) = material.public_key.and_then(|key| base64(key["hint"].as_str()?).ok()) {
        check.signer = hint.get(..8).map(|start| format!("key sha256:{}", hex::encode(start)));
    }
    let listed = material.x509_certificate_chain.into_iter().flat_map(|chain| chain.certificates);
    let chain = read_chain(material.certificate.into_iter().chain(listed).map(|raw| raw.raw_bytes.0))?;
    let stamps = material.timestamp_verification_data["rfc3161Timestamps"].as_array().into_iter().flatten();
    let proofs = Proofs {
        entries: material.tlog_entries.iter().filter_map(log_entry).collect(),
        timestamps: stamps.filter_map(|stamp| base64(stamp["signedTimestamp"].as_str()?).ok()).collect(),
    };
    let message = dsse_message(&envelope.payload_type, &envelope.payload.0);
    check_signer(check, &Signed { message, signature: sig.0.clone(), chain, proofs })?;

    let statement: Statement = json(&envelope.payload.0, "its statement")?;
    // The same key may attest a failed scan, which does not approve the image.
    if envelope.payload_type != IN_TOTO || statement.predicate_type != PREDICATE {
        return Err(VerifyError::Unsupported(format!(
            "it is an attestation of the type {}, not a signature",
            statement.predicate_type
        )));
    }
    let digests = statement.subject.iter().flat_map(|subject| &subject.digest);
    let digests: Vec<_> = digests.map(|(algorithm, hex)| format!("{algorithm}:{hex}")).collect();
    let named = digests.iter().find(|digest| *digest == check.image.as_str()).or(digests.first());
    check.is_for_image(named.ok_or(VerifyError::Malformed("its statement names no digest"))?)
}

/// The bytes that a DSSE envelope signs.
pub(super) fn dsse_message(payload_type: &str, payload: &[u8]) -> Vec<u8> {
    [format!("DSSEv1 {} {payload_type} {} ", payload_type.len(), payload.len()).as_bytes(), payload].concat()
}

fn check_signer(check: &mut Check<'_>, signed: &Signed) -> Verified {
    let (trust, is_by) = (check.trust, |key| verify_any_hash(key, &signed.message, &signed.signature));
    if let Some(key) = trust.keys.iter().find(|key| is_by(&key.value)) {
        check.signer = Some(format!("{} ({})", key_name(&key.value), key.file));
        return Ok(());
    }
    // A renewed certificate may be trusted beside the expired one for the same key.
    let pinned = trust.certificates.iter().filter(|pinned| is_by(pinned.value.public_key()));
    if let Some(pinned) = pinned.min_by_key(|pinned| check_dates(&pinned.value, check.now).is_err()) {
        check.signer = Some(format!("{} ({})", pinned.value.subject(), pinned.file));
        return check_dates(&pinned.value, check.now);
    }
    let Some((leaf, intermediates)) = signed.chain.split_first() else {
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
    let identity = Identity::of(leaf);
    check.signer = Some(identity.as_ref().map_or_else(|| leaf.subject().to_owned(), Identity::to_string));
    if !is_by(leaf.public_key()) {
        return Err(VerifyError::Changed);
    }
    match (identity, &trust.keyless) {
        (None, _) => trust.check_issued(leaf, intermediates, check.now),
        (Some(_), None) => Err(VerifyError::Untrusted("it is keyless, and no trusted root is configured")),
        (Some(signer), Some((root, allowed))) => {
            root.check(leaf, &signed.signature, &signed.proofs)?;
            let is_allowed = allowed.iter().any(|allowed| allowed.allows(&signer));
            if is_allowed { Ok(()) } else { Err(VerifyError::Untrusted("the identity is not trusted")) }
        }
    }
}

/// `None` for an entry without a promise, such as those of Rekor 2, which come with a timestamp instead.
fn log_entry(entry: &Value) -> Option<LogEntry> {
    let bytes = |path| base64(entry.pointer(path)?.as_str()?).ok();
    // The JSON of protocol buffers has 64-bit numbers as strings, and leaves out zero.
    let number = |name| match &entry[name] {
        Value::Null => Some(0),
        Value::String(digits) => digits.parse().ok(),
        other => other.as_i64(),
    };
    Some(LogEntry {
        body: bytes("/canonicalizedBody")?,
        time: number("integratedTime")?,
        index: number("logIndex")?,
        log_id: bytes("/logId/keyId")?,
        promise: bytes("/inclusionPromise/signedEntryTimestamp")?,
    })
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RekorBundle {
    signed_entry_timestamp: Base64,
    payload: RekorPayload,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RekorPayload {
    body: Base64,
    integrated_time: i64,
    log_index: i64,
    #[serde(rename = "logID")]
    log_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bundle {
    verification_material: Material,
    dsse_envelope: Option<Envelope>,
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
