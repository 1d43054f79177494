//! The validity of certificates, and warnings before they expire.

use std::path::Path;

use rustls::pki_types::CertificateDer;

use super::given::parse;

/// When to warn. Automatic renewal happens earlier.
const SOON_SECONDS: i64 = 14 * 86_400;

/// Short-lived certificates are renewed at the latest when this fraction of their lifetime is left.
const SOON_PART: i64 = 6;

/// The validity of the certificates in a file, in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    file: String,
    begins: i64,
    ends: i64,
    /// What to do when they expire.
    remedy: &'static str,
}

impl Validity {
    /// For the node's own CA.
    pub(super) fn of_authority(file: &Path, certificate: &CertificateDer<'_>) -> Self {
        let remedy = "remove it and `authority.key` beside it to get a new one, and let clients trust that";
        Self { remedy, ..Self::of_chain(file, std::slice::from_ref(certificate)) }
    }

    /// For a chain without the root at its end, which clients have themselves. All certificates were parsed before.
    pub(super) fn of_chain(file: &Path, chain: &[CertificateDer<'_>]) -> Self {
        let (file, remedy) = (file.display().to_string(), "replace it");
        let mut validity = Self { file, begins: i64::MIN, ends: i64::MAX, remedy };
        for (position, certificate) in chain.iter().filter_map(parse).enumerate() {
            if position == 0 || certificate.subject().as_raw() != certificate.issuer().as_raw() {
                validity.begins = validity.begins.max(certificate.validity().not_before.timestamp());
                validity.ends = validity.ends.min(certificate.validity().not_after.timestamp());
            }
        }
        validity
    }

    /// The problem at a point in time, or soon after.
    pub(super) fn problem(&self, now: i64) -> Option<String> {
        let Self { file, begins, ends, remedy } = self;
        let soon = SOON_SECONDS.min(ends.saturating_sub(*begins) / SOON_PART);
        if now < *begins {
            let (begins, today) = (day(*begins), day(now));
            Some(format!(
                "{file} is valid only from {begins} on, and the clock of this machine says {today}: set the clock, or \
                 {remedy}"
            ))
        } else if now >= *ends {
            Some(format!("{file} expired on {}, so clients refuse it: {remedy}", day(*ends)))
        } else if now >= ends.saturating_sub(soon) {
            Some(format!("{file} expires on {}: {remedy}", day(*ends)))
        } else {
            None
        }
    }
}

/// The date in UTC, from seconds since 1970.
pub(super) fn day(second: i64) -> String {
    jiff::Timestamp::from_second(second).unwrap_or_default().strftime("%Y-%m-%d").to_string()
}
