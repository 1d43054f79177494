//! The service that mounts volumes, and the sockets of its drivers.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use dockless_config::failure::Failure;
use dockless_fuse::Daemon;
use dockless_registry::Registry;
use dockless_runtime::Runtime;
use dockless_volume::Volumes;
use dockless_volumes::{Parts, VolumeService};
use tokio::net::UnixListener;

use super::{Context, bind, failed};

/// The running service.
pub(super) struct Running {
    pub(super) service: Arc<VolumeService>,
    sockets: Vec<PathBuf>,
}

/// Continues the mounts of the previous node, and opens the sockets of the drivers.
///
/// # Errors
/// The directory of the mounts cannot be read, or a configured socket cannot be opened.
pub(super) async fn start(
    context: &Context<'_>,
    volumes: Arc<dyn Volumes>,
    registry: &Registry,
    daemon: &Arc<Daemon>,
) -> Result<Running, Failure> {
    let Context { runtime, settings, metrics, data, .. } = context;
    let (of_node, settings) = (data.to_owned(), &settings.volumes);
    let own_command = move |name: &str| {
        // The file of this program may have been replaced by an upgrade.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("dockless").arg(name).current_dir("/").env_clear().env("DOCKLESS_DATA", &of_node);
        command
    };
    let parts = Parts {
        runtime: runtime.clone(),
        volumes,
        registry: registry.clone(),
        daemon: daemon.clone(),
        directory: data.join("volume-mounts"),
        default_size: settings.default_size.0,
        own_command: Arc::new(own_command),
        metrics,
    };
    let service =
        VolumeService::start(parts).await.map_err(failed("cannot continue the mounts of volumes"))?;
    let mut running = Running { service: service.clone(), sockets: Vec::new() };
    if settings.is_plugin(data) {
        match running.listen(runtime, &settings.plugin_socket, "volumes.plugin_socket").await {
            Ok(listener) => {
                let serving = dockless_drivers::serve_plugin(runtime.clone(), listener, service.clone());
                runtime.spawn("volume plugin", serving);
            }
            Err(failure) if settings.plugin.is_some() => return Err(failure),
            Err(failure) => tracing::info!("the volume plugin is not started: {}", failure.message),
        }
    }
    if let Some(socket) = settings.csi() {
        let listener = running.listen(runtime, &socket, "volumes.csi_socket").await?;
        runtime.spawn("CSI driver", dockless_drivers::serve_csi(runtime.clone(), listener, service));
        if let Some(kubelet) = &settings.kubelet {
            let registry = kubelet.join("plugins_registry/dockless.sock");
            let (listener, within) =
                (running.listen(runtime, &registry, "volumes.kubelet").await?, runtime.clone());
            let announce =
                async move { dockless_drivers::serve_registration(within, listener, &socket).await };
            runtime.spawn("registration with the kubelet", announce);
        }
    }
    Ok(running)
}

impl Running {
    async fn listen(&mut self, runtime: &Runtime, socket: &Path, key: &str) -> Result<UnixListener, Failure> {
        let hint = format!("run the node as root, or choose another path with `{key}`");
        if let Some(directory) = socket.parent() {
            runtime.disk.create_dir_all(directory).map_err(|error| {
                Failure::failed(format!("cannot create {}: {error}", directory.display())).hint(&hint)
            })?;
        }
        bind::free(runtime, socket, &format!("stop it, or choose another path with `{key}`")).await?;
        let listener = bind::unix_private(socket)?;
        self.sockets.push(socket.to_owned());
        Ok(listener)
    }

    /// Removes the sockets, at which engines would otherwise wait, and syncs the mounted volumes.
    pub(super) async fn stop(&self, runtime: &Runtime) {
        for socket in &self.sockets {
            // The next node replaces a socket that stays.
            let _ = runtime.disk.remove(socket);
        }
        self.service.stop().await;
    }
}
