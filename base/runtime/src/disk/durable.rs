//! Operations on small files, names and directories that are durable when they return.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::disk::{Disk, OpenMode, read_exact_at, write_all_at};

/// The suffix of the temporary file.
const TEMPORARY_SUFFIX: &str = ".new";

/// Reads a file of at most `bytes_max` bytes.
///
/// # Errors
/// `FileTooLarge` for a longer file, `NotFound`, or another error of the disk.
pub fn read_file(disk: &dyn Disk, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let size = file.stat()?.size;
    if size > bytes_max as u64 {
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("{size} bytes, {bytes_max} allowed")));
    }
    let mut bytes = vec![0; usize::try_from(size).map_err(|_| ErrorKind::FileTooLarge)?];
    read_exact_at(&*file, &mut bytes, 0)?;
    Ok(bytes)
}

/// Replaces a file atomically: after a power failure at any time, there is either the old or the new file. `private`
/// keeps other users out (0600).
///
/// Writes to `<path>.new` first, so one path must not be written by two callers at once.
///
/// # Errors
/// Any error of the disk. The old file then still exists, unless only the last sync failed.
pub fn write_file_durable(disk: &dyn Disk, path: &Path, bytes: &[u8], private: bool) -> io::Result<()> {
    let mut temporary = OsString::from(path);
    temporary.push(TEMPORARY_SUFFIX);
    let temporary = PathBuf::from(temporary);
    let mode = if private { OpenMode::CreateNewPrivate } else { OpenMode::CreateNew };
    let written = (|| {
        let file = match disk.open(&temporary, mode) {
            // Left by a power failure. It may be incomplete or have other permissions.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                disk.remove(&temporary)?;
                disk.open(&temporary, mode)?
            }
            opened => opened?,
        };
        write_all_at(&*file, bytes, 0)?;
        file.sync_data()?;
        disk.rename(&temporary, path)
    })();
    if let Err(error) = written {
        // If this fails, the next write removes the file.
        let _ = disk.remove(&temporary);
        return Err(error);
    }
    disk.sync_dir(parent(path))
}

/// Renames a file and makes both directories durable, the new one first: after a power failure, the file may exist
/// twice but is never lost.
///
/// # Errors
/// Any error of the disk. The file may have been renamed.
pub fn rename_durable(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk.rename(from, to)?;
    disk.sync_dir(parent(to))?;
    if parent(from) == parent(to) { Ok(()) } else { disk.sync_dir(parent(from)) }
}

/// Removes a file or an empty directory durably. It may be missing.
pub fn remove_durable(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    disk.sync_dir(parent(path))
}

/// Creates a directory and its missing parents (0700), each durable before the next one. If it exists, it is synced,
/// because an earlier call may have been interrupted.
pub fn create_dir_durable(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    for directory in path.ancestors().take_while(|directory| !directory.as_os_str().is_empty()) {
        match disk.stat(directory) {
            Ok(_) => {
                match disk.sync_dir(parent(directory)) {
                    // A directory that we may not list does not have an entry of ours.
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                    synced => synced?,
                }
                break;
            }
            Err(error) if error.kind() == ErrorKind::NotFound => missing.push(directory),
            Err(error) => return Err(error),
        }
    }
    for directory in missing.into_iter().rev() {
        disk.create_dir_all(directory)?;
        disk.sync_dir(parent(directory))?;
    }
    Ok(())
}

/// The parent directory of `path`.
fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => path,
    }
}
