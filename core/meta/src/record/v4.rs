//! Version 4 of the record format: the command that changes rows in the table of accounts.
//!
//! A record is one command in the journal, the write-ahead log of a node's metadata database. This layout never
//! changes. It encodes integers, strings and digests in the same way as version 1.

use crate::account::AccountChange;
use crate::command::Command;
use crate::field::{FieldReader, FieldWriter, RecordError};

/// The first byte of such a record.
pub const VERSION: u8 = 4;

const CHANGE_ACCOUNTS: u8 = 1;

/// Writes a command that was accepted at `time_ms`; `None` for a command of another version.
pub(super) fn encode(time_ms: u64, command: &Command) -> Option<Vec<u8>> {
    let Command::ChangeAccounts { changes } = command else { return None };
    let mut writer = FieldWriter::default();
    writer.byte(VERSION);
    writer.byte(CHANGE_ACCOUNTS);
    writer.integer(time_ms);
    writer.count(changes.len());
    for AccountChange { key, before, after } in changes {
        writer.text(key);
        writer.optional(before.as_deref(), FieldWriter::text);
        writer.optional(after.as_deref(), FieldWriter::text);
    }
    Some(writer.finish())
}

/// Decodes the bytes after the version.
pub(super) fn decode(bytes: &[u8]) -> Result<(u64, Command), RecordError> {
    let mut reader = FieldReader::new(bytes);
    let kind = reader.byte()?;
    let time_ms = reader.integer()?;
    let text = |reader: &mut FieldReader<'_>| Ok(reader.text()?.to_owned());
    let command = match kind {
        CHANGE_ACCOUNTS => Command::ChangeAccounts {
            changes: reader.list(|reader| {
                let key = text(reader)?;
                let before = reader.optional(text)?;
                let after = reader.optional(text)?;
                Ok(AccountChange { key, before, after })
            })?,
        },
        _ => return Err(RecordError::Invalid("kind")),
    };
    reader.end()?;
    Ok((time_ms, command))
}
