//! The recycle bin of this node, from which deleted images can be restored. This module expires the entries of the bin,
//! frees their space when a quota or the disk is full, and purges images.
//!
//! A deleted image is in one of two places. At first its layers are still in the repository, as unused content. If only
//! a tag was deleted, the manifest is still there too. When this unused content is removed from the repository while
//! the bin has an entry for the image, the bin keeps the text of the manifest and the files of the layers.
//!
//! So there are two steps: removing the content from the repository, and forgetting the entries in the bin. Their order
//! decides what happens:
//!
//! - Removing alone *releases* an image. It no longer counts towards any quota, and can still be restored.
//! - Forgetting the entries first, and then removing, *purges* it. Garbage collection does that too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dockless_meta::{BinContent, BinEntry, BinScope, Command, Keeper, OrphanBlob, Unused, UnusedCause, View};
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::{BoxFuture, CacheEntry, Evictable, async_trait};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::eviction::{Evictor, entry};
use super::{COLLECTION_JOB, GarbageCollector, PAGE, Run, Wait, millis};
use crate::error::Error;
use crate::fetch::Fetch;
use crate::page::scan;
use crate::signature_tag::signature_subject;
use crate::storage::LocalStorage;

/// The maximum number of referrers that are purged with a manifest. Garbage collection removes the rest.
const REFERRERS_MAX: usize = 1_000;

/// How many rows are read, in growing steps, in search of content to release. One read returns at most 10,000.
const SAMPLE_ROWS: [usize; 3] = [64, 1_000, 10_000];

/// The result of a purge on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PurgedHere {
    /// The manifests and blobs that the purge covered.
    pub content: BTreeSet<Digest>,
    /// The manifests and blobs that the node still has, because another image, a push or a reader needs them.
    pub kept: BTreeSet<Digest>,
    /// The size of the deleted files.
    pub bytes: u64,
}

/// What a purge would cover on one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PurgePlan {
    /// The manifests and blobs that the request names.
    pub images: BTreeSet<Digest>,
    /// The content of the images that no other image in the bin needs.
    pub parts: BTreeSet<Digest>,
    /// The rest of their content.
    pub shared: BTreeSet<Digest>,
    /// In a swarm, the stamp of the latest known push of one of their manifests; otherwise 0. A pull makes no stamp.
    pub pushed_ms: u64,
}

/// Works on the bin in this node's ledger (its metadata database).
pub struct LocalBin {
    local: Arc<LocalStorage>,
    gc: Arc<GarbageCollector>,
    evictor: Arc<Evictor>,
    fetcher: Arc<dyn Fetch>,
}

/// What the bin of one repository holds.
#[derive(Default)]
struct BinSize {
    /// The time of the latest deletion.
    latest_ms: u64,
    /// Roughly the bytes that only the bin keeps.
    bytes: u64,
}

/// What to do with content that was pulled, or that a push asked for, a short time ago.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfUsed {
    Keep,
    /// Content stays only if it was pushed, or a push has asked for it, after `deleted_ms`. An earlier push that is
    /// still running fails when it sends its manifest.
    Remove {
        deleted_ms: u64,
    },
}

/// Removes the bin's entries for these digests that were made up to `until_ms`.
pub async fn forget(
    local: &LocalStorage,
    repository: &RepositoryName,
    digests: &BTreeSet<Digest>,
    until_ms: u64,
) -> Result<(), Error> {
    let content = digests.iter().map(|digest| (repository.clone(), digest.clone()));
    forget_all(local, content.collect(), until_ms).await
}

async fn forget_all(
    local: &LocalStorage,
    content: Vec<(RepositoryName, Digest)>,
    until_ms: u64,
) -> Result<(), Error> {
    for page in content.chunks(PAGE) {
        let forget =
            |(repository, digest)| local.submit(Command::forget_deleted(repository, digest, until_ms));
        for outcome in join_all(page.iter().cloned().map(forget)).await {
            outcome??;
        }
    }
    Ok(())
}

/// The entries of a scope, in the order of their keys.
pub fn entries<'a>(
    view: &'a View,
    scope: &'a BinScope,
) -> impl Iterator<Item = Result<BinEntry, Error>> + 'a {
    let page = move |after: Option<&BinEntry>, limit| {
        view.bin().entries(scope, after.map(BinEntry::key).as_deref(), limit)
    };
    scan(page).map(|entry| Ok(entry?))
}

impl Run<'_> {
    /// Forgets the deletions whose grace period is over. Starts after the entry `after`, and advances `after`. Returns
    /// whether the end of the bin was reached.
    pub(super) async fn forget_deleted(&mut self, after: &mut Option<String>) -> Result<bool, Error> {
        let until_ms = match self.wait {
            Wait::Full => self.now_ms.saturating_sub(millis(self.local.settings.gc_grace)),
            Wait::None => u64::MAX,
        };
        self.job.begin_step("entries of the bin checked", None);
        loop {
            let page = self.local.view()?.bin().entries(&BinScope::All, after.as_deref(), PAGE)?;
            let Some(last) = page.last() else { return Ok(true) };
            *after = Some(last.key());
            self.job.advance(page.len());
            let due = page.into_iter().filter(|entry| entry.time.since_ms <= until_ms);
            let mut due = Vec::from_iter(due.map(|entry| (entry.repository, entry.digest)));
            due.dedup();
            forget_all(self.local, due, until_ms).await?;
            if self.must_stop() {
                return Ok(false);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Removes the unused manifests and blobs among `digests`; returns whether there were any.
    async fn remove_deleted(
        &mut self,
        repository: &RepositoryName,
        digests: &BTreeSet<Digest>,
        if_used: IfUsed,
    ) -> Result<bool, Error> {
        let mut removed = 0;
        for page in self.removable(repository, digests, if_used)?.chunks(PAGE) {
            removed += match if_used {
                IfUsed::Keep => self.remove_all(page.to_vec()).await?,
                IfUsed::Remove { deleted_ms } => {
                    self.remove_unless_wanted(page.to_vec(), deleted_ms, deleted_ms).await?
                }
            };
        }
        Ok(removed > 0)
    }

    /// The manifests and blobs among `digests` that nothing in the repository needs.
    fn removable(
        &self,
        repository: &RepositoryName,
        digests: &BTreeSet<Digest>,
        if_used: IfUsed,
    ) -> Result<Vec<Unused>, Error> {
        let view = self.local.view()?;
        let mut due = Vec::new();
        let is_forced = if_used != IfUsed::Keep;
        for digest in digests {
            if let Some(manifest) = view.unused_since(ReferenceKind::Manifest, repository, digest)?
                && view.keeper(repository, digest)?.is_none()
                && (is_forced || self.is_idle(&view, &manifest)?)
            {
                due.push(manifest);
            }
            if let Some(blob) = view.unused_since(ReferenceKind::Blob, repository, digest)?
                && view.referenced_by(repository, digest)?.is_none()
                && (is_forced || self.is_due(&blob, 0)?)
            {
                due.push(blob);
            }
        }
        if let IfUsed::Remove { deleted_ms } = if_used {
            due.retain(|unused| unused.cause != UnusedCause::Pushed || unused.since_ms <= deleted_ms);
        }
        Ok(due)
    }

    /// Whether a manifest has been neither pushed nor pulled since its deletion, and does not run.
    fn is_idle(&self, view: &View, manifest: &Unused) -> Result<bool, Error> {
        let pulled_ms = self.gc.uses.log.last_pull(view, &manifest.repository, &manifest.digest)?;
        Ok(manifest.cause == UnusedCause::Released
            && pulled_ms <= manifest.since_ms
            && self.is_due(manifest, 0)?
            && !self.local.fleet.runs(view, &manifest.repository, &manifest.digest)?)
    }
}

impl LocalBin {
    pub(crate) fn new(gc: Arc<GarbageCollector>, evictor: Arc<Evictor>, fetcher: Arc<dyn Fetch>) -> Self {
        Self { local: gc.local.clone(), gc, evictor, fetcher }
    }

    async fn begin_run(&self) -> Result<Run<'_>, Error> {
        Run::new(&self.gc, &*self.fetcher, Wait::None, None, self.local.runtime.job(COLLECTION_JOB)).await
    }

    fn entries_of(&self, repository: &RepositoryName) -> Result<Vec<BinEntry>, Error> {
        entries(&self.local.view()?, &BinScope::Repository(repository.clone())).collect()
    }

    /// Releases the deleted images of the repositories for which `applies` is true. The images stay in the bin. Returns
    /// whether there were any.
    pub(crate) fn release<'a>(
        &'a self,
        applies: &'a (dyn Fn(&RepositoryName) -> bool + Sync),
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let mut has_released = false;
            for repository in self.repositories_with_unused(applies).await? {
                has_released |= self.release_from(&repository).await?;
            }
            Ok(has_released)
        })
    }

    /// Whether [`LocalBin::release`] would find something to release. Changes nothing.
    pub(crate) fn can_release<'a>(
        &'a self,
        applies: &'a (dyn Fn(&RepositoryName) -> bool + Sync),
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            for repository in self.repositories_with_unused(applies).await? {
                let view = self.local.view()?;
                // A few digests settle it without reading a large deletion.
                let sample = in_bin(&view, &repository, first_unused(&view, &repository, SAMPLE_ROWS[0])?)?;
                drop(view);
                let run = self.begin_run().await?;
                if !run.removable(&repository, &sample, IfUsed::Keep)?.is_empty() {
                    return Ok(true);
                }
                let digests = release_candidates(&self.local.view()?, &repository)?;
                if !run.removable(&repository, &digests, IfUsed::Keep)?.is_empty() {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    /// The repositories that have entries in the bin, and may have something to release.
    async fn repositories_with_unused(
        &self,
        applies: &(dyn Fn(&RepositoryName) -> bool + Sync),
    ) -> Result<Vec<RepositoryName>, Error> {
        let view = self.local.view()?;
        let list = move || {
            let mut found = Vec::new();
            while let Some(next) = view.bin().next_with_unused(found.last())? {
                found.push(next);
            }
            Ok::<_, Error>(found)
        };
        let mut repositories = self.local.runtime.blocking("list the bin", list).await??;
        repositories.retain(applies);
        Ok(repositories)
    }

    async fn release_from(&self, repository: &RepositoryName) -> Result<bool, Error> {
        let mut run = self.begin_run().await?;
        let mut has_released = false;
        // Repeat, because each round adds bin entries for the platforms, referrers and layers of the manifests that it
        // has removed.
        loop {
            let digests = release_candidates(&self.local.view()?, repository)?;
            if !run.remove_deleted(repository, &digests, IfUsed::Keep).await? {
                return Ok(has_released);
            }
            has_released = true;
        }
    }

    /// Empties the bin of a repository; returns the freed bytes.
    async fn evict(&self, repository: &RepositoryName) -> Result<u64, Error> {
        self.local.writable()?;
        self.release_from(repository).await?;
        let digests = self.entries_of(repository)?.into_iter().map(|entry| entry.digest).collect();
        forget(&self.local, repository, &digests, u64::MAX).await?;
        let bytes = self.evictor.delete_files(digests).await?;
        tracing::warn!(%repository, bytes, "emptied the bin to free space; these images can no longer be restored");
        Ok(bytes)
    }

    /// Takes images out of the bin, with the parts that no other image there needs. Returns all their content, and
    /// that which the bin no longer keeps.
    pub async fn forget_images(
        &self,
        repository: &RepositoryName,
        images: &BTreeSet<Digest>,
        parts: &BTreeSet<Digest>,
    ) -> Result<(BTreeSet<Digest>, BTreeSet<Digest>), Error> {
        self.local.writable()?;
        let PurgePlan { parts: unneeded, shared, .. } =
            self.plan_purge(repository, Some(images), parts).await?;
        forget(&self.local, repository, &(&unneeded | images), u64::MAX).await?;
        Ok((&unneeded | &shared, unneeded))
    }

    /// What [`LocalBin::purge`] would cover. Changes nothing.
    pub async fn plan_purge(
        &self,
        repository: &RepositoryName,
        images: Option<&BTreeSet<Digest>>,
        parts: &BTreeSet<Digest>,
    ) -> Result<PurgePlan, Error> {
        let images = match images {
            Some(images) => images.clone(),
            None => self.entries_of(repository)?.into_iter().map(|entry| entry.digest).collect(),
        };
        let view = self.local.view()?;
        let name = repository.clone();
        let roots = images.clone();
        let parts = parts.clone();
        let plan = move || {
            let (content, needed) = content_to_purge(&view, &name, &roots, parts)?;
            let pushed_ms = latest_push_ms(&view, &name, &content)?;
            Ok(PurgePlan { images, parts: &content - &needed, shared: &content & &needed, pushed_ms })
        };
        self.local.runtime.blocking("read the bin", plan).await?
    }

    /// Removes deleted images for good, with their platforms, signatures and layers.
    ///
    /// Content stays if another image in the repository or in its bin needs it. If `images` is `None`, the whole bin of
    /// the repository is purged. `parts` are further manifests and blobs of these images, which other nodes have
    /// reported. What was pushed after `deleted_ms` stays.
    pub fn purge<'a>(
        &'a self,
        repository: &'a RepositoryName,
        images: Option<&'a BTreeSet<Digest>>,
        parts: &'a BTreeSet<Digest>,
        deleted_ms: u64,
    ) -> BoxFuture<'a, Result<PurgedHere, Error>> {
        Box::pin(async move {
            let images = match images {
                Some(images) => images.clone(),
                None => self.entries_of(repository)?.into_iter().map(|entry| entry.digest).collect(),
            };
            let (content, unneeded) = self.forget_images(repository, &images, parts).await?;
            let purged = &unneeded | &images;
            let mut run = self.begin_run().await?;
            while run.remove_deleted(repository, &unneeded, IfUsed::Remove { deleted_ms }).await? {}
            for image in &images {
                self.gc.note_deleted(repository, image)?;
            }
            let mut bytes = 0;
            for digest in &unneeded {
                if self.local.view()?.orphan(digest)?.is_some() {
                    // An upload keeps this lock from announcing its file until it has linked the blob.
                    let group_lock = self.local.file_lock(digest).write().await;
                    let is_due = |orphan: &OrphanBlob| !orphan.expected || orphan.since_ms <= deleted_ms;
                    bytes +=
                        self.gc.delete_files(group_lock, std::slice::from_ref(digest), is_due).await?.bytes;
                }
            }
            // After all deletions, so that no purged layer is unpacked.
            if let Some(packing) = self.local.blobs.packing() {
                for digest in &unneeded {
                    packing.erase_base(digest).await?;
                }
            }
            let mut kept = BTreeSet::new();
            for digest in &content {
                let view = self.local.view()?;
                let is_manifest = view.manifest_head(repository, digest)?.is_some()
                    || view.bin().manifest(repository, digest)?.is_some();
                drop(view);
                if is_manifest || self.local.has_bytes_of(digest).await? {
                    kept.insert(digest.clone());
                }
            }
            Ok(PurgedHere { content: purged, kept, bytes })
        })
    }

    /// Makes blobs part of their repository again, if this node still has them. Returns the blobs that are linked
    /// afterwards.
    pub async fn relink(&self, repository: &RepositoryName, blobs: &[Digest]) -> Result<Vec<Digest>, Error> {
        self.local.writable()?;
        let mut linked = Vec::new();
        for digest in blobs {
            let _file_lock = self.local.file_lock(digest).read().await;
            // Mounting the blob from its own repository restarts its grace period, and is refused if the repository
            // lacks it.
            let from = repository.clone();
            let to = repository.clone();
            let mount = Command::MountBlob { from, repository: to, digest: digest.clone() };
            let is_listed = self.local.view()?.blob(repository, digest)?.is_some();
            let mut is_linked = is_listed && self.local.submit(mount).await?.is_ok();
            let size = self.local.view()?.bin().blob(repository, digest)?;
            if let Some(size) = size
                && !is_linked
                && self.local.has_file(digest).await?
            {
                let link = Command::LinkBlob { repository: repository.clone(), digest: digest.clone(), size };
                is_linked = self.local.submit(link).await?.is_ok();
            }
            if is_linked {
                linked.push(digest.clone());
            }
        }
        Ok(linked)
    }

    /// The size of each repository's bin. This call blocks the thread.
    fn sizes(&self) -> Result<BTreeMap<RepositoryName, BinSize>, Error> {
        let view = self.local.view()?;
        let mut sizes = BTreeMap::<_, BinSize>::new();
        let mut counted = BTreeSet::new();
        for entry in entries(&view, &BinScope::All) {
            let BinEntry { repository, digest, content, time } = entry?;
            let mut blobs = Vec::new();
            match content {
                BinContent::Blob { size } => {
                    if view.referenced_by(&repository, &digest)?.is_none() {
                        blobs.push((digest, size));
                    }
                }
                BinContent::Tag { .. } | BinContent::Part => {
                    blobs = blobs_of_untagged(&view, &repository, digest)?;
                }
                BinContent::Manifest { .. } | BinContent::Stamp { .. } => {}
            }
            let mut bytes = 0;
            for (blob, size) in blobs {
                // Reading two repositories that hold the blob is enough to tell whether any other repository has it.
                let is_only_here =
                    view.blob_holders(&blob, None, 2)?.iter().all(|holder| *holder == repository);
                if is_only_here && counted.insert(blob.clone()) {
                    bytes += self.local.freed_by_deleting(&blob, size)?;
                }
            }
            let size = sizes.entry(repository).or_default();
            size.latest_ms = size.latest_ms.max(time.since_ms);
            size.bytes += bytes;
        }
        Ok(sizes)
    }
}

/// Digests in the bin of a repository, among them all that are unused.
///
/// This reads the shorter of the two lists. A release empties the list of unused content, so the pushes that a quota
/// refuses afterwards do not read the bin.
fn release_candidates(view: &View, repository: &RepositoryName) -> Result<BTreeSet<Digest>, Error> {
    let scope = BinScope::Repository(repository.clone());
    for limit in SAMPLE_ROWS {
        let unused = first_unused(view, repository, limit)?;
        if unused.len() < limit {
            return in_bin(view, repository, unused);
        }
        if view.bin().entries(&scope, None, limit)?.len() < limit {
            break;
        }
    }
    entries(view, &scope).map(|entry| Ok(entry?.digest)).collect()
}

/// At most `limit` unused manifests of a repository, and as many blobs.
fn first_unused(view: &View, repository: &RepositoryName, limit: usize) -> Result<Vec<Unused>, Error> {
    let mut unused = view.unused_in(ReferenceKind::Manifest, repository, limit)?;
    unused.extend(view.unused_in(ReferenceKind::Blob, repository, limit)?);
    Ok(unused)
}

fn in_bin(view: &View, repository: &RepositoryName, content: Vec<Unused>) -> Result<BTreeSet<Digest>, Error> {
    let mut digests = BTreeSet::new();
    for Unused { digest, .. } in content {
        if view.bin().has_entry(repository, &digest)? {
            digests.insert(digest);
        }
    }
    Ok(digests)
}

/// The blobs of an image and of its platforms, with their sizes. Blobs that a tagged image references are left out.
fn blobs_of_untagged(
    view: &View,
    repository: &RepositoryName,
    image: Digest,
) -> Result<Vec<(Digest, u64)>, Error> {
    let is_tagged = |manifest: &Digest| -> Result<bool, Error> {
        Ok(matches!(view.keeper(repository, manifest)?, Some(Keeper::Tag { .. })))
    };
    let mut blobs = Vec::new();
    'blobs: for digest in parts_of(view, repository, [image].into(), &BTreeMap::new())? {
        let Some(size) = view.blob(repository, &digest)? else { continue };
        for manifest in view.referencing(repository, &digest, PAGE)? {
            if is_tagged(&manifest)? {
                continue 'blobs;
            }
        }
        blobs.push((digest, size));
    }
    Ok(blobs)
}

/// Returns two sets: the content that belongs to `images`, and the content that the other images in the bin need. This
/// call blocks the thread.
fn content_to_purge(
    view: &View,
    repository: &RepositoryName,
    images: &BTreeSet<Digest>,
    mut parts: BTreeSet<Digest>,
) -> Result<(BTreeSet<Digest>, BTreeSet<Digest>), Error> {
    let scope = BinScope::Repository(repository.clone());
    let entries = entries(view, &scope).collect::<Result<Vec<_>, _>>()?;
    let roots = images | &parts;
    // The signatures and other referrers in the bin, by their subject.
    let mut attached = BTreeMap::<Digest, Vec<Digest>>::new();
    for entry in &entries {
        let subject = match &entry.content {
            BinContent::Manifest { subject, .. } => subject.clone(),
            BinContent::Tag { tag, .. } => signature_subject(tag),
            BinContent::Part | BinContent::Blob { .. } | BinContent::Stamp { .. } => None,
        };
        if subject.is_some() || entry.content == BinContent::Part {
            parts.insert(entry.digest.clone());
        }
        if let Some(subject) = subject {
            attached.entry(subject).or_default().push(entry.digest.clone());
        }
    }
    let content = parts_of(view, repository, roots, &attached)?;
    // An entry is another image unless it is being purged, or is only a platform, referrer or blob of a purged image.
    let is_other_image = |entry: &&BinEntry| match &entry.content {
        _ if images.contains(&entry.digest) => false,
        // An ordinary tag always counts as another image, even if it points to a platform of a purged image.
        BinContent::Tag { tag, .. } if signature_subject(tag).is_none() => true,
        BinContent::Tag { .. } | BinContent::Manifest { .. } => {
            !parts.contains(&entry.digest) || !content.contains(&entry.digest)
        }
        BinContent::Part | BinContent::Blob { .. } | BinContent::Stamp { .. } => false,
    };
    let others = entries.iter().filter(is_other_image).map(|entry| entry.digest.clone()).collect();
    Ok((content, parts_of(view, repository, others, &attached)?))
}

fn latest_push_ms(
    view: &View,
    repository: &RepositoryName,
    digests: &BTreeSet<Digest>,
) -> Result<u64, Error> {
    let mut latest_ms = 0;
    for digest in digests {
        if let Some(change) = view.change(repository, &Reference::Digest(digest.clone()))?
            && change.target.is_some()
        {
            latest_ms = latest_ms.max(change.stamp.time_ms);
        }
    }
    Ok(latest_ms)
}

/// Adds to `found`, recursively, everything that its manifests reference and all their referrers. Looks in both the
/// repository and its bin. `attached` has the referrers in the bin, by subject.
fn parts_of(
    view: &View,
    repository: &RepositoryName,
    mut found: BTreeSet<Digest>,
    attached: &BTreeMap<Digest, Vec<Digest>>,
) -> Result<BTreeSet<Digest>, Error> {
    let mut waiting = Vec::from_iter(found.iter().cloned());
    while let Some(digest) = waiting.pop() {
        let mut facts = view.facts(repository, &digest)?;
        if facts.is_none()
            && let Some((media_type, text)) = view.bin().manifest(repository, &digest)?
        {
            facts = ParsedManifest::parse(text.as_bytes(), Some(&media_type)).ok().map(|parsed| parsed.facts);
        }
        let Some(facts) = facts else { continue };
        let mut parts = Vec::from_iter(facts.references.into_iter().map(|reference| reference.digest));
        parts.extend(
            view.referrers(repository, &digest, None, REFERRERS_MAX)?
                .into_iter()
                .map(|referrer| referrer.digest),
        );
        parts.extend(attached.get(&digest).into_iter().flatten().cloned());
        for part in parts {
            if found.insert(part.clone()) {
                waiting.push(part);
            }
        }
    }
    Ok(found)
}

#[async_trait]
impl Evictable for LocalBin {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        if !self.local.blobs.is_on_disk() || self.local.settings.read_only {
            return Vec::new();
        }
        let this = self.clone();
        let listed = self.local.runtime.blocking("list the bin", move || this.sizes()).await;
        let sizes = listed.map_err(Error::from).flatten().unwrap_or_else(|error| {
            tracing::warn!(%error, "listing the bin failed; nothing is evicted from it");
            BTreeMap::new()
        });
        let mut found = Vec::new();
        for (repository, BinSize { latest_ms, bytes }) in sizes {
            if bytes > 0 {
                let this = self.clone();
                let evict = async move { Box::pin(this.evict(&repository)).await };
                found.push(CacheEntry { is_irreplaceable: true, ..entry(latest_ms, bytes, evict) });
            }
        }
        found
    }
}
