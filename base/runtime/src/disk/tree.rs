//! Operations on directory trees.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::disk::Disk;

/// The deepest supported nesting. A loop of mounts ends here instead of overflowing the stack.
const DEPTH_MAX: usize = 32;

/// Removes a file, which may be missing. Returns the freed bytes: none if it has another name.
pub fn remove_file_counting(disk: &dyn Disk, path: &Path) -> io::Result<u64> {
    let remove = || {
        let freed = if disk.has_other_names(path)? { 0 } else { disk.stat(path)?.size };
        disk.remove(path).map(|()| freed)
    };
    match remove() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        removed => removed,
    }
}

/// Removes a file or a directory with its content. It may be missing. Durable once the parent directory is synced.
///
/// # Errors
/// Any error of the disk. A part may have been removed.
pub fn remove_tree(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.stat(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        stat => remove_at_depth(disk, path, stat?.is_dir, 0),
    }
}

fn remove_at_depth(disk: &dyn Disk, path: &Path, is_dir: bool, depth: usize) -> io::Result<()> {
    if depth > DEPTH_MAX {
        return Err(io::Error::new(ErrorKind::InvalidInput, "directories nested too deep"));
    }
    let removed = (|| {
        if is_dir {
            // An entry that is a symbolic link is no directory, so it is removed and not followed.
            for entry in disk.list(path)? {
                remove_at_depth(disk, &path.join(entry.name), entry.is_dir, depth + 1)?;
            }
        }
        disk.remove(path)
    })();
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
