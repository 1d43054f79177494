//! Verified reads.

use dockless_oci::digest::Algorithm;
use dockless_runtime::OpenMode;
use dockless_runtime::disk::{read_exact_at, write_all_at};
use futures_util::future::join_all;

use super::super::blobs::derived::{self, Derived};
use super::*;
use crate::blob::READ_BYTES_MAX;
use crate::chain::ChainList;
use crate::conformance::read;
use crate::error::StoreError;

/// A stopped store with one blob.
fn stored(bytes: &Bytes, digest: &Digest) -> Arc<SimDisk> {
    let simulation = Simulation::new(41);
    simulation.block_on(async {
        let store = open(simulation.runtime(), WIDE).await;
        push(&*store, bytes, digest).await.unwrap();
    });
    simulation.disk()
}

/// Flips one bit in the file of a blob by writing it, which also changes the metadata of the file.
fn flip(disk: &SimDisk, digest: &Digest, offset: u64) {
    let file = disk.open(&layout().blob(digest), OpenMode::ReadWrite).unwrap();
    let mut byte = [0];
    read_exact_at(&*file, &mut byte, offset).unwrap();
    write_all_at(&*file, &[byte[0] ^ 1], offset).unwrap();
}

/// Writes the first byte again, which only changes the metadata of the file.
fn touch(disk: &SimDisk, digest: &Digest) {
    flip(disk, digest, 0);
    flip(disk, digest, 0);
}

fn set_len(disk: &SimDisk, digest: &Digest, length: u64) {
    disk.open(&layout().blob(digest), OpenMode::ReadWrite).unwrap().set_len(length).unwrap();
}

/// Reads a whole blob. Returns the bytes before the first error, and the result.
async fn read_all(store: &dyn BlobStore, digest: &Digest) -> (Vec<u8>, Result<(), StoreError>) {
    let blob = store.open(digest).await.unwrap().unwrap();
    let mut left = Vec::new();
    while (left.len() as u64) < blob.size {
        match blob.read(left.len() as u64, 100_000).await {
            Ok(bytes) => left.extend_from_slice(&bytes),
            Err(error) => return (left, Err(error)),
        }
    }
    (left, Ok(()))
}

#[test]
fn a_flipped_bit_is_never_served_and_a_push_repairs_it() {
    const PIECE: u64 = 256 * 1024;
    let regions = [0, 1, PIECE - 1, PIECE, 2 * PIECE - 1, 2 * PIECE, 3 * PIECE - 1, 3 * PIECE, 799_999];
    let bytes = content(1, 800_000);
    for (algorithm, has_list) in [
        (Algorithm::Sha256, true),
        (Algorithm::Sha256, false),
        (Algorithm::Sha512, true),
        (Algorithm::Blake3, true),
    ] {
        let digest = Digest::of(algorithm, &bytes);
        for region in regions {
            let disk = stored(&bytes, &digest);
            flip(&disk, &digest, region);
            if !has_list {
                disk.remove(&layout().chain(&digest)).unwrap();
            }
            let (simulation, store) = restarted(&disk);
            simulation.block_on(async {
                let (left, end) = read_all(&*store, &digest).await;
                assert_eq!(end, Err(StoreError::Damaged(digest.clone())), "{algorithm} at {region}");
                let verified = has_list && algorithm == Algorithm::Sha256;
                let expected = if verified { region / PIECE * PIECE } else { 0 };
                assert_eq!(left.len() as u64, expected, "{algorithm} at {region}");
                assert!(left[..] == bytes[..left.len()]);
                assert!(store.open(&digest).await.unwrap().is_none(), "it is not served any more");
                assert_eq!(names(&*disk, &layout().quarantine()).len(), 1);
                push(&*store, &bytes, &digest).await.unwrap();
                check_blob(&*store, &digest, &bytes).await;
            });
        }
    }
}

#[test]
fn a_blob_that_is_verified_anew_shows_damage_that_left_no_trace() {
    let bytes = content(1, 800_000);
    let digest = Digest::sha256(&bytes);
    for has_list in [true, false] {
        let disk = stored(&bytes, &digest);
        flip(&disk, &digest, 300_000);
        // As if the bit had flipped by itself: the recorded identity is that of the damaged file.
        let list = derived::read(&*disk, &layout(), &digest, 800_000).unwrap().list;
        let identity = disk.stat(&layout().blob(&digest)).unwrap();
        let record = Derived { identity, list: if has_list { list } else { None } };
        derived::write(&*disk, &layout(), &digest, &record).unwrap();
        let (simulation, store) = restarted(&disk);
        simulation.block_on(async {
            let trusted = store.open(&digest).await.unwrap().unwrap();
            assert_ne!(trusted.read(300_000, 1).await.unwrap(), bytes[300_000..300_001]);
            let blob = trusted.verified_anew();
            assert!(
                blob.verifies_ranges()
                    && blob.try_read(300_000, 1).is_none()
                    && blob.sendable(300_000, 1) == 0
            );
            if has_list {
                assert_eq!(blob.read(600_000, 10).await.unwrap(), bytes[600_000..600_010]);
            }
            assert_eq!(blob.read(300_000, 1).await, Err(StoreError::Damaged(digest.clone())));
            assert!(store.open(&digest).await.unwrap().is_none(), "it is in quarantine");
        });
    }
}

#[test]
fn a_file_with_a_wrong_size_is_damaged() {
    for size in [0_u64, 100, 262_144, 699_999, 700_001, 2_000_000] {
        let bytes = content(2, 700_000);
        let digest = Digest::sha256(&bytes);
        let disk = stored(&bytes, &digest);
        set_len(&disk, &digest, size);
        let (simulation, store) = restarted(&disk);
        simulation.block_on(async {
            let blob = store.open(&digest).await.unwrap().unwrap();
            if size == 0 {
                // The wrong size is detected before anything is read.
                assert_eq!(blob.size, 0);
                return;
            }
            let refused = blob.read(size / 2, 1).await;
            assert_eq!(refused, Err(StoreError::Damaged(digest.clone())), "{size}");
            assert!(store.open(&digest).await.unwrap().is_none());
        });
    }
}

#[test]
fn a_small_blob_is_verified_completely() {
    let bytes = content(3, 5000);
    let digest = Digest::sha256(&bytes);
    for region in [0, 2500, 4999] {
        let disk = stored(&bytes, &digest);
        flip(&disk, &digest, region);
        let (simulation, store) = restarted(&disk);
        simulation.block_on(async {
            let blob = store.open(&digest).await.unwrap().unwrap();
            assert!(blob.try_read(0, 10).is_none(), "unverified bytes are not returned from memory");
            assert_eq!(blob.read(10, 10).await, Err(StoreError::Damaged(digest.clone())));
        });
    }
}

#[test]
fn an_unchanged_file_is_served_without_hashing_it_again() {
    for algorithm in Algorithm::ALL {
        let bytes = content(4, 900_000);
        let digest = Digest::of(algorithm, &bytes);
        let disk = stored(&bytes, &digest);
        let simulation = Simulation::with_disk(2, disk);
        let (runtime, count) =
            count_reads(simulation.runtime(), |path| path.starts_with("/data/store/blobs"));
        simulation.block_on(async {
            let store = open(runtime, WIDE).await;
            let blob = store.open(&digest).await.unwrap().unwrap();
            assert_eq!(blob.try_read(500_000, 1000).unwrap().unwrap(), bytes.slice(500_000..501_000));
            assert_eq!(count.bytes_read(), 1000, "nothing else was read");
        });
    }
}

#[test]
fn a_replaced_file_is_verified_by_pieces_and_then_remembered() {
    let bytes = content(5, 1_000_000);
    let digest = Digest::sha256(&bytes);
    let disk = stored(&bytes, &digest);
    touch(&disk, &digest);
    let simulation = Simulation::with_disk(2, disk.clone());
    let (runtime, count) = count_reads(simulation.runtime(), |path| path.starts_with("/data/store/blobs"));
    simulation.block_on(async {
        let store = open(runtime, WIDE).await;
        let blob = store.open(&digest).await.unwrap().unwrap();
        assert!(blob.try_read(700_000, 10).is_none());
        assert_eq!(blob.read(700_000, 10).await.unwrap(), bytes.slice(700_000..700_010));
        assert_eq!(count.bytes_read(), 256 * 1024, "one piece");
        // Verified pieces are not verified again.
        assert_eq!(blob.try_read(700_010, 10).unwrap().unwrap(), bytes.slice(700_010..700_020));
        assert!(read(&blob, 0, 1_000_000, READ_BYTES_MAX).await.unwrap() == bytes);
        let before = count.bytes_read();
        assert!(before < 2_300_000, "{before} bytes were read to verify and return a million");
    });
    let known = derived::read(&*disk, &layout(), &digest, 1_000_000).unwrap();
    assert_eq!(known.identity, disk.stat(&layout().blob(&digest)).unwrap());
}

#[test]
fn a_wrong_list_is_replaced_after_hashing_the_blob() {
    let bytes = content(6, 1_000_000);
    let digest = Digest::sha256(&bytes);
    let disk = stored(&bytes, &digest);
    let known = derived::read(&*disk, &layout(), &digest, 1_000_000).unwrap();
    let list = known.list.unwrap();
    let mut states = list.states().to_vec();
    states[1][7] ^= 1;
    let wrong = Derived { list: ChainList::new(1_000_000, states), identity: known.identity };
    derived::write(&*disk, &layout(), &digest, &wrong).unwrap();
    touch(&disk, &digest);
    let (simulation, store) = restarted(&disk);
    simulation.block_on(check_blob(&*store, &digest, &bytes));
    assert_eq!(derived::read(&*disk, &layout(), &digest, 1_000_000).unwrap().list, Some(list));
}

#[test]
fn a_lost_or_broken_list_is_rebuilt() {
    let bytes = content(7, 1_000_000);
    let digest = Digest::sha256(&bytes);
    let disk = stored(&bytes, &digest);
    let known = derived::read(&*disk, &layout(), &digest, 1_000_000).unwrap();
    for broken in [false, true] {
        if broken {
            let file = disk.open(&layout().chain(&digest), OpenMode::ReadWrite).unwrap();
            write_all_at(&*file, b"broken", 90).unwrap();
        } else {
            disk.remove(&layout().chain(&digest)).unwrap();
        }
        let (simulation, store) = restarted(&disk);
        simulation.block_on(check_blob(&*store, &digest, &bytes));
        assert_eq!(derived::read(&*disk, &layout(), &digest, 1_000_000), Some(known.clone()));
    }
}

#[test]
fn concurrent_readers_hash_an_unknown_blob_once() {
    let bytes = content(8, 1_000_000);
    let digest = Digest::sha256(&bytes);
    let disk = stored(&bytes, &digest);
    disk.remove(&layout().chain(&digest)).unwrap();
    let simulation = Simulation::with_disk(2, disk);
    let (runtime, count) = count_reads(simulation.runtime(), |path| path.starts_with("/data/store/blobs"));
    simulation.block_on(async {
        let store = open(runtime, WIDE).await;
        let readers = (0..16_u64).map(|n| {
            let store = store.clone();
            let digest = digest.clone();
            let bytes = bytes.clone();
            async move {
                let blob = store.open(&digest).await.unwrap().unwrap();
                let offset = n * 50_000;
                let from = usize::try_from(offset).unwrap();
                assert_eq!(blob.read(offset, 100).await.unwrap(), bytes.slice(from..from + 100));
            }
        });
        join_all(readers).await;
    });
    assert_eq!(count.bytes_read(), 1_000_000 + 16 * 100);
}

#[test]
fn changing_a_blob_while_it_is_read_causes_an_error() {
    let bytes = content(9, 1_000_000);
    let digest = Digest::sha256(&bytes);
    let disk = stored(&bytes, &digest);
    let (simulation, store) = restarted(&disk);
    simulation.block_on(async {
        let blob = store.open(&digest).await.unwrap().unwrap();
        assert!(blob.try_read(0, 100).is_some());
        flip(&disk, &digest, 900_000);
        assert!(blob.try_read(100, 100).is_none(), "the file has changed");
        assert_eq!(blob.read(100, 100).await.unwrap(), bytes.slice(100..200), "this piece is as it was");
        assert_eq!(blob.read(899_999, 100).await, Err(StoreError::Damaged(digest.clone())));
        assert_eq!(blob.clone().read(0, 100).await, Err(StoreError::Damaged(digest.clone())));
        push(&*store, &bytes, &digest).await.unwrap();
        check_blob(&*store, &digest, &bytes).await;
        assert_eq!(
            blob.read(0, 100).await,
            Err(StoreError::Damaged(digest.clone())),
            "the old file stays damaged"
        );
        check_blob(&*store, &digest, &bytes).await;
    });
}

#[test]
fn a_blob_touched_while_it_is_read_is_verified_again() {
    let bytes = content(14, 1_000_000);
    let digest = Digest::sha256(&bytes);
    let disk = stored(&bytes, &digest);
    let simulation = Simulation::with_disk(2, disk.clone());
    let (runtime, count) = count_reads(simulation.runtime(), |path| path.starts_with("/data/store/blobs"));
    simulation.block_on(async {
        let store = open(runtime, WIDE).await;
        let blob = store.open(&digest).await.unwrap().unwrap();
        touch(&disk, &digest);
        assert_eq!(blob.read(300_000, 10).await.unwrap(), bytes.slice(300_000..300_010));
        // The bytes read before the change was detected, and one piece.
        assert!(count.bytes_read() <= 10 + 256 * 1024);
        check_blob(&*store, &digest, &bytes).await;
    });
}

#[test]
fn a_push_replaces_a_damaged_file_that_was_not_read() {
    let bytes = content(10, 600_000);
    let digest = Digest::sha256(&bytes);
    let disk = stored(&bytes, &digest);
    flip(&disk, &digest, 300_000);
    let (simulation, store) = restarted(&disk);
    simulation.block_on(async {
        push(&*store, &bytes, &digest).await.unwrap();
        check_blob(&*store, &digest, &bytes).await;
    });
    assert_eq!(names(&*disk, &layout().quarantine()), [""; 0]);
}

#[test]
fn uncached_bytes_are_read_by_a_blocking_task() {
    let bytes = content(11, 600_000);
    let digest = Digest::sha256(&bytes);
    let disk = stored(&bytes, &digest);
    disk.set_cold(true);
    let (simulation, store) = restarted(&disk);
    simulation.block_on(async {
        let blob = store.open(&digest).await.unwrap().unwrap();
        assert!(blob.try_read(0, 100).is_none());
        check_blob(&*store, &digest, &bytes).await;
    });
}

#[test]
fn a_read_error_of_the_disk_does_not_count_as_damage() {
    let bytes = content(12, 600_000);
    let digest = Digest::sha256(&bytes);
    for touched in [false, true] {
        let disk = stored(&bytes, &digest);
        if touched {
            touch(&disk, &digest);
        }
        disk.fail_reads_of("blobs");
        let (simulation, store) = restarted(&disk);
        simulation.block_on(async {
            let blob = store.open(&digest).await.unwrap().unwrap();
            assert!(matches!(blob.read(0, 100).await, Err(StoreError::Io(_))));
        });
        assert!(disk.stat(&layout().blob(&digest)).is_ok(), "the file must be kept");
    }
}

/// All bytes of a large blob except the last ones are served while they are hashed. Uses the real disk because of its
/// size.
#[tokio::test]
async fn a_blob_without_a_record_is_hashed_while_it_is_served() {
    let size = (128 << 20) + 300_000_u64;
    let directory = tempfile::tempdir().unwrap();
    let layout = Layout::new(directory.path().to_owned());
    let runtime = Runtime::real();
    let open = || FilesystemStore::open(runtime.clone(), directory.path().to_owned(), WIDE);
    let store = open().await.unwrap();
    let id = store.begin(new_upload(None)).await.unwrap();
    let chunk = content(13, 1 << 20);
    let mut hash = dockless_oci::digest::Sha256State::new();
    let mut writer = store.append(&id, None).await.unwrap();
    while hash.length() < size {
        let part = chunk.slice(..usize::try_from(size - hash.length()).unwrap().min(chunk.len()));
        hash.update(&part);
        writer.write(part).await.unwrap();
    }
    writer.close().await.unwrap();
    let digest = hash.finish();
    store.seal(&id, &digest).await.unwrap();
    store.publish(&id, &digest).await.unwrap();
    drop(store);

    for (damaged, at) in [(false, 0), (true, size - 1), (true, 1000)] {
        runtime.disk.remove(&layout.chain(&digest)).unwrap();
        let file = runtime.disk.open(&layout.blob(&digest), OpenMode::ReadWrite).unwrap();
        if damaged {
            write_all_at(&*file, b"~~", at - 1).unwrap();
        }
        let store = open().await.unwrap();
        let blob = store.open(&digest).await.unwrap().unwrap();
        let mut offset = 0;
        let mut ended = Ok(());
        while offset < size && ended.is_ok() {
            match blob.read(offset, READ_BYTES_MAX).await {
                Ok(bytes) => offset += bytes.len() as u64,
                Err(error) => ended = Err(error),
            }
        }
        if damaged {
            assert_eq!(ended, Err(StoreError::Damaged(digest.clone())));
            assert!(offset > 0 && offset < size, "{offset} of {size} left");
            assert!(store.open(&digest).await.unwrap().is_none());
            runtime.disk.rename(&layout.quarantined(&digest), &layout.blob(&digest)).unwrap();
            derived::write(
                &*runtime.disk,
                &layout,
                &digest,
                &Derived { identity: file.stat().unwrap(), list: None },
            )
            .unwrap();
        } else {
            assert_eq!((offset, ended), (size, Ok(())));
            let known = derived::read(&*runtime.disk, &layout, &digest, size).unwrap();
            assert!(known.list.is_some(), "the list is rebuilt meanwhile");
        }
    }
}
