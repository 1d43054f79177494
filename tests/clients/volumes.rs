//! Volumes with the real kernel: commands, restarts of the node, engines, and several hosts.

mod cluster;
mod csi;
mod databases;
mod dockyard;
mod engines;
mod host;
mod moves;
mod shared;

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dockless_testkit::tier;
use dockless_testkit::wait::blocking::until;

use crate::inside::tool::{Tool, contains_all};
use host::Host;

/// Bytes that cannot be compressed, and differ for each seed.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    let mut bytes = Vec::with_capacity(length);
    while bytes.len() < length {
        bytes.extend_from_slice(&next());
    }
    bytes
}

fn write_synced(path: &Path, bytes: &[u8]) {
    let mut file = File::create(path).unwrap();
    file.write_all(bytes).unwrap();
    file.sync_all().unwrap();
}

fn capacity(directory: &Path) -> u64 {
    let space = rustix::fs::statvfs(directory).unwrap();
    space.f_blocks * space.f_frsize
}

#[test]
fn a_volume_is_mounted_grown_and_removed() {
    let host = Host::start("");
    host.volume("create data --size 64MiB").ok();
    let (directory, read_only) = (host.mount("data", "first one"), host.path("second"));
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0, "databases need an empty directory");
    fs::write(directory.join("file"), "kept").unwrap();
    host.volume("mount data --read-only").arg(&read_only).ok();
    assert_eq!(fs::read_to_string(read_only.join("file")).unwrap(), "kept");
    assert_eq!(fs::write(read_only.join("other"), "").unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);
    contains_all(&host.volume("ls").ok(), &["data", "64.0 MiB", "first one", "second (read-only)"]);

    contains_all(&host.volume("mount data").arg(host.path("data")).fails(), &["is not empty"]);
    contains_all(&host.volume("mount none").arg(host.path("none")).fails(), &["no such volume"]);
    contains_all(&host.volume("rm data").fails(), &["in use", "first one"]);
    contains_all(&host.volume("resize data 32MiB").fails(), &["data"]);
    let open = File::open(directory.join("file")).unwrap();
    contains_all(&host.volume("unmount data").fails(), &["in use", "first one"]);
    drop(open);

    host.volume("resize data 256MiB").ok();
    host.volume("unmount data").ok();
    assert!(host.inspect("data")["holder"].is_null() && host.mounts().is_empty(), "{:?}", host.mounts());
    host.mount("data", "first one");
    assert!(capacity(&directory) > 200 << 20, "{}", capacity(&directory));
    assert_eq!(fs::read_to_string(directory.join("file")).unwrap(), "kept");

    Tool::new("/usr/bin/umount").arg(&directory).ok();
    until("the node notices an unmount by hand", || host.inspect("data")["holder"].is_null());
    host.volume("rm data").ok();
    assert_eq!(host.volume("inspect data").run().code(), Some(3));
}

#[test]
fn the_space_of_deleted_files_comes_back() {
    let host = Host::start("");
    host.volume("create data --size 128MiB").ok();
    let used = || host.inspect("data")["used"].as_u64().unwrap();
    let file = host.mount("data", "mount").join("large");
    write_synced(&file, &noise(1, 24 << 20));
    host.volume("snapshot data full").ok();
    assert!(used() >= 24 << 20, "{}", used());
    fs::remove_file(file).unwrap();
    host.volume("unmount data").ok();
    host.volume("snapshot data empty").ok();
    assert!(used() < 12 << 20, "{}", used());
}

#[test]
fn snapshots_of_a_mounted_volume_are_cloned_and_restored() {
    let host = Host::start("");
    host.volume("create data --size 64MiB").ok();
    let file = host.mount("data", "data here").join("file");
    // Not synced: the node does that.
    fs::write(&file, "monday").unwrap();
    assert_eq!(host.volume("snapshot data monday").ok(), "volumes/data:monday\n");
    fs::write(&file, "tuesday").unwrap();
    host.volume("clone data:monday old --size 128MiB").ok();
    host.volume("clone data new").ok();
    for (name, content) in [("old", "monday"), ("new", "tuesday")] {
        assert_eq!(fs::read_to_string(host.mount(name, name).join("file")).unwrap(), content);
    }
    assert!(capacity(&host.path("old")) > 100 << 20);
    assert_eq!(
        host.inspect("data")["snapshots"].as_array().unwrap().len(),
        1,
        "the clone leaves no snapshot"
    );
    contains_all(&host.volume("restore data monday").fails(), &["in use"]);
    host.volume("unmount data").ok();
    host.volume("restore data monday").ok();
    host.mount("data", "data here");
    assert_eq!(fs::read_to_string(&file).unwrap(), "monday");
}

#[test]
fn a_writer_notices_no_restart_of_the_node() {
    let mut host = Host::start("");
    host.volume("create data --size 256MiB").ok();
    let directory = host.mount("data", "mount");
    let (written, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let content = |number| noise(number, 40 << 10);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) && written.load(Ordering::Relaxed) < 4000 {
                let number = written.load(Ordering::Relaxed);
                write_synced(&directory.join(number.to_string()), &content(number));
                written.fetch_add(1, Ordering::Relaxed);
            }
        });
        for round in 0..tier::count(4, 100) {
            let before = written.load(Ordering::Relaxed);
            until("the writer goes on", || {
                written.load(Ordering::Relaxed) > before + 2 || writer.is_finished()
            });
            if round == 1 {
                host.stop()
            } else {
                host.kill()
            }
            host.start_again();
        }
        stop.store(true, Ordering::Relaxed);
    });
    assert_eq!(host.inspect("data")["mounts"].as_array().unwrap().len(), 1);
    host.volume("unmount data").ok();
    host.mount("data", "mount");
    for number in 0..written.into_inner() {
        assert!(fs::read(directory.join(number.to_string())).unwrap() == content(number), "file {number}");
    }
}

#[test]
fn a_volume_is_mounted_again_after_the_node_and_its_holder_were_killed() {
    let mut host = Host::start("");
    host.volume("create data --size 64MiB").ok();
    let file = host.mount("data", "mount").join("file");
    write_synced(&file, b"synced");
    host.crash();
    host.start_again();
    contains_all(&host.volume("mount data").arg(host.path("other")).fails(), &["unmount it here"]);
    host.volume("unmount data").ok();
    host.mount("data", "mount");
    assert_eq!(fs::read_to_string(&file).unwrap(), "synced");
}

#[test]
fn a_file_system_with_an_error_is_reported_and_checked_at_the_next_mount() {
    let host = Host::start("");
    host.volume("create data --size 64MiB").ok();
    let file = host.mount("data", "mount").join("file");
    write_synced(&file, b"synced");
    let mount = host.mounts().into_iter().find(|line| line.contains(" ext4 ")).unwrap();
    let device = mount.split(['/', ' ']).nth(2).unwrap();
    fs::write(format!("/sys/fs/ext4/{device}/trigger_fs_error"), "by a test").unwrap();
    until("the node notices", || host.inspect("data")["problem"].is_string());
    contains_all(
        &host.volume("mount data").arg(host.path("other")).fails(),
        &["read-only", "unmount it here"],
    );
    host.volume("unmount data").ok();
    host.mount("data", "mount");
    assert_eq!(fs::read_to_string(&file).unwrap(), "synced");
    write_synced(&file, b"again");
}

#[test]
fn a_volume_starts_from_an_image_and_is_committed_to_one() {
    let host = Host::start("");
    let source = host.path("source");
    fs::create_dir_all(source.join("etc")).unwrap();
    fs::write(source.join("etc/first"), "of the image").unwrap();
    fs::write(source.join("large"), noise(2, 20 << 20)).unwrap();
    std::os::unix::fs::chown(source.join("etc/first"), Some(70), Some(71)).unwrap();
    host.command("commit").arg(&source).arg("seed:1").ok();
    contains_all(&host.volume("create data --from seed:2").fails(), &["seed"]);
    contains_all(&host.volume("create data --from seed:1 --size 16MiB").fails(), &["choose a larger size"]);

    host.volume("create data --from seed:1 --size 64MiB").ok();
    let directory = host.mount("data", "first");
    assert!(fs::read(directory.join("large")).unwrap() == noise(2, 20 << 20));
    fs::remove_file(directory.join("large")).unwrap();
    fs::write(directory.join("second"), "of the volume").unwrap();
    host.volume("commit data seed:2").ok();
    host.volume("create again --from seed:2 --size 32MiB").ok();
    let again = host.mount("again", "second");
    assert_eq!(fs::read_to_string(again.join("second")).unwrap(), "of the volume");
    let first = fs::metadata(again.join("etc/first")).unwrap();
    assert_eq!((first.uid(), first.gid(), first.len(), again.join("large").exists()), (70, 71, 12, false));
    assert_eq!(host.inspect("data")["mounts"].as_array().unwrap().len(), 1);
}

/// The node, the writer and the pages of both file systems are charged to one cgroup.
#[test]
#[ignore = "long: writes 1 GiB"]
fn writing_several_times_the_memory_limit_does_not_deadlock() {
    let host = Host::start("");
    let name = format!("dockless-test-{}", std::process::id());
    let (group, limit) = match Path::new("/sys/fs/cgroup/memory") {
        version_1 if version_1.is_dir() => (version_1.join(name), "memory.limit_in_bytes"),
        _ => (Path::new("/sys/fs/cgroup").join(name), "memory.max"),
    };
    fs::create_dir(&group).unwrap();
    fs::write(group.join(limit), "192M").unwrap();
    fs::write(group.join("cgroup.procs"), host.process().id().to_string()).unwrap();
    host.volume("create data --size 2GiB").ok();
    let file = host.mount("data", "mount").join("large");
    let write = "echo $$ > \"$0\"/cgroup.procs && dd if=/dev/urandom of=\"$1\" bs=1M count=1024 conv=fsync";
    Tool::new("/bin/sh").words("-c").arg(write).arg(&group).arg(&file).ok();
    assert_eq!(fs::metadata(&file).unwrap().len(), 1 << 30);
    drop(host);
    until("the cgroup is empty", || fs::remove_dir(&group).is_ok());
}

/// The fixture is a node of that commit after a power cut. Its volume has a snapshot, and a later file in its log.
#[test]
fn a_volume_and_a_snapshot_of_19208d8d_open_and_take_patches() {
    let mut host = Host::start("");
    host.stop();
    fs::remove_dir_all(host.path("data")).unwrap();
    let fixture = &include_bytes!("../fixtures/19208d8d-volumes.tar.zst")[..];
    tar::Archive::new(zstd::Decoder::new(fixture).unwrap()).unpack(host.path("")).unwrap();
    host.start_again();
    let (directory, mut table) = (host.mount("data", "mount"), b"page".repeat(500_000));
    assert_eq!(fs::read_to_string(directory.join("logged")).unwrap(), "only in the log");
    host.volume("clone data:monday copy").ok();
    assert!(fs::read(host.mount("copy", "copy").join("table")).unwrap() == table);

    File::options().write(true).open(directory.join("table")).unwrap().write_all(b"PAGE").unwrap();
    table[..4].copy_from_slice(b"PAGE");
    host.volume("unmount data").ok();
    assert!(fs::read(host.mount("data", "mount").join("table")).unwrap() == table);
}
