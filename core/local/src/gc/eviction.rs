//! Evicts images that can be fetched again, either from an upstream registry or from other nodes.
//!
//! A swarm is a group of nodes (members) that share images. The members that must keep a repository are its replica
//! holders; on other members, the repository is only a cache. The ledger is the metadata database. An orphan is a blob
//! file that no repository has. The bin holds deleted images that can still be restored.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use dockless_access::Pattern;
use dockless_meta::command::Command;
use dockless_meta::{OrphanBlob, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{BoxFuture, CacheEntry, Evictable, async_trait, timeout};
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::cached_image::{CachedImage, TAGS_MAX, last_use, was_pushed_here};
use super::{GarbageCollector, PAGE, bin, millis, push_pause};
use crate::error::Error;
use crate::fetch::Fetch;
use crate::page::scan;
use crate::signature_tag::signature_subject;
use crate::storage::LocalStorage;

/// Eviction for `limits.copies_bytes_max` goes below that limit by the limit divided by this number, so that the next
/// pull does not trigger another eviction.
const FREED_PART: u64 = 10;

/// A pull may still be running for this long after its manifest was sent.
///
/// During that time the image keeps its manifests, because the trust policy and Dockless agents need the manifests to
/// decide whether to allow its layers.
const PULLED_WITHIN: Duration = Duration::from_secs(10 * 60);

/// A newly used image is not evicted for this long, even if it exceeds `limits.copies_bytes_max`. This gives its client
/// time to request the layers.
const LIMITED_AFTER: Duration = Duration::from_secs(10);

/// How long the deletion of a file waits for the file's lock. The wait is limited because the task that has the lock
/// may itself be waiting for this eviction.
const LOCKED_WITHIN: Duration = Duration::from_secs(2);

/// The members of a swarm that keep the replicas of repositories.
#[async_trait]
pub trait ReplicaHolders: Send + Sync {
    /// Whether this node is only a cache. Such a node keeps no replicas, not even of the images that were pushed to it.
    fn is_cache(&self) -> bool;

    /// Whether enough other members are the replica holders of a repository, so that its content here is a cache.
    fn is_surplus(&self, repository: &RepositoryName) -> bool;

    /// Runs `remove` if the replica holders confirm now that they have these manifests and their blobs. Has a timeout.
    async fn release(
        &self,
        repository: &RepositoryName,
        manifests: &BTreeSet<Digest>,
        remove: BoxFuture<'_, ()>,
    );
}

/// Evicts cached images from the blob store when the disk is full.
pub struct Evictor {
    local: Arc<LocalStorage>,
    gc: Arc<GarbageCollector>,
    fetcher: Arc<dyn Fetch>,
    holders: Mutex<Option<Weak<dyn ReplicaHolders>>>,
    /// Patterns of repositories and tags whose images are never evicted.
    kept: OnceLock<Vec<(Pattern, Pattern)>>,
}

/// How much of an image is evicted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Blobs,
    Everything,
}

impl Evictor {
    pub(crate) fn new(local: Arc<LocalStorage>, gc: Arc<GarbageCollector>, fetcher: Arc<dyn Fetch>) -> Self {
        Self { local, gc, fetcher, holders: Mutex::default(), kept: OnceLock::new() }
    }

    pub(crate) fn keep(&self, patterns: Vec<(Pattern, Pattern)>) {
        self.kept.get_or_init(|| patterns);
    }

    /// The patterns of the tags that are kept in a repository.
    fn kept_tags(&self, repository: &RepositoryName) -> Vec<&Pattern> {
        let patterns = self.kept.get().into_iter().flatten();
        let matching = patterns.filter(|(repositories, _)| repositories.matches(repository.as_str()));
        matching.map(|(_, tags)| tags).collect()
    }

    /// Whether a manifest is never evicted: it belongs to an image with a kept tag, or to one that runs.
    fn is_kept(&self, view: &View, repository: &RepositoryName, manifest: &Digest) -> Result<bool, Error> {
        Ok(self.has_kept_tag(view, repository, manifest)? || self.runs(view, repository, manifest)?)
    }

    /// Whether a manifest or its index has a kept tag, or is the signature of another image in a repository with such
    /// tags.
    fn has_kept_tag(
        &self,
        view: &View,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> Result<bool, Error> {
        let patterns = self.kept_tags(repository);
        if patterns.is_empty() {
            return Ok(false);
        }
        for image in view.referencing(repository, manifest, PAGE)?.iter().chain([manifest]) {
            for tag in view.tags_of(repository, image, TAGS_MAX)? {
                let is_kept = match signature_subject(&tag) {
                    Some(subject) => view.manifest_head(repository, &subject)?.is_some(),
                    None => patterns.iter().any(|pattern| pattern.matches(tag.as_str())),
                };
                if is_kept {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Whether a manifest of a mirror, or the image that it signs, runs on some machine. The upstream registry may have
    /// deleted it, whereas the copies of a swarm have their replicas.
    fn runs(&self, view: &View, repository: &RepositoryName, manifest: &Digest) -> Result<bool, Error> {
        if self.local.fleet.is_empty()? || !self.fetcher.is_mirrored(repository) {
            return Ok(false);
        }
        let tags = view.tags_of(repository, manifest, TAGS_MAX)?;
        for image in tags.iter().filter_map(signature_subject).chain([manifest.clone()]) {
            if self.local.fleet.runs(view, repository, &image)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Connects the swarm, which says what other members keep.
    pub fn set_holders(&self, holders: Weak<dyn ReplicaHolders>) {
        *self.holders.lock() = Some(holders);
    }

    fn holders(&self) -> Option<Arc<dyn ReplicaHolders>> {
        self.holders.lock().as_ref()?.upgrade()
    }

    /// Whether the content of a repository can be fetched again.
    pub fn is_cached(&self, repository: &RepositoryName) -> bool {
        self.fetcher.is_mirrored(repository)
            || self.holders().is_some_and(|holders| holders.is_surplus(repository))
    }

    /// Evicts images of mirrored registries until they take at most `bytes_max` bytes; returns the freed bytes.
    pub(crate) async fn limit_mirrors(self: &Arc<Self>, bytes_max: u64) -> Result<u64, Error> {
        self.gc.uses.synchronize().await?;
        self.local.fleet.load().await?;
        let this = self.clone();
        let list = move || -> Result<_, Error> {
            let view = this.local.view()?;
            let mut bytes = 0;
            let repositories = repositories(&view, |repository| this.fetcher.is_mirrored(repository))?;
            for repository in &repositories {
                bytes += view.usage(repository)?.bytes;
            }
            let images = if bytes > bytes_max { this.idle_images(&view, &repositories)? } else { Vec::new() };
            Ok((bytes, images))
        };
        let (mut bytes, images) = self.local.runtime.blocking("list cached images", list).await??;
        let target_bytes = bytes_max - bytes_max / FREED_PART;
        let mut freed = 0;
        for image in images.iter().rev() {
            if bytes <= target_bytes || self.is_within(image.used_ms, LIMITED_AFTER) {
                break;
            }
            let bytes_before = self.local.view()?.usage(&image.repository)?.bytes;
            freed += self.remove(image, Extent::Everything).await?;
            let bytes_after = self.local.view()?.usage(&image.repository)?.bytes;
            bytes = bytes.saturating_sub(bytes_before.saturating_sub(bytes_after));
        }
        Ok(freed)
    }

    /// Evicts the images of mirrored registries that have not been used for the duration `unused_for`; returns the
    /// freed bytes.
    pub(crate) async fn expire_mirrors(self: &Arc<Self>, unused_for: Duration) -> Result<u64, Error> {
        self.gc.uses.synchronize().await?;
        self.local.fleet.load().await?;
        let this = self.clone();
        let list = move || -> Result<_, Error> {
            let view = this.local.view()?;
            this.idle_images(&view, &repositories(&view, |repository| this.fetcher.is_mirrored(repository))?)
        };
        let images = self.local.runtime.blocking("list cached images", list).await??;
        let mut freed = 0;
        for image in images.iter().rev() {
            if self.is_within(image.used_ms, unused_for.max(LIMITED_AFTER)) {
                break;
            }
            freed += self.remove(image, Extent::Everything).await?;
        }
        Ok(freed)
    }

    /// Whether less than `time` has passed since `at_ms`.
    fn is_within(&self, at_ms: u64, time: Duration) -> bool {
        self.local.runtime.clock.unix_ms() < at_ms.saturating_add(millis(time))
    }

    /// The images that no pull, push, mount or container is using, the most recently used first. This call blocks the thread.
    fn idle_images(&self, view: &View, repositories: &[RepositoryName]) -> Result<Vec<CachedImage>, Error> {
        let mut images = Vec::new();
        for repository in repositories {
            for image in CachedImage::list(view, &self.gc.uses, repository)? {
                if !self.has_own_push(view, repository, &image.manifests)?
                    && !self.is_kept(view, repository, &image.root)?
                {
                    images.push(image);
                }
            }
        }
        images.sort_by_key(|image| Reverse(image.used_ms));
        // A layer that is in use protects only one of the images that share it: the most recently used image. `claimed`
        // collects the layers that already protect an image, and the top-level manifests of images that wait for a
        // download.
        let mut claimed = HashSet::new();
        for (repository, digest) in self.fetcher.running_downloads() {
            let users = view.referencing(&repository, &digest, PAGE)?;
            let awaits_download =
                |image: &CachedImage| users.iter().any(|user| image.manifests.contains(user));
            if let Some(image) = images.iter().find(|image| awaits_download(image)) {
                claimed.insert(image.root.clone());
            }
        }
        images.retain(|image| {
            let mut has_claimed_blob = false;
            for blob in image.blobs.keys() {
                if self.is_in_use(&image.repository, blob) {
                    has_claimed_blob |= claimed.insert(blob.clone());
                }
            }
            !has_claimed_blob && !claimed.contains(&image.root)
        });
        Ok(images)
    }

    /// Whether somebody reads a blob, or a push relies on it.
    fn is_in_use(&self, repository: &RepositoryName, blob: &Digest) -> bool {
        let is_wanted =
            self.is_within(self.gc.wanted.last(repository, blob), push_pause(&self.local.settings));
        self.local.blobs.is_open(blob) || (is_wanted && !self.fetcher.is_mirrored(repository))
    }

    /// Whether one of the manifests was pushed to this node, and is not just a cached copy.
    fn has_own_push<'a>(
        &self,
        view: &View,
        repository: &RepositoryName,
        manifests: impl IntoIterator<Item = &'a Digest>,
    ) -> Result<bool, Error> {
        if self.fetcher.is_mirrored(repository) || self.holders().is_some_and(|holders| holders.is_cache()) {
            return Ok(false);
        }
        for manifest in manifests {
            if was_pushed_here(view, repository, manifest)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Everything that can be evicted: cached images and blobs, and orphans that the bin does not need.
    async fn list(self: &Arc<Self>) -> Result<Vec<CacheEntry>, Error> {
        self.gc.uses.synchronize().await?;
        self.local.fleet.load().await?;
        let this = self.clone();
        let mut entries = self.local.runtime.blocking("list cached images", move || this.cached()).await??;
        let orphans = self.local.view()?.orphans(None, PAGE)?;
        for OrphanBlob { digest, since_ms, .. } in orphans.into_iter().filter(|orphan| self.is_due(orphan)) {
            if self.local.view()?.bin().keeps_file(&digest)? {
                continue;
            }
            if let Ok(Some(blob)) = self.local.blobs.open(&digest).await {
                let this = self.clone();
                entries.push(entry(
                    since_ms,
                    blob.size,
                    async move { this.delete_files([digest].into()).await },
                ));
            }
        }
        Ok(entries)
    }

    /// The cached images, and those blobs of mirrored repositories that were pulled without a manifest. This call
    /// blocks the thread.
    fn cached(self: &Arc<Self>) -> Result<Vec<CacheEntry>, Error> {
        let view = self.local.view()?;
        let mut entries = Vec::new();
        let repositories = repositories(&view, |repository| self.is_cached(repository))?;
        for image in self.idle_images(&view, &repositories)? {
            let this = self.clone();
            entries.push(entry(
                image.used_ms,
                image.bytes(),
                async move { Box::pin(this.evict(&image)).await },
            ));
        }
        for repository in repositories.iter().filter(|repository| self.fetcher.is_mirrored(repository)) {
            for unused in view.unused_in(ReferenceKind::Blob, repository, PAGE)? {
                let repository = unused.repository;
                let digest = unused.digest;
                if view.referenced_by(&repository, &digest)?.is_none()
                    && !self.is_in_use(&repository, &digest)
                {
                    let this = self.clone();
                    let bytes = view.blob(&repository, &digest)?.unwrap_or(0);
                    let evict =
                        async move { Box::pin(this.remove_blobs(&repository, [digest].into())).await };
                    entries.push(entry(unused.since_ms, bytes, evict));
                }
            }
        }
        Ok(entries)
    }

    /// Evicts an image unless it has changed or was used since it was listed; returns the freed bytes.
    async fn evict(&self, listed: &CachedImage) -> Result<u64, Error> {
        let CachedImage { repository, root, manifests, used_ms, .. } = listed;
        let read_if_unchanged = || -> Result<Option<CachedImage>, Error> {
            let image = CachedImage::read(&self.local.view()?, &self.gc.uses, repository, root)?;
            Ok(Some(image).filter(|image| image.manifests == *manifests && image.used_ms <= *used_ms))
        };
        let extent = if self.is_within(*used_ms, PULLED_WITHIN) { Extent::Blobs } else { Extent::Everything };
        let has_nothing_to_evict =
            read_if_unchanged()?.is_none_or(|image| image.blobs.is_empty() && extent == Extent::Blobs);
        if has_nothing_to_evict {
            return Ok(0);
        }
        let mut removed = Ok(0);
        let remove = async {
            removed = match read_if_unchanged() {
                Ok(Some(image)) => self.remove(&image, extent).await,
                Ok(None) => Ok(0),
                Err(error) => Err(error),
            };
        };
        if self.fetcher.is_mirrored(repository) {
            remove.await;
        } else if let Some(holders) = self.holders() {
            holders.release(repository, manifests, Box::pin(remove)).await;
        } else {
            drop(remove);
        }
        removed
    }

    async fn remove(&self, image: &CachedImage, extent: Extent) -> Result<u64, Error> {
        let CachedImage { repository, root, .. } = image;
        let mut dropping = Vec::new();
        for digest in self.blobs_only_of(image)? {
            dropping
                .push(self.local.submit(Command::DropBlobCopy { repository: repository.clone(), digest }));
        }
        // A rejection means that the blob is gone already.
        let dropped = join_all(dropping).await.into_iter().try_for_each(|outcome| outcome.map(drop));
        let freed = if extent == Extent::Everything {
            if self.fetcher.is_mirrored(repository) {
                let tags = self.local.view()?.tags_of(repository, root, TAGS_MAX)?;
                for tag in tags {
                    let delete = Command::DeleteTag { repository: repository.clone(), tag, only_if: None };
                    let _ = self.local.submit(delete).await?;
                }
                // Drop the image from the bin too, because a mirrored image can be fetched again.
                bin::forget(&self.local, repository, &[root.clone()].into(), u64::MAX).await?;
            } else {
                // Keep the tags: they belong to the whole swarm.
                let command = Command::DropCopy { repository: repository.clone(), digest: root.clone() };
                let _ = self.local.submit(command).await?;
            }
            // Repeat, because removing a manifest leaves its platforms and referrers unused.
            while self.remove_unused(repository, ReferenceKind::Manifest, &image.manifests).await? {}
            self.remove_blobs(repository, image.blobs.keys().cloned().collect()).await?
        } else {
            dropped?;
            self.delete_files(image.blobs.keys().cloned().collect()).await?
        };
        tracing::info!(%repository, image = %root, bytes = freed, "evicted a cached image to free space");
        Ok(freed)
    }

    /// The blobs of an image that nobody uses, and that belong to no image that should stay longer.
    fn blobs_only_of(&self, image: &CachedImage) -> Result<Vec<Digest>, Error> {
        let view = self.local.view()?;
        let repository = &image.repository;
        let mut blobs = Vec::new();
        for blob in image.blobs.keys().filter(|blob| !self.is_in_use(repository, blob)) {
            let users = view.referencing(repository, blob, PAGE)?;
            // A full page may omit some of the manifests that reference the blob, so keep the blob to be safe.
            let mut stays = users.len() == PAGE || self.has_own_push(&view, repository, &users)?;
            for user in users.iter().filter(|user| !image.manifests.contains(user)) {
                stays = stays
                    || last_use(&view, &self.gc.uses, repository, user)? > image.used_ms
                    || self.is_kept(&view, repository, user)?;
            }
            if !stays {
                blobs.push(blob.clone());
            }
        }
        Ok(blobs)
    }

    /// Removes what the ledger finds unused, without a grace period; returns whether there was any.
    async fn remove_unused(
        &self,
        repository: &RepositoryName,
        kind: ReferenceKind,
        digests: &BTreeSet<Digest>,
    ) -> Result<bool, Error> {
        let view = self.local.view()?;
        let mut removing = Vec::new();
        for digest in digests {
            if let Some(unused) = view.unused_since(kind, repository, digest)? {
                let repository = unused.repository;
                let digest = unused.digest;
                let since_ms = unused.since_ms;
                removing.push(self.local.submit(Command::RemoveUnused {
                    repository,
                    digest,
                    kind,
                    since_ms,
                }));
            }
        }
        drop(view);
        let mut has_removed = false;
        for outcome in join_all(removing).await {
            has_removed |= !outcome??.is_empty();
        }
        Ok(has_removed)
    }

    /// Removes the blobs among `blobs` that no manifest references and nobody uses, and their files; returns the freed
    /// bytes.
    pub async fn remove_blobs(
        &self,
        repository: &RepositoryName,
        mut blobs: BTreeSet<Digest>,
    ) -> Result<u64, Error> {
        blobs.retain(|blob| !self.is_in_use(repository, blob));
        self.remove_unused(repository, ReferenceKind::Blob, &blobs).await?;
        self.delete_files(blobs).await
    }

    /// Evicts one blob of a mirrored repository unless somebody reads it, and keeps its manifests.
    pub(crate) async fn evict_blob(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let may_be_kept = !self.kept_tags(repository).is_empty();
        if self.fetcher.is_mirrored(repository) && !may_be_kept && !self.is_in_use(repository, digest) {
            let command = Command::DropBlobCopy { repository: repository.clone(), digest: digest.clone() };
            // A rejection means that the blob is gone already.
            let _ = self.local.submit(command).await?;
            self.delete_files([digest.clone()].into()).await?;
        }
        Ok(())
    }

    /// Whether the file of a blob without a repository may be deleted. If an upload has just announced the file
    /// (`expected`), the file stays, because it may soon be added to a repository or read.
    fn is_due(&self, orphan: &OrphanBlob) -> bool {
        !orphan.expected || !self.is_within(orphan.since_ms, push_pause(&self.local.settings))
    }

    /// Deletes the files of those blobs that no repository has; returns the freed bytes.
    pub(super) async fn delete_files(&self, digests: BTreeSet<Digest>) -> Result<u64, Error> {
        let mut freed = 0;
        for digest in digests {
            if self.local.view()?.orphan(&digest)?.is_none() {
                continue;
            }
            let locking = self.local.file_lock(&digest).write();
            // After a timeout the file stays an orphan, and the next eviction deletes it.
            if let Ok(group_lock) = timeout(&*self.local.runtime.clock, LOCKED_WITHIN, locking).await {
                freed +=
                    self.gc.delete_files(group_lock, &[digest], |orphan| self.is_due(orphan)).await?.bytes;
            }
        }
        Ok(freed)
    }
}

#[async_trait]
impl Evictable for Evictor {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        if !self.local.blobs.is_on_disk() {
            return Vec::new();
        }
        self.list().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "listing the cached images failed; none is evicted");
            Vec::new()
        })
    }
}

/// Builds a candidate for eviction. If `evict` fails, the error is logged and no bytes count as freed.
pub(super) fn entry(
    used_ms: u64,
    bytes: u64,
    evict: impl Future<Output = Result<u64, Error>> + Send + 'static,
) -> CacheEntry {
    let evict = Box::pin(async move {
        let warn =
            |error: &Error| tracing::warn!(%error, "evicting cached content failed; it stays on the disk");
        evict.await.inspect_err(warn).unwrap_or(0)
    });
    CacheEntry { used_ms, bytes, is_irreplaceable: false, evict }
}

fn repositories(
    view: &View,
    matches: impl Fn(&RepositoryName) -> bool,
) -> Result<Vec<RepositoryName>, Error> {
    let all = scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit));
    Ok(all.filter(|name| name.as_ref().map_or(true, &matches)).collect::<Result<_, _>>()?)
}
