//! An empty machine with containerd, on host 1. It has its own mounts and processes, which end with it.

use std::io::{BufRead as _, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use crate::bench::driver;
use crate::bench::hosts::{Hosts, Node};

/// Longer than a node keeps compressed spans in the page cache.
const SETTLED: Duration = Duration::from_secs(5);

/// The first process of the machine. It prints a line when all its daemons are ready.
const BOOT: &str = r#"
mount -t tmpfs tmpfs /run; mkdir lib; mount --bind lib /var/lib; mount --make-rshared /
await() { for _ in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; exit 1; }
export SSL_CERT_FILE=$PWD/../origin/keys/authority.pem
echo "version = 2
disabled_plugins = ['io.containerd.grpc.v1.cri']
plugins.'io.containerd.internal.v1.opt'.path = '/var/lib/opt'
[[plugins.'io.containerd.transfer.v1.local'.unpack_config]]
platform = 'linux/$(dpkg --print-architecture)'
snapshotter = '$SNAPSHOTTER'" >config.toml
case $SNAPSHOTTER in
soci)
    echo 'no_prometheus = true' >soci.toml
    soci-snapshotter-grpc --address /run/proxy.sock --config soci.toml >soci.log 2>&1 &
    ;;
dockless)
    dockless serve --data /var/lib/node --upstream origin.test=https://10.78.0.1:5000 >node.log 2>&1 &
    await dockless healthcheck --data /var/lib/node
    dockless snapshotter --data /var/lib/node --socket /run/proxy.sock --root /var/lib/snapshots >snapshotter.log 2>&1 &
    SSL_CERT_FILE=/var/lib/node/keys/authority.pem
    ;;
esac
if [ "$SNAPSHOTTER" != overlayfs ]; then
    await test -S /run/proxy.sock
    printf '[proxy_plugins.%s]\ntype = "snapshot"\naddress = "/run/proxy.sock"\n' "$SNAPSHOTTER" >>config.toml
fi
containerd --config config.toml >containerd.log 2>&1 &
await ctr version
echo ready; wait"#;

/// How a machine gets its images.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Ordinary,
    Soci,
    Dockless,
}

impl Way {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ordinary => "ordinary",
            Self::Soci => "soci",
            Self::Dockless => "dockless",
        }
    }

    fn snapshotter(self) -> &'static str {
        if self == Self::Ordinary { "overlayfs" } else { self.name() }
    }
}

pub(super) struct Machine {
    way: Way,
    path: String,
    folder: PathBuf,
    first: Running,
}

impl Machine {
    /// `folder` has the data directory of the registry as `origin`.
    pub(super) fn start(root: &Path, folder: &Path, way: Way) -> Result<Self, String> {
        // The previous machine needs a moment to end. Only these programs of Debian 13 run with the libraries of this machine.
        let prepare = r#"sleep 1; rm -rf machine; mkdir -p machine/bin; find origin/index -name order -delete
            for name in containerd containerd-shim-runc-v2 ctr soci soci-snapshotter-grpc; do
                ln -s "$0/target/tools/trixie/usr/bin/$name" machine/bin
            done
            ln -s "$0/target/bench/programs/dockless" machine/bin; sync"#;
        driver::run(Command::new("sh").args(["-ec", prepare]).arg(root).current_dir(folder))?;
        let folder = folder.join("machine");
        let path = format!("{}/bin:/usr/sbin:/usr/bin", folder.display());
        let mut boot = Hosts::within(1, "unshare");
        boot.args(["--mount", "--pid", "--kill-child", "--mount-proc", "bash", "-ec", BOOT])
            .current_dir(&folder);
        let mut first =
            Running::start(boot.env_clear().env("PATH", &path).env("SNAPSHOTTER", way.snapshotter()))?;
        first.next_line()?;
        Ok(Self { way, path, folder, first })
    }

    fn command(&self, program: &str) -> Command {
        let (mut command, spaces) =
            (Command::new("nsenter"), format!("/proc/{}/ns", self.first.process.0.id()));
        command.args([format!("--net={spaces}/net"), format!("--mount={spaces}/mnt")]);
        command
            .args([&format!("--pid={spaces}/pid_for_children"), program])
            .env_clear()
            .env("PATH", &self.path);
        command.env("SSL_CERT_FILE", self.folder.join("../origin/keys/authority.pem"));
        command
    }

    fn image(&self, number: usize) -> String {
        let registry =
            if self.way == Way::Dockless { "127.0.0.1:5000/origin.test" } else { "10.78.0.1:5000" };
        format!("{registry}/app:{number}")
    }

    pub(super) fn pull(&self, image: usize, soci_index: &str) -> Result<(), String> {
        let platform = if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" };
        let words = match self.way {
            Way::Ordinary => vec!["ctr", "images", "pull"],
            Way::Soci => vec!["soci", "image", "rpull", "--soci-index-digest", soci_index],
            Way::Dockless => {
                vec![
                    "ctr",
                    "images",
                    "pull",
                    "--local=false",
                    "--platform",
                    platform,
                    "--snapshotter=dockless",
                ]
            }
        };
        driver::run(self.command(words[0]).args(&words[1..]).arg(self.image(image)).stdout(Stdio::null()))
    }

    pub(super) fn run(&self, name: &str, image: usize, script: &str) -> Result<Running, String> {
        let mut run = self.command("ctr");
        run.args(["run", "--rm", "--cgroup=", "--snapshotter", self.way.snapshotter(), &self.image(image)]);
        Running::start(run.args([name, "sh", "-ec", script]))
    }

    /// Waits until the background downloads have ended, and empties the page cache. Returns what is left, in MiB.
    pub(super) fn empty_page_cache(&self) -> Result<f64, String> {
        loop {
            let before = Hosts::traffic(1)?.0;
            std::thread::sleep(SETTLED);
            if Hosts::traffic(1)?.0 - before < 1e5 {
                break;
            }
        }
        driver::run(Command::new("sh").args(["-ec", "sync; echo 3 >/proc/sys/vm/drop_caches"]))?;
        self.mib("grep -h ^Cached: /proc/meminfo")
    }

    /// The page cache, and the anonymous memory of the snapshotter, the node and the holder.
    pub(super) fn memory_mib(&self) -> Result<f64, String> {
        std::thread::sleep(SETTLED);
        let own = "$(pgrep -f '^(dockless|soci-snapshotter)' | sed 's|.*|/proc/&/status|')";
        self.mib(&format!("grep -hE '^(Cached|RssAnon):' /proc/meminfo {own}"))
    }

    /// The sum of the kB in the lines of a script.
    fn mib(&self, script: &str) -> Result<f64, String> {
        let output = self.command("sh").args(["-c", script]).output().map_err(|error| error.to_string())?;
        let text = String::from_utf8_lossy(&output.stdout);
        let kib: f64 = text.split_whitespace().filter_map(|word| word.parse::<f64>().ok()).sum();
        if output.status.success() { Ok(kib / 1024.0) } else { Err(format!("{script}: {}", output.status)) }
    }
}

/// A program that ends when this is dropped.
pub(super) struct Running {
    process: Node,
    command: String,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    fn start(command: &mut Command) -> Result<Self, String> {
        let spawned = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let mut process = Node(spawned.map_err(|error| format!("{command:?}: {error}"))?);
        let lines = BufReader::new(process.0.stdout.take().ok_or("no output")?).lines();
        Ok(Self { process, command: format!("{command:?}"), lines })
    }

    pub(super) fn next_line(&mut self) -> Result<String, String> {
        self.lines.next().and_then(Result::ok).ok_or_else(|| format!("{} printed too little", self.command))
    }

    pub(super) fn wait(mut self) -> Result<(), String> {
        let status = self.process.0.wait().map_err(|error| error.to_string())?;
        if status.success() { Ok(()) } else { Err(format!("{}: {status}", self.command)) }
    }
}
