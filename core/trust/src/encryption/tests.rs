//! Known vectors, packets that other programs wrote, and round trips.

use std::sync::Arc;

use dockless_oci::{Descriptor, media_type};
use serde_json::{Value, json};

use super::*;
use crate::keys::{KeyError, PrivateKey};

macro_rules! file {
    ($name:literal) => {
        &include_bytes!(concat!("../../fixtures/", $name))[..]
    };
}

/// In 2027.
const NOW: u64 = 1_800_000_000;
const PLAIN: &[u8] = b"dockless layer bytes\n";

fn keys(file: &[u8]) -> DecryptionKeys {
    let mut keys = DecryptionKeys::default();
    keys.add_file(file, Some(b"secret")).unwrap();
    keys
}

fn vector_key() -> LayerKey {
    let options = json!({
        "symkey": "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=",
        "digest": Digest::sha256(PLAIN),
        "cipheroptions": { "nonce": "8PHy8/T19vf4+fr7/P3+/w==" },
    });
    LayerKey::parse(options.to_string().as_bytes(), Some([9; 16])).unwrap()
}

fn mac_of(key: &LayerKey, ciphertext: &[u8]) -> Mac {
    let mut mac = key.mac();
    mac.update(ciphertext);
    mac
}

/// [`PLAIN`] encrypted as the layer `plain`, with the ciphertext.
fn encrypt(plain: &Descriptor, recipients: &Recipients) -> (EncryptedLayer, Vec<u8>) {
    let key = vector_key();
    let mut bytes = PLAIN.to_vec();
    key.apply(0, &mut bytes);
    let media_type = encrypted_type(&plain.media_type).unwrap();
    let mut layer = EncryptedLayer::new(plain, media_type, Digest::sha256(&bytes), mac_of(&key, &bytes));
    recipients.wrap(&key, &mut layer).unwrap();
    (layer, bytes)
}

fn plain() -> Descriptor {
    Descriptor::new(media_type::OCI_LAYER_GZIP, Digest::sha256(PLAIN), PLAIN.len() as u64)
}

fn read_again(layer: &EncryptedLayer) -> EncryptedLayer {
    EncryptedLayer::parse(layer.descriptor()).unwrap().unwrap()
}

fn of_skopeo() -> Descriptor {
    serde_json::from_slice(file!("encryption/skopeo-layer.json")).unwrap()
}

#[test]
fn the_cipher_gives_the_known_vector() {
    let (layer, ciphertext) = encrypt(&plain(), &Recipients::default());
    assert_eq!(hex::encode(&ciphertext), "f66faee64ff3f3b87a05872d25404376b32b1e33fb");
    assert_eq!(hex::encode(layer.hmac()), "da5d2af133f7e15b3cfb9594f47f4060e78d945c741c593f64af13c0b100ae21");
}

#[test]
fn any_range_decrypts_by_itself_even_if_the_counter_wraps() {
    let options = json!({ "symkey": "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=" }).to_string();
    let nonce = hex::decode("fffffffffffffffffffffffffffffffe").unwrap().try_into().unwrap();
    let key = LayerKey::parse(options.as_bytes(), Some(nonce)).unwrap();
    let mut whole = [0; 80];
    key.apply(0, &mut whole);
    for (start, end) in (0..80).flat_map(|start| (start..=80).map(move |end| (start, end))) {
        let mut range = vec![0; end - start];
        key.apply(start as u64, &mut range);
        assert_eq!(range, whole[start..end]);
    }
}

#[test]
fn a_changed_byte_or_another_digest_is_refused() {
    let (layer, mut ciphertext) = encrypt(&plain(), &Recipients::default());
    let key = vector_key();
    let right = Digest::sha256(PLAIN);
    let other = Digest::sha256(b"other");
    assert_eq!(layer.verify(mac_of(&key, &ciphertext), &right, Some(&right)), Ok(()));
    let refused = layer.verify(mac_of(&key, &ciphertext), &other, Some(&right));
    assert!(matches!(refused, Err(EncryptionError::OtherDigest { .. })));
    ciphertext[20] ^= 1;
    assert!(matches!(
        layer.verify(mac_of(&key, &ciphertext), &right, None),
        Err(EncryptionError::Changed(_))
    ));
}

#[test]
fn the_digest_of_a_layer_that_was_compressed_on_its_way_is_unknown() {
    let key = vector_key();
    let stated = [Digest::sha256(PLAIN)];
    let (compressed, _) = encrypt(&plain(), &Recipients::default());
    assert_eq!(compressed.plain_digest(&key, &[]).as_ref(), stated.first());
    assert_eq!(compressed.plain_digest(&key, &stated), None);
    let (tar, _) =
        encrypt(&Descriptor { media_type: media_type::OCI_LAYER.into(), ..plain() }, &Recipients::default());
    assert_eq!(tar.plain_digest(&key, &stated).as_ref(), stated.first());
}

#[test]
fn each_packet_that_skopeo_wrote_gives_the_same_key() {
    let mut found = Vec::new();
    for (scheme, file) in [
        ("jwe", file!("keys/rsa.key")),
        ("jwe", file!("keys/p256-aes.key")),
        ("jwe", file!("encryption/rsa.jwk")),
        ("jwe", file!("encryption/p256.jwk")),
        ("pkcs7", file!("keys/rsa.key")),
        ("pgp", file!("encryption/rsa-secret.asc")),
    ] {
        let mut layer = EncryptedLayer::parse(&of_skopeo()).unwrap().unwrap();
        layer.packets.retain(|packet| packet.scheme == scheme);
        found.push(keys(file).unwrap(&layer).unwrap());
    }
    found.dedup();
    let digests: Vec<_> = found.iter().map(|key| &key.digest().unwrap().hex()[..12]).collect();
    assert_eq!(digests, ["feaf6a0aff61"]);
}

#[test]
fn a_wrong_key_is_refused_with_the_recipients_and_the_keys_tried() {
    let layer = EncryptedLayer::parse(&of_skopeo()).unwrap().unwrap();
    let mut wrong = keys(file!("keys/p384.key"));
    wrong.add_file(file!("encryption/curve-secret.asc"), Some(b"secret")).unwrap();
    let expected = format!(
        "no key fits layer {}: it is encrypted for jwe (RSA 2048), jwe (EC P-256), pgp (key 7BB2F61C80217E67), \
         pkcs7 (issuer CN=recipient, serial 008042); tried EC P-384, OpenPGP key 520DA02CD2C229FD",
        layer.descriptor().digest
    );
    assert_eq!(wrong.unwrap(&layer).unwrap_err().to_string(), expected);
}

#[test]
fn all_algorithms_of_jwe_are_read() {
    let keys =
        [file!("keys/rsa.key"), file!("keys/p256.key")].map(|file| PrivateKey::parse(file, None).unwrap());
    let packets: Vec<_> =
        file!("encryption/jwcrypto.jsonl").trim_ascii().split(|byte| *byte == b'\n').collect();
    assert_eq!(packets.len(), 5);
    for packet in packets {
        assert_eq!(jwe::open(packet, &keys).unwrap(), b"content");
        let mut changed: Value = serde_json::from_slice(packet).unwrap();
        changed["aad"] = "eA".into();
        assert_eq!(jwe::open(changed.to_string().as_bytes(), &keys), None);
    }
}

#[test]
fn each_kind_of_recipient_opens_its_packet_alone_and_among_others() {
    type Add = fn(&mut Recipients, &[u8], u64) -> Result<(), KeyError>;
    let mut chosen: Value = serde_json::from_slice(file!("encryption/p256.jwk")).unwrap();
    chosen["alg"] = "ECDH-ES+A192KW".into();
    let chosen = chosen.to_string();
    let table: [(Add, &[u8], &[u8]); 8] = [
        (Recipients::add_jwe, file!("encryption/rsa.crt"), file!("keys/rsa.key")),
        (Recipients::add_jwe, file!("encryption/rsa.jwk"), file!("keys/rsa.key")),
        (Recipients::add_jwe, chosen.as_bytes(), file!("keys/p256.key")),
        (Recipients::add_jwe, file!("keys/p384.pub"), file!("keys/p384.key")),
        (Recipients::add_jwe, file!("keys/p521.pub"), file!("keys/p521.key")),
        (Recipients::add_pkcs7, file!("encryption/rsa.crt"), file!("keys/rsa.key")),
        (Recipients::add_pgp, file!("encryption/rsa.asc"), file!("encryption/rsa-secret.asc")),
        (Recipients::add_pgp, file!("encryption/curve.asc"), file!("encryption/curve-secret.asc")),
    ];
    let mut all = Recipients::default();
    table.iter().for_each(|(add, public, _)| add(&mut all, public, NOW).unwrap());
    let for_all = read_again(&encrypt(&plain(), &all).0);
    assert_eq!(for_all.recipients().len(), table.len());
    for (add, public, private) in table {
        let mut one = Recipients::default();
        let keys = keys(private);
        add(&mut one, public, NOW).unwrap();
        assert_eq!(keys.unwrap(&read_again(&encrypt(&plain(), &one).0)), Ok(vector_key()));
        assert_eq!(keys.unwrap(&for_all), Ok(vector_key()));
    }
}

#[test]
fn damaged_packets_give_no_other_key_and_no_panic() {
    let layer = EncryptedLayer::parse(&of_skopeo()).unwrap().unwrap();
    let mut keys = keys(file!("keys/rsa.key"));
    keys.add_file(file!("encryption/rsa-secret.asc"), None).unwrap();
    let right = keys.unwrap(&layer).unwrap();
    for packet in &layer.packets {
        for at in (0..40).chain((40..packet.bytes.len()).step_by(41)) {
            let mut flipped = packet.clone();
            let mut cut = packet.clone();
            flipped.bytes[at] ^= 4;
            cut.bytes.truncate(at);
            for damaged in [flipped, cut] {
                let mut layer = layer.clone();
                layer.packets = vec![damaged];
                assert!(keys.unwrap(&layer).ok().is_none_or(|key| key == right));
            }
        }
    }
}

#[test]
fn unusable_key_files_are_refused_with_the_cause() {
    let new = Recipients::default;
    let private = |file, password| DecryptionKeys::default().add_file(file, password);
    for (result, cause) in [
        (new().add_jwe(file!("keys/ed25519.pub"), NOW), "can only sign"),
        (new().add_jwe(file!("keys/rsa.key"), NOW), "holds a private key"),
        (new().add_jwe(file!("encryption/rsa.crt"), NOW * 4), "expired on"),
        (new().add_jwe(br#"{"kty":"oct","k":"AA"}"#, NOW), "JSON Web Key"),
        (new().add_pkcs7(file!("encryption/rsa.crt"), NOW * 4), "expired on"),
        (new().add_pkcs7(file!("keys/p256.crt"), 0), "needs RSA"),
        (new().add_pkcs7(file!("keys/rsa.pub"), NOW), "a certificate is needed"),
        (new().add_pgp(file!("encryption/expired.asc"), NOW), "has expired"),
        (new().add_pgp(file!("keys/rsa.pub"), NOW), "gpg --export NAME"),
        (private(file!("encryption/rsa.asc"), None), "gpg --export-secret-keys"),
        (private(file!("encryption/curve-secret.asc"), None), "protected by a password"),
        (private(file!("encryption/curve-secret.asc"), Some(b"wrong")), "password is wrong"),
    ] {
        let message = result.unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
}

#[test]
fn openpgp_keys_from_other_editors_are_read() {
    let text = dockless_runtime::decode_text(file!("encryption/rsa.asc")).unwrap();
    let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let quoted = format!("My key:\n  {}\nRegards", text.replace('\n', " \r\n  ")).into_bytes();
    let two = [file!("encryption/curve.asc"), text.as_bytes()].concat();
    for file in [utf16, quoted, two] {
        let mut recipients = Recipients::default();
        recipients.add_pgp(&file, NOW).unwrap();
        let (layer, _) = encrypt(&plain(), &recipients);
        assert_eq!(keys(file!("encryption/rsa-secret.asc")).unwrap(&layer), Ok(vector_key()));
    }
}

#[test]
fn malformed_annotations_are_refused_with_the_cause() {
    let many = vec!["AA=="; 65].join(",");
    for (name, value, cause) in [
        ("pubopts", None, "lacks the annotation"),
        ("pubopts", Some("?"), "damaged annotation"),
        ("pubopts", Some("eyJjaXBoZXIiOiJYIn0="), "another cipher"),
        ("pubopts", Some("eyJjaXBoZXIiOiJBRVNfMjU2X0NUUl9ITUFDX1NIQTI1NiJ9"), "no valid HMAC"),
        ("keys.jwe", Some("?"), "not base64"),
        ("keys.jwe", Some(many.as_str()), "more than 64 key packets"),
    ] {
        let mut layer = of_skopeo();
        let name = format!("org.opencontainers.image.enc.{name}");
        let annotations = layer.annotations.as_mut().unwrap();
        annotations.remove(&name);
        annotations.extend(value.map(|value| (name, value.to_owned())));
        let message = EncryptedLayer::parse(&layer).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
}

#[test]
fn decrypting_a_manifest_restores_its_bytes_and_embedded_content_is_dropped() {
    let mut recipients = Recipients::default();
    recipients.add_jwe(file!("keys/p256.pub"), NOW).unwrap();
    let annotated = Descriptor { annotations: Some([("z".into(), "<1>".into())].into()), ..plain() };
    let mut original = json!({ "schemaVersion": 2, "config": plain(), "layers": [plain(), annotated] });
    let round_trip = |text: &str| {
        let manifest = ManifestEditor::parse(text.as_bytes(), media_type::OCI_MANIFEST).unwrap();
        let layers: Vec<_> = manifest.children.iter().map(|layer| encrypt(layer, &recipients).0).collect();
        let children: Vec<_> = layers.iter().map(|layer| Some(layer.descriptor().clone())).collect();
        let encrypted = manifest.with_children(&children).unwrap().1;
        let manifest = ManifestEditor::parse(&encrypted, media_type::OCI_MANIFEST).unwrap();
        assert!(manifest.children.iter().eq(children.iter().flatten()));
        let children: Vec<_> =
            layers.iter().map(|layer| Some(layer.decrypted(Digest::sha256(PLAIN)))).collect();
        [encrypted, manifest.with_children(&children).unwrap().1]
            .map(|bytes| String::from_utf8(bytes).unwrap())
    };
    for text in [original.to_string(), format!("{original:#}\n").replace('<', "\\u003c")] {
        assert_eq!(round_trip(&text)[1], text);
    }
    original["layers"][0]["data"] = "embedded".into();
    assert!(!round_trip(&original.to_string())[0].contains("embedded"));
}

#[test]
fn a_provider_that_fails_is_named_and_not_asked_if_a_key_fits() {
    struct Down;
    impl ProviderTransport for Down {
        fn exchange(
            &self,
            _: Operation,
            _: Vec<u8>,
        ) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>> {
            Err("no route\n".into())
        }
    }
    let mut descriptor = of_skopeo();
    let name = "org.opencontainers.image.enc.keys.provider.kms".to_owned();
    descriptor.annotations.as_mut().unwrap().insert(name, "AA==".to_owned());
    let layer = EncryptedLayer::parse(&descriptor).unwrap().unwrap();
    let mut keys = DecryptionKeys::default();
    keys.add_provider(Provider { name: "kms".to_owned(), parameters: None, transport: Arc::new(Down) });
    assert_eq!(keys.unwrap(&layer).unwrap_err().to_string(), "the key provider `kms` failed: no route");
    keys.add_file(file!("keys/rsa.key"), None).unwrap();
    assert!(keys.unwrap(&layer).is_ok());
}

#[test]
fn the_file_of_providers_is_read_or_refused_with_the_cause() {
    let file = br#"{"key-providers":{"a":{"cmd":{"path":"/a"}},"b":{"grpc":"h:1"},"c":{"grpc":"h:1","grpc-tls":{}},"d":{"cmd":"/d"}}}"#;
    let command = ProviderAddress::Command { path: "/a".to_owned(), arguments: Vec::new() };
    assert_eq!(provider_address(&[b"\xef\xbb\xbf", &file[..]].concat(), "a"), Ok(command));
    assert_eq!(provider_address(file, "b"), Ok(ProviderAddress::Grpc("h:1".to_owned())));
    for (name, cause) in [("c", "grpc-tls"), ("d", "cannot be used"), ("e", "only \"a\", \"b\"")] {
        let message = provider_address(file, name).unwrap_err().to_string();
        assert!(message.contains(cause), "{message}");
    }
}
