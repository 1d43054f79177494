//! Random writes, crashes, power cuts, partitions and take-overs from a seed. After each, a volume must be as it was
//! after some write that is not before the last sync; after a resume, as it was after the last answered write.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dockless_runtime::simulation::Simulation;

use super::machines::World;
use super::{name, new_volume};
use crate::chunk::BLOCK;
use crate::{BLOCK_BYTES, Device, Error, Volumes as _};

/// The blocks that are written: across the end of a chunk, and across the end of a page. Three of the chunks can get
/// enough patches to be rewritten, which may take more than one step.
const AREAS: [Range<u64>; 3] = [110..256, 256..400, 262_000..262_180];

/// The number of the write that each block has; none for zeros.
type Content = BTreeMap<u64, u64>;

struct Run {
    world: Arc<World>,
    holder: usize,
    device: Arc<dyn Device>,
    /// The content at the last sync, then after each later write.
    history: Vec<Content>,
    /// Whether the last write has failed, so that it may or may not count.
    is_last_unsure: bool,
    writes: u64,
}

async fn content(device: &dyn Device) -> Result<Content, String> {
    let mut content = Content::new();
    for area in AREAS {
        let bytes = device.read(area.start * BLOCK_BYTES, area.clone().count() * BLOCK).await;
        for (block, bytes) in area.zip(bytes.map_err(|error| format!("a read fails: {error}"))?.chunks(BLOCK))
        {
            let write = u64::from_le_bytes(*bytes.first_chunk().unwrap());
            if bytes != block_of(write, block) {
                return Err(format!("block {block} was never written so"));
            }
            content.extend((write > 0).then_some((block, write)));
        }
    }
    Ok(content)
}

fn block_of(write: u64, block: u64) -> [u8; BLOCK] {
    let mut bytes = [0; BLOCK];
    if write > 0 {
        bytes[..8].copy_from_slice(&write.to_le_bytes());
        bytes[BLOCK - 8..].copy_from_slice(&block.to_le_bytes());
    }
    bytes
}

/// Acquires the volume through faults of the cluster.
async fn acquire(world: &World, node: usize) -> Result<Arc<dyn Device>, String> {
    let mut last = String::new();
    let mut was_held = false;
    for _ in 0..30 {
        match world.engine(node).acquire(&name("v")).await {
            Ok(device) => return Ok(device),
            Err(error @ Error::Unavailable(_)) => last = error.to_string(),
            // A delayed command of the former holder can make it look alive once.
            Err(Error::Held { .. }) if !was_held => was_held = true,
            Err(error) => return Err(format!("node {node} does not get the volume: {error}")),
        }
    }
    Err(format!("node {node} never gets the volume: {last}"))
}

impl Run {
    fn latest(&self) -> Content {
        self.history.last().unwrap().clone()
    }

    /// Writes, zeroes, syncs or waits.
    async fn work(&mut self) -> Result<(), Error> {
        let world = self.world.clone();
        let area = [AREAS[0].start..AREAS[1].end, AREAS[2].clone()][world.below(2)].clone();
        let first = area.start + world.below(area.clone().count()) as u64;
        let longest = [1, 4, 160][world.below(3)];
        let blocks = first..area.end.min(first + 1 + world.below(longest) as u64);
        let mut next = self.latest();
        let offset = first * BLOCK_BYTES;
        let written = match world.below(20) {
            0..=3 => {
                self.device.sync().await?;
                self.history = vec![next];
                return Ok(());
            }
            4 => {
                // Long enough for a compaction and a garbage collection, now and then.
                world.sleep_ms([5, 1_500, 35_000][world.below(3)]).await;
                return Ok(());
            }
            5..=7 => {
                next.retain(|block, _| !blocks.contains(block));
                self.device.zero(offset, (blocks.end - first) * BLOCK_BYTES).await
            }
            _ => {
                self.writes += 1;
                next.extend(blocks.clone().map(|block| (block, self.writes)));
                let data: Vec<_> = blocks.map(|block| block_of(self.writes, block)).collect();
                self.device.write(offset, data.as_flattened().to_vec().into()).await
            }
        };
        self.history.push(next);
        self.is_last_unsure = written.is_err();
        written
    }

    /// Checks that the device has one of the states from `oldest` on, which becomes the last one.
    async fn check(&mut self, oldest: usize, event: &str) -> Result<(), String> {
        let found = content(&*self.device).await?;
        let Some(position) = self.history[oldest..].iter().rposition(|content| *content == found) else {
            return Err(format!("writes were lost, or came back, after {event}"));
        };
        self.history.truncate(oldest + position + 1);
        self.is_last_unsure = false;
        Ok(())
    }

    /// Lets the disk of the holder die in the middle of something.
    async fn work_until_the_disk_fails(&mut self) {
        let disk = &self.world.machines[self.holder].disk;
        disk.fail_from(disk.operations() + self.world.below(40) as u64);
        for _ in 0..self.world.below(30) {
            if self.work().await.is_err() {
                break;
            }
        }
    }

    async fn move_to(&mut self, node: usize, event: &str) -> Result<(), String> {
        let token = self.device.token();
        (self.device, self.holder) = (acquire(&self.world, node).await?, node);
        if self.device.token() <= token {
            return Err(format!("the token has not grown after {event}"));
        }
        self.check(0, event).await
    }

    async fn fault(&mut self) -> Result<(), String> {
        let world = self.world.clone();
        let holder = self.holder;
        let other = if world.is_cluster() { (holder + 1 + world.below(2)) % 3 } else { holder };
        match world.below(if world.is_cluster() { 7 } else { 3 }) {
            0 => {
                self.work_until_the_disk_fails().await;
                world.kill(holder, false);
                let resumed = world.start(holder).await.resume(&name("v"), self.device.token()).await;
                self.device = resumed.map_err(|error| format!("the lease is not resumed: {error}"))?;
                self.check(self.history.len() - 1 - usize::from(self.is_last_unsure), "a resume").await
            }
            1 => {
                self.work_until_the_disk_fails().await;
                world.kill(holder, true);
                world.start(holder).await;
                self.move_to(holder, "a power cut").await
            }
            2 => {
                self.device.release().await.map_err(|error| format!("a release fails: {error}"))?;
                self.history = vec![self.latest()];
                self.move_to([holder, other][world.below(2)], "a release").await
            }
            3 => {
                self.work_until_the_disk_fails().await;
                world.kill(holder, true);
                self.move_to(other, "the loss of the holder").await?;
                world.start(holder).await;
                Ok(())
            }
            4 => {
                world.machines[holder].is_cut_off.store(true, Ordering::Relaxed);
                let stale = self.device.clone();
                self.move_to(other, "a partition").await?;
                let write = async {
                    stale.write(AREAS[0].start * BLOCK_BYTES, vec![7; BLOCK].into()).await?;
                    world.machines[holder].is_cut_off.store(false, Ordering::Relaxed);
                    stale.sync().await
                };
                let written = write.await;
                world.machines[holder].is_cut_off.store(false, Ordering::Relaxed);
                match written {
                    Err(Error::LeaseLost(_)) => Ok(()),
                    other => Err(format!("the sync of a former holder gives {other:?}")),
                }
            }
            5 => {
                world.kill(other, true);
                world.start(other).await;
                Ok(())
            }
            _ => match world.engine(other).acquire(&name("v")).await {
                Err(Error::Held { .. } | Error::Unavailable(_)) => Ok(()),
                other => Err(format!("a second writer gives {:?}", other.map(|device| device.token()))),
            },
        }
    }

    /// Founds a cluster, which gets the volume while it is in use.
    async fn found(&mut self) {
        self.world.found().await;
        self.world.sleep_ms(5_000).await;
        self.world.is_faulty.store(true, Ordering::Relaxed);
    }
}

/// One run. `prepare` may put a bug into the machines.
fn run(seed: u64, prepare: impl Fn(&World)) -> Result<(), String> {
    let simulation = Simulation::new(seed);
    let world = World::new(simulation.runtime(), seed, 3);
    prepare(&world);
    simulation.block_on(async {
        world.start(0).await.create(new_volume("v", 2 << 30)).await.unwrap();
        let device = acquire(&world, 0).await?;
        let history = vec![Content::new()];
        let mut run =
            Run { world: world.clone(), holder: 0, device, history, is_last_unsure: false, writes: 0 };
        for round in 0..10 {
            for _ in 0..world.below(30) {
                run.work().await.map_err(|error| format!("a write or sync fails: {error}"))?;
            }
            run.check(run.history.len() - 1, "writes").await?;
            // A third of the runs has no cluster.
            if round == [0, 3, 10][seed as usize % 3] {
                run.found().await;
            }
            run.fault().await?;
        }
        Ok(())
    })
}

/// As `dockless_testkit::tier::seeds`, which this layer may not use.
#[expect(clippy::disallowed_methods, reason = "the test runner chooses the tier, the developer the seed")]
pub(super) fn seeds(quick: u64, long: u64) -> Range<u64> {
    let chosen = std::env::var("DOCKLESS_SEED").ok().map(|seed| seed.parse().unwrap());
    chosen.map_or(0..if std::env::var_os("DOCKLESS_LONG").is_some() { long } else { quick }, |seed| {
        seed..seed + 1
    })
}

#[test]
fn no_synced_write_is_lost_and_no_fenced_one_appears() {
    for seed in seeds(18, 1_500) {
        run(seed, |_| {}).unwrap_or_else(|why| panic!("DOCKLESS_SEED={seed}: {why}"));
    }
}

#[test]
fn the_simulation_finds_a_missing_sync() {
    for part in [".log", "/chunks/"] {
        let prepare = |world: &World| {
            world.machines[0].disk.ignore_syncs_matching(move |path| path.to_string_lossy().contains(part))
        };
        assert!((0..40).any(|seed| run(3 * seed + 2, prepare).is_err()), "{part}");
    }
}
