//! Version 1 of the record format. This layout never changes: add a new version instead. A record is one command in the
//! journal, the write-ahead log of a node's metadata database.
//!
//! The version (one byte) is followed by the kind (one byte), the time and the fields of the command, in the order of
//! the code below. Integers are little-endian base 128. Strings are preceded by their length, and optional fields by a
//! byte that is 0 or 1. A digest is a byte for the algorithm (1 blake3, 2 sha256, 3 sha512) and the raw hash.

use bytes::Bytes;
use dockless_oci::manifest::{ManifestFacts, ReferenceFact, ReferenceKind};

use crate::command::{Command, PutManifest, TagCondition};
use crate::field::{FieldReader, FieldWriter, RecordError};

/// The first byte of these records.
pub const VERSION: u8 = 1;

// The kinds of commands.
const PUT_MANIFEST: u8 = 1;
const DELETE_TAG: u8 = 2;
const DELETE_MANIFEST: u8 = 3;
const EXPECT_BLOB: u8 = 4;
const LINK_BLOB: u8 = 5;
const MOUNT_BLOB: u8 = 6;
const UNLINK_BLOB: u8 = 7;
const FORGET_BLOB: u8 = 8;
const SET_TAG: u8 = 9;
const DELETE_TAG_IF: u8 = 10;

// The kinds of conditions on a tag. `ANYTHING` means that there is no condition.
const ANYTHING: u8 = 0;
const ABSENT: u8 = 1;
const MATCH_ONE: u8 = 2;
const EXISTS: u8 = 3;
const MATCH_ONE_OF: u8 = 4;

// The bits of the last byte of an encoded `PutManifest`.
const IMMUTABLE_TAGS: u8 = 1;
const REQUIRE_REFERENCES: u8 = 2;

// The bits of the byte that describes a reference from a manifest to a blob or another manifest.
const REFERENCE_TO_MANIFEST: u8 = 1;
const REFERENCE_FOREIGN: u8 = 2;

/// The maximum size of a record without the bytes of the manifest: names, digests and lengths.
const OVERHEAD_BYTES: usize = 1_024;

/// Writes a command that was accepted at `time_ms`.
pub(super) fn encode(time_ms: u64, command: &Command) -> Vec<u8> {
    let content = if let Command::PutManifest(put) = command { put.bytes.len() } else { 0 };
    let mut writer = FieldWriter::with_capacity(OVERHEAD_BYTES + content);
    writer.byte(VERSION);
    writer.byte(kind(command));
    writer.integer(time_ms);
    match command {
        Command::PutManifest(put) => write_put(&mut writer, put),
        Command::SetTag { repository, tag, digest, immutable } => {
            writer.text(repository.as_str());
            writer.text(tag.as_str());
            writer.digest(digest);
            writer.flag(*immutable);
        }
        Command::DeleteTag { repository, tag, only_if } => {
            writer.text(repository.as_str());
            writer.text(tag.as_str());
            if only_if.is_some() {
                write_condition(&mut writer, only_if.as_ref());
            }
        }
        Command::DeleteManifest { repository, digest } | Command::UnlinkBlob { repository, digest } => {
            writer.text(repository.as_str());
            writer.digest(digest);
        }
        Command::ExpectBlob { digest } | Command::ForgetBlob { digest } => writer.digest(digest),
        Command::LinkBlob { repository, digest, size } => {
            writer.text(repository.as_str());
            writer.digest(digest);
            writer.integer(*size);
        }
        Command::MountBlob { from, repository, digest } => {
            writer.text(from.as_str());
            writer.text(repository.as_str());
            writer.digest(digest);
        }
        // Later versions encode these commands, so they never get here.
        Command::SetMember { .. }
        | Command::MergeChanges { .. }
        | Command::Restamp { .. }
        | Command::CopyManifest(_)
        | Command::ForgetDeletions { .. }
        | Command::RemoveUnused { .. }
        | Command::DropCopy { .. }
        | Command::DropBlobCopy { .. }
        | Command::NotePulls { .. }
        | Command::ChangeShared(_)
        | Command::ChangeAccounts { .. } => {}
    }
    writer.finish()
}

/// The kind byte of a command; 0, which is not a valid kind, for the commands of later versions.
const fn kind(command: &Command) -> u8 {
    match command {
        Command::PutManifest(_) => PUT_MANIFEST,
        Command::SetTag { .. } => SET_TAG,
        Command::DeleteTag { only_if: None, .. } => DELETE_TAG,
        Command::DeleteTag { only_if: Some(_), .. } => DELETE_TAG_IF,
        Command::DeleteManifest { .. } => DELETE_MANIFEST,
        Command::ExpectBlob { .. } => EXPECT_BLOB,
        Command::LinkBlob { .. } => LINK_BLOB,
        Command::MountBlob { .. } => MOUNT_BLOB,
        Command::UnlinkBlob { .. } => UNLINK_BLOB,
        Command::ForgetBlob { .. } => FORGET_BLOB,
        Command::SetMember { .. }
        | Command::MergeChanges { .. }
        | Command::Restamp { .. }
        | Command::CopyManifest(_)
        | Command::ForgetDeletions { .. }
        | Command::RemoveUnused { .. }
        | Command::DropCopy { .. }
        | Command::DropBlobCopy { .. }
        | Command::NotePulls { .. }
        | Command::ChangeShared(_)
        | Command::ChangeAccounts { .. } => 0,
    }
}

/// Decodes the bytes after the version.
pub(super) fn decode(bytes: &[u8]) -> Result<(u64, Command), RecordError> {
    let mut reader = FieldReader::new(bytes);
    let kind = reader.byte()?;
    let time_ms = reader.integer()?;
    let command = read_command(kind, &mut reader)?;
    reader.end()?;
    Ok((time_ms, command))
}

fn read_command(kind: u8, reader: &mut FieldReader<'_>) -> Result<Command, RecordError> {
    Ok(match kind {
        PUT_MANIFEST => Command::PutManifest(read_put(reader)?),
        SET_TAG => Command::SetTag {
            repository: reader.repository()?,
            tag: reader.tag()?,
            digest: reader.digest()?,
            immutable: reader.flag()?,
        },
        DELETE_TAG => {
            Command::DeleteTag { repository: reader.repository()?, tag: reader.tag()?, only_if: None }
        }
        DELETE_TAG_IF => Command::DeleteTag {
            repository: reader.repository()?,
            tag: reader.tag()?,
            only_if: Some(read_condition(reader)?.ok_or(RecordError::Invalid("tag condition"))?),
        },
        DELETE_MANIFEST => {
            Command::DeleteManifest { repository: reader.repository()?, digest: reader.digest()? }
        }
        EXPECT_BLOB => Command::ExpectBlob { digest: reader.digest()? },
        LINK_BLOB => Command::LinkBlob {
            repository: reader.repository()?,
            digest: reader.digest()?,
            size: reader.integer()?,
        },
        MOUNT_BLOB => Command::MountBlob {
            from: reader.repository()?,
            repository: reader.repository()?,
            digest: reader.digest()?,
        },
        UNLINK_BLOB => Command::UnlinkBlob { repository: reader.repository()?, digest: reader.digest()? },
        FORGET_BLOB => Command::ForgetBlob { digest: reader.digest()? },
        _ => return Err(RecordError::Invalid("kind")),
    })
}

pub(super) fn write_put(writer: &mut FieldWriter, put: &PutManifest) {
    writer.text(put.repository.as_str());
    writer.digest(&put.digest);
    writer.text(&put.media_type);
    writer.bytes(&put.bytes);
    write_facts(writer, &put.facts);
    writer.count(put.tags.len());
    for tag in &put.tags {
        writer.text(tag.as_str());
    }
    write_condition(writer, put.only_if.as_ref());
    let immutable = if put.immutable_tags { IMMUTABLE_TAGS } else { 0 };
    let require_references = if put.require_references { REQUIRE_REFERENCES } else { 0 };
    writer.byte(immutable | require_references);
}

fn write_condition(writer: &mut FieldWriter, condition: Option<&TagCondition>) {
    match condition {
        None => writer.byte(ANYTHING),
        Some(TagCondition::Absent) => writer.byte(ABSENT),
        Some(TagCondition::Exists) => writer.byte(EXISTS),
        Some(TagCondition::MatchOneOf(digests)) => match &digests[..] {
            [digest] => {
                writer.byte(MATCH_ONE);
                writer.digest(digest);
            }
            digests => {
                writer.byte(MATCH_ONE_OF);
                writer.count(digests.len());
                digests.iter().for_each(|digest| writer.digest(digest));
            }
        },
    }
}

pub(super) fn read_put(reader: &mut FieldReader<'_>) -> Result<PutManifest, RecordError> {
    let mut put = PutManifest {
        repository: reader.repository()?,
        digest: reader.digest()?,
        media_type: reader.text()?.to_owned(),
        bytes: Bytes::copy_from_slice(reader.bytes()?),
        facts: read_facts(reader)?,
        tags: reader.list(FieldReader::tag)?,
        only_if: read_condition(reader)?,
        immutable_tags: false,
        require_references: false,
    };
    let flags = reader.byte()?;
    if flags & !(IMMUTABLE_TAGS | REQUIRE_REFERENCES) != 0 {
        return Err(RecordError::Invalid("flag"));
    }
    put.immutable_tags = flags & IMMUTABLE_TAGS != 0;
    put.require_references = flags & REQUIRE_REFERENCES != 0;
    Ok(put)
}

fn read_condition(reader: &mut FieldReader<'_>) -> Result<Option<TagCondition>, RecordError> {
    Ok(Some(match reader.byte()? {
        ANYTHING => return Ok(None),
        ABSENT => TagCondition::Absent,
        EXISTS => TagCondition::Exists,
        MATCH_ONE => TagCondition::MatchOneOf(vec![reader.digest()?]),
        MATCH_ONE_OF => match reader.list(FieldReader::digest)? {
            // A single digest is encoded as `MATCH_ONE`, so that each command has only one encoding.
            digests if digests.len() == 1 => return Err(RecordError::Invalid("tag condition")),
            digests => TagCondition::MatchOneOf(digests),
        },
        _ => return Err(RecordError::Invalid("tag condition")),
    }))
}

/// Encodes the facts of a manifest: the fields that were parsed from it.
pub(crate) fn write_facts(writer: &mut FieldWriter, facts: &ManifestFacts) {
    writer.count(facts.references.len());
    for reference in &facts.references {
        writer.digest(&reference.digest);
        let kind = match reference.kind {
            ReferenceKind::Blob => 0,
            ReferenceKind::Manifest => REFERENCE_TO_MANIFEST,
        };
        let foreign = if reference.foreign { REFERENCE_FOREIGN } else { 0 };
        writer.byte(kind | foreign);
        writer.integer(reference.size);
    }
    writer.optional(facts.subject.as_ref(), FieldWriter::digest);
    writer.optional(facts.artifact_type.as_deref(), FieldWriter::text);
    writer.map(&facts.annotations);
}

/// Decodes the output of [`write_facts`].
pub(crate) fn read_facts(reader: &mut FieldReader<'_>) -> Result<ManifestFacts, RecordError> {
    Ok(ManifestFacts {
        references: reader.list(read_reference)?,
        subject: reader.optional(FieldReader::digest)?,
        artifact_type: reader.optional(|reader| Ok(reader.text()?.to_owned()))?,
        annotations: reader.map()?,
    })
}

fn read_reference(reader: &mut FieldReader<'_>) -> Result<ReferenceFact, RecordError> {
    let digest = reader.digest()?;
    let bits = reader.byte()?;
    if bits & !(REFERENCE_TO_MANIFEST | REFERENCE_FOREIGN) != 0 {
        return Err(RecordError::Invalid("reference"));
    }
    Ok(ReferenceFact {
        digest,
        kind: if bits & REFERENCE_TO_MANIFEST == 0 { ReferenceKind::Blob } else { ReferenceKind::Manifest },
        foreign: bits & REFERENCE_FOREIGN != 0,
        size: reader.integer()?,
    })
}

/// An upper bound for the size of the record of a `PutManifest`.
pub(super) fn size_bound(put: &PutManifest) -> usize {
    /// The algorithm, the 64 bytes of the longest digest, the kind and the size.
    const REFERENCE_BYTES_MAX: usize = 76;
    /// The longest tag (128 bytes) and its length prefix. A digest is shorter.
    const SHORT_BYTES_MAX: usize = 138;
    let matched = match &put.only_if {
        Some(TagCondition::MatchOneOf(digests)) => digests.len(),
        _ => 0,
    };
    let facts = &put.facts;
    // The 20 bytes are for two length prefixes, each of at most 10 bytes.
    let annotations: usize = facts.annotations.iter().map(|(key, value)| key.len() + value.len() + 20).sum();
    OVERHEAD_BYTES
        + put.media_type.len()
        + put.bytes.len()
        + facts.references.len() * REFERENCE_BYTES_MAX
        + facts.artifact_type.as_ref().map_or(0, String::len)
        + annotations
        + (put.tags.len() + matched) * SHORT_BYTES_MAX
}
