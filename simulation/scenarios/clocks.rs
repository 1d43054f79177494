//! Members whose clocks are wrong in different ways.

use std::time::Duration;

use super::{APP, Change, IMAGE, PLATFORM, Scene, play, swarm};
use crate::plan::{Fault, Setup};

/// Member 2 dies with a tag that the two others have stamped an hour ahead.
async fn lose_member_with_future_tag(scene: &Scene) {
    (0..2).for_each(|member| scene.group.inflict(member, Fault::ClockAhead { seconds: 3_600 }));
    scene.wait(40).await;
    scene.push(0, APP, "v1", IMAGE).await;
    scene.pull(2, "v1", IMAGE).await;
    scene.group.inflict(2, Fault::Kill);
}

#[test]
fn a_corrected_push_still_replaces_one_from_a_slightly_fast_clock() {
    play(swarm(3, 3), "", async |scene| {
        scene.group.inflict(1, Fault::ClockAhead { seconds: 280 });
        scene.push(1, APP, "v1", IMAGE).await;
        scene.group.heal().await.unwrap();
        scene.group.inflict(0, Fault::Isolate);
        scene.wait(60).await;
        scene.group.inflict(0, Fault::ClockAhead { seconds: 3_600 });
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.group.heal().await.unwrap();
        for member in 0..3 {
            scene.pull(member, "v1", PLATFORM).await;
        }
    });
}

#[test]
fn a_deletion_keeps_an_image_that_its_member_has_not_seen() {
    const UNSEEN: usize = 2;
    let deletion = Change::DeleteTag { repository: APP, tag: "v1", by_rest: false };
    // With the fast clock, the deletion wins although the push follows it.
    for has_fast_clock in [true, false] {
        play(swarm(3, 3), "", async move |scene| {
            scene.push(0, APP, "v1", IMAGE).await;
            scene.group.settle().await.unwrap();
            scene.group.inflict(1, Fault::Isolate);
            if has_fast_clock {
                scene.group.inflict(2, Fault::ClockAhead { seconds: 120 });
                scene.users.change(scene.group.host(2), deletion).await.expect(202);
                scene.push(1, APP, "v1", UNSEEN).await;
            } else {
                scene.push(1, APP, "v1", UNSEEN).await;
                scene.wait(1).await;
                scene.users.change(scene.group.host(2), deletion).await.expect(202);
            }
            scene.group.heal().await.unwrap();
            scene.group.settle().await.unwrap();
            scene.group.inflict(1, Fault::Kill);
            scene.get(0, &format!("/v2/{APP}/manifests/v1")).await.expect(404);
            scene.pull(0, scene.users.images[UNSEEN].manifest.digest.as_str(), UNSEEN).await;
        });
    }
}

#[test]
fn two_slow_clocks_do_not_correct_the_times_of_an_absent_member() {
    play(swarm(3, 3), "swarm.acknowledge = 1\n", async |scene| {
        scene.push(2, APP, "v1", IMAGE).await;
        scene.wait(10).await;
        scene.group.inflict(2, Fault::Isolate);
        (0..2).for_each(|member| scene.group.inflict(member, Fault::ClockAhead { seconds: -3_600 }));
        scene.wait(60).await;
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.group.heal().await.unwrap();
        for member in 0..3 {
            scene.pull(member, "v1", PLATFORM).await;
        }
    });
}

#[test]
fn a_slow_clock_at_the_only_reachable_holder_stops_no_push() {
    play(Setup { has_cache: true, ..swarm(4, 2) }, "swarm.acknowledge = 1\n", async |scene| {
        scene.group.inflict(2, Fault::ClockAhead { seconds: -3_600 });
        scene.group.inflict(1, Fault::Pause);
        scene.wait(660).await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.pull(0, "v1", IMAGE).await;
    });
}

#[test]
fn an_outdated_copy_from_a_fast_clock_does_not_replace_its_successor() {
    play(swarm(3, 3), "", async |scene| {
        lose_member_with_future_tag(scene).await;
        scene.push(0, APP, "v1", PLATFORM).await;
        (0..2).for_each(|member| scene.group.host(member).set_clock_ahead(0));
        scene.wait(40).await;
        scene.group.heal().await.unwrap();
        scene.wait(10).await;
        for member in 0..3 {
            scene.pull(member, "v1", PLATFORM).await;
        }
    });
}

#[test]
fn a_member_with_a_slow_clock_and_a_full_disk_confirms_no_deletion_that_would_lose() {
    play(swarm(3, 1), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.pull(1, "v1", IMAGE).await;
        scene.wait(5).await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.inflict(1, Fault::ClockAhead { seconds: -120 });
        scene.group.inflict(1, Fault::FullDisk { free: 8_192 });
        let delete = Change::DeleteManifest { repository: APP, image: IMAGE, by_rest: true };
        scene.users.change(scene.group.host(1), delete).await.expect(503);
        scene.group.host(1).set_clock_ahead(0);
        scene.users.change(scene.group.host(1), delete).await.expect(200);
        scene.group.heal().await.unwrap();
        let digest = &scene.users.images[IMAGE].manifest.digest;
        scene.get(0, &format!("/v2/{APP}/manifests/{digest}")).await.expect(404);
    });
}

#[test]
fn concurrent_corrections_of_timestamps_keep_a_deletion() {
    play(swarm(3, 3), "", async |scene| {
        lose_member_with_future_tag(scene).await;
        let delete = Change::DeleteTag { repository: APP, tag: "v1", by_rest: false };
        scene.users.change(scene.group.host(0), delete).await.expect(202);
        for member in 0..3 {
            scene.group.inflict(member, Fault::Kill);
            scene.group.host(member).set_clock_ahead(0);
        }
        // Members that start together correct together, and the outdated copy would get the later time.
        scene.group.host(2).set_clock_ahead(5_000);
        futures_util::future::join_all((0..3).map(|member| scene.start(member))).await;
        scene.wait(40).await;
        scene.group.heal().await.unwrap();
        for member in 0..3 {
            scene.get(member, &format!("/v2/{APP}/manifests/v1")).await.expect(404);
        }
    });
}

/// Both clocks are an hour behind, and are set right so long after the start of the `later` member.
fn interrupt_correction(later: usize, milliseconds: u64) {
    play(swarm(2, 2), "", async move |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.pull(1, "v1", IMAGE).await;
        scene.wait(5).await;
        scene.group.inflict(1, Fault::Kill);
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.group.inflict(0, Fault::Kill);
        (0..2).for_each(|member| scene.group.inflict(member, Fault::ClockAhead { seconds: -3_600 }));
        scene.start(1 - later).await;
        scene.wait(1).await;
        scene.start(later).await;
        scene.group.world.clock.sleep(Duration::from_millis(milliseconds)).await;
        scene.group.heal().await.unwrap();
        scene.wait(40).await;
        for member in 0..2 {
            scene.pull(member, "v1", PLATFORM).await;
        }
    });
}

#[test]
fn a_correction_that_is_interrupted_keeps_the_last_push() {
    // The later member checks its stamps after two seconds, and the other one after three.
    for milliseconds in [1_999, 2_000, 2_001, 2_500, 3_500, 4_500] {
        (0..2).for_each(|later| interrupt_correction(later, milliseconds));
    }
}
