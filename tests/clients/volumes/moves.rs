//! Volumes reach other nodes without a cluster: by snapshot through a swarm or an export, and by backup.

use std::fs;

use dockless_testkit::process::free_port;
use dockless_testkit::wait::blocking::until;

use super::host::Host;
use super::{noise, write_synced};
use crate::inside::tool::{Tool, contains_all};

#[track_caller]
fn assert_has_file(host: &Host, volume: &str) {
    assert!(fs::read(host.mount(volume, "copy").join("file")).unwrap() == noise(1, 3 << 20));
}

#[test]
fn a_snapshot_is_cloned_by_a_member_of_the_swarm_and_by_others_only_with_its_key() {
    let in_swarm = || format!("swarm.listen = ['127.0.0.1:{}']\nswarm.mdns = false", free_port());
    let (first, second) = (Host::configured(&in_swarm(), None), Host::configured(&in_swarm(), None));
    let join = first.command("swarm create").ok();
    second.command(join.strip_prefix("dockless ").unwrap()).ok();
    contains_all(&first.volume("create data --access shared").fails(), &["swarm", "moves by snapshot"]);
    first.volume("create data --size 64MiB").ok();
    write_synced(&first.mount("data", "mount").join("file"), &noise(1, 3 << 20));
    first.volume("snapshot data one").ok();
    contains_all(&second.volume("mount data").arg(second.path("mount")).fails(), &["moves by snapshot"]);
    until("the other member clones it", || second.volume("clone data:one copy").run().succeeded());
    assert_has_file(&second, "copy");

    let (mut restored, backup) = (Host::start(""), second.path("backup"));
    contains_all(&second.command("backup").arg(&backup).ok(), &["in 2 volumes"]);
    restored.stop();
    fs::remove_dir_all(restored.path("data")).unwrap();
    restored.command("restore --outside-swarm").arg(&backup).ok();
    restored.start_again();
    assert_has_file(&restored, "data");

    let (mut stranger, layout) = (Host::start(""), first.path("layout"));
    first.command("export volumes/data:one --to").arg(&layout).ok();
    stranger.command("import").arg(&layout).ok();
    let refusal = stranger.volume("clone data:one copy").fails();
    contains_all(&refusal, &["does not trust", "volumes.trusted_keys"]);
    let key = refusal.split('"').find(|word| word.len() == 64).unwrap();
    stranger.stop();
    fs::write(stranger.path("node.toml"), format!("volumes.trusted_keys = ['{key}']")).unwrap();
    stranger.start_again();
    stranger.volume("clone data:one copy").ok();
    assert_has_file(&stranger, "copy");
}

#[test]
fn a_mounted_volume_is_backed_up_checked_and_restored() {
    let (host, mut restored) = (Host::start(""), Host::start(""));
    host.volume("create data --size 64MiB").ok();
    write_synced(&host.mount("data", "mount").join("file"), &noise(1, 3 << 20));
    let backup = host.path("backup");
    contains_all(&host.command("backup").arg(&backup).ok(), &["in 1 volume"]);
    restored.stop();
    fs::remove_dir_all(restored.path("data")).unwrap();
    restored.command("restore").arg(&backup).ok();
    restored.start_again();
    assert_has_file(&restored, "data");

    let fsck = || host.command("fsck --data").arg(&backup);
    contains_all(&fsck().ok(), &["of volumes read"]);
    let chunks = Tool::new("/usr/bin/find").arg(backup.join("volumes")).words("-size +900k").ok();
    fs::write(chunks.lines().next().unwrap(), "damaged").unwrap();
    contains_all(&fsck().fails(), &["damaged", "  data"]);
    host.command("backup").arg(&backup).ok();
    fsck().ok();
}

#[test]
fn a_backup_that_lacks_a_volume_says_so_and_keeps_its_good_copy() {
    let (mut host, mut restored) = (Host::start(""), Host::start(""));
    host.volume("create data --size 64MiB").ok();
    write_synced(&host.mount("data", "mount").join("file"), &noise(1, 3 << 20));
    host.volume("unmount data").ok();
    let (backup, first) = (host.path("backup"), host.path("first"));
    host.command("backup").arg(&backup).ok();
    // Lost chunks that the backup has would leave it complete. The other backup compacts the new ones.
    write_synced(&host.mount("data", "mount").join("later"), &noise(2, 3 << 20));
    host.volume("unmount data").ok();
    host.command("backup").arg(host.path("other")).ok();
    host.stop();
    let chunks = Tool::new("/usr/bin/find").arg(host.path("data/volumes")).words("-size +900k").ok();
    chunks.lines().for_each(|chunk| fs::remove_file(chunk).unwrap());
    host.start_again();
    restored.stop();
    let restore = |from: &std::path::Path| {
        fs::remove_dir_all(restored.path("data")).unwrap();
        restored.command("restore").arg(from)
    };
    for directory in [&backup, &backup, &first, &first] {
        contains_all(&host.command("backup").arg(directory).fails(), &["the volume data"]);
        contains_all(&restore(directory).fails(), &["the volume data", "--previous"]);
    }
    contains_all(&restore(&first).arg("--previous").fails(), &["the volume data"]);
    restore(&backup).arg("--previous").ok();
    restored.start_again();
    assert_has_file(&restored, "data");
}
