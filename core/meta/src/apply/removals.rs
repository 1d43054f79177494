//! Records when a repository last lost a tag or manifest, which reserves its name.

use dockless_oci::RepositoryName;

use super::change;
use crate::bin::BUCKET_PREFIX;
use crate::command::Command;
use crate::event::Event;
use crate::row_kind::RowKind;
use crate::tables::{Table, TableError, TableWrite};

/// Records the removals of an applied command. `was_pushed` says whether a member of a swarm knew a push of the manifest
/// that the command removed.
pub(super) fn note_removals(
    tables: &mut dyn TableWrite,
    time_ms: u64,
    command: &Command,
    events: &[Event],
    was_pushed: bool,
) -> Result<(), TableError> {
    match command {
        // The deletion of another member counts even if this one never had the image.
        Command::MergeChanges { changes } => {
            for deletion in changes.iter().filter(|change| change.target.is_none()) {
                note(tables, &deletion.repository, deletion.stamp.time_ms)?;
            }
        }
        Command::DeleteTag { repository, .. } | Command::DeleteManifest { repository, .. } => {
            note(tables, repository, time_ms)?;
        }
        // A member also collects copies that nobody has pushed under this name.
        Command::RemoveUnused { repository, .. }
            if events.iter().any(|event| matches!(event, Event::ManifestDeleted { .. }))
                && (was_pushed || change::member(tables)?.is_none()) =>
        {
            note(tables, repository, time_ms)?;
        }
        _ => {}
    }
    Ok(())
}

fn note(tables: &mut dyn TableWrite, repository: &RepositoryName, time_ms: u64) -> Result<(), TableError> {
    if repository.as_str().starts_with(BUCKET_PREFIX) {
        return Ok(());
    }
    let key = format!("{}{repository}", RowKind::LastRemoval.prefix());
    let known = tables.get(Table::Accounts, key.as_bytes())?;
    let known_ms = known.and_then(|value| std::str::from_utf8(&value).ok()?.parse::<u64>().ok());
    if known_ms >= Some(time_ms) {
        return Ok(());
    }
    tables.put(Table::Accounts, key.as_bytes(), time_ms.to_string().as_bytes())
}
