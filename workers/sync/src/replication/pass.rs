//! Compares tags of the source with their records and with the target, and copies or deletes those that have changed.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{CopyEndpoint, SourceError, signature_subject, signature_tags};

use super::rows::Record;
use super::runner::Runner;
use super::{Direction, lock};
use crate::copy::{Copier, Listed, Options, Plan, Route, unchanged_from};
use crate::local::{LocalRegistry, failed};

/// How often a tag is copied in one pass while others change it.
const ATTEMPTS_MAX: usize = 3;

/// A tag to look at.
pub(super) struct Task {
    pub(super) route: Arc<Route>,
    pub(super) tag: Tag,
    /// Whether it probably needs work. Only then does it count as pending, and is the target asked in any case.
    pub(super) is_due: bool,
}

/// What became of a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Equal,
    Copied,
    Deleted,
    /// The source has no such tag, and the target was left alone.
    Absent,
    /// The target has changed it.
    Kept,
    /// The trust policy refuses it.
    Withheld,
}

/// The outcome of a task, and the record of its tag from now on.
pub(super) struct Done {
    pub(super) outcome: Outcome,
    pub(super) record: Option<Record>,
    pub(super) bytes: u64,
}

impl Done {
    fn without_copy(outcome: Outcome, record: Option<Record>) -> Self {
        Self { outcome, record, bytes: 0 }
    }
}

/// One run of a rule over some or all tags.
pub(super) struct Pass<'a> {
    runner: &'a Runner,
    copier: Copier,
    /// Whether all content is checked at the target, also where nothing has changed.
    is_thorough: bool,
}

impl<'a> Pass<'a> {
    pub(super) fn new(runner: &'a Runner, is_thorough: bool) -> Self {
        let (rule, runtime) = (&runner.rule, &runner.runtime);
        let pushed_ms = (rule.direction == Direction::MoveIn).then(|| runtime.clock.unix_ms());
        let is_push = rule.direction == Direction::Push;
        let local: Arc<dyn CopyEndpoint> =
            Arc::new(LocalRegistry::new(runner.registry.clone(), !is_push, pushed_ms));
        let (source, target) =
            if is_push { (local, rule.remote.clone()) } else { (rule.remote.clone(), local) };
        let options = Options {
            platforms: rule.platforms.clone(),
            bandwidth: rule.bandwidth,
            is_dry_run: false,
            is_target_near: !is_push,
            holders: runner.holders.clone(),
        };
        Self { runner, copier: Copier::new(runtime.clone(), source, target, options), is_thorough }
    }

    fn is_move(&self) -> bool {
        self.runner.rule.direction == Direction::MoveIn
    }

    /// The tasks for all tags that the source has or had, and a sentence for each list that could not be read.
    pub(super) async fn all_tasks(&self) -> (Vec<Task>, Vec<String>) {
        let (runner, images) = (self.runner, &self.runner.rule.images);
        let rows = runner.rows.clone();
        let mut recorded =
            match runner.runtime.blocking("read replicated tags", move || rows.recorded()).await {
                Ok(Ok(recorded)) => recorded,
                Ok(Err(error)) => return (Vec::new(), vec![error.to_string()]),
                Err(lost) => return (Vec::new(), vec![lost.to_string()]),
            };
        let listing = self.copier.list(images).await;
        let (mut tasks, mut failures) = (Vec::new(), BTreeSet::new());
        for Listed { route, mut tags } in listing.repositories {
            let mut known =
                images.inner(&route.from).and_then(|inner| recorded.remove(inner)).unwrap_or_default();
            // Signatures go with their images. A move also takes images that have no other tag.
            tags.retain(|tag| self.is_move() || !is_attachment(tag));
            let mut at_target = None;
            if !known.is_empty() && !self.is_move() {
                match self.copier.target.ask(|target| target.tags(&route.to)).await {
                    Ok(listed) => at_target = Some(listed.into_iter().flatten().collect::<HashSet<_>>()),
                    Err(error) => drop(failures.insert(error.to_string())),
                }
            }
            for tag in tags {
                let is_lost = at_target.as_ref().is_some_and(|listed| !listed.contains(&tag));
                tasks.push(Task { route: route.clone(), is_due: !known.remove(&tag) || is_lost, tag });
            }
            tasks.extend(self.former(&route, known));
        }
        let unlisted: Vec<Option<&RepositoryName>> =
            listing.failures.iter().map(|(name, _)| name.as_ref()).collect();
        for (inner, known) in recorded.into_iter().filter(|_| !unlisted.contains(&None)) {
            let from = images.source(&inner).filter(|from| !unlisted.contains(&Some(from)));
            if let Some(Ok(route)) = from.map(|from| images.route(&from)) {
                tasks.extend(self.former(&Arc::new(route), known));
            }
        }
        failures.extend(listing.failures.iter().map(|(name, error)| match name {
            Some(name) => format!("{name}: {error}"),
            None => error.to_string(),
        }));
        if self.is_move() {
            failures.extend(listing.absent.iter().map(|name| {
                format!("{name}: the repository does not exist; remove it with `dockless settings`")
            }));
        }
        (tasks, failures.into_iter().collect())
    }

    /// The tasks for tags that have a record, but are no longer listed.
    fn former(&self, route: &Arc<Route>, tags: BTreeSet<Tag>) -> Vec<Task> {
        let tags = tags.into_iter().filter(|tag| self.runner.rule.images.has_tag(tag));
        tags.filter(|tag| !self.is_move() && !is_attachment(tag))
            .map(|tag| Task { route: route.clone(), tag, is_due: true })
            .collect()
    }

    /// `None` if somebody changed the tag meanwhile.
    async fn run(&self, task: &Task) -> Result<Option<Done>, SourceError> {
        let (Task { route, tag, .. }, rule) = (task, &self.runner.rule);
        let inner = rule.images.inner(&route.from).unwrap_or_default();
        let record = self.runner.rows.record(inner, tag).map_err(failed)?;
        let Some(digest) = self.at_source(task).await? else {
            return self.pass_on_deletion(task, record).await.map(Some);
        };
        let subject = if self.is_move() { self.copier.subject_of(route, tag).await? } else { None };
        let plan = match self
            .copier
            .plan(route, &Reference::Digest(subject.clone().unwrap_or(digest.clone())))
            .await
        {
            Err(SourceError::Denied(_)) if rule.direction == Direction::Push => {
                return Ok(Some(Done::without_copy(Outcome::Withheld, record)));
            }
            plan => plan?
                .ok_or_else(|| SourceError::Damaged(format!("the source lacks the manifest {digest}")))?,
        };
        let mut new =
            Record { digest: plan.digest().clone(), fingerprint: plan.fingerprint(), moved_ms: None };
        let is_unchanged = record.as_ref().is_some_and(|record| record.fingerprint == new.fingerprint);
        if is_unchanged && !task.is_due && !self.is_thorough && !self.is_move() {
            return Ok(Some(Done::without_copy(Outcome::Equal, record)));
        }
        // The tag of a signature is set with the content of its image.
        let current = if subject.is_some() {
            Some(new.digest.clone())
        } else {
            self.copier.target_tag(route, tag).await?
        };
        let is_tagged = current.as_ref() == Some(&new.digest);
        // What has arrived in a move and is missing now, such as a signature, was deleted on purpose.
        if is_tagged && is_unchanged && (!self.is_thorough || self.is_move()) {
            return Ok(Some(Done::without_copy(Outcome::Equal, record)));
        }
        if !is_tagged && self.must_keep(task, &plan, current.as_ref(), record.as_ref()).await? {
            return Ok(Some(Done::without_copy(Outcome::Kept, Some(new))));
        }
        // Clients may push single platforms here, so only another registry's index counts as damaged.
        if !is_tagged
            && rule.direction != Direction::Push
            && let Some(missing) = plan.missing.first()
        {
            let why = format!("the source lacks the platform {missing}; `dockless copy` takes the others");
            return Err(SourceError::Damaged(why));
        }
        let copied = self.copier.copy_content(route, &plan, subject.is_none()).await?;
        if is_tagged {
            new.moved_ms =
                record.filter(|record| record.digest == new.digest).and_then(|record| record.moved_ms);
        } else {
            // Two registries that copy to each other must not swap their images.
            let is_outdated =
                rule.direction == Direction::Push && self.at_source(task).await? != Some(digest);
            if is_outdated || !self.copier.set_tag(route, tag, &plan, Some(unchanged_from(current))).await? {
                return Ok(None);
            }
            new.moved_ms = self.is_move().then(|| self.runner.runtime.clock.unix_ms());
        }
        let outcome = if copied.is_changed || !is_tagged { Outcome::Copied } else { Outcome::Equal };
        Ok(Some(Done { outcome, record: Some(new), bytes: copied.bytes }))
    }

    /// Deals with a tag, and starts again at once when somebody changes it meanwhile.
    pub(super) async fn settle(&self, task: &Task) -> Result<Done, SourceError> {
        for _ in 0..ATTEMPTS_MAX {
            // Tasks that need only the ledger never wait.
            tokio::task::yield_now().await;
            if let Some(done) = Box::pin(self.run(task)).await? {
                return Ok(done);
            }
        }
        Err(SourceError::Unavailable("the tag keeps changing while it is copied".to_owned()))
    }

    async fn at_source(&self, task: &Task) -> Result<Option<Digest>, SourceError> {
        let name = Reference::Tag(task.tag.clone());
        self.copier.source.ask(|source| source.resolve(&task.route.from, &name, false)).await
    }

    /// Whether the tag at the target, which differs from that at the source, stays as it is.
    async fn must_keep(
        &self,
        task: &Task,
        plan: &Plan,
        current: Option<&Digest>,
        record: Option<&Record>,
    ) -> Result<bool, SourceError> {
        let Task { route, tag, .. } = task;
        let Some(current) = current else {
            return Ok(self.is_move()
                && (record.is_some() || self.runner.rows.has_existed(&route.to, tag).map_err(failed)?));
        };
        let copied = record.filter(|record| record.digest == *current);
        if self.is_move() {
            // A push of the same image counts too.
            let stored = self.runner.registry.contents().stored_tag(&route.to, tag).await.map_err(failed)?;
            let moved_ms = copied.and_then(|record| record.moved_ms);
            return Ok(moved_ms.is_none() || stored.and_then(|image| image.since_ms) > moved_ms);
        }
        if copied.is_some() {
            return Ok(false);
        }
        if record.is_some_and(|record| record.digest == *plan.digest())
            || self.was_moved_in(task, plan.digest())?
        {
            return Ok(true);
        }
        // The target is ahead if it has had this image already, unless the source has gone back from the target's.
        let Copier { source, target, .. } = &self.copier;
        Ok(target.ask(|target| target.earlier(&route.to, tag)).await?.contains(plan.digest())
            && !source.ask(|source| source.earlier(&route.from, tag)).await?.contains(current))
    }

    /// Whether a move has brought this image of a tag from the target.
    fn was_moved_in(&self, task: &Task, digest: &Digest) -> Result<bool, SourceError> {
        let inner = self.runner.rule.images.inner(&task.route.from).unwrap_or_default();
        let moves = lock(&self.runner.moves).clone();
        for rows in moves {
            let record = rows.record(inner, &task.tag).map_err(failed)?;
            if record.is_some_and(|record| record.digest == *digest && record.moved_ms.is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes a tag at the target if the rule says so, and if it still has the image that was copied.
    async fn pass_on_deletion(&self, task: &Task, record: Option<Record>) -> Result<Done, SourceError> {
        let (Task { route, tag, .. }, target) = (task, &self.copier.target);
        let record = match record {
            Some(record) if self.runner.rule.deletes => record,
            // A move must still know which tags it has set.
            record => {
                let kept = record.filter(|_| self.is_move());
                return Ok(Done::without_copy(Outcome::Absent, kept));
            }
        };
        let outcome = match self.copier.target_tag(route, tag).await? {
            Some(current) if current == record.digest => {
                target.ask(|target| target.delete_tag(&route.to, tag, &current)).await?;
                Outcome::Deleted
            }
            Some(_) => Outcome::Kept,
            None => {
                // A rejected login hides the tag too.
                target.ask(|target| target.check()).await?;
                Outcome::Absent
            }
        };
        Ok(Done::without_copy(outcome, None))
    }
}

/// Whether a tag attaches signatures or referrers to an image.
pub(super) fn is_attachment(tag: &Tag) -> bool {
    signature_subject(tag).is_some_and(|subject| signature_tags(&subject).contains(tag))
}
