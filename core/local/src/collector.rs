//! The interface to garbage collection for operators and pushes. [`gc`](crate::gc) does the work.

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::error::Error;
use crate::fetch::Fetch;
use crate::gc::eviction::Evictor;
use crate::gc::forecast::Space;
use crate::gc::packer::Packer;
use crate::gc::plan::Planned;
use crate::gc::{Collected, Cursor, GarbageCollector, Wait};

/// Removes unused content from the disk of this node.
pub struct Collector {
    pub(crate) fetcher: Arc<dyn Fetch>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) evictor: Arc<Evictor>,
    pub(crate) packer: Option<Arc<Packer>>,
}

impl Collector {
    /// Exempts cached images from eviction, by pairs of patterns for repositories and tags. Only the first call counts.
    pub fn keep_cached(&self, patterns: Vec<(dockless_access::Pattern, dockless_access::Pattern)>) {
        self.evictor.keep(patterns);
    }

    /// Protects a blob or manifest from removal after a pushing client was told that it exists. The client relies on
    /// that answer, and will not upload the content.
    ///
    /// [`Error::BlobUnknown`] if it is being removed.
    pub fn want(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        self.gc.want(repository, digest)
    }

    /// Like [`Collector::want`], but also protects the content from the other nodes of a cluster, which do not know of
    /// the push.
    pub fn want_everywhere<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.gc.want_everywhere(repository, digest).await })
    }

    /// Returns the part of `content` that a push at this node relies on. Another node of the cluster asks this before
    /// it removes that content.
    pub fn wanted_here(
        &self,
        content: Vec<(RepositoryName, Digest)>,
    ) -> BoxFuture<'_, Result<Vec<(RepositoryName, Digest)>, Error>> {
        Box::pin(async move { self.gc.wanted_here(content).await })
    }

    /// Evicts a blob of a mirrored repository, unless somebody reads it.
    pub fn evict_blob<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.evictor.evict_blob(repository, digest))
    }

    /// Runs garbage collection; stops after about `limit`.
    pub fn collect(&self, wait: Wait, limit: Duration) -> BoxFuture<'_, Result<Collected, Error>> {
        Box::pin(async move { Ok(self.collect_from(Cursor::default(), wait, limit).await?.0) })
    }

    /// Like `collect`, but continues where an earlier run stopped. Also returns where this run stopped.
    pub fn collect_from(
        &self,
        cursor: Cursor,
        wait: Wait,
        limit: Duration,
    ) -> BoxFuture<'_, Result<(Collected, Cursor), Error>> {
        Box::pin(async move { self.gc.collect(&self.fetcher, wait, limit, cursor).await })
    }

    /// Like `collect_from`. After a run that does not wait, it also packs the cold layers.
    pub fn collect_and_pack(
        &self,
        cursor: Cursor,
        wait: Wait,
        limit: Duration,
    ) -> BoxFuture<'_, Result<(Collected, Cursor), Error>> {
        Box::pin(async move {
            let mut done = Collected { complete: true, ..Collected::default() };
            let is_packing = cursor == Cursor::Packing;
            if !is_packing {
                let next;
                (done, next) = self.collect_from(cursor, wait, limit).await?;
                if !done.complete || wait == Wait::Full {
                    return Ok((done, next));
                }
            }
            if let Some(packer) = &self.packer {
                let packed = packer.pack_now(is_packing, limit).await?;
                done.complete = packed.is_some();
                done.packed = packed.unwrap_or_default();
            }
            Ok((done, Cursor::Packing))
        })
    }

    /// Predicts when and why the manifests of a repository will be removed or kept. Covers up to `limit` manifests,
    /// starting after the digest `after`.
    pub fn plan<'a>(
        &'a self,
        repository: &'a RepositoryName,
        after: Option<&'a Digest>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<Planned>, Error>> {
        Box::pin(async move { self.gc.plan(&self.fetcher, repository, after, limit).await })
    }

    /// The disk space that will become free, and when.
    pub fn space(&self) -> BoxFuture<'_, Result<Space, Error>> {
        Box::pin(async move { self.gc.space(self.fetcher.clone()).await })
    }

    /// Like `space`, but the result may be up to a minute old.
    ///
    /// A new calculation can take seconds after a large import. If it takes longer than `wait`, this returns an older
    /// result, or `None` if there is none.
    pub fn recent_space(&self, wait: Duration) -> BoxFuture<'_, Result<Option<Space>, Error>> {
        Box::pin(async move { self.gc.recent_space(self.fetcher.clone(), wait).await })
    }

    /// Evicts images of mirrored registries until they take at most `bytes_max` bytes; returns the freed bytes.
    pub fn evict_copies(&self, bytes_max: u64) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move { self.evictor.limit_mirrors(bytes_max).await })
    }

    /// Evicts the images of mirrored registries that have not been used for the duration `unused_for`; returns the
    /// freed bytes.
    pub fn expire_copies(&self, unused_for: Duration) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move { self.evictor.expire_mirrors(unused_for).await })
    }

    /// Why the latest collection could not delete files. The text may name paths and the storage bucket, so it is only
    /// for operators.
    pub fn deletion_problem(&self) -> Option<String> {
        self.gc.deletion_problem.lock().clone()
    }
}
