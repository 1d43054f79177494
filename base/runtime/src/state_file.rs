//! A small file with state that outlasts a restart. It is read whole, and replaced atomically and durably.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::disk::{Disk, create_dir_durable, read_file, remove_durable, write_file_durable};
use crate::runtime::Runtime;

/// Why a value could not be encoded or decoded.
pub type FormatError = Box<dyn std::error::Error + Send + Sync>;

/// A file that holds one `T`, and that only its owner may read.
///
/// Errors name the file and keep the kind of their cause; that of a damaged file is `InvalidData`. Saves through one
/// `StateFile` and its clones may overlap: the value of the latest call stays.
pub struct StateFile<T> {
    file: File,
    encode: fn(&T) -> Result<Vec<u8>, FormatError>,
    decode: fn(&[u8]) -> Result<T, FormatError>,
}

impl<T: Serialize + DeserializeOwned> StateFile<T> {
    /// A file in JSON, of at most `bytes_max` bytes.
    pub fn json(path: impl Into<PathBuf>, bytes_max: usize) -> Self {
        Self::with_format(
            path,
            bytes_max,
            |value| Ok(serde_json::to_vec(value)?),
            |bytes| Ok(serde_json::from_slice(bytes)?),
        )
    }
}

impl<T: Display + FromStr<Err: Into<FormatError>>> StateFile<T> {
    /// A file with the value as it prints. White space around it is not read.
    pub fn text(path: impl Into<PathBuf>, bytes_max: usize) -> Self {
        Self::with_format(
            path,
            bytes_max,
            |value| Ok(value.to_string().into_bytes()),
            |bytes| std::str::from_utf8(bytes)?.trim().parse().map_err(Into::into),
        )
    }
}

impl StateFile<Vec<u8>> {
    /// A file with exactly these bytes.
    pub fn bytes(path: impl Into<PathBuf>, bytes_max: usize) -> Self {
        Self::with_format(path, bytes_max, |bytes| Ok(bytes.clone()), |bytes| Ok(bytes.to_vec()))
    }
}

impl StateFile<()> {
    /// An empty file whose existence is the state.
    pub fn marker(path: impl Into<PathBuf>) -> Self {
        Self::with_format(path, MARKER_BYTES_MAX, |()| Ok(Vec::new()), |_| Ok(()))
    }
}

/// Leaves room for a remark, in case a person made the marker.
const MARKER_BYTES_MAX: usize = 4 << 10;

impl<T> StateFile<T> {
    /// A file in a format of its own.
    pub fn with_format(
        path: impl Into<PathBuf>,
        bytes_max: usize,
        encode: fn(&T) -> Result<Vec<u8>, FormatError>,
        decode: fn(&[u8]) -> Result<T, FormatError>,
    ) -> Self {
        let file = File {
            path: path.into(),
            bytes_max,
            is_private: true,
            creates_directory: false,
            order: Arc::default(),
        };
        Self { file, encode, decode }
    }

    /// Lets other users read the file.
    #[must_use]
    pub fn public(mut self) -> Self {
        self.file.is_private = false;
        self
    }

    /// Creates the file's directory before each save.
    #[must_use]
    pub fn creating_directory(mut self) -> Self {
        self.file.creates_directory = true;
        self
    }

    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// Reads the value. `None` only if the file does not exist. Blocks.
    pub fn load(&self, disk: &dyn Disk) -> io::Result<Option<T>> {
        self.decoded(self.file.read(disk)?)
    }

    /// Replaces the value. Refuses one that is too large to be loaded again. Blocks.
    pub fn save(&self, disk: &dyn Disk, value: &T) -> io::Result<()> {
        self.file.replace(disk, self.file.next_turn(), Some(&self.encoded(value)?))
    }

    /// Removes the file, which may be missing. Blocks.
    pub fn remove(&self, disk: &dyn Disk) -> io::Result<()> {
        self.file.replace(disk, self.file.next_turn(), None)
    }

    /// Like [`StateFile::load`], on a thread that may block.
    pub async fn load_async(&self, runtime: &Runtime) -> io::Result<Option<T>> {
        let (file, disk) = (self.file.clone(), runtime.disk.clone());
        let read = runtime.blocking("load a state file", move || file.read(&*disk));
        self.decoded(read.await.map_err(io::Error::other)??)
    }

    /// Like [`StateFile::save`], on a thread that may block. The call itself encodes the value and fixes its place among
    /// the saves, so a lock on the value can be released before the future is awaited.
    pub fn save_async(&self, runtime: &Runtime, value: &T) -> BoxFuture<'static, io::Result<()>> {
        self.file.replace_async(runtime, self.encoded(value).map(Some))
    }

    /// Like [`StateFile::remove`], on a thread that may block.
    pub fn remove_async(&self, runtime: &Runtime) -> BoxFuture<'static, io::Result<()>> {
        self.file.replace_async(runtime, Ok(None))
    }

    fn encoded(&self, value: &T) -> io::Result<Vec<u8>> {
        (self.encode)(value).map_err(|error| self.file.error("write", ErrorKind::InvalidInput, &error))
    }

    fn decoded(&self, bytes: Option<Vec<u8>>) -> io::Result<Option<T>> {
        let value = bytes.map(|bytes| (self.decode)(&bytes)).transpose();
        value.map_err(|error| self.file.error("read", ErrorKind::InvalidData, &error))
    }
}

impl<T> Clone for StateFile<T> {
    fn clone(&self) -> Self {
        Self { file: self.file.clone(), ..*self }
    }
}

impl<T> std::fmt::Debug for StateFile<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("StateFile").field(&self.file.path).finish()
    }
}

/// The part that does not depend on the type of the value, and so is compiled once.
#[derive(Clone)]
struct File {
    path: PathBuf,
    bytes_max: usize,
    is_private: bool,
    creates_directory: bool,
    order: Arc<Order>,
}

/// Each change takes a turn when it is called, because threads may run the changes in another order.
#[derive(Default)]
struct Order {
    last_taken: AtomicU64,
    /// Locked during a change.
    last_written: Mutex<u64>,
}

impl File {
    fn read(&self, disk: &dyn Disk) -> io::Result<Option<Vec<u8>>> {
        match read_file(disk, &self.path, self.bytes_max) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.error("read", error.kind(), &error)),
        }
    }

    fn next_turn(&self) -> u64 {
        self.order.last_taken.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Writes `bytes`, or removes the file, unless a later turn has been written.
    fn replace(&self, disk: &dyn Disk, turn: u64, bytes: Option<&[u8]>) -> io::Result<()> {
        let mut last_written = self.order.last_written.lock();
        if *last_written > turn {
            return Ok(());
        }
        match bytes {
            Some(bytes) => {
                self.write(disk, bytes).map_err(|error| self.error("write", error.kind(), &error))?
            }
            None => remove_durable(disk, &self.path)
                .map_err(|error| self.error("remove", error.kind(), &error))?,
        }
        *last_written = turn;
        Ok(())
    }

    fn write(&self, disk: &dyn Disk, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > self.bytes_max {
            let sizes = format!("{} bytes, {} allowed", bytes.len(), self.bytes_max);
            return Err(io::Error::new(ErrorKind::FileTooLarge, sizes));
        }
        if self.creates_directory
            && let Some(directory) = self.path.parent()
        {
            create_dir_durable(disk, directory)?;
        }
        write_file_durable(disk, &self.path, bytes, self.is_private)
    }

    fn replace_async(
        &self,
        runtime: &Runtime,
        bytes: io::Result<Option<Vec<u8>>>,
    ) -> BoxFuture<'static, io::Result<()>> {
        let turn = self.next_turn();
        let (file, runtime) = (self.clone(), runtime.clone());
        Box::pin(async move {
            let (bytes, disk) = (bytes?, runtime.disk.clone());
            let replaced =
                runtime.blocking("save a state file", move || file.replace(&*disk, turn, bytes.as_deref()));
            replaced.await.map_err(io::Error::other)?
        })
    }

    fn error(&self, action: &str, kind: ErrorKind, cause: &dyn Display) -> io::Error {
        io::Error::new(kind, format!("cannot {action} {}: {cause}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;
    use crate::simulation::Simulation;

    #[test]
    fn only_a_missing_file_has_no_value() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state/numbers");
        let file = StateFile::<Vec<u32>>::json(&path, 8).creating_directory();
        assert_eq!(file.load(&RealDisk).unwrap(), None);
        file.save(&RealDisk, &vec![1, 2]).unwrap();
        assert_eq!(file.save(&RealDisk, &vec![1; 9]).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(file.load(&RealDisk).unwrap(), Some(vec![1, 2]));

        write_file_durable(&RealDisk, &path, b"[1,", true).unwrap();
        let damaged = file.load(&RealDisk).unwrap_err();
        assert_eq!(damaged.kind(), ErrorKind::InvalidData);
        assert!(damaged.to_string().starts_with(&format!("cannot read {}: ", path.display())), "{damaged}");
        file.remove(&RealDisk).unwrap();
        assert_eq!(file.load(&RealDisk).unwrap(), None);
    }

    #[test]
    fn a_save_that_runs_late_does_not_replace_a_later_one() {
        let simulation = Simulation::new(1);
        let runtime = simulation.runtime();
        simulation.block_on(async move {
            let file = StateFile::<u32>::text("/data/number", 8).creating_directory();
            let earlier = file.save_async(&runtime, &1);
            file.clone().save_async(&runtime, &2).await.unwrap();
            earlier.await.unwrap();
            assert_eq!(file.load_async(&runtime).await.unwrap(), Some(2));
        });
    }
}
