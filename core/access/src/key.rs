//! The key that signs tokens. It is created when the node first starts and is kept on disk, so that tokens stay valid
//! across restarts.

use std::io;
use std::path::{Path, PathBuf};

use dockless_runtime::Runtime;
use dockless_runtime::disk::{create_dir_durable, read_file, write_file_durable};

use super::token::KEY_BYTES;

/// The file name in the directory of keys.
pub const TOKEN_KEY_FILE: &str = "token.key";

/// Why the key is not available.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The disk failed.
    #[error("the token key {path} cannot be read or created: {cause}")]
    Io {
        /// The file.
        path: PathBuf,
        #[source]
        cause: io::Error,
    },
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
    let path = directory.join(TOKEN_KEY_FILE);
    let disk = &*runtime.disk;
    let failed = |cause| KeyError::Io { path: path.clone(), cause };
    match read_file(disk, &path, 1024) {
        Ok(bytes) => {
            let wrong_length = KeyError::Length { path: path.clone(), found: bytes.len() };
            bytes.try_into().map_err(|_| wrong_length)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let mut key = [0; KEY_BYTES];
            runtime.entropy.fill(&mut key);
            create_dir_durable(disk, directory).map_err(failed)?;
            write_file_durable(disk, &path, &key, true).map_err(failed)?;
            Ok(key)
        }
        Err(error) => Err(failed(error)),
    }
}
