//! Files written by released versions can be read: all together, without the tables, and the journal alone.

use std::path::Path;
use std::sync::Arc;

use dockless_oci::manifest::ReferenceKind;
use dockless_runtime::disk::{create_dir_durable, write_file_durable};
use dockless_runtime::simulation::Simulation;

use super::{DIRECTORY, try_open};
use crate::conformance::sample;
use crate::ledger::Ledger;
use crate::ledger::memory::MemoryLedger;
use crate::tables::{RANGE_ROWS_MAX, Row, Table};
use crate::view::View;

const JOURNAL: (&str, &[u8]) = (
    "journal/00000000000000000001.log",
    include_bytes!("../../../../fixtures/v1/journal/00000000000000000001.log"),
);
const SNAPSHOT: (&str, &[u8]) = (
    "snapshots/00000000000000000009.jsonl.zst",
    include_bytes!("../../../../fixtures/v1/snapshots/00000000000000000009.jsonl.zst"),
);
const TABLES: &[u8] = include_bytes!("../../../../fixtures/v1/tables.redb.zst");

/// All rows except those that depend on the time or were removed.
fn dump(view: &View) -> Vec<(Table, Vec<Row>)> {
    let mut tables = Table::ALL.to_vec();
    tables.retain(|table| !matches!(table, Table::Orphans | Table::Events | Table::Meta | Table::Unused));
    let rows = |table: &Table| {
        let mut rows = view.tables().range(*table, b"", None, RANGE_ROWS_MAX).unwrap();
        use crate::RowKind::{BinBlob, BinEntry, BinManifest, LastRemoval, Revisions, TagHistory};
        let added = [TagHistory, Revisions, BinEntry, BinManifest, BinBlob, LastRemoval]
            .map(|kind| kind.prefix().as_bytes());
        rows.retain(|row| {
            *table != Table::Accounts || !added.iter().any(|prefix| row.key.starts_with(prefix))
        });
        if *table == Table::Tagged {
            rows.iter_mut().for_each(|row| row.value.clear());
        }
        rows
    };
    tables.iter().map(|table| (*table, rows(table))).collect()
}

fn check(files: &[(&str, &[u8])], replayed: u64) {
    let simulation = Simulation::new(1);
    for (name, bytes) in files {
        let path = Path::new(DIRECTORY).join(name);
        create_dir_durable(&*simulation.disk(), path.parent().unwrap()).unwrap();
        write_file_durable(&*simulation.disk(), &path, bytes, true).unwrap();
    }
    let ledger = try_open(&simulation).unwrap();
    assert_eq!(ledger.statistics().replayed, replayed);
    let live: Arc<MemoryLedger> = MemoryLedger::new();
    for command in sample::life() {
        simulation.block_on(live.submit(command)).unwrap();
    }
    let view = ledger.view().unwrap();
    let expected = live.view().unwrap();
    assert_eq!(view.index(), expected.index());
    assert_eq!(dump(&view), dump(&expected));
    assert_eq!(view.totals(), expected.totals());
    let orphans = |view: &View| {
        let orphans = view.orphans(None, 99).unwrap();
        orphans.into_iter().map(|orphan| (orphan.digest, orphan.expected)).collect::<Vec<_>>()
    };
    assert_eq!(orphans(&view), orphans(&expected));
    let unused = |view: &View| {
        let listed = [ReferenceKind::Blob, ReferenceKind::Manifest];
        let listed = listed.into_iter().flat_map(|kind| view.unused(kind, None, 99).unwrap());
        listed
            .filter(|one| match one.kind {
                ReferenceKind::Blob => view.referenced_by(&one.repository, &one.digest).unwrap().is_none(),
                ReferenceKind::Manifest => view.tags_of(&one.repository, &one.digest, 1).unwrap().is_empty(),
            })
            .map(|one| (one.repository, one.digest))
            .collect::<Vec<_>>()
    };
    assert!(!unused(&view).is_empty());
    assert_eq!(unused(&view), unused(&expected), "older releases did not list it");
    let last = |ledger: &dyn Ledger| simulation.block_on(ledger.events(9, 99)).unwrap();
    assert_eq!(last(&*ledger), last(&*live));
    simulation.block_on(ledger.submit(sample::put("new", "one", &["v1"]))).unwrap().outcome.unwrap();
}

#[test]
fn the_ledger_of_version_1_is_read() {
    let tables = zstd::decode_all(TABLES).unwrap();
    check(&[JOURNAL, SNAPSHOT, ("tables.redb", &tables)], 9);
}

#[test]
fn the_snapshot_of_version_1_is_read() {
    check(&[JOURNAL, SNAPSHOT], 9);
}

#[test]
fn the_journal_of_version_1_is_read() {
    check(&[JOURNAL], 18);
}
