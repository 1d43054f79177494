//! The trait [`Upstream`]: what a mirrored registry can do in addition to a [`Source`](crate::Source).

use std::time::Duration;

use async_trait::async_trait;
use dockless_oci::{Digest, RepositoryName, Tag};

use crate::source::{RequestContext, SourceError};

/// A registry that this node mirrors. The names of its repositories here begin with its own:
/// `docker.io/library/alpine`. Only the registry can change its tags.
#[async_trait]
pub trait Upstream: Send + Sync {
    /// Whether `repository` mirrors a repository of this registry.
    fn owns(&self, repository: &RepositoryName) -> bool;

    /// The repository that a client may mean; `None` if it cannot be one of this registry.
    fn named(&self, context: &RequestContext) -> Option<UpstreamName>;

    /// How long an answer about a tag is used again.
    fn fresh_for(&self) -> Duration;

    /// The repositories in the catalog of the registry, with their names here; empty if it has no catalog.
    async fn catalog(&self) -> Vec<RepositoryName>;

    /// The referrers of a digest; empty if the registry does not list them.
    ///
    /// # Errors
    /// [`SourceError`]: it gave no answer.
    async fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Vec<Digest>, SourceError>;

    /// The current digest of a tag; `None` if the tag does not exist. Does not count as a download.
    ///
    /// # Errors
    /// [`SourceError`]: it gave no answer.
    async fn resolve(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<Digest>, SourceError>;

    /// Makes sure that a tag which was not found is gone, before its copy is deleted.
    ///
    /// # Errors
    /// [`SourceError`]: the registry itself did not say so.
    async fn confirm_deletion(&self, repository: &RepositoryName, tag: &Tag) -> Result<(), SourceError>;

    /// Whether the registry confirms that a repository has a blob. Does not download it.
    async fn has_blob(&self, repository: &RepositoryName, digest: &Digest) -> bool;

    /// Whether this node uses credentials there, and must not share what only they give access to.
    fn may_be_private(&self) -> bool;

    /// Whether the registry shows a manifest to callers without credentials.
    ///
    /// # Errors
    /// [`SourceError`]: it gave no answer.
    async fn is_public(&self, repository: &RepositoryName, manifest: &Digest) -> Result<bool, SourceError>;
}

/// The repository of an upstream registry that a client means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamName {
    /// Its name on this node.
    pub repository: RepositoryName,
    /// Whether the client named the registry. Otherwise it may mean a repository of this node.
    pub explicit: bool,
}
