//! Two servers, or two sites, with a line between them that is down or full.

use serde_json::json;

use super::{APP, Change, Fault, IMAGE, Kind, PLATFORM, Scene, Seen, Setup, Upload, play, shown, swarm};
use crate::front::Front;
use crate::plan::FrontKind;

const PUSH: Change = Change::Push { repository: APP, tag: "v1", image: PLATFORM, upload: Upload::Whole };

impl Scene {
    /// The reasons of the unconfirmed answers of a member, newest first.
    async fn unconfirmed(&self, at: usize) -> Vec<String> {
        self.group.host(at).unconfirmed().await.unwrap()
    }

    /// The time in whole seconds that a pull takes.
    async fn timed_pull(&self, at: usize, image: usize) -> u64 {
        let began = self.group.world.clock.monotonic();
        self.pull(at, "v1", image).await;
        (self.group.world.clock.monotonic() - began).as_secs()
    }

    /// Member 0 or 1 takes a push that no other gets whole, and stops.
    async fn lose_the_only_holder(&self, holder: usize, readers: &[usize]) {
        let other = 1 - holder;
        self.push(holder, APP, "v1", IMAGE).await;
        self.group.settle().await.unwrap();
        self.group.host(other).fill_disk(300 << 10);
        self.users.change(self.group.host(holder), PUSH).await.expect(201);
        for reader in readers {
            self.get(*reader, &format!("/v2/{APP}/tags/list")).await.expect(200);
        }
        self.group.inflict(holder, Fault::Kill);
        self.wait(2).await;
        assert!(!self.has(other, PLATFORM));
    }
}

#[test]
fn a_push_and_a_pull_dial_the_other_site_as_soon_as_the_line_is_back() {
    play(swarm(4, 3), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.partition(&[&[0, 1], &[2, 3]]);
        scene.wait(300).await;
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.group.wires.change(|ways| ways.cuts.clear());
        scene.pull(3, "v1", PLATFORM).await;
    });
}

#[test]
fn a_pull_waits_for_a_holder_behind_a_full_line() {
    play(swarm(2, 2), "swarm.acknowledge = 1\n", async |scene| {
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.push(0, APP, "v2", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.queue_line(&[0]);
        for image in [IMAGE, PLATFORM, IMAGE] {
            scene.wait(20).await;
            scene.push(0, APP, "v1", image).await;
            scene.pull(1, "v1", image).await;
        }
        assert_eq!(scene.unconfirmed(1).await, [""; 0]);
    });
}

#[test]
fn a_member_that_is_known_to_be_down_delays_no_pull() {
    for fault in [Fault::Kill, Fault::PowerCut, Fault::Pause] {
        play(swarm(2, 2), "", async move |scene| {
            scene.push(0, APP, "v1", IMAGE).await;
            scene.group.settle().await.unwrap();
            scene.group.inflict(0, fault);
            assert!(scene.timed_pull(1, IMAGE).await <= 21, "{fault:?}");
            for _ in 0..20 {
                scene.wait(5).await;
                assert_eq!(scene.timed_pull(1, IMAGE).await, 0, "{fault:?}");
            }
        });
    }
}

#[test]
fn the_previous_image_is_refused_until_the_holder_counts_as_absent() {
    for reader in [1, 2] {
        play(Setup { has_cache: true, ..swarm(3, 2) }, "swarm.acknowledge = 1\n", async move |scene| {
            scene.lose_the_only_holder(0, &[reader]).await;
            let previous = scene.users.images[IMAGE].manifest.digest.as_str();
            let refusal = shown(&scene.get(reader, &format!("/v2/{APP}/manifests/v1")).await.expect(503));
            assert!(refusal.contains(previous) && refusal.contains("is only on"), "{refusal}");

            scene.wait(600).await;
            scene.pull(reader, "v1", IMAGE).await;
            assert_eq!(scene.unconfirmed(reader).await, ["previous_image"]);
            let new_tag = json!({ "tag": "prod", "from": "v1" });
            let tags = format!("repositories/{APP}/tags");
            scene.group.host(reader).admin("POST", &tags, new_tag).await.expect(503);
            let (target, copier) = (format!("/v2/{APP}/manifests/v1"), [("user-agent", "dockless/1")]);
            let caller = scene.users.caller("root");
            scene
                .group
                .host(reader)
                .send(&caller, "GET", &target, &copier, Default::default())
                .await
                .expect(503);

            scene.group.heal().await.unwrap();
            scene.pull(reader, "v1", PLATFORM).await;
        });
    }
}

#[test]
fn a_refused_change_is_not_awaited_when_its_member_goes_away() {
    for is_push in [false, true] {
        play(swarm(3, 3), "swarm.acknowledge = 1\n", async move |scene| {
            scene.push(0, APP, "v1", IMAGE).await;
            scene.group.settle().await.unwrap();
            scene.wait(5).await;
            let writer = scene.group.host(2);
            if is_push {
                let manifest = scene.users.images[PLATFORM].manifest.with_foreign_blobs();
                let other_image = format!("\"{}\"", manifest.digest);
                let headers = [("content-type", manifest.media_type.as_str()), ("if-match", &other_image)];
                let target = format!("/v2/{APP}/manifests/v1");
                let caller = scene.users.caller("root");
                writer.send(&caller, "PUT", &target, &headers, manifest.bytes.clone()).await.expect(412);
            } else {
                let tag = Change::SetTag { repository: APP, tag: "v1", image: PLATFORM };
                scene.users.change(writer, tag).await.expect(404);
            }
            scene.wait(1).await;
            scene.group.inflict(2, Fault::Kill);
            scene.wait(2).await;
            assert_eq!(scene.timed_pull(1, IMAGE).await, 0);
        });
    }
}

#[test]
fn a_pull_gets_the_new_image_if_its_holder_returns_in_time() {
    play(swarm(2, 2), "swarm.acknowledge = 1\n", async |scene| {
        scene.lose_the_only_holder(0, &[1]).await;
        let restart = async {
            scene.wait(5).await;
            scene.group.repair().await.unwrap();
        };
        futures_util::future::join(scene.pull(1, "v1", PLATFORM), restart).await;
    });
}

#[test]
fn a_guest_does_not_serve_its_copy_of_a_superseded_tag() {
    let setup = Setup { front: Some(FrontKind::Guest), ..swarm(2, 2) };
    play(setup, "swarm.acknowledge = 1\n", async |scene| {
        let front = Front::new(&scene.group, FrontKind::Guest, 1);
        front.connect(&scene.group, &scene.users).await.unwrap();
        scene.push(0, APP, "v1", IMAGE).await;
        assert_eq!(front.pull(&scene.users, APP, "v1").await, Ok(Seen::Image(IMAGE)));
        scene.lose_the_only_holder(0, &[1]).await;
        assert_eq!(front.pull(&scene.users, APP, "v1").await, Ok(Seen::Unavailable));
    });
}

#[test]
fn a_mirror_serves_its_copy_of_a_superseded_tag_only_when_pulls_fall_back() {
    let setup = Setup { front: Some(FrontKind::Mirror), ..swarm(2, 2) };
    play(setup, "swarm.acknowledge = 1\n", async |scene| {
        let front = Front::new(&scene.group, FrontKind::Mirror, 1);
        front.connect(&scene.group, &scene.users).await.unwrap();
        scene.push(0, APP, "v1", IMAGE).await;
        assert_eq!(front.pull(&scene.users, APP, "v1").await, Ok(Seen::Image(IMAGE)));
        scene.lose_the_only_holder(1, &[0]).await;
        for _ in 0..5 {
            assert_eq!(front.pull(&scene.users, APP, "v1").await, Ok(Seen::Unavailable));
            scene.wait(3).await;
        }
        scene.wait(600).await;
        assert_eq!(front.pull(&scene.users, APP, "v1").await, Ok(Seen::Image(IMAGE)));
    });
}

#[test]
fn a_tag_that_was_only_announced_is_not_served_or_copied_as_it_was() {
    play(swarm(2, 2), "swarm.acknowledge = 1\n", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.wait(5).await;
        scene.group.inflict(0, Fault::SlowLink);
        scene.users.change(scene.group.host(0), PUSH).await.expect(201);
        scene.group.inflict(0, Fault::Kill);
        scene.wait(2).await;
        scene.get(1, &format!("/v2/{APP}/manifests/v1")).await.expect(503);
        let (tags, new_tag) = (format!("repositories/{APP}/tags"), json!({ "tag": "prod", "from": "v1" }));
        scene.group.host(1).admin("POST", &tags, new_tag).await.expect(503);
        scene.push(1, APP, "v1", IMAGE).await;
        scene.pull(1, "v1", IMAGE).await;
    });
}

#[test]
fn one_of_two_servers_answers_alone_and_marks_its_answers() {
    play(swarm(2, 3), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.wait(70).await;
        scene.stop(0).await;
        scene.wait(2).await;
        scene.get(1, &format!("/v2/{APP}/manifests/unknown")).await.expect(404);
        scene.get(1, "/v2/other/app/manifests/v1").await.expect(503);
        let image = &scene.users.images[IMAGE].manifest.digest;
        scene.get(1, &format!("/v2/{APP}/referrers/{image}")).await.expect(200);
        scene.pull(1, "v1", IMAGE).await;
        scene.push(1, APP, "v2", PLATFORM).await;
        assert_eq!(scene.unconfirmed(1).await, ["one_copy", "members_away"]);
        let tag = Change::SetTag { repository: APP, tag: "v3", image: PLATFORM };
        scene.users.change(scene.group.host(1), tag).await.expect(200);
        assert_eq!(scene.unconfirmed(1).await[..2], ["one_copy", "one_copy"]);
        assert!(scene.problems(1).await.contains("without confirmation"));
        scene.group.heal().await.unwrap();
        scene.wait(70).await;
        assert_eq!(scene.problems(1).await, "[]");
    });
}

#[test]
fn a_rollback_is_not_skipped_at_a_member_that_is_cut_off() {
    play(swarm(2, 2), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        let (target, caller) = (format!("/v2/{APP}/manifests/v1"), scene.users.caller("root"));
        let of_push =
            [("user-agent", "docker/29"), ("accept", "application/vnd.oci.image.manifest.v1+json, */*")];
        let check =
            async || scene.group.host(1).send(&caller, "HEAD", &target, &of_push, Default::default()).await;
        check().await.expect(200);
        scene.group.partition(&[&[0], &[1]]);
        scene.wait(70).await;
        scene.push(0, APP, "v1", PLATFORM).await;
        check().await.expect(404);
        scene.push(1, APP, "v1", IMAGE).await;
        scene.group.heal().await.unwrap();
        scene.pull(0, "v1", IMAGE).await;
    });
}

#[test]
fn an_agent_leaves_a_server_that_is_cut_off_from_its_cluster() {
    for cut_off in 0..3 {
        let setup = Setup { front: Some(FrontKind::Agent), ..Setup::plain(Kind::Cluster, 3, 3) };
        play(setup, "", async move |scene| {
            let front = Front::new(&scene.group, FrontKind::Agent, 1);
            front.connect(&scene.group, &scene.users).await.unwrap();
            scene.push(0, APP, "v1", IMAGE).await;
            scene.group.settle().await.unwrap();
            scene.group.inflict(cut_off, Fault::Isolate);
            scene.push((cut_off + 1) % 3, APP, "v1", PLATFORM).await;
            scene.wait(5).await;
            scene.pull(cut_off, "v1", IMAGE).await;
            assert_eq!(scene.unconfirmed(cut_off).await, ["cut_off"]);
            assert_eq!(front.pull(&scene.users, APP, "v1").await, Ok(Seen::Image(PLATFORM)));
        });
    }
}

#[test]
fn a_member_of_a_cluster_reports_layers_that_do_not_fit_its_disk() {
    play(Setup::plain(Kind::Cluster, 3, 3), "", async |scene| {
        scene.group.host(2).fill_disk(300 << 10);
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.wait(30).await;
        assert!(!scene.has(2, PLATFORM));
        assert!(scene.problems(2).await.contains("cannot copy all layers"));
        scene.group.heal().await.unwrap();
        scene.wait(30).await;
        assert!(scene.has(2, PLATFORM));
        assert_eq!(scene.problems(2).await, "[]");
    });
}
