//! The encoding of rows in the table of events. Each row has the events of one command, which say what the command
//! changed in the node's metadata database.
//!
//! In a swarm (a group of nodes that exchange their changes), a row also has the origins of the events. An origin says
//! whether this node or another node made the change. Its stamp has the time and the id of that node.

use crate::change::{NodeId, Stamp};
use crate::event::{Event, Origin};
use crate::field::RecordError;
use crate::field::{FieldReader, FieldWriter};

// The kinds of events.
const MANIFEST_PUT: u8 = 1;
const TAG_SET: u8 = 2;
const TAG_DELETED: u8 = 3;
const MANIFEST_DELETED: u8 = 4;
const BLOB_LINKED: u8 = 5;
const BLOB_UNLINKED: u8 = 6;
const BLOB_ORPHANED: u8 = 7;

// The kinds of origins.
const NO_ORIGIN: u8 = 0;
const OWN: u8 = 1;
const MERGED: u8 = 2;

/// A decoded row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct EventsRow {
    pub(crate) events: Vec<Event>,
    /// The time of the command, in milliseconds since 1970. Rows of older releases have none.
    pub(crate) time_ms: Option<u64>,
    /// One entry for each event. The list is empty if the row stores no origins.
    pub(crate) origins: Vec<Option<Origin>>,
}

/// Encodes the events of one command. Only members of a swarm store origins. The rows of a node in a Raft cluster thus
/// stay readable after a downgrade to an earlier release.
pub(crate) fn encode(events: &[Event], time_ms: Option<u64>, origins: &[Option<Origin>]) -> Vec<u8> {
    let mut writer = FieldWriter::default();
    writer.count(events.len());
    for event in events {
        write(&mut writer, event);
    }
    if let Some(time_ms) = time_ms {
        writer.integer(time_ms);
        for origin in origins {
            write_origin(&mut writer, *origin);
        }
    }
    writer.finish()
}

/// Decodes the output of [`encode`].
pub(crate) fn decode(bytes: &[u8]) -> Result<EventsRow, RecordError> {
    let mut reader = FieldReader::new(bytes);
    let events = reader.list(read)?;
    // The time and the origins are optional: the row may end before either of them.
    let time_ms = if reader.is_empty() { None } else { Some(reader.integer()?) };
    let count = if reader.is_empty() { 0 } else { events.len() };
    let origins = (0..count).map(|_| read_origin(&mut reader)).collect::<Result<_, _>>()?;
    reader.end()?;
    Ok(EventsRow { events, time_ms, origins })
}

fn write_origin(writer: &mut FieldWriter, origin: Option<Origin>) {
    let (kind, stamp) = match origin {
        None | Some(Origin::Ledger) => return writer.byte(NO_ORIGIN),
        Some(Origin::Own(stamp)) => (OWN, stamp),
        Some(Origin::Merged(stamp)) => (MERGED, stamp),
    };
    writer.byte(kind);
    writer.integer(stamp.time_ms);
    writer.raw(&stamp.node.0);
}

fn read_origin(reader: &mut FieldReader<'_>) -> Result<Option<Origin>, RecordError> {
    let origin = match reader.byte()? {
        NO_ORIGIN => return Ok(None),
        OWN => Origin::Own,
        MERGED => Origin::Merged,
        _ => return Err(RecordError::Invalid("origin")),
    };
    let time_ms = reader.integer()?;
    let node = reader.raw(size_of::<NodeId>())?.try_into().map_err(|_| RecordError::Invalid("node"))?;
    Ok(Some(origin(Stamp { time_ms, node: NodeId(node) })))
}

fn write(writer: &mut FieldWriter, event: &Event) {
    match event {
        Event::ManifestPut { repository, digest, media_type, size, subject, created } => {
            writer.byte(MANIFEST_PUT);
            writer.text(repository.as_str());
            writer.digest(digest);
            writer.text(media_type);
            writer.integer(*size);
            writer.optional(subject.as_ref(), FieldWriter::digest);
            writer.flag(*created);
        }
        Event::TagSet { repository, tag, digest, previous } => {
            writer.byte(TAG_SET);
            writer.text(repository.as_str());
            writer.text(tag.as_str());
            writer.digest(digest);
            writer.optional(previous.as_ref(), FieldWriter::digest);
        }
        Event::TagDeleted { repository, tag, digest } => {
            writer.byte(TAG_DELETED);
            writer.text(repository.as_str());
            writer.text(tag.as_str());
            writer.digest(digest);
        }
        Event::ManifestDeleted { repository, digest, subject } => {
            writer.byte(MANIFEST_DELETED);
            writer.text(repository.as_str());
            writer.digest(digest);
            writer.optional(subject.as_ref(), FieldWriter::digest);
        }
        Event::BlobLinked { repository, digest, size, mounted_from } => {
            writer.byte(BLOB_LINKED);
            writer.text(repository.as_str());
            writer.digest(digest);
            writer.integer(*size);
            writer.optional(mounted_from.as_ref(), |writer, from| writer.text(from.as_str()));
        }
        Event::BlobUnlinked { repository, digest } => {
            writer.byte(BLOB_UNLINKED);
            writer.text(repository.as_str());
            writer.digest(digest);
        }
        Event::BlobOrphaned { digest } => {
            writer.byte(BLOB_ORPHANED);
            writer.digest(digest);
        }
    }
}

fn read(reader: &mut FieldReader<'_>) -> Result<Event, RecordError> {
    Ok(match reader.byte()? {
        MANIFEST_PUT => Event::ManifestPut {
            repository: reader.repository()?,
            digest: reader.digest()?,
            media_type: reader.text()?.to_owned(),
            size: reader.integer()?,
            subject: reader.optional(FieldReader::digest)?,
            created: reader.flag()?,
        },
        TAG_SET => Event::TagSet {
            repository: reader.repository()?,
            tag: reader.tag()?,
            digest: reader.digest()?,
            previous: reader.optional(FieldReader::digest)?,
        },
        TAG_DELETED => Event::TagDeleted {
            repository: reader.repository()?,
            tag: reader.tag()?,
            digest: reader.digest()?,
        },
        MANIFEST_DELETED => Event::ManifestDeleted {
            repository: reader.repository()?,
            digest: reader.digest()?,
            subject: reader.optional(FieldReader::digest)?,
        },
        BLOB_LINKED => Event::BlobLinked {
            repository: reader.repository()?,
            digest: reader.digest()?,
            size: reader.integer()?,
            mounted_from: reader.optional(FieldReader::repository)?,
        },
        BLOB_UNLINKED => Event::BlobUnlinked { repository: reader.repository()?, digest: reader.digest()? },
        BLOB_ORPHANED => Event::BlobOrphaned { digest: reader.digest()? },
        _ => return Err(RecordError::Invalid("event")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::sample::{digest, repository, tag};

    #[test]
    fn events_are_parsed_as_they_were_written() {
        let repository = repository("a/b");
        let digest = digest("x");
        let tag = tag("v1");
        let name = || repository.clone();
        let some = || digest.clone();
        let events = [
            Event::ManifestPut {
                repository: name(),
                digest: some(),
                media_type: "m/t".to_owned(),
                size: 7,
                subject: Some(some()),
                created: true,
            },
            Event::TagSet { repository: name(), tag: tag.clone(), digest: some(), previous: Some(some()) },
            Event::TagSet { repository: name(), tag: tag.clone(), digest: some(), previous: None },
            Event::TagDeleted { repository: name(), tag: tag.clone(), digest: some() },
            Event::ManifestDeleted { repository: name(), digest: some(), subject: Some(some()) },
            Event::BlobLinked { repository: name(), digest: some(), size: 7, mounted_from: Some(name()) },
            Event::BlobUnlinked { repository: name(), digest: some() },
            Event::BlobOrphaned { digest: some() },
        ];
        let written = encode(&events, None, &[]);
        for length in 0..written.len() {
            assert!(decode(&written[..length]).is_err(), "{length} bytes");
        }
        let stamp = Stamp { time_ms: 7, node: NodeId([3; 32]) };
        let mut origins = vec![Some(Origin::Own(stamp)), Some(Origin::Merged(stamp))];
        origins.resize(events.len(), None);
        for (time_ms, origins) in [(None, Vec::new()), (Some(1 << 40), Vec::new()), (Some(1), origins)] {
            let written = encode(&events, time_ms, &origins);
            assert_eq!(decode(&written), Ok(EventsRow { events: events.to_vec(), time_ms, origins }));
        }
    }
}
