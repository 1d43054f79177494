//! The order of priorities, eviction and the ballast, on a simulated disk.

use std::path::Path;
use std::time::Duration;

use super::*;
use crate::async_trait;
use crate::disk::{OpenMode, write_all_at};
use crate::simulation::Simulation;

const MIB: u64 = 1 << 20;

/// A disk of 64 MiB with a reserve of 8.
fn small_disk() -> (Simulation, Runtime) {
    let simulation = Simulation::new(1);
    simulation.disk().set_capacity(64 * MIB);
    let runtime = simulation.runtime().with_budget("/", 8 * MIB);
    (simulation, runtime)
}

fn write(runtime: &Runtime, name: &str, bytes: u64) {
    let file = runtime.disk.open(&Path::new("/").join(name), OpenMode::CreateNew).unwrap();
    write_all_at(&*file, &vec![1; usize::try_from(bytes).unwrap()], 0).unwrap();
}

fn names(runtime: &Runtime) -> Vec<String> {
    let entries = runtime.disk.list(Path::new("/")).unwrap();
    let mut names: Vec<_> = entries.into_iter().map(|entry| entry.name.into_string().unwrap()).collect();
    names.sort();
    names
}

/// The file with this time is irreplaceable.
const IRREPLACEABLE: u64 = 0;

/// Files of 10 MiB, named by the time of their last use.
struct Files(Runtime, Vec<u64>);

impl Files {
    fn register(runtime: &Runtime, times: &[u64]) -> Arc<Self> {
        times.iter().for_each(|time| write(runtime, &time.to_string(), 10 * MIB));
        let files = Arc::new(Self(runtime.clone(), times.to_vec()));
        runtime.budget.register(Arc::<Self>::downgrade(&files));
        files
    }
}

#[async_trait]
impl Evictable for Files {
    async fn entries(self: Arc<Self>) -> Vec<CacheEntry> {
        let entry = |used_ms: &u64| {
            let (disk, path) = (self.0.disk.clone(), PathBuf::from(format!("/{used_ms}")));
            let bytes = disk.stat(&path).ok()?.size;
            let entry = CacheEntry::new(*used_ms, bytes, async move { disk.remove(&path).is_ok() });
            Some(CacheEntry { is_irreplaceable: *used_ms == IRREPLACEABLE, ..entry })
        };
        self.1.iter().filter_map(entry).collect()
    }
}

#[test]
fn an_entry_frees_its_bytes_only_if_it_is_removed() {
    let simulation = Simulation::new(1);
    let freed = |is_removed| simulation.block_on(CacheEntry::new(1, MIB, async move { is_removed }).evict);
    assert_eq!([freed(true), freed(false)], [MIB, 0]);
}

#[test]
fn concurrent_writers_cannot_overbook() {
    let (_simulation, runtime) = small_disk();
    let budget = &runtime.budget;
    let mut first = budget.try_allocate(Priority::Push, 40 * MIB).unwrap();
    assert!(budget.try_allocate(Priority::Push, 17 * MIB).is_err());
    assert_eq!(budget.available(Priority::Cache), 8 * MIB);
    first.resize(30 * MIB);
    assert_eq!(budget.available(Priority::Push), 26 * MIB);
    drop(first);
    assert_eq!(budget.available(Priority::Push), 56 * MIB);
}

#[test]
fn a_push_takes_the_space_of_a_download_into_a_cache() {
    let (_simulation, runtime) = small_disk();
    let download = runtime.budget.try_allocate(Priority::Cache, 48 * MIB).unwrap();
    assert!(!download.is_revoked());
    let push = runtime.budget.try_allocate(Priority::Push, 56 * MIB).unwrap();
    assert!(download.is_revoked() && !push.is_revoked());
    assert_eq!(runtime.budget.available(Priority::Volume), 60 * MIB);
}

#[test]
fn the_least_recently_used_entries_of_all_caches_go_first() {
    let (simulation, runtime) = small_disk();
    let _caches = (Files::register(&runtime, &[1, 4]), Files::register(&runtime, &[3, 2]));
    assert!(simulation.block_on(runtime.budget.allocate(Priority::Cache, 49 * MIB)).is_err());
    assert_eq!(names(&runtime), ["1", "2", "3", "4"], "nothing goes for what cannot fit");
    drop(simulation.block_on(runtime.budget.allocate(Priority::Cache, 20 * MIB)).unwrap());
    assert_eq!(names(&runtime), ["3", "4"]);
}

#[test]
fn caches_and_then_the_ballast_give_way_to_other_programs() {
    let (simulation, runtime) = small_disk();
    let _cache = Files::register(&runtime, &[1, 2]);
    runtime.spawn("watch", runtime.budget.clone().watch());
    simulation.run_for(Duration::from_secs(2));
    write(&runtime, "other", 30 * MIB);
    simulation.run_for(Duration::from_secs(2));
    runtime.budget.release_ballast();
    assert_eq!(names(&runtime), ["2", BALLAST_FILE, "other"]);
    write(&runtime, "rest", runtime.budget.free_bytes().unwrap().unwrap());
    runtime.budget.release_ballast();
    assert_eq!(runtime.budget.free_bytes().unwrap().unwrap(), 2 * MIB);
    simulation.run_for(Duration::from_secs(10));
    assert_eq!(names(&runtime), [BALLAST_FILE, "other", "rest"]);
}

#[test]
fn an_irreplaceable_entry_gives_way_to_other_programs_only_if_pushes_then_fit() {
    let (simulation, runtime) = small_disk();
    let _caches = Files::register(&runtime, &[IRREPLACEABLE, 1]);
    runtime.spawn("watch", runtime.budget.clone().watch());
    simulation.run_for(Duration::from_secs(2));
    write(&runtime, "other", 39 * MIB);
    simulation.run_for(Duration::from_secs(10));
    assert_eq!(names(&runtime), ["0", BALLAST_FILE, "other"], "11 MiB are free, so pushes fit");

    let compaction = runtime.budget.try_allocate(Priority::Compaction, 10 * MIB).unwrap();
    write(&runtime, "more", 10 * MIB);
    simulation.run_for(Duration::from_secs(10));
    assert_eq!(names(&runtime), ["0", BALLAST_FILE, "more", "other"], "it is not enough");

    drop(compaction);
    simulation.run_for(Duration::from_secs(10));
    assert_eq!(names(&runtime), [BALLAST_FILE, "more", "other"]);
}
