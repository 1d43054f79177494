//! Keyless signatures of Sigstore: a short-lived certificate for an identity, and a proof that it was valid when it
//! signed. Nothing is looked up online.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dockless_oci::hex;
use serde::Deserialize;
use serde_json::Value;
use x509_parser::extensions::GeneralName;

use super::algorithm::{self, Hash};
use super::certificates::{CODE_SIGNING, check_chain, parsed, read_chain};
use super::{Base64, TrustError, Verified, VerifyError, base64, json, parse_date, timestamp};
use crate::der::Reader;
use crate::keys::{Certificate, KeyError, PublicKey};

/// Fulcio's extensions for the issuer of the identity: the current one holds DER, the former one plain text.
const ISSUER: &[u8] = b"\x2b\x06\x01\x04\x01\x83\xbf\x30\x01\x08";
const ISSUER_FORMER: &[u8] = b"\x2b\x06\x01\x04\x01\x83\xbf\x30\x01\x01";

/// Who may sign without a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    issuer: String,
    subject: String,
}

impl Identity {
    /// `subject` is an email address or a URL, exact or ending in `*`; `issuer` is the URL of the OpenID provider.
    pub fn new(issuer: &str, subject: &str) -> Result<Self, TrustError> {
        let prefix = subject.strip_suffix('*').unwrap_or(subject);
        if issuer.is_empty() || issuer.contains('*') {
            return Err(TrustError::Issuer(issuer.to_owned()));
        }
        // Anybody can get a certificate, so trusting all subjects proves nothing.
        if prefix.is_empty() || prefix.contains('*') {
            return Err(TrustError::Identity(subject.to_owned()));
        }
        Ok(Self { issuer: issuer.to_owned(), subject: subject.to_owned() })
    }

    /// The identity in a certificate of Fulcio.
    pub(super) fn of(certificate: &Certificate) -> Option<Self> {
        let parsed = parsed(certificate);
        let extension =
            |oid: &[u8]| Some(parsed.iter_extensions().find(|one| one.oid.as_bytes() == oid)?.value);
        let current = extension(ISSUER).and_then(|value| Some(Reader(value).any()?.content));
        let issuer = str::from_utf8(current.or_else(|| extension(ISSUER_FORMER))?).ok()?;
        let subject = parsed.subject_alternative_name().ok()??.value.general_names.iter().find_map(
            |name| match name {
                GeneralName::RFC822Name(text) | GeneralName::URI(text) => Some((*text).to_owned()),
                _ => None,
            },
        )?;
        Some(Self { issuer: issuer.to_owned(), subject })
    }

    pub(super) fn allows(&self, signer: &Self) -> bool {
        self.issuer == signer.issuer
            && match self.subject.strip_suffix('*') {
                Some(prefix) => signer.subject.starts_with(prefix),
                None => self.subject == signer.subject,
            }
    }
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.subject, self.issuer)
    }
}

/// The authorities and logs of a Sigstore instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustedRoot {
    /// Chains, the root last.
    authorities: Vec<(Vec<Certificate>, Period)>,
    timestampers: Vec<(Vec<Certificate>, Period)>,
    logs: Vec<(PublicKey, Period)>,
}

/// Seconds since 1970.
type Period = std::ops::RangeInclusive<i64>;

/// An entry of a transparency log, with the log's signed promise to include it.
pub(super) struct LogEntry {
    pub body: Vec<u8>,
    pub time: i64,
    pub index: i64,
    pub log_id: Vec<u8>,
    pub promise: Vec<u8>,
}

/// What a signature carries to prove its time.
#[derive(Default)]
pub(super) struct Proofs {
    pub entries: Vec<LogEntry>,
    pub timestamps: Vec<Vec<u8>>,
}

impl TrustedRoot {
    /// Reads a `trusted_root.json`.
    pub fn parse(file: &[u8]) -> Result<Self, KeyError> {
        let read = || {
            let file: RootFile = json(crate::text::decode(file).as_bytes(), "it")?;
            let chains = |authorities: Vec<Authority>| -> Verified<Vec<_>> {
                let chain = |one: Authority| {
                    let chain =
                        read_chain(one.cert_chain.certificates.into_iter().map(|raw| raw.raw_bytes.0))?;
                    Ok((chain, one.valid_for.period()?))
                };
                authorities.into_iter().map(chain).collect()
            };
            let log = |Log { public_key: key }| {
                let parsed = PublicKey::from_spki(&key.raw_bytes.0)?;
                Ok((parsed, key.valid_for.period()?))
            };
            let root = Self {
                authorities: chains(file.certificate_authorities)?,
                timestampers: chains(file.timestamp_authorities)?,
                logs: file.tlogs.into_iter().map(log).collect::<Verified<_>>()?,
            };
            if root.authorities.is_empty() || (root.logs.is_empty() && root.timestampers.is_empty()) {
                return Err(VerifyError::Malformed(
                    "it needs a certificate authority, and a transparency log or a timestamp authority",
                ));
            }
            Ok(root)
        };
        read().map_err(|cause: VerifyError| {
            KeyError::Invalid(format!("is not a trusted root of Sigstore: {cause}"))
        })
    }

    /// Checks that an authority issued `leaf`, and that it was valid at a proven time of `signature`.
    pub(super) fn check(&self, leaf: &Certificate, signature: &[u8], proofs: &Proofs) -> Verified {
        /// Signers use one log and one or two timestamp authorities.
        const PROOFS_MAX: usize = 4;
        let logged =
            proofs.entries.iter().take(PROOFS_MAX).map(|entry| self.logged_at(entry, leaf, signature));
        let stamped =
            proofs.timestamps.iter().take(PROOFS_MAX).map(|token| self.stamped_at(token, signature));
        let mut result =
            Err(VerifyError::Untrusted("neither a transparency log nor a timestamp proves when it was made"));
        for time in logged.chain(stamped) {
            result = time.and_then(|time| self.check_issued(leaf, time));
            if result.is_ok() {
                break;
            }
        }
        result
    }

    fn check_issued(&self, leaf: &Certificate, time: i64) -> Verified {
        let chains =
            || self.authorities.iter().filter(|(_, period)| period.contains(&time)).map(|(chain, _)| chain);
        let intermediates: Vec<_> = chains().flatten().cloned().collect();
        check_chain(leaf, &intermediates, chains().filter_map(|chain| chain.last()), CODE_SIGNING, time)
    }

    fn stamped_at(&self, token: &[u8], signature: &[u8]) -> Verified<i64> {
        let mut problem = VerifyError::Untrusted("the trusted root has no timestamp authority");
        for (chain, period) in &self.timestampers {
            problem = match timestamp::verify(token, signature, &Vec::from_iter(chain.last()), chain) {
                Ok(time) if period.contains(&time) => return Ok(time),
                Ok(_) => VerifyError::Untrusted("its timestamp authority was not trusted at that time"),
                Err(problem) => problem,
            };
        }
        Err(problem)
    }

    fn logged_at(&self, entry: &LogEntry, leaf: &Certificate, signature: &[u8]) -> Verified<i64> {
        // Canonical JSON: the members are sorted.
        let promised = format!(
            r#"{{"body":"{}","integratedTime":{},"logID":"{}","logIndex":{}}}"#,
            STANDARD.encode(&entry.body),
            entry.time,
            hex::encode(&entry.log_id),
            entry.index
        );
        let made_promise = |(key, period): &(PublicKey, Period)| {
            period.contains(&entry.time)
                && Hash::Sha256.of(key.spki_der()) == entry.log_id
                && algorithm::verify_any_hash(key, promised.as_bytes(), &entry.promise)
        };
        if !self.logs.iter().any(made_promise) {
            return Err(VerifyError::Untrusted(
                "its log entry was changed, or is not from a trusted transparency log",
            ));
        }
        let body: Value = json(&entry.body, "its log entry")?;
        if !records(&body, leaf, signature) {
            return Err(VerifyError::Untrusted("its log entry is for another signature"));
        }
        Ok(entry.time)
    }
}

/// Whether the body of a log entry holds this signature and this certificate.
fn records(body: &Value, leaf: &Certificate, signature: &[u8]) -> bool {
    let (signature_at, certificate_at) = match body["kind"].as_str() {
        Some("hashedrekord") => ("/spec/signature/content", "/spec/signature/publicKey/content"),
        Some("dsse") => ("/spec/signatures/0/signature", "/spec/signatures/0/verifier"),
        Some("intoto") => {
            ("/spec/content/envelope/signatures/0/sig", "/spec/content/envelope/signatures/0/publicKey")
        }
        _ => return false,
    };
    let bytes = |path| base64(body.pointer(path)?.as_str()?).ok();
    // Entries of the kind intoto encode the signature twice.
    bytes(signature_at)
        .is_some_and(|logged| logged == signature || logged == STANDARD.encode(signature).as_bytes())
        && bytes(certificate_at)
            .is_some_and(|pem| Certificate::parse_all(&pem).is_ok_and(|all| all[0] == *leaf))
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RootFile {
    tlogs: Vec<Log>,
    certificate_authorities: Vec<Authority>,
    timestamp_authorities: Vec<Authority>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Log {
    public_key: Raw,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Authority {
    cert_chain: Chain,
    #[serde(default)]
    valid_for: ValidFor,
}

#[derive(Deserialize)]
pub(super) struct Chain {
    pub certificates: Vec<Raw>,
}

/// A certificate or key in DER.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Raw {
    pub raw_bytes: Base64,
    #[serde(default)]
    valid_for: ValidFor,
}

#[derive(Default, Deserialize)]
struct ValidFor {
    start: Option<String>,
    end: Option<String>,
}

impl ValidFor {
    fn period(&self) -> Verified<Period> {
        let time = |text: &Option<String>, open| text.as_deref().map_or(Ok(open), parse_date);
        Ok(time(&self.start, i64::MIN)?..=time(&self.end, i64::MAX)?)
    }
}
