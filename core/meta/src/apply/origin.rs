//! Records whether a push or deletion was made on this member of a swarm or merged from another member.
//!
//! The origins are stored with the events, because the stamp of a name is overwritten by its next change.

use dockless_oci::{Reference, RepositoryName};

use super::change;
use crate::command::Command;
use crate::event::{Event, ImageChange, Origin, image_changes};
use crate::tables::{TableError, TableRead};

/// The changes among the events of a command. `origins` has one entry for each event, or none outside a swarm.
pub(crate) fn changes(events: Vec<Event>, origins: Vec<Option<Origin>>) -> Vec<(ImageChange, Origin)> {
    if origins.is_empty() {
        return image_changes(events).into_iter().map(|change| (change, Origin::Ledger)).collect();
    }
    let change = |(event, origin): (Event, Option<Origin>)| image_changes(vec![event]).pop().zip(origin);
    events.into_iter().zip(origins).filter_map(change).collect()
}

/// The earlier push of the manifest that a command stores or removes. Must be read before the command is applied.
pub(crate) fn earlier_push(tables: &dyn TableRead, command: &Command) -> Result<Option<Origin>, TableError> {
    let (repository, digest) = match command {
        Command::PutManifest(put) if put.tags.is_empty() => (&put.repository, &put.digest),
        Command::RemoveUnused { repository, digest, .. } => (repository, digest),
        _ => return Ok(None),
    };
    let latest = latest(tables, repository, &Reference::Digest(digest.clone()))?;
    Ok(latest.and_then(|(origin, exists)| exists.then_some(origin)))
}

/// The origin of each event of an applied command; empty outside a swarm.
pub(crate) fn of_events(
    tables: &dyn TableRead,
    command: &Command,
    events: &[Event],
    earlier_push: Option<Origin>,
) -> Result<Vec<Option<Origin>>, TableError> {
    if change::member(tables)?.is_none() {
        return Ok(Vec::new());
    }
    let origin = |event: &Event| -> Result<Option<Origin>, TableError> {
        let (repository, name) = match (command, event) {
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
        Ok(latest(tables, repository, &name)?.map(|(origin, _)| origin))
    };
    events.iter().map(origin).collect()
}

/// The origin of the latest change of a name, and whether the name exists after that change.
fn latest(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    name: &Reference,
) -> Result<Option<(Origin, bool)>, TableError> {
    Ok(change::find(tables, repository, name)?.map(|row| {
        // An unsigned row is this node's change: it signs its own changes only when it sends them.
        let origin = if row.signature.is_none() { Origin::Own(row.stamp) } else { Origin::Merged(row.stamp) };
        (origin, row.target.is_some())
    }))
}
