//! Rows of Named Data Networking: a blob from `dockless ndn serve` to `dockless ndn client`, beside programs on `NDNts`.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::driver::push_file;
use super::seed::{digest_of, random_file};
use super::servers::{self, free_address};
use super::table::{Row, Rule, Table};
use super::{Plan, driver, measure};
use crate::test::{node_packages, target};

/// MiB of the blob for `NDNts`, which needs many seconds for a larger one.
const PEER_MIB: u64 = 32;

/// How long the programs may take until the first blob arrives.
const START_MAX: Duration = Duration::from_secs(60);

/// How long a program on `NDNts` needs until it is registered.
const PEER_START: Duration = Duration::from_secs(3);

/// What the names begin with.
const PREFIX: &str = "/bench";

/// A program that ends when this is dropped.
struct Running(Child);

impl Running {
    fn start(command: &mut Command) -> Result<Self, String> {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(Self).map_err(|error| format!("{command:?}: {error}"))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// How the packets travel.
#[derive(Clone, Copy)]
enum Way {
    /// From the server to the client.
    Direct(&'static str),
    /// Through `dockless ndn forward`, over unix sockets.
    Forwarder,
}

/// What the rows need.
struct Scene<'a> {
    root: &'a Path,
    folder: PathBuf,
    registry: String,
    /// A small and a large blob of the registry.
    digests: [String; 2],
    large_mib: u64,
}

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    node_packages::install(root, &target(root)?)?;
    let folder = plan.scratch.join("ndn");
    std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
    let node = servers::dockless(root, &folder.join("registry"))?;
    let mut digests = [String::new(), String::new()];
    for (digest, size) in digests.iter_mut().zip([1000, plan.large_mib << 20]) {
        let file = folder.join(size.to_string());
        random_file(&file, size)?;
        *digest = digest_of(&file)?;
        push_file(root, node.address, &file, digest, "put")?;
    }
    let registry = format!("http://{}", node.address);
    let scene = Scene { root, folder, registry, digests, large_mib: plan.large_mib };
    let mut rows = Rows::new();
    for _ in 0..plan.rounds {
        for (at, way) in [Way::Direct("unix"), Way::Direct("tcp"), Way::Direct("udp")].into_iter().enumerate()
        {
            rows.add(at, "dockless", scene.ours(way)?[0]);
        }
        for (name, figures) in [("dockless", scene.ours(Way::Forwarder)?), ("NDNts", scene.ndnts()?)] {
            rows.add(3, name, figures[0]);
            rows.add(4, name, figures[1]);
        }
    }
    rows.0.into_iter().flatten().for_each(|row| table.push(row));
    Ok(())
}

/// MB/s, and CPU seconds per GiB.
type Figures = [f64; 2];

/// A row for each of the two figures.
struct Rows([[Row; 2]; 5]);

impl Rows {
    fn new() -> Self {
        let times = |times: f64| Some((format!(">= {times} x NDNts"), Rule::LeastTimes(times, "NDNts")));
        let rows = [
            ("ndn: blob over a unix socket", None),
            ("ndn: blob over TCP", None),
            ("ndn: blob over UDP", None),
            ("ndn: blob through the forwarder, first", times(20.0)),
            ("ndn: blob through the forwarder, from its store", times(5.0)),
        ];
        Self(rows.map(|(name, bar)| {
            let rate = Row::new(name, "MB/s", bar.as_ref().map(|(text, rule)| (text.as_str(), *rule)));
            [rate, Row::new(&format!("{name}, CPU"), "CPU s/GiB of all NDN programs", None)]
        }))
    }

    fn add(&mut self, at: usize, name: &'static str, figures: Figures) {
        self.0[at].iter_mut().zip(figures).for_each(|(row, figure)| row.add(name, figure));
    }
}

/// Measures `work`, which moves `mib` MiB. The CPU time is that of `programs`; with `ended`, also that of child processes
/// that have ended meanwhile.
fn measured(
    mib: u64,
    programs: &[&Running],
    ended: bool,
    work: impl FnOnce() -> Result<(), String>,
) -> Result<Figures, String> {
    let cpu = || {
        let running =
            programs.iter().map(|program| measure::cpu_seconds(program.0.id())).sum::<Result<f64, _>>()?;
        let children = if ended { measure::used_by_children()?.cpu_seconds } else { 0.0 };
        Ok::<_, String>(running + children)
    };
    let (before, begun) = (cpu()?, Instant::now());
    work()?;
    let seconds = begun.elapsed().as_secs_f64();
    let gib = mib as f64 / 1024.0;
    Ok([gib * 1.073_741_824e3 / seconds, (cpu()? - before) / gib])
}

impl Scene<'_> {
    fn dockless(&self, words: &[&str]) -> Result<Running, String> {
        let mut command = Command::new(driver::program(self.root, "dockless"));
        Running::start(command.arg("ndn").args(words).args(["--log-level", "error"]))
    }

    fn forwarder(&self) -> Result<(Running, String), String> {
        let face = format!("unix://{}", self.folder.join("forwarder.sock").display());
        Ok((self.dockless(&["forward", "--listen", &face, "--cache", "4GiB"])?, face))
    }

    /// The first and the second transfer.
    fn ours(&self, way: Way) -> Result<[Figures; 2], String> {
        let serve = ["serve", "--registry", &self.registry, "--name", PREFIX];
        let (forwarder, server, router) = match way {
            Way::Direct(scheme) => {
                let router = match scheme {
                    "unix" => format!("unix://{}", self.folder.join("server.sock").display()),
                    _ => format!("{scheme}://{}", free_address()?),
                };
                (None, self.dockless(&[&serve[..], &["--listen", &router]].concat())?, router)
            }
            Way::Forwarder => {
                let (forwarder, face) = self.forwarder()?;
                (Some(forwarder), self.dockless(&[&serve[..], &["--uplink", &face]].concat())?, face)
            }
        };
        // Without an upstream registry, everything has to come over NDN.
        let (address, nowhere) = (free_address()?, format!("http://{}", free_address()?));
        let listen = address.to_string();
        let words =
            ["client", "--listen", &listen, "--upstream", &nowhere, "--name", PREFIX, "--router", &router];
        let client = self.dockless(&words)?;
        let get = |digest: &str| {
            let url = format!("http://{address}/v2/bench/app/blobs/{digest}");
            driver::run(Command::new("curl").args(["-sfo", "/dev/null", &url]))
        };
        let begun = Instant::now();
        while let Err(error) = get(&self.digests[0]) {
            if begun.elapsed() > START_MAX {
                return Err(error);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        let programs: Vec<&Running> = [&server, &client].into_iter().chain(&forwarder).collect();
        let transfer = || measured(self.large_mib, &programs, false, || get(&self.digests[1]));
        Ok([transfer()?, transfer()?])
    }

    /// The same with a server and clients on `NDNts`, and our forwarder between them.
    fn ndnts(&self) -> Result<[Figures; 2], String> {
        let (forwarder, face) = self.forwarder()?;
        let file = self.folder.join("peer");
        random_file(&file, PEER_MIB << 20)?;
        let peer = |verb: &str, file: &Path| {
            let mut command = Command::new("node");
            command
                .arg(target(self.root)?.join("tools/ndn/peer.mjs"))
                .args([verb, &face, "/bench/blob"])
                .arg(file);
            Ok::<_, String>(command)
        };
        let socket = self.folder.join("forwarder.sock");
        let begun = Instant::now();
        while UnixStream::connect(&socket).is_err() && begun.elapsed() < START_MAX {
            std::thread::sleep(Duration::from_millis(10));
        }
        let server = Running::start(&mut peer("serve", &file)?)?;
        std::thread::sleep(PEER_START);
        let fetched = self.folder.join("fetched");
        let fetch = || driver::run(peer("fetch", &fetched)?.stdout(Stdio::null()));
        let transfer = || measured(PEER_MIB, &[&forwarder, &server], true, fetch);
        let figures = [transfer()?, transfer()?];
        if digest_of(&fetched)? == digest_of(&file)? {
            Ok(figures)
        } else {
            Err("NDNts fetched something else".to_owned())
        }
    }
}
