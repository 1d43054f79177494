//! Repositories and members that are removed beside pushes that were refused or not confirmed.

use serde_json::{Value, json};

use super::{
    APP, Change, Fault, IMAGE, INDEX, Kind, Observer, PLATFORM, Seen, Setup, Upload, play, shown, swarm,
};

const PUSH: Change = Change::Push { repository: APP, tag: "v1", image: IMAGE, upload: Upload::Whole };

fn cluster() -> Setup {
    Setup::plain(Kind::Cluster, 3, 3)
}

#[test]
fn a_repository_with_an_immutable_tag_loses_nothing_when_its_removal_is_refused() {
    for members in [1, 3] {
        play(swarm(members, 1), "", async move |scene| {
            scene.apply(0, &format!("[[tags.immutable]]\nrepositories = '{APP}'\ntags = 'v*'")).await;
            scene.push(0, APP, "v1", IMAGE).await;
            scene.push(0, APP, "latest", PLATFORM).await;
            scene.group.settle().await.unwrap();
            for member in 0..members {
                scene.users.change(scene.group.host(member), Change::RemoveRepository(APP)).await.expect(409);
                scene.pull(member, "latest", PLATFORM).await;
            }
        });
    }
}

#[test]
fn a_push_that_takes_effect_after_the_removal_of_its_layers_sets_no_tag() {
    // With a shared bucket, the member submits the manifest without asking the others for the layers.
    play(Setup { has_bucket: true, ..cluster() }, "", async |scene| {
        scene.push(2, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.inflict(2, Fault::Isolate);
        let unconfirmed = shown(&scene.users.change(scene.group.host(2), PUSH).await);
        assert!(unconfirmed.contains("may still take effect"), "{unconfirmed}");
        scene.users.change(scene.group.host(0), Change::RemoveRepository(APP)).await.expect(200);
        scene.group.heal().await.unwrap();
        scene.wait(10).await;
        scene.get(0, &format!("/v2/{APP}/manifests/v1")).await.expect(404);
    });
}

#[test]
fn layers_of_a_refused_push_that_are_lost_with_their_node_hold_up_nothing() {
    play(Setup { members: 4, ..cluster() }, "", async |scene| {
        scene.group.inflict(3, Fault::Firewall);
        scene.users.change(scene.group.host(3), PUSH).await.expect(503);
        assert!(scene.group.host(0).blobs().is_empty());
        scene.group.destroy(3);
        scene.group.repair().await.unwrap();
        scene.group.eventually(async || scene.group.begin_join(3).await).await.unwrap();
        scene.group.settle().await.unwrap();
        scene.group.leave(2).await.unwrap();
        assert_eq!(
            scene.admin(0, "GET", "cluster", Value::Null).await["members"].as_array().unwrap().len(),
            3
        );
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.pull(1, "v1", IMAGE).await;
    });
}

#[test]
fn a_manifest_is_refused_at_any_member_if_its_layers_were_removed_during_the_push() {
    for kind in [Kind::Swarm, Kind::Cluster] {
        for receiver in [0, 1] {
            play(Setup::plain(kind, 3, 3), "", async move |scene| {
                scene.push(0, APP, "v1", IMAGE).await;
                let (image, first) = (&scene.users.images[PLATFORM], scene.group.host(0));
                for blob in image.blobs() {
                    let target = format!("/v2/{APP}/blobs/uploads/?digest={}", blob.digest);
                    scene.users.send(first, "POST", &target, Some(blob)).await.expect(201);
                }
                scene.users.change(first, Change::RemoveRepository(APP)).await.expect(200);
                let (host, target) = (scene.group.host(receiver), format!("/v2/{APP}/manifests/v2"));
                let pushed = scene.users.send(host, "PUT", &target, Some(&image.manifest)).await;
                pushed.expect_error(400, "MANIFEST_BLOB_UNKNOWN");
                assert_eq!(Observer { users: &scene.users, host }.pull(APP, "v2").await, Ok(Seen::Absent));
            });
        }
    }
}

#[test]
fn pruned_images_leave_the_bin_and_the_disk_of_every_member() {
    for (members, at) in [(2, 0), (2, 1), (3, 2)] {
        play(swarm(members, members), "", async move |scene| {
            scene.push(0, APP, "v1", INDEX).await;
            scene.push(0, APP, "v2", 2).await;
            scene.group.settle().await.unwrap();
            scene.admin(0, "DELETE", &format!("repositories/{APP}/tags/v1"), Value::Null).await;
            // What a push has asked for stays for ten minutes.
            scene.wait(11 * 60).await;
            assert!(scene.admin(at, "GET", "bin", Value::Null).await.to_string().contains("v1"));
            scene.admin(at, "POST", "prune", json!({ "repository": APP, "untagged_ms": 0 })).await;
            let bin = scene.admin(at, "GET", "bin", Value::Null).await.to_string();
            assert!(!bin.contains("sha256:"), "{bin}");
            let layer = scene.users.images[PLATFORM].layers.last().unwrap().digest.hex();
            for member in 0..members {
                assert!(!scene.group.host(member).blobs().concat().contains(layer), "member {member}");
                scene.pull(member, "v2", 2).await;
            }
        });
    }
}
