//! Rows of packed layers: the disk that thirty releases of a service take, and the pulls of an old one.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::deltas::{EMPTY, GO_PROGRAM, Layer};
use super::servers::Server;
use super::table::{Row, Rule, Table};
use super::{OCI_MANIFEST, Plan, driver, measure, servers};

const PEER: &str = "distribution 3.1.2";

const RELEASES: usize = 30;

/// For each service, the versions of its framework, and a script that installs the one in `$version` into `root`.
const SERVICES: [(&str, &str, &str); 2] = [
    (
        "Python",
        "4.2 4.2.{1..16} 5.0 5.0.{1..8} 5.1 5.1.{1..3}",
        "pip install -q --no-compile --target root Django==$version requests cryptography pillow psycopg2-binary",
    ),
    (
        "Node",
        "4.{0..29}.0",
        "npm install --silent --no-audit --prefix root fastify@$version typescript@5.4.5 pg@8.11.5 lodash@4.17.21",
    ),
];

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    for (service, versions, install) in SERVICES {
        if plan.only.has(&format!("packed: {service}")) {
            let layers = releases(&root.join("target/bench/releases").join(service), versions, install)?;
            service_rows(root, plan, table, service, &layers)?;
        }
    }
    Ok(())
}

/// Builds a layer for each version, unless `folder` has it from an earlier run.
fn releases(folder: &Path, versions: &str, install: &str) -> Result<Vec<Layer>, String> {
    std::fs::create_dir_all(folder).map_err(|error| error.to_string())?;
    std::fs::write(folder.join("main.go"), GO_PROGRAM).map_err(|error| error.to_string())?;
    let script = format!(
        "set -eo pipefail; go build -o pack main.go; number=0
         for version in {versions}; do
           if [ ! -f $number.gz ]; then
             rm -rf root; mkdir root; {install}
             tar -C root --sort=name -c . | ./pack >new; mv new $number.gz
           fi
           number=$((number + 1))
         done"
    );
    driver::run(Command::new("bash").args(["-c", &script]).current_dir(folder))?;
    (0..RELEASES).map(|number| Layer::of(folder.join(format!("{number}.gz")))).collect()
}

fn service_rows(
    root: &Path,
    plan: &Plan,
    table: &mut Table,
    service: &str,
    layers: &[Layer],
) -> Result<(), String> {
    let name =
        format!("packed: {service}, {RELEASES} releases of {} MB", layers[RELEASES - 1].bytes / 1_000_000);
    let row = |what: &str, unit, target| Row::new(&format!("{name}, {what}"), unit, target);
    let mut disk =
        row("disk", "MiB", Some(("<= 1/6 x distribution 3.1.2", Rule::MostTimes(1.0 / 6.0, PEER))));
    let mut cpu = row("CPU of packing", "s/GiB", None);
    let mut first_byte = row("first byte of an old layer", "ms", Some(("<= 100 ms", Rule::Most(100.0))));
    let mut old = row("pull of an old layer", "MB/s", Some((">= 100 MB/s", Rule::Least(100.0))));
    let mut newest = row("pull of the newest layer", "MB/s", None);
    for round in 0..plan.rounds {
        let folder = plan.scratch.join(format!("{service}-{round}"));
        let peer = servers::distribution_3(root, &folder)?;
        push_all(root, &folder, &peer, layers)?;
        let (node, cpu_seconds) = packed_node(root, &folder, layers)?;
        let whole_bytes: u64 = layers.iter().map(|layer| layer.bytes).sum();
        cpu.add("dockless", cpu_seconds / whole_bytes as f64 * f64::from(1 << 30));
        let mut packed = Vec::new();
        for layer in layers {
            let hex = layer.digest.trim_start_matches("sha256:");
            if node.data.join("store/packed").join(&hex[..2]).join(hex).exists() {
                packed.push(layer);
            }
        }
        let old_layer =
            packed.get(packed.len() * (round + 1) / (plan.rounds + 1)).ok_or("no layer was packed")?;
        for server in measure::in_turns(round, &[node, peer]) {
            disk.add(server.name, disk_mib(&server.data)?);
            let (seconds, rate) = pull(server, old_layer)?;
            first_byte.add(server.name, seconds * 1_000.0);
            old.add(server.name, rate);
            newest.add(server.name, pull(server, &layers[RELEASES - 1])?.1);
        }
    }
    [disk, cpu, first_byte, old, newest].into_iter().for_each(|row| table.push(row));
    Ok(())
}

/// A node that got all releases and has then packed them, and the CPU seconds of packing.
fn packed_node(root: &Path, folder: &Path, layers: &[Layer]) -> Result<(Server, f64), String> {
    let data = folder.join("dockless");
    push_all(root, folder, &servers::dockless(root, &data)?, layers)?;
    let config = folder.join("dockless.toml");
    std::fs::write(&config, "storage.pack_after = '1s'\n").map_err(|error| error.to_string())?;
    std::thread::sleep(Duration::from_secs(2));
    let node = servers::dockless_with(root, &data, &["--config", &config.display().to_string()])?;
    let before = measure::cpu_seconds(node.pid())?;
    let mut collect = Command::new(driver::program(root, "dockless"));
    driver::run(collect.args(["gc", "--now", "--data"]).arg(&data).stdout(Stdio::null()))?;
    let cpu_seconds = measure::cpu_seconds(node.pid())? - before;
    Ok((node, cpu_seconds))
}

fn push_all(root: &Path, folder: &Path, server: &Server, layers: &[Layer]) -> Result<(), String> {
    let config = folder.join("config");
    std::fs::write(&config, "{}").map_err(|error| error.to_string())?;
    driver::push_file(root, server.address, &config, EMPTY, "put")?;
    for (number, layer) in layers.iter().enumerate() {
        driver::push_file(root, server.address, &layer.file, &layer.digest, "put")?;
        let mut put = Command::new("curl");
        put.args(["-sSf", "-XPUT", "-H", &format!("content-type: {OCI_MANIFEST}")]);
        put.args(["-d", &layer.manifest().to_string()]);
        driver::run(put.arg(format!("http://{}/v2/bench/app/manifests/v{number}", server.address)))?;
    }
    Ok(())
}

/// The seconds until the first byte of a layer, and the rate of the whole pull in MB/s.
fn pull(server: &Server, layer: &Layer) -> Result<(f64, f64), String> {
    let curl = |arguments: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "-o", "/dev/null", "-w", "%{time_total}"]).args(arguments);
        first_number(curl.arg(format!("http://{}/v2/bench/app/blobs/{}", server.address, layer.digest)))
    };
    // The headers of a response may come before its first byte, so that byte is asked for alone.
    Ok((curl(&["--range", "0-0"])?, layer.bytes as f64 / 1e6 / curl(&[])?))
}

fn disk_mib(directory: &Path) -> Result<f64, String> {
    Ok(first_number(Command::new("du").arg("-sk").arg(directory))? / 1024.0)
}

fn first_number(command: &mut Command) -> Result<f64, String> {
    let output = command.stderr(Stdio::inherit()).output().map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout);
    match text.split_whitespace().next().map(str::parse) {
        Some(Ok(number)) if output.status.success() => Ok(number),
        _ => Err(format!("{command:?}: {}, {text}", output.status)),
    }
}
