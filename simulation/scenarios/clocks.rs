//! Members whose clocks are wrong in different ways.

use super::{APP, IMAGE, PLATFORM, play, swarm};
use crate::plan::{Fault, Setup};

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
fn two_slow_clocks_do_not_correct_the_times_of_an_absent_member() {
    play(swarm(3, 3), "", async |scene| {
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
    play(Setup { has_cache: true, ..swarm(4, 2) }, "", async |scene| {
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
        (0..2).for_each(|member| scene.group.inflict(member, Fault::ClockAhead { seconds: 3_600 }));
        scene.wait(40).await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.pull(2, "v1", IMAGE).await;
        scene.group.inflict(2, Fault::Kill);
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
