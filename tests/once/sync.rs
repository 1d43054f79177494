//! One member runs a sync rule for all.

use std::time::Duration;

use dockless_runtime::Clock as _;
use dockless_runtime::clock::real::RealClock;
use dockless_testkit::Process;
use dockless_testkit::process::Options;

use super::{Group, Kind, image, until};

/// The numbers of the members that have run the rule since their start. Each run warns of the missing image.
fn runners(group: &Group) -> Vec<usize> {
    let has_run = |node: &Process| node.stderr().contains("the image to fetch does not exist");
    (0..group.nodes.len()).filter(|number| group.nodes[*number].as_ref().is_some_and(has_run)).collect()
}

async fn one_member_syncs_until_it_is_lost(kind: Kind) {
    let upstream = Process::start(&Options::default());
    upstream.client().push_image("library/app", Some("1"), &image(1)).await;
    let mut group = Group::start(kind, &["", "", ""]).await;
    let upstream = format!("[[upstream]]\naddress = 'docker.io=http://{}'\n", upstream.address());
    group.apply(&format!("{upstream}[[sync]]\nimages = ['docker.io/library/app:2']\n"));
    until("a member runs the rule", async || !runners(&group).is_empty()).await;
    // The others check every second whether it is their turn.
    RealClock::new().sleep(Duration::from_secs(2)).await;
    let [first] = runners(&group)[..] else { panic!("{:?} ran the rule", runners(&group)) };
    let _lost = group.kill(first);
    until("another member takes over", async || !runners(&group).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_of_a_cluster_syncs_until_it_is_lost() {
    one_member_syncs_until_it_is_lost(Kind::Cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_of_a_swarm_syncs_until_it_is_lost() {
    one_member_syncs_until_it_is_lost(Kind::Swarm).await;
}
