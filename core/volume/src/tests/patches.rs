//! Scattered writes: what they cost, and that their patches, packs and merges keep the content through power cuts.

use std::sync::Arc;

use dockless_runtime::simulation::Simulation;

use super::machines::World;
use super::simulation::seeds;
use super::{MIB, disk, files, fill, name, new_volume, with_volume};
use crate::chunk::BLOCK;
use crate::page::Page;
use crate::{BLOCK_BYTES, Device, Engine, Error, Volumes as _};

fn page(engine: &Engine) -> Page {
    let root = engine.storage.entry(&name("v")).unwrap().base.root;
    root.page(0).map(|id| engine.storage.store.read_page(id).unwrap()).unwrap_or_default()
}

fn compacted_bytes(engine: &Engine) -> u64 {
    engine.storage.counters.compacted_bytes.get()
}

/// Fills the first MiBs, and waits until they are chunks.
async fn fill_chunks(world: &World, device: &dyn Device, count: u8) {
    for mib in 0..count {
        fill(device, mib).await.unwrap();
    }
    world.sleep_ms(40_000).await;
}

async fn write(device: &dyn Device, block: u64, blocks: usize, byte: u8) -> Result<(), Error> {
    device.write(block * BLOCK_BYTES, vec![byte; blocks * BLOCK].into()).await
}

async fn compact(engine: &Engine) {
    engine.devices.get(&name("v")).unwrap().compact_all().await.unwrap();
}

#[test]
fn one_block_in_each_chunk_costs_one_pack() {
    with_volume(async |world, engine, device| {
        fill_chunks(&world, &*device, 12).await;
        let before = compacted_bytes(&engine);
        let chunks = page(&engine).chunks;
        for mib in 0..12 {
            write(&*device, mib * 256 + 7, 1, 99).await.unwrap();
        }
        device.zero(0, BLOCK_BYTES).await.unwrap();
        compact(&engine).await;
        assert_eq!((compacted_bytes(&engine) - before) / BLOCK_BYTES, 12);
        assert_eq!((page(&engine).chunks, page(&engine).packs.len()), (chunks, 1));
        let read = device.read(0, MIB as usize).await.unwrap();
        assert_eq!([0, 1, 6, 7, 8].map(|block| read[block * BLOCK]), [0, 1, 1, 99, 1]);
    });
}

#[test]
fn patches_that_pay_are_merged_in_steps_within_a_bound_of_space() {
    with_volume(async |world, engine, device| {
        fill_chunks(&world, &*device, 8).await;
        for mib in 0..8 {
            write(&*device, mib * 256, 127, 50 + mib as u8).await.unwrap();
            compact(&engine).await;
        }
        world.sleep_ms(5_000).await;
        let on_disk = || files(&engine).iter().map(|file| disk(&world).stat(file).unwrap().size).sum::<u64>();
        // Room for two steps and the floor of growing volumes, but not for all eight chunks.
        let before = on_disk();
        world.machines[0].disk.set_capacity(before + 8 * MIB);
        for mib in 0..8 {
            write(&*device, mib * 256 + 200, 1, 99).await.unwrap();
        }
        compact(&engine).await;
        let mut most = 0;
        for _ in 0..5_000 {
            most = on_disk().max(most);
            world.sleep_ms(1).await;
        }
        assert!(most < before + 3 * MIB, "{before} grew to {most}");
        assert_eq!(engine.storage.entry(&name("v")).unwrap().base.merges, 7);
        assert_eq!((page(&engine).patches.len(), on_disk() / MIB), (0, 8));
        assert_eq!(device.read(7 * MIB + 126 * BLOCK_BYTES + 4095, 2).await.unwrap(), [57, 8][..]);
    });
}

#[test]
fn packs_stay_few_and_mostly_in_use() {
    with_volume(async |world, engine, device| {
        fill_chunks(&world, &*device, 3).await;
        // Each pack has a block that stays, and in the second half three that the next round replaces.
        for round in 0..200 {
            write(&*device, 3 + round * 3, 1, round as u8 + 9).await.unwrap();
            if round >= 100 {
                write(&*device, 0, 3, round as u8).await.unwrap();
            }
            compact(&engine).await;
            let page = page(&engine);
            let stored: u32 = page.packs.iter().map(|(_, bytes)| bytes / BLOCK as u32).sum();
            assert!(page.packs.len() < 70 && u64::from(stored) <= 2 * (round + 4) + 20, "{round}: {stored}");
        }
        for round in 0..200 {
            assert_eq!(device.read((3 + round * 3) * BLOCK_BYTES, 1).await.unwrap(), [round as u8 + 9][..]);
        }
    });
}

#[test]
fn a_lost_chunk_does_not_stop_the_compaction_of_its_changes() {
    with_volume(async |world, engine, device| {
        fill_chunks(&world, &*device, 1).await;
        disk(&world).remove(&engine.storage.store.path(page(&engine).chunks[&0].0)).unwrap();
        write(&*device, 0, 200, 9).await.unwrap();
        compact(&engine).await;
        assert_eq!(device.read(199 * BLOCK_BYTES, 1).await.unwrap(), [9][..]);
        assert!(matches!(device.read(200 * BLOCK_BYTES, 1).await, Err(Error::Failed(_))));
        world.sleep_ms(5_000).await;
        assert_eq!(engine.missing_chunks(&name("v")), 1);
    });
}

/// The first byte of each block of the first MiBs.
async fn content(device: &dyn Device, mibs: u64) -> Vec<u8> {
    let mut content = Vec::new();
    for mib in 0..mibs {
        content.extend(device.read(mib * MIB, MIB as usize).await.unwrap().iter().step_by(BLOCK));
    }
    content
}

/// Small synced writes all over some chunks, each round up to a power cut at any operation of the disk.
async fn scatter(world: &Arc<World>) {
    const MIBS: u64 = 4;
    world.start(0).await.create(new_volume("v", 64 * MIB)).await.unwrap();
    let mut device = world.engine(0).acquire(&name("v")).await.unwrap();
    fill_chunks(world, &*device, MIBS as u8 - 1).await;
    let mut model = content(&*device, MIBS).await;
    for _ in 0..12 {
        let disk = &world.machines[0].disk;
        let mut next = model.clone();
        disk.fail_from(disk.operations() + world.below(900) as u64);
        for _ in 0..60 {
            let block = world.below(model.len() - 8);
            let blocks = 1 + world.below(8);
            let byte = world.below(256) as u8;
            next[block..block + blocks].fill(if byte < 32 { 0 } else { byte });
            let written = match byte {
                ..32 => device.zero(block as u64 * BLOCK_BYTES, blocks as u64 * BLOCK_BYTES).await,
                _ => write(&*device, block as u64, blocks, byte).await,
            };
            if written.is_err() || device.sync().await.is_err() {
                break;
            }
            model.clone_from(&next);
            if world.below(20) == 0 {
                world.sleep_ms(35_000).await;
            }
        }
        world.kill(0, true);
        device = world.start(0).await.acquire(&name("v")).await.unwrap();
        let found = content(&*device, MIBS).await;
        assert!(found == model || found == next, "a synced write was lost");
        model = found;
    }
    assert!(world.engine(0).inspect(&name("v")).await.unwrap().used < 2 * MIBS * MIB);
}

#[test]
fn scattered_synced_writes_survive_power_cuts() {
    for seed in seeds(4, 300) {
        let simulation = Simulation::new(seed);
        simulation.block_on(scatter(&World::new(simulation.runtime(), seed, 1)));
    }
}
