//! Version 3 of the record format: the commands of garbage collection.
//!
//! A record is one command in the journal, the write-ahead log of a node's metadata database. This layout never
//! changes. It encodes integers, strings and digests in the same way as version 1.

use dockless_oci::manifest::ReferenceKind;

use crate::command::Command;
use crate::field::{FieldReader, FieldWriter, RecordError};

/// The first byte of such a record.
pub const VERSION: u8 = 3;

// The kinds of commands.
const REMOVE_UNUSED: u8 = 1;
const NOTE_PULLS: u8 = 2;
const DROP_COPY: u8 = 3;

// The kinds of content that `REMOVE_UNUSED` removes.
const BLOB: u8 = 0;
const MANIFEST: u8 = 1;

/// Writes a command that was accepted at `time_ms`; `None` for a command of another version.
pub(super) fn encode(time_ms: u64, command: &Command) -> Option<Vec<u8>> {
    let mut writer = FieldWriter::default();
    let mut begin = |kind| {
        writer.byte(VERSION);
        writer.byte(kind);
        writer.integer(time_ms);
    };
    match command {
        Command::RemoveUnused { repository, digest, kind, since_ms } => {
            begin(REMOVE_UNUSED);
            writer.text(repository.as_str());
            writer.digest(digest);
            writer.byte(match kind {
                ReferenceKind::Blob => BLOB,
                ReferenceKind::Manifest => MANIFEST,
            });
            writer.integer(*since_ms);
        }
        Command::DropCopy { repository, digest } => {
            begin(DROP_COPY);
            writer.text(repository.as_str());
            writer.digest(digest);
        }
        Command::NotePulls { manifests } => {
            begin(NOTE_PULLS);
            writer.count(manifests.len());
            for (repository, digest) in manifests {
                writer.text(repository.as_str());
                writer.digest(digest);
            }
        }
        _ => return None,
    }
    Some(writer.finish())
}

/// Decodes the bytes after the version.
pub(super) fn decode(bytes: &[u8]) -> Result<(u64, Command), RecordError> {
    let mut reader = FieldReader::new(bytes);
    let kind = reader.byte()?;
    let time_ms = reader.integer()?;
    let command = match kind {
        REMOVE_UNUSED => Command::RemoveUnused {
            repository: reader.repository()?,
            digest: reader.digest()?,
            kind: match reader.byte()? {
                BLOB => ReferenceKind::Blob,
                MANIFEST => ReferenceKind::Manifest,
                _ => return Err(RecordError::Invalid("kind of content")),
            },
            since_ms: reader.integer()?,
        },
        DROP_COPY => Command::DropCopy { repository: reader.repository()?, digest: reader.digest()? },
        NOTE_PULLS => Command::NotePulls {
            manifests: reader.list(|reader| Ok((reader.repository()?, reader.digest()?)))?,
        },
        _ => return Err(RecordError::Invalid("kind")),
    };
    reader.end()?;
    Ok((time_ms, command))
}
