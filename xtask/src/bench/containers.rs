//! The row that users wait for: from a push until a container of the image has printed on every host, with containerd.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{ChildStdout, Stdio};
use std::time::{Duration, Instant};

use super::debian_image::{DebianImage, NAME, architecture, debian_root};
use super::hosts::{Hosts, Node, TOKEN};
use super::table::{Row, Rule, Table};
use super::{Plan, pieces};

/// With more, two cores spend most of the time on unpacking.
const HOSTS_MAX: usize = 8;

/// How long the members get to know each other before the push.
const SETTLE: Duration = Duration::from_secs(5);

/// Only these programs of Debian 13 run with the libraries of this machine.
const PROGRAMS: [&str; 3] = ["containerd", "containerd-shim-runc-v2", "ctr"];

/// The first process of a host, whose mounts and processes end with it. It prints `ready`, and after a line of input it pulls
/// and runs the image.
const HOST: &str = r#"
mount -t tmpfs tmpfs /run; mkdir lib; mount --bind lib /var/lib; mount --make-rshared /
await() { for _ in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; exit 1; }
snapshotter=overlayfs pull=--plain-http
echo "version = 2
disabled_plugins = ['io.containerd.grpc.v1.cri']
plugins.'io.containerd.internal.v1.opt'.path = '/var/lib/opt'" >config.toml
if [ "$WAY" != plain ]; then
    dockless serve --data /var/lib/node >node.log 2>&1 &
    await dockless healthcheck --data /var/lib/node
fi
if [ "$WAY" = lazy ]; then
    dockless snapshotter --data /var/lib/node --socket /run/lazy.sock --root /var/lib/snapshots >snapshotter.log 2>&1 &
    await test -S /run/lazy.sock
    export SSL_CERT_FILE=/var/lib/node/keys/authority.pem
    snapshotter=dockless pull="--local=false --platform $PLATFORM"
    echo "proxy_plugins.dockless = { type = 'snapshot', address = '/run/lazy.sock' }
[[plugins.'io.containerd.transfer.v1.local'.unpack_config]]
platform = '$PLATFORM'
snapshotter = 'dockless'" >>config.toml
fi
containerd --config config.toml >containerd.log 2>&1 &
await ctr version
echo ready; read -r _
ctr images pull $pull --snapshotter $snapshotter "$IMAGE" >pull.log
# All hosts share the cgroups of the machine, whose names follow from that of the container.
# The container keeps running, because ctr can lose the output of one that ends at once.
ctr run --cgroup= --snapshotter $snapshotter "$IMAGE" "bench-$(basename "$PWD")" sh -c 'echo printed; read _'"#;

/// How the hosts get the image.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Plain,
    Swarm,
    Lazy,
}

const PLAIN: &str = "docker-registry 2.8";

impl Way {
    /// Its column, and its name in [`HOST`].
    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Plain => (PLAIN, "plain"),
            Self::Swarm => ("dockless without lazy start", "swarm"),
            Self::Lazy => ("dockless", "lazy"),
        }
    }
}

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let (count, mbit) = (plan.hosts.min(HOSTS_MAX), 2 * plan.mbit);
    let name = format!("containers: from the push until they print on {count} hosts at {mbit} Mbit/s");
    if !plan.only.has_like(&name) {
        return Ok(());
    }
    let folder = plan.scratch.join("containers");
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    let image = DebianImage::make(root, &folder.join("image"))?;
    let programs = folder.join("bin");
    std::fs::create_dir_all(&programs).map_err(failed)?;
    for name in PROGRAMS {
        std::os::unix::fs::symlink(debian_root(root).join("usr/bin").join(name), programs.join(name))
            .map_err(failed)?;
    }
    std::os::unix::fs::symlink(super::driver::program(root, "dockless"), programs.join("dockless"))
        .map_err(failed)?;

    let mut time = Row::new(&name, "s", Some(("<= 0.1 x docker-registry 2.8", Rule::MostTimes(0.1, PLAIN))));
    for way in [Way::Plain, Way::Swarm, Way::Lazy].repeat(plan.rounds) {
        let run = folder.join("run");
        std::fs::create_dir_all(&run).map_err(failed)?;
        time.add(way.names().0, seconds(root, &run, &image, way, &Hosts::make(count + 1, mbit)?)?);
        // The processes of the hosts need a moment to end.
        std::thread::sleep(SETTLE);
        std::fs::remove_dir_all(&run).map_err(failed)?;
    }
    table.push(time);
    Ok(())
}

/// From the first byte of the push to host 0 until the last of the other hosts has printed.
fn seconds(root: &Path, run: &Path, image: &DebianImage, way: Way, hosts: &Hosts) -> Result<f64, String> {
    let _origin = match way {
        Way::Plain => pieces::docker_registry(run)?,
        Way::Swarm | Way::Lazy => Node::answering(Node::command(root, 0, 5000, &run.join("0")), 0, 5000)?,
    };
    let mut others =
        (1..hosts.count()).map(|host| Host::start(run, host, way)).collect::<Result<Vec<_>, _>>()?;
    others.iter_mut().try_for_each(|host| host.prints("ready"))?;
    std::thread::sleep(SETTLE);
    let begun = Instant::now();
    image.push(root, "127.0.0.1:5000", |program| Hosts::within(0, program))?;
    for host in &mut others {
        let input = host.first.0.stdin.as_mut().ok_or("a host has no input")?;
        input.write_all(b"\n").map_err(|error| error.to_string())?;
    }
    others.iter_mut().try_for_each(|host| host.prints("printed"))?;
    Ok(begun.elapsed().as_secs_f64())
}

/// An empty machine with containerd.
struct Host {
    number: usize,
    first: Node,
    output: BufReader<ChildStdout>,
}

impl Host {
    fn start(run: &Path, number: usize, way: Way) -> Result<Self, String> {
        let (folder, (repository, tag)) = (run.join(number.to_string()), NAME);
        std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
        let registry = if way == Way::Plain { "10.78.0.1" } else { "127.0.0.1" };
        let mut boot = Hosts::within(number, "unshare");
        boot.args(["--mount", "--pid", "--kill-child", "--mount-proc", "bash", "-ec", HOST])
            .current_dir(folder);
        boot.env_clear().envs([
            ("PATH", format!("{}:/usr/sbin:/usr/bin", run.with_file_name("bin").display())),
            ("WAY", way.names().1.to_owned()),
            ("IMAGE", format!("{registry}:5000/{repository}:{tag}")),
            ("PLATFORM", format!("linux/{}", architecture())),
            ("DOCKLESS_SWARM_TOKEN", format!("{TOKEN}@10.78.0.1")),
        ]);
        let spawned = boot.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut first = Node(spawned.map_err(|error| format!("host {number}: {error}"))?);
        let output = BufReader::new(first.0.stdout.take().ok_or("a host has no output")?);
        Ok(Self { number, first, output })
    }

    /// Waits for its next line.
    fn prints(&mut self, expected: &str) -> Result<(), String> {
        let mut line = String::new();
        self.output.read_line(&mut line).map_err(|error| error.to_string())?;
        if line.trim_end() == expected {
            Ok(())
        } else {
            Err(format!("host {} printed {line:?} instead of {expected:?}", self.number))
        }
    }
}
