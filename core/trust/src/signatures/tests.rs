//! Signatures that cosign 3.1, notation 1.3 and skopeo made for `image.json`, and those of [`Signer`].

use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::algorithm::{Hash, Scheme};
use super::*;
use crate::keys::PrivateKey;

macro_rules! file {
    ($name:literal) => {
        include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/", $name)).as_slice()
    };
}

// After the macro, which it uses.
mod transparency;

/// A minute after the fixtures were made. The keyless certificate lasts a day, `release.crt` 30 days, the COSE
/// signature 10 days and the GPG key a year.
const NOW: i64 = 1_798_224_120;
const DAY: i64 = 86_400;
const ISSUER: &str = "https://login.example.org";

fn image() -> Descriptor {
    let bytes = file!("signatures/image.json");
    Descriptor::new(media_type::OCI_MANIFEST, Digest::sha256(bytes), bytes.len() as u64)
}

fn trusting(file: &[u8]) -> Trust {
    let mut trust = Trust::default();
    trust.add_file("trusted", file).unwrap();
    trust
}

fn keyless(issuer: &str, subject: &str) -> Trust {
    let mut trust = Trust::default();
    let root = TrustedRoot::parse(file!("signatures/trusted_root.json")).unwrap();
    trust.set_keyless(root, vec![Identity::new(issuer, subject).unwrap()]);
    trust
}

fn layer(media_type: &str) -> Layer {
    let manifest = json!({"config": image(), "layers": [Descriptor::new(media_type, image().digest, 0)]});
    layers(manifest.to_string().as_bytes()).remove(0)
}

fn check(trust: &Trust, media_type: &str, content: &[u8], now: i64) -> Checked {
    trust.check(&layer(media_type), content, &image().digest, now)
}

#[track_caller]
fn assert_refused(checked: &Checked, cause: &str) {
    assert!(checked.problem.as_ref().is_some_and(|problem| problem.contains(cause)), "{checked:?}");
}

#[track_caller]
fn assert_signed_by(checked: &Checked, signer: &str) {
    assert!(checked.is_valid() && checked.signer.as_ref().unwrap().contains(signer), "{checked:?}");
}

fn private(file: &[u8]) -> PrivateKey {
    PrivateKey::parse(file, Some(b"secret")).unwrap()
}

#[test]
fn own_signatures_are_valid_only_for_their_key_and_image() {
    let other = trusting(file!("keys/cosign.pub"));
    for (key, public, formats) in [
        (file!("keys/rsa.key"), file!("keys/rsa.pub"), 3),
        (file!("keys/p256.key"), file!("keys/p256.pub"), 3),
        (file!("keys/p384.key"), file!("keys/p384.pub"), 3),
        (file!("keys/p521.key"), file!("keys/p521.pub"), 2),
        (file!("keys/ed25519.key"), file!("keys/ed25519.pub"), 2),
    ] {
        let signer = Signer::new(private(key), Vec::new(), NOW).unwrap();
        let trust = trusting(public);
        for format in [Format::CosignTag, Format::CosignBundle, Format::Notation].into_iter().take(formats) {
            let artifact = signer.sign(format, "app", &image(), NOW).unwrap();
            let layer = &layers(&artifact.manifest)[0];
            let content = &artifact.blobs[1];
            assert_signed_by(&trust.check(layer, content, &image().digest, NOW), &signer.name());
            assert_refused(&other.check(layer, content, &image().digest, NOW), "trusted");
            assert_refused(&trust.check(layer, content, &Digest::sha256(b""), NOW), "for another digest");
        }
    }
}

#[test]
fn the_derived_certificate_never_changes() {
    let certificate = |key| Signer::new(private(key), Vec::new(), NOW).unwrap().root_certificate().unwrap();
    assert_eq!(certificate(file!("keys/p256.key")).as_bytes(), file!("signatures/p256-derived.crt"));
    for key in [file!("keys/rsa.key"), file!("keys/p384.key")] {
        assert_eq!(certificate(key), certificate(key));
    }
}

#[test]
fn a_certificate_must_be_current_complete_and_for_the_key() {
    let chain = |files: &[&[u8]]| Certificate::parse_all(&files.concat()).unwrap();
    let key = private(file!("keys/rsa.key"));
    let leaf = file!("signatures/release.crt");
    let root = file!("signatures/ca.crt");
    let sign = |key: &PrivateKey, files: &[&[u8]], now| {
        Signer::new(key.clone(), chain(files), now)?.sign(Format::Notation, "app", &image(), now)
    };
    let signed = sign(&key, &[root, leaf], NOW).unwrap();
    assert_signed_by(&check(&trusting(root), JWS, &signed.blobs[1], NOW), "CN=release");
    assert_refused(&check(&trusting(root), JWS, &signed.blobs[1], NOW + 31 * DAY), "expired at 2027-01-24");
    assert!(sign(&key, &[leaf, root], NOW + 31 * DAY).unwrap_err().to_string().contains("expired"));
    assert!(sign(&key, &[leaf], NOW).unwrap_err().to_string().contains("whole chain"));
    assert!(sign(&key, &[root], NOW).unwrap_err().to_string().contains("for the signing key"));
    let key = private(file!("keys/p256.key"));
    assert!(
        sign(&key, &[file!("keys/p256.crt")], NOW).unwrap_err().to_string().contains("not for signing code")
    );
}

#[test]
fn notation_needs_a_trusted_issuer_and_subject() {
    let mut trust = trusting(file!("signatures/ca.crt"));
    let cose = file!("signatures/notation.cose");
    assert_signed_by(&check(&trust, COSE, cose, NOW), "O=Example, CN=release");
    assert_refused(&check(&trust, COSE, cose, NOW + 11 * DAY), "it expired");
    assert_refused(&check(&trusting(file!("keys/p256.crt")), COSE, cose, NOW), "no trusted authority");
    trust.add_subject("O=Example, CN=nightly").unwrap();
    assert_refused(&check(&trust, COSE, cose, NOW), "subject");
    trust.add_subject("cn=release,O=Example").unwrap();
    assert!(check(&trust, COSE, cose, NOW).is_valid());
    assert!(trust.add_subject("release").is_err());
}

#[test]
fn a_trusted_timestamp_outlives_the_certificate() {
    let stamped = file!("signatures/notation-stamped.json");
    let later = NOW + 400 * DAY;
    let root = file!("signatures/ca.crt");
    let mut trust = trusting(file!("signatures/release.crt"));
    assert_refused(&check(&trusting(root), JWS, stamped, later), "expired");
    trust.add_timestamp_authorities(root).unwrap();
    assert!(check(&trust, JWS, stamped, later).is_valid());

    let mut only_timestamps = Trust::default();
    only_timestamps.add_timestamp_authorities(root).unwrap();
    assert_refused(&check(&only_timestamps, JWS, stamped, NOW), "no trusted authority");
}

#[test]
fn a_keyless_bundle_needs_identity_issuer_and_a_proven_time() {
    let bundle = file!("signatures/keyless.bundle.json");
    let later = NOW + 400 * DAY;
    let trust = keyless(ISSUER, "alice@example.org");
    assert_signed_by(&check(&trust, BUNDLE, bundle, later), "alice@example.org (https://login.example.org)");
    assert!(check(&keyless(ISSUER, "alice@*"), BUNDLE, bundle, later).is_valid());
    assert_refused(&check(&keyless(ISSUER, "alice@example"), BUNDLE, bundle, later), "identity");
    assert_refused(
        &check(&keyless("https://other.example.org", "alice@*"), BUNDLE, bundle, later),
        "identity",
    );
    assert_refused(&check(&trusting(file!("signatures/ca.crt")), BUNDLE, bundle, NOW), "no trusted root");
    let mut bare: Value = serde_json::from_slice(bundle).unwrap();
    bare["verificationMaterial"]["timestampVerificationData"] = json!({});
    assert_refused(&check(&trust, BUNDLE, bare.to_string().as_bytes(), NOW), "proves when");
    assert!(Identity::new(ISSUER, "*").is_err());
}

#[test]
fn a_bundle_may_sign_the_manifest_itself() {
    let signed = |key, manifest: &[u8]| {
        let signature = algorithm::sign(&private(key), Scheme::X509, Hash::Sha256, manifest).unwrap();
        let signature = json!({"signature": STANDARD.encode(signature)});
        json!({"mediaType": BUNDLE, "verificationMaterial": {}, "messageSignature": signature})
    };
    let manifest = file!("signatures/image.json");
    for (key, public) in
        [(file!("keys/p256.key"), file!("keys/p256.pub")), (file!("keys/rsa.key"), file!("keys/rsa.pub"))]
    {
        let checked = |bundle: &Value| check(&trusting(public), BUNDLE, bundle.to_string().as_bytes(), NOW);
        let mut bundle = signed(key, manifest);
        assert!(checked(&bundle).is_valid());
        assert_refused(&checked(&signed(key, b"{}")), "no trusted key made it");
        bundle["messageSignature"]["messageDigest"] = json!({"digest": STANDARD.encode([0; 32])});
        assert_refused(&checked(&bundle), "for another digest");
        bundle["mediaType"] = json!("application/vnd.dev.sigstore.bundle+json;version=9.9");
        assert_refused(&checked(&bundle), "unknown version");
    }
}

#[test]
fn an_attestation_is_no_signature() {
    let key = private(file!("keys/p256.key"));
    let subject = json!([{"digest": {"sha256": image().digest.hex()}}]);
    let statement = json!({"subject": subject, "predicateType": "https://example.org/scan"}).to_string();
    let message = cosign::dsse_message(cosign::IN_TOTO, statement.as_bytes());
    let signature = STANDARD.encode(algorithm::sign(&key, Scheme::X509, Hash::Sha256, &message).unwrap());
    let envelope = json!({"payload": STANDARD.encode(statement), "payloadType": cosign::IN_TOTO, "signatures": [{"sig": signature}]});
    let bundle =
        json!({"mediaType": BUNDLE, "verificationMaterial": {}, "dsseEnvelope": envelope}).to_string();
    assert_refused(&check(&trusting(file!("keys/p256.pub")), BUNDLE, bundle.as_bytes(), NOW), "attestation");
}

#[test]
fn a_gpg_signature_needs_a_current_trusted_key() {
    let signature = file!("signatures/gpg.sig");
    let windows = format!("\u{feff}Our key:\n{}", String::from_utf8_lossy(file!("signatures/gpg.asc")))
        .replace('\n', "\r\n");
    for key in [file!("signatures/gpg.asc"), file!("signatures/gpg.gpg"), windows.as_bytes()] {
        assert_signed_by(
            &check(&trusting(key), SIMPLE_SIGNING, signature, NOW),
            "Release <release@example.org>",
        );
    }
    let trust = trusting(file!("signatures/gpg.asc"));
    assert_refused(&check(&trust, SIMPLE_SIGNING, signature, NOW + 400 * DAY), "expired");
    assert_refused(&check(&Trust::default(), SIMPLE_SIGNING, signature, NOW), "not trusted");
    assert_refused(
        &trust.check(&layer(SIMPLE_SIGNING), signature, &Digest::sha256(b""), NOW),
        "another digest",
    );
}

#[test]
fn changed_or_cut_signatures_are_refused_without_a_panic() {
    let signer = Signer::new(private(file!("keys/p256.key")), Vec::new(), NOW).unwrap();
    let tagged = signer.sign(Format::CosignTag, "app", &image(), NOW).unwrap();
    let authority = trusting(file!("signatures/ca.crt"));
    // Envelopes have parts that nobody signs, such as a copy of the root certificate. The last number is their share.
    for (trust, layer, content, unsigned_percent) in [
        (trusting(file!("keys/p256.pub")), layers(&tagged.manifest).remove(0), &tagged.blobs[1][..], 0),
        (keyless(ISSUER, "alice@*"), layer(BUNDLE), file!("signatures/keyless.bundle.json"), 30),
        (authority.clone(), layer(COSE), file!("signatures/notation.cose"), 20),
        (trusting(file!("signatures/gpg.asc")), layer(SIMPLE_SIGNING), file!("signatures/gpg.sig"), 10),
    ] {
        let is_valid = |content: &[u8]| trust.check(&layer, content, &image().digest, NOW).is_valid();
        assert!(is_valid(content));
        let changed = |at: &usize| [&content[..*at], &[content[*at] ^ 1], &content[at + 1..]].concat();
        let accepted = (0..content.len()).filter(|at| is_valid(&changed(at))).count();
        assert!(accepted * 100 <= unsigned_percent * content.len(), "{:?}: {accepted}", layer.format);
        assert!((0..content.len() - 8).all(|length| !is_valid(&content[..length])), "{:?}", layer.format);
    }
}

#[test]
fn merging_adds_what_a_concurrent_signer_missed_and_allows_removal() {
    let signed = |key| {
        let signer = Signer::new(private(key), Vec::new(), NOW).unwrap();
        signer.sign(Format::CosignTag, "app", &image(), NOW).unwrap().manifest
    };
    let first = signed(file!("keys/p256.key"));
    let second = signed(file!("keys/p384.key"));
    let both = merge_cosign_manifests(&first, &second).unwrap();
    assert_eq!(layers(&both).len(), 2);
    assert_eq!(merge_cosign_manifests(&both, &first), None);
    assert_eq!(merge_cosign_manifests(&first, &both), None);
}
