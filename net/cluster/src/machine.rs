//! The raft state machine: applies committed commands to the ledger. The ledger is the registry's metadata; each node
//! keeps it in database tables.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dockless_meta::snapshot::SnapshotError;
use dockless_meta::{Applied, LedgerError, Replica, View, record};
use dockless_runtime::Runtime;
use futures_util::{Stream, StreamExt as _};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::disk_faults::until_room;
use crate::entry::{AppliedLog, LogId, RaftEntry, StoredMembership, Types, from_json, to_json};
use crate::log_hold::{LogHold, WrittenState};

/// The maximum number of entries that one transaction applies.
const BATCH_ENTRIES: usize = 512;

/// The proposals of this node whose callers wait for the outcome. The key is the ticket: a random number that is stored
/// in the proposal's log entry.
pub(crate) struct Tickets<T = Applied>(Mutex<HashMap<u64, oneshot::Sender<T>>>);

/// A proposal whose outcome is waited for.
pub(crate) struct Ticket<'a, T = Applied> {
    tickets: &'a Tickets<T>,
    number: u64,
    pub(crate) outcome: oneshot::Receiver<T>,
}

impl<T> Drop for Ticket<'_, T> {
    fn drop(&mut self) {
        self.tickets.0.lock().remove(&self.number);
    }
}

impl<T> Default for Tickets<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Tickets<T> {
    pub(crate) fn ticket(&self, number: u64) -> Ticket<'_, T> {
        let (answer, outcome) = oneshot::channel();
        self.0.lock().insert(number, answer);
        Ticket { tickets: self, number, outcome }
    }

    /// Ends all waits without an outcome.
    fn give_up(&self) {
        self.0.lock().clear();
    }

    pub(crate) fn answer(&self, ticket: u64, applied: T) {
        if let Some(answer) = self.0.lock().remove(&ticket) {
            // The caller may be gone.
            let _ = answer.send(applied);
        }
    }
}

/// The state machine, with the directory for snapshots that are sent or received.
pub(crate) struct Machine {
    pub(crate) runtime: Runtime,
    pub(crate) replica: Arc<Replica>,
    pub(crate) snapshots: PathBuf,
    pub(crate) tickets: Arc<Tickets>,
    pub(crate) log_hold: Arc<LogHold>,
    applied: Option<LogId>,
    members: StoredMembership,
    /// The term of the last applied entry; updated only after the waiting proposals have got their outcomes.
    term: watch::Sender<u64>,
}

/// The data of a snapshot: a view of this node's tables, or a file that is sent or received.
pub(crate) enum State {
    View(View),
    /// A snapshot file that was written for an interrupted transfer.
    Written(Arc<WrittenState>),
    /// A received snapshot in [`Machine::snapshots`], identified by the index of its last entry.
    File(u64),
    /// The state of the second raft group, which manages volumes.
    Volumes(Bytes),
}

/// Builds a snapshot from a view of the tables and the raft's metadata at the same moment.
pub(crate) struct Builder {
    runtime: Runtime,
    replica: Arc<Replica>,
    meta: SnapshotMetaOf<Types>,
    view: View,
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::other(error)
}

fn is_full(error: &LedgerError) -> bool {
    *error == LedgerError::Full
}

impl Machine {
    /// Continues after the last entry that the tables contain.
    pub(crate) fn new(
        runtime: Runtime,
        replica: Arc<Replica>,
        snapshots: PathBuf,
        tickets: Arc<Tickets>,
    ) -> io::Result<Self> {
        let progress: AppliedLog = match replica.progress().map_err(failed)? {
            Some(row) => from_json(&row, "progress in the tables")?,
            None => AppliedLog::default(),
        };
        let applied = progress.applied.map(LogId::from);
        let members = progress.membership()?;
        let term = watch::Sender::new(applied.map_or(0, |id| id.leader_id.term));
        Ok(Self { runtime, replica, snapshots, tickets, log_hold: Arc::default(), applied, members, term })
    }

    /// Subscribes to the term of the last applied entry.
    pub(crate) fn term(&self) -> watch::Receiver<u64> {
        self.term.subscribe()
    }

    fn builder(&self) -> Builder {
        Builder {
            runtime: self.runtime.clone(),
            replica: self.replica.clone(),
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.members.clone() },
            view: self.replica.view(),
        }
    }

    /// Returns a snapshot builder, and notes that raft will cut the log (purge old entries) after this snapshot.
    fn builder_for_cut(&self) -> Builder {
        self.log_hold.note_cut(self.applied);
        self.builder()
    }

    fn set_applied(&mut self, applied: Option<LogId>, members: StoredMembership) {
        self.applied = applied;
        self.members = members;
        self.term.send_replace(applied.map_or(0, |id| id.leader_id.term));
    }

    /// Applies a batch in one transaction.
    async fn apply_batch(&mut self, batch: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let Some((last, _)) = batch.last() else { return Ok(()) };
        let last = last.log_id;
        let mut members = self.members.clone();
        let mut commands = Vec::new();
        let mut tickets = Vec::new();
        for (RaftEntry { log_id, payload }, _) in &batch {
            match payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(membership) => {
                    members = StoredMembership::new(Some(*log_id), membership.clone());
                }
                EntryPayload::Normal(proposal) => {
                    commands.push(record::decode(log_id.index, &proposal.record).map_err(failed)?);
                    tickets.push(proposal.ticket);
                }
            }
        }
        let replica = self.replica.clone();
        let progress = to_json(&AppliedLog::new(Some(last), &members));
        let apply = move || replica.apply(&commands, last.index, &progress);
        let applied = until_room(&self.runtime, "raft-apply", is_full, apply).await?;
        for (ticket, applied) in tickets.into_iter().zip(applied) {
            self.tickets.answer(ticket, applied);
        }
        for responder in batch.into_iter().filter_map(|(_, responder)| responder) {
            responder.send(());
        }
        self.set_applied(Some(last), members);
        Ok(())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = State;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batches = entries.ready_chunks(BATCH_ENTRIES);
        while let Some(batch) = batches.next().await {
            self.apply_batch(batch.into_iter().collect::<Result<_, _>>()?).await?;
        }
        Ok(())
    }

    /// Returns `None` while a member still needs old entries, because raft cuts its log after each snapshot. Raft asks
    /// again later.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if !force && self.log_hold.is_held(self.runtime.clock.monotonic()) {
            return None;
        }
        Some(self.builder_for_cut())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.builder_for_cut()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        state: State,
    ) -> Result<(), io::Error> {
        let replica = self.replica.clone();
        let snapshots = self.snapshots.clone();
        let progress = to_json(&AppliedLog::new(meta.last_log_id, &meta.last_membership));
        let index = match state {
            State::File(index) => index,
            State::View(view) => {
                let replica = replica.clone();
                let snapshots = snapshots.clone();
                let write = move || replica.write_snapshot(&view, &snapshots);
                until_room(&self.runtime, "raft-install", SnapshotError::is_disk_full, write).await?
            }
            State::Written(_) | State::Volumes(_) => {
                return Err(failed("the snapshot is not one that a leader has sent"));
            }
        };
        let install = move || replica.install(&snapshots, index, &progress);
        until_room(&self.runtime, "raft-install", SnapshotError::is_disk_full, install).await?;
        self.log_hold.note_cut(meta.last_log_id);
        // Fail the waiting proposals: it is unknown whether the snapshot contains their commands.
        self.tickets.give_up();
        self.set_applied(meta.last_log_id, meta.last_membership.clone());
        Ok(())
    }

    /// Returns the snapshot of an interrupted transfer, if there is one. Otherwise makes a new snapshot from the
    /// tables, which always hold the current state.
    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, State>>, io::Error> {
        if self.applied.is_none() {
            return Ok(None);
        }
        Ok(Some(match self.log_hold.interrupted() {
            Some(state) => Snapshot { meta: state.meta.clone(), snapshot: State::Written(state) },
            None => self.builder().snapshot(),
        }))
    }
}

impl Builder {
    fn snapshot(&self) -> SnapshotOf<Types, State> {
        Snapshot { meta: self.meta.clone(), snapshot: State::View(self.view.clone()) }
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = State;

    /// Makes the state durable. After that, the log may drop the entries that the state contains.
    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, State>, io::Error> {
        let replica = self.replica.clone();
        let make_durable = move || -> Result<(), LedgerError> {
            replica.trim_events()?;
            replica.checkpoint()
        };
        until_room(&self.runtime, "raft-snapshot", is_full, make_durable).await?;
        Ok(self.snapshot())
    }
}

pub(crate) type Raft = openraft::Raft<Types, Machine>;
