//! The commands with which machines join, go and come back. `simulation/scenarios/` has the faults.

use dockless_testkit::command::run;
use dockless_testkit::machine::swarm::{member, swarm_of};
use dockless_testkit::machine::{Kind, group_of};
use dockless_testkit::wait::until;
use dockless_testkit::{ImageBuilder, Machine};
use rustix::process::Signal;

use crate::overview::page;

#[tokio::test]
async fn a_machine_may_go_only_while_another_one_answers() {
    let [mut a, b] = group_of(Kind::Swarm, ["", ""]).await;
    let image = ImageBuilder::new(1).build();
    a.push("v1", &image).await;
    assert!(b.stores(&image), "a push waits for a second copy");
    assert!(a.run(&["swarm", "safe", "--wait", "1m"]).expect(0).stdout.contains("may be switched off"));

    b.process().signal(Signal::STOP);
    let refused = a.run(&["swarm", "safe"]).expect(1);
    assert!(refused.stdout.contains("app (0)"), "{}", refused.stdout);
    assert!(!a.swarm().members[0].connected);
    a.push("v2", &ImageBuilder::new(2).build()).await;
    a.run(&["stop"]).expect(0).assert_stderr("no other member has confirmed 1 repository: app");

    b.process().signal(Signal::CONT);
    a.kill();
    a.start();
    a.run(&["swarm", "safe", "--wait", "1m"]).expect(0);
    assert_eq!(a.ok("stop"), serde_json::json!({ "stopped": true }));
}

#[tokio::test]
async fn a_stopping_member_hands_over_a_push_that_is_still_being_copied() {
    let slow = "swarm.acknowledge = 1\nswarm.upload_limit = '1MiB'";
    let [mut a, b] = group_of(Kind::Swarm, [slow, ""]).await;
    let image = ImageBuilder::new(1).layers(1, 4 << 20).build();
    a.push("v1", &image).await;
    a.stop();
    assert!(b.stores(&image));
    b.pull("v1", &image).await;
}

#[tokio::test]
async fn a_join_names_the_tags_that_it_changes() {
    let [a, b] = [(); 2].map(|()| Machine::new(Kind::Swarm).started());
    let [old, new] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    a.push("v1", &old).await;
    b.push("v1", &new).await;
    let joined = b.run(&["join", &a.token("create")]).expect(0).stdout;
    let named = format!("app:v1 is now the image of this node; the swarm had app@{}", old.manifest.digest);
    assert!(joined.contains(&named), "{joined}");
    a.pull("v1", &new).await;
}

#[tokio::test]
async fn a_backup_that_is_restored_outside_the_swarm_brings_a_repository_back() {
    let ([a, b], image) = (swarm_of(91, &[]).await, ImageBuilder::new(1).build());
    a.push("v1", &image).await;
    let place = tempfile::tempdir().unwrap();
    let [backup, unused] = ["backup", "unused"].map(|name| place.path().join(name).display().to_string());
    a.run(&["backup", &backup]).expect(0);
    a.run(&["rm", "app", "--yes"]).expect(0);
    run(&["restore", &backup, "--data", &unused]).expect(0).assert_stderr("--outside-swarm");

    // It has the configuration of the member, with the token.
    let mut spare = dockless_testkit::machine::swarm::machine(91, Some(b.port()), &[]);
    spare.run(&["restore", &backup, "--outside-swarm"]).expect(0);
    for _ in 0..2 {
        spare.start();
        assert!(spare.membership().is_none());
        spare.pull("v1", &image).await;
        spare.stop();
    }
    spare.start();
    a.run(&["copy", &format!("{}/app", spare.process().address()), "app"]).expect(0);
    b.pull("v1", &image).await;
}

#[tokio::test]
async fn a_member_without_a_replica_says_what_its_pages_lack() {
    let storage = member(92, None, &[], &[]);
    let cache = member(92, Some(storage.port()), &[("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    cache.knows(1).await;
    storage.push("v1", &ImageBuilder::new(1).build()).await;
    cache.apply_settings("[[storage.quotas]]\nrepositories = '**'\nbytes = '1GiB'");
    assert!(cache.run(&["status"]).expect(0).stdout.contains("on this member of the swarm"));
    for path in ["/?kind=image", "/?severity=critical", "/retention?repository=app"] {
        until(path, async || {
            page(&cache.client(), path).await.to_lowercase().contains("other members of the swarm")
        })
        .await;
    }
}

#[tokio::test]
async fn a_configured_token_does_not_take_a_machine_back_from_its_next_swarm() {
    let [first, mut moved] = swarm_of(92, &[]).await;
    let next = Machine::new(Kind::Swarm).started();
    next.ok("swarm create");
    moved.ok("swarm leave");
    moved.join(&next);
    moved.stop();
    moved.start();
    moved.knows(1).await;
    assert_eq!(moved.swarm().members[0].id, next.id());
    assert!(first.swarm().members.is_empty());
}
