//! The engine on simulated machines.

mod health;
mod machines;
mod patches;
mod simulation;
mod snapshots;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use dockless_runtime::Disk;
use dockless_runtime::simulation::Simulation;

use self::machines::{DIRECTORY, World};
use crate::log::{segment_path, segments_in};
use crate::{AccessClass, Device, Engine, Error, NewVolume, VolumeName, Volumes as _, check};

const MIB: u64 = 1 << 20;

fn name(text: &str) -> VolumeName {
    VolumeName::parse(text).unwrap()
}

fn new_volume(text: &str, size: u64) -> NewVolume {
    let (options, labels) = Default::default();
    NewVolume { name: name(text), size, access: AccessClass::Single, options, labels, from: None }
}

/// Runs a test with the volume `v` of 64 MiB in use on the first of three machines.
fn with_volume(test: impl AsyncFnOnce(Arc<World>, Arc<Engine>, Arc<dyn Device>)) {
    let simulation = Simulation::new(1);
    let world = World::new(simulation.runtime(), 1, 3);
    simulation.block_on(async {
        let engine = world.start(0).await;
        engine.create(new_volume("v", 64 * MIB)).await.unwrap();
        let device = engine.acquire(&name("v")).await.unwrap();
        test(world, engine, device).await;
    });
}

/// Writes a MiB that differs from all others.
async fn fill(device: &dyn Device, mib: u8) -> Result<(), Error> {
    device.write(u64::from(mib) * MIB, vec![mib + 1; MIB as usize].into()).await
}

fn files(engine: &Engine) -> Vec<PathBuf> {
    let store = &engine.storage.store;
    store.list().unwrap().into_iter().map(|file| store.path(file)).collect()
}

fn disk(world: &World) -> Arc<dyn Disk> {
    world.machines[0].disk.clone()
}

#[test]
fn bad_requests_are_refused_and_change_nothing() {
    with_volume(async |_, engine, device| {
        let is_invalid = |result: Result<(), Error>| matches!(result, Err(Error::Invalid(_)));
        for (offset, length) in [(1, 4096), (0, 100), (64 * MIB, 4096), (u64::MAX - 4095, 4096), (0, 2 << 20)]
        {
            assert!(is_invalid(device.write(offset, vec![1; length].into()).await), "{offset} {length}");
        }
        assert_eq!(device.read(64 * MIB - 3, 100).await.unwrap(), [0; 3][..]);
        for size in [0, 1, 2 << 40, u64::MAX] {
            assert!(is_invalid(engine.create(new_volume("w", size)).await.map(drop)));
        }
        assert!(is_invalid(engine.resize(&name("v"), 32 * MIB).await.map(drop)));
        let long = BTreeMap::from([("a".to_owned(), Some("b".repeat(9_000)))]);
        assert!(is_invalid(engine.set_options(&name("v"), long).await.map(drop)));
        assert_eq!(engine.create(new_volume("v", 64 * MIB)).await, Err(Error::Exists(name("v"))));
        assert!(matches!(engine.acquire(&name("v")).await, Err(Error::Held { .. })));
        assert!(matches!(engine.remove(&name("v"), false).await, Err(Error::Held { .. })));
        let listed = engine.list().await.unwrap();
        assert!(listed.len() == 1 && listed[0].size == 64 * MIB && listed[0].options.is_empty());
    });
}

#[test]
fn a_volume_grows_while_it_is_in_use() {
    with_volume(async |_, engine, device| {
        engine.resize(&name("v"), 100 * MIB + 1).await.unwrap();
        assert_eq!(device.size(), 101 * MIB);
        fill(&*device, 100).await.unwrap();
    });
}

#[test]
fn discarded_and_removed_space_comes_back() {
    with_volume(async |world, engine, device| {
        for mib in 0..12 {
            fill(&*device, mib).await.unwrap();
        }
        world.sleep_ms(40_000).await;
        assert_eq!((files(&engine).len(), engine.inspect(&name("v")).await.unwrap().used / MIB), (13, 12));
        device.zero(MIB, 63 * MIB).await.unwrap();
        world.sleep_ms(8_000).await;
        assert_eq!(files(&engine).len(), 2);
        engine.remove(&name("v"), true).await.unwrap();
        assert_eq!(device.lost().await, Error::LeaseLost(name("v")));
        world.sleep_ms(30_000).await;
        assert!(files(&engine).is_empty() && disk(&world).list(&engine.storage.logs()).unwrap().is_empty());
    });
}

#[test]
fn a_full_disk_refuses_writes_until_it_has_room() {
    with_volume(async |world, _, device| {
        world.machines[0].disk.set_capacity(24 * MIB);
        let mut written = 0;
        let refusal = loop {
            match fill(&*device, written).await {
                Ok(()) => written += 1,
                Err(error) => break error,
            }
        };
        assert!(
            matches!(&refusal, Error::Full(why) if why.contains("storage.reserve")) && written > 0,
            "{refusal}"
        );
        // As a file system does when it deletes a file.
        world.sleep_ms(5_000).await;
        while fill(&*device, written).await.is_ok() {
            written += 1;
        }
        device.write(0, vec![9; 4096].into()).await.unwrap();
        device.sync().await.unwrap();
        assert_eq!(device.read(u64::from(written - 1) * MIB, 1).await.unwrap(), [written][..]);
        device.zero(0, 64 * MIB).await.unwrap();
        world.sleep_ms(40_000).await;
        fill(&*device, written).await.unwrap();
    });
}

#[test]
fn a_lease_that_is_not_resumed_ends_and_keeps_its_writes() {
    with_volume(async |world, _, device| {
        fill(&*device, 3).await.unwrap();
        world.kill(0, false);
        let engine = world.start(0).await;
        world.sleep_ms(80_000).await;
        assert_eq!(engine.inspect(&name("v")).await.unwrap().holder, None);
        assert!(matches!(engine.resume(&name("v"), device.token()).await, Err(Error::LeaseLost(_))));
        assert_eq!(engine.acquire(&name("v")).await.unwrap().read(3 * MIB, 1).await.unwrap(), [4][..]);
    });
}

#[test]
fn damage_in_the_synced_part_of_a_log_is_reported() {
    with_volume(async |world, engine, device| {
        fill(&*device, 0).await.unwrap();
        device.sync().await.unwrap();
        world.kill(0, false);
        let log = engine.storage.logs().join(&disk(&world).list(&engine.storage.logs()).unwrap()[0].name);
        let segment = segment_path(&log, segments_in(&*disk(&world), &log).unwrap()[0]);
        world.machines[0].disk.damage(&segment, 9_000).unwrap();
        assert_eq!(
            check(&disk(&world), Path::new(DIRECTORY), None, false).unwrap().findings[0].file,
            segment
        );
        let opened = world.start(0).await.acquire(&name("v")).await;
        assert!(matches!(opened, Err(Error::Failed(why)) if why.contains("is damaged")));
    });
}

#[test]
fn a_damaged_block_fails_alone_and_is_repaired_in_a_cluster() {
    with_volume(async |world, engine, device| {
        fill(&*device, 0).await.unwrap();
        world.sleep_ms(40_000).await;
        let chunk =
            files(&engine).into_iter().max_by_key(|file| disk(&world).stat(file).unwrap().size).unwrap();
        let damage = || world.machines[0].disk.damage(&chunk, MIB).unwrap();
        let intact = dockless_runtime::disk::read_file(&*disk(&world), &chunk, 2 << 20).unwrap();
        damage();
        assert!(matches!(device.read(MIB - 1, 1).await, Err(Error::Failed(why)) if why.contains("restore")));
        assert_eq!(device.read(0, 1).await.unwrap(), [1][..]);
        assert_eq!(
            check(&disk(&world), Path::new(DIRECTORY), None, false).unwrap().findings[0].volumes,
            [name("v")]
        );
        engine.storage.store.put(crate::ChunkId::of(&intact), &intact).unwrap();
        world.found().await;
        world.sleep_ms(10_000).await;
        damage();
        assert_eq!(device.read(MIB - 1, 1).await.unwrap(), [1][..]);
    });
}

#[test]
fn chunks_without_a_catalog_are_set_aside() {
    with_volume(async |world, engine, device| {
        fill(&*device, 0).await.unwrap();
        device.release().await.unwrap();
        world.kill(0, false);
        disk(&world).remove(&Path::new(DIRECTORY).join("catalog")).unwrap();
        let count = files(&engine).len();
        world.start(0).await;
        world.sleep_ms(60_000).await;
        let entries = disk(&world).list(Path::new(DIRECTORY)).unwrap();
        let aside =
            entries.iter().find(|entry| entry.name.to_string_lossy().starts_with("set-aside")).unwrap();
        let checked = check(&disk(&world), &Path::new(DIRECTORY).join(&aside.name), None, false).unwrap();
        // A chunk, its page, and the empty log.
        assert_eq!((checked.files, count), (3, 2));
    });
}

#[test]
fn a_lease_with_writes_from_before_the_cluster_is_not_taken_over() {
    with_volume(async |world, engine, device| {
        fill(&*device, 0).await.unwrap();
        device.sync().await.unwrap();
        drop(device);
        world.found().await;
        engine.list().await.unwrap();
        world.kill(0, true);
        assert!(
            matches!(world.engine(1).acquire(&name("v")).await, Err(Error::Held { node, .. }) if node == "node0")
        );
        world.start(0).await;
        world.sleep_ms(80_000).await;
        assert_eq!(world.engine(1).acquire(&name("v")).await.unwrap().read(0, 1).await.unwrap(), [1][..]);
    });
}

#[test]
fn a_sync_waits_through_a_partition_but_not_for_ever() {
    with_volume(async |world, _, device| {
        world.found().await;
        world.sleep_ms(5_000).await;
        let cut = |is_cut_off| world.machines[0].is_cut_off.store(is_cut_off, Ordering::Relaxed);
        let write = async || device.write(0, Bytes::from(vec![1; 4096])).await.and(device.sync().await);
        cut(true);
        let heal = async {
            world.sleep_ms(100_000).await;
            cut(false);
        };
        assert_eq!(futures_util::future::join(write(), heal).await.0, Ok(()));
        cut(true);
        assert!(matches!(write().await, Err(Error::Failed(why)) if why.contains("two minutes")));
        assert!(matches!(device.lost().await, Error::Failed(_)));
    });
}
