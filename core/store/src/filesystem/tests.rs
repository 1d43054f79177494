//! Tests of the filesystem driver on the simulated and on the real disk.

mod crashes;
mod errors;
mod evicted;
mod faults;
mod incoming;
mod large;
mod packing;
mod reads;
mod restarts;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::digest::Digest;
use dockless_runtime::simulation::{ByteCountingDisk, Operation, OperationKind, SimDisk, Simulation};
use dockless_runtime::{Disk, Runtime};

use super::FilesystemStore;
use super::context::Pace;
use super::layout::Layout;
use crate::blob_store::BlobStore;
use crate::conformance::{append, cases, check_blob, content, new_upload, push, settings};
use crate::settings::Settings;
use crate::upload::{NewUpload, UploadId};

/// The directory of the store on the simulated disk.
const ROOT: &str = "/data/store";

/// Settings without effective limits.
const WIDE: Settings = Settings { upload_bytes_max: 1 << 40, uploads_max: 100 };

/// Uploads become durable each time they have grown by this many bytes.
const DURABLE_BYTES: u64 = 4 << 20;

fn layout() -> Layout {
    Layout::new(PathBuf::from(ROOT))
}

async fn open(runtime: Runtime, settings: Settings) -> Arc<FilesystemStore> {
    let pace = Pace { durable_every_bytes: DURABLE_BYTES, record_every_bytes: 1 << 20, ..Pace::default() };
    FilesystemStore::open_at(runtime, PathBuf::from(ROOT), settings, pace).await.unwrap()
}

/// Counts the bytes read from files for which `is_counted` is true.
fn count_reads(runtime: Runtime, is_counted: fn(&Path) -> bool) -> (Runtime, Arc<ByteCountingDisk>) {
    let disk = Arc::new(ByteCountingDisk::new(runtime.disk, is_counted));
    (Runtime { disk: disk.clone(), ..runtime }, disk)
}

/// Starts a new process with the store on `disk`.
fn restarted(disk: &Arc<SimDisk>) -> (Simulation, Arc<FilesystemStore>) {
    let simulation = Simulation::with_disk(1, disk.clone());
    let store = simulation.block_on(open(simulation.runtime(), WIDE));
    (simulation, store)
}

fn names(disk: &dyn Disk, directory: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        disk.list(directory).unwrap().into_iter().map(|entry| entry.name.into_string().unwrap()).collect();
    names.sort();
    names
}

/// Appends the rest of `bytes` at the current offset, and publishes the blob.
async fn finish(store: &dyn BlobStore, id: &UploadId, bytes: &Bytes, digest: &Digest) {
    let offset = usize::try_from(store.upload(id).await.unwrap().offset).unwrap();
    assert!(offset <= bytes.len(), "{offset} bytes held of {} sent", bytes.len());
    append(store, id, &bytes.slice(offset..), 300_000).await.unwrap();
    store.seal(id, digest).await.unwrap();
    store.publish(id, digest).await.unwrap();
    check_blob(store, digest, bytes).await;
}

#[test]
fn every_case_of_the_suite_holds_on_a_simulated_disk() {
    for (seed, case) in cases().into_iter().enumerate() {
        let simulation = Simulation::new(seed as u64);
        simulation.block_on(async {
            (case.run)(open(simulation.runtime(), settings()).await).await;
        });
    }
}

#[tokio::test]
async fn every_case_of_the_suite_holds_on_the_real_disk() {
    for case in cases() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("store");
        let store = FilesystemStore::open(Runtime::real(), path, settings()).await.unwrap();
        (case.run)(store).await;
    }
}

#[test]
fn a_small_push_needs_two_syncs() {
    let simulation = Simulation::new(3);
    let disk = simulation.disk();
    let store = simulation.block_on(open(simulation.runtime(), WIDE));
    let bytes = content(1, 4096);
    let before = disk.operations();
    let digest = Digest::sha256(&bytes);
    simulation.block_on(push(&*store, &bytes, &digest)).unwrap();
    let log = disk.operation_log().split_off(usize::try_from(before).unwrap());
    let syncs: Vec<_> = log
        .iter()
        .filter(|operation| matches!(operation.kind, OperationKind::SyncData | OperationKind::SyncDirectory))
        .collect();
    assert_eq!(syncs.len(), 2, "{log:?}");
    assert_eq!((syncs[0].kind, syncs[0].path.ends_with("data")), (OperationKind::SyncData, true));
    assert_eq!((syncs[1].kind, &syncs[1].path), (OperationKind::SyncDirectory, &layout().shard(&digest)));
    assert!(log.len() <= 12, "{} operations: {log:?}", log.len());
}

#[test]
fn only_uploads_that_a_client_may_resume_are_durable_before_their_end() {
    let bytes = content(1, 3 * usize::try_from(DURABLE_BYTES).unwrap());
    for resumable in [true, false] {
        let simulation = Simulation::new(3);
        let store = simulation.block_on(open(simulation.runtime(), WIDE));
        let new = NewUpload { resumable, ..new_upload(None) };
        simulation.block_on(async {
            let id = store.begin(new).await.unwrap();
            append(&*store, &id, &bytes, 300_000).await.unwrap();
        });
        let log = simulation.disk().operation_log();
        let synced = |operation: &&Operation| {
            operation.kind == OperationKind::SyncData && operation.path.ends_with("state")
        };
        assert_eq!(log.iter().filter(synced).count() > 0, resumable);
    }
}

#[test]
fn a_finished_push_leaves_only_the_blob_and_its_derived_file() {
    let simulation = Simulation::new(4);
    let disk = simulation.disk();
    let store = simulation.block_on(open(simulation.runtime(), WIDE));
    for size in [0, 5000, 262_144, 262_145, 700_000] {
        let bytes = content(1, size);
        let digest = Digest::sha256(&bytes);
        simulation.block_on(push(&*store, &bytes, &digest)).unwrap();
        assert_eq!(names(&*disk, &layout().uploads()), [""; 0]);
        assert_eq!(disk.stat(&layout().blob(&digest)).unwrap().size, size as u64);
        // A blob with only one piece does not have a derived file.
        assert_eq!(disk.stat(&layout().chain(&digest)).is_ok(), size > 262_144, "{size}");
    }
    assert_eq!(
        layout().blob(&Digest::sha256(b"")).strip_prefix(ROOT).unwrap(),
        Path::new("blobs/sha256/e3/e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855")
    );
    assert_eq!(names(&*disk, Path::new(ROOT)), ["blobs", "chains", "incoming", "quarantine", "uploads"]);
}

#[test]
fn a_cancelled_upload_leaves_nothing() {
    let simulation = Simulation::new(5);
    let disk = simulation.disk();
    let store = simulation.block_on(open(simulation.runtime(), WIDE));
    simulation.block_on(async {
        for size in [0, 1, 3 << 20] {
            let id = store.begin(new_upload(None)).await.unwrap();
            append(&*store, &id, &content(1, size), 100_000).await.unwrap();
            store.cancel(&id).await.unwrap();
            assert_eq!(names(&*disk, &layout().uploads()), [""; 0]);
        }
    });
}
