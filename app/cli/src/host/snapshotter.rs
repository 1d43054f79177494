//! `dockless snapshotter`: lets containerd start containers before their images have arrived.

pub(super) mod containerd;
mod images;
pub(super) mod setup;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dockless_api::visible::Form;
use dockless_config::failure::Failure;
use dockless_node::signals::Signals;
use dockless_runtime::Runtime;
use tokio::net::{UnixListener, UnixStream};

use self::containerd::Config;
use super::client_files::{Machine, refused};
use crate::NodeArgs;
use crate::terminal::output;

const SOCKET: &str = "/run/dockless-snapshotter/snapshotter.sock";
/// The default directory of earlier releases.
const EARLIER_ROOT: &str = "/var/lib/dockless-snapshotter";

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
    /// The directory for snapshots; not on overlayfs. Otherwise it is in containerd's root, or is
    /// /var/lib/dockless-snapshotter if that has snapshots
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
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
            None => crate::block_on(self.serve()),
        }
    }

    async fn serve(&self) -> Result<(), Failure> {
        let (runtime, data, mut signals) = (Runtime::real(), self.node.data()?, Signals::catch()?);
        if !rustix::process::geteuid().is_root() {
            return Err(
                Failure::failed("the snapshotter needs root to mount file systems").hint("run it as root")
            );
        }
        let form = if self.node.json { Form::Json } else { Form::Message };
        let format = tracing_subscriber::fmt().with_writer(move || output::err(form)).with_target(false);
        if self.node.json {
            format.json().init()
        } else {
            format.init()
        }
        let root = self.root(&runtime)?;
        let snapshotter =
            dockless_mount::snapshotter::Snapshotter::open(runtime.clone(), &root, data.clone())
                .map_err(|error| Failure::failed(format!("cannot use `{}`: {error}", root.display())))?;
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
        dockless_node::notify::Notifier::new(&dockless_config::environment()?)
            .tell(dockless_node::notify::State::Ready);
        tokio::select! {
            served = snapshotter.serve(listener) => Ok(served?),
            () = signals.stop() => Ok(()),
        }
    }

    /// The directory for snapshots. kubelet measures the one that containerd names, and without it neither evicts pods nor
    /// collects images. So that one is the default, or else becomes a link.
    fn root(&self, runtime: &Runtime) -> Result<PathBuf, Failure> {
        let machine = Machine { disk: &*runtime.disk, root: Path::new("/"), shared: true, user: None };
        let config = match (Config::current(&machine), &self.root) {
            (Err(_), Some(root)) => return Ok(root.clone()),
            (config, _) => config?,
        };
        let (named, is_used) = (config.snapshots(), |root: &Path| machine.exists(&root.join("snapshots")));
        let earlier = (is_used(Path::new(EARLIER_ROOT)) && !is_used(&named)).then(|| EARLIER_ROOT.into());
        let Some(own) = self.root.clone().or(earlier) else { return Ok(named) };
        if config.plugin_socket() == Some(&self.socket) && !named.ends_with(&own) && !machine.exists(&named) {
            let link = || -> std::io::Result<()> {
                runtime.disk.create_dir_all(named.parent().unwrap_or(&named))?;
                // A link to a directory that is gone.
                let _: Result<(), _> = rustix::fs::unlink(&named);
                Ok(rustix::fs::symlink(std::path::absolute(&own)?, &named)?)
            };
            link().map_err(|error| refused("create the link", &named, &error))?;
        }
        Ok(own)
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
