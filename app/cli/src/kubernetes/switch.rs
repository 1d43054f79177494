//! `dockless kubernetes switch`: makes the snapshotter that of all pods of a machine, or takes that back.
//!
//! The snapshotter and the holder become services of the machine. As a pod, the snapshotter would need itself to start
//! after a reboot, and the holder could not be upgraded.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_node::mounts::holder_socket;
use dockless_runtime::Disk;
use dockless_runtime::disk::{RealDisk, read_file, write_file_durable};
use rustix::fs::{Mode, RawMode};

use crate::client_files::refused;
use crate::snapshotter::containerd::{CONFIG, output};
use crate::snapshotter::setup::Setup;

const PROGRAM: &str = "/opt/dockless/bin/dockless";
const SERVICE: &str = "dockless-snapshotter.service";
const HOLDER: &str = "dockless-holder.service";
/// Exists while containerd runs with an outdated configuration, so that the next attempt restarts it.
const RESTART_PENDING: &str = "/run/dockless-snapshotter/restart-containerd";
/// More than a build with debug information has.
const FILE_BYTES_MAX: usize = 2 << 30;

#[derive(Args)]
pub(super) struct Switch {
    /// Where the machine's root directory is mounted
    #[arg(long, value_name = "DIR")]
    root: PathBuf,
    /// The data directory of the agent, on the machine
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The directory for snapshots, on the machine; in containerd's root otherwise
    #[arg(long, value_name = "DIR")]
    snapshots: Option<PathBuf>,
    /// Give pods containerd's own snapshotter again
    #[arg(long)]
    undo: bool,
}

impl Switch {
    /// Needs the process IDs of the machine, to talk to its systemd.
    pub(super) fn run(&self) -> Result<(), Failure> {
        let own = Path::new("/proc/self/exe");
        let program =
            read_file(&RealDisk, own, FILE_BYTES_MAX).map_err(|error| refused("read", own, &error))?;
        rustix::process::chroot(&self.root)
            .and_then(|()| rustix::process::chdir("/"))
            .map_err(|error| refused("enter", &self.root, &error.into()))?;
        let config = || read_file(&RealDisk, Path::new(CONFIG), FILE_BYTES_MAX).ok();
        let (before, setup) = (config(), Setup::for_pods(self.undo));
        if !self.undo {
            systemctl(&["is-active", "containerd"]).map_err(|_| {
                Failure::failed("this machine has no running systemd service `containerd`")
                    .hint("run `dockless snapshotter` and `dockless snapshotter setup` on it yourself")
            })?;
            self.install(&program)?;
        }
        match setup.run() {
            Err(Failure { exit: Exit::NotFound, .. }) if self.undo => {}
            done => done?,
        }
        let pending = Path::new(RESTART_PENDING);
        if config() != before {
            replace(pending, b"", 0o644)?;
        }
        if RealDisk.stat(pending).is_ok() {
            if !self.undo {
                // It links its directory into containerd's root only once containerd is configured for it.
                systemctl(&["restart", SERVICE])?;
            }
            systemctl(&["restart", "containerd"])?;
            // kubelet may have pulled images in between.
            setup.remove_unusable_images()?;
            RealDisk.remove(pending).map_err(|error| refused("remove", pending, &error))?;
        }
        Ok(())
    }

    /// Starts the services, or restarts the snapshotter in another version. Containers keep running.
    fn install(&self, program: &[u8]) -> Result<(), Failure> {
        let (is_new, data) = (replace(Path::new(PROGRAM), program, 0o755)?, &self.data);
        enable(HOLDER, "Dockless holder of mounts", "exec", &format!("hold-mounts --stay {data:?}"))?;
        // A restart of the holder may end the mounts. It is needed only if an uninstall has deleted the socket.
        let listens = RealDisk.stat(&holder_socket(data).with_extension("stay")).is_ok();
        systemctl(&[if listens { "start" } else { "restart" }, HOLDER])?;
        let snapshots = self.snapshots.as_ref().map(|path| format!(" --root {path:?}")).unwrap_or_default();
        let words = format!("snapshotter --data {data:?}{snapshots}");
        let is_changed = enable(SERVICE, "Dockless snapshotter for containerd", "notify", &words)?;
        systemctl(&[if is_new || is_changed { "restart" } else { "start" }, SERVICE])
    }
}

/// Makes a command a service that starts before containerd. Returns whether its unit has changed.
fn enable(name: &str, description: &str, kind: &str, words: &str) -> Result<bool, Failure> {
    let unit = format!(
        "[Unit]\nDescription={description}\nBefore=containerd.service\n\n\
         [Service]\nType={kind}\nExecStart={PROGRAM} {words}\nRestart=always\nRestartSec=1s\n\n\
         [Install]\nWantedBy=multi-user.target containerd.service\n"
    );
    let is_changed = replace(&Path::new("/etc/systemd/system").join(name), unit.as_bytes(), 0o644)?;
    systemctl(&["enable", name]).map(|()| is_changed)
}

/// Gives a file this content and mode. Returns whether it had another content.
fn replace(path: &Path, content: &[u8], mode: RawMode) -> Result<bool, Failure> {
    let is_new = !read_file(&RealDisk, path, FILE_BYTES_MAX).is_ok_and(|old| old == content);
    let write = || -> std::io::Result<()> {
        if is_new {
            RealDisk.create_dir_all(path.parent().unwrap_or(path))?;
            write_file_durable(&RealDisk, path, content, false)?;
        }
        Ok(rustix::fs::chmod(path, Mode::from_raw_mode(mode))?)
    };
    write().map(|()| is_new).map_err(|error| refused("write", path, &error))
}

fn systemctl(words: &[&str]) -> Result<(), Failure> {
    let done = output(Command::new("systemctl").args(words).env("SYSTEMD_IGNORE_CHROOT", "1"));
    done.map(drop).map_err(|error| Failure::failed(format!("cannot {}: {error}", words.join(" "))))
}
