//! Reads the journal when it is opened, and distinguishes an interrupted last append from damage.
//!
//! The journal is the write-ahead log of a node's metadata database. It consists of segment files, each named by the
//! number of its first record. Each append adds one frame, a batch of records with a checksum, to the newest segment.

use std::path::Path;
use std::sync::Arc;

use dockless_runtime::disk::{DiskFile, OpenMode, read_exact_at, write_all_at};

use super::error::{JournalError, io_error};
use super::frame::Frame;
use super::segment::{self, Next, SEGMENT_HEADER_BYTES, SegmentReader};
use super::{Found, Journal, LastSegment, Visit};

impl Journal {
    /// Removes the newest segment if a crash left it without a header, and so without records.
    pub(super) fn drop_unfinished_segment(&mut self) -> Result<(), JournalError> {
        let Some(first) = self.segments.last().copied() else { return Ok(()) };
        let path = self.path(first);
        let (size, header) = self.read_header(&path)?;
        if size <= SEGMENT_HEADER_BYTES as u64 && segment::decode_header(&header) != Ok(first) {
            self.disk.remove(&path).map_err(io_error("tidy"))?;
            self.disk.sync_dir(&self.directory).map_err(io_error("tidy"))?;
            self.segments.pop();
        }
        Ok(())
    }

    /// Checks the header of a segment and opens the file. Only the newest segment is opened for writing.
    fn open_segment(&self, path: &Path, is_newest: bool) -> Result<Arc<dyn DiskFile>, JournalError> {
        let (_, header) = self.read_header(path)?;
        if let Err(error) = segment::decode_header(&header) {
            return Err(damaged(path, 0, &error.to_string()));
        }
        let mode = if is_newest { OpenMode::ReadWrite } else { OpenMode::Read };
        self.disk.open(path, mode).map_err(io_error("open"))
    }

    /// Returns the size of the file and the bytes of its header, which may be incomplete.
    fn read_header(&self, path: &Path) -> Result<(u64, Vec<u8>), JournalError> {
        let file = self.disk.open(path, OpenMode::Read).map_err(io_error("read"))?;
        let size = file.stat().map_err(io_error("read"))?.size;
        let length = usize::try_from(size).unwrap_or(usize::MAX).min(SEGMENT_HEADER_BYTES);
        let mut header = vec![0; length];
        read_exact_at(&*file, &mut header, 0).map_err(io_error("read"))?;
        Ok((size, header))
    }

    /// Passes every record after number `after` to `visit`, and opens the newest segment for appending.
    pub(super) fn replay<E: From<JournalError>>(
        &mut self,
        after: u64,
        visit: Visit<'_, E>,
    ) -> Result<Found, E> {
        let mut found = Found::default();
        // Start with the segment that has the first wanted record.
        let Some(start) = self.segments.iter().rposition(|first| *first <= after + 1) else {
            return match self.segments.first() {
                None => Ok(found),
                Some(first) => Err(self.gap_error(after + 1, *first).into()),
            };
        };
        self.next = self.segments[start];
        for position in start..self.segments.len() {
            let first = self.segments[position];
            if first != self.next {
                return Err(self.gap_error(self.next, first).into());
            }
            let is_newest = position + 1 == self.segments.len();
            self.replay_segment(first, is_newest, after, &mut found, visit)?;
        }
        if self.next <= after {
            return Err(self.behind_tables_error(after).into());
        }
        Ok(found)
    }

    fn replay_segment<E: From<JournalError>>(
        &mut self,
        first: u64,
        is_newest: bool,
        after: u64,
        found: &mut Found,
        visit: Visit<'_, E>,
    ) -> Result<(), E> {
        let path = self.path(first);
        let file = self.open_segment(&path, is_newest)?;
        let mut reader = SegmentReader::new(file.clone())?;
        // The offset of the last valid frame. It stays 0 in a segment without frames, so that the header is rewritten.
        let mut last_append = 0;
        loop {
            let offset = reader.offset();
            let frame_error = match reader.next()? {
                Next::End => break,
                Next::Frame(frame) if frame.first != self.next => {
                    return Err(damaged(&path, offset, "a frame is out of order").into());
                }
                Next::Frame(frame) => {
                    found.replayed += self.visit_records(&frame, after, visit)?;
                    last_append = offset;
                    continue;
                }
                Next::Bad(error) => error,
            };
            // Only the very last frame may be invalid: a crash has interrupted its append, so cut it off.
            if !is_newest || reader.holds_a_later_frame()? {
                return Err(damaged(&path, offset, &frame_error.to_string()).into());
            }
            found.cut_bytes = reader.size() - offset;
            file.set_len(offset).map_err(io_error("cut"))?;
            break;
        }
        if is_newest {
            self.rewrite_last_append(&*file, last_append, reader.offset())?;
            self.last = Some(LastSegment { file, end: reader.offset() });
        }
        Ok(())
    }

    /// Makes the newest segment and its directory entry durable. The last append is the range from `start` to `end`.
    ///
    /// If the process was killed or its sync failed, the last append can be read but may not be on the disk. The append
    /// is written again, because after a failed sync the kernel considers its pages clean. All earlier appends were
    /// synced.
    fn rewrite_last_append(&mut self, file: &dyn DiskFile, start: u64, end: u64) -> Result<(), JournalError> {
        let mut bytes = vec![0; usize::try_from(end - start).unwrap_or(usize::MAX)];
        read_exact_at(file, &mut bytes, start).map_err(io_error("read"))?;
        write_all_at(file, &bytes, start).map_err(io_error("rewrite the end of"))?;
        self.syncs += 2;
        file.sync_data().map_err(io_error("sync"))?;
        self.disk.sync_dir(&self.directory).map_err(io_error("sync"))
    }

    /// Passes the frame's records with numbers above `after` to `visit`, and returns their count.
    fn visit_records<E>(&mut self, frame: &Frame<'_>, after: u64, visit: Visit<'_, E>) -> Result<u64, E> {
        let mut visited = 0;
        for record in &frame.records {
            if self.next > after {
                visit(self.next, record)?;
                visited += 1;
            }
            self.next += 1;
        }
        Ok(visited)
    }

    fn gap_error(&self, wanted: u64, found: u64) -> JournalError {
        JournalError::Damaged(format!(
            "the journal in {} lacks the commands {wanted} to {}: put its missing files back, or restore the ledger \
             from a backup",
            self.directory.display(),
            found - 1,
        ))
    }

    /// The error for a journal that ends before the record `after`, which the database's tables already contain.
    fn behind_tables_error(&self, after: u64) -> JournalError {
        JournalError::Damaged(format!(
            "the journal in {} ends with command {}, but the tables hold everything up to {after}: put its missing \
             files back, or move the directory away to continue from the tables alone",
            self.directory.display(),
            self.newest(),
        ))
    }
}

fn damaged(path: &Path, offset: u64, what: &str) -> JournalError {
    JournalError::Damaged(format!(
        "the journal is damaged in {} at byte {offset} ({what}), and acknowledged commands follow it: put the \
         file back from a backup, or restore the ledger from one",
        path.display(),
    ))
}
