//! Large blobs, which are synced while they arrive, or written and read past the page cache.

use dockless_runtime::OpenMode;
use dockless_runtime::disk::write_all_at;
use dockless_runtime::simulation::Fault;

use super::*;
use crate::blob::Blob;
use crate::error::StoreError;
use crate::upload::NextUse;

const MIB: usize = 1 << 20;

/// Uploads `bytes` to a new store on the simulated disk, whose operation with the number `failing` fails.
fn upload(bytes: &Bytes, next_use: NextUse, failing: u64) -> (Arc<SimDisk>, Result<u64, StoreError>) {
    let simulation = Simulation::new(1);
    simulation.disk().fail_with(failing, Fault::Eio);
    let sealed = simulation.block_on(async {
        let store = FilesystemStore::open(simulation.runtime(), PathBuf::from(ROOT), WIDE).await.unwrap();
        let id = store.begin(new_upload(None)).await?;
        let mut writer = store.append(&id, None).await?;
        writer.expect(next_use);
        writer.write(bytes.clone()).await?;
        writer.close().await?;
        store.seal(&id, &Digest::sha256(bytes)).await
    });
    (simulation.disk(), sealed)
}

/// The numbers of the operations that sync the data of an upload.
fn data_syncs(disk: &SimDisk) -> Vec<u64> {
    let is_data_sync = |done: &Operation| done.kind == OperationKind::SyncData && done.path.ends_with("data");
    (0..).zip(disk.operation_log()).filter(|(_, done)| is_data_sync(done)).map(|(number, _)| number).collect()
}

#[test]
fn a_failed_early_sync_ends_the_upload_also_for_the_next_start() {
    let bytes = content(1, 9 * MIB);
    let (disk, sealed) = upload(&bytes, NextUse::Stored, u64::MAX);
    assert_eq!(sealed, Ok(bytes.len() as u64));
    let [early, _of_seal] = data_syncs(&disk)[..] else { panic!("{:?}", data_syncs(&disk)) };

    let (disk, sealed) = upload(&bytes, NextUse::Stored, early);
    assert!(matches!(sealed, Err(StoreError::Io(_))), "{sealed:?}");
    let (simulation, store) = restarted(&disk);
    assert_eq!(simulation.block_on(store.uploads()).unwrap().len(), 0);
}

#[test]
fn an_upload_that_will_be_discarded_is_not_synced_early() {
    let (disk, sealed) = upload(&content(1, 9 * MIB), NextUse::Discarded, u64::MAX);
    assert!(sealed.is_ok());
    assert_eq!(data_syncs(&disk).len(), 1);
}

/// Reads a range as a response does, and compares it.
async fn read_range(blob: &Blob, expected: &Bytes, mut offset: usize, end: usize) -> Result<(), StoreError> {
    while offset < end {
        let max = (end - offset).min(200_000);
        let part = match blob.try_read(offset as u64, max) {
            Some(part) => part?,
            None => blob.read(offset as u64, max).await?,
        };
        assert!(!part.is_empty() && part == expected[offset..offset + part.len()], "at {offset}");
        offset += part.len();
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blob_on_a_fast_disk_is_read_back_and_a_change_is_noticed() {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Runtime::real();
    let pace = Pace { direct_rate_min: 0, ..Pace::default() };
    let store = FilesystemStore::open_at(runtime.clone(), directory.path().into(), WIDE, pace).await.unwrap();
    for (seed, is_changed) in [(1, false), (2, true)] {
        let bytes = content(seed, 38 * MIB + 123);
        let digest = Digest::sha256(&bytes);
        let id = store.begin(new_upload(None)).await.unwrap();
        // The second request begins in the middle of a sector.
        append(&*store, &id, &bytes.slice(..5 * MIB + 7), 300_000).await.unwrap();
        append(&*store, &id, &bytes.slice(5 * MIB + 7..), 300_000).await.unwrap();
        store.seal(&id, &digest).await.unwrap();
        store.publish(&id, &digest).await.unwrap();

        let path = super::super::blob_path(directory.path(), &digest);
        let file = runtime.disk.open(&path, OpenMode::ReadWrite).unwrap();
        let blob = store.open(&digest).await.unwrap().unwrap();
        blob.will_read(77..bytes.len() as u64);
        assert_eq!(blob.sendable(77, MIB) == 0, file.direct().is_some(), "whether it is read directly");
        read_range(&blob, &bytes, 77, 10 * MIB).await.unwrap();
        if is_changed {
            write_all_at(&*file, b"changed", 30 << 20).unwrap();
        }
        let rest = read_range(&blob, &bytes, 10 * MIB, bytes.len()).await;
        assert_eq!(rest, if is_changed { Err(StoreError::Damaged(digest)) } else { Ok(()) });
    }
}
