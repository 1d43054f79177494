//! New immutable tags in a swarm: the majority that they need, and pushes that are refused or interrupted.

use std::time::Duration;

use dockless_meta::RowKind;
use dockless_testkit::Response;
use futures_util::future::join;
use serde_json::{Value, json};

use super::{APP, Change, Fault, IMAGE, Observer, PLATFORM, Scene, Seen, Setup, Upload, play, shown, swarm};

const RULE: &str = "[[tags.immutable]]\nrepositories = '**'\ntags = 'v*'\n";

impl Scene {
    async fn push_once(&self, at: usize, tag: &'static str, image: usize) -> Response {
        let push = Change::Push { repository: APP, tag, image, upload: Upload::Whole };
        self.users.change(self.group.host(at), push).await
    }

    async fn expect_not_set(&self, at: usize, tag: &'static str, image: usize) {
        let refused = shown(&self.push_once(at, tag, image).await.expect(503));
        assert!(refused.contains("was not set") && refused.contains("dockless swarm"), "{refused}");
    }

    async fn pull_everywhere(&self, tag: &str, image: usize) {
        for member in self.group.numbers() {
            self.pull(member, tag, image).await;
            assert!(self.admin(member, "GET", "swarm", Value::Null).await["tag_conflicts"][0].is_null());
        }
    }

    fn votes_at(&self, member: usize) -> usize {
        self.group.host(member).view().unwrap().rows_below(RowKind::TagVote.prefix()).unwrap().len()
    }

    /// Cuts the power of member 0 when another member has voted for its push of `v1`, before it learns of that.
    /// Returns the voter.
    async fn crash_after_a_vote(&self) -> usize {
        let crash = async {
            while self.votes_at(1) + self.votes_at(2) == 0 {
                self.group.world.clock.sleep(Duration::from_micros(100)).await;
            }
            self.group.inflict(0, Fault::PowerCut);
        };
        assert!(join(self.push_once(0, "v1", IMAGE), crash).await.0.status >= 500);
        if self.votes_at(1) > 0 { 1 } else { 2 }
    }
}

#[test]
fn a_push_on_the_side_of_the_minority_is_refused_and_never_wins() {
    play(swarm(3, 3), RULE, async |scene| {
        scene.push(0, APP, "latest", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.inflict(2, Fault::Isolate);
        scene.wait(60).await;
        for tag in ["v1", "v2"] {
            scene.expect_not_set(2, tag, IMAGE).await;
        }
        let tag = Change::SetTag { repository: APP, tag: "v1", image: IMAGE };
        scene.users.change(scene.group.host(2), tag).await.expect(503);
        scene.push_once(2, "nightly", IMAGE).await.expect(201);
        scene.push_once(0, "v1", PLATFORM).await.expect(201);
        scene.group.heal().await.unwrap();
        scene.pull_everywhere("v1", PLATFORM).await;
        scene.get(2, &format!("/v2/{APP}/manifests/v2")).await.expect(404);
        scene.push_once(1, "v2", PLATFORM).await.expect(201);
        scene.wait(5).await;
        assert_eq!([0, 1, 2].map(|member| scene.votes_at(member)), [0; 3]);
    });
}

#[test]
fn a_member_that_was_cut_off_before_the_rule_does_not_move_the_tag() {
    play(swarm(3, 3), "", async |scene| {
        scene.group.inflict(2, Fault::Isolate);
        scene.wait(60).await;
        scene.apply(0, RULE).await;
        scene.wait(5).await;
        scene.push(2, APP, "v1", IMAGE).await;
        scene.wait(5).await;
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.wait(5).await;
        scene.group.heal().await.unwrap();
        scene.pull_everywhere("v1", PLATFORM).await;
    });
}

#[test]
fn one_of_two_concurrent_pushes_gets_an_immutable_tag() {
    for setup in [swarm(2, 2), swarm(3, 3), Setup { has_cache: true, ..swarm(5, 2) }] {
        play(setup, RULE, async |scene| {
            let last = scene.group.setup.members - 1;
            for (tag, delay_ms) in [("v1", 0), ("v2", 0), ("v3", 1), ("v4", 3), ("v5", 8)] {
                let second = async {
                    scene.group.world.clock.sleep(Duration::from_millis(delay_ms)).await;
                    scene.push_once(last, tag, PLATFORM).await
                };
                let (first, second) = join(scene.push_once(0, tag, IMAGE), second).await;
                let winner = match (first.status, second.status) {
                    (201, 409) => IMAGE,
                    (409, 201) => PLATFORM,
                    _ => panic!("{tag}: {} and {}", shown(&first), shown(&second)),
                };
                scene.pull_everywhere(tag, winner).await;
            }
            let (first, second) =
                join(scene.push_once(0, "v6", IMAGE), scene.push_once(last, "v6", IMAGE)).await;
            assert_eq!((first.status, second.status), (201, 201));
        });
    }
}

#[test]
fn after_a_crash_amid_the_vote_only_the_same_image_gets_an_immutable_tag() {
    play(swarm(3, 3), RULE, async |scene| {
        let voter = scene.crash_after_a_vote().await;
        // The vote outlasts a crash of the voter too.
        scene.group.inflict(voter, Fault::Kill);
        scene.start(voter).await;
        scene.wait(60).await;
        scene.expect_not_set(2, "v1", PLATFORM).await;
        scene.push_once(2, "v1", IMAGE).await.expect(201);
        scene.group.heal().await.unwrap();
        scene.pull_everywhere("v1", IMAGE).await;
        scene.wait(3_700).await;
        assert_eq!([0, 1, 2].map(|member| scene.votes_at(member)), [0; 3]);
    });
}

#[test]
fn an_immutable_tag_is_free_once_its_crashed_member_is_back_or_forgotten() {
    for is_forgotten in [false, true] {
        play(swarm(3, 3), RULE, async move |scene| {
            let id = scene.admin(0, "GET", "swarm", Value::Null).await["id"].take();
            scene.crash_after_a_vote().await;
            scene.wait(60).await;
            if is_forgotten {
                scene.group.destroy(0);
                scene.admin(1, "POST", "swarm/forget", json!({ "member": id })).await;
            }
            scene.group.heal().await.unwrap();
            scene.push_once(2, "v1", PLATFORM).await.expect(201);
            scene.pull_everywhere("v1", PLATFORM).await;
        });
    }
}

#[test]
fn a_push_that_would_miss_its_replicas_sets_no_immutable_tag() {
    play(Setup { acknowledge: 3, ..swarm(3, 3) }, RULE, async |scene| {
        scene.push(0, APP, "latest", IMAGE).await;
        scene.stop(2).await;
        let tag = Change::SetTag { repository: APP, tag: "v1", image: IMAGE };
        scene.users.change(scene.group.host(0), tag).await.expect(503);
        scene.group.heal().await.unwrap();
        let observer = Observer { users: &scene.users, host: scene.group.host(0) };
        assert_eq!(observer.pull(APP, "v1").await, Ok(Seen::Absent));
    });
}

#[test]
fn a_node_that_joins_does_not_move_an_immutable_tag() {
    for joiner_has_rule in [false, true] {
        play(swarm(2, 3), RULE, async move |scene| {
            if !joiner_has_rule {
                scene.group.host(2).configuration.replace(String::new());
            }
            scene.start(2).await;
            for (at, tag, image) in
                [(2, "v1", PLATFORM), (0, "v1", IMAGE), (0, "v2", IMAGE), (2, "v2", PLATFORM)]
            {
                scene.wait(2).await;
                scene.push(at, APP, tag, image).await;
            }
            scene.group.join(2).await.unwrap();
            scene.wait(30).await;
            scene.pull_everywhere("v1", IMAGE).await;
            scene.pull_everywhere("v2", IMAGE).await;
            scene.pull(2, scene.users.images[PLATFORM].manifest.digest.as_str(), PLATFORM).await;
        });
    }
}
