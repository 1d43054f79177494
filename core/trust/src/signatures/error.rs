//! Errors of verifying signatures, of signing, and of configuring trusted signers.

use super::date;
use crate::keys::{KeyError, KeyKind};

/// Why a signature is rejected. In the messages, "it" is the signature.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// A part is missing or has the wrong form.
    #[error("{0}")]
    Malformed(&'static str),
    /// A part is not the expected JSON.
    #[error("{what} cannot be read: {source}")]
    Json {
        /// The part.
        what: &'static str,
        /// The error of the parser.
        source: serde_json::Error,
    },
    /// A time cannot be parsed.
    #[error("`{0}` is not a time")]
    Time(String),
    /// A key or certificate in the signature cannot be read.
    #[error("it {0}")]
    Key(#[from] KeyError),
    /// The signature uses a type, algorithm or header that is not accepted.
    #[error("{0}")]
    Unsupported(String),
    /// The signature does not match the signed content.
    #[error("it does not match its content, which was changed after signing")]
    Changed,
    /// The signature is for another image.
    #[error("it is for another digest, {0}")]
    OtherDigest(String),
    /// The signer, a certificate authority, a transparency log entry or a timestamp is not trusted.
    #[error("{0}")]
    Untrusted(&'static str),
    /// The signature or one of its certificates has expired.
    #[error("{what} expired at {}", date(*.at))]
    Expired {
        /// The signature or certificate.
        what: String,
        /// Seconds since 1970.
        at: i64,
    },
    /// A certificate is not valid yet.
    #[error("{what} is not valid before {}", date(*.at))]
    NotYetValid {
        /// The certificate.
        what: String,
        /// Seconds since 1970.
        at: i64,
    },
    /// The certificate with this subject has the wrong key usage.
    #[error(
        "the certificate `{0}` is not for signing code: notation needs basicConstraints=CA:FALSE, \
         keyUsage=critical,digitalSignature and extendedKeyUsage=codeSigning"
    )]
    NotForSigning(String),
    /// The certificate chain is invalid.
    #[error("its certificate chain is invalid ({0})")]
    Chain(#[source] webpki::Error),
    /// The certificate chain of the timestamp is rejected.
    #[error("its timestamp is not trusted: {0}")]
    Timestamp(#[source] Box<VerifyError>),
}

/// Why a key cannot sign.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    /// None of the given certificates is for the signing key.
    #[error("no certificate in it is for the signing key")]
    OtherKey,
    /// A verifier would reject one of the certificates.
    #[error(transparent)]
    Certificate(#[from] VerifyError),
    /// GPG signatures can only be verified here; other tools write them.
    #[error("GPG signatures are made by `podman push --sign-by` or `skopeo copy --sign-by`")]
    Gpg,
    /// The signing operation failed.
    #[error("the {0} key cannot sign")]
    Failed(KeyKind),
    /// Notation does not accept this kind of key.
    #[error("notation accepts no {0} key")]
    NotForNotation(KeyKind),
    /// No certificate was given, and no self-signed certificate can be derived from this kind of key.
    #[error("an {0} key needs a certificate")]
    NoCertificate(KeyKind),
    /// The chain lacks the issuer of a certificate. The field is the subject of that certificate.
    #[error("notation needs the whole chain, and the issuer of `{0}` is missing")]
    IncompleteChain(String),
}

/// Why a subject or keyless identity cannot be trusted.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// A subject was given without a certificate.
    #[error("a subject restricts certificates, and no certificate is trusted")]
    NoCertificate,
    /// The subject cannot be parsed.
    #[error("`{0}` is not a subject such as `O=Example, CN=release` (C, ST, L, O, OU, CN)")]
    Subject(String),
    /// The issuer is empty or has a wildcard.
    #[error("the issuer `{0}` must be the exact URL of an OpenID provider")]
    Issuer(String),
    /// The identity matches everybody, or has a wildcard before its end.
    #[error("the identity `{0}` must be exact, or a prefix followed by one `*`")]
    Identity(String),
}
