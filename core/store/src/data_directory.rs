//! The data directory of a node: its layout, its lock and its format number.
//!
//! ```text
//! lock         locked while a process uses the directory
//! format       "dockless data directory, format 1\n", and since 0.2.0 a line with the release that created it.
//!              Format 2 may have packed layers
//! upgraded     the earlier release that has used the directory, the time of its upgrade, and the new release
//! store/       blobs and uploads (this crate)
//! ledger/      repositories, tags and manifests
//! keys/        the node's keys and certificates, and which settings protect it
//! swarm/       the node's key, the token of its swarm, and the other members
//! raft/        the log of the node's cluster, and its key there
//! ballast      space for recording deletions, which is given up when the disk is full
//! bucket.id    the id by which the node owns its prefix in a bucket
//! bucket.known  a hash of the places of the buckets at the last start
//! bucket.shared  exists while the node has no blobs below that prefix, because it uses a shared one
//! scrub.json   the progress of scrubbing, and the damaged blobs
//! taken-over   what was taken over from the storage of a distribution registry
//! prune-untagged, collect-garbage  exist while `garbage-collect` has left work for the next start
//! successor.sock  the socket at which the node takes the ports of the container that replaces it
//! engines/     a cache of layers that container engines exported
//! index/       the indexes of stored layers
//! spans/       a cache of parts of layers, and the layers of mounted images
//! mounts/      what is mounted, and the layers that containerd relies on
//! mounts.socket  the socket for mounting images
//! holder.sock  the socket of the process that keeps mounts, while there are any
//! admin.sock   the socket of the admin API
//! admin.path   the path of that socket, if it is elsewhere
//! ```
//!
//! The ledger is the metadata database. The swarm is the peer-to-peer group of nodes that this node belongs to. Engines
//! are container engines, such as Docker. In the code, the file `format` is called the stamp.

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::fmt;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_runtime::disk::{create_dir_durable, read_file, write_file_durable};
use dockless_runtime::{Disk, DiskFile, OpenMode, StateFile};

/// The newest format, which is that of a directory with packed layers. Newer formats are refused.
pub const FORMAT: u32 = 2;

/// The format of a new directory, which earlier releases open too.
const FORMAT_OF_NEW: u32 = 1;

/// The text before the number in the file `format`.
const STAMP_PREFIX: &str = "dockless data directory, format ";

/// The text before the release in the second line of the file `format`.
const RELEASE_PREFIX: &str = "created by ";

/// The maximum size of the file `format`. Later formats may add lines to it.
const STAMP_BYTES_MAX: usize = 4096;

/// The file that stores the path of the admin socket, if that path is not the default.
const ADMIN_PATH_FILE: &str = "admin.path";

/// The maximum size of that file; socket paths are much shorter.
const ADMIN_PATH_BYTES_MAX: usize = 4096;

/// A locked data directory. The lock ends when this is dropped or the process ends.
pub struct DataDirectory {
    path: PathBuf,
    _lock: Arc<dyn DiskFile>,
}

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirectoryError {
    /// Another process uses it.
    #[error("the data directory {} is in use by another dockless process", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// A later release wrote it.
    #[error(
        "the data directory {} has format {found}, and this release of dockless knows formats up to {known}: \
         run the release that wrote it, or a later one",
        path.display()
    )]
    FormatNewer {
        /// The directory.
        path: PathBuf,
        /// The format of the directory.
        found: u32,
        /// The newest format that this release knows.
        known: u32,
    },
    /// There is data, but the file `format` is missing or unreadable.
    #[error("the file {} is missing or does not name a format, so the data beside it cannot be read", path.display())]
    FormatUnreadable {
        /// The path of the file `format`.
        path: PathBuf,
    },
    /// The disk failed.
    #[error("the data directory {}: {error}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        #[source]
        error: io::Error,
    },
}

impl DataDirectory {
    /// Creates the directory if it is missing (with mode 0700), locks it, and checks or writes its format. Blocks.
    ///
    /// # Errors
    /// See [`DataDirectoryError`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, DataDirectoryError> {
        let io = |error| DataDirectoryError::Io { path: path.to_owned(), error };
        create_dir_durable(disk, path).map_err(io)?;
        let lock = disk.open(&path.join("lock"), OpenMode::ReadWriteOrCreate).map_err(io)?;
        if !lock.try_lock().map_err(io)? {
            return Err(DataDirectoryError::Locked { path: path.to_owned() });
        }
        let directory = Self { path: path.to_owned(), _lock: lock };
        directory.check_stamp(disk)?;
        Ok(directory)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of the ledger.
    #[must_use]
    pub fn ledger(&self) -> PathBuf {
        self.path.join("ledger")
    }

    /// The directory of blobs and uploads.
    #[must_use]
    pub fn store(&self) -> PathBuf {
        self.path.join("store")
    }

    /// The directory of keys and certificates.
    #[must_use]
    pub fn keys(&self) -> PathBuf {
        self.path.join("keys")
    }

    /// The directory of the node's swarm membership.
    #[must_use]
    pub fn swarm(&self) -> PathBuf {
        self.path.join("swarm")
    }

    /// The directory of the cluster's Raft log.
    #[must_use]
    pub fn raft(&self) -> PathBuf {
        self.path.join("raft")
    }

    /// The directory of exported layers, with a subdirectory for each engine.
    #[must_use]
    pub fn engines(&self) -> PathBuf {
        self.path.join("engines")
    }

    /// The default path of the admin API's socket.
    #[must_use]
    pub fn admin_socket(&self) -> PathBuf {
        self.path.join("admin.sock")
    }

    /// Stores the path of the admin API's socket for [`DataDirectory::find_admin_socket`]. Blocks.
    pub fn keep_admin_socket(&self, disk: &dyn Disk, socket: &Path) -> io::Result<()> {
        let file = admin_path_file(&self.path);
        if socket == self.admin_socket() {
            return file.remove(disk);
        }
        file.save(disk, &socket.as_os_str().as_bytes().to_vec())
    }

    /// The path of the admin API's socket of a node, even if the node is not running. Blocks.
    #[must_use]
    pub fn find_admin_socket(disk: &dyn Disk, data: &Path) -> PathBuf {
        match admin_path_file(data).load(disk) {
            Ok(Some(path)) if !path.is_empty() => PathBuf::from(OsString::from_vec(path)),
            _ => data.join("admin.sock"),
        }
    }

    /// The release that has created a data directory; `None` if that release was older than 0.2.0. Blocks.
    #[must_use]
    pub fn created_by(disk: &dyn Disk, data: &Path) -> Option<String> {
        let stamp = read_file(disk, &data.join("format"), STAMP_BYTES_MAX).ok()?;
        String::from_utf8_lossy(&stamp)
            .lines()
            .find_map(|line| line.strip_prefix(RELEASE_PREFIX))
            .map(str::to_owned)
    }

    /// Raises the format before a layer is packed, because 0.4.0 would take that layer for lost and delete its base.
    /// Blocks.
    pub fn allow_packed_layers(disk: &dyn Disk, data: &Path) -> io::Result<()> {
        let path = data.join("format");
        let stamp = read_file(disk, &path, STAMP_BYTES_MAX)?;
        if parse_stamp(&stamp) == Some(FORMAT) {
            return disk.sync_dir(data);
        }
        let stamp = String::from_utf8_lossy(&stamp);
        let (_, other_lines) = stamp.split_once('\n').unwrap_or_default();
        write_file_durable(disk, &path, format!("{STAMP_PREFIX}{FORMAT}\n{other_lines}").as_bytes(), false)
    }

    fn check_stamp(&self, disk: &dyn Disk) -> Result<(), DataDirectoryError> {
        let io = |error| DataDirectoryError::Io { path: self.path.clone(), error };
        let stamp = self.path.join("format");
        match read_file(disk, &stamp, STAMP_BYTES_MAX) {
            Ok(bytes) => match parse_stamp(&bytes) {
                Some(found) if found > FORMAT => {
                    Err(DataDirectoryError::FormatNewer { path: self.path.clone(), found, known: FORMAT })
                }
                Some(_) => Ok(()),
                None => Err(DataDirectoryError::FormatUnreadable { path: stamp }),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // The file `format` is made durable before any other data, so data without that file is an error.
                for data in [self.store(), self.ledger()] {
                    match disk.stat(&data) {
                        Ok(_) => return Err(DataDirectoryError::FormatUnreadable { path: stamp }),
                        Err(error) if error.kind() == ErrorKind::NotFound => {}
                        Err(error) => return Err(io(error)),
                    }
                }
                let text =
                    format!("{STAMP_PREFIX}{FORMAT_OF_NEW}\n{RELEASE_PREFIX}{}\n", env!("CARGO_PKG_VERSION"));
                write_file_durable(disk, &stamp, text.as_bytes(), false).map_err(io)
            }
            Err(error) if error.kind() == ErrorKind::FileTooLarge => {
                Err(DataDirectoryError::FormatUnreadable { path: stamp })
            }
            Err(error) => Err(io(error)),
        }
    }
}

impl fmt::Debug for DataDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataDirectory").field("path", &self.path).finish_non_exhaustive()
    }
}

fn admin_path_file(data: &Path) -> StateFile<Vec<u8>> {
    StateFile::bytes(data.join(ADMIN_PATH_FILE), ADMIN_PATH_BYTES_MAX)
}

/// Parses the file `format`.
pub(crate) fn parse_stamp(bytes: &[u8]) -> Option<u32> {
    let (line, _) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
    line.strip_prefix(STAMP_PREFIX)?.parse().ok().filter(|format| *format > 0)
}
