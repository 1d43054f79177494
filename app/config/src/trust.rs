//! The section `trust` of the configuration, and the files with the signers that are trusted.

use std::path::{Path, PathBuf};

use dockless_oci::RepositoryName;
use dockless_registry::access::Pattern;
use dockless_registry::scans::Severity;
use dockless_registry::{PolicyMode, PolicyRule, ScanException, ScanPolicy};
use dockless_runtime::disk::{Disk, read_file_or_pipe};
use dockless_trust::keys::{KeyError, MAX_FILE_BYTES};
use dockless_trust::signatures::{self, TrustError, TrustedRoot};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::patterns::Patterns;
use super::{ConfigError, FileOrText};

/// Why a rule, or the signers in the flags of a command, cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RuleError {
    #[error("cannot read `{0}`: {1}")]
    Unreadable(PathBuf, #[source] std::io::Error),
    #[error("`{0}` {1}")]
    InvalidKey(FileOrText, #[source] KeyError),
    #[error(transparent)]
    Signer(#[from] TrustError),
    #[error("the exception for {id} ends at `{day}`; write a day such as 2027-03-31")]
    InvalidDay { id: String, day: String, source: jiff::Error },
    #[error(
        "it never applies to `{own}`, because the rule for `{earlier}` comes first; put the narrower rule first"
    )]
    Shadowed { own: String, earlier: String },
    /// A key is missing; the text names it.
    #[error("{0}")]
    Incomplete(&'static str),
}

/// Signatures of images.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Trust {
    /// The conditions that images must meet to be served. The first rule that matches a repository applies.
    pub policy: Vec<Rule>,
    /// Tell podman and skopeo to store and look up GPG signatures on the node; they then ignore their lookaside
    /// storage. Also on if a rule trusts a GPG key.
    pub(crate) signature_api: bool,
}

/// A rule of the trust policy. One signature by any of its signers is enough. Its files are read at the start
/// and on SIGHUP; in place of a path, a key may have the text of the file.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// What you call the rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// Patterns of the repositories, by their full names on the node, such as `docker.io/library/*`.
    #[schemars(with = "Vec<String>")]
    repositories: Patterns,
    /// What happens to an image that does not meet the rule.
    #[serde(default)]
    mode: Mode,
    /// Files with public keys, certificates of signers or authorities, or GPG keys.
    #[serde(default)]
    keys: Vec<FileOrText>,
    /// Subjects such as `O=Example, CN=release`. If set, a certificate that an authority in `keys` issued must have
    /// all attributes of one of them.
    #[serde(default)]
    subjects: Vec<String>,
    /// Files with the root certificates of timestamp authorities. Their timestamps keep a notation signature valid
    /// after its certificate has expired.
    #[serde(default)]
    timestamp_authorities: Vec<FileOrText>,
    /// Sigstore's `trusted_root.json`, for keyless signatures. Needs `issuer` and `identities`.
    trusted_root: Option<FileOrText>,
    /// The URL of the OpenID provider of `identities`.
    issuer: Option<String>,
    /// The email addresses or URLs of keyless signers: exact, or a prefix followed by `*`.
    #[serde(default)]
    identities: Vec<String>,
    /// A repository in which signatures are searched too, as cosign writes them with `COSIGN_REPOSITORY`: its full
    /// name on the node, such as `team/signatures`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    signature_repository: Option<RepositoryName>,
    /// Accept and serve only images whose layers are all encrypted.
    #[serde(default)]
    require_encryption: bool,
    /// Serve only images that have passed all their scans.
    #[serde(default)]
    require_scans: bool,
    /// Refuse images with a vulnerability of this severity or a worse one: `critical`, `high`, `medium`, `low`,
    /// `negligible`, or `unknown` for all. One scan must print the JSON of Trivy or Grype.
    #[schemars(with = "Option<String>")]
    refuse_severity: Option<Severity>,
    /// Accept vulnerabilities for which the scanner knows no fixed version.
    #[serde(default)]
    ignore_unfixed: bool,
    /// Vulnerabilities that `refuse_severity` accepts.
    #[serde(default)]
    exceptions: Vec<Exception>,
    /// Serve an image while no scan of it has completed. A pusher who makes the scanner fail then avoids the rule.
    #[serde(default)]
    serve_unscanned: bool,
}

/// A vulnerability that is accepted.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Exception {
    /// Its id, such as `CVE-2024-3094`.
    id: String,
    /// Only in the package of this name.
    package: Option<String>,
    /// The last day of the exception in UTC, in quotes, such as `"2027-03-31"`.
    until: Option<String>,
}

impl Exception {
    fn load(&self) -> Result<ScanException, RuleError> {
        let end_of = |day: &String| {
            let end = day
                .parse::<jiff::civil::Date>()
                .and_then(|day| day.tomorrow()?.to_zoned(jiff::tz::TimeZone::UTC));
            let end =
                end.map_err(|source| RuleError::InvalidDay { id: self.id.clone(), day: day.clone(), source });
            end.map(|end| u64::try_from(end.timestamp().as_millisecond()).unwrap_or(0))
        };
        let until_ms = self.until.as_ref().map(end_of).transpose()?;
        Ok(ScanException { id: self.id.clone(), package: self.package.clone(), until_ms })
    }
}

/// What happens to an image that does not meet a rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Mode {
    /// It is refused.
    #[default]
    Enforce,
    /// It is served, with a warning in the response and the log.
    Warn,
    /// Nothing: an exception from the rules that follow.
    Off,
}

/// Where the trusted signers are stated, by a rule or by the flags of `dockless verify`.
pub struct Signers<'a> {
    /// Public keys and certificates.
    pub keys: &'a [FileOrText],
    /// The subjects that a signing certificate may have.
    pub subjects: &'a [String],
    /// The certificates of timestamp authorities.
    pub timestamp_authorities: &'a [FileOrText],
    /// Sigstore's trusted root, for keyless signatures.
    pub trusted_root: Option<&'a FileOrText>,
    /// The OpenID issuer of keyless signers.
    pub issuer: Option<&'a str>,
    /// The identities of keyless signers.
    pub identities: &'a [String],
}

impl Signers<'_> {
    /// Reads the files.
    pub fn load(&self, disk: &dyn Disk) -> Result<signatures::Trust, RuleError> {
        let mut trust = signatures::Trust::default();
        for path in self.keys {
            trust
                .add_file(&path.name(), &read_keys(disk, path)?)
                .map_err(|error| RuleError::InvalidKey(path.clone(), error))?;
        }
        self.subjects.iter().try_for_each(|subject| trust.add_subject(subject))?;
        if self.keys.is_empty() && !self.timestamp_authorities.is_empty() {
            return Err(RuleError::Incomplete(
                "a timestamp authority is not a signer: also name the certificates of signers",
            ));
        }
        for path in self.timestamp_authorities {
            trust
                .add_timestamp_authorities(&read_keys(disk, path)?)
                .map_err(|error| RuleError::InvalidKey(path.clone(), error))?;
        }
        match (self.trusted_root, self.issuer, self.identities) {
            (None, None, []) => {}
            (Some(path), Some(issuer), [_, ..]) => {
                let root = TrustedRoot::parse(&read_keys(disk, path)?);
                let root = root.map_err(|error| RuleError::InvalidKey(path.clone(), error))?;
                let identities =
                    self.identities.iter().map(|subject| signatures::Identity::new(issuer, subject));
                trust.set_keyless(root, identities.collect::<Result<_, _>>()?);
            }
            _ => {
                return Err(RuleError::Incomplete(
                    "keyless signatures need all three: a trusted root, an issuer and an identity",
                ));
            }
        }
        Ok(trust)
    }
}

fn read_keys(disk: &dyn Disk, keys: &FileOrText) -> Result<Vec<u8>, RuleError> {
    match keys {
        FileOrText::File(path) => read_key_file(disk, path),
        FileOrText::Content(content) => Ok(content.clone()),
    }
}

/// The bytes of a file with keys or certificates.
pub fn read_key_file(disk: &dyn Disk, path: &Path) -> Result<Vec<u8>, RuleError> {
    read_file_or_pipe(disk, path, MAX_FILE_BYTES)
        .map_err(|error| RuleError::Unreadable(path.to_owned(), error))
}

impl Trust {
    /// Refuses rules about scans on a node that runs none.
    pub(super) fn check_scans(&self, has_scans: bool) -> Result<(), ConfigError> {
        let needs_scans =
            |rule: &&Rule| rule.mode != Mode::Off && (rule.require_scans || rule.refuse_severity.is_some());
        match self.policy.iter().find(needs_scans).filter(|_| !has_scans) {
            None => Ok(()),
            Some(Rule { repositories, .. }) => Err(ConfigError::Contradiction(format!(
                "the rule of `trust.policy` for `{repositories}` needs results of scans; add a `[[scan]]`"
            ))),
        }
    }

    /// The rules with their keys, for the list 0.
    pub fn rules(&self, disk: &dyn Disk) -> Result<Vec<PolicyRule>, ConfigError> {
        let mut rules = Vec::new();
        for (position, rule) in self.policy.iter().enumerate() {
            for own in rule.repositories.iter() {
                if let Some(earlier) = shadowing(own, &self.policy[..position]) {
                    return Err(rule.invalid(&RuleError::Shadowed {
                        own: own.to_string(),
                        earlier: earlier.to_string(),
                    }));
                }
            }
            rules.extend(rule.load(disk).map_err(|cause| rule.invalid(&cause))?);
        }
        Ok(rules)
    }

    /// The rules of the ledger, in the lists from 1 on. Changes that were merged may have put a rule behind a wider one;
    /// it gets a list of its own, so that both apply.
    pub fn merged_rules(&self, disk: &dyn Disk) -> Vec<PolicyRule> {
        let mut rules = Vec::new();
        for (position, rule) in self.policy.iter().enumerate() {
            let loaded = rule.load(disk).unwrap_or_else(|cause| {
                let cause = rule.invalid(&cause).to_string();
                rule.repositories.iter().map(|pattern| refusing_rule(pattern.clone(), &cause)).collect()
            });
            for one in loaded {
                let is_shadowed = shadowing(&one.repositories, &self.policy[..position]).is_some();
                rules.push(PolicyRule { list: if is_shadowed { 2 + position } else { 1 }, ..one });
            }
        }
        rules.sort_by_key(|rule| rule.list);
        rules
    }
}

/// The pattern of an earlier rule that matches all that `own` matches.
fn shadowing<'a>(own: &Pattern, earlier: &'a [Rule]) -> Option<&'a Pattern> {
    let covers = |other: &&Pattern| {
        let start = other.as_str().strip_suffix("**");
        *other == own || start.is_some_and(|start| !start.contains('*') && own.as_str().starts_with(start))
    };
    earlier.iter().flat_map(|rule| rule.repositories.iter()).find(covers)
}

/// Stands in for a rule that cannot be read.
pub(super) fn refusing_rule(repositories: Pattern, cause: &str) -> PolicyRule {
    tracing::error!(%repositories, cause, "a rule of the trust policy cannot be read; its images are refused");
    PolicyRule {
        id: 0,
        list: 0,
        unreadable: Some("this node cannot read the rule; `dockless status` shows why".to_owned()),
        repositories,
        mode: PolicyMode::Enforce,
        trust: signatures::Trust::default(),
        signature_repository: None,
        require_encryption: false,
        scans: None,
    }
}

impl Rule {
    fn scan_policy(&self) -> Result<Option<ScanPolicy>, RuleError> {
        if self.refuse_severity.is_none() && (self.ignore_unfixed || !self.exceptions.is_empty()) {
            return Err(RuleError::Incomplete("`ignore_unfixed` and `exceptions` need `refuse_severity`"));
        }
        if self.refuse_severity.is_none() && !self.require_scans {
            let mistake = "`serve_unscanned` needs `refuse_severity` or `require_scans`";
            return if self.serve_unscanned { Err(RuleError::Incomplete(mistake)) } else { Ok(None) };
        }
        Ok(Some(ScanPolicy {
            require_passed: self.require_scans,
            refuse_severity: self.refuse_severity,
            ignore_unfixed: self.ignore_unfixed,
            exceptions: self.exceptions.iter().map(Exception::load).collect::<Result<_, _>>()?,
            serve_unscanned: self.serve_unscanned,
        }))
    }

    fn invalid(&self, cause: &RuleError) -> ConfigError {
        ConfigError::Contradiction(format!("the rule of `trust.policy` for `{}`: {cause}", self.repositories))
    }

    /// A rule for each pattern.
    fn load(&self, disk: &dyn Disk) -> Result<Vec<PolicyRule>, RuleError> {
        let signers = Signers {
            keys: &self.keys,
            subjects: &self.subjects,
            timestamp_authorities: &self.timestamp_authorities,
            trusted_root: self.trusted_root.as_ref(),
            issuer: self.issuer.as_deref(),
            identities: &self.identities,
        };
        let trust = signers.load(disk)?;
        let scans = self.scan_policy()?;
        if trust.is_empty() && !self.require_encryption && scans.is_none() && self.mode != Mode::Off {
            return Err(RuleError::Incomplete(
                "it requires nothing; set `keys`, `trusted_root`, `require_encryption`, `require_scans` or \
                 `refuse_severity`",
            ));
        }
        if trust.is_empty() && self.signature_repository.is_some() {
            return Err(RuleError::Incomplete("`signature_repository` needs `keys` or `trusted_root`"));
        }
        let mode = match self.mode {
            Mode::Enforce => PolicyMode::Enforce,
            Mode::Warn => PolicyMode::Warn,
            Mode::Off => PolicyMode::Off,
        };
        let rule = |repositories: &Pattern| PolicyRule {
            id: 0,
            list: 0,
            unreadable: None,
            repositories: repositories.clone(),
            mode,
            trust: trust.clone(),
            signature_repository: self.signature_repository.clone(),
            require_encryption: self.require_encryption,
            scans: scans.clone(),
        };
        Ok(self.repositories.iter().map(rule).collect())
    }
}
