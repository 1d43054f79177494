//! Checks of certificates: dates, purpose, subject, and the chain to a trusted certificate.

use std::time::Duration;

use rustls_pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{TrustError, Verified, VerifyError};
use crate::keys::Certificate;

/// The maximum number of certificates that are read from a signature. Real chains have up to four.
const CHAIN_MAX: usize = 8;

/// The object identifier of the extended key usage `codeSigning`.
pub(super) const CODE_SIGNING: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x03";
/// The object identifier of the extended key usage `timeStamping`.
pub(super) const TIME_STAMPING: &[u8] = b"\x2b\x06\x01\x05\x05\x07\x03\x08";

/// The attributes that a trusted subject may name. Each has the object identifier 2.5.4.N, and is listed with its N.
const ATTRIBUTES: [(&str, u8); 6] = [("CN", 3), ("C", 6), ("L", 7), ("ST", 8), ("O", 10), ("OU", 11)];

pub(super) fn parsed(certificate: &Certificate) -> X509Certificate<'_> {
    X509Certificate::from_der(certificate.der()).expect("it was parsed when it was read").1
}

/// Reads the certificates that a signature carries.
pub(super) fn read_chain<T: AsRef<[u8]>>(chain: impl IntoIterator<Item = T>) -> Verified<Vec<Certificate>> {
    let read = |der: T| Certificate::from_der(der.as_ref()).map_err(VerifyError::Key);
    chain.into_iter().take(CHAIN_MAX).map(read).collect()
}

pub(super) fn check_dates(certificate: &Certificate, time: i64) -> Verified {
    let validity = parsed(certificate).validity().clone();
    let subject = certificate.subject();
    let name = if subject.is_empty() {
        "its certificate".to_owned()
    } else {
        format!("the certificate `{subject}`")
    };
    let not_before = validity.not_before.timestamp();
    let not_after = validity.not_after.timestamp();
    if time > not_after {
        Err(VerifyError::Expired { what: name, at: not_after })
    } else if time < not_before {
        Err(VerifyError::NotYetValid { what: name, at: not_before })
    } else {
        Ok(())
    }
}

/// Checks that `leaf` is trusted at `time`, in seconds since 1970. It must be one of `trusted`, or one of those
/// certificates must have issued it for `usage`.
pub(super) fn check_chain<'a>(
    leaf: &Certificate,
    intermediates: &[Certificate],
    trusted: impl IntoIterator<Item = &'a Certificate>,
    usage: &'static [u8],
    time: i64,
) -> Verified {
    let der = CertificateDer::from(leaf.der());
    let intermediates: Vec<_> =
        intermediates.iter().map(|certificate| CertificateDer::from(certificate.der())).collect();
    let at = UnixTime::since_unix_epoch(Duration::from_secs(time.try_into().unwrap_or_default()));
    check_dates(leaf, time)?;
    let mut problem = VerifyError::Untrusted("no trusted authority issued its certificate");
    for authority in trusted {
        if authority == leaf {
            return Ok(());
        }
        if !parsed(authority).is_ca() {
            continue;
        }
        let verify = || {
            let anchor = CertificateDer::from(authority.der());
            let anchors = [webpki::anchor_from_trusted_cert(&anchor)?];
            let usage = match usage {
                TIME_STAMPING => webpki::KeyUsage::required(usage),
                _ => webpki::KeyUsage::required_if_present(usage),
            };
            let leaf = webpki::EndEntityCert::try_from(&der)?;
            leaf.verify_for_usage(
                webpki::ALL_VERIFICATION_ALGS,
                &anchors,
                &intermediates,
                at,
                usage,
                None,
                None,
            )
            .map(drop)
        };
        problem = match verify() {
            Ok(()) => match check_dates(authority, time) {
                Ok(()) => return Ok(()),
                Err(problem) => problem,
            },
            Err(webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey) => continue,
            Err(webpki::Error::CertExpired { not_after, .. }) => VerifyError::Expired {
                what: "a certificate of its chain".to_owned(),
                at: not_after.as_secs().cast_signed(),
            },
            Err(webpki::Error::RequiredEkuNotFoundContext(_)) => {
                VerifyError::Untrusted("its certificate was issued for another purpose")
            }
            Err(error) => VerifyError::Chain(error),
        };
    }
    Err(problem)
}

/// Checks what the Notary Project requires of the certificate that signs.
pub(super) fn check_code_signing(leaf: &Certificate) -> Verified {
    let parsed = parsed(leaf);
    let signs = |usage: x509_parser::certificate::BasicExtension<&x509_parser::extensions::KeyUsage>| {
        usage.critical && usage.value.digital_signature() && !usage.value.key_encipherment()
    };
    let is_for_others = parsed.extended_key_usage().ok().flatten().is_some_and(|usage| {
        let usage = usage.value;
        usage.server_auth
            || usage.client_auth
            || usage.email_protection
            || usage.time_stamping
            || usage.ocsp_signing
    });
    let is_for_signing = parsed.key_usage().ok().flatten().is_some_and(signs);
    if parsed.is_ca() || is_for_others || !is_for_signing {
        return Err(VerifyError::NotForSigning(leaf.subject().to_owned()));
    }
    Ok(())
}

/// Parses a subject such as `O=Example, CN=release` into attribute names and values. A comma in a value is written
/// `\,`.
pub(super) fn parse_subject(subject: &str) -> Result<Vec<(String, String)>, TrustError> {
    let attribute = |part: &str| {
        let (name, value) = part.split_once('=')?;
        let name = name.trim().to_ascii_uppercase();
        let value = value.trim().replace('\0', ",");
        (ATTRIBUTES.iter().any(|(known, _)| *known == name) && !value.is_empty()).then_some((name, value))
    };
    // NUL stands in for an escaped comma while the text is split.
    let attributes: Option<Vec<_>> = subject.replace("\\,", "\0").split(',').map(attribute).collect();
    attributes.ok_or_else(|| TrustError::Subject(subject.to_owned()))
}

pub(super) fn has_subject(certificate: &Certificate, wanted: &[(String, String)]) -> bool {
    let parsed = parsed(certificate);
    wanted.iter().all(|(name, value)| {
        parsed.subject().iter_attributes().any(|attribute| {
            let is_named = |(known, number): &(&str, u8)| {
                known == name && attribute.attr_type().as_bytes() == [0x55, 4, *number]
            };
            ATTRIBUTES.iter().any(is_named) && attribute.as_str().is_ok_and(|text| text == value)
        })
    })
}

impl super::Trust {
    /// Checks a chain, leaf first, against the trusted certificates and subjects.
    pub(super) fn check_issued(
        &self,
        leaf: &Certificate,
        intermediates: &[Certificate],
        time: i64,
    ) -> Verified {
        let trusted = || self.certificates.iter().map(|named| &named.value);
        check_chain(leaf, intermediates, trusted(), CODE_SIGNING, time)?;
        // An empty list of subjects allows any subject. A certificate that is trusted directly needs no listed subject.
        let is_allowed = self.subjects.is_empty()
            || trusted().any(|pinned| pinned == leaf)
            || self.subjects.iter().any(|subject| has_subject(leaf, subject));
        if is_allowed {
            Ok(())
        } else {
            Err(VerifyError::Untrusted("the subject of its certificate is not trusted"))
        }
    }
}
