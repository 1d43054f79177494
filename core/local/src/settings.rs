//! The settings of what a node stores, and for how long.
//!
//! A comment that begins with a name in backticks gives the key in the configuration file. A *retention rule* says
//! which tags are kept, and a *mirror* is a repository that caches an upstream registry.

use std::time::Duration;

use dockless_access::{Namespace, Pattern, RuleKind};
use dockless_meta::is_object_tag;
use dockless_oci::{RepositoryName, Tag};
use dockless_spans::IndexSettings;

use crate::keep::{RepositoryRules, Retention, RuleOrigin};
use crate::signature_tag::is_signature_tag;

/// How long a mirror keeps an untagged manifest that nobody pulls, and a bucket one that no object needs.
const UNTAGGED_CACHE_KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 3600);

/// How long a build cache is kept after the next build has taken its tag. Builds that began earlier may still read it.
const UNTAGGED_BUILD_CACHE_KEPT_FOR: Duration = Duration::from_secs(24 * 3600);

/// What a node accepts and keeps. The limits of uploads belong to the settings of the blob store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageSettings {
    /// `read_only`: whether changes are refused.
    pub read_only: bool,
    /// `tags.immutable`: tags that cannot be moved or deleted.
    pub immutable_tags: Vec<ImmutableTags>,
    /// `uploads.expire_after`: uploads are deleted after this time without new bytes.
    pub upload_expires_after: Duration,
    /// `uploads.open_max`: the maximum number of open uploads, which the blob store enforces. Each client may use only
    /// a share of them.
    pub uploads_max: usize,
    /// `gc.grace`: how long unused content is kept, so that pushes which rely on it succeed.
    pub gc_grace: Duration,
    /// `gc.untagged_after`: how long a manifest is kept after it lost its tag, or was pushed or pulled without one;
    /// [`Duration::MAX`] means for ever. With `None`, images stay and only caches expire.
    pub gc_untagged_after: Option<Duration>,
    /// `gc.retention`: which tags are kept, by repository. Without a rule, all tags are kept.
    pub retention: Vec<Retention>,
    /// The retention rules that administrators have stored in the ledger (the metadata database). If a rule here and a
    /// rule in `retention` both match, a tag stays if either rule keeps it.
    pub shared_retention: Vec<Retention>,
    /// The versions of `shared_retention` that several nodes wrote concurrently. A tag stays if any version keeps it.
    pub contested_retention: Vec<Vec<Retention>>,
    /// The retention rules that owners of repositories have set. A tag stays if an owner's rule or an administrator's
    /// rule keeps it.
    pub owners_retention: Vec<Retention>,
    /// Repositories that hold the signatures of other repositories. The registry takes them from its trust policy.
    pub signature_repositories: Vec<RepositoryName>,
    /// `storage.quotas`: the maximum size of repositories.
    pub quotas: Vec<Quota>,
    /// `index`: the indexes that allow random access to layers, and the cache for the pieces (spans) that are read
    /// through them.
    pub index: IndexSettings,
    /// `storage.scrub_every`: how often all blobs are verified; `None` means never.
    pub scrub_every: Option<Duration>,
    /// `storage.pack_after`: layers are stored as deltas after this time without a push or pull; `None` means never.
    pub pack_after: Option<Duration>,
    /// `limits.cache_bytes_max`: the size of the cache for manifests and small blobs; 0 disables it.
    pub cache_bytes_max: usize,
    /// The data directory; `None` for a registry in memory.
    pub data_directory: Option<std::path::PathBuf>,
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self {
            read_only: false,
            immutable_tags: Vec::new(),
            upload_expires_after: Duration::from_secs(24 * 3600),
            uploads_max: dockless_store::Settings::default().uploads_max,
            gc_grace: Duration::from_secs(24 * 3600),
            gc_untagged_after: None,
            scrub_every: Some(Duration::from_secs(30 * 24 * 3600)),
            pack_after: Some(Duration::from_secs(7 * 24 * 3600)),
            retention: Vec::new(),
            shared_retention: Vec::new(),
            contested_retention: Vec::new(),
            owners_retention: Vec::new(),
            signature_repositories: Vec::new(),
            quotas: Vec::new(),
            index: IndexSettings::default(),
            cache_bytes_max: 64 << 20,
            data_directory: None,
        }
    }
}

/// Immutable tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImmutableTags {
    /// The pattern for repositories.
    pub repositories: Pattern,
    /// The pattern for tags ([`Pattern::parse_tags`]).
    pub tags: Pattern,
}

impl StorageSettings {
    /// How long a repository keeps a manifest without a tag; `None` means for ever.
    pub fn untagged_after(
        &self,
        repository: &RepositoryName,
        is_mirrored: bool,
        is_build_cache: bool,
    ) -> Option<Duration> {
        let of_rule = self.retention_of(repository, is_mirrored).and_then(|rule| rule.keep.untagged_for);
        let time =
            of_rule.unwrap_or_else(|| self.untagged_without_rule(repository, is_mirrored, is_build_cache));
        (time != Duration::MAX).then_some(time)
    }

    /// The only place that lets an image expire without a retention rule.
    fn untagged_without_rule(
        &self,
        repository: &RepositoryName,
        is_mirrored: bool,
        is_build_cache: bool,
    ) -> Duration {
        match self.gc_untagged_after {
            Some(time) => time,
            None if is_mirrored || is_bucket(repository) => UNTAGGED_CACHE_KEPT_FOR,
            None if is_build_cache => UNTAGGED_BUILD_CACHE_KEPT_FOR,
            None => Duration::MAX,
        }
    }

    /// Whether the repository can have immutable tags.
    #[must_use]
    pub fn has_immutable(&self, repository: &RepositoryName) -> bool {
        self.immutable_tags.iter().any(|rule| rule.repositories.matches(repository.as_str()))
    }

    /// Whether a tag is immutable.
    ///
    /// The node's S3 service stores each bucket as a repository, and each object as a tag. A rule applies to such a tag
    /// only if the rule's pattern explicitly names buckets. A catch-all such as `**` does not count.
    ///
    /// The same goes for the tags of signatures, which move with each further signature or attestation.
    pub fn is_immutable(&self, repository: &RepositoryName, tag: &Tag) -> bool {
        self.immutable_tags.iter().any(|rule| {
            let name = repository.as_str();
            rule.repositories.matches(name)
                && rule.tags.matches(tag.as_str())
                && (!is_signature_tag(tag) || rule.tags.literal_prefix().starts_with("sha256-"))
                && (!is_object_tag(tag) || rule.repositories.applies_to(name, RuleKind::Immutability))
        })
    }

    /// The rules for the tags of a repository.
    pub fn rules_of(&self, repository: &RepositoryName, is_mirrored: bool) -> RepositoryRules {
        let applies = |rule: &&Retention| matches(rule, repository, is_mirrored);
        let mut rules = RepositoryRules::default();
        rules.add(RuleOrigin::File, self.retention.iter().filter(applies));
        rules.add(RuleOrigin::Stored, self.shared_retention.iter().filter(applies));
        for contested in &self.contested_retention {
            rules.add(RuleOrigin::Contested, contested.iter().filter(applies));
        }
        // The rules of owners have no order.
        for rule in self.owners_retention.iter().filter(applies) {
            rules.add(RuleOrigin::Stored, std::iter::once(rule));
        }
        rules
    }

    /// The rules of a repository that do not choose tags by a pattern, as one. It decides about untagged manifests.
    pub fn retention_of(&self, repository: &RepositoryName, is_mirrored: bool) -> Option<Retention> {
        let applies =
            |rule: &&Retention| rule.keep.among.is_empty() && matches(rule, repository, is_mirrored);
        let untagged_for = self.untagged_without_rule(repository, is_mirrored, false);
        let of_file = self.retention.iter().find(applies);
        let of_administrators = self.shared_retention.iter().find(applies);
        let mut of_owners = Vec::from_iter(self.owners_retention.iter().filter(applies).cloned());
        for rule in &mut of_owners {
            // An owner cannot go below `gc.untagged_after`, because administrators have set that.
            let shortest = self.gc_untagged_after.unwrap_or_default();
            rule.keep.untagged_for = rule.keep.untagged_for.map(|time| time.max(shortest));
        }

        let mut rules = Vec::new();
        rules.extend(of_file.cloned());
        rules.extend(of_administrators.cloned());
        // Nodes may have written different versions of the stored rules concurrently. Add those versions only if a
        // current stored rule matches. If none matches, one writer has removed the rule, and the other writers'
        // versions must not delete tags.
        if of_administrators.is_some() || !of_owners.is_empty() {
            for contested in &self.contested_retention {
                rules.extend(contested.iter().find(applies).cloned());
            }
        }
        rules.extend(of_owners);
        // Combine the rules into one that keeps a tag if any of them does. `untagged_for` is the default for a rule
        // that does not say how long untagged manifests stay.
        rules.into_iter().reduce(|merged, rule| merged.or(rule, untagged_for))
    }

    /// All retention rules.
    pub fn retention_rules(&self) -> impl Iterator<Item = &Retention> {
        self.retention.iter().chain(&self.shared_retention).chain(&self.owners_retention)
    }
}

/// Whether a rule is for a repository. A mirror follows only rules that name its upstream registry, and the snapshots of
/// a volume follow only rules that name `volumes/`.
fn matches(
    Retention { repositories, .. }: &Retention,
    repository: &RepositoryName,
    is_mirrored: bool,
) -> bool {
    repositories.applies_to(repository.as_str(), RuleKind::Retention)
        // A mirror needs a pattern with a literal first component, such as `docker.io/**`.
        && (repositories.names_namespace() || !is_mirrored)
}

/// Whether a repository holds a bucket of the object storage service.
pub fn is_bucket(repository: &RepositoryName) -> bool {
    repository.as_str().starts_with(Namespace::Buckets.prefix())
}

/// A limit on the bytes of repositories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quota {
    /// The repositories that it applies to: those that match any of the patterns.
    pub repositories: Vec<Pattern>,
    /// The maximum size of their blobs and manifests. A blob counts in each repository that has it, but only once in a
    /// quota for all repositories (`**`).
    pub bytes: u64,
    /// Whether each repository has this quota by itself; otherwise they share it.
    pub each: bool,
}

impl Quota {
    /// Whether it applies to a repository.
    pub(crate) fn covers(&self, repository: &RepositoryName) -> bool {
        self.repositories.iter().any(|pattern| pattern.matches(repository.as_str()))
    }

    /// Its patterns, separated by commas.
    pub fn name(&self) -> String {
        self.repositories.iter().map(Pattern::as_str).collect::<Vec<_>>().join(", ")
    }
}
