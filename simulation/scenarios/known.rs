//! The faults of [`Known`](crate::reached::Known). Each test asserts the wrong result, so it fails once the product is
//! fixed. Then turn it round, and remove the fault from that list.

use super::{APP, Change, Fault, IMAGE, Kind, PLATFORM, Setup, play, swarm};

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
