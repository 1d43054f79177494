//! What the snapshots in a bucket reveal, and what a restore from them allows.

use dockless_testkit::machine::swarm::token;
use dockless_testkit::machine::{Kind, Machine};
use dockless_testkit::process::old_binary;
use dockless_testkit::wait::until;

use super::service::Bucket;
use super::{SAVED_OFTEN, image, machine, recover, run_configured};

const KEY_FILE: &str = "DOCKLESS_STORAGE_METADATA_KEY_FILE";

/// The text of the newest snapshot, if it is not encrypted.
fn newest(bucket: &Bucket) -> Option<String> {
    let key = bucket.snapshots().pop()?;
    String::from_utf8(zstd::decode_all(&bucket.state().objects.get(&key)?[..]).ok()?).ok()
}

/// A registry with logins by its own configuration is lost, and restored without that.
async fn lose_and_restore(bucket: &Bucket, mut node: Machine) -> (Machine, String) {
    node.set("DOCKLESS_ACCESS_ACCOUNTS", "true");
    node.start();
    let password = node.add_user("alice");
    node.client().with_login("alice", &password).push_image("alice/app", Some("1"), &image(1)).await;
    let manifest = image(1).manifest.digest;
    until("it is not saved", async || newest(bucket).is_some_and(|text| text.contains(manifest.hex()))).await;
    node = machine(bucket, &[SAVED_OFTEN]);
    // As a service manager does on the new disk, before the operator arrives.
    run_configured(&node, &["serve", "--listen", "127.0.0.1:0"], &node.data()).expect(1);
    recover(&node).expect(0);
    run_configured(&node, &["serve", "--listen", "127.0.0.1:0"], &node.data())
        .expect(2)
        .assert_stderr("--open");
    node.set("DOCKLESS_ACCESS_ACCOUNTS", "true");
    (node.started(), password)
}

#[tokio::test]
async fn a_restored_registry_does_not_start_without_its_logins() {
    let bucket = Bucket::start();
    let (node, password) = lose_and_restore(&bucket, machine(&bucket, &[SAVED_OFTEN])).await;
    node.client().delete("/v2/alice/app/manifests/1").send().await.expect(401);
    assert!(node.admits("alice", &password).await);
}

#[tokio::test]
#[ignore = "long: needs the binary of an earlier release"]
async fn a_snapshot_with_shared_accounts_of_an_earlier_release_is_restored() {
    let bucket = Bucket::start();
    let old = Machine { binary: old_binary(), ..machine(&bucket, &[SAVED_OFTEN]) };
    let (node, password) = lose_and_restore(&bucket, old).await;
    dockless_testkit::pull(&node.client().with_login("alice", &password), "alice/app", "1", &image(1)).await;
}

#[tokio::test]
async fn a_snapshot_has_no_key_that_signs_logins() {
    let (bucket, mut node) = (Bucket::start(), Machine::new(Kind::Swarm));
    node.options.environment = bucket.settings(&[SAVED_OFTEN]);
    let mut node = node
        .with(&[("DOCKLESS_ACCESS_ACCOUNTS", "true"), ("DOCKLESS_SWARM_TOKEN", &token(74, None))])
        .started();
    let password = node.add_user("alice");
    let issued =
        node.client().with_basic("alice", &password).get("/v2/token").send().await.expect(200).json();
    let bearer = format!("Bearer {}", issued["token"].as_str().unwrap());
    node.client().get("/v2/").header("authorization", &bearer).send().await.expect(200);
    node.client().with_login("alice", &password).push_image("alice/app", Some("1"), &image(1)).await;
    until("it is not saved", async || newest(&bucket).is_some_and(|text| text.contains("alice/app"))).await;
    assert!(!newest(&bucket).unwrap().contains("key/token"));

    node.wipe();
    recover(&node).expect(0);
    node.start();
    assert!(node.admits("alice", &password).await);
    node.client().get("/v2/").header("authorization", &bearer).send().await.expect(401);
}

#[tokio::test]
async fn encrypted_snapshots_replace_the_others_and_need_their_key() {
    let (bucket, image, keys) = (Bucket::start(), image(1), Machine::new(Kind::Cluster));
    let mut node = machine(&bucket, &[SAVED_OFTEN]).started();
    node.push("1", &image).await;
    until("nothing is saved", async || newest(&bucket).is_some()).await;
    node.stop();
    node.set(KEY_FILE, &keys.write("short", "password\n"));
    run_configured(&node, &["serve", "--listen", "127.0.0.1:0"], &node.data())
        .expect(2)
        .assert_stderr("openssl rand");
    let key = keys.write("key", &"0123456789abcdef".repeat(4));
    node.set(KEY_FILE, &key);
    node.start();
    let are_encrypted = || bucket.keys("/metadata/").iter().all(|key| key.ends_with(".encrypted"));
    until("a readable snapshot stays", async || are_encrypted()).await;
    assert_eq!(newest(&bucket), None);

    node.wipe();
    node.set(KEY_FILE, &keys.write("other", &"f".repeat(64)));
    recover(&node).expect(1).assert_stderr("another key");
    node.options.environment.retain(|(name, _)| name != KEY_FILE);
    recover(&node).expect(1).assert_stderr("is encrypted");
    node.set(KEY_FILE, &key);
    recover(&node).expect(0);
    node.start();
    node.pull("1", &image).await;

    // A node that has lost the setting reveals nothing, and so acknowledges nothing.
    node.stop();
    node.options.environment.retain(|(name, _)| name != KEY_FILE);
    node.start();
    node.client().put_manifest("app", "2", &image.manifest).await.expect(503);
    node.process().problems().show("snapshots", "warning", "storage.metadata_key_file").await;
    assert!(are_encrypted());
}
