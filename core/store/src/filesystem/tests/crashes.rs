//! Power cuts at every operation, which also show that each sync is necessary.

use dockless_runtime::disk::read_file;
use parking_lot::Mutex;

use super::super::uploads::work::WRITE_BYTES;
use super::*;
use crate::error::StoreError;

/// The number of seeds, each of which leads to another crash. The first two lose and keep everything unsynced.
const SEEDS: u64 = 12;

/// The number of requests for each push.
const REQUESTS: usize = 5;

/// In these tests, uploads become durable after this many bytes.
const SHORT_BYTES: u64 = 200_000;

/// Results that were acknowledged to the client.
#[derive(Clone, Default)]
struct Told {
    id: Option<UploadId>,
    offset: u64,
    publishing: bool,
    published: bool,
}

async fn open_store(runtime: Runtime) -> Arc<FilesystemStore> {
    let pace = Pace {
        durable_every_bytes: WRITE_BYTES as u64 + SHORT_BYTES,
        record_every_bytes: SHORT_BYTES,
        ..Pace::default()
    };
    FilesystemStore::open_at(runtime, PathBuf::from(ROOT), WIDE, pace).await.unwrap()
}

/// A push in five requests, which ends at the first error.
async fn push_in_parts(store: &dyn BlobStore, bytes: &Bytes, digest: &Digest, told: &Mutex<Told>) {
    let tell = |change: &dyn Fn(&mut Told)| change(&mut told.lock());
    let push = async {
        let id = store.begin(new_upload(None)).await?;
        tell(&|told| told.id = Some(id.clone()));
        for request in 0..REQUESTS {
            let part = bytes.slice(bytes.len() * request / REQUESTS..bytes.len() * (request + 1) / REQUESTS);
            let offset = append(store, &id, &part, 100_000).await?;
            tell(&|told| told.offset = offset);
        }
        store.seal(&id, digest).await?;
        tell(&|told| told.publishing = true);
        store.publish(&id, digest).await?;
        tell(&|told| told.published = true);
        Ok::<_, StoreError>(())
    };
    // An error means that the power was cut. Earlier results still count.
    let _ = push.await;
}

/// Checks that the content of each blob matches its digest.
fn check_blobs(disk: &SimDisk) -> Result<usize, String> {
    let directory = layout().blobs_of(dockless_oci::digest::Algorithm::Sha256);
    let mut blobs = 0;
    for shard in names(disk, &directory) {
        for name in names(disk, &directory.join(&shard)) {
            let bytes =
                read_file(disk, &directory.join(&shard).join(&name), 1 << 30).map_err(|e| e.to_string())?;
            if Digest::sha256(&bytes).hex() != name {
                return Err("a file stands under a digest that is not its own".into());
            }
            blobs += 1;
        }
    }
    Ok(blobs)
}

/// Checks the guarantees after a power cut.
fn check_after(disk: &Arc<SimDisk>, digest: &Digest, told: &Told) -> Result<(), String> {
    let text = |error: StoreError| error.to_string();
    check_blobs(disk)?;
    if told.published && disk.stat(&layout().blob(digest)).is_err() {
        return Err("an acknowledged blob is gone".into());
    }
    let simulation = Simulation::with_disk(1, disk.clone());
    let store = simulation.block_on(open_store(simulation.runtime()));
    simulation.block_on(async {
        if let Some(id) = told.id.as_ref()
            && !told.publishing
            && told.offset > SHORT_BYTES
        {
            let held = store.upload(id).await.map_err(|_| "an upload that was durable is gone")?.offset;
            if held + SHORT_BYTES < told.offset {
                return Err(format!("{held} bytes are left of {}", told.offset));
            }
        }
        // Remaining uploads can be finished or cancelled, without an effect on other blobs.
        for upload in store.uploads().await.map_err(text)? {
            match store.upload(&upload.id).await {
                Ok(_) => {}
                Err(StoreError::UploadUnknown) => continue,
                Err(error) => return Err(text(error)),
            }
            append(&*store, &upload.id, &Bytes::from_static(b"another end"), 100).await.map_err(text)?;
            let Err(StoreError::DigestMismatch { computed }) = store.seal(&upload.id, digest).await else {
                return Err("a longer upload has the same digest".into());
            };
            store.seal(&upload.id, &computed).await.map_err(text)?;
            store.publish(&upload.id, &computed).await.map_err(text)?;
        }
        Ok(())
    })?;
    check_blobs(disk).map_err(|error| format!("{error}, after an upload was resumed"))?;
    match names(&**disk, &layout().uploads()) {
        left if left.is_empty() => Ok(()),
        left => Err(format!("left for ever: {left:?}")),
    }
}

/// Cuts the power at each operation of `work` on a disk prepared by `prepare`, and after the last one. If `without` is
/// set, that operation is ignored, and only later ones are interrupted.
fn sweep<W: AsyncFn(Arc<FilesystemStore>, &Mutex<Told>)>(
    digest: &Digest,
    prepare: impl Fn() -> (Simulation, Told),
    without: Option<u64>,
    work: W,
) -> Result<u64, String> {
    for cut in without.map_or(0, |number| number + 1).. {
        let (simulation, told) = prepare();
        let disk = simulation.disk();
        let store = simulation.block_on(open_store(simulation.runtime()));
        let first = disk.operations();
        without.inspect(|number| disk.ignore_operation(first + number));
        disk.fail_from(first + cut);
        let told = Mutex::new(told);
        simulation.block_on(work(store, &told));
        let done = disk.operations() <= first + cut;
        // No remaining task may change the disk.
        disk.fail_from(0);
        simulation.kill();
        let told = told.into_inner();
        for seed in 0..SEEDS {
            let disk = disk.fork();
            disk.crash(seed);
            check_after(&disk, digest, &told)
                .map_err(|error| format!("cut at operation {cut}, crash {seed}: {error}"))?;
        }
        if done {
            return Ok(cut);
        }
    }
    Err("the work never ends".into())
}

fn sweep_push(bytes: &Bytes, without: Option<u64>) -> Result<u64, String> {
    let digest = Digest::sha256(bytes);
    let new = || (Simulation::new(31), Told::default());
    sweep(&digest, new, without, async |store, told| push_in_parts(&*store, bytes, &digest, told).await)
}

#[test]
fn a_power_cut_during_a_push_loses_nothing_acknowledged() {
    for size in [0, 4096, 600_000] {
        let operations = sweep_push(&content(1, size), None).unwrap();
        assert!(operations >= 8, "only {operations} operations were cut");
    }
}

/// The short push has two syncs. The long one also syncs twice during the upload, and saves that it is sealed.
#[test]
fn each_sync_of_a_push_is_needed() {
    for (size, syncs) in [(4096, 2), (750_000, 2 + 2 + 2 + 2 + 1)] {
        let bytes = content(2, size);
        let simulation = Simulation::new(31);
        let disk = simulation.disk();
        let store = simulation.block_on(open_store(simulation.runtime()));
        let first = usize::try_from(disk.operations()).unwrap();
        simulation.block_on(push_in_parts(&*store, &bytes, &Digest::sha256(&bytes), &Mutex::default()));
        let log = disk.operation_log().split_off(first);
        let is_sync = |kind| matches!(kind, OperationKind::SyncData | OperationKind::SyncDirectory);
        let sync_numbers: Vec<_> = (0..log.len()).filter(|number| is_sync(log[*number].kind)).collect();
        assert_eq!(sync_numbers.len(), syncs, "{log:?}");
        for number in sync_numbers {
            let noticed = sweep_push(&bytes, Some(number as u64));
            assert!(
                noticed.is_err(),
                "operation {number} of {size} bytes, {:?}, can be left out",
                log[number]
            );
        }
    }
}

fn sweep_store(bytes: &Bytes, without: Option<u64>) -> Result<u64, String> {
    let digest = Digest::sha256(bytes);
    let new = || (Simulation::new(36), Told::default());
    sweep(&digest, new, without, async |store, told| {
        let stored = store.store(&digest, bytes.clone()).await;
        told.lock().published = stored.is_ok();
    })
}

#[test]
fn bytes_without_an_upload_survive_a_power_cut_by_two_syncs() {
    let bytes = content(6, 4096);
    let operations = sweep_store(&bytes, None).unwrap();
    let needed: Vec<u64> =
        (0..operations).filter(|number| sweep_store(&bytes, Some(*number)).is_err()).collect();
    let simulation = Simulation::new(36);
    let disk = simulation.disk();
    let store = simulation.block_on(open_store(simulation.runtime()));
    let first = usize::try_from(disk.operations()).unwrap();
    simulation.block_on(store.store(&Digest::sha256(&bytes), bytes.clone())).unwrap();
    let log = disk.operation_log().split_off(first);
    let is_sync = |kind| matches!(kind, OperationKind::SyncData | OperationKind::SyncDirectory);
    let syncs: Vec<u64> = (0..log.len()).filter(|at| is_sync(log[*at].kind)).map(|at| at as u64).collect();
    assert_eq!(syncs.len(), 2, "{log:?}");
    assert!(syncs.iter().all(|sync| needed.contains(sync)), "{needed:?} of {log:?}");
}

#[test]
fn a_power_cut_during_a_resumed_push_loses_nothing() {
    let bytes = content(3, 600_000);
    let digest = Digest::sha256(&bytes);
    for held in [100_000, 450_000] {
        let left_behind = || {
            let simulation = Simulation::new(34);
            let id = simulation.block_on(async {
                let store = open_store(simulation.runtime()).await;
                let id = store.begin(new_upload(None)).await.unwrap();
                for part in [0..held / 2, held / 2..held] {
                    append(&*store, &id, &bytes.slice(part), 100_000).await.unwrap();
                }
                id
            });
            simulation.kill();
            let offset = if held as u64 > SHORT_BYTES { held as u64 } else { 0 };
            (Simulation::with_disk(35, simulation.disk()), Told { id: Some(id), offset, ..Told::default() })
        };
        let resume = async |store: Arc<FilesystemStore>, told: &Mutex<Told>| {
            let id = told.lock().id.clone().unwrap();
            let push = async {
                let offset = usize::try_from(store.upload(&id).await?.offset).unwrap();
                append(&*store, &id, &bytes.slice(offset..), 100_000).await?;
                store.seal(&id, &digest).await?;
                told.lock().publishing = true;
                store.publish(&id, &digest).await?;
                told.lock().published = true;
                Ok::<_, StoreError>(())
            };
            let _ = push.await;
        };
        let operations = sweep(&digest, left_behind, None, resume).unwrap();
        assert!(operations >= 8, "only {operations} operations were cut");
    }
}

#[test]
fn the_sync_of_a_new_blob_directory_is_needed() {
    let bytes = content(4, 4096);
    let digest = Digest::sha256(&bytes);
    let lost = |mutate: &dyn Fn(&SimDisk)| {
        let simulation = Simulation::new(32);
        let disk = simulation.disk();
        mutate(&disk);
        simulation.block_on(async {
            let store = open_store(simulation.runtime()).await;
            push(&*store, &bytes, &digest).await.unwrap();
        });
        simulation.power_cycle(0);
        disk.stat(&layout().blob(&digest)).is_err()
    };
    assert!(!lost(&|_| ()));
    for directory in ["/data", "/data/store", "/data/store/blobs", "/data/store/blobs/sha256"] {
        assert!(
            lost(&|disk| disk.ignore_syncs_matching(move |path| path == Path::new(directory))),
            "{directory}"
        );
    }
}

/// The directories for other digest algorithms are created when they are first needed.
#[test]
fn a_blob_of_every_algorithm_survives_a_power_cut() {
    use dockless_oci::digest::Algorithm;
    for algorithm in Algorithm::ALL {
        let bytes = content(5, 300_000);
        let digest = Digest::of(algorithm, &bytes);
        let simulation = Simulation::new(33);
        simulation.block_on(async {
            let store = open_store(simulation.runtime()).await;
            push(&*store, &bytes, &digest).await.unwrap();
        });
        simulation.power_cycle(0);
        let (simulation, store) = restarted(&simulation.disk());
        simulation.block_on(check_blob(&*store, &digest, &bytes));
    }
}
