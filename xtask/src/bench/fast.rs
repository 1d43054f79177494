//! Rows of fast networks, where the processors and the disk are the limit: one image is pushed and pulled through each
//! kind of node, beside distribution.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::hosts::{Hosts, Node};
use super::images::{Image, all_at_once};
use super::table::{Row, Rule, Table};
use super::{OCI_MANIFEST, Plan, driver, measure, servers};

const PEER: &str = "distribution 3.1.2";

/// The sizes of the images in MB.
pub(super) const IMAGE_MB: [f64; 2] = [12.0, 400.0];

/// The rates of the links in Mbit/s; `None` is unshaped.
const LINKS: [Option<u32>; 2] = [None, Some(1_000)];

/// The host of the registry, and that of the client. A cluster also uses the two hosts after these.
const SERVER: usize = 0;
const CLIENT: usize = 1;
const PORT: u16 = 5000;

/// How long nodes get to know each other.
const SETTLE: Duration = Duration::from_secs(2);

/// What stands between the push and the pull.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    /// One registry.
    Node,
    /// The client pulls from a member of the registry's swarm on its own host.
    Member,
    /// The same with an agent.
    Cache,
    /// The same with a mirror, whose upstream is distribution.
    Mirror,
    /// The client pushes to one of three members, and pulls from another.
    Cluster,
}

impl Way {
    const ALL: [Self; 5] = [Self::Node, Self::Member, Self::Cache, Self::Mirror, Self::Cluster];

    fn name(self) -> &'static str {
        match self {
            Self::Node => "a node",
            Self::Member => "a member",
            Self::Cache => "a cache",
            Self::Mirror => "a mirror",
            Self::Cluster => "a cluster",
        }
    }
}

/// An image of three layers, as that of the comparison of agents.
pub(super) fn image(plan: &Plan, mb: f64) -> Result<Image, String> {
    Image::make(&plan.scratch.join(format!("image{mb}")), &[mb / 6.0, mb / 3.0, mb / 2.0])
}

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let images = IMAGE_MB.map(|mb| image(plan, mb)).into_iter().collect::<Result<Vec<_>, _>>()?;
    for link in LINKS {
        let _hosts = link.map_or_else(|| Hosts::unshaped(4), |mbit| Hosts::make(4, mbit))?;
        let link = link.map_or("unshaped".to_owned(), |mbit| format!("at {mbit} Mbit/s"));
        for way in Way::ALL {
            let name = |mb: f64| format!("fast: {}, {mb} MB, {link}", way.name());
            if !plan.only.has_like(&name(0.0)) {
                continue;
            }
            let mut rows = IMAGE_MB.map(|mb| Rows::new(&name(mb), way));
            let programs =
                if matches!(way, Way::Node | Way::Mirror) { &["dockless", PEER][..] } else { &["dockless"] };
            for round in 0..plan.rounds {
                for program in measure::in_turns(round, programs) {
                    let scene = Scene::start(root, plan.scratch.join("nodes"), way, program)?;
                    for (image, rows) in images.iter().zip(&mut rows) {
                        rows.measure(&scene, program, image)?;
                    }
                    scene.finish()?;
                }
            }
            rows.into_iter().flat_map(Rows::into_rows).for_each(|row| table.push(row));
        }
    }
    Ok(())
}

struct Rows {
    /// The time and the CPU time of the push, unless it is the same as for a node.
    push: Option<[Row; 2]>,
    pull: [Row; 2],
}

impl Rows {
    fn new(name: &str, way: Way) -> Self {
        let half = ("<= 0.5 x distribution 3.1.2", Rule::MostTimes(0.5, PEER));
        let same = ("<= 1 x distribution 3.1.2", Rule::MostTimes(1.0, PEER));
        let (of_push, of_pull) = match way {
            Way::Node => (Some(half), Some(same)),
            Way::Mirror => (None, Some(same)),
            _ => (None, None),
        };
        let rows = |what: &str, bar, cpu_bar| {
            let name = format!("{name}, {what}");
            [Row::new(&name, "s", bar), Row::new(&format!("{name}, CPU"), "s/GiB of all servers", cpu_bar)]
        };
        let push = matches!(way, Way::Node | Way::Cluster).then(|| rows("push", of_push, of_push));
        Self { push, pull: rows("pull right after the push", of_pull, None) }
    }

    fn measure(&mut self, scene: &Scene<'_>, program: &'static str, image: &Image) -> Result<(), String> {
        let gib = image.bytes() / f64::from(1 << 30);
        let pushed = scene.timed(|| scene.push(image))?;
        let pulled = scene.timed(|| scene.pull(image))?;
        for (rows, (seconds, cpu)) in [(self.push.as_mut(), pushed), (Some(&mut self.pull), pulled)] {
            if let Some([time_row, cpu_row]) = rows {
                time_row.add(program, seconds);
                cpu_row.add(program, cpu / gib);
            }
        }
        Ok(())
    }

    fn into_rows(self) -> impl Iterator<Item = Row> {
        self.push.into_iter().flatten().chain(self.pull)
    }
}

/// The servers of one way, with nothing stored yet.
struct Scene<'a> {
    root: &'a Path,
    folder: PathBuf,
    servers: Vec<Node>,
    /// The host from which the client pulls.
    pulled_from: usize,
    /// What the names of repositories begin with there.
    prefix: &'static str,
}

impl<'a> Scene<'a> {
    fn start(root: &'a Path, folder: PathBuf, way: Way, program: &str) -> Result<Self, String> {
        std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
        let mut scene = Self { root, folder, servers: Vec::new(), pulled_from: CLIENT, prefix: "" };
        let upstream = format!("http://{}", address(SERVER));
        match way {
            Way::Node if program == PEER => scene.distribution(SERVER, "")?,
            Way::Node => scene.node(SERVER, &[])?,
            Way::Member => {
                for host in [SERVER, CLIENT] {
                    scene.servers.push(Node::start(root, host, PORT, &scene.data(host))?);
                }
            }
            Way::Cache => {
                scene.node(SERVER, &[])?;
                scene.command(SERVER, "cluster create")?;
                let printed = scene.command(SERVER, "cluster token --agent --json")?;
                let token = printed.split('"').find(|word| word.starts_with("dla1-") && word.contains('@'));
                scene.node(CLIENT, &[&format!("--join={}", token.ok_or("no token for agents")?)])?;
            }
            Way::Mirror => {
                scene.distribution(SERVER, "")?;
                if program == PEER {
                    scene.distribution(CLIENT, &format!("proxy: {{remoteurl: \"{upstream}\"}}\n"))?;
                } else {
                    scene.node(CLIENT, &["--upstream", &format!("hub={upstream}")])?;
                    scene.prefix = "hub/";
                }
            }
            Way::Cluster => {
                scene.node(SERVER, &[])?;
                let created = scene.command(SERVER, "cluster create")?;
                let token = created.split_whitespace().last().unwrap_or_default();
                for host in [2, 3] {
                    scene.node(host, &[])?;
                    scene.command(host, &format!("cluster join {token}"))?;
                }
                scene.pulled_from = 3;
            }
        }
        if way == Way::Node {
            scene.pulled_from = SERVER;
        } else if way != Way::Mirror {
            std::thread::sleep(SETTLE);
        }
        Ok(scene)
    }

    fn data(&self, host: usize) -> PathBuf {
        self.folder.join(host.to_string())
    }

    /// Starts a node that is in no swarm.
    fn node(&mut self, host: usize, arguments: &[&str]) -> Result<(), String> {
        let mut command = Node::command(self.root, host, PORT, &self.data(host));
        command.env_remove("DOCKLESS_SWARM_TOKEN").args(arguments);
        self.servers.push(Node::answering(command, host, PORT)?);
        Ok(())
    }

    fn distribution(&mut self, host: usize, further: &str) -> Result<(), String> {
        let config = self.data(host).with_extension("yml");
        let text = servers::distribution_config(&self.data(host), &format!("0.0.0.0:{PORT}"), "", further);
        std::fs::write(&config, text).map_err(|error| error.to_string())?;
        let mut command =
            Hosts::within(host, &driver::tools(self.root).join("registry").display().to_string());
        command.arg("serve").arg(config).env("OTEL_TRACES_EXPORTER", "none").stderr(Stdio::null());
        self.servers.push(Node::answering(command, host, PORT)?);
        Ok(())
    }

    /// The output of a command for the node of a host.
    fn command(&self, host: usize, words: &str) -> Result<String, String> {
        let mut command = Hosts::within(host, &driver::program(self.root, "dockless").display().to_string());
        command.args(words.split(' ')).env("DOCKLESS_DATA", self.data(host));
        let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
        if !output.status.success() {
            return Err(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr)));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// The seconds that `work` takes, and the CPU seconds of all servers meanwhile.
    fn timed(&self, work: impl FnOnce() -> Result<(), String>) -> Result<(f64, f64), String> {
        let cpu =
            || self.servers.iter().map(|node| measure::cpu_seconds(node.0.id())).sum::<Result<f64, _>>();
        let cpu_before = cpu()?;
        let begun = Instant::now();
        work()?;
        Ok((begun.elapsed().as_secs_f64(), cpu()? - cpu_before))
    }

    /// Runs the load generator on the client's host for all blobs of an image at once.
    fn for_each_blob(
        &self,
        image: &Image,
        words: impl Fn(&Path, &str) -> Vec<String> + Sync,
    ) -> Result<(), String> {
        let blobs = Vec::from_iter(image.blobs());
        let generator = driver::program(self.root, driver::GENERATOR).display().to_string();
        let run = |index: usize| {
            let words = words(&blobs[index].file, &blobs[index].digest);
            driver::report_of(Hosts::within(CLIENT, &generator).args(words)).map(drop)
        };
        all_at_once(0..blobs.len(), run).into_iter().collect()
    }

    fn push(&self, image: &Image) -> Result<(), String> {
        self.for_each_blob(image, |file, digest| {
            let to = format!("to={}", address(SERVER));
            vec!["push-file".to_owned(), to, format!("path={}", file.display()), format!("digest={digest}")]
        })?;
        let mut put = curl(&format!("content-type: {OCI_MANIFEST}"));
        put.args(["-XPUT", "-d", &image.manifest()]);
        driver::run(put.arg(format!("http://{}/v2/bench/app/manifests/{}", address(SERVER), tag(image))))
    }

    fn pull(&self, image: &Image) -> Result<(), String> {
        let from = address(self.pulled_from);
        let repository = format!("/v2/{}bench/app", self.prefix);
        let manifest = format!("http://{from}{repository}/manifests/{}", tag(image));
        driver::run(curl(&format!("accept: {OCI_MANIFEST}")).arg(manifest))?;
        self.for_each_blob(image, |_, digest| {
            let words =
                format!("get to={from} path={repository}/blobs/{digest} connections=1 count=1 seconds=600");
            words.split(' ').map(str::to_owned).collect()
        })
    }

    fn finish(self) -> Result<(), String> {
        drop(self.servers);
        std::fs::remove_dir_all(&self.folder).map_err(|error| error.to_string())
    }
}

fn address(host: usize) -> String {
    format!("10.78.0.{}:{PORT}", host + 1)
}

fn tag(image: &Image) -> String {
    format!("v{}", image.bytes())
}

/// curl on the client's host, with a header.
fn curl(header: &str) -> Command {
    let mut curl = Hosts::within(CLIENT, "curl");
    curl.args(["-sSfo", "/dev/null", "-H", header]);
    curl
}
