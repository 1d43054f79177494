//! A bucket that loses objects, damages responses, or refuses requests.

use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::form;
use dockless_testkit::wait::until;
use dockless_testkit::{Image, Machine};

use super::service::Bucket;
use super::{SHARED, delete, image, machine};

async fn members_with(bucket: &Bucket, image: &Image) -> [Machine; 3] {
    let mut machines = [(); 3].map(|()| machine(bucket, &[SHARED]));
    // It would read from the bucket at any time.
    machines.iter_mut().for_each(|machine| machine.set("DOCKLESS_INDEX_BACKGROUND", "false"));
    form(&mut machines).await;
    machines[0].push("v1", image).await;
    settle(&machines).await;
    machines
}

fn node_status(machine: &Machine) -> serde_json::Value {
    machine.run(&["status", "--json"]).json()
}

#[tokio::test]
async fn a_lost_object_is_unknown_at_every_member_until_it_returns_or_is_pushed() {
    let (bucket, image) = (Bucket::start(), image(1));
    let machines = members_with(&bucket, &image).await;
    let layer = &image.layers[0].digest;
    let target = format!("/v2/app/blobs/{layer}");
    for is_pushed in [false, true] {
        let key = bucket.keys("/blobs/").into_iter().find(|key| key.contains(layer.hex())).unwrap();
        let bytes = bucket.state().objects.remove(&key).unwrap();
        machines[0].client().get(&target).send().await.expect(404);
        assert_eq!(node_status(&machines[0])["scrub"]["damaged"][0], layer.as_str());
        for machine in &machines {
            machine.client().head(&target).send().await.expect(404);
        }
        if is_pushed {
            machines[2].push("v1", &image).await;
            settle(&machines).await;
        } else {
            bucket.state().objects.insert(key, bytes);
        }
        for machine in &machines {
            machine.client().head(&target).send().await.expect(200);
            machine.pull("v1", &image).await;
            assert!(node_status(machine)["scrub"]["damaged"][0].is_null());
        }
    }
}

#[tokio::test]
async fn a_collection_fails_at_every_member_while_the_bucket_refuses_deletions() {
    let (bucket, image) = (Bucket::start(), image(1));
    let machines = members_with(&bucket, &image).await;
    let is_warned = |machine: &Machine| node_status(machine)["warnings"].to_string().contains("AccessDenied");
    delete(&machines[0], &image).await;
    bucket.state().refuses_deletions = true;
    until("nothing is due", async || machines[0].run(&["gc", "--now"]).code != Some(0)).await;
    settle(&machines).await;
    for machine in &machines {
        machine.run(&["gc", "--now"]).expect(1).assert_stderr("AccessDenied");
        assert!(is_warned(machine));
    }
    assert_eq!(bucket.keys("/blobs/").len(), 2);

    bucket.state().refuses_deletions = false;
    let freed = machines[1].run(&["gc", "--now", "--json"]).expect(0).json();
    assert!(freed["bytes"].as_u64().unwrap() > 300_000, "{freed}");
    assert_eq!(bucket.keys("/sha256/"), Vec::<String>::new());
    assert!(!is_warned(&machines[1]));
}

#[tokio::test]
async fn bad_responses_do_not_discard_an_intact_object() {
    let (bucket, image) = (Bucket::start(), image(1));
    let machines = members_with(&bucket, &image).await;
    bucket.state().bad_reads = 2;
    let target = format!("/v2/app/blobs/{}", image.layers[0].digest);
    assert!(!machines[1].client().get(&target).try_send().await.is_ok_and(|response| response.status == 200));
    bucket.state().bad_reads = 1;
    for machine in &machines {
        machine.pull("v1", &image).await;
    }
    assert_eq!(bucket.state().bad_reads, 0);
}

#[tokio::test]
async fn a_key_for_the_shared_prefix_alone_is_enough() {
    let (bucket, image) = (Bucket::start(), image(1));
    bucket.state().refuses = Some("dockless/");
    let mut node = machine(&bucket, &[SHARED]).started();
    node.push("v1", &image).await;
    node.stop();
    super::run_configured(&node, &["fsck"], &node.data()).expect(0);
    node.start();
    node.pull("v1", &image).await;
}
