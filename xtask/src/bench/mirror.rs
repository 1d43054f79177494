//! Rows of mirrors: an image of another registry, pulled through this one and through the pull-through mode of others.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::seed::{digest_of, random_file};
use super::servers::{self, Server};
use super::swarm::push_image;
use super::table::{Row, Rule, Table};
use super::{OCI_MANIFEST, Plan, driver, measure};

/// MiB of the layer that one client pulls.
const LAYER_MIB: u64 = 256;

/// MiB of the blob that many clients want at once.
const SMALL_MIB: u64 = 64;

/// Clients that want the same blob at once.
const AT_ONCE: u64 = 50;

/// The pause before the second pull. Some mirrors store a layer with a download of their own, after they have served it.
const STORED_WITHIN: Duration = Duration::from_secs(5);

/// A pull-through registry in front of `upstream`, with nothing stored yet, and the repository that leads there.
type Start = fn(&Path, &Path, &Server) -> Result<(Server, &'static str), String>;

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let folder = plan.scratch.join("mirror");
    std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
    let upstream = servers::docker_registry(&folder)?;
    let mut digests = Vec::new();
    for (name, mib) in [("layer", LAYER_MIB), ("small", SMALL_MIB)] {
        let file = folder.join(name);
        random_file(&file, mib << 20)?;
        let digest = digest_of(&file)?;
        // A mirror passes on a layer while it arrives only if a manifest states its size.
        push_image(root, &upstream, (&file, &digest), name)?;
        digests.push(digest);
    }
    let mut rows = Rows::new();
    let starts: [Start; 3] = [ours, distribution, docker_registry];
    for round in 0..plan.rounds {
        let base = format!("http://{}/v2/bench/app", upstream.address);
        let [first_byte, whole] = pull(&base, &digests[0])?;
        rows.first_byte.add("floor", first_byte * 1000.0);
        rows.first.add("floor", whole);
        for (number, start) in starts.iter().enumerate() {
            let fresh = |part: &str| folder.join(format!("{part}{round}-{number}"));
            rows.one_client(start(root, &fresh("one"), &upstream)?, &upstream, &digests[0])?;
            rows.many_clients(root, start(root, &fresh("many"), &upstream)?, &upstream, &digests[1])?;
        }
    }
    let Rows { first_byte, first, second, many, bytes, memory } = rows;
    [first_byte, first, second, many, bytes, memory].into_iter().for_each(|row| table.push(row));
    Ok(())
}

fn ours(root: &Path, data: &Path, upstream: &Server) -> Result<(Server, &'static str), String> {
    let upstream = format!("hub=http://{}", upstream.address);
    Ok((servers::dockless_with(root, data, &["--upstream", &upstream])?, "hub/bench/app"))
}

fn distribution(root: &Path, data: &Path, upstream: &Server) -> Result<(Server, &'static str), String> {
    Ok((servers::distribution_before(root, data, upstream)?, "bench/app"))
}

fn docker_registry(_: &Path, data: &Path, upstream: &Server) -> Result<(Server, &'static str), String> {
    Ok((servers::docker_registry_before(data, upstream)?, "bench/app"))
}

struct Rows {
    first_byte: Row,
    first: Row,
    second: Row,
    many: Row,
    bytes: Row,
    memory: Row,
}

impl Rows {
    fn new() -> Self {
        let floor = ("<= 1.2 x floor", Rule::MostTimes(1.2, "floor"));
        let each = ("<= 1.0 x each other", Rule::MostTimesEach(1.0));
        let copies = ("<= 1.1 copies", Rule::Most(1.1));
        let many = format!("mirror: {SMALL_MIB} MiB blob, {AT_ONCE} first pulls at once");
        Self {
            first_byte: Row::new("mirror: first pull of a 256 MiB layer, first byte", "ms", Some(floor)),
            first: Row::new("mirror: first pull of a 256 MiB layer", "s", Some(floor)),
            second: Row::new("mirror: second pull of a 256 MiB layer", "s", Some(each)),
            many: Row::new(&many, "s", Some(each)),
            bytes: Row::new(&format!("{many}, sent by the upstream"), "copies", Some(copies)),
            memory: Row::new(&format!("{many}, most memory of the mirror"), "MiB", None),
        }
    }

    fn one_client(
        &mut self,
        (mirror, repository): (Server, &'static str),
        upstream: &Server,
        digest: &str,
    ) -> Result<(), String> {
        let base = format!("http://{}/v2/{repository}", mirror.address);
        let [first_byte, first] = pull(&base, digest)?;
        self.first_byte.add(mirror.name, first_byte * 1000.0);
        self.first.add(mirror.name, first);
        std::thread::sleep(STORED_WITHIN);
        let before = measure::written_by_calls(upstream.pid())?;
        let [_, second] = pull(&base, digest)?;
        let sent = measure::written_by_calls(upstream.pid())? - before;
        if sent > (LAYER_MIB << 19) as f64 {
            return Err(format!("{} fetched the layer again for the second pull", mirror.name));
        }
        self.second.add(mirror.name, second);
        Ok(())
    }

    fn many_clients(
        &mut self,
        root: &Path,
        (mirror, repository): (Server, &'static str),
        upstream: &Server,
        digest: &str,
    ) -> Result<(), String> {
        let words = [
            "get".to_owned(),
            format!("to={}", mirror.address),
            format!("path=/v2/{repository}/blobs/{digest}"),
            format!("connections={AT_ONCE}"),
            format!("count={AT_ONCE}"),
            "seconds=600".to_owned(),
        ];
        let manifest = format!("http://{}/v2/{repository}/manifests/small", mirror.address);
        let accept = format!("accept: {OCI_MANIFEST}");
        driver::run(Command::new("curl").args(["-sfo", "/dev/null", "-H", &accept, &manifest]))?;
        let before = measure::written_by_calls(upstream.pid())?;
        let begun = Instant::now();
        driver::load(root, &words)?;
        self.many.add(mirror.name, begun.elapsed().as_secs_f64());
        let sent = measure::written_by_calls(upstream.pid())? - before;
        self.bytes.add(mirror.name, sent / (SMALL_MIB << 20) as f64);
        self.memory.add(mirror.name, measure::status_number(mirror.pid(), "VmHWM")? / 1024.0);
        Ok(())
    }
}

/// The manifest, then the layer with its checksum: seconds to the first byte of the layer and to the last.
fn pull(base: &str, digest: &str) -> Result<[f64; 2], String> {
    let script = format!(
        "set -e; curl -sfo /dev/null -H 'accept: {OCI_MANIFEST}' {base}/manifests/layer; exec 3>&1; \
         sum=$(curl -sf -w '%{{stderr}}%{{time_starttransfer}}' {base}/blobs/{digest} 2>&3 | sha256sum | cut -c1-64); \
         test \"$sum\" = {}",
        digest.trim_start_matches("sha256:")
    );
    let begun = Instant::now();
    let output = Command::new("bash")
        .args(["-o", "pipefail", "-c", &script])
        .output()
        .map_err(|error| error.to_string())?;
    let whole = begun.elapsed().as_secs_f64();
    let text = String::from_utf8_lossy(&output.stdout);
    let first_byte = text.trim().parse().map_err(|_| format!("{base}: {}: {text:?}", output.status))?;
    if output.status.success() { Ok([first_byte, whole]) } else { Err(format!("{base}: {}", output.status)) }
}
