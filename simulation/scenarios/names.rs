//! Tags and manifests that were changed by members that did not know of each other's changes.

use dockless_oci::{Reference, RepositoryName};
use serde_json::{Value, json};

use super::{APP, Change, IMAGE, Kind, Scene, Setup, play, swarm};

impl Scene {
    async fn delete_image(&self, at: usize) {
        let delete = Change::DeleteManifest { repository: APP, image: IMAGE, by_rest: false };
        self.users.change(self.group.host(at), delete).await.expect(202);
        self.wait(1).await;
    }

    /// Both members have `v1`, and cannot reach each other.
    async fn push_and_part(&self) {
        self.push(0, APP, "v1", IMAGE).await;
        self.group.settle().await.unwrap();
        self.group.partition(&[]);
    }

    async fn tag_image(&self, at: usize) {
        let tag = Change::SetTag { repository: APP, tag: "v2", image: IMAGE };
        self.users.change(self.group.host(at), tag).await.expect(200);
        self.wait(1).await;
    }
}

#[test]
fn the_deletion_of_a_manifest_takes_a_tag_that_its_member_did_not_know() {
    play(swarm(2, 2), "", async |scene| {
        scene.push(0, APP, "other", super::PLATFORM).await;
        scene.push_and_part().await;
        scene.tag_image(0).await;
        scene.delete_image(1).await;
        scene.group.heal().await.unwrap();
        scene.wait(10).await;
        for member in 0..2 {
            assert_eq!(
                scene.get(member, &format!("/v2/{APP}/tags/list")).await.json()["tags"],
                json!(["other"])
            );
        }
    });
}

#[test]
fn a_tag_that_is_set_after_an_unknown_deletion_keeps_its_image() {
    play(swarm(2, 2), "", async |scene| {
        scene.push_and_part().await;
        scene.delete_image(1).await;
        scene.tag_image(0).await;
        scene.group.heal().await.unwrap();
        scene.wait(10).await;
        for member in 0..2 {
            scene.pull(member, "v2", IMAGE).await;
            assert_eq!(
                scene.get(member, &format!("/v2/{APP}/tags/list")).await.json()["tags"],
                json!(["v2"])
            );
        }
    });
}

#[test]
fn an_image_that_was_deleted_and_pushed_again_outlasts_turning_logins_on() {
    play(swarm(2, 1), "", async |scene| {
        scene.push(1, APP, "v1", IMAGE).await;
        scene.admin(1, "DELETE", &format!("repositories?name={APP}"), Value::Null).await;
        scene.push(0, APP, "v2", IMAGE).await;
        scene.turn_accounts_on().await;
        scene.pull(1, "v2", IMAGE).await;
    });
}

#[test]
fn a_new_tag_of_an_image_that_was_pushed_again_stays_although_its_deletion_is_dated_later() {
    play(swarm(3, 1), "", async |scene| {
        scene.group.host(0).set_clock_ahead(120_000);
        scene.push(0, APP, "v1", IMAGE).await;
        scene.push(0, APP, "other", super::PLATFORM).await;
        scene.pull(2, "v1", IMAGE).await;
        scene.delete_image(0).await;
        scene.push(1, APP, "v2", IMAGE).await;
        for _ in 0..2 {
            assert_eq!(
                scene.get(2, &format!("/v2/{APP}/tags/list")).await.json()["tags"],
                json!(["other", "v2"])
            );
            scene.wait(10).await;
        }
        scene.pull(2, "v2", IMAGE).await;
    });
}

#[test]
fn a_manifest_left_by_a_collected_image_gets_no_tag() {
    play(swarm(2, 1), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.admin(0, "DELETE", &format!("repositories/{APP}/tags/v1"), Value::Null).await;
        let digest = &scene.users.images[IMAGE].manifest.digest;
        scene.get(1, &format!("/v2/{APP}/manifests/{digest}")).await.expect(200);
        scene.group.calendar.jump_wall(3_600_000);
        scene.admin(0, "POST", "gc", json!({ "now": true })).await;
        assert!(scene.group.host(0).blobs().is_empty());
        let tag = Change::SetTag { repository: APP, tag: "v2", image: IMAGE };
        scene.users.change(scene.group.host(1), tag).await.expect(404);
    });
}

#[test]
fn a_member_without_a_replica_keeps_the_platform_of_an_immutable_index() {
    play(swarm(4, 1), "[[tags.immutable]]\nrepositories = '**'\ntags = 'v*'", async |scene| {
        scene.push(0, APP, "v1", crate::change::INDEX).await;
        for member in 1..4 {
            let delete = Change::DeleteManifest { repository: APP, image: super::PLATFORM, by_rest: true };
            scene.users.change(scene.group.host(member), delete).await.expect(409);
        }
    });
}

#[test]
fn a_repeated_push_of_an_immutable_tag_displaces_no_newer_tag() {
    for (kind, members) in [(Kind::Swarm, 2), (Kind::Cluster, 3)] {
        play(Setup::plain(kind, members, members), "", async |scene| {
            scene.apply(0, "[[tags.immutable]]\nrepositories = '**'\ntags = ['v*']").await;
            for (tag, image) in [("v1", IMAGE), ("old", 1), ("latest", 2), ("v1", IMAGE)] {
                scene.push(0, APP, tag, image).await;
                scene.wait(2).await;
            }
            let pruned = scene.admin(0, "POST", "prune", json!({ "repository": APP, "keep": 1 })).await;
            assert_eq!(pruned["removed"], json!(["old"]));
        });
    }
}

#[test]
fn a_tag_that_is_set_to_its_image_again_is_the_newest_on_the_replicas() {
    let push = Change::Push { repository: APP, tag: "v1", image: IMAGE, upload: super::Upload::Whole };
    for repetition in [push, Change::SetTag { repository: APP, tag: "v1", image: IMAGE }] {
        play(Setup { acknowledge: 2, ..swarm(2, 2) }, "", async move |scene| {
            for (tag, image) in [("v1", IMAGE), ("v2", super::PLATFORM)] {
                scene.push(0, APP, tag, image).await;
                scene.wait(5).await;
            }
            assert!(scene.users.change(scene.group.host(0), repetition).await.status < 300);
            scene.group.destroy(0);
            let name = RepositoryName::parse(APP).unwrap();
            let view = scene.group.host(1).view().unwrap();
            let stamp = |tag| {
                let tag = Reference::Tag(dockless_oci::Tag::parse(tag).unwrap());
                view.change(&name, &tag).unwrap().unwrap().stamp
            };
            assert!(stamp("v1") > stamp("v2"), "{repetition:?}");
        });
    }
}

#[test]
fn an_immutable_tag_keeps_its_age_when_it_is_pushed_again_with_a_login() {
    play(swarm(2, 2), "[[tags.immutable]]\nrepositories = '**'\ntags = 'v*'", async |scene| {
        for (tag, image) in [("v1", IMAGE), ("old", 1), ("latest", 2)] {
            scene.push(0, APP, tag, image).await;
            scene.wait(2).await;
        }
        let mut users = super::Users::new(&scene.group.setup);
        users.require_logins(scene.group.host(0)).await.unwrap();
        scene.wait(5).await;
        let push = Change::Push { repository: APP, tag: "v1", image: IMAGE, upload: super::Upload::Whole };
        users.change(scene.group.host(0), push).await.expect(201);
        scene.group.settle().await.unwrap();
        let (repository, tag) = (RepositoryName::parse(APP).unwrap(), Reference::parse("v1").unwrap());
        let change = scene.group.host(0).view().unwrap().change(&repository, &tag).unwrap();
        assert!(change.unwrap().accounts);
        let pruned = scene.admin(0, "POST", "prune", json!({ "repository": APP, "keep": 1 })).await;
        assert_eq!(pruned["removed"], json!(["old"]));
    });
}

#[test]
fn a_repository_is_one_deletion_at_members_without_its_images_and_with_slow_clocks() {
    for (deleter, ahead_ms) in [(1, 0), (2, 0), (1, 20_000), (2, 20_000)] {
        play(swarm(3, 1), "", async move |scene| {
            scene.group.host(0).set_clock_ahead(ahead_ms);
            scene.push(0, APP, "v1", IMAGE).await;
            scene.push(0, APP, "v2", super::PLATFORM).await;
            let untag = Change::DeleteTag { repository: APP, tag: "v2", by_rest: false };
            scene.users.change(scene.group.host(0), untag).await.expect(202);
            scene.group.host(0).set_clock_ahead(0);
            scene.wait(2).await;
            scene.users.change(scene.group.host(deleter), Change::RemoveRepository(APP)).await.expect(200);

            let listed = scene.admin(0, "GET", &format!("bin?repository={APP}"), Value::Null).await;
            let mut images = listed["images"].as_array().unwrap().clone();
            images.retain(|image| image["tag"] != "v2");
            assert!(images.iter().any(|image| image["tag"] == "v1"), "{listed}");
            assert!(images.iter().all(|image| image["deleted_ms"] == images[0]["deleted_ms"]), "{listed}");
            let first = scene.users.images[IMAGE].manifest.digest.as_str();
            assert_eq!(images.iter().filter(|image| image["digest"] == first).count(), 1, "{listed}");
        });
    }
}
