//! Restores uploads after a restart, and finds out how much of their data is correct.
//!
//! An upload has a data file and a state file. The state file has two *slots*, each for one *record* of the upload's
//! progress: the length and hash of the data. A record is *durable* if that data was synced first. The state file also
//! stores the intermediate hash state at every *border*, which is a multiple of 256 KiB. A finished upload is
//! *published*: its data file is renamed to the file of a blob.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use dockless_runtime::disk::{remove_tree, write_all_at};
use dockless_runtime::{DiskFile, OpenMode};

use super::live_status::LiveStatus;
use super::marks::Marks;
use super::state_file::{self, SLOTS, SlotContents};
use super::work::{Work, remove_files};
use crate::error::StoreError;
use crate::filesystem::context::Context;
use crate::filesystem::reading::each_chunk;
use crate::progress::RunningHashes;
use crate::upload::{UploadId, UploadStatus};

/// An upload on the disk: the status from its newest record, and the contents of both slots.
type Found = (UploadStatus, [Option<SlotContents>; SLOTS]);

/// Lists all uploads on the disk, without reading their data. Remains of finished uploads are deleted.
pub(crate) fn find(context: &Context) -> Result<Vec<Found>, StoreError> {
    let disk = context.disk();
    let mut found = Vec::new();
    for entry in disk.list(&context.layout.uploads())? {
        let Some(id) = entry.name.to_str().and_then(|name| name.parse::<UploadId>().ok()) else {
            tracing::warn!(name = ?entry.name, "ignoring an unknown file in the directory of uploads");
            continue;
        };
        let slots = read_slots(context, &id)?;
        match newest(&slots) {
            Some((_, record)) => found.push((record.status.clone(), slots)),
            None => remove_tree(disk, &context.layout.upload(&id))?,
        }
    }
    Ok(found)
}

fn read_slots(context: &Context, id: &UploadId) -> Result<[Option<SlotContents>; SLOTS], StoreError> {
    let file = match context.disk().open(&context.layout.state(id), OpenMode::Read) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok([None, None]);
        }
        opened => opened?,
    };
    Ok(state_file::read_slots(&*file)?.map(|record| record.filter(|record| record.status.id == *id)))
}

fn newest(slots: &[Option<SlotContents>; SLOTS]) -> Option<(usize, &SlotContents)> {
    records(slots).max_by_key(|(_, record)| record.sequence)
}

/// The valid records, each with the index of its slot.
fn records(slots: &[Option<SlotContents>; SLOTS]) -> impl Iterator<Item = (usize, &SlotContents)> {
    slots.iter().enumerate().filter_map(|(slot, record)| Some((slot, record.as_ref()?)))
}

/// Finds how much of the data is correct and truncates the rest. Returns `None` if the upload no longer exists.
///
/// Data up to the last durable record is not read. Data of later records, at most 64 MiB, is hashed, because a power
/// failure may have changed it.
pub(crate) fn restore(
    context: &Context,
    live_status: &LiveStatus,
    slots: &[Option<SlotContents>; SLOTS],
) -> Result<Option<Work>, StoreError> {
    let Some((last_slot, head)) = newest(slots) else { return Ok(None) };
    let data = match context.disk().open(&context.layout.data(&head.status.id), OpenMode::ReadWrite) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        opened => Some(opened?),
    };
    let Some(data) = data else {
        if head.status.offset == 0 {
            return Ok(Some(empty_upload(last_slot, head)));
        }
        // The data file is gone: the upload was published, or lost in a power failure.
        remove_files(context, live_status)?;
        return Ok(None);
    };
    let size = data.stat()?.size;
    if was_published(context, slots, &*data)? {
        remove_files(context, live_status)?;
        return Ok(None);
    }
    let durable = records(slots).filter(|(_, record)| record.durable && record.status.offset <= size);
    match durable.max_by_key(|(_, record)| record.sequence) {
        Some((base_slot, base)) => {
            resume_in_place(context, base_slot, base, last_slot, head, &data).map(Some)
        }
        None => resume_from_copy(context, last_slot, head, &*data).map(Some),
    }
}

/// Whether the data file is also the file of a blob. After a power failure, a renamed file can have both its old and
/// its new name.
fn was_published(
    context: &Context,
    slots: &[Option<SlotContents>; SLOTS],
    data: &dyn DiskFile,
) -> io::Result<bool> {
    for (_, record) in records(slots) {
        let Some(digest) = &record.sealed else { continue };
        match context.disk().stat(&context.layout.blob(digest)) {
            Ok(blob) if blob.inode == data.stat()?.inode => return Ok(true),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

/// Continues the upload in its existing data file. Resumes from the newest record, `head`, if the data matches its
/// hash, and otherwise from the durable record `base`.
fn resume_in_place(
    context: &Context,
    base_slot: usize,
    base: &SlotContents,
    head_slot: usize,
    head: &SlotContents,
    data: &Arc<dyn DiskFile>,
) -> Result<Work, StoreError> {
    let state = context.disk().open(&context.layout.state(&base.status.id), OpenMode::Read)?;
    let (chain, borders_crc) = state_file::read_borders(&*state, base).unzip();
    let synced_progress = RunningHashes::resume(base.sha256.clone(), chain);
    let mut progress = synced_progress.clone();
    let mut unsaved_states = Vec::new();
    let size = data.stat()?.size;
    if (base.status.offset..=size).contains(&head.status.offset) {
        each_chunk(&**data, base.status.offset, head.status.offset, |bytes| {
            progress.update(bytes, |state| unsaved_states.push(state));
            Ok(())
        })?;
    }
    if *progress.sha256() != head.sha256 {
        // The data after the durable record is not what `head` describes, so it is dropped.
        progress = synced_progress;
        unsaved_states = Vec::new();
    }
    if size > progress.length() {
        data.set_len(progress.length())?;
    }
    let marks = Marks {
        sequence: head.sequence,
        last_slot: head_slot,
        synced_slot: Some(base_slot),
        synced_offset: base.status.offset,
        recorded_offset: progress.length(),
        borders: base.borders(),
        // If the hash states could not be read, this checksum is wrong. That is safe, because the next reader then
        // ignores the states.
        borders_crc: borders_crc.unwrap_or_default(),
    };
    Ok(Work::new(progress, marks, unsaved_states))
}

/// Continues an upload that was never synced by copying its data (less than 64 MiB) to a new file.
///
/// The old file cannot be used: after a power failure a published blob may still be linked under the name of the
/// upload's data file. Writing to that file would damage the blob.
fn resume_from_copy(
    context: &Context,
    slot: usize,
    head: &SlotContents,
    data: &dyn DiskFile,
) -> Result<Work, StoreError> {
    let disk = context.disk();
    let path = context.layout.data(&head.status.id);
    let copy_path = context.layout.data_copy(&head.status.id);
    remove_tree(disk, &copy_path)?;
    let mut progress = RunningHashes::new(head.status.hint);
    let mut unsaved_states = Vec::new();
    if head.status.offset > 0 && head.status.offset <= data.stat()?.size {
        let copy = disk.open(&copy_path, OpenMode::CreateNewPrivate)?;
        each_chunk(data, 0, head.status.offset, |bytes| {
            write_all_at(&*copy, bytes, progress.length())?;
            progress.update(bytes, |state| unsaved_states.push(state));
            Ok(())
        })?;
        if *progress.sha256() == head.sha256 {
            disk.rename(&copy_path, &path)?;
            let recorded_offset = progress.length();
            let marks = Marks { sequence: head.sequence, last_slot: slot, recorded_offset, ..Marks::new() };
            return Ok(Work::new(progress, marks, unsaved_states));
        }
        remove_tree(disk, &copy_path)?;
    }
    disk.remove(&path)?;
    Ok(empty_upload(slot, head))
}

/// An upload of which no data is left.
fn empty_upload(slot: usize, head: &SlotContents) -> Work {
    let marks = Marks { sequence: head.sequence, last_slot: slot, ..Marks::new() };
    Work::new(RunningHashes::new(head.status.hint), marks, Vec::new())
}
