//! The state machine of the raft group for volumes. It passes committed commands to the volume engine, whose state is
//! in memory.
//!
//! A snapshot saves that state in one file, after the *progress*: the id of the last applied entry, and the group's
//! members.
//!
//! ```text
//! file "state": bytes of the progress u32 | progress, JSON | the state of the engine
//! ```

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dockless_runtime::{Disk, Runtime, StateFile};
use dockless_volume::{Engine, Outcome};
use futures_util::{Stream, TryStreamExt as _};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::entry::{AppliedLog, FormatError, LogId, StoredMembership, Types, from_json, to_json};
use crate::machine::{State, Tickets};

const FILE: &str = "state";

/// The size limit of the file. It is far more than one message can carry to another member.
const FILE_BYTES_MAX: usize = 256 << 20;

type Meta = SnapshotMetaOf<Types>;

pub(crate) struct VolumeMachine {
    saved: Arc<Saved>,
    tickets: Arc<Tickets<Outcome>>,
    meta: Meta,
    applied: watch::Sender<u64>,
    /// The number of the last entry that this state machine has begun to apply.
    pub(crate) begun: Arc<AtomicU64>,
}

/// The last state that is durable. The raft may purge the log entries that this state includes.
struct Saved {
    runtime: Runtime,
    engine: Arc<Engine>,
    file: StateFile<(Meta, Bytes)>,
    state: Mutex<Option<(Meta, Bytes)>>,
    /// Held while the file is written.
    writing: Mutex<()>,
}

impl Saved {
    fn get(&self) -> Option<(Meta, Bytes)> {
        self.state.lock().clone()
    }

    /// Writes a state, unless the same or a later state is saved already.
    async fn save(self: &Arc<Self>, meta: Meta, state: Bytes) -> io::Result<()> {
        let this = self.clone();
        let save = move || {
            let _guard = this.writing.lock();
            if this.get().is_some_and(|(saved, _)| saved.last_log_id >= meta.last_log_id) {
                return Ok(());
            }
            this.engine.sync_files()?;
            // Release the reserved disk space (the ballast), so that this write succeeds on a full disk. Chunks of
            // volume data that were replaced can be deleted only after this write.
            this.runtime.budget.release_ballast();
            let saved = (meta, state);
            this.file.save(&*this.runtime.disk, &saved)?;
            *this.state.lock() = Some(saved);
            Ok::<(), io::Error>(())
        };
        loop {
            match self.runtime.blocking("volumes-save", save.clone()).await.map_err(io::Error::other)? {
                // Retry while the disk is full: an error would end the raft of this node.
                Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                    self.runtime.clock.sleep(crate::log::FULL_RETRY).await;
                }
                saved => return saved,
            }
        }
    }
}

fn encode((meta, state): &(Meta, Bytes)) -> Result<Vec<u8>, dockless_runtime::FormatError> {
    let progress = to_json(&AppliedLog::new(meta.last_log_id, &meta.last_membership));
    Ok([&u32::try_from(progress.len())?.to_le_bytes(), &progress[..], state].concat())
}

fn decode(bytes: &[u8]) -> Result<(Meta, Bytes), FormatError> {
    let what = "state of volumes";
    let (length, rest) = bytes.split_first_chunk().ok_or(FormatError(what))?;
    let (progress, state) =
        rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or(FormatError(what))?;
    let progress: AppliedLog = from_json(progress, what)?;
    let meta = SnapshotMeta {
        last_log_id: progress.applied.map(LogId::from),
        last_membership: progress.membership()?,
    };
    Ok((meta, Bytes::copy_from_slice(state)))
}

fn state_file(directory: &Path) -> StateFile<(Meta, Bytes)> {
    StateFile::with_format(directory.join(FILE), FILE_BYTES_MAX, encode, |bytes| Ok(decode(bytes)?))
}

/// The last [`Engine::state`] that a stopped member has saved in the `directory` of its cluster. Blocks.
///
/// # Errors
/// If the file cannot be read.
pub fn saved_volumes(disk: &dyn Disk, directory: &Path) -> io::Result<Option<Bytes>> {
    Ok(state_file(&directory.join(super::DIRECTORY)).load(disk)?.map(|(_, state)| state))
}

impl VolumeMachine {
    /// Sets the engine to the saved state. Blocks.
    pub(crate) fn open(
        runtime: Runtime,
        engine: Arc<Engine>,
        directory: &Path,
        tickets: Arc<Tickets<Outcome>>,
    ) -> io::Result<Self> {
        let file = state_file(directory);
        // Sync the directory: the previous process may have died before the file was durable.
        runtime.disk.sync_dir(directory)?;
        let state = file.load(&*runtime.disk)?;
        engine.install(state.as_ref().map(|(_, state)| state))?;
        let meta: Meta = state.as_ref().map(|(meta, _)| meta.clone()).unwrap_or_default();
        let applied = watch::Sender::new(meta.last_log_id.map_or(0, |id| id.index));
        let saved =
            Arc::new(Saved { runtime, engine, file, state: Mutex::new(state), writing: Mutex::default() });
        Ok(Self { saved, tickets, meta, applied, begun: Arc::default() })
    }

    /// Publishes the number of the last applied entry.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }
}

impl RaftStateMachine<Types> for VolumeMachine {
    type SnapshotData = State;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.meta.last_log_id, self.meta.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.begun.store(entry.log_id.index, Ordering::SeqCst);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(membership) => {
                    self.meta.last_membership = StoredMembership::new(Some(entry.log_id), membership);
                }
                EntryPayload::Normal(proposal) => {
                    let outcome = self.saved.engine.apply(&proposal.record).await?;
                    self.tickets.answer(proposal.ticket, outcome);
                }
            }
            self.meta.last_log_id = Some(entry.log_id);
            self.applied.send_replace(entry.log_id.index);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { saved: self.saved.clone(), meta: self.meta.clone(), state: self.saved.engine.state() }
    }

    async fn install_snapshot(&mut self, meta: &Meta, state: State) -> Result<(), io::Error> {
        let State::Volumes(state) = state else { return Err(FormatError("state of volumes").into()) };
        self.begun.store(meta.last_log_id.map_or(0, |id| id.index), Ordering::SeqCst);
        self.saved.engine.install(Some(&state))?;
        self.saved.save(meta.clone(), state).await?;
        self.meta = meta.clone();
        self.applied.send_replace(meta.last_log_id.map_or(0, |id| id.index));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, State>>, io::Error> {
        Ok(self.saved.get().map(|(meta, state)| Snapshot { meta, snapshot: State::Volumes(state) }))
    }
}

/// Builds a snapshot from the engine's state at one moment.
pub(crate) struct Builder {
    saved: Arc<Saved>,
    meta: Meta,
    state: Bytes,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = State;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, State>, io::Error> {
        self.saved.save(self.meta.clone(), self.state.clone()).await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: State::Volumes(self.state.clone()) })
    }
}
