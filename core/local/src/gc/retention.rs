//! Removes the tags that a retention rule (`keep.rs`) does not keep.
//!
//! The node may be a member of a cluster, whose nodes share one metadata database, or of a swarm, whose nodes exchange
//! changes. A signature tag, such as `sha256-HEX.sig`, attaches a signature to an image.
//!
//! A tag is removed only if there is no reason to keep it. Missing information from another member is such a reason.
//! Three measures ensure this:
//!
//! 1. The rule is first evaluated with what this node knows. If that would remove a tag, the other members are asked
//!    for their pushes, pulls and containers, and the rule is evaluated again.
//! 2. If a member is unreachable, the rule is evaluated for the time at which that member last reported.
//! 3. A removal names the push that was evaluated, so it does nothing to a tag that has been pushed again.
//!
//! Example: a rule keeps what was pulled within 7 days. A tag was last pulled on the 1st, and a member has been away
//! since the 5th. On the 10th the tag stays: on the 5th its pull was four days old, and the member may know of a later
//! pull.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{Command, Member, NameChange, Stamp, TagCondition};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::Job;
use futures_util::future::join_all;

use super::millis;
use super::uses::{Inquiry, UseTracker};
use crate::actor::Actor;
use crate::checked::Freshness;
use crate::error::Error;
use crate::fetch::Fetch;
use crate::keep::{ELSEWHERE, RUNS, RetentionFacts, UNCONFIRMED, dated_tags};
use crate::settings::StorageSettings;
use crate::signature_tag::signature_subject;
use crate::statistics::Content;
use crate::storage::LocalStorage;

pub use crate::keep::{EvaluatedTag, Keep, RepositoryRules, Retention};

/// The number of tags that are removed concurrently, so that their removals share disk syncs.
const AT_ONCE: usize = 64;

/// The maximum time by which a swarm member backdates the removal of a tag.
///
/// Backdating lets a push on an unreachable member win against the removal. It is limited because a tombstone
/// may be removed 90 days after its date.
const BACKDATED_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The result of pruning a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Tags that were removed, or would be with `dry_run`.
    pub removed: Vec<Tag>,
    /// The number of tags that are kept.
    pub kept: u64,
    /// Those of them that stay only because their image runs, each with the number of machines.
    pub running: Vec<(Tag, usize)>,
}

/// Removes the tags that a retention rule does not keep.
#[derive(Clone)]
pub struct Pruner {
    pub(super) local: Arc<LocalStorage>,
    pub(super) uses: Arc<UseTracker>,
    pub(super) fetcher: Arc<dyn Fetch>,
    pub(super) job: Job,
}

impl Pruner {
    /// Removes the tags that `keep` does not keep. The caller must have fetched the tags of the other members.
    pub async fn prune(
        &self,
        repository: &RepositoryName,
        keep: Keep,
        dry_run: bool,
    ) -> Result<Pruned, Error> {
        if !dry_run {
            self.local.writable()?;
        }
        if !self.local.view()?.repository_exists(repository)? {
            return Err(Error::NameUnknown);
        }
        let rules = RepositoryRules::only(keep);
        self.local.fleet.refresh().await?;
        let mut evaluated = self.evaluate(repository, rules.clone(), HashSet::new(), u64::MAX).await?;
        if self.fetch_absent_images(repository, &evaluated).await {
            evaluated = self.evaluate(repository, rules, HashSet::new(), u64::MAX).await?;
        }
        self.keep_signatures_of_others(repository, &mut evaluated, &mut Inquiry::default()).await?;
        let (kept, expired_tags): (Vec<_>, Vec<_>) =
            evaluated.into_iter().partition(|evaluated| evaluated.kept.is_some());
        let mut pruned = Pruned { kept: kept.len() as u64, ..Pruned::default() };
        for EvaluatedTag { tag, digest, .. } in
            kept.into_iter().filter(|evaluated| evaluated.kept == Some(RUNS))
        {
            let machines = self.local.fleet.machines_of(&self.local.view()?, repository, &digest)?;
            pruned.running.push((tag, machines.len()));
        }
        if dry_run {
            pruned.removed = expired_tags.into_iter().map(|evaluated| evaluated.tag).collect();
            return Ok(pruned);
        }
        let this = self.clone();
        let repository = repository.clone();
        let removing = async move { this.remove_tags(&repository, expired_tags, Actor::note_deleted).await };
        pruned.removed = self.local.detached("prune", removing).await?;
        Ok(pruned)
    }

    /// Fetches the manifests that only other members have, without which it is unknown whether their images run.
    /// Returns whether there were any.
    async fn fetch_absent_images(&self, repository: &RepositoryName, tags: &[EvaluatedTag]) -> bool {
        let absent = tags.iter().filter(|evaluated| evaluated.kept == Some(ELSEWHERE));
        let images = BTreeSet::from_iter(absent.map(|evaluated| &evaluated.digest));
        for image in &images {
            // The tags of an image that cannot be fetched stay.
            let _ = self.local.fetch_manifests_of(&self.fetcher, repository, image).await;
            self.job.advance(0);
        }
        !images.is_empty()
    }

    fn rules_of(&self, repository: &RepositoryName) -> RepositoryRules {
        self.local.settings().rules_of(repository, self.fetcher.is_mirrored(repository))
    }

    /// The tags that the settings `other` would remove but the current settings keep. The caller must have fetched
    /// the tags of the other members.
    pub async fn further_expiring(
        &self,
        repository: &RepositoryName,
        other: Arc<StorageSettings>,
    ) -> Result<Vec<Tag>, Error> {
        self.uses.synchronize().await?;
        self.local.fleet.load().await?;
        let this = self.clone();
        let repository = repository.clone();
        let work = move || {
            let expiring = |settings: &StorageSettings| -> Result<BTreeSet<Tag>, Error> {
                let rules = settings.rules_of(&repository, this.fetcher.is_mirrored(&repository));
                if rules.is_empty() {
                    return Ok(BTreeSet::new());
                }
                let tags =
                    evaluate(&this, settings, &repository, &rules, &HashSet::new(), u64::MAX)?.into_iter();
                Ok(tags
                    .filter(|evaluated| matches!(evaluated.kept, None | Some(ELSEWHERE)))
                    .map(|evaluated| evaluated.tag)
                    .collect())
            };
            Ok(Vec::from_iter(&expiring(&other)? - &expiring(&this.local.settings())?))
        };
        self.local.runtime.blocking("retention", work).await?
    }

    /// The tags that the rule of a repository does not keep, as far as this node knows.
    pub async fn expiring(&self, repository: &RepositoryName) -> Result<Vec<Tag>, Error> {
        let rules = self.rules_of(repository);
        if rules.is_empty() {
            return Ok(Vec::new());
        }
        let tags = self.evaluate(repository, rules, HashSet::new(), u64::MAX).await?.into_iter();
        Ok(tags.filter(|evaluated| evaluated.kept.is_none()).map(|evaluated| evaluated.tag).collect())
    }

    /// Whether the rule of a repository would remove `tag` if the tag were added with the push time `pushed_ms` and
    /// never pulled. Blocks the thread.
    pub fn would_expire(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        pushed_ms: u64,
    ) -> Result<bool, Error> {
        if self.local.settings().is_immutable(repository, tag) {
            return Ok(false);
        }
        let others = dated_tags(&self.local.view()?.for_job(&self.job), repository)?;
        Ok(self.rules_of(repository).would_remove(
            &others,
            tag,
            pushed_ms,
            self.local.runtime.clock.unix_ms(),
        ))
    }

    /// Applies the retention rules to the repositories after the cursor `after`, and advances the cursor.
    ///
    /// Adds the number of removed tags to `removed`. Stops early at the monotonic time `until`. Returns whether the
    /// last repository was reached.
    pub(super) async fn apply_retention(
        &self,
        until: Option<Duration>,
        after: &mut Option<RepositoryName>,
        inquiry: &mut Inquiry,
        removed: &mut u64,
    ) -> Result<bool, Error> {
        if self.local.settings().retention_rules().next().is_none() {
            return Ok(true);
        }
        let total = self.local.view()?.totals()?.repositories;
        self.job.begin_step("repositories checked for retention", after.is_none().then_some(total));
        loop {
            let next = self.local.view()?.repositories(after.as_ref().map(RepositoryName::as_str), 1)?.pop();
            let Some(repository) = next else { return Ok(true) };
            *removed += self.expire_tags(&repository, HashSet::new(), inquiry).await?;
            self.job.advance(1);
            *after = Some(repository);
            let is_late = until.is_some_and(|until| self.local.runtime.clock.monotonic() >= until);
            if is_late || self.local.stopping().is_requested() {
                return Ok(false);
            }
            // Yield, because nothing else is awaited for a repository without a rule.
            tokio::task::yield_now().await;
        }
    }

    /// Applies the rule of a repository; returns the number of removed tags. `collected` are manifests that were just
    /// removed from the repository.
    pub(super) async fn expire_tags(
        &self,
        repository: &RepositoryName,
        collected: HashSet<Digest>,
        inquiry: &mut Inquiry,
    ) -> Result<u64, Error> {
        let mut expired_tags = self.evaluate_rule(repository, collected, inquiry).await?;
        expired_tags.retain(|evaluated| evaluated.kept.is_none());
        // The tags of a mirror are not reported: they are only copies.
        let observer =
            if self.fetcher.is_mirrored(repository) { None } else { self.local.expiry_observer.get() };
        let report = |tags: &[Tag]| {
            if let Some(observer) = observer {
                observer(repository, tags);
            }
        };
        Ok(self.remove_tags(repository, expired_tags, report).await?.len() as u64)
    }

    /// Evaluates the rule of a repository. The other members are asked only if this node's own information would remove
    /// a tag.
    pub(super) async fn evaluate_rule(
        &self,
        repository: &RepositoryName,
        collected: HashSet<Digest>,
        inquiry: &mut Inquiry,
    ) -> Result<Vec<EvaluatedTag>, Error> {
        if self.fetcher.names().leaves_retention_to_others(repository)
            && !self.fetcher.is_mirrored(repository)
        {
            return Ok(Vec::new());
        }
        let rules = self.rules_of(repository);
        if rules.is_empty() {
            return self.orphaned_signatures(repository, collected, inquiry).await;
        }
        let mut tags = self.evaluate(repository, rules.clone(), collected.clone(), u64::MAX).await?;
        if tags.iter().all(|evaluated| !matches!(evaluated.kept, None | Some(RUNS))) {
            return Ok(tags);
        }
        inquiry.learn_containers(&self.local).await?;
        let mut known_until_ms = u64::MAX;
        if rules.counts_pulls() {
            known_until_ms = inquiry.known_until_ms(&self.uses, repository).await;
        }
        // Keep all tags if a member has never reported its pulls (0), or if removals are paused.
        if known_until_ms == 0 || !self.may_expire(repository, inquiry).await {
            for evaluated in &mut tags {
                evaluated.kept.get_or_insert(UNCONFIRMED);
            }
            return Ok(tags);
        }
        let mut tags = self.evaluate(repository, rules, collected, known_until_ms).await?;
        self.keep_signatures_of_others(repository, &mut tags, inquiry).await?;
        Ok(tags)
    }

    /// For a repository without a rule, evaluates only the signature tags of the `collected` images. Other signature
    /// tags may belong to images that are stored elsewhere.
    async fn orphaned_signatures(
        &self,
        repository: &RepositoryName,
        collected: HashSet<Digest>,
        inquiry: &mut Inquiry,
    ) -> Result<Vec<EvaluatedTag>, Error> {
        if collected.is_empty()
            || self.fetcher.is_mirrored(repository)
            || !self.may_expire(repository, inquiry).await
        {
            return Ok(Vec::new());
        }
        let mut tags =
            self.evaluate(repository, RepositoryRules::default(), collected.clone(), u64::MAX).await?;
        tags.retain(|evaluated| evaluated.image.as_ref().is_some_and(|image| collected.contains(image)));
        self.keep_signatures_of_others(repository, &mut tags, inquiry).await?;
        Ok(tags)
    }

    /// Fetches the other members' tags of a repository, and returns whether tags may be removed now. If not, records
    /// the reason in `inquiry`.
    async fn may_expire(&self, repository: &RepositoryName, inquiry: &mut Inquiry) -> bool {
        let problem = if self.local.membership().is_some_and(|membership| !membership.shares_retention()) {
            "retention is paused until all members are known to have the same rules"
        } else if self.fetcher.names().look_up_tags(repository).await != Ok(Freshness::Current) {
            // Pause, because a deletion by an isolated member would override a newer push of the same tag.
            "retention is paused while no other member answers, or their tags are still arriving"
        } else {
            return true;
        };
        inquiry.problem.get_or_insert_with(|| problem.to_owned());
        false
    }

    /// In a swarm, keeps the signature tags of images that another member may still have.
    async fn keep_signatures_of_others(
        &self,
        repository: &RepositoryName,
        tags: &mut [EvaluatedTag],
        inquiry: &mut Inquiry,
    ) -> Result<(), Error> {
        if self.local.view()?.member()?.is_none() || self.fetcher.is_mirrored(repository) {
            return Ok(());
        }
        for evaluated in tags {
            let (None, Some(subject)) = (evaluated.kept, signature_subject(&evaluated.tag)) else { continue };
            // A member that is only a cache hands pushed images over to the others. So an absent cache cannot be the
            // only member with the image, provided that it was still connected after the push.
            let pushed_until_ms = evaluated.changed_ms + millis(self.local.settings.gc_grace);
            let away = inquiry.gather(&self.uses, repository).await.err();
            let is_handed_over =
                away.is_none_or(|away| away.are_caches && away.known_until_ms > pushed_until_ms);
            let is_gone = is_handed_over && self.fetcher.lacks_manifest(repository, &subject).await;
            if !is_gone {
                evaluated.kept = Some("its image may be on other members");
            }
        }
        Ok(())
    }

    /// Evaluates `rules` on a blocking thread. The pushes and pulls of all members are known until `until_ms`;
    /// `u64::MAX` means that none are assumed to be missing.
    async fn evaluate(
        &self,
        repository: &RepositoryName,
        rules: RepositoryRules,
        collected: HashSet<Digest>,
        until_ms: u64,
    ) -> Result<Vec<EvaluatedTag>, Error> {
        self.uses.synchronize().await?;
        self.local.fleet.load().await?;
        let this = self.clone();
        let repository = repository.clone();
        let work = move || evaluate(&this, &this.local.settings(), &repository, &rules, &collected, until_ms);
        self.local.runtime.blocking("retention", work).await?
    }

    /// Removes tags unless they were changed meanwhile; returns the removed tags. `report` gets them batch by batch,
    /// even if a later batch fails.
    async fn remove_tags(
        &self,
        repository: &RepositoryName,
        expired_tags: Vec<EvaluatedTag>,
        report: impl Fn(&[Tag]),
    ) -> Result<Vec<Tag>, Error> {
        let is_mirrored = self.fetcher.is_mirrored(repository);
        // This node's identity in its swarm. `None` outside a swarm and for a mirror, whose tags are only copies.
        let member = if is_mirrored { None } else { self.local.view()?.member()? };
        let mut removed = Vec::new();
        let deletion = Actor::deleting_at(self.local.runtime.clock.unix_ms()).admitted();
        for batch in expired_tags.chunks(AT_ONCE) {
            let _admission = self.local.admit(repository).await?;
            // Lock out concurrent pushes of tags. No lock is needed in a swarm, where the later change wins, or for a
            // mirror, which gets no pushes.
            let _expiring =
                if member.is_none() && !is_mirrored { Some(self.local.expiry.write().await) } else { None };
            let tags = batch.iter().map(|expired| expired.tag.clone()).collect();
            // In a cluster, mark the tags, so that a repeated push on another member waits for their removal.
            let mark = if is_mirrored { None } else { self.local.mark_expiring(repository, tags).await? };
            let removing = batch.iter().map(|expired| async move {
                match member {
                    Some(member) => {
                        self.expire_in_swarm(member, repository, &expired.tag, expired.changed_ms).await
                    }
                    None => self.expire(repository, expired, is_mirrored).await,
                }
            });
            let batch_start = removed.len();
            let mut failure = None;
            for (expired, result) in batch.iter().zip(deletion.clone().run(join_all(removing)).await) {
                match result {
                    Ok(()) => {
                        tracing::info!(%repository, tag = %expired.tag, digest = %expired.digest, "retention removed a tag");
                        removed.push(expired.tag.clone());
                    }
                    // The tag was pushed again or removed meanwhile.
                    Err(Error::TagChanged | Error::ManifestUnknown) => {}
                    Err(error) => {
                        failure.get_or_insert(error);
                    }
                }
            }
            if removed.len() > batch_start {
                report(&removed[batch_start..]);
            }
            if let Some(error) = failure {
                return Err(error);
            }
            if let Some(mark) = mark {
                self.local.unmark(mark).await?;
            }
            // Show that the job is alive, without counting progress.
            self.job.advance(0);
        }
        Ok(removed)
    }

    /// Deletes a tag unless it was pushed since it was evaluated.
    async fn expire(
        &self,
        repository: &RepositoryName,
        expired: &EvaluatedTag,
        is_mirrored: bool,
    ) -> Result<(), Error> {
        let EvaluatedTag { tag, digest, since_ms, .. } = expired;
        if self.local.view()?.tagged_since(repository, tag, digest)? != *since_ms {
            return Err(Error::TagChanged);
        }
        let only_if = Some(TagCondition::MatchOneOf(vec![digest.clone()]));
        self.local.delete_tag(self.fetcher.names(), repository, tag, only_if, is_mirrored).await
    }

    /// Deletes a tag with a timestamp just after its last change, `changed_ms`. Unlike a user's deletion, this deletion
    /// overrides no later push.
    async fn expire_in_swarm(
        &self,
        Member { node, accounts }: Member,
        repository: &RepositoryName,
        tag: &Tag,
        changed_ms: u64,
    ) -> Result<(), Error> {
        self.local.writable()?;
        let name = Reference::Tag(tag.clone());
        let _announced = self.fetcher.names().before_change(repository, vec![name.clone()], None).await?;
        let earliest_ms = self.local.runtime.clock.unix_ms().saturating_sub(millis(BACKDATED_MAX));
        let stamp = Stamp { time_ms: earliest_ms.max(changed_ms + 1), node };
        let change = NameChange {
            repository: repository.clone(),
            name,
            target: None,
            stamp,
            accounts,
            signature: None,
            last_target: None,
        };
        if self.local.submit(Command::MergeChanges { changes: vec![change] }).await??.is_empty() {
            return Err(Error::TagChanged);
        }
        self.local.statistics.delete(Content::Tag);
        self.fetcher.names().deleted(repository).await;
        Ok(())
    }
}

/// Evaluates the tags of a repository with what this node knows.
fn evaluate(
    pruner: &Pruner,
    settings: &StorageSettings,
    repository: &RepositoryName,
    rules: &RepositoryRules,
    collected: &HashSet<Digest>,
    until_ms: u64,
) -> Result<Vec<EvaluatedTag>, Error> {
    let local = &*pruner.local;
    let view = local.view()?.for_job(&pruner.job);
    let mut tags = rules.evaluate(&RetentionFacts {
        view: &view,
        repository,
        collected,
        now_ms: local.runtime.clock.unix_ms().min(until_ms),
        until_ms,
        grace: local.settings.gc_grace,
        is_immutable: &|tag| settings.is_immutable(repository, tag),
        last_pull: &|image| pruner.uses.log.last_pull(&view, repository, image),
    })?;
    if local.fleet.is_empty()? {
        return Ok(tags);
    }
    let is_of_swarm = view.member()?.is_some() && !pruner.fetcher.is_mirrored(repository);
    for evaluated in tags.iter_mut().filter(|evaluated| evaluated.kept.is_none()) {
        if local.fleet.runs(&view, repository, &evaluated.digest)? {
            evaluated.kept = Some(RUNS);
        } else if is_of_swarm && view.manifest_head(repository, &evaluated.digest)?.is_none() {
            // A machine may know the image only by a digest that its manifest lists.
            evaluated.kept = Some(ELSEWHERE);
        }
    }
    Ok(tags)
}
