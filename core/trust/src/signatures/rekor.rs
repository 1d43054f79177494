//! Entries of Rekor, Sigstore's transparency log, with the log's proofs for them.
//!
//! There are two kinds of proof. A *promise* is the log's signature over an entry and its time. An *inclusion proof*
//! shows that the entry is in the log's Merkle tree, whose size and root the log has signed in a *checkpoint*.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use super::algorithm::{Hash, verify_any_hash};
use super::keyless::{Log, Signed};
use super::{Base64, Verified, VerifyError, base64, json};
use crate::keys::Certificate;

/// Each signature of a checkpoint begins with this many bytes of the signer's id.
const KEY_HINT_BYTES: usize = 4;

/// The maximum number of signatures that are read from a checkpoint. The log and its witnesses each add one.
const CHECKPOINT_SIGNATURES_MAX: usize = 32;

/// An entry of a log.
pub(super) struct LogEntry {
    body: Vec<u8>,
    /// When the log added the entry, in seconds since 1970. Only `promise` proves this time.
    time: u64,
    index: u64,
    pub log_id: Vec<u8>,
    /// The signed entry timestamp. Version 2 of Rekor does not issue one.
    promise: Option<Vec<u8>>,
    proof: Option<InclusionProof>,
}

/// The path from an entry to the root of a Merkle tree (RFC 9162, section 2.1.3).
struct InclusionProof {
    /// The position in the tree, which differs from the entry's `index` if the log has several trees.
    position: u64,
    hashes: Vec<Base64>,
    /// The size and root of the tree, as a note that the log has signed.
    checkpoint: String,
}

impl LogEntry {
    /// Reads an entry from the annotation of a signature that cosign stores under a `.sig` tag.
    pub(super) fn from_annotation(text: &str) -> Verified<Self> {
        let Annotation { signed_entry_timestamp, payload } = json(text.as_bytes(), "its log entry")?;
        Ok(Self {
            body: payload.body.0,
            time: payload.integrated_time,
            index: payload.log_index,
            log_id: hex::decode(&payload.log_id).unwrap_or_default(),
            promise: Some(signed_entry_timestamp.0),
            proof: None,
        })
    }

    /// Reads an entry from a Sigstore bundle. In bundles of version 0.1 the promise is enough. Later versions need the
    /// inclusion proof (`needs_proof`).
    pub(super) fn from_bundle(entry: &Value, needs_proof: bool) -> Verified<Self> {
        let unreadable = |source| VerifyError::Json { what: "its log entry", source };
        let entry = BundleEntry::deserialize(entry).map_err(unreadable)?;
        let proof = entry.inclusion_proof.and_then(|proof| {
            let checkpoint = proof.checkpoint?.envelope;
            Some(InclusionProof { position: proof.log_index.0, hashes: proof.hashes, checkpoint })
        });
        let promise = entry.inclusion_promise.map(|promise| promise.signed_entry_timestamp.0);
        let promise_suffices = !needs_proof && promise.is_some();
        if proof.is_none() && !promise_suffices {
            return Err(VerifyError::Malformed("its log entry has no inclusion proof with a checkpoint"));
        }
        let body = entry.canonicalized_body.0;
        let log_id = entry.log_id.key_id.0;
        Ok(Self { body, time: entry.integrated_time.0, index: entry.log_index.0, log_id, promise, proof })
    }

    /// Checks each proof, and that the entry records this signature. Returns the time of the entry, if a promise proves
    /// it.
    pub(super) fn verify(&self, log: &Log, leaf: &Certificate, signed: &Signed<'_>) -> Verified<Option<i64>> {
        if self.promise.as_ref().is_some_and(|promise| !self.is_promised(log, promise)) {
            return Err(VerifyError::Untrusted("its log entry was changed after the log signed it"));
        }
        if let Some(proof) = &self.proof {
            let (size, root) = read_checkpoint(&proof.checkpoint, log)?;
            if proof.root(&self.body, size) != Some(root) {
                return Err(VerifyError::Untrusted("the inclusion proof of its log entry is wrong"));
            }
        }
        if records(&json(&self.body, "its log entry")?, leaf, signed) != Some(true) {
            return Err(VerifyError::Untrusted("its log entry is for another signature"));
        }
        if self.promise.is_none() {
            return Ok(None);
        }
        Ok(self.time.try_into().ok())
    }

    fn is_promised(&self, log: &Log, promise: &[u8]) -> bool {
        // Canonical JSON: the members are sorted.
        let promised = format!(
            r#"{{"body":"{}","integratedTime":{},"logID":"{}","logIndex":{}}}"#,
            STANDARD.encode(&self.body),
            self.time,
            hex::encode(&self.log_id),
            self.index
        );
        verify_any_hash(&log.key, promised.as_bytes(), promise)
    }
}

impl InclusionProof {
    /// Computes the root hash from the entry `body` and the path. `None` if the path does not fit a tree of `size`
    /// entries.
    fn root(&self, body: &[u8], size: u64) -> Option<Vec<u8>> {
        if self.position >= size {
            return None;
        }
        let mut last = size - 1;
        let mut position = self.position;
        // The hash of a leaf has the prefix 0, and the hash of an inner node has the prefix 1.
        let mut hash = Hash::Sha256.of(&[&[0], body].concat());
        for Base64(sibling) in &self.hashes {
            if last == 0 || sibling.len() != hash.len() {
                return None;
            }
            // The last node of a level moves up until it has a sibling.
            while position == last && position.is_multiple_of(2) {
                (position, last) = (position / 2, last / 2);
            }
            let (left, right) = if position % 2 == 1 { (sibling, &hash) } else { (&hash, sibling) };
            hash = Hash::Sha256.of(&[&[1][..], left, right].concat());
            (position, last) = (position / 2, last / 2);
        }
        (last == 0).then_some(hash)
    }
}

/// The size and root of the tree in a checkpoint that `log` has signed (c2sp.org/tlog-checkpoint).
fn read_checkpoint(note: &str, log: &Log) -> Verified<(u64, Vec<u8>)> {
    let read = || {
        let (text, signatures) = note.split_at(note.rfind("\n\n")? + 1);
        let mut lines = text.lines();
        let _origin = lines.next().filter(|origin| !origin.is_empty())?;
        let size: u64 = lines.next()?.parse().ok()?;
        let root = base64(lines.next()?).ok()?;
        Some((text, signatures, (size, root)))
    };
    let (text, signatures, tree) =
        read().ok_or(VerifyError::Malformed("the checkpoint of its log entry cannot be read"))?;
    let signatures =
        signatures.lines().filter_map(|line| base64(line.strip_prefix("— ")?.split_once(' ')?.1).ok());
    let is_by_log = |signature: Vec<u8>| {
        signature.split_at_checked(KEY_HINT_BYTES).is_some_and(|(hint, signature)| {
            log.id.starts_with(hint) && verify_any_hash(&log.key, text.as_bytes(), signature)
        })
    };
    if !signatures.take(CHECKPOINT_SIGNATURES_MAX).any(is_by_log) {
        return Err(VerifyError::Untrusted(
            "its transparency log has not signed the checkpoint of its entry",
        ));
    }
    Ok(tree)
}

/// Whether the body of an entry has this signature, certificate and content; `None` if it cannot be read.
fn records(body: &Value, leaf: &Certificate, signed: &Signed<'_>) -> Option<bool> {
    let text = |path: &str| body["spec"].pointer(path)?.as_str();
    let bytes = |path: &str| base64(text(path)?).ok();
    let pem = |path: &str| Some(Certificate::parse_all(&bytes(path)?).ok()?.first()?.der().to_vec());
    let message = &signed.message;
    let (signature, certificate, has_content) = match (body["kind"].as_str()?, body["apiVersion"].as_str()?) {
        ("hashedrekord", "0.0.1") => (
            bytes("/signature/content")?,
            pem("/signature/publicKey/content")?,
            message.has_digest(&hex::decode(text("/data/hash/value")?).ok()?),
        ),
        ("hashedrekord", "0.0.2") => (
            bytes("/hashedRekordV002/signature/content")?,
            bytes("/hashedRekordV002/signature/verifier/x509Certificate/rawBytes")?,
            message.has_digest(&bytes("/hashedRekordV002/data/digest")?),
        ),
        ("dsse", "0.0.1") => (
            bytes("/signatures/0/signature")?,
            pem("/signatures/0/verifier")?,
            message.has_payload_digest(&hex::decode(text("/payloadHash/value")?).ok()?),
        ),
        ("dsse", "0.0.2") => (
            bytes("/dsseV002/signatures/0/content")?,
            bytes("/dsseV002/signatures/0/verifier/x509Certificate/rawBytes")?,
            message.has_payload_digest(&bytes("/dsseV002/payloadHash/digest")?),
        ),
        // This kind encodes the signature in base64 twice.
        ("intoto", "0.0.2") => (
            base64(str::from_utf8(&bytes("/content/envelope/signatures/0/sig")?).ok()?).ok()?,
            pem("/content/envelope/signatures/0/publicKey")?,
            message.has_payload_digest(&hex::decode(text("/content/payloadHash/value")?).ok()?),
        ),
        _ => return None,
    };
    Some(signature == signed.signature && certificate == leaf.der() && has_content)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Annotation {
    signed_entry_timestamp: Base64,
    payload: AnnotatedEntry,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct AnnotatedEntry {
    body: Base64,
    integrated_time: u64,
    log_index: u64,
    #[serde(rename = "logID")]
    log_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BundleEntry {
    canonicalized_body: Base64,
    #[serde(default)]
    integrated_time: Number,
    #[serde(default)]
    log_index: Number,
    log_id: LogId,
    inclusion_promise: Option<Promise>,
    inclusion_proof: Option<BundleProof>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LogId {
    pub key_id: Base64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Promise {
    signed_entry_timestamp: Base64,
}

/// An inclusion proof in a bundle. The JSON also repeats the size and root of the tree, but those copies are unsigned
/// and are ignored.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BundleProof {
    log_index: Number,
    hashes: Vec<Base64>,
    checkpoint: Option<Checkpoint>,
}

#[derive(Deserialize)]
struct Checkpoint {
    envelope: String,
}

/// A 64-bit number in the JSON of protocol buffers, which writes it as a string and leaves out zero.
#[derive(Default, Deserialize)]
#[serde(try_from = "Value")]
struct Number(u64);

impl TryFrom<Value> for Number {
    type Error = VerifyError;

    fn try_from(value: Value) -> Verified<Self> {
        let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
        number.map(Self).ok_or(VerifyError::Malformed("an index or time is not a natural number"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The root of a tree and the path of one leaf, by the recursive definition of RFC 9162.
    fn tree(leaves: &[u8], wanted: u8) -> (Vec<u8>, Vec<Base64>) {
        if let [leaf] = leaves {
            return (Hash::Sha256.of(&[0, *leaf]), Vec::new());
        }
        let (first, second) = leaves.split_at(leaves.len().next_power_of_two() / 2);
        let left = tree(first, wanted);
        let right = tree(second, wanted);
        let root = Hash::Sha256.of(&[&[1][..], &left.0, &right.0].concat());
        let (mut path, sibling) = if first.contains(&wanted) { (left.1, right.0) } else { (right.1, left.0) };
        path.push(Base64(sibling));
        (root, path)
    }

    #[test]
    fn a_path_leads_to_the_root_only_from_its_own_position() {
        for size in 1..=17 {
            for leaf in 0..size {
                let (root, hashes) = tree(&Vec::from_iter(0..size), leaf);
                for position in 0..=size {
                    let hashes = hashes.clone();
                    let checkpoint = String::new();
                    let proof = InclusionProof { position: position.into(), hashes, checkpoint };
                    let found = proof.root(&[leaf], size.into());
                    assert_eq!(found.as_ref() == Some(&root), position == leaf, "{leaf} of {size}");
                }
            }
        }
    }
}
