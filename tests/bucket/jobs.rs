//! Work that grows with the registry, against a bucket that is slow.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_testkit::machine::cluster::{leader_first, settle};
use dockless_testkit::machine::form;
use dockless_testkit::wait::until;
use dockless_testkit::{Image, ImageBuilder};

use super::service::Bucket;
use super::{SHARED, collect, delete, image, machine};

fn many_blobs(count: usize) -> Image {
    ImageBuilder::new(1).layers(count - 1, 100).artifact("application/vnd.example").build()
}

#[tokio::test]
async fn blobs_are_deleted_128_at_a_time() {
    for settings in [&[][..], &[SHARED]] {
        let (bucket, image) = (Bucket::start(), many_blobs(200));
        let mut node = machine(&bucket, settings);
        node.start();
        node.push("v1", &image).await;
        delete(&node, &image).await;
        bucket.state().slow = Some(("DELETE", Duration::from_secs(4)));
        collect(&node, &bucket, 0).await;
        let at_once = bucket.state().waiting_max;
        assert!((100..=128).contains(&at_once), "{at_once}");
    }
}

#[tokio::test]
async fn a_removal_waits_for_a_check_that_takes_over_a_minute() {
    let bucket = Bucket::start();
    let mut machines = ["a", "b"].map(|prefix| machine(&bucket, &[("S3_PREFIX", prefix)]));
    form(&mut machines).await;
    machines[0].push("v1", &image(1)).await;
    settle(&machines).await;
    leader_first(&mut machines);
    bucket.state().slow = Some(("GET", Duration::from_secs(63)));
    // At a follower, which waits for the leader.
    machines[1].run(&["cluster", "remove", &machines[1].own().id]).expect(0);
    assert!(bucket.state().waiting_max > 0);
    assert_eq!(machines[0].cluster().members.len(), 1);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "reads a file of a real node")]
async fn the_check_after_a_start_resumes_and_still_covers_every_blob() {
    const BLOBS: usize = 400;
    let bucket = Bucket::start();
    let mut machines = [machine(&bucket, &[])];
    form(&mut machines).await;
    machines[0].push("v1", &many_blobs(BLOBS)).await;
    machines[0].stop();
    bucket.state().slow = Some(("GET", Duration::from_secs(1)));
    machines[0].start();
    let file = machines[0].data().join("raft/check-cursor");
    until("no cursor is saved", async || file.exists()).await;
    machines[0].kill();
    let cursor = std::fs::read_to_string(&file).unwrap().replace("sha256:", "");
    until("requests still wait", async || bucket.state().waiting == 0).await;
    bucket.state().slow = None;
    bucket.state().log.clear();
    machines[0].start();
    settle(&machines).await;
    let (stored, log) = (bucket.keys("/blobs/"), bucket.state().log.clone());
    let read = log.iter().filter(|(method, key, _)| method == "GET" && stored.contains(key));
    let read: Vec<_> = read.filter_map(|(_, key, _)| key.rsplit('/').next()).collect();
    assert!(read[..100].iter().all(|hex| **hex > *cursor), "it has begun again");
    assert_eq!(BTreeSet::from_iter(read).len(), BLOBS);
    assert!(!file.exists());
}
