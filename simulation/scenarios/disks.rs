//! Disks that hang or are full, and a bucket that does not answer.

use bytes::Bytes;
use dockless_oci::Algorithm;
use dockless_testkit::image::index;
use serde_json::{Value, json};

use super::{APP, Caller, Change, Fault, IMAGE, Kind, PLATFORM, Scene, Setup, Upload, play, shown, swarm};
use crate::plan::BucketFault;

const PUSH: Change = Change::Push { repository: APP, tag: "v2", image: PLATFORM, upload: Upload::Whole };

fn cluster() -> Setup {
    Setup::plain(Kind::Cluster, 3, 3)
}

impl Scene {
    async fn is_ready_for_pulls(&self, at: usize) -> bool {
        self.group.host(at).send(&Caller::Owner, "GET", "/readyz?for=pulls", &[], Bytes::new()).await.status
            == 200
    }

    async fn leader(&self, at: usize) -> Value {
        let status = self.admin(at, "GET", "cluster", Value::Null).await;
        status["members"].as_array().unwrap().iter().find(|one| one["role"] == "leader").unwrap()["id"]
            .clone()
    }

    /// Expects a 503 within a second.
    async fn is_refused_at_once(&self, request: impl Future<Output = dockless_testkit::Response>) {
        let began = self.group.world.clock.monotonic();
        let response = request.await;
        assert_eq!(response.status, 503, "{}", shown(&response));
        assert_eq!((self.group.world.clock.monotonic() - began).as_secs(), 0);
    }
}

#[test]
fn a_leader_that_cannot_write_steps_down_and_is_not_ready() {
    for fault in [Fault::HungDisk, Fault::FullDisk { free: 0 }] {
        play(cluster(), "", async move |scene| {
            scene.push(0, APP, "v1", IMAGE).await;
            let first = scene.leader(1).await;
            scene.group.inflict(0, fault);
            // More than the files and the ballast have room for.
            let notes = json!({ "annotations": { "notes": "x".repeat(3 << 20) } });
            let large = index(Algorithm::Sha256, &[&scene.users.images[IMAGE].manifest], &notes);
            let target = format!("/v2/{APP}/manifests/large");
            scene.users.send(scene.group.host(1), "PUT", &target, Some(&large)).await.expect(201);
            scene.push(1, APP, "v1", PLATFORM).await;
            scene.wait(20).await;
            assert_ne!(scene.leader(1).await, first, "{fault:?}");
            assert!(!scene.is_ready_for_pulls(0).await, "{fault:?}");
            let (own, of_other) = (scene.readiness(0).await.unwrap_err(), scene.problems(1).await);
            assert!(
                own.contains("disk") && of_other.contains("away or behind"),
                "{fault:?}: {own} {of_other}"
            );

            scene.group.host(0).repair_disk();
            scene.group.settle().await.unwrap();
            scene.pull(0, "v1", PLATFORM).await;
        });
    }
}

#[test]
fn a_leader_whose_disk_has_hung_for_half_an_hour_catches_up_without_a_restart() {
    play(cluster(), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.inflict(0, Fault::HungDisk);
        scene.wait(1_800).await;
        scene.push(1, APP, "v1", PLATFORM).await;
        scene.group.host(0).repair_disk();
        scene.group.settle().await.unwrap();
        scene.pull(0, "v1", PLATFORM).await;
    });
}

#[test]
fn a_node_whose_disk_hangs_refuses_pushes_and_resumes() {
    play(swarm(1, 1), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.inflict(0, Fault::HungDisk);
        scene.wait(30).await;
        scene.is_refused_at_once(scene.users.change(scene.group.host(0), PUSH)).await;
        assert!(scene.readiness(0).await.unwrap_err().contains("has taken no write"));
        scene.group.host(0).repair_disk();
        scene.wait(1).await;
        scene.users.change(scene.group.host(0), PUSH).await.expect(201);
        scene.readiness(0).await.unwrap();
    });
}

#[test]
fn another_member_takes_the_replica_of_a_holder_whose_disk_hangs() {
    play(Setup { acknowledge: 2, ..swarm(3, 2) }, "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        let holder = (1..3).find(|member| !scene.group.host(*member).blobs().is_empty()).unwrap();
        scene.group.inflict(holder, Fault::HungDisk);
        scene.users.change(scene.group.host(0), PUSH).await.expect(201);
        assert!(scene.has(3 - holder, PLATFORM));
    });
}

/// With `acknowledge: 2`, announcements are ignored, so only the answers of the members reveal the new image.
#[test]
fn a_member_with_a_full_disk_serves_the_newest_image_of_a_tag() {
    let with_cache = Setup { has_cache: true, ..swarm(3, 2) };
    for setup in [swarm(3, 3), Setup { acknowledge: 2, ..swarm(3, 3) }, with_cache] {
        play(setup, "", async |scene| {
            let full = 2;
            scene.push(0, APP, "v1", IMAGE).await;
            scene.group.settle().await.unwrap();
            scene.pull(full, "v1", IMAGE).await;
            scene.group.inflict(full, Fault::FullDisk { free: 0 });
            for (tag, image) in [("v1", PLATFORM), ("new", PLATFORM), ("v1", IMAGE), ("v1", PLATFORM)] {
                scene.push(0, APP, tag, image).await;
                scene.pull(full, tag, image).await;
                let response = scene.get(full, &format!("/v2/{APP}/manifests/{tag}")).await;
                assert_eq!(response.header("warning"), None);
            }
            let list = scene.get(full, &format!("/v2/{APP}/tags/list")).await.expect(503);
            assert!(shown(&list).contains("disk of the registry is full"), "{}", shown(&list));
            let deletion = Change::DeleteTag { repository: APP, tag: "new", by_rest: false };
            scene.users.change(scene.group.host(full), deletion).await.expect(503);
            scene.users.change(scene.group.host(0), deletion).await.expect(202);
            scene.get(full, &format!("/v2/{APP}/manifests/new")).await.expect(404);

            scene.group.host(full).repair_disk();
            scene.push(0, APP, "v1", IMAGE).await;
            scene.pull(full, "v1", IMAGE).await;
            scene.expect_lists(full, &[(format!("/v2/{APP}/tags/list"), "[\"v1\"]".to_owned())], None).await;
        });
    }
}

#[test]
fn a_member_with_a_full_disk_does_not_go_back_to_the_old_image_when_the_others_fail() {
    play(swarm(2, 2), "swarm.acknowledge = 1\n", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.inflict(1, Fault::FullDisk { free: 0 });
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.pull(1, "v1", PLATFORM).await;
        scene.group.inflict(0, Fault::Kill);
        scene.wait(60).await;
        let refusal = scene.get(1, &format!("/v2/{APP}/manifests/v1")).await.expect(503);
        assert!(shown(&refusal).contains("is only on"), "{}", shown(&refusal));
    });
}

#[test]
fn a_member_with_a_full_disk_lists_referrers_and_deletes_a_repository_with_unrecorded_tags() {
    play(swarm(3, 3), "", async |scene| {
        let lists = scene.push_listed(0).await;
        scene.group.inflict(2, Fault::FullDisk { free: 0 });
        scene.push(0, APP, "new", PLATFORM).await;
        scene.expect_lists(2, &lists[2..3], None).await;
        scene.users.change(scene.group.host(2), Change::RemoveRepository(APP)).await.expect(200);
        for tag in ["v1", "new"] {
            scene.get(0, &format!("/v2/{APP}/manifests/{tag}")).await.expect(404);
        }
    });
}

#[test]
fn deleting_the_old_image_at_a_member_with_a_full_disk_keeps_the_tag_that_has_moved() {
    play(swarm(3, 3), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.inflict(2, Fault::FullDisk { free: 0 });
        scene.push(0, APP, "v1", PLATFORM).await;
        let deletion = Change::DeleteManifest { repository: APP, image: IMAGE, by_rest: false };
        scene.users.change(scene.group.host(2), deletion).await.expect(503);
        scene.pull(2, "v1", PLATFORM).await;
        scene.group.host(2).repair_disk();
        scene.wait(5).await;
        scene.users.change(scene.group.host(2), deletion).await.expect(202);
        for member in 0..3 {
            scene.pull(member, "v1", PLATFORM).await;
        }
    });
}

#[test]
fn a_cluster_on_full_disks_frees_space_and_resumes_without_restarts() {
    play(cluster(), "", async |scene| {
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.group.settle().await.unwrap();
        scene.wait(700).await;
        (0..3).for_each(|member| scene.group.inflict(member, Fault::FullDisk { free: 0 }));
        scene.users.change(scene.group.host(1), Change::RemoveRepository(APP)).await.expect(200);
        for member in 0..3 {
            scene.admin(member, "POST", "gc", json!({ "now": true })).await;
        }
        for member in 0..3 {
            assert_eq!(scene.group.host(member).blobs(), [""; 0]);
            scene.group.host(member).repair_disk();
        }
        for member in 0..3 {
            scene.push(member, APP, "v1", IMAGE).await;
        }
    });
}

#[test]
fn an_outage_of_the_bucket_holds_up_no_request_and_no_start() {
    play(Setup { has_bucket: true, ..cluster() }, "", async |scene| {
        scene.push(0, APP, "v1", PLATFORM).await;
        let layer = format!("/v2/{APP}/blobs/{}", scene.users.images[PLATFORM].layers[1].digest);
        let push = Change::Push { repository: APP, tag: "v2", image: IMAGE, upload: Upload::Whole };
        scene.group.inflict(1, Fault::Bucket(BucketFault::Unreachable));
        let began = scene.group.world.clock.monotonic();
        scene.get(1, &layer).await.expect(503);
        assert!((scene.group.world.clock.monotonic() - began).as_secs() < 15);
        for _ in 0..2 {
            scene.is_refused_at_once(scene.get(1, &layer)).await;
            assert!(scene.readiness(1).await.unwrap_err().contains("the bucket cannot be used"));
            scene.is_refused_at_once(scene.users.change(scene.group.host(1), push)).await;
            scene.get(1, &format!("/v2/{APP}/manifests/v1")).await.expect(200);
            scene.stop(1).await;
            scene.start(1).await;
        }
        scene.group.repair().await.unwrap();
        scene.push(1, APP, "v2", IMAGE).await;
        scene.pull(1, "v1", PLATFORM).await;
    });
}

#[test]
fn a_push_uploads_the_layers_that_only_a_hanging_disk_has() {
    for has_manifest in [false, true] {
        play(swarm(3, 1), "", async move |scene| {
            for blob in scene.users.images[PLATFORM].blobs() {
                let target = format!("/v2/{APP}/blobs/uploads/?digest={}", blob.digest);
                scene.users.send(scene.group.host(0), "POST", &target, Some(blob)).await.expect(201);
            }
            if has_manifest {
                scene.push(0, APP, "v1", PLATFORM).await;
                scene.get(1, &format!("/v2/{APP}/manifests/v1")).await.expect(200);
            }
            scene.group.inflict(0, Fault::HungDisk);
            scene.wait(30).await;
            scene.users.change(scene.group.host(1), PUSH).await.expect(201);
            scene.pull(2, "v2", PLATFORM).await;
        });
    }
}

#[test]
fn a_member_that_is_lost_during_a_push_is_removed_without_force() {
    play(cluster(), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.inflict(0, Fault::Firewall);
        scene.wait(40).await;
        scene.users.change(scene.group.host(0), PUSH).await.expect(503);
        scene.group.repair().await.unwrap();
        scene.group.replace_disk(0, true).await.unwrap();
        scene.push(1, APP, "v2", PLATFORM).await;
        scene.pull(0, "v1", IMAGE).await;
        scene.pull(0, "v2", PLATFORM).await;
    });
}

/// Seed 1042569. `path` replaces a list of users with the body that `with` makes, and `shown_at` shows the list. The
/// member with the hung disk learns of Bob's removal only after it has taken a request that repeats his name.
fn expect_removal_to_stay(path: &'static str, shown_at: &'static str, with: fn(&[&str]) -> Value) {
    play(swarm(2, 2), "", async move |scene| {
        scene.apply(0, "access.accounts = true").await;
        scene.admin(0, "POST", "users", json!({ "name": "root", "administrator": true })).await;
        scene.admin(0, "POST", "organisations", json!({ "name": "acme", "owner": "root" })).await;
        for name in ["bob", "carol", "dave"] {
            scene.admin(0, "POST", "users", json!({ "name": name })).await;
            let membership = format!("organisations/acme/members/{name}");
            scene.admin(0, "POST", &membership, json!({ "role": "member" })).await;
        }
        scene.admin(0, "POST", path, with(&["bob", "carol", "dave"])).await;
        scene.wait(5).await;
        let mentions =
            async |name: &str| scene.agreed(&[0, 1], shown_at).await.to_string().matches(name).count();
        let (of_bob, of_carol) = (mentions("bob").await, mentions("carol").await);

        let hung = scene.group.host(1);
        scene.group.inflict(1, Fault::HungDisk);
        scene.admin(0, "POST", path, with(&["carol", "dave"])).await;
        let repair = async {
            scene.wait(5).await;
            hung.repair_disk();
        };
        let (response, ()) = tokio::join!(hung.admin("POST", path, with(&["bob", "dave"])), repair);
        scene.wait(5).await;
        assert!(mentions("bob").await < of_bob, "Bob is back after {}", shown(&response));

        // The request is either merged with the removal, or refused and can be repeated.
        if response.status != 200 {
            response.expect(409);
            assert_eq!(mentions("carol").await, of_carol);
            scene.admin(1, "POST", path, with(&["dave"])).await;
        }
        assert!(mentions("carol").await < of_carol);
    });
}

#[test]
fn settings_that_have_waited_for_a_disk_do_not_undo_a_removal() {
    expect_removal_to_stay("settings", "settings", |users| {
        let rule = format!("users = {}\nrepositories = ['vault/**']\nactions = ['pull']", json!(users));
        json!({ "text": format!("access.accounts = true\n[[access.rules]]\n{rule}") })
    });
}

#[test]
fn a_team_that_has_waited_for_a_disk_does_not_undo_a_removal() {
    expect_removal_to_stay(
        "organisations/acme/teams/web",
        "organisations",
        |users| json!({ "members": users }),
    );
}
