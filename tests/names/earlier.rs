//! Members of release 0.3.0, which answer a short name from the full one, beside today's.

use dockless_testkit::machine::swarm::{machine, meet};
use dockless_testkit::process::{binary, old_binary};
use dockless_testkit::wait::until;
use dockless_testkit::{ImageBuilder, Machine, pull};

use super::{Repository, hub, stored, upstream};

fn repositories() -> [Repository; 2] {
    [Repository::new("docker.io/library/app", true), Repository::new("docker.io/you/private", false)]
}

fn earlier(machine: Machine) -> Machine {
    Machine { binary: old_binary(), ..machine }
}

fn upgrade(machine: &mut Machine) {
    machine.stop();
    machine.binary = binary();
    machine.start();
}

/// Pulls all repositories by their short names.
async fn pull_all(machine: &Machine, all: &[Repository]) {
    for Repository { name, image, .. } in all {
        pull(&machine.client(), &name["docker.io/".len()..], "1", image).await;
    }
}

async fn gives_private(machine: &Machine, private: &Repository) -> bool {
    let (manifest, layer) = (&private.image.manifest.digest, &private.image.layers[0].digest);
    for path in ["manifests/1".to_owned(), format!("manifests/{manifest}"), format!("blobs/{layer}")] {
        if machine.client().get(&format!("/v2/you/private/{path}")).send().await.status == 200 {
            return true;
        }
    }
    false
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs the binary of release 0.3.0"]
async fn either_release_as_the_mirror_makes_no_second_name() {
    for is_mirror_earlier in [true, false] {
        let all = repositories();
        let hub = hub(&all).await;
        let mirror = machine(83, None, &[]).configured(&upstream(&hub));
        let member = machine(83, Some(mirror.port()), &[]);
        let machines = match is_mirror_earlier {
            true => [earlier(mirror).started(), member.started()],
            false => [mirror.started(), earlier(member).started()],
        };
        meet(&machines).await;
        pull_all(&machines[0], &all).await;
        assert!(!gives_private(&machines[1], &all[1]).await);
        let status = machines[1].client().get("/v2/library/app/manifests/1").send().await.status;
        assert_eq!(status, if is_mirror_earlier { 200 } else { 404 });
        assert!(stored(&machines[1]).iter().all(|name| name == all[0].name));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: needs the binary of release 0.3.0"]
async fn upgraded_members_drop_leftovers_and_keep_pushes() {
    let all = repositories();
    let hub = hub(&all).await;
    let mirror = earlier(machine(84, None, &[]).configured(&upstream(&hub))).started();
    let member = earlier(machine(84, Some(mirror.port()), &[])).started();
    let mut machines = [mirror, member];
    meet(&machines).await;
    pull_all(&machines[0], &all).await;
    pull_all(&machines[1], &all).await;
    until("the leftovers are not replicated", async || stored(&machines[0]).contains("library/app")).await;
    let pushed = ImageBuilder::new(1).build();
    machines[1].client().push_image("you/private", None, &pushed).await;

    upgrade(&mut machines[0]);
    meet(&machines).await;
    pull(&machines[0].client(), "library/app", "1", &all[0].image).await;
    until("the mirror keeps its leftovers", async || !stored(&machines[0]).contains("library/app")).await;
    // The earlier member still offers its own.
    until("it may not stop", async || machines[1].run(&["swarm", "safe"]).code == Some(0)).await;
    assert!(!stored(&machines[0]).contains("library/app"));

    upgrade(&mut machines[1]);
    meet(&machines).await;
    until("the member keeps its leftovers", async || !stored(&machines[1]).contains("library/app")).await;
    until("the member serves the private image", async || !gives_private(&machines[1], &all[1]).await).await;
    for machine in &machines {
        pull(&machine.client(), "library/app", "1", &all[0].image).await;
        pull(&machine.client(), "you/private", pushed.manifest.digest.as_str(), &pushed).await;
    }
}
