//! Garbage collection: unused content is removed after a grace period, concurrently with all other work.
//!
//! The ledger lists content that may be unused ([`Unused`]) and blobs without a repository ([`OrphanBlob`]). A run goes
//! through both lists, and the ledger checks each entry again when it is removed. Content that a client was told to
//! exist ([`Registry::want`]) is kept until its push had time to finish.

pub(crate) mod copies;
mod eviction;
pub mod forecast;
pub mod plan;
pub(crate) mod pulled;
pub mod retention;
pub(crate) mod use_log;
pub mod uses;
pub(crate) mod wanted;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::command::{PULLS_MAX, PutManifest, TagCondition};
use dockless_meta::event::Event;
use dockless_meta::{Command, OrphanBlob, Unused, UnusedCause};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Runtime, Shutdown, timeout};
use futures_util::future::join_all;

use self::forecast::{Forecast, Space};
use self::plan::Planned;
use self::uses::Inquiry;
use crate::error::Error;
use crate::inner::{FILE_LOCKS, Inner, file_group};
use crate::registry::{Registry, WeakRegistry};
use crate::settings::{Settings, is_bucket};
use crate::signatures::signature_tags;

/// The limits of the time between two runs, which is `gc.grace` / 24.
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// If the clock is ahead by more than this at once, it was set; smaller steps are normal corrections.
const CLOCK_STEP_MAX_MS: u64 = 60_000;

/// A push counts as unfinished for this long after its last request. Docker retries for about a minute.
const PUSH_PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

/// Entries that are read and removed at once, and share a sync of the journal.
const PAGE: usize = 256;

/// Files that are removed while their group is locked, which takes some milliseconds.
const FILES_AT_ONCE: usize = 64;

/// How long the calculated space counts as recent.
const SPACE_AGE_MAX: Duration = Duration::from_secs(60);

/// Whether a run waits for the grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// It does.
    Full,
    /// It does not, except for content that a push is using.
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
    /// Whether everything was checked. If not, another run continues.
    pub complete: bool,
}

/// Runs regularly until the shutdown or until the registry is dropped.
pub(crate) async fn run(registry: WeakRegistry, runtime: Runtime, stopping: Shutdown) {
    let Some(grace) = registry.upgrade().map(|registry| registry.settings().gc_grace) else { return };
    // Pushes may continue after a restart, but it is no longer known what they rely on.
    let first = grace.clamp(INTERVAL_MIN, INTERVAL_MAX);
    let (mut interval, mut offset_ms) = (first, offset_ms(&runtime));
    loop {
        let pause = runtime.clock.sleep(interval);
        futures_util::future::select(pause, std::pin::pin!(stopping.requested())).await;
        if stopping.is_requested() {
            return;
        }
        let Some(registry) = registry.upgrade() else { return };
        let before_ms = std::mem::replace(&mut offset_ms, self::offset_ms(&runtime));
        if offset_ms > before_ms + CLOCK_STEP_MAX_MS {
            // Content from before looks older than it is, as on a machine that gets the time from the network after its
            // start.
            tracing::info!("the clock was set forward: nothing is removed for a while");
            interval = first;
            continue;
        }
        interval = (grace / 24).clamp(INTERVAL_MIN, INTERVAL_MAX);
        if registry.settings().read_only {
            continue;
        }
        match registry.run_collector(Wait::Full, None).await {
            Ok(Collected { tags: 0, manifests: 0, blobs: 0, files: 0, .. }) => {}
            Ok(Collected { tags, manifests, blobs, files, bytes, .. }) => {
                tracing::info!(tags, manifests, blobs, files, bytes, "removed unused content");
            }
            Err(error) => tracing::warn!(%error, "unused content was not all removed"),
        }
    }
}

impl Registry {
    /// Protects a blob or manifest that a client asked for before a push, because the client will not upload it.
    ///
    /// [`Error::BlobUnknown`] if it is being removed.
    pub fn want(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let inner = &self.inner;
        if inner.settings.read_only {
            return Ok(());
        }
        // Before the lookup, so that it cannot be removed in between.
        if !inner.wanted.want(repository, digest, inner.runtime.clock.unix_ms()) {
            return Err(Error::BlobUnknown);
        }
        let view = inner.view()?;
        if view.blob(repository, digest)?.is_none() && view.manifest_head(repository, digest)?.is_none() {
            inner.wanted.forget(repository, digest);
        }
        Ok(())
    }

    /// Like [`Registry::want`], also for the other nodes of a cluster, whose garbage collection does not know of the push.
    pub async fn want_everywhere(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        self.want(repository, digest)?;
        if self.inner.settings.read_only || !self.inner.ledger.is_replicated() {
            return Ok(());
        }
        self.inner.postpone_removal(repository, digest).await
    }

    /// Runs garbage collection; stops after about `limit`.
    pub async fn collect(&self, wait: Wait, limit: Duration) -> Result<Collected, Error> {
        self.inner.writable()?;
        let (this, until) = (self.clone(), self.inner.runtime.clock.monotonic() + limit);
        self.inner.to_its_end("collect", async move { this.run_collector(wait, Some(until)).await }).await
    }

    /// One run, until the time `until` on the monotonic clock.
    async fn run_collector(&self, wait: Wait, until: Option<Duration>) -> Result<Collected, Error> {
        // A member that does not follow its cluster cannot know which of its files are in use.
        self.inner.writable()?;
        self.inner.note_pulls().await?;
        let mut inquiry = Inquiry::default();
        let tags = self.apply_retention(until, &mut inquiry).await?;
        let _alone = self.inner.collecting.lock().await;
        let mut run = Run { inquiry, ..Run::new(&self.inner, wait, until).await? };
        run.done.tags = tags;
        // Removing an image releases its platforms and signatures, which the next round removes.
        while run.remove_unused(ReferenceKind::Manifest).await? > 0 {
            for (repository, removed) in std::mem::take(&mut run.signed) {
                run.done.tags += self.expire_tags(&repository, removed, &mut run.inquiry).await?;
            }
        }
        run.remove_unused(ReferenceKind::Blob).await?;
        run.remove_files().await?;
        run.done.complete = !run.is_over();
        self.inner.statistics.collected(&run.done);
        run.inquiry.report(&self.inner);
        Ok(run.done)
    }

    /// When and why manifests of a repository will be removed or kept, for up to `limit` of them after `after`.
    pub async fn plan(
        &self,
        repository: &RepositoryName,
        after: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<Planned>, Error> {
        if !self.inner.view()?.repository_exists(repository)? {
            return Err(Error::NameUnknown);
        }
        self.inner.synchronize_uses().await?;
        let tags = self.evaluate_rule(repository, HashSet::new(), &mut Inquiry::default()).await?;
        let (inner, repository, after) = (self.inner.clone(), repository.clone(), after.cloned());
        let work = move || plan::plan(&inner, &repository, tags, after.as_ref(), limit);
        self.inner.runtime.blocking("plan", work).await?
    }

    /// The disk space that will become free, and when.
    pub async fn space(&self) -> Result<Space, Error> {
        self.inner.synchronize_uses().await?;
        let (view, inner) = (self.inner.view()?, self.inner.clone());
        let (mut space, loose) =
            self.inner.runtime.blocking("forecast", move || Forecast::new(&view, &inner).space()).await??;
        for OrphanBlob { digest, since_ms, .. } in loose {
            if let Ok(Some(blob)) = self.inner.blobs.open(&digest).await {
                space.add(since_ms + millis(self.settings().gc_grace), blob.size);
            }
        }
        Ok(space)
    }

    /// As [`Registry::space`], at most a minute old. Waits for a new calculation no longer than `wait`, and then returns an
    /// older one, or `None`: after a large import it can take seconds.
    pub async fn recent_space(&self, wait: Duration) -> Result<Option<Space>, Error> {
        let clock = self.inner.runtime.clock.clone();
        let known = self.inner.known_space().clone();
        if let Some((at, space)) = &known
            && clock.monotonic().saturating_sub(*at) < SPACE_AGE_MAX
        {
            return Ok(Some(space.clone()));
        }
        let this = self.clone();
        let calculating = self.inner.to_its_end("forecast", async move {
            // One at a time: the others wait for the next request.
            let Ok(_alone) = this.inner.calculating_space.try_lock() else { return Ok(None) };
            let space = this.space().await?;
            *this.inner.known_space() = Some((this.inner.runtime.clock.monotonic(), space.clone()));
            Ok(Some(space))
        });
        let new = timeout(&*clock, wait, calculating).await.unwrap_or(Ok(None))?;
        Ok(new.or(known.map(|(_, space)| space)))
    }
}

impl Inner {
    /// Stores the latest pulls in the ledger.
    pub(crate) async fn note_pulls(&self) -> Result<(), Error> {
        if self.settings.read_only {
            return Ok(());
        }
        for manifests in self.recent_pulls.take().chunks(PULLS_MAX) {
            self.submit(Command::NotePulls { manifests: manifests.to_vec() }).await??;
        }
        Ok(())
    }

    /// Lists unused content again, so that removals that were decided before have no effect.
    async fn postpone_removal(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let view = self.view()?;
        let before_ms = self.runtime.clock.unix_ms().saturating_sub(millis(push_pause(&self.settings)) / 2);
        let is_old = |unused: Option<Unused>| unused.is_some_and(|unused| unused.since_ms <= before_ms);
        let (repository, digest) = (repository.clone(), digest.clone());
        if is_old(view.unused_since(ReferenceKind::Blob, &repository, &digest)?) {
            // From itself: refused if it was removed meanwhile.
            let mount = Command::MountBlob { from: repository.clone(), repository, digest };
            return self.submit(mount).await?.map(drop).map_err(|_| Error::BlobUnknown);
        }
        if is_old(view.unused_since(ReferenceKind::Manifest, &repository, &digest)?)
            && let Some(record) = view.manifest(&repository, &digest)?
        {
            let put = PutManifest {
                repository,
                digest,
                media_type: record.media_type,
                bytes: record.bytes,
                facts: record.facts,
                tags: Vec::new(),
                only_if: Some(TagCondition::Exists),
                immutable_tags: false,
                require_references: false,
            };
            let put = self.submit(Command::PutManifest(put)).await?;
            return put.map(drop).map_err(|_| Error::ManifestUnknown);
        }
        Ok(())
    }

    /// Extends the protection of everything that a push has uploaded so far, after a long upload.
    pub(crate) fn upload_finished(&self, repository: &RepositoryName, began_ms: u64) -> Result<(), Error> {
        let (now_ms, pause) = (self.runtime.clock.unix_ms(), millis(push_pause(&self.settings)));
        if now_ms.saturating_sub(began_ms) < pause / 2 {
            return Ok(());
        }
        let since_ms = began_ms.saturating_sub(pause);
        self.wanted.renew(repository, since_ms, now_ms);
        let view = self.view()?;
        for unused in view.unused_in(ReferenceKind::Blob, repository, PAGE)? {
            if unused.cause == UnusedCause::Pushed && unused.since_ms >= since_ms {
                self.wanted.want(repository, &unused.digest, now_ms);
            }
        }
        Ok(())
    }
}

/// One run of garbage collection.
struct Run<'a> {
    inner: &'a Arc<Inner>,
    wait: Wait,
    until: Option<Duration>,
    now_ms: u64,
    /// The begin of the open uploads, by repository.
    uploads: HashMap<RepositoryName, Vec<u64>>,
    inquiry: Inquiry,
    /// Removed manifests that have signature tags.
    signed: BTreeMap<RepositoryName, HashSet<Digest>>,
    done: Collected,
}

impl<'a> Run<'a> {
    async fn new(inner: &'a Arc<Inner>, wait: Wait, until: Option<Duration>) -> Result<Self, Error> {
        inner.synchronize_uses().await?;
        let now_ms = inner.runtime.clock.unix_ms();
        let mut uploads: HashMap<_, Vec<u64>> = HashMap::new();
        for upload in inner.blobs.uploads().await? {
            // `gc --now` does not wait for uploads that receive nothing.
            let idle_ms = now_ms.saturating_sub(upload.touched_ms);
            if wait == Wait::Full || idle_ms < millis(push_pause(&inner.settings)) {
                uploads.entry(upload.repository).or_default().push(upload.begun_ms);
            }
        }
        let (inquiry, signed, done) = (Inquiry::default(), BTreeMap::new(), Collected::default());
        Ok(Self { inner, wait, until, now_ms, uploads, inquiry, signed, done })
    }

    fn is_over(&self) -> bool {
        self.until.is_some_and(|until| self.inner.runtime.clock.monotonic() >= until)
            || self.inner.stopping().is_requested()
    }

    /// Goes through the list once; returns the number of removed entries.
    async fn remove_unused(&mut self, kind: ReferenceKind) -> Result<usize, Error> {
        let (mut removed, mut after) = (0, None::<Unused>);
        while !self.is_over() {
            let last = after.as_ref().map(|last| (&last.repository, &last.digest));
            let page = self.inner.view()?.unused(kind, last, PAGE)?;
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
                removed += self.remove_all(due).await?;
            }
            match page.into_iter().next_back() {
                Some(last) => after = Some(last),
                None => break,
            }
        }
        Ok(removed)
    }

    /// Whether an entry is due, also according to the uses on other members.
    async fn has_expired(&mut self, unused: &Unused) -> Result<bool, Error> {
        let (inner, Unused { repository, digest, .. }) = (self.inner, unused);
        let is_due = self.is_due(unused, 0);
        if !is_due || unused.kind == ReferenceKind::Blob {
            return Ok(is_due);
        }
        let last_use = || inner.use_log.last_use(&inner.view()?, repository, digest);
        if !self.is_due(unused, last_use()?) {
            return Ok(false);
        }
        // Deleted images and replaced objects do not wait for absent members, or nobody could free a full disk.
        let was_deleted = unused.cause == UnusedCause::Released || is_bucket(repository);
        if was_deleted || inner.view()?.keeper(repository, digest)?.is_some() {
            return Ok(true);
        }
        Ok(self.inquiry.gather(inner, repository).await && self.is_due(unused, last_use()?))
    }

    fn note_removed(&mut self, repository: RepositoryName, digest: Digest) -> Result<(), Error> {
        self.done.manifests += 1;
        let view = self.inner.view()?;
        for tag in signature_tags(&digest) {
            if view.tag(&repository, &tag)?.is_some() {
                self.signed.entry(repository).or_default().insert(digest);
                break;
            }
        }
        Ok(())
    }

    /// Whether the grace period is over and no push can rely on it.
    fn is_due(&self, unused: &Unused, pulled_ms: u64) -> bool {
        let settings = &self.inner.settings;
        let pause_ms = millis(push_pause(settings));
        let Some(due_ms) = due_ms(settings, unused, pulled_ms) else { return false };
        let graceful = unused.kind == ReferenceKind::Blob || unused.cause == UnusedCause::Released;
        let wanted_ms = self.inner.wanted.last(&unused.repository, &unused.digest);
        let pushed_ms = if unused.cause == UnusedCause::Pushed { unused.since_ms } else { 0 };
        let by_push_ms = wanted_ms.max(pushed_ms);
        let is_time = match self.wait {
            Wait::None if graceful => by_push_ms == 0 || by_push_ms + pause_ms <= self.now_ms,
            _ => due_ms <= self.now_ms,
        };
        // An upload that began within the pause may belong to the same push.
        let belongs_to = |began_ms: &u64| by_push_ms > 0 && *began_ms <= by_push_ms + pause_ms;
        is_time && !self.uploads.get(&unused.repository).is_some_and(|began| began.iter().any(belongs_to))
    }

    /// Removes the entries that are still unused according to the ledger; returns their number.
    async fn remove_all(&mut self, due: Vec<Unused>) -> Result<usize, Error> {
        let settings = &self.inner.settings;
        let since_last = match self.wait {
            Wait::Full => settings.gc_grace,
            Wait::None => push_pause(settings),
        };
        let until_ms = self.now_ms.saturating_sub(millis(since_last));
        let (view, wanted) = (self.inner.view()?, &self.inner.wanted);
        let is_used = |Unused { repository, digest, kind, .. }: &Unused| -> Result<bool, Error> {
            Ok(match kind {
                ReferenceKind::Blob => view.referenced_by(repository, digest)?.is_some(),
                ReferenceKind::Manifest => view.keeper(repository, digest)?.is_some(),
            })
        };
        let used = due.iter().map(is_used).collect::<Result<Vec<_>, _>>()?;
        drop(view);
        // What is used again is only taken off the list, so it exists for everybody meanwhile.
        let due: Vec<Unused> = due
            .into_iter()
            .zip(used)
            .filter(|(unused, is_used)| {
                *is_used || wanted.begin_removal(&unused.repository, &unused.digest, until_ms)
            })
            .map(|(unused, _)| unused)
            .collect();
        let removing = due.iter().map(|unused| {
            let Unused { repository, digest, kind, since_ms, .. } = unused.clone();
            self.inner.submit(Command::RemoveUnused { repository, digest, kind, since_ms })
        });
        let answers = join_all(removing).await;
        due.iter().for_each(|unused| wanted.end_removal(&unused.repository, &unused.digest));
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
        Ok(removed)
    }

    /// Deletes the files of blobs that no repository has.
    async fn remove_files(&mut self) -> Result<(), Error> {
        let mut after = None;
        let mut groups: Vec<Vec<Digest>> = vec![Vec::new(); FILE_LOCKS];
        loop {
            let page = self.inner.view()?.orphans(after.as_ref(), PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.digest.clone());
            for loose in page.into_iter().filter(|loose| self.is_loose(loose)) {
                groups[file_group(&loose.digest)].push(loose.digest);
            }
        }
        for group in groups {
            for digests in group.chunks(FILES_AT_ONCE) {
                if self.is_over() {
                    return Ok(());
                }
                self.remove_group(digests).await?;
            }
        }
        Ok(())
    }

    /// Whether the file of a blob without a repository may be deleted.
    fn is_loose(&self, loose: &OrphanBlob) -> bool {
        let wait = match self.wait {
            Wait::Full => self.inner.settings.gc_grace,
            // It may be content of a source that restricts access, which a client is still reading.
            Wait::None if loose.expected => push_pause(&self.inner.settings),
            Wait::None => Duration::ZERO,
        };
        loose.since_ms + millis(wait) <= self.now_ms
    }

    /// Deletes files of one group that are still orphans.
    async fn remove_group(&mut self, digests: &[Digest]) -> Result<(), Error> {
        let _alone = self.inner.file_lock(&digests[0]).write().await;
        let view = self.inner.view()?;
        let mut loose = Vec::new();
        for digest in digests {
            if view.orphan(digest)?.is_some_and(|entry| self.is_loose(&entry)) {
                loose.push(digest.clone());
            }
        }
        drop(view);
        self.done.bytes += self.inner.blobs.delete(&loose).await?;
        let forgetting = loose.iter().map(|digest| {
            self.inner.note_present(digest);
            self.inner.submit(Command::ForgetBlob { digest: digest.clone() })
        });
        for forgotten in join_all(forgetting).await {
            forgotten??;
            self.done.files += 1;
        }
        Ok(())
    }
}

/// When unused content is removed, in milliseconds since 1970; `None` if never.
pub(crate) fn due_ms(settings: &Settings, unused: &Unused, pulled_ms: u64) -> Option<u64> {
    let wait = match (unused.kind, unused.cause) {
        (ReferenceKind::Blob, _) | (_, UnusedCause::Released) => settings.gc_grace,
        (ReferenceKind::Manifest, UnusedCause::Pushed | UnusedCause::TagMoved) => {
            settings.gc_untagged_after?
        }
    };
    Some(unused.since_ms.max(pulled_ms) + millis(wait))
}

/// The difference between the wall clock and the monotonic clock.
fn offset_ms(runtime: &Runtime) -> u64 {
    runtime.clock.unix_ms().saturating_sub(millis(runtime.clock.monotonic()))
}

/// How long a push may pause between two requests; at most `gc.grace`.
fn push_pause(settings: &Settings) -> Duration {
    settings.gc_grace.min(PUSH_PAUSE_MAX)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
