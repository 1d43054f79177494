//! One member scans an image for all.
#![expect(clippy::disallowed_methods, reason = "reads the log of a real program")]

use std::fs;
use std::path::Path;

use dockless_testkit::Process;
use dockless_testkit::command::on;

use super::{Group, Kind, image, until};

/// A scan that adds a line to `log` for each run, and passes except in `team/bad`.
fn scan(name: &str, log: &Path, member: usize) -> String {
    let script = format!(
        "echo {name} {member} >> {}; echo done; test $DOCKLESS_SCAN_REPOSITORY != team/bad",
        log.display()
    );
    format!("[[scan]]\nname = '{name}'\nrepositories = 'team/**'\ncommand = ['sh', '-c', '{script}']\n")
}

fn runs(log: &Path) -> Vec<String> {
    let mut runs: Vec<_> = fs::read_to_string(log).unwrap_or_default().lines().map(str::to_owned).collect();
    runs.sort();
    runs
}

/// Waits until a node has this many results for an image, and no open request.
async fn has_results(node: &Process, image: &str, count: usize) {
    until("the image is scanned", async || {
        let shown = on(&node.data(), &["inspect", image, "--json"]).expect(0).json();
        let rows = shown["scans"]["scans"].as_array().cloned().unwrap_or_default();
        rows.iter().filter(|row| row["state"] != "unscanned" && row["requested"] == false).count() == count
    })
    .await;
}

async fn each_scan_runs_once_where_its_program_is(kind: Kind) {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let policy = "[[trust.policy]]\nrepositories = 'team/**'\nrequire_scans = true\n";
    let group = Group::start(kind, &["", &(scan("a", &log, 1) + policy), &scan("b", &log, 2)]).await;
    group.node(0).client().push_image("team/good", Some("1"), &image(1)).await;
    for node in group.running() {
        has_results(node, "team/good:1", 2).await;
    }
    assert_eq!(runs(&log), ["a 1", "b 2"]);
    group.node(1).client().get("/v2/team/good/manifests/1").send().await.expect(200);

    on(&group.node(0).data(), &["scan", "team/good:1", "--again", "--wait", "--timeout=60s"]).expect(0);
    assert_eq!(runs(&log), ["a 1", "a 1", "b 2", "b 2"]);
    group.node(2).client().push_image("team/bad", Some("1"), &image(2)).await;
    has_results(group.node(1), "team/bad:1", 2).await;
    group.node(1).client().get("/v2/team/bad/manifests/1").send().await.expect(403);
    assert_eq!(runs(&log).len(), 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_scan_runs_once_where_its_program_is_in_a_cluster() {
    each_scan_runs_once_where_its_program_is(Kind::Cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_scan_runs_once_where_its_program_is_in_a_swarm() {
    each_scan_runs_once_where_its_program_is(Kind::Swarm).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_member_of_a_swarm_takes_over_the_scans_of_a_lost_one() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let [first, second, third] = [0, 1, 2].map(|member| scan("a", &log, member));
    let mut group = Group::start(Kind::Swarm, &[&first, &second, &third]).await;
    group.next().push_image("team/app", Some("1"), &image(1)).await;
    for node in group.running() {
        has_results(node, "team/app:1", 1).await;
    }
    let [run] = &runs(&log)[..] else { panic!("{:?}", runs(&log)) };
    group.machines[run["a ".len()..].parse::<usize>().unwrap()].kill();
    group.next().push_image("team/app", Some("2"), &image(2)).await;
    for node in group.running() {
        has_results(node, "team/app:2", 1).await;
        has_results(node, "team/app:1", 1).await;
    }
    assert_eq!(runs(&log).len(), 2);
}
