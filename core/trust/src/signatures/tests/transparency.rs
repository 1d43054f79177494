//! The keyless bundle of cosign, with proofs of a log whose key the tests have.

use super::*;
use crate::der::{OCTET_STRING, OID, Reader, SEQUENCE, encode};

const LOG_KEY: &[u8] = file!("keys/p384.key");

fn bundle() -> Value {
    serde_json::from_slice(file!("signatures/keyless.bundle.json")).unwrap()
}

fn root() -> Value {
    serde_json::from_slice(file!("signatures/trusted_root.json")).unwrap()
}

fn bytes(value: &Value) -> Vec<u8> {
    STANDARD.decode(value.as_str().unwrap()).unwrap()
}

fn log_id() -> Vec<u8> {
    Hash::Sha256.of(private(LOG_KEY).public_key().spki_der())
}

fn sign(key: &[u8], message: &[u8]) -> Vec<u8> {
    algorithm::sign(&private(key), Scheme::X509, Hash::Sha256, message).unwrap()
}

/// The body of an entry for the bundle, as Rekor 1 writes it.
fn dsse_body() -> Value {
    let bundle = bundle();
    let kind = "CERTIFICATE-----";
    let certificate = bundle["verificationMaterial"]["certificate"]["rawBytes"].as_str().unwrap();
    let verifier = STANDARD.encode(format!("-----BEGIN {kind}\n{certificate}\n-----END {kind}\n"));
    let envelope = &bundle["dsseEnvelope"];
    json!({"apiVersion": "0.0.1", "kind": "dsse", "spec": {
        "payloadHash": {"value": hex::encode(Hash::Sha256.of(&bytes(&envelope["payload"])))},
        "signatures": [{"signature": envelope["signatures"][0]["sig"], "verifier": verifier}],
    }})
}

/// The same as Rekor 2 writes it.
fn hashed_body() -> Value {
    let bundle = bundle();
    let message = cosign::dsse_message(cosign::IN_TOTO, &bytes(&bundle["dsseEnvelope"]["payload"]));
    json!({"apiVersion": "0.0.2", "kind": "hashedrekord", "spec": {"hashedRekordV002": {
        "data": {"digest": STANDARD.encode(Hash::Sha256.of(&message))},
        "signature": {
            "content": bundle["dsseEnvelope"]["signatures"][0]["sig"],
            "verifier": {"x509Certificate": bundle["verificationMaterial"]["certificate"]},
        },
    }}})
}

/// The second entry of a log of two, with a promise if it has a time.
fn entry(key: &[u8], body: &Value, time: Option<i64>) -> Value {
    let body = body.to_string();
    let sibling = [7; 32];
    let leaf = Hash::Sha256.of(&[&[0], body.as_bytes()].concat());
    let root = STANDARD.encode(Hash::Sha256.of(&[&[1][..], &sibling, &leaf].concat()));
    let text = format!("log.example.org\n2\n{root}\n");
    let signature = STANDARD.encode([&log_id()[..4], &sign(key, text.as_bytes())].concat());
    let note = format!("{text}\n— witness.example.org AAAAAAAA\n— log.example.org {signature}\n");
    let body = STANDARD.encode(body);
    let id = hex::encode(log_id());
    let mut entry = json!({
        "logIndex": "7",
        "logId": {"keyId": STANDARD.encode(log_id())},
        "inclusionProof": {"logIndex": "1", "hashes": [STANDARD.encode(sibling)], "checkpoint": {"envelope": note}},
        "canonicalizedBody": body,
    });
    if let Some(time) = time {
        let promise = format!(r#"{{"body":"{body}","integratedTime":{time},"logID":"{id}","logIndex":7}}"#);
        entry["integratedTime"] = json!(time.to_string());
        entry["inclusionPromise"] =
            json!({"signedEntryTimestamp": STANDARD.encode(sign(key, promise.as_bytes()))});
    }
    entry
}

fn checked(root: &Value, entry: &Value, keeps_timestamp: bool) -> Checked {
    let mut bundle = bundle();
    let mut trust = Trust::default();
    bundle["verificationMaterial"]["tlogEntries"] = json!([entry]);
    if !keeps_timestamp {
        bundle["verificationMaterial"]["timestampVerificationData"] = json!({});
    }
    let root = TrustedRoot::parse(root.to_string().as_bytes()).unwrap();
    trust.set_keyless(root, vec![Identity::new(ISSUER, "alice@example.org").unwrap()]);
    check(&trust, BUNDLE, bundle.to_string().as_bytes(), NOW + 400 * DAY)
}

fn with(mut value: Value, path: &str, new: Value) -> Value {
    *value.pointer_mut(path).unwrap() = new;
    value
}

#[test]
fn a_wrong_log_entry_is_refused_even_beside_a_valid_timestamp() {
    let valid = entry(LOG_KEY, &dsse_body(), Some(NOW));
    assert_signed_by(&checked(&root(), &valid, false), "alice@example.org");
    let changed = |path, new| with(valid.clone(), path, new);
    let recording = |path, new| entry(LOG_KEY, &with(dsse_body(), path, new), Some(NOW));
    for (entry, cause) in [
        (entry(LOG_KEY, &dsse_body(), Some(NOW + 2 * DAY)), "expired"),
        (entry(file!("keys/p256.key"), &dsse_body(), None), "has not signed the checkpoint"),
        (changed("/integratedTime", json!("1")), "was changed"),
        (changed("/logIndex", json!("-1")), "not a natural number"),
        (changed("/logId/keyId", json!("AAAA")), "not from a trusted transparency log"),
        (changed("/inclusionProof", Value::Null), "no inclusion proof"),
        (changed("/inclusionProof/logIndex", json!("0")), "proof of its log entry is wrong"),
        (changed("/inclusionProof/hashes", json!([])), "proof of its log entry is wrong"),
        (
            changed("/inclusionProof/checkpoint/envelope", json!("2\n\n")),
            "checkpoint of its log entry cannot",
        ),
        (recording("/spec/signatures/0/signature", json!("AAAA")), "for another signature"),
        (recording("/spec/payloadHash/value", json!("00".repeat(32))), "for another signature"),
    ] {
        assert_refused(&checked(&root(), &entry, true), cause);
    }
}

#[test]
fn an_entry_of_rekor_2_needs_a_timestamp_within_the_period_of_its_log() {
    let valid = entry(LOG_KEY, &hashed_body(), None);
    assert!(checked(&root(), &valid, true).is_valid());
    assert_refused(&checked(&root(), &valid, false), "proves when");
    let other = with(hashed_body(), "/spec/hashedRekordV002/data/digest", json!(STANDARD.encode([0; 32])));
    assert_refused(&checked(&root(), &entry(LOG_KEY, &other, None), true), "for another signature");
    let period = |period| with(root(), "/tlogs/0/publicKey/validFor", period);
    assert_refused(&checked(&period(json!({"start": "2030-01-01T00:00:00Z"})), &valid, true), "at that time");
    let open = TrustedRoot::parse(period(json!({})).to_string().as_bytes());
    assert!(open.unwrap_err().to_string().contains("has no `start`"));
}

#[test]
fn a_certificate_needs_a_timestamp_of_a_listed_certificate_log() {
    let mut listing = root();
    listing["ctlogs"] = listing["tlogs"].clone();
    let entry = entry(LOG_KEY, &dsse_body(), Some(NOW));
    assert_refused(&checked(&listing, &entry, true), "certificate transparency");

    let issuer = Certificate::parse_all(file!("signatures/ca.crt")).unwrap().remove(0);
    let der = bytes(&bundle()["verificationMaterial"]["certificate"]["rawBytes"]);
    let mut rest = Reader(&der).enter(SEQUENCE).unwrap();
    let unlogged = rest.any().unwrap();
    let with_length = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let time = (NOW * 1000).to_be_bytes();
    let issuer_key = Hash::Sha256.of(issuer.public_key().spki_der());
    let signed =
        [&[0, 0][..], &time, &[0, 1], &issuer_key, &[0], &with_length(unlogged.encoded), &[0, 0]].concat();
    let is_logged = |key: &[u8], period| {
        let timestamp =
            [&[0][..], &log_id(), &time, &[0, 0, 4, 3], &with_length(&sign(key, &signed))].concat();
        let list = encode(OCTET_STRING, &[&with_length(&with_length(&timestamp))]);
        let extension = encode(SEQUENCE, &[&encode(OID, &[sct::SCT_LIST]), &encode(OCTET_STRING, &[&list])]);
        let mut fields = Reader(unlogged.content);
        let fields = std::iter::from_fn(|| fields.any()).flat_map(|field| match field.tag {
            sct::EXTENSIONS => {
                let others = Reader(field.content).take(SEQUENCE).unwrap();
                encode(field.tag, &[&encode(SEQUENCE, &[others, &extension])])
            }
            _ => field.encoded.to_vec(),
        });
        let leaf = encode(SEQUENCE, &[&encode(SEQUENCE, &[&Vec::from_iter(fields)]), rest.0]);
        let log = keyless::Log { id: log_id(), key: private(LOG_KEY).public_key().clone(), period };
        sct::is_logged(&Certificate::from_der(&leaf).unwrap(), [&issuer].into_iter(), &[log])
    };
    assert!(is_logged(LOG_KEY, 0..=NOW));
    assert!(!is_logged(LOG_KEY, 0..=NOW - 1) && !is_logged(file!("keys/p256.key"), 0..=NOW));
}
