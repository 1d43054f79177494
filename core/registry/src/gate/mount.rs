//! Mounts: adding a blob of another repository without uploading it again.
//!
//! A `Gate` checks the caller's permissions and the trust policy before it reads content. The *ledger* is the node's
//! metadata store. *Members* are the other nodes of a swarm or cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_access::{Action, Caller};
use dockless_fetch::{RequestContext, UpstreamName};
use dockless_local::{Content, Error};
use dockless_meta::command::{Command, Rejection};
use dockless_meta::view::View;
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{BoxFuture, timeout};

use super::{Gate, Meaning, ReadBack};
use crate::push::PutRequest;

/// The maximum number of repositories whose permissions are checked for a mount without `from`.
///
/// Thousands of repositories may have the same base layer, and the caller may have access to only a few of them. The
/// limit is high because a check takes about a microsecond, whereas the client must upload the blob if no repository is
/// found.
const SOURCES_MAX: usize = 2_000;

/// The number of repositories that are read from the ledger at once.
const SOURCES_PAGE: usize = 200;

/// The maximum number of repositories in which a mount without `from` applies the trust policy to the blob.
const CANDIDATES_MAX: usize = 4;

/// How long a mount waits for a blob to be fetched from another member. After that, the client must upload the blob.
/// Many proxies give up after a minute.
const FETCHED_WITHIN: Duration = Duration::from_secs(30);

impl<'a> Gate<'a> {
    /// Adds a blob of another repository to `repository`; returns whether that worked.
    ///
    /// The caller must be allowed to read the blob in `from`. Without `from`, the repositories that the caller may pull
    /// from are searched. After `false` the client has to upload the blob, and learns nothing about whether the blob
    /// exists.
    pub fn mount(
        self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
        from: Option<&'a RepositoryName>,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            self.registry.local.writable()?;
            self.registry.upkeep.uploads.require_push(self.caller, repository)?;
            let mounted = self.try_mount(repository, digest, from).await?;
            self.registry.local.statistics.mount(mounted);
            if mounted {
                self.registry.local.statistics.push(Content::Blob);
            }
            Ok(mounted)
        })
    }

    async fn try_mount(
        self,
        repository: &RepositoryName,
        digest: &Digest,
        from: Option<&RepositoryName>,
    ) -> Result<bool, Error> {
        // If the target already has the blob, no other repository is needed. `want_everywhere` protects the blob from
        // garbage collection, because the client will not upload it.
        let is_in_target = self.registry.collector.want_everywhere(repository, digest).await.is_ok()
            && self.registry.local.view()?.blob(repository, digest)?.is_some();
        let candidates = match from {
            _ if is_in_target => Vec::new(),
            Some(from) if self.caller.may(from, Action::Pull) => vec![from.clone()],
            Some(_) => Vec::new(),
            None => find_sources(&self.registry.local.view()?, self.caller, digest)?,
        };
        let mut source = None;
        for candidate in candidates {
            let context = RequestContext {
                principal: self.caller.principal(),
                ..RequestContext::anonymous(&candidate)
            };
            let is_linked = self.registry.local.view()?.blob(&candidate, digest)?.is_some();
            if is_linked && self.may_copy_blob(&context, digest).await {
                source = Some(candidate);
                break;
            }
        }
        if !is_in_target && source.is_none() {
            source = self.fetch_from_member(digest, from).await;
            if source.is_none() {
                return Ok(false);
            }
        }
        // If the blob's file is missing, refuse the mount, so that the client's upload repairs the blob.
        let repository_with_blob = source.as_ref().unwrap_or(repository);
        if !self.registry.local.has_file(digest).await?
            && !self.is_on_the_way(repository_with_blob, digest).await
        {
            return Ok(false);
        }
        let Some(from) = source else { return Ok(true) };
        match self.mount_within_quota(&from, repository, digest).await? {
            Ok(()) => Ok(true),
            Err(Rejection::SourceUnknown | Rejection::BlobUnknown) => Ok(false),
            Err(rejection) => Err(rejection.into()),
        }
    }

    /// Links a blob of `from` into `repository`, whose quotas count it like an upload.
    pub(super) async fn mount_within_quota(
        self,
        from: &RepositoryName,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Result<(), Rejection>, Error> {
        let quotas = &self.registry.upkeep.quotas;
        let size = self.registry.local.view()?.blob(from, digest)?.unwrap_or(0);
        quotas.check(repository, size, 0).await?;
        let command =
            Command::MountBlob { from: from.clone(), repository: repository.clone(), digest: digest.clone() };
        let mounted = self.registry.local.submit(command).await?;
        if mounted.is_ok() {
            quotas.added(repository, size);
        }
        Ok(mounted.map(drop))
    }

    /// Fetches a blob that only other members of a swarm have, from a repository that the caller may copy it from.
    /// Returns that repository.
    async fn fetch_from_member(
        self,
        digest: &Digest,
        from: Option<&RepositoryName>,
    ) -> Option<RepositoryName> {
        if from.is_some_and(|from| !self.caller.may(from, Action::Pull)) {
            return None;
        }
        let links = self.registry.replicas.links_elsewhere(digest, from).await;
        let mut candidates: BTreeSet<_> = links.into_iter().map(|link| link.repository).collect();
        candidates.retain(|candidate| self.caller.may(candidate, Action::Pull));
        for candidate in candidates.into_iter().take(CANDIDATES_MAX) {
            let context = RequestContext {
                principal: self.caller.principal(),
                ..RequestContext::anonymous(&candidate)
            };
            if self.may_copy_blob(&context, digest).await {
                let copy = self.registry.fetcher.copy(&context, digest);
                let copied = timeout(&*self.registry.local.runtime.clock, FETCHED_WITHIN, copy).await;
                return matches!(copied, Ok(Ok(_))).then_some(candidate);
            }
        }
        None
    }

    /// The gate for reading the source repository of a mount or copy. The trust policy hides nothing from a caller who
    /// may push to that repository.
    pub(super) fn for_source(self) -> Self {
        let gate = self.with_permission(Action::Pull);
        if self.purpose == super::Purpose::Data { gate } else { gate.for_read_back(ReadBack::Everything) }
    }

    /// Whether the caller may take a blob out of a repository. Returns false if that cannot be decided now, so that the
    /// client uploads the blob.
    async fn may_copy_blob(self, from: &RequestContext, digest: &Digest) -> bool {
        matches!(self.for_source().blob_refusal(from, digest).await, Ok(None))
    }

    /// Resolves a repository name like [`Gate::resolve`], for a client that checks whether it must upload a blob.
    ///
    /// A name such as `library/alpine` can mean either a repository of this node or a mirrored one. A blob of the
    /// mirrored repository is reported as existing if [`Gate::mount_meant`] will later add it to the repository that
    /// the client pushes to.
    pub fn resolve_for_pusher(
        self,
        context: &'a RequestContext,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<Vec<Meaning>, Error>> {
        Box::pin(async move {
            let Some(UpstreamName { repository, explicit }) = self.upstream_name(context) else {
                return self.check_meanings(context, vec![context.clone()]);
            };
            let upstream = RequestContext { repository, namespace: None, ..context.clone() };
            let exists = self.registry.local.view()?.repository_exists(&context.repository)?;
            // `explicit` means that the client has named the upstream registry.
            let means_upstream = explicit || (!exists && self.may_mount_meant(&upstream, digest).await?);
            let meant = if means_upstream { upstream } else { context.clone() };
            self.check_meanings(context, vec![meant])
        })
    }

    /// Mounts blobs of a pushed manifest from the mirrored repository into the pushed repository. The client has not
    /// uploaded these blobs, because [`Gate::resolve_for_pusher`] reported them as existing.
    pub fn mount_meant(
        self,
        context: &'a RequestContext,
        request: &'a PutRequest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.registry.upkeep.uploads.require_push(self.caller, &context.repository)?;
            let name = self.upstream_name(context).filter(|name| !name.explicit);
            let Some(UpstreamName { repository, .. }) = name else { return Ok(()) };
            let upstream = RequestContext { repository, namespace: None, ..context.clone() };
            // An invalid manifest is refused later.
            let Ok(parsed) = ParsedManifest::parse(&request.bytes, request.content_type.as_deref()) else {
                return Ok(());
            };
            for (digest, kind) in
                self.registry.local.missing_references(&context.repository, &parsed.facts).await?
            {
                if kind != ReferenceKind::Blob || !self.may_mount_meant(&upstream, &digest).await? {
                    continue;
                }
                if self.registry.local.view()?.blob(&upstream.repository, &digest)?.is_none() {
                    self.registry.fetcher.copy(&upstream, &digest).await?;
                }
                self.mount_within_quota(&upstream.repository, &context.repository, &digest).await??;
            }
            Ok(())
        })
    }

    /// Whether a blob may be mounted from a mirrored repository. A manifest that this node has in that repository must
    /// reference the blob, and the caller must be allowed to copy the blob.
    async fn may_mount_meant(self, upstream: &RequestContext, digest: &Digest) -> Result<bool, Error> {
        let is_known = self.registry.local.view()?.referenced_by(&upstream.repository, digest)?.is_some();
        Ok(is_known && self.may_copy_blob(upstream, digest).await)
    }

    /// Whether another node of the cluster has the file, in which case this node will copy the file.
    async fn is_on_the_way(self, repository_with_blob: &RepositoryName, digest: &Digest) -> bool {
        self.registry.local.ledger.is_replicated()
            && self
                .registry
                .fetcher
                .size(&RequestContext::by_owner(repository_with_blob), digest)
                .await
                .is_ok()
    }
}

/// Finds the first few repositories that have the blob and from which the caller may pull.
fn find_sources(view: &View, caller: &Caller, digest: &Digest) -> Result<Vec<RepositoryName>, Error> {
    let mut after = None;
    for _ in 0..SOURCES_MAX / SOURCES_PAGE {
        let holders = view.blob_holders(digest, after.as_ref(), SOURCES_PAGE)?;
        let readable = holders.iter().filter(|holder| caller.may(holder, Action::Pull));
        let found: Vec<_> = readable.take(CANDIDATES_MAX).cloned().collect();
        if !found.is_empty() || holders.len() < SOURCES_PAGE {
            return Ok(found);
        }
        after = holders.last().cloned();
    }
    Ok(Vec::new())
}
