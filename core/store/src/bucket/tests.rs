//! The driver over a bucket in memory. `tests/clients/` runs the same cases against a real service.

use dockless_runtime::timeout;
use object_store::memory::InMemory;
use tempfile::TempDir;

use super::*;
use crate::FilesystemStore;
use crate::conformance::{cases, check_blob, content, push, read, settings};

impl BucketStore {
    /// A store that does not claim its prefix.
    fn over(
        runtime: Runtime,
        disk: Arc<dyn BlobStore>,
        bucket: Arc<dyn ObjectStore>,
        prefix: &str,
        leaving: bool,
    ) -> Arc<Self> {
        Arc::new(Self::new(runtime, disk, bucket, prefix, leaving, None))
    }
}

struct Scene {
    _directory: TempDir,
    bucket: Arc<InMemory>,
    disk: Arc<FilesystemStore>,
    store: Arc<BucketStore>,
}

async fn scene() -> Scene {
    let directory = tempfile::tempdir().unwrap();
    let runtime = Runtime::real();
    let disk =
        FilesystemStore::open(runtime.clone(), directory.path().join("store"), settings()).await.unwrap();
    let bucket = Arc::new(InMemory::new());
    let store = BucketStore::over(runtime, disk.clone(), bucket.clone(), "node", false);
    Scene { _directory: directory, bucket, disk, store }
}

#[tokio::test]
async fn it_behaves_like_every_store() {
    for case in cases() {
        let scene = scene().await;
        (case.run)(scene.store.clone()).await;
    }
}

#[tokio::test]
async fn a_published_blob_is_in_the_bucket_and_not_on_the_disk() {
    let scene = scene().await;
    let bytes = content(1, 900_000);
    let digest = Digest::sha256(&bytes);
    push(&*scene.store, &bytes, &digest).await.unwrap();
    assert!(scene.disk.open(&digest).await.unwrap().is_none());
    let place = scene.store.access.blob(&digest);
    assert_eq!(scene.bucket.get(&place).await.unwrap().bytes().await.unwrap(), bytes);
}

#[tokio::test]
async fn damage_in_the_bucket_is_never_served_and_is_repaired_by_a_push() {
    let scene = scene().await;
    let bytes = content(2, 900_000);
    let digest = Digest::sha256(&bytes);
    push(&*scene.store, &bytes, &digest).await.unwrap();
    let mut damaged = bytes.to_vec();
    damaged[600_000] ^= 1;
    let place = scene.store.access.blob(&digest);
    scene.bucket.put(&place, damaged.into()).await.unwrap();
    let blob = scene.store.open(&digest).await.unwrap().unwrap();
    assert_eq!(read(&blob, 0, 1000, 1000).await.unwrap(), bytes[..1000]);
    assert_eq!(blob.read(599_999, 2).await, Err(StoreError::Damaged(digest.clone())));
    assert!(scene.store.open(&digest).await.unwrap().is_none(), "it counts as missing");
    push(&*scene.store, &bytes, &digest).await.unwrap();
    check_blob(&*scene.store, &digest, &bytes).await;
    assert_eq!(scene.store.scrub(&digest, 0).await, Ok(Some(900_000)));
}

#[tokio::test]
async fn a_missing_or_damaged_chain_list_is_made_again() {
    let scene = scene().await;
    let bytes = content(3, 900_000);
    let digest = Digest::sha256(&bytes);
    push(&*scene.store, &bytes, &digest).await.unwrap();
    let place = scene.store.access.chain(&digest);
    let right = scene.bucket.get(&place).await.unwrap().bytes().await.unwrap();
    let mut wrong = right.to_vec();
    wrong[40] ^= 1;
    for list in [None, Some(wrong)] {
        match list {
            None => scene.bucket.delete(&place).await.unwrap(),
            Some(wrong) => drop(scene.bucket.put(&place, wrong.into()).await.unwrap()),
        }
        check_blob(&*scene.store, &digest, &bytes).await;
        assert_eq!(scene.bucket.get(&place).await.unwrap().bytes().await.unwrap(), right);
    }
}

#[tokio::test]
async fn blobs_move_to_the_bucket_and_back() {
    let scene = scene().await;
    let bytes = content(4, 900_000);
    let digest = Digest::sha256(&bytes);
    push(&*scene.disk, &bytes, &digest).await.unwrap();
    check_blob(&*scene.store, &digest, &bytes).await;
    assert_eq!(scene.store.settle(&digest).await, Ok(Some(900_000)));
    assert_eq!(scene.store.settle(&digest).await, Ok(None));
    check_blob(&*scene.store, &digest, &bytes).await;
    let runtime = Runtime::real();
    let back = BucketStore::over(runtime.clone(), scene.disk.clone(), scene.bucket.clone(), "node", true);
    check_blob(&*back, &digest, &bytes).await;
    assert_eq!(back.settle(&digest).await, Ok(Some(900_000)));
    check_blob(&*scene.disk, &digest, &bytes).await;
    let empty = async {
        while !scene.bucket.list(None).try_collect::<Vec<_>>().await.unwrap().is_empty() {
            runtime.clock.sleep(Duration::from_millis(5)).await;
        }
    };
    // The last reader removes the object in a task of its own.
    timeout(&*runtime.clock, Duration::from_secs(60), empty).await.expect("the bucket is not empty");
}

#[tokio::test]
async fn blobs_move_from_one_bucket_to_another_and_then_to_the_disk() {
    let scene = scene().await;
    let runtime = Runtime::real();
    let small = content(5, 1000);
    let large = content(6, 900_000);
    let digests = [&small, &large].map(|bytes| Digest::sha256(bytes));
    for (bytes, digest) in [&small, &large].into_iter().zip(&digests) {
        push(&*scene.store, bytes, digest).await.unwrap();
    }
    let other = Arc::new(InMemory::new());
    let over = |disk: Arc<dyn BlobStore>, bucket: &Arc<InMemory>, leaving| {
        BucketStore::over(runtime.clone(), disk, bucket.clone(), "node", leaving)
    };
    let moved = over(over(scene.disk.clone(), &scene.bucket, true), &other, false);
    let readers = [moved.open(&digests[0]).await.unwrap(), moved.open(&digests[1]).await.unwrap()];
    for (bytes, digest) in [&small, &large].into_iter().zip(&digests) {
        check_blob(&*moved, digest, bytes).await;
        assert_eq!(moved.settle(digest).await, Ok(Some(bytes.len() as u64)));
        assert_eq!(moved.settle(digest).await, Ok(None));
        check_blob(&*moved, digest, bytes).await;
        assert!(scene.store.open(digest).await.unwrap().is_none());
    }
    drop(readers);
    let back = over(over(scene.disk.clone(), &other, true), &scene.bucket, true);
    for (bytes, digest) in [&small, &large].into_iter().zip(&digests) {
        assert_eq!(back.settle(digest).await, Ok(Some(bytes.len() as u64)));
        assert_eq!(back.settle(digest).await, Ok(None));
        check_blob(&*scene.disk, digest, bytes).await;
    }
}

#[tokio::test]
async fn a_bucket_that_two_sections_describe_is_refused() {
    let scene = scene().await;
    let over = |bucket: &Arc<InMemory>, prefix: &str| {
        let before =
            BucketStore::over(Runtime::real(), scene.disk.clone(), scene.bucket.clone(), "node", true);
        BucketStore::over(Runtime::real(), before, bucket.clone(), prefix, false)
    };
    assert_eq!(over(&scene.bucket, "other").access.write_test_blob("a").await, Ok(()));
    assert_eq!(over(&Arc::new(InMemory::new()), "node").access.write_test_blob("a").await, Ok(()));
    let refused = over(&scene.bucket, "node").access.write_test_blob("a").await.unwrap_err();
    assert!(refused.to_string().contains("same place"));
    assert!(scene.bucket.list(None).try_collect::<Vec<_>>().await.unwrap().is_empty());
}

/// Starts the node with this id on the bucket of a scene.
async fn claiming(scene: &Scene, node: &str, leaving: bool) -> Result<BucketStore, StoreError> {
    let runtime = Runtime::real();
    let owner = Some(Owner::new(&runtime, node, leaving));
    let store = BucketStore::new(runtime, scene.disk.clone(), scene.bucket.clone(), "node", leaving, owner);
    store.access.claim().await.map(|()| store)
}

#[tokio::test]
async fn a_prefix_belongs_to_one_node_until_its_blobs_have_left() {
    let scene = scene().await;
    let bytes = content(7, 1000);
    let digest = Digest::sha256(&bytes);
    push(&*scene.store, &bytes, &digest).await.unwrap();
    check_blob(&claiming(&scene, "one", false).await.unwrap(), &digest, &bytes).await;
    let leaving = claiming(&scene, "one", true).await.unwrap();
    for leaving in [false, true] {
        assert!(claiming(&scene, "two", leaving).await.unwrap_err().to_string().contains("`prefix`"));
    }
    assert_eq!(leaving.settle(&digest).await, Ok(Some(1000)));
    claiming(&scene, "two", false).await.unwrap();
}

#[tokio::test]
async fn a_node_stops_writing_and_deleting_when_its_copy_starts() {
    let scene = scene().await;
    let bytes = content(8, 1000);
    let digest = Digest::sha256(&bytes);
    let original = claiming(&scene, "one", false).await.unwrap();
    let copy = claiming(&scene, "one", false).await.unwrap();
    push(&copy, &bytes, &digest).await.unwrap();
    assert!(original.store(&Digest::sha256(b"x"), "x".into()).await.is_err());
    assert!(original.delete(std::slice::from_ref(&digest)).await.is_err());
    check_blob(&copy, &digest, &bytes).await;
}

#[tokio::test]
async fn read_ahead_follows_the_announced_range_and_the_budget() {
    let scene = scene().await;
    let bytes = content(9, 9 << 20);
    let digest = Digest::sha256(&bytes);
    let access = &scene.store.access;
    access.put(&access.blob(&digest), bytes.clone()).await.unwrap();
    for (announced, spans) in [(None, 0), (Some(0..1 << 20), 1), (Some(0..9 << 20), 3)] {
        let blob = scene.store.open(&digest).await.unwrap().unwrap();
        if let Some(range) = announced {
            blob.will_read(range);
        }
        assert_eq!(blob.read(0, 10).await.unwrap(), bytes[..10]);
        assert_eq!(SPANS_MAX - access.read_ahead.available_permits(), spans);
        assert!(read(&blob, 0, 9 << 20, 100_000).await.unwrap() == bytes);
    }
    let _all = access.read_ahead.try_acquire_many(SPANS_MAX as u32).expect("closed readers hold nothing");
    let blob = scene.store.open(&digest).await.unwrap().unwrap();
    assert!(read(&blob, 0, 9 << 20, 100_000).await.unwrap() == bytes);
}

#[tokio::test]
async fn blobs_that_begin_with_the_same_byte_are_deleted_independently() {
    let scene = scene().await;
    let blobs = (0..).map(|seed| content(seed, 16)).map(|bytes| (Digest::sha256(&bytes), bytes));
    let blobs: Vec<_> = blobs.filter(|(digest, _)| digest.hex().starts_with("00")).take(2).collect();
    let [(busy, _), (digest, bytes)] = &blobs[..] else { unreachable!() };
    push(&*scene.store, bytes, digest).await.unwrap();
    let _busy = scene.store.lock(busy).await;
    let deleting = scene.store.delete(std::slice::from_ref(digest));
    assert_eq!(timeout(&*Runtime::real().clock, Duration::from_secs(60), deleting).await, Ok(Ok(16)));
}
