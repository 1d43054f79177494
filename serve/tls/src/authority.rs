//! The node's own certificate authority (CA), created at the first start.

use std::path::{Path, PathBuf};

use dockless_runtime::{Clock, Disk, Entropy, StateFile, decode_text};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, SerialNumber, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::given::parse;
use super::validity::Validity;
use super::{TlsError, Trust, fingerprint};

/// The CA certificate, which clients trust.
const CERTIFICATE_FILE: &str = "authority.pem";

/// The CA's key, readable by the operator only.
const KEY_FILE: &str = "authority.key";

/// The common name of every node's CA.
pub(super) const SUBJECT: &str = "Dockless authority of one node";

/// The longest file that is read. A chain of several certificates has a few kilobytes.
pub(super) const PEM_BYTES_MAX: usize = 1 << 20;

/// How long the CA is valid. Long, because clients have to be told of each new one.
const YEARS: i32 = 20;

/// The start of the CA's validity, whatever the clock says. A machine without a battery-backed clock starts in 1970
/// until it reaches a time server.
const FIRST_YEAR: i32 = 2025;

/// The certificate authority of a node.
pub(super) struct Authority {
    path: PathBuf,
    pem: String,
    pub(super) key: KeyPair,
}

impl std::fmt::Debug for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Authority(..)")
    }
}

impl Authority {
    /// Opens the CA in `keys`, or creates it if the directory has none. Blocks.
    ///
    /// # Errors
    /// [`TlsError::File`] for disk errors, [`TlsError::Unusable`] for an invalid file. It is never replaced, because
    /// clients trust the old certificate.
    pub(super) fn open_or_create(
        disk: &dyn Disk,
        keys: &Path,
        clock: &dyn Clock,
        entropy: &dyn Entropy,
    ) -> Result<Self, TlsError> {
        let (certificate_path, key_path) = (keys.join(CERTIFICATE_FILE), keys.join(KEY_FILE));
        let certificate = read_text(disk, &certificate_path)?;
        let key = read_text(disk, &key_path)?;
        match (certificate, key) {
            (Some(pem), Some(key)) => {
                let key = KeyPair::from_pem(&key).map_err(|error| unusable(&key_path, &error))?;
                let authority = Self { path: certificate_path.clone(), pem, key };
                authority.issuer().map_err(|_| unusable(&certificate_path, &"is not a CA certificate"))?;
                if authority.was_never_good(clock) {
                    tracing::warn!(
                        "the clock was wrong when {} was made, so it has already expired: a new one is created",
                        certificate_path.display()
                    );
                    return Self::create(disk, keys, clock, entropy);
                }
                Ok(authority)
            }
            // A power cut between the two writes leaves only the key. No client has seen a certificate of it yet.
            (None, _) => Self::create(disk, keys, clock, entropy),
            (Some(_), None) => Err(unusable(&key_path, &"is missing, but its certificate is there")),
        }
    }

    fn create(
        disk: &dyn Disk,
        keys: &Path,
        clock: &dyn Clock,
        entropy: &dyn Entropy,
    ) -> Result<Self, TlsError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(crypto)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = name(SUBJECT);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.serial_number = Some(serial(entropy));
        let (year, month, _) = date(clock, 0);
        params.not_before = date_time_ymd(FIRST_YEAR, 1, 1);
        params.not_after = date_time_ymd(year.max(FIRST_YEAR) + YEARS, month, 1);
        let pem = params.self_signed(&key).map_err(crypto)?.pem();
        pem_file(&keys.join(KEY_FILE)).creating_directory().save(disk, &key.serialize_pem().into())?;
        let certificate_path = keys.join(CERTIFICATE_FILE);
        pem_file(&certificate_path).public().save(disk, &pem.clone().into())?;
        Ok(Self { path: certificate_path, pem, key })
    }

    /// Whether it had expired before any node existed, which means that the clock was wrong.
    fn was_never_good(&self, clock: &dyn Clock) -> bool {
        let Ok(certificate) = CertificateDer::from_pem_slice(self.pem.as_bytes()) else { return false };
        let Some(certificate) = parse(&certificate) else { return false };
        let ends = certificate.validity().not_after;
        let now = i64::try_from(clock.unix_ms() / 1000).unwrap_or(i64::MAX);
        let begins = certificate.validity().not_before.to_datetime();
        begins.year() < FIRST_YEAR && ends.timestamp() < now
    }

    /// The certificate in DER.
    pub(super) fn der(&self) -> Option<CertificateDer<'static>> {
        CertificateDer::from_pem_slice(self.pem.as_bytes()).ok()
    }

    /// The issuer for signing leaf certificates.
    pub(super) fn issuer(&self) -> Result<Issuer<'static, &KeyPair>, TlsError> {
        Issuer::from_ca_cert_pem(&self.pem, &self.key).map_err(crypto)
    }

    pub(super) fn validity(&self, der: &CertificateDer<'_>) -> Validity {
        Validity::of_authority(&self.path, der)
    }

    /// What clients must trust.
    pub(super) fn trust(&self, der: &[u8]) -> Trust {
        Trust { pem: self.pem.clone(), fingerprint: fingerprint(der), own: true, domains: Vec::new() }
    }
}

pub(super) fn pem_file(path: &Path) -> StateFile<Vec<u8>> {
    StateFile::bytes(path, PEM_BYTES_MAX)
}

/// The text of a PEM file; `None` if it does not exist.
pub(super) fn read_text(disk: &dyn Disk, path: &Path) -> Result<Option<String>, TlsError> {
    let text = pem_file(path).load(disk)?.as_deref().map(decode_text).transpose();
    text.map_err(|_| {
        unusable(path, &"is not a text file, so it is not PEM: `openssl` converts DER and PKCS#12 to PEM")
    })
}

pub(super) fn unusable(path: &Path, problem: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unusable { path: path.to_owned(), problem: problem.to_string() }
}

pub(super) fn crypto(error: impl std::fmt::Display) -> TlsError {
    TlsError::Crypto(error.to_string())
}

/// A distinguished name with only a common name.
pub(super) fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    name
}

/// A positive serial number of 127 random bits; the CA/Browser Forum requires at least 64.
pub(super) fn serial(entropy: &dyn Entropy) -> SerialNumber {
    let mut bytes = [0; 16];
    entropy.fill(&mut bytes);
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    SerialNumber::from_slice(&bytes)
}

/// The date in `days` days: year, month, day.
pub(super) fn date(clock: &dyn Clock, days: i64) -> (i32, u8, u8) {
    let ms =
        i64::try_from(clock.unix_ms()).unwrap_or(i64::MAX).saturating_add(days.saturating_mul(86_400_000));
    let day = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
    let day = day.to_zoned(jiff::tz::TimeZone::UTC).date();
    (i32::from(day.year()), day.month().unsigned_abs(), day.day().unsigned_abs())
}
