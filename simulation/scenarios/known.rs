//! The faults of [`Known`](crate::reached::Known). Each test asserts the wrong result, so it fails once the product is
//! fixed. Then turn it round, and remove the fault from that list.

use serde_json::json;

use super::{APP, Change, Fault, IMAGE, Kind, PLATFORM, Setup, play, swarm};

#[test]
fn uncopied_changes_are_not_shown() {
    play(swarm(2, 2), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.partition(&[]);
        scene.wait(60).await;
        scene.users.change(scene.group.host(0), Change::RemoveRepository(APP)).await.expect(200);
        scene.group.shows_safety(scene.group.host(0)).await.unwrap();
    });
}

#[test]
fn a_change_from_the_future_waits_but_its_content_is_copied() {
    play(swarm(2, 2), "", async |scene| {
        scene.group.partition(&[]);
        scene.group.inflict(0, Fault::ClockAhead { seconds: 3_600 });
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.host(0).set_clock_ahead(0);
        scene.group.partition(&[&[0, 1]]);
        scene.reports(0, "check the clocks").await;
        assert_eq!(scene.group.host(1).blobs().len(), 3);
        assert_eq!(scene.get(1, &format!("/v2/{APP}/tags/list")).await.json()["tags"], json!([]));
    });
}

#[test]
fn a_leader_with_a_hung_disk_is_ready_and_stale() {
    play(Setup::plain(Kind::Cluster, 3, 3), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.push(0, APP, "v2", PLATFORM).await;
        scene.group.inflict(0, Fault::HungDisk);
        scene.push(1, APP, "v1", PLATFORM).await;
        scene.wait(120).await;
        scene.group.shows_safety(scene.group.host(0)).await.unwrap();
        let served = scene.get(0, &format!("/v2/{APP}/manifests/v1")).await.expect(200);
        assert_eq!(served.body, scene.users.images[IMAGE].manifest.bytes);
    });
}

/// The operator of a plan does not meet this, because each machine is forgotten before the next one goes.
#[test]
fn a_member_without_power_counts_as_a_replica() {
    play(swarm(2, 2), "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        scene.group.destroy(1);
        scene.wait(15).await;
        scene.group.shows_safety(scene.group.host(0)).await.unwrap();
    });
}

#[test]
fn a_push_waits_for_a_replica_holder_whose_disk_hangs() {
    play(Setup { acknowledge: 2, ..swarm(3, 2) }, "", async |scene| {
        scene.push(0, APP, "v1", IMAGE).await;
        let holder = (1..3).find(|member| !scene.group.host(*member).blobs().is_empty()).unwrap();
        scene.group.inflict(holder, Fault::HungDisk);
        scene.wait(120).await;
        let push = Change::Push { repository: APP, tag: "v2", image: PLATFORM, upload: super::Upload::Whole };
        assert!(scene.users.change(scene.group.host(0), push).await.status >= 503);
    });
}
