//! JSON Web Keys (RFC 7517 and 7518), for RSA and the NIST curves.

use aws_lc_rs::agreement;
use aws_lc_rs::encoding::{AsDer, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::{KeyPair, KeyPairComponents, PublicKeyComponents};
use base64::Engine as _;
use base64::engine::general_purpose::{URL_SAFE_NO_PAD, URL_SAFE_NO_PAD_INDIFFERENT};
use dockless_runtime::decode_text;
use serde_json::{Value, json};

use crate::der::{self, BIT_STRING, OID, SEQUENCE};
use crate::keys::{KeyError, KeyKind, PrivateKey, PublicKey};

/// The object identifier of elliptic-curve public keys (RFC 5480).
const EC_PUBLIC_KEY: &[u8] = b"\x2a\x86\x48\xce\x3d\x02\x01";

pub(super) struct Curve {
    name: &'static str,
    kind: KeyKind,
    oid: &'static [u8],
    pub agreement: &'static agreement::Algorithm,
}

static CURVES: [Curve; 3] = [
    Curve {
        name: "P-256",
        kind: KeyKind::P256,
        oid: b"\x2a\x86\x48\xce\x3d\x03\x01\x07",
        agreement: &agreement::ECDH_P256,
    },
    Curve {
        name: "P-384",
        kind: KeyKind::P384,
        oid: b"\x2b\x81\x04\x00\x22",
        agreement: &agreement::ECDH_P384,
    },
    Curve {
        name: "P-521",
        kind: KeyKind::P521,
        oid: b"\x2b\x81\x04\x00\x23",
        agreement: &agreement::ECDH_P521,
    },
];

impl Curve {
    pub(super) fn of(kind: KeyKind) -> Option<&'static Self> {
        CURVES.iter().find(|curve| curve.kind == kind)
    }

    fn named_in(jwk: &Value) -> Option<&'static Self> {
        CURVES.iter().find(|curve| jwk["crv"] == curve.name)
    }

    /// The JWK of an uncompressed point, which consists of the byte 4 and the two coordinates.
    pub(super) fn jwk(&self, point: &[u8]) -> Option<Value> {
        let (x, y) = point.get(1..)?.split_at(point.len() / 2);
        Some(json!({ "kty": "EC", "crv": self.name, "x": encode(x), "y": encode(y) }))
    }
}

pub(super) fn encode(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The bytes of a JSON string in base64url.
pub(super) fn decode(value: &Value) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD_INDIFFERENT.decode(value.as_str()?).ok()
}

/// Reads the JWK of a file, which may also hold a JWK set with exactly one key. Returns `None` if the file is not JSON.
pub(super) fn parse(file: &[u8]) -> Result<Option<Value>, KeyError> {
    let text = decode_text(file).unwrap_or_default();
    if !text.trim_start().starts_with('{') {
        return Ok(None);
    }
    let jwk: Value = serde_json::from_str(&text)
        .map_err(|error| KeyError::Invalid(format!("is not valid JSON: {error}")))?;
    match jwk["keys"].as_array().map(Vec::as_slice) {
        None => Ok(Some(jwk)),
        Some([only]) => Ok(Some(only.clone())),
        Some(keys) => Err(KeyError::Invalid(format!("holds {} keys; give each in its own file", keys.len()))),
    }
}

pub(super) fn public_key(jwk: &Value) -> Result<PublicKey, KeyError> {
    let spki = || match jwk["kty"].as_str()? {
        "RSA" => {
            let spki: PublicKeyX509Der<'_> = rsa_public(jwk)?.as_der().ok()?;
            Some(spki.as_ref().to_vec())
        }
        "EC" => {
            let oids = [EC_PUBLIC_KEY, Curve::named_in(jwk)?.oid].map(|oid| der::encode(OID, &[oid]));
            // 0 is the number of unused bits in the BIT STRING, and 4 marks an uncompressed point.
            let point = der::encode(BIT_STRING, &[&[0, 4], &decode(&jwk["x"])?, &decode(&jwk["y"])?]);
            Some(der::encode(SEQUENCE, &[&der::encode(SEQUENCE, &[&oids[0], &oids[1]]), &point]))
        }
        _ => None,
    };
    PublicKey::from_spki(&spki().ok_or_else(unusable)?)
}

pub(super) fn private_key(jwk: &Value) -> Result<PrivateKey, KeyError> {
    // Only a private key has the member `d`. Without it, the file has either a damaged key or a public key.
    if jwk["d"].is_null() {
        public_key(jwk)?;
        return Err(KeyError::Invalid("holds a public key, but a private key is needed".to_owned()));
    }
    let pkcs8 = || -> Option<Pkcs8V1Der<'static>> {
        if jwk["kty"] == "EC" {
            let key =
                agreement::PrivateKey::from_private_key(Curve::named_in(jwk)?.agreement, &decode(&jwk["d"])?);
            return key.ok()?.as_der().ok();
        }
        let [d, p, q, dp, dq, qi] = ["d", "p", "q", "dp", "dq", "qi"].map(|name| decode(&jwk[name]));
        let public_key = rsa_public(jwk)?;
        let parts = KeyPairComponents { public_key, d: d?, p: p?, q: q?, dP: dp?, dQ: dq?, qInv: qi? };
        KeyPair::from_components(&parts).ok()?.as_der().ok()
    };
    PrivateKey::from_der(pkcs8().ok_or_else(unusable)?.as_ref())
}

fn rsa_public(jwk: &Value) -> Option<PublicKeyComponents<Vec<u8>>> {
    // Strip leading zeros: some libraries prepend a zero byte, as DER does to mark a number as positive.
    let number = |name: &str| Some(decode(&jwk[name])?.into_iter().skip_while(|byte| *byte == 0).collect());
    Some(PublicKeyComponents { n: number("n")?, e: number("e")? })
}

fn unusable() -> KeyError {
    KeyError::Invalid("is not a complete JSON Web Key for RSA, P-256, P-384 or P-521".to_owned())
}
