//! Garbage collection: unused content is removed after a grace period, concurrently with all other work.
//!
//! The ledger (the metadata database) lists content that may be unused ([`Unused`]) and blobs without a repository
//! ([`OrphanBlob`]). A run goes through both lists, and the ledger checks each entry again when it is removed. If a
//! client was told that content exists ([`want`](crate::collector::Collector::want)), the content is kept until the
//! client's push has had time to finish.
//!
//! The bin holds deleted images until their grace period ends, so that they can be restored. A signature tag is a tag
//! that attaches a signature to an image by naming the image's digest. The push pause is the longest time that a push
//! may be silent and still count as running. Members are the nodes of a cluster, which share one ledger through a
//! replicated log, or of a swarm, in which each node has its own ledger.

pub mod bin;
pub mod cached_image;
pub mod copies;
mod due;
pub mod eviction;
mod files;
pub mod forecast;
pub(crate) mod packer;
pub mod plan;
mod pulled;
pub mod remains;
pub mod retention;
mod untagged;
pub mod use_log;
pub mod uses;
mod wanted;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_meta::command::{PutManifest, TagCondition};
use dockless_meta::event::Event;
use dockless_meta::{Command, OrphanBlob, Unused, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::{Backoff, Job, ProblemKind, Runtime, timeout};
use dockless_spans::Layers;
use dockless_store::PackedTotals;
use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::RwLockWriteGuard;

pub use self::due::{due_ms, untagged_for};
use self::forecast::{Forecast, Space};
use self::plan::{Planned, RuleResults};
use self::retention::Pruner;
use self::uses::{Inquiry, UseTracker};
use self::wanted::Wanted;
use crate::error::Error;
use crate::fetch::Fetch;
use crate::kept_lists::KeptLists;
use crate::settings::{StorageSettings, is_bucket};
use crate::signature_tag::signature_tags;
use crate::storage::LocalStorage;

/// The name of the jobs that remove tags and unused content.
pub const COLLECTION_JOB: &str = "garbage collection";

/// The name of the jobs that calculate what the disk holds, and what will be removed.
pub const USAGE_JOB: &str = "disk usage";

/// The time between two runs is `gc.grace` / 24, but at most this long.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The minimum time between two runs.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// If the wall clock jumps forward by more than this, the clock was set. Smaller steps are normal corrections.
const CLOCK_STEP_MAX_MS: u64 = 60_000;

/// A push counts as unfinished for this long after its last request. Docker retries for about a minute.
const PUSH_PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

/// The number of entries that are read and removed together. Their removals share one disk sync of the ledger.
const PAGE: usize = 256;

/// The number of files whose sizes are read concurrently. In object storage, each read takes a round trip.
const SIZES_AT_ONCE: usize = 32;

/// The maximum number of deleted images whose signature tags wait for the grace period, about 2 MB. The signature tags
/// of further images are not removed.
const DELETED_MAX: usize = 10_000;

/// How long the calculated space counts as recent.
const SPACE_AGE_MAX: Duration = Duration::from_secs(60);

/// Whether a run waits for the grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The run waits for the whole grace period.
    Full,
    /// The run does not wait, except for content that a push is using.
    None,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// Tags that were removed by retention rules.
    pub tags: u64,
    /// Manifests that were removed from repositories.
    pub manifests: u64,
    /// Blobs that were removed from repositories.
    pub blobs: u64,
    /// Files that were deleted.
    pub files: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The layers that were packed.
    pub packed: PackedTotals,
    /// Whether everything was checked. If not, another run continues.
    pub complete: bool,
}

const FAILED: ProblemKind = ProblemKind::warning(
    "gc",
    "garbage collection failed",
    "no space is freed",
    "remove the cause; the next run tries again",
);

/// The step at which a run stopped, and where the next run continues. Each variant holds the last item that was
/// processed, or `None` at the start of the step.
///
/// Every step checks its entries, so any cursor is safe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cursor {
    /// Applying the retention rules, repository by repository.
    Tags(Option<RepositoryName>),
    /// Expiring the entries of the bin, in the order of their keys.
    Bin(Option<String>),
    /// Removing unused manifests. The flag says that this round has removed a manifest, so another round must follow.
    Manifests(Option<(RepositoryName, Digest)>, bool),
    /// Removing unused blobs.
    Blobs(Option<(RepositoryName, Digest)>),
    /// Deleting the files of blobs that no repository has.
    Files(Option<Digest>),
    /// Waiting for the round of packing that follows a run with [`Wait::None`].
    Packing,
}

impl Default for Cursor {
    fn default() -> Self {
        Self::Tags(None)
    }
}

/// Collects garbage regularly, until the shutdown or until the registry is dropped.
pub(crate) async fn run(gc: Weak<GarbageCollector>, fetcher: Weak<dyn Fetch>) {
    let Some(local) = gc.upgrade().map(|gc| gc.local.clone()) else { return };
    let grace = local.settings.gc_grace;
    // Delay the first run: pushes may continue after a restart, but this node has forgotten which content they rely on.
    let start_delay = grace.clamp(INTERVAL_MIN, INTERVAL_MAX);
    let mut offset_ms = clock_offset_ms(&local.runtime);
    let interval = (grace / 24).clamp(INTERVAL_MIN, INTERVAL_MAX);
    let mut worker = local
        .worker(COLLECTION_JOB, interval)
        .first_after(start_delay)
        .retrying(Backoff::new(interval, interval))
        .reporting(&FAILED);
    drop(local);
    while worker.next_round().await {
        let Some((gc, fetcher)) = gc.upgrade().zip(fetcher.upgrade()) else { return };
        let previous_offset_ms = offset_ms;
        offset_ms = clock_offset_ms(&gc.local.runtime);
        if offset_ms > previous_offset_ms + CLOCK_STEP_MAX_MS {
            // Skip this run: after the jump, content looks older than it is. This happens on a machine that gets the
            // time from the network after its start.
            tracing::info!("the clock jumped forward; garbage collection is paused for a while");
            worker = worker.first_after(start_delay);
            continue;
        }
        if gc.local.settings.read_only {
            continue;
        }
        if let Err(error) = Box::pin(gc.local.share_reserved_names(&*fetcher)).await {
            tracing::debug!(%error, "sharing the reserved names with the swarm failed; the next run tries again");
        }
        let collected = gc.run_once(&fetcher, Wait::Full, None, &mut Cursor::default()).await;
        match &collected {
            Ok(Collected { tags: 0, manifests: 0, blobs: 0, files: 0, .. }) => {}
            Ok(Collected { tags, manifests, blobs, files, bytes, .. }) => {
                tracing::info!(tags, manifests, blobs, files, bytes, "removed unused content");
            }
            // Only log these errors: they are listed as problems already.
            Err(error) if gc.local.writable().is_err() || gc.deletion_problem.lock().is_some() => {
                tracing::warn!(%error, "garbage collection failed; the next run tries again");
                continue;
            }
            Err(_) => {}
        }
        worker.record(&collected);
    }
}

/// Removes unused content, and protects what unfinished pushes rely on.
pub struct GarbageCollector {
    local: Arc<LocalStorage>,
    layers: Arc<Layers>,
    /// When images were last used.
    pub uses: Arc<UseTracker>,
    /// What unfinished pushes rely on.
    pub wanted: Wanted,
    /// The signed images that users deleted by digest, with the time of each deletion. This list is lost at a restart,
    /// and their signature tags are then not removed.
    deleted: Mutex<Vec<(RepositoryName, Digest, u64)>>,
    /// Held by a run.
    running: tokio::sync::Mutex<()>,
    /// Held while `known_space` is calculated.
    forecasting: tokio::sync::Mutex<()>,
    /// The space that will become free, and when that was calculated.
    known_space: Mutex<Option<(Duration, Space)>>,
    /// Lets the pages of a plan share one evaluation of the retention rule.
    planning: KeptLists<Arc<RuleResults>>,
    /// The error of the latest failed deletion. A complete run clears it.
    pub(crate) deletion_problem: Mutex<Option<String>>,
    /// When retention last reached the end of the repositories, in milliseconds since 1970.
    pub retention_ms: Mutex<Option<u64>>,
}

impl GarbageCollector {
    pub(crate) fn new(local: Arc<LocalStorage>, layers: Arc<Layers>) -> Self {
        let uses = Arc::new(UseTracker::new(local.clone()));
        let wanted = Wanted::default();
        Self {
            local,
            layers,
            uses,
            wanted,
            deleted: Mutex::default(),
            running: tokio::sync::Mutex::default(),
            forecasting: tokio::sync::Mutex::default(),
            known_space: Mutex::default(),
            planning: KeptLists::default(),
            deletion_problem: Mutex::default(),
            retention_ms: Mutex::default(),
        }
    }

    /// Lets a later run remove the signature tags of an image that was deleted, unless it is pushed again.
    pub fn note_deleted(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let is_signed = has_signature_tag(&self.local.view()?, repository, digest)?;
        let mut deleted = self.deleted.lock();
        if is_signed && deleted.len() < DELETED_MAX {
            deleted.push((repository.clone(), digest.clone(), self.local.runtime.clock.unix_ms()));
        }
        Ok(())
    }

    /// Creates a `Pruner`, which applies the retention rules. The fetcher is a parameter, not a field, to avoid a
    /// reference cycle: its sources own the registry, which owns this collector.
    pub fn pruner(&self, fetcher: &Arc<dyn Fetch>, job: Job) -> Pruner {
        Pruner { local: self.local.clone(), uses: self.uses.clone(), fetcher: fetcher.clone(), job }
    }

    pub(crate) fn want(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let local = &self.local;
        if local.settings.read_only {
            return Ok(());
        }
        // Protect the content before the lookup, so that it cannot be removed in between.
        if !self.wanted.want(repository, digest, local.runtime.clock.unix_ms()) {
            return Err(Error::BlobUnknown);
        }
        let view = local.view()?;
        if view.blob(repository, digest)?.is_none() && view.manifest_head(repository, digest)?.is_none() {
            self.wanted.forget(repository, digest);
        }
        Ok(())
    }

    pub(crate) async fn want_everywhere(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        self.want(repository, digest)?;
        if self.local.settings.read_only || !self.local.ledger.is_replicated() {
            return Ok(());
        }
        self.postpone_removal(repository, digest).await
    }

    /// Whether one of `digests` was deleted from a repository so recently that a running push may have uploaded it
    /// before the deletion.
    pub fn was_just_deleted(&self, repository: &RepositoryName, digests: &[Digest]) -> Result<bool, Error> {
        let since_ms =
            self.local.runtime.clock.unix_ms().saturating_sub(millis(push_pause(&self.local.settings)));
        let view = self.local.view()?;
        // Check the deletions of the whole swarm first, because the upload may have gone to another member. A change
        // without a target is a deletion.
        for digest in digests {
            let change = view.change(repository, &Reference::Digest(digest.clone()))?;
            if change.is_some_and(|change| change.target.is_none() && change.stamp.time_ms >= since_ms) {
                return Ok(true);
            }
        }
        Ok(view.has_removed_since(repository, digests, since_ms)?)
    }

    /// Returns the items of `content` that a push at this node relies on, so that even `gc --now` would keep them.
    ///
    /// If a push later asks for one of the other items, this node postpones its removal through the cluster's log.
    pub(crate) async fn wanted_here(
        &self,
        mut content: Vec<(RepositoryName, Digest)>,
    ) -> Result<Vec<(RepositoryName, Digest)>, Error> {
        let now_ms = self.local.runtime.clock.unix_ms();
        let pause_ms = millis(push_pause(&self.local.settings));
        let uploads = self.open_uploads(Wait::None, now_ms).await?;
        let is_wanted = |repository: &RepositoryName, last_request_ms: u64| {
            let is_recent = last_request_ms > 0 && last_request_ms + pause_ms > now_ms;
            is_recent || uploads.continues(repository, last_request_ms)
        };
        let view = self.local.view()?;
        let mut pushed = Vec::new();
        for (repository, digest) in &content {
            let unused = view.unused_since(ReferenceKind::Blob, repository, digest)?;
            if unused.is_some_and(|unused| {
                unused.cause == UnusedCause::Pushed && is_wanted(repository, unused.since_ms)
            }) {
                pushed.push((repository.clone(), digest.clone()));
            }
        }
        self.wanted.keep_or_release(&mut content, is_wanted);
        content.extend(pushed);
        Ok(content)
    }

    async fn open_uploads(&self, wait: Wait, now_ms: u64) -> Result<OpenUploads, Error> {
        let mut open =
            OpenUploads { began_ms: HashMap::new(), pause_ms: millis(push_pause(&self.local.settings)) };
        for upload in self.local.blobs.uploads().await? {
            // `gc --now` does not wait for uploads that receive nothing.
            if wait == Wait::Full || now_ms.saturating_sub(upload.touched_ms) < open.pause_ms {
                open.began_ms.entry(upload.repository).or_default().push(upload.begun_ms);
            }
        }
        Ok(open)
    }

    pub(crate) async fn collect(
        self: &Arc<Self>,
        fetcher: &Arc<dyn Fetch>,
        wait: Wait,
        limit: Duration,
        mut cursor: Cursor,
    ) -> Result<(Collected, Cursor), Error> {
        self.local.writable()?;
        let this = self.clone();
        let fetcher = fetcher.clone();
        let until = self.local.runtime.clock.monotonic() + limit;
        let work = async move {
            let done = this.run_once(&fetcher, wait, Some(until), &mut cursor).await?;
            Ok((done, cursor))
        };
        self.local.detached("collect", work).await
    }

    /// Performs one run, and advances `cursor`. The run stops at the time `until` on the monotonic clock, if one is
    /// given, but it always processes at least one page.
    async fn run_once(
        &self,
        fetcher: &Arc<dyn Fetch>,
        wait: Wait,
        until: Option<Duration>,
        cursor: &mut Cursor,
    ) -> Result<Collected, Error> {
        // Require a writable ledger, because a member that is cut off from its cluster cannot know which of its files
        // are in use.
        self.local.writable()?;
        match self.uses.note_pulls().await {
            // Continue on a full disk: the pulls are also recorded in a separate log, and this run may free space.
            Ok(()) | Err(Error::DiskFull) => {}
            Err(error) => return Err(error),
        }
        let pruner = self.pruner(fetcher, self.local.runtime.job(COLLECTION_JOB));
        let mut inquiry = Inquiry::default();
        let mut tags = 0;
        let is_continued = *cursor != Cursor::default();
        if let Cursor::Tags(after) = cursor
            && pruner.apply_retention(until, after, &mut inquiry, &mut tags).await?
        {
            *cursor = Cursor::Bin(None);
            *self.retention_ms.lock() = Some(self.local.runtime.clock.unix_ms());
        }
        let _running = self.running.lock().await;
        let mut run = Run { inquiry, ..Run::new(self, &**fetcher, wait, until, pruner.job.clone()).await? };
        run.done.tags = tags;
        if let Cursor::Bin(after) = cursor
            && run.forget_deleted(after).await?
        {
            *cursor = Cursor::Manifests(None, false);
        }
        if let Cursor::Manifests(after, has_removed) = cursor
            && run.remove_manifests(&pruner, after, has_removed).await?
        {
            *cursor = Cursor::Blobs(None);
        }
        if let Cursor::Blobs(after) = cursor
            && run.remove_unused(ReferenceKind::Blob, after, &mut false).await?
        {
            *cursor = Cursor::Files(None);
        }
        if let Cursor::Files(after) = cursor
            && run.remove_files(after).await?
        {
            *self.deletion_problem.lock() = None;
            self.layers.trim(&*self.local).await?;
            run.done.complete = true;
        }
        self.local.statistics.collected(run.done.manifests, run.done.blobs, run.done.files, run.done.bytes);
        if is_continued && run.inquiry.problem.is_none() {
            // A problem that an earlier part of this collection found still holds.
            run.inquiry.problem = self.uses.problem();
        }
        run.inquiry.report(&self.uses);
        Ok(run.done)
    }

    pub(crate) async fn plan(
        &self,
        fetcher: &Arc<dyn Fetch>,
        repository: &RepositoryName,
        after: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<Planned>, Error> {
        if !self.local.view()?.repository_exists(repository)? {
            return Err(Error::NameUnknown);
        }
        self.uses.synchronize().await?;
        self.local.fleet.load().await?;
        let pruner = self.pruner(fetcher, self.local.runtime.job(USAGE_JOB));
        let clock = &*self.local.runtime.clock;
        let key = |last: &Digest| format!("{repository}@{last}");
        let results = match after.and_then(|after| self.planning.take(clock, &key(after))) {
            Some(results) => results,
            None => {
                let tags = pruner.evaluate_rule(repository, HashSet::new(), &mut Inquiry::default()).await?;
                Arc::new(RuleResults::new(tags))
            }
        };
        let work = {
            let (repository, results, after) = (repository.clone(), results.clone(), after.cloned());
            move || plan::plan(&pruner, &repository, &results, after.as_ref(), limit)
        };
        let page = self.local.runtime.blocking("plan", work).await??;
        if page.len() == limit
            && let Some(last) = page.last()
        {
            let tags = results.tag_count();
            self.planning.keep(clock, key(&last.digest), results, tags);
        }
        Ok(page)
    }

    pub(crate) async fn space(self: &Arc<Self>, fetcher: Arc<dyn Fetch>) -> Result<Space, Error> {
        self.uses.synchronize().await?;
        self.local.fleet.load().await?;
        let job = self.local.runtime.job(USAGE_JOB);
        let view = self.local.view()?.for_job(&job);
        let this = self.clone();
        let work = move || {
            Forecast::new(&view, &this.local.settings(), &*fetcher, &this.uses.log, &this.local.fleet)
                .space(&this.local)
        };
        let (mut space, orphans) = self.local.runtime.blocking("forecast", work).await??;
        job.begin_step("unreferenced files measured", Some(orphans.len() as u64));
        for page in orphans.chunks(PAGE) {
            let opening: Vec<_> = page.iter().map(|orphan| self.size_of(&orphan.digest).boxed()).collect();
            let sizes: Vec<_> = stream::iter(opening).buffered(SIZES_AT_ONCE).collect().await;
            for (OrphanBlob { since_ms, .. }, size) in page.iter().zip(sizes) {
                if let Some(size) = size {
                    space.add(since_ms + millis(self.local.settings.gc_grace), size);
                }
            }
            job.advance(page.len());
        }
        Ok(space)
    }

    async fn size_of(&self, digest: &Digest) -> Option<u64> {
        let size = self.local.blobs.open(digest).await.ok()??.size;
        let local = self.local.clone();
        let digest = digest.clone();
        self.local
            .runtime
            .blocking("measure a blob", move || local.freed_by_deleting(&digest, size))
            .await
            .ok()?
            .ok()
    }

    pub(crate) async fn recent_space(
        self: &Arc<Self>,
        fetcher: Arc<dyn Fetch>,
        wait: Duration,
    ) -> Result<Option<Space>, Error> {
        let clock = self.local.runtime.clock.clone();
        let known = self.known_space.lock().clone();
        if let Some((at, space)) = &known
            && clock.monotonic().saturating_sub(*at) < SPACE_AGE_MAX
        {
            return Ok(Some(space.clone()));
        }
        let this = self.clone();
        let calculating = self.local.detached("forecast", async move {
            // Only one calculation runs at a time. Concurrent callers get the older result, if there is one.
            let Ok(_forecasting) = this.forecasting.try_lock() else { return Ok(None) };
            let space = this.space(fetcher).await?;
            let known = Some((this.local.runtime.clock.monotonic(), space.clone()));
            *this.known_space.lock() = known;
            Ok(Some(space))
        });
        let new = timeout(&*clock, wait, calculating).await.unwrap_or(Ok(None))?;
        Ok(new.or(known.map(|(_, space)| space)))
    }

    /// Deletes the files of those `digests` that no repository has and that are due. Blobs share file locks in groups,
    /// and the caller passes the lock for the group of these digests.
    async fn delete_files(
        &self,
        _group_lock: RwLockWriteGuard<'_, ()>,
        digests: &[Digest],
        is_due: impl Fn(&OrphanBlob) -> bool,
    ) -> Result<DeletedFiles, Error> {
        // Keep the files of announced uploads while the cluster has no quorum. The command that adds such a blob to its
        // repository may already be in the cluster's log, and take effect later.
        let may_be_linked = matches!(self.local.writable(), Err(Error::Unavailable(_)));
        let view = self.local.view()?;
        let mut deletable = Vec::new();
        for digest in digests {
            let Some(orphan) = view.orphan(digest)? else { continue };
            let awaits_link = orphan.expected && may_be_linked;
            if is_due(&orphan) && !awaits_link && !view.bin().keeps_file(digest)? {
                deletable.push(digest.clone());
            }
        }
        drop(view);
        let bytes = self.local.blobs.delete(&deletable).await.inspect_err(|error| {
            let problem = error.to_string();
            *self.deletion_problem.lock() = Some(problem);
        })?;
        self.layers.forget(&deletable).await?;
        let forgetting = deletable.iter().map(|digest| {
            self.local.note_present(digest);
            self.local.submit(Command::ForgetBlob { digest: digest.clone() })
        });
        for forgotten in join_all(forgetting).await {
            forgotten??;
        }
        Ok(DeletedFiles { files: deletable.len() as u64, bytes })
    }

    /// Renews the content's entry in the list of unused content, so that removals that were decided earlier have no
    /// effect.
    async fn postpone_removal(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let view = self.local.view()?;
        let before_ms =
            self.local.runtime.clock.unix_ms().saturating_sub(millis(push_pause(&self.local.settings)) / 2);
        // The content is at risk if another member may be removing it already, or if its entry is older than half the
        // push pause.
        let is_released = self.wanted.is_released(repository, digest);
        let is_at_risk =
            |unused: Option<Unused>| unused.is_some_and(|unused| is_released || unused.since_ms <= before_ms);
        let repository = repository.clone();
        let digest = digest.clone();
        if is_at_risk(view.unused_since(ReferenceKind::Blob, &repository, &digest)?) {
            // Mounting the blob from its own repository renews the entry, and is refused if the blob was removed
            // meanwhile.
            let mount = Command::MountBlob { from: repository.clone(), repository, digest };
            return self.local.submit(mount).await?.map(drop).map_err(|_| Error::BlobUnknown);
        }
        if is_at_risk(view.unused_since(ReferenceKind::Manifest, &repository, &digest)?)
            && let Some(record) = view.manifest_record(&repository, &digest)?
        {
            let put =
                PutManifest { only_if: Some(TagCondition::Exists), ..PutManifest::of(repository, record) };
            let put = self.local.submit(Command::PutManifest(put)).await?;
            return put.map(drop).map_err(|_| Error::ManifestUnknown);
        }
        Ok(())
    }

    /// Called when an upload ends. If the upload took long, extends the protection of everything that its push has
    /// uploaded so far.
    pub(crate) fn upload_finished(&self, repository: &RepositoryName, began_ms: u64) -> Result<(), Error> {
        let now_ms = self.local.runtime.clock.unix_ms();
        let pause = millis(push_pause(&self.local.settings));
        if now_ms.saturating_sub(began_ms) < pause / 2 {
            return Ok(());
        }
        let since_ms = began_ms.saturating_sub(pause);
        self.wanted.renew(repository, since_ms, now_ms);
        let view = self.local.view()?;
        let mut parts = view.unused_in(ReferenceKind::Blob, repository, PAGE)?;
        parts.extend(view.unused_in(ReferenceKind::Manifest, repository, PAGE)?);
        for unused in parts {
            if unused.cause == UnusedCause::Pushed && unused.since_ms >= since_ms {
                self.wanted.want(repository, &unused.digest, now_ms);
            }
        }
        Ok(())
    }
}

/// The number and the total size of files that were deleted.
#[derive(Default)]
struct DeletedFiles {
    files: u64,
    bytes: u64,
}

/// The unfinished uploads of this node.
struct OpenUploads {
    /// The start times of the uploads in each repository.
    began_ms: HashMap<RepositoryName, Vec<u64>>,
    pause_ms: u64,
}

impl OpenUploads {
    /// Whether an open upload may belong to the push whose last request was at `last_request_ms` (0 if there was none).
    /// That is so if the upload began before the push pause after that request ended.
    fn continues(&self, repository: &RepositoryName, last_request_ms: u64) -> bool {
        let Some(began) = self.began_ms.get(repository) else { return false };
        last_request_ms > 0 && began.iter().any(|began_ms| *began_ms <= last_request_ms + self.pause_ms)
    }
}

/// One run of garbage collection.
struct Run<'a> {
    gc: &'a GarbageCollector,
    local: &'a LocalStorage,
    fetcher: &'a dyn Fetch,
    wait: Wait,
    until: Option<Duration>,
    now_ms: u64,
    uploads: OpenUploads,
    /// The members of the cluster that have not said what their pushes rely on.
    absent: HashSet<u64>,
    /// What other members have answered in this run about their uses of images.
    inquiry: Inquiry,
    /// Removed manifests that have signature tags.
    signed: BTreeMap<RepositoryName, HashSet<Digest>>,
    done: Collected,
    job: Job,
}

impl<'a> Run<'a> {
    async fn new(
        gc: &'a GarbageCollector,
        fetcher: &'a dyn Fetch,
        wait: Wait,
        until: Option<Duration>,
        job: Job,
    ) -> Result<Self, Error> {
        gc.uses.synchronize().await?;
        gc.local.fleet.load().await?;
        let local = &*gc.local;
        let now_ms = local.runtime.clock.unix_ms();
        let uploads = gc.open_uploads(wait, now_ms).await?;
        let absent = HashSet::new();
        let inquiry = Inquiry::default();
        let signed = BTreeMap::new();
        let done = Collected::default();
        Ok(Self { gc, local, fetcher, wait, until, now_ms, uploads, absent, inquiry, signed, done, job })
    }

    /// Whether the time of the run is up, or the node is stopping.
    fn must_stop(&self) -> bool {
        self.until.is_some_and(|until| self.local.runtime.clock.monotonic() >= until)
            || self.local.stopping().is_requested()
    }

    /// Removes unused manifests with their signature tags. Works in rounds, because removing an image leaves its
    /// platforms and signatures unused.
    ///
    /// Returns whether a whole round has found nothing more to remove.
    async fn remove_manifests(
        &mut self,
        pruner: &Pruner,
        after: &mut Option<(RepositoryName, Digest)>,
        has_removed: &mut bool,
    ) -> Result<bool, Error> {
        let grace_ms = if self.wait == Wait::Full { millis(self.local.settings.gc_grace) } else { 0 };
        let due: Vec<_> = {
            let mut deleted = self.gc.deleted.lock();
            deleted.extract_if(.., |(_, _, at_ms)| *at_ms + grace_ms <= self.now_ms).collect()
        };
        for (repository, digest, _) in due {
            self.signed.entry(repository).or_default().insert(digest);
        }
        loop {
            let has_ended = self.remove_unused(ReferenceKind::Manifest, after, has_removed).await?;
            for (repository, removed) in std::mem::take(&mut self.signed) {
                self.remove_signature_tags(pruner, &repository, removed).await?;
                *has_removed = true;
            }
            if !has_ended || !*has_removed {
                return Ok(has_ended);
            }
            *after = None;
            *has_removed = false;
        }
    }

    /// Removes the signature tags of images that are gone for good, and drops those signatures from the bin.
    async fn remove_signature_tags(
        &mut self,
        pruner: &Pruner,
        repository: &RepositoryName,
        images: HashSet<Digest>,
    ) -> Result<(), Error> {
        let view = self.local.view()?;
        let mut signatures = BTreeSet::new();
        for tag in images.iter().flat_map(signature_tags) {
            signatures.extend(view.tag(repository, &tag)?);
        }
        drop(view);
        self.done.tags += pruner.expire_tags(repository, images, &mut self.inquiry).await?;
        bin::forget(self.local, repository, &signatures, u64::MAX).await
    }

    /// Removes the unused content that is due, starting after the entry `after`, which it advances. Returns whether it
    /// has reached the end of the list.
    async fn remove_unused(
        &mut self,
        kind: ReferenceKind,
        after: &mut Option<(RepositoryName, Digest)>,
        has_removed: &mut bool,
    ) -> Result<bool, Error> {
        let step = match kind {
            ReferenceKind::Manifest => "unused manifests checked",
            ReferenceKind::Blob => "unused blobs checked",
        };
        self.job.begin_step(step, None);
        loop {
            let last = after.as_ref().map(|(repository, digest)| (repository, digest));
            let page = self.local.view()?.unused(kind, last, PAGE)?;
            let Some(last) = page.last() else { return Ok(true) };
            let mut due = Vec::new();
            for unused in &page {
                if self.has_expired(unused).await? {
                    due.push(unused.clone());
                }
            }
            if due.is_empty() {
                // A long list must not block this thread.
                tokio::task::yield_now().await;
            } else {
                *has_removed |= self.remove_all(due).await? > 0;
            }
            self.job.advance(page.len());
            *after = Some((last.repository.clone(), last.digest.clone()));
            if self.must_stop() {
                return Ok(false);
            }
        }
    }

    /// Whether an entry is due for removal. For a manifest, its containers and its pulls on all members count too.
    async fn has_expired(&mut self, unused: &Unused) -> Result<bool, Error> {
        let local = self.local;
        let uses = &self.gc.uses;
        let Unused { repository, digest, .. } = unused;
        let is_due = self.is_due(unused, 0)?;
        if !is_due || unused.kind == ReferenceKind::Blob {
            return Ok(is_due);
        }
        let last_use = || uses.log.last_pull(&local.view()?, repository, digest);
        if !self.is_due(unused, last_use()?)? {
            return Ok(false);
        }
        if is_bucket(repository) || local.view()?.keeper(repository, digest)?.is_some() {
            return Ok(true);
        }
        self.inquiry.learn_containers(local).await?;
        if local.fleet.runs(&local.view()?, repository, digest)? {
            return Ok(false);
        }
        // Do not wait for the pulls on absent members if the image was deleted, nor for a replaced object of a bucket
        // above. Otherwise nobody could free a full disk.
        if unused.cause == UnusedCause::Released {
            return Ok(true);
        }
        // Otherwise the manifest must have become due within the time for which the pulls on all members are known.
        let known_until_ms = self.inquiry.known_until_ms(uses, repository).await;
        let used_ms = last_use()?;
        Ok(self.is_due(unused, used_ms)?
            && due_ms(&local.view()?, &local.settings(), self.fetcher, unused, used_ms)?
                <= Some(known_until_ms))
    }

    fn note_removed(&mut self, repository: RepositoryName, digest: Digest) -> Result<(), Error> {
        self.done.manifests += 1;
        if has_signature_tag(&self.local.view()?, &repository, &digest)? {
            self.signed.entry(repository).or_default().insert(digest);
        }
        Ok(())
    }

    /// Whether the grace period is over and no push can rely on the content. `pulled_ms` is the time of the last pull,
    /// or 0 to ignore pulls.
    fn is_due(&self, unused: &Unused, pulled_ms: u64) -> Result<bool, Error> {
        let settings = &*self.local.settings();
        let pause_ms = millis(push_pause(settings));
        let Some(due_ms) = due_ms(&self.local.view()?, settings, self.fetcher, unused, pulled_ms)? else {
            return Ok(false);
        };
        // `Wait::None` skips the grace period, but not the time for which untagged manifests are kept.
        let has_only_grace_period =
            unused.kind == ReferenceKind::Blob || unused.cause == UnusedCause::Released;
        let wanted_ms = self.gc.wanted.last(&unused.repository, &unused.digest);
        let pushed_ms = if unused.cause == UnusedCause::Pushed { unused.since_ms } else { 0 };
        // The last request of a push for this content; 0 if there was none.
        let last_request_ms = wanted_ms.max(pushed_ms);
        let has_waited_enough = match self.wait {
            Wait::None if has_only_grace_period => {
                last_request_ms == 0 || last_request_ms + pause_ms <= self.now_ms
            }
            _ => due_ms <= self.now_ms,
        };
        Ok(has_waited_enough && !self.uploads.continues(&unused.repository, last_request_ms))
    }

    /// Drops from `due` the content that pushes at other members rely on.
    ///
    /// A run that waits for the grace period does not need to ask the members, because their pushes postpone the
    /// removal through the cluster's log.
    async fn spare_wanted_elsewhere(&mut self, due: &mut Vec<Unused>) {
        let Some(membership) = self.local.membership() else { return };
        if self.wait != Wait::None {
            return;
        }
        let content = |unused: &Unused| (unused.repository.clone(), unused.digest.clone());
        let wanted = membership.wanted_elsewhere(due.iter().map(content).collect(), &mut self.absent).await;
        due.retain(|unused| !wanted.contains(&content(unused)));
    }

    /// Removes the entries that are still unused according to the ledger; returns their number.
    async fn remove_all(&mut self, mut due: Vec<Unused>) -> Result<usize, Error> {
        self.spare_wanted_elsewhere(&mut due).await;
        let settings = &self.local.settings;
        let protected_for = match self.wait {
            Wait::Full => settings.gc_grace,
            Wait::None => push_pause(settings),
        };
        let until_ms = self.now_ms.saturating_sub(millis(protected_for));
        let paused_ms = self.now_ms.saturating_sub(millis(push_pause(settings)));
        self.remove_unless_wanted(due, until_ms, paused_ms).await
    }

    /// Like `remove_all`, but does not ask other members. Keeps the content that a push has asked this node for after
    /// `until_ms`.
    ///
    /// A push whose last request was no later than `paused_ms` counts as finished. See [`Wanted::begin_removal`].
    async fn remove_unless_wanted(
        &mut self,
        due: Vec<Unused>,
        until_ms: u64,
        paused_ms: u64,
    ) -> Result<usize, Error> {
        let view = self.local.view()?;
        let wanted = &self.gc.wanted;
        let mut used = Vec::new();
        for Unused { repository, digest, kind, .. } in &due {
            used.push(match kind {
                ReferenceKind::Blob => view.referenced_by(repository, digest)?.is_some(),
                ReferenceKind::Manifest => view.keeper(repository, digest)?.is_some(),
            });
        }
        drop(view);
        let mut removable = Vec::new();
        for (unused, is_used) in due.into_iter().zip(used) {
            // For content that is in use again, the ledger only drops the list entry. Skip `begin_removal` for such
            // content, because that would hide it from pushes.
            if is_used || wanted.begin_removal(&unused.repository, &unused.digest, until_ms, paused_ms) {
                removable.push(unused);
            }
        }
        let removing = removable.iter().map(|unused| {
            let Unused { repository, digest, kind, since_ms, .. } = unused.clone();
            self.local.submit(Command::RemoveUnused { repository, digest, kind, since_ms })
        });
        let answers = join_all(removing).await;
        for unused in &removable {
            wanted.end_removal(&unused.repository, &unused.digest);
        }
        let mut removed = 0;
        for answer in answers {
            for event in answer?? {
                match event {
                    Event::ManifestDeleted { repository, digest, .. } => {
                        self.note_removed(repository, digest)?
                    }
                    Event::BlobUnlinked { .. } => self.done.blobs += 1,
                    _ => continue,
                }
                removed += 1;
            }
        }
        self.job.advance(0);
        Ok(removed)
    }
}

fn has_signature_tag(view: &View, repository: &RepositoryName, image: &Digest) -> Result<bool, Error> {
    for tag in signature_tags(image) {
        if view.tag(repository, &tag)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The difference between the wall clock and the monotonic clock.
fn clock_offset_ms(runtime: &Runtime) -> u64 {
    runtime.clock.unix_ms().saturating_sub(millis(runtime.clock.monotonic()))
}

/// How long a push may pause between two requests; at most `gc.grace`.
fn push_pause(settings: &StorageSettings) -> Duration {
    settings.gc_grace.min(PUSH_PAUSE_MAX)
}

/// A duration in milliseconds, saturating.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
