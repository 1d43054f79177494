//! Enforces immutable tags in a swarm, where the latest change of a tag or manifest would otherwise win.
//!
//! A new tag needs the [`votes`] of a majority, so members with the rule never give it different images. The rest of
//! this module deals with members that lack the rule or run 0.4.0.
//!
//! A member that has an immutability rule for a tag does not merge a change that moves or deletes the tag. Instead, the
//! member writes a newer change that sets the tag back (a *restoration*). Members that lack the rule or run 0.4.0
//! merge the restoration like any other change. [`decision`] says which of two changes wins, [`conflicts`]
//! records the result, and [`rule_ages`] helps to recognise changes that are older than a rule.
//!
//! A *swarm* is a group of nodes (*members*) that each keep their own metadata and exchange changes. The changes are
//! ordered by their *stamps* (a time and a node id). Storage members keep replicas of content, whereas caches do not.
//! The *ledger* is the node's metadata store.

pub(crate) mod conflicts;
mod decision;
mod rule_ages;
pub(crate) mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use dockless_local::{Error, with_its_indexes};
use dockless_meta::{AccountChange, Command, Member, NameChange, Stamp, View};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::conflicts::TagConflict;
use self::decision::{DecidingNode, Decision, TagState, decide};
use self::rule_ages::RuleAges;
use crate::internal::InternalRegistry;
use crate::registry::Registry;

/// The maximum number of tags that are examined to find out whether a deleted manifest has an immutable tag.
const TAGS_MAX: usize = 10_000;

/// Extra information about the change of an immutable tag. A storage member attaches it when it sends the change,
/// provided that the member has an immutability rule for the tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attestation {
    /// When the image was pushed to the tag. For a change that restores the tag, this is earlier than the change.
    pub pushed_ms: u64,
    /// The image that last lost a conflict over the tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<Digest>,
    /// Whether the sender took the push itself, and had the rule at that time. Any other push may have had no votes.
    /// 0.4.0 does not send this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_under_rule: bool,
}

/// A change that another member has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedChange {
    /// The change, with a valid signature.
    pub change: NameChange,
    /// The sender's attestation; `None` unless this node trusts the sender's tags.
    pub attestation: Option<Attestation>,
}

impl ReceivedChange {
    /// See [`Attestation::is_under_rule`].
    fn is_under_rule(&self) -> bool {
        self.attestation.as_ref().is_some_and(|attested| attested.is_under_rule)
    }
}

impl Deref for ReceivedChange {
    type Target = NameChange;

    fn deref(&self) -> &NameChange {
        &self.change
    }
}

/// Merges the changes of other members, except those that break a rule for immutable tags.
pub struct TagGuard {
    registry: InternalRegistry,
    is_cache: bool,
    rules: tokio::sync::Mutex<RuleAges>,
    /// The repositories in which tags were restored. They are tracked here because the ledger emits no event for a tag
    /// that keeps its image.
    restored: Mutex<BTreeSet<RepositoryName>>,
}

/// What a merge writes.
#[derive(Default)]
struct Plan {
    changes: Vec<NameChange>,
    conflicts: BTreeMap<Tag, TagConflict>,
}

/// Decides which changes of one repository to merge. Each decision assumes that the earlier changes of the plan have
/// been merged.
struct Planner<'a> {
    guard: &'a TagGuard,
    view: View,
    member: Member,
    rules: &'a RuleAges,
    repository: &'a RepositoryName,
    /// The states that immutable tags will have after the changes planned so far.
    tags: BTreeMap<Tag, TagState>,
    plan: Plan,
}

/// An immutable tag that prevents the deletion of a manifest, with the tag's image and push time.
struct ProtectingTag {
    tag: Tag,
    image: Digest,
    pushed_ms: u64,
}

impl TagGuard {
    /// Creates the guard of a member, and loads since when the member has had each rule.
    pub fn new(registry: InternalRegistry, is_cache: bool) -> Result<Arc<Self>, Error> {
        let rules = RuleAges::load(&registry.views.stored.view()?, registry.local.runtime.clock.unix_ms())?;
        Ok(Arc::new(Self { registry, is_cache, rules: rules.into(), restored: Mutex::default() }))
    }

    /// Notes which rules are in force. Call it regularly, and after each change that a client made.
    pub fn observe_rules(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.rules.lock().await.observe(&self.registry).await })
    }

    /// Applies changes of a repository that are newer than what is known here.
    pub fn merge<'a>(
        self: &'a Arc<Self>,
        repository: &'a RepositoryName,
        received: Vec<ReceivedChange>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.observe_rules().await;
            if !self.registry.settings().storage.has_immutable(repository)
                || self.registry.is_mirrored(repository)
            {
                let changes = received.into_iter().map(|received| received.change).collect();
                return self.registry.merge_changes(changes).await;
            }
            let rules = self.rules.lock().await.clone();
            // Plan without the repository's lock first: most lookups bring nothing new, and must not wait for pushes.
            let plan = self.plan(repository, &rules, &received)?;
            if plan.changes.is_empty() && plan.conflicts.is_empty() {
                return Ok(());
            }
            let guard = self.clone();
            let repository = repository.clone();
            let work = async move {
                let _changing = guard.registry.local.lock_repository(&repository).await;
                let Plan { changes, conflicts } = guard.plan(&repository, &rules, &received)?;
                // Store the conflicts first, because they record the original push times. Without that time, a restored
                // tag would lose against a later push.
                for conflict in conflicts.values() {
                    conflict.store(&guard.registry).await?;
                }
                guard.registry.merge_changes(changes).await?;
                if !conflicts.is_empty() {
                    guard.restored.lock().insert(repository.clone());
                }
                Ok(())
            };
            self.registry.local.detached("merge immutable tags", work).await
        })
    }

    fn plan(
        &self,
        repository: &RepositoryName,
        rules: &RuleAges,
        received: &[ReceivedChange],
    ) -> Result<Plan, Error> {
        let view = self.registry.views.stored.view()?;
        let Some(member) = view.member()? else { return Ok(Plan::default()) };
        let mut planner = Planner {
            guard: self,
            view,
            member,
            rules,
            repository,
            tags: BTreeMap::new(),
            plan: Plan::default(),
        };
        // Tags come first, because they decide which manifests must stay. A push that may have had no votes comes after
        // the others, so that it does not take a tag that is still free here.
        let mut ordered = Vec::from_iter(received);
        ordered.sort_by_key(|change| change.target.is_some() && !change.is_under_rule());
        for change in ordered {
            if let Reference::Tag(tag) = &change.name {
                planner.add_tag(tag, change)?;
            }
        }
        for change in received {
            if let Reference::Digest(digest) = &change.name {
                planner.add_manifest(digest, change)?;
            }
        }
        Ok(planner.plan)
    }

    /// The attestation to send with a change; `None` unless this node is a storage member with a rule for the tag.
    #[must_use]
    pub fn attest(&self, change: &NameChange) -> Option<Attestation> {
        let Reference::Tag(tag) = &change.name else { return None };
        if self.is_cache || !self.registry.settings().storage.is_immutable(&change.repository, tag) {
            return None;
        }
        let conflict =
            TagConflict::find(&self.registry.views.stored.view().ok()?, &change.repository, tag).ok()?;
        let (pushed_ms, rejected) =
            match conflict.filter(|conflict| change.target.as_ref() == Some(&conflict.kept)) {
                Some(mut conflict) => (conflict.pushed_ms, conflict.rejected.pop()),
                None => (change.stamp.time_ms, None),
            };
        // The lock is taken while a new rule is stored.
        let since_ms =
            self.rules.try_lock().map_or(u64::MAX, |rules| rules.since_ms(&change.repository, tag));
        // Only the changes of other members are stored with a signature.
        let is_under_rule = change.signature.is_none() && pushed_ms >= since_ms;
        Some(Attestation { pushed_ms, rejected, is_under_rule })
    }

    /// The repositories in which tags were restored since the last call.
    #[must_use]
    pub fn take_restored(&self) -> BTreeSet<RepositoryName> {
        std::mem::take(&mut *self.restored.lock())
    }
}

impl Planner<'_> {
    fn is_newer(&self, change: &NameChange) -> Result<bool, Error> {
        Ok(self.view.change(self.repository, &change.name)?.is_none_or(|known| known.stamp < change.stamp))
    }

    fn is_immutable(&self, tag: &Tag) -> bool {
        self.guard.registry.settings().storage.is_immutable(self.repository, tag)
    }

    /// The latest change of an immutable tag.
    fn state_of(&self, tag: &Tag) -> Result<Option<TagState>, Error> {
        if let Some(known) = self.tags.get(tag) {
            return Ok(Some(known.clone()));
        }
        let Some(change) = self.view.change(self.repository, &Reference::Tag(tag.clone()))? else {
            return Ok(None);
        };
        let pushed_ms = match (&change.target, TagConflict::find(&self.view, self.repository, tag)?) {
            (Some(target), Some(conflict)) if conflict.kept == *target => conflict.pushed_ms,
            // A stamp with the time 0 means that the time is unknown, so use the time at which this node set the tag.
            // The result is at least 1, so that it does not mean "unknown" again.
            (Some(target), _) if change.stamp.time_ms == 0 => {
                self.view.tagged_since(self.repository, tag, target)?.unwrap_or(0).max(1)
            }
            _ => change.stamp.time_ms,
        };
        Ok(Some(TagState { target: change.target, stamp: change.stamp, pushed_ms }))
    }

    fn add_tag(&mut self, tag: &Tag, received: &ReceivedChange) -> Result<(), Error> {
        if !self.is_immutable(tag) {
            if self.is_newer(received)? {
                self.plan.changes.push(received.change.clone());
            }
            return Ok(());
        }
        let known = self.state_of(tag)?;
        let node = DecidingNode {
            id: self.member.node,
            is_cache: self.guard.is_cache,
            rule_since_ms: self.rules.since_ms(self.repository, tag),
        };
        let (change, pushed_ms) = match decide(known.as_ref(), received, &node) {
            Decision::Ignore => return Ok(()),
            Decision::Merge => (received.change.clone(), received.stamp.time_ms),
            Decision::Conflict { kept, pushed_ms, rejected, restored_ms } => {
                self.note_conflict(tag, &kept, pushed_ms, rejected)?;
                // Write a restoration if the decision asks for one. Otherwise merge the received change, unless the
                // known change is at least as new; then only the push time is updated.
                match (restored_ms, known) {
                    (Some(time_ms), _) => (self.restoration(&received.name, kept, time_ms), pushed_ms),
                    (None, Some(known)) if known.stamp >= received.stamp => {
                        self.tags.insert(tag.clone(), TagState { pushed_ms, ..known });
                        return Ok(());
                    }
                    (None, _) => (received.change.clone(), pushed_ms),
                }
            }
        };
        self.tags
            .insert(tag.clone(), TagState { target: change.target.clone(), stamp: change.stamp, pushed_ms });
        self.plan.changes.push(change);
        Ok(())
    }

    fn add_manifest(&mut self, digest: &Digest, received: &NameChange) -> Result<(), Error> {
        if !self.is_newer(received)? {
            return Ok(());
        }
        let protecting = if received.target.is_none() { self.protecting_tag(digest)? } else { None };
        match protecting {
            None => self.plan.changes.push(received.clone()),
            // A cache ignores the deletion of a protected manifest, and leaves the restoration to storage members.
            Some(_) if self.guard.is_cache => {}
            Some(ProtectingTag { tag, image, pushed_ms }) => {
                self.note_conflict(&tag, &image, pushed_ms, None)?;
                let restoration =
                    self.restoration(&received.name, digest.clone(), received.stamp.time_ms + 1);
                self.plan.changes.push(restoration);
            }
        }
        Ok(())
    }

    /// Finds an immutable tag that points to the manifest, or to an index that lists the manifest.
    fn protecting_tag(&self, digest: &Digest) -> Result<Option<ProtectingTag>, Error> {
        for image in with_its_indexes(&self.view, self.repository, digest)? {
            let stored = self.view.tags_of(self.repository, &image, TAGS_MAX)?;
            for tag in stored.iter().filter(|tag| self.is_immutable(tag)).chain(self.tags.keys()) {
                if let Some(known) = self.state_of(tag)?.filter(|known| known.target.as_ref() == Some(&image))
                {
                    return Ok(Some(ProtectingTag { tag: tag.clone(), image, pushed_ms: known.pushed_ms }));
                }
            }
        }
        Ok(None)
    }

    fn restoration(&self, name: &Reference, target: Digest, time_ms: u64) -> NameChange {
        NameChange {
            repository: self.repository.clone(),
            name: name.clone(),
            target: Some(target),
            stamp: Stamp { time_ms, node: self.member.node },
            accounts: self.member.accounts,
            signature: None,
            last_target: None,
        }
    }

    fn note_conflict(
        &mut self,
        tag: &Tag,
        kept: &Digest,
        pushed_ms: u64,
        rejected: Option<Digest>,
    ) -> Result<(), Error> {
        let earlier = match self.plan.conflicts.remove(tag) {
            None => TagConflict::find(&self.view, self.repository, tag)?,
            planned => planned,
        };
        let mut conflict = TagConflict {
            repository: self.repository.clone(),
            tag: tag.clone(),
            kept: kept.clone(),
            pushed_ms,
            rejected: earlier.map(|earlier| earlier.rejected).unwrap_or_default(),
            noted_ms: self.guard.registry.local.runtime.clock.unix_ms(),
        };
        conflict.reject(rejected);
        self.plan.conflicts.insert(tag.clone(), conflict);
        Ok(())
    }
}

/// The value of a ledger row, with the version of its format.
#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    value: T,
}

fn read_row(view: &View, key: &str) -> Result<Option<String>, Error> {
    Ok(view.row(key)?)
}

fn encode<T: Serialize>(value: &T) -> String {
    serde_json::to_string(&Versioned { version: 1, value }).expect("rows always serialise")
}

/// Parses a row; `None` if it is invalid or from a later release.
fn decode<T: serde::de::DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_str::<Versioned<T>>(text).ok().filter(|row| row.version == 1).map(|row| row.value)
}

/// Stores a ledger row that is not sent to other members. The caller must hold a lock that prevents concurrent writes
/// of the row.
async fn write_row(registry: &Registry, key: String, value: &(impl Serialize + Sync)) -> Result<(), Error> {
    let before = read_row(&registry.local.view()?, &key)?;
    let changes = vec![AccountChange { key, before, after: Some(encode(value)) }];
    registry.local.submit(Command::ChangeAccounts { changes }).await??;
    Ok(())
}
