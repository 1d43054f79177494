//! Records whether a push or deletion was made on this member of a swarm or merged from another member.
//!
//! A swarm is a group of nodes that exchange changes, of which the latest wins. Each tag and manifest has a *stamp*:
//! the time and node of its latest change. The next change overwrites the stamp, so the origins are stored with the
//! events of each command.

use dockless_oci::Reference;

use super::change;
use crate::command::Command;
use crate::event::{Event, ImageChange, Origin, image_changes};
use crate::rows::change::ChangeRow;
use crate::tables::{TableError, TableRead};

/// The pushes and deletions among the events of a command, with their origins. `origins` has one entry for each event,
/// and is empty outside a swarm.
pub(crate) fn changes(events: Vec<Event>, origins: Vec<Option<Origin>>) -> Vec<(ImageChange, Origin)> {
    if origins.is_empty() {
        return image_changes(events).into_iter().map(|change| (change, Origin::Ledger)).collect();
    }
    let mut changes = Vec::new();
    for (event, origin) in events.into_iter().zip(origins) {
        if let Some(change) = image_changes(vec![event]).pop()
            && let Some(origin) = origin
        {
            changes.push((change, origin));
        }
    }
    changes
}

/// The origin of the earlier push of the manifest that a command stores or removes. Must be read before the command is
/// applied.
pub(crate) fn earlier_push(tables: &dyn TableRead, command: &Command) -> Result<Option<Origin>, TableError> {
    let (repository, digest) = match command {
        Command::PutManifest(put) if put.tags.is_empty() => (&put.repository, &put.digest),
        Command::RemoveUnused { repository, digest, .. } => (repository, digest),
        _ => return Ok(None),
    };
    match change::find(tables, repository, &Reference::Digest(digest.clone()))? {
        Some(row) if row.target.is_some() => Ok(Some(origin_of(&row))),
        _ => Ok(None),
    }
}

/// The origin of each event of an applied command; empty outside a swarm. `None` marks an event that is not reported as
/// a push or deletion.
pub(crate) fn of_events(
    tables: &dyn TableRead,
    command: &Command,
    events: &[Event],
    earlier_push: Option<Origin>,
) -> Result<Vec<Option<Origin>>, TableError> {
    if change::member(tables)?.is_none() {
        return Ok(Vec::new());
    }
    let origin_of_event = |event: &Event| -> Result<Option<Origin>, TableError> {
        let (repository, name) = match (command, event) {
            // Storing or dropping a local copy is neither a push nor a deletion.
            (Command::CopyManifest(_) | Command::DropCopy { .. }, _) => return Ok(None),
            // Each member collects its own garbage. Only the member that received the push reports the removal.
            (Command::RemoveUnused { .. }, _) => {
                return Ok(earlier_push.filter(|origin| matches!(origin, Origin::Own(_))));
            }
            // Report no push if a tag's event reports it, or if the manifest is new only to this member.
            (Command::PutManifest(put), Event::ManifestPut { .. })
                if !put.tags.is_empty() || earlier_push.is_some() =>
            {
                return Ok(None);
            }
            (_, Event::TagSet { repository, tag, .. } | Event::TagDeleted { repository, tag, .. }) => {
                (repository, Reference::Tag(tag.clone()))
            }
            (
                _,
                Event::ManifestPut { repository, digest, .. }
                | Event::ManifestDeleted { repository, digest, .. },
            ) => (repository, Reference::Digest(digest.clone())),
            _ => return Ok(None),
        };
        Ok(change::find(tables, repository, &name)?.as_ref().map(origin_of))
    };
    events.iter().map(origin_of_event).collect()
}

/// The origin of a stored change. An unsigned change is this node's own, because a node signs its own changes only when
/// it sends them.
fn origin_of(row: &ChangeRow) -> Origin {
    if row.signature.is_none() { Origin::Own(row.stamp) } else { Origin::Merged(row.stamp) }
}
