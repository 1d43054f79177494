//! The layout of keys and values in the tables of a node's metadata database.
//!
//! In a key, the repository name is followed by a zero byte, which no name contains, and a digest has a known length.
//! So the rows of one repository form one sorted range, and so do the rows of one manifest in it.
//!
//! The tables can always be rebuilt from a snapshot and the write-ahead log of numbered commands. So a change of the
//! layout only needs a new [`FORMAT`].

pub(crate) mod revision;

pub(crate) mod change;
pub(crate) mod event;
pub(crate) mod key;
pub(crate) mod object;

use std::ops::ControlFlow;

use bytes::Bytes;
use dockless_oci::descriptor::Descriptor;
use dockless_oci::digest::Digest;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::name::{RepositoryName, Tag};

use crate::answer::{OrphanBlob, Totals, Unused, UnusedCause, Usage};
use crate::field::RecordError;
use crate::field::{FieldReader, FieldWriter};
use crate::tables::{RANGE_ROWS_MAX, Row, Table, TableError, TableRead};

/// The version of the layout. Tables with an unknown version are rebuilt.
pub(crate) const FORMAT: u64 = 2;

/// The version of the older layout, which lacks [`Table::Unused`]. That table is added when the tables are opened.
pub(crate) const FORMAT_WITHOUT_UNUSED: u64 = 1;

/// The key of a special row in [`Table::Accounts`]. Its value is the decimal number of the last command that changed
/// any other row of that table.
pub(crate) const ACCOUNTS_REVISION: &[u8] = b"";

/// Keys of [`Table::Meta`].
pub(crate) mod meta {
    /// [`super::FORMAT`], an integer.
    pub(crate) const FORMAT: &[u8] = b"format";
    /// The number of the last applied command, an integer.
    pub(crate) const APPLIED: &[u8] = b"applied";
    /// The first command whose events still exist, an integer; 1 if missing.
    pub(crate) const EVENTS_FROM: &[u8] = b"events-from";
    /// This node's identity in its swarm (nodes that serve each other's images); missing outside a swarm.
    pub(crate) const MEMBER: &[u8] = b"member";
    /// How far this node has applied the Raft log of its cluster, as opaque bytes; missing outside a cluster.
    pub(crate) const PROGRESS: &[u8] = b"progress";
    /// The key in the table of changes at which the next `ForgetDeletions` command continues; missing if that command
    /// starts from the beginning.
    pub(crate) const FORGET_FROM: &[u8] = b"forget-from";
    pub(crate) const TOTALS: &[u8] = b"totals";
}

impl From<RecordError> for TableError {
    fn from(error: RecordError) -> Self {
        Self::Damaged(error.to_string())
    }
}

/// Decodes a key or value as UTF-8 text.
pub(crate) fn text(bytes: &[u8]) -> Result<String, TableError> {
    let text = std::str::from_utf8(bytes).map_err(|_| RecordError::Invalid("text"))?;
    Ok(text.to_owned())
}

/// A manifest of a repository without its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ManifestRow {
    pub(crate) size: u64,
    pub(crate) media_type: String,
}

impl ManifestRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut writer = FieldWriter::with_capacity(16 + self.media_type.len());
        writer.integer(self.size);
        writer.text(&self.media_type);
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = FieldReader::new(bytes);
        Ok(Self { size: reader.integer()?, media_type: reader.text()?.to_owned() })
    }
}

pub(crate) fn encode_digest(digest: &Digest) -> Vec<u8> {
    let mut writer = FieldWriter::with_capacity(65);
    writer.digest(digest);
    writer.finish()
}

pub(crate) fn decode_digest(bytes: &[u8]) -> Result<Digest, RecordError> {
    let mut reader = FieldReader::new(bytes);
    let digest = reader.digest()?;
    reader.end()?;
    Ok(digest)
}

pub(crate) fn encode_integer(value: u64) -> Vec<u8> {
    let mut writer = FieldWriter::with_capacity(10);
    writer.integer(value);
    writer.finish()
}

pub(crate) fn decode_integer(bytes: &[u8]) -> Result<u64, RecordError> {
    let mut reader = FieldReader::new(bytes);
    let value = reader.integer()?;
    reader.end()?;
    Ok(value)
}

pub(crate) fn encode_descriptor(descriptor: &Descriptor) -> Vec<u8> {
    let mut writer = FieldWriter::default();
    writer.text(&descriptor.media_type);
    writer.digest(&descriptor.digest);
    writer.integer(descriptor.size);
    writer.optional(descriptor.artifact_type.as_deref(), FieldWriter::text);
    writer.optional(descriptor.annotations.as_ref(), FieldWriter::map);
    writer.finish()
}

pub(crate) fn decode_descriptor(bytes: &[u8]) -> Result<Descriptor, RecordError> {
    let mut reader = FieldReader::new(bytes);
    let media_type = reader.text()?.to_owned();
    let mut descriptor = Descriptor::new(media_type, reader.digest()?, reader.integer()?);
    descriptor.artifact_type = reader.optional(|reader| Ok(reader.text()?.to_owned()))?;
    descriptor.annotations = reader.optional(FieldReader::map)?;
    Ok(descriptor)
}

impl Usage {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut writer = FieldWriter::with_capacity(32);
        for value in [self.manifests, self.tags, self.blobs, self.bytes] {
            writer.integer(value);
        }
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = FieldReader::new(bytes);
        Ok(Self {
            manifests: reader.integer()?,
            tags: reader.integer()?,
            blobs: reader.integer()?,
            bytes: reader.integer()?,
        })
    }
}

impl Totals {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut writer = FieldWriter::with_capacity(48);
        for value in [self.repositories, self.blobs, self.bytes, self.manifests, self.tags, self.orphans] {
            writer.integer(value);
        }
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = FieldReader::new(bytes);
        Ok(Self {
            repositories: reader.integer()?,
            blobs: reader.integer()?,
            bytes: reader.integer()?,
            manifests: reader.integer()?,
            tags: reader.integer()?,
            orphans: reader.integer()?,
        })
    }
}

/// Encodes the row of an orphan: a blob file that no repository has. `expected` is true if an upload has announced the
/// file and may still publish it.
pub(crate) fn encode_orphan(since_ms: u64, expected: bool) -> Vec<u8> {
    let mut writer = FieldWriter::with_capacity(11);
    writer.integer(since_ms);
    writer.flag(expected);
    writer.finish()
}

pub(crate) fn decode_orphan(row: &Row) -> Result<OrphanBlob, RecordError> {
    let mut reader = FieldReader::new(&row.value);
    Ok(OrphanBlob { digest: decode_digest(&row.key)?, since_ms: reader.integer()?, expected: reader.flag()? })
}

pub(crate) fn encode_unused(since_ms: u64, cause: UnusedCause) -> Vec<u8> {
    let mut writer = FieldWriter::with_capacity(11);
    writer.integer(since_ms);
    writer.byte(match cause {
        UnusedCause::Pushed => 0,
        UnusedCause::TagMoved => 1,
        UnusedCause::Released => 2,
    });
    writer.finish()
}

/// Since when and why something may be unused: the value of a row of [`Table::Unused`].
pub(crate) struct UnusedValue {
    pub(crate) since_ms: u64,
    pub(crate) cause: UnusedCause,
}

pub(crate) fn decode_unused(value: &[u8]) -> Result<UnusedValue, RecordError> {
    let mut reader = FieldReader::new(value);
    let since_ms = reader.integer()?;
    let cause = match reader.byte()? {
        0 => UnusedCause::Pushed,
        1 => UnusedCause::TagMoved,
        2 => UnusedCause::Released,
        _ => return Err(RecordError::Invalid("cause")),
    };
    Ok(UnusedValue { since_ms, cause })
}

pub(crate) fn decode_unused_row(row: &Row) -> Result<Unused, TableError> {
    let (kind, rest) = row.key.split_first().ok_or(RecordError::Truncated)?;
    let kind = if *kind == key::unused_kind(ReferenceKind::Blob) {
        ReferenceKind::Blob
    } else {
        ReferenceKind::Manifest
    };
    let (repository, digest) = key::split_repository(rest)?;
    let UnusedValue { since_ms, cause } = decode_unused(&row.value)?;
    Ok(Unused { repository, digest: decode_digest(digest)?, kind, since_ms, cause })
}

/// Reads an integer of [`Table::Meta`].
pub(crate) fn meta_integer(tables: &dyn TableRead, key: &[u8]) -> Result<Option<u64>, TableError> {
    let value = tables.get(Table::Meta, key)?;
    Ok(value.map(|value| decode_integer(&value)).transpose()?)
}

/// The first rows whose keys begin with `prefix`.
pub(crate) fn starting_with(
    tables: &dyn TableRead,
    table: Table,
    prefix: &[u8],
    limit: usize,
) -> Result<Vec<Row>, TableError> {
    tables.range(table, prefix, key::after_prefix(prefix).as_deref(), limit)
}

/// Whether any key of the table begins with `prefix`.
pub(crate) fn any_with(tables: &dyn TableRead, table: Table, prefix: &[u8]) -> Result<bool, TableError> {
    Ok(!starting_with(tables, table, prefix, 1)?.is_empty())
}

/// When a tag was last set to `digest`, in milliseconds since 1970. Unknown for tags that older releases set.
pub(crate) fn tagged_since(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
    tag: &Tag,
) -> Result<Option<u64>, TableError> {
    let value = tables.get(Table::Tagged, &key::of_tagged(repository, digest, tag))?;
    let known = value.filter(|value| !value.is_empty());
    Ok(known.map(|value| decode_integer(&value)).transpose()?)
}

/// The first manifest of the repository that references `digest`.
pub(crate) fn referenced_by(
    tables: &dyn TableRead,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<Digest>, TableError> {
    let prefix = key::of_content(repository, digest);
    let references = starting_with(tables, Table::References, &prefix, 1)?;
    Ok(references.first().map(|row| decode_digest(&row.key[prefix.len()..])).transpose()?)
}

/// Visits the rows with keys in `from..until`, a page at a time, until `visit` breaks.
pub(crate) fn each(
    tables: &dyn TableRead,
    table: Table,
    from: &[u8],
    until: Option<&[u8]>,
    visit: &mut dyn FnMut(Row) -> Result<ControlFlow<()>, TableError>,
) -> Result<(), TableError> {
    let page_rows = page_rows(table);
    let mut from = Bytes::copy_from_slice(from);
    loop {
        let page = tables.range(table, &from, until, page_rows)?;
        let Some(last) = page.last() else { return Ok(()) };
        let is_page_full = page.len() == page_rows;
        let next = key::successor(&last.key);
        for row in page {
            if visit(row)?.is_break() {
                return Ok(());
            }
        }
        if !is_page_full {
            return Ok(());
        }
        from = next.into();
    }
}

/// The number of rows that are read at once. Large pages keep the cost per row low. But `Contents` gets small pages,
/// because each of its rows is a manifest of up to 4 MiB.
const fn page_rows(table: Table) -> usize {
    const PAGE_ROWS: usize = 256;
    const { assert!(PAGE_ROWS <= RANGE_ROWS_MAX) };
    match table {
        Table::Contents => 4,
        _ => PAGE_ROWS,
    }
}
