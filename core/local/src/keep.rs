//! A retention rule, and the tags that it keeps. CONTRIBUTING.md lists the other places to change for a new condition.
//!
//! A signature tag, such as `sha256-HEX.sig`, attaches a signature to an image. The object storage keeps each object of
//! a bucket under a tag too. A swarm is a group of nodes that exchange changes, of which the latest wins.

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

/// A retention rule. In a list of rules, the first one that matches a repository applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The pattern for repositories.
    pub repositories: Pattern,
    /// The tags to keep.
    pub keep: Keep,
}

impl Retention {
    /// The form of the rule that the members of a cluster compare. A rule without `untagged_for` has the same form as
    /// in 0.4.0, so that its members can compare it too.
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

    /// The rule that keeps whatever `self` or `other` keeps. `untagged_for` is the default for a rule that does not set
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
/// buckets are always kept. A signature tag is kept as long as its image.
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
    /// Describes the tags that each condition keeps. `in_words` formats a duration.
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

    /// Whether the name or the push time of a tag is enough to keep it, regardless of pulls and of other tags.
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
                // Keep objects, because rules that are meant for images would delete the data of users.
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
                // Keep the tag if its manifest is not here: pulls of the image's platforms count too, and only the
                // manifest lists them.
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
    /// `gc.grace`: how long a signature tag waits for the push of its image.
    pub(crate) grace: Duration,
    pub(crate) is_immutable: &'a dyn Fn(&Tag) -> bool,
    /// Returns when an image was last pulled.
    pub(crate) last_pull: &'a dyn Fn(&Digest) -> Result<u64, Error>,
}

/// The reason to keep a tag that an unreachable member may have pushed or pulled.
pub(crate) const UNCONFIRMED: &str = "kept until the other members agree";

/// The reason to keep a tag whose manifest is only on other members, so that its last pull is unknown here.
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
    /// In a swarm, the time of the tag's latest change; 0 if no change is recorded.
    pub(crate) changed_ms: u64,
}

/// A tag before it is evaluated. Its times mean the same as those of `EvaluatedTag`.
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
            // Treat it as the tag of an image, because some build tools also give images tags of the form `sha256-HEX`.
            subject = None;
        }
        tags.push(DatedTag { tag, digest, since_ms, changed_ms, subject });
    }
    Ok(tags)
}

/// Whether a manifest may be an index of the referrers tag schema. Such an index is empty or lists manifests that have
/// a subject. Only the first entry is checked.
fn lists_referrers(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    let facts = view.facts(repository, digest)?.unwrap_or_default();
    let Some(first) = facts.references.first() else { return Ok(true) };
    Ok(first.kind == ReferenceKind::Manifest
        && view.facts(repository, &first.digest)?.is_none_or(|facts| facts.subject.is_some()))
}
