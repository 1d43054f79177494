//! The key that signs tokens. It is created when the node first starts and is kept on disk, so that tokens stay valid
//! across restarts.

use std::io;
use std::path::{Path, PathBuf};

use dockless_runtime::{Runtime, StateFile};

use super::token::KEY_BYTES;

/// The file name in the directory of keys.
pub const TOKEN_KEY_FILE: &str = "token.key";

/// Why the key is not available.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The disk failed.
    #[error("the token key is not available: {0}")]
    Io(#[from] io::Error),
    /// The file has the wrong length.
    #[error(
        "the token key {path} has {found} bytes instead of {KEY_BYTES}: restore it, or remove it to have a new one \
         made (everyone must then log in again)"
    )]
    Length {
        /// The file.
        path: PathBuf,
        /// Its size.
        found: usize,
    },
}

/// Reads the key in `directory`, or creates it durably with mode 0600. Blocks; call it while the node starts.
pub fn open_or_create_key(runtime: &Runtime, directory: &Path) -> Result<[u8; KEY_BYTES], KeyError> {
    let file = StateFile::bytes(directory.join(TOKEN_KEY_FILE), 1024).creating_directory();
    if let Some(bytes) = file.load(&*runtime.disk)? {
        let wrong_length = KeyError::Length { path: file.path().to_owned(), found: bytes.len() };
        return bytes.try_into().map_err(|_| wrong_length);
    }
    let mut key = [0; KEY_BYTES];
    runtime.entropy.fill(&mut key);
    file.save(&*runtime.disk, &key.to_vec())?;
    Ok(key)
}
