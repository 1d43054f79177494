//! Rows of garbage collection: what a freed blob costs, and what clients feel meanwhile.

use std::path::Path;
use std::time::{Duration, Instant};

use super::servers::{self, Server};
use super::table::{Row, Table};
use super::{Plan, driver, measure};

/// Blobs that are freed.
const BLOBS: u64 = 10_000;

/// Longest wait for the end of a collection.
const COLLECTION_MAX: Duration = Duration::from_secs(300);

/// Bytes of each.
const BLOB_BYTES: u64 = 4096;

/// Seconds of pulls: from before a collection until after it.
const PULL_SECONDS: u64 = 6;

pub(crate) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    let folder = plan.scratch.join("collecting");
    std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
    let mut one = Row::new("collection: a freed blob of one repository", "server CPU us/blob", None);
    let mut many = Row::new("collection: a freed blob of 10000 repositories", "server CPU us/blob", None);
    let mut pulls = Row::new("collection: GET of a 64 KiB blob meanwhile, p99 of 8 clients", "ms", None);
    for round in 0..plan.rounds {
        for (row, repository) in [(&mut one, "loose/all"), (&mut many, "loose/{i}")] {
            let data = folder.join(format!("{round}-{}", repository.len()));
            let node = with_unused_blobs(root, &folder, &data, repository)?;
            let cpu = measure::cpu_seconds(node.pid())?;
            wait_until_freed(&node)?;
            row.add("dockless", (measure::cpu_seconds(node.pid())? - cpu) * 1e6 / BLOBS as f64);
        }
        let node = with_unused_blobs(root, &folder, &folder.join(format!("{round}-pulls")), "loose/{i}")?;
        pulls.add("dockless", p99_of_pulls(root, &node)?);
        wait_until_freed(&node)?;
        pulls.add("dockless alone", p99_of_pulls(root, &node)?);
    }
    [one, many, pulls].into_iter().for_each(|row| table.push(row));
    Ok(())
}

/// A node that has just started, and frees [`BLOBS`] blobs within the next seconds. `repository` may have `{i}` in it.
fn with_unused_blobs(root: &Path, folder: &Path, data: &Path, repository: &str) -> Result<Server, String> {
    let node = servers::dockless(root, data)?;
    let words = |work: &str, further: &[String]| {
        let first = [work.to_owned(), format!("to={}", node.address)];
        [&first[..], further].concat()
    };
    let kept = ["repository=kept".to_owned(), "count=1".to_owned(), "layer_bytes=65536".to_owned()];
    driver::load(root, &words("put-manifests", &kept))?;
    let unused = [
        format!("repository={repository}"),
        "connections=64".to_owned(),
        format!("count={BLOBS}"),
        format!("size={BLOB_BYTES}"),
    ];
    driver::load(root, &words("push-blobs", &unused))?;
    node.kill();
    let config = folder.join("short-grace.toml");
    std::fs::write(&config, "[gc]\ngrace = '1s'\n").map_err(|error| error.to_string())?;
    servers::dockless_with(root, data, &["--config", &config.display().to_string()])
}

fn wait_until_freed(node: &Server) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let page = servers::page(node.address, "/metrics").map_err(|error| error.to_string())?;
        let freed = page.lines().find_map(|line| line.strip_prefix("dockless_gc_freed_bytes_total "));
        let freed: f64 =
            freed.and_then(|figure| figure.trim().parse().ok()).ok_or("no metric of freed bytes")?;
        if freed >= (BLOBS * BLOB_BYTES) as f64 {
            return Ok(());
        }
        if begun.elapsed() > COLLECTION_MAX {
            return Err(format!("the collector freed {freed} bytes only"));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Milliseconds within which 99 of 100 pulls end.
fn p99_of_pulls(root: &Path, node: &Server) -> Result<f64, String> {
    let manifest = servers::page(node.address, "/v2/kept/manifests/t0").map_err(|error| error.to_string())?;
    let layer = manifest.rsplit("\"digest\":\"").next().and_then(|rest| rest.split('"').next());
    let words = [
        "get".to_owned(),
        format!("to={}", node.address),
        format!("path=/v2/kept/blobs/{}", layer.ok_or("a manifest without a layer")?),
        "connections=8".to_owned(),
        format!("seconds={PULL_SECONDS}"),
    ];
    let p99_us = driver::load(root, &words)?["p99_us"].as_f64().ok_or("no p99 in the report")?;
    Ok(p99_us / 1000.0)
}
