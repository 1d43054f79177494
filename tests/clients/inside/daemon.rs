//! Container engines started for a test, with their own data and sockets.

use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dockless_testkit::wait::blocking::{eventually, let_pass};
use rustix::process::{Pid, Signal, kill_process};

use super::engines::{self, ImageStore};
use super::sandbox::Sandbox;
use super::tool::Tool;

/// The pause between two checks while a daemon stops.
const PAUSE: Duration = Duration::from_millis(20);
/// The maximum number of checks: a minute, much more than the daemons need on a busy machine.
const LOOKS_MAX: usize = 3_000;

/// A daemon as a child process.
pub(crate) struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts `command` with its output in a file, and waits for `ready`.
    #[track_caller]
    pub(crate) fn start(mut command: Command, log: PathBuf, ready: impl Fn() -> bool) -> Self {
        let file = File::create(&log).unwrap();
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let mut daemon = Self { child, log };
        eventually(|| {
            if ready() {
                return Ok(());
            }
            if let Some(status) = daemon.child.try_wait().unwrap() {
                panic!("{command:?} ended with {status}:\n{}", daemon.printed());
            }
            Err(format!("{command:?} is not ready:\n{}", daemon.printed()))
        });
        daemon
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).unwrap();
        kill_process(id, signal).unwrap();
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // Uses the shell's `kill`, because not every machine has the program. A process stopped by a test reacts only
        // to SIGKILL.
        let id = self.child.id();
        let _ = Command::new("sh").args(["-c", &format!("kill -CONT {id}; kill {id}")]).status();
        for _ in 0..LOOKS_MAX {
            match self.child.try_wait() {
                Ok(None) => let_pass(PAUSE),
                Ok(Some(_)) | Err(_) => return,
            }
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Options for a dockerd.
#[derive(Clone, Default)]
pub(crate) struct DockerdOptions<'a> {
    /// The network namespace; by default that of this machine.
    pub(crate) network: Option<&'a str>,
    /// Additional arguments.
    pub(crate) arguments: &'a [&'a str],
    /// Additional environment variables.
    pub(crate) environment: &'a [(&'a str, &'a str)],
    /// Whether its data directory is hidden from other processes. The data is then lost when dockerd ends.
    pub(crate) hidden: bool,
    pub(crate) store: ImageStore,
}

impl DockerdOptions<'_> {
    /// The beginning of the command, which enters the namespaces.
    fn command(&self, sandbox: &Sandbox, root: &Path) -> Command {
        // Not `ip netns exec`, which mounts a new /sys without the cgroups that dockerd needs.
        let network = self.network.map(|name| format!("--net=/run/netns/{name}"));
        let mount = format!("mount -t tmpfs tmpfs {} && exec \"$@\"", root.display());
        let words: Vec<&str> = match (&network, self.hidden) {
            (Some(network), _) => vec!["nsenter", network],
            (None, true) => vec!["unshare", "--mount", "sh", "-c", &mount, "sh"],
            (None, false) => Vec::new(),
        };
        fs::create_dir_all(root).unwrap();
        let words: Vec<_> = words.into_iter().map(OsString::from).chain(sandbox.words("dockerd")).collect();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
    }
}

/// A dockerd with its own image store.
pub(crate) struct Dockerd {
    daemon: Option<Daemon>,
    socket: String,
}

impl Dockerd {
    /// Starts a dockerd in the network of this machine or in a namespace.
    #[track_caller]
    pub(crate) fn start(sandbox: &Sandbox, network: Option<&str>) -> Self {
        Self::with(sandbox, &DockerdOptions { network, ..DockerdOptions::default() })
    }

    /// Starts a dockerd with the classic image store.
    #[track_caller]
    pub(crate) fn classic(sandbox: &Sandbox) -> Self {
        Self::with(sandbox, &DockerdOptions { store: ImageStore::Classic, ..DockerdOptions::default() })
    }

    /// Starts a dockerd with the data of an earlier one in this sandbox.
    #[track_caller]
    pub(crate) fn with(sandbox: &Sandbox, options: &DockerdOptions<'_>) -> Self {
        let folder = sandbox.path("dockerd");
        fs::create_dir_all(&folder).unwrap();
        let mut command = options.command(sandbox, &folder.join("root"));
        let socket = format!("unix://{}", folder.join("docker.sock").display());
        command.arg("--data-root").arg(folder.join("root")).arg("--exec-root").arg(folder.join("exec"));
        command.arg("--pidfile").arg(folder.join("pid")).args([
            "-H",
            &socket,
            "--bridge=none",
            "--iptables=false",
            options.store.argument(),
        ]);
        command.args(options.arguments).envs(options.environment.iter().copied());
        command.env("PATH", engines::search_path()).env("DOCKER_CONFIG", sandbox.path("docker"));
        let ready = || sandbox.tool("docker").words(&format!("-H {socket} version")).run().succeeded();
        let daemon = Daemon::start(command, sandbox.path("dockerd.log"), ready);
        Self { daemon: Some(daemon), socket: socket.clone() }
    }

    /// Stops it gracefully and waits for its end.
    pub(crate) fn stop(&mut self) {
        drop(self.daemon.take());
    }

    /// Suspends the process: the socket exists, but nobody responds.
    pub(crate) fn hang(&self) {
        self.daemon.as_ref().unwrap().signal(Signal::STOP);
    }

    /// Continues the suspended process.
    pub(crate) fn go_on(&self) {
        self.daemon.as_ref().unwrap().signal(Signal::CONT);
    }

    /// Runs the docker client.
    pub(crate) fn docker(&self, sandbox: &Sandbox) -> Tool {
        sandbox.tool("docker").words("-H").arg(&self.socket)
    }

    /// Builds the runnable image of `seed` with this name.
    #[track_caller]
    pub(crate) fn build(&self, sandbox: &Sandbox, image: &str, seed: u64) {
        let context = sandbox.context(seed);
        let build = self.docker(sandbox).words("build --quiet --file");
        build.arg(context.join("Containerfile")).arg("--tag").arg(image).arg(&context).ok();
    }

    /// The address of the daemon for `DOCKER_HOST`.
    pub(crate) fn host(&self) -> &str {
        &self.socket
    }

    /// Removes all images and the build cache, so that the next pull needs the registry.
    #[track_caller]
    pub(crate) fn empty(&self, sandbox: &Sandbox) {
        let images = self.docker(sandbox).words("images --quiet --no-trunc").ok();
        let mut images: Vec<&str> = images.lines().collect();
        images.sort_unstable();
        images.dedup();
        if !images.is_empty() {
            let remove = self.docker(sandbox).words("rmi --force");
            images.into_iter().fold(remove, Tool::arg).ok();
        }
        if !engines::are_old() {
            self.docker(sandbox).words("builder prune --all --force").ok();
        }
        assert_eq!(self.docker(sandbox).words("images --all --quiet").ok(), "", "the store is not empty");
    }
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(daemon) = &self.daemon
        {
            let printed = daemon.printed();
            let last: Vec<&str> = printed.lines().rev().take(20).collect();
            eprintln!("the end of dockerd's log, the latest line first:\n{}", last.join("\n"));
        }
        drop(self.daemon.take());
        let folder = self.socket.trim_start_matches("unix://").trim_end_matches("docker.sock");
        end_shims(folder);
    }
}

/// Ends the remaining shims of a containerd below `folder`. A shim may survive if a container ends at the same time as
/// its daemon.
fn end_shims(folder: &str) {
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()).and_then(Pid::from_raw)
        else {
            continue;
        };
        let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let command = String::from_utf8_lossy(&command);
        let mut words = command.split('\0');
        let is_shim = words.next().is_some_and(|program| program.contains("containerd-shim"));
        if is_shim && words.any(|word| word.starts_with(folder)) {
            let _ = kill_process(id, Signal::KILL);
        }
    }
}

/// podman's service as an engine, with the storage of a sandbox.
pub(crate) struct PodmanService {
    _daemon: Daemon,
    socket: PathBuf,
}

impl PodmanService {
    #[track_caller]
    pub(crate) fn start(sandbox: &Sandbox) -> Self {
        let socket = sandbox.path("run/podman.sock");
        let address = format!("unix://{}", socket.display());
        let mut command = sandbox.command("podman");
        command
            .arg("--tmpdir")
            .arg(sandbox.path("run/libpod"))
            .args(["system", "service", "--time=0", &address]);
        command.env_clear().envs(sandbox.environment()).current_dir(sandbox.path("tmp"));
        let ready = || UnixStream::connect(&socket).is_ok();
        Self { _daemon: Daemon::start(command, sandbox.path("podman.log"), ready), socket: socket.clone() }
    }

    /// The address for `--engine`.
    pub(crate) fn address(&self) -> String {
        format!("unix://{}", self.socket.display())
    }
}

/// A containerd with its own content store.
pub(crate) struct Containerd {
    _daemon: Daemon,
    socket: PathBuf,
}

impl Containerd {
    #[track_caller]
    pub(crate) fn start(sandbox: &Sandbox) -> Self {
        Self::with(sandbox, "")
    }

    /// One with more sections in its configuration.
    #[track_caller]
    pub(crate) fn with(sandbox: &Sandbox, sections: &str) -> Self {
        let folder = sandbox.path("containerd");
        fs::create_dir_all(&folder).unwrap();
        let socket = folder.join("containerd.sock");
        let config = format!(
            "version = 2\nroot = \"{0}/root\"\nstate = \"{0}/state\"\ndisabled_plugins = [\"io.containerd.grpc.v1.cri\"]\n\
             [grpc]\naddress = \"{1}\"\n[ttrpc]\naddress = \"{1}.ttrpc\"\n{sections}",
            folder.display(),
            socket.display()
        );
        let config = sandbox.write("containerd.toml", &config);
        let mut command = sandbox.command("containerd");
        command.arg("--config").arg(config).env("PATH", engines::search_path());
        let ready = || sandbox.tool("ctr").arg("--address").arg(&socket).arg("version").run().succeeded();
        let daemon = Daemon::start(command, sandbox.path("containerd.log"), ready);
        Self { _daemon: daemon, socket: socket.clone() }
    }

    /// Runs `ctr` with the address of this containerd.
    pub(crate) fn ctr(&self, sandbox: &Sandbox) -> Tool {
        sandbox.tool("ctr").arg("--address").arg(&self.socket)
    }

    /// Runs a container of an image, and returns what it has printed.
    #[track_caller]
    pub(crate) fn run(&self, sandbox: &Sandbox, image: &str, name: &str) -> String {
        super::ctr::run(self.ctr(sandbox), sandbox, &[image, name])
    }

    /// The address for `CONTAINERD_ADDRESS`.
    pub(crate) fn address(&self) -> &Path {
        &self.socket
    }

    /// Removes all images and all content.
    #[track_caller]
    pub(crate) fn empty(&self, sandbox: &Sandbox) {
        let images = self.ctr(sandbox).words("images ls --quiet").ok();
        for image in images.lines() {
            self.ctr(sandbox).words("images rm --sync").arg(image).ok();
        }
        assert_eq!(self.ctr(sandbox).words("content ls --quiet").ok(), "", "the store is not empty");
    }
}
