//! Stamps this node's changes, and merges the changes of other nodes of a swarm.
//!
//! A name is a tag or a manifest digest in a repository. A stamp is the time and the node of a change; the latest wins.
//!
//! A swarm is a group of nodes that exchange such changes. The table `Changes` has one row with the latest change of
//! each name. Its `target` is the manifest that the name points to. A row without a target is a deletion (a tombstone).

use dockless_oci::Reference;
use dockless_oci::digest::Digest;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::name::{RepositoryName, Tag};

use super::counts::Counts;
use super::{Outcome, manifest, tag, unused};
use crate::answer::UnusedCause;
use crate::bin::{Deletion, DeletionTime};
use crate::change::{Member, NameChange, NodeId, Stamp};
use crate::command::Command;
use crate::event::Event;
use crate::rows::change::{self as row, ChangeRow};
use crate::rows::{self, key, meta};
use crate::tables::{Row, Table, TableError, TableRead, TableWrite};

/// The number of changes that one `ForgetDeletions` looks at, so that the command takes only a few milliseconds.
const FORGET_PAGE_ROWS: usize = 1_000;

/// A placeholder for this node's id in the rows of names from before the node joined its swarm. Real ids are public
/// keys, and this value is not a valid key.
pub(crate) const ALONE: NodeId = NodeId([0; 32]);

/// This node's identity in its swarm, which goes into its stamps; `None` outside a swarm.
pub(crate) fn member(tables: &dyn TableRead) -> Result<Option<Member>, TableError> {
    let value = tables.get(Table::Meta, meta::MEMBER)?;
    Ok(value.map(|value| row::decode_member(&value)).transpose()?)
}

/// Stores this node's identity in its swarm; `None` removes it.
pub(super) fn set_member(
    tables: &mut dyn TableWrite,
    member: Option<&Member>,
) -> Result<Outcome, TableError> {
    match member {
        Some(member) => tables.put(Table::Meta, meta::MEMBER, &row::encode_member(member))?,
        None => drop(tables.delete(Table::Meta, meta::MEMBER)?),
    }
    Ok(Ok(Vec::new()))
}

/// Stores a stamp for each name that a command of this node changed. Setting a tag counts as a change even if the tag
/// already points to that manifest, because it is a user's latest intent.
pub(super) fn stamp(
    tables: &mut dyn TableWrite,
    time_ms: u64,
    command: &Command,
    events: &[Event],
) -> Result<(), TableError> {
    let (repository, pushed) = match command {
        Command::PutManifest(put) => {
            let tags = put.tags.iter().map(|tag| (Reference::Tag(tag.clone()), Some(put.digest.clone())));
            let manifest = (Reference::Digest(put.digest.clone()), Some(put.digest.clone()));
            (&put.repository, std::iter::once(manifest).chain(tags).collect::<Vec<_>>())
        }
        Command::SetTag { repository, tag, digest, .. } => {
            (repository, vec![(Reference::Tag(tag.clone()), Some(digest.clone()))])
        }
        Command::DeleteTag { repository, .. } | Command::DeleteManifest { repository, .. } => {
            (repository, Vec::new())
        }
        _ => return Ok(()),
    };
    let Some(Member { node, accounts }) = member(tables)? else { return Ok(()) };
    let pushed = pushed.into_iter().map(|(name, target)| (name, target, None));
    let deleted = events.iter().filter_map(|event| match event {
        Event::TagDeleted { tag, digest, .. } => {
            Some((Reference::Tag(tag.clone()), None, Some(digest.clone())))
        }
        Event::ManifestDeleted { digest, .. } => Some((Reference::Digest(digest.clone()), None, None)),
        _ => None,
    });
    for (name, target, last_target) in pushed.chain(deleted) {
        // The new stamp must win over the stored one, even if this node's clock is behind.
        let previous_ms = find(tables, repository, &name)?.map_or(0, |previous| previous.stamp.time_ms);
        let stamp = Stamp { time_ms: time_ms.max(previous_ms + 1), node };
        let row = ChangeRow { target, stamp, accounts, signature: None, arrived_ms: None, last_target };
        put(tables, repository, &name, &row)?;
    }
    Ok(())
}

/// Applies each change that is newer than the stored change of the same name.
pub(super) fn merge(
    tables: &mut dyn TableWrite,
    changes: &[NameChange],
    time_ms: u64,
) -> Result<Outcome, TableError> {
    let mut events = Vec::new();
    for change in changes {
        let NameChange { repository, name, target, stamp, accounts, signature, .. } = change;
        if newest_stamp(tables, repository, name)?.is_some_and(|known| known >= *stamp) {
            release_if_untagged(tables, change, time_ms)?;
            continue;
        }
        let mut counts = Counts::default();
        // A signature marks another member's change: this node signs its own changes only when it sends them.
        let stamp_ms = signature.is_some().then_some(stamp.time_ms);
        let deletion = Deletion { repository, time: DeletionTime { since_ms: time_ms, stamp_ms } };
        let mut last_target = change.last_target.clone();
        match (name, target) {
            (Reference::Tag(tag), Some(digest)) => {
                // A time of 0 means that the time is unknown.
                let since_ms = (stamp.time_ms > 0).then_some(stamp.time_ms);
                events.push(tag::point(tables, &mut counts, repository, tag, digest, since_ms, time_ms)?);
            }
            (Reference::Tag(tag), None) => {
                if let Some(digest) = tag::current(tables, repository, tag)? {
                    crate::history::note(tables, repository, tag, &digest, time_ms)?;
                    deletion.note_tag(tables, tag, &digest)?;
                    events.push(tag::remove(tables, &mut counts, repository, tag, &digest)?);
                    // A deletion gives up only the image that its author had. Another image stays like any that has
                    // lost its tag to a later push, because a deployment may be pinned to it.
                    let is_other_image = last_target.as_ref().is_some_and(|meant| *meant != digest);
                    let cause = if is_other_image { UnusedCause::TagMoved } else { UnusedCause::Released };
                    unused::list_manifest(tables, repository, &digest, time_ms, cause)?;
                    if signature.is_none() {
                        last_target.get_or_insert(digest);
                    }
                }
            }
            (Reference::Digest(digest), None) => {
                if find(tables, repository, name)?.is_some_and(|known| known.target.is_some()) {
                    deletion.note_stamp(tables, digest, stamp.time_ms)?;
                }
                manifest::keep_in_bin(tables, &deletion, digest)?;
                events.extend(manifest::erase_held(tables, &mut counts, repository, digest, time_ms)?);
            }
            // The push of a manifest only gets its row below. Its bytes come with a `CopyManifest`.
            (Reference::Digest(_), Some(_)) => {}
        }
        counts.store(tables, Some(repository))?;
        let row = ChangeRow {
            target: target.clone(),
            stamp: *stamp,
            accounts: *accounts,
            signature: *signature,
            arrived_ms: Some(time_ms),
            last_target,
        };
        put(tables, repository, name, &row)?;
    }
    Ok(Ok(events))
}

/// Handles a tag's push that arrives after the tag's deletion.
///
/// Lists the image as `Released` (unused because its tag was deleted), as if the two changes had arrived in order.
/// Otherwise the image would count as pushed without a tag, and stay much longer.
fn release_if_untagged(
    tables: &mut dyn TableWrite,
    late_change: &NameChange,
    time_ms: u64,
) -> Result<(), TableError> {
    let NameChange { repository, name: name @ Reference::Tag(_), target: Some(digest), .. } = late_change
    else {
        return Ok(());
    };
    let Some(deletion) = find(tables, repository, name)?.filter(|known| known.target.is_none()) else {
        return Ok(());
    };
    let push = find(tables, repository, &Reference::Digest(digest.clone()))?;
    let listed = tables.get(Table::Unused, &key::of_unused(ReferenceKind::Manifest, repository, digest))?;
    let cause = listed.map(|value| rows::decode_unused(&value)).transpose()?.map(|row| row.cause);
    let was_pushed_before_deletion = push.is_none_or(|push| push.stamp < deletion.stamp);
    if cause == Some(UnusedCause::Pushed) && was_pushed_before_deletion {
        unused::list_manifest(tables, repository, digest, time_ms, UnusedCause::Released)?;
    }
    Ok(())
}

/// Removes the tombstones older than `before_ms` from one page of the changes. The next call continues after that page.
pub(super) fn forget(tables: &mut dyn TableWrite, before_ms: u64) -> Result<Outcome, TableError> {
    let from = tables.get(Table::Meta, meta::FORGET_FROM)?.unwrap_or_default();
    let page = tables.range(Table::Changes, &from, None, FORGET_PAGE_ROWS)?;
    for row in &page {
        if is_deletion_before(row, before_ms)? {
            tables.delete(Table::Changes, &row.key)?;
        }
    }
    match page.last() {
        Some(last) if page.len() == FORGET_PAGE_ROWS => {
            tables.put(Table::Meta, meta::FORGET_FROM, &key::successor(&last.key))?
        }
        _ => drop(tables.delete(Table::Meta, meta::FORGET_FROM)?),
    }
    Ok(Ok(Vec::new()))
}

/// Whether a row of the changes is a deletion from before a time.
pub(crate) fn is_deletion_before(row: &Row, before_ms: u64) -> Result<bool, TableError> {
    let change = ChangeRow::decode(&row.value)?;
    Ok(change.target.is_none() && change.stamp.time_ms < before_ms)
}

/// Forgets the push of a manifest that was removed as unused. A tombstone is kept.
pub(super) fn forget_manifest(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<(), TableError> {
    let name = Reference::Digest(digest.clone());
    if find(tables, repository, &name)?.is_some_and(|change| change.target.is_some()) {
        tables.delete(Table::Changes, &key::of_name(repository, &name))?;
    }
    Ok(())
}

/// True if the newest known change of a manifest is its deletion.
pub(super) fn is_deleted(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<bool, TableError> {
    let change = find(tables, repository, &Reference::Digest(digest.clone()))?;
    Ok(change.is_some_and(|change| change.target.is_none()))
}

/// When a name was last changed; `None` if the name is unknown. The time is 0 for a name that exists but has no row in
/// `Changes`.
fn newest_stamp(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    name: &Reference,
) -> Result<Option<Stamp>, TableError> {
    if let Some(change) = find(tables, repository, name)? {
        return Ok(Some(change.stamp));
    }
    let exists = match name {
        Reference::Tag(tag) => tag::current(tables, repository, tag)?.is_some(),
        Reference::Digest(digest) => {
            tables.get(Table::Manifests, &key::of_content(repository, digest))?.is_some()
        }
    };
    let member = member(tables)?;
    if !exists {
        return Ok(None);
    }
    Ok(member.map(|member| Stamp { time_ms: 0, node: member.node }))
}

/// The stored change of a name.
pub(crate) fn find(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    name: &Reference,
) -> Result<Option<ChangeRow>, TableError> {
    let value = tables.get(Table::Changes, &key::of_name(repository, name))?;
    value.map(|value| decode(tables, &value)).transpose()
}

/// Reads a row. The placeholder `ALONE` is replaced by this node's current identity in its swarm.
pub(crate) fn decode(tables: &dyn TableRead, value: &[u8]) -> Result<ChangeRow, TableError> {
    let mut row = ChangeRow::decode(value)?;
    if row.stamp.node == ALONE
        && let Some(member) = member(tables)?
    {
        (row.stamp.node, row.accounts) = (member.node, member.accounts);
    }
    Ok(row)
}

/// Stores a change.
pub(crate) fn put(
    tables: &mut dyn TableWrite,
    repository: &RepositoryName,
    name: &Reference,
    row: &ChangeRow,
) -> Result<(), TableError> {
    tables.put(Table::Changes, &key::of_name(repository, name), &row.encode())
}

/// The latest change of a tag. For a tag that exists but has no row in `Changes`, returns a change by `member` at time
/// 0.
pub(crate) fn of_tag(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    tag: &Tag,
    member: &Member,
) -> Result<Option<ChangeRow>, TableError> {
    if let Some(change) = find(tables, repository, &Reference::Tag(tag.clone()))? {
        return Ok(Some(change));
    }
    let stamp = Stamp { time_ms: 0, node: member.node };
    let target = tag::current(tables, repository, tag)?;
    Ok(target.map(|digest| ChangeRow {
        target: Some(digest),
        stamp,
        accounts: member.accounts,
        signature: None,
        arrived_ms: None,
        last_target: None,
    }))
}
