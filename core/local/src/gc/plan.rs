//! `gc --dry-run`: when and why manifests will be removed or kept.
//!
//! A retention rule says which tags of a repository are kept. The next run of garbage collection removes the other
//! tags, which are called *expired*.

use std::collections::HashMap;

use dockless_meta::{Keeper, Unused, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag};

use super::forecast::Forecast;
use super::millis;
use super::retention::{EvaluatedTag, Pruner};
use crate::error::Error;
use crate::fleet::{Fleet, runs_on};
use crate::settings::StorageSettings;

/// The maximum number of tags that the plan lists for one manifest.
const TAGS_MAX: usize = 100;

/// What garbage collection will do with a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The manifest.
    pub digest: Digest,
    /// The first hundred tags that point to it.
    pub tags: Vec<Tag>,
    /// All its expired tags, whether or not the manifest stays.
    pub expired_tags: Vec<Tag>,
    /// When it will be removed if nothing changes, in milliseconds since 1970; `None` if it is kept.
    pub goes_at_ms: Option<u64>,
    /// Why the manifest is removed or kept, in words.
    pub reason: String,
    /// The number of machines on which it runs.
    pub machines: usize,
}

/// What the retention rule of a repository says about its tags.
pub(super) struct RuleResults {
    /// Why each tag is kept; `None` for an expired tag. A tag to which no retention rule applies has no entry.
    reasons_to_keep: HashMap<Tag, Option<&'static str>>,
    /// The expired tags, by the manifest that they point to.
    expired: HashMap<Digest, Vec<Tag>>,
}

impl RuleResults {
    pub(super) fn new(evaluated: Vec<EvaluatedTag>) -> Self {
        let mut expired = HashMap::<Digest, Vec<Tag>>::new();
        for evaluated_tag in evaluated.iter().filter(|evaluated_tag| evaluated_tag.kept.is_none()) {
            expired.entry(evaluated_tag.digest.clone()).or_default().push(evaluated_tag.tag.clone());
        }
        let reasons_to_keep =
            evaluated.into_iter().map(|evaluated| (evaluated.tag, evaluated.kept)).collect();
        Self { reasons_to_keep, expired }
    }

    pub(super) fn tag_count(&self) -> usize {
        self.reasons_to_keep.len()
    }
}

/// Plans up to `limit` manifests of a repository, starting after the digest `after`.
pub(super) fn plan(
    pruner: &Pruner,
    repository: &RepositoryName,
    results: &RuleResults,
    after: Option<&Digest>,
    limit: usize,
) -> Result<Vec<Planned>, Error> {
    let Pruner { local, uses, fetcher, .. } = pruner;
    let view = &local.view()?;
    let settings = &*local.settings();
    let now_ms = local.runtime.clock.unix_ms();
    let mut planner = Planner {
        view,
        settings,
        repository,
        results,
        fleet: &local.fleet,
        forecast: Forecast::new(view, settings, &**fetcher, &uses.log, &local.fleet),
        now_ms,
    };
    let manifests = view.manifests(repository, after, limit)?;
    manifests.into_iter().map(|digest| planner.plan(digest)).collect()
}

struct Planner<'a> {
    view: &'a View,
    settings: &'a StorageSettings,
    repository: &'a RepositoryName,
    results: &'a RuleResults,
    fleet: &'a Fleet,
    forecast: Forecast<'a>,
    now_ms: u64,
}

impl Planner<'_> {
    fn plan(&mut self, digest: Digest) -> Result<Planned, Error> {
        let expired_tags = self.results.expired.get(&digest).cloned().unwrap_or_default();
        // Raise the limit by the number of expired tags, because a kept tag may come after many expired ones.
        let mut tags = self.view.tags_of(self.repository, &digest, TAGS_MAX + expired_tags.len())?;
        let machines = self.fleet.machines_of(self.view, self.repository, &digest)?.len();
        let (goes_at_ms, reason) = match machines {
            0 => self.reason(&digest, &tags)?,
            _ => (None, format!("kept: {}", runs_on(machines))),
        };
        tags.truncate(TAGS_MAX);
        Ok(Planned { digest, tags, expired_tags, goes_at_ms, reason, machines })
    }

    /// When a manifest is removed (`None` if it is kept), and why.
    fn reason(&mut self, digest: &Digest, tags: &[Tag]) -> Result<(Option<u64>, String), Error> {
        if let Some((tag, kept)) = self.kept_tag(tags) {
            return Ok((
                None,
                kept.map_or_else(|| format!("tag {tag}"), |kept| format!("tag {tag}, {kept}")),
            ));
        }
        if !tags.is_empty() {
            if let Some(by) = self.view.referenced_by(self.repository, digest)? {
                return Ok((None, format!("part of {by}; its tags go")));
            }
            return Ok((
                Some(self.removal_ms_after_retention()),
                "the retention rule keeps none of its tags".to_owned(),
            ));
        }
        // The manifest has no tag, but it stays as long as an index that lists it, or as long as its subject.
        match self.view.keeper(self.repository, digest)? {
            Some(Keeper::Tag { tag, of }) => {
                let others = self.view.tags_of(self.repository, &of, TAGS_MAX)?;
                Ok(match self.kept_tag(&others) {
                    Some(_) => (None, format!("belongs to {of}, tag {tag}")),
                    None => {
                        (Some(self.removal_ms_after_retention()), format!("belongs to {of}, whose tags go"))
                    }
                })
            }
            Some(Keeper::Untagged(other)) => {
                let end = self.forecast.manifest(self.repository, digest)?;
                Ok((end.map(|end| end.at_ms), format!("belongs to {other}, which has no tag")))
            }
            None => {
                let end = self.forecast.manifest(self.repository, digest)?;
                let unused = self.view.unused_since(ReferenceKind::Manifest, self.repository, digest)?;
                Ok((end.map(|end| end.at_ms), cause(unused.as_ref()).to_owned()))
            }
        }
    }

    /// The first of these tags that is kept, with the reason if a retention rule applies.
    fn kept_tag<'t>(&self, tags: &'t [Tag]) -> Option<(&'t Tag, Option<&'static str>)> {
        tags.iter().find_map(|tag| match self.results.reasons_to_keep.get(tag) {
            // No rule applies.
            None => Some((tag, None)),
            Some(Some(reason)) => Some((tag, Some(*reason))),
            // The rule removes the tag.
            Some(None) => None,
        })
    }

    /// The removal time of a manifest whose tags have all expired: one grace period from now.
    fn removal_ms_after_retention(&self) -> u64 {
        self.now_ms + millis(self.settings.gc_grace)
    }
}

fn cause(unused: Option<&Unused>) -> &'static str {
    match unused.map(|unused| unused.cause) {
        Some(UnusedCause::Pushed) => "pushed without a tag",
        Some(UnusedCause::TagMoved) => "its tag was moved",
        Some(UnusedCause::Released) | None => "its tag was removed, or what it belonged to",
    }
}
