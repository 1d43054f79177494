//! The processor time and memory of lists, at two lengths.

use std::fs;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use dockless_oci::{Algorithm, media_type};
use dockless_testkit::process::binary;
use dockless_testkit::{Content, ImageBuilder, Process};
use serde_json::json;

use super::{push_indexes, push_snapshots, push_tags, run, start, start_with_accounts};

/// The unit of the times in `/proc`, and so the error of each.
const TICK_MS: u64 = 10;

/// What a command that holds one page may need beyond its memory for a short list.
const LEVEL_KIB: u64 = 8 << 10;

const LENGTHS: [usize; 2] = [5_000, 50_000];

/// Other work on the machine inflates processor time. So the two lengths take turns, and the fastest round counts.
const ROUNDS: usize = 3;

struct Cost {
    node_ms: u64,
    command_ms: u64,
    node_growth_kib: u64,
    command_kib: u64,
}

/// The state of a process, and its processor time in milliseconds.
fn stat(process: u32) -> (String, u64) {
    let text = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let fields = Vec::from_iter(text.rsplit_once(')').unwrap().1.split_whitespace());
    let ticks: u64 = fields[11..13].iter().map(|field| field.parse::<u64>().unwrap()).sum();
    (fields[0].to_owned(), ticks * TICK_MS)
}

/// The peak memory of a process; 0 after its end.
fn peak_kib(process: u32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = text.lines().find(|line| line.starts_with("VmHWM:"));
    line.map_or(0, |line| line.split_whitespace().nth(1).unwrap().parse().unwrap())
}

fn measure(node: &Process, words: &str, entries: usize) -> Cost {
    let path = node.directory().path().join("output");
    // This resets the peak.
    fs::write(format!("/proc/{}/clear_refs", node.id()), "5").unwrap();
    let (before_kib, before_ms) = (peak_kib(node.id()), stat(node.id()).1);
    let mut command = Command::new(binary());
    command.env_clear().args(words.split(' ')).arg("--data").arg(node.data());
    let mut child = command.stdout(fs::File::create(&path).unwrap()).stderr(Stdio::null()).spawn().unwrap();
    let mut command_kib = 0;
    while stat(child.id()).0 != "Z" {
        command_kib = command_kib.max(peak_kib(child.id()));
        std::thread::sleep(Duration::from_millis(TICK_MS));
    }
    let command_ms = stat(child.id()).1;
    assert!(child.wait().unwrap().success(), "{words}");
    let node_ms = stat(node.id()).1 - before_ms;
    assert!(fs::read_to_string(path).unwrap().lines().count() >= entries, "{words}");
    let node_growth_kib = peak_kib(node.id()).saturating_sub(before_kib);
    Cost { node_ms, command_ms, node_growth_kib, command_kib }
}

/// The fastest of the rounds, with the most memory of all.
fn summary(rounds: &[Cost]) -> Cost {
    let fastest = rounds.iter().min_by_key(|cost| cost.node_ms + cost.command_ms).unwrap();
    let most = |value: fn(&Cost) -> u64| rounds.iter().map(value).max().unwrap();
    Cost {
        node_growth_kib: most(|cost| cost.node_growth_kib),
        command_kib: most(|cost| cost.command_kib),
        ..*fastest
    }
}

/// Ten times the entries may cost twelve times the processor time. `nodes` have lists of the two [`LENGTHS`].
fn compare(nodes: &[Process; 2], words: &str) {
    let (mut short, mut long) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        short.push(measure(&nodes[0], words, LENGTHS[0]));
        long.push(measure(&nodes[1], words, LENGTHS[1]));
    }
    let (short, long) = (summary(&short), summary(&long));
    let both = |value: fn(&Cost) -> u64| format!("{} / {}", value(&short), value(&long));
    let times = format!("node {} ms, command {} ms", both(|cost| cost.node_ms), both(|cost| cost.command_ms));
    let memory = format!(
        "node +{} MiB, command {} MiB",
        both(|cost| cost.node_growth_kib >> 10),
        both(|cost| cost.command_kib >> 10)
    );
    writeln!(std::io::stderr(), "{words}: {times}; {memory}").unwrap();
    let (short_ms, long_ms) = (short.node_ms + short.command_ms, long.node_ms + long.command_ms);
    assert!(long_ms <= 12 * (short_ms + 2 * TICK_MS), "{words}");
    assert!(long.command_kib <= short.command_kib + LEVEL_KIB, "{words}");
}

async fn two_nodes(prepare: impl AsyncFn(usize) -> Process) -> [Process; 2] {
    [prepare(LENGTHS[0]).await, prepare(LENGTHS[1]).await]
}

#[tokio::test]
#[ignore = "long: pushes 55,000 tags"]
async fn tags_and_the_bin_cost_in_proportion() {
    let nodes = two_nodes(async |entries| {
        let node = start(&vec!["zlib".to_owned(); 20], "");
        push_tags(&node, "scanned", entries).await;
        run(&node, "scan scanned:0 --wait").expect(0);
        node
    })
    .await;
    for words in ["tags scanned", "tags scanned --json", "tags scanned --newest", "vulnerable zlib"] {
        compare(&nodes, words);
    }
    for node in &nodes {
        run(node, "rm scanned --yes").expect(0);
    }
    compare(&nodes, "bin ls");
    compare(&nodes, "bin ls --json");
}

#[tokio::test]
#[ignore = "long: pushes 55,000 repositories"]
async fn repositories_cost_in_proportion() {
    let nodes = two_nodes(async |entries| {
        let node = start(&[], "");
        push_indexes(&node, entries, |number| (format!("team/{number}"), "1".to_owned())).await;
        node
    })
    .await;
    for words in ["ls", "ls --json", "du", "du --json", "gc --dry-run"] {
        compare(&nodes, words);
    }
}

#[tokio::test]
#[ignore = "long: pushes 55,000 manifests"]
async fn the_plan_of_a_retention_rule_costs_in_proportion() {
    let nodes = two_nodes(async |entries| {
        let node = start(&[], "[[gc.retention]]\nrepositories = \"app\"\nkeep_tags = \"*\"\n");
        push_indexes(&node, entries, |number| ("app".to_owned(), number.to_string())).await;
        node
    })
    .await;
    compare(&nodes, "gc --dry-run app");
}

#[tokio::test]
#[ignore = "long: pushes 55,000 tags"]
async fn snapshots_cost_in_proportion() {
    let nodes = two_nodes(async |entries| {
        let (node, client) = start_with_accounts();
        push_snapshots(&node, &client, entries).await;
        node
    })
    .await;
    compare(&nodes, "volume inspect data");
}

#[tokio::test]
#[ignore = "long: lists 55,000 files and vulnerabilities"]
async fn files_and_vulnerabilities_cost_in_proportion() {
    let nodes = two_nodes(async |entries| {
        let node = start(&vec!["zlib".to_owned(); entries], "");
        let mut archive = tar::Builder::new(Vec::new());
        for number in 0..entries {
            let mut header = tar::Header::new_gnu();
            header.set_size(0);
            header.set_mode(0o644);
            archive.append_data(&mut header, number.to_string(), &[][..]).unwrap();
        }
        let layer = Content::new(Algorithm::Sha256, media_type::OCI_LAYER, archive.into_inner().unwrap());
        let rootfs = json!({ "type": "layers", "diff_ids": [layer.digest.as_str()] });
        let config = json!({ "os": "linux", "architecture": "amd64", "rootfs": rootfs });
        let config = Content::json(Algorithm::Sha256, media_type::OCI_CONFIG, &config);
        let image = ImageBuilder::new(1).with_config(config).with_layers(vec![layer]).build();
        node.client().push_image("scanned", Some("1"), &image).await;
        // Neither the scan nor the index of the layer is a cost of the list.
        run(&node, "scan scanned:1 --wait --severity critical").expect(0);
        run(&node, "files scanned:1 /0").expect(0);
        node
    })
    .await;
    for words in [
        "files scanned:1",
        "vulnerable zlib",
        "vulnerable zlib --csv",
        "scan scanned:1",
        "scan scanned:1 --json",
    ] {
        compare(&nodes, words);
    }
}
