//! Compares tags of the source with their records and with the target, and copies or deletes those that have changed.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    ReplicationEndpoint, SourceError, deletion_placeholder, signature_subject, signature_tags,
};

use super::Direction;
use super::losses::{Losses, Verdict};
use super::rows::ReplicatedTag;
use super::runner::Runner;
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
    /// Whether the target must be asked, because it has refused its tag list.
    pub(super) is_unlisted: bool,
}

/// What became of a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Equal,
    Copied,
    Deleted,
    /// The source has no such tag, and the target was left alone.
    Absent,
    /// The target has changed or deleted it, or keeps it.
    Kept,
    /// The trust policy refuses it.
    Withheld,
    /// Its deletion waits for a confirmation.
    Unconfirmed,
}

/// The outcome of a task, and the record of its tag from now on.
pub(super) struct Done {
    pub(super) outcome: Outcome,
    pub(super) record: Option<ReplicatedTag>,
    pub(super) bytes: u64,
}

impl Done {
    fn without_copy(outcome: Outcome, record: Option<ReplicatedTag>) -> Self {
        Self { outcome, record, bytes: 0 }
    }
}

/// One run of a rule over some or all tags.
pub(super) struct Pass<'a> {
    pub(super) runner: &'a Runner,
    pub(super) copier: Copier,
    /// The two sides of `copier`.
    pub(super) source: Arc<dyn ReplicationEndpoint>,
    pub(super) target: Arc<dyn ReplicationEndpoint>,
    /// Whether all content is checked at the target, also where nothing has changed.
    pub(super) is_thorough: bool,
    /// Whether the comparison before has left nothing, so that a new tag was pushed since then.
    is_following: bool,
    began_ms: u64,
}

impl<'a> Pass<'a> {
    pub(super) fn new(runner: &'a Runner, is_thorough: bool, is_following: bool) -> Self {
        let (rule, runtime) = (&runner.rule, &runner.runtime);
        let is_push = rule.direction == Direction::Push;
        let local: Arc<dyn ReplicationEndpoint> =
            Arc::new(LocalRegistry::new(runtime.clock.clone(), runner.registry.clone(), !is_push));
        let remote: Arc<dyn ReplicationEndpoint> = rule.remote.clone();
        let (source, target) = if is_push { (local, remote) } else { (remote, local) };
        let options = Options {
            platforms: rule.platforms.clone(),
            is_target_near: !is_push,
            transfers: runner.transfers.clone(),
            ..Options::default()
        };
        let copier = Copier::new(runtime.clone(), source.clone(), target.clone(), options);
        Self { runner, copier, source, target, is_thorough, is_following, began_ms: runtime.clock.unix_ms() }
    }

    pub(super) fn is_move(&self) -> bool {
        self.runner.rule.direction == Direction::MoveIn
    }

    /// The tasks for all tags that the source has or had, and a sentence for each list that could not be read.
    pub(super) async fn all_tasks(&self, confirms_deletions: bool) -> (Vec<Task>, Vec<String>) {
        let (runner, images) = (self.runner, &self.runner.rule.images);
        let rows = runner.rows.clone();
        let mut recorded =
            match runner.runtime.blocking("read replicated tags", move || rows.recorded()).await {
                Ok(Ok(recorded)) => recorded,
                Ok(Err(error)) => return (Vec::new(), vec![error.to_string()]),
                Err(lost) => return (Vec::new(), vec![lost.to_string()]),
            };
        let is_selected = |inner: &String| images.source(inner).is_some();
        let selected = recorded.iter().filter(|(inner, _)| is_selected(inner)).flat_map(|(_, tags)| tags);
        let (copied, listing) =
            (selected.filter(|tag| images.has_tag(tag)).count(), self.copier.list(images).await);
        let (mut tasks, mut former, mut failures) = (Vec::new(), Vec::new(), BTreeSet::new());
        for Listed { route, mut tags } in listing.repositories {
            let mut known =
                images.inner(&route.from).and_then(|inner| recorded.remove(inner)).unwrap_or_default();
            // Signatures go with their images. A move also takes images that have no other tag.
            tags.retain(|tag| self.is_move() || !is_attachment(tag));
            let (mut at_target, mut is_unlisted) = (None, false);
            if !known.is_empty() && !self.is_move() {
                match self.copier.target.ask(|target| target.tags(&route.to)).await {
                    Ok(listed) => at_target = Some(listed.into_iter().flatten().collect::<HashSet<_>>()),
                    Err(error @ SourceError::Unavailable(_)) => drop(failures.insert(error.to_string())),
                    // A push needs no list.
                    Err(_) => is_unlisted = true,
                }
            }
            for tag in tags {
                let is_lost = at_target.as_ref().is_some_and(|listed| !listed.contains(&tag));
                let is_due = !known.remove(&tag) || is_lost;
                tasks.push(Task { route: route.clone(), tag, is_due, is_unlisted });
            }
            former.extend(self.former(&route, known));
        }
        let unlisted: Vec<Option<&RepositoryName>> =
            listing.failures.iter().map(|(name, _)| name.as_ref()).collect();
        // A failure without a name may hide any repository, so none counts as deleted.
        if !unlisted.contains(&None) {
            for (inner, known) in recorded {
                let from = images.source(&inner).filter(|from| !unlisted.contains(&Some(from)));
                if let Some(Ok(route)) = from.map(|from| images.route(&from)) {
                    former.extend(self.former(&Arc::new(route), known));
                }
            }
        }
        let missing = former.iter().map(|task| (task.route.from.clone(), task.tag.clone())).collect();
        *runner.losses.lock() = Losses::new(missing, copied, confirms_deletions);
        tasks.extend(former);
        failures.extend(listing.failures.iter().map(|(name, error)| match name {
            Some(name) => format!("{name}: {error}"),
            None => error.to_string(),
        }));
        failures.extend(listing.invalid.iter().map(|(name, why)| format!("{name:?}: {why}")));
        if self.is_move() {
            let source = &self.copier.source;
            if images.has_patterns() && listing.failures.is_empty() {
                match source.repeat(|| self.source.lists_only_public()).await {
                    Ok(false) => {}
                    Ok(true) => drop(failures.insert(format!(
                        "without a login, {0} lists no private repositories: run `dockless login {0}`, or name the \
                         repositories",
                        source.endpoint.name()
                    ))),
                    Err(error) => drop(failures.insert(error.to_string())),
                }
            }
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
            .map(|tag| Task { route: route.clone(), tag, is_due: true, is_unlisted: false })
            .collect()
    }

    /// `None` if somebody changed the tag meanwhile.
    async fn run(&self, task: &Task) -> Result<Option<Done>, SourceError> {
        let (Task { route, tag, .. }, rule) = (task, &self.runner.rule);
        let inner = rule.images.inner(&route.from).unwrap_or_default();
        let record = self.runner.rows.record(inner, tag).map_err(failed)?;
        let digest = match self.at_source(task).await {
            Ok(Some(digest)) => digest,
            Ok(None) => return self.follow_absence(task, inner, record).await,
            // A move must not end without the image.
            Err(SourceError::Blocked(_)) if !self.is_move() => {
                return Ok(Some(Done::without_copy(Outcome::Withheld, record)));
            }
            Err(error) => return Err(error),
        };
        let subject = if self.is_move() { self.copier.subject_of(route, tag).await? } else { None };
        let image = subject.clone().unwrap_or(digest.clone());
        let selection = (!rule.platforms.is_empty()).then(|| {
            format!("{:.16}", Digest::sha256(format!("{image} {:?}", rule.platforms).as_bytes()).hex())
        });
        let selected = record.as_ref().filter(|record| selection.is_some() && record.selection == selection);
        let plan = match self.plan(route, image, selected).await {
            Err(SourceError::Denied(_)) if rule.direction == Direction::Push => {
                return Ok(Some(Done::without_copy(Outcome::Withheld, record)));
            }
            Err(SourceError::Blocked(_)) if !self.is_move() => {
                return Ok(Some(Done::without_copy(Outcome::Withheld, record)));
            }
            plan => plan?,
        };
        let same_image = record.as_ref().filter(|record| record.digest == *plan.digest());
        let mut new = ReplicatedTag {
            digest: plan.digest().clone(),
            fingerprint: plan.fingerprint(),
            moved_ms: None,
            selection: selection.clone(),
            here_ms: same_image.and_then(|record| record.here_ms),
            there_ms: same_image.and_then(|record| record.there_ms),
            deleted_ms: None,
            is_guessed: same_image.is_some_and(|record| record.is_guessed),
            is_echo: false,
            is_unconfirmed: false,
        };
        let is_unchanged = record.as_ref().is_some_and(|record| record.fingerprint == new.fingerprint);
        let unchanged = || {
            Done::without_copy(
                Outcome::Equal,
                record.clone().map(|old| ReplicatedTag { selection, is_unconfirmed: false, ..old }),
            )
        };
        if is_unchanged && !task.is_due && !task.is_unlisted && !self.is_thorough && !self.is_move() {
            return Ok(Some(unchanged()));
        }
        if same_image.is_some_and(|record| record.is_echo)
            || self.is_echo(task, &digest, record.as_ref()).await?
        {
            return Ok(Some(Done::without_copy(
                Outcome::Equal,
                Some(ReplicatedTag { is_echo: true, ..new }),
            )));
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
            return Ok(Some(unchanged()));
        }
        if current.is_none()
            && let Some(record) = same_image
        {
            new.deleted_ms = self.lasting_deletion(task, record).await?;
        }
        if new.deleted_ms.is_some()
            || !is_tagged && self.must_keep(task, &plan, current.as_ref(), record.as_ref()).await?
        {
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
            new.moved_ms = same_image.and_then(|record| record.moved_ms);
        } else {
            // Two registries that copy to each other must not swap their images.
            if rule.direction == Direction::Push && self.at_source(task).await? != Some(digest) {
                return Ok(None);
            }
            let mut pushed_ms = None;
            // A tag that exists moves at the present time.
            if current.is_none() {
                pushed_ms = self.push_time(task, &plan, &mut new).await?;
            }
            // Only a recorded copy is ever deleted, and the node may die or fill its disk before the record is stored.
            if rule.deletes {
                self.runner.rows.store_intent(inner, tag, &new).await.map_err(failed)?;
            }
            if !self.copier.set_tag(route, tag, &plan, Some(unchanged_from(current)), pushed_ms).await? {
                return Ok(None);
            }
            new.moved_ms = self.is_move().then(|| self.runner.runtime.clock.unix_ms());
        }
        if !self.is_move() && (!is_tagged || same_image.is_none()) {
            self.note_push_times(task, &mut new).await?;
        }
        if rule.direction == Direction::Push && same_image.is_none() {
            // A tag that both have without this rule has come from there, or was pushed twice.
            new.is_guessed =
                (is_tagged && new.there_ms.is_none()) || self.was_brought_with_guess(task, plan.digest())?;
        }
        let outcome = if copied.is_changed || !is_tagged { Outcome::Copied } else { Outcome::Equal };
        Ok(Some(Done { outcome, record: Some(new), bytes: copied.bytes }))
    }

    /// Like [`Pass::run`], for a tag that the source does not have.
    async fn follow_absence(
        &self,
        task: &Task,
        inner: &str,
        record: Option<ReplicatedTag>,
    ) -> Result<Option<Done>, SourceError> {
        let (Task { route, tag, .. }, rule, rows) = (task, &self.runner.rule, &self.runner.rows);
        // A registry that has lost a manifest answers 404 too.
        if rule.direction != Direction::Push
            && self.copier.source.is_listed(&route.from, tag).await? != Some(false)
        {
            return Err(SourceError::Damaged("the source lists the tag, but lacks its manifest".to_owned()));
        }
        let known = (record.clone(), rows.intent(inner, tag), rows.copies(inner, tag));
        let record = self.interrupted_copy(task, inner).await?.or(record);
        let record = self.copy_of_stand_in(task, inner, record.as_ref()).await?.or(record);
        if rule.direction == Direction::Push && rule.deletes && record.is_some() {
            // This fails on a member that is cut off, for which the tag may be gone while the others have it.
            let is_listed = self.copier.source.is_listed(&route.from, tag).await? == Some(true);
            // Reading the list may have brought the tag from another member.
            if is_listed && self.at_source(task).await?.is_some() {
                return Ok(None);
            }
        }
        let done = self.pass_on_deletion(task, record).await?;
        // Another member's records may have arrived meanwhile. They would be dropped without having been looked at.
        let current =
            (rows.record(inner, tag).map_err(failed)?, rows.intent(inner, tag), rows.copies(inner, tag));
        if done.outcome != Outcome::Deleted && current != known {
            return Ok(None);
        }
        Ok(Some(done))
    }

    /// The record of a copy that has reached the target, although the rule was interrupted before it stored that.
    async fn interrupted_copy(&self, task: &Task, inner: &str) -> Result<Option<ReplicatedTag>, SourceError> {
        let Some(intent) = self.runner.rows.intent(inner, &task.tag).map_err(failed)? else {
            return Ok(None);
        };
        let current = self.copier.target_tag(&task.route, &task.tag).await?;
        Ok(Some(intent).filter(|intent| current.as_ref() == Some(&intent.digest)))
    }

    /// A member's own record of the image that the target has, if the `common` record names another image.
    async fn copy_of_stand_in(
        &self,
        task: &Task,
        inner: &str,
        common: Option<&ReplicatedTag>,
    ) -> Result<Option<ReplicatedTag>, SourceError> {
        let mut copies = self.runner.rows.copies(inner, &task.tag).map_err(failed)?;
        copies.retain(|(_, copy)| common.is_none_or(|common| common.digest != copy.digest));
        if copies.is_empty() {
            return Ok(None);
        }
        let current = self.copier.target_tag(&task.route, &task.tag).await?;
        let matching =
            copies.into_iter().map(|(_, copy)| copy).filter(|copy| current.as_ref() == Some(&copy.digest));
        Ok(matching.max_by_key(|copy| copy.there_ms))
    }

    /// The plan of an image. If its platforms were `selected` before, this node has the result, and the index is not read.
    async fn plan(
        &self,
        route: &Route,
        image: Digest,
        selected: Option<&ReplicatedTag>,
    ) -> Result<Plan, SourceError> {
        let selected = selected.filter(|_| self.runner.rule.direction == Direction::Pull);
        for digest in selected.map(|record| record.digest.clone()).into_iter().chain([image.clone()]) {
            if let Some(plan) = self.copier.plan(route, &Reference::Digest(digest)).await? {
                return Ok(plan);
            }
        }
        Err(SourceError::Damaged(format!("the source lacks the manifest {image}")))
    }

    /// The time that a new tag gets at the target. Notes in its `record` if that is a guess.
    async fn push_time(
        &self,
        task: &Task,
        plan: &Plan,
        record: &mut ReplicatedTag,
    ) -> Result<Option<u64>, SourceError> {
        let mut pushed_ms = self.copier.pushed_ms(&task.route, &task.tag, plan).await?;
        if pushed_ms.is_none() && !self.is_following && self.runner.rule.direction != Direction::Push {
            (pushed_ms, record.is_guessed) = (self.copier.built_ms(&task.route, plan).await, true);
        }
        // In a swarm, a push to another member during a move must win.
        let latest_ms = self.is_move().then_some(self.began_ms);
        Ok(pushed_ms.into_iter().chain(latest_ms).min())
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
        record: Option<&ReplicatedTag>,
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
        Ok(target.repeat(|| self.target.past(&route.to, tag)).await?.had(plan.digest())
            && !source.repeat(|| self.source.past(&route.from, tag)).await?.had(current))
    }

    /// Deletes a tag at the target if the rule says so, and if it still has the image that was copied.
    async fn pass_on_deletion(
        &self,
        task: &Task,
        record: Option<ReplicatedTag>,
    ) -> Result<Done, SourceError> {
        let (Task { route, tag, .. }, target) = (task, &self.copier.target);
        let record = match record {
            Some(record) if self.runner.rule.deletes && !record.is_echo => record,
            // A move must still know which tags it has set.
            record => {
                let kept = if self.is_move() { record } else { None };
                return Ok(Done::without_copy(Outcome::Absent, kept));
            }
        };
        let image = &record.digest;
        let outcome = match target.find_tag((&route.to, tag), true, true).await? {
            Some(current) if current == *image && self.may_have_expired_by_guess(task, &record).await? => {
                return Ok(Done::without_copy(Outcome::Kept, Some(record)));
            }
            Some(current) if current == *image && self.was_pushed_again(task, &record).await? => {
                Outcome::Kept
            }
            Some(current) if current == *image || current == deletion_placeholder(tag, image).digest => {
                match self.judge_deletion(task, &record).await? {
                    Verdict::Delete => {}
                    Verdict::Undecided => return Ok(Done::without_copy(Outcome::Absent, Some(record))),
                    Verdict::Unconfirmed => {
                        return Ok(Done::without_copy(
                            Outcome::Unconfirmed,
                            Some(ReplicatedTag { is_unconfirmed: true, ..record }),
                        ));
                    }
                }
                target.repeat(|| self.target.delete_tag(&route.to, tag, image)).await?;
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
