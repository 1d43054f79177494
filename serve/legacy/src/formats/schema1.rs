//! Docker's manifests of schema 1: a chain of V1 images as JSON, with signatures of libtrust inside it.
//!
//! The signatures prove only that the manifest is whole: each carries its own key. The digest of a manifest is that of
//! its payload, the JSON without them.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self as lc, EcdsaKeyPair, KeyPair as _, RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dockless_oci::Digest;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::ser::{PrettyFormatter, Serializer};

use super::docker_v1::{Description, DescriptionError, LayerImage};

/// The most signatures of a manifest. Docker makes one.
const SIGNATURES_MAX: usize = 8;

/// The most layers of a manifest. Docker allows an image 127.
const LAYERS_MAX: usize = 256;

/// How a payload ends. The signatures are inserted before it.
const TAIL: &str = "\n}";

/// Why a manifest is refused.
#[derive(Debug, thiserror::Error)]
pub enum Schema1Error {
    /// It is not JSON with the members of schema 1.
    #[error("the manifest is not of schema 1: {0}")]
    Json(#[from] serde_json::Error),
    /// A signature is missing, of an unknown kind or wrong.
    #[error("the manifest of schema 1 {0}: push it again with Docker")]
    Signature(&'static str),
    /// The layers are no chain.
    #[error("the manifest of schema 1 {0}")]
    Chain(&'static str),
    /// The description of a layer cannot be used.
    #[error(transparent)]
    Description(#[from] DescriptionError),
}

/// A manifest whose signatures are valid.
#[derive(Debug)]
pub struct Pushed {
    /// The repository that it names.
    pub name: String,
    /// The tag that it names.
    pub tag: String,
    pub digest: Digest,
    /// The lowest layer first; never empty.
    pub layers: Vec<PushedLayer>,
}

/// A layer of a [`Pushed`] manifest.
#[derive(Debug)]
pub struct PushedLayer {
    pub blob: Digest,
    /// Its description as it was pushed.
    pub json: String,
    /// The ids in that.
    pub description: Description,
}

/// How versions of Docker write the same image. Each gives it another digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Docker 1.6 and 1.7: the version last, and the top layer twice.
    Docker16,
    /// Docker 1.8 and later.
    Docker18,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Payload {
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_version: Option<u32>,
    name: String,
    tag: String,
    #[serde(default)]
    architecture: String,
    fs_layers: Vec<Blob>,
    history: Vec<History>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Blob {
    blob_sum: Digest,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct History {
    v1_compatibility: String,
}

#[derive(Deserialize)]
struct Signatures {
    #[serde(default)]
    signatures: Vec<Signature>,
}

#[derive(Deserialize)]
struct Signature {
    header: Header,
    signature: String,
    protected: String,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    jwk: Key,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Key {
    x: String,
    y: String,
    n: String,
    e: String,
}

/// Says which bytes of the manifest are the payload.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Protected {
    format_length: usize,
    format_tail: String,
}

impl Pushed {
    /// Checks the signatures of a manifest, and reads what they cover.
    pub fn read(manifest: &[u8]) -> Result<Self, Schema1Error> {
        let Signatures { signatures } = serde_json::from_slice(manifest)?;
        if signatures.len() > SIGNATURES_MAX {
            return Err(Schema1Error::Signature("has too many signatures"));
        }
        let payloads: Result<Vec<_>, _> =
            signatures.iter().map(|signature| signature.payload(manifest)).collect();
        let mut payloads = payloads?;
        payloads.dedup();
        let [payload] = &payloads[..] else {
            return Err(Schema1Error::Signature("has no signature that covers all of it"));
        };
        let Payload { schema_version, name, tag, fs_layers, history, .. } = serde_json::from_slice(payload)?;
        if schema_version != Some(1) {
            return Err(Schema1Error::Chain("must have the `schemaVersion` 1"));
        }
        if fs_layers.len() != history.len() || !(1..=LAYERS_MAX).contains(&history.len()) {
            return Err(Schema1Error::Chain("must have 1 to 256 layers, each with an entry in `history`"));
        }
        let mut layers: Vec<PushedLayer> = Vec::new();
        for (Blob { blob_sum: blob }, History { v1_compatibility: json }) in
            fs_layers.into_iter().zip(history).rev()
        {
            let description = Description::read(&json)?;
            // Docker 1.6 and 1.7 list the top layer twice. Like Docker, this keeps the lower entry.
            if layers.last().is_some_and(|below| below.description.id == description.id) {
                continue;
            }
            if description.parent != layers.last().map(|below| below.description.id)
                || layers.iter().any(|below| below.description.id == description.id)
            {
                return Err(Schema1Error::Chain("has a layer whose parent is not the layer below it"));
            }
            layers.push(PushedLayer { blob, json, description });
        }
        Ok(Self { name, tag, digest: Digest::sha256(payload), layers })
    }
}

impl Signature {
    /// The payload that this signature is valid for.
    fn payload(&self, manifest: &[u8]) -> Result<Vec<u8>, Schema1Error> {
        let decode = |text: &str| {
            let decoded = URL_SAFE_NO_PAD.decode(text.trim_end_matches('='));
            decoded.map_err(|_| Schema1Error::Signature("has a signature that is not base64"))
        };
        let changed = Schema1Error::Signature("does not match its signature");
        let Protected { format_length, format_tail } = serde_json::from_slice(&decode(&self.protected)?)?;
        let Some(start) = manifest.get(..format_length) else { return Err(changed) };
        let payload = [start, &decode(&format_tail)?].concat();
        let signed = format!("{}.{}", self.protected, URL_SAFE_NO_PAD.encode(&payload));
        let (Key { x, y, n, e }, signature) = (&self.header.jwk, decode(&self.signature)?);
        let point = [&[4][..], &decode(x)?, &decode(y)?].concat();
        let rsa_key = RsaPublicKeyComponents { n: decode(n)?, e: decode(e)? };
        let ecdsa = |curve| UnparsedPublicKey::new(curve, &point).verify(signed.as_bytes(), &signature);
        let rsa = |hash| rsa_key.verify(hash, signed.as_bytes(), &signature);
        let verified = match self.header.alg.as_str() {
            _ if x.is_empty() && n.is_empty() => {
                return Err(Schema1Error::Signature("has a signature without `jwk`"));
            }
            "ES256" => ecdsa(&lc::ECDSA_P256_SHA256_FIXED),
            "ES384" => ecdsa(&lc::ECDSA_P384_SHA384_FIXED),
            "ES512" => ecdsa(&lc::ECDSA_P521_SHA512_FIXED),
            "RS256" => rsa(&lc::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => rsa(&lc::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => rsa(&lc::RSA_PKCS1_2048_8192_SHA512),
            _ => return Err(Schema1Error::Signature("is signed with an unknown algorithm")),
        };
        verified.map(|()| payload).map_err(|_| changed)
    }
}

/// The payload for a chain, the lowest layer first. It has the bytes that Docker writes, and so the digest that Docker
/// printed when it pushed the image.
#[must_use]
pub fn payload(name: &str, tag: &str, chain: &[LayerImage], layout: Layout) -> String {
    let repeated = chain.last().filter(|_| layout == Layout::Docker16);
    let layers = || repeated.into_iter().chain(chain.iter().rev());
    let top: Option<serde_json::Value> = chain.last().and_then(|top| serde_json::from_str(&top.json).ok());
    let payload = Payload {
        schema_version: (layout == Layout::Docker18).then_some(1),
        name: name.to_owned(),
        tag: tag.to_owned(),
        architecture: top
            .as_ref()
            .and_then(|top| top["architecture"].as_str())
            .unwrap_or_default()
            .to_owned(),
        fs_layers: layers().map(|image| Blob { blob_sum: image.layer.digest.clone() }).collect(),
        history: layers().map(|image| History { v1_compatibility: image.json.clone() }).collect(),
    };
    let mut bytes = Vec::new();
    let mut writer = Serializer::with_formatter(&mut bytes, PrettyFormatter::with_indent(b"   "));
    payload.serialize(&mut writer).expect("texts always serialise");
    let mut text = String::from_utf8_lossy(&bytes).into_owned();
    // Go escapes these for HTML.
    for letter in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        text = text.replace(letter, &format!("\\u{:04x}", u32::from(letter)));
    }
    match layout {
        Layout::Docker16 => with_member(&text, "\"schemaVersion\": 1"),
        Layout::Docker18 => text,
    }
}

/// Signs a [`payload`] with a new key, since clients demand a signature but trust no key. `None` without randomness.
#[must_use]
pub fn sign(payload: &str) -> Option<String> {
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let key = EcdsaKeyPair::generate(&lc::ECDSA_P256_SHA256_FIXED_SIGNING).ok()?;
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let protected =
        json!({"formatLength": payload.strip_suffix(TAIL)?.len(), "formatTail": encode(TAIL.as_bytes())});
    let protected = encode(protected.to_string().as_bytes());
    let signed = format!("{protected}.{}", encode(payload.as_bytes()));
    let signatures = json!([{
        "header": {"jwk": {"crv": "P-256", "kty": "EC", "x": encode(x), "y": encode(y)}, "alg": "ES256"},
        "signature": encode(key.sign(&SystemRandom::new(), signed.as_bytes()).ok()?.as_ref()),
        "protected": protected,
    }]);
    Some(with_member(payload, &format!("\"signatures\": {signatures}")))
}

/// Appends a member to a JSON object that ends with [`TAIL`].
fn with_member(object: &str, member: &str) -> String {
    format!("{},\n   {member}{TAIL}", object.strip_suffix(TAIL).unwrap_or(object))
}
