//! Tables in one file of the embedded database redb. All I/O goes through the trait [`Disk`].
//!
//! A [`Tables::write`] is a commit without durability: it needs no sync and stays in memory. A [`Tables::checkpoint`]
//! is a durable commit with *quick repair*: it stores which pages are free, so that opening after a crash need not walk
//! through the whole file. Such a commit has two phases and needs two syncs.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dockless_runtime::disk::{Disk, DiskFile, OpenMode, read_exact_at, write_all_at};
use parking_lot::RwLock;
use redb::{
    CommitError, Database, DatabaseError, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable,
    StorageBackend, StorageError, TableDefinition, TransactionError,
};

use super::{RANGE_ROWS_MAX, Row, Table, TableError, TableRead, TableWrite, Tables, Work};

type Bytewise = &'static [u8];

/// Tables in a file.
#[derive(Debug)]
pub struct RedbTables {
    /// `None` after the database was closed or moved out.
    database: RwLock<Option<Database>>,
    /// Whether the disk was full at the last change of the file. `DiskBackend` sets this flag.
    full: Arc<AtomicBool>,
}

/// A file of a [`Disk`] as a storage backend of redb.
struct DiskBackend {
    file: Arc<dyn DiskFile>,
    /// Whether the last change of the file failed because the disk was full.
    ///
    /// This must be remembered, because redb stops using the file after an error, and its later errors omit the cause.
    full: Arc<AtomicBool>,
}

/// The tables of a read transaction, which ends when they are dropped.
struct Reader(Vec<ReadOnlyTable<Bytewise, Bytewise>>);

/// The tables of one write transaction.
struct Writer<'txn>(Vec<redb::Table<'txn, Bytewise, Bytewise>>);

impl RedbTables {
    /// Opens or creates the file. `cache_bytes` limits the page cache, which also holds unwritten changes.
    ///
    /// # Errors
    /// [`TableError::Damaged`] if the file is damaged or is not a redb database, [`TableError::Io`] if the disk fails.
    pub fn open(disk: &dyn Disk, path: &Path, cache_bytes: usize) -> Result<Self, TableError> {
        Self::open_file(disk, path, cache_bytes, Arc::default())
    }

    /// Opens the tables of the last checkpoint again, after [`TableError::Full`]. Pass the result to
    /// [`RedbTables::replace`] to make `self` use the reopened tables.
    pub(crate) fn reopen(
        &self,
        disk: &dyn Disk,
        path: &Path,
        cache_bytes: usize,
    ) -> Result<Self, TableError> {
        Self::open_file(disk, path, cache_bytes, self.full.clone())
    }

    fn open_file(
        disk: &dyn Disk,
        path: &Path,
        cache_bytes: usize,
        full: Arc<AtomicBool>,
    ) -> Result<Self, TableError> {
        let file = match disk.open(path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                disk.open(path, OpenMode::CreateNewPrivate)
            }
            opened => opened,
        };
        let file = file.map_err(|error| io_error(&error))?;
        let database = Database::builder()
            .set_cache_size(cache_bytes)
            .create_with_backend(DiskBackend { file, full: full.clone() })
            .map_err(|error| database_error(&error))
            .map_err(full_or(&full))?;
        let tables = Self { database: RwLock::new(Some(database)), full };
        // Run an empty write to create any missing tables, because a read transaction cannot create them.
        tables.write(&mut |_| Ok(()))?;
        Ok(tables)
    }

    /// Switches to the tables that [`RedbTables::reopen`] returned. Readers of the old tables can still read what is in
    /// memory.
    pub(crate) fn replace(&self, fresh: &Self) {
        let fresh = fresh.database.write().take();
        let failed = std::mem::replace(&mut *self.database.write(), fresh);
        // Dropping the old database is safe: redb does not write to a file after an error.
        drop(failed);
    }

    /// Moves the open database into a new value, and leaves `self` closed. Existing readers keep working.
    pub(crate) fn take(&self) -> Self {
        let database = self.database.write().take();
        Self { database: RwLock::new(database), full: self.full.clone() }
    }

    fn begin_read(&self) -> Result<Reader, TableError> {
        let database = self.database.read();
        let transaction = database.as_ref().ok_or(TableError::Closed)?.begin_read().map_err(begin_error)?;
        let tables = Table::ALL
            .iter()
            .map(|table| transaction.open_table(definition(*table)).map_err(table_error))
            .collect::<Result<_, _>>()?;
        Ok(Reader(tables))
    }

    /// Runs `work` in a transaction, and commits it without a sync.
    fn commit(&self, work: Work<'_>) -> Result<(), TableError> {
        let database = self.database.read();
        let mut transaction =
            database.as_ref().ok_or(TableError::Closed)?.begin_write().map_err(begin_error)?;
        transaction
            .set_durability(Durability::None)
            .map_err(|error| TableError::Io(format!("redb: {error}")))?;
        let tables = Table::ALL
            .iter()
            .map(|table| transaction.open_table(definition(*table)).map_err(table_error))
            .collect::<Result<_, _>>()?;
        let mut writer = Writer(tables);
        let result = work(&mut writer);
        drop(writer);
        match result {
            Ok(()) => transaction.commit().map_err(commit_error),
            Err(error) => {
                transaction.abort().map_err(storage_error)?;
                Err(error)
            }
        }
    }
}

impl Tables for RedbTables {
    fn read(&self) -> Result<Arc<dyn TableRead + Send + Sync>, TableError> {
        Ok(Arc::new(self.begin_read().map_err(full_or(&self.full))?))
    }

    fn write(&self, work: Work<'_>) -> Result<(), TableError> {
        self.commit(work).map_err(full_or(&self.full))
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        let database = self.database.read();
        let mut transaction = database
            .as_ref()
            .ok_or(TableError::Closed)?
            .begin_write()
            .map_err(begin_error)
            .map_err(full_or(&self.full))?;
        transaction.set_quick_repair(true);
        transaction.commit().map_err(commit_error).map_err(full_or(&self.full))
    }

    fn close(&self) -> Result<(), TableError> {
        let taken = self.database.write().take();
        let Some(database) = taken else { return Ok(()) };
        database.close().map_err(|error| database_error(&error)).map_err(full_or(&self.full))
    }
}

impl TableRead for Reader {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        get(&self.0[table.position()], key)
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, TableError> {
        range(&self.0[table.position()], from, until, limit)
    }
}

impl TableRead for Writer<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, TableError> {
        get(&self.0[table.position()], key)
    }

    fn range(
        &self,
        table: Table,
        from: &[u8],
        until: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Row>, TableError> {
        range(&self.0[table.position()], from, until, limit)
    }
}

impl TableWrite for Writer<'_> {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), TableError> {
        self.0[table.position()].insert(key, value).map(drop).map_err(storage_error)
    }

    fn delete(&mut self, table: Table, key: &[u8]) -> Result<bool, TableError> {
        Ok(self.0[table.position()].remove(key).map_err(storage_error)?.is_some())
    }
}

fn get(table: &impl ReadableTable<Bytewise, Bytewise>, key: &[u8]) -> Result<Option<Bytes>, TableError> {
    let found = table.get(key).map_err(storage_error)?;
    Ok(found.map(|value| Bytes::copy_from_slice(value.value())))
}

fn range(
    table: &impl ReadableTable<Bytewise, Bytewise>,
    from: &[u8],
    until: Option<&[u8]>,
    limit: usize,
) -> Result<Vec<Row>, TableError> {
    // Return early for an empty or reversed range, because redb treats a reversed range as an error of its caller.
    if until.is_some_and(|until| until <= from) {
        return Ok(Vec::new());
    }
    let rows = match until {
        Some(until) => table.range::<&[u8]>(from..until),
        None => table.range::<&[u8]>(from..),
    };
    rows.map_err(storage_error)?
        .take(limit.min(RANGE_ROWS_MAX))
        .map(|row| {
            let (key, value) = row.map_err(storage_error)?;
            Ok(Row { key: Bytes::copy_from_slice(key.value()), value: Bytes::copy_from_slice(value.value()) })
        })
        .collect()
}

fn definition(table: Table) -> TableDefinition<'static, Bytewise, Bytewise> {
    TableDefinition::new(table.name())
}

impl std::fmt::Debug for DiskBackend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DiskBackend")
    }
}

impl DiskBackend {
    /// Remembers whether a change failed because the disk was full.
    fn track_full_disk(&self, result: io::Result<()>) -> io::Result<()> {
        let is_full = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        };
        self.full.store(result.as_ref().is_err_and(is_full), Ordering::Relaxed);
        result
    }
}

impl StorageBackend for DiskBackend {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.stat()?.size)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        read_exact_at(&*self.file, out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.track_full_disk(self.file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.track_full_disk(self.file.sync_data())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.track_full_disk(write_all_at(&*self.file, data, offset))
    }
}

/// Returns a function that converts an I/O error to [`TableError::Full`] if a full disk caused it.
fn full_or(full: &AtomicBool) -> impl Fn(TableError) -> TableError + '_ {
    |error| match error {
        TableError::Io(_) if full.load(Ordering::Relaxed) => TableError::Full,
        error => error,
    }
}

fn io_error(error: &io::Error) -> TableError {
    TableError::Io(error.to_string())
}

fn storage_error(error: StorageError) -> TableError {
    match error {
        StorageError::Corrupted(what) => TableError::Damaged(what),
        StorageError::DatabaseClosed => TableError::Closed,
        StorageError::Io(error) if is_damage(&error) => TableError::Damaged(error.to_string()),
        error => TableError::Io(format!("redb: {error}")),
    }
}

/// Whether this is the error that redb returns for a file that is too short or in another format.
fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

fn database_error(error: &DatabaseError) -> TableError {
    match error {
        DatabaseError::Storage(StorageError::Io(error)) if !is_damage(error) => io_error(error),
        DatabaseError::Storage(StorageError::PreviousIo) => {
            TableError::Io("an earlier write failed".to_owned())
        }
        error => TableError::Damaged(format!("redb: {error}")),
    }
}

fn begin_error(error: TransactionError) -> TableError {
    storage_error_of(error.into())
}

fn commit_error(error: CommitError) -> TableError {
    storage_error_of(error.into())
}

fn table_error(error: redb::TableError) -> TableError {
    storage_error_of(error.into())
}

fn storage_error_of(error: redb::Error) -> TableError {
    match error {
        redb::Error::Corrupted(what) => TableError::Damaged(what),
        redb::Error::DatabaseClosed => TableError::Closed,
        redb::Error::Io(error) if is_damage(&error) => TableError::Damaged(error.to_string()),
        error => TableError::Io(format!("redb: {error}")),
    }
}
