//! One member runs a replication rule for all, and all take part in a move.

use dockless_testkit::Process;
use dockless_testkit::command::on;
use dockless_testkit::process::Options;

use super::{Group, Kind, image, until};
use crate::copy::{has, rule_status};

/// The numbers of the members that have copied a tag since their start.
fn runners(group: &Group) -> Vec<usize> {
    group.have_logged("replicated a tag")
}

async fn one_member_replicates_until_it_is_lost(kind: Kind) {
    let (target, mut group) = (Process::start(&Options::default()), Group::start(kind, &["", "", ""]).await);
    group.machines[0]
        .apply_settings(&format!("[[replication]]\nname = 'r'\nto = 'http://{}'\n", target.address()));
    on(&group.node(1).data(), &["replicate", "r"]).expect(0);
    for seed in 0..3 {
        group.next().push_image(&format!("app{seed}"), Some("1"), &image(seed)).await;
        let name = format!("app{seed}:1");
        until("a push to any member arrives", async || has(&target.client(), &name, &image(seed)).await)
            .await;
    }
    until("all members have the status", async || {
        group.running().all(|node| rule_status(node)["bytes"] != 0)
    })
    .await;
    let [first] = runners(&group)[..] else { panic!("{:?} ran the rule", runners(&group)) };

    group.next().push_image("app0", Some("1"), &image(3)).await;
    for node in group.running() {
        let listed = on(&node.data(), &["history", "app0:1", "--json"]).expect(0).json();
        assert_eq!(listed["images"][1]["digest"], image(0).manifest.digest.as_str());
    }

    group.machines[first].kill();
    group.wait_until_ready().await;
    group.next().push_image("app1", Some("2"), &image(4)).await;
    until("another member takes over", async || has(&target.client(), "app1:2", &image(4)).await).await;
}

async fn every_member_falls_through(kind: Kind) {
    let (old, group) = (Process::start(&Options::default()), Group::start(kind, &["", "", ""]).await);
    let move_in = |number: usize, further: &[&str]| {
        on(&group.node(number).data(), &[&["move-in", &old.address().to_string()], further].concat())
            .expect(0)
    };
    old.client().push_image("app", Some("1"), &image(1)).await;
    move_in(1, &[]);
    old.client().push_image("app", Some("1"), &image(2)).await;
    old.client().push_image("late", Some("1"), &image(3)).await;
    for node in group.running() {
        assert!(has(&node.client(), "late:1", &image(3)).await);
    }
    move_in(2, &["--finish"]);
    drop(old);
    for node in group.running() {
        assert!(
            has(&node.client(), "app:1", &image(2)).await && has(&node.client(), "late:1", &image(3)).await
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_of_a_cluster_replicates_until_it_is_lost() {
    one_member_replicates_until_it_is_lost(Kind::Cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_of_a_swarm_replicates_until_it_is_lost() {
    one_member_replicates_until_it_is_lost(Kind::Swarm).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_of_a_cluster_falls_through() {
    every_member_falls_through(Kind::Cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_of_a_swarm_falls_through() {
    every_member_falls_through(Kind::Swarm).await;
}
