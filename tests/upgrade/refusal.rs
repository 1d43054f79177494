//! A member of the release before the previous one is refused by name, until it is upgraded.

use dockless_testkit::machine::Kind;
use dockless_testkit::process::binary;
use dockless_testkit::wait::until;

use super::{earlier, image};

const PASS_THROUGH: &str = "runs a release before 0.4.0: bring every member to 0.4.0";

async fn is_refused_until_it_is_upgraded(kind: Kind) {
    let mut machines = earlier(kind, &[]).await;
    machines[0].push("1", &image(1)).await;
    machines[0].run(&["config"]).expect(0).assert_stderr(PASS_THROUGH);

    let [first, others @ ..] = &mut machines;
    first.stop();
    first.binary = binary();
    first.start();
    let refuses = || first.run(&["status"]).stdout.contains(PASS_THROUGH);
    until("the old members are not named", async || refuses()).await;

    for other in &mut *others {
        other.stop();
        other.binary = binary();
        other.start();
    }
    until("upgraded members are still refused", async || !refuses()).await;
    others[0].answers("/readyz", 200).await;
    others[0].push("2", &image(2)).await;
    first.pull("2", &image(2)).await;
    others[1].pull("1", &image(1)).await;
}

#[tokio::test]
#[ignore = "long: needs the binary of release 0.3.0"]
async fn a_swarm_refuses_a_member_until_it_is_upgraded() {
    is_refused_until_it_is_upgraded(Kind::Swarm).await;
}

#[tokio::test]
#[ignore = "long: needs the binary of release 0.3.0"]
async fn a_cluster_refuses_a_member_until_it_is_upgraded() {
    is_refused_until_it_is_upgraded(Kind::Cluster).await;
}
