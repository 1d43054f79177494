//! Version 7 of the record format: the command that replaces stamps. A stamp is the time and node id of a change of a
//! tag or manifest. When nodes exchange their changes, the newest stamp wins.
//!
//! A record is one command in the journal, the write-ahead log of a node's metadata database. This layout never
//! changes. It encodes integers, strings and digests in the same way as version 1.

use super::v2::{read_name, write_name};
use crate::change::{NewStamp, Restamp};
use crate::command::Command;
use crate::field::{FieldReader, FieldWriter, RecordError};

/// The first byte of such a record.
pub const VERSION: u8 = 7;

const RESTAMP: u8 = 1;

// The variants of `NewStamp`. Each is followed by a time, which is always 0 for `FORGOTTEN`.
const FORGOTTEN: u8 = 0;
const BROUGHT: u8 = 1;
const CORRECTED: u8 = 2;

/// Writes a command that was accepted at `time_ms`; `None` for a command of another version.
pub(super) fn encode(time_ms: u64, command: &Command) -> Option<Vec<u8>> {
    let Command::Restamp { names } = command else { return None };
    let mut writer = FieldWriter::default();
    writer.byte(VERSION);
    writer.byte(RESTAMP);
    writer.integer(time_ms);
    writer.count(names.len());
    for Restamp { repository, name, from_ms, to } in names {
        writer.text(repository.as_str());
        write_name(&mut writer, name);
        writer.optional(from_ms.as_ref(), |writer, from_ms| writer.integer(*from_ms));
        let (kind, to_ms) = match *to {
            NewStamp::Forgotten => (FORGOTTEN, 0),
            NewStamp::Brought(to_ms) => (BROUGHT, to_ms),
            NewStamp::Corrected(to_ms) => (CORRECTED, to_ms),
        };
        writer.byte(kind);
        writer.integer(to_ms);
    }
    Some(writer.finish())
}

/// Decodes the bytes after the version.
pub(super) fn decode(bytes: &[u8]) -> Result<(u64, Command), RecordError> {
    let mut reader = FieldReader::new(bytes);
    if reader.byte()? != RESTAMP {
        return Err(RecordError::Invalid("kind"));
    }
    let time_ms = reader.integer()?;
    let names = reader.list(read_restamp)?;
    reader.end()?;
    Ok((time_ms, Command::Restamp { names }))
}

fn read_restamp(reader: &mut FieldReader<'_>) -> Result<Restamp, RecordError> {
    let repository = reader.repository()?;
    let name = read_name(reader)?;
    let from_ms = reader.optional(FieldReader::integer)?;
    let to = match (reader.byte()?, reader.integer()?) {
        (FORGOTTEN, 0) => NewStamp::Forgotten,
        (BROUGHT, to_ms) => NewStamp::Brought(to_ms),
        (CORRECTED, to_ms) => NewStamp::Corrected(to_ms),
        _ => return Err(RecordError::Invalid("stamp")),
    };
    Ok(Restamp { repository, name, from_ms, to })
}
