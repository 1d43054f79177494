//! Timestamps of RFC 3161, which prove that a signature existed at a certain time. A timestamp authority issues each
//! timestamp as a signed *token*.

use x509_parser::prelude::{ASN1Time, FromDer};

use super::algorithm::{self, Hash};
use super::certificates::{TIME_STAMPING, check_chain, read_chain};
use super::{Verified, VerifyError};
use crate::der::{INTEGER, OCTET_STRING, OID, Reader, SEQUENCE, SET, encode};
use crate::keys::Certificate;

/// The object identifier of `TSTInfo`, the content of a token.
const TST_INFO: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x10\x01\x04";
/// The object identifier of the signed attribute that holds the digest of the content.
const MESSAGE_DIGEST: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x04";
const GENERALIZED_TIME: u8 = 0x18;

/// The context-specific tags `[0]` and `[1]` of ASN.1.
const TAG_0: u8 = 0xa0;
const TAG_1: u8 = 0xa1;

/// A digest in a token, with its algorithm.
struct StatedDigest<'a> {
    hash: Hash,
    value: &'a [u8],
}

impl StatedDigest<'_> {
    fn is_of(&self, bytes: &[u8]) -> bool {
        self.hash.of(bytes) == self.value
    }
}

/// The parts of a token that are checked.
struct Token<'a> {
    /// The `TSTInfo`, which states the time and the imprint.
    info: &'a [u8],
    /// The digest of `info` according to the signed attributes.
    info_digest: StatedDigest<'a>,
    /// The digest of what was stamped.
    imprint: StatedDigest<'a>,
    time: i64,
    certificates: Vec<&'a [u8]>,
    /// The signed attributes, which `signature` covers.
    attributes: &'a [u8],
    signature: &'a [u8],
}

/// Verifies that `token` is a timestamp for the bytes `stamped`, and returns its time in seconds since 1970.
///
/// The authority's chain must lead to one of `trusted`. `known` supplies certificates that the token may leave out.
/// `token` may also be the whole response of the authority.
pub(super) fn verify(
    token: &[u8],
    stamped: &[u8],
    trusted: &[&Certificate],
    known: &[Certificate],
) -> Verified<i64> {
    let token = read(token).ok_or(VerifyError::Malformed("its timestamp cannot be read"))?;
    if !token.imprint.is_of(stamped) {
        return Err(VerifyError::Untrusted("its timestamp is for another signature"));
    }
    let mut certificates = read_chain(&token.certificates)?;
    certificates.extend_from_slice(known);
    // The signature covers the attributes with the tag of a SET, although the token stores them with the tag `[0]`.
    let signed = encode(SET, &[token.attributes]);
    let signer = certificates
        .iter()
        .find(|certificate| algorithm::verify_any_hash(certificate.public_key(), &signed, token.signature));
    let signer = if token.info_digest.is_of(token.info) { signer } else { None };
    let signer =
        signer.ok_or(VerifyError::Untrusted("its timestamp was changed, or is from an unknown authority"))?;
    let usage = super::certificates::parsed(signer)
        .extended_key_usage()
        .ok()
        .flatten()
        .map(|usage| usage.value.time_stamping);
    if usage != Some(true) {
        return Err(VerifyError::Untrusted("its timestamp is not from a timestamp authority"));
    }
    check_chain(signer, &certificates, trusted.iter().copied(), TIME_STAMPING, token.time)
        .map_err(|problem| VerifyError::Timestamp(Box::new(problem)))?;
    Ok(token.time)
}

fn read(token: &[u8]) -> Option<Token<'_>> {
    let mut content = Reader(token).enter(SEQUENCE)?;
    // A response has its status before the token.
    if content.take(SEQUENCE).is_some() {
        content = content.enter(SEQUENCE)?;
    }
    content.take(OID)?;
    let mut signed_data = content.enter(TAG_0)?.enter(SEQUENCE)?;
    signed_data.take(INTEGER)?;
    signed_data.take(SET)?;
    let mut encapsulated = signed_data.enter(SEQUENCE)?;
    encapsulated.take(OID).filter(|&oid| oid == TST_INFO)?;
    let info = encapsulated.enter(TAG_0)?.take(OCTET_STRING)?;
    let mut list = signed_data.enter(TAG_0).unwrap_or(Reader(&[]));
    let certificates = std::iter::from_fn(|| Some(list.element(SEQUENCE)?.encoded)).collect();
    let _revocations = signed_data.take(TAG_1);

    let mut signer = signed_data.enter(SET)?.enter(SEQUENCE)?;
    signer.take(INTEGER)?;
    let _identifier = signer.any()?;
    let info_hash = hash(&mut signer)?;
    let attributes = signer.take(TAG_0)?;
    signer.take(SEQUENCE)?;
    let signature = signer.take(OCTET_STRING)?;
    let mut list = Reader(attributes);
    let info_digest = std::iter::from_fn(|| list.enter(SEQUENCE)).find_map(|mut attribute| {
        attribute.take(OID).filter(|&oid| oid == MESSAGE_DIGEST)?;
        attribute.enter(SET)?.take(OCTET_STRING)
    })?;

    let mut fields = Reader(info).enter(SEQUENCE)?;
    fields.take(INTEGER)?;
    let _policy = fields.take(OID)?;
    let mut imprint = fields.enter(SEQUENCE)?;
    let imprint = StatedDigest { hash: hash(&mut imprint)?, value: imprint.take(OCTET_STRING)? };
    let _serial = fields.take(INTEGER)?;
    let time = ASN1Time::from_der(fields.element(GENERALIZED_TIME)?.encoded).ok()?.1.timestamp();
    Some(Token {
        info,
        info_digest: StatedDigest { hash: info_hash, value: info_digest },
        imprint,
        time,
        certificates,
        attributes,
        signature,
    })
}

/// Reads the identifier of a hash algorithm. The identifiers of SHA-2 differ only in their last byte.
fn hash(reader: &mut Reader<'_>) -> Option<Hash> {
    match reader.enter(SEQUENCE)?.take(OID)?.strip_prefix(b"\x60\x86\x48\x01\x65\x03\x04\x02")? {
        [1] => Some(Hash::Sha256),
        [2] => Some(Hash::Sha384),
        [3] => Some(Hash::Sha512),
        _ => None,
    }
}
