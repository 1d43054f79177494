//! The settings of the registry in the ledger, with the real binary.
#![expect(clippy::disallowed_methods, reason = "files and pipes of real processes")]

mod connections;
mod history;
mod members;
mod owners;
mod previews;
mod refusals;
mod sections;

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::machine::Kind;
use dockless_testkit::process::binary;
use dockless_testkit::{Client, ImageBuilder, Machine};

const ACCOUNTS: &str = "access.accounts = true\n";
const IMMUTABLE: &str = "[[tags.immutable]]\nrepositories = '**'\ntags = 'v*'\n";

/// A running node with this configuration file.
fn node(configuration: &str) -> Machine {
    let mut machine = Machine::new(Kind::Cluster);
    machine.configure(&format!("# node\n{configuration}"));
    machine.start();
    machine
}

/// Runs `dockless settings COMMAND -` with this input.
fn settings(data: &Path, command: &[&str], input: &[u8]) -> CommandResult {
    let mut child = Command::new(binary());
    child.env_clear().arg("settings").args(command).args(["-", "--data"]).arg(data);
    let mut child =
        child.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    CommandResult { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

fn try_apply(machine: &Machine, text: &str) -> CommandResult {
    settings(&machine.data(), &["apply"], format!("# settings\n{text}").as_bytes())
}

#[track_caller]
fn apply(machine: &Machine, text: &str) -> String {
    try_apply(machine, text).expect(0).stdout
}

fn show(machine: &Machine) -> String {
    machine.run(&["settings", "show"]).expect(0).stdout
}

/// Adds a user, and returns the password.
fn add_user(machine: &Machine, arguments: &[&str]) -> String {
    let added = on(&machine.data(), &[&["user", "add", "--json"], arguments].concat()).expect(0).json();
    added["password"].as_str().unwrap().to_owned()
}

async fn push(client: &Client, repository: &str, tag: &str, seed: u64) {
    client.push_image(repository, Some(tag), &ImageBuilder::new(seed).build()).await;
}

async fn pull(client: &Client, repository: &str, tag: &str) -> u16 {
    client.get(&format!("/v2/{repository}/manifests/{tag}")).send().await.status
}

/// Whether a tag can be set to a manifest that no earlier call has sent.
async fn can_move(client: &Client, repository: &str, tag: &str, seed: u64) -> bool {
    let manifest = ImageBuilder::new(seed).build().manifest.with_foreign_blobs();
    let request = client.put(&format!("/v2/{repository}/manifests/{tag}"));
    let response = request.header("content-type", &manifest.media_type).body(manifest.bytes).send().await;
    let is_immutable = String::from_utf8_lossy(&response.body).contains("immutable");
    assert!(response.status == 201 || is_immutable, "{response:?}");
    !is_immutable
}

#[tokio::test]
async fn section_lists_of_patterns() {
    let section =
        include_str!("../docs/reference/settings.md").split("\n## Lists of patterns").nth(1).unwrap();
    let machine = node("");
    apply(&machine, section.split("```").nth(1).unwrap().strip_prefix("toml").unwrap());
    let client = machine.client();
    for (repository, tag, moves) in [
        ("team/app", "v1", false),
        ("base/os", "stable", false),
        ("base/os", "edge", true),
        ("ci/app", "v1", true),
    ] {
        push(&client, repository, tag, 1).await;
        assert_eq!(can_move(&client, repository, tag, 2).await, moves, "{repository}:{tag}");
    }
    let status = machine.run(&["status"]).expect(0).stdout;
    assert!(status.contains("used of ci/**, cache/**"), "{status}");
}
