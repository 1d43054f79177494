//! Writes a layer from the span cache into a directory, so that it needs no node any more.

#![expect(
    clippy::disallowed_methods,
    reason = "the directory holds a container's files, with links and devices"
)]

use std::ffi::OsStr;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use dockless_registry::index::{Content, Inode, InodeId, Tree};
use dockless_runtime::Runtime;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags};
use tokio::runtime::Handle;

use crate::service::CachedPin;
use crate::{Error, system};

/// The bytes of a file that are copied at once.
const CHUNK_BYTES: u64 = 1 << 20;

/// Replaces the content of `directory` durably. After a failure it is empty.
pub(super) async fn unpack(runtime: &Runtime, layer: CachedPin, directory: PathBuf) -> Result<(), Error> {
    let tasks = Handle::current();
    let work = move || {
        let empty = || {
            fs::remove_dir_all(&directory).or_else(ignore_missing).and_then(|()| fs::create_dir(&directory))
        };
        empty()?;
        write(&tasks, &layer, &directory).inspect_err(|_| drop(empty()))
    };
    runtime.blocking("unpack a layer", work).await?
}

fn ignore_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

fn write(tasks: &Handle, CachedPin { tree, image }: &CachedPin, directory: &Path) -> Result<(), Error> {
    let paths = create(tree, directory)?;
    let content = |(id, path): &(InodeId, PathBuf)| match tree.inodes()[*id].content {
        Content::File { offset, size } => Some((offset, size, path.clone())),
        _ => None,
    };
    // In the order of the archive, so that each span is decompressed once.
    let mut files: Vec<_> = paths.iter().filter_map(content).collect();
    files.sort_unstable();
    for (offset, size, path) in files {
        let mut file = fs::File::create(path)?;
        for start in (offset..offset + size).step_by(CHUNK_BYTES as usize) {
            file.write_all(&tasks.block_on(image.read(
                0,
                start..(offset + size).min(start + CHUNK_BYTES),
                false,
            ))?)?;
        }
    }
    paths.iter().try_for_each(|(id, path)| set_metadata(&tree.inodes()[*id], path))?;
    Ok(system::sync_file_system(directory)?)
}

/// Creates all names, with empty files. Returns one path of each inode. No path has a link before its last name.
fn create(tree: &Tree, directory: &Path) -> io::Result<Vec<(InodeId, PathBuf)>> {
    let top = tree.find(b"0", false).ok_or(io::ErrorKind::InvalidData)?;
    let (mut paths, mut positions) =
        (vec![(top, directory.to_owned())], vec![None::<usize>; tree.inodes().len()]);
    let mut next = 0;
    while let Some((parent, above)) = paths.get(next).cloned() {
        next += 1;
        for (name, id) in tree.inodes()[parent].children() {
            let (inode, path) = (&tree.inodes()[*id], above.join(OsStr::from_bytes(name)));
            match (positions[*id], &inode.content) {
                (Some(first), _) => {
                    fs::hard_link(&paths[first].1, &path)?;
                    continue;
                }
                (None, Content::Directory { .. }) => fs::create_dir(&path)?,
                (None, Content::Symlink(target)) => symlink(OsStr::from_bytes(target), &path)?,
                (None, _) => system::create_node(&path, inode.mode(), inode.device())?,
            }
            positions[*id] = Some(paths.len());
            paths.push((*id, path));
        }
    }
    Ok(paths)
}

/// The owner comes first, because a change of it clears capabilities and the set-user-ID bit.
fn set_metadata(inode: &Inode, path: &Path) -> io::Result<()> {
    lchown(path, Some(inode.uid), Some(inode.gid))?;
    for (name, value) in &inode.attributes {
        match rustix::fs::lsetxattr(path, name, value, XattrFlags::empty()) {
            // As containerd does. Without those of overlayfs, deleted files would come back.
            Err(rustix::io::Errno::NOTSUP) if !name.starts_with("trusted.") => {}
            set => set?,
        }
    }
    if !matches!(inode.content, Content::Symlink(_)) {
        fs::set_permissions(path, fs::Permissions::from_mode(inode.permissions))?;
    }
    let time = Timespec { tv_sec: inode.modified.0, tv_nsec: inode.modified.1.into() };
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
