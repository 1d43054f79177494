//! One node's copy of the ledger (the metadata database) in a cluster, whose nodes agree on the commands with Raft.
//!
//! A replica has only the tables with the current state, and no write-ahead log. The caller keeps the agreed commands
//! until [`Replica::checkpoint`] has made them durable. After a crash, the caller applies the commands after
//! [`Replica::progress`] again.
//!
//! All nodes have the same tables, except for the list of orphans: this node's blob files that no repository links.

#[cfg(test)]
mod tests;
mod unsaved;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use dockless_runtime::disk::{remove_durable, rename_durable};
use dockless_runtime::{Job, Priority, Runtime};
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::watch;

use self::unsaved::{Change, Unsaved};
use super::local::open::{OpenError, TABLES, TABLES_UNFINISHED, upgrade};
use crate::answer::{OrphanBlob, Totals};
use crate::apply::{load, trim_events};
use crate::command::{Command, JournalEntry};
use crate::error::LedgerError;
use crate::event::Applied;
use crate::rows::{self, meta};
use crate::settings::Settings;
use crate::snapshot::{self, SnapshotError};
use crate::tables::redb::RedbTables;
use crate::tables::{RANGE_ROWS_MAX, Table, TableError, TableWrite, Tables};
use crate::view::View;

/// The number of recent commands whose events are kept for readers that are behind.
const EVENTS_KEPT: u64 = 100_000;

/// The tables of a node in a cluster. All methods block, except [`Replica::view`], [`Replica::applied`] and
/// [`Replica::check`].
pub struct Replica {
    runtime: Runtime,
    directory: PathBuf,
    settings: Settings,
    tables: RedbTables,
    view: RwLock<View>,
    applied: watch::Sender<u64>,
    /// The changes since the last checkpoint. The lock is held while the tables change.
    changing: Mutex<Unsaved>,
    /// Why the last checkpoint failed; `None` if it succeeded or the disk was merely full. After such a failure the
    /// tables take no more changes.
    failure: Mutex<Option<String>>,
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Replica {
    /// The job name under which a snapshot is transferred to this node and then loaded by [`Replica::install`].
    pub const INSTALL_JOB: &str = "receiving the state of the cluster";

    /// Opens the tables in the directory of a ledger. The caller makes sure that nobody else has them open.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if they cannot be used.
    pub fn open(runtime: Runtime, directory: PathBuf, settings: Settings) -> Result<Self, OpenError> {
        let tables = RedbTables::open(&*runtime.disk, &directory.join(TABLES), settings.cache_bytes)?;
        let format = rows::meta_integer(&*tables.read()?, meta::FORMAT)?;
        match format {
            None => tables.write(&mut |tables| {
                tables.put(Table::Meta, meta::FORMAT, &rows::encode_integer(rows::FORMAT))
            })?,
            Some(rows::FORMAT | rows::FORMAT_WITHOUT_UNUSED) => {}
            Some(other) => {
                return Err(OpenError::Damaged(format!(
                    "the tables have layout {other}, which this release does not know: run the release that wrote them"
                )));
            }
        }
        upgrade(&tables, runtime.clock.unix_ms())?;
        Ok(Self::new(runtime, directory, settings, tables)?)
    }

    /// Creates a replica from the open tables of a stopped ledger. They come from
    /// [`LocalLedger::hand_over`](crate::LocalLedger::hand_over).
    pub fn take_over(
        runtime: Runtime,
        directory: PathBuf,
        settings: Settings,
        tables: RedbTables,
    ) -> Result<Self, LedgerError> {
        Ok(Self::new(runtime, directory, settings, tables)?)
    }

    fn new(
        runtime: Runtime,
        directory: PathBuf,
        settings: Settings,
        tables: RedbTables,
    ) -> Result<Self, TableError> {
        let view = View::new(tables.read()?)?;
        let applied = watch::Sender::new(view.index());
        Ok(Self {
            runtime,
            directory,
            settings,
            tables,
            view: RwLock::new(view),
            applied,
            changing: Mutex::default(),
            failure: Mutex::default(),
        })
    }

    /// The `progress` that was last passed to [`Replica::apply`]; `None` in tables that no cluster has changed.
    ///
    /// # Errors
    /// If the tables cannot be read.
    pub fn progress(&self) -> Result<Option<Bytes>, LedgerError> {
        Ok(self.tables.read()?.get(Table::Meta, meta::PROGRESS)?)
    }

    /// Applies agreed commands, whose numbers may have gaps, and records that everything up to the number `last` is
    /// applied. Every later [`Replica::view`] shows the changes.
    ///
    /// `progress` is the caller's position in the Raft log, which is stored as opaque bytes.
    ///
    /// # Errors
    /// After [`LedgerError::Full`], nothing was applied, and the call can be repeated. After any other error the tables
    /// must be opened again.
    pub fn apply(
        &self,
        entries: &[JournalEntry],
        last: u64,
        progress: &[u8],
    ) -> Result<Vec<Applied>, LedgerError> {
        self.change(Change::Agreed { entries: entries.to_vec(), last, progress: progress.to_vec() })
    }

    /// Applies a command about the files of this node ([`Command::is_local`]).
    ///
    /// # Errors
    /// As [`Replica::apply`].
    pub fn apply_local(&self, time_ms: u64, command: &Command) -> Result<(), LedgerError> {
        debug_assert!(command.is_local(), "only the raft log may submit other commands");
        self.change(Change::Local { time_ms, command: Box::new(command.clone()) }).map(drop)
    }

    fn change(&self, change: Change) -> Result<Vec<Applied>, LedgerError> {
        let mut unsaved = self.lock_and_recover()?;
        let applied = unsaved.track_full_disk(change.write(&self.tables))?;
        unsaved.changes.push(change);
        // Report any error as `Failed`, not `Full`: the change is applied, so the caller must not repeat it.
        self.publish_view().map_err(|error| LedgerError::Failed(error.to_string()))?;
        Ok(applied)
    }

    /// Deletes everything but the list of orphans, so that the node can start with the log of another cluster. The
    /// result is durable.
    ///
    /// # Errors
    /// As [`Replica::apply`].
    pub fn clear(&self) -> Result<(), LedgerError> {
        let mut unsaved = self.lock_and_recover()?;
        self.tables.write(&mut |tables| {
            for table in Table::ALL.into_iter().filter(|table| !matches!(table, Table::Meta | Table::Orphans))
            {
                clear(tables, table)?;
            }
            for key in [meta::APPLIED, meta::EVENTS_FROM, meta::MEMBER, meta::PROGRESS] {
                tables.delete(Table::Meta, key)?;
            }
            let totals = tables.get(Table::Meta, meta::TOTALS)?;
            let totals = totals.map(|value| Totals::decode(&value)).transpose()?.unwrap_or_default();
            if totals.orphans == 0 {
                return tables.delete(Table::Meta, meta::TOTALS).map(drop);
            }
            let totals = Totals { orphans: totals.orphans, ..Totals::default() };
            tables.put(Table::Meta, meta::TOTALS, &totals.encode())
        })?;
        unsaved.checkpoint(&self.tables)?;
        Ok(self.publish_view()?)
    }

    /// Makes all applied changes durable.
    ///
    /// # Errors
    /// As [`Replica::apply`].
    pub fn checkpoint(&self) -> Result<(), LedgerError> {
        let result = self.lock_and_recover().and_then(|mut unsaved| unsaved.checkpoint(&self.tables));
        let failure = result.as_ref().err().filter(|error| !matches!(error, TableError::Full));
        *self.failure.lock() = failure.map(ToString::to_string);
        Ok(result?)
    }

    /// Deletes the events of old commands.
    ///
    /// # Errors
    /// As [`Replica::apply`].
    pub fn trim_events(&self) -> Result<(), LedgerError> {
        let first = self.view().index().saturating_sub(EVENTS_KEPT);
        let oldest_stored = {
            let _guard = self.lock_and_recover()?;
            rows::meta_integer(&*self.tables.read()?, meta::EVENTS_FROM)?.unwrap_or(1)
        };
        let mut has_more = first > oldest_stored;
        while has_more {
            let mut unsaved = self.lock_and_recover()?;
            unsaved.track_full_disk(self.tables.write(&mut |tables| {
                has_more = trim_events(tables, first, RANGE_ROWS_MAX)?;
                Ok(())
            }))?;
        }
        Ok(())
    }

    /// Writes a snapshot (a full copy of the state, here without the orphans) into `directory`. Returns the snapshot's
    /// number, which is that of its last command.
    pub fn write_snapshot(&self, view: &View, directory: &Path) -> Result<u64, SnapshotError> {
        let now_ms = self.runtime.clock.unix_ms();
        snapshot::write_common(&self.runtime.disk, directory, now_ms, view)?;
        Ok(view.index())
    }

    /// Replaces all tables with the snapshot number `index`, which another node of the cluster wrote.
    ///
    /// This node's blob files become orphans if no repository links them any more. The result is durable.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] if the snapshot cannot be used; nothing was changed then.
    pub fn install(&self, directory: &Path, index: u64, progress: &[u8]) -> Result<(), SnapshotError> {
        let mut unsaved = self.lock_and_recover()?;
        let disk = &self.runtime.disk;
        let unfinished = self.directory.join(TABLES_UNFINISHED);
        let tables_path = self.directory.join(TABLES);
        let io = |doing, path: &Path| {
            let path = path.to_owned();
            move |error| SnapshotError::Io { doing, path, error }
        };

        // Build the new tables in another file, so that a failure leaves the old ones in use.
        remove_durable(&**disk, &unfinished).map_err(io("prepare for", &unfinished))?;
        let fresh = RedbTables::open(&**disk, &unfinished, self.settings.cache_bytes)?;
        let job = self.runtime.job(Self::INSTALL_JOB);
        snapshot::load_counting(disk, directory, index, &fresh, &|lines| job.read_rows(lines))?;
        self.keep_own_files(&fresh, &job)?;
        fresh.write(&mut |tables| tables.put(Table::Meta, meta::PROGRESS, progress))?;
        fresh.close()?;

        // Switch to the new tables.
        rename_durable(&**disk, &unfinished, &tables_path).map_err(io("keep the tables of", &tables_path))?;
        let fresh = self.tables.reopen(&**disk, &tables_path, self.settings.cache_bytes)?;
        self.tables.replace(&fresh);
        *unsaved = Unsaved::default();
        Ok(self.publish_view()?)
    }

    /// Lists this node's blob files as orphans in `fresh`, unless `fresh` links them.
    fn keep_own_files(&self, fresh: &RedbTables, job: &Job) -> Result<(), TableError> {
        let old = self.tables.read()?;
        let now_ms = self.runtime.clock.unix_ms();
        for table in [Table::Orphans, Table::Blobs] {
            let mut from = Vec::new();
            loop {
                let page = old.range(table, &from, None, RANGE_ROWS_MAX)?;
                let Some(last) = page.last() else { break };
                from = rows::key::successor(&last.key);
                job.read_rows(page.len());
                fresh.write(&mut |tables| {
                    for row in &page {
                        if tables.get(Table::Blobs, &row.key)?.is_some() {
                            continue;
                        }
                        let orphan = match table {
                            Table::Orphans => rows::decode_orphan(row)?,
                            _ => OrphanBlob {
                                digest: rows::decode_digest(&row.key)?,
                                since_ms: now_ms,
                                expected: false,
                            },
                        };
                        load::orphan(tables, &orphan)?;
                    }
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    /// The tables after the last change.
    #[must_use]
    pub fn view(&self) -> View {
        self.view.read().clone()
    }

    /// The number of the last applied command; updated after the change is visible.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Whether the tables work, and the disk has room for more than deletions.
    ///
    /// # Errors
    /// [`LedgerError::Failed`], [`LedgerError::Full`].
    pub fn check(&self) -> Result<(), LedgerError> {
        if let Some(failure) = self.failure.lock().clone() {
            return Err(LedgerError::Failed(failure));
        }
        self.runtime.budget.try_allocate(Priority::Ledger, 0).map(drop).map_err(|_| LedgerError::Full)
    }

    /// Writes a last checkpoint and closes the file.
    ///
    /// # Errors
    /// As [`Replica::checkpoint`].
    pub fn close(&self) -> Result<(), LedgerError> {
        // Reset the failure flag, so that `lock_and_recover` does not reopen the closed tables.
        let mut unsaved = self.changing.lock();
        *unsaved = Unsaved::default();
        Ok(self.tables.close()?)
    }

    /// Locks the tables. After a full disk, reopens them first, and fails until a checkpoint fits on the disk.
    fn lock_and_recover(&self) -> Result<MutexGuard<'_, Unsaved>, TableError> {
        let mut unsaved = self.changing.lock();
        if unsaved.has_failed {
            // The ballast is disk space that was set aside for this situation.
            self.runtime.budget.release_ballast();
            // An empty transaction shows whether the tables have failed. Reopen them only then, because working tables
            // would write into the file when they are dropped.
            if self.tables.write(&mut |_| Ok(())).is_err() {
                let disk = &*self.runtime.disk;
                let tables_path = self.directory.join(TABLES);
                let fresh = self.tables.reopen(disk, &tables_path, self.settings.cache_bytes)?;
                unsaved.replay(&fresh)?;
                self.tables.replace(&fresh);
                self.publish_view()?;
            }
            unsaved.checkpoint(&self.tables)?;
            tracing::info!("the disk has room again: the tables take the changes of the cluster");
        }
        Ok(unsaved)
    }

    /// Makes the current tables visible to readers.
    fn publish_view(&self) -> Result<(), TableError> {
        let view = View::new(self.tables.read()?)?;
        let index = view.index();
        *self.view.write() = view;
        self.applied.send_replace(index);
        Ok(())
    }
}

fn clear(tables: &mut dyn TableWrite, table: Table) -> Result<(), TableError> {
    loop {
        let page = tables.range(table, &[], None, RANGE_ROWS_MAX)?;
        for row in &page {
            tables.delete(table, &row.key)?;
        }
        if page.len() < RANGE_ROWS_MAX {
            return Ok(());
        }
    }
}
