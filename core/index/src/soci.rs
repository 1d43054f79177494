//! Converts an index to a ztoc, the FlatBuffer that soci-snapshotter (SOCI, Seekable OCI) reads.
//!
//! Both formats list the files of a layer, and divide the layer into spans that can be decompressed alone. An "index
//! span" is a span of this project's index. A "SOCI span" consists of one or more index spans.

use std::ops::Range;

use bytes::BufMut as _;
use dockless_oci::Digest;
use dockless_tar::{Entry, Kind};
use flatbuffers::{FlatBufferBuilder, TableFinishedWIPOffset, WIPOffset};

use crate::IndexError;
use crate::compression::Compression;
use crate::format::{LayerIndex, Layout};
use crate::gzip::WINDOW_BYTES;

/// The name of this program in what it writes for SOCI.
pub const BUILD_TOOL: &str = "dockless";

/// Maximum number of spans. A ztoc is built in memory, and takes 32 KiB for each span.
const SPANS_MAX: usize = 8192;

/// Whether SOCI can read a layer with this index. Layers with several gzip members are excluded, because SOCI releases
/// before 0.14 stop after the first member.
#[must_use]
pub fn is_supported(index: &LayerIndex) -> bool {
    (index.layout, index.compression) == (Layout::Seekable, Compression::Gzip)
        && !index.has_several_members
        && (2..=SPANS_MAX).contains(&index.spans.len())
}

/// The number of the first index span in each SOCI span.
///
/// Index span 0 is skipped, because it is the gzip header, for which SOCI has no span. The other index spans are
/// grouped to about 4 MiB, SOCI's usual span size, which keeps the ztoc small.
fn first_spans(index: &LayerIndex) -> impl Iterator<Item = usize> {
    // An index span has 1 MiB for each GiB of the layer, up to 4 MiB.
    let index_span_mib = index.size.div_ceil(1 << 30).clamp(1, 4);
    (1..index.spans.len()).step_by((4 / index_span_mib) as usize)
}

/// The byte range of each SOCI span in the layer. If a deflate block begins within a byte, that byte is in both spans.
#[must_use]
pub fn span_ranges(index: &LayerIndex) -> Vec<Range<u64>> {
    let spans = || first_spans(index).map(|number| &index.spans[number]);
    let ends = spans().skip(1).map(|next| next.stored.start).chain([index.size]);
    spans()
        .zip(ends)
        .map(|(span, end)| span.stored.start - u64::from(span.checkpoint.bits > 0)..end)
        .collect()
}

/// Builds the ztoc from an index file. [`is_supported`] must be true for the index. `digests` has the SHA-256 of each
/// range that [`span_ranges`] returns.
///
/// # Errors
/// [`IndexError::Damaged`].
pub fn ztoc(file: &[u8], digests: &[Digest]) -> Result<Vec<u8>, IndexError> {
    let index = LayerIndex::decode(file)?;
    let part = |range: Range<u64>| &file[range.start as usize..range.end as usize];
    let mut builder = FlatBufferBuilder::new();

    // The table of contents.
    let mut files = Vec::new();
    for next in index.entries(part(index.entries_range()))?.iter() {
        let (entry, offset) = next?;
        files.push(file_metadata(&mut builder, &entry, offset));
    }
    let files = builder.create_vector(&files);
    let table = builder.start_table();
    builder.push_slot_always(slot(0), files);
    let contents = builder.end_table(table);

    // The compression info: a checkpoint and a digest for each span.
    let count = first_spans(&index).count();
    if !is_supported(&index) || digests.len() != count {
        return Err(IndexError::Damaged);
    }
    let mut checkpoints = Vec::with_capacity(12 + count * (17 + WINDOW_BYTES));
    // The header has the number of checkpoints and the span size.
    checkpoints.put_u32_le(count as u32);
    checkpoints.put_u64_le(4 << 20);
    for number in first_spans(&index) {
        let span = &index.spans[number];
        checkpoints.put_u64_le(span.stored.start);
        checkpoints.put_u64_le(span.tar.start);
        checkpoints.put_u8(span.checkpoint.bits);
        checkpoints.put_slice(&index.window(number, part(index.window_range(number)))?);
    }
    let digests: Vec<_> = digests.iter().map(|digest| builder.create_string(digest.as_str())).collect();
    let digests = builder.create_vector(&digests);
    let checkpoints = builder.create_vector(&checkpoints);
    let table = builder.start_table();
    // SOCI stores the number of the last span, not the count.
    builder.push_slot_always(slot(1), count as i32 - 1);
    builder.push_slot_always(slot(2), digests);
    builder.push_slot_always(slot(3), checkpoints);
    let compression = builder.end_table(table);

    // The root table.
    let version = builder.create_string("0.9");
    let tool = builder.create_string(BUILD_TOOL);
    let table = builder.start_table();
    builder.push_slot_always(slot(0), version);
    builder.push_slot_always(slot(1), tool);
    builder.push_slot_always(slot(2), index.size);
    builder.push_slot_always(slot(3), index.tar_size());
    builder.push_slot_always(slot(4), contents);
    builder.push_slot_always(slot(5), compression);
    let root = builder.end_table(table);
    builder.finish_minimal(root);
    Ok(builder.finished_data().to_vec())
}

/// Writes the table of one file. The slot numbers are the positions of the fields in SOCI's schema.
fn file_metadata(
    builder: &mut FlatBufferBuilder<'_>,
    entry: &Entry,
    offset: u64,
) -> WIPOffset<TableFinishedWIPOffset> {
    let kind = match entry.kind {
        Kind::File => "reg",
        Kind::Directory => "dir",
        Kind::Symlink => "symlink",
        Kind::HardLink => "hardlink",
        Kind::Character => "char",
        Kind::Block => "block",
        Kind::Fifo => "fifo",
    };
    let time = jiff::Timestamp::new(entry.mtime.cast_signed(), entry.mtime_nanos.cast_signed());
    let time = time.unwrap_or_default().to_string();
    let path = if entry.path.is_empty() { b"./" } else { &entry.path[..] };
    let strings = [(0, path), (1, kind.as_bytes()), (4, &entry.link), (10, time.as_bytes())];
    let strings = strings.map(|(field, text)| (field, builder.create_byte_string(text)));
    let mut attributes = Vec::new();
    for (name, value) in &entry.attributes {
        let name = builder.create_string(name);
        let value = builder.create_byte_string(value);
        let table = builder.start_table();
        builder.push_slot_always(slot(0), name);
        builder.push_slot_always(slot(1), value);
        attributes.push(builder.end_table(table));
    }
    let attributes = builder.create_vector(&attributes);
    let table = builder.start_table();
    for (field, text) in strings {
        builder.push_slot_always(slot(field), text);
    }
    for (field, number) in [
        (2, offset),
        (3, entry.size),
        (5, entry.mode.into()),
        (11, entry.device.0.into()),
        (12, entry.device.1.into()),
    ] {
        builder.push_slot(slot(field), number, 0_u64);
    }
    builder.push_slot(slot(6), entry.uid as u32, 0);
    builder.push_slot(slot(7), entry.gid as u32, 0);
    builder.push_slot_always(slot(13), attributes);
    builder.end_table(table)
}

/// The position of a field in its table's vtable.
fn slot(field: u16) -> u16 {
    4 + 2 * field
}
