//! Adds the images of the old storage to the node's registry, so that they can be deleted, backed up and replicated.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_fetch::{RequestContext, Source as _, SourceError};
use dockless_oci::distribution::blob_path;
use dockless_oci::distribution::{manifest_link, tag_link};
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::{Error, InternalRegistry, TagCondition};
use dockless_runtime::disk::link_file;
use dockless_runtime::{BoxFuture, ProblemKind, Reporter, Runtime, Worker};
use dockless_store::incoming_path;

use crate::record::RepositoryItem;
use crate::source::OldRegistry;
use crate::storage::Repository;

/// The pause after a failure of the node or of the bucket.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// How long the old storage is still asked after the last image, for requests that had missed it in the ledger.
const ASKED_AFTERWARDS: Duration = Duration::from_secs(60);

/// For how long after a node's first start the old registry may still take pushes, as during a rolling update.
const OVERLAP: Duration = Duration::from_secs(600);

/// The least pause between two searches for those pushes.
const FOLLOW_EVERY: Duration = Duration::from_secs(5);

/// The sweeps of an old cache take at most one part in so many of the time.
const SWEEPING_SHARE: u32 = 100;

/// The deepest nesting of indexes.
const DEPTH_MAX: usize = 8;

const INTERRUPTED: ProblemKind = ProblemKind::warning(
    "source",
    "cannot read or take over the images of the old registry",
    "they are served from its storage as far as that can be read, and cannot be deleted",
    "remove the cause; the node keeps trying",
);

const LEFT: ProblemKind = ProblemKind::warning(
    "source",
    "images of the old registry were not taken over",
    "they are served from its storage as far as they are whole, and are neither backed up nor replicated",
    "push those that you need again, which the log names; then delete the old storage and restart the node",
);

/// Why something is not taken over.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    /// It concerns this image.
    #[error("{0}")]
    Image(String),
    /// It may pass.
    #[error("{0}")]
    ForNow(String),
}

impl From<SourceError> for Obstacle {
    fn from(error: SourceError) -> Self {
        match error {
            SourceError::Unavailable(why) => Self::ForNow(why),
            other => Self::Image(other.to_string()),
        }
    }
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        match error {
            Error::DiskFull | Error::Unavailable(_) => Self::ForNow(error.to_string()),
            other => Self::Image(other.to_string()),
        }
    }
}

impl From<dockless_meta::LedgerError> for Obstacle {
    fn from(error: dockless_meta::LedgerError) -> Self {
        Self::ForNow(error.to_string())
    }
}

/// Takes the images over at each start, as far as that has not been done. A tag that was pushed to the node stays.
pub struct Takeover {
    /// The machine.
    pub runtime: Runtime,
    /// Where the images are.
    pub old: Arc<OldRegistry>,
    /// Where they go.
    pub registry: InternalRegistry,
    /// The directory of the node's store; `None` if its blobs are in a bucket, which would get a second copy of each.
    pub store: Option<PathBuf>,
}

impl Takeover {
    /// Returns when nothing more can be taken over. `reporter` keeps what is left.
    pub fn run<'a>(&'a self, reporter: &'a Reporter) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut worker = Worker::every(&self.runtime, "taking over the old registry", RETRY_AFTER)
                .reporting(&INTERRUPTED);
            while worker.next_round().await {
                let taken = self.take_all().await;
                self.old.was_tried.send_replace(true);
                worker.record(&taken);
                if let Ok(left) = taken {
                    reporter.set((left > 0).then(|| LEFT.with(format_args!("{left} tags and manifests"))));
                    return;
                }
            }
        })
    }

    /// Keeps up with what happens afterwards: pushes to the old registry, or evictions from a cache.
    pub fn follow(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match (self.is_read_only(), self.old.is_cache()) {
                (true, _) => {}
                (false, true) => self.follow_evictions().await,
                (false, false) => self.follow_pushes().await,
            }
        })
    }

    fn is_read_only(&self) -> bool {
        self.registry.settings().storage.read_only
    }

    /// Takes the tags that the old registry gets while it still runs beside a new node.
    async fn follow_pushes(&self) {
        let clock = &self.runtime.clock;
        let overlaps =
            || Duration::from_millis(clock.unix_ms().saturating_sub(self.old.record.began_ms)) < OVERLAP;
        let mut worker = self.follower("taking over new tags of the old registry");
        while overlaps() && worker.next_round().await {
            let began = clock.monotonic();
            worker.record(&self.take_new_tags().await);
            // A large storage is searched for at most a fifth of the time.
            worker.set_period(FOLLOW_EVERY.max(clock.monotonic().saturating_sub(began) * 4));
        }
    }

    /// Sweeps an old cache, whose files would otherwise keep the space of evicted images.
    async fn follow_evictions(&self) {
        let (clock, mut swept_at) = (&self.runtime.clock, None);
        let mut worker = self.follower("freeing the files of the old cache");
        while worker.next_round().await {
            let index = Some(*self.old.ledger.applied().borrow());
            if index == swept_at {
                continue;
            }
            let began = clock.monotonic();
            worker.record(&self.old.sweep().await.inspect(|_| swept_at = index));
            worker.set_period(FOLLOW_EVERY.max(clock.monotonic().saturating_sub(began) * SWEEPING_SHARE));
        }
    }

    fn follower(&self, name: &'static str) -> Worker {
        Worker::every(&self.runtime, name, FOLLOW_EVERY).first_after(FOLLOW_EVERY)
    }

    async fn take_new_tags(&self) -> Result<(), Obstacle> {
        let (names, _invalid) = self.old.storage.all_repositories().await?;
        for repository in names.into_iter().filter_map(|name| self.old.repository(name)) {
            for tag in self.old.storage.tags(&repository.old).await? {
                let taken = self.take_tag(&repository, &tag).await;
                self.old.save_record().await?;
                // Each start names the images that are damaged.
                if !matches!(taken, Err(Obstacle::Image(_))) {
                    taken?;
                }
            }
        }
        Ok(())
    }

    /// Returns the number of tags and manifests that are left in the old storage because of a fault.
    async fn take_all(&self) -> Result<usize, Obstacle> {
        let pending = self.old.pending().await?;
        let names = pending.lock().clone();
        if names.is_empty() {
            self.old.has_names.store(false, Ordering::Relaxed);
            return Ok(0);
        }
        if self.is_read_only() {
            return Ok(0);
        }
        let mut left = 0;
        for repository in names.into_iter().filter_map(|name| self.old.repository(name)) {
            if self.old.record.has(&repository.own, RepositoryItem::LayersInPlace) {
                self.old.has_layers.store(true, Ordering::Relaxed);
            }
            match self.take_repository(&repository).await? {
                0 => drop(pending.lock().remove(&repository.old)),
                count => left += count,
            }
        }
        if left == 0 {
            if self.old.has_layers.load(Ordering::Relaxed) {
                tracing::info!(
                    "all tags and manifests of the old registry are taken over; their layers are served from its storage, \
                     which must stay"
                );
            } else {
                tracing::info!("all images of the old registry are taken over");
            }
            let (old, clock) = (self.old.clone(), self.runtime.clock.clone());
            self.runtime.spawn("leave the old registry", async move {
                clock.sleep(ASKED_AFTERWARDS).await;
                old.has_names.store(false, Ordering::Relaxed);
            });
        }
        Ok(left)
    }

    async fn take_repository(&self, repository: &Repository) -> Result<usize, Obstacle> {
        let (Repository { old, own }, mut left) = (repository, 0);
        let mut note = async |name: String, taken: Result<(), Obstacle>| {
            self.old.save_record().await?;
            let Err(Obstacle::Image(why)) = taken else { return taken };
            tracing::warn!("cannot take over {name} from the old registry: {why}");
            left += 1;
            Ok(())
        };
        for tag in self.old.storage.tags(old).await? {
            note(format!("{old}:{tag}"), self.take_tag(repository, &tag).await).await?;
        }
        for digest in self.old.storage.revisions(old).await? {
            if !self.old.record.has(own, RepositoryItem::Manifest(&digest)) {
                let taken = self.take_manifest(repository, &digest, DEPTH_MAX).await;
                note(format!("{old}@{digest}"), taken).await?;
            }
        }
        Ok(left)
    }

    async fn take_tag(&self, repository: &Repository, tag: &Tag) -> Result<(), Obstacle> {
        let Repository { old, own } = repository;
        let (storage, record) = (&self.old.storage, &self.old.record);
        let Some(digest) = storage.tag(old, tag).await? else { return Ok(()) };
        if record.has(own, RepositoryItem::Tag(tag, &digest)) {
            return Ok(());
        }
        // Without its manifest, the old registry does not serve the tag either.
        let Some(manifest) = storage.manifest(old, &digest).await? else { return Ok(()) };
        let here = self.registry.stored().view()?.tag(own, tag)?;
        let condition = match here {
            None if self.old.was_withdrawn(own, tag).await? => None,
            None => Some(TagCondition::Absent),
            // The old registry has run again, and moved a tag that is unchanged here.
            Some(here) if record.has(own, RepositoryItem::Tag(tag, &here)) => {
                Some(TagCondition::MatchOneOf(vec![here]))
            }
            Some(_) => None,
        };
        if let Some(condition) = condition {
            self.take_references(repository, &manifest.1, DEPTH_MAX).await?;
            let pushed_ms = self.pushed_ms(&tag_link(old, tag)).await;
            match self
                .registry
                .import_manifest(own, manifest, Some((tag.clone(), condition)), pushed_ms)
                .await
            {
                Ok(()) => record.add(own, RepositoryItem::Manifest(&digest)),
                Err(Error::TagChanged) => {}
                Err(error) => return Err(error.into()),
            }
        }
        record.add(own, RepositoryItem::Tag(tag, &digest));
        Ok(())
    }

    /// Takes a manifest without a tag. A missing one is a deleted image, or a platform that the old registry lacks too.
    fn take_manifest<'a>(
        &'a self,
        repository: &'a Repository,
        digest: &'a Digest,
        depth: usize,
    ) -> BoxFuture<'a, Result<(), Obstacle>> {
        Box::pin(async move {
            let Repository { old, own } = repository;
            if self.registry.stored().view()?.manifest_head(own, digest)?.is_none() {
                let Some(manifest) = self.old.storage.manifest(old, digest).await? else {
                    return Ok(());
                };
                self.take_references(repository, &manifest.1, depth).await?;
                let pushed_ms = self.pushed_ms(&manifest_link(old, digest)).await;
                self.registry.import_manifest(own, manifest, None, pushed_ms).await?;
            }
            self.old.record.add(own, RepositoryItem::Manifest(digest));
            Ok(())
        })
    }

    async fn take_references(
        &self,
        repository: &Repository,
        facts: &ManifestFacts,
        depth: usize,
    ) -> Result<(), Obstacle> {
        for reference in facts.references.iter().filter(|reference| !reference.foreign) {
            match reference.kind {
                ReferenceKind::Blob => self.take_blob(repository, &reference.digest).await?,
                ReferenceKind::Manifest if depth == 0 => {
                    return Err(Obstacle::Image("its indexes are nested too deeply".into()));
                }
                ReferenceKind::Manifest => {
                    self.take_manifest(repository, &reference.digest, depth - 1).await?
                }
            }
            // Keeps it from a collection until the manifest is stored.
            let collected = |_| Obstacle::ForNow(format!("{} is being collected", reference.digest));
            self.registry.collector().want(&repository.own, &reference.digest).map_err(collected)?;
        }
        Ok(())
    }

    async fn take_blob(&self, Repository { old, own }: &Repository, digest: &Digest) -> Result<(), Obstacle> {
        if self.registry.stored().view()?.blob(own, digest)?.is_none() {
            if self.old.storage.blob_size(old, digest).await?.is_none() {
                // A cache has only the layers that somebody has pulled.
                return if self.old.is_cache() { Ok(()) } else { Err(missing(digest)) };
            }
            if !self.store_blob(own, digest).await? {
                self.old.record.add(own, RepositoryItem::LayersInPlace);
                self.old.has_layers.store(true, Ordering::Relaxed);
                return Ok(());
            }
        }
        self.old.record.add(own, RepositoryItem::Blob(digest));
        Ok(())
    }

    /// Gives a repository of this node a blob of the old storage; returns false if it stays only there.
    async fn store_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Obstacle> {
        let holder = self.registry.stored().view()?.blob_holders(digest, None, 1)?.pop();
        // A blob that another repository has need not be hashed again.
        if holder.is_some() && self.registry.owner_gate().mount(repository, digest, holder.as_ref()).await? {
            return Ok(true);
        }
        if self.link(digest).await? {
            self.registry.uploads().take_over(repository, digest).await?.ok_or_else(|| missing(digest))?;
            return Ok(true);
        }
        let has_members =
            self.old.ledger.is_replicated() || self.registry.stored().view()?.member()?.is_some();
        if !has_members || self.old.is_cache() {
            return Ok(false);
        }
        // The others will have the tag, and may not reach the old storage.
        self.registry.replicas().replicate_blob(&RequestContext::by_owner(repository), digest).await?;
        Ok(true)
    }

    /// Gives the file of a blob a second name, where the store takes files over; returns false if that is not possible.
    async fn link(&self, digest: &Digest) -> Result<bool, Obstacle> {
        let paths = self.old.storage.files.path(&blob_path(digest)).zip(self.store.as_ref());
        let Some((from, store)) = paths else { return Ok(false) };
        let to = incoming_path(store, digest);
        let linked =
            self.runtime.blocking("link a blob of the old registry", move || link_file(&from, &to)).await;
        match linked.map_err(|lost| Obstacle::ForNow(lost.to_string()))? {
            Ok(()) => Ok(true),
            Err(error) => match error.kind() {
                // From an attempt that failed later. The store checks its digest.
                ErrorKind::AlreadyExists => Ok(true),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Err(Obstacle::ForNow(error.to_string())),
                _ => {
                    tracing::debug!(%digest, %error, "cannot hard-link a blob of the old registry");
                    Ok(false)
                }
            },
        }
    }

    /// When a link was written, but before the node's first start: webhooks tell these changes from pushes by that.
    async fn pushed_ms(&self, link: &str) -> u64 {
        let latest_ms = self.old.record.began_ms.saturating_sub(1);
        self.old.storage.files.modified_ms(link).await.map_or(latest_ms, |time_ms| time_ms.min(latest_ms))
    }
}

fn missing(blob: &Digest) -> Obstacle {
    Obstacle::Image(format!("its blob {blob} is missing"))
}
