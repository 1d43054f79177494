//! Opens the data directory of a node.

use std::io::ErrorKind;
use std::path::Path;

use dockless_backup::images;
use dockless_backup::restored::Unfinished;
use dockless_config::failure::Failure;
use dockless_runtime::Runtime;
use dockless_store::{DataDirectory, DataDirectoryError};

use super::{failed, release};

/// Locks the data directory.
///
/// # Errors
/// If the directory is in use, cannot be opened or has an unfinished restore, with a hint.
pub(super) async fn open(runtime: &Runtime, data: &Path) -> Result<DataDirectory, Failure> {
    let (disk, path) = (runtime.disk.clone(), data.to_owned());
    let foreign = move || images::find_distribution(&disk, &path);
    if let Ok(Ok(Some(_))) = runtime.blocking("look at the data directory", foreign).await {
        let data = data.display();
        return Err(Failure::failed(format!("`{data}` is the storage of another registry")).hint(format!(
            "give this node a directory of its own with `--data`, then run: dockless import {data}"
        )));
    }
    let (machine, path) = (runtime.clone(), data.to_owned());
    let open = move || {
        DataDirectory::open(&*machine.disk, &path).inspect(|_| release::note_upgrade(&machine, &path))
    };
    let opened = runtime.blocking("open data directory", open).await;
    let directory = opened.map_err(failed("cannot open the data directory"))?.map_err(|error| {
        let failure = Failure::failed(error.to_string());
        match error {
            DataDirectoryError::Locked { .. } => failure
                .hint("stop that one (`dockless status` shows it), or give another directory with `--data`"),
            DataDirectoryError::Io { error, .. } if is_of_path(error.kind()) => {
                failure.hint("give a directory that this user may write with `--data`")
            }
            _ => failure,
        }
    })?;
    let (disk, path) = (runtime.disk.clone(), data.to_owned());
    let is_finished = runtime.blocking("look for a restore", move || Unfinished::refuse(&*disk, &path)).await;
    is_finished.map_err(failed("cannot open the data directory"))??;
    Ok(directory)
}

/// Whether the error is caused by the given path, and not by the disk.
fn is_of_path(kind: ErrorKind) -> bool {
    use ErrorKind as Kind;
    matches!(kind, Kind::PermissionDenied | Kind::NotFound | Kind::NotADirectory | Kind::ReadOnlyFilesystem)
}
