//! The directories in which engines keep layers.

mod docker;
mod podman;

pub use docker::DockerStorage;
pub use podman::PodmanStorage;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_runtime::Disk;
use dockless_runtime::disk::ForeignRoot;

use super::LayerError;
use super::blocking::BlockingError;
use super::file::EngineFile;

/// The longest image config. Registries accept no larger manifests, and every pushed config is parsed, too.
const CONFIG_BYTES_MAX: usize = 4 << 20;

/// The longest file that holds one digest or name.
const WORD_BYTES_MAX: usize = 256;

/// The most layers of an image: more than any engine can mount (the kernel's limit is 500, docker's 125).
pub const LAYERS_MAX: usize = 512;

/// Time limit for opening a storage directory. Short, because the engine is not usable before that.
const OPEN_TIME_MAX: Duration = Duration::from_secs(3);

/// Why layers cannot be read from disk, for the operator.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// This directory cannot be read.
    #[error("{0}: {1}")]
    Unreadable(PathBuf, #[source] io::Error),
    /// The storage driver does not keep layers as plain files; the text says why.
    #[error("{0}")]
    Unsupported(String),
    /// The check did not finish in time.
    #[error(transparent)]
    Unknown(#[from] BlockingError),
}

/// Why nothing below `root` can be read: it does not exist, there is no permission, or the system cannot open files
/// safely.
fn check_readable(disk: &dyn Disk, root: &Path) -> Result<(), StorageError> {
    let readable = disk.list(root).and_then(|_| ForeignRoot::open(root));
    readable.map(drop).map_err(|error| StorageError::Unreadable(root.to_owned(), error))
}

/// The content of a one-word file.
fn read_word(file: &EngineFile) -> Result<String, LayerError> {
    let bytes = file.read(WORD_BYTES_MAX).map_err(|error| read_error(file, &error))?;
    let word = String::from_utf8(bytes).map_err(|_| LayerError::Damaged(format!("{file} is not text")))?;
    Ok(word.trim_end_matches('\n').to_owned())
}

/// The config of an image, verified; `None` if there is none.
fn read_config(file: &EngineFile, id: &Digest) -> Result<Option<Bytes>, LayerError> {
    let bytes = match file.read(CONFIG_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(read_error(file, &error)),
    };
    if Digest::of(id.algorithm(), &bytes) != *id {
        return Err(LayerError::Damaged(format!("{file} is not the config {id}")));
    }
    Ok(Some(bytes.into()))
}

/// The error for the layer or image that a file belongs to.
pub fn read_error(file: &EngineFile, error: &io::Error) -> LayerError {
    use io::ErrorKind::{
        FileTooLarge, InvalidData, NotADirectory, NotFound, PermissionDenied, UnexpectedEof,
    };
    let said = format!("{file}: {error}");
    match error.kind() {
        NotFound => LayerError::Gone(said),
        PermissionDenied => LayerError::Unsupported(said),
        FileTooLarge | InvalidData | NotADirectory | UnexpectedEof => LayerError::Damaged(said),
        _ => LayerError::Io(said),
    }
}

/// Refuses an image with more layers than any engine can run.
fn check_count(diff_ids: &[Digest]) -> Result<(), LayerError> {
    if diff_ids.len() <= LAYERS_MAX {
        return Ok(());
    }
    Err(LayerError::Unsupported(format!(
        "the image has {} layers, the limit is {LAYERS_MAX}",
        diff_ids.len()
    )))
}

/// Whether a name from a file is a single path component.
fn is_one_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(plain)
}

#[cfg(test)]
mod tests;
