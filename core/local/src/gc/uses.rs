//! Tracks the uses of images across all members of a swarm or cluster, for content that expires some time after its
//! last use.
//!
//! A node records a use before it answers the client, and announces the use to other members so that the record
//! outlives the node. Before a node deletes expired content, it asks all members for their uses. If a member does not
//! answer, the node deletes only what had expired when that member last answered.
//!
//! A node records uses first in its use log, which is a local file, and later in the ledger (the metadata database).

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::command::PULLS_MAX;
use dockless_meta::{Command, Keeper, is_object_tag};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::{Lru, timeout};
use futures_util::future::join;
use parking_lot::Mutex;

use super::pulled::RecentPulls;
use super::use_log::UseLog;
use crate::error::Error;
use crate::page::scan;
use crate::storage::LocalStorage;

pub use super::use_log::mark_uses_unknown;
pub use crate::jobs::{Uses, UsesUnavailable};

/// How long a pull waits until its use is recorded and announced. A stalled disk or member must not stop pulls.
const RECORDED_WITHIN: Duration = Duration::from_secs(1);

/// The maximum number of manifests in a report, which keeps it below the 8 MiB of a response between members.
const REPORTED_MAX: usize = 40_000;

/// The number of manifests whose exact last use is remembered, about 2 MB.
const LATEST_MAX: usize = 10_000;

/// A member whose clock seems to be behind by more than this has a wrong clock, not a slow connection.
const CLOCK_BEHIND_MAX_MS: u64 = 60_000;

/// Records the uses of manifests, and exchanges them with the other members.
pub struct UseTracker {
    local: Arc<LocalStorage>,
    /// The times of use.
    pub log: UseLog,
    recent_pulls: RecentPulls,
    /// The exact times of the latest uses, which decide the order of evictions. The times in the log are coarser.
    pub(super) latest: Lru<Digest, u64>,
    /// Why the latest collection kept content that may have expired.
    paused: Mutex<Option<String>>,
}

/// The results of asking the other members for their uses, kept for one run of garbage collection.
#[derive(Default)]
pub(super) struct Inquiry {
    gathered: HashMap<RepositoryName, Result<(), UsesUnavailable>>,
    /// The members that did not answer, and are not asked again.
    failed: HashSet<String>,
    has_learned_containers: bool,
    /// The first reason why this run keeps content that may have expired.
    pub(super) problem: Option<String>,
}

impl Inquiry {
    /// Gathers the uses in a repository, once.
    pub(super) async fn gather(
        &mut self,
        uses: &UseTracker,
        repository: &RepositoryName,
    ) -> Result<(), UsesUnavailable> {
        if let Some(gathered) = self.gathered.get(repository) {
            return gathered.clone();
        }
        let mut gathered = Ok(());
        for members in uses.local.jobs.groups() {
            gathered = gathered.and(members.gather_uses(repository, &mut self.failed).await);
        }
        if let Err(error) = &gathered {
            self.problem.get_or_insert_with(|| {
                format!("{error}, so images that it may have pulled are kept: start, upgrade or remove it")
            });
        }
        self.gathered.insert(repository.clone(), gathered.clone());
        gathered
    }

    /// Like [`Inquiry::gather`]. Returns the time until which the uses of all members are known; `u64::MAX` if all
    /// members have answered.
    pub(super) async fn known_until_ms(&mut self, uses: &UseTracker, repository: &RepositoryName) -> u64 {
        match self.gather(uses, repository).await {
            Ok(()) => u64::MAX,
            Err(error) => error.known_until_ms,
        }
    }

    /// Brings the reports of containers up to date, once. The last report of an absent member still counts.
    pub(super) async fn learn_containers(&mut self, local: &LocalStorage) -> Result<(), Error> {
        if !self.has_learned_containers {
            local.fleet.refresh().await?;
            self.has_learned_containers = true;
        }
        Ok(())
    }

    /// Keeps the outcome for [`UseTracker::problem`].
    pub(super) fn report(self, uses: &UseTracker) {
        let mut paused = uses.paused.lock();
        if let Some(problem) = self.problem.as_ref()
            && *paused != self.problem
        {
            tracing::warn!("{problem}");
        }
        *paused = self.problem;
    }
}

impl UseTracker {
    pub(super) fn new(local: Arc<LocalStorage>) -> Self {
        let log = UseLog::new(&local.settings);
        let recent_pulls = RecentPulls::default();
        Self { local, log, recent_pulls, latest: Lru::new(LATEST_MAX), paused: Mutex::default() }
    }

    /// Why retention by use is paused, if it is.
    pub fn problem(&self) -> Option<String> {
        self.paused.lock().clone()
    }

    /// The uses of a repository's manifests, for another member.
    pub async fn list(self: &Arc<Self>, repository: &RepositoryName) -> Result<Uses, Error> {
        self.synchronize().await?;
        let this = self.clone();
        let repository = repository.clone();
        self.local.runtime.blocking("list uses", move || this.list_uses(&repository)).await?
    }

    /// Adds the uses that another member has seen.
    pub async fn merge(self: &Arc<Self>, repository: &RepositoryName, mut uses: Uses) -> Result<(), Error> {
        let now_ms = self.local.runtime.clock.unix_ms();
        // If the member's clock is far behind, move its times forward by the difference.
        let behind_ms = now_ms.saturating_sub(uses.now_ms);
        let behind_ms = if behind_ms > CLOCK_BEHIND_MAX_MS { behind_ms } else { 0 };
        for (_, at_ms) in &mut uses.manifests {
            *at_ms = at_ms.saturating_add(behind_ms).min(now_ms);
        }
        uses.unknown_until_ms = uses.unknown_until_ms.min(now_ms);
        self.log.merge(repository, uses.unknown_until_ms, uses.manifests);
        self.synchronize().await
    }

    /// Records that earlier uses are unknown, so that nothing expires merely because its uses were lost.
    pub async fn note_lost(self: &Arc<Self>) -> Result<(), Error> {
        self.log.mark_unknown(self.local.runtime.clock.unix_ms());
        self.synchronize().await
    }

    /// Records that a client used a manifest. Waits only if the use decides how long the image stays.
    pub async fn note(
        self: &Arc<Self>,
        repository: &RepositoryName,
        reference: &Reference,
        digest: &Digest,
        is_mirrored: impl Fn() -> bool,
    ) {
        self.recent_pulls.note(repository, digest);
        let now_ms = self.local.runtime.clock.unix_ms();
        self.latest.insert(digest.clone(), now_ms);
        // Reads of objects in the object storage are not logged, because retention rules never remove objects.
        let is_object = matches!(reference, Reference::Tag(tag) if is_object_tag(tag));
        if is_object || !self.log.note(repository, digest, now_ms) {
            return;
        }
        let this = self.clone();
        if !self.expires_by_use(repository, digest, is_mirrored()).unwrap_or(true) {
            // Ignore the result: `synchronize` fails only while the node stops.
            self.local.runtime.spawn("record a use", async move { drop(this.synchronize().await) });
            return;
        }
        let uses = Uses { now_ms, unknown_until_ms: 0, manifests: vec![(digest.clone(), now_ms)] };
        let repository = repository.clone();
        let recording = self.local.detached("record a use", async move {
            let announcing = async {
                for members in this.local.jobs.groups() {
                    members.announce_uses(&repository, &uses).await;
                }
            };
            let (written, ()) = join(this.synchronize(), announcing).await;
            written
        });
        // The task continues after the timeout. Boxed, so that this rare path does not enlarge every pull's future.
        let _ = timeout(&*self.local.runtime.clock, RECORDED_WITHIN, Box::pin(recording)).await;
    }

    /// Whether the last use of a manifest decides how long it stays.
    fn expires_by_use(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        is_mirrored: bool,
    ) -> Result<bool, Error> {
        if self.local.settings().rules_of(repository, is_mirrored).counts_pulls() {
            return Ok(true);
        }
        let view = self.local.view()?;
        Ok(!is_mirrored
            && view.manifest_head(repository, digest)?.is_some()
            && !matches!(view.keeper(repository, digest)?, Some(Keeper::Tag { .. })))
    }

    /// Loads the use log if necessary, and writes its new entries. Concurrent calls share a sync. If the disk is full,
    /// the entries stay in memory, so that garbage collection can still make room.
    pub(crate) async fn synchronize(self: &Arc<Self>) -> Result<(), Error> {
        let this = self.clone();
        self.local
            .detached("write uses", async move {
                let _writing = this.log.writing.lock().await;
                if this.log.is_synchronized() {
                    return Ok(());
                }
                let should_compact = this.log.needs_compaction() && this.note_pulls().await.is_ok();
                let tracker = this.clone();
                let write = move || {
                    let local = &tracker.local;
                    let log = &tracker.log;
                    if should_compact {
                        log.compact(&local.view()?)?;
                    }
                    if let Err(error) = log.synchronize(&*local.runtime.disk, local.runtime.clock.unix_ms()) {
                        tracing::warn!(%error, "cannot write the latest pulls to the disk; they stay in memory");
                    }
                    Ok(())
                };
                this.local.runtime.blocking("write uses", write).await?
            })
            .await
    }

    fn list_uses(&self, repository: &RepositoryName) -> Result<Uses, Error> {
        // Read the log before the ledger, because compaction moves entries from the log to the ledger.
        let (mut unknown_until_ms, mut used_ms) = self.log.entries(repository);
        let view = self.local.view()?;
        for digest in scan(|after, limit| view.manifests(repository, after, limit)) {
            let digest = digest?;
            if let Some(pulled_ms) = view.pulled(repository, &digest)? {
                let at_ms = used_ms.entry(digest).or_default();
                *at_ms = pulled_ms.max(*at_ms);
            }
        }
        let mut manifests: Vec<_> = used_ms.into_iter().collect();
        manifests.sort_unstable_by_key(|(_, at_ms)| Reverse(*at_ms));
        if let Some((_, omitted_ms)) = manifests.get(REPORTED_MAX) {
            unknown_until_ms = unknown_until_ms.max(*omitted_ms);
        }
        manifests.truncate(REPORTED_MAX);
        Ok(Uses { now_ms: self.local.runtime.clock.unix_ms(), unknown_until_ms, manifests })
    }

    /// Stores the latest pulls in the ledger.
    pub async fn note_pulls(&self) -> Result<(), Error> {
        if self.local.settings.read_only {
            return Ok(());
        }
        for manifests in self.recent_pulls.take().chunks(PULLS_MAX) {
            self.local.submit(Command::NotePulls { manifests: manifests.to_vec() }).await??;
        }
        Ok(())
    }
}
