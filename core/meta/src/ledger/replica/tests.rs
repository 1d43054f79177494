//! Replicas continue a stopped ledger, have the same tables for the same commands, and install each other's snapshots.

use std::path::{Path, PathBuf};

use dockless_runtime::Runtime;
use dockless_runtime::simulation::Simulation;

use super::*;
use crate::conformance::sample;
use crate::ledger::Ledger as _;
use crate::{Event, LocalLedger};

fn settings() -> Settings {
    Settings { cache_bytes: 4 << 20, ..Settings::default() }
}

fn open(runtime: Runtime, directory: &str) -> Replica {
    let directory = PathBuf::from(directory);
    dockless_runtime::disk::create_dir_durable(&*runtime.disk, &directory).unwrap();
    Replica::open(runtime, directory, settings()).unwrap()
}

/// Applies commands as the next entries.
fn apply_all(replica: &Replica, commands: &[Command]) -> Vec<Applied> {
    let first = replica.view().index() + 1;
    let entries: Vec<JournalEntry> = (first..)
        .zip(commands)
        .map(|(index, command)| JournalEntry { index, time_ms: 1_000 + index, command: command.clone() })
        .collect();
    let last = entries.last().unwrap().index;
    replica.apply(&entries, last, format!("up to {last}").as_bytes()).unwrap()
}

/// All rows except events and those about files of the node.
fn common(replica: &Replica) -> Vec<(Table, Vec<crate::tables::Row>)> {
    let view = replica.view();
    let tables =
        Table::ALL.into_iter().filter(|table| !matches!(table, Table::Meta | Table::Orphans | Table::Events));
    tables.map(|table| (table, view.tables().range(table, &[], None, RANGE_ROWS_MAX).unwrap())).collect()
}

#[test]
fn a_replica_continues_a_stopped_ledger() {
    let simulation = Simulation::new(1);
    simulation.block_on(async {
        let runtime = simulation.runtime();
        let directory = PathBuf::from("/data/ledger");
        let ledger = LocalLedger::open(runtime.clone(), directory.clone(), settings()).await.unwrap();
        ledger.submit(sample::put("a", "one", &["v1"])).await.unwrap();
        let before = ledger.view().unwrap();
        let tables = ledger.hand_over().await.unwrap();
        let replica = Replica::take_over(runtime.clone(), directory.clone(), settings(), tables).unwrap();
        assert_eq!(replica.progress().unwrap(), None);
        assert_eq!(apply_all(&replica, &[sample::put("a", "two", &["v2"])])[0].index, 2);
        let tag = |view: &View, name| view.tag(&sample::repository("a"), &sample::tag(name)).unwrap();
        assert_eq!(tag(&before, "v1"), Some(sample::digest("one")));
        assert_eq!(tag(&before, "v2"), None);
        replica.close().unwrap();

        let replica = Replica::open(runtime, directory, settings()).unwrap();
        assert_eq!(replica.progress().unwrap().as_deref(), Some(&b"up to 2"[..]));
        assert_eq!(tag(&replica.view(), "v2"), Some(sample::digest("two")));
    });
}

#[test]
fn a_snapshot_copies_the_state_to_another_replica() {
    let simulation = Simulation::new(1);
    let runtime = simulation.runtime();
    let leader = open(runtime.clone(), "/a");
    let follower = open(runtime, "/b");
    apply_all(&follower, &[sample::link("old", "gone"), sample::link("a", "kept")]);
    let loose = |text| Command::ExpectBlob { digest: sample::digest(text) };
    follower.apply_local(1, &loose("uploaded here")).unwrap();
    leader.apply_local(1, &loose("uploaded there")).unwrap();
    apply_all(&leader, &sample::life());
    apply_all(&leader, &[sample::link("a", "kept")]);

    let index = leader.write_snapshot(&leader.view(), Path::new("/transfer")).unwrap();
    follower.install(Path::new("/transfer"), index, b"installed").unwrap();
    assert_eq!(common(&leader), common(&follower));
    assert_eq!((follower.view().index(), *follower.applied().borrow()), (index, index));
    assert_eq!(follower.progress().unwrap().as_deref(), Some(&b"installed"[..]));
    let is_loose = |text| follower.view().orphan(&sample::digest(text)).unwrap().is_some();
    assert!(is_loose("gone") && is_loose("uploaded here"));
    assert!(!is_loose("kept") && !is_loose("uploaded there"));

    // Both can continue.
    let next = [sample::put("b", "next", &["v1"])];
    assert_eq!(apply_all(&leader, &next), apply_all(&follower, &next));
    assert_eq!(common(&leader), common(&follower));
}

#[test]
fn a_damaged_snapshot_changes_nothing() {
    let simulation = Simulation::new(1);
    let runtime = simulation.runtime();
    let leader = open(runtime.clone(), "/a");
    let follower = open(runtime.clone(), "/b");
    apply_all(&leader, &sample::life());
    apply_all(&follower, &[sample::link("a", "kept")]);
    let index = leader.write_snapshot(&leader.view(), Path::new("/transfer")).unwrap();
    let path = snapshot::path_of(Path::new("/transfer"), index);
    let file = runtime.disk.open(&path, dockless_runtime::OpenMode::ReadWrite).unwrap();
    file.set_len(file.stat().unwrap().size - 10).unwrap();
    let before = common(&follower);
    follower.install(Path::new("/transfer"), index, b"x").unwrap_err();
    assert_eq!((common(&follower), follower.view().index()), (before, 1));
    apply_all(&follower, &[sample::link("a", "more")]);
}

#[test]
fn a_cleared_replica_keeps_only_its_own_files() {
    let simulation = Simulation::new(1);
    let replica = open(simulation.runtime(), "/a");
    replica.apply_local(1, &Command::ExpectBlob { digest: sample::digest("file") }).unwrap();
    apply_all(&replica, &[sample::link("a", "x"), sample::unlink("a", "x"), sample::link("a", "y")]);
    replica.clear().unwrap();
    let view = replica.view();
    assert_eq!((view.index(), replica.progress().unwrap()), (0, None));
    assert_eq!(view.totals().unwrap(), Totals { orphans: 2, ..Totals::default() });
    assert_eq!(view.events(0, 10).unwrap(), []);
    let applied = apply_all(&replica, &[sample::link("a", "x")]);
    assert!(matches!(applied[0].outcome.as_deref(), Ok([Event::BlobLinked { .. }])), "{applied:?}");
}

#[test]
fn a_full_disk_loses_nothing_that_was_applied() {
    let simulation = Simulation::new(1);
    let replica = open(simulation.runtime(), "/full");
    let disk = simulation.disk();
    let put = |number: usize| sample::put("a", &format!("image {number}"), &[&format!("v{number}")]);
    let commands = Vec::from_iter((0..300).map(put));
    apply_all(&replica, &commands[..10]);
    replica.checkpoint().unwrap();
    apply_all(&replica, &commands[10..299]);
    disk.fail_with(disk.operations(), dockless_runtime::simulation::Fault::Enospc);
    assert_eq!(replica.checkpoint(), Err(LedgerError::Full));
    // It is still full at the first attempt to go on.
    disk.fail_with(disk.operations(), dockless_runtime::simulation::Fault::Enospc);
    assert_eq!(replica.apply(&[], 299, b"refused").map(drop), Err(LedgerError::Full));

    apply_all(&replica, &commands[299..]);
    let other = open(simulation.runtime(), "/other");
    apply_all(&other, &commands);
    assert_eq!((replica.view().index(), common(&replica)), (300, common(&other)));
}
