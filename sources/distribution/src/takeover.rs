//! Adds the images of the old storage to the node's registry, so that they can be deleted, backed up and replicated.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_fetch::SourceError;
use dockless_oci::distribution::blob_path;
use dockless_oci::manifest::{ManifestFacts, ReferenceKind};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::{Error, InternalRegistry, TagCondition};
use dockless_runtime::disk::link_file;
use dockless_runtime::{BoxFuture, ProblemKind, Reporter, Runtime};
use dockless_store::incoming_path;

use crate::record::Entry;
use crate::source::OldRegistry;
use crate::storage::{manifest_link, tag_link};

/// The pause after a failure of the node or of the bucket.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// How long the old storage is still asked after the last image, for requests that had missed it in the ledger.
const ASKED_AFTERWARDS: Duration = Duration::from_secs(60);

/// For how long after a node's first start the old registry may still take pushes, as during a rolling update.
const OVERLAP: Duration = Duration::from_secs(600);

/// The least pause between two searches for those pushes.
const FOLLOW_EVERY: Duration = Duration::from_secs(5);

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
enum Obstacle {
    /// It concerns this image.
    Image(String),
    /// The files cannot get a second name in the data directory.
    NoLinks(io::Error),
    /// It may pass.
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
    /// The directory of the node's store; `None` if the images must stay where they are.
    pub store: Option<PathBuf>,
}

impl Takeover {
    /// Returns when nothing more can be taken over. `reporter` keeps what is left.
    pub fn run<'a>(&'a self, reporter: &'a Reporter) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            loop {
                match self.take_all().await {
                    Ok(left) => {
                        reporter
                            .set((left > 0).then(|| LEFT.with(format_args!("{left} tags and manifests"))));
                        return;
                    }
                    Err(Obstacle::NoLinks(error)) => {
                        reporter.set(None);
                        return tracing::warn!(
                            %error,
                            "the files of the old registry cannot be hard-linked into the data directory, so its images \
                             are served from where they are and cannot be deleted; `dockless import` copies them"
                        );
                    }
                    Err(Obstacle::Image(why) | Obstacle::ForNow(why)) => {
                        reporter.set(Some(INTERRUPTED.with(why)))
                    }
                }
                self.runtime.clock.sleep(RETRY_AFTER).await;
            }
        })
    }

    /// Also takes the tags that the old registry gets while it still runs beside a new node.
    pub fn follow(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.store.is_none() || self.old.is_cache() {
                return;
            }
            let clock = &self.runtime.clock;
            let mut pause = FOLLOW_EVERY;
            while Duration::from_millis(clock.unix_ms().saturating_sub(self.old.record.began_ms)) < OVERLAP {
                clock.sleep(pause).await;
                let began = clock.monotonic();
                if let Err(Obstacle::NoLinks(_)) = self.take_new_tags().await {
                    return;
                }
                // A large storage is searched for at most a fifth of the time.
                pause = FOLLOW_EVERY.max(clock.monotonic().saturating_sub(began) * 4);
            }
        })
    }

    async fn take_new_tags(&self) -> Result<(), Obstacle> {
        for repository in self.old.storage.repositories().await? {
            for tag in self.old.storage.tags(&repository).await? {
                let taken = self.take_tag(&repository, &tag).await;
                self.old.record.save().await.map_err(|error| Obstacle::ForNow(error.to_string()))?;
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
        let repositories = pending.lock().clone();
        if repositories.is_empty() {
            self.old.is_needed.store(false, Ordering::Relaxed);
            return Ok(0);
        }
        if self.store.is_none() || self.old.is_cache() {
            return Ok(0);
        }
        let mut left = 0;
        for repository in &repositories {
            match self.take_repository(repository).await? {
                0 => drop(pending.lock().remove(repository)),
                count => left += count,
            }
        }
        if left == 0 {
            tracing::info!(
                "all images of the old registry are taken over; deleting an image frees its space once you have deleted the \
                 folders `blobs` and `repositories` of the old storage"
            );
            let (old, clock) = (self.old.clone(), self.runtime.clock.clone());
            self.runtime.spawn("leave the old registry", async move {
                clock.sleep(ASKED_AFTERWARDS).await;
                old.is_needed.store(false, Ordering::Relaxed);
            });
        }
        Ok(left)
    }

    async fn take_repository(&self, repository: &RepositoryName) -> Result<usize, Obstacle> {
        let (storage, record, mut left) = (&self.old.storage, &self.old.record, 0);
        let mut note = async |name: String, taken: Result<(), Obstacle>| {
            record.save().await.map_err(|error| Obstacle::ForNow(error.to_string()))?;
            let Err(Obstacle::Image(why)) = taken else { return taken };
            tracing::warn!("cannot take over {name} from the old registry: {why}");
            left += 1;
            Ok(())
        };
        for tag in storage.tags(repository).await? {
            note(format!("{repository}:{tag}"), self.take_tag(repository, &tag).await).await?;
        }
        for digest in storage.revisions(repository).await? {
            if !record.has(repository, Entry::Manifest(&digest)) {
                let taken = self.take_manifest(repository, &digest, DEPTH_MAX).await;
                note(format!("{repository}@{digest}"), taken).await?;
            }
        }
        Ok(left)
    }

    async fn take_tag(&self, repository: &RepositoryName, tag: &Tag) -> Result<(), Obstacle> {
        let (storage, record) = (&self.old.storage, &self.old.record);
        let Some(digest) = storage.tag(repository, tag).await? else { return Ok(()) };
        if record.has(repository, Entry::Tag(tag, &digest)) {
            return Ok(());
        }
        // Without its manifest, the old registry does not serve the tag either.
        let Some(manifest) = storage.manifest(repository, &digest).await? else { return Ok(()) };
        let condition = match self.registry.stored().view()?.tag(repository, tag)? {
            None => Some(TagCondition::Absent),
            // The old registry has run again, and moved a tag that is unchanged here.
            Some(here) if record.has(repository, Entry::Tag(tag, &here)) => {
                Some(TagCondition::MatchOneOf(vec![here]))
            }
            Some(_) => None,
        };
        if let Some(condition) = condition {
            self.take_references(repository, &manifest.1, DEPTH_MAX).await?;
            let pushed_ms = self.pushed_ms(&tag_link(repository, tag)).await;
            match self
                .registry
                .import_manifest(repository, manifest, Some((tag.clone(), condition)), pushed_ms)
                .await
            {
                Ok(()) => record.add(repository, Entry::Manifest(&digest)),
                Err(Error::TagChanged) => {}
                Err(error) => return Err(error.into()),
            }
        }
        record.add(repository, Entry::Tag(tag, &digest));
        Ok(())
    }

    /// Takes a manifest without a tag. A missing one is a deleted image, or a platform that the old registry lacks too.
    fn take_manifest<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
        depth: usize,
    ) -> BoxFuture<'a, Result<(), Obstacle>> {
        Box::pin(async move {
            if self.registry.stored().view()?.manifest_head(repository, digest)?.is_none() {
                let Some(manifest) = self.old.storage.manifest(repository, digest).await? else {
                    return Ok(());
                };
                self.take_references(repository, &manifest.1, depth).await?;
                let pushed_ms = self.pushed_ms(&manifest_link(repository, digest)).await;
                self.registry.import_manifest(repository, manifest, None, pushed_ms).await?;
            }
            self.old.record.add(repository, Entry::Manifest(digest));
            Ok(())
        })
    }

    async fn take_references(
        &self,
        repository: &RepositoryName,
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
            self.registry.collector().want(repository, &reference.digest).map_err(collected)?;
        }
        Ok(())
    }

    async fn take_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Obstacle> {
        let missing = || Obstacle::Image(format!("its blob {digest} is missing"));
        if self.registry.stored().view()?.blob(repository, digest)?.is_none() {
            self.old.storage.blob_size(repository, digest).await?.ok_or_else(missing)?;
            let holder = self.registry.stored().view()?.blob_holders(digest, None, 1)?.pop();
            // A blob that another repository has need not be hashed again.
            if holder.is_none()
                || !self.registry.owner_gate().mount(repository, digest, holder.as_ref()).await?
            {
                self.link(digest).await?;
                self.registry.uploads().take_over(repository, digest).await?.ok_or_else(missing)?;
            }
        }
        self.old.record.add(repository, Entry::Blob(digest));
        Ok(())
    }

    /// Gives the file of a blob a second name, where the store takes files over.
    async fn link(&self, digest: &Digest) -> Result<(), Obstacle> {
        let paths = self.old.storage.files.path(&blob_path(digest)).zip(self.store.as_ref());
        let (from, store) = paths.ok_or_else(|| Obstacle::NoLinks(ErrorKind::Unsupported.into()))?;
        let to = incoming_path(store, digest);
        let linked =
            self.runtime.blocking("link a blob of the old registry", move || link_file(&from, &to)).await;
        match linked.map_err(|lost| Obstacle::ForNow(lost.to_string()))? {
            Ok(()) => Ok(()),
            Err(error) => match error.kind() {
                // From an attempt that failed later. The store checks its digest.
                ErrorKind::AlreadyExists => Ok(()),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Err(Obstacle::ForNow(error.to_string())),
                _ => Err(Obstacle::NoLinks(error)),
            },
        }
    }

    /// When a link was written, but before the node's first start: webhooks tell these changes from pushes by that.
    async fn pushed_ms(&self, link: &str) -> u64 {
        let latest_ms = self.old.record.began_ms.saturating_sub(1);
        self.old.storage.files.modified_ms(link).await.map_or(latest_ms, |time_ms| time_ms.min(latest_ms))
    }
}
