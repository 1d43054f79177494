//! Rows of rollouts: many hosts pull an image of many layers right after its push, while the swarm replicates it.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use super::client::Client;
use super::faults::Fault;
use super::hosts::{Fleet, GOODPUT, Hosts, Pullers};
use super::links::{LinkUse, chain_of_relays};
use super::seed::{digest_of, random_file};
use super::table::{Row, Rule, Table};
use super::{OCI_MANIFEST, Plan, driver, measure, servers};

/// Sizes of layers in MB: an application on a language's base image.
const TYPICAL: [f64; 14] = [29.0, 3.5, 13.0, 0.001, 3.2, 0.3, 24.0, 2.6, 1.4, 3.8, 0.9, 8.0, 0.05, 2.2];

/// A layer for each package, as Nix makes them: these sizes, eight times.
const SMALL: [f64; 8] = [0.9, 0.2, 2.5, 0.03, 1.3, 0.1, 0.5, 0.7];

/// A base image and a model.
const LARGE: [f64; 4] = [30.0, 0.001, 0.2, 60.0];

/// Docker's number of concurrent downloads.
const DOWNLOADS: usize = 3;

/// Hosts of a small rollout, and of those over unshaped or distant links.
const FEW: usize = 4;

/// Guests or agents of a rollout.
const CACHES: usize = 8;

/// More guests or agents than this form their chain by tickets. With more `hosts=`, that many are measured.
const RING_MAX: usize = 16;

/// How long the nodes get to know each other before the push.
const SETTLE: Duration = Duration::from_secs(5);

/// More members than this do not all connect to each other, and their joins keep two cores busy for long.
const FULL_MESH_MAX: usize = 49;
const LARGE_SETTLE: Duration = Duration::from_secs(60);

/// Guests and agents need a ping at rest to know that they are in one LAN.
const CACHES_SETTLE: Duration = Duration::from_secs(17);

const GIB: f64 = (1_u64 << 30) as f64;

/// The repository on a host's own node.
const REPOSITORY: &str = "http://127.0.0.1:5000/v2/bench/app";

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let (mbit, many) = (plan.mbit, plan.hosts);
    let distant = format!("images: 100 ms and 1 % loss, typical layers to {FEW} hosts at {mbit} Mbit/s");
    // A group that fails loses the rows that it has measured.
    if plan.only.has_like(&distant) {
        Hosts::can_be_distant()?;
    }
    let mixes = [
        // Here the hops of the chain count most.
        ("tiny", TYPICAL.map(|size| size * 0.4).to_vec(), many, mbit.div_ceil(3), 1.12),
        ("typical", TYPICAL.to_vec(), FEW, mbit, 1.1),
        ("typical", TYPICAL.to_vec(), many, mbit, 1.1),
        // At the full rate, the processors would be the limit. Layers also wait long for their turn here.
        ("small", SMALL.repeat(8), many, mbit.div_ceil(4), 1.2),
        ("large", LARGE.to_vec(), many, mbit, 1.1),
    ];
    for (mix, sizes, count, mbit, most) in mixes {
        let name = format!("images: {mix} layers to {count} hosts at {mbit} Mbit/s");
        let hosts = || Hosts::make(count + 1, mbit);
        let plot = (mix == "typical").then(|| format!("links-{count}.svg"));
        over_links(
            root,
            plan,
            table,
            &Case { name: &name, sizes: &sizes, mbit, most, plot, pullers: Pullers::Members },
            &hosts,
        )?;
    }
    let caches = if many > RING_MAX { many } else { CACHES };
    for (kind, pullers) in [("guests", Pullers::Guests), ("agents", Pullers::Agents)] {
        let name = format!("images: typical layers to {caches} {kind} at {mbit} Mbit/s");
        let case = Case { name: &name, sizes: &TYPICAL, mbit, most: 1.1, plot: None, pullers };
        over_links(root, plan, table, &case, &|| Hosts::make(caches + 1, mbit))?;
    }
    let hosts = || Hosts::distant(FEW + 1, mbit, &plan.scratch);
    over_links(
        root,
        plan,
        table,
        &Case { name: &distant, sizes: &TYPICAL, mbit, most: 1.5, plot: None, pullers: Pullers::Members },
        &hosts,
    )?;
    unequal(root, plan, table)?;
    unshaped(root, plan, table)?;
    disturbed(root, plan, table)
}

/// The rows of rollouts in which a quarter of the hosts fail, beside an undisturbed one. Only the other hosts count.
fn disturbed(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let name = format!("images: bad peers among {} hosts at {} Mbit/s", plan.hosts, plan.mbit);
    if !plan.only.has_like(&name) {
        return Ok(());
    }
    let image = Image::make(&plan.scratch.join("images"), &TYPICAL)?;
    let run = |fault| {
        Rollout::run(root, plan, &Hosts::make(plan.hosts + 1, plan.mbit)?, Pullers::Members, &image, fault)
    };
    let standstill = |name: &str| Row::new(&format!("{name}, longest standstill of a download"), "s", None);
    let mut calm_time = Row::new(&format!("{name}, none, the slowest"), "s", None);
    let mut calm_standstill = standstill(&format!("{name}, none"));
    let mut rows = Fault::ALL.map(|fault| {
        let name = format!("{name}, a quarter {}", fault.name());
        let bar = Some(("<= 1.3 x", Rule::Most(1.3)));
        (Row::new(&format!("{name}, the slowest"), "x undisturbed", bar), standstill(&name))
    });
    let mut failed = 0;
    for _ in 0..plan.rounds {
        let calm = run(None)?;
        calm_time.add("dockless", calm.seconds);
        calm_standstill.add("dockless", calm.standstill.as_secs_f64());
        failed += calm.failed;
        for (fault, (time, standstill)) in Fault::ALL.into_iter().zip(&mut rows) {
            let rollout = run(Some((fault, Duration::from_secs_f64(calm.seconds / 4.0))))?;
            time.add("dockless", rollout.seconds / calm.seconds);
            standstill.add("dockless", rollout.standstill.as_secs_f64());
            failed += rollout.failed;
        }
    }
    let bar = Some(("= 0".to_owned(), Rule::Exactly(0.0)));
    let failed = Row::of(&format!("{name}, failed in all rounds"), "pulls", bar, failed as f64);
    let rows = rows.into_iter().flat_map(|(time, standstill)| [time, standstill]);
    [calm_time, calm_standstill].into_iter().chain(rows).chain([failed]).for_each(|row| table.push(row));
    Ok(())
}

/// One image on links of one rate.
struct Case<'a> {
    name: &'a str,
    sizes: &'a [f64],
    mbit: u32,
    /// The target, as a multiple of one plain transfer.
    most: f64,
    /// The file for the use of the links. Such a case also gets the chain of relays as its floor.
    plot: Option<String>,
    pullers: Pullers,
}

fn over_links(
    root: &Path,
    plan: &Plan,
    table: &mut Table,
    &Case { name, sizes, mbit, most, ref plot, pullers }: &Case<'_>,
    hosts: &dyn Fn() -> Result<Hosts, String>,
) -> Result<(), String> {
    if !plan.only.has_like(name) {
        return Ok(());
    }
    let image = Image::make(&plan.scratch.join("images"), sizes)?;
    let (transfer, bar) = (image.transfer(mbit), format!("<= {most} x"));
    let mut time =
        Row::new(&format!("{name}, the slowest"), "x one transfer", Some((&bar, Rule::Most(most))));
    let bar = Some(("<= 1.05 copies", Rule::Most(1.05)));
    let mut copies = Row::new(&format!("{name}, sent by the first"), "copies", bar);
    let mut cpu = Row::new(&format!("{name}, CPU of all nodes"), "s/GiB delivered", None);
    let mut failed = 0;
    for round in 0..plan.rounds {
        let hosts = hosts()?;
        let rollout = Rollout::run(root, plan, &hosts, pullers, &image, None)?;
        time.add("dockless", rollout.seconds / transfer);
        copies.add("dockless", rollout.sent_bytes / image.bytes());
        cpu.add("dockless", rollout.cpu_seconds / (image.bytes() * (hosts.count() - 1) as f64 / GIB));
        failed += rollout.failed;
        if let Some(file) = plot.as_ref().filter(|_| round == 0) {
            time.add("floor", chain_of_relays(&hosts, image.bytes() as u64)? / transfer);
            let written = std::fs::create_dir_all(&plan.output)
                .and_then(|()| std::fs::write(plan.output.join(file), rollout.links.plot(name, mbit)));
            written.map_err(|error| format!("{file}: {error}"))?;
        }
    }
    let bar = Some(("= 0".to_owned(), Rule::Exactly(0.0)));
    let failed = Row::of(&format!("{name}, failed in all rounds"), "pulls", bar, failed as f64);
    [time, copies, cpu, failed].into_iter().for_each(|row| table.push(row));
    Ok(())
}

/// Every fourth host has a third of the rate. Each host is compared with one transfer over its own link.
fn unequal(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let (fast, slow) = (plan.mbit, plan.mbit.div_ceil(3));
    let name =
        format!("images: typical layers to {} hosts at {fast} Mbit/s, a quarter at {slow}", plan.hosts);
    if !plan.only.has_like(&name) {
        return Ok(());
    }
    let image = Image::make(&plan.scratch.join("images"), &TYPICAL)?;
    let rate = |host: usize| if host % 4 == 1 { slow } else { fast };
    let row = |kind| Row::new(&format!("{name}, the slowest {kind} host"), "x its own transfer", None);
    let mut rows = [(fast, row("fast")), (slow, row("slow"))];
    for _ in 0..plan.rounds {
        let hosts = Hosts::make(plan.hosts + 1, fast)?;
        (1..hosts.count()).try_for_each(|host| Hosts::shape(host, rate(host)))?;
        let rollout = Rollout::run(root, plan, &hosts, Pullers::Members, &image, None)?;
        if rollout.failed > 0 {
            return Err(format!("{name}: {} pulls failed", rollout.failed));
        }
        for (mbit, row) in &mut rows {
            let own = (1..).zip(&rollout.pulls).filter(|(host, _)| rate(*host) == *mbit);
            row.add("dockless", own.map(|(_, seconds)| *seconds).fold(0.0, f64::max) / image.transfer(*mbit));
        }
    }
    rows.into_iter().for_each(|(_, row)| table.push(row));
    Ok(())
}

/// What the nodes compute where the links are no limit.
fn unshaped(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let name = format!("images: unshaped, five times the typical layers to {FEW} hosts");
    if !plan.only.has_like(&name) {
        return Ok(());
    }
    let image = Image::make(&plan.scratch.join("images"), &TYPICAL.map(|size| size * 5.0))?;
    let bar = Some(("<= 1.5 x floor", Rule::MostTimes(1.5, "floor")));
    let mut cpu = Row::new(&name, "CPU s of all nodes/GiB delivered", bar);
    for _ in 0..plan.rounds {
        let rollout = Rollout::run(root, plan, &Hosts::unshaped(FEW + 1)?, Pullers::Members, &image, None)?;
        if rollout.failed > 0 {
            return Err(format!("{name}: {} pulls failed", rollout.failed));
        }
        cpu.add("dockless", rollout.cpu_seconds / (image.bytes() * FEW as f64 / GIB));
        cpu.add("floor", floor(plan, &image)? / (image.bytes() / GIB));
    }
    table.push(cpu);
    Ok(())
}

/// CPU seconds of the least that one host needs: nginx sends the layers over TLS, curl writes them, and OpenSSL hashes them.
fn floor(plan: &Plan, image: &Image) -> Result<f64, String> {
    let keys = plan.scratch.join("floor.pem");
    let mut make = Command::new("openssl");
    make.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-keyout"]);
    driver::run(make.arg(&keys).arg("-out").arg(&keys).stderr(Stdio::null()))?;
    let (nginx, address) = servers::nginx(&plan.scratch, Some((&keys, &keys)))?;
    let copy = plan.scratch.join("floor.copy");
    let before = measure::cpu_seconds(nginx.pid())? + measure::used_by_children()?.cpu_seconds;
    for layer in &image.layers {
        let offered = nginx.data.join("layer");
        std::fs::hard_link(&layer.file, &offered).map_err(|error| error.to_string())?;
        driver::run(Command::new("curl").arg("-sfko").arg(&copy).arg(format!("https://{address}/layer")))?;
        driver::run(Command::new("sync").arg("--data").arg(&copy))?;
        driver::run(Command::new("openssl").args(["dgst", "-sha256"]).arg(&copy).stdout(Stdio::null()))?;
        [&offered, &copy]
            .into_iter()
            .try_for_each(std::fs::remove_file)
            .map_err(|error| error.to_string())?;
    }
    Ok(measure::cpu_seconds(nginx.pid())? + measure::used_by_children()?.cpu_seconds - before)
}

pub(super) struct Layer {
    pub(super) file: PathBuf,
    pub(super) digest: String,
    size: u64,
}

impl Layer {
    /// Downloads it, and compares all bytes. Returns the longest time in which none arrived.
    fn download(&self, client: &mut Client) -> std::io::Result<Duration> {
        let (mut left, mut last, mut longest) = (self.size, Instant::now(), Duration::ZERO);
        let mut body = client.get(&format!("/v2/bench/app/blobs/{}", self.digest), self.size)?;
        let mut file = File::open(&self.file)?;
        let (mut got, mut expected) = (vec![0; 64 << 10], vec![0; 64 << 10]);
        while left > 0 {
            let length = body.read(&mut got)?;
            longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
            file.read_exact(&mut expected[..length])?;
            if length == 0 || got[..length] != expected[..length] {
                return Err(std::io::Error::other(format!("the last {left} bytes are missing or wrong")));
            }
            left -= length as u64;
        }
        Ok(longest)
    }
}

/// An image of random layers. Its files are removed when it is dropped.
pub(super) struct Image {
    folder: PathBuf,
    config: Layer,
    layers: Vec<Layer>,
}

impl Image {
    pub(super) fn make(folder: &Path, sizes_mb: &[f64]) -> Result<Self, String> {
        std::fs::create_dir_all(folder).map_err(|error| error.to_string())?;
        let layer = |(position, mb): (usize, &f64)| {
            let (file, size) = (folder.join(position.to_string()), (mb * 1e6) as u64);
            random_file(&file, size)?;
            Ok(Layer { digest: digest_of(&file)?, file, size })
        };
        let layers = sizes_mb.iter().enumerate().map(layer).collect::<Result<_, String>>()?;
        Ok(Self { folder: folder.to_owned(), config: layer((sizes_mb.len(), &0.005))?, layers })
    }

    pub(super) fn bytes(&self) -> f64 {
        self.layers.iter().map(|layer| layer.size as f64).sum()
    }

    /// The seconds of one plain transfer.
    fn transfer(&self, mbit: u32) -> f64 {
        self.bytes() * 8.0 / (f64::from(mbit) * 1e6 * GOODPUT)
    }

    pub(super) fn blobs(&self) -> impl Iterator<Item = &Layer> + Send {
        [&self.config].into_iter().chain(&self.layers)
    }

    pub(super) fn manifest(&self) -> String {
        let descriptor =
            |kind: &str, blob: &Layer| json!({"mediaType": kind, "digest": blob.digest, "size": blob.size});
        let layers =
            self.layers.iter().map(|layer| descriptor("application/vnd.oci.image.layer.v1.tar+gzip", layer));
        json!({
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": descriptor("application/vnd.oci.image.config.v1+json", &self.config),
            "layers": layers.collect::<Vec<_>>(),
        })
        .to_string()
    }

    /// Pushes it to the first host.
    fn push(&self) -> Result<(), String> {
        for Layer { file, digest, .. } in self.blobs() {
            let mut curl = Hosts::within(0, "curl");
            curl.args(["-sSf", "-H", "content-type: application/octet-stream", "--data-binary"]);
            curl.arg(format!("@{}", file.display()))
                .arg(format!("{REPOSITORY}/blobs/uploads/?digest={digest}"));
            driver::run(&mut curl)?;
        }
        let mut curl = Hosts::within(0, "curl");
        curl.args(["-sSf", "-XPUT", "-H", &format!("content-type: {OCI_MANIFEST}"), "-d", &self.manifest()]);
        driver::run(curl.arg(format!("{REPOSITORY}/manifests/v1")))
    }

    /// Pulls it on a host as docker does, and returns the longest standstill of a download.
    fn pull(&self, host: usize) -> Result<Duration, String> {
        let mut curl = Hosts::within(host, "curl");
        driver::run(curl.args(["-sSfo", "/dev/null", &format!("{REPOSITORY}/manifests/v1")]))?;
        let waiting = Mutex::new(self.blobs());
        let next = || waiting.lock().ok()?.next();
        let longest = all_at_once(0..DOWNLOADS, |_| {
            let mut client = Client::on(host).map_err(|error| format!("host {host}: {error}"))?;
            std::iter::from_fn(next).try_fold(Duration::ZERO, |longest, layer| {
                let failed = |error| format!("host {host}, layer {}: {error}", layer.digest);
                Ok(longest.max(layer.download(&mut client).map_err(failed)?))
            })
        });
        longest.into_iter().try_fold(Duration::ZERO, |longest, one| Ok(longest.max(one?)))
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        let _left_to_the_end_of_the_run = std::fs::remove_dir_all(&self.folder);
    }
}

/// What one rollout took.
struct Rollout {
    /// From the end of the push until the last byte of the slowest host.
    seconds: f64,
    /// The same for each host that has not failed.
    pulls: Vec<f64>,
    links: LinkUse,
    /// Of all nodes in this time.
    cpu_seconds: f64,
    /// By the host that got the push, with all headers and retransmissions.
    sent_bytes: f64,
    /// The longest time in which a download got no bytes.
    standstill: Duration,
    /// Pulls. The logs of the nodes are then kept.
    failed: usize,
}

impl Rollout {
    /// `fault` strikes the last quarter of the hosts after a time.
    fn run(
        root: &Path,
        plan: &Plan,
        hosts: &Hosts,
        pullers: Pullers,
        image: &Image,
        fault: Option<(Fault, Duration)>,
    ) -> Result<Self, String> {
        // Otherwise the push would wait while replicas get a head start.
        let at_once = [("DOCKLESS_SWARM_ACKNOWLEDGE", "1")];
        let fleet = Fleet::start(root, &plan.scratch.join("rollout"), hosts.count(), pullers, &at_once)?;
        let nodes = &fleet.nodes;
        let cpu = || nodes.iter().map(|node| measure::cpu_seconds(node.0.id())).sum::<Result<f64, _>>();
        std::thread::sleep(match pullers {
            Pullers::Members if hosts.count() > FULL_MESH_MAX => LARGE_SETTLE,
            Pullers::Members => SETTLE,
            Pullers::Guests | Pullers::Agents => CACHES_SETTLE,
        });
        let sent_before = Hosts::traffic(0)?.1;
        image.push()?;
        let (begun, cpu_before) = (Instant::now(), cpu()?);
        let healthy = hosts.count() - fault.map_or(0, |_| (hosts.count() - 1) / 4);
        let has_ended = AtomicBool::new(false);
        let (pulls, seconds, cpu_after, links) = std::thread::scope(|scope| {
            let links = scope.spawn(|| LinkUse::record(nodes, &has_ended));
            let striking = scope.spawn(|| {
                let Some((fault, after)) = fault else { return Ok(()) };
                std::thread::sleep(after);
                (healthy..hosts.count()).try_for_each(|host| fault.strike(host, &nodes[host]))
            });
            for host in healthy..hosts.count() {
                scope.spawn(move || image.pull(host));
            }
            let pulls =
                all_at_once(1..healthy, |host| Ok((image.pull(host)?, begun.elapsed().as_secs_f64())));
            let (seconds, cpu_after) = (begun.elapsed().as_secs_f64(), cpu());
            has_ended.store(true, Ordering::Relaxed);
            let struck = striking.join().map_err(|_| "a thread panicked".to_owned());
            // That ends the pulls of these hosts.
            for node in &nodes[healthy..] {
                driver::run(Command::new("sh").args(["-c", &format!("kill -KILL {}", node.0.id())]))?;
            }
            struck?.map(|()| (pulls, seconds, cpu_after, links.join().unwrap_or_default()))
        })?;
        let cpu_seconds = cpu_after? - cpu_before;
        let (standstills, times): (Vec<_>, _) = pulls.iter().flatten().copied().unzip();
        let standstill = standstills.into_iter().max().unwrap_or_default();
        let sent_bytes = Hosts::traffic(0)?.1 - sent_before;
        let failures: Vec<String> = pulls.into_iter().filter_map(Result::err).collect();
        fleet.finish(&failures, &plan.scratch)?;
        Ok(Self { seconds, pulls: times, links, cpu_seconds, sent_bytes, standstill, failed: failures.len() })
    }
}

/// Runs `work` for each number in a thread of its own.
pub(super) fn all_at_once<T: Send>(
    numbers: std::ops::Range<usize>,
    work: impl Fn(usize) -> Result<T, String> + Sync,
) -> Vec<Result<T, String>> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = numbers.map(|number| scope.spawn(move || work(number))).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| "a thread panicked")?).collect()
    })
}
