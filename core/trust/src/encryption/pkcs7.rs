//! Key packets as PKCS#7 enveloped data (RFC 5652) with AES-GCM, in the non-standard dialect that the OCIcrypt library
//! writes. A *key packet* carries the key of an encrypted layer as its content.

use aws_lc_rs::rsa::{
    Pkcs1PrivateDecryptingKey, Pkcs1PublicEncryptingKey, PrivateDecryptingKey, PublicEncryptingKey,
};
use x509_parser::prelude::{FromDer as _, X509Name};

use super::{RECIPIENTS_MAX, aes, random};
use crate::der::{INTEGER, OCTET_STRING, OID, Reader, SEQUENCE, SET, encode};
use crate::keys::{Certificate, PrivateKey};

// Object identifiers, in DER without tag and length.
const ENVELOPED_DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x03";
const DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const AES_128_GCM: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x01\x06";
const AES_256_GCM: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x01\x2e";

/// The tag `[0]` when it wraps other elements.
const EXPLICIT: u8 = 0xa0;
/// The tag `[0]` when it replaces the tag of an element.
const IMPLICIT: u8 = 0x80;

/// The dialect wraps the parameters of GCM in a SEQUENCE without the constructed bit.
const DIALECT_PARAMETERS: u8 = 0x10;
/// The dialect gives the nonce the tag `[4]`.
const DIALECT_NONCE: u8 = 0x84;

/// Builds a packet in which `content` is encrypted for the RSA keys of the certificates.
pub(super) fn seal(recipients: &[Certificate], content: &[u8]) -> Option<Vec<u8>> {
    let key = random::<16>();
    let nonce = random::<12>();
    let version = encode(INTEGER, &[&[0]]);
    let info = |certificate: &Certificate| {
        let public = PublicEncryptingKey::from_der(certificate.public_key().spki_der()).ok()?;
        let public = Pkcs1PublicEncryptingKey::new(public).ok()?;
        let wrapped = public.encrypt(&key, &mut vec![0; public.ciphertext_size()]).ok()?.to_vec();
        let name = encode(SEQUENCE, &[certificate.issuer_der(), &encode(INTEGER, &[certificate.serial()])]);
        let algorithm = encode(SEQUENCE, &[&encode(OID, &[RSA])]);
        Some(encode(SEQUENCE, &[&version, &name, &algorithm, &encode(OCTET_STRING, &[&wrapped])]))
    };
    let mut infos = recipients.iter().map(info).collect::<Option<Vec<_>>>()?;
    // DER requires the elements of a SET to be sorted.
    infos.sort();
    let tag_length = encode(INTEGER, &[&[aes::TAG_BYTES as u8]]);
    let parameters = encode(SEQUENCE, &[&encode(DIALECT_NONCE, &[&nonce]), &tag_length]);
    let algorithm =
        encode(SEQUENCE, &[&encode(OID, &[AES_128_GCM]), &encode(DIALECT_PARAMETERS, &[&parameters])]);
    let sealed = encode(EXPLICIT, &[&encode(OCTET_STRING, &[&aes::seal_gcm(&key, &nonce, &[], content)?])]);
    let encrypted = encode(SEQUENCE, &[&encode(OID, &[DATA]), &algorithm, &sealed]);
    let envelope = encode(SEQUENCE, &[&version, &encode(SET, &[&infos.concat()]), &encrypted]);
    Some(encode(SEQUENCE, &[&encode(OID, &[ENVELOPED_DATA]), &encode(EXPLICIT, &[&envelope])]))
}

/// The content of a packet, if one of `keys` is a recipient. Each key is tried, so no certificate is needed.
pub(super) fn open(packet: &[u8], keys: &[PrivateKey]) -> Option<Vec<u8>> {
    let envelope = Envelope::parse(packet)?;
    for key in keys {
        let Ok(rsa_key) = PrivateDecryptingKey::from_pkcs8(key.pkcs8_der()) else { continue };
        for recipient in &envelope.recipients {
            let substitute = &random::<32>()[..envelope.key_bytes];
            let has_key_length = |bytes: &[u8]| bytes.len() == substitute.len();
            if let Some(content_key) = decrypt_pkcs1(&rsa_key, recipient.wrapped, has_key_length, substitute)
                && let Some(content) = aes::open_gcm(&content_key, envelope.nonce, &[], envelope.sealed)
            {
                return Some(content);
            }
        }
    }
    None
}

/// Decrypts the key `wrapped` with RSA and PKCS#1 v1.5 padding.
///
/// If the padding is wrong or `is_valid` rejects the result, this returns `substitute`, a random key. Decryption then
/// fails at the same later step as with a wrong key. An attacker who can tell the two failures apart can decrypt other
/// packets (RFC 3218).
pub(super) fn decrypt_pkcs1(
    key: &PrivateDecryptingKey,
    wrapped: &[u8],
    is_valid: impl Fn(&[u8]) -> bool,
    substitute: &[u8],
) -> Option<Vec<u8>> {
    let key = Pkcs1PrivateDecryptingKey::new(key.clone()).ok()?;
    let mut buffer = vec![0; key.min_output_size()];
    let decrypted = key.decrypt(wrapped, &mut buffer).ok().filter(|bytes| is_valid(bytes));
    Some(decrypted.map_or(substitute, |bytes| &*bytes).to_vec())
}

/// The issuer and the serial number of each recipient's certificate.
pub(super) fn describe(packet: &[u8]) -> Option<Vec<String>> {
    let describe = |recipient: &RecipientInfo<'_>| {
        let (_, issuer) = X509Name::from_der(recipient.issuer).ok()?;
        Some(format!("issuer {issuer}, serial {}", hex::encode(recipient.serial)))
    };
    Envelope::parse(packet)?.recipients.iter().map(describe).collect()
}

struct RecipientInfo<'a> {
    issuer: &'a [u8],
    serial: &'a [u8],
    wrapped: &'a [u8],
}

struct Envelope<'a> {
    recipients: Vec<RecipientInfo<'a>>,
    /// The length of the AES key that encrypts the content.
    key_bytes: usize,
    nonce: &'a [u8],
    sealed: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Reads the dialect and the standard form.
    fn parse(packet: &'a [u8]) -> Option<Self> {
        let mut outer = Reader(packet).enter(SEQUENCE)?;
        outer.take(OID).filter(|oid| *oid == ENVELOPED_DATA)?;
        let mut envelope = outer.enter(EXPLICIT)?.enter(SEQUENCE)?;
        envelope.integer()?;
        let mut infos = envelope.enter(SET)?;
        let mut recipients = Vec::new();
        while let Some(mut info) = infos.enter(SEQUENCE)
            && recipients.len() < RECIPIENTS_MAX
        {
            info.integer()?;
            let mut name = info.enter(SEQUENCE)?;
            let issuer = name.element(SEQUENCE)?.encoded;
            let serial = name.take(INTEGER)?;
            info.enter(SEQUENCE)?;
            recipients.push(RecipientInfo { issuer, serial, wrapped: info.take(OCTET_STRING)? });
        }
        let mut encrypted = envelope.enter(SEQUENCE)?;
        encrypted.take(OID)?;
        let mut algorithm = encrypted.enter(SEQUENCE)?;
        let key_bytes = match algorithm.take(OID)? {
            AES_128_GCM => 16,
            AES_256_GCM => 32,
            _ => return None,
        };
        let mut parameters = algorithm.enter(DIALECT_PARAMETERS).unwrap_or(algorithm).enter(SEQUENCE)?;
        let nonce = parameters.take(DIALECT_NONCE).or_else(|| parameters.take(OCTET_STRING))?;
        let sealed = encrypted.take(IMPLICIT).or_else(|| encrypted.enter(EXPLICIT)?.take(OCTET_STRING))?;
        Some(Self { recipients, key_bytes, nonce, sealed })
    }
}
