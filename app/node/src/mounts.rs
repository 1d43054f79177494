//! The node's FUSE daemon, and the images that it serves.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use dockless_config::failure::Failure;
use dockless_fuse::Daemon;
use dockless_registry::{Access, Registry};
use dockless_runtime::Runtime;

/// Where the holder of a data directory listens.
pub fn holder_socket(data: &Path) -> PathBuf {
    data.join("holder.sock")
}

/// Starts the daemon, with the mounts that the previous node left.
pub(super) async fn start_daemon(runtime: &Runtime, data: &Path) -> Result<Arc<Daemon>, Failure> {
    let directory = data.to_owned();
    let holder = move || {
        // The file of this program may have been replaced by an upgrade.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("dockless").arg("hold-mounts").arg(&directory).current_dir("/").env_clear();
        command
    };
    Daemon::start(runtime.clone(), holder_socket(data), holder).await.map_err(|error| {
        Failure::failed(format!("cannot take over the mounts of the previous node: {error}"))
            .hint("end the process `dockless hold-mounts`; reads of its mounts then fail")
    })
}

/// Serves mounted images, and starts to index layers.
pub(super) async fn serve_images(
    runtime: &Runtime,
    registry: &Registry,
    access: Arc<Access>,
    daemon: Arc<Daemon>,
    data: &Path,
) -> Result<(), Failure> {
    let started = dockless_mount::service::Service::start(runtime, registry, access, daemon, data).await;
    started.map_err(|error| {
        Failure::failed(format!("cannot read `{}`: {error}", data.join("mounts").display()))
    })?;
    registry.indexer().start_indexing();
    Ok(())
}
