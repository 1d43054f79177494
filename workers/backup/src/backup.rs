//! Copies the state of a data directory at one moment: a snapshot of the ledger and the blobs that it refers to. A
//! backup is also a data directory, so a node can be started with it.

mod blob_list;
pub mod destination;
mod fetched;
mod incomplete;
mod retention;
mod states;
mod update;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_meta::snapshot::line::Line;
use dockless_meta::snapshot::{self, SnapshotError};
use dockless_oci::Digest;
use dockless_oci::digest::{Algorithm, Hasher};
use dockless_registry::REGISTRY_ID_FILE;
use dockless_registry::gc::uses::mark_uses_unknown;
use dockless_runtime::disk::{
    BulkWriter, DirectIo, create_dir_durable, read_file, remove_durable, rename_durable, write_file_durable,
};
use dockless_runtime::{Disk, DiskFile, OpenMode};
use dockless_store::{DataDirectory, blob_path, quarantine_path};
use dockless_volume::backup as volumes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use self::blob_list::{BlobList, ListedBlob, SortedBlobs};
pub use self::fetched::RunningNode;
use self::incomplete::Incomplete;
pub use self::retention::Retention;
pub use self::states::State;
pub use self::update::Round;
use crate::DIRECT_RATE_MIN;
use crate::error::Error;

/// The number of bytes that are copied at once.
const PIECE_BYTES: usize = 1 << 20;

/// Blobs that are copied at the same time. Most are small, and each waits for two syncs.
const BLOBS_AT_ONCE: usize = 8;

/// Directories with small files that are copied unchanged: keys, certificates and the swarm membership.
const SMALL: [&str; 2] = ["keys", "swarm"];

/// Unfinished downloads, which are left out.
const PIECES: &str = "swarm/pieces";

/// The maximum size of a file in these directories.
const SMALL_BYTES_MAX: usize = 16 << 20;

/// Marks a state whose blobs without a file are in the bucket of its node. Releases up to 0.4.0 did not copy them.
const HAS_BUCKET: &str = "blobs-in-bucket";

/// The extension of a file while it is written.
const UNFINISHED_EXTENSION: &str = "new";

/// The source of a copy.
pub struct Origin {
    /// The data directory.
    data: PathBuf,
    /// The directory with the keys. It is another one for an earlier state of a backup.
    keys: PathBuf,
    /// Kept open, because a concurrent backup replaces the file.
    snapshot: Arc<dyn DiskFile>,
    snapshot_path: PathBuf,
    index: u64,
    /// Whether it is marked with [`HAS_BUCKET`].
    has_bucket: bool,
    /// Sends the blobs that have no file. `None` if the origin is a backup.
    pub node: Option<Box<dyn RunningNode>>,
    /// The volumes of other members, whose files the caller has put into the destination.
    pub borrowed: volumes::Borrowed,
    /// The volumes, if there are any.
    pub volumes: Option<volumes::Origin>,
    /// What it is known to lack, such as volumes that the node could not read.
    pub left_out: Vec<LeftOut>,
}

/// The result of a copy.
#[derive(Debug, Default, Serialize)]
pub struct Copied {
    /// The number of blobs in the copy.
    pub blobs: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// The number of further blobs, which an earlier release has left in the bucket.
    pub blobs_in_bucket: u64,
    /// The number of volumes in the copy.
    pub volumes: u64,
    /// The bytes of their chunks.
    pub volume_bytes: u64,
    /// The volumes of other members whose name is not unique, each with its name in the copy.
    pub renamed_volumes: Vec<(String, String)>,
    /// The number of bytes that the destination did not have.
    pub copied_bytes: u64,
    /// The number of earlier states that a backup keeps beside it.
    pub earlier_states: u64,
    /// What is missing in the copy.
    pub left_out: Vec<LeftOut>,
    /// Whether that includes keys, or the record of the registry's protection.
    #[serde(skip)]
    pub lacks_keys: bool,
}

/// Which blobs that the destination has already are only compared by size, and not read.
#[derive(Clone, Copy)]
enum Unread<'a> {
    None,
    All,
    /// Those of a list, except for the digests in the set.
    Listed(&'a BlobList, &'a BTreeSet<String>),
}

/// A blob, volume or file that could not be read from the origin.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct LeftOut {
    /// The digest or the path.
    pub item: String,
    /// The reason.
    pub error: String,
}

/// Why a file was not copied.
enum CopyError {
    /// Concerns this file only.
    Origin(String),
    /// Ends the whole copy.
    Destination(io::Error),
}

impl From<io::Error> for CopyError {
    fn from(error: io::Error) -> Self {
        Self::Destination(error)
    }
}

fn snapshots_in(data: &Path) -> PathBuf {
    data.join("ledger/snapshots")
}

/// Whether a node has run in a data directory, so that its snapshots may not be its latest state.
pub fn is_node(disk: &dyn Disk, data: &Path) -> bool {
    ["ledger/journal", "ledger/tables.redb", "raft"].iter().any(|name| disk.stat(&data.join(name)).is_ok())
}

/// Whether a directory holds a backup in which no node has run.
pub fn is_backup(disk: &dyn Disk, data: &Path) -> bool {
    !is_node(disk, data) && disk.stat(&snapshots_in(data)).is_ok()
}

/// The blobs of the snapshot `index` of a backup that is being written.
fn blobs_in(disk: &dyn Disk, backup: &Path, index: u64) -> io::Result<BlobList> {
    let path = snapshot::path_of(&snapshots_in(backup), index);
    let mut blobs = BlobList::default();
    blobs.add(disk, disk.open(&path, OpenMode::Read)?, &path, backup)?;
    Ok(blobs)
}

fn unreadable(error: impl Display) -> Error {
    Error::failed(error.to_string())
}

impl Origin {
    /// Uses the snapshot `index` in `snapshots`.
    pub fn new(disk: &dyn Disk, data: &Path, snapshots: &Path, index: u64) -> Result<Self, Error> {
        let snapshot_path = snapshot::path_of(snapshots, index);
        let snapshot = disk.open(&snapshot_path, OpenMode::Read);
        let snapshot = snapshot.map_err(|error| {
            unreadable(format!("cannot open the snapshot {}: {error}", snapshot_path.display()))
        })?;
        Ok(Self {
            data: data.to_owned(),
            keys: data.to_owned(),
            snapshot,
            snapshot_path,
            index,
            has_bucket: false,
            node: None,
            borrowed: volumes::Borrowed::default(),
            volumes: None,
            left_out: Vec::new(),
        })
    }

    /// Verifies the snapshot and lists its blobs. A long list needs a temporary file in the directory `scratch`.
    pub fn blobs(&self, disk: &dyn Disk, scratch: &Path) -> Result<BlobList, Error> {
        let mut blobs = BlobList::default();
        blobs.add(disk, self.snapshot.clone(), &self.snapshot_path, scratch).map_err(unreadable)?;
        Ok(blobs)
    }

    pub(crate) fn data(&self) -> &Path {
        &self.data
    }

    pub(crate) fn read_lines(
        &self,
        each: &mut dyn FnMut(Line) -> io::Result<ControlFlow<()>>,
    ) -> Result<(), SnapshotError> {
        snapshot::read_lines(self.snapshot.clone(), &self.snapshot_path, each)
    }

    /// When the snapshot was written, in milliseconds since 1970.
    fn time_ms(&self) -> Result<u64, SnapshotError> {
        let mut time_ms = 0;
        self.read_lines(&mut |first| {
            if let Line::Snapshot(header) = first {
                time_ms = header.time_ms;
            }
            Ok(ControlFlow::Break(()))
        })?;
        Ok(time_ms)
    }

    /// Differs between the states of all backups.
    pub fn identity(&self, disk: &dyn Disk) -> String {
        let id = read_file(disk, &self.keys.join(REGISTRY_ID_FILE), SMALL_BYTES_MAX).unwrap_or_default();
        let is_previous =
            self.volumes.as_ref().is_some_and(|one| matches!(one.state, volumes::State::Previous));
        format!("{} {} {:?} {is_previous}", Digest::sha256(&id), self.index, self.time_ms().ok())
    }

    /// Whether it is the state of a member of a swarm.
    pub fn is_member(&self, disk: &dyn Disk) -> bool {
        ["token", "members"].iter().any(|name| disk.stat(&self.keys.join("swarm").join(name)).is_ok())
    }

    /// Uses the newest state of a backup, or the last complete one before it.
    pub fn of_backup(disk: &dyn Disk, data: &Path, previous: bool) -> Result<Self, Error> {
        let (place, snapshots) = (data.display(), snapshots_in(data));
        if is_node(disk, data) {
            return Err(Error::failed(format!("`{place}` is the data directory of a node, not a backup"))
                .hint("start the node there, then `dockless backup` copies it"));
        }
        let directory = data.join(dockless_volume::DIRECTORY);
        let incomplete = Incomplete::read(disk, data).map_err(unreadable)?;
        // Both states have the same snapshot if only volumes changed between them.
        let has_previous = incomplete.previous.is_some() || volumes::has_previous(disk, &directory);
        let origin = match (&snapshot::list(disk, &snapshots).map_err(unreadable)?[..], previous) {
            ([], _) => Err(Error::failed(format!("there is no backup in `{place}`"))),
            ([_], true) if !has_previous => {
                return match State::all(disk, data)?
                    .iter()
                    .rev()
                    .find(|state| state.complete && !state.is_newest)
                {
                    Some(state) => state.open(disk, data),
                    None => Err(Error::failed(format!("`{place}` holds no earlier state that is complete"))
                        .hint("leave out --previous")),
                };
            }
            ([index, ..], true) | ([.., index], false) => Self::new(disk, data, &snapshots, *index),
        };
        let left_out = if previous { incomplete.previous.unwrap_or_default() } else { incomplete.newest };
        let has_bucket = disk.stat(&data.join(HAS_BUCKET)).is_ok();
        let state = if previous { volumes::State::Previous } else { volumes::State::Newest };
        Ok(Self { volumes: Some(volumes::Origin { directory, state }), left_out, has_bucket, ..origin? })
    }

    /// Whether a blob is in the bucket instead of a file.
    pub fn is_in_bucket(&self, disk: &dyn Disk, digest: &Digest) -> bool {
        let store = self.data.join("store");
        let is_absent =
            |path: PathBuf| disk.stat(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound);
        // Other digests never move to a bucket.
        self.has_bucket && digest.algorithm() == Algorithm::Sha256 && is_absent(blob_path(&store, digest))
    }

    /// Adds `blobs`, which are those of this origin, and everything else to `to`, and removes nothing. The new state
    /// takes effect last, with its snapshot. Blobs that `to` has already are verified, or with `quick` only compared by
    /// size. `progress` gets the bytes that are done.
    pub fn copy(
        &self,
        machine: &Arc<dyn Disk>,
        blobs: &BlobList,
        to: &DataDirectory,
        quick: bool,
        progress: impl Fn(u64) + Sync,
    ) -> io::Result<Copied> {
        let unread = if quick { Unread::All } else { Unread::None };
        let copied = self.copy_blobs(&**machine, blobs, to, unread, &progress)?;
        self.copy_rest(machine, to, quick, copied)
    }

    /// Adds everything but the blobs, of which `copied` is the result.
    fn copy_rest(
        &self,
        machine: &Arc<dyn Disk>,
        to: &DataDirectory,
        quick: bool,
        mut copied: Copied,
    ) -> io::Result<Copied> {
        let disk = &**machine;
        let place = to.path().join(dockless_volume::DIRECTORY);
        let of_volumes = volumes::copy_with(machine, self.volumes.as_ref(), &self.borrowed, &place, quick)
            .map_err(io::Error::other)?;
        (copied.volumes, copied.volume_bytes) = (of_volumes.volumes, of_volumes.bytes);
        copied.copied_bytes += of_volumes.copied_bytes;
        copied.renamed_volumes = of_volumes.renamed;
        copied.left_out.extend(of_volumes.left_out.into_iter().map(|(item, error)| LeftOut { item, error }));
        let left_out_before = copied.left_out.len();
        self.copy_keys(disk, to.path(), &mut copied)?;
        copied.lacks_keys = copied.left_out.len() > left_out_before;
        let mut left_out = self.left_out.clone();
        // A restore finds the missing blobs of its backup again.
        left_out.retain(|known| copied.left_out.iter().all(|found| found.item != known.item));
        left_out.append(&mut copied.left_out);
        copied.left_out = left_out;
        mark_uses_unknown(disk, to.path())?;
        self.copy_snapshot(disk, to.path())?;
        if copied.left_out.is_empty() {
            self.confirm(disk, to)?;
        }
        Ok(copied)
    }

    /// Reads the snapshot in `to` back, and fails unless each of its blobs is there.
    fn confirm(&self, disk: &dyn Disk, to: &DataDirectory) -> io::Result<()> {
        let (blobs, store) = (blobs_in(disk, to.path(), self.index)?, to.store());
        for blob in blobs.sorted() {
            let ListedBlob { digest, size, .. } = blob?;
            let has_size = disk.stat(&blob_path(&store, &digest)).is_ok_and(|stat| stat.size == size);
            if !has_size && !self.is_in_bucket(disk, &digest) {
                return Err(io::Error::other(format!("the copy of {digest} was lost after it was written")));
            }
        }
        Ok(())
    }

    /// Copies the keys and the swarm membership.
    fn copy_keys(&self, disk: &dyn Disk, to: &Path, copied: &mut Copied) -> io::Result<()> {
        // Kubernetes pins volumes to the id of their node, which comes from this key.
        let key = Path::new(dockless_volume::DIRECTORY).join(dockless_volume::KEY_FILE);
        if disk.stat(&self.keys.join(&key)).is_ok() {
            create_dir_durable(disk, &to.join(dockless_volume::DIRECTORY))?;
        }
        self.copy_small(disk, &key, to, copied)?;
        for folder in SMALL {
            self.copy_small(disk, Path::new(folder), to, copied)?;
        }
        Ok(())
    }

    fn copy_snapshot(&self, disk: &dyn Disk, to: &Path) -> io::Result<()> {
        let path = snapshot::path_of(&snapshots_in(to), self.index);
        let write = |file: &mut BulkWriter| read_pieces(&*self.snapshot, |piece| file.write(piece));
        match write_atomically(
            disk,
            &DirectIo::new(DIRECT_RATE_MIN),
            &path,
            OpenMode::CreateNewPrivate,
            write,
        ) {
            Ok(()) => Ok(()),
            Err(CopyError::Destination(error)) => Err(error),
            Err(CopyError::Origin(why)) => Err(io::Error::other(format!("the snapshot: {why}"))),
        }
    }

    /// Copies the blobs that `to` lacks, so that the next backup continues an interrupted one.
    fn copy_blobs(
        &self,
        disk: &dyn Disk,
        blobs: &BlobList,
        to: &DataDirectory,
        unread: Unread<'_>,
        progress: &(impl Fn(u64) + Sync),
    ) -> io::Result<Copied> {
        let mut copied = Copied::default();
        // First, so that an interrupted backup is recognised and continued.
        self.copy_small(disk, Path::new(REGISTRY_ID_FILE), to.path(), &mut copied)?;
        let listed = if let Unread::Listed(blobs, _) = unread { Some(blobs.sorted()) } else { None };
        let (store, shared) =
            (to.store(), Mutex::new(((blobs.sorted(), listed), &mut copied, None::<io::Error>)));
        let lock = || shared.lock();
        // The next blob, and whether it stays unread.
        let next = || {
            let ((waiting, listed), _, failure) = &mut *lock();
            if failure.is_some() {
                return None;
            }
            let next = waiting.next()?.and_then(|blob| {
                let is_unread = match (unread, listed) {
                    (Unread::Listed(_, except), Some(listed)) => {
                        listed.advance_to(&blob.digest)? && !except.contains(blob.digest.as_str())
                    }
                    (unread, _) => matches!(unread, Unread::All),
                };
                Ok((blob, is_unread))
            });
            next.map_err(|error| *failure = Some(error)).ok()
        };
        let direct_io = DirectIo::new(DIRECT_RATE_MIN);
        let work = || {
            while let Some((blob @ ListedBlob { digest, size, .. }, is_unread)) = &next() {
                let path = blob_path(&store, digest);
                let has_size = disk.stat(&path).is_ok_and(|stat| stat.size == *size);
                let new_bytes =
                    if has_size && (*is_unread || read_blob(disk, &path, digest, |_| Ok(())).is_ok()) {
                        progress(*size);
                        Ok(0)
                    } else if self.is_in_bucket(disk, digest) {
                        progress(*size);
                        lock().1.blobs_in_bucket += 1;
                        continue;
                    } else {
                        self.copy_blob(disk, &direct_io, blob, &path, progress).map(|()| *size)
                    };
                let (_, copied, failure) = &mut *lock();
                match new_bytes {
                    Ok(new_bytes) => {
                        copied.blobs += 1;
                        copied.bytes += size;
                        copied.copied_bytes += new_bytes;
                    }
                    Err(CopyError::Origin(error)) => {
                        copied.left_out.push(LeftOut { item: digest.to_string(), error })
                    }
                    Err(CopyError::Destination(error)) => *failure = Some(error),
                }
            }
        };
        std::thread::scope(|threads| {
            for _ in 0..BLOBS_AT_ONCE {
                threads.spawn(work);
            }
        });
        let failure = lock().2.take();
        drop(shared);
        if let Some(failure) = failure {
            return Err(failure);
        }
        // A run that was killed may have left blobs whose names a power cut would still take.
        if copied.copied_bytes < copied.bytes {
            sync_blob_folders(disk, to)?;
        }
        copied.left_out.sort_by(|a, b| a.item.cmp(&b.item));
        Ok(copied)
    }

    /// Copies a blob from its file, or else through the node.
    fn copy_blob(
        &self,
        disk: &dyn Disk,
        direct_io: &Arc<DirectIo>,
        blob: &ListedBlob,
        to: &Path,
        progress: impl Fn(u64),
    ) -> Result<(), CopyError> {
        let store = self.data.join("store");
        let (path, quarantined) = (blob_path(&store, &blob.digest), quarantine_path(&store, &blob.digest));
        let copy_file = || {
            write_atomically(disk, direct_io, to, OpenMode::CreateNew, |file| {
                read_blob(disk, &path, &blob.digest, |piece| {
                    progress(piece.len() as u64);
                    file.write(piece)
                })
            })
        };
        let file_problem = if disk.stat(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            let is_quarantined = disk.stat(&quarantined).is_ok();
            is_quarantined.then(|| format!("`{}` is damaged, and in quarantine", quarantined.display()))
        } else {
            match copy_file() {
                Err(CopyError::Origin(why)) => Some(why),
                done => return done,
            }
        };
        let fetched = match &self.node {
            Some(node) => fetched::fetch(disk, direct_io, &**node, blob, to, &progress),
            None => Err(CopyError::Origin(format!("`{}` is missing", path.display()))),
        };
        match fetched {
            Err(CopyError::Origin(why)) => Err(CopyError::Origin(file_problem.unwrap_or(why))),
            done => done,
        }
    }

    /// Copies a small file or a tree of them, if it exists. `name` is relative to both data directories.
    fn copy_small(&self, disk: &dyn Disk, name: &Path, to: &Path, copied: &mut Copied) -> io::Result<()> {
        let from = self.keys.join(name);
        let error = match disk.list(&from) {
            Ok(entries) => {
                create_dir_durable(disk, &to.join(name))?;
                let names = entries.into_iter().map(|entry| name.join(entry.name));
                let mut names = names.filter(|name| name != Path::new(PIECES));
                return names.try_for_each(|name| self.copy_small(disk, &name, to, copied));
            }
            Err(error) if error.kind() == ErrorKind::NotADirectory => {
                match read_file(disk, &from, SMALL_BYTES_MAX) {
                    Ok(bytes) => return write_file_durable(disk, &to.join(name), &bytes, true),
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        if error.kind() != ErrorKind::NotFound {
            copied.left_out.push(LeftOut { item: from.display().to_string(), error: error.to_string() });
        }
        Ok(())
    }
}

/// Creates or replaces a file with what `write` puts into it, if that succeeds.
fn write_atomically(
    disk: &dyn Disk,
    direct_io: &Arc<DirectIo>,
    path: &Path,
    mode: OpenMode,
    write: impl FnOnce(&mut BulkWriter) -> Result<(), CopyError>,
) -> Result<(), CopyError> {
    if let Some(folder) = path.parent() {
        create_dir_durable(disk, folder)?;
    }
    let unfinished = path.with_extension(UNFINISHED_EXTENSION);
    remove_durable(disk, &unfinished)?;
    let file = disk.open(&unfinished, mode)?;
    let mut writer = direct_io.writer(file.clone(), 0);
    if let Err(error) = write(&mut writer).and_then(|()| Ok(writer.flush()?)) {
        disk.remove(&unfinished)?;
        return Err(error);
    }
    file.sync_data()?;
    Ok(rename_durable(disk, &unfinished, path)?)
}

/// Like [`read_pieces`], and verifies the digest at the end.
fn read_blob(
    disk: &dyn Disk,
    path: &Path,
    digest: &Digest,
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<(), CopyError> {
    let problem = |what: &str| CopyError::Origin(format!("`{}` {what}", path.display()));
    let file = disk.open(path, OpenMode::Read).map_err(|error| match error.kind() {
        ErrorKind::NotFound => problem("is missing"),
        _ => problem(&format!("cannot be opened: {error}")),
    })?;
    let mut hasher = Hasher::new(digest.algorithm());
    read_pieces(&*file, |piece| {
        hasher.update(piece);
        take(piece)
    })?;
    if hasher.finish() == *digest { Ok(()) } else { Err(problem("is damaged")) }
}

/// Passes all pieces of a file to `take`, in order.
fn read_pieces(file: &dyn DiskFile, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> Result<(), CopyError> {
    let (mut at, mut buffer) = (0, vec![0; PIECE_BYTES]);
    loop {
        let read = file.read_at(&mut buffer, at);
        let read = read.map_err(|error| CopyError::Origin(format!("its file cannot be read: {error}")))?;
        if read == 0 {
            return Ok(());
        }
        take(&buffer[..read])?;
        at += read as u64;
    }
}

/// The sorted names in a folder of a store.
fn names_in(disk: &dyn Disk, folder: &Path) -> io::Result<Vec<String>> {
    let entries = match disk.list(folder) {
        // File managers leave files such as `.DS_Store` anywhere.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Vec::new(),
        entries => entries?,
    };
    let mut names: Vec<_> = entries.iter().map(|entry| entry.name.display().to_string()).collect();
    names.sort_unstable();
    Ok(names)
}

/// The folders with the blobs of a store, each with the name of their algorithm.
fn blob_folders(disk: &dyn Disk, store: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let (mut folders, root) = (Vec::new(), store.join("blobs"));
    for algorithm in names_in(disk, &root)? {
        let folder = root.join(&algorithm);
        let shards = names_in(disk, &folder)?;
        folders.extend(shards.into_iter().map(|shard| (algorithm.clone(), folder.join(shard))));
    }
    Ok(folders)
}

/// Makes the names of all blobs of a data directory durable.
fn sync_blob_folders(disk: &dyn Disk, data: &DataDirectory) -> io::Result<()> {
    let shards = blob_folders(disk, &data.store())?;
    let ancestors = shards.iter().flat_map(|(_, shard)| shard.ancestors());
    let folders = BTreeSet::from_iter(ancestors.filter(|folder| folder.starts_with(data.path())));
    folders.into_iter().try_for_each(|folder| disk.sync_dir(folder))
}

/// The blobs with a file in a store, in the order of their digests. One folder at a time is in memory.
pub fn blob_files<'a>(
    disk: &'a dyn Disk,
    store: &Path,
) -> io::Result<impl Iterator<Item = io::Result<Digest>> + use<'a>> {
    let (folders, store) = (blob_folders(disk, store)?, store.to_owned());
    Ok(folders.into_iter().flat_map(move |(algorithm, folder)| match names_in(disk, &folder) {
        Ok(names) => {
            let digests = names.iter().filter_map(|name| Digest::parse(&format!("{algorithm}:{name}")).ok());
            // A file in another folder is no blob, and would break the order.
            digests.filter(|digest| blob_path(&store, digest).parent() == Some(&folder)).map(Ok).collect()
        }
        Err(error) => vec![Err(error)],
    }))
}
