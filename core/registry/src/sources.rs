//! Reports the state of a registry's sources, and tells which repositories are mirrors.
//!
//! A *source* is a place from which the node fetches content that it lacks: an upstream registry, a container engine or
//! another member of its swarm (a group of nodes that share their images). An upstream registry is *being moved in*
//! while its content is migrated to this registry.

use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_access::PrivateCaches;
use dockless_fetch::{STATUS_MAX, Source, SourceKind, SourceReport};
use dockless_local::Error;
use dockless_meta::NodeId;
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

    /// The other members of the swarm that mirror the repository.
    pub fn other_mirrors(&self, repository: &RepositoryName) -> Vec<NodeId> {
        self.fetcher.other_mirrors(repository)
    }

    /// The name of another member of the cluster that mirrors the repository.
    pub fn mirror_in_cluster(&self, repository: &RepositoryName) -> Option<String> {
        self.local.membership()?.other_mirror(repository)
    }

    /// Whether an upstream registry can probably send the repository's content, so that there is no need to wait for
    /// other sources.
    pub fn has_working_upstream(&self, repository: &RepositoryName) -> bool {
        self.fetcher.sources.has_working_upstream(repository)
    }

    /// Whether the upstream registry of `repository` also has `other`, and confirms that `repository` has a blob.
    pub fn shares_upstream_blob<'a>(
        &'a self,
        repository: &'a RepositoryName,
        other: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, bool> {
        Box::pin(self.fetcher.sources.shares_blob(repository, other, digest))
    }

    /// Whether pulls of missing images fall through to a registry that is being moved in.
    pub fn is_moving_in(&self) -> bool {
        self.fetcher.sources.is_moving_in()
    }

    /// Replaces the list of upstream registries, both the mirrored ones and those that are being moved in.
    ///
    /// An upstream that was configured before keeps its health state and its caches. Running downloads finish.
    pub fn replace_upstreams(&self, upstreams: &[Arc<dyn Source>]) {
        self.views.mirror.replace_upstreams(upstreams, |labels| self.views.pulls.add_sources(labels));
    }

    /// The status of all sources. Asks them concurrently, with a timeout of ten seconds. The result is not cached.
    pub fn sources(&self) -> BoxFuture<'_, Vec<SourceReport>> {
        Box::pin(async move { self.fetcher.sources.report(STATUS_MAX, &|_| true).await })
    }

    /// Like [`Registry::sources`], but asks only the kinds of sources that `is_asked` accepts. If a source takes longer
    /// than `limit`, its report shows a timeout.
    pub fn sources_within<'a>(
        &'a self,
        limit: Duration,
        is_asked: &'a (dyn Fn(SourceKind) -> bool + Sync),
    ) -> BoxFuture<'a, Vec<SourceReport>> {
        Box::pin(self.fetcher.sources.report(limit, is_asked))
    }

    /// Whether a repository may have content that its upstream registry hides from anonymous callers. If that is
    /// unknown, as after a restart, the upstream registry is asked in the background.
    pub fn is_private_upstream(&self, repository: &RepositoryName) -> bool {
        self.fetcher.visibilities.is_private(repository)
    }

    /// Asks the upstream registry whether a repository is private, to update [`Registry::is_private_upstream`].
    ///
    /// It asks unless the repository is known to be public. It also asks before the manifest `new` is passed on, because
    /// the repository may have become private.
    pub fn check_visibility<'a>(
        &'a self,
        repository: &'a RepositoryName,
        new: Option<&'a Digest>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match new {
                Some(new) => self.fetcher.visibilities.check_new(repository, new).await,
                None => self.fetcher.visibilities.check(repository, None).await,
            }
        })
    }

    /// Tells access control which cached repositories no wildcard publishes.
    pub fn private_caches(&self) -> Weak<dyn PrivateCaches> {
        Arc::downgrade(&self.fetcher.visibilities) as _
    }

    /// The names of the registries that this node mirrors.
    pub fn upstream_names(&self) -> Vec<String> {
        self.fetcher.sources.upstream_names()
    }

    /// Fails with [`Error::Denied`] if nothing can be pushed to the repository, because this node or another member
    /// mirrors it, or because it is the decrypted view of an encrypted repository.
    pub fn check_not_mirrored(&self, repository: &RepositoryName) -> Result<(), Error> {
        if let Some(encrypted) = self.encrypted_repository(repository) {
            return Err(Error::Denied(format!(
                "{repository} is read-only: push to {encrypted}, or delete there"
            )));
        }
        let place = if self.is_mirrored(repository) {
            String::new()
        } else if let Some(member) = self.other_mirrors(repository).first() {
            format!(" on the member {:.8}", member.to_string())
        } else if let Some(member) = self.mirror_in_cluster(repository) {
            format!(" on the member {member}")
        } else {
            return Ok(());
        };
        Err(Error::Denied(format!("{repository} mirrors another registry{place}: push to that registry")))
    }

    /// Whether a repository has images of its own. When repositories are selected for copying, a pattern matches only
    /// such repositories.
    ///
    /// False for mirrors, for decrypted views, and for repositories that store volumes or buckets of object storage.
    pub fn holds_own_images(&self, repository: &RepositoryName) -> bool {
        use crate::access::Namespace::{self, Buckets, Decrypted, Volumes};
        !matches!(Namespace::of(repository.as_str()), Some(Volumes | Buckets | Decrypted))
            && self.check_not_mirrored(repository).is_ok()
    }
}
