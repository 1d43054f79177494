//! Snapshots: full copies of the ledger, a node's metadata database, as compressed lines of JSON.
//!
//! Each change of the ledger is a numbered command, and a snapshot has the number of the last command that it includes.
//! The snapshots are files in one directory, named `<number in 20 digits>.jsonl.zst`.
//!
//! A snapshot has only the data that cannot be derived (see [`mod@line`]). Loading it creates the derived rows again,
//! so snapshots do not depend on the layout of the ledger's tables.

pub mod line;
mod stream;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_oci::digest::Digest;
use dockless_oci::{Reference, RepositoryName, hex};
use dockless_runtime::disk::{Disk, DiskFile, OpenMode, create_dir_durable, remove_durable, rename_durable};
use line::{LINE_BYTES_MAX, Line, LineError};
use stream::{DiskReader, DiskWriter};

use crate::answer::OrphanBlob;
use crate::apply::{change, load};
use crate::change::{Member, Stamp};
use crate::field::FieldReader;
use crate::record::v1::read_facts;
use crate::rows::change::ChangeRow;
use crate::rows::{self, ManifestRow, key, meta};
use crate::shared_blob::SharedBlob;
use crate::tables::{Row, Table, TableError, TableRead, TableWrite, Tables};
use crate::view::View;

/// Speed matters more than size: few snapshots are kept, and backups and new cluster members must wait while a snapshot
/// is written.
const COMPRESSION_LEVEL: i32 = 1;

/// Lines that are loaded into the tables in one transaction.
const LINES_PER_WRITE: usize = 10_000;

/// The suffix of a snapshot that is being written.
const UNFINISHED: &str = ".new";

/// Errors of writing or reading snapshots.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk failed.
    #[error("cannot {doing} the snapshot {}: {error}", path.display())]
    Io {
        /// What was being done.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The disk's error.
        #[source]
        error: io::Error,
    },
    /// The file is damaged.
    #[error("the snapshot {} is damaged: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The tables failed.
    #[error("the tables: {0}")]
    Tables(#[from] TableError),
}

impl SnapshotError {
    /// Whether the same work may succeed once the disk has room.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Io { error, .. } => {
                matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            Self::Tables(error) => matches!(error, TableError::Full),
            Self::Damaged { .. } => false,
        }
    }
}

/// The numbers of the snapshots in a directory, oldest first.
///
/// # Errors
/// When the directory cannot be read.
pub fn list(disk: &dyn Disk, directory: &Path) -> Result<Vec<u64>, SnapshotError> {
    let entries = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("list", directory))?,
    };
    let names = entries.iter().filter_map(|entry| entry.name.to_str());
    let mut found: Vec<u64> = names.filter_map(parse_file_name).collect();
    found.sort_unstable();
    Ok(found)
}

/// Writes everything that `view` shows. The snapshot is complete and durable when this returns.
///
/// # Errors
/// If the disk or the tables fail; other snapshots are not changed.
pub fn write(disk: &Arc<dyn Disk>, directory: &Path, time_ms: u64, view: &View) -> Result<(), SnapshotError> {
    write_file(disk, directory, time_ms, view, Orphans::Included, &RowEdits::default())
}

/// Selects rows of the table of accounts by their key and value.
pub type RowFilter = fn(&str, &str) -> bool;

/// How the rows in a snapshot differ from those of the ledger.
#[derive(Clone, Debug, Default)]
pub struct RowEdits {
    /// The rows in the table of accounts that are left out.
    pub left_out: Option<RowFilter>,
    /// Additional rows for the table of accounts, as keys and values.
    pub added: Vec<(String, String)>,
    /// Additional blobs of repositories, which the ledger itself does not list.
    pub added_blobs: Vec<line::Blob>,
}

/// Like [`write()`], but applies `edits`. This is for snapshots that leave the node, such as backups.
///
/// # Errors
/// As [`write()`].
pub fn write_edited(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    time_ms: u64,
    view: &View,
    edits: &RowEdits,
) -> Result<(), SnapshotError> {
    write_file(disk, directory, time_ms, view, Orphans::Included, edits)
}

/// Writes what all nodes of a cluster have in common: everything except the list of this node's blob files that no
/// repository has.
///
/// # Errors
/// As [`write()`].
pub fn write_common(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    time_ms: u64,
    view: &View,
) -> Result<(), SnapshotError> {
    write_file(disk, directory, time_ms, view, Orphans::LeftOut, &RowEdits::default())
}

/// Whether a snapshot lists the orphans: the blob files of this node that no repository links.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Orphans {
    Included,
    LeftOut,
}

fn write_file(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    time_ms: u64,
    view: &View,
    orphans: Orphans,
    edits: &RowEdits,
) -> Result<(), SnapshotError> {
    create_dir_durable(&**disk, directory).map_err(failed("make the directory of", directory))?;
    let path = path_of(directory, view.index());
    let unfinished = path.with_extension("zst.new");
    let io = |doing| failed(doing, &unfinished);
    // Remove an unfinished file that a crash may have left.
    remove_durable(&**disk, &unfinished).map_err(io("make"))?;
    let file = disk.open(&unfinished, OpenMode::CreateNewPrivate).map_err(io("make"))?;
    let mut encoder =
        zstd::Encoder::new(DiskWriter::new(file.clone()), COMPRESSION_LEVEL).map_err(io("compress"))?;
    encoder.include_checksum(true).map_err(io("compress"))?;
    let mut lines = LineWriter { path: &unfinished, output: encoder, count: 0 };
    write_lines(&mut lines, view, time_ms, orphans, edits)?;
    let writer = lines.output.finish().map_err(io("write"))?;
    writer.finish().map_err(io("write"))?;
    file.sync_data().map_err(io("sync"))?;
    rename_durable(&**disk, &unfinished, &path).map_err(io("rename"))
}

/// Keeps the newest `kept` snapshots (at least one), and deletes the others and all unfinished files. Returns the
/// number of the oldest remaining snapshot.
pub fn prune(disk: &dyn Disk, directory: &Path, kept: usize) -> Result<Option<u64>, SnapshotError> {
    let found = list(disk, directory)?;
    let surplus = found.len().saturating_sub(kept.max(1));
    let old = found[..surplus].iter().map(|index| path_of(directory, *index));
    let entries = disk.list(directory).map_err(failed("list", directory))?;
    let unfinished = entries.iter().filter_map(|entry| entry.name.to_str());
    let unfinished = unfinished.filter(|name| name.ends_with(UNFINISHED)).map(|name| directory.join(name));
    for path in old.chain(unfinished) {
        disk.remove(&path).map_err(failed("remove", &path))?;
    }
    disk.sync_dir(directory).map_err(failed("remove", directory))?;
    Ok(found.get(surplus).copied())
}

/// Loads a snapshot into empty tables.
///
/// # Errors
/// [`SnapshotError::Damaged`] if it is incomplete or damaged; the tables then have a part of it and must not be used.
pub fn load(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    index: u64,
    tables: &dyn Tables,
) -> Result<(), SnapshotError> {
    load_counting(disk, directory, index, tables, &|_| ())
}

/// Like [`load`], but reports progress: after each transaction it calls `loaded` with `LINES_PER_WRITE`, even if the
/// last transaction had fewer lines.
pub(crate) fn load_counting(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    index: u64,
    tables: &dyn Tables,
    loaded: &dyn Fn(usize),
) -> Result<(), SnapshotError> {
    let path = path_of(directory, index);
    let file = disk.open(&path, OpenMode::Read).map_err(failed("open", &path))?;
    let decoder = zstd::Decoder::new(DiskReader::new(file)).map_err(failed("read", &path))?;
    let mut lines = LineReader { path: &path, input: BufReader::new(decoder), line: Vec::new(), count: 0 };
    // Check the header. Its version decides the layout of the tables: old snapshots lack the list of unused content.
    let format = match lines.next()? {
        Line::Snapshot(header) if !(line::VERSION..=line::ACCOUNTS_VERSION).contains(&header.version) => {
            return Err(lines.damaged(format!("it has version {}, which is not known", header.version)));
        }
        Line::Snapshot(header) if header.index != index => {
            return Err(lines.damaged("it does not begin with its number"));
        }
        Line::Snapshot(header) if header.version < line::UNUSED_VERSION => rows::FORMAT_WITHOUT_UNUSED,
        Line::Snapshot(_) => rows::FORMAT,
        _ => return Err(lines.damaged("it does not begin with its number")),
    };

    let mut has_ended = false;
    while !has_ended {
        // A transaction can only fail with a `TableError`, so this variable carries any other error out of the closure.
        let mut snapshot_error = None;
        let written = tables.write(&mut |tables| {
            match load_lines(&mut lines, tables) {
                Ok(is_at_end) => has_ended = is_at_end,
                Err(SnapshotError::Tables(error)) => return Err(error),
                Err(error) => {
                    snapshot_error = Some(error);
                    return Err(TableError::Damaged("the snapshot".to_owned()));
                }
            }
            if has_ended { note_index(tables, index, format) } else { Ok(()) }
        });
        if let Some(error) = snapshot_error {
            return Err(error);
        }
        written?;
        loaded(LINES_PER_WRITE);
    }
    Ok(())
}

/// What a snapshot says about a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlobFact {
    /// A repository has the blob, with this size.
    Linked(u64),
    /// A cluster's shared storage bucket has the blob. The number is the generation, the random part of the object's
    /// name.
    Stored(u64),
}

/// Passes the blobs of the snapshot `file` to `each`, unsorted. A blob is passed with each repository that has it.
/// `path` is only used in error messages.
///
/// # Errors
/// [`SnapshotError::Damaged`] if it is incomplete or damaged; [`SnapshotError::Io`] if `each` fails.
pub fn read_blobs(
    file: Arc<dyn DiskFile>,
    path: &Path,
    each: &mut dyn FnMut(Digest, BlobFact, Option<RepositoryName>) -> io::Result<()>,
) -> Result<(), SnapshotError> {
    read_lines(file, path, &mut |line| {
        match line {
            Line::Blob(blob) => each(blob.digest, BlobFact::Linked(blob.size), Some(blob.repository))?,
            Line::Account(line::Account { key, value }) => {
                if let Some((digest, row)) = SharedBlob::of_row(&key, &value)
                    && row.is_stored
                {
                    each(digest, BlobFact::Stored(row.generation), None)?;
                }
            }
            _ => {}
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Passes the lines of the snapshot `file` to `each`, until `each` breaks. `path` is only used in error messages.
///
/// # Errors
/// As [`read_blobs`].
pub fn read_lines(
    file: Arc<dyn DiskFile>,
    path: &Path,
    each: &mut dyn FnMut(Line) -> io::Result<ControlFlow<()>>,
) -> Result<(), SnapshotError> {
    let decoder = zstd::Decoder::new(DiskReader::new(file)).map_err(failed("read", path))?;
    let mut lines = LineReader { path, input: BufReader::new(decoder), line: Vec::new(), count: 0 };
    loop {
        let lines_before = lines.count;
        let line = match lines.next()? {
            Line::End(end) if end.lines == lines_before => return lines.finish(),
            Line::End(_) => return Err(lines.damaged("lines are missing")),
            line => line,
        };
        if each(line).map_err(|error| failed("go through", path)(error))?.is_break() {
            return Ok(());
        }
    }
}

/// Records that the tables hold the state after the command `index`, and no events up to that command.
fn note_index(tables: &mut dyn TableWrite, index: u64, format: u64) -> Result<(), TableError> {
    tables.put(Table::Meta, meta::FORMAT, &rows::encode_integer(format))?;
    tables.put(Table::Meta, meta::APPLIED, &rows::encode_integer(index))?;
    tables.put(Table::Meta, meta::EVENTS_FROM, &rows::encode_integer(index + 1))
}

struct LineWriter<'a, W> {
    path: &'a Path,
    output: W,
    count: u64,
}

impl<W: Write> LineWriter<'_, W> {
    fn put(&mut self, line: &Line) -> Result<(), SnapshotError> {
        let bytes = line.encode();
        self.output.write_all(&bytes).map_err(failed("write", self.path))?;
        self.count += 1;
        Ok(())
    }
}

fn write_lines<W: Write>(
    lines: &mut LineWriter<'_, W>,
    view: &View,
    time_ms: u64,
    orphans: Orphans,
    edits: &RowEdits,
) -> Result<(), SnapshotError> {
    let member = change::member(view.tables())?;
    let has_accounts =
        !edits.added.is_empty() || !view.tables().range(Table::Accounts, &[], None, 1)?.is_empty();
    let version = if has_accounts { line::ACCOUNTS_VERSION } else { line::UNUSED_VERSION };
    lines.put(&Line::header(version, view.index(), time_ms))?;
    if let Some(Member { node, accounts }) = member {
        lines.put(&Line::Member(line::Member { node: node.to_string(), accounts }))?;
    }
    write_table(lines, view, Table::Contents, &|_, row| {
        let (digest, _) = key::split_digest(&row.key)?;
        Ok(Line::content(digest, &row.value))
    })?;
    write_table(lines, view, Table::Manifests, &manifest_line)?;
    write_table(lines, view, Table::Tags, &|tables, row| {
        let (repository, tag) = key::split_repository(&row.key)?;
        let tag = key::tag(tag)?;
        let digest = rows::decode_digest(&row.value)?;
        let since_ms = rows::tagged_since(tables, &repository, &digest, &tag)?;
        Ok(Line::Tag(line::Tagged { repository, tag, digest, since_ms }))
    })?;
    write_table(lines, view, Table::Links, &|_, row| {
        let (repository, digest) = key::split_repository(&row.key)?;
        let digest = rows::decode_digest(digest)?;
        let size = rows::decode_integer(&row.value)?;
        Ok(Line::Blob(line::Blob { repository, digest, size }))
    })?;
    if orphans == Orphans::Included {
        write_table(lines, view, Table::Orphans, &|_, row| {
            let OrphanBlob { digest, since_ms, expected } = rows::decode_orphan(row)?;
            Ok(Line::Orphan(line::Orphan { digest, since_ms, expected }))
        })?;
    }
    // Write the added blobs after the orphans, so that loading them removes them from the list of orphans.
    for blob in &edits.added_blobs {
        lines.put(&Line::Blob(blob.clone()))?;
    }
    write_table(lines, view, Table::Changes, &|_, row| {
        let (repository, name) = key::split_repository(&row.key)?;
        let ChangeRow { target, stamp, accounts, signature, arrived_ms, last_target } =
            ChangeRow::decode(&row.value)?;
        Ok(Line::Change(line::Change {
            repository,
            name: key::name(name)?.to_string(),
            target,
            time_ms: stamp.time_ms,
            node: stamp.node.to_string(),
            accounts,
            signature: signature.map(|signature| hex::encode(&signature)),
            arrived_ms,
            last_target,
        }))
    })?;
    write_table(lines, view, Table::Unused, &|_, row| {
        Ok(Line::Unused(rows::decode_unused_row(row)?.into()))
    })?;
    write_table(lines, view, Table::Pulled, &|_, row| {
        let (repository, digest) = key::split_repository(&row.key)?;
        let digest = rows::decode_digest(digest)?;
        let time_ms = rows::decode_integer(&row.value)?;
        Ok(Line::Pulled(line::Pulled { repository, digest, time_ms }))
    })?;
    write_accounts(lines, view, edits)?;
    let count = lines.count;
    lines.put(&Line::End(line::End { lines: count }))
}

/// Writes the rows of the table of accounts, with the changes of `edits`.
fn write_accounts<W: Write>(
    lines: &mut LineWriter<'_, W>,
    view: &View,
    edits: &RowEdits,
) -> Result<(), SnapshotError> {
    let mut written = Ok(());
    rows::each(view.tables(), Table::Accounts, &[], None, &mut |row| {
        let key = rows::text(&row.key)?;
        let value = rows::text(&row.value)?;
        if !edits.left_out.is_some_and(|is_left_out| is_left_out(&key, &value)) {
            written = lines.put(&Line::Account(line::Account { key, value }));
        }
        Ok(if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    written?;
    for (key, value) in edits.added.iter().cloned() {
        lines.put(&Line::Account(line::Account { key, value }))?;
    }
    Ok(())
}

fn manifest_line(tables: &dyn TableRead, row: &Row) -> Result<Line, TableError> {
    let (repository, digest) = key::split_repository(&row.key)?;
    let digest: Digest = rows::decode_digest(digest)?;
    let facts = tables.get(Table::Facts, &row.key)?;
    let facts =
        facts.ok_or_else(|| TableError::Damaged("the parsed fields of a manifest are missing".to_owned()))?;
    let facts = read_facts(&mut FieldReader::new(&facts))?;
    let ManifestRow { size, media_type } = ManifestRow::decode(&row.value)?;
    Ok(Line::Manifest(line::ManifestLine { repository, digest, media_type, size, facts: facts.into() }))
}

/// Writes a line for every row of a table.
fn write_table<W: Write>(
    lines: &mut LineWriter<'_, W>,
    view: &View,
    table: Table,
    read: &dyn Fn(&dyn TableRead, &Row) -> Result<Line, TableError>,
) -> Result<(), SnapshotError> {
    let mut written = Ok(());
    rows::each(view.tables(), table, &[], None, &mut |row| {
        written = lines.put(&read(view.tables(), &row)?);
        Ok(if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    written
}

struct LineReader<'a, R> {
    path: &'a Path,
    input: R,
    line: Vec<u8>,
    count: u64,
}

impl<R: BufRead> LineReader<'_, R> {
    fn next(&mut self) -> Result<Line, SnapshotError> {
        self.line.clear();
        let mut limited = (&mut self.input).take(LINE_BYTES_MAX as u64);
        let read = limited.read_until(b'\n', &mut self.line);
        // An error of the decompressor means that the file is damaged, not that the disk failed.
        read.map_err(|error| self.damaged(error.to_string()))?;
        self.count += 1;
        Line::decode(&self.line).map_err(|error: LineError| self.damaged(error.to_string()))
    }

    /// Nothing may follow the last line. Reading to the end also verifies the checksum.
    fn finish(&mut self) -> Result<(), SnapshotError> {
        match self.input.fill_buf() {
            Ok([]) => Ok(()),
            Ok(_) => Err(self.damaged("data follows its last line")),
            Err(error) => Err(self.damaged(error.to_string())),
        }
    }

    fn damaged(&self, what: impl Into<String>) -> SnapshotError {
        let what = format!("line {}: {}", self.count, what.into());
        SnapshotError::Damaged { path: self.path.to_owned(), what }
    }
}

/// Loads up to `LINES_PER_WRITE` lines into the tables. Returns true if the end of the snapshot was reached.
fn load_lines<R: BufRead>(
    lines: &mut LineReader<'_, R>,
    tables: &mut dyn TableWrite,
) -> Result<bool, SnapshotError> {
    for _ in 0..LINES_PER_WRITE {
        let lines_before = lines.count;
        match lines.next()? {
            Line::End(end) if end.lines == lines_before => return lines.finish().map(|()| true),
            Line::End(_) => return Err(lines.damaged("lines are missing")),
            Line::Snapshot(_) => return Err(lines.damaged("a second beginning")),
            Line::Content(content) => {
                let bytes = content.bytes().map_err(|error| lines.damaged(error.to_string()))?;
                load::content(tables, &content.digest, &bytes)?;
            }
            Line::Manifest(manifest) => {
                let row = ManifestRow { size: manifest.size, media_type: manifest.media_type };
                let facts = manifest.facts.into();
                load::manifest(tables, &manifest.repository, &manifest.digest, &row, &facts)?;
            }
            Line::Tag(line::Tagged { repository, tag, digest, since_ms }) => {
                load::tag(tables, &repository, &tag, &digest, since_ms)?;
            }
            Line::Blob(blob) => load::link(tables, &blob.repository, &blob.digest, blob.size)?,
            Line::Member(member) => {
                let node = member.node.parse().map_err(|_| lines.damaged("a node id is invalid"))?;
                load::member(tables, &Member { node, accounts: member.accounts })?;
            }
            Line::Change(change) => {
                let (repository, name, row) =
                    parse_change(change).ok_or_else(|| lines.damaged("a change is invalid"))?;
                load::change(tables, &repository, &name, &row)?;
            }
            Line::Unused(unused) => load::unused(tables, &unused.into())?,
            Line::Pulled(line::Pulled { repository, digest, time_ms }) => {
                load::pulled(tables, &repository, &digest, time_ms)?;
            }
            Line::Account(line::Account { key, value }) => load::account(tables, &key, &value)?,
            Line::Orphan(orphan) => {
                let line::Orphan { digest, since_ms, expected } = orphan;
                load::orphan(tables, &OrphanBlob { digest, since_ms, expected })?;
            }
        }
    }
    Ok(false)
}

fn parse_change(line: line::Change) -> Option<(RepositoryName, Reference, ChangeRow)> {
    let line::Change {
        repository,
        name,
        target,
        time_ms,
        node,
        accounts,
        signature,
        arrived_ms,
        last_target,
    } = line;
    let signature = match signature {
        Some(digits) => Some(hex::decode(&digits)?.try_into().ok()?),
        None => None,
    };
    let stamp = Stamp { time_ms, node: node.parse().ok()? };
    let name = Reference::parse(&name).ok()?;
    Some((repository, name, ChangeRow { target, stamp, accounts, signature, arrived_ms, last_target }))
}

/// The file of a snapshot.
#[must_use]
pub fn path_of(directory: &Path, index: u64) -> PathBuf {
    directory.join(format!("{index:020}.jsonl.zst"))
}

fn parse_file_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".jsonl.zst")?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// Returns a function that adds the operation and the path to an I/O error.
fn failed(doing: &'static str, path: &Path) -> impl Fn(io::Error) -> SnapshotError {
    let path = path.to_owned();
    move |error| SnapshotError::Io { doing, path: path.clone(), error }
}
