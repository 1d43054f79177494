//! Verifies keyless signatures of Sigstore.
//!
//! Such a signature carries a short-lived certificate for an identity, and a proof that the signature was made while
//! the certificate was valid. Nothing is looked up online.

use dockless_runtime::decode_text;
use serde::Deserialize;
use x509_parser::extensions::GeneralName;

use super::algorithm::Hash;
use super::certificates::{CODE_SIGNING, check_chain, parsed, read_chain};
use super::message::Message;
use super::rekor::{LogEntry, LogId};
use super::{Base64, TrustError, Verified, VerifyError, json, parse_date, sct, timestamp};
use crate::der::Reader;
use crate::keys::{Certificate, KeyError, PublicKey};

/// At most this many log entries, and this many timestamps, are read from a signature. Signers use one log and one or
/// two timestamp authorities.
pub(super) const PROOFS_MAX: usize = 4;

/// The certificate extension in which Fulcio, Sigstore's certificate authority, names the OpenID provider of the
/// identity. Its value is DER.
const ISSUER: &[u8] = b"\x2b\x06\x01\x04\x01\x83\xbf\x30\x01\x08";
/// The older extension for the same purpose. Its value is plain text.
const ISSUER_FORMER: &[u8] = b"\x2b\x06\x01\x04\x01\x83\xbf\x30\x01\x01";

/// The identity of a keyless signer, or a pattern for the identities that are trusted.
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

    /// The identity in a certificate from Fulcio; `None` for other certificates.
    pub(super) fn of(certificate: &Certificate) -> Option<Self> {
        let parsed = parsed(certificate);
        let extension = |oid: &[u8]| {
            Some(parsed.iter_extensions().find(|extension| extension.oid.as_bytes() == oid)?.value)
        };
        let current = extension(ISSUER).and_then(|value| Some(Reader(value).any()?.content));
        let issuer = str::from_utf8(current.or_else(|| extension(ISSUER_FORMER))?).ok()?;
        let Ok(Some(alternative_names)) = parsed.subject_alternative_name() else { return None };
        let subject = alternative_names.value.general_names.iter().find_map(|name| match name {
            GeneralName::RFC822Name(text) | GeneralName::URI(text) => Some((*text).to_owned()),
            _ => None,
        })?;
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
    /// The chain of each certificate authority, root last, and the period in which it is trusted.
    authorities: Vec<(Vec<Certificate>, Period)>,
    /// The chain and period of each timestamp authority.
    timestampers: Vec<(Vec<Certificate>, Period)>,
    /// The transparency logs that record signatures.
    logs: Vec<Log>,
    /// The transparency logs that record certificates.
    certificate_logs: Vec<Log>,
}

/// A period of validity, in seconds since 1970.
type Period = std::ops::RangeInclusive<i64>;

/// A transparency log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Log {
    pub id: Vec<u8>,
    pub key: PublicKey,
    pub period: Period,
}

/// A signature with its message and certificates. Both formats of cosign (tag and bundle) carry these parts.
pub(super) struct Signed<'a> {
    pub message: Message<'a>,
    pub signature: Vec<u8>,
    /// The certificate chain, leaf first; empty for a plain key.
    pub chain: Vec<Certificate>,
}

/// The log entries and timestamps of a keyless signature. They prove that it was published, and when it was made.
pub(super) struct Proofs {
    pub entries: Vec<LogEntry>,
    pub timestamps: Vec<Vec<u8>>,
}

impl TrustedRoot {
    /// Reads a `trusted_root.json`.
    pub fn parse(file: &[u8]) -> Result<Self, KeyError> {
        let text = decode_text(file)?;
        let read = || {
            let file: RootFile = json(text.as_bytes(), "it")?;
            let chains = |authorities: Vec<Authority>| -> Verified<Vec<_>> {
                let chain = |authority: Authority| {
                    let chain =
                        read_chain(authority.cert_chain.certificates.into_iter().map(|raw| raw.raw_bytes.0))?;
                    Ok((chain, authority.valid_for.map_or(Ok(i64::MIN..=i64::MAX), |valid| valid.period())?))
                };
                authorities.into_iter().map(chain).collect()
            };
            let logs = |logs: Vec<ListedLog>| logs.into_iter().map(ListedLog::read).collect::<Verified<_>>();
            let root = Self {
                authorities: chains(file.certificate_authorities)?,
                timestampers: chains(file.timestamp_authorities)?,
                logs: logs(file.tlogs)?,
                certificate_logs: logs(file.ctlogs)?,
            };
            let can_prove_time = !root.logs.is_empty() || !root.timestampers.is_empty();
            if root.authorities.is_empty() || !can_prove_time {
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

    /// Checks that an authority issued `leaf`, that the logs have what the signature claims, and that `leaf` was valid
    /// at each proven time.
    ///
    /// Proofs are ignored if they come from an untrusted log or timestamp authority.
    pub(super) fn check(&self, leaf: &Certificate, signed: &Signed<'_>, proofs: &Proofs) -> Verified {
        let mut times = Vec::new();
        let mut logs = Vec::new();
        let mut problem =
            VerifyError::Untrusted("neither a transparency log nor a timestamp proves when it was made");
        for token in proofs.timestamps.iter().take(PROOFS_MAX) {
            match self.stamped_at(token, &signed.signature) {
                Ok(time) => times.push(time),
                Err(cause) => problem = cause,
            }
        }
        for entry in &proofs.entries {
            let Some(log) = self.logs.iter().find(|log| log.id == entry.log_id) else { continue };
            let time = entry.verify(log, leaf, signed)?;
            times.extend(time);
            logs.push((log, time));
        }
        if logs.is_empty() && !proofs.entries.is_empty() && !self.logs.is_empty() {
            return Err(VerifyError::Untrusted("its log entry is not from a trusted transparency log"));
        }

        // Each log must have been trusted at the time of its entry. If an entry proves no time, use the first time that
        // another proof gave.
        let &first_time = times.first().ok_or(problem)?;
        if logs.iter().any(|(log, time)| !log.period.contains(&time.unwrap_or(first_time))) {
            return Err(VerifyError::Untrusted("its transparency log was not trusted at that time"));
        }
        times.iter().try_for_each(|time| self.check_issued(leaf, *time))?;
        let authorities = self.authorities.iter().flat_map(|(chain, _)| chain);
        if !self.certificate_logs.is_empty() && !sct::is_logged(leaf, authorities, &self.certificate_logs) {
            return Err(VerifyError::Untrusted(
                "no trusted certificate transparency log has its certificate",
            ));
        }
        Ok(())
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
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RootFile {
    tlogs: Vec<ListedLog>,
    ctlogs: Vec<ListedLog>,
    certificate_authorities: Vec<Authority>,
    timestamp_authorities: Vec<Authority>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedLog {
    public_key: Raw,
    log_id: Option<LogId>,
}

impl ListedLog {
    fn read(self) -> Verified<Log> {
        let Raw { raw_bytes: Base64(der), valid_for } = self.public_key;
        let key =
            PublicKey::from_spki(&der).or_else(|error| PublicKey::from_pkcs1(&der).map_err(|_| error))?;
        let id = self.log_id.map_or_else(|| Hash::Sha256.of(key.spki_der()), |id| id.key_id.0);
        Ok(Log { id, key, period: valid_for.period()? })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Authority {
    cert_chain: Chain,
    valid_for: Option<ValidFor>,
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
        let start = self.start.as_deref().ok_or(VerifyError::Malformed("a `validFor` has no `start`"))?;
        Ok(parse_date(start)?..=self.end.as_deref().map_or(Ok(i64::MAX), parse_date)?)
    }
}
