//! Nodes that join with images, or with the past of another swarm.

use serde_json::{Value, json};

use super::{APP, IMAGE, PLATFORM, Scene, play, swarm};

impl Scene {
    /// Returns the tags that the join has changed, each with whether the image of the node has it now.
    async fn join(&self, number: usize, member: usize) -> Vec<(String, bool)> {
        self.admin(number, "POST", "swarm/join", self.admin(member, "GET", "swarm/token", Value::Null).await)
            .await;
        self.reports(number, "\"uncompared\":0").await;
        let status = self.admin(number, "GET", "swarm", Value::Null).await;
        self.wait(60).await;
        let changed = status["replaced_tags"].as_array().unwrap().iter();
        changed.map(|one| (one["tag"].as_str().unwrap().to_owned(), one["is_brought"] == true)).collect()
    }

    async fn leave(&self, number: usize) {
        self.admin(number, "POST", "swarm/leave", json!({})).await;
    }

    async fn remove(&self, at: usize, what: &str) {
        self.admin(at, "DELETE", &format!("repositories{what}"), Value::Null).await;
        self.wait(2).await;
    }
}

fn named(tags: &[(&str, bool)]) -> Vec<(String, bool)> {
    tags.iter().map(|(tag, is_brought)| ((*tag).to_owned(), *is_brought)).collect()
}

#[test]
fn the_later_push_keeps_a_tag_and_the_join_names_it() {
    play(swarm(1, 2), "", async |scene| {
        scene.start(1).await;
        for (earlier, later) in [(0, 1), (1, 0)] {
            let tag = ["of-swarm", "of-node"][later];
            scene.push(earlier, APP, tag, IMAGE).await;
            scene.wait(1).await;
            scene.push(later, APP, tag, PLATFORM).await;
        }
        assert_eq!(scene.join(1, 0).await, named(&[("of-node", true), ("of-swarm", false)]));
        for (member, tag) in [(0, "of-node"), (0, "of-swarm"), (1, "of-node"), (1, "of-swarm")] {
            scene.pull(member, tag, PLATFORM).await;
        }
    });
}

#[test]
fn a_deletion_in_the_swarm_spares_what_a_node_brings_and_a_later_one_does_not() {
    play(swarm(2, 2), "", async |scene| {
        scene.start(2).await;
        scene.push(2, APP, "v1", IMAGE).await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.remove(0, &format!("?name={APP}")).await;
        assert_eq!(scene.join(2, 0).await, named(&[("v1", true)]));
        for member in 0..3 {
            scene.pull(member, "v1", IMAGE).await;
        }
        scene.remove(0, &format!("?name={APP}")).await;
        scene.get(2, &format!("/v2/{APP}/manifests/v1")).await.expect(404);
    });
}

#[test]
fn the_tombstones_and_tags_of_one_swarm_do_not_act_in_another() {
    play(swarm(2, 2), "", async |scene| {
        scene.start(2).await;
        scene.admin(2, "POST", "swarm/create", json!({})).await;
        scene.push(2, APP, "v1", IMAGE).await;
        scene.push(2, "other", "v1", IMAGE).await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.push(0, "other", "v1", PLATFORM).await;
        scene.remove(0, &format!("?name={APP}")).await;
        scene.leave(1).await;
        scene.remove(1, "?name=other").await;
        assert_eq!(scene.join(1, 2).await, []);
        for member in [1, 2] {
            scene.pull(member, "v1", IMAGE).await;
            let other = scene.get(member, "/v2/other/manifests/v1").await.expect(200);
            assert_eq!(other.body, scene.users.images[IMAGE].manifest.bytes);
        }
    });
}

#[test]
fn a_returning_member_follows_the_deletions_and_brings_its_pushes() {
    for is_rotated in [false, true] {
        play(swarm(2, 2), "", async move |scene| {
            for tag in ["deleted", "moved", "removed-alone"] {
                scene.push(0, APP, tag, IMAGE).await;
            }
            scene.leave(1).await;
            scene.remove(0, &format!("/{APP}/tags/deleted")).await;
            scene.push(1, APP, "moved", PLATFORM).await;
            scene.remove(1, &format!("/{APP}/tags/removed-alone")).await;
            if is_rotated {
                scene.admin(0, "POST", "swarm/rotate", json!({})).await;
            }
            assert_eq!(scene.join(1, 0).await, named(&[("moved", true)]));
            for member in 0..2 {
                let tags = scene.get(member, &format!("/v2/{APP}/tags/list")).await.json()["tags"].take();
                assert_eq!(tags, json!(["moved", "removed-alone"]), "{member}, {is_rotated}");
                scene.pull(member, "moved", PLATFORM).await;
            }
        });
    }
}

#[test]
fn a_configured_token_does_not_undo_leaving() {
    play(swarm(1, 2), "", async |scene| {
        let token = scene.admin(0, "GET", "swarm/token", Value::Null).await["token"].take();
        scene.group.host(1).configuration.borrow_mut().push_str(&format!("swarm.token = {token}\n"));
        let is_joined_after_restart = async || {
            scene.stop(1).await;
            scene.start(1).await;
            scene.admin(1, "GET", "swarm", Value::Null).await["joined"] == true
        };
        assert!(is_joined_after_restart().await);
        scene.wait(5).await;
        scene.leave(1).await;
        assert!(!is_joined_after_restart().await);
        scene.join(1, 0).await;
        assert!(is_joined_after_restart().await);
    });
}
