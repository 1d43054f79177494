//! Rows of swarms: what another node has, brought to a client.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::hosts::{Hosts, Node, TOKEN};
use super::seed::{digest_of, random_file};
use super::servers::Server;
use super::table::{Row, Table};
use super::{OCI_MANIFEST, Plan, driver, measure, servers};

/// MB of the one layer of the image.
const LAYER_MIB: u64 = 477;

/// MiB of the blob that many clients want at once.
const SMALL_MIB: u64 = 16;

/// The rate of each host's link, both ways.
const LINK_MBIT: u32 = 100;

/// A pull that takes longer fails, so that it does not stop the whole run. The slowest one needs 90 seconds at best.
const PULL_SECONDS_MAX: u32 = 300;

/// Clients that want the same blob of another node at once.
const AT_ONCE: u64 = 1_000;

/// Other nodes beside an idle one.
const IDLE_WITH: u16 = 8;

/// How long the nodes get to know each other, and how long the idle one is watched.
const SETTLE: Duration = Duration::from_secs(60);
const WATCHED: Duration = Duration::from_secs(60);

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let folder = plan.scratch.join("swarm");
    std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
    if plan.only.has_like("swarm: 1 MB layer")
        || plan.only.has_like("swarm: 1 parallel")
        || plan.only.has("swarm: the same")
    {
        let file = folder.join("layer");
        random_file(&file, LAYER_MIB << 20)?;
        one_pair(root, plan, &folder, (&file, &digest_of(&file)?), table)?;
    }
    if plan.only.has("swarm: idle") {
        (0..plan.rounds).try_for_each(|round| idle(root, &folder.join(format!("idle{round}")), table))?;
    }
    Ok(())
}

/// What a node costs that does nothing but know others.
fn idle(root: &Path, data: &Path, table: &mut Table) -> Result<(), String> {
    let _hosts = Hosts::make(2, LINK_MBIT)?;
    let watched = Node::start(root, 0, 5000, &data.join("0"))?;
    // All others share the second host, each with ports of its own.
    let ports = (0..IDLE_WITH).map(|other| 5000 + 2 * other);
    let nodes: Result<Vec<_>, _> =
        ports.map(|port| Node::start(root, 1, port, &data.join(port.to_string()))).collect();
    let _nodes = nodes?;
    std::thread::sleep(SETTLE);
    let pid = watched.0.id();
    let traffic = || Hosts::traffic(0).map(|(received, sent)| received + sent);
    let (bytes, cpu) = (traffic()?, measure::cpu_seconds(pid)?);
    std::thread::sleep(WATCHED);
    let seconds = WATCHED.as_secs_f64();
    let bytes = (traffic()? - bytes) / seconds;
    let cpu = (measure::cpu_seconds(pid)? - cpu) / seconds * 100.0;
    let megabytes = |field| measure::status_number(pid, field).map(|kib| kib * 1024.0 / 1e6);
    for (what, unit, figure) in [
        ("memory", "MB resident", megabytes("VmRSS")?),
        ("memory without the pages of the binary", "MB resident", megabytes("RssAnon")?),
        ("traffic both ways", "bytes/s", bytes),
        ("CPU", "% of a core", cpu),
    ] {
        table.push(Row::of(&format!("swarm: idle node with {IDLE_WITH} others, {what}"), unit, None, figure));
    }
    Ok(())
}

/// A manifest of one layer without a config of its own.
fn manifest(file: &Path, digest: &str) -> Result<String, String> {
    let size = std::fs::metadata(file).map_err(|error| error.to_string())?.len();
    Ok(format!(
        "{{\"schemaVersion\":2,\"mediaType\":\"application/vnd.oci.image.manifest.v1+json\",\"config\":{{\"mediaType\":\
         \"application/vnd.oci.image.layer.v1.tar\",\"digest\":\"{digest}\",\"size\":{size}}},\"layers\":[]}}"
    ))
}

/// `curl` from the manifest to the last byte of the layer, whose checksum is made as well.
/// All clients share the cores, so it is made with `openssl`: `sha256sum` needs about four times as long.
fn pull_words(base: &str, digest: &str) -> String {
    format!(
        "set -e; curl -ksSfo /dev/null -H 'accept: {OCI_MANIFEST}' {base}/v2/bench/app/manifests/v1; \
         got=$(curl -ksSfm {PULL_SECONDS_MAX} {base}/v2/bench/app/blobs/{digest} | openssl dgst -sha256 -r | cut -c1-64); \
         test sha256:$got = {digest} || {{ echo \"the received bytes have the digest $got\" >&2; exit 1; }}"
    )
}

/// Pushes an image of one layer.
pub(super) fn push_image(
    root: &Path,
    server: &Server,
    (file, digest): (&Path, &str),
    tag: &str,
) -> Result<(), String> {
    driver::push_file(root, server.address, file, digest, "put")?;
    let put = format!(
        "curl -sf -XPUT -H 'content-type: {OCI_MANIFEST}' -d '{}' http://{}/v2/bench/app/manifests/{tag}",
        manifest(file, digest)?,
        server.address
    );
    driver::run(Command::new("sh").args(["-c", &put]))
}

/// One pair of nodes without a limit between them, beside Debian's registry over HTTPS; then many clients of one blob.
fn one_pair(
    root: &Path,
    plan: &Plan,
    folder: &Path,
    (file, digest): (&Path, &str),
    table: &mut Table,
) -> Result<(), String> {
    let mut time = Row::new("swarm: 500 MB layer of another node, to the last byte", "s", None);
    let mut many =
        Row::new("swarm: 1000 parallel GETs of a 16 MiB blob of another node, GB/s to clients", "GB/s", None);
    let mut memory = Row::new("swarm: the same, most memory of the node", "MiB", None);
    let small = folder.join("small");
    random_file(&small, SMALL_MIB << 20)?;
    let small_digest = digest_of(&small)?;
    let certificate = folder.join("tls.pem");
    let key = folder.join("tls.key");
    driver::run(Command::new("openssl").stderr(Stdio::null()).args([
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-days",
        "2",
        "-subj",
        "/CN=localhost",
        "-keyout",
        &key.display().to_string(),
        "-out",
        &certificate.display().to_string(),
    ]))?;
    let registry = servers::docker_registry_with_tls(folder, &certificate, &key)?;
    driver::run(Command::new("sh").args(["-c", &push_to_secure(registry.address.port(), (file, digest))?]))?;
    for round in 0..plan.rounds {
        let ports =
            [20_501 + u16::try_from(round).unwrap_or(0) * 2, 20_502 + u16::try_from(round).unwrap_or(0) * 2];
        let node = |number: usize| {
            let data = folder.join(format!("pair{round}-{number}"));
            let known = if number == 0 { String::new() } else { format!("127.0.0.1:{}", ports[0]) };
            let config = folder.join(format!("pair{number}.toml"));
            let text = format!(
                "[swarm]\ntoken = '{}'\nlisten = ['127.0.0.1:{}']\nmdns = false\ncopies = 1\n",
                format_args!("{TOKEN}@{known}"),
                ports[number]
            );
            std::fs::write(&config, text).map_err(|error| error.to_string())?;
            servers::dockless_with(root, &data, &["--config", &config.display().to_string()])
        };
        let (holder, puller) = (node(0)?, node(1)?);
        push_image(root, &holder, (file, digest), "v1")?;
        push_image(root, &holder, (&small, &small_digest), "small")?;
        std::thread::sleep(Duration::from_secs(2));
        let begun = Instant::now();
        let base = format!("http://{}", puller.address);
        driver::run(Command::new("sh").args(["-c", &pull_words(&base, digest)]))?;
        time.add("dockless", begun.elapsed().as_secs_f64());
        let begun = Instant::now();
        let base = format!("https://localhost:{}", registry.address.port());
        driver::run(Command::new("sh").args(["-c", &pull_words(&base, digest)]))?;
        time.add("docker-registry 2.8", begun.elapsed().as_secs_f64());
        // A node that has nothing yet, and a thousand clients.
        drop(puller);
        std::fs::remove_dir_all(folder.join(format!("pair{round}-1"))).map_err(|error| error.to_string())?;
        let puller = node(1)?;
        std::thread::sleep(Duration::from_secs(2));
        let page = servers::page(puller.address, "/v2/bench/app/manifests/small")
            .map_err(|error| error.to_string())?;
        if !page.starts_with("HTTP/1.1 200") {
            return Err(format!("the manifest of the other node: {page}"));
        }
        let words = [
            "get".to_owned(),
            format!("to={}", puller.address),
            format!("path=/v2/bench/app/blobs/{small_digest}"),
            format!("connections={AT_ONCE}"),
            format!("count={AT_ONCE}"),
            "seconds=600".to_owned(),
        ];
        let begun = Instant::now();
        let answer = driver::load(root, &words)?;
        let bytes = answer["bytes"].as_f64().unwrap_or(0.0);
        many.add("dockless", bytes / 1e9 / begun.elapsed().as_secs_f64());
        memory.add("dockless", measure::status_number(puller.pid(), "VmHWM")? / 1024.0);
    }
    [time, many, memory].into_iter().for_each(|row| table.push(row));
    Ok(())
}

fn push_to_secure(port: u16, (file, digest): (&Path, &str)) -> Result<String, String> {
    let base = format!("https://localhost:{port}/v2/bench/app");
    Ok(format!(
        "set -e; at=$(curl -ksfi -XPOST {base}/blobs/uploads/ | tr -d '\\r' | sed -n 's/^[Ll]ocation: //p'); \
         curl -ksf -XPUT -H 'content-type: application/octet-stream' --data-binary @{} \"$at&digest={digest}\"; \
         curl -ksf -XPUT -H 'content-type: {OCI_MANIFEST}' -d '{}' {base}/manifests/v1",
        file.display(),
        manifest(file, digest)?
    ))
}

/// Pushes an image of one layer to the registry on port 5000 of the first host.
pub(super) fn push_to_host(root: &Path, (file, digest): (&Path, &str)) -> Result<(), String> {
    let mut load = Hosts::within(0, &driver::program(root, "examples/dockless-load").display().to_string());
    load.args(["push-file", "to=127.0.0.1:5000", "way=mono"]);
    load.arg(format!("path={}", file.display())).arg(format!("digest={digest}")).stdout(Stdio::null());
    driver::run(&mut load)?;
    let put = format!(
        "curl -sf -XPUT -H 'content-type: {OCI_MANIFEST}' -d '{}' http://127.0.0.1:5000/v2/bench/app/manifests/v1",
        manifest(file, digest)?
    );
    driver::run(Hosts::within(0, "sh").args(["-c", &put]))
}

/// All hosts but the first pull the image from the registry at `base`. Returns the seconds until the last byte of the
/// slowest, or the error of each client that failed.
pub(super) fn pull_at_once(pullers: usize, base: &str, digest: &str) -> Result<f64, String> {
    let begun = Instant::now();
    let pull = |host| {
        Hosts::within(host, "sh").args(["-c", &pull_words(base, digest)]).stderr(Stdio::piped()).spawn()
    };
    let pulls: Result<Vec<Child>, _> = (1..=pullers).map(pull).collect();
    let mut failures = Vec::new();
    for (host, pull) in (1..).zip(pulls.map_err(|error| error.to_string())?) {
        let output = pull.wait_with_output().map_err(|error| error.to_string())?;
        if !output.status.success() {
            failures.push(format!("host {host}: {}", String::from_utf8_lossy(&output.stderr).trim()));
        }
    }
    if failures.is_empty() { Ok(begun.elapsed().as_secs_f64()) } else { Err(failures.join("\n")) }
}
