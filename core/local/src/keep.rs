//! A retention rule, and the tags that it keeps. CONTRIBUTING.md says where else a new condition goes.

use std::collections::HashSet;
use std::time::Duration;

use dockless_access::Pattern;
use dockless_meta::{View, is_object_tag};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use serde_json::{Value, json};

use crate::error::Error;
use crate::page::scan;
use crate::signature_tag::signature_subject;

/// A retention rule. The first one that matches a repository applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The pattern for repositories.
    pub repositories: Pattern,
    /// The tags to keep.
    pub keep: Keep,
}

impl Retention {
    /// The form of the rule that the members of a cluster compare. Without `untagged_for`, it equals the form of
    /// earlier releases.
    #[must_use]
    pub fn comparable(&self) -> Value {
        let Keep { newest, pushed_within, pulled_within, tags, untagged_for } = &self.keep;
        let mut tags = Vec::from_iter(tags.iter().map(Pattern::as_str));
        tags.sort_unstable();
        let rule = json!([self.repositories, newest, pushed_within, pulled_within, tags]);
        match untagged_for {
            Some(time) => json!([rule, time]),
            None => rule,
        }
    }

    /// The rule that keeps what this one or `other` keeps. `untagged_for` is the default for a rule that does not set
    /// it.
    pub(crate) fn or(mut self, other: Self, untagged_for: Duration) -> Self {
        self.keep.newest = self.keep.newest.max(other.keep.newest);
        self.keep.pushed_within = self.keep.pushed_within.max(other.keep.pushed_within);
        self.keep.pulled_within = self.keep.pulled_within.max(other.keep.pulled_within);
        self.keep.untagged_for = match (self.keep.untagged_for, other.keep.untagged_for) {
            (None, None) => None,
            (a, b) => Some(a.unwrap_or(untagged_for).max(b.unwrap_or(untagged_for))),
        };
        self.keep.tags.extend(other.keep.tags);
        self
    }
}

/// Conditions for keeping a tag, one of which must be met. Immutable tags, tags of unknown age and objects of
/// buckets are always kept, and signature tags as long as their image.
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
    /// How long manifests without a tag are kept, instead of `gc.untagged_after`; [`Duration::MAX`] means for ever.
    pub untagged_for: Option<Duration>,
}

impl Keep {
    /// The tags that each condition keeps, in words. `in_words` writes a time.
    pub fn conditions(&self, in_words: fn(Duration) -> String) -> Vec<String> {
        let Self { newest, pushed_within, pulled_within, tags, untagged_for: _ } = self;
        let mut kept = Vec::new();
        if *newest > 0 {
            kept.push(format!("the {newest} newest"));
        }
        kept.extend(pushed_within.map(|time| format!("those pushed within {}", in_words(time))));
        kept.extend(pulled_within.map(|time| format!("those pulled within {}", in_words(time))));
        if !tags.is_empty() {
            kept.push(format!(
                "those called {}",
                Vec::from_iter(tags.iter().map(Pattern::as_str)).join(", ")
            ));
        }
        kept
    }

    /// Whether a tag that was never pulled is kept, whatever other tags there are.
    pub(crate) fn covers_push(&self, tag: &Tag, pushed_ms: u64, now_ms: u64) -> bool {
        self.covers_name(tag) || is_within(pushed_ms, self.pushed_within, now_ms)
    }

    fn covers_name(&self, tag: &Tag) -> bool {
        self.tags.iter().any(|pattern| pattern.matches(tag.as_str()))
    }

    /// Evaluates the tags of a repository, in byte order.
    pub(crate) fn evaluate(&self, facts: &RetentionFacts<'_>) -> Result<Vec<EvaluatedTag>, Error> {
        let RetentionFacts { view, repository, collected, now_ms, until_ms, grace, is_immutable, last_pull } =
            *facts;
        let tags = dated_tags(view, repository)?;
        // Signatures count among the newest tags only in a repository of their own (`COSIGN_REPOSITORY`).
        let has_images = !collected.is_empty() || tags.iter().any(|dated| dated.subject.is_none());
        let counts_for_newest =
            |dated: &DatedTag| !is_object_tag(&dated.tag) && (dated.subject.is_none() || !has_images);
        let mut times: Vec<u64> =
            tags.iter().filter(|dated| counts_for_newest(dated)).filter_map(|dated| dated.since_ms).collect();
        times.retain(|at_ms| *at_ms <= until_ms);
        times.sort_unstable_by(|a, b| b.cmp(a));
        // If several tags have the same time, more than `newest` are kept.
        let oldest_kept_ms = times.iter().take(self.newest).next_back().copied();
        let image_exists = |image: &Digest| -> Result<bool, Error> {
            Ok(view.manifest_head(repository, image)?.is_some()
                || !view.tags_of(repository, image, 1)?.is_empty()
                || (!collected.contains(image) && !view.manifest_holders(image, 1)?.is_empty()))
        };
        // The first reason to keep a tag; `None` if there is none.
        let reason = |dated: &DatedTag| -> Result<Option<&'static str>, Error> {
            let DatedTag { tag, digest, since_ms, changed_ms, subject } = dated;
            // Use the later of both times: when the same image was pushed again, earlier releases updated only
            // `changed_ms`.
            let pushed_ms = since_ms.map(|at_ms| at_ms.max(*changed_ms));
            Ok(Some(match (pushed_ms, subject) {
                // Rules for images would delete the data of users.
                _ if is_object_tag(tag) => "an object of a bucket",
                _ if is_immutable(tag) => "immutable",
                _ if self.covers_name(tag) => "kept by its name",
                (_, Some(image)) if image_exists(image)? => "stays as long as its image",
                (Some(at_ms), Some(image))
                    if !collected.contains(image) && is_within(at_ms, Some(grace), now_ms) =>
                {
                    "its image may still be pushed"
                }
                (None, _) => "of unknown age",
                (Some(at_ms), _) if at_ms > until_ms => UNCONFIRMED,
                (Some(at_ms), _)
                    if counts_for_newest(dated)
                        && oldest_kept_ms.is_some_and(|oldest_kept_ms| at_ms >= oldest_kept_ms) =>
                {
                    "one of the newest"
                }
                (Some(at_ms), _) if is_within(at_ms, self.pushed_within, now_ms) => "pushed lately",
                _ if self.pulled_within.is_none() => return Ok(None),
                // Only a member with the manifest knows the platforms whose uses count.
                _ if view.manifest_head(repository, digest)?.is_none() => ELSEWHERE,
                _ if is_within(last_pull(digest)?, self.pulled_within, now_ms) => "pulled lately",
                _ => return Ok(None),
            }))
        };
        tags.into_iter()
            .map(|dated| {
                Ok(EvaluatedTag {
                    kept: reason(&dated)?,
                    tag: dated.tag,
                    digest: dated.digest,
                    image: dated.subject,
                    since_ms: dated.since_ms,
                    changed_ms: dated.changed_ms,
                })
            })
            .collect()
    }
}

fn is_within(at_ms: u64, time: Option<Duration>, now_ms: u64) -> bool {
    time.is_some_and(|time| u128::from(at_ms) + time.as_millis() > u128::from(now_ms))
}

/// What a node knows of a repository when it applies a rule.
pub(crate) struct RetentionFacts<'a> {
    pub(crate) view: &'a View,
    pub(crate) repository: &'a RepositoryName,
    /// The images that were just removed.
    pub(crate) collected: &'a HashSet<Digest>,
    /// The time at which the rule is applied; at most `until_ms`.
    pub(crate) now_ms: u64,
    /// Pushes and pulls are known until this time.
    pub(crate) until_ms: u64,
    pub(crate) grace: Duration,
    pub(crate) is_immutable: &'a dyn Fn(&Tag) -> bool,
    pub(crate) last_pull: &'a dyn Fn(&Digest) -> Result<u64, Error>,
}

/// The reason to keep a tag that an unreachable member may have pushed or pulled.
pub(crate) const UNCONFIRMED: &str = "kept until the other members agree";

/// The reason to keep a tag whose pulls only the replica holders know.
pub(crate) const ELSEWHERE: &str = "its image is on other members";

/// A tag and the reason to keep it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvaluatedTag {
    pub tag: Tag,
    /// What it points to.
    pub digest: Digest,
    /// Why it is kept; `None` if it will be removed.
    pub kept: Option<&'static str>,
    /// The image that a signature tag belongs to.
    pub(crate) image: Option<Digest>,
    /// The time of the push that was evaluated.
    pub(crate) since_ms: Option<u64>,
    /// In a swarm, the time of the change that was evaluated.
    pub(crate) changed_ms: u64,
}

pub(crate) struct DatedTag {
    tag: Tag,
    digest: Digest,
    pub(crate) since_ms: Option<u64>,
    changed_ms: u64,
    /// The image that a signature tag belongs to.
    pub(crate) subject: Option<Digest>,
}

pub(crate) fn dated_tags(view: &View, repository: &RepositoryName) -> Result<Vec<DatedTag>, Error> {
    let mut tags = Vec::new();
    for row in scan(|after: Option<&(Tag, _)>, limit| {
        view.tags(repository, after.map(|(tag, _)| tag.as_str()), limit)
    }) {
        let (tag, digest) = row?;
        let since_ms = view.tagged_since(repository, &tag, &digest)?;
        let change = view.change(repository, &Reference::Tag(tag.clone()))?;
        let changed_ms = change.map_or(0, |change| change.stamp.time_ms);
        let mut subject = signature_subject(&tag);
        if subject.is_some() && !tag.as_str().contains('.') && !lists_referrers(view, repository, &digest)? {
            // Some build tools tag images with a hash in the same form.
            subject = None;
        }
        tags.push(DatedTag { tag, digest, since_ms, changed_ms, subject });
    }
    Ok(tags)
}

/// Whether a manifest may be an index of the referrers tag schema: it lists no layers and no images without a subject.
fn lists_referrers(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    let facts = view.facts(repository, digest)?.unwrap_or_default();
    let Some(first) = facts.references.first() else { return Ok(true) };
    Ok(first.kind == ReferenceKind::Manifest
        && view.facts(repository, &first.digest)?.is_none_or(|facts| facts.subject.is_some()))
}
