//! The rows of one client that uses up what it can, while another one pulls and pushes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use super::connections::split;
use super::holders::{Holder, Node};
use super::table::{Row, Rule, Table};
use super::{Plan, driver, measure};

/// What the first client does, and the words of its generator.
const WAYS: [(&str, &str); 3] = [
    (
        "5000 abandoned uploads",
        "kind=kept method=POST path=/v2/other/blobs/uploads/ connections=4 repeat=1250",
    ),
    ("more idle connections than fit", "kind=idle connections=19400"),
    (
        "200 slow readers of a 4 MB manifest",
        "kind=slow path=/v2/other/manifests/large connections=200 repeat=3",
    ),
];

const ALONE: &str = "dockless alone";
const MEMORY_MIB_MAX: f64 = 256.0;

pub(super) fn rows(root: &Path, plan: &Plan, table: &mut Table) -> Result<(), String> {
    for (way, words) in WAYS {
        let node = Node::start(root, &plan.scratch.join("misused"))?;
        let to = node.address();
        driver::load(root, &split(&format!("put-manifests to={to} count=1 layers=4 layer_bytes=1048576")))?;
        push_large_manifest(&node).map_err(|error| format!("pushing a large manifest: {error}"))?;
        let name = format!("connections: beside {way}");
        let bar = Some(("<= 2 x alone", Rule::MostTimes(2.0, ALONE)));
        let mut rows = ["pull", "push"].map(|what| Row::new(&format!("{name}, p99 of a {what}"), "ms", bar));
        let mut measure = |server, seed: u64| {
            let pull = format!("pull to={to} connections=4 seconds={}", plan.seconds);
            let push = format!("push-blobs to={to} connections=4 count=1000 seed={seed}");
            rows.iter_mut().zip([pull, push]).try_for_each(|(row, words)| {
                let late = driver::load(root, &split(&words))?["p99_us"].as_f64();
                late.map(|late| row.add(server, late / 1000.0)).ok_or(format!("{words}: no p99"))
            })
        };
        measure(ALONE, 1)?;
        let holders = Holder::start_all(root, &[split(&format!("hold to={to} {words}"))])?;
        node.settle(|_| true)?;
        measure("dockless", 2)?;
        drop(holders);
        rows.into_iter().for_each(|row| table.push(row));
        let bar = Some((format!("<= {MEMORY_MIB_MAX} MiB"), Rule::Most(MEMORY_MIB_MAX)));
        let peak = measure::status_number(node.pid(), "VmHWM")? / 1024.0;
        table.push(Row::of(&format!("{name}, most memory"), "MiB", bar, peak));
    }
    Ok(())
}

fn push_large_manifest(node: &Node) -> std::io::Result<()> {
    let kind = "application/vnd.oci.image.index.v1+json";
    let annotations = serde_json::json!({ "notes": "x".repeat(4_000_000) });
    let body = serde_json::json!({ "schemaVersion": 2, "mediaType": kind, "manifests": [], "annotations": annotations });
    let (mut stream, body, mut status) = (TcpStream::connect(node.address())?, body.to_string(), [0; 12]);
    let head = format!("host: bench\r\ncontent-type: {kind}\r\ncontent-length: {}", body.len());
    stream.write_all(format!("PUT /v2/other/manifests/large HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())?;
    stream.read_exact(&mut status)?;
    if status.ends_with(b"201") {
        Ok(())
    } else {
        Err(std::io::Error::other(String::from_utf8_lossy(&status)))
    }
}
