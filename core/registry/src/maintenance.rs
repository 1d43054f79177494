//! Maintenance while the registry works: garbage collection, retention, scrubbing, and moving blobs between stores.

use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::BoxFuture;
use dockless_store::StoreError;
use futures_util::{StreamExt as _, stream};

use crate::error::Error;
use crate::gc::eviction::ReplicaHolders;
use crate::gc::forecast::Space;
use crate::gc::plan::Planned;
use crate::gc::retention::{Keep, Pruned, Retention};
use crate::gc::uses::{UsePeers, Uses};
use crate::gc::{COLLECTION_JOB, Collected, Cursor, Wait};
use crate::registry::Registry;
use crate::scrub::ScrubStatus;

/// The name of the job that moves blobs to another store.
pub const MOVE_JOB: &str = "move of blobs";

/// Blobs that are moved at the same time. Most are small, and each costs a few requests.
const AT_ONCE: usize = 8;

/// Blobs that are read from the ledger at once.
const PAGE: usize = 64;

/// What a run moved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settled {
    /// Blobs that were moved.
    pub blobs: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Blobs that are damaged and stay where they are.
    pub damaged: u64,
    /// The last blob that was looked at. The next run begins after it.
    pub after: Option<Digest>,
    /// Whether all blobs were looked at.
    pub complete: bool,
}

impl Registry {
    /// Protects a blob or manifest that a client asked for before a push, because the client will not upload it.
    ///
    /// [`Error::BlobUnknown`] if it is being removed.
    pub fn want(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        self.gc.want(repository, digest)
    }

    /// Like [`Registry::want`], also for the other nodes of a cluster, whose garbage collection does not know of the push.
    pub fn want_everywhere<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.gc.want_everywhere(repository, digest).await })
    }

    /// Those of the blobs and manifests that a push at this node relies on, for a member that is about to remove them.
    pub fn wanted_here(
        &self,
        content: Vec<(RepositoryName, Digest)>,
    ) -> BoxFuture<'_, Result<Vec<(RepositoryName, Digest)>, Error>> {
        Box::pin(async move { self.gc.wanted_here(content).await })
    }

    /// Runs garbage collection; stops after about `limit`.
    pub fn collect(&self, wait: Wait, limit: Duration) -> BoxFuture<'_, Result<Collected, Error>> {
        Box::pin(async move { Ok(self.collect_from(Cursor::default(), wait, limit).await?.0) })
    }

    /// Like [`Registry::collect`], from where an earlier run has stopped. Also returns where this one has.
    pub fn collect_from(
        &self,
        cursor: Cursor,
        wait: Wait,
        limit: Duration,
    ) -> BoxFuture<'_, Result<(Collected, Cursor), Error>> {
        Box::pin(async move { self.gc.collect(&self.mirror, wait, limit, cursor).await })
    }

    /// When and why manifests of a repository will be removed or kept, for up to `limit` of them after `after`.
    pub fn plan<'a>(
        &'a self,
        repository: &'a RepositoryName,
        after: Option<&'a Digest>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<Planned>, Error>> {
        Box::pin(async move { self.gc.plan(&self.mirror, repository, after, limit).await })
    }

    /// The disk space that will become free, and when.
    pub fn space(&self) -> BoxFuture<'_, Result<Space, Error>> {
        Box::pin(async move { self.gc.space(self.mirror.clone()).await })
    }

    /// As [`Registry::space`], at most a minute old. Waits for a new calculation no longer than `wait`, and then returns an
    /// older one, or `None`: after a large import it can take seconds.
    pub fn recent_space(&self, wait: Duration) -> BoxFuture<'_, Result<Option<Space>, Error>> {
        Box::pin(async move { self.gc.recent_space(self.mirror.clone(), wait).await })
    }

    /// Evicts images of mirrored registries until they have at most `bytes_max` bytes; returns the freed bytes.
    pub fn evict_copies(&self, bytes_max: u64) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move { self.evictor.limit_mirrors(bytes_max).await })
    }

    /// Connects the swarm, whose replicas let this node evict its own copies.
    pub fn set_replica_holders(&self, holders: Weak<dyn ReplicaHolders>) {
        self.evictor.set_holders(holders);
    }

    /// Removes the tags of a repository that do not meet `keep`; with `dry_run` only lists them.
    pub fn prune<'a>(
        &'a self,
        repository: &'a RepositoryName,
        keep: Keep,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Pruned, Error>> {
        let pruner = self.gc.pruner(&self.mirror, self.local.runtime.job(COLLECTION_JOB));
        Box::pin(async move { pruner.prune(repository, keep, dry_run).await })
    }

    /// Removes the manifests of a repository that nothing keeps and that were not used for a time, with their files; with
    /// `dry_run` only lists them. Returns the top-level ones, and the freed bytes.
    pub fn prune_untagged<'a>(
        &'a self,
        repository: &'a RepositoryName,
        unused_for: Duration,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<(Vec<Digest>, u64), Error>> {
        let (gc, mirror, repository) = (self.gc.clone(), self.mirror.clone(), repository.clone());
        let work = async move { gc.prune_untagged(&mirror, &repository, unused_for, dry_run).await };
        Box::pin(self.local.detached("prune", work))
    }

    /// The retention rule of a repository. A mirror follows only rules that name its upstream registry.
    #[must_use]
    pub fn retention(&self, repository: &RepositoryName) -> Option<Retention> {
        self.settings().retention_of(repository, self.is_mirrored(repository))
    }

    /// How long a repository keeps a manifest without a tag; `None` means for ever.
    #[must_use]
    pub fn untagged_after(&self, repository: &RepositoryName) -> Option<Duration> {
        self.settings().untagged_after(repository, self.is_mirrored(repository))
    }

    /// Connects the other members. Only the first call has an effect.
    pub fn share_uses_with(&self, peers: &[Arc<dyn UsePeers>]) {
        self.gc.uses.share_with(peers);
    }

    /// Why the latest collection kept content that may have expired.
    pub fn retention_problem(&self) -> Option<String> {
        self.gc.uses.problem()
    }

    /// Why the latest collection could not delete files. It may name paths and the bucket, so it is only for operators.
    pub fn deletion_problem(&self) -> Option<String> {
        self.gc.deletion_problem.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The uses in a repository that this node knows.
    pub fn uses<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, Result<Uses, Error>> {
        Box::pin(async move { self.gc.uses.list(repository).await })
    }

    /// Records the uses that another member knows.
    pub fn merge_uses<'a>(
        &'a self,
        repository: &'a RepositoryName,
        uses: Uses,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.gc.uses.merge(repository, uses).await })
    }

    /// Lets all images count as used now, because a member was removed without passing on what it knew.
    pub fn note_lost_uses(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.gc.uses.note_lost().await })
    }

    /// The progress of scrubbing, and the damaged blobs.
    pub fn scrub_status(&self) -> BoxFuture<'_, Result<ScrubStatus, Error>> {
        Box::pin(async move { self.scrubber.status().await })
    }

    /// Moves the blobs after `after` to where new ones are kept; stops after about `limit`.
    pub fn settle_blobs(
        &self,
        after: Option<Digest>,
        limit: Duration,
    ) -> BoxFuture<'_, Result<Settled, Error>> {
        Box::pin(async move {
            let until = self.local.runtime.clock.monotonic() + limit;
            let job = self.local.runtime.job(MOVE_JOB);
            job.begin_step("blobs checked", None);
            let mut settled = Settled { after, ..Settled::default() };
            while self.local.runtime.clock.monotonic() < until {
                let page = self.local.view()?.blobs(settled.after.as_ref(), PAGE)?;
                let Some((last, _)) = page.last().cloned() else {
                    settled.complete = true;
                    break;
                };
                let moving = page.into_iter().map(|(digest, _)| self.settle_blob(digest));
                let mut moving = stream::iter(moving).buffer_unordered(AT_ONCE);
                while let Some(moved) = moving.next().await {
                    job.advance(1);
                    match moved {
                        Ok(Some(bytes)) => {
                            settled.blobs += 1;
                            settled.bytes += bytes;
                        }
                        Ok(None) => {}
                        Err(StoreError::Damaged(_)) => settled.damaged += 1,
                        Err(error) => return Err(error.into()),
                    }
                }
                settled.after = Some(last);
            }
            Ok(settled)
        })
    }

    async fn settle_blob(&self, digest: Digest) -> Result<Option<u64>, StoreError> {
        // Garbage collection must not delete it in between.
        let _moving = self.local.file_lock(&digest).read().await;
        self.local.blobs.settle(&digest).await
    }
}
