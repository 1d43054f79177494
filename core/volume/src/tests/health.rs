//! What a node knows about itself: the files that it lacks, the state that it keeps, and its identity.

use std::path::Path;
use std::sync::atomic::Ordering;

use dockless_registry::VolumeStorage as _;

use super::machines::DIRECTORY;
use super::{disk, files, fill, name, with_volume};
use crate::{Volumes as _, check};

#[test]
fn a_member_counts_the_chunks_that_it_has_not_copied() {
    with_volume(async |world, _, device| {
        for mib in 0..3 {
            fill(&*device, mib).await.unwrap();
        }
        device.release().await.unwrap();
        world.sleep_ms(5_000).await;
        let cannot_fetch = |cannot| world.machines[2].cannot_fetch.store(cannot, Ordering::Relaxed);
        cannot_fetch(true);
        world.found().await;
        assert_eq!(world.engine(0).chunks_to_copy(), 1, "the founder has not handed its volumes over");
        world.sleep_ms(10_000).await;
        let member = world.engine(2);
        assert_eq!((member.chunks_to_copy(), member.missing_chunks(&name("v"))), (1, 1));
        assert!(member.problems()[0].starts_with("1 chunks of volumes (v) are missing"));
        let on_member: std::sync::Arc<dyn dockless_runtime::Disk> = world.machines[2].disk.clone();
        let checked = check(&on_member, Path::new(DIRECTORY), world.saved(2).as_ref(), true).unwrap();
        assert_eq!(
            (checked.findings[0].state, &checked.findings[0].volumes[..]),
            ("missing", &[name("v")][..])
        );
        cannot_fetch(false);
        world.sleep_ms(30_000).await;
        assert_eq!((member.chunks_to_copy(), member.problems(), files(&member).len()), (0, Vec::new(), 4));
    });
}

#[test]
fn a_member_keeps_the_files_of_the_state_that_it_would_start_with() {
    with_volume(async |world, _, device| {
        world.found().await;
        let on_member: std::sync::Arc<dyn dockless_runtime::Disk> = world.machines[2].disk.clone();
        for round in 1..6 {
            device.write(0, vec![round; 1 << 20].into()).await.unwrap();
            world.sleep_ms(60_000).await;
            let checked = check(&on_member, Path::new(DIRECTORY), world.saved(2).as_ref(), false).unwrap();
            assert!(checked.findings.is_empty() && checked.files == 2, "{checked:?}");
            assert!(world.saved(2).is_some());
        }
    });
}

#[test]
fn a_member_keeps_its_last_whole_root_until_it_has_the_next() {
    with_volume(async |world, engine, device| {
        world.found().await;
        // The third machine is the one that completes the quorum of the first.
        let member = world.engine(1);
        let root = || engine.storage.entry(&name("v")).unwrap().base.root;
        fill(&*device, 0).await.unwrap();
        world.sleep_ms(60_000).await;
        let whole = root();
        let old_files = files(&member);
        world.machines[1].cannot_fetch.store(true, Ordering::Relaxed);
        device.write(0, vec![9; 1 << 20].into()).await.unwrap();
        world.sleep_ms(120_000).await;
        // It has the new page, but not its chunk.
        let page = root().page(0).unwrap();
        member.storage.store.put(page, &engine.storage.store.get(page).unwrap()).unwrap();
        world.sleep_ms(60_000).await;
        assert!(member.chunks_to_copy() == 1 && old_files.iter().all(|file| files(&member).contains(file)));
        let current = member.storage.entry(&name("v")).unwrap();
        assert_eq!(member.storage.earlier_whole_root(&current).await.unwrap().0, whole);
        world.machines[1].cannot_fetch.store(false, Ordering::Relaxed);
        world.sleep_ms(60_000).await;
        assert_eq!(files(&member), files(&engine));
    });
}

#[test]
fn an_id_is_kept_on_its_machine_and_with_volumes_but_not_by_an_empty_clone() {
    with_volume(async |world, engine, device| {
        device.release().await.unwrap();
        let id_on = async |machine: &str| {
            world.kill(0, true);
            *world.machines[0].id.lock() = Some(machine.to_owned());
            world.start(0).await.node().id
        };
        let first = engine.node().id;
        assert_eq!([id_on("template").await, id_on("moved").await], [first.clone(), first.clone()]);
        world.engine(0).remove(&name("v"), false).await.unwrap();
        assert_eq!(id_on("moved").await, first);
        let second = id_on("clone").await;
        assert!(second != first && second == id_on("clone").await);
        world.engine(0).renew_identity().await.unwrap();
        let third = world.engine(0).node().id;
        assert!(third != second && third == id_on("clone").await);
    });
}

#[test]
fn frozen_volumes_are_removed_unless_a_backup_holds_them() {
    with_volume(async |world, engine, _device| {
        let directory = engine.freeze_all().await.unwrap().directory.unwrap();
        let held = crate::backup::hold_frozen(&engine.storage.runtime, &directory).await.unwrap();
        world.sleep_ms(60_000).await;
        assert!(disk(&world).stat(&directory.join("catalog")).is_ok());
        drop(held);
        world.sleep_ms(21_000).await;
        assert!(disk(&world).stat(&directory).is_err());
        assert!(crate::backup::hold_frozen(&engine.storage.runtime, &directory).await.is_err());
    });
}
