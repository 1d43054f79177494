//! `dockless snapshotter`: lets containerd start containers before their images have arrived.

mod setup;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use dockless_runtime::Runtime;
use tokio::net::{UnixListener, UnixStream};

use super::NodeArgs;
use crate::failure::Failure;
use crate::node::signals::Signals;

const SOCKET: &str = "/run/dockless-snapshotter/snapshotter.sock";

/// `dockless snapshotter`.
#[derive(Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
Runs as root beside a node, until it is stopped. Layers that the node can read
lazily are not pulled; all others are pulled and unpacked as usual. Containers keep
running when the snapshotter or the node restarts.

Example:
  sudo dockless snapshotter setup --for kubernetes
  sudo systemctl enable --now dockless-snapshotter
  sudo systemctl restart containerd"
)]
pub(crate) struct Snapshotter {
    #[command(subcommand)]
    action: Option<Action>,
    /// The socket for containerd
    #[arg(long, value_name = "PATH", default_value = SOCKET)]
    socket: PathBuf,
    /// The directory for snapshots; not on overlayfs
    #[arg(long, value_name = "DIR", default_value = "/var/lib/dockless-snapshotter")]
    root: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Subcommand)]
enum Action {
    /// Configure containerd to use the snapshotter, or undo that
    Setup(setup::Setup),
}

impl Snapshotter {
    /// Runs the snapshotter or its set-up.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Some(Action::Setup(setup)) => setup.run(),
            None => super::block_on(self.serve()),
        }
    }

    async fn serve(&self) -> Result<(), Failure> {
        let (runtime, data, mut signals) = (Runtime::real(), self.node.data()?, Signals::catch()?);
        if !rustix::process::geteuid().is_root() {
            return Err(
                Failure::failed("the snapshotter needs root to mount file systems").hint("run it as root")
            );
        }
        let format = tracing_subscriber::fmt().with_writer(std::io::stderr).with_target(false);
        if self.node.json {
            format.json().init()
        } else {
            format.init()
        }
        let snapshotter =
            dockless_mount::snapshotter::Snapshotter::open(runtime.clone(), &self.root, data.clone())
                .map_err(|error| Failure::failed(format!("cannot use `{}`: {error}", self.root.display())))?;
        let listener = self.listen(&runtime).await.map_err(|error| {
            Failure::failed(format!("cannot listen on `{}`: {error}", self.socket.display()))
        })?;
        if let Err(failure) = super::mount::connect(&data).await {
            tracing::warn!(
                error = failure.message,
                "cannot connect to the node; images are pulled without lazy start until it runs"
            );
        }
        tracing::info!(socket = %self.socket.display(), "the snapshotter is ready");
        crate::notify::Notifier::new(&crate::config::environment()?).tell(crate::notify::State::Ready);
        tokio::select! {
            served = snapshotter.serve(listener) => Ok(served?),
            () = signals.stop() => Ok(()),
        }
    }

    async fn listen(&self, runtime: &Runtime) -> std::io::Result<UnixListener> {
        runtime.disk.create_dir_all(self.socket.parent().unwrap_or(&self.socket))?;
        let is_socket = rustix::fs::lstat(&self.socket)
            .is_ok_and(|stat| rustix::fs::FileType::from_raw_mode(stat.st_mode).is_socket());
        if is_socket && UnixStream::connect(&self.socket).await.is_err() {
            runtime.disk.remove(&self.socket)?;
        }
        let listener = UnixListener::bind(&self.socket)?;
        dockless_runtime::disk::restrict_to_owner(&self.socket)?;
        Ok(listener)
    }
}
