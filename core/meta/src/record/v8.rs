//! Version 8 of the record format: changes of a swarm, among which the deletion of a tag names its manifest.
//!
//! Each change has the layout of version 2, followed by the optional digest. This layout never changes.

use super::v2;
use crate::change::NameChange;
use crate::command::Command;
use crate::field::{FieldReader, FieldWriter, RecordError};

/// The first byte of such a record.
pub const VERSION: u8 = 8;

const MERGE_CHANGES: u8 = 1;

/// Writes a command that was accepted at `time_ms`; `None` for a command that an earlier version can hold.
pub(super) fn encode(time_ms: u64, command: &Command) -> Option<Vec<u8>> {
    let Command::MergeChanges { changes } = command else { return None };
    if changes.iter().all(|change| change.last_target.is_none()) {
        return None;
    }
    let mut writer = FieldWriter::default();
    writer.byte(VERSION);
    writer.byte(MERGE_CHANGES);
    writer.integer(time_ms);
    writer.count(changes.len());
    for change in changes {
        v2::write_change(&mut writer, change);
        writer.optional(change.last_target.as_ref(), FieldWriter::digest);
    }
    Some(writer.finish())
}

/// Decodes the bytes after the version.
pub(super) fn decode(bytes: &[u8]) -> Result<(u64, Command), RecordError> {
    let mut reader = FieldReader::new(bytes);
    if reader.byte()? != MERGE_CHANGES {
        return Err(RecordError::Invalid("kind"));
    }
    let time_ms = reader.integer()?;
    let changes = reader.list(read_change)?;
    reader.end()?;
    // Each command has exactly one encoding.
    if changes.iter().all(|change| change.last_target.is_none()) {
        return Err(RecordError::Invalid("changes"));
    }
    Ok((time_ms, Command::MergeChanges { changes }))
}

fn read_change(reader: &mut FieldReader<'_>) -> Result<NameChange, RecordError> {
    let change = v2::read_change(reader)?;
    Ok(NameChange { last_target: reader.optional(FieldReader::digest)?, ..change })
}
