//! One member runs a sync rule for all.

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
    let rule = format!(
        "[[upstream]]\naddress = 'docker.io=http://{}'\n[[sync]]\nimages = ['docker.io/library/app:2']\n",
        upstream.address()
    );
    // The new files take effect while the members know each other.
    let directories = [0, 1, 2].map(|number| group.kill(number));
    let starting = directories.into_iter().zip(&group.options).map(|(directory, options)| {
        std::fs::write(directory.path().join("node.toml"), &rule).unwrap();
        move || Some(Process::start_in(directory, options))
    });
    group.nodes = std::thread::scope(|scope| {
        let threads: Vec<_> = starting.map(|start| scope.spawn(start)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    until("a member runs the rule", async || !runners(&group).is_empty()).await;
    RealClock::new().sleep(std::time::Duration::from_secs(2)).await;
    // A member that meets the others late has run the rule alone.
    let first = runners(&group);
    assert!(first.len() < 3, "all members ran the rule");
    if let [only] = first[..] {
        let _lost = group.kill(only);
        until("another member takes over", async || !runners(&group).is_empty()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_of_a_cluster_syncs_until_it_is_lost() {
    one_member_syncs_until_it_is_lost(Kind::Cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_of_a_swarm_syncs_until_it_is_lost() {
    one_member_syncs_until_it_is_lost(Kind::Swarm).await;
}
