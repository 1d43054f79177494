//! Version 5 of the record format: the command that drops this node's copy of a blob that other nodes have.
//!
//! A record is one command in the journal, the write-ahead log of a node's metadata database. This layout never
//! changes. It encodes integers, strings and digests in the same way as version 1.

use crate::command::Command;
use crate::field::{FieldReader, FieldWriter, RecordError};

/// The first byte of such a record.
pub const VERSION: u8 = 5;

const DROP_BLOB_COPY: u8 = 1;

/// Writes a command that was accepted at `time_ms`; `None` for a command of another version.
pub(super) fn encode(time_ms: u64, command: &Command) -> Option<Vec<u8>> {
    let Command::DropBlobCopy { repository, digest } = command else { return None };
    let mut writer = FieldWriter::default();
    writer.byte(VERSION);
    writer.byte(DROP_BLOB_COPY);
    writer.integer(time_ms);
    writer.text(repository.as_str());
    writer.digest(digest);
    Some(writer.finish())
}

/// Decodes the bytes after the version.
pub(super) fn decode(bytes: &[u8]) -> Result<(u64, Command), RecordError> {
    let mut reader = FieldReader::new(bytes);
    let kind = reader.byte()?;
    let time_ms = reader.integer()?;
    let command = match kind {
        DROP_BLOB_COPY => {
            Command::DropBlobCopy { repository: reader.repository()?, digest: reader.digest()? }
        }
        _ => return Err(RecordError::Invalid("kind")),
    };
    reader.end()?;
    Ok((time_ms, command))
}
