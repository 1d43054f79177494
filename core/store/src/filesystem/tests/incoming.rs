//! Files that are added as blobs.

use dockless_runtime::OpenMode;
use dockless_runtime::disk::{create_dir_durable, write_all_at, write_file_durable};
use dockless_runtime::simulation::Fault;

use super::*;
use crate::blob_store::VerifiedFile;
use crate::error::StoreError;
use crate::progress::RunningHashes;

fn put(disk: &dyn Disk, digest: &Digest, bytes: &[u8]) {
    write_file_durable(disk, &layout().incoming(digest), bytes, true).unwrap();
}

#[test]
fn a_file_becomes_a_blob_that_survives_a_power_cut() {
    for size in [0, 700_000] {
        let simulation = Simulation::new(31);
        let disk = simulation.disk();
        let store = simulation.block_on(open(simulation.runtime(), WIDE));
        let bytes = content(1, size);
        let digest = Digest::sha256(&bytes);
        assert_eq!(simulation.block_on(store.take_over(&digest)), Ok(None));
        put(&*disk, &digest, &bytes);
        assert_eq!(simulation.block_on(store.take_over(&digest)), Ok(Some(size as u64)));
        // It counts as verified, and another file can be added with the same name.
        put(&*disk, &digest, &bytes);
        assert_eq!(simulation.block_on(store.take_over(&digest)), Ok(Some(size as u64)));
        assert_eq!(names(&*disk, &layout().incoming_files()), [""; 0]);
        disk.crash(34);
        let (simulation, store) = restarted(&disk);
        simulation.block_on(check_blob(&*store, &digest, &bytes));
    }
}

#[test]
fn a_file_with_other_bytes_is_refused_and_removed() {
    let simulation = Simulation::new(32);
    let disk = simulation.disk();
    let store = simulation.block_on(open(simulation.runtime(), WIDE));
    let digest = Digest::sha256(b"expected");
    put(&*disk, &digest, b"other");
    let computed = Digest::sha256(b"other");
    assert_eq!(simulation.block_on(store.take_over(&digest)), Err(StoreError::DigestMismatch { computed }));
    assert!(simulation.block_on(store.open(&digest)).unwrap().is_none());
    assert_eq!(names(&*disk, &layout().incoming_files()), [""; 0]);
}

/// Lets each operation of `take` fail once, and checks that the store then has the whole blob or none. `take` returns whether
/// it succeeded.
fn fail_each_operation<P>(
    bytes: &Bytes,
    refused_min: u32,
    prepare: impl Fn(&dyn Disk, &Digest) -> P,
    take: impl AsyncFn(&FilesystemStore, &Digest, P) -> bool,
) {
    let digest = Digest::sha256(bytes);
    let mut refused = 0;
    for at in 0.. {
        let simulation = Simulation::new(33);
        let disk = simulation.disk();
        let store = simulation.block_on(open(simulation.runtime(), WIDE));
        let prepared = prepare(&*disk, &digest);
        let first = disk.operations();
        disk.fail_with(first + at, Fault::Eio);
        let taken = simulation.block_on(take(&store, &digest, prepared));
        let done = disk.operations() <= first + at;
        disk.fail_with(u64::MAX, Fault::Eio);
        refused += u32::from(!taken);
        // The next start removes remaining files.
        let (simulation, store) = restarted(&disk);
        assert_eq!(names(&*disk, &layout().incoming_files()), [""; 0], "operation {at}");
        if taken || simulation.block_on(store.open(&digest)).unwrap().is_some() {
            simulation.block_on(check_blob(&*store, &digest, bytes));
        }
        if done {
            break;
        }
    }
    assert!(refused >= refused_min, "only {refused} were refused");
}

#[test]
fn a_failed_operation_never_leaves_a_partial_file() {
    let bytes = content(2, 300_000);
    // The sync of the file, its rename, and the sync of the directory.
    fail_each_operation(
        &bytes,
        3,
        |disk, digest| put(disk, digest, &bytes),
        async |store, digest, ()| store.take_over(digest).await.is_ok(),
    );
}

/// A file outside the store, and the chain list of its bytes.
fn verified_file(disk: &dyn Disk, bytes: &[u8]) -> VerifiedFile {
    let path = PathBuf::from("/data/pieces/file");
    create_dir_durable(disk, path.parent().unwrap()).unwrap();
    write_file_durable(disk, &path, bytes, true).unwrap();
    let mut progress = RunningHashes::new(None);
    progress.update(bytes, |_| {});
    VerifiedFile { identity: disk.stat(&path).unwrap(), path, list: progress.chain().unwrap() }
}

#[test]
fn a_verified_file_becomes_a_blob_and_loses_its_old_name() {
    let bytes = content(3, 700_000);
    let digest = Digest::sha256(&bytes);
    for cut in [false, true] {
        let simulation = Simulation::new(35);
        let disk = simulation.disk();
        let store = simulation.block_on(open(simulation.runtime(), WIDE));
        let file = verified_file(&*disk, &bytes);
        let VerifiedFile { path, list, .. } = file.clone();
        assert!(store.takes_verified(bytes.len() as u64));
        assert_eq!(simulation.block_on(store.take_verified(&digest, file.clone())), Ok(true));
        assert_eq!(simulation.block_on(store.take_verified(&digest, file.clone())), Ok(false));
        if cut {
            disk.crash(36);
        }
        let (simulation, store) = restarted(&disk);
        simulation.block_on(check_blob(&*store, &digest, &bytes));
        assert_eq!(simulation.block_on(store.chain_list(&digest)), Ok(Some(list)));
        assert_eq!(names(&*disk, path.parent().unwrap()), [""; 0], "writing to it would change the blob");
    }
}

#[test]
fn a_verified_file_that_was_changed_is_not_taken() {
    let bytes = content(4, 700_000);
    let digest = Digest::sha256(&bytes);
    for change in ["longer", "written", "replaced"] {
        let simulation = Simulation::new(37);
        let disk = simulation.disk();
        let store = simulation.block_on(open(simulation.runtime(), WIDE));
        let file = verified_file(&*disk, &bytes);
        let path = file.path.clone();
        let opened = disk.open(&file.path, OpenMode::ReadWrite).unwrap();
        match change {
            "longer" => opened.set_len(700_001).unwrap(),
            "written" => write_all_at(&*opened, &[!bytes[300_000]], 300_000).unwrap(),
            _ => write_file_durable(&*disk, &path, &content(5, 700_000), true).unwrap(),
        }
        assert_eq!(simulation.block_on(store.take_verified(&digest, file)), Ok(false), "{change}");
        assert!(disk.stat(&path).is_ok() && simulation.block_on(store.open(&digest)).unwrap().is_none());
    }
}

#[test]
fn a_verified_file_is_taken_without_being_read() {
    let bytes = content(4, 700_000);
    let simulation = Simulation::new(37);
    let disk = simulation.disk();
    let store = simulation.block_on(open(simulation.runtime(), WIDE));
    let file = verified_file(&*disk, &bytes);
    disk.fail_reads_of("pieces");
    assert_eq!(simulation.block_on(store.take_verified(&Digest::sha256(&bytes), file)), Ok(true));
}

#[test]
fn a_fault_while_a_verified_file_is_taken_leaves_no_wrong_blob() {
    let bytes = content(5, 700_000);
    // The sync of the file, two renames, and the syncs of two directories.
    fail_each_operation(
        &bytes,
        5,
        |disk, _| verified_file(disk, &bytes),
        async |store, digest, file| store.take_verified(digest, file).await.is_ok(),
    );
}
