//! Nodes and clusters whose blobs are in a bucket: one copy for all members, redirects, backups and recovery.

mod changes;
mod faults;
mod jobs;
pub(crate) mod service;
mod snapshots;

use std::path::Path;

use dockless_testkit::command::{CommandResult, on, run_with};
use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::{Kind, form};
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Image, ImageBuilder, Machine};

use self::service::Bucket;

const KEY_FILE: &str = "DOCKLESS_STORAGE_METADATA_KEY_FILE";
const SHARED: (&str, &str) = ("S3_SHARED_PREFIX", "all");
const SAVED_OFTEN: (&str, &str) = ("SAVE_METADATA_EVERY", "1s");

fn machine(bucket: &Bucket, settings: &[(&str, &str)]) -> Machine {
    let mut machine = Machine::new(Kind::Cluster);
    machine.options.environment = bucket.settings(settings);
    machine
}

/// Gives a machine the key for its snapshots. The file is on the returned machine, so that it outlasts a lost disk.
fn give_key(machine: &mut Machine) -> Machine {
    let files = Machine::new(Kind::Cluster);
    machine.set(KEY_FILE, &files.write("key", &"0123456789abcdef".repeat(4)));
    files
}

/// An image whose layer is not served from memory.
fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).layers(1, 300_000).build()
}

async fn delete(machine: &Machine, image: &Image) {
    let target = format!("/v2/app/manifests/{}", image.manifest.digest);
    until("the image is not deleted", async || {
        [202, 404].contains(&machine.client().delete(&target).send().await.status)
    })
    .await;
}

/// Collects garbage until the bucket has so many blobs.
async fn collect(machine: &Machine, bucket: &Bucket, left: usize) {
    until("the bucket has other blobs", async || {
        machine.run(&["gc", "--now"]).code == Some(0) && bucket.keys("/blobs/").len() == left
    })
    .await;
}

/// Runs a command for the directory `data` with the settings of a machine.
fn run_configured(machine: &Machine, arguments: &[&str], data: &Path) -> CommandResult {
    let variables: Vec<_> =
        machine.options.environment.iter().map(|(name, value)| (&name[..], &value[..])).collect();
    run_with(&variables, &[arguments, &["--data", data.to_str().unwrap()]].concat())
}

/// Runs `restore --from-bucket` with the settings of a stopped machine.
pub(crate) fn recover(machine: &Machine) -> CommandResult {
    run_configured(machine, &["restore", "--from-bucket"], &machine.data())
}

/// Waits until the bucket has the metadata of everything that a cluster has applied so far.
pub(crate) async fn saved(machines: &[Machine], bucket: &Bucket) {
    settle(machines).await;
    let applied = machines[0].cluster().members[0].applied;
    until("the metadata is not saved", async || bucket.saved_index() >= applied).await;
}

#[tokio::test]
async fn a_cluster_merges_its_prefixes_stores_blobs_once_and_is_recovered() {
    let (bucket, old, new) = (Bucket::start(), image(1), image(2));
    let mut machines = ["a", "b", "c"].map(|prefix| machine(&bucket, &[("S3_PREFIX", prefix), SAVED_OFTEN]));
    // It would read from the bucket at any time.
    machines.iter_mut().for_each(|machine| machine.set("DOCKLESS_INDEX_BACKGROUND", "false"));
    form(&mut machines).await;
    machines[0].push("old", &old).await;
    settle(&machines).await;
    assert_eq!(bucket.keys("/blobs/").len(), 6);
    for at in 0..3 {
        machines[at].stop();
        machines[at].set("DOCKLESS_STORAGE_S3_SHARED_PREFIX", "all");
        machines[at].start();
        machines[at].push("new", &new).await;
        settle(&machines).await;
    }
    for machine in &machines {
        machine.run(&["storage", "move"]).expect(0);
        machine.pull("old", &old).await;
        machine.pull("new", &new).await;
    }
    assert_eq!(bucket.keys("/"), bucket.keys("all/"));
    assert_eq!(bucket.keys("/blobs/").len(), 4);

    delete(&machines[0], &old).await;
    collect(&machines[1], &bucket, 2).await;
    machines[2].push("old", &old).await;
    bucket.state().repeat_deletions();
    machines[0].pull("old", &old).await;

    // A new member needs only the tables.
    let mut joiner = machine(&bucket, &[SHARED, SAVED_OFTEN]);
    joiner.start();
    bucket.state().log.clear();
    joiner.join(&machines[0]);
    let mut machines: Vec<_> = machines.into_iter().chain([joiner]).collect();
    saved(&machines, &bucket).await;
    assert!(bucket.state().log.iter().all(|(_, key, _)| !key.contains("/blobs/")));

    // A removed member has the same rows, and must not act on them.
    let (id, removed) = (machines[3].own().id, machines.remove(3));
    until("it is not removed", async || machines[0].run(&["cluster", "remove", &id]).code == Some(0)).await;
    until("it is still a member", async || !removed.cluster().joined).await;
    delete(&removed, &new).await;
    removed.run(&["gc", "--now"]).expect(1);
    machines[0].pull("new", &new).await;

    machines.iter_mut().for_each(Machine::wipe);
    recover(&machines[0]).expect(0);
    machines[0].start();
    machines[0].pull("old", &old).await;
    machines[0].pull("new", &new).await;
    delete(&machines[0], &new).await;
    collect(&machines[0], &bucket, 2).await;
}

#[tokio::test]
async fn a_cluster_moves_to_another_bucket_by_its_disks() {
    let ([old, new], [before, after]) = ([(); 2].map(|()| Bucket::start()), [1, 2].map(image));
    let mut machines = [(); 3].map(|()| machine(&old, &[SHARED]));
    form(&mut machines).await;
    machines[0].push("before", &before).await;
    for settings in [old.settings(&[SHARED, ("DRIVER", "filesystem")]), new.settings(&[SHARED])] {
        for at in 0..3 {
            machines[at].stop();
            machines[at].options.environment.clone_from(&settings);
            machines[at].start();
            settle(&machines).await;
        }
        for machine in &machines {
            until("the blobs do not move", async || machine.run(&["storage", "move"]).code == Some(0)).await;
        }
        old.state().objects.clear();
    }
    machines[1].push("after", &after).await;
    for machine in &machines {
        machine.pull("before", &before).await;
        machine.pull("after", &after).await;
    }
    assert_eq!(new.keys("/blobs/").len(), 4);
}

#[tokio::test]
async fn a_node_with_its_own_prefix_is_restored_from_a_backup_and_from_the_bucket() {
    let (bucket, kept, lost) = (Bucket::start(), image(1), image(2));
    let mut node = machine(&bucket, &[SAVED_OFTEN]);
    recover(&node).expect(1).assert_stderr("no metadata");
    node.start();
    node.push("kept", &kept).await;
    node.push("lost", &lost).await;
    let backup = tempfile::tempdir().unwrap();
    let place = backup.path().to_str().unwrap();
    let copied = node.run(&["backup", place, "--json"]).expect(0).json();
    assert_eq!((&copied["blobs"], &copied["blobs_in_bucket"]), (&4.into(), &0.into()));
    on(backup.path(), &["fsck"]).expect(0);
    node.wipe();
    node.run(&["restore", place]).expect(0);
    bucket.state().objects.retain(|key, _| key != "dockless/owner" && !key.contains("/metadata/"));
    node.start();
    node.pull("lost", &lost).await;
    node.ok("storage move");

    until("the metadata is not saved", async || bucket.saved_index().is_some()).await;
    node.wipe();
    let missing = lost.layers[0].digest.hex();
    bucket.state().objects.retain(|key, _| !key.contains(missing));
    recover(&node).expect(1).assert_stderr(missing);
    node.start();
    node.pull("kept", &kept).await;
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test inspects the data directory of a real node")]
async fn a_recovery_is_refused_while_a_node_runs_on_the_prefix() {
    for settings in [&[SAVED_OFTEN][..], &[SAVED_OFTEN, SHARED]] {
        let bucket = Bucket::start();
        let (mut node, other) = (machine(&bucket, settings), machine(&bucket, settings));
        node.start();
        node.push("v1", &image(1)).await;
        until("the metadata is not saved", async || bucket.saved_index().is_some()).await;
        recover(&other).expect(1).assert_stderr("still runs on");
        assert!(!other.data().join("ledger").exists());
        assert_eq!((bucket.keys("/owner").len(), bucket.keys("/probe").len()), (1, 0));
        node.push("v2", &image(2)).await;
    }
}

#[tokio::test]
async fn a_backup_brings_back_what_the_bucket_has_deleted() {
    for settings in [&[][..], &[SHARED]] {
        let (bucket, image, backup) = (Bucket::start(), image(1), tempfile::tempdir().unwrap());
        let (mut node, place) = (machine(&bucket, settings), backup.path().to_str().unwrap());
        node.start();
        node.push("v1", &image).await;
        node.run(&["backup", place]).expect(0);
        delete(&node, &image).await;
        collect(&node, &bucket, 0).await;
        node.run(&["backup", place]).expect(0);

        let without_bucket = Machine::new(Kind::Cluster);
        without_bucket.run(&["restore", place, "--previous"]).expect(0);
        without_bucket.started().pull("v1", &image).await;
        node.run(&["restore", place, "--previous", "--repository", "app"]).expect(0);
        node.pull("v1", &image).await;
        delete(&node, &image).await;
        collect(&node, &bucket, 0).await;

        node.wipe();
        node.run(&["restore", place, "--previous"]).expect(0);
        bucket.state().objects.retain(|key, _| !key.ends_with("/owner") && !key.contains("/metadata/"));
        node.start();
        node.pull("v1", &image).await;
        node.ok("storage move");
        assert_eq!(bucket.keys("/blobs/").len(), 2);
        node.pull("v1", &image).await;
    }
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "gives a backup the form of release 0.4.0")]
async fn a_backup_that_has_left_its_blobs_in_the_bucket_is_restored_and_continued() {
    let (bucket, image, backup) = (Bucket::start(), image(1), tempfile::tempdir().unwrap());
    let (mut node, place) = (machine(&bucket, &[]), backup.path().to_str().unwrap());
    node.start();
    node.push("v1", &image).await;
    node.run(&["backup", place]).expect(0);
    std::fs::remove_dir_all(backup.path().join("store/blobs")).unwrap();
    std::fs::write(backup.path().join("blobs-in-bucket"), "").unwrap();
    assert_eq!(
        run_configured(&node, &["fsck", "--json"], backup.path()).expect(0).json()["blobs_in_bucket"],
        2
    );
    node.wipe();
    assert_eq!(node.ok(&format!("restore {place}"))["blobs_in_bucket"], 2);
    bucket.state().objects.retain(|key, _| key != "dockless/owner" && !key.contains("/metadata/"));
    node.start();
    node.pull("v1", &image).await;

    assert_eq!(node.ok(&format!("backup {place}"))["blobs"], 2);
    let states = node.ok(&format!("restore {place} --list"))["states"].clone();
    assert_eq!((&states[0]["needs_bucket"], &states[1]["needs_bucket"]), (&true.into(), &false.into()));
}

#[tokio::test]
async fn a_first_backup_and_fsck_succeed_only_if_the_bucket_has_the_blobs() {
    for settings in [&[][..], &[SHARED]] {
        let (bucket, image, backup) = (Bucket::start(), image(1), tempfile::tempdir().unwrap());
        let (mut node, place) = (machine(&bucket, settings), backup.path().to_str().unwrap());
        node.start();
        node.push("v1", &image).await;
        node.stop();
        let data = node.data();
        assert_eq!(run_configured(&node, &["fsck", "--json"], &data).expect(0).json()["blobs_in_bucket"], 2);
        on(&data, &["fsck"]).expect(1).assert_stderr("--config");

        // In a shared prefix, another generation does not count.
        let layer = &image.layers[0].digest;
        let key = bucket.keys("/blobs/").into_iter().find(|key| key.contains(layer.hex())).unwrap();
        let bytes = bucket.state().objects.remove(&key).unwrap();
        bucket.state().objects.insert(format!("{}.{:016x}", key.split('.').next().unwrap(), 1), bytes);
        let report = run_configured(&node, &["fsck", "--json"], &data).expect(1).json();
        assert_eq!(report["findings"][0]["digest"], layer.as_str());
        node.start();
        node.run(&["backup", place])
            .expect(1)
            .assert_stderr(&format!("{layer}: it is missing in the bucket"));
    }
}

#[tokio::test]
async fn the_prefix_of_another_registry_is_refused_with_the_reason() {
    for (settings, why) in [(&[][..], "another node keeps"), (&[SHARED], "does not belong to this registry")]
    {
        let (bucket, backup) = (Bucket::start(), tempfile::tempdir().unwrap());
        let mut node = machine(&bucket, settings);
        node.start();
        node.push("v1", &image(1)).await;
        let owner = bucket.keys("/owner").remove(0);
        bucket.state().objects.insert(owner, b"other\n".to_vec());
        node.run(&["backup", backup.path().to_str().unwrap()]).expect(1).assert_stderr(why);
        let push = format!("/v2/app/blobs/uploads/?digest={}", dockless_oci::Digest::sha256(b"x"));
        until("a push is not told why", async || {
            let response = node.client().post(&push).body(&b"x"[..]).send().await;
            response.status == 503 && String::from_utf8_lossy(&response.body).contains(why)
        })
        .await;
        node.stop();
        run_configured(&node, &["fsck"], &node.data())
            .expect(1)
            .assert_stderr("does not belong to this registry");
    }
}

#[tokio::test]
async fn a_download_is_redirected_only_for_clients_that_may_pull() {
    let (bucket, image) = (Bucket::start(), image(1));
    let mut node = machine(&bucket, &[SHARED, ("REDIRECT", "true")]);
    node.start();
    node.push("v1", &image).await;
    let (client, layer) = (node.client(), &image.layers[0]);
    let target = format!("/v2/app/blobs/{}", layer.digest);
    let redirect = client.get(&target).send().await.expect(307);
    assert_eq!(redirect.header("cache-control"), Some("no-store"));
    let signed =
        redirect.header("location").unwrap().strip_prefix(&format!("http://{}", bucket.address)).unwrap();
    assert!(signed.contains("X-Amz-Expires=300") && !signed.contains("secret"), "{signed}");
    assert!(Client::new(bucket.address).get(signed).send().await.expect(200).body == layer.bytes);
    client.head(&target).send().await.expect(200);
    client.get(&target).header("user-agent", "dockless/1").send().await.expect(200);
    client.get(&target).header("range", "bytes=0-9,20-29").send().await.expect(206);
    client.get(&target).header("if-none-match", format!("\"{}\"", layer.digest)).send().await.expect(304);
    client.get(&target.replace("/app/", "/other/")).send().await.expect(404);
    node.stop();
    node.set("DOCKLESS_ACCESS_ACCOUNTS", "true");
    node.start();
    node.client().get(&target).send().await.expect(401);
}

#[tokio::test]
async fn a_pushed_layer_is_indexed_without_a_download() {
    use dockless_testkit::layer::{Packing, file, image_of};
    let files = [file("data", dockless_testkit::image::random_bytes(1, 300_000).to_vec())];
    let (bucket, image) = (Bucket::start(), image_of(&[(Packing::Gzip, &files)]));
    let mut node = machine(&bucket, &[]);
    node.set("DOCKLESS_INDEX_BACKGROUND", "true");
    node.start();
    node.push("v1", &image).await;
    let digest = &image.layers[0].digest;
    let is_indexed = || {
        let found =
            std::process::Command::new("find").arg(node.data()).args(["-type", "f"]).output().unwrap();
        String::from_utf8_lossy(&found.stdout)
            .lines()
            .any(|path| path.contains("index") && path.contains(digest.hex()))
    };
    until("the layer is not indexed", async || is_indexed()).await;
    let read: usize = bucket.state().log.iter().map(|(_, _, bytes)| bytes).sum();
    assert!(read < 100_000, "{read} bytes were read");
}

#[tokio::test]
async fn a_node_logs_in_with_the_role_of_its_machine_and_asks_for_encryption() {
    let bucket = Bucket::start();
    let mut machine = machine(&bucket, &[("S3_MACHINE_ROLE", "true"), ("S3_ENCRYPT", "true")]);
    machine.options.environment.retain(|(name, _)| !name.contains("ACCESS_KEY"));
    machine.set("AWS_EC2_METADATA_SERVICE_ENDPOINT", &service::metadata_service("OFTHEROLE"));
    machine.start();
    machine.push("1", &image(1)).await;

    let mut writes = bucket.heads.lock().unwrap().clone();
    writes.retain(|head| head.starts_with("PUT ") && head.contains("/blobs/"));
    assert!(writes.len() >= 2, "{writes:?}");
    for head in writes {
        assert!(head.contains("Credential=OFTHEROLE/"), "{head}");
        assert!(head.contains("x-amz-server-side-encryption: AES256"), "{head}");
    }
}
