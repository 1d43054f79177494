//! The log of an open volume: the writes that are not compacted yet. Each write is a *record* with a sequence number.
//! The records are in *segment* files, each named by the number of its first record.
//!
//! ```text
//! segment: synced bytes u64 | CRC-32 u32 of that | zeros up to byte 4096 | records
//! ```
//! A record is written before its write is acknowledged, and synced only on request. After a power cut, the log ends at
//! the first record that is not intact. The header field "synced bytes" says how much of the segment is known to be
//! durable, and is updated periodically. If the first bad record lies within that part, the log is damaged. Zeros may
//! follow the records.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::disk::{read_exact_at, write_all_at, write_all_vectored_at};
use dockless_runtime::{Disk, DiskFile, OpenMode, Priority, Runtime};
use parking_lot::Mutex;

use crate::chunk::{BLOCK, CHUNK_BLOCKS};
use crate::error::Error;
use crate::extents::{Extent, Extents};
use crate::record::{self, RecordHeader};

/// The header has a 4 KiB disk page of its own, so that updating it cannot tear a record.
const RECORDS_OFFSET: u64 = 4096;

/// How often "synced bytes" is updated. Each update adds a disk page to the next sync.
const MARK_EVERY: Duration = Duration::from_secs(1);

/// A sync of fewer bytes than this is *small*. While syncs are small, zeros are written ahead of the records.
///
/// Later syncs then do not grow the file, and so need no commit of the file system's journal. Such a commit costs more
/// than writing these bytes twice.
const SMALL_SYNC_BYTES: u64 = 64 << 10;

/// Zeros are written ahead only after this many small syncs in a row, and only if the segment has at least this many
/// records.
const SMALL_SYNCS_MIN: usize = 8;

/// The number of zero bytes that are written ahead at once.
const AHEAD_BYTES: u64 = 512 << 10;

const SUFFIX: &str = ".log";

struct Segment {
    /// The sequence number of its first record.
    first: u64,
    file: Arc<dyn DiskFile>,
    /// Where each record ends.
    ends: Vec<u64>,
    backlog: Backlog,
    /// Where the zeros after the records end, if there are any.
    zeros_end: u64,
}

impl Segment {
    fn new(first: u64, file: Arc<dyn DiskFile>) -> Self {
        Self { first, file, ends: Vec::new(), backlog: Backlog::default(), zeros_end: 0 }
    }

    /// The sequence number of the next record.
    fn next(&self) -> u64 {
        self.first + self.ends.len() as u64
    }

    /// The offset of the record `sequence` in this segment. It may also be the record that will be appended next.
    fn offset(&self, sequence: u64) -> u64 {
        let index = (sequence - self.first) as usize;
        if index == 0 { RECORDS_OFFSET } else { self.ends[index - 1] }
    }
}

/// The amount of data in a log that awaits compaction.
#[derive(Clone, Copy, Default)]
pub(crate) struct Backlog {
    /// The size of the records in bytes. Each record counts as at least one block, so that a limit on this size also
    /// limits the index.
    pub(crate) bytes: u64,
    /// Bytes of the volume that were zeroed.
    pub(crate) zeroed: u64,
}

#[derive(Default)]
struct Index {
    /// Oldest first. An open log has at least one.
    segments: Vec<Segment>,
    extents: Extents,
}

impl Index {
    fn active(&self) -> &Segment {
        self.segments.last().expect("an open log has a segment")
    }

    fn add(&mut self, record: &RecordHeader) {
        let segment = self.segments.last_mut().expect("an open log has a segment");
        let offset = segment.offset(record.sequence);
        segment.ends.push(offset + record.bytes() as u64);
        segment.backlog.bytes += record.bytes().max(BLOCK) as u64;
        segment.backlog.zeroed += if record.is_zero { u64::from(record.blocks) * BLOCK as u64 } else { 0 };
        let data = (!record.is_zero).then(|| (segment.file.clone(), offset + record::HEADER_BYTES as u64));
        let blocks = record.block..record.block + record.blocks;
        self.extents.insert(Extent { blocks, sequence: record.sequence, data });
    }
}

#[derive(Default)]
struct Synced {
    /// The last record that is durable.
    sequence: u64,
    /// When "synced bytes" was last updated.
    marked_at: Option<Duration>,
    small_in_a_row: usize,
    has_failed: bool,
}

/// An open log. Every method that returns a `Result` does blocking I/O.
pub(crate) struct Log {
    runtime: Runtime,
    directory: PathBuf,
    /// The lock of the directory. It keeps anyone from opening the log again until the last write has ended.
    _lock: Arc<dyn DiskFile>,
    /// Held while a record or segment is added. The flag is true if a failed write may have left bytes behind.
    appending: Mutex<bool>,
    synced: Mutex<Synced>,
    index: Mutex<Index>,
}

/// The first sequence numbers of the segments in a directory, in order.
pub(crate) fn segments_in(disk: &dyn Disk, directory: &Path) -> io::Result<Vec<u64>> {
    let entries = disk.list(directory)?;
    let numbers = entries.iter().filter_map(|entry| entry.name.to_str()?.strip_suffix(SUFFIX)?.parse().ok());
    let mut numbers: Vec<u64> = numbers.collect();
    numbers.sort_unstable();
    Ok(numbers)
}

pub(crate) fn segment_path(directory: &Path, first: u64) -> PathBuf {
    directory.join(format!("{first:020}{SUFFIX}"))
}

/// Passes the intact records of a segment to `visit`, each with its offset and whether it is known to be synced.
///
/// Returns the offset at which the records end, or `None` if synced records are damaged or missing.
pub(crate) fn scan(
    file: &dyn DiskFile,
    first: u64,
    mut visit: impl FnMut(&RecordHeader, &[u8], u64, bool) -> io::Result<()>,
) -> io::Result<Option<u64>> {
    let size = file.stat()?.size;
    let mut mark = [0; 12];
    if size >= mark.len() as u64 {
        read_exact_at(file, &mut mark, 0)?;
    }
    // The *mark* is "synced bytes" with its checksum. A mark with a wrong checksum counts as "nothing is synced".
    let synced = match mark.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)) {
        Some(marked) if encode_mark(marked) == mark => marked,
        _ => 0,
    };
    let mut offset = RECORDS_OFFSET;
    let mut sequence = first;
    let mut bytes = Vec::new();
    while offset + record::HEADER_BYTES as u64 <= size {
        let mut header = [0; record::HEADER_BYTES];
        read_exact_at(file, &mut header, offset)?;
        let fits =
            |record: &RecordHeader| record.sequence == sequence && offset + record.bytes() as u64 <= size;
        let Some(record) = RecordHeader::decode(&header).filter(fits) else { break };
        bytes.resize(record.bytes(), 0);
        read_exact_at(file, &mut bytes, offset)?;
        if !record::is_intact(&bytes) {
            break;
        }
        visit(&record, &bytes, offset, offset < synced)?;
        offset += bytes.len() as u64;
        sequence += 1;
    }
    Ok((offset >= synced).then_some(offset))
}

/// Encodes the *mark* at the beginning of a segment: "synced bytes" and its checksum.
fn encode_mark(synced: u64) -> Vec<u8> {
    [&synced.to_le_bytes()[..], &crc32fast::hash(&synced.to_le_bytes()).to_le_bytes()].concat()
}

impl Log {
    /// Opens the log in a locked directory, and loads the records after `base`, the last compacted record.
    pub(crate) fn open(
        runtime: &Runtime,
        directory: &Path,
        lock: Arc<dyn DiskFile>,
        base: u64,
    ) -> Result<Self, Error> {
        let disk = &*runtime.disk;
        let mut index = Index::default();
        let mut next = base + 1;
        for first in segments_in(disk, directory)? {
            let path = segment_path(directory, first);
            // Remove the segment: it was compacted, or earlier records were lost in a power cut.
            if first != next {
                disk.remove(&path)?;
                continue;
            }
            let file = disk.open(&path, OpenMode::ReadWrite)?;
            index.segments.push(Segment::new(first, file.clone()));
            let end = scan(&*file, first, |record, bytes, offset, is_synced| {
                index.add(record);
                // Write unsynced records again: after a failed sync, the kernel caches their bytes but considers them
                // written.
                if is_synced { Ok(()) } else { write_all_at(&*file, bytes, offset) }
            })?;
            let end = end.ok_or_else(|| {
                Error::Failed(format!(
                    "`{}` is damaged, so synced writes are lost: restore a snapshot of the volume, or remove it",
                    path.display()
                ))
            })?;
            file.set_len(end)?;
            file.sync_data()?;
            next = index.active().next();
        }
        disk.sync_dir(directory)?;
        let is_empty = index.segments.is_empty();
        let log = Self {
            runtime: runtime.clone(),
            directory: directory.to_owned(),
            _lock: lock,
            appending: Mutex::default(),
            synced: Mutex::new(Synced { sequence: next - 1, ..Synced::default() }),
            index: Mutex::new(index),
        };
        if is_empty {
            log.begin_segment(next)?;
        }
        Ok(log)
    }

    /// Removes all segments of a locked directory.
    pub(crate) fn clear(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        for first in segments_in(disk, directory)? {
            disk.remove(&segment_path(directory, first))?;
        }
        disk.sync_dir(directory)
    }

    fn begin_segment(&self, first: u64) -> io::Result<()> {
        let disk = &*self.runtime.disk;
        let path = segment_path(&self.directory, first);
        let file = disk.open(&path, OpenMode::CreateNewPrivate)?;
        if let Err(error) = disk.sync_dir(&self.directory) {
            let _ = disk.remove(&path);
            return Err(error);
        }
        self.index.lock().segments.push(Segment::new(first, file));
        Ok(())
    }

    /// The sequence number of the last record.
    pub(crate) fn last(&self) -> u64 {
        self.index.lock().active().next() - 1
    }

    pub(crate) fn backlog(&self) -> Backlog {
        self.index.lock().segments.iter().fold(Backlog::default(), |sum, segment| Backlog {
            bytes: sum.bytes + segment.backlog.bytes,
            zeroed: sum.zeroed + segment.backlog.zeroed,
        })
    }

    pub(crate) fn segment_count(&self) -> usize {
        self.index.lock().segments.len()
    }

    pub(crate) fn find(&self, blocks: &Range<u32>) -> Vec<Extent> {
        self.index.lock().extents.find(blocks)
    }

    /// The bytes of the records after `sequence`.
    pub(crate) fn bytes_after(&self, sequence: u64) -> u64 {
        let index = self.index.lock();
        let later = index.segments.iter().filter(|segment| segment.next() > sequence + 1);
        later
            .map(|segment| segment.offset(segment.next()) - segment.offset(segment.first.max(sequence + 1)))
            .sum()
    }

    /// The approximate number of chunks (one MiB of the volume each) that the log changes.
    pub(crate) fn chunk_count(&self) -> u64 {
        let mut chunks: Vec<u32> =
            self.index.lock().extents.iter().map(|extent| extent.blocks.start / CHUNK_BLOCKS).collect();
        chunks.dedup();
        chunks.len() as u64
    }

    /// Appends a write, or zeros if `data` is empty.
    pub(crate) fn append(&self, blocks: &Range<u32>, data: &[u8]) -> io::Result<()> {
        let mut is_torn = self.appending.lock();
        let (file, sequence, offset) = {
            let index = self.index.lock();
            let active = index.active();
            (active.file.clone(), active.next(), active.offset(active.next()))
        };
        // Cut off the bytes that a failed write left, so that they are not read as records later.
        if *is_torn {
            file.set_len(offset)?;
        }
        let record = RecordHeader {
            sequence,
            block: blocks.start,
            blocks: blocks.end - blocks.start,
            is_zero: data.is_empty(),
        };
        let header = record.encode(data);
        let written = write_all_vectored_at(&*file, &mut [IoSlice::new(&header), IoSlice::new(data)], offset);
        *is_torn = written.is_err();
        written?;
        self.index.lock().add(&record);
        Ok(())
    }

    /// Writes zeros after the last record, unless enough are there or the disk is nearly full.
    fn write_ahead(&self) -> io::Result<()> {
        let _appending = self.appending.lock();
        let (file, end, zeros_end) = {
            let index = self.index.lock();
            let active = index.active();
            let end = active.offset(active.next());
            if active.zeros_end >= end + SMALL_SYNC_BYTES || active.ends.len() < SMALL_SYNCS_MIN {
                return Ok(());
            }
            (active.file.clone(), end, active.zeros_end)
        };
        let _allocation = self.runtime.budget.try_allocate(Priority::Volume, AHEAD_BYTES)?;
        let start = zeros_end.max(end).next_multiple_of(BLOCK as u64);
        // Write block by block: the kernel caches a large write in large folios, and a small write dirties a whole
        // folio.
        for offset in (start..start + AHEAD_BYTES).step_by(BLOCK) {
            write_all_at(&*file, &[0; BLOCK], offset)?;
        }
        if let Some(active) = self.index.lock().segments.last_mut() {
            active.zeros_end = start + AHEAD_BYTES;
        }
        Ok(())
    }

    /// Makes the records up to `sequence` durable. All callers that arrive during one sync share the next sync.
    pub(crate) fn sync(&self, sequence: u64) -> io::Result<()> {
        let mut synced = self.synced.lock();
        if synced.has_failed {
            return Err(io::Error::other("an earlier sync has failed"));
        }
        if synced.sequence >= sequence {
            return Ok(());
        }
        let is_small = self.bytes_after(synced.sequence) < SMALL_SYNC_BYTES;
        synced.small_in_a_row = if is_small { synced.small_in_a_row + 1 } else { 0 };
        if synced.small_in_a_row >= SMALL_SYNCS_MIN {
            // Ignore a failure: without the zeros, syncs are only slower.
            let _ = self.write_ahead();
        }
        let (files, last) = {
            let index = self.index.lock();
            let unsynced = index.segments.iter().filter(|segment| segment.next() - 1 > synced.sequence);
            let files = unsynced.map(|segment| (segment.file.clone(), segment.offset(segment.next())));
            (files.collect::<Vec<_>>(), index.active().next() - 1)
        };
        if let Err(error) = files.iter().try_for_each(|(file, _)| file.sync_data()) {
            synced.has_failed = true;
            return Err(error);
        }
        synced.sequence = last;
        let now = self.runtime.clock.monotonic();
        if synced.marked_at.is_none_or(|at| now >= at + MARK_EVERY) {
            synced.marked_at = Some(now);
            for (file, end) in files {
                // Ignore a failure: without the mark, damage would merely be mistaken for the effect of a power cut.
                let _ = write_all_at(&*file, &encode_mark(end), 0);
            }
        }
        Ok(())
    }

    /// Reads the records after `sequence`: at least one record, and at most about `bytes_max` bytes.
    ///
    /// Also returns the number of the last record that was read. Returns `None` if there are no such records, or if
    /// they were compacted.
    pub(crate) fn records_after(&self, sequence: u64, bytes_max: u64) -> io::Result<Option<(Bytes, u64)>> {
        let (file, range, last) = {
            let index = self.index.lock();
            let has_next = |segment: &&Segment| (segment.first..segment.next()).contains(&(sequence + 1));
            let Some(segment) = index.segments.iter().find(has_next) else { return Ok(None) };
            let start = segment.offset(sequence + 1);
            let fitting_records = segment.ends.partition_point(|end| *end <= start + bytes_max) as u64;
            // Take the record `sequence + 1` even if it does not fit.
            let next = (segment.first + fitting_records).max(sequence + 2);
            (segment.file.clone(), start..segment.offset(next), next - 1)
        };
        let mut bytes = vec![0; (range.end - range.start) as usize];
        read_exact_at(&*file, &mut bytes, range.start)?;
        let bytes = Bytes::from(bytes);
        match record::split(bytes.clone()) {
            Some(records) if records.iter().all(|(_, bytes)| record::is_intact(bytes)) => {
                Ok(Some((bytes, last)))
            }
            _ => Err(io::Error::other("the log is damaged")),
        }
    }

    /// Ends the current segment. Returns the number of its last record, and the index of all records up to that number.
    pub(crate) fn freeze(&self) -> io::Result<(u64, Extents)> {
        let _appending = self.appending.lock();
        let (next, is_empty) = {
            let index = self.index.lock();
            (index.active().next(), index.active().ends.is_empty())
        };
        if !is_empty {
            self.begin_segment(next)?;
        }
        Ok((next - 1, self.index.lock().extents.clone()))
    }

    /// Removes the records up to a number that [`Log::freeze`] returned.
    pub(crate) fn trim(&self, sequence: u64) -> io::Result<()> {
        let compacted: Vec<Segment> = {
            let mut index = self.index.lock();
            index.extents.trim(sequence);
            let active_position = index.segments.len() - 1;
            index.segments.extract_if(..active_position, |segment| segment.first <= sequence).collect()
        };
        let remove =
            |segment: &Segment| self.runtime.disk.remove(&segment_path(&self.directory, segment.first));
        compacted.iter().try_for_each(remove)
    }
}
