//! Programs that examine images, and what becomes of their results.
#![expect(clippy::disallowed_methods, reason = "writes the configuration of a node")]

mod policy;
mod results;
mod search;

use std::fs;
use std::sync::Arc;

use dockless_oci::{Algorithm, media_type};
use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::machine::{Kind, group_of};
use dockless_testkit::process::Options;
use dockless_testkit::wait::eventually;
use dockless_testkit::{Content, Image, ImageBuilder, Machine, Process};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Passes for `team/good` alone, if the image lies there as an OCI layout.
const CONFIG: &str = r#"
[[scan]]
name = "names"
repositories = "team/**"
command = ["sh", "-c", "cat {directory}/oci-layout && test $DOCKLESS_SCAN_REPOSITORY = team/good"]
"#;

/// Waits for the results of an image.
async fn results(node: &Process, image: &str) -> Vec<Value> {
    eventually(async || {
        let shown = on(&node.data(), &["inspect", image, "--json"]).expect(0).json();
        let results = shown["referrers"].as_array().unwrap();
        if results.is_empty() { Err(format!("{image} was not scanned")) } else { Ok(results.clone()) }
    })
    .await
}

/// What the program printed.
async fn printed(node: &Process, repository: &str, result: &Value) -> String {
    let client = node.client();
    let manifest = format!("/v2/{repository}/manifests/{}", result["digest"].as_str().unwrap());
    let manifest = client.get(&manifest).send().await.expect(200).json();
    let digest = manifest["layers"][0]["digest"].as_str().unwrap();
    let blob = client.get(&format!("/v2/{repository}/blobs/{digest}")).send().await.expect(200);
    String::from_utf8(blob.body.to_vec()).unwrap()
}

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).build()
}

/// A scan whose program is the script in the image's only layer, so that each image chooses its result.
const SCRIPTED: &str = r#"
[[scan]]
name = "packages"
repositories = "**"
command = ["sh", "-c", "exec sh $(grep -l '^#script' blobs/sha256/*)"]
"#;

/// An image for [`SCRIPTED`].
fn scripted(script: &str) -> ImageBuilder {
    let layer = Content::new(Algorithm::Sha256, media_type::OCI_LAYER, format!("#script\n{script}\n"));
    ImageBuilder::new(1).with_layers(vec![layer])
}

/// A script that prints a report of Trivy. Each finding is an id, a severity and the fixed version.
fn trivy(findings: &[(&str, &str, &str)]) -> String {
    let entry = |(id, severity, fixed): &(&str, &str, &str)| json!({ "VulnerabilityID": id, "Severity": severity, "PkgName": "zlib", "InstalledVersion": "1.0", "FixedVersion": fixed });
    let results =
        json!([{ "Target": "debian", "Vulnerabilities": findings.iter().map(entry).collect::<Vec<_>>() }]);
    format!("echo '{}'", json!({ "SchemaVersion": 2, "ArtifactName": "image", "Results": results }))
}

fn start(configuration: &str) -> Process {
    start_in(Arc::new(tempfile::tempdir().unwrap()), configuration)
}

fn start_in(directory: Arc<TempDir>, configuration: &str) -> Process {
    fs::write(directory.path().join("node.toml"), configuration).unwrap();
    let arguments = vec!["--config".to_owned(), "node.toml".to_owned()];
    Process::start_in(directory, &Options { arguments, ..Options::default() })
}

async fn push(node: &Process, name: &str, image: ImageBuilder) -> Image {
    let ((repository, tag), image) = (name.split_once(':').unwrap(), image.build());
    node.client().push_image(repository, Some(tag), &image).await;
    image
}

/// Runs `dockless scan`, and waits for the scans.
fn scan(node: &Process, words: &str) -> CommandResult {
    on(
        &node.data(),
        &["scan", "--wait", "--timeout=60s"].into_iter().chain(words.split(' ')).collect::<Vec<_>>(),
    )
}

#[tokio::test]
async fn each_pushed_image_gets_the_result_of_the_program() {
    let node = start(CONFIG);
    node.client().push_image("other/app", Some("1"), &image(1)).await;
    node.client().push_image("team/good", Some("1"), &image(2)).await;
    node.client().push_image("team/bad", Some("1"), &image(3)).await;
    let bad = results(&node, "team/bad:1").await;
    let good = results(&node, "team/good:1").await;
    assert_eq!((&good[0]["scan"], good.len()), (&"names: passed".into(), 1));
    assert_eq!((&bad[0]["scan"], bad.len()), (&"names: failed".into(), 1));
    assert!(printed(&node, "team/good", &good[0]).await.contains("imageLayoutVersion"));
    // The scan of the last push has ended, so the first one was left out.
    let other = on(&node.data(), &["inspect", "other/app:1", "--json"]).expect(0).json();
    assert_eq!(other["referrers"], Value::Array(Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_of_a_cluster_scans_for_all() {
    let machines = group_of(Kind::Cluster, [CONFIG; 2]).await;
    let nodes = machines.each_ref().map(Machine::process);
    nodes[1].client().push_image("team/good", Some("1"), &image(1)).await;
    for node in nodes {
        let found = results(node, "team/good:1").await;
        assert_eq!((&found[0]["scan"], found.len()), (&"names: passed".into(), 1));
    }
    let before = scan(nodes[1], "team/good:1 --json").expect(0).json()["scans"][0].take();
    on(&nodes[0].data(), &["cluster", "rotate"]).expect(0);
    assert_eq!(scan(nodes[1], "team/good:1 --json").expect(0).json()["scans"][0], before);
    let after = scan(nodes[1], "team/good:1 --again --json").expect(0).json()["scans"][0].take();
    assert!(after["result"]["at_ms"].as_u64() > before["result"]["at_ms"].as_u64(), "a follower's request");
}

#[tokio::test]
async fn a_result_is_no_push_for_the_activity_or_a_webhook() {
    let receiver = crate::webhooks::Receiver::start().await;
    let hook = format!("[[webhook]]\nurl = '{}'\nauthorization = 'Bearer secret'", receiver.url);
    let machine = Machine::new(Kind::Cluster).configured(&format!("{CONFIG}{hook}")).started();
    machine.client().push_image("team/good", Some("1"), &image(1)).await;
    results(machine.process(), "team/good:1").await;
    machine.ok("scan team/good:1 --wait");
    machine.client().push_image("other", Some("2"), &image(2)).await;
    assert_eq!(receiver.changes(2).await, ["push team/good:1", "push other:2"]);
    assert_eq!(machine.ok("changes")["changes"].as_array().unwrap().len(), 2);
}
