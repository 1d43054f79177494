//! What was acknowledged is in the bucket, also between two snapshots.

use dockless_testkit::Machine;
use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::{Kind, form};
use dockless_testkit::wait::until;

use super::service::Bucket;
use super::{SHARED, give_key, image, machine, recover};

/// Waits for the snapshot that follows a start. The next one is five minutes away.
async fn first_snapshots(bucket: &Bucket) -> Vec<String> {
    until("no snapshot follows that of the first push", async || bucket.snapshots().len() >= 2).await;
    bucket.snapshots()
}

async fn expect_unknown(node: &Machine, reference: &str) {
    node.client().get(&format!("/v2/app/manifests/{reference}")).send().await.expect(404);
}

#[tokio::test]
async fn pushes_tags_and_deletions_survive_the_loss_of_the_disk() {
    let (bucket, [first, second, deleted]) = (Bucket::start(), [1, 2, 3].map(image));
    let mut node = machine(&bucket, &[]);
    let _key = give_key(&mut node);
    node.start();
    node.push("latest", &first).await;
    let snapshots = first_snapshots(&bucket).await;
    node.run(&["tag", "app:latest", "stable", "gone"]).expect(0);
    node.push("latest", &second).await;
    node.push("mistake", &deleted).await;
    for reference in [deleted.manifest.digest.as_str(), "gone"] {
        node.client().delete(&format!("/v2/app/manifests/{reference}")).send().await.expect(202);
    }
    node.wipe();
    assert_eq!(bucket.snapshots(), snapshots, "a change costs a snapshot");
    for key in bucket.keys("/metadata/") {
        assert!(!String::from_utf8_lossy(&bucket.state().objects[&key]).contains("stable"), "{key}");
    }

    // The restored ledger repeats indexes, and is lost again before its first snapshot.
    recover(&node).expect(0);
    node.start();
    node.pull("latest", &second).await;
    node.push("latest", &first).await;
    node.wipe();
    recover(&node).expect(0);
    node.start();
    node.pull("latest", &first).await;
    node.pull("stable", &first).await;
    node.pull(second.manifest.digest.as_str(), &second).await;
    for reference in ["mistake", "gone", deleted.manifest.digest.as_str()] {
        expect_unknown(&node, reference).await;
    }
    until("a snapshot leaves the changes behind", async || bucket.keys("/changes/").is_empty()).await;
}

#[tokio::test]
async fn accounts_survive_from_before_the_first_push_and_from_after_it() {
    let bucket = Bucket::start();
    let mut node = machine(&bucket, &[]).with(&[("DOCKLESS_ACCESS_ACCOUNTS", "true")]);
    let _key = give_key(&mut node);
    node.start();
    let of_alice = node.add_user("alice");
    node.client().with_login("alice", &of_alice).push_image("alice/app", Some("1"), &image(1)).await;
    first_snapshots(&bucket).await;
    let of_bob = node.add_user("bob");
    node.client().with_login("bob", &of_bob).push_image("bob/app", Some("1"), &image(2)).await;
    node.wipe();
    recover(&node).expect(0);
    node.start();
    assert!(node.admits("alice", &of_alice).await);
    dockless_testkit::pull(&node.client().with_login("bob", &of_bob), "bob/app", "1", &image(2)).await;
}

#[tokio::test]
async fn a_cluster_is_restored_with_the_pushes_at_all_its_members() {
    let bucket = Bucket::start();
    let mut machines = [(); 3].map(|()| machine(&bucket, &[SHARED]));
    form(&mut machines).await;
    for (seed, member) in (1..).zip(&machines) {
        member.push(&format!("v{seed}"), &image(seed)).await;
        member.push("latest", &image(seed)).await;
        settle(&machines).await;
    }
    machines.iter_mut().for_each(Machine::wipe);
    recover(&machines[0]).expect(0);
    machines[0].start();
    for (tag, seed) in [("v1", 1), ("v2", 2), ("v3", 3), ("latest", 3)] {
        machines[0].pull(tag, &image(seed)).await;
    }
}

#[tokio::test]
async fn a_container_that_replaces_distribution_loses_no_push() {
    let (bucket, mut node) = (Bucket::start(), Machine::new(Kind::Cluster));
    let configuration = format!(
        "version: 0.1\nstorage:\n  s3:\n    region: us-east-1\n    regionendpoint: http://{}\n    bucket: images\n    \
         accesskey: key\n    secretkey: secret\n",
        bucket.address
    );
    let files = Machine::new(Kind::Cluster);
    node.options.arguments.push(files.write("config.yml", &configuration));
    for seed in 1..=2 {
        node.start();
        node.push(&format!("v{seed}"), &image(seed)).await;
        node.wipe();
    }
    node.start();
    node.pull("v1", &image(1)).await;
    node.pull("v2", &image(2)).await;
}

#[tokio::test]
async fn a_change_that_the_bucket_refuses_is_not_acknowledged_or_skipped() {
    let (bucket, image) = (Bucket::start(), image(1));
    let mut node = machine(&bucket, &[]).started();
    node.push("v1", &image).await;
    first_snapshots(&bucket).await;
    let check = async || {
        let client = node.client();
        let request = client.head("/v2/app/manifests/v2");
        request.header("user-agent", "crane/v0.20.6 go-containerregistry/v0.20.6").send().await.status
    };
    bucket.state().refuses = Some("/metadata/");
    node.client().put_manifest("app", "v2", &image.manifest).await.expect(503);
    node.client().delete("/v2/app/manifests/v1").send().await.expect(503);
    assert_eq!(check().await, 404);
    bucket.state().refuses = None;
    assert_eq!(check().await, 200);
    node.wipe();

    let key = bucket.keys("/changes/").pop().unwrap();
    let flip = || bucket.state().objects.get_mut(&key).unwrap()[20] ^= 1;
    flip();
    recover(&node).expect(1).assert_stderr(&key);
    flip();
    recover(&node).expect(0);
    node.start();
    node.pull("v2", &image).await;
    expect_unknown(&node, "v1").await;
}
