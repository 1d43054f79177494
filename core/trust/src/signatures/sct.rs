//! Certificate transparency: the signed certificate timestamps (SCT) in a certificate (RFC 6962, section 3.2).

use x509_parser::extensions::{CtVersion, ParsedExtension, SignedCertificateTimestamp};

use super::algorithm::{Hash, verify_any_hash};
use super::certificates::parsed;
use super::keyless::Log;
use crate::der::{OID, Reader, SEQUENCE, encode};
use crate::keys::Certificate;

/// The object identifier of the certificate extension that holds the SCTs.
pub(super) const SCT_LIST: &[u8] = b"\x2b\x06\x01\x04\x01\xd6\x79\x02\x04\x02";

/// The DER tag of the extensions in a certificate.
pub(super) const EXTENSIONS: u8 = 0xa3;

/// Whether one of `logs` has promised to publish `leaf`. Each SCT is such a promise. It also covers the key of the
/// issuer, which must be among `authorities`.
pub(super) fn is_logged<'a>(
    leaf: &Certificate,
    authorities: impl Iterator<Item = &'a Certificate>,
    logs: &[Log],
) -> bool {
    let (certificate, Some(precertificate)) = (parsed(leaf), without_timestamps(leaf)) else { return false };
    let timestamps = certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SCT(timestamps) => Some(timestamps),
        _ => None,
    });
    let is_valid = |sct: &SignedCertificateTimestamp<'_>, issuer: &Certificate| {
        let is_its_log = |log: &&Log| {
            log.id == sct.id.key_id && log.period.contains(&(sct.timestamp / 1000).cast_signed())
        };
        let signed = signed_bytes(sct, issuer, &precertificate);
        sct.version == CtVersion::V1
            && logs
                .iter()
                .filter(is_its_log)
                .any(|log| verify_any_hash(&log.key, &signed, sct.signature.data))
    };
    authorities
        .filter(|authority| parsed(authority).subject().as_raw() == leaf.issuer_der())
        .any(|issuer| timestamps.into_iter().flatten().any(|sct| is_valid(sct, issuer)))
}

/// The bytes that a log signs in an SCT. The precertificate is the certificate before the SCTs were added.
fn signed_bytes(
    sct: &SignedCertificateTimestamp<'_>,
    issuer: &Certificate,
    precertificate: &[u8],
) -> Vec<u8> {
    const VERSION_AND_TYPE: &[u8] = &[0, 0];
    const PRECERTIFICATE: &[u8] = &[0, 1];
    [
        VERSION_AND_TYPE,
        &sct.timestamp.to_be_bytes(),
        PRECERTIFICATE,
        &Hash::Sha256.of(issuer.public_key().spki_der()),
        // This length has three bytes.
        &(precertificate.len() as u32).to_be_bytes()[1..],
        precertificate,
        &(sct.extensions.0.len() as u16).to_be_bytes(),
        sct.extensions.0,
    ]
    .concat()
}

/// The signed part of a certificate as the log saw it: without the timestamps.
fn without_timestamps(certificate: &Certificate) -> Option<Vec<u8>> {
    let mut fields = Reader(certificate.der()).enter(SEQUENCE)?.enter(SEQUENCE)?;
    let mut before = Vec::new();
    let mut extensions = loop {
        match fields.enter(EXTENSIONS) {
            Some(mut extensions) => break extensions.enter(SEQUENCE)?,
            None => before.extend(fields.any()?.encoded),
        }
    };
    let others = std::iter::from_fn(|| extensions.any())
        .filter(|extension| Reader(extension.content).take(OID) != Some(SCT_LIST));
    let others: Vec<&[u8]> = others.map(|extension| extension.encoded).collect();
    Some(encode(SEQUENCE, &[&before, &encode(EXTENSIONS, &[&encode(SEQUENCE, &others)])]))
}
