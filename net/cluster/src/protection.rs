//! Keeps a member from deleting what the settings of another member protect. This module adds only the settings of the
//! other members, because each member's registry enforces that member's own settings.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{Command, Event, LedgerError, Rejection, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_registry::access::Pattern;

use crate::profile::Policy;
use crate::raft_member::RaftMember;

/// The maximum number of a manifest's tags that are checked for immutability. A manifest with this many tags is not
/// deleted if any of them could be immutable.
const TAGS_CHECKED_MAX: usize = 10_000;

/// The outcome of a command that must not be proposed; `None` lets the command go ahead.
type Verdict = Option<Result<Vec<Event>, Rejection>>;

/// Tells garbage collection what the other members use, want, or keep by their rules.
pub(crate) struct Protection {
    pub(crate) member: Arc<RaftMember>,
}

impl Protection {
    /// Returns the other members' policies, except those that equal this node's policy. An element is `None` for a
    /// member whose policy is unknown.
    pub(crate) fn other_policies(&self) -> Vec<Option<Policy>> {
        let others = self.member.others();
        let roster = self.member.roster.get();
        let own_profile = self.member.profile();
        let policies = others.keys().map(|id| roster.profiles.get(id).map(|profile| &profile.policy));
        policies
            .filter(|policy| policy.is_none_or(|policy| !policy.differences(&own_profile.policy).is_empty()))
            .map(|policy| policy.cloned())
            .collect()
    }

    /// Applies the other members' settings to a command. Returns its outcome if it must not be proposed.
    pub(crate) fn protect(&self, command: &mut Command) -> Result<Verdict, LedgerError> {
        let policies = self.other_policies();
        if policies.is_empty() {
            return Ok(None);
        }
        let profile = self.member.profile();
        let view = self.member.replica.view();
        let own_policy = &profile.policy;
        let immutable_in =
            |repository: &RepositoryName| ImmutableTags::new(own_policy, &policies, repository);
        match command {
            Command::SetTag { repository, tag, immutable, .. } => {
                *immutable |= immutable_in(repository).contains(tag);
                Ok(None)
            }
            Command::PutManifest(put) => {
                let immutable = immutable_in(&put.repository);
                put.immutable_tags |=
                    !put.tags.is_empty() && put.tags.iter().all(|tag| immutable.contains(tag));
                immutable.check(&view, &put.tags, Some(&put.digest))
            }
            Command::DeleteTag { repository, tag, .. } => {
                immutable_in(repository).check(&view, std::slice::from_ref(tag), None)
            }
            Command::DeleteManifest { repository, digest } => {
                let immutable = immutable_in(repository);
                let tags = view.tags_of(repository, digest, TAGS_CHECKED_MAX)?;
                if tags.len() == TAGS_CHECKED_MAX && !immutable.patterns.is_empty() {
                    return Ok(Some(Err(Rejection::TooLarge { limit: "10,000 tags that may be immutable" })));
                }
                immutable.check(&view, &tags, None)
            }
            Command::RemoveUnused { repository, digest, kind, .. } => {
                let Some(unused) = view.unused_since(*kind, repository, digest)? else { return Ok(None) };
                // `Released` means that the manifest's tag, or a manifest that referenced it, was deleted. Such a
                // manifest gets only the grace period, like a blob.
                let is_untagged = *kind == ReferenceKind::Manifest && unused.cause != UnusedCause::Released;
                // An unknown policy (`None`) is assumed to keep untagged manifests forever, and to have this node's
                // grace period.
                let kept_for = |policy: Option<&Policy>| {
                    if is_untagged {
                        policy.map_or(Duration::MAX, |policy| policy.untagged_for(repository))
                    } else {
                        policy.unwrap_or(own_policy).grace
                    }
                };
                let longest =
                    policies.iter().map(|policy| kept_for(policy.as_ref())).max().unwrap_or_default();
                let used_ms = unused.since_ms.max(view.pulled(repository, digest)?.unwrap_or(0));
                let age = Duration::from_millis(self.member.runtime.clock.unix_ms().saturating_sub(used_ms));
                let is_kept_by_others = longest > kept_for(Some(own_policy)) && age < longest;
                // If another member would still keep the content, the command succeeds without removing anything.
                if is_kept_by_others { Ok(Some(Ok(Vec::new()))) } else { Ok(None) }
            }
            _ => Ok(None),
        }
    }
}

/// The tags of a repository that only other members make immutable.
struct ImmutableTags {
    repository: RepositoryName,
    /// `None` stands for a pattern of a later release that this node cannot parse. It is assumed to match every tag.
    patterns: Vec<Option<Pattern>>,
}

impl ImmutableTags {
    fn new(own_policy: &Policy, others: &[Option<Policy>], repository: &RepositoryName) -> Self {
        let rules = others.iter().flatten().flat_map(|policy| &policy.immutable);
        let patterns = rules
            .filter(|rule| !own_policy.immutable.contains(rule))
            .filter(|(repositories, _)| {
                Pattern::parse(repositories).ok().is_none_or(|pattern| pattern.matches(repository.as_str()))
            })
            .map(|(_, tags)| Pattern::parse_tags(tags).ok());
        Self { repository: repository.clone(), patterns: patterns.collect() }
    }

    fn contains(&self, tag: &Tag) -> bool {
        self.patterns
            .iter()
            .any(|pattern| pattern.as_ref().is_none_or(|pattern| pattern.matches(tag.as_str())))
    }

    /// Rejects the command if it would move an immutable tag among `tags` to `target`. A `target` of `None` means that
    /// the command deletes the tags.
    fn check(&self, view: &View, tags: &[Tag], target: Option<&Digest>) -> Result<Verdict, LedgerError> {
        for tag in tags.iter().filter(|tag| self.contains(tag)) {
            if let Some(current) = view.tag(&self.repository, tag)?
                && Some(&current) != target
            {
                return Ok(Some(Err(Rejection::TagImmutable { tag: tag.clone(), current })));
            }
        }
        Ok(None)
    }
}
