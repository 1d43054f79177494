//! `backup` of a running node, `restore` into another one, and `fsck`.
#![expect(clippy::disallowed_methods, reason = "damages and moves files like a user")]

mod beside;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_testkit::command::{on, run};
use dockless_testkit::machine::{Kind, Machine, group_of};
use dockless_testkit::process::Options;
use dockless_testkit::wait::blocking::let_pass;
use dockless_testkit::{Image, ImageBuilder, Process, pull};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[tokio::test]
async fn a_backup_is_restored_as_a_new_node() {
    let node = Process::start(&Options::default());
    let kept = ImageBuilder::new(1).layers(2, 200_000).build();
    let deleted = ImageBuilder::new(2).layers(1, 100_000).build();
    node.client().push_image("you/app", Some("1"), &kept).await;
    node.client().push_image("you/old", Some("1"), &deleted).await;
    let directory = Arc::new(tempfile::tempdir().unwrap());
    let backup = directory.path().join("backup");
    let first = on(&node.data(), &["backup", text(&backup), "--json"]).expect(0).json();
    assert_eq!(first["copied_bytes"], first["bytes"]);

    // Pushed after the first backup, so only the next one contains it.
    let new = ImageBuilder::new(3).layers(1, 50_000).build();
    node.client().push_image("you/app", Some("2"), &new).await;
    on(&node.data(), &["rm", "you/old:1"]).expect(0);
    let second = on(&node.data(), &["backup", text(&backup), "--json"]).expect(0).json();
    let copied = second["copied_bytes"].as_u64().unwrap();
    assert!((50_000..60_000).contains(&copied), "{second}");

    let data = directory.path().join("data");
    run(&["restore", text(&backup), "--data", text(&data)]).expect(0);
    run(&["restore", text(&backup), "--data", text(&data)]).expect(1).assert_stderr("already");
    let restored = Process::start_in(directory.clone(), &Options::default());
    let client = restored.client();
    for (tag, image) in [("1", &kept), ("2", &new)] {
        let manifest = client.get(&format!("/v2/you/app/manifests/{tag}")).send().await.expect(200);
        assert_eq!(manifest.body, image.manifest.bytes);
        for blob in image.blobs() {
            let target = format!("/v2/you/app/blobs/{}", blob.digest);
            assert_eq!(client.get(&target).send().await.expect(200).body, blob.bytes);
        }
    }
    client.get("/v2/you/old/manifests/1").send().await.expect(404);
    on(&restored.data(), &["rm", "you/app:1"]).expect(0);
}

#[tokio::test]
async fn backup_and_restore_find_damage() {
    let node = Process::start(&Options::default());
    let image = ImageBuilder::new(1).layers(1, 100_000).build();
    node.client().push_image("you/app", Some("1"), &image).await;
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    on(&node.data(), &["backup", text(&backup)]).expect(0);
    let hex = image.layers[0].digest.hex();
    let file = |root: &Path| root.join(format!("store/blobs/sha256/{}/{hex}", &hex[..2]));
    fs::write(file(&backup), vec![7; 100_000]).unwrap();
    let data = directory.path().join("data");
    run(&["restore", text(&backup), "--data", text(&data)]).expect(1).assert_stderr("is damaged");
    fs::write(file(&node.data()), vec![7; 100_000]).unwrap();
    let other = directory.path().join("other");
    on(&node.data(), &["backup", text(&other)]).expect(1).assert_stderr("is damaged");
    let _cut_short = node.client().get(&format!("/v2/you/app/blobs/sha256:{hex}")).try_send().await;
    on(&node.data(), &["backup", text(&other)]).expect(1).assert_stderr("is damaged, and in quarantine");
    run(&["restore", text(&node.data()), "--data", text(&data)]).expect(1).assert_stderr("not a backup");
    run(&["restore", text(directory.path()), "--data", text(&data)]).expect(1).assert_stderr("no backup");
}

#[tokio::test]
async fn fsck_finds_damage_and_a_push_restores_the_blobs() {
    let node = Process::start(&Options::default());
    let image = ImageBuilder::new(1).layers(3, 100_000).build();
    node.client().push_image("you/app", Some("1"), &image).await;
    on(&node.data(), &["fsck"]).expect(1).assert_stderr("stop the node first");
    let (data, (_, directory)) = (node.data(), node.stop());
    on(&data, &["fsck"]).expect(0);

    let file = |layer: usize| {
        let hex = image.layers[layer].digest.hex();
        data.join(format!("store/blobs/sha256/{}/{hex}", &hex[..2]))
    };
    fs::write(file(0), vec![7; 100_000]).unwrap();
    fs::write(file(1), "cut").unwrap();
    fs::remove_file(file(2)).unwrap();
    let stray = "store/blobs/sha256/b5/b5bb9d8014a0f9b1d61e21e796d78dccdf1352f23cd32812f4850b878ae4944c";
    fs::write(data.join(stray), "foo\n").unwrap();
    let found = on(&data, &["fsck", "--json"]).expect(1).json();
    let mut states: Vec<_> =
        found["findings"].as_array().unwrap().iter().map(|one| one["state"].as_str().unwrap()).collect();
    states.sort_unstable();
    assert_eq!(states, ["damaged", "damaged", "missing", "unused"]);
    assert!(file(0).exists() && data.join(stray).exists());
    on(&data, &["fsck", "--repair", "--rebuild"]).expect(1).assert_stderr("3 blobs damaged or missing");
    assert!(!file(0).exists() && !data.join(stray).exists());
    assert_eq!(fs::read_dir(data.join("store/quarantine")).unwrap().count(), 3, "nothing is deleted");

    let node = Process::start_in(directory, &Options::default());
    node.client().push_image("you/app", Some("1"), &image).await;
    for blob in image.blobs() {
        let target = format!("/v2/you/app/blobs/{}", blob.digest);
        assert_eq!(node.client().get(&target).send().await.expect(200).body, blob.bytes);
    }
    let (_, _directory) = node.stop();
    on(&data, &["fsck"]).expect(0);
    run(&["fsck", "--data", "/nowhere"]).expect(1).assert_stderr("does not contain the data of a node");
}

fn layer_file(root: &Path, image: &Image) -> PathBuf {
    dockless_store::blob_path(&root.join("store"), &image.layers[0].digest)
}

/// Restores a backup with the expected exit code, and starts a node with it.
fn restored(arguments: &[&str], code: i32) -> Process {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    on(&directory.path().join("data"), &[&["restore"], arguments].concat()).expect(code);
    Process::start_in(directory, &Options::default())
}

#[tokio::test]
async fn a_backup_overwrites_only_an_earlier_state_of_the_same_node() {
    let (node, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let back_up = |node: &Process, to: &Path| on(&node.data(), &["backup", text(to)]);
    back_up(&node, &backup).expect(0);
    let behind = restored(&[text(&backup)], 0);
    node.client().push_image("you/app", Some("1"), &image).await;
    back_up(&node, &backup).expect(0);

    let empty = Process::start(&Options::default());
    back_up(&behind, &backup).expect(1).assert_stderr("a newer state");
    back_up(&empty, &backup).expect(1).assert_stderr("another node");
    // Earlier releases wrote no id.
    fs::remove_file(backup.join("id")).unwrap();
    back_up(&empty, &backup).expect(1).assert_stderr("another node");
    back_up(&node, &backup).expect(0);
    back_up(&node, directory.path()).expect(1).assert_stderr("neither empty nor a backup");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    let (data, _stopped) = (node.data(), node.stop());
    back_up(&empty, &data).expect(1).assert_stderr("the data directory of a node");

    let successor = restored(&[text(&backup)], 0);
    pull(&successor.client(), "you/app", "1", &image).await;
    back_up(&successor, &backup).expect(0);
}

#[tokio::test]
async fn an_incomplete_backup_has_the_sound_images_and_the_previous_state() {
    let node = Process::start(&Options::default());
    let [old, damaged, sound] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let directory = tempfile::tempdir().unwrap();
    let backup = text(directory.path());
    node.client().push_image("you/old", Some("1"), &old).await;
    on(&node.data(), &["backup", backup]).expect(0);
    on(&node.data(), &["rm", "you/old"]).expect(0);
    node.client().push_image("you/damaged", Some("1"), &damaged).await;
    fs::write(layer_file(&node.data(), &damaged), [7; 1024]).unwrap();
    for tag in ["1", "2"] {
        node.client().push_image("you/sound", Some(tag), &sound).await;
        let report = on(&node.data(), &["backup", backup, "--json"]).expect(1).json();
        assert_eq!(report["left_out"][0]["item"], damaged.layers[0].digest.as_str());
    }
    pull(&restored(&[backup], 1).client(), "you/sound", "2", &sound).await;
    pull(&restored(&[backup, "--previous"], 0).client(), "you/old", "1", &old).await;

    on(&node.data(), &["rm", "you/damaged"]).expect(0);
    on(&node.data(), &["backup", backup]).expect(0);
    pull(&restored(&[backup, "--previous"], 0).client(), "you/old", "1", &old).await;
}

/// The times of the states of a backup as `--date` takes them, the newest first.
fn dates(backup: &str) -> Vec<String> {
    let listed = run(&["restore", backup, "--list"]).expect(0).stdout;
    listed.lines().skip(1).map(|line| line[..19].to_owned()).collect()
}

#[tokio::test]
async fn the_backups_after_a_mistake_keep_the_state_before_it() {
    let (node, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    let directory = tempfile::tempdir().unwrap();
    let backup = text(directory.path());
    node.client().push_image("you/app", Some("1"), &image).await;
    on(&node.data(), &["backup", backup]).expect(0);
    on(&node.data(), &["rm", "you/app"]).expect(0);
    // `--date` tells states apart by their seconds.
    let_pass(Duration::from_secs(1));
    for _ in 0..3 {
        on(&node.data(), &["backup", backup]).expect(0);
    }
    let first = dates(backup).pop().unwrap();
    pull(&restored(&[backup, "--date", &first], 0).client(), "you/app", "1", &image).await;
    restored(&[backup], 0).client().get("/v2/you/app/manifests/1").send().await.expect(404);
    let unused = directory.path().join("unused");
    on(&unused, &["restore", backup, "--date", "2001-01-01"]).expect(3).assert_stderr("--list");
    on(&unused, &["restore", backup, "--date", "yesterday"]).expect(2).assert_stderr("not a date");
    on(&unused, &["restore", backup, "--older-than", "1d"]).expect(3);
    assert!(!unused.exists());

    on(directory.path(), &["fsck"]).expect(0);
    fs::write(layer_file(directory.path(), &image), [7; 1024]).unwrap();
    on(directory.path(), &["fsck"]).expect(1).assert_stderr("1 blob damaged");
    on(&node.data(), &["backup", backup, "--keep-daily", "0", "--keep-weekly", "0"]).expect(0);
    assert!(!layer_file(directory.path(), &image).exists());
    on(&node.data(), &["backup", backup]).expect(0);
    assert_eq!(dates(backup).len(), 1);
}

#[tokio::test]
async fn a_damaged_newest_state_harms_no_earlier_one() {
    let (node, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    let directory = tempfile::tempdir().unwrap();
    let backup = text(directory.path());
    node.client().push_image("you/app", Some("1"), &image).await;
    on(&node.data(), &["backup", backup]).expect(0);
    on(&node.data(), &["rm", "you/app"]).expect(0);
    on(&node.data(), &["backup", backup]).expect(0);
    let snapshot = fs::read_dir(directory.path().join("ledger/snapshots")).unwrap().next().unwrap().unwrap();
    fs::write(snapshot.path(), "damaged").unwrap();
    // An interrupted backup leaves this.
    fs::create_dir_all(directory.path().join("states/unfinished/keys")).unwrap();
    let [first] = &dates(backup)[..] else { panic!("not one state") };
    pull(&restored(&[backup, "--date", first], 0).client(), "you/app", "1", &image).await;
    on(&node.data(), &["backup", backup]).expect(0);
    pull(&restored(&[backup, "--previous"], 0).client(), "you/app", "1", &image).await;
    assert!(!directory.path().join("states/unfinished").exists());
}

#[tokio::test]
async fn one_repository_returns_to_a_swarm_and_replaces_no_newer_tag() {
    let [first, second] = group_of(Kind::Swarm, ["", ""]).await;
    let [old, new] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    for (repository, tag) in [("you/app", "1"), ("you/app", "latest"), ("you/other", "1")] {
        first.client().push_image(repository, Some(tag), &old).await;
    }
    let signature = ImageBuilder::new(3).subject(&old.manifest).build();
    first.client().push_image("you/app", None, &signature).await;
    let pushed_ms = |node: &Machine| node.ok("tags you/app")["tags"][0]["pushed_ms"].as_u64().unwrap();
    let before = pushed_ms(&first);
    let directory = tempfile::tempdir().unwrap();
    let backup = text(directory.path());
    first.run(&["backup", backup]).expect(0);
    first.ok("rm you/app you/other");
    first.client().push_image("you/app", Some("latest"), &new).await;
    first.run(&["backup", backup]).expect(0);

    first.run(&["restore", backup, "--repository", "you/other"]).expect(3).assert_stderr("--date");
    for _ in 0..2 {
        let done = second.run(&["restore", backup, "--previous", "--repository", "you/app"]).expect(0);
        done.assert_stderr("you/app:latest has another image");
    }
    for member in [&first, &second] {
        pull(&member.client(), "you/app", "1", &old).await;
        pull(&member.client(), "you/app", "latest", &new).await;
        let target = format!("/v2/you/app/referrers/{}", old.manifest.digest);
        let referrers = member.client().get(&target).send().await.expect(200).json();
        assert_eq!(referrers["manifests"][0]["digest"], signature.manifest.digest.as_str());
        member.client().get("/v2/you/other/manifests/1").send().await.expect(404);
    }

    // In the swarm, the tag must be newer than its deletion.
    let single = Machine::new(Kind::Swarm).started();
    single.run(&["restore", backup, "--previous", "--repository", "you/app"]).expect(0);
    assert_eq!(pushed_ms(&single), before);
}

#[tokio::test]
async fn fsck_checks_a_backup_and_the_next_backup_repairs_it() {
    let (node, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    node.client().push_image("you/app", Some("1"), &image).await;
    fs::create_dir_all(node.data().join("keys/files")).unwrap();
    fs::write(node.data().join("keys/files/you.pem"), "key").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path();
    on(&node.data(), &["backup", text(backup)]).expect(0);
    fs::write(layer_file(backup, &image), [7; 1024]).unwrap();
    fs::write(backup.join("store/blobs/.DS_Store"), "").unwrap();
    on(&node.data(), &["backup", text(backup), "--quick"]).expect(0);
    on(backup, &["fsck", "--repair"]).expect(1).assert_stderr("1 blob damaged");
    on(&node.data(), &["backup", text(backup)]).expect(0);
    on(backup, &["fsck"]).expect(0);
    let node = restored(&[text(backup)], 0);
    pull(&node.client(), "you/app", "1", &image).await;
    assert_eq!(fs::read(node.data().join("keys/files/you.pem")).unwrap(), b"key");
}

/// Adds so many blobs in a bucket to the snapshot of a backup, a tenth of them in two repositories.
fn add_blobs(backup: &Path, count: u32) {
    use dockless_meta::snapshot::line::{Blob, End, Line};

    let path = fs::read_dir(backup.join("ledger/snapshots")).unwrap().next().unwrap().unwrap().path();
    let before = zstd::decode_all(&fs::read(&path).unwrap()[..]).unwrap();
    let mut lines: Vec<_> = before.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    lines.pop();
    for (repository, step) in [("a", 1), ("b", 10)] {
        for number in (0..count).step_by(step) {
            let repository = dockless_oci::RepositoryName::parse(repository).unwrap();
            let digest = dockless_oci::Digest::sha256(&number.to_le_bytes());
            lines.push(Line::Blob(Blob { repository, digest, size: 4 }).encode());
        }
    }
    lines.push(Line::End(End { lines: lines.len() as u64 }).encode());
    fs::write(path, zstd::encode_all(&lines.concat()[..], 1).unwrap()).unwrap();
    fs::write(backup.join("blobs-in-bucket"), "").unwrap();
}

#[tokio::test]
#[ignore = "long: restores half a million blobs"]
async fn the_memory_of_a_copy_does_not_grow_with_the_blobs() {
    let (node, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    node.client().push_image("you/app", Some("1"), &image).await;
    let peak_kb = |count: u32| {
        let directory = tempfile::tempdir().unwrap();
        let (backup, data) = (directory.path().join("backup"), directory.path().join("data"));
        on(&node.data(), &["backup", text(&backup)]).expect(0);
        add_blobs(&backup, count);
        let mut command = std::process::Command::new(dockless_testkit::process::binary());
        command.env_clear().args(["restore", text(&backup), "--json", "--data", text(&data)]);
        let (mut child, mut peak) = (command.stdout(std::process::Stdio::piped()).spawn().unwrap(), 0);
        while child.try_wait().unwrap().is_none() {
            let status = fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
            let now = status
                .lines()
                .find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
            peak = peak.max(now.unwrap_or(0_u64));
            let_pass(Duration::from_millis(20));
        }
        let report: serde_json::Value =
            serde_json::from_slice(&child.wait_with_output().unwrap().stdout).unwrap();
        assert_eq!(
            (&report["blobs"], &report["blobs_in_bucket"]),
            (&image.blobs().count().into(), &count.into())
        );
        peak
    };
    // In memory, the further blobs would take 45 MB.
    let (fewer, more) = (peak_kb(100_000), peak_kb(400_000));
    assert!(fewer > 0 && more < fewer + 20_000, "{fewer} and {more} kB");
}
