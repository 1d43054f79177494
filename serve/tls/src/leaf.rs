//! The leaf certificate of listeners: valid for all names of the machine, and renewed in time.

use std::path::Path;
use std::sync::Arc;

use dockless_runtime::{Clock, Disk, Entropy};
use rcgen::{
    Certificate, CertificateParams, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::TlsError;
use super::authority::{Authority, crypto, date, name, pem_file, read_text, serial};

/// The leaf and its key are in one file, so that a power cut cannot mix two versions.
const LEAF_FILE: &str = "leaf.pem";

/// How long a leaf is valid. Short, because it is renewed automatically.
const DAYS: i64 = 90;

/// A leaf is renewed when it has fewer days left.
const DAYS_LEFT_MIN: i64 = 30;

/// Returns the leaf in `keys` if `authority` signed it, it is valid for a while and it covers `names`; otherwise a new
/// one. Its key also signs certificates for other names. Blocks.
pub(super) fn open_or_renew(
    authority: &Authority,
    disk: &dyn Disk,
    keys: &Path,
    names: &[String],
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<(Arc<CertifiedKey>, KeyPair), TlsError> {
    let path = keys.join(LEAF_FILE);
    if let Some(pem) = read_text(disk, &path)?
        && let Some(leaf) = good(authority, &pem, names, clock)
    {
        return Ok(leaf);
    }
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(crypto)?;
    let leaf = sign(authority, &key, names, clock, entropy)?;
    let pem = format!("{}{}", leaf.pem(), key.serialize_pem());
    pem_file(&path).save(disk, &pem.clone().into())?;
    certified(authority, &pem).ok_or_else(|| TlsError::Crypto("the new leaf cannot be read back".to_owned()))
}

/// Issues a certificate for `key` and `names`.
pub(super) fn sign(
    authority: &Authority,
    key: &KeyPair,
    names: &[String],
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<Certificate, TlsError> {
    let mut params = CertificateParams::new(names.to_vec()).map_err(crypto)?;
    params.distinguished_name = name("Dockless node");
    params.serial_number = Some(serial(entropy));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    // Valid since yesterday, because clients' clocks differ.
    let (year, month, day) = date(clock, -1);
    params.not_before = date_time_ymd(year, month, day);
    let (year, month, day) = date(clock, DAYS);
    params.not_after = date_time_ymd(year, month, day);
    params.signed_by(key, &authority.issuer()?).map_err(crypto)
}

/// The leaf of a file, if it can still be used.
fn good(
    authority: &Authority,
    pem: &str,
    names: &[String],
    clock: &dyn Clock,
) -> Option<(Arc<CertifiedKey>, KeyPair)> {
    let (certified, key) = certified(authority, pem)?;
    let (_, leaf) = x509_parser::parse_x509_certificate(certified.cert.first()?).ok()?;
    let (_, issuer) = x509_parser::parse_x509_certificate(certified.cert.get(1)?).ok()?;
    // The signature is not verified: only the operator can write the file, and with the key in it.
    let same_authority = leaf.issuer() == issuer.subject() && authority_key(&leaf) == own_key(&issuer);
    let left = leaf.validity().not_after.timestamp() - i64::try_from(clock.unix_ms() / 1000).ok()?;
    let begun = leaf.validity().not_before.timestamp() <= i64::try_from(clock.unix_ms() / 1000).ok()?;
    let covers = covers(&leaf, names);
    (same_authority && begun && left >= DAYS_LEFT_MIN * 86_400 && covers).then_some((certified, key))
}

/// The key identifier of a leaf's issuer.
pub(super) fn authority_key(leaf: &x509_parser::certificate::X509Certificate<'_>) -> Option<Vec<u8>> {
    use x509_parser::extensions::ParsedExtension as Parsed;
    leaf.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        Parsed::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    })
}

/// The key identifier of a CA.
pub(super) fn own_key(issuer: &x509_parser::certificate::X509Certificate<'_>) -> Option<Vec<u8>> {
    use x509_parser::extensions::ParsedExtension as Parsed;
    issuer.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        Parsed::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
        _ => None,
    })
}

/// Whether the leaf is valid for exactly `names`.
pub(super) fn covers(leaf: &x509_parser::certificate::X509Certificate<'_>, names: &[String]) -> bool {
    let mut found = names_of(leaf);
    found.sort();
    let mut wanted = names.to_vec();
    wanted.sort();
    found == wanted
}

/// The host names and addresses for which a leaf is valid.
pub(super) fn names_of(leaf: &x509_parser::certificate::X509Certificate<'_>) -> Vec<String> {
    use x509_parser::extensions::GeneralName;
    let Ok(Some(alternatives)) = leaf.subject_alternative_name() else { return Vec::new() };
    alternatives
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            GeneralName::IPAddress(bytes) => match bytes.len() {
                4 => <[u8; 4]>::try_from(*bytes).ok().map(|bytes| std::net::IpAddr::from(bytes).to_string()),
                _ => <[u8; 16]>::try_from(*bytes).ok().map(|bytes| std::net::IpAddr::from(bytes).to_string()),
            },
            _ => None,
        })
        .collect()
}

/// The chain and key for rustls, and the key itself. The chain includes the CA certificate, so that clients can see its
/// fingerprint.
fn certified(authority: &Authority, pem: &str) -> Option<(Arc<CertifiedKey>, KeyPair)> {
    let leaf = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()?;
    let own = KeyPair::try_from(&key).ok()?;
    let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key).ok()?;
    let certified = CertifiedKey::new(vec![leaf, authority.der()?], key);
    certified.keys_match().ok()?;
    Some((Arc::new(certified), own))
}
