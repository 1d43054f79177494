//! Entry points for fuzzing: one total function for each reader of foreign bytes, with its invariants inside.

use std::sync::LazyLock;

use dockless_oci::{Descriptor, Digest, media_type};

use crate::encryption::{DecryptionKeys, EncryptedLayer, ManifestEditor, Recipients};
use crate::keys::{Certificate, PublicKey};
use crate::signatures::{self, Format, Identity, Layer, Trust, TrustedRoot};

/// A function that takes any bytes and panics only when an invariant of ours is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 3] =
    [("signature", signature), ("signer", signer), ("manifest", manifest)];

/// A time at which the signatures of the corpus are valid.
const NOW: i64 = 1_798_224_120;

/// The signers of the corpus, so that an input gets past the first check.
static TRUST: LazyLock<Trust> = LazyLock::new(|| {
    let mut trust = Trust::default();
    let authority = include_bytes!("../fixtures/signatures/ca.crt").as_slice();
    for file in [authority, include_bytes!("../fixtures/signatures/gpg.asc")] {
        trust.add_file("corpus", file).expect("the fixture has a key");
    }
    trust.add_timestamp_authorities(authority).expect("the fixture is a certificate");
    let root = TrustedRoot::parse(include_bytes!("../fixtures/signatures/trusted_root.json"));
    let identity = Identity::new("https://login.example.org", "alice@*").expect("the identity is valid");
    trust.set_keyless(root.expect("the fixture is a trusted root"), vec![identity]);
    trust
});

/// No signature counts for an image that nobody has signed, and its refusal can be printed.
pub fn signature(bytes: &[u8]) {
    let image = Digest::sha256(b"never signed");
    for (format, kind) in [
        (Format::CosignBundle, ""),
        (Format::Notation, ""),
        (Format::Notation, "application/cose"),
        (Format::Gpg, ""),
    ] {
        let layer = Layer { format, descriptor: Descriptor::new(kind, image.clone(), 0) };
        let checked = TRUST.check(&layer, bytes, &image, NOW);
        assert!(!checked.is_valid() && !signatures::explain(&[checked]).contains(char::is_control));
    }
}

/// Files with public keys, certificates and trusted roots. What is read can be read again from its DER.
pub fn signer(bytes: &[u8]) {
    let _ = Trust::default().add_file("fuzzed", bytes);
    let _ = TrustedRoot::parse(bytes);
    let _ = Recipients::default().add_jwe(bytes, NOW.cast_unsigned());
    if let Ok(key) = PublicKey::parse(bytes) {
        assert_eq!(PublicKey::from_spki(key.spki_der()).ok(), Some(key));
    }
    for certificate in Certificate::parse_all(bytes).unwrap_or_default() {
        assert_eq!(Certificate::from_der(certificate.der()).ok(), Some(certificate));
    }
}

/// Manifests with signatures or wrapped keys in their annotations. No layer opens without a key.
pub fn manifest(bytes: &[u8]) {
    let image = Digest::sha256(b"never signed");
    for layer in signatures::layers(bytes) {
        assert!(!TRUST.check(&layer, b"{}", &image, NOW).is_valid());
    }
    let Ok(manifest) = ManifestEditor::parse(bytes, media_type::OCI_MANIFEST) else { return };
    for layer in manifest.children.iter().filter_map(|layer| EncryptedLayer::parse(layer).ok()?) {
        assert!(DecryptionKeys::default().unwrap(&layer).is_err());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, dockless_corpus::TEXT);
    }
}
