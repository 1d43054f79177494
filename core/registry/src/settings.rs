//! The settings of the registry: what it accepts, and what it serves.

use std::sync::Arc;

use dockless_access::Pattern;
use dockless_contents::scans::ScanScope;
use dockless_contents::scans::vulnerability::Severity;
use dockless_local::{StorageSettings, is_bucket};
use dockless_oci::RepositoryName;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_trust::encryption::DecryptionKeys;
use dockless_trust::signatures::Trust;

use crate::layer_urls::LayerUrls;

/// Settings of a [`Registry`](crate::Registry).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The settings for storage, such as quotas and retention.
    pub storage: StorageSettings,
    /// `manifests.require_blobs`: whether an index is refused if platforms are missing.
    pub require_blobs: bool,
    /// `manifests.bytes_max`: the maximum size of a manifest in bytes; the default of 4 MiB is also the maximum.
    pub manifest_bytes_max: usize,
    /// Which layer URLs a manifest may contain, like `validation.manifests.urls` of the CNCF Distribution registry.
    pub layer_urls: LayerUrls,
    /// `trust.policy`: the requirements that images must meet to be served. The rules are grouped into lists by
    /// `PolicyRule::list`. From each list, the first matching rule applies.
    pub policy: Vec<Arc<PolicyRule>>,
    /// `scan`: the scans to run, and the repositories that each scan covers.
    pub scans: Vec<ScanScope>,
    /// `trust.signature_api`: see [`Settings::announces_signature_api`].
    pub signature_api: bool,
    /// `decryption`: the keys for encrypted repositories whose images are also served in decrypted form. The first
    /// matching rule applies.
    pub decryption: Vec<DecryptionRule>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            storage: StorageSettings::default(),
            require_blobs: false,
            manifest_bytes_max: MANIFEST_BYTES_MAX,
            layer_urls: LayerUrls::default(),
            policy: Vec::new(),
            scans: Vec::new(),
            signature_api: false,
            decryption: Vec::new(),
        }
    }
}

impl From<StorageSettings> for Settings {
    fn from(storage: StorageSettings) -> Self {
        Self { storage, ..Self::default() }
    }
}

impl Settings {
    /// Whether clients are told to keep GPG signatures on this node. Clients then ignore their lookaside storage.
    pub fn announces_signature_api(&self) -> bool {
        self.signature_api || self.policy.iter().any(|rule| rule.trust.has_gpg_keys())
    }

    /// The rules of the trust policy that an image of a repository must meet, the enforced ones first.
    #[must_use]
    pub fn policy_of(&self, repository: &RepositoryName) -> Vec<Arc<PolicyRule>> {
        let lists = self.policy.chunk_by(|rule, next| rule.list == next.list);
        let first_matches =
            lists.filter_map(|list| list.iter().find(|rule| rule.repositories.matches(repository.as_str())));
        let mut rules: Vec<_> = first_matches.filter(|rule| rule.mode != PolicyMode::Off).cloned().collect();
        rules.sort_by_key(|rule| rule.mode != PolicyMode::Enforce);
        rules
    }

    /// The storage settings, extended by the repositories in which the trust policy looks for signatures.
    pub(crate) fn for_storage(&self) -> StorageSettings {
        let signature_repositories =
            self.policy.iter().filter_map(|rule| rule.signature_repository.clone()).collect();
        StorageSettings { signature_repositories, ..self.storage.clone() }
    }
}

/// Whether a repository holds data instead of images: a bucket of the object storage service, or an AppC keyring.
pub(crate) fn holds_data(repository: &RepositoryName) -> bool {
    is_bucket(repository) || repository.as_str().rsplit('/').next() == Some("pubkeys")
}

/// What happens to an image that does not meet a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyMode {
    /// The image is served. Such a rule exempts its repositories from the later rules of its list.
    Off,
    /// The image is served with a warning.
    Warn,
    /// The image is refused.
    Enforce,
}

/// What the images of some repositories must meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyRule {
    /// The key under which the rule's verdicts are cached. It must be unique within the process, and must not be 0.
    pub id: u64,
    /// The number of the list that the rule belongs to. A rule cannot override the rules of another list. The rules of
    /// a list are adjacent in `Settings::policy`.
    pub list: usize,
    /// Why the rule cannot be read; `None` for a valid rule. An unreadable rule refuses every image.
    pub unreadable: Option<String>,
    /// The pattern for repositories.
    pub repositories: Pattern,
    /// What happens to images that do not meet the rule.
    pub mode: PolicyMode,
    /// The trusted signers, one of which must have signed. If there are none, no signature is needed.
    pub trust: Trust,
    /// A repository that is searched for signatures, in addition to the repository of the image.
    pub signature_repository: Option<RepositoryName>,
    /// Whether all layers must be encrypted.
    pub require_encryption: bool,
    /// What the scans of an image must say.
    pub scans: Option<ScanPolicy>,
}

/// What the scans of an image must say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPolicy {
    /// Whether every scan must have passed.
    pub require_passed: bool,
    /// The lowest severity that is refused.
    pub refuse_severity: Option<Severity>,
    /// Whether vulnerabilities without a fixed version are accepted.
    pub ignore_unfixed: bool,
    /// Vulnerabilities that are accepted.
    pub exceptions: Vec<ScanException>,
    /// Whether an image is served while no scan of it has completed.
    pub serve_unscanned: bool,
}

/// A vulnerability that is accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanException {
    /// The vulnerability's id, such as `CVE-2024-3094`.
    pub id: String,
    /// If set, the exception applies only to this package.
    pub package: Option<String>,
    /// When the exception ends, in milliseconds since 1970.
    pub until_ms: Option<u64>,
}

/// Keys, and the repositories for which they are used.
#[derive(Clone, Debug)]
pub struct DecryptionRule {
    /// The encrypted repositories. Anyone who may push to and pull from one of them can decrypt everything that is
    /// encrypted for these keys.
    pub repositories: Pattern,
    pub keys: Arc<DecryptionKeys>,
}

/// Two rules are equal if they have the same pattern and point to the same keys in memory.
impl PartialEq for DecryptionRule {
    fn eq(&self, other: &Self) -> bool {
        self.repositories == other.repositories && Arc::ptr_eq(&self.keys, &other.keys)
    }
}

impl Eq for DecryptionRule {}
