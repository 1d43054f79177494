//! Version 6 of the record format: the commands that track blobs in a storage bucket that a cluster shares.
//!
//! A record is one command in the journal, the write-ahead log of a node's metadata database. This layout never
//! changes. It encodes integers, strings and digests in the same way as version 1.
//!
//! Each blob is one object in the bucket, and the generation is the random part of that object's name. A push claims a
//! blob, confirms the upload, and links the blob to a repository. An unused object is retired, and a damaged object is
//! discarded.

use crate::command::Command;
use crate::field::{FieldReader, FieldWriter, RecordError};
use crate::shared_blob::SharedChange;

/// The first byte of such a record.
pub const VERSION: u8 = 6;

const CLAIM: u8 = 1;
const CONFIRM: u8 = 2;
const LINK: u8 = 3;
const RETIRE: u8 = 4;
const DISCARD: u8 = 5;

/// Writes a command that was accepted at `time_ms`; `None` for a command of another version.
pub(super) fn encode(time_ms: u64, command: &Command) -> Option<Vec<u8>> {
    let Command::ChangeShared(change) = command else { return None };
    let mut writer = FieldWriter::default();
    writer.byte(VERSION);
    writer.byte(match change {
        SharedChange::Claim { .. } => CLAIM,
        SharedChange::Confirm { .. } => CONFIRM,
        SharedChange::Link { .. } => LINK,
        SharedChange::Retire { .. } => RETIRE,
        SharedChange::Discard { .. } => DISCARD,
    });
    writer.integer(time_ms);
    match change {
        SharedChange::Claim { digest, size, generation, replaces } => {
            writer.digest(digest);
            writer.integer(*size);
            writer.integer(*generation);
            writer.optional(replaces.as_ref(), |writer, replaces| writer.integer(*replaces));
        }
        SharedChange::Confirm { digest, generation, keeps_claim } => {
            writer.digest(digest);
            writer.integer(*generation);
            writer.flag(*keeps_claim);
        }
        SharedChange::Link { repository, digest, size } => {
            writer.text(repository.as_str());
            writer.digest(digest);
            writer.integer(*size);
        }
        SharedChange::Retire { objects, claimed_until_ms } => {
            writer.count(objects.len());
            for (digest, generation) in objects {
                writer.digest(digest);
                writer.integer(*generation);
            }
            writer.integer(*claimed_until_ms);
        }
        SharedChange::Discard { digest, generation } => {
            writer.digest(digest);
            writer.integer(*generation);
        }
    }
    Some(writer.finish())
}

/// Decodes the bytes after the version.
pub(super) fn decode(bytes: &[u8]) -> Result<(u64, Command), RecordError> {
    let mut reader = FieldReader::new(bytes);
    let kind = reader.byte()?;
    let time_ms = reader.integer()?;
    let change = match kind {
        CLAIM => SharedChange::Claim {
            digest: reader.digest()?,
            size: reader.integer()?,
            generation: reader.integer()?,
            replaces: reader.optional(FieldReader::integer)?,
        },
        CONFIRM => SharedChange::Confirm {
            digest: reader.digest()?,
            generation: reader.integer()?,
            keeps_claim: reader.flag()?,
        },
        LINK => SharedChange::Link {
            repository: reader.repository()?,
            digest: reader.digest()?,
            size: reader.integer()?,
        },
        RETIRE => SharedChange::Retire {
            objects: reader.list(|reader| Ok((reader.digest()?, reader.integer()?)))?,
            claimed_until_ms: reader.integer()?,
        },
        DISCARD => SharedChange::Discard { digest: reader.digest()?, generation: reader.integer()? },
        _ => return Err(RecordError::Invalid("kind")),
    };
    reader.end()?;
    Ok((time_ms, Command::ChangeShared(change)))
}
