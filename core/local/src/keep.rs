//! A retention rule, and the tags that it keeps. CONTRIBUTING.md lists the other places to change for a new condition.
//!
//! A signature tag, such as `sha256-HEX.sig`, attaches a signature to an image. The object storage keeps each object of
//! a bucket under a tag too. A swarm is a group of nodes that exchange changes, of which the latest wins.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use dockless_access::Pattern;
use dockless_meta::{View, is_object_tag};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use serde_json::{Value, json};

use crate::error::Error;
use crate::page::scan;
use crate::signature_tag::signature_subject;

/// A retention rule. In a list of rules, the first one that matches a repository and a tag applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The pattern for repositories.
    pub repositories: Pattern,
    /// The tags to keep.
    pub keep: Keep,
}

impl Retention {
    /// The form of the rule that the members of a cluster compare. A rule without `untagged_for` and `among` has the
    /// same form as in 0.4.0, so that its members can compare it too.
    #[must_use]
    pub fn comparable(&self) -> Value {
        let Keep { among, newest, pushed_within, pulled_within, tags, untagged_for } = &self.keep;
        let mut tags = Vec::from_iter(tags.iter().map(Pattern::as_str));
        tags.sort_unstable();
        let rule = json!([self.repositories, newest, pushed_within, pulled_within, tags]);
        match untagged_for {
            Some(time) => json!([rule, time]),
            None if among.is_empty() => rule,
            None => json!([rule, among]),
        }
    }

    /// The rule that keeps whatever `self` or `other` keeps, which both apply to all tags. `untagged_for` is the
    /// default for a rule that does not set it.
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
    /// Patterns of the tags to which the rule applies; empty for all tags.
    pub among: Vec<Pattern>,
    /// The number of newest images whose tags are kept. An image is as new as the newest of these tags.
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
        let Self { newest, pushed_within, pulled_within, tags, among: _, untagged_for: _ } = self;
        let mut kept = Vec::new();
        if *newest > 0 {
            let images =
                if *newest == 1 { "newest image".to_owned() } else { format!("{newest} newest images") };
            kept.push(format!("those of the {images}"));
        }
        kept.extend(pushed_within.map(|time| format!("those pushed within {}", in_words(time))));
        kept.extend(pulled_within.map(|time| format!("those pulled within {}", in_words(time))));
        if !tags.is_empty() {
            kept.push(format!("those called {}", listed(tags)));
        }
        kept
    }

    /// The tags to which the rule applies, in words.
    #[must_use]
    pub fn scope(&self) -> String {
        if self.among.is_empty() {
            return "the tags".to_owned();
        }
        format!("the tags {}", listed(&self.among))
    }

    fn applies_to(&self, tag: &Tag) -> bool {
        self.among.is_empty() || self.among.iter().any(|pattern| pattern.matches(tag.as_str()))
    }

    fn covers_name(&self, tag: &Tag) -> bool {
        self.tags.iter().any(|pattern| pattern.matches(tag.as_str()))
    }
}

fn listed(patterns: &[Pattern]) -> String {
    Vec::from_iter(patterns.iter().map(Pattern::as_str)).join(", ")
}

/// Who has set a list of rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuleOrigin {
    /// The configuration file, or the request of a `prune`.
    File,
    /// An administrator or an owner, in the ledger.
    Stored,
    /// Another version of the stored rules, which a node wrote concurrently.
    Contested,
}

/// The rules that match one repository.
///
/// The first rule of each list that matches a tag applies to it. A tag stays if no rule applies, or if any rule that
/// applies keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepositoryRules {
    lists: Vec<(RuleOrigin, Vec<Retention>)>,
}

/// The place of a rule in [`RepositoryRules`]: its list, and its position there.
type RulePlace = (usize, usize);

/// The newest images among the tags of one rule.
#[derive(Default)]
struct Newest<'a> {
    /// The latest push of each image.
    pushed_ms: HashMap<&'a Digest, u64>,
    /// That of the oldest image that stays.
    oldest_kept_ms: Option<u64>,
}

impl Newest<'_> {
    fn includes(&self, image: &Digest, tag_pushed_ms: u64) -> bool {
        let pushed_ms = tag_pushed_ms.max(self.pushed_ms.get(image).copied().unwrap_or(0));
        self.oldest_kept_ms.is_some_and(|oldest_kept_ms| pushed_ms >= oldest_kept_ms)
    }
}

impl RepositoryRules {
    /// One rule for all repositories.
    pub(crate) fn only(keep: Keep) -> Self {
        let rule = Pattern::parse("**").map(|repositories| Retention { repositories, keep });
        Self { lists: vec![(RuleOrigin::File, Vec::from_iter(rule))] }
    }

    /// Adds a list, without the rules that an earlier one for all tags hides.
    pub(crate) fn add<'a>(&mut self, origin: RuleOrigin, rules: impl Iterator<Item = &'a Retention>) {
        let mut list = Vec::new();
        for rule in rules {
            list.push(rule.clone());
            if rule.keep.among.is_empty() {
                break;
            }
        }
        if !list.is_empty() {
            self.lists.push((origin, list));
        }
    }

    /// Whether no rule applies to any tag.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lists.iter().all(|(origin, _)| *origin == RuleOrigin::Contested)
    }

    /// The rules that choose their tags by a pattern.
    pub fn for_some_tags(&self) -> impl Iterator<Item = &Retention> {
        self.all().filter(|rule| !rule.keep.among.is_empty())
    }

    /// Whether the last pull of an image can keep a tag.
    pub(crate) fn counts_pulls(&self) -> bool {
        !self.is_empty() && self.all().any(|rule| rule.keep.pulled_within.is_some())
    }

    fn all(&self) -> impl Iterator<Item = &Retention> {
        self.lists.iter().flat_map(|(_, rules)| rules)
    }

    fn keep(&self, (list, position): RulePlace) -> &Keep {
        &self.lists[list].1[position].keep
    }

    /// The rules that apply to a tag.
    fn of_tag(&self, tag: &Tag) -> Vec<RulePlace> {
        let mut places = Vec::new();
        for (list, (_, rules)) in self.lists.iter().enumerate() {
            places.extend(
                rules.iter().position(|rule| rule.keep.applies_to(tag)).map(|position| (list, position)),
            );
        }
        // If no current stored rule applies, one writer has removed it, and the versions of the other writers must not
        // delete tags.
        if !places.iter().any(|(list, _)| self.lists[*list].0 == RuleOrigin::Stored) {
            places.retain(|(list, _)| self.lists[*list].0 != RuleOrigin::Contested);
        }
        places
    }

    /// Whether the rules would remove a tag of an image of its own that was pushed at `pushed_ms`, and never pulled.
    pub(crate) fn would_remove(&self, others: &[DatedTag], tag: &Tag, pushed_ms: u64, now_ms: u64) -> bool {
        let is_kept_by = |place: RulePlace| {
            let keep = self.keep(place);
            let mut newer = HashSet::new();
            for other in others {
                if other.subject.is_none()
                    && other.since_ms > Some(pushed_ms)
                    && self.of_tag(&other.tag).contains(&place)
                {
                    newer.insert(&other.digest);
                }
            }
            keep.covers_name(tag)
                || is_within(pushed_ms, keep.pushed_within, now_ms)
                || newer.len() < keep.newest
        };
        let places = self.of_tag(tag);
        !places.is_empty() && !places.into_iter().any(is_kept_by)
    }

    /// Finds the newest images of each rule among `tags`, as of `until_ms`.
    fn newest<'a>(
        &self,
        tags: impl Iterator<Item = &'a DatedTag>,
        until_ms: u64,
    ) -> HashMap<RulePlace, Newest<'a>> {
        let mut of_rules = HashMap::<RulePlace, Newest<'a>>::new();
        for dated in tags {
            let Some(since_ms) = dated.since_ms.filter(|since_ms| *since_ms <= until_ms) else { continue };
            for place in self.of_tag(&dated.tag) {
                let pushed_ms =
                    of_rules.entry(place).or_default().pushed_ms.entry(&dated.digest).or_default();
                *pushed_ms = since_ms.max(*pushed_ms);
            }
        }
        for (place, newest) in &mut of_rules {
            let mut times = Vec::from_iter(newest.pushed_ms.values().copied());
            times.sort_unstable_by(|a, b| b.cmp(a));
            // If several images have the same time, more than `newest` are kept.
            newest.oldest_kept_ms = times.iter().take(self.keep(*place).newest).next_back().copied();
        }
        of_rules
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
        let newest = self.newest(tags.iter().filter(|dated| counts_for_newest(dated)), until_ms);
        let image_exists = |image: &Digest| -> Result<bool, Error> {
            Ok(view.manifest_head(repository, image)?.is_some()
                || !view.tags_of(repository, image, 1)?.is_empty()
                || (!collected.contains(image) && !view.manifest_holders(image, 1)?.is_empty()))
        };
        // The first reason to keep a tag; `None` if there is none.
        let reason = |dated: &DatedTag| -> Result<Option<&'static str>, Error> {
            let DatedTag { tag, digest, since_ms, changed_ms, subject } = dated;
            let places = self.of_tag(tag);
            let keeps = || places.iter().map(|place| self.keep(*place));
            let pushed_within = keeps().filter_map(|keep| keep.pushed_within).max();
            let pulled_within = keeps().filter_map(|keep| keep.pulled_within).max();
            let is_newest = |at_ms| {
                let mut of_rules = places.iter().filter_map(|place| newest.get(place));
                counts_for_newest(dated) && of_rules.any(|newest| newest.includes(digest, at_ms))
            };
            // The signature of a removed image goes with it, also without a rule.
            let is_orphan = subject.as_ref().is_some_and(|image| collected.contains(image));
            // Use the later of both times: when the same image was pushed again, earlier releases updated only
            // `changed_ms`.
            let pushed_ms = since_ms.map(|at_ms| at_ms.max(*changed_ms));
            Ok(Some(match (pushed_ms, subject) {
                // Keep objects, because rules that are meant for images would delete the data of users.
                _ if is_object_tag(tag) => "an object of a bucket",
                _ if is_immutable(tag) => "immutable",
                _ if places.is_empty() && !is_orphan => "no rule applies to it",
                _ if keeps().any(|keep| keep.covers_name(tag)) => "kept by its name",
                (_, Some(image)) if image_exists(image)? => "stays as long as its image",
                (Some(at_ms), Some(_)) if !is_orphan && is_within(at_ms, Some(grace), now_ms) => {
                    "its image may still be pushed"
                }
                (None, _) => "of unknown age",
                (Some(at_ms), _) if at_ms > until_ms => UNCONFIRMED,
                (Some(at_ms), _) if is_newest(at_ms) => "one of the newest",
                (Some(at_ms), _) if is_within(at_ms, pushed_within, now_ms) => "pushed lately",
                _ if pulled_within.is_none() => return Ok(None),
                // Keep the tag if its manifest is not here: pulls of the image's platforms count too, and only the
                // manifest lists them.
                _ if view.manifest_head(repository, digest)?.is_none() => ELSEWHERE,
                _ if is_within(last_pull(digest)?, pulled_within, now_ms) => "pulled lately",
                _ => return Ok(None),
            }))
        };
        let reasons = tags.iter().map(reason).collect::<Result<Vec<_>, _>>()?;
        let evaluated = tags.into_iter().zip(reasons).map(|(dated, kept)| EvaluatedTag {
            kept,
            tag: dated.tag,
            digest: dated.digest,
            image: dated.subject,
            since_ms: dated.since_ms,
            changed_ms: dated.changed_ms,
        });
        Ok(evaluated.collect())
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

/// The reason to keep a tag that only the containers of its image keep.
pub(crate) const RUNS: &str = "its image runs";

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
    since_ms: Option<u64>,
    changed_ms: u64,
    /// The image that a signature tag belongs to.
    subject: Option<Digest>,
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
