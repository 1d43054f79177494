//! Opens a ledger, a node's metadata database.
//!
//! The tables hold the state after some command, and the journal is the write-ahead log of commands. The existing
//! tables are used if the journal has all later commands. Otherwise the tables are rebuilt from a snapshot, a full copy
//! of an earlier state. In both cases the rest of the journal is then applied.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_runtime::disk::{Disk, create_dir_durable, remove_durable, rename_durable};

use super::maintenance::UNSAVED_COMMANDS_MAX;
use super::shared::{Opened, SNAPSHOTS};
use crate::apply::apply_batch;
use crate::apply::upgrade::Upgrade;
use crate::command::JournalEntry;
use crate::journal::{self, Journal, JournalError};
use crate::record;
use crate::rows::{self, meta};
use crate::settings::Settings;
use crate::snapshot::{self, SnapshotError};
use crate::tables::redb::RedbTables;
use crate::tables::{Table, TableError, Tables};
use crate::view::View;

pub(in crate::ledger) const TABLES: &str = "tables.redb";
pub(in crate::ledger) const TABLES_UNFINISHED: &str = "tables.redb.new";
const TABLES_DAMAGED: &str = "tables.redb.damaged";
pub(super) const JOURNAL: &str = "journal";

/// Why a ledger could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The files are damaged. The text says what to do.
    #[error("{0}")]
    Damaged(String),
    /// The disk failed.
    #[error("cannot open the ledger: {0}")]
    Io(String),
}

/// The maximum number of commands that are replayed in one transaction. This bounds the memory of the transaction.
const REPLAY_COMMANDS: usize = 4_096;
/// A transaction of replayed commands also ends once their records have this many bytes.
const REPLAY_BYTES: usize = 16 << 20;

/// Opens or creates a ledger. Blocks.
pub(super) fn open(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    settings: &Settings,
    now_ms: u64,
) -> Result<Opened, OpenError> {
    create_dir_durable(&**disk, directory).map_err(|error| io_error("make its directory", &error))?;
    let files = LedgerFiles { disk, directory, settings };
    let journal_directory = directory.join(JOURNAL);
    let journal_start = journal::first_kept(&**disk, &journal_directory)?;
    let (tables, applied) = match files.existing_tables(journal_start)? {
        Some(found) => found,
        None => files.rebuild(journal_start)?,
    };
    upgrade(&tables, now_ms)?;
    let mut replay = Replay::new(&tables);
    let (journal, found) = Journal::open(
        disk.clone(),
        &journal_directory,
        settings.segment_bytes,
        applied,
        &mut |index, record| replay.push(index, record),
    )?;
    replay.apply()?;
    if found.cut_bytes > 0 {
        tracing::info!(bytes = found.cut_bytes, "truncated an incomplete write at the end of the journal");
    }
    let view = View::new(tables.read()?)?;
    let newest_snapshot = snapshot::list(&**disk, &directory.join(SNAPSHOTS))?.last().copied().unwrap_or(0);
    // A new snapshot is due if the tables could not be rebuilt from the newest one, or only with a very long replay.
    let has_gap_after_snapshot = journal.first() > newest_snapshot + 1;
    let snapshot_due = has_gap_after_snapshot || view.index() > newest_snapshot + UNSAVED_COMMANDS_MAX;
    Ok(Opened { journal, tables, view, replayed: found.replayed, snapshot_due })
}

/// The files in the directory of a ledger.
///
/// In the methods, `journal_start` is the number of the first command that the journal still has, or `None` if there is
/// no journal.
struct LedgerFiles<'a> {
    disk: &'a Arc<dyn Disk>,
    directory: &'a Path,
    settings: &'a Settings,
}

impl LedgerFiles<'_> {
    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn open_tables(&self, name: &str) -> Result<RedbTables, TableError> {
        RedbTables::open(&**self.disk, &self.path(name), self.settings.cache_bytes)
    }

    /// The existing tables and the number of their last command, if the journal continues from there. `None` if the
    /// tables must be rebuilt; unusable tables are moved aside first.
    fn existing_tables(&self, journal_start: Option<u64>) -> Result<Option<(RedbTables, u64)>, OpenError> {
        match self.disk.stat(&self.path(TABLES)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error("read its tables", &error)),
            Ok(_) => {}
        }
        let why = match self.open_tables(TABLES) {
            Err(TableError::Damaged(what)) => what,
            Err(error) => return Err(error.into()),
            Ok(tables) => {
                let format = rows::meta_integer(&*tables.read()?, meta::FORMAT)?;
                let applied = rows::meta_integer(&*tables.read()?, meta::APPLIED)?.unwrap_or(0);
                let is_known_format = matches!(format, Some(rows::FORMAT | rows::FORMAT_WITHOUT_UNUSED));
                if is_known_format && journal_continues(journal_start, applied) {
                    return Ok(Some((tables, applied)));
                }
                tables.close()?;
                format!(
                    "layout {format:?}, last command {applied}, the journal begins with {journal_start:?}"
                )
            }
        };
        tracing::warn!(
            why,
            "the tables of the ledger are unusable; they are kept as {TABLES_DAMAGED} and rebuilt"
        );
        if journal_start.is_none() {
            return Err(OpenError::Damaged(format!(
                "the tables in {} are unusable ({why}) and there is no journal: restore the ledger from a backup",
                self.path(TABLES).display()
            )));
        }
        rename_durable(&**self.disk, &self.path(TABLES), &self.path(TABLES_DAMAGED))
            .map_err(|error| io_error("move its tables", &error))?;
        Ok(None)
    }

    /// Rebuilds the tables from the newest undamaged snapshot from which the journal continues.
    fn rebuild(&self, journal_start: Option<u64>) -> Result<(RedbTables, u64), OpenError> {
        let directory = self.path(SNAPSHOTS);
        // Try the newest snapshot first, and last the empty ledger, which has the number 0.
        let snapshots = snapshot::list(&**self.disk, &directory)?;
        let candidates = snapshots.into_iter().rev().chain([0]);
        let mut tried = Vec::new();
        for index in candidates.filter(|index| journal_continues(journal_start, *index)) {
            match self.rebuild_from(&directory, index) {
                Ok(tables) => return Ok((tables, index)),
                Err(SnapshotError::Damaged { path, what }) => {
                    tracing::warn!(path = %path.display(), what, "a snapshot of the ledger is damaged; trying the previous one");
                    tried.push(path.display().to_string());
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(OpenError::Damaged(format!(
            "the tables are missing and no snapshot in {} is intact and recent enough for the journal, which begins with command \
             {} (damaged: {tried:?}): put back the tables, a snapshot or the older journal files, or restore the ledger \
             from a backup",
            directory.display(),
            journal_start.unwrap_or(1),
        )))
    }

    /// Builds the tables in another file and renames it at the end, so that incomplete tables are never used. `index`
    /// is the number of the snapshot to load; 0 builds empty tables.
    fn rebuild_from(&self, snapshots: &Path, index: u64) -> Result<RedbTables, SnapshotError> {
        let unfinished = self.path(TABLES_UNFINISHED);
        let tables_path = self.path(TABLES);
        let io = |doing, path: &Path| {
            let path = path.to_owned();
            move |error| SnapshotError::Io { doing, path, error }
        };
        remove_durable(&**self.disk, &unfinished).map_err(io("prepare for", &unfinished))?;
        let tables = self.open_tables(TABLES_UNFINISHED)?;
        if index == 0 {
            tables.write(&mut |tables| {
                tables.put(Table::Meta, meta::FORMAT, &rows::encode_integer(rows::FORMAT))
            })?;
        } else {
            snapshot::load(self.disk, snapshots, index, &tables)?;
            tracing::info!(index, "rebuilt the tables of the ledger from a snapshot");
        }
        tables.close()?;
        rename_durable(&**self.disk, &unfinished, &tables_path)
            .map_err(io("keep the tables of", &tables_path))?;
        Ok(self.open_tables(TABLES)?)
    }
}

/// Whether no command is missing between the command `index` and the start of the journal.
fn journal_continues(journal_start: Option<u64>, index: u64) -> bool {
    journal_start.is_none_or(|start| start <= index + 1)
}

/// Collects records and applies them in large transactions.
pub(super) struct Replay<'a> {
    tables: &'a RedbTables,
    entries: Vec<JournalEntry>,
    bytes: usize,
}

impl<'a> Replay<'a> {
    pub(super) const fn new(tables: &'a RedbTables) -> Self {
        Self { tables, entries: Vec::new(), bytes: 0 }
    }

    /// Adds a record, and applies the collected ones if they fill a transaction.
    pub(super) fn push(&mut self, index: u64, bytes: &[u8]) -> Result<(), OpenError> {
        let entry = record::decode(index, bytes).map_err(|error| {
            OpenError::Damaged(format!(
                "command {index} of the journal cannot be read ({error}): run the release that wrote it"
            ))
        })?;
        self.entries.push(entry);
        self.bytes += bytes.len();
        if self.entries.len() >= REPLAY_COMMANDS || self.bytes >= REPLAY_BYTES {
            self.apply()?;
        }
        Ok(())
    }

    /// Applies the collected records.
    pub(super) fn apply(&mut self) -> Result<(), OpenError> {
        let entries = std::mem::take(&mut self.entries);
        self.bytes = 0;
        Ok(self.tables.write(&mut |tables| apply_batch(tables, &entries).map(drop))?)
    }
}

/// Upgrades tables that an older release wrote, by adding the list of unused content.
pub(in crate::ledger) fn upgrade(tables: &RedbTables, now_ms: u64) -> Result<(), OpenError> {
    if rows::meta_integer(&*tables.read()?, meta::FORMAT)? != Some(rows::FORMAT_WITHOUT_UNUSED) {
        return Ok(());
    }
    let mut upgrade = Upgrade::default();
    while !upgrade.is_done() {
        tables.write(&mut |tables| upgrade.step(tables, now_ms))?;
    }
    Ok(())
}

fn io_error(doing: &str, error: &io::Error) -> OpenError {
    OpenError::Io(format!("cannot {doing}: {error}"))
}

impl From<JournalError> for OpenError {
    fn from(error: JournalError) -> Self {
        match error {
            JournalError::Damaged(what) => Self::Damaged(what),
            error => Self::Io(error.to_string()),
        }
    }
}

impl From<TableError> for OpenError {
    fn from(error: TableError) -> Self {
        match error {
            TableError::Damaged(what) => Self::Damaged(format!(
                "the tables are damaged ({what}): move {TABLES} away, they are rebuilt from the newest snapshot and \
                 the journal"
            )),
            error => Self::Io(error.to_string()),
        }
    }
}

impl From<SnapshotError> for OpenError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Tables(error) => error.into(),
            error => Self::Io(error.to_string()),
        }
    }
}
