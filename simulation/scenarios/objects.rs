//! Clients of S3 see no mark, so a member that may lack a change refuses them.

use super::{APP, PLATFORM, Scene, play, play_with_seed, swarm};
use crate::objects::Objects;
use crate::observation::Seen;
use crate::plan::{Fault, Kind, Setup};

const KEY: &str = "a";

impl Scene {
    fn objects(&self, at: usize) -> Objects<'_> {
        Objects(self.group.host(at))
    }

    /// Creates the bucket with version 1 of the object, and waits for its replicas.
    async fn put_first_version(&self) {
        self.objects(0).create_bucket().await.unwrap();
        self.objects(0).write(KEY, Seen::Version(1)).await.expect(200);
        self.wait(15).await;
        self.group.settle().await.unwrap();
    }

    /// Expects the same of a download and of the list.
    async fn expect_object(&self, at: usize, expected: Seen) {
        assert_eq!(self.objects(at).get(KEY).await, Ok(expected), "the object at {at}");
        assert_eq!(self.objects(at).list().await.unwrap()[KEY], expected, "the list at {at}");
    }

    /// Splits a pair, and puts a version at both. Returns the only member that takes it.
    async fn split_pair(&self, version: usize) -> usize {
        self.group.inflict(0, Fault::Isolate);
        let mut takers = Vec::new();
        for member in 0..2 {
            match self.objects(member).write(KEY, Seen::Version(version + member)).await.status {
                200 => takers.push(member),
                status => assert_eq!(status, 503),
            }
        }
        let [taker] = takers[..] else { panic!("{takers:?} take the object") };
        self.expect_object(taker, Seen::Version(version + taker)).await;
        self.expect_object(1 - taker, Seen::Unavailable).await;
        taker
    }
}

#[test]
fn only_one_of_two_members_goes_on_in_a_partition() {
    // With the default of `swarm.acknowledge`, and with 1.
    for seed in [1, 2] {
        play_with_seed(seed, swarm(2, 2), "", async |scene| {
            scene.put_first_version().await;
            let taker = scene.split_pair(10).await;
            scene.objects(taker).write(KEY, Seen::Absent).await.expect(204);
            scene.wait(700).await;
            scene.expect_object(taker, Seen::Absent).await;
            scene.expect_object(1 - taker, Seen::Unavailable).await;
            scene.group.heal().await.unwrap();
            scene.objects(1 - taker).write(KEY, Seen::Version(20)).await.expect(200);
            scene.expect_object(taker, Seen::Version(20)).await;
        });
    }
}

#[test]
fn either_of_two_members_goes_on_after_the_other_has_stopped() {
    play(swarm(2, 2), "", async |scene| {
        scene.put_first_version().await;
        for (version, stopped) in [(2, 0), (3, 1), (4, 0)] {
            let other = 1 - stopped;
            scene.stop(stopped).await;
            scene.objects(other).write(KEY, Seen::Version(version)).await.expect(200);
            // Both remember who goes on.
            scene.group.inflict(stopped, Fault::Isolate);
            scene.group.host(other).kill();
            scene.start(other).await;
            scene.start(stopped).await;
            scene.wait(20).await;
            scene.expect_object(other, Seen::Version(version)).await;
            scene.expect_object(stopped, Seen::Unavailable).await;
            scene.group.heal().await.unwrap();
        }
    });
}

#[test]
fn the_founder_goes_on_after_a_member_that_has_just_joined_has_stopped() {
    // Either of them has the lower id in some of these.
    for seed in 1..7 {
        play_with_seed(seed, swarm(1, 2), "", async |scene| {
            scene.put_first_version().await;
            // The replicas of the new member take their time.
            scene.push(0, APP, "v1", PLATFORM).await;
            scene.group.inflict(0, Fault::SlowLink);
            scene.group.begin_join(1).await.unwrap();
            scene.reports(0, "10.0.0.1").await;
            assert_eq!(scene.admin(1, "GET", "swarm", serde_json::Value::Null).await["filling"], true);
            scene.stop(1).await;
            scene.wait(2).await;
            scene.expect_object(0, Seen::Version(1)).await;
        });
    }
}

#[test]
fn a_member_that_stops_in_a_partition_still_is_the_one_that_goes_on() {
    play(swarm(2, 2), "", async |scene| {
        scene.put_first_version().await;
        let taker = scene.split_pair(10).await;
        scene.stop(taker).await;
        scene.start(taker).await;
        scene.wait(20).await;
        scene.expect_object(taker, Seen::Version(10 + taker)).await;
        scene.expect_object(1 - taker, Seen::Unavailable).await;
    });
}

#[test]
fn a_member_of_a_cluster_refuses_objects_from_the_moment_that_it_is_cut_off() {
    for member in 0..3 {
        play(Setup::plain(Kind::Cluster, 3, 3), "", async move |scene| {
            scene.put_first_version().await;
            scene.group.inflict(member, Fault::Isolate);
            let other = scene.objects((member + 1) % 3);
            while other.write(KEY, Seen::Version(2)).await.status != 200 {
                scene.wait(1).await;
            }
            scene.expect_object(member, Seen::Unavailable).await;
        });
    }
}

#[test]
fn two_members_of_five_refuse_objects_also_after_days() {
    for side in [[0, 1], [1, 2], [3, 4]] {
        play(swarm(5, 3), "", async move |scene| {
            scene.put_first_version().await;
            scene.group.inflict(side[0], Fault::IsolateWith(side[1]));
            for _ in 0..2 {
                scene.wait(60).await;
                for member in side {
                    scene.expect_object(member, Seen::Unavailable).await;
                    scene.objects(member).write(KEY, Seen::Version(2)).await.expect(503);
                }
                scene.group.calendar.jump_wall(3 * 86_400_000);
            }
            assert!(scene.problems(side[0]).await.contains("dockless swarm forget"));
        });
    }
}

#[test]
fn a_member_that_is_cut_off_right_after_a_read_serves_no_replaced_object() {
    for reader in 0..3 {
        play(swarm(3, 3), "", async move |scene| {
            scene.put_first_version().await;
            // The writer of the first version no longer keeps readers from reusing their answers.
            scene.wait(90).await;
            scene.expect_object(reader, Seen::Version(1)).await;
            scene.group.inflict(reader, Fault::Isolate);
            scene.objects((reader + 1) % 3).write(KEY, Seen::Version(2)).await.expect(200);
            scene.expect_object(reader, Seen::Unavailable).await;
        });
    }
}

#[test]
fn the_deletion_of_an_object_fails_until_it_has_a_second_copy() {
    play(swarm(3, 3), "", async |scene| {
        scene.put_first_version().await;
        for member in 1..3 {
            scene.group.inflict(member, Fault::HungDisk);
        }
        for _attempt in 0..2 {
            assert!(scene.objects(0).write(KEY, Seen::Absent).await.status >= 500);
        }
        scene.group.heal().await.unwrap();
        scene.objects(0).write(KEY, Seen::Absent).await.expect(204);
        scene.group.host(0).kill();
        scene.wait(30).await;
        scene.expect_object(1, Seen::Absent).await;
    });
}
