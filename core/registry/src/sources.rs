//! Reports on a registry's sources (upstream registries, engines, other members), and on which repositories are
//! mirrors.

use std::sync::Arc;
use std::time::Duration;

use dockless_fetch::{STATUS_MAX, Source, SourceKind, SourceReport};
use dockless_local::Error;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::registry::Registry;

impl Registry {
    /// Whether the repository mirrors an upstream registry, so that nothing can be pushed to it.
    pub fn is_mirrored(&self, repository: &RepositoryName) -> bool {
        self.fetcher.sources.is_mirrored(repository)
    }

    /// Whether this node or another member of its swarm mirrors the repository.
    pub fn is_mirrored_by_any(&self, repository: &RepositoryName) -> bool {
        self.is_mirrored(repository) || !self.fetcher.other_mirrors(repository).is_empty()
    }

    /// Whether an upstream registry can probably send the repository's content, so that there is no need to wait for
    /// other sources.
    pub fn has_working_upstream(&self, repository: &RepositoryName) -> bool {
        self.fetcher.sources.has_working_upstream(repository)
    }

    /// Whether pulls of missing images fall through to a registry that is being moved in.
    pub fn is_moving_in(&self) -> bool {
        self.fetcher.sources.is_moving_in()
    }

    /// Mirrors these upstream registries from now on, and falls through to those that are being moved in. An upstream
    /// that was configured before keeps its health and caches; running downloads finish.
    pub fn replace_upstreams(&self, upstreams: &[Arc<dyn Source>]) {
        self.views.mirror.replace_upstreams(upstreams, |labels| self.views.pulls.add_sources(labels));
    }

    /// The status of all sources. Asks them concurrently, with a timeout of ten seconds. The result is not cached.
    pub fn sources(&self) -> BoxFuture<'_, Vec<SourceReport>> {
        Box::pin(async move { self.fetcher.sources.report(STATUS_MAX, &|_| true).await })
    }

    /// Like [`Registry::sources`], for the kinds that `is_asked` accepts and with the timeout `limit`. A source that
    /// takes longer is reported with the timeout as its problem.
    pub fn sources_within<'a>(
        &'a self,
        limit: Duration,
        is_asked: &'a (dyn Fn(SourceKind) -> bool + Sync),
    ) -> BoxFuture<'a, Vec<SourceReport>> {
        Box::pin(self.fetcher.sources.report(limit, is_asked))
    }

    /// Whether a repository may have content that its upstream registry hides from anonymous callers. If that is
    /// unknown, as after a restart, the registry is asked in the background.
    pub fn is_private_upstream(&self, repository: &RepositoryName) -> bool {
        self.fetcher.visibilities.is_private(repository)
    }

    /// Updates [`Registry::is_private_upstream`] on a member of a swarm: if it is unknown, or before a `new` manifest
    /// is stored, because the repository may have become private.
    pub fn check_visibility<'a>(
        &'a self,
        repository: &'a RepositoryName,
        new: Option<&'a Digest>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.fetcher.visibilities.check(repository, new).await;
        })
    }

    /// The names of the registries that this node mirrors.
    pub fn upstream_names(&self) -> Vec<String> {
        self.fetcher.sources.upstream_names()
    }

    /// [`Error::Denied`] if this node or another member mirrors the repository, or it is the decrypted form of another,
    /// so that nothing can be pushed to it.
    pub fn check_not_mirrored(&self, repository: &RepositoryName) -> Result<(), Error> {
        if let Some(encrypted) = self.encrypted_repository(repository) {
            return Err(Error::Denied(format!(
                "{repository} is read-only: push to {encrypted}, or delete there"
            )));
        }
        let place = match self.fetcher.other_mirrors(repository).first() {
            _ if self.is_mirrored(repository) => String::new(),
            Some(member) => format!(" on the member {:.8}", member.to_string()),
            None => return Ok(()),
        };
        Err(Error::Denied(format!("{repository} mirrors another registry{place}: push to that registry")))
    }

    /// Whether a repository has images of its own: it is no mirror or decrypted view, and holds no volumes or objects.
    /// Patterns of repositories to copy include only such repositories.
    pub fn holds_own_images(&self, repository: &RepositoryName) -> bool {
        use crate::access::Namespace::{self, Buckets, Decrypted, Volumes};
        !matches!(Namespace::of(repository.as_str()), Some(Volumes | Buckets | Decrypted))
            && self.check_not_mirrored(repository).is_ok()
    }
}
