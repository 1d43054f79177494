//! The protocol of a shared prefix, step by step: members with one ledger and one bucket in memory.

use bytes::Bytes;
use dockless_meta::{MemoryLedger, Rejection};
use dockless_oci::name::RepositoryName;
use dockless_runtime::Runtime;
use object_store::memory::InMemory;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use tempfile::TempDir;

use super::*;
use crate::conformance::{check_blob, content, push, settings};
use crate::{BlobStore, BucketStore, FilesystemStore, Sharing};

const NEVER: u64 = u64::MAX;

struct Scene {
    directory: TempDir,
    bucket: Arc<InMemory>,
    ledger: Arc<MemoryLedger>,
    bytes: Bytes,
    digest: Digest,
}

impl Scene {
    fn new() -> Self {
        // Large enough for a chain list.
        let bytes = content(1, 900_000);
        let directory = tempfile::tempdir().unwrap();
        let digest = Digest::sha256(&bytes);
        Self { directory, bucket: Arc::default(), ledger: MemoryLedger::new(), bytes, digest }
    }

    /// A member with a disk of its own.
    async fn member(&self, name: &str) -> BucketStore {
        self.store(name, "node", self.ledger.clone()).await
    }

    async fn store(&self, name: &str, node: &str, ledger: Arc<MemoryLedger>) -> BucketStore {
        let runtime = Runtime::real();
        let disk = FilesystemStore::open(runtime.clone(), self.directory.path().join(name), settings());
        let store = BucketStore::new(runtime, disk.await.unwrap(), self.bucket.clone(), "all", false, None);
        BucketStore { shared: Some(Shared::new(store.access.clone(), ledger, node)), ..store }
    }

    async fn link(&self) -> Result<(), Rejection> {
        let digest = self.digest.clone();
        let size = self.bytes.len() as u64;
        let link = SharedChange::Link { repository: repository(), digest, size };
        self.ledger.submit(Command::ChangeShared(link)).await.unwrap().outcome.map(drop)
    }

    async fn push(&self, member: &BucketStore) {
        push(member, &self.bytes, &self.digest).await.unwrap();
        self.link().await.unwrap();
    }

    async fn unlink(&self) {
        let unlink = Command::UnlinkBlob { repository: repository(), digest: self.digest.clone() };
        self.ledger.submit(unlink).await.unwrap().outcome.unwrap();
    }

    async fn delete(&self, member: &BucketStore) -> Result<u64, StoreError> {
        member.delete(std::slice::from_ref(&self.digest)).await
    }

    /// The objects of blobs and chain lists.
    async fn objects(&self) -> Vec<Path> {
        let all: Vec<_> = self.bucket.list(None).try_collect().await.unwrap();
        all.into_iter().map(|object| object.location).filter(|place| parse_name(place).is_some()).collect()
    }

    async fn is_whole(&self, member: &BucketStore) {
        check_blob(member, &self.digest, &self.bytes).await;
    }
}

fn repository() -> RepositoryName {
    RepositoryName::parse("app").unwrap()
}

fn shared(store: &BucketStore) -> &Arc<Shared> {
    store.shared.as_ref().unwrap()
}

#[tokio::test]
async fn a_blob_is_stored_once_and_deleted_only_without_a_link() {
    let scene = Scene::new();
    let a = scene.member("a").await;
    let b = scene.member("b").await;
    assert_eq!(b.sharing(&scene.digest), Sharing::Absent);
    scene.push(&a).await;
    scene.is_whole(&b).await;
    scene.push(&b).await;
    assert_eq!((b.sharing(&scene.digest), scene.objects().await.len()), (Sharing::Stored, 2));
    assert_eq!(scene.delete(&b).await, Ok(0));
    scene.is_whole(&a).await;
    scene.unlink().await;
    assert_eq!(scene.delete(&b).await, Ok(900_000));
    assert_eq!(scene.objects().await, []);
}

#[tokio::test]
async fn a_late_delete_request_misses_the_blob_that_was_pushed_again() {
    let scene = Scene::new();
    let a = scene.member("a").await;
    let b = scene.member("b").await;
    scene.push(&a).await;
    let old = scene.objects().await;
    scene.unlink().await;
    scene.delete(&a).await.unwrap();
    scene.push(&b).await;
    for place in &old {
        scene.bucket.delete(place).await.unwrap();
    }
    scene.is_whole(&a).await;
}

#[tokio::test]
async fn a_claimed_blob_stays_and_an_abandoned_one_cannot_be_linked() {
    let scene = Scene::new();
    let a = scene.member("a").await;
    let b = scene.member("b").await;
    push(&a, &scene.bytes, &scene.digest).await.unwrap();
    assert_eq!(scene.delete(&b).await, Ok(0));
    assert_eq!(shared(&b).sweep_rows(0).await, Ok(0));
    scene.is_whole(&b).await;
    // Its member was paused for longer than the grace period.
    assert_eq!(shared(&b).sweep_rows(NEVER).await, Ok(1));
    assert_eq!((scene.link().await, scene.objects().await), (Err(Rejection::NotStored), Vec::new()));
}

#[tokio::test]
async fn an_upload_is_neither_linked_before_nor_confirmed_after_its_retirement() {
    let scene = Scene::new();
    let a = scene.member("a").await;
    let shared = shared(&a);
    let digest = || scene.digest.clone();
    let claim = SharedChange::Claim { digest: digest(), size: 900_000, generation: 7, replaces: None };
    shared.change(claim).await.unwrap();
    assert_eq!(scene.link().await, Err(Rejection::NotStored));
    assert_eq!(shared.retire(vec![(digest(), 7)], NEVER).await, Ok(vec![true]));
    let confirm = SharedChange::Confirm { digest: digest(), generation: 7, keeps_claim: true };
    assert_eq!(shared.change(confirm).await, Ok(false));
}

#[tokio::test]
async fn the_sweep_deletes_only_old_objects_of_past_generations() {
    let scene = Scene::new();
    let a = scene.member("a").await;
    scene.push(&a).await;
    let current = scene.objects().await;
    let late = shared(&a).access_to(7).blob(&scene.digest);
    let foreign = Path::from(late.as_ref().replace("all/", "all/other/"));
    for place in [&late, &foreign] {
        scene.bucket.put(place, "late".into()).await.unwrap();
    }
    assert_eq!(shared(&a).sweep_objects(0, "").await, Ok(0));
    assert_eq!(shared(&a).sweep_rows(NEVER).await, Ok(0));
    assert_eq!(shared(&a).sweep_objects(NEVER, "").await, Ok(1));
    assert_eq!(scene.objects().await, [current, vec![foreign]].concat());
}

#[tokio::test]
async fn a_damaged_or_missing_object_is_replaced_under_a_new_name() {
    let scene = Scene::new();
    let a = scene.member("a").await;
    let b = scene.member("b").await;
    scene.push(&a).await;
    let first = scene.objects().await.remove(0);
    scene.bucket.put(&first, content(2, 900_000).into()).await.unwrap();
    assert_eq!(a.scrub(&scene.digest, 0).await, Err(StoreError::Damaged(scene.digest.clone())));
    assert_eq!(b.sharing(&scene.digest), Sharing::Absent);
    scene.push(&b).await;
    let second = scene.objects().await.remove(0);
    scene.bucket.delete(&second).await.unwrap();
    scene.push(&a).await;
    for place in [first, second] {
        scene.bucket.delete(&place).await.unwrap();
    }
    scene.is_whole(&b).await;
}

#[tokio::test]
async fn another_ledger_changes_nothing_in_the_prefix() {
    let scene = Scene::new();
    scene.push(&scene.member("a").await).await;
    let empty = scene.store("empty", "other", MemoryLedger::new()).await;
    for has_marker in [true, false] {
        let refused = empty.store(&Digest::sha256(b"x"), "x".into()).await.unwrap_err();
        assert!(refused.to_string().contains("restore --from-bucket"), "{has_marker}: {refused}");
        assert!(empty.sweep(Duration::ZERO).await.is_err() || !has_marker);
        scene.bucket.delete(&empty.access.marker()).await.unwrap();
    }
    assert_eq!(scene.objects().await.len(), 2);
}

#[tokio::test]
async fn a_restored_node_only_reads_until_the_marker_is_deleted() {
    let scene = Scene::new();
    let original = scene.member("a").await;
    scene.push(&original).await;
    scene.unlink().await;
    let restored = scene.store("b", "restored", scene.ledger.clone()).await;
    shared(&restored).start(false).await.unwrap();
    assert!(scene.delete(&restored).await.is_err());
    scene.is_whole(&restored).await;
    scene.bucket.delete(&restored.access.marker()).await.unwrap();
    shared(&restored).start(false).await.unwrap();
    assert!(scene.delete(&original).await.is_err());
    assert_eq!(scene.delete(&restored).await, Ok(900_000));
}
