//! Removes old tags and untagged images, by retention rules or on request (`prune`).
//!
//! A registry can consist of several nodes, its *members*. A *holder* is a member that keeps a replica of a repository.
//! Members tell each other about the *uses* of images, such as pulls, because a recent use can protect an image from
//! removal.

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_contents::jobs::RepositoryQuestion;
use dockless_contents::{Contents, Holders, TaggedImage};
use dockless_fetch::{Deletion, Fetcher};
use dockless_local::gc::bin::LocalBin;
use dockless_local::gc::retention::{Pruned, RepositoryRules};
use dockless_local::gc::uses::Uses;
use dockless_local::gc::{COLLECTION_JOB, GarbageCollector, USAGE_JOB};
use dockless_local::{Error, GuessedTimes, Keep, LocalStorage, Retention, StorageSettings};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use serde::{Deserialize, Serialize};

/// Makes a holder prune, and returns the removed manifests and their bytes. The holder continues after the time limit.
const PRUNE: RepositoryQuestion<PruneUntagged, (Vec<Digest>, u64)> =
    RepositoryQuestion::new("prune", Duration::from_secs(600));

/// The number of pruned manifests that one request names.
const PRUNED_PAGE: usize = 1_000;

/// Another member's request to prune. The request gives the sender no additional power, because the holder would
/// accept the same deletions directly from the sender.
#[derive(Serialize, Deserialize)]
struct PruneUntagged {
    unused_for: Duration,
    dry_run: bool,
    /// Manifests that some member has just pruned. They are taken out of the bin first.
    pruned: BTreeSet<Digest>,
}

/// Removes old tags and untagged images from the whole registry, and exchanges the uses of images with other members.
pub struct RetentionRules {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) local_bin: Arc<LocalBin>,
    pub(crate) contents: Arc<Contents>,
    pub(crate) holders: Arc<Holders>,
}

impl RetentionRules {
    /// Sets a callback that receives the tags that the rules delete on this node. Only the first callback is kept.
    pub fn observe(&self, observer: impl Fn(&RepositoryName, &[Tag]) + Send + Sync + 'static) {
        self.local.expiry_observer.get_or_init(|| Box::new(observer));
    }

    /// Removes the tags of a repository that do not meet `keep`; with `dry_run` only lists them.
    pub fn prune<'a>(
        &'a self,
        repository: &'a RepositoryName,
        keep: Keep,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Pruned, Error>> {
        let pruner = self.gc.pruner(&(self.fetcher.clone() as _), self.local.runtime.job(COLLECTION_JOB));
        Box::pin(async move {
            self.contents.repository(repository).await?.complete()?;
            pruner.prune(repository, keep, dry_run).await
        })
    }

    /// Removes the untagged manifests of a repository that were unused for `unused_for`, and their files. A manifest
    /// stays if an index or subject still keeps it.
    ///
    /// With `dry_run`, nothing is removed. Returns the top-level manifests and the number of freed bytes.
    pub fn prune_untagged<'a>(
        &'a self,
        repository: &'a RepositoryName,
        unused_for: Duration,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<(Vec<Digest>, u64), Error>> {
        Box::pin(async move {
            if !dry_run {
                self.local.writable()?;
            }
            let holders = self.holders.others(repository).await;
            let request = PruneUntagged { unused_for, dry_run, pruned: BTreeSet::new() };
            let (mut removed, mut bytes) = self.prune_untagged_on_all(repository, &holders, &request).await?;
            if dry_run || holders.is_empty() {
                return Ok((removed, bytes));
            }
            // A member that has learned of a removal before its own turn has put the image into its bin.
            let mut late = BTreeSet::new();
            for page in removed.chunks(PRUNED_PAGE) {
                let request = PruneUntagged { unused_for, dry_run, pruned: page.iter().cloned().collect() };
                let (more, more_bytes) = self.prune_untagged_on_all(repository, &holders, &request).await?;
                late.extend(more);
                bytes += more_bytes;
            }
            // Those requests have also pruned the manifests that became due meanwhile.
            late.retain(|digest| !removed.contains(digest));
            removed.extend(late);
            Ok((removed, bytes))
        })
    }

    /// Asks every holder, because each member knows the idle times of only the manifests that it stores.
    async fn prune_untagged_on_all(
        &self,
        repository: &RepositoryName,
        holders: &[String],
        request: &PruneUntagged,
    ) -> Result<(Vec<Digest>, u64), Error> {
        let mut answers = Vec::new();
        for holder in holders {
            answers.extend(self.holders.ask(&PRUNE, holder, repository, request).await?);
        }
        if answers.is_empty() {
            // No holder handled the request. `of` lists holders only if this node has no replica to prune itself.
            if !self.holders.of(repository).await.is_empty() {
                return Err(Error::Unavailable(format!(
                    "the members with a replica of {repository} refuse the request: prune on one of them"
                )));
            }
            self.fetcher.names.refresh_list(repository).await?;
        }
        match self.prune_untagged_here(repository, request).await {
            // Only other members have the repository, or its last image has just been pruned.
            Err(Error::NameUnknown) if !answers.is_empty() || !request.pruned.is_empty() => {}
            here => answers.push(here?),
        }
        let mut seen = HashSet::new();
        let bytes = answers.iter().map(|(_, bytes)| bytes).sum();
        let removed = answers.into_iter().flat_map(|(removed, _)| removed);
        Ok((removed.filter(|digest| seen.insert(digest.clone())).collect(), bytes))
    }

    async fn prune_untagged_here(
        &self,
        repository: &RepositoryName,
        request: &PruneUntagged,
    ) -> Result<(Vec<Digest>, u64), Error> {
        let PruneUntagged { unused_for, dry_run, ref pruned } = *request;
        if !pruned.is_empty() {
            self.local_bin.forget_images(repository, pruned, &BTreeSet::new()).await?;
        }
        let gc = self.gc.clone();
        let fetcher = self.fetcher.clone();
        let repository = repository.clone();
        let work =
            async move { gc.prune_untagged(&(fetcher.clone() as _), &repository, unused_for, dry_run).await };
        self.local.detached("prune", work).await
    }

    /// The tags of a repository that would be removed under `other` settings, and are kept under the present ones.
    pub fn further_expiring<'a>(
        &'a self,
        repository: &'a RepositoryName,
        other: &'a Arc<StorageSettings>,
    ) -> BoxFuture<'a, Result<Vec<Tag>, Error>> {
        Box::pin(async move {
            let present = self.local.settings();
            let is_mirrored = self.fetcher.sources.is_mirrored(repository);
            let rules = other.rules_of(repository, is_mirrored);
            let loses_protection =
                present.has_immutable(repository) && present.immutable_tags != other.immutable_tags;
            if rules.is_empty() {
                return Ok(Vec::new());
            }
            let is_same_rule = rules == present.rules_of(repository, is_mirrored);
            if is_same_rule && !loses_protection {
                return Ok(Vec::new());
            }
            self.contents.repository(repository).await?.complete()?;
            let pruner = self.gc.pruner(&(self.fetcher.clone() as _), self.local.runtime.job(USAGE_JOB));
            pruner.further_expiring(repository, other.clone()).await
        })
    }

    /// The tags that the repository's retention rule would remove, as far as this node knows.
    pub(crate) async fn expiring(&self, repository: &RepositoryName) -> Result<Vec<Tag>, Error> {
        let pruner = self.gc.pruner(&(self.fetcher.clone() as _), self.local.runtime.job(USAGE_JOB));
        pruner.expiring(repository).await
    }

    /// Whether retention would remove `tag` if it had been pushed at `pushed_ms`. The repository does not have the tag.
    ///
    /// Unlike the tag's history, this answer is still available after the tag's image was garbage-collected.
    pub async fn would_expire(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        pushed_ms: u64,
    ) -> Result<bool, Error> {
        if self.rules_of(repository).is_empty() {
            return Ok(false);
        }
        let _incomplete = self.fetcher.names.refresh_list(repository).await;
        let pruner = self.gc.pruner(&(self.fetcher.clone() as _), self.local.runtime.job(USAGE_JOB));
        let repository = repository.clone();
        let tag = tag.clone();
        self.local
            .runtime
            .blocking("retention", move || pruner.would_expire(&repository, &tag, pushed_ms))
            .await?
    }

    /// All rules for the tags of a repository. A mirror follows only rules that name its upstream registry.
    #[must_use]
    pub fn rules_of(&self, repository: &RepositoryName) -> RepositoryRules {
        self.local.settings().rules_of(repository, self.fetcher.sources.is_mirrored(repository))
    }

    /// Those of [`RetentionRules::rules_of`] that do not choose tags by a pattern, as one.
    #[must_use]
    pub fn rule_of(&self, repository: &RepositoryName) -> Option<Retention> {
        self.local.settings().retention_of(repository, self.fetcher.sources.is_mirrored(repository))
    }

    /// Sets the lookup that tells which tags have a guessed push time. Retention sorts tags by push time, and
    /// replication has to guess that time when it copies a tag without one.
    pub fn set_guessed_times(&self, times: Weak<dyn GuessedTimes>) {
        let _ = self.local.guessed_times.set(times);
    }

    /// Describes the latest deletion of a tag; `None` if the tag still exists or has no history. `history` lists the
    /// images that the tag has pointed to, the latest first.
    pub fn deletion(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        history: &[TaggedImage],
    ) -> Result<Option<Deletion>, Error> {
        let Some(TaggedImage { digest, until_ms: Some(at_ms), .. }) = history.first() else {
            return Ok(None);
        };
        let has_retention = !self.rules_of(repository).is_empty();
        let times = if has_retention { self.local.guessed_times.get().and_then(Weak::upgrade) } else { None };
        let is_guessed = match times {
            Some(times) => times.is_guessed(repository, tag, digest)?,
            None => false,
        };
        Ok(Some(Deletion { digest: digest.clone(), at_ms: *at_ms, has_retention, is_guessed }))
    }

    /// How long a manifest is kept without a tag; `None` means for ever.
    pub fn untagged_after(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> Result<Option<Duration>, Error> {
        let (view, settings) = (self.local.view()?, self.local.settings());
        dockless_local::gc::untagged_for(&view, &settings, &*self.fetcher, repository, manifest)
    }

    /// Starts to prune for other members.
    pub(crate) fn answer_members(self: &Arc<Self>) {
        PRUNE.answer(&self.local.jobs, self, |this, asker, request| async move {
            match this.prune_untagged_here(&asker.repository, &request).await {
                // Another member has removed the repository's last image.
                Err(Error::NameUnknown) => Ok((Vec::new(), 0)),
                pruned => Ok(pruned?),
            }
        });
    }

    /// When this node last applied the rules to all repositories, in milliseconds since 1970.
    pub fn last_run_ms(&self) -> Option<u64> {
        *self.gc.retention_ms.lock()
    }

    /// Why the latest garbage collection kept content that may have expired.
    pub fn retention_problem(&self) -> Option<String> {
        self.gc.uses.problem()
    }

    /// The uses of a repository's images, as far as this node knows them.
    pub fn uses<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, Result<Uses, Error>> {
        Box::pin(async move { self.gc.uses.list(repository).await })
    }

    /// Records the uses that another member has reported.
    pub fn merge_uses<'a>(
        &'a self,
        repository: &'a RepositoryName,
        uses: Uses,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { self.gc.uses.merge(repository, uses).await })
    }

    /// Marks all images as used now, because a member was removed without passing on the uses that it knew.
    pub fn note_lost_uses(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.gc.uses.note_lost().await })
    }
}
