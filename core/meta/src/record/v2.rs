//! Version 2 of the record format: the commands of a node in a swarm.
//!
//! A record is one command in the journal, the write-ahead log of a node's metadata database. A swarm is a group of
//! nodes that serve each other's images and exchange their changes of tags and manifests.
//!
//! This layout never changes. It encodes integers, strings and digests in the same way as version 1.

use dockless_oci::Reference;

use super::v1::{read_put, write_put};
use crate::change::NameChange;
use crate::command::Command;
use crate::field::{FieldReader, FieldWriter, RecordError};
use crate::rows::change::{ChangeRow, read_member, write_member};

/// The first byte of such a record.
pub const VERSION: u8 = 2;

// The kinds of commands.
const SET_MEMBER: u8 = 1;
const MERGE_CHANGES: u8 = 2;
const COPY_MANIFEST: u8 = 3;
const FORGET_DELETIONS: u8 = 4;

// The kinds of names: a change applies either to a tag or to the digest of a manifest.
const TAG: u8 = 0;
const DIGEST: u8 = 1;

/// Writes a command that was accepted at `time_ms`; `None` for a command of another version.
pub(super) fn encode(time_ms: u64, command: &Command) -> Option<Vec<u8>> {
    let mut writer = FieldWriter::default();
    let mut begin = |kind| {
        writer.byte(VERSION);
        writer.byte(kind);
        writer.integer(time_ms);
    };
    match command {
        Command::SetMember { member } => {
            begin(SET_MEMBER);
            writer.optional(member.as_ref(), write_member);
        }
        Command::MergeChanges { changes } => {
            begin(MERGE_CHANGES);
            writer.count(changes.len());
            changes.iter().for_each(|change| write_change(&mut writer, change));
        }
        Command::CopyManifest(put) => {
            begin(COPY_MANIFEST);
            write_put(&mut writer, put);
        }
        Command::ForgetDeletions { before_ms } => {
            begin(FORGET_DELETIONS);
            writer.integer(*before_ms);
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
        SET_MEMBER => Command::SetMember { member: reader.optional(read_member)? },
        MERGE_CHANGES => Command::MergeChanges { changes: reader.list(read_change)? },
        COPY_MANIFEST => Command::CopyManifest(read_put(&mut reader)?),
        FORGET_DELETIONS => Command::ForgetDeletions { before_ms: reader.integer()? },
        _ => return Err(RecordError::Invalid("kind")),
    };
    reader.end()?;
    Ok((time_ms, command))
}

pub(super) fn write_change(writer: &mut FieldWriter, change: &NameChange) {
    let NameChange { repository, name, target, stamp, accounts, signature, .. } = change;
    writer.text(repository.as_str());
    write_name(writer, name);
    let row = ChangeRow {
        target: target.clone(),
        stamp: *stamp,
        accounts: *accounts,
        signature: *signature,
        arrived_ms: None,
        last_target: None,
    };
    row.write(writer);
}

pub(super) fn read_change(reader: &mut FieldReader<'_>) -> Result<NameChange, RecordError> {
    let repository = reader.repository()?;
    let name = read_name(reader)?;
    let ChangeRow { target, stamp, accounts, signature, .. } = ChangeRow::read(reader)?;
    Ok(NameChange { repository, name, target, stamp, accounts, signature, last_target: None })
}

pub(super) fn write_name(writer: &mut FieldWriter, name: &Reference) {
    match name {
        Reference::Tag(tag) => {
            writer.byte(TAG);
            writer.text(tag.as_str());
        }
        Reference::Digest(digest) => {
            writer.byte(DIGEST);
            writer.digest(digest);
        }
    }
}

pub(super) fn read_name(reader: &mut FieldReader<'_>) -> Result<Reference, RecordError> {
    match reader.byte()? {
        TAG => Ok(Reference::Tag(reader.tag()?)),
        DIGEST => Ok(Reference::Digest(reader.digest()?)),
        _ => Err(RecordError::Invalid("name")),
    }
}
