//! The raft log on the disk, as a journal of all operations on the log. Queued writes share one sync.
//!
//! The entries are also kept in memory. [`RaftLog::bytes`] tells how much they take, so that old entries are purged in
//! time.
//!
//! The journal is a series of segment files. Its records are written in batches, called frames. It also holds local
//! records, which concern only this node. Entries and local records are applied to the tables, the database with the
//! registry's metadata.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_meta::journal::frame::{BATCH_BYTES, FRAME_RECORDS_MAX};
use dockless_meta::journal::{self, Journal, JournalError};
use dockless_runtime::{Impact, ProblemKind, Runtime};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::entry::{
    Ballot, FormatError, LeaderId, LogId, Members, Position, RaftEntry, Types, Vote, decode_entry,
    encode_entry, from_json, to_json,
};

/// The maximum number of queued writes. With a full queue, the raft waits.
const QUEUE_MAX: usize = 4_096;

/// The size after which the journal continues in a new segment.
const SEGMENT_BYTES: u64 = 64 << 20;

/// A frame is closed once its records reach this many bytes. The last record may cross the limit, because a frame has
/// spare room for a little more than the longest record.
const FRAME_BYTES: usize = BATCH_BYTES - (64 << 10);

/// The maximum total size of the entries that are sent to another node at once. A longer entry is sent alone.
const SENT_BYTES_MAX: usize = 4 << 20;

/// How often a write is tried again while the disk is full.
pub(crate) const FULL_RETRY: Duration = Duration::from_secs(1);

const NO_ROOM: ProblemKind = ProblemKind {
    code: "disk",
    impact: Impact::Changes,
    summary: None,
    effect: "it falls behind the other members",
    remedy: "free space on the disk; the node resumes by itself",
};

// The first byte of a record says whether it is a log entry, a `Mark` or a local record.
const ENTRY: u8 = 1;
const MARK: u8 = 2;
const LOCAL: u8 = 3;

/// A record of a change to the log other than a new entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Mark {
    Vote(Ballot),
    /// The entries from this index on are gone.
    TruncateFrom(u64),
    /// The entries up to this one are gone.
    Purge(Position),
    Committed(Position),
}

/// The log. Clones share it.
#[derive(Clone)]
pub(crate) struct RaftLog {
    state: Arc<Mutex<State>>,
    has_old_segments: Arc<AtomicBool>,
    queue: mpsc::Sender<Write>,
}

#[derive(Default)]
pub(crate) struct State {
    entries: BTreeMap<u64, RaftEntry>,
    bytes: usize,
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
}

struct Write {
    records: Vec<Vec<u8>>,
    extent: Extent,
    done: Done,
}

/// How much of the log the records of a write describe.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Changes,
    /// They restate the whole log, so that older records can be deleted.
    WholeLog,
}

/// Who is notified when a write is durable.
enum Done {
    Flushed(IOFlushed<Types>),
    Caller(oneshot::Sender<io::Result<()>>),
}

impl Done {
    fn notify(self, result: io::Result<()>) {
        match self {
            Self::Flushed(flushed) => flushed.io_completed(result),
            // The caller may be gone.
            Self::Caller(caller) => drop(caller.send(result)),
        }
    }
}

impl State {
    /// Replays a record of the journal. `visit` gets the records of [`RaftLog::append_local`].
    pub(crate) fn replay(&mut self, record: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), LogError> {
        match record.split_first() {
            Some((&ENTRY, entry)) => self.insert(decode_entry(&Bytes::copy_from_slice(entry))?),
            Some((&MARK, mark)) => self.apply_mark(from_json(mark, "record")?),
            Some((&LOCAL, local)) => visit(local),
            _ => return Err(FormatError("record").into()),
        }
        Ok(())
    }

    fn insert(&mut self, entry: RaftEntry) {
        self.bytes += size(&entry);
        if let Some(before) = self.entries.insert(entry.log_id.index, entry) {
            self.bytes -= size(&before);
        }
    }

    fn apply_mark(&mut self, mark: Mark) {
        match mark {
            Mark::Vote(ballot) => self.vote = Some(ballot.into()),
            Mark::TruncateFrom(index) => {
                let gone = self.entries.split_off(&index);
                self.bytes -= gone.values().map(size).sum::<usize>();
            }
            Mark::Purge(position) => {
                let kept = self.entries.split_off(&position.index.saturating_add(1));
                let gone = std::mem::replace(&mut self.entries, kept);
                self.bytes -= gone.values().map(size).sum::<usize>();
                self.purged = Some(position.into());
            }
            Mark::Committed(position) => self.committed = Some(position.into()),
        }
    }

    /// The records from which this whole state can be rebuilt.
    fn restate(&self) -> Vec<Vec<u8>> {
        let vote = self.vote.map(|vote| Mark::Vote(vote.into()));
        let purged = self.purged.map(|id| Mark::Purge(id.into()));
        let committed = self.committed.map(|id| Mark::Committed(id.into()));
        let marks = [vote, purged, committed].into_iter().flatten().map(|mark| mark_record(&mark));
        marks.chain(self.entries.values().map(entry_record)).collect()
    }
}

/// The size of the entry's command, in bytes. Other kinds of entries count as 0.
fn size(entry: &RaftEntry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.record.len(),
        _ => 0,
    }
}

fn entry_record(entry: &RaftEntry) -> Vec<u8> {
    let mut record = vec![ENTRY];
    record.extend(encode_entry(entry));
    record
}

fn mark_record(mark: &Mark) -> Vec<u8> {
    let mut record = vec![MARK];
    record.extend(to_json(mark));
    record
}

/// Why the log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    #[error("the log of the cluster: {0}")]
    Journal(#[from] JournalError),
    #[error("the log of the cluster has {0}")]
    Format(#[from] FormatError),
}

impl RaftLog {
    /// Opens or creates the log in `directory`. Blocks.
    ///
    /// `visit` gets each stored record of [`RaftLog::append_local`], because the tables may lack these records after a
    /// crash. `checkpoint` makes the tables durable; it is called before such records are deleted.
    pub(crate) fn open(
        runtime: &Runtime,
        directory: &Path,
        visit: &mut dyn FnMut(&[u8]),
        checkpoint: impl Fn() -> io::Result<()> + Send + Sync + 'static,
    ) -> Result<Self, LogError> {
        let mut state = State::default();
        let first = journal::first_kept(&*runtime.disk, directory)?.unwrap_or(1);
        let (journal, _) = Journal::open(
            runtime.disk.clone(),
            directory,
            SEGMENT_BYTES,
            first - 1,
            &mut |_, record: &[u8]| state.replay(record, visit),
        )?;
        let has_old_segments = Arc::new(AtomicBool::new(journal.segment_count() > 1));
        let (queue, writes) = mpsc::channel(QUEUE_MAX);
        let writer = Writer {
            runtime: runtime.clone(),
            journal: Arc::new(Mutex::new(journal)),
            has_old_segments: has_old_segments.clone(),
            checkpoint: Arc::new(checkpoint),
        };
        runtime.spawn("raft-log", writer.run(writes));
        Ok(Self { state: Arc::new(Mutex::new(state)), has_old_segments, queue })
    }

    /// Durably appends a record that concerns only this node and is not replicated.
    pub(crate) async fn append_local(&self, record: &[u8]) -> io::Result<()> {
        let mut bytes = vec![LOCAL];
        bytes.extend_from_slice(record);
        self.write_durable(vec![bytes], Extent::Changes).await
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        let state = self.state.lock();
        state.entries.values().next_back().map(|entry| entry.log_id).or(state.purged)
    }

    /// Appends a membership that no quorum has agreed on, in a new term of node `id`. The raft must have ended, and the log
    /// must be opened again afterwards.
    pub(crate) async fn force_members(&self, id: u64, members: Members) -> io::Result<()> {
        let last = self.last().ok_or_else(|| io::Error::other("the log of the cluster is empty"))?;
        let voted = self.state.lock().vote.map_or(0, |vote| vote.leader_id.term);
        let leader_id = LeaderId { term: voted.max(last.leader_id.term) + 1, node_id: id };
        let vote = Mark::Vote(Vote { leader_id, committed: false }.into());
        let log_id = LogId { leader_id, index: last.index + 1 };
        let entry = RaftEntry { log_id, payload: EntryPayload::Membership(members.try_into()?) };
        self.write_durable(vec![mark_record(&vote), entry_record(&entry)], Extent::Changes).await
    }

    /// The total size of the commands in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    async fn write_durable(&self, records: Vec<Vec<u8>>, extent: Extent) -> io::Result<()> {
        let (caller, done) = oneshot::channel();
        self.write(Write { records, extent, done: Done::Caller(caller) }).await?;
        done.await.map_err(|_| ended())?
    }

    async fn write(&self, write: Write) -> io::Result<()> {
        self.queue.send(write).await.map_err(|_| ended())
    }
}

fn ended() -> io::Error {
    io::Error::other("the log of the cluster takes no more writes")
}

/// The only task that writes to the journal.
struct Writer {
    runtime: Runtime,
    journal: Arc<Mutex<Journal>>,
    has_old_segments: Arc<AtomicBool>,
    checkpoint: Arc<dyn Fn() -> io::Result<()> + Send + Sync>,
}

impl Writer {
    async fn run(self, mut writes: mpsc::Receiver<Write>) {
        while let Some(first) = writes.recv().await {
            // Merge the queued writes, so that they share one sync.
            let mut records = Vec::new();
            let mut waiting = Vec::new();
            let mut whole_log_from = None;
            let mut next = Some(first);
            while let Some(write) = next {
                if write.extent == Extent::WholeLog {
                    whole_log_from = Some(records.len() as u64);
                }
                records.extend(write.records);
                waiting.push(write.done);
                next = if records.len() < FRAME_RECORDS_MAX { writes.try_recv().ok() } else { None };
            }
            let result = self.write(records, whole_log_from).await;
            for done in waiting {
                done.notify(result.as_ref().copied().map_err(|error| io::Error::other(error.to_string())));
            }
        }
    }

    /// Appends records. `whole_log_from` is the position in `records` from which they restate the whole log. The
    /// journal before that position is then deleted.
    async fn write(&self, records: Vec<Vec<u8>>, whole_log_from: Option<u64>) -> io::Result<()> {
        let first_number = self.journal.lock().newest() + 1;
        self.append(records).await?;
        if let Some(whole_log_from) = whole_log_from {
            let journal = self.journal.clone();
            let checkpoint = self.checkpoint.clone();
            let shorten = move || {
                // Checkpoint first: the tables may still lack the records about this node's own files.
                if let Err(error) = checkpoint() {
                    tracing::debug!(%error, "the old part of the raft log stays until the next cut");
                    return Ok(());
                }
                journal
                    .lock()
                    .trim(first_number + whole_log_from)
                    .map_err(|error| io::Error::other(error.to_string()))
            };
            self.runtime.blocking("raft-log-trim", shorten).await.map_err(io::Error::other)??;
        }
        self.has_old_segments.store(self.journal.lock().segment_count() > 1, Ordering::Relaxed);
        Ok(())
    }

    /// Appends records. Waits while the disk is full: an error would end the raft of this node.
    async fn append(&self, records: Vec<Vec<u8>>) -> io::Result<()> {
        let mut frames = frames(records);
        let mut reporter = None;
        while !frames.is_empty() {
            let journal = self.journal.clone();
            let budget = self.runtime.budget.clone();
            let work = move || {
                let mut journal = journal.lock();
                while let Some(frame) = frames.first() {
                    match journal.append(frame) {
                        Ok(()) => drop(frames.remove(0)),
                        Err(JournalError::Full) => {
                            // Free the reserved disk space, because the entries may be deletions that another member
                            // has proposed. Deletions must work on a full disk.
                            budget.release_ballast();
                            return Ok(frames);
                        }
                        Err(error) => return Err(io::Error::other(error.to_string())),
                    }
                }
                Ok(frames)
            };
            frames = self.runtime.blocking("raft-log-append", work).await.map_err(io::Error::other)??;
            if !frames.is_empty() {
                let message =
                    "the disk is full: this node stops replicating the log of its cluster until it has room";
                reporter.get_or_insert_with(|| self.runtime.reporter()).set(Some(NO_ROOM.with(message)));
                self.runtime.clock.sleep(FULL_RETRY).await;
            }
        }
        Ok(())
    }
}

/// Divides records into frames of the journal.
fn frames(records: Vec<Vec<u8>>) -> Vec<Vec<Vec<u8>>> {
    let mut frames = Vec::new();
    let mut frame = Vec::new();
    let mut bytes = 0;
    for record in records {
        bytes += record.len();
        frame.push(record);
        if frame.len() == FRAME_RECORDS_MAX || bytes >= FRAME_BYTES {
            frames.push(std::mem::take(&mut frame));
            bytes = 0;
        }
    }
    if !frame.is_empty() {
        frames.push(frame);
    }
    frames
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        Ok(self.state.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.state.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftEntry>, io::Error> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in self.state.lock().entries.range(start..end).map(|(_, entry)| entry) {
            bytes += size(entry);
            if !entries.is_empty() && bytes > SENT_BYTES_MAX {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let last_log_id = self.last();
        Ok(LogState { last_purged_log_id: self.state.lock().purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.state.lock().vote = Some(*vote);
        self.write_durable(vec![mark_record(&Mark::Vote((*vote).into()))], Extent::Changes).await
    }

    /// Only updates the memory. The committed index is written with the next entries, because a separate sync would
    /// cost more than applying some entries again after a crash.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.state.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        {
            let mut state = self.state.lock();
            records.extend(state.committed.map(|id| mark_record(&Mark::Committed(id.into()))));
            for entry in entries {
                records.push(entry_record(&entry));
                state.insert(entry);
            }
        }
        self.write(Write { records, extent: Extent::Changes, done: Done::Flushed(callback) }).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let mark = Mark::TruncateFrom(last.map_or(0, |id| id.index + 1));
        self.state.lock().apply_mark(mark);
        self.write_durable(vec![mark_record(&mark)], Extent::Changes).await
    }

    async fn purge(&mut self, id: LogId) -> Result<(), io::Error> {
        let mark = Mark::Purge(id.into());
        let has_old_segments = self.has_old_segments.load(Ordering::Relaxed);
        let records = {
            let mut state = self.state.lock();
            state.apply_mark(mark);
            // If there are old segments, write the remaining log again, so that those segments can be deleted.
            if has_old_segments { state.restate() } else { vec![mark_record(&mark)] }
        };
        let extent = if has_old_segments { Extent::WholeLog } else { Extent::Changes };
        self.write_durable(records, extent).await
    }
}
