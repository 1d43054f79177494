//! Gives restored files to the owner of the data directory. A restore often runs as root, and the node does not.

use std::io;
use std::path::Path;

use dockless_config::failure::Failure;
use dockless_runtime::Disk as _;
use dockless_runtime::disk::RealDisk;
use rustix::fs::{AtFlags, CWD, Gid, Uid, chownat};

pub(super) fn hand_over(data: &Path) -> Result<(), Failure> {
    change_owners(data).map_err(|error| {
        Failure::failed(format!("cannot give the files in `{}` to its owner: {error}", data.display()))
            .hint("let root change their owner, or run the command again as that owner")
    })
}

fn change_owners(data: &Path) -> io::Result<()> {
    let directory = rustix::fs::stat(data)?;
    let (user, group) = (Uid::from_raw(directory.st_uid), Gid::from_raw(directory.st_gid));
    if user.is_root() || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let (mut waiting, mut folders) = (vec![data.to_owned()], Vec::new());
    while let Some(folder) = waiting.pop() {
        for entry in RealDisk.list(&folder)? {
            let path = folder.join(&entry.name);
            if entry.is_dir {
                waiting.push(path);
            } else {
                chownat(CWD, &path, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
            }
        }
        folders.push(folder);
    }
    // Last, so that the owner cannot put links into a folder while root goes through it.
    for folder in folders.iter().rev() {
        chownat(CWD, folder, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(())
}
