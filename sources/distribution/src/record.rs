//! Remembers what was taken over, so that what is deleted afterwards does not come back from the old storage.
//!
//! The file has rows of 16 bytes: the time of the first start, then a hash for each [`RepositoryItem`]. A node with a bucket may
//! get only its ledger back in a new container, so it has the hashes in there too.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dockless_meta::{AccountChange, Command, Ledger, LedgerError, RowKind};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::disk::{read_file, write_all_at, write_file_durable};
use dockless_runtime::{OpenMode, Runtime};
use parking_lot::RwLock;

/// Its name in the data directory.
const FILE: &str = "taken-over";

const ROW_BYTES: usize = 16;

/// The hashes in one row of the ledger.
const HASHES_PER_ROW: usize = 1_000;

/// The size for 64 million tags, manifests and blobs.
const FILE_BYTES_MAX: usize = 1 << 30;

/// Something in a repository of the old registry.
#[derive(Clone, Copy)]
pub(crate) enum RepositoryItem<'a> {
    Tag(&'a Tag, &'a Digest),
    Manifest(&'a Digest),
    Blob(&'a Digest),
    /// Some of its layers are only in the old storage.
    LayersInPlace,
}

type Row = [u8; ROW_BYTES];

impl RepositoryItem<'_> {
    fn row(self, repository: &RepositoryName) -> Row {
        let text = match self {
            Self::Tag(tag, digest) => format!("tag {repository} {tag} {digest}"),
            Self::Manifest(digest) => format!("manifest {repository} {digest}"),
            Self::Blob(digest) => format!("blob {repository} {digest}"),
            Self::LayersInPlace => format!("in place {repository}"),
        };
        let mut row = Row::default();
        row.iter_mut().zip(Digest::sha256(text.as_bytes()).bytes()).for_each(|(to, byte)| *to = byte);
        row
    }
}

/// The entries that were taken over.
pub struct TakeoverLog {
    runtime: Runtime,
    path: PathBuf,
    /// When the node first found the old storage, in milliseconds since 1970.
    pub began_ms: u64,
    rows: RwLock<HashSet<Row>>,
    /// Those that are not in the file yet.
    unsaved: RwLock<Vec<Row>>,
}

impl TakeoverLog {
    /// Reads the record in a data directory, or begins one. Blocks.
    ///
    /// # Errors
    /// If the file exists and cannot be read.
    pub fn open(runtime: &Runtime, data: &Path) -> io::Result<Self> {
        let path = data.join(FILE);
        let bytes = match read_file(&*runtime.disk, &path, FILE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let mut rows = bytes.as_chunks::<ROW_BYTES>().0.iter().copied();
        let began_ms = rows.next().and_then(|row| u64::try_from(u128::from_be_bytes(row)).ok());
        let began_ms = began_ms.unwrap_or_else(|| {
            let now_ms = runtime.clock.unix_ms();
            // A node starts on a full disk. The file is then created with the first entry.
            let _full_disk =
                write_file_durable(&*runtime.disk, &path, &u128::from(now_ms).to_be_bytes(), false);
            now_ms
        });
        let (rows, unsaved) = (RwLock::new(rows.collect()), RwLock::default());
        Ok(Self { runtime: runtime.clone(), path, began_ms, rows, unsaved })
    }

    /// Adds the entries that a ledger has.
    pub(crate) fn load(&self, ledger: &dyn Ledger) -> Result<(), LedgerError> {
        for hashes in ledger.view()?.rows_below(RowKind::TakenOver.prefix())?.values() {
            let hashes = hashes.split(' ').filter_map(|hash| u128::from_str_radix(hash, 16).ok());
            self.rows.write().extend(hashes.map(u128::to_be_bytes));
        }
        Ok(())
    }

    /// Writes the added entries into a ledger, after the images that they stand for. Comes before [`TakeoverLog::save`].
    pub(crate) async fn copy_to(&self, ledger: &dyn Ledger) -> Result<(), LedgerError> {
        let unsaved = self.unsaved.read().clone();
        for rows in unsaved.chunks(HASHES_PER_ROW) {
            let hashes = Vec::from_iter(rows.iter().map(|row| format!("{:x}", u128::from_be_bytes(*row))));
            let key = format!("{}{}", RowKind::TakenOver.prefix(), hashes[0]);
            let before = ledger.view()?.row(&key)?;
            let changes = vec![AccountChange { key, before, after: Some(hashes.join(" ")) }];
            let outcome = ledger.submit(Command::ChangeAccounts { changes }).await?.outcome;
            outcome.map_err(|rejection| LedgerError::Unavailable(rejection.to_string()))?;
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.read().is_empty()
    }

    pub(crate) fn has(&self, repository: &RepositoryName, entry: RepositoryItem<'_>) -> bool {
        self.rows.read().contains(&entry.row(repository))
    }

    /// Adds an entry. It is durable after [`TakeoverLog::save`].
    pub(crate) fn add(&self, repository: &RepositoryName, entry: RepositoryItem<'_>) {
        let row = entry.row(repository);
        if self.rows.write().insert(row) {
            self.unsaved.write().push(row);
        }
    }

    /// Appends the added entries to the file. Only one task adds and saves.
    pub(crate) async fn save(&self) -> io::Result<()> {
        let (disk, path, rows) = (self.runtime.disk.clone(), self.path.clone(), self.unsaved.read().concat());
        if rows.is_empty() {
            return Ok(());
        }
        let first = u128::from(self.began_ms).to_be_bytes();
        let append = move || match disk.open(&path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                write_file_durable(&*disk, &path, &[&first[..], &rows].concat(), false)
            }
            file => {
                let file = file?;
                // A row that a crash has cut is overwritten.
                let size = file.stat()?.size;
                write_all_at(&*file, &rows, size - size % ROW_BYTES as u64)?;
                file.sync_data()
            }
        };
        self.runtime.blocking("record what was taken over", append).await.map_err(io::Error::other)??;
        self.unsaved.write().clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn entries_survive_a_restart_and_a_cut_row() {
        let (data, runtime) = (tempfile::tempdir().unwrap(), Runtime::real());
        let (app, digest) = (RepositoryName::parse("app").unwrap(), Digest::sha256(b"x"));
        let first = TakeoverLog::open(&runtime, data.path()).unwrap();
        first.add(&app, RepositoryItem::Blob(&digest));
        first.save().await.unwrap();
        runtime.disk.open(&first.path, OpenMode::ReadWrite).unwrap().set_len(2 * 16 + 5).unwrap();

        let second = TakeoverLog::open(&runtime, data.path()).unwrap();
        assert!(
            second.has(&app, RepositoryItem::Blob(&digest))
                && !second.has(&app, RepositoryItem::Manifest(&digest))
        );
        second.add(&app, RepositoryItem::Manifest(&digest));
        second.save().await.unwrap();

        let third = TakeoverLog::open(&runtime, data.path()).unwrap();
        assert!(
            third.has(&app, RepositoryItem::Blob(&digest))
                && third.has(&app, RepositoryItem::Manifest(&digest))
        );
        assert_eq!(third.began_ms, first.began_ms);
    }
}
