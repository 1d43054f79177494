//! Settings of the registry.

use std::time::Duration;

use dockless_meta::is_object_tag;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{RepositoryName, Tag};

use crate::access::Pattern;
use crate::gc::retention::Retention;
use crate::quota::Quota;

/// Settings of a [`Registry`](crate::Registry). The limits of uploads are settings of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `read_only`: whether changes are refused.
    pub read_only: bool,
    /// `manifests.require_blobs`: whether manifests are refused if referenced content is missing.
    pub require_blobs: bool,
    /// `manifests.bytes_max`: the maximum size of a manifest in bytes; the default of 4 MiB is also the maximum.
    pub manifest_bytes_max: usize,
    /// `tags.immutable`: tags that cannot be moved or deleted.
    pub immutable_tags: Vec<ImmutableTags>,
    /// `uploads.expire_after`: uploads are deleted after this time without new bytes.
    pub upload_expires_after: Duration,
    /// `gc.grace`: how long unused content is kept, so that pushes which rely on it succeed.
    pub gc_grace: Duration,
    /// `gc.untagged_after`: how long a manifest is kept after it lost its tag, or was pushed or pulled without one;
    /// `None` means for ever.
    pub gc_untagged_after: Option<Duration>,
    /// `gc.retention`: which tags are kept, by repository. Without a rule, all are.
    pub retention: Vec<Retention>,
    /// `storage.quotas`: the maximum size of repositories.
    pub quotas: Vec<Quota>,
    /// `storage.scrub_every`: how often all blobs are verified; `None` means never.
    pub scrub_every: Option<Duration>,
    /// `limits.cache_bytes_max`: the size of the cache for manifests and small blobs; 0 disables it.
    pub cache_bytes_max: usize,
    /// The data directory, whose free space is part of the readiness; `None` for a registry in memory.
    pub data_directory: Option<std::path::PathBuf>,
    /// The node is not ready while the disk has fewer free bytes.
    pub disk_free_min: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            read_only: false,
            require_blobs: false,
            manifest_bytes_max: MANIFEST_BYTES_MAX,
            immutable_tags: Vec::new(),
            upload_expires_after: Duration::from_secs(24 * 3600),
            gc_grace: Duration::from_secs(24 * 3600),
            gc_untagged_after: Some(Duration::from_secs(30 * 24 * 3600)),
            scrub_every: Some(Duration::from_secs(30 * 24 * 3600)),
            retention: Vec::new(),
            quotas: Vec::new(),
            cache_bytes_max: 64 << 20,
            data_directory: None,
            disk_free_min: dockless_store::Settings::default().free_bytes_min,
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

impl Settings {
    /// Whether the repository can have immutable tags.
    pub(crate) fn has_immutable(&self, repository: &RepositoryName) -> bool {
        self.immutable_tags.iter().any(|rule| rule.repositories.matches(repository.as_str()))
    }

    /// Whether a tag is immutable. The tags in which a bucket keeps its objects follow only rules that name buckets.
    pub fn is_immutable(&self, repository: &RepositoryName, tag: &Tag) -> bool {
        self.immutable_tags.iter().any(|rule| {
            rule.repositories.matches(repository.as_str())
                && rule.tags.matches(tag.as_str())
                && (names_namespace(&rule.repositories) || !(is_bucket(repository) && is_object_tag(tag)))
        })
    }
}

/// Whether a repository holds a bucket of the object storage service.
pub(crate) fn is_bucket(repository: &RepositoryName) -> bool {
    repository.as_str().starts_with("s3/")
}

/// Whether a pattern spells out its first component, as `docker.io/**` does and `**` does not.
pub(crate) fn names_namespace(pattern: &Pattern) -> bool {
    pattern.literal_prefix().contains('/')
}
