//! Serves the data directory of another node from a read-only mount.
//!
//! A ledger cannot be opened without writing, so the node works on a copy of it. The blobs are read where they are.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_runtime::disk::{Stat, create_dir_durable, remove_tree, write_all_at};
use dockless_runtime::{Disk, OpenMode, Runtime, Worker};
use tokio::sync::Notify;

use super::failed;

const CHECK_EVERY: Duration = Duration::from_secs(1);

const BUFFER_BYTES: usize = 1 << 20;

/// Fills `data` from the read-only mount, if the node has one. Asks for a `restart` when the original changes.
pub(super) async fn make(
    runtime: &Runtime,
    settings: &Settings,
    data: &Path,
    restart: Arc<Notify>,
) -> Result<(), Failure> {
    let Some(original) = settings.distribution.read_only_data.clone() else { return Ok(()) };
    let (disk, from, to) = (runtime.disk.clone(), original.clone(), data.to_owned());
    let copied = runtime.blocking("copy the ledger", move || copy(&*disk, &from, &to)).await;
    let state = copied.map_err(failed("cannot copy the ledger"))?.map_err(|error| {
        Failure::usage(format!("cannot serve `{}` from a read-only mount: {error}", original.display()))
            .hint("mount it writable for one container, and set `DOCKLESS_READ_ONLY=true` to refuse changes")
    })?;
    let within = runtime.clone();
    let mut worker =
        Worker::every(runtime, "checking the read-only mount", CHECK_EVERY).first_after(CHECK_EVERY);
    runtime.spawn("watch the read-only mount", async move {
        while worker.next_round().await {
            let (disk, ledger) = (within.disk.clone(), original.join("ledger"));
            let now = within.blocking("look at the ledger", move || files_below(&*disk, &ledger)).await;
            let now = now.map_err(io::Error::other).flatten();
            worker.record(&now);
            if now.is_ok_and(|now| now != state) {
                tracing::warn!(
                    "`{}` has changed, so the tags of this node may be outdated",
                    original.display()
                );
                return restart.notify_one();
            }
        }
    });
    Ok(())
}

/// Returns the files of the ledger as they were copied. Blocks.
fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<Vec<(PathBuf, Stat)>> {
    let lock = disk.open(&from.join("lock"), OpenMode::Read)?;
    if !lock.try_lock()? {
        return Err(io::Error::other("another node uses it"));
    }
    if dockless_cluster::is_member(disk, &from.join("raft")) {
        return Err(io::Error::other("it belongs to a member of a cluster"));
    }
    for name in ["format", "ledger", "taken-over", "keys"] {
        remove_tree(disk, &to.join(name))?;
        match copy_tree(disk, &from.join(name), &to.join(name)) {
            // The node makes its own keys if the user may read only the images.
            Err(error) if name == "keys" && error.kind() == ErrorKind::PermissionDenied => {}
            Err(error) if name != "ledger" && error.kind() == ErrorKind::NotFound => {}
            copied => copied?,
        }
    }
    create_dir_durable(disk, &to.join("store"))?;
    let (blobs, link) = (from.join("store/blobs"), to.join("store/blobs"));
    disk.list(&blobs)?;
    match disk.remove(&link) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => rustix::fs::symlink(&blobs, &link)?,
    }
    files_below(disk, &from.join("ledger"))
}

fn copy_tree(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    if disk.stat(from)?.is_dir {
        let entries = disk.list(from)?;
        disk.create_dir_all(to)?;
        return entries
            .iter()
            .try_for_each(|one| copy_tree(disk, &from.join(&one.name), &to.join(&one.name)));
    }
    let (file, copy) = (disk.open(from, OpenMode::Read)?, disk.open(to, OpenMode::CreateNewPrivate)?);
    let (mut buffer, mut offset) = (vec![0; BUFFER_BYTES], 0);
    loop {
        let length = file.read_at(&mut buffer, offset)?;
        if length == 0 {
            return Ok(());
        }
        write_all_at(&*copy, &buffer[..length], offset)?;
        offset += length as u64;
    }
}

/// All files below a folder, sorted.
fn files_below(disk: &dyn Disk, folder: &Path) -> io::Result<Vec<(PathBuf, Stat)>> {
    let mut files = Vec::new();
    for entry in disk.list(folder)? {
        let path = folder.join(entry.name);
        if entry.is_dir {
            files.extend(files_below(disk, &path)?);
        } else {
            files.push((path.clone(), disk.stat(&path)?));
        }
    }
    files.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(files)
}
