//! Backups and restores beside collections, each other, interruptions and wrong dates.

use std::process::{Child, Command, Output, Stdio};

use dockless_meta::snapshot::line::Line;
use dockless_testkit::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use super::*;

fn begin(data: &Path, arguments: &[&str]) -> Child {
    let mut command = Command::new(dockless_testkit::process::binary());
    command.env_clear().args(arguments).args(["--data", text(data)]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn expect_end(child: Child, code: i32) -> String {
    let Output { status, stderr, .. } = child.wait_with_output().unwrap();
    let stderr = String::from_utf8(stderr).unwrap();
    assert_eq!(status.code(), Some(code), "{stderr}");
    stderr
}

/// Extends a file by a hole that takes a copy many seconds. Returns its bytes.
fn obstruct(file: &Path) -> Vec<u8> {
    let bytes = fs::read(file).unwrap();
    fs::remove_file(file).unwrap();
    fs::File::create(file).unwrap().set_len(8 << 30).unwrap();
    bytes
}

fn put_back(file: &Path, bytes: &[u8]) {
    fs::remove_file(file).unwrap();
    fs::write(file, bytes).unwrap();
}

#[tokio::test]
async fn a_backup_is_complete_although_an_image_is_purged_meanwhile() {
    let node = Process::start(&Options::default());
    let [kept, purged] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    node.client().push_image("you/app", Some("kept"), &kept).await;
    node.client().push_image("you/app", Some("purged"), &purged).await;
    let backup = node.directory().path().join("backup");
    obstruct(&layer_file(&node.data(), &purged));
    let obstacle = fs::File::options().write(true).open(layer_file(&node.data(), &purged)).unwrap();
    let first = begin(&node.data(), &["backup", text(&backup)]);
    until("the copy has begun", async || layer_file(&backup, &purged).with_extension("new").exists()).await;
    let second = begin(&node.data(), &["backup", text(&backup)]);

    on(&node.data(), &["rm", "you/app:purged"]).expect(0);
    on(&node.data(), &["bin", "purge", "you/app:purged", "--yes"]).expect(0);
    obstacle.set_len(0).unwrap();
    expect_end(first, 0);
    expect_end(second, 0);
    on(&backup, &["fsck"]).expect(0);
    let node = restored(&[text(&backup), "--previous"], 0);
    pull(&node.client(), "you/app", "kept", &kept).await;
    node.client().get("/v2/you/app/manifests/purged").send().await.expect(404);
}

#[tokio::test]
async fn backups_at_once_are_all_complete() {
    let (node, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    node.client().push_image("you/app", Some("1"), &image).await;
    let places = ["a", "b", "c"].map(|name| node.directory().path().join(name));
    let running = places.iter().chain(&places).map(|place| begin(&node.data(), &["backup", text(place)]));
    for backup in Vec::from_iter(running) {
        expect_end(backup, 0);
    }
    for place in &places {
        pull(&restored(&[text(place)], 0).client(), "you/app", "1", &image).await;
    }
}

#[tokio::test]
async fn a_backup_makes_room_first_and_keeps_its_newest_state_at_ctrl_c() {
    let node = Process::start(&Options::default());
    let [oldest, newest, next] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let backup = node.directory().path().join("backup");
    node.client().push_image("you/oldest", Some("1"), &oldest).await;
    on(&node.data(), &["backup", text(&backup)]).expect(0);
    on(&node.data(), &["rm", "you/oldest"]).expect(0);
    node.client().push_image("you/app", Some("1"), &newest).await;
    on(&node.data(), &["backup", text(&backup)]).expect(0);
    node.client().push_image("you/app", Some("1"), &next).await;
    let bytes = obstruct(&layer_file(&node.data(), &next));

    let running = begin(&node.data(), &["backup", text(&backup), "--keep-daily", "0", "--keep-weekly", "0"]);
    until("there is room", async || !layer_file(&backup, &oldest).exists()).await;
    kill_process(Pid::from_child(&running), Signal::INT).unwrap();
    assert!(expect_end(running, 1).contains("the backup has stopped"));
    pull(&restored(&[text(&backup)], 0).client(), "you/app", "1", &newest).await;
    put_back(&layer_file(&node.data(), &next), &bytes);
    on(&node.data(), &["backup", text(&backup)]).expect(0);
    pull(&restored(&[text(&backup)], 0).client(), "you/app", "1", &next).await;
}

/// Dates the newest state of a backup a year ahead.
fn misdate(backup: &Path) {
    let path = fs::read_dir(backup.join("ledger/snapshots")).unwrap().next().unwrap().unwrap().path();
    let bytes = zstd::decode_all(&fs::read(&path).unwrap()[..]).unwrap();
    let (first, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap() + 1);
    let Ok(Line::Snapshot(mut header)) = Line::decode(first) else { panic!("no header") };
    header.time_ms += 365 * 24 * 3600 * 1000;
    let changed = [&Line::Snapshot(header).encode()[..], rest].concat();
    fs::write(path, zstd::encode_all(&changed[..], 1).unwrap()).unwrap();
}

#[tokio::test]
async fn a_state_with_a_wrong_date_does_not_displace_the_previous_one() {
    let (node, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    let backup = node.directory().path().join("backup");
    let back_up = || on(&node.data(), &["backup", text(&backup)]).expect(0);
    back_up();
    back_up();
    misdate(&backup);
    node.client().push_image("you/app", Some("1"), &image).await;
    back_up();
    on(&node.data(), &["rm", "you/app"]).expect(0);
    back_up();
    pull(&restored(&[text(&backup), "--previous"], 0).client(), "you/app", "1", &image).await;
}

#[tokio::test]
async fn an_interrupted_restore_does_not_serve_and_can_be_finished() {
    let [node, other] = [(); 2].map(|()| Process::start(&Options::default()));
    let [image, other_image] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    node.client().push_image("you/app", Some("1"), &image).await;
    other.client().push_image("you/app", Some("1"), &other_image).await;
    let [backup, other_backup] = [&node, &other].map(|node| {
        let backup = node.directory().path().join("backup");
        on(&node.data(), &["backup", text(&backup)]).expect(0);
        backup
    });
    for (signal, then, expected) in
        [(Signal::KILL, &backup, &image), (Signal::INT, &other_backup, &other_image)]
    {
        let directory = Arc::new(tempfile::tempdir().unwrap());
        let (data, bytes) = (directory.path().join("data"), obstruct(&layer_file(&backup, &image)));
        let config = dockless_store::blob_path(&data.join("store"), &image.config.digest);
        let running = begin(&data, &["restore", text(&backup)]);
        until("a blob is restored", async || config.exists()).await;
        kill_process(Pid::from_child(&running), signal).unwrap();
        let said = String::from_utf8(running.wait_with_output().unwrap().stderr).unwrap();
        assert_eq!(said.contains("the restore has stopped"), signal == Signal::INT, "{said}");
        for command in [&["serve", "--listen", "127.0.0.1:0"][..], &["fsck"], &["restore", "--live"]] {
            on(&data, command).expect(1).assert_stderr("has not finished");
        }

        put_back(&layer_file(&backup, &image), &bytes);
        on(&data, &["restore", text(then)]).expect(0);
        assert_eq!(config.exists(), *then == backup);
        pull(&Process::start_in(directory, &Options::default()).client(), "you/app", "1", expected).await;
    }
}

#[tokio::test]
async fn a_repository_returns_without_the_images_that_were_deleted_before_the_backup() {
    let node = Process::start(&Options::default());
    let [replaced, release, leaked, pinned] = [1, 2, 3, 4].map(|seed| ImageBuilder::new(seed).build());
    let attached = ImageBuilder::new(5).subject(&leaked.manifest).build();
    let pushes = [
        (Some("1"), &replaced),
        (Some("1"), &release),
        (Some("leaked"), &leaked),
        (None, &pinned),
        (None, &attached),
    ];
    for (tag, image) in pushes {
        node.client().push_image("you/app", tag, image).await;
    }
    let backup = node.directory().path().join("backup");
    on(&node.data(), &["rm", "you/app:leaked"]).expect(0);
    on(&node.data(), &["backup", text(&backup)]).expect(0);

    let new = Process::start(&Options::default());
    on(&new.data(), &["restore", text(&backup), "--repository", "you/app"]).expect(0);
    for (image, status) in
        [(&replaced, 200), (&release, 200), (&pinned, 200), (&leaked, 404), (&attached, 404)]
    {
        new.client()
            .get(&format!("/v2/you/app/manifests/{}", image.manifest.digest))
            .send()
            .await
            .expect(status);
        assert_eq!(layer_file(&new.data(), image).exists(), status == 200);
    }
}

#[tokio::test]
async fn no_member_restores_what_was_purged_after_the_backup() {
    let [first, second] = group_of(Kind::Swarm, ["", ""]).await;
    let [release, leaked] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    first.client().push_image("you/app", Some("1"), &release).await;
    first.client().push_image("you/app", Some("leaked"), &leaked).await;
    let directory = tempfile::tempdir().unwrap();
    let backup = text(directory.path());
    first.run(&["backup", backup]).expect(0);
    first.ok("rm you/app:leaked");
    first.ok("bin purge you/app:leaked --yes");
    first.ok("rm you/app --yes");
    for member in [&first, &second] {
        let done = member.run(&["restore", backup, "--repository", "you/app"]).expect(0);
        done.assert_stderr("you/app:leaked was purged");
        pull(&member.client(), "you/app", "1", &release).await;
        member
            .client()
            .get(&format!("/v2/you/app/blobs/{}", leaked.layers[0].digest))
            .send()
            .await
            .expect(404);
    }
}

#[tokio::test]
async fn a_repository_that_was_purged_as_a_whole_stays_gone() {
    let [first, second] = group_of(Kind::Swarm, ["", ""]).await;
    let leaked = ImageBuilder::new(1).build();
    first.client().push_image("you/app", Some("1"), &leaked).await;
    let directory = tempfile::tempdir().unwrap();
    let backup = text(directory.path());
    first.run(&["backup", backup]).expect(0);
    first.ok("rm you/app --yes");
    first.ok("bin purge you/app --yes");
    for member in [&first, &second] {
        let refused = member.run(&["restore", backup, "--repository", "you/app"]).expect(1);
        refused.assert_stderr("nothing was restored");
        let layer = format!("/v2/you/app/blobs/{}", leaked.layers[0].digest);
        member.client().get(&layer).send().await.expect(404);
    }
}

#[tokio::test]
async fn a_purge_under_the_new_name_counts_for_a_restore_of_the_old_one() {
    let [first, second] = group_of(Kind::Swarm, ["", ""]).await;
    let [release, leaked] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    first.client().push_image("you/app", Some("1"), &release).await;
    first.client().push_image("you/app", Some("leaked"), &leaked).await;
    let directory = tempfile::tempdir().unwrap();
    let backup = text(directory.path());
    first.run(&["backup", backup]).expect(0);
    first.ok("rename you/app team/app");
    first.ok("rename team/app archive/app");
    first.ok("rm archive/app:leaked");
    first.ok("bin purge archive/app:leaked --yes");
    let done = second.run(&["restore", backup, "--repository", "you/app"]).expect(0);
    done.assert_stderr("you/app:leaked was purged");
    pull(&second.client(), "you/app", "1", &release).await;
    second.answers(&format!("/v2/you/app/blobs/{}", leaked.layers[0].digest), 404).await;
}

#[tokio::test]
async fn a_restored_member_does_not_bring_a_purged_image_back() {
    let [first, mut second] = group_of(Kind::Swarm, ["", ""]).await;
    let [release, leaked] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    first.client().push_image("you/app", Some("1"), &release).await;
    first.client().push_image("you/app", Some("leaked"), &leaked).await;
    let directory = tempfile::tempdir().unwrap();
    let backup = text(directory.path());
    second.run(&["backup", backup]).expect(0);
    first.ok("rm you/app:leaked");
    first.ok("bin purge you/app:leaked --yes");
    second.wipe();
    second.configure("");
    on(&second.data(), &["restore", backup, "--live"]).expect(0);
    second.start();
    second.knows(1).await;
    let manifest = format!("/v2/you/app/manifests/{}", leaked.manifest.digest);
    let layer = format!("/v2/you/app/blobs/{}", leaked.layers[0].digest);
    for target in [manifest, layer] {
        first.client().get(&target).send().await.expect(404);
        second.answers(&target, 404).await;
    }
    assert!(!layer_file(&first.data(), &leaked).exists());
    until("the restored member keeps the layer", async || !layer_file(&second.data(), &leaked).exists())
        .await;
    second.client().push_image("you/app", Some("again"), &leaked).await;
    pull(&first.client(), "you/app", "again", &leaked).await;
}
