//! The socket of the admin API: in the data directory, or elsewhere if no socket can be created there.

use std::path::{Path, PathBuf};

use dockless_config::failure::Failure;
use dockless_oci::Digest;
use dockless_runtime::Runtime;
use dockless_store::DataDirectory;
use rustix::fs::{FileType, Mode};
use tokio::net::UnixListener;

use super::{bind, failed};

/// Opens the socket, at `wanted` if given, and stores its path in the data directory.
///
/// # Errors
/// If `wanted` cannot be used, or none of the other places can.
pub(super) async fn bind(
    runtime: &Runtime,
    directory: &DataDirectory,
    wanted: Option<&Path>,
) -> Result<(UnixListener, PathBuf), Failure> {
    let (listener, path) = match wanted {
        Some(path) => {
            let path = std::path::absolute(path).map_err(failed("`admin_socket` cannot be used"))?;
            // The lock of the data directory does not protect a socket elsewhere.
            bind::free(runtime, &path, "give each node an `admin_socket` of its own").await?;
            (bind::unix_private(&path)?, path)
        }
        None => find_place(runtime, directory).await?,
    };
    directory
        .keep_admin_socket(&*runtime.disk, &path)
        .map_err(failed("cannot record the path of the admin socket in the data directory"))?;
    Ok((listener, path))
}

/// Opens the socket in the data directory, or else in the first other place that works.
async fn find_place(
    runtime: &Runtime,
    directory: &DataDirectory,
) -> Result<(UnixListener, PathBuf), Failure> {
    let usual = directory.admin_socket();
    let refused = match replace(runtime, &usual).await {
        Ok(listener) => return Ok((listener, usual)),
        Err(refused) => refused,
    };
    for place in other_places() {
        // Several nodes of the same user share the place, so the name depends on the data directory.
        let name = Digest::sha256(directory.path().as_os_str().as_encoded_bytes());
        let path = place.join(format!("{}.sock", &name.hex()[..16]));
        if is_private(runtime, &place)
            && let Ok(listener) = replace(runtime, &path).await
        {
            tracing::info!(path = %path.display(), "the data directory can hold no socket; the admin socket is elsewhere");
            return Ok((listener, path));
        }
    }
    Err(refused
        .hint("the data directory can hold no socket: name a path on another disk with `admin_socket`"))
}

/// Opens a socket of this data directory. The directory is locked, so an existing socket belongs to a node that is
/// gone.
async fn replace(runtime: &Runtime, path: &Path) -> Result<UnixListener, Failure> {
    bind::remove_stale(runtime, path).await?;
    bind::unix_private(path)
}

/// Directories of this user that are not on a network share.
fn other_places() -> [PathBuf; 2] {
    let user = rustix::process::geteuid();
    let run = if user.is_root() { "/run".into() } else { format!("/run/user/{}", user.as_raw()) };
    [Path::new(&run).join("dockless"), format!("/tmp/dockless-{}", user.as_raw()).into()]
}

/// Whether only this user can create files in the directory, which is created if it is missing.
fn is_private(runtime: &Runtime, directory: &Path) -> bool {
    // The directory may exist already; the checks below decide.
    let _ = runtime.disk.create_dir_all(directory);
    let writable_by_others = Mode::WGRP | Mode::WOTH;
    rustix::fs::lstat(directory).is_ok_and(|stat| {
        FileType::from_raw_mode(stat.st_mode).is_dir()
            && stat.st_uid == rustix::process::geteuid().as_raw()
            && !Mode::from_raw_mode(stat.st_mode).intersects(writable_by_others)
    })
}

#[cfg(test)]
mod tests {
    use dockless_runtime::Disk as _;
    use dockless_runtime::disk::{self, RealDisk};
    use tokio::net::UnixStream;

    use super::*;

    async fn open(data: &Path, wanted: Option<&Path>) -> Result<(UnixListener, PathBuf), Failure> {
        let directory = DataDirectory::open(&RealDisk, data).unwrap();
        bind(&Runtime::real(), &directory, wanted).await
    }

    /// Stores the path of the socket, so that commands find it.
    async fn is_found(data: &Path, path: &Path) -> bool {
        let found = DataDirectory::find_admin_socket(&RealDisk, data);
        found == path && UnixStream::connect(found).await.is_ok()
    }

    #[tokio::test]
    async fn a_socket_for_a_long_path_is_created_elsewhere_and_found() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("project-directory".repeat(6));
        let (listener, path) = open(&data, None).await.unwrap();
        assert!(!path.starts_with(&data) && is_found(&data, &path).await);
        drop(listener);
        let (_listener, again) = open(&data, None).await.unwrap();
        assert_eq!(again, path, "what the last node left is replaced");
        RealDisk.remove(&path).unwrap();
    }

    #[tokio::test]
    async fn the_setting_moves_the_socket_and_can_be_removed() {
        let directory = tempfile::tempdir().unwrap();
        let (data, wanted) = (directory.path().join("data"), directory.path().join("own.sock"));
        let (_listener, path) = open(&data, Some(&wanted)).await.unwrap();
        assert!(path == wanted && is_found(&data, &wanted).await);
        let other = open(&directory.path().join("other"), Some(&wanted)).await.err().unwrap();
        assert!(other.message.contains("another process does"), "{}", other.message);
        let (_listener, path) = open(&data, None).await.unwrap();
        assert!(path == data.join("admin.sock") && is_found(&data, &path).await);
    }

    #[tokio::test]
    async fn no_socket_is_created_in_a_directory_writable_by_others() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = Runtime::real();
        assert!(is_private(&runtime, &directory.path().join("new")));
        rustix::fs::chmod(directory.path(), Mode::from_raw_mode(0o777)).unwrap();
        assert!(!is_private(&runtime, directory.path()));
        let file = directory.path().join("file");
        disk::write_file_durable(&RealDisk, &file, b"", true).unwrap();
        assert!(!is_private(&runtime, &file));
    }
}
