//! The journal: the write-ahead log of a node's metadata database. It has one numbered record for each accepted
//! command, and syncs the record to disk before the command is acknowledged.
//!
//! The journal consists of [`segment`] files in one directory. Each segment is a sequence of frames (see [`frame`]). A
//! batch of commands is appended as one frame, with one write and one sync. After a crash, an incomplete last frame is
//! cut off. Damage anywhere else is an error, because acknowledged commands follow the damaged place.

mod error;
pub mod frame;
mod replay;
pub mod segment;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_runtime::disk::{Disk, DiskFile, OpenMode, create_dir_durable, write_all_at};
use error::{full_or, io_error, unsettled_or};
use segment::{SEGMENT_HEADER_BYTES, file_name, parse_file_name};

pub use error::JournalError;

/// An open journal. All methods block.
pub struct Journal {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// A new segment is begun when a frame would make the newest segment larger than this.
    segment_bytes: u64,
    /// The number of the first record of each segment, oldest first.
    segments: Vec<u64>,
    /// The newest segment, to which frames are appended.
    last: Option<LastSegment>,
    /// The number of the next command.
    next: u64,
    /// Why the journal refuses records until it is opened again.
    failed: Option<String>,
    syncs: u64,
}

struct LastSegment {
    file: Arc<dyn DiskFile>,
    /// Where the next frame begins.
    end: u64,
}

/// The result of opening a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The number of records that were passed to the caller.
    pub replayed: u64,
    /// Bytes of an incomplete last frame that were cut off.
    pub cut_bytes: u64,
}

/// Receives each record with its number.
pub type Visit<'a, E> = &'a mut dyn FnMut(u64, &[u8]) -> Result<(), E>;

/// The number of the first record in the journal of `directory`; `None` if it is empty.
///
/// # Errors
/// If the directory cannot be read.
pub fn first_kept(disk: &dyn Disk, directory: &Path) -> Result<Option<u64>, JournalError> {
    Ok(list_segments(disk, directory)?.first().copied())
}

impl Journal {
    /// Opens or creates the journal and passes every record after number `after` to `visit`, in order.
    ///
    /// The caller already has all records up to `after`, so the first record of an empty journal gets the number
    /// `after + 1`.
    ///
    /// # Errors
    /// [`JournalError::Damaged`] if a record after `after` is missing or damaged, [`JournalError::Failed`] if the disk
    /// fails, and any error of `visit`.
    pub fn open<E: From<JournalError>>(
        disk: Arc<dyn Disk>,
        directory: &Path,
        segment_bytes: u64,
        after: u64,
        visit: Visit<'_, E>,
    ) -> Result<(Self, Found), E> {
        create_dir_durable(&*disk, directory).map_err(io_error("make the directory of"))?;
        let mut journal = Self {
            segments: list_segments(&*disk, directory)?,
            disk,
            directory: directory.to_owned(),
            segment_bytes,
            last: None,
            next: after + 1,
            failed: None,
            syncs: 0,
        };
        journal.drop_unfinished_segment()?;
        let found = journal.replay(after, visit)?;
        if journal.segments.is_empty() {
            journal.begin_segment()?;
        }
        Ok((journal, found))
    }

    /// The number of the last record; 0 if there has never been one.
    #[must_use]
    pub const fn newest(&self) -> u64 {
        self.next - 1
    }

    /// The number of the first record that still exists, or of the next record if the journal is empty.
    #[must_use]
    pub fn first(&self) -> u64 {
        self.segments.first().copied().unwrap_or(self.next)
    }

    /// The number of segment files.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Whether an error made the journal refuse records until it is opened again.
    #[must_use]
    pub const fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// The number of syncs of files and directories since the journal was opened.
    #[must_use]
    pub const fn syncs(&self) -> u64 {
        self.syncs
    }

    /// Appends a batch, whose first record gets the number after [`Journal::newest`]. The batch is durable when this
    /// returns.
    ///
    /// # Errors
    /// After [`JournalError::Full`] the journal is unchanged; after [`JournalError::Unsettled`] or
    /// [`JournalError::Failed`] it refuses records until it is opened again.
    ///
    /// # Panics
    /// If the batch exceeds the limits of a [`frame`].
    pub fn append(&mut self, records: &[Vec<u8>]) -> Result<(), JournalError> {
        if let Some(failed) = &self.failed {
            return Err(JournalError::Failed(failed.clone()));
        }
        if records.is_empty() {
            return Ok(());
        }
        let frame = frame::encode(self.next, records);
        let result = self.append_frame(&frame);
        match &result {
            Ok(()) => self.next += records.len() as u64,
            Err(JournalError::Failed(why) | JournalError::Damaged(why) | JournalError::Unsettled(why)) => {
                self.failed = Some(why.clone());
            }
            Err(JournalError::Full) => {}
        }
        result
    }

    /// Deletes the segments that only have records below `first`. The newest segment is kept.
    ///
    /// # Errors
    /// If the disk fails. Even then, all records from `first` on still exist.
    pub fn trim(&mut self, first: u64) -> Result<(), JournalError> {
        while self.segments.len() > 1 && self.segments[1] <= first {
            self.disk.remove(&self.path(self.segments[0])).map_err(io_error("trim"))?;
            self.segments.remove(0);
            // Each deletion is synced by itself, so that no segment is missing between two others after a crash.
            self.disk.sync_dir(&self.directory).map_err(io_error("trim"))?;
        }
        Ok(())
    }

    fn append_frame(&mut self, frame: &[u8]) -> Result<(), JournalError> {
        let needs_new_segment = self.last.as_ref().is_none_or(|last| {
            let has_frames = last.end > SEGMENT_HEADER_BYTES as u64;
            has_frames && last.end + frame.len() as u64 > self.segment_bytes
        });
        if needs_new_segment {
            self.begin_segment()?;
        }
        let last = self.last.as_mut().expect("a segment was begun just before");
        if let Err(error) = write_all_at(&*last.file, frame, last.end) {
            // If the partial frame can be cut off, a full disk leaves the journal unchanged.
            let truncation = last.file.set_len(last.end);
            return match (truncation, error.kind()) {
                (Ok(()), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                    Err(JournalError::Full)
                }
                _ => Err(unsettled_or("append to")(error)),
            };
        }
        self.syncs += 1;
        last.file.sync_data().map_err(unsettled_or("sync"))?;
        last.end += frame.len() as u64;
        Ok(())
    }

    /// Creates the segment for the next record.
    fn begin_segment(&mut self) -> Result<(), JournalError> {
        let path = self.path(self.next);
        let header = segment::encode_header(self.next);
        let file = self.disk.open(&path, OpenMode::CreateNewPrivate).map_err(full_or("make a segment of"))?;
        if let Err(error) = write_all_at(&*file, &header, 0) {
            return match self.disk.remove(&path) {
                Ok(()) => Err(full_or("make a segment of")(error)),
                Err(_) => Err(unsettled_or("make a segment of")(error)),
            };
        }
        self.syncs += 2;
        file.sync_data().map_err(unsettled_or("sync"))?;
        self.disk.sync_dir(&self.directory).map_err(unsettled_or("sync"))?;
        self.segments.push(self.next);
        self.last = Some(LastSegment { file, end: header.len() as u64 });
        Ok(())
    }

    fn path(&self, first: u64) -> PathBuf {
        self.directory.join(file_name(first))
    }
}

/// The number of the first record of each segment in `directory`, in ascending order.
fn list_segments(disk: &dyn Disk, directory: &Path) -> Result<Vec<u64>, JournalError> {
    let entries = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(io_error("list"))?,
    };
    let names = entries.iter().filter(|entry| !entry.is_dir).filter_map(|entry| entry.name.to_str());
    let mut segments: Vec<u64> = names.filter_map(parse_file_name).collect();
    segments.sort_unstable();
    Ok(segments)
}
