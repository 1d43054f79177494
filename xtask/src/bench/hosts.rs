//! Hosts with links of a given rate, in network namespaces of this machine.

use std::fmt::{Display, Write as _};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::{driver, servers};

/// The token of the swarm, without addresses.
pub(super) const TOKEN: &str =
    "dls1-2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a2a544e62ce";

/// How TCP finds the rate of a link: as Linux does unless a program chooses otherwise. The setting of this machine may differ.
const CONGESTION_CONTROL: &str = "cubic";

/// Longest wait for a node of a network of its own.
const START_MAX: Duration = Duration::from_secs(60);

/// Part of the rate of a link that is left for the bytes of a TCP connection.
pub(super) const GOODPUT: f64 = 0.95;

/// The delay in ms and the loss in percent of a distant host's link, each way. A packet crosses two links.
const DELAY_AND_LOSS: [&str; 4] = ["-d", "25", "-l", "0.5"];

/// Hosts in network namespaces on one bridge, each with a link of its own.
pub(super) struct Hosts {
    count: usize,
    /// The programs that delay packets.
    wires: Vec<Node>,
}

impl Hosts {
    /// `mbit` is the rate of each link, both ways.
    pub(super) fn make(count: usize, mbit: u32) -> Result<Self, String> {
        let hosts = Self::unshaped(count)?;
        (0..count).try_for_each(|host| Self::shape(host, mbit))?;
        Ok(hosts)
    }

    /// Sets the rate of a host's link, both ways.
    pub(super) fn shape(host: usize, mbit: u32) -> Result<(), String> {
        let limit = format!("root tbf rate {mbit}mbit burst 128kb latency 100ms");
        let script = format!(
            "tc -n dlb-{host} qdisc replace dev e0 {limit} && tc -n dlb-sw qdisc replace dev p{host} {limit}"
        );
        driver::run(Command::new("sh").args(["-c", &script]))
    }

    /// Links that are as fast as the processors.
    pub(super) fn unshaped(count: usize) -> Result<Self, String> {
        let hosts = Self { count, wires: Vec::new() };
        let mut script = "set -e; ip netns add dlb-sw; ip -n dlb-sw link add br0 type bridge; ip -n dlb-sw link set br0 up; ".to_owned();
        for host in 0..count {
            let _ = write!(
                script,
                "ip netns add dlb-{host}; ip -n dlb-{host} link set lo up; \
                 ip link add e0 netns dlb-{host} type veth peer name p{host} netns dlb-sw; \
                 ip -n dlb-sw link set p{host} master br0 up; ip -n dlb-{host} addr add 10.78.0.{}/24 dev e0; \
                 ip -n dlb-{host} link set e0 up; \
                 ip -n dlb-{host} route change 10.78.0.0/24 dev e0 congctl {CONGESTION_CONTROL}; ",
                host + 1,
            );
        }
        driver::run(Command::new("sh").args(["-c", &script]))?;
        Ok(hosts)
    }

    /// Fails if the programs for [`Hosts::distant`] are missing.
    pub(super) fn can_be_distant() -> Result<(), String> {
        let found = servers::which("vde_switch").and(servers::which("wirefilter"));
        found.map(drop).ok_or("wirefilter is missing: apt-get install vde-switch vde-wirefilter".to_owned())
    }

    /// Like [`Hosts::make`], with a round trip of 100 ms and 1 % of the packets lost. Not every kernel has netem, so the
    /// packets of each host pass through `wirefilter`, whose sockets are in `folder`.
    pub(super) fn distant(count: usize, mbit: u32, folder: &Path) -> Result<Self, String> {
        let mut hosts = Self::make(count, mbit)?;
        for host in 0..count {
            let script = format!(
                "set -e; ip link add br{host}x up type bridge; ip link set p{host} master br{host}x; \
                 ip tuntap add a{host} mode tap; ip link set a{host} master br{host}x up; \
                 ip tuntap add b{host} mode tap; ip link set b{host} master br0 up"
            );
            driver::run(Self::within("sw", "sh").args(["-c", &script]))?;
            // Both end with their input, which stays open.
            let mut start = |command: &mut Command| {
                let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
                child
                    .map(|child| hosts.wires.push(Node(child)))
                    .map_err(|error| format!("{command:?}: {error}"))
            };
            let sockets = folder.join(format!("wire{host}"));
            let _none_before = std::fs::remove_dir_all(&sockets);
            start(
                Self::within("sw", "vde_switch")
                    .args(["--hub", "--tap", &format!("a{host}"), "--sock"])
                    .arg(&sockets),
            )?;
            let begun = Instant::now();
            while !sockets.join("ctl").exists() {
                if begun.elapsed() > START_MAX {
                    return Err("vde_switch does not start".to_owned());
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            let ends = format!("{}:tap://b{host}", sockets.display());
            start(Self::within("sw", "wirefilter").args(["-v", &ends]).args(DELAY_AND_LOSS))?;
        }
        Ok(hosts)
    }

    /// The number of hosts.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Bytes that a host has received and sent.
    pub(super) fn traffic(host: usize) -> Result<(f64, f64), String> {
        let output =
            Self::within(host, "cat").arg("/proc/net/dev").output().map_err(|error| error.to_string())?;
        Self::traffic_in(&String::from_utf8_lossy(&output.stdout))
    }

    /// The same from the text of a host's `/proc/net/dev`.
    pub(super) fn traffic_in(devices: &str) -> Result<(f64, f64), String> {
        let line = devices.lines().find_map(|line| line.trim().strip_prefix("e0:")).ok_or("no device e0")?;
        let figures: Vec<f64> = line.split_whitespace().filter_map(|figure| figure.parse().ok()).collect();
        let [received, sent] = [figures.first(), figures.get(8)];
        Ok(received.copied().zip(sent.copied()).ok_or("no figures of e0")?)
    }

    /// A program on a host.
    pub(super) fn within(host: impl Display, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/dlb-{host}")).arg(program);
        command
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.wires.clear();
        for name in (0..self.count).map(|host| host.to_string()).chain(["sw".to_owned()]) {
            let _gone_already = Command::new("ip").args(["netns", "del", &format!("dlb-{name}")]).status();
        }
    }
}

/// A node on a host; killed when dropped.
pub(super) struct Node(pub(super) Child);

impl Node {
    /// Starts a node that makes no replicas.
    pub(super) fn start(root: &Path, host: usize, port: u16, data: &Path) -> Result<Self, String> {
        let mut command = Self::command(root, host, port, data);
        command.args(["--log-level", "error"]).env("DOCKLESS_SWARM_COPIES", "1");
        Self::answering(command, host, port)
    }

    /// A node that clients reach on `port`, and other nodes on the next one.
    pub(super) fn command(root: &Path, host: usize, port: u16, data: &Path) -> Command {
        let token = format!("{TOKEN}@{}", if host == 0 { "" } else { "10.78.0.1" });
        let mut command = Hosts::within(host, &driver::program(root, "dockless").display().to_string());
        command
            .args(["serve", "--plain-http", "--trusted-network", "--listen"])
            .arg(format!("0.0.0.0:{port}"))
            .arg("--data")
            .arg(data);
        command.env("DOCKLESS_SWARM_TOKEN", token);
        command.env("DOCKLESS_SWARM_LISTEN", format!("0.0.0.0:{}", port + 1));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// Starts another registry on a host.
    pub(super) fn answering(mut command: Command, host: usize, port: u16) -> Result<Self, String> {
        let node = Self(command.spawn().map_err(|error| format!("{command:?}: {error}"))?);
        let begun = Instant::now();
        let mut ask = Hosts::within(host, "curl");
        ask.args(["-sfo", "/dev/null", &format!("http://127.0.0.1:{port}/v2/")]);
        while !ask.status().is_ok_and(|status| status.success()) {
            if begun.elapsed() > START_MAX {
                return Err(format!("{command:?} does not answer"));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(node)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _already_gone = self.0.kill();
        let _status = self.0.wait();
    }
}

/// What the nodes besides the first one are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pullers {
    Members,
    Guests,
    /// The first node is a cluster of one.
    Agents,
}

impl Pullers {
    /// The token with which they join the node that runs on the first host, if it is not that of the swarm.
    fn token(self, root: &Path, data: &Path) -> Result<Option<String>, String> {
        let (commands, prefix) = match self {
            Self::Members => return Ok(None),
            Self::Guests => (r#""$0" swarm token --guest"#, "dlg1-"),
            Self::Agents => (r#""$0" cluster create && "$0" cluster token --agent --json"#, "dla1-"),
        };
        let mut shell = Hosts::within(0, "sh");
        shell.args(["-c", commands]).arg(driver::program(root, "dockless")).env("DOCKLESS_DATA", data);
        let output = shell.output().map_err(|error| format!("{shell:?}: {error}"))?;
        let printed = String::from_utf8_lossy(&output.stdout);
        let token =
            printed.split(['"', ' ', '\n']).find(|word| word.starts_with(prefix) && word.contains('@'));
        let token = token.ok_or(format!("{shell:?}: {}", String::from_utf8_lossy(&output.stderr)))?;
        Ok(Some(token.to_owned()))
    }
}

/// A node on each host. Their logs are kept if a pull fails.
pub(super) struct Fleet {
    pub(super) nodes: Vec<Node>,
    data: PathBuf,
}

impl Fleet {
    /// Starts `count` nodes with additional environment variables, and their files in `data`.
    pub(super) fn start(
        root: &Path,
        data: &Path,
        count: usize,
        pullers: Pullers,
        variables: &[(&str, &str)],
    ) -> Result<Self, String> {
        std::fs::create_dir_all(data).map_err(|error| error.to_string())?;
        let start = |host: usize, token: Option<&str>| {
            let mut command = Node::command(root, host, 5000, &data.join(host.to_string()));
            let log = File::create(data.join(format!("{host}.log"))).map_err(|error| error.to_string())?;
            command.envs(variables.iter().copied()).stderr(log);
            if token.is_some() || pullers == Pullers::Agents {
                command.env_remove("DOCKLESS_SWARM_TOKEN").args(token.map(|token| format!("--join={token}")));
            }
            Node::answering(command, host, 5000)
        };
        let mut nodes = vec![start(0, None)?];
        let token = pullers.token(root, &data.join("0"))?;
        for host in 1..count {
            nodes.push(start(host, token.as_deref())?);
        }
        Ok(Self { nodes, data: data.to_owned() })
    }

    /// Stops the nodes and removes their files. If there are `failures`, it prints them and keeps the logs beside `scratch`.
    pub(super) fn finish(self, failures: &[String], scratch: &Path) -> Result<(), String> {
        let Self { nodes, data } = self;
        let (count, first_pid) = (nodes.len(), nodes.first().map_or(0, |node| node.0.id()));
        drop(nodes);
        if !failures.is_empty() {
            let kept = scratch.with_extension(format!("failed-{first_pid}"));
            eprintln!("{}\nthe logs of the nodes are in {}", failures.join("\n"), kept.display());
            std::fs::create_dir_all(&kept).map_err(|error| error.to_string())?;
            for log in (0..count).map(|host| format!("{host}.log")) {
                std::fs::copy(data.join(&log), kept.join(&log)).map_err(|error| error.to_string())?;
            }
        }
        std::fs::remove_dir_all(&data).map_err(|error| error.to_string())
    }
}
