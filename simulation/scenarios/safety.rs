//! Whether a machine may go, and what members do before and after one has gone.

use bytes::Bytes;
use serde_json::{Value, json};

use super::{
    APP, Caller, Change, Fault, IMAGE, Observer, PLATFORM, Scene, Seen, Setup, Upload, play, shown, swarm,
};
use crate::front::Front;
use crate::plan::FrontKind;

const PUSH: Change = Change::Push { repository: APP, tag: "v1", image: PLATFORM, upload: Upload::Whole };

impl Scene {
    pub(super) async fn readiness(&self, at: usize) -> Result<(), String> {
        let response = self.group.host(at).send(&Caller::Owner, "GET", "/readyz", &[], Bytes::new()).await;
        if response.status == 200 { Ok(()) } else { Err(shown(&response)) }
    }

    async fn is_safe(&self, at: usize) -> bool {
        self.admin(at, "GET", "swarm/safety", Value::Null).await["safe"] == true
    }

    pub(super) async fn problems(&self, at: usize) -> String {
        self.admin(at, "GET", "status", Value::Null).await["problems"].to_string()
    }

    pub(super) fn has(&self, member: usize, image: usize) -> bool {
        let files = self.group.host(member).blobs();
        self.users.images[image].blobs().all(|blob| files.iter().any(|file| file.contains(blob.digest.hex())))
    }

    fn limit_speed(&self, member: usize) {
        self.group.inflict(member, Fault::SlowLink);
    }
}

#[test]
fn a_member_without_power_counts_for_nothing_at_once() {
    play(swarm(2, 2), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        assert!(scene.is_safe(0).await);
        scene.group.destroy(1);
        assert!(!scene.is_safe(0).await);
        let status = scene.admin(0, "GET", "swarm", Value::Null).await;
        assert_eq!((&status["copies_away"], &status["members"][0]["connected"]), (&json!(1), &json!(false)));
    });
}

#[test]
fn missing_replicas_are_a_problem_within_seconds_and_for_days() {
    play(swarm(2, 3), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.wait(20).await;
        assert_eq!(scene.problems(0).await, "[]", "each storage member has it");
        scene.group.destroy(1);
        for days in [0, 3] {
            scene.group.calendar.jump_wall(days * 86_400_000);
            scene.wait(16).await;
            assert!(scene.problems(0).await.contains("lack replicas"), "after {days} days");
        }
    });
}

#[test]
fn a_deletion_and_a_change_of_accounts_need_replicas_too() {
    play(swarm(2, 2), "", async |scene| {
        scene.turn_accounts_on().await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.partition(&[]);
        scene.admin(0, "DELETE", &format!("repositories?name={APP}"), Value::Null).await;
        scene.stop(0).await;
        scene.start(0).await;
        let safety = scene.admin(0, "GET", "swarm/safety", Value::Null).await;
        assert_eq!((&safety["waiting"], &safety["accounts_copied"]), (&json!(1), &json!(false)));
        scene.group.repair().await.unwrap();
        scene.group.await_safety(0).await.unwrap();
        scene.group.destroy(0);
        assert_eq!(scene.group.host(1).view().unwrap().repositories(None, 1).unwrap(), []);
    });
}

#[test]
fn the_last_member_with_the_accounts_may_not_go() {
    play(swarm(2, 2), "", async |scene| {
        scene.turn_accounts_on().await;
        scene.group.settle().await.unwrap();
        scene.group.leave(1).await.unwrap();
        scene.group.settle().await.unwrap();
        let safety = scene.admin(0, "GET", "swarm/safety", Value::Null).await;
        assert_eq!((&safety["safe"], &safety["accounts_copied"]), (&json!(false), &json!(false)));
        scene.group.join(1).await.unwrap();
        assert!(scene.is_safe(0).await);
    });
}

#[test]
fn one_of_two_servers_answers_alone_for_a_repository_that_has_just_arrived() {
    play(swarm(2, 2), "", async |scene| {
        scene.group.await_readiness().await.unwrap();
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.host(0).kill();
        scene.get(1, &format!("/v2/{APP}/manifests/unknown")).await.expect(404);
    });
}

#[test]
fn servers_that_are_reinstalled_whenever_all_are_ready_lose_nothing() {
    play(swarm(3, 2), "", async |scene| {
        let repositories = ["team/a", "team/b", "team/c", "team/d", "team/e", "team/f"];
        for (number, repository) in repositories.into_iter().enumerate() {
            scene.push(number % 3, repository, "v1", IMAGE).await;
        }
        for member in 0..3 {
            scene.group.replace_disk(member, false).await.unwrap();
            assert!(scene.readiness(member).await.unwrap_err().contains("new member"));
            scene.group.await_readiness().await.unwrap();
        }
        scene.group.settle().await.unwrap();
        scene.wait(60).await;
        for repository in repositories {
            let observer = Observer { users: &scene.users, host: scene.group.host(0) };
            assert_eq!(observer.pull(repository, "v1").await, Ok(Seen::Image(IMAGE)), "{repository}");
        }
        assert_eq!(scene.problems(0).await, "[]", "the old ids are forgotten");
    });
}

#[test]
fn a_push_has_a_second_copy_or_is_refused_or_has_a_warning() {
    play(swarm(2, 2), "", async |scene| {
        let pushed = scene.users.change(scene.group.host(0), PUSH).await.expect(201);
        assert!(pushed.header("warning").is_none() && scene.has(1, PLATFORM));
        scene.group.inflict(1, Fault::HungDisk);
        let push = Change::Push { repository: APP, tag: "v2", image: IMAGE, upload: Upload::Whole };
        scene.users.change(scene.group.host(0), push).await.expect(503);
        scene.group.inflict(1, Fault::Kill);
        let began = scene.group.world.clock.monotonic();
        let pushed = scene.users.change(scene.group.host(0), push).await.expect(201);
        assert!(pushed.header("warning").unwrap().contains("no other member"));
        assert!((scene.group.world.clock.monotonic() - began).as_secs() < 20);
    });
}

#[test]
fn a_stopping_member_hands_over_what_only_it_has() {
    play(swarm(2, 2), "swarm.acknowledge = 1\n", async |scene| {
        scene.limit_speed(0);
        scene.users.change(scene.group.host(0), PUSH).await.expect(201);
        assert!(!scene.has(1, PLATFORM));
        scene.stop(0).await;
        scene.pull(1, "v1", PLATFORM).await;
    });
}

#[test]
fn a_cache_in_front_warns_of_the_previous_image_and_a_mirror_does_not_go_back_to_it() {
    for (kind, has_newest, expected) in
        [(FrontKind::Mirror, true, PLATFORM), (FrontKind::Guest, false, IMAGE)]
    {
        play(Setup { front: Some(kind), ..swarm(2, 2) }, "swarm.acknowledge = 1\n", async move |scene| {
            let (group, users) = (&scene.group, &scene.users);
            let front = Front::new(group, kind, 1);
            front.connect(group, users).await.unwrap();
            scene.push(1, APP, "v1", IMAGE).await;
            group.settle().await.unwrap();
            group.host(0).fill_disk(300 << 10);
            users.change(group.host(1), PUSH).await.expect(201);
            scene.get(0, &format!("/v2/{APP}/tags/list")).await.expect(200);
            if has_newest {
                assert_eq!(front.pull(users, APP, "v1").await, Ok(Seen::Image(PLATFORM)));
            }
            group.inflict(1, Fault::Kill);
            scene.wait(620).await;
            let at_member = Observer { users, host: group.host(0) }.pull(APP, "v1").await;
            assert_eq!(at_member, Ok(Seen::Image(IMAGE)));

            let prefix = if kind == FrontKind::Mirror { "up.lan/" } else { "" };
            let target = format!("/v2/{prefix}{APP}/manifests/v1");
            let response = users.send(&front.host, "GET", &target, None).await.expect(200);
            assert_eq!(response.body, users.images[expected].manifest.bytes, "{kind:?}");
            assert!(response.header("warning").is_some(), "{kind:?}");
        });
    }
}

#[test]
fn a_change_from_a_clock_that_was_ahead_is_copied_once_the_clock_is_right() {
    play(swarm(2, 2), "", async |scene| {
        scene.group.partition(&[]);
        scene.group.inflict(0, Fault::ClockAhead { seconds: 3_600 });
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.heal().await.unwrap();
        scene.pull(1, "v1", IMAGE).await;
        scene.push(1, APP, "v1", PLATFORM).await;
        scene.pull(0, "v1", PLATFORM).await;
    });
}

#[test]
fn a_new_member_is_not_ready_after_an_interruption_or_with_a_full_disk() {
    for fault in [Fault::Isolate, Fault::FullDisk { free: 300 << 10 }] {
        play(Setup { bytes_per_second: 10_000, ..swarm(2, 2) }, "", async move |scene| {
            scene.push(1, APP, "v1", PLATFORM).await;
            scene.group.settle().await.unwrap();
            scene.group.replace_disk(0, false).await.unwrap();
            scene.wait(4).await;
            scene.group.inflict(0, fault);
            scene.wait(8).await;
            scene.group.wires.change(|ways| ways.cuts.clear());
            for _ in 0..300 {
                assert!(scene.readiness(0).await.is_err() || scene.has(0, PLATFORM), "{fault:?}");
                scene.wait(1).await;
            }
            if fault != Fault::Isolate {
                assert!(scene.problems(0).await.contains(APP), "{}", scene.problems(0).await);
                assert_eq!(scene.admin(0, "GET", "swarm", Value::Null).await["copied"], false);
                let listed = scene.admin(0, "GET", "swarm/repositories", Value::Null).await;
                assert_eq!(listed["elsewhere"], json!([APP]));
            }
            scene.group.repair().await.unwrap();
            scene.group.await_readiness().await.unwrap();
            assert!(scene.has(0, PLATFORM));
        });
    }
}

#[test]
fn a_backup_names_a_member_that_is_cut_off_although_all_is_replicated() {
    play(swarm(3, 3), "", async |scene| {
        let left_out = async || {
            scene.admin(0, "POST", "backup?swarm=true", json!({})).await["swarm"]["left_out"].clone()
        };
        scene.push(2, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        assert_eq!(left_out().await, json!([]));
        scene.group.inflict(2, Fault::Isolate);
        for seconds in [0, 600] {
            scene.wait(seconds).await;
            let named = left_out().await;
            assert!(named[0][1].as_str().unwrap().contains("does not answer"), "{named}");
        }
        scene.group.repair().await.unwrap();
        scene.group.settle().await.unwrap();
        assert_eq!(left_out().await, json!([]));
    });
}
