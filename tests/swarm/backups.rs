//! A backup has the images and volumes of all members, or fails. No machine may go with the only copy of something.

use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::{form, group_of};

use super::*;

fn text(directory: &TempDir) -> &str {
    directory.path().to_str().unwrap()
}

fn restored(backup: &TempDir, options: &[&str]) -> Machine {
    let machine = Machine::new(Kind::Swarm);
    machine.run(&[&["restore", text(backup), "--outside-swarm"], options].concat()).expect(0);
    machine.started()
}

fn volumes(machine: &Machine) -> Vec<String> {
    let listed = machine.ok("volume ls");
    listed["volumes"].as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backup_of_a_cache_has_the_images_and_volumes_of_all_members() {
    let [a, b, cache] =
        group_of(Kind::Swarm, ["swarm.copies = 1", "swarm.copies = 1", "swarm.role = 'cache'"]).await;
    let [first, second, pinned] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).layers(2, 200_000).build());
    a.client().push_image("you/a", Some("1"), &first).await;
    b.client().push_image("you/b", Some("1"), &first).await;
    b.client().push_image("you/b", None, &pinned).await;
    for (member, name) in [(&cache, "db"), (&a, "db"), (&b, "logs")] {
        member.ok(&format!("volume create {name} --size 16MiB"));
    }
    let backup = tempfile::tempdir().unwrap();
    let copied = cache.run(&["backup", text(&backup), "--json"]).expect(0).json();
    let renamed = copied["renamed_volumes"][0][1].as_str().unwrap();
    assert!(renamed.starts_with("db.") && renamed.ends_with(&a.id()[..8]), "{copied}");
    // The member's last answer is less than a second old.
    b.client().push_image("you/b", Some("1"), &second).await;
    cache.run(&["backup", text(&backup)]).expect(0);
    drop((cache, a, b));

    on(backup.path(), &["fsck"]).expect(0);
    let node = restored(&backup, &[]);
    pull(&node.client(), "you/a", "1", &first).await;
    pull(&node.client(), "you/b", "1", &second).await;
    pull(&node.client(), "you/b", pinned.manifest.digest.as_str(), &pinned).await;
    assert_eq!(volumes(&node), ["db", renamed, "logs"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_shared_accounts_back_up_each_others_private_volumes() {
    let [a, b] = group_of(Kind::Swarm, ["access.accounts = true"; 2]).await;
    b.ok("volume create db --size 16MiB");
    let backup = tempfile::tempdir().unwrap();
    assert_eq!(a.run(&["backup", text(&backup), "--json"]).expect(0).json()["volumes"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_fails_while_a_member_is_away_and_keeps_its_volume() {
    let [a, mut b] = group_of(Kind::Swarm, ["", ""]).await;
    let (image, id) = (ImageBuilder::new(1).build(), b.id());
    a.push("v1", &image).await;
    b.ok("volume create db --size 16MiB");
    let backup = tempfile::tempdir().unwrap();
    a.run(&["backup", text(&backup)]).expect(0);
    let last_ms = a.status().last_backup_ms;
    b.kill();
    a.run(&["backup", text(&backup)]).expect(1).assert_stderr(&format!("{}: it does not answer", &id[..8]));
    assert_eq!(a.status().last_backup_ms, last_ms);
    assert_eq!(volumes(&restored(&backup, &["--previous"])), ["db"]);

    a.ok(&format!("swarm forget {id}"));
    a.run(&["backup", text(&backup)]).expect(0);
    restored(&backup, &[]).pull("v1", &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repository_that_is_not_shared_fails_backups_elsewhere_and_keeps_its_machine() {
    let [a, b] = group_of(Kind::Swarm, ["", "swarm.share = ['you/**']"]).await;
    let image = ImageBuilder::new(1).build();
    b.client().push_image("secret/app", Some("1"), &image).await;
    let [at_a, at_b] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let failed = a.run(&["backup", text(&at_a)]).expect(1);
    assert!(
        failed.stderr.contains("keeps 1 of its") && !failed.stderr.contains("secret"),
        "{}",
        failed.stderr
    );
    b.run(&["backup", text(&at_b)]).expect(0);
    b.run(&["swarm", "safe", "--wait", "1h"]).expect(1).assert_stderr("swarm.share");
    b.run(&["swarm", "leave"]).expect(1).assert_stderr("only this machine has secret/app");

    a.client().push_image("other/app", Some("1"), &image).await;
    b.run(&["backup", text(&at_b)]).expect(1).assert_stderr("other/app: this node does not take it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_machine_may_not_go_while_it_has_a_volume() {
    let [a, _b] = group_of(Kind::Swarm, ["", ""]).await;
    a.ok("volume create db --size 16MiB");
    let refused = a.run(&["swarm", "safe", "--wait", "1h"]).expect(1);
    assert!(refused.stdout.contains("volumes/db"), "{}", refused.stdout);
    a.run(&["swarm", "leave"]).expect(1).assert_stderr("only this machine has the volume db");
    a.ok("volume rm db");
    a.ok("swarm safe --wait 1m");
    a.ok("swarm leave");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "removes a file of a real process")]
async fn a_member_of_a_cluster_backs_up_a_blob_that_it_lacks_and_fails_without_a_quorum() {
    let mut members = [(); 2].map(|()| Machine::new(Kind::Cluster).started());
    form(&mut members).await;
    let image = ImageBuilder::new(1).layers(1, 300_000).build();
    members[0].push("v1", &image).await;
    settle(&members).await;
    std::fs::remove_file(blob_path(&members[1].data().join("store"), &image.layers[0].digest)).unwrap();
    let backup = tempfile::tempdir().unwrap();
    members[1].run(&["backup", text(&backup)]).expect(0);
    on(backup.path(), &["fsck"]).expect(0);
    members[0].kill();
    until("a member without a quorum makes complete backups", async || {
        let made = members[1].run(&["backup", text(&backup)]);
        made.code == Some(1) && made.stderr.contains("the latest changes of the cluster")
    })
    .await;
}
