//! One member runs a sync rule for all.

use std::time::Duration;

use dockless_testkit::Process;
use dockless_testkit::process::Options;
use dockless_testkit::wait::let_pass;

use super::{Group, Kind, image, until};

/// The numbers of the members that have run the rule since their start. Each run warns of the missing image.
fn runners(group: &Group) -> Vec<usize> {
    group.have_logged("the image to fetch does not exist")
}

async fn one_member_syncs_until_it_is_lost(kind: Kind) {
    let upstream = Process::start(&Options::default());
    upstream.client().push_image("library/app", Some("1"), &image(1)).await;
    let mut group = Group::start(kind, &["", "", ""]).await;
    let upstream = format!("[[upstream]]\naddress = 'docker.io=http://{}'\n", upstream.address());
    group.machines[0].apply_settings(&format!("{upstream}[[sync]]\nimages = ['docker.io/library/app:2']\n"));
    until("a member runs the rule", async || !runners(&group).is_empty()).await;
    // The others check every second whether it is their turn.
    let_pass(Duration::from_secs(2)).await;
    let [first] = runners(&group)[..] else { panic!("{:?} ran the rule", runners(&group)) };
    group.machines[first].kill();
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
