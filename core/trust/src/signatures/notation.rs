//! Verifies signatures of the Notary Project, in JWS and COSE envelopes.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cbor4ii::core::RawValue;
use cbor4ii::core::dec::{Decode, Read as _};
use cbor4ii::core::enc::Encode as _;
use cbor4ii::core::types::{Bytes, Map, Tag};
use cbor4ii::core::utils::{BufWriter, SliceReader};
use serde::Deserialize;
use serde_json::Value;

use super::algorithm::{self, Hash, Scheme};
use super::certificates::{check_code_signing, read_chain};
use super::{Base64, Check, Verified, VerifyError, json, key_name, parse_date, timestamp};
use crate::keys::KeyKind;

pub(super) const PAYLOAD_TYPE: &str = "application/vnd.cncf.notary.payload.v1+json";
pub(super) const SIGNING_SCHEME: &str = "io.cncf.notary.signingScheme";
pub(super) const X509_SCHEME: &str = "notary.x509";
const EXPIRY: &str = "io.cncf.notary.expiry";
const TIMESTAMP: &str = "io.cncf.notary.timestampSignature";

/// The label of the COSE header `alg`. The next three constants are the labels of `crit`, `content type` and `x5chain`.
const COSE_ALGORITHM: i64 = 1;
const COSE_CRITICAL: i64 = 2;
const COSE_CONTENT_TYPE: i64 = 3;
const COSE_CHAIN: i64 = 33;

/// The fields that JWS and COSE envelopes have in common.
struct Envelope {
    /// The bytes that the signature covers: the protected header and the payload, in encoded form.
    message: Vec<u8>,
    signature: Vec<u8>,
    payload: Vec<u8>,
    algorithm: String,
    content_type: String,
    scheme: String,
    /// The names of the headers that a verifier must understand.
    critical: Vec<String>,
    expiry: Option<i64>,
    chain: Vec<Vec<u8>>,
    timestamp: Option<Vec<u8>>,
}

/// The name of the one algorithm that notation allows for a kind of key; `None` if notation does not accept the key.
pub(super) fn algorithm_name(kind: KeyKind) -> Option<&'static str> {
    match kind {
        KeyKind::Rsa { bits: 2048 } => Some("PS256"),
        KeyKind::Rsa { bits: 3072 } => Some("PS384"),
        KeyKind::Rsa { bits: 4096 } => Some("PS512"),
        KeyKind::P256 => Some("ES256"),
        KeyKind::P384 => Some("ES384"),
        KeyKind::P521 => Some("ES512"),
        KeyKind::Rsa { .. } | KeyKind::Ed25519 => None,
    }
}

pub(super) fn check(check: &mut Check<'_>, is_cose: bool, content: &[u8]) -> Verified {
    let envelope = if is_cose {
        read_cose(content).ok_or(VerifyError::Malformed("its COSE envelope cannot be read"))?
    } else {
        read_jws(content)?
    };
    let chain = read_chain(&envelope.chain)?;
    let (leaf, intermediates) = chain.split_first().ok_or(VerifyError::Malformed("it has no certificate"))?;
    check.signer = Some(leaf.subject().to_owned());
    let key = leaf.public_key();
    if algorithm_name(key.kind()) != Some(&envelope.algorithm) {
        return Err(VerifyError::Unsupported(format!(
            "the algorithm `{}` does not fit its {} key",
            envelope.algorithm,
            key.kind()
        )));
    }
    if !algorithm::verify(
        key,
        Scheme::Jose,
        Hash::matching(key.kind()),
        &envelope.message,
        &envelope.signature,
    ) {
        return Err(VerifyError::Changed);
    }
    if envelope.scheme != X509_SCHEME || envelope.content_type != PAYLOAD_TYPE {
        return Err(VerifyError::Unsupported(format!(
            "the scheme `{}` with `{}` is not supported",
            envelope.scheme, envelope.content_type
        )));
    }
    if let Some(name) =
        envelope.critical.iter().find(|name| ![SIGNING_SCHEME, EXPIRY].contains(&name.as_str()))
    {
        return Err(VerifyError::Unsupported(format!("its critical header `{name}` is not supported")));
    }
    if let Some(expiry) = envelope.expiry.filter(|&expiry| expiry <= check.now) {
        return Err(VerifyError::Expired { what: "it".to_owned(), at: expiry });
    }
    let payload: Value = json(&envelope.payload, "its payload")?;
    let digest = payload["targetArtifact"]["digest"].as_str();
    check.is_for_image(digest.ok_or(VerifyError::Malformed("its payload names no digest"))?)?;

    let trust = check.trust;
    // A trusted key needs no certificate.
    if let Some(trusted) = trust.keys.iter().find(|trusted| trusted.value == *key) {
        check.signer = Some(format!("{} ({})", key_name(key), trusted.file));
        return Ok(());
    }
    check_code_signing(leaf)?;
    // Check the certificate at the time of a trusted timestamp, or else at the current time. The signing time in the
    // envelope is ignored, because the signer can state any time.
    let authorities: Vec<_> = trust.timestamp_authorities.iter().collect();
    let stamped =
        envelope.timestamp.map(|token| timestamp::verify(&token, &envelope.signature, &authorities, &[]));
    let signed_at = stamped.and_then(Result::ok).unwrap_or(check.now);
    trust.check_issued(leaf, intermediates, signed_at)
}

fn read_jws(content: &[u8]) -> Verified<Envelope> {
    #[derive(Deserialize)]
    struct Jws {
        payload: String,
        protected: String,
        header: Header,
        signature: String,
    }
    #[derive(Deserialize)]
    struct Header {
        x5c: Vec<Base64>,
        #[serde(rename = "io.cncf.notary.timestampSignature")]
        timestamp: Option<Base64>,
    }
    #[derive(Deserialize)]
    struct Protected {
        alg: String,
        cty: String,
        crit: Vec<String>,
        #[serde(rename = "io.cncf.notary.signingScheme")]
        scheme: String,
        #[serde(rename = "io.cncf.notary.expiry")]
        expiry: Option<String>,
    }
    let decode = |text: &str| {
        URL_SAFE_NO_PAD.decode(text).map_err(|_| VerifyError::Malformed("a part of it is not base64"))
    };
    let jws: Jws = json(content, "its envelope")?;
    let protected: Protected = json(&decode(&jws.protected)?, "its header")?;
    Ok(Envelope {
        message: format!("{}.{}", jws.protected, jws.payload).into_bytes(),
        signature: decode(&jws.signature)?,
        payload: decode(&jws.payload)?,
        algorithm: protected.alg,
        content_type: protected.cty,
        scheme: protected.scheme,
        critical: protected.crit,
        expiry: protected.expiry.as_deref().map(parse_date).transpose()?,
        chain: jws.header.x5c.into_iter().map(|der| der.0).collect(),
        timestamp: jws.header.timestamp.map(|token| token.0),
    })
}

/// Reads a `COSE_Sign1` envelope (RFC 9052). The negative numbers come from the registry of COSE algorithms.
fn read_cose(content: &[u8]) -> Option<Envelope> {
    let [header, unprotected, payload, signature] = items(content).try_into().ok()?;
    let (header, payload) = (bytes(header)?, bytes(payload)?);
    let (protected, unprotected) = (Headers(cbor(header)?), Headers(cbor(unprotected)?));
    let algorithm = match cbor::<i64>(protected.get(COSE_ALGORITHM)?) {
        Some(-7) => "ES256",
        Some(-35) => "ES384",
        Some(-36) => "ES512",
        Some(-37) => "PS256",
        Some(-38) => "PS384",
        Some(-39) => "PS512",
        _ => "unknown",
    };
    let critical = items(protected.get(COSE_CRITICAL)?).into_iter();
    let chain = items(unprotected.get(COSE_CHAIN)?).into_iter();
    // The `Sig_structure` of COSE: a CBOR array of the text "Signature1", the protected header, empty external data,
    // and the payload.
    let mut message = BufWriter::new(b"\x84\x6aSignature1".to_vec());
    for part in [header, &[], payload] {
        Bytes(part).encode(&mut message).ok()?;
    }
    Some(Envelope {
        message: message.into_inner(),
        signature: bytes(signature)?.to_vec(),
        payload: payload.to_vec(),
        algorithm: algorithm.to_owned(),
        content_type: cbor::<&str>(protected.get(COSE_CONTENT_TYPE)?)?.to_owned(),
        scheme: cbor::<&str>(protected.get(SIGNING_SCHEME)?)?.to_owned(),
        critical: critical.map(|name| cbor(name).unwrap_or("a number").to_owned()).collect(),
        expiry: match protected.get(EXPIRY) {
            Some(time) => Some(cbor(time)?),
            None => None,
        },
        chain: chain.map(|der| Some(bytes(der)?.to_vec())).collect::<Option<_>>()?,
        timestamp: unprotected.get(TIMESTAMP).and_then(bytes).map(<[u8]>::to_vec),
    })
}

/// The headers of a COSE envelope. Only those that are asked for are decoded.
struct Headers<'a>(Map<Vec<(RawValue<'a>, RawValue<'a>)>>);

impl<'a> Headers<'a> {
    fn get<L: Decode<'a> + PartialEq>(&self, label: L) -> Option<&'a [u8]> {
        let Self(Map(headers)) = self;
        let (_, value) = headers.iter().find(|(name, _)| cbor(name.as_bytes()).as_ref() == Some(&label))?;
        Some(value.as_bytes())
    }
}

/// Decodes exactly one CBOR item, and skips its tag.
fn cbor<'a, T: Decode<'a>>(item: &'a [u8]) -> Option<T> {
    let mut reader = SliceReader::new(item);
    if Tag::tag(&mut reader).is_err() {
        reader = SliceReader::new(item);
    }
    let value = T::decode(&mut reader).ok()?;
    reader.fill(1).ok()?.as_ref().is_empty().then_some(value)
}

fn bytes(item: &[u8]) -> Option<&[u8]> {
    cbor(item).map(|Bytes(bytes)| bytes)
}

/// The items of an array, or else this item alone.
fn items(item: &[u8]) -> Vec<&[u8]> {
    match cbor::<Vec<RawValue<'_>>>(item) {
        Some(items) => items.iter().map(RawValue::as_bytes).collect(),
        None => vec![item],
    }
}
