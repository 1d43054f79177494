//! Asks sources (engines, other nodes, upstream registries) for content that this node does not have.
//!
//! A lookup asks one source after the other: [`decision`] decides when the next one is asked, and [`request`] sends the
//! requests. Concurrent requests for the same content share a lookup.

mod adopt;
mod builds;
mod decision;
pub(crate) mod find;
mod in_place;
mod mirrored;
mod pass_through;
mod request;
mod running_lookup;

use std::sync::Arc;

use dockless_local::{BlobContent, Error, LocalStorage, Manifest, NameSync, Origin};
use dockless_meta::NodeId;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::{BoxFuture, MetricRegistry, Priority};
use futures_util::FutureExt as _;

use self::request::{Found, SourceRequest};
use self::running_lookup::{Ask, RunningLookup};
use crate::deltas::Deltas;
use crate::download::Downloads;
use crate::lists::SourceLists;
use crate::lookup::{LookupError, LookupKey, SharedLookups, Won, look_up};
use crate::public_name;
use crate::source::{RequestContext, Source, UpstreamName};
use crate::sources::Sources;
use crate::successors::Successors;
use crate::visibility::Visibilities;

/// Finds content on this node, or otherwise at its sources.
pub struct Fetcher {
    pub local: Arc<LocalStorage>,
    pub sources: Arc<Sources>,
    /// Asks the other members of a swarm about tags and manifests.
    pub names: NameSync,
    /// Shared with the fetchers made by [`Fetcher::with_sources`].
    pub downloads: Arc<Downloads>,
    pub lists: SourceLists,
    /// Knows which mirrored repositories are private at their upstream registries.
    pub visibilities: Arc<Visibilities>,
    /// The new images of mirrored tags that have moved upstream, while these images are still incomplete here.
    pub(crate) successors: Successors,
    /// The running lookups of manifests. The following fields hold the running lookups of the other kinds.
    manifests: SharedLookups<Won<Manifest>>,
    mirrored: SharedLookups<(Manifest, Origin)>,
    blobs: SharedLookups<Won<Found>>,
    sizes: SharedLookups<Won<u64>>,
    copies: SharedLookups<Won<u64>>,
}

impl Fetcher {
    /// Creates a fetcher. It asks `sources` in the order of their kinds, and sources of one kind in the given order.
    pub fn new(
        local: Arc<LocalStorage>,
        names: NameSync,
        sources: Vec<Arc<dyn Source>>,
        metrics: &MetricRegistry,
    ) -> Self {
        Self::with_downloads(Arc::new(Downloads::new(Deltas::start(local, metrics))), names, sources, metrics)
    }

    /// A fetcher with other sources for the same storage. It does not ask other members about tags and manifests.
    pub fn with_sources(&self, sources: Vec<Arc<dyn Source>>, metrics: &MetricRegistry) -> Self {
        Self::with_downloads(self.downloads.clone(), NameSync::default(), sources, metrics)
    }

    /// Resolves the name in a request to a repository of another registry. The repository must be mirrored by this node
    /// or another member, or have been imported.
    pub fn upstream_name(&self, context: &RequestContext) -> Option<UpstreamName> {
        self.sources.upstream_name(context).or_else(|| {
            let name = public_name::imported(context)?;
            let is_here = self.local.view().ok()?.repository_exists(&name.repository).ok()?;
            (is_here || !self.other_mirrors(&name.repository).is_empty()).then_some(name)
        })
    }

    fn with_downloads(
        downloads: Arc<Downloads>,
        names: NameSync,
        sources: Vec<Arc<dyn Source>>,
        metrics: &MetricRegistry,
    ) -> Self {
        let local = downloads.deltas.local.clone();
        let sources = Arc::new(Sources::new(sources, local.runtime.clock.clone(), metrics));
        let visibilities = Arc::new(Visibilities::new(local.clone(), sources.clone()));
        let lists = SourceLists::new(local.clone(), sources.clone(), visibilities.clone());
        let (successors, manifests, mirrored, blobs, sizes, copies) = Default::default();
        Self {
            local,
            sources,
            names,
            downloads,
            lists,
            visibilities,
            successors,
            manifests,
            mirrored,
            blobs,
            sizes,
            copies,
        }
    }

    /// The other members that mirror the upstream registry of a repository.
    pub fn other_mirrors(&self, repository: &RepositoryName) -> Vec<NodeId> {
        self.names.0.as_ref().map(|names| names.mirrors_of(repository)).unwrap_or_default()
    }

    /// Gets a manifest from a source.
    ///
    /// Fails with [`Error::ManifestUnknown`] if at least one source answered and none has it, [`Error::Unavailable`] if
    /// no source answered, [`Error::Denied`] if all denied access.
    pub(crate) async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Won<Manifest>, Error> {
        let ask = ask_for_manifest(reference);
        let key = LookupKey::manifest(context, reference);
        match reference {
            Reference::Digest(_) => self.ask(&self.manifests, key, ask).await,
            // A running lookup may have begun before the tag was moved, so it is not shared.
            Reference::Tag(_) => self.begin(&key, &ask).await.map_err(|failure| failure.error),
        }
    }

    /// Gets a blob from a source, even if the disk has no room for it. The blob is verified either beforehand or while
    /// it is read. The errors are those of [`Fetcher::manifest`].
    pub async fn blob(&self, context: &RequestContext, digest: &Digest) -> Result<Won<BlobContent>, Error> {
        if let Some(download) = self.downloads.find(&context.repository, digest) {
            return Ok(self.follow(context, digest, &download));
        }
        let wanted = digest.clone();
        let ask: Ask<Found> = Arc::new(move |request: SourceRequest| request.blob(wanted.clone()).boxed());
        let key = LookupKey::blob(context, digest);
        let mut asked = self.ask(&self.blobs, key.clone(), ask.clone()).await;
        loop {
            let Won { content: found, source, .. } = match asked {
                Err(Error::DiskFull) => return Box::pin(self.pass_through(context, digest)).await,
                asked => asked?,
            };
            let content = match found {
                Found::Arriving(download) => return Ok(self.follow(context, digest, &download)),
                Found::Shared(content) => Some(content),
                Found::Once(content) => content.lock().take(),
            };
            if let Some(content) = content {
                return Ok(Won { content, source, from: None });
            }
            // Another request took the single-use result. Ask again with a lookup that is not shared.
            asked = self.begin(&key, &ask).await.map_err(|failure| failure.error);
        }
    }

    /// The size of a blob according to a source. The blob is copied only if the source does not know its size.
    pub async fn size(&self, context: &RequestContext, digest: &Digest) -> Result<u64, Error> {
        let wanted = digest.clone();
        let ask = move |request: SourceRequest| request.size(wanted.clone()).boxed();
        Ok(self.ask(&self.sizes, LookupKey::blob(context, digest), Arc::new(ask)).await?.content)
    }

    /// Copies a blob from a source into the repository, even if the source restricts access. Returns the blob's size.
    pub async fn copy(&self, context: &RequestContext, digest: &Digest) -> Result<u64, Error> {
        if let Some(download) = self.downloads.find(&context.repository, digest)
            && let Ok(size) = download.whole().await
        {
            return Ok(size);
        }
        let wanted = digest.clone();
        let priority =
            if self.sources.is_mirrored(&context.repository) { Priority::Cache } else { Priority::Push };
        let ask = move |request| SourceRequest { priority, ..request }.copy(wanted.clone()).boxed();
        let Won { content: size, source, .. } =
            self.ask(&self.copies, LookupKey::blob(context, digest), Arc::new(ask)).await?;
        let source = self.sources.all()[source].traits.label.clone();
        tracing::info!(repository = %context.repository, %digest, size, %source, "copied a blob from a source");
        Ok(size)
    }

    /// Joins the lookup for `key` in `running`, or begins one. Users share lookups unless a source restricts access.
    async fn ask<T: Clone + Send + Sync + 'static>(
        &self,
        running: &SharedLookups<Won<T>>,
        key: LookupKey,
        ask: Ask<T>,
    ) -> Result<Won<T>, Error> {
        let is_shared_by_users = !self.sources.is_private();
        look_up(running, &key, is_shared_by_users, || self.begin(&key, &ask)).await
    }

    /// Begins a lookup that is not shared.
    fn begin<T: Send + 'static>(
        &self,
        key: &LookupKey,
        ask: &Ask<T>,
    ) -> BoxFuture<'static, Result<Won<T>, LookupError>> {
        let local = self.local.clone();
        let sources = self.sources.all();
        Box::pin(RunningLookup::run(local, self.downloads.clone(), sources, key.clone(), ask.clone()))
    }
}

fn ask_for_manifest(reference: &Reference) -> Ask<Manifest> {
    let wanted = reference.clone();
    Arc::new(move |request: SourceRequest| request.manifest(wanted.clone()).boxed())
}
