//! Snapshots, quotas and backups, with a registry in memory and real files.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::MemoryLedger;
use dockless_oci::{Reference, Tag};
use dockless_registry::access::Pattern;
use dockless_registry::gc::Wait;
use dockless_registry::{
    Caller, InternalRegistry, Parts, PutRequest, Quota, RequestContext, VolumeStorage as _,
};
use dockless_runtime::{MetricRegistry, Runtime};
use dockless_store::MemoryStore;
use tempfile::TempDir;

use super::{MIB, fill, name, new_volume};
use crate::backup::{self, Origin, State};
use crate::{Device, Engine, Error, NewVolume, Settings, SnapshotName, SwarmKeys, Volumes as _, check};

struct NoSwarm;

impl SwarmKeys for NoSwarm {
    fn is_joined(&self) -> bool {
        false
    }

    fn sign(&self, _: &[u8]) -> Option<([u8; 32], [u8; 64])> {
        None
    }

    fn is_member(&self, _: &[u8; 32]) -> bool {
        false
    }
}

fn registry(settings: dockless_registry::Settings) -> InternalRegistry {
    let runtime = Runtime::real();
    let ledger = MemoryLedger::new();
    let blobs = MemoryStore::new(runtime.clone(), dockless_store::Settings::default());
    InternalRegistry::new(Parts {
        ledger,
        blobs,
        runtime,
        settings,
        sources: Vec::new(),
        names: None,
        metrics: &MetricRegistry::new(),
    })
}

async fn engine(registry: &InternalRegistry, directory: &TempDir, trusted_keys: Vec<String>) -> Arc<Engine> {
    let settings = Settings { trusted_keys, ..Settings::new(directory.path().join("volumes")) };
    let engine = Engine::open(Runtime::real(), settings, false).await.unwrap();
    engine.attach(registry, Arc::new(NoSwarm));
    engine
}

/// A node whose volume `v` is in use and has 3 MiB.
async fn node(registry: &InternalRegistry) -> (TempDir, Arc<Engine>, Arc<dyn Device>) {
    let directory = tempfile::tempdir().unwrap();
    let engine = engine(registry, &directory, Vec::new()).await;
    engine.create(new_volume("v", 64 * MIB)).await.unwrap();
    let device = engine.acquire(&name("v")).await.unwrap();
    for mib in 0..3 {
        fill(&*device, mib).await.unwrap();
    }
    (directory, engine, device)
}

/// The first byte of each of the first five MiB.
async fn sample(engine: &Engine, volume: &str) -> Vec<u8> {
    let device = engine.acquire(&name(volume)).await.unwrap();
    let mut bytes = Vec::new();
    for mib in 0..5 {
        bytes.extend(device.read(mib * MIB, 1).await.unwrap());
    }
    device.release().await.unwrap();
    bytes
}

fn tag(text: &str) -> Tag {
    Tag::parse(text).unwrap()
}

fn clone_of(snapshot: &SnapshotName) -> NewVolume {
    NewVolume { from: Some(snapshot.clone()), ..new_volume("clone", 0) }
}

#[tokio::test]
async fn snapshots_are_incremental_and_outlive_the_volume_and_garbage_collection() {
    let registry = registry(dockless_registry::Settings::from(dockless_registry::StorageSettings {
        gc_grace: Duration::ZERO,
        ..Default::default()
    }));
    let (_directory, engine, device) = node(&registry).await;
    let stored = || registry.stored().view().unwrap().totals().unwrap().bytes / MIB;
    let one = engine.snapshot(&name("v"), &tag("one")).await.unwrap();
    fill(&*device, 3).await.unwrap();
    let two = engine.snapshot(&name("v"), &tag("two")).await.unwrap();
    assert_eq!((one.used / MIB, two.used / MIB, stored()), (3, 4, 4));
    assert!(matches!(engine.snapshot(&name("v"), &tag("one")).await, Err(Error::SnapshotExists(_))));
    assert_eq!(engine.snapshots(&name("v")).await.unwrap(), [one.clone(), two.clone()]);
    assert!(matches!(engine.restore(&name("v"), &one.name).await, Err(Error::Held { .. })));
    device.release().await.unwrap();
    engine.restore(&name("v"), &one.name).await.unwrap();
    assert_eq!(sample(&engine, "v").await, [1, 2, 3, 0, 0]);
    engine.remove(&name("v"), false).await.unwrap();
    engine.storage.collect().await.unwrap();
    registry.collector().collect(Wait::None, Duration::from_secs(60)).await.unwrap();
    assert_eq!(engine.create(clone_of(&two.name)).await.unwrap().size, 64 * MIB);
    assert_eq!(sample(&engine, "clone").await, [1, 2, 3, 4, 0]);
}

#[tokio::test]
async fn only_unchanged_snapshots_of_trusted_nodes_are_accepted() {
    let registry = registry(dockless_registry::Settings::default());
    let (_directory, maker, _device) = node(&registry).await;
    let snapshot = maker.snapshot(&name("v"), &tag("one")).await.unwrap().name;
    let directory = tempfile::tempdir().unwrap();
    let key = maker.storage.key().public();
    let refused = engine(&registry, &directory, Vec::new()).await.create(clone_of(&snapshot)).await;
    assert!(matches!(refused, Err(Error::Untrusted(why)) if why.contains(&key)));
    let trusting = engine(&registry, &directory, vec![key]).await;

    let context = RequestContext::by_owner(&snapshot.repository);
    let index = registry.manifest(&context, &snapshot.reference).await.unwrap();
    let text = String::from_utf8(index.bytes.to_vec()).unwrap();
    let push = async |repository: &str, text: String| {
        let pushed = SnapshotName {
            repository: name(repository).repository(),
            reference: Reference::Tag(tag("pushed")),
        };
        let reference = pushed.reference.clone();
        let content_type = Some(index.media_type.clone());
        let request =
            PutRequest { reference, tags: Vec::new(), content_type, bytes: text.into(), if_match: None };
        registry.pusher().put_manifest(&RequestContext::by_owner(&pushed.repository), request).await.unwrap();
        maker.create(clone_of(&pushed)).await.unwrap_err().to_string()
    };
    assert!(push("v", text.replace("67108864", "67108865")).await.contains("no valid signature"));
    assert!(push("v", text.replace("snapshot.v1", "other.v1")).await.contains("not a snapshot"));
    // The chunk store has the content, but this repository does not.
    assert!(push("other", text).await.contains("lacks the blob"));
    assert_eq!(maker.list().await.unwrap().len(), 1);

    trusting.create(clone_of(&snapshot)).await.unwrap();
    assert_eq!(sample(&trusting, "clone").await, [1, 2, 3, 0, 0]);
}

#[tokio::test]
async fn volumes_and_images_share_a_quota() {
    let quota =
        Quota { repositories: vec![Pattern::parse("volumes/**").unwrap()], bytes: 81 * MIB, each: false };
    let registry = registry(dockless_registry::Settings::from(dockless_registry::StorageSettings {
        quotas: vec![quota],
        ..Default::default()
    }));
    let (_directory, engine, _device) = node(&registry).await;
    assert!(
        matches!(engine.create(new_volume("w", 32 * MIB)).await, Err(Error::Full(why)) if why.contains("quota"))
    );
    assert!(matches!(engine.resize(&name("v"), 96 * MIB).await, Err(Error::Full(_))));
    engine.create(new_volume("w", 16 * MIB)).await.unwrap();
    assert_eq!(registry.quotas().unwrap()[0].used, 80 * MIB);
    let pushed = registry
        .uploads()
        .store_blob(&Caller::administrator(), &name("x").repository(), vec![1; 2 << 20].into())
        .await;
    assert!(matches!(pushed, Err(dockless_registry::Error::QuotaExceeded(_))));
}

/// The volume `v` of another member. `on_request` may change it while it is copied.
struct Member<'a, F>(&'a Engine, F);

impl<F: AsyncFnMut(&str)> backup::Lender for Member<'_, F> {
    async fn ask(&mut self, part: &str) -> Result<bytes::Bytes, String> {
        self.1(part).await;
        self.0.lend("borrower", "v", part).await.map(Into::into).map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn a_backup_has_the_volume_of_another_member_as_it_was_frozen() {
    let registry = registry(dockless_registry::Settings::default());
    let (_own_directory, own, _own_device) = node(&registry).await;
    let (_directory, other, device) = node(&registry).await;
    fill(&*device, 3).await.unwrap();
    let (disk, backup) = (Runtime::real().disk, tempfile::tempdir().unwrap());
    let place = backup.path().join("volumes");
    let mut requests = Vec::new();
    let mut member = Member(&other, async |part: &str| {
        requests.push(part.to_owned());
        if requests.len() == 2 {
            device.zero(0, 4 * MIB).await.unwrap();
            other.freeze_all().await.unwrap();
        }
    });
    let mut borrowed = backup::Borrowed::default();
    borrowed.add(&disk, &place, ("Host.lan 1a2b3c4d", "v"), &mut member, false).await.unwrap();
    let origin =
        Origin { directory: own.freeze_all().await.unwrap().directory.unwrap(), state: State::Newest };
    let copied = backup::copy_with(&disk, Some(&origin), &borrowed, &place, false).unwrap();
    assert_eq!((copied.volumes, copied.left_out), (2, Vec::new()));
    let restored = engine(&registry, &backup, Vec::new()).await;
    assert_eq!(sample(&restored, "v").await, [1, 2, 3, 0, 0]);
    assert_eq!(sample(&restored, "v.host-lan-1a2b3c4d").await, [1, 2, 3, 4, 0]);
    assert!(other.lend("borrower", "v", &requests[2]).await.is_err(), "the loan has ended");
}

#[tokio::test]
async fn a_backup_has_a_volume_that_is_in_use_and_keeps_its_last_complete_state() {
    let registry = registry(dockless_registry::Settings::default());
    let (_directory, live, device) = node(&registry).await;
    let disk = Runtime::real().disk;
    let backup = tempfile::tempdir().unwrap();
    let kept = [backup.path().join("kept")];
    let back_up = async |is_complete| {
        let directory = live.freeze_all().await.unwrap().directory.unwrap();
        let copied =
            backup::copy(&disk, Some(&Origin { directory, state: State::Newest }), backup.path(), false)
                .unwrap();
        backup::remove_earlier(&disk, backup.path(), is_complete, &kept).unwrap();
        (copied.volumes, copied.copied_bytes / MIB, copied.left_out.len())
    };
    assert_eq!(back_up(true).await, (1, 3, 0));
    let newest = Origin { directory: backup.path().to_owned(), state: State::Newest };
    backup::keep_state(&*disk, &newest, &kept[0]).unwrap();
    device.zero(0, MIB).await.unwrap();
    fill(&*device, 4).await.unwrap();
    assert_eq!(back_up(false).await, (1, 1, 0));
    let restore = async |state| {
        let restored = tempfile::tempdir().unwrap();
        let origin = Origin { directory: backup.path().to_owned(), state };
        backup::copy(&disk, Some(&origin), &restored.path().join("volumes"), false).unwrap();
        let restored_node = engine(&registry, &restored, Vec::new()).await;
        sample(&restored_node, "v").await
    };
    assert_eq!(restore(State::Newest).await, [0, 2, 3, 0, 5]);
    assert_eq!(restore(State::Previous).await, [1, 2, 3, 0, 0]);
    assert_eq!(back_up(true).await, (1, 0, 0));
    assert_eq!(restore(State::Kept(kept[0].clone())).await, [1, 2, 3, 0, 0]);
    dockless_runtime::disk::remove_tree(&*disk, &kept[0]).unwrap();
    back_up(true).await;
    let checked = check(&disk, backup.path(), None, false).unwrap();
    assert!(checked.findings.is_empty() && checked.files == 4);
    assert_eq!(crate::store::Store::new(disk.clone(), backup.path()).list().unwrap().len(), 4);
}

#[tokio::test]
async fn a_full_volume_as_large_as_its_quota_has_room_for_one_snapshot() {
    for each in [false, true] {
        let quota =
            Quota { repositories: vec![Pattern::parse("volumes/**").unwrap()], bytes: 16 * MIB, each };
        let registry = registry(dockless_registry::Settings::from(dockless_registry::StorageSettings {
            quotas: vec![quota],
            ..Default::default()
        }));
        let directory = tempfile::tempdir().unwrap();
        let engine = engine(&registry, &directory, Vec::new()).await;
        engine.create(new_volume("v", 16 * MIB)).await.unwrap();
        let device = engine.acquire(&name("v")).await.unwrap();
        for mib in 0..16 {
            fill(&*device, mib).await.unwrap();
        }
        engine.snapshot(&name("v"), &tag("one")).await.unwrap();
        assert_eq!(registry.quotas().unwrap()[0].used, 16 * MIB);
        assert!(matches!(engine.resize(&name("v"), 17 * MIB).await, Err(Error::Full(_))));
        device.write(0, vec![99; MIB as usize].into()).await.unwrap();
        assert!(matches!(engine.snapshot(&name("v"), &tag("two")).await, Err(Error::Full(_))));
    }
}

#[tokio::test]
async fn snapshots_and_backups_have_the_patches() {
    let registry = registry(dockless_registry::Settings::from(dockless_registry::StorageSettings {
        gc_grace: Duration::ZERO,
        ..Default::default()
    }));
    let (_directory, live, device) = node(&registry).await;
    live.snapshot(&name("v"), &tag("one")).await.unwrap();
    device.write(MIB, vec![9; 4096].into()).await.unwrap();
    let snapshot = live.snapshot(&name("v"), &tag("two")).await.unwrap();
    registry.collector().collect(Wait::None, Duration::from_secs(60)).await.unwrap();
    let disk = Runtime::real().disk;
    let directory = tempfile::tempdir().unwrap();
    let other = engine(&registry, &directory, vec![live.storage.key().public()]).await;
    other.create(clone_of(&snapshot.name)).await.unwrap();
    assert_eq!(sample(&other, "clone").await, [1, 9, 3, 0, 0]);

    let restored = tempfile::tempdir().unwrap();
    let directory = live.freeze_all().await.unwrap().directory.unwrap();
    let origin = Origin { directory, state: State::Newest };
    backup::copy(&disk, Some(&origin), &restored.path().join("volumes"), false).unwrap();
    assert_eq!(sample(&*engine(&registry, &restored, Vec::new()).await, "v").await, [1, 9, 3, 0, 0]);
}

#[tokio::test]
async fn a_backup_keeps_a_volume_with_a_lost_chunk_and_names_the_chunk() {
    let registry = registry(dockless_registry::Settings::default());
    let (_directory, live, _device) = node(&registry).await;
    let disk = Runtime::real().disk;
    let earlier = tempfile::tempdir().unwrap();
    let empty = tempfile::tempdir().unwrap();
    let back_up = async |to: &TempDir| {
        let frozen = live.freeze_all().await.unwrap();
        let origin = Origin { directory: frozen.directory.unwrap(), state: State::Newest };
        let copied = backup::copy(&disk, Some(&origin), to.path(), false).unwrap();
        (copied.volumes, [frozen.left_out, copied.left_out].concat())
    };
    back_up(&earlier).await;
    // A quick backup replaces a damaged page.
    let page = live.storage.entry(&name("v")).unwrap().base.root.page(0).unwrap();
    let copy = crate::store::Store::new(disk.clone(), earlier.path());
    dockless_runtime::disk::write_file_durable(&*disk, &copy.path(page), b"damaged", true).unwrap();
    let origin =
        Origin { directory: live.freeze_all().await.unwrap().directory.unwrap(), state: State::Newest };
    backup::copy(&disk, Some(&origin), earlier.path(), true).unwrap();
    assert!(copy.read_page(page).is_ok());
    let lost = super::files(&live).into_iter().max_by_key(|file| disk.stat(file).unwrap().size).unwrap();
    disk.remove(&lost).unwrap();
    assert_eq!(back_up(&earlier).await, (1, Vec::new()));
    let (volumes, left_out) = back_up(&empty).await;
    let chunk = format!("the chunk {} of the volume v", lost.file_name().unwrap().display());
    assert_eq!((volumes, left_out), (1, vec![(chunk, "it is missing or damaged".to_owned())]));
}

#[tokio::test]
async fn a_check_names_a_log_whose_lease_file_is_damaged() {
    let disk = Runtime::real().disk;
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join(crate::storage::LOGS).join("one");
    disk.create_dir_all(&log).unwrap();
    assert!(check(&disk, directory.path(), None, false).unwrap().findings.is_empty());
    dockless_runtime::disk::write_file_durable(&*disk, &log.join("lease"), b"damaged", false).unwrap();
    assert_eq!(check(&disk, directory.path(), None, false).unwrap().findings[0].file, log.join("lease"));
}
