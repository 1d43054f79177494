//! Retention rules: which tags of a repository are kept.

use std::time::Duration;

use dockless_meta::{TagCondition, View, is_object_tag};
use dockless_oci::{Digest, RepositoryName, Tag};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::millis;
use crate::access::Pattern;
use crate::error::Error;
use crate::registry::Registry;
use crate::settings::Settings;

/// Tags that are read at once.
const PAGE: usize = 1_000;

/// Tags that are removed concurrently, and share syncs of the journal.
const AT_ONCE: usize = 64;

/// A retention rule. The first one that matches a repository applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The pattern for repositories.
    pub repositories: Pattern,
    /// The tags to keep.
    pub keep: Keep,
}

/// Conditions for keeping a tag, one of which must be met. Immutable tags, tags of unknown age and objects of
/// buckets are always kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keep {
    /// The number of newest tags to keep.
    pub newest: usize,
    /// Keep tags that were pushed within this time.
    pub pushed_within: Option<Duration>,
    /// Keep tags whose image was pulled within this time.
    pub pulled_within: Option<Duration>,
    /// Keep tags that match one of these patterns ([`Pattern::parse_tags`]).
    pub tags: Vec<Pattern>,
}

/// A tag and the reason to keep it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvaluatedTag {
    /// The tag.
    pub tag: Tag,
    /// What it points to.
    pub digest: Digest,
    /// Why it is kept; `None` if it will be removed.
    pub kept: Option<&'static str>,
}

/// The result of pruning a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Tags that were removed, or would be with `dry_run`.
    pub removed: Vec<Tag>,
    /// The number of tags that are kept.
    pub kept: u64,
}

impl Registry {
    /// Removes the tags of a repository that do not meet `keep`; with `dry_run` only lists them.
    pub async fn prune(
        &self,
        repository: &RepositoryName,
        keep: Keep,
        dry_run: bool,
    ) -> Result<Pruned, Error> {
        if !dry_run {
            self.inner.writable()?;
        }
        if !self.inner.view()?.repository_exists(repository)? {
            return Err(Error::NameUnknown);
        }
        let evaluated = self.evaluate(repository, keep).await?;
        let (kept, going): (Vec<_>, Vec<_>) =
            evaluated.into_iter().partition(|evaluated| evaluated.kept.is_some());
        let mut pruned = Pruned { removed: Vec::new(), kept: kept.len() as u64 };
        if dry_run {
            pruned.removed = going.into_iter().map(|evaluated| evaluated.tag).collect();
            return Ok(pruned);
        }
        let (this, repository) = (self.clone(), repository.clone());
        let removing = async move { this.remove_tags(&repository, going).await };
        pruned.removed = self.inner.to_its_end("prune", removing).await?;
        Ok(pruned)
    }

    /// Applies the retention rules; returns the number of removed tags.
    pub(super) async fn apply_retention(&self, until: Option<Duration>) -> Result<u64, Error> {
        let (mut removed, mut after) = (0, None::<String>);
        if self.settings().retention.is_empty() || !self.inner.members_share_retention() {
            return Ok(0);
        }
        loop {
            let page = self.inner.view()?.repositories(after.as_deref(), PAGE)?;
            let Some(last) = page.last() else { return Ok(removed) };
            after = Some(last.to_string());
            for repository in page {
                if until.is_some_and(|until| self.inner.runtime.clock.monotonic() >= until) {
                    return Ok(removed);
                }
                let Some(rule) = self.settings().retention(&repository) else { continue };
                let going = self.evaluate(&repository, rule.keep.clone()).await?;
                let going = going.into_iter().filter(|evaluated| evaluated.kept.is_none()).collect();
                removed += self.remove_tags(&repository, going).await?.len() as u64;
            }
        }
    }

    async fn evaluate(&self, repository: &RepositoryName, keep: Keep) -> Result<Vec<EvaluatedTag>, Error> {
        let (view, settings, repository) =
            (self.inner.view()?, self.inner.settings.clone(), repository.clone());
        let now_ms = self.inner.runtime.clock.unix_ms();
        let work = move || evaluate(&view, &settings, &repository, &keep, now_ms);
        self.inner.runtime.blocking("retention", work).await?
    }

    /// Removes tags unless they were changed meanwhile; returns the removed ones.
    async fn remove_tags(
        &self,
        repository: &RepositoryName,
        going: Vec<EvaluatedTag>,
    ) -> Result<Vec<Tag>, Error> {
        let removing = going.into_iter().map(|EvaluatedTag { tag, digest, .. }| async move {
            let only_if = Some(TagCondition::MatchOneOf(vec![digest]));
            match self.delete_tag_if(repository, &tag, only_if).await {
                Ok(()) => Ok(Some(tag)),
                // It was pushed again or removed meanwhile.
                Err(Error::TagChanged | Error::ManifestUnknown) => Ok(None),
                Err(error) => Err(error),
            }
        });
        let removed: Vec<_> = stream::iter(removing).buffered(AT_ONCE).try_collect().await?;
        Ok(removed.into_iter().flatten().collect())
    }
}

impl Settings {
    /// The retention rule that applies to a repository.
    #[must_use]
    pub fn retention(&self, repository: &RepositoryName) -> Option<&Retention> {
        self.retention.iter().find(|rule| rule.repositories.matches(repository.as_str()))
    }
}

/// Evaluates the tags of a repository, in byte order.
pub(crate) fn evaluate(
    view: &View,
    settings: &Settings,
    repository: &RepositoryName,
    keep: &Keep,
    now_ms: u64,
) -> Result<Vec<EvaluatedTag>, Error> {
    let (mut tags, mut after) = (Vec::new(), None::<Tag>);
    loop {
        let page = view.tags(repository, after.as_ref().map(Tag::as_str), PAGE)?;
        let Some((last, _)) = page.last() else { break };
        after = Some(last.clone());
        for (tag, digest) in page {
            let since_ms = view.tagged_since(repository, &tag, &digest)?;
            tags.push((tag, digest, since_ms));
        }
    }
    let mut times: Vec<u64> = tags.iter().filter_map(|(_, _, since_ms)| *since_ms).collect();
    times.sort_unstable_by(|a, b| b.cmp(a));
    // If several tags have the same time, more than `newest` are kept.
    let newest_ms = times.get(keep.newest.wrapping_sub(1)).copied().or_else(|| times.last().copied());
    let newest_ms = newest_ms.filter(|_| keep.newest > 0);
    let within = |at_ms: u64, time: Option<Duration>| time.is_some_and(|time| at_ms + millis(time) > now_ms);
    tags.into_iter()
        .map(|(tag, digest, since_ms)| {
            let pulled_ms = match keep.pulled_within {
                Some(_) => view.pulled(repository, &digest)?.unwrap_or(0),
                None => 0,
            };
            let kept = match since_ms {
                // Rules for images would delete the data of users.
                _ if is_object_tag(&tag) => Some("an object of a bucket"),
                _ if settings.is_immutable(repository, &tag) => Some("immutable"),
                _ if keep.tags.iter().any(|pattern| pattern.matches(tag.as_str())) => {
                    Some("kept by its name")
                }
                None => Some("of unknown age"),
                Some(at_ms) if newest_ms.is_some_and(|newest_ms| at_ms >= newest_ms) => {
                    Some("one of the newest")
                }
                Some(at_ms) if within(at_ms, keep.pushed_within) => Some("pushed lately"),
                Some(_) if within(pulled_ms, keep.pulled_within) => Some("pulled lately"),
                Some(_) => None,
            };
            Ok(EvaluatedTag { tag, digest, kept })
        })
        .collect()
}
