//! Finds the origin of a tag, and whether its push time is exact. Two-way rules need both to come to rest, and to keep a
//! replica from deleting tags at their origin.

use dockless_oci::{Digest, Reference};
use dockless_registry::SourceError;

use super::pass::{Pass, Task};
use super::rows::ReplicatedTag;
use super::{Direction, Rule};
use crate::local::failed;

impl Pass<'_> {
    /// Whether a tag with the image `digest` is a copy that this rule has made, and that another one has brought back
    /// under a longer name. Copying it would make ever longer ones.
    pub(super) async fn is_echo(
        &self,
        Task { route, tag, .. }: &Task,
        digest: &Digest,
        record: Option<&ReplicatedTag>,
    ) -> Result<bool, SourceError> {
        if self.is_move() || record.is_some_and(|record| !record.is_echo) {
            return Ok(false);
        }
        let (source, name) = (&self.copier.source, Reference::Tag(tag.clone()));
        let originals = self.runner.rule.images.originals_of(&route.from);
        for original in &originals {
            let is_same = match source.ask(|source| source.resolve(original, &name, false)).await {
                Err(SourceError::Denied(_) | SourceError::Blocked(_)) => continue,
                current => current?.as_ref() == Some(digest),
            };
            let is_echo = if record.is_some() {
                is_same || source.repeat(|| self.source.past(original, tag)).await?.had(digest)
            } else if is_same && originals.len() == 1 {
                // A user may have pushed one image under both names, but not at one time. Without times, it takes a
                // second round to tell.
                let pushed = source.ask(|source| source.pushed(original, tag)).await?;
                pushed.is_some() && pushed == source.ask(|source| source.pushed(&route.from, tag)).await?
            } else {
                is_same
            };
            if is_echo {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The time at which the target deleted a copied tag, if the tag must not be copied again. Another rule may be about to
    /// pass that deletion on, or retention would repeat it. A later push or `dockless replicate` restores the tag.
    pub(super) async fn lasting_deletion(
        &self,
        Task { route, tag, .. }: &Task,
        record: &ReplicatedTag,
    ) -> Result<Option<u64>, SourceError> {
        if self.is_thorough || self.is_move() {
            return Ok(None);
        }
        let mut deleted_ms = record.deleted_ms;
        if deleted_ms.is_none() {
            let past = self.copier.target.repeat(|| self.target.past(&route.to, tag)).await?;
            deleted_ms = past
                .deletion_of(&record.digest)
                .filter(|one| self.runner.rule.deletes || one.has_retention)
                .map(|one| one.at_ms);
        }
        // The history of a tag ends when its image is collected.
        let target_ms =
            if self.runner.rule.direction == Direction::Push { record.there_ms } else { record.here_ms };
        if let (None, Some(target_ms)) = (deleted_ms, target_ms)
            && self.copier.target.repeat(|| self.target.would_expire(&route.to, tag, target_ms)).await?
        {
            deleted_ms = record.here_ms.max(record.there_ms);
        }
        let Some(deleted_ms) = deleted_ms else { return Ok(None) };
        let pushed = self.copier.source.ask(|source| source.pushed(&route.from, tag)).await?;
        Ok(pushed.is_none_or(|(_, pushed_ms)| pushed_ms <= deleted_ms).then_some(deleted_ms))
    }

    /// Notes the push times of a tag that both registries now have.
    pub(super) async fn note_push_times(
        &self,
        Task { route, tag, .. }: &Task,
        record: &mut ReplicatedTag,
    ) -> Result<(), SourceError> {
        let time = |pushed: Option<(Digest, u64)>| pushed.map(|(_, pushed_ms)| pushed_ms);
        let source_ms = time(self.copier.source.ask(|source| source.pushed(&route.from, tag)).await?);
        let target_ms = time(self.copier.target.ask(|target| target.pushed(&route.to, tag)).await?);
        let is_push = self.runner.rule.direction == Direction::Push;
        (record.here_ms, record.there_ms) =
            if is_push { (source_ms, target_ms) } else { (target_ms, source_ms) };
        Ok(())
    }

    /// Whether the tag was pushed again at the target since it was copied. A deletion at the source must spare that push.
    pub(super) async fn was_pushed_again(
        &self,
        Task { route, tag, .. }: &Task,
        record: &ReplicatedTag,
    ) -> Result<bool, SourceError> {
        let is_push = self.runner.rule.direction == Direction::Push;
        let Some(known_ms) = (if is_push { record.there_ms } else { record.here_ms }) else {
            return Ok(false);
        };
        let pushed = self.copier.target.ask(|target| target.pushed(&route.to, tag)).await?;
        Ok(pushed.is_some_and(|(_, pushed_ms)| pushed_ms > known_ms))
    }

    /// Whether retention may have deleted a tag at the source by a time that was only guessed.
    pub(super) async fn may_have_expired_by_guess(
        &self,
        task: &Task,
        record: &ReplicatedTag,
    ) -> Result<bool, SourceError> {
        let Task { route, tag, .. } = task;
        if self.runner.rule.direction != Direction::Push {
            let past = self.copier.source.repeat(|| self.source.past(&route.from, tag)).await?;
            return Ok(past.deletion_of(&record.digest).is_some_and(|one| one.is_guessed));
        }
        Ok(!self.runner.registry.retention().rules_of(&route.from).is_empty()
            && (record.is_guessed || self.was_brought_with_guess(task, &record.digest)?))
    }

    /// Whether a rule has brought this image of a tag here without knowing its push time.
    pub(super) fn was_brought_with_guess(&self, task: &Task, digest: &Digest) -> Result<bool, SourceError> {
        self.any_inbound(task, |_, record| record.digest == *digest && record.is_guessed)
    }

    /// Whether a move has brought this image of a tag from the target.
    pub(super) fn was_moved_in(&self, task: &Task, digest: &Digest) -> Result<bool, SourceError> {
        let ends = self.runner.rule.ends();
        self.any_inbound(task, |rule, record| {
            rule.ends() == ends && record.digest == *digest && record.moved_ms.is_some()
        })
    }

    /// Whether a rule that copies to this registry has such a record of a tag that this rule pushes.
    fn any_inbound(
        &self,
        task: &Task,
        is: impl Fn(&Rule, &ReplicatedTag) -> bool,
    ) -> Result<bool, SourceError> {
        let inbound = self.runner.inbound.lock().clone();
        for (rule, rows) in inbound {
            let record = rows.record_of_target(&rule, &task.route.from, &task.tag).map_err(failed)?;
            if record.is_some_and(|record| is(&rule, &record)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
