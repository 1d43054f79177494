//! The environment of a client program: home, credentials and storage in a temporary directory.

use std::ffi::OsString;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::layout::{Files, GREETING, busybox, folder};
use super::network::Network;
use super::tar::{self, Entry};
use super::tool::Tool;
use super::{engines, trixie};

/// podman as root with cgroup v1, and without raising limits that are not permitted in a container.
const CONTAINERS_CONF: &str = "\
[containers]
default_ulimits = [\"nofile=4096:4096\", \"nproc=4096:4096\"]
[engine]
runtime = \"runc\"
cgroup_manager = \"cgroupfs\"
events_logger = \"file\"
";

/// A temporary directory with its own environment variables for programs.
pub(crate) struct Sandbox {
    folder: TempDir,
    /// The beginning of each command. Empty, unless the programs run in other namespaces.
    entry: Vec<OsString>,
    /// The process that keeps those namespaces alive. It ends when its input is closed.
    keeper: Option<Child>,
}

impl Sandbox {
    pub(crate) fn new() -> Self {
        let folder = TempDir::with_prefix("dockless-").unwrap();
        let sandbox = Self { folder, entry: Vec::new(), keeper: None };
        for name in ["home", "run", "tmp", "docker", "storage", "storage-run"] {
            fs::create_dir(sandbox.path(name)).unwrap();
        }
        fs::write(sandbox.path("containers.conf"), CONTAINERS_CONF).unwrap();
        // podman and buildah fail if the configured file does not exist.
        fs::write(sandbox.path("auth.json"), "{}").unwrap();
        if !engines::are_old() {
            let plugins = sandbox.path("docker/cli-plugins");
            fs::create_dir(&plugins).unwrap();
            for plugin in ["docker-buildx", "docker-compose"] {
                symlink(engines::programs().join(plugin), plugins.join(plugin)).unwrap();
            }
        }
        sandbox.empty_storage();
        sandbox
    }

    /// A sandbox with the programs of Debian 13.
    pub(crate) fn trixie() -> Self {
        let mut sandbox = Self::new();
        sandbox.entry = trixie::entry(sandbox.folder.path());
        sandbox
    }

    /// A sandbox whose programs run in a network namespace, and see its directory `etc` as `/etc`.
    pub(super) fn with_own_etc(network: &Network) -> Self {
        let mut sandbox = Self::new();
        // Not all of it, because other tests change it meanwhile.
        let files = "passwd group nsswitch.conf ld.so.cache os-release containers/policy.json ssl/openssl.cnf \
                     ssl/certs/ca-certificates.crt";
        let files = files.split_whitespace().map(|file| format!("/etc/{file}"));
        files.fold(sandbox.tool("cp").words("--parents --dereference"), Tool::arg).arg(".").ok();
        sandbox.tool("cp").words("--archive /etc/alternatives etc").ok();
        let mount = format!("mount --bind '{}' /etc && exec \"$@\"", sandbox.path("etc").display());
        let enter = format!("--net=/run/netns/{}", network.name());
        sandbox.entry =
            ["nsenter", &enter, "unshare", "--mount", "sh", "-c", &mount, "sh"].map(Into::into).into();
        sandbox
    }

    /// A sandbox whose programs share a network namespace, a host name and their mounts. They see its directories `etc`,
    /// `var/lib` and `var/log` in place of the real ones, and an empty `/run`.
    pub(crate) fn as_machine(network: &Network, host: &str) -> Self {
        let mut sandbox = Self::with_own_etc(network);
        let prepare = format!(
            "hostname {host}; mkdir -p var/lib var/log; mount --bind var/lib /var/lib; mount --bind var/log /var/log; \
             mount -t tmpfs -o mode=755 tmpfs /run; echo; exec cat"
        );
        let mut command = sandbox.command("unshare");
        command.args(["--uts", "sh", "-ec", &prepare]).current_dir(sandbox.path(""));
        let keeper =
            sandbox.keeper.insert(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        keeper.stdout.take().unwrap().read_exact(&mut [0]).expect("the namespaces cannot be prepared");
        let target = format!("--target={}", keeper.id());
        let folder = format!("--chdir={}", sandbox.folder.path().display());
        sandbox.entry =
            ["nsenter", &target, "--net", "--mount", "--uts", "env", &folder].map(Into::into).into();
        sandbox
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, text).unwrap();
        path
    }

    /// A program in the environment of this sandbox.
    pub(crate) fn tool(&self, program: &str) -> Tool {
        let environment = self.environment().into_iter();
        let words = self.words(program);
        let tool = words[1..].iter().fold(Tool::new(&words[0]), Tool::arg);
        environment.fold(tool, |tool, (name, value)| tool.env(name, value)).within(self.folder.path())
    }

    /// The command line that starts a program in this sandbox.
    pub(super) fn words(&self, program: &str) -> Vec<OsString> {
        self.entry.iter().cloned().chain([program.into()]).collect()
    }

    /// A command for a program in this sandbox, with the caller's environment variables.
    pub(crate) fn command(&self, program: &str) -> Command {
        let words = self.words(program);
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
    }

    /// The environment variables that point programs to this sandbox.
    pub(crate) fn environment(&self) -> [(&'static str, OsString); 9] {
        [
            ("PATH", engines::search_path().into()),
            ("LANG", "C".into()),
            ("HOME", self.path("home").into()),
            ("TMPDIR", self.path("tmp").into()),
            ("XDG_RUNTIME_DIR", self.path("run").into()),
            ("DOCKER_CONFIG", self.path("docker").into()),
            ("REGISTRY_AUTH_FILE", self.path("auth.json").into()),
            ("CONTAINERS_CONF", self.path("containers.conf").into()),
            ("CONTAINERS_STORAGE_CONF", self.path("storage.conf").into()),
        ]
    }

    /// podman with its storage in this sandbox.
    pub(crate) fn podman(&self) -> Tool {
        self.tool("podman").arg("--tmpdir").arg(self.path("run/libpod"))
    }

    /// Configures an empty store for podman and buildah, without the images pulled before.
    pub(crate) fn empty_storage(&self) {
        let number = fs::read_dir(self.path("storage")).unwrap().count();
        let (root, run) =
            (self.path(&format!("storage/{number}")), self.path(&format!("storage-run/{number}")));
        fs::create_dir(&root).unwrap();
        fs::create_dir(&run).unwrap();
        let text = format!(
            "[storage]\ndriver = \"overlay\"\ngraphroot = \"{}\"\nrunroot = \"{}\"\n",
            root.display(),
            run.display()
        );
        fs::write(self.path("storage.conf"), text).unwrap();
    }

    /// Creates a build context: a Containerfile and an archive of the runnable files.
    pub(crate) fn context(&self, seed: u64) -> PathBuf {
        let context = self.path(&format!("context-{seed}"));
        fs::create_dir_all(&context).unwrap();
        let mut files: Files = busybox();
        files.extend([folder("app"), ("app/greeting".to_owned(), Entry::text(&format!("{GREETING}\n")))]);
        files.push(("data".to_owned(), Entry::Large { seed, length: 3 << 20 }));
        tar::write(&files, &mut fs::File::create(context.join("root.tar")).unwrap()).unwrap();
        let text = "FROM scratch\nADD root.tar /\nCMD [\"/bin/cat\", \"/app/greeting\"]\n";
        fs::write(context.join("Containerfile"), text).unwrap();
        context
    }

    /// The digest in a file written by podman or buildah.
    pub(crate) fn digest_file(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap().trim().to_owned()
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if let Some(keeper) = &mut self.keeper {
            let _ = keeper.wait();
        }
        unmount_below(self.folder.path());
    }
}

/// Unmounts everything that a client mounted below a directory, the deepest first, so that the directory can be
/// removed.
pub(crate) fn unmount_below(folder: &Path) {
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    let below = |path: &&str| Path::new(path).starts_with(folder);
    let mut paths: Vec<&str> =
        mounts.lines().filter_map(|line| line.split(' ').nth(1)).filter(below).collect();
    paths.sort_by_key(|path| std::cmp::Reverse(path.len()));
    for path in paths {
        let _ = Command::new("umount").args(["--lazy", &path.replace("\\040", " ")]).status();
    }
}

/// The directory of the clients that are built from source.
pub(crate) fn tools() -> PathBuf {
    let folder = std::env::var_os("DOCKLESS_TOOLS")
        .map_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/tools"), PathBuf::from);
    assert!(
        folder.is_dir(),
        "there is no {}: `cargo xtask test --clients` builds the tools",
        folder.display()
    );
    folder
}
