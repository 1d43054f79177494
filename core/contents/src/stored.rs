//! Access to the content that this node itself stores, for garbage collection, replicas, disk usage and backups.

pub(crate) mod backup;
pub(crate) mod catalog;
pub(crate) mod changes;
pub(crate) mod deleted;
pub(crate) mod largest;
pub(crate) mod name_cache;
pub(crate) mod settle;
pub(crate) mod usage;

use std::sync::Arc;

use dockless_fetch::Fetcher;
use dockless_local::gc::eviction::Evictor;
use dockless_local::{Error, LocalStorage, ScrubStatus, Scrubber};
use dockless_meta::NameChange;
use dockless_meta::view::View;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use crate::stored::largest::SizeOrders;
use crate::stored::name_cache::NameCache;
use crate::stored::usage::RecentUsage;

/// What this node stores. In a swarm of several nodes, this is only a part of the registry and may be outdated.
/// [`Contents`](crate::contents::Contents) covers the whole registry.
#[derive(Clone)]
pub struct Stored {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) evictor: Arc<Evictor>,
    pub(crate) scrubber: Arc<Scrubber>,
    pub(crate) authors: Arc<crate::authors::Authors>,
    pub(crate) usage: Arc<RecentUsage>,
    pub(crate) name_cache: Arc<NameCache>,
    pub(crate) size_orders: Arc<SizeOrders>,
}

impl Stored {
    /// Whether this node stores anything in the repository.
    pub fn has_repository(&self, repository: &RepositoryName) -> Result<bool, Error> {
        Ok(self.local.view()?.repository_exists(repository)?)
    }

    /// The blobs whose files were found missing or damaged, and have not been replaced since.
    pub fn damaged_blobs(&self) -> Vec<Digest> {
        self.local.all_missing()
    }

    /// A snapshot of this node's ledger (its metadata database), without access checks.
    pub fn view(&self) -> Result<View, Error> {
        self.local.view()
    }

    /// The latest change of a tag or digest that this node knows, even if the ledger could not record it.
    pub fn latest_change(
        &self,
        repository: &RepositoryName,
        name: &Reference,
    ) -> Result<Option<NameChange>, Error> {
        Ok(self.local.unrecorded.latest_change(&self.view()?, repository, name)?)
    }

    /// The manifest of a tag after [`Stored::latest_change`].
    pub fn latest_target(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<Digest>, Error> {
        Ok(self.local.unrecorded.latest_target(&self.view()?, repository, tag)?)
    }

    /// Whether a tag points to a manifest, even if the ledger could not record the tag.
    pub fn is_tagged(&self, repository: &RepositoryName, manifest: &Digest) -> Result<bool, Error> {
        let view = self.view()?;
        Ok(!view.tags_of(repository, manifest, 1)?.is_empty()
            || self.local.unrecorded.any_target(&view, repository, |target| target == manifest))
    }

    /// The last time that any open upload on this node received bytes, in milliseconds since 1970; `None` without open
    /// uploads.
    pub async fn last_upload_ms(&self) -> Result<Option<u64>, Error> {
        let uploads = self.local.blobs.uploads().await?;
        Ok(uploads.iter().map(|upload| upload.touched_ms.max(upload.begun_ms)).max())
    }

    /// The progress of scrubbing (the background verification of stored blobs), and the damaged blobs.
    pub fn scrub_status(&self) -> BoxFuture<'_, Result<ScrubStatus, Error>> {
        Box::pin(async move { self.scrubber.status().await })
    }
}
