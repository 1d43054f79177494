//! Signatures of images in the formats of cosign, notation and GPG simple signing.
//!
//! Each signature is a layer of a manifest. [`layers`] finds them, [`Trust::check`] verifies one, and [`Signer`] writes
//! new ones. Finding the manifests and reading the layers is up to the caller.

mod algorithm;
mod certificates;
mod cosign;
mod error;
mod gpg;
mod keyless;
mod message;
mod notation;
mod rekor;
mod sct;
mod sign;
#[cfg(test)]
mod tests;
mod timestamp;

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_PAD_INDIFFERENT;
use dockless_oci::{Descriptor, Digest, ImageManifest, Tag, media_type};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::error::{SignError, TrustError, VerifyError};
pub use self::keyless::{Identity, TrustedRoot};
pub use self::sign::{Artifact, Signer, merge_cosign_manifests};
use crate::keys::{Certificate, Contents, KeyError, PublicKey};

/// The maximum size of a signature. A signature with a certificate chain, a transparency log entry and a timestamp has
/// 10 to 20 KiB.
pub const SIGNATURE_BYTES_MAX: usize = 256 << 10;

/// The maximum number of signatures that are checked for one image.
pub const SIGNATURES_MAX: usize = 200;

/// The artifact type and layer type with which this registry stores a GPG signature.
pub const SIMPLE_SIGNING: &str = "application/vnd.dockless.simple-signing.v1";

const COSIGN_PAYLOAD: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
const BUNDLE: &str = "application/vnd.dev.sigstore.bundle.v0.3+json";
/// The prefix that the media types of all versions of Sigstore bundles share.
const BUNDLE_ANY_VERSION: &str = "application/vnd.dev.sigstore.bundle";
/// The annotation that tells a bundle with a signature from a bundle with an attestation.
const BUNDLE_PREDICATE: &str = "dev.sigstore.bundle.predicateType";
const NOTARY: &str = "application/vnd.cncf.notary.signature";
const JWS: &str = "application/jose+json";
const COSE: &str = "application/cose";

/// The format of a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Format {
    /// A layer under the tag `sha256-HEX.sig`, as cosign 2 writes it.
    CosignTag,
    /// A Sigstore bundle, as cosign 3 writes it.
    CosignBundle,
    /// A JWS or COSE envelope of the Notary Project.
    Notation,
    /// Simple signing, as podman and skopeo write it.
    Gpg,
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CosignTag => "cosign-tag",
            Self::CosignBundle => "cosign-bundle",
            Self::Notation => "notation",
            Self::Gpg => "gpg",
        })
    }
}

/// The result of checking one signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checked {
    /// The format of the signature.
    pub format: Format,
    /// Who signed. If there is a problem, this is only what the signature claims.
    pub signer: Option<String>,
    /// Why the signature is not accepted; `None` if a trusted signer made it for this image.
    pub problem: Option<String>,
}

impl Checked {
    /// Whether a trusted signer made the signature for this image.
    pub fn is_valid(&self) -> bool {
        self.problem.is_none()
    }
}

/// Explains in one phrase why none of these signatures is accepted.
pub fn explain(signatures: &[Checked]) -> String {
    /// Container engines print an error on one line, and more causes than this would not fit.
    const CAUSES_MAX: usize = 3;
    let mut causes: Vec<String> = Vec::new();
    for Checked { format, signer, problem } in signatures {
        let by = signer.as_ref().map(|signer| format!(" by {signer}")).unwrap_or_default();
        let cause = format!("{format} signature{by}: {}", problem.as_deref().unwrap_or("valid"));
        if causes.len() < CAUSES_MAX && !causes.contains(&cause) {
            causes.push(cause);
        }
    }
    if causes.is_empty() { "it has no signature".to_owned() } else { causes.join("; ") }
}

/// The tag at which cosign 2 keeps the signatures of an image; `None` if the digest is too long for a tag.
pub fn cosign_tag(image: &Digest) -> Option<Tag> {
    Tag::parse(&format!("{}-{}.sig", image.algorithm(), image.hex())).ok()
}

/// Whether a referrer may hold a signature, so that it is worth reading.
pub fn may_be_signature(referrer: &Descriptor) -> bool {
    const COSIGN: &str = "application/vnd.dev.cosign.artifact.sig.v1+json";
    let kind = referrer.artifact_type.as_deref().unwrap_or_default();
    let predicate = referrer.annotations.as_ref().and_then(|annotations| annotations.get(BUNDLE_PREDICATE));
    [NOTARY, SIMPLE_SIGNING, COSIGN, media_type::OCI_EMPTY].contains(&kind)
        || (kind.starts_with(BUNDLE_ANY_VERSION) && predicate.is_none_or(|kind| kind == cosign::PREDICATE))
}

/// A layer that holds a signature.
#[derive(Clone, Debug)]
pub struct Layer {
    /// The format of the signature.
    pub format: Format,
    /// The layer.
    pub descriptor: Descriptor,
}

impl Layer {
    /// The result for a signature that cannot be checked.
    pub fn unusable(&self, problem: &str) -> Checked {
        Checked { format: self.format, signer: None, problem: Some(problem.to_owned()) }
    }

    fn annotation(&self, name: &str) -> Option<&str> {
        Some(self.descriptor.annotations.as_ref()?.get(name)?)
    }
}

/// The signatures in a manifest, newest first. Returns at most [`SIGNATURES_MAX`].
pub fn layers(manifest: &[u8]) -> Vec<Layer> {
    let signature = |descriptor: Descriptor| {
        let format = match descriptor.media_type.as_str() {
            COSIGN_PAYLOAD => Format::CosignTag,
            JWS | COSE => Format::Notation,
            SIMPLE_SIGNING => Format::Gpg,
            other if other.starts_with(BUNDLE_ANY_VERSION) => Format::CosignBundle,
            _ => return None,
        };
        Some(Layer { format, descriptor })
    };
    let layers = serde_json::from_slice(manifest).map(|manifest: ImageManifest| manifest.layers);
    layers.unwrap_or_default().into_iter().rev().filter_map(signature).take(SIGNATURES_MAX).collect()
}

/// A trusted key or certificate, with the name of its file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Named<T> {
    file: String,
    value: T,
}

/// The signers that are trusted. By default, nobody.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    keys: Vec<Named<PublicKey>>,
    certificates: Vec<Named<Certificate>>,
    timestamp_authorities: Vec<Certificate>,
    gpg_keys: Vec<gpg::Key>,
    /// The accepted certificate subjects, each as a list of attribute names and values. Empty accepts any subject.
    subjects: Vec<Vec<(String, String)>>,
    keyless: Option<(TrustedRoot, Vec<Identity>)>,
}

impl Trust {
    /// Trusts the public keys, certificates or GPG keys of a file. `name` identifies the file in the results of checks.
    pub fn add_file(&mut self, name: &str, file: &[u8]) -> Result<(), KeyError> {
        if let Some(keys) = gpg::read_keys(file)? {
            self.gpg_keys.extend(keys);
            return Ok(());
        }
        let contents = Contents::parse(file)?;
        if contents.public_keys.is_empty() && contents.certificates.is_empty() {
            return Err(contents.lacks("public key or certificate"));
        }
        self.keys
            .extend(contents.public_keys.into_iter().map(|value| Named { file: name.to_owned(), value }));
        let certificates = contents.certificates.into_iter();
        self.certificates.extend(certificates.map(|value| Named { file: name.to_owned(), value }));
        Ok(())
    }

    /// Trusts the certificates of a file for the timestamps of notation. They are trusted for nothing else, because the
    /// roots of public timestamp authorities also issue signing certificates to anybody.
    pub fn add_timestamp_authorities(&mut self, file: &[u8]) -> Result<(), KeyError> {
        self.timestamp_authorities.extend(Certificate::parse_all(file)?);
        Ok(())
    }

    /// Adds an accepted subject, such as `O=Example, CN=release`.
    ///
    /// Once a subject is added, a certificate from a trusted authority must have all attributes of at least one
    /// accepted subject.
    pub fn add_subject(&mut self, subject: &str) -> Result<(), TrustError> {
        if self.certificates.is_empty() {
            return Err(TrustError::NoCertificate);
        }
        self.subjects.push(certificates::parse_subject(subject)?);
        Ok(())
    }

    /// Trusts keyless signatures of these identities.
    pub fn set_keyless(&mut self, root: TrustedRoot, identities: Vec<Identity>) {
        self.keyless = Some((root, identities));
    }

    /// Whether nobody is trusted.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
            && self.certificates.is_empty()
            && self.gpg_keys.is_empty()
            && self.keyless.is_none()
    }

    /// Whether a GPG key is trusted.
    pub fn has_gpg_keys(&self) -> bool {
        !self.gpg_keys.is_empty()
    }

    /// Checks that `content`, the bytes of `layer`, is a trusted signature of `image`. `now` is in seconds since 1970.
    pub fn check(&self, layer: &Layer, content: &[u8], image: &Digest, now: i64) -> Checked {
        let mut check = Check { trust: self, image, now, signer: None };
        let result = match layer.format {
            Format::CosignTag => cosign::check_payload(&mut check, layer, content),
            Format::CosignBundle => cosign::check_bundle(&mut check, content),
            Format::Notation => notation::check(&mut check, layer.descriptor.media_type == COSE, content),
            Format::Gpg => gpg::check(&mut check, content),
        };
        Checked {
            format: layer.format,
            signer: check.signer.map(printable),
            problem: result.err().map(|error| printable(error.to_string())),
        }
    }
}

/// The state of one verification. The verifier of each format sets `signer` as early as possible, so that a refusal can
/// name the signer too.
struct Check<'a> {
    trust: &'a Trust,
    image: &'a Digest,
    now: i64,
    signer: Option<String>,
}

type Verified<T = ()> = Result<T, VerifyError>;

impl Check<'_> {
    fn is_for_image(&self, signed: &str) -> Verified {
        if signed == self.image.as_str() { Ok(()) } else { Err(VerifyError::OtherDigest(signed.to_owned())) }
    }

    /// Checks the JSON that cosign 2 and GPG sign. Unknown members of `critical` are an error.
    fn simple_signing(&self, payload: &[u8], wanted_type: &str) -> Verified {
        #[derive(Deserialize)]
        struct Payload {
            #[serde(alias = "Critical")]
            critical: Critical,
        }
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Critical {
            #[serde(rename = "identity")]
            _identity: serde::de::IgnoredAny,
            image: BTreeMap<String, String>,
            r#type: String,
        }
        let Payload { critical } = json(payload, "its payload")?;
        if critical.r#type != wanted_type {
            return Err(VerifyError::Unsupported(format!("its payload has the type `{}`", critical.r#type)));
        }
        let digest = critical.image.get("docker-manifest-digest");
        self.is_for_image(digest.ok_or(VerifyError::Malformed("its payload names no digest"))?)
    }
}

fn json<T: serde::de::DeserializeOwned>(bytes: &[u8], what: &'static str) -> Verified<T> {
    serde_json::from_slice(bytes).map_err(|source| VerifyError::Json { what, source })
}

fn base64(text: &str) -> Verified<Vec<u8>> {
    STANDARD_PAD_INDIFFERENT.decode(text).map_err(|_| VerifyError::Malformed("a part of it is not base64"))
}

/// Bytes that JSON carries in base64.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
struct Base64(Vec<u8>);

impl TryFrom<String> for Base64 {
    type Error = VerifyError;

    fn try_from(text: String) -> Verified<Self> {
        base64(&text).map(Self)
    }
}

/// Formats seconds since 1970 as an RFC 3339 time.
fn date(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).map_or_else(|_| seconds.to_string(), |time| time.to_string())
}

fn parse_date(text: &str) -> Verified<i64> {
    text.parse().map(jiff::Timestamp::as_second).map_err(|_| VerifyError::Time(text.to_owned()))
}

/// Shortens text from a signature and replaces its control characters, because the text ends up in terminals and logs.
fn printable(text: String) -> String {
    const CHARACTERS_MAX: usize = 400;
    text.chars()
        .map(|character| if character.is_control() { '?' } else { character })
        .take(CHARACTERS_MAX)
        .collect()
}

fn key_name(key: &PublicKey) -> String {
    format!("key sha256:{}", &key.fingerprint()[..16])
}
