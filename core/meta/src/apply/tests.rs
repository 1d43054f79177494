//! Applies random commands to the tables and to a simple model, and compares them. Also checks replays and snapshots.

mod changes;
mod model;
mod unused;

use std::path::Path;
use std::sync::Arc;

use dockless_oci::manifest::{ManifestFacts, ReferenceFact, ReferenceKind};
use dockless_runtime::Disk;
use dockless_runtime::simulation::SimDisk;
use model::Model;
use proptest::prelude::*;

use super::apply_batch;
use crate::account::AccountChange;
use crate::command::{Command, JournalEntry, PutManifest, TagCondition};
use crate::conformance::sample::{self, digest, repository, tag};
use crate::event::Applied;
use crate::record;
use crate::rows::meta;
use crate::snapshot;
use crate::tables::memory::MemoryTables;
use crate::tables::redb::RedbTables;
use crate::tables::{RANGE_ROWS_MAX, Row, Table, TableWrite, Tables};
use crate::view::View;

/// Only a few names, so that commands affect each other.
pub(super) const REPOSITORIES: [&str; 3] = ["a", "a-b", "a/b"];
pub(super) const TAGS: [&str; 3] = ["v1", "v1.0", "v2"];
pub(super) const MANIFESTS: [&str; 4] = ["m0", "m1-longer", "m2", "m3"];
pub(super) const BLOBS: [&str; 3] = ["x", "y", "z"];

fn one_of(names: &'static [&'static str]) -> impl Strategy<Value = &'static str> {
    prop::sample::select(names)
}

fn reference() -> impl Strategy<Value = ReferenceFact> {
    let blob = (one_of(&BLOBS), 10..12_u64, prop::bool::weighted(0.2)).prop_map(|(name, size, foreign)| {
        ReferenceFact { digest: digest(name), kind: ReferenceKind::Blob, size, foreign }
    });
    let manifest = one_of(&MANIFESTS).prop_map(|name| ReferenceFact {
        digest: digest(name),
        kind: ReferenceKind::Manifest,
        size: 2,
        foreign: false,
    });
    prop_oneof![3 => blob, 1 => manifest]
}

fn condition() -> impl Strategy<Value = Option<TagCondition>> {
    prop_oneof![
        6 => Just(None),
        1 => Just(Some(TagCondition::Absent)),
        1 => Just(Some(TagCondition::Exists)),
        1 => prop::collection::vec(one_of(&MANIFESTS), 0..3)
            .prop_map(|names| Some(TagCondition::MatchOneOf(names.into_iter().map(digest).collect()))),
    ]
}

fn put() -> impl Strategy<Value = Command> {
    let facts = (
        prop::collection::vec(reference(), 0..3),
        prop::option::weighted(0.3, one_of(&MANIFESTS)),
        any::<bool>(),
    );
    let tags = prop::collection::vec(one_of(&TAGS), 0..3);
    let media_type = prop::sample::select(vec!["m/a", "m/b"]);
    let place = (one_of(&REPOSITORIES), one_of(&MANIFESTS));
    let flags = (prop::bool::weighted(0.2), prop::bool::weighted(0.2));
    (place, facts, tags, condition(), media_type, flags).prop_map(
        |((name, bytes), (references, subject, annotated), tags, only_if, media_type, flags)| {
            let (immutable_tags, require_references) = flags;
            let annotations = annotated.then(|| ("k".to_owned(), "v".to_owned()));
            let facts = ManifestFacts {
                references,
                subject: subject.map(digest),
                artifact_type: annotated.then(|| "t/t".to_owned()),
                annotations: annotations.into_iter().collect(),
            };
            Command::PutManifest(PutManifest {
                media_type: media_type.to_owned(),
                facts,
                tags: tags.into_iter().map(tag).collect(),
                only_if,
                immutable_tags,
                require_references,
                ..sample::manifest(name, bytes)
            })
        },
    )
}

fn command() -> impl Strategy<Value = Command> {
    let repo = || one_of(&REPOSITORIES);
    prop_oneof![
        6 => put(),
        2 => (repo(), one_of(&TAGS), one_of(&MANIFESTS), prop::bool::weighted(0.2)).prop_map(
            |(name, tag_name, bytes, immutable)| Command::SetTag {
                repository: repository(name),
                tag: tag(tag_name),
                digest: digest(bytes),
                immutable,
            }
        ),
        2 => (repo(), one_of(&TAGS), condition()).prop_map(|(name, tag_name, only_if)| Command::DeleteTag {
            repository: repository(name),
            tag: tag(tag_name),
            only_if,
        }),
        3 => (repo(), one_of(&MANIFESTS)).prop_map(|(name, bytes)| sample::delete(name, bytes)),
        1 => one_of(&BLOBS).prop_map(|name| Command::ExpectBlob { digest: digest(name) }),
        1 => one_of(&BLOBS).prop_map(|name| Command::ForgetBlob { digest: digest(name) }),
        3 => (repo(), one_of(&BLOBS), 10..12_u64).prop_map(|(name, blob, size)| Command::LinkBlob {
            repository: repository(name),
            digest: digest(blob),
            size,
        }),
        2 => (repo(), repo(), one_of(&BLOBS)).prop_map(|(from, to, blob)| sample::mount(from, to, blob)),
        3 => (repo(), one_of(&BLOBS)).prop_map(|(name, blob)| sample::unlink(name, blob)),
    ]
}

fn entries(commands: Vec<Command>) -> Vec<JournalEntry> {
    let numbered = (1..).zip(commands);
    numbered.map(|(index, command)| JournalEntry { index, time_ms: 1_000 + index, command }).collect()
}

fn run(tables: &dyn Tables, entries: &[JournalEntry]) -> Vec<Applied> {
    let mut applied = Vec::new();
    tables
        .write(&mut |tables| {
            applied = apply_batch(tables, entries)?;
            Ok(())
        })
        .unwrap();
    applied
}

fn view(tables: &dyn Tables) -> View {
    View::new(tables.read().unwrap()).unwrap()
}

fn redb() -> (Arc<SimDisk>, RedbTables) {
    let disk = SimDisk::new();
    let tables = RedbTables::open(&*disk, Path::new("/tables.redb"), 4 << 20).unwrap();
    (disk, tables)
}

/// All rows of all tables.
fn dump(tables: &dyn Tables) -> Vec<(Table, Vec<Row>)> {
    let read = tables.read().unwrap();
    Table::ALL.map(|table| (table, read.range(table, b"", None, RANGE_ROWS_MAX).unwrap())).into()
}

/// As [`dump`], without the rows that snapshots omit.
fn dump_of_truth(tables: &dyn Tables) -> Vec<(Table, Vec<Row>)> {
    let mut dump = dump(tables);
    dump.retain(|(table, _)| *table != Table::Events);
    for (_, rows) in &mut dump {
        rows.retain(|row| row.key != meta::EVENTS_FROM && row.key != meta::FORMAT);
    }
    dump
}

#[test]
fn a_tag_contains_the_time_of_its_last_change() {
    let tables = MemoryTables::new();
    let name = repository("a");
    let tag = "v1".parse().unwrap();
    let since = |bytes: &str| view(&tables).tagged_since(&name, &tag, &digest(bytes)).unwrap();
    let pushes = [sample::put("a", "one", &["v1"]), sample::put("a", "one", &["v1"])];
    run(&tables, &entries(pushes.into()));
    assert_eq!(since("one"), Some(1_002), "a repeated push counts");
    run(&tables, &[JournalEntry { index: 3, time_ms: 500, command: sample::put("a", "one", &["v1"]) }]);
    assert_eq!(since("one"), Some(1_002), "the time never goes back");
    let moved = JournalEntry { index: 4, time_ms: 2_000, command: sample::put("a", "two", &["v1"]) };
    run(&tables, &[moved]);
    assert_eq!((since("one"), since("two")), (None, Some(2_000)));
}

#[test]
fn a_snapshot_contains_accounts() {
    let live = MemoryTables::new();
    let row = AccountChange { key: "user/a".to_owned(), before: None, after: Some("\u{e9}".to_owned()) };
    run(&live, &entries(vec![Command::ChangeAccounts { changes: vec![row] }]));
    let disk: Arc<dyn Disk> = SimDisk::new();
    snapshot::write(&disk, Path::new("/snapshots"), 5, &view(&live)).unwrap();
    let restored = MemoryTables::new();
    snapshot::load(&disk, Path::new("/snapshots"), 1, &restored).unwrap();
    assert_eq!(dump_of_truth(&restored), dump_of_truth(&live));
    assert_eq!(view(&restored).accounts("user/", None, 9).unwrap().len(), 1);
}

#[test]
fn objects_are_listed_by_name_as_long_as_they_have_their_tag() {
    let manifest = |name: &str, summary: &str| {
        let annotations = serde_json::json!({ crate::OBJECT_KEY: name, crate::OBJECT_SUMMARY: summary });
        serde_json::json!({ "annotations": annotations }).to_string()
    };
    let tag = |class: &str, name: &str| format!("{class}.{}", digest(name).hex());
    let put = |class: &str, name: &str, summary: &str| {
        sample::put("s3/b", &manifest(name, summary), &[&tag(class, name)])
    };
    let live = MemoryTables::new();
    let list = |tables: &dyn Tables, class: &str, prefix: &str, from: &[u8]| -> Vec<(String, String)> {
        let found = view(tables).objects(&repository("s3/b"), class, prefix, from, 9).unwrap();
        found.into_iter().map(|entry| (entry.name, entry.summary)).collect()
    };
    let pair = |name: &str, summary: &str| (name.to_owned(), summary.to_owned());
    let puts = vec![
        put("object", "b/2", "old"),
        put("object", "b/2", "new"),
        put("object", "\u{e9}", ""),
        put("object", "a", ""),
        put("part", "a", ""),
        sample::put("s3/b", &manifest("image", ""), &["latest"]),
        sample::put("s3/b", "not JSON", &[&tag("object", "x")]),
    ];
    run(&live, &entries(puts));
    assert_eq!(list(&live, "object", "", b""), [pair("a", ""), pair("b/2", "new"), pair("\u{e9}", "")]);
    assert_eq!(list(&live, "object", "b/", b"a"), [pair("b/2", "new")]);
    assert_eq!(list(&live, "object", "", b"b/2\x01"), [pair("\u{e9}", "")]);
    let disk: Arc<dyn Disk> = SimDisk::new();
    snapshot::write(&disk, Path::new("/snapshots"), 5, &view(&live)).unwrap();
    let restored = MemoryTables::new();
    snapshot::load(&disk, Path::new("/snapshots"), 7, &restored).unwrap();
    assert_eq!(dump_of_truth(&restored), dump_of_truth(&live));
    let removals =
        [sample::delete_tag("s3/b", &tag("object", "a")), sample::delete("s3/b", &manifest("b/2", "new"))];
    run(&restored, &removals.map(|command| JournalEntry { index: 8, time_ms: 1, command }));
    assert_eq!(list(&restored, "object", "", b""), [pair("\u{e9}", "")]);
}

#[test]
fn a_damaged_manifest_is_repaired_by_pushing_it() {
    let tables = MemoryTables::new();
    run(&tables, &entries(vec![sample::put("a", "one", &[]), sample::put("b", "two", &[])]));
    let contents = |tables: &dyn Tables| tables.read().unwrap().range(Table::Contents, b"", None, 9).unwrap();
    let whole = contents(&tables);
    for name in ["a", "b"] {
        let damage = |tables: &mut dyn TableWrite| tables.put(Table::Contents, &whole[0].key, b"damaged");
        tables.write(&mut |tables| damage(tables)).unwrap();
        assert_ne!(contents(&tables), whole);
        let again = ["one", "two"].map(|bytes| sample::put(name, bytes, &[]));
        run(&tables, &entries(again.into()));
        assert_eq!(contents(&tables), whole, "pushed to {name}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(160))]

    /// Compares each result, and then all queries of a view.
    #[test]
    fn commands_have_the_same_effect_as_in_the_model(commands in prop::collection::vec(command(), 1..60)) {
        let tables = MemoryTables::new();
        let mut model = Model::default();
        for entry in entries(commands) {
            let applied = run(&tables, std::slice::from_ref(&entry));
            let expected = model.apply(entry.time_ms, &entry.command);
            prop_assert_eq!(&applied[0].outcome, &expected, "{:?}", entry.command);
        }
        model.check(&view(&tables));
    }

    /// A rejected command changes only the number of the last applied command.
    #[test]
    fn a_rejected_command_changes_nothing(commands in prop::collection::vec(command(), 1..40)) {
        let tables = MemoryTables::new();
        for entry in entries(commands) {
            let before = dump_of_truth(&tables);
            let applied = run(&tables, std::slice::from_ref(&entry));
            if applied[0].outcome.is_err() {
                let mut after = dump_of_truth(&tables);
                let meta_before = &before.iter().find(|(table, _)| *table == Table::Meta).unwrap().1;
                for (table, rows) in &mut after {
                    if *table == Table::Meta {
                        rows.clone_from(meta_before);
                    }
                }
                prop_assert_eq!(after, before);
            }
        }
    }

    /// Both kinds of tables contain the same bytes, regardless of the batch size, and whether the commands were
    /// decoded from records.
    #[test]
    fn replay_equals_the_live_state(commands in prop::collection::vec(command(), 1..60), batch in 1..20_usize) {
        let live = MemoryTables::new();
        let entries = entries(commands);
        let mut answers = Vec::new();
        for entry in &entries {
            answers.extend(run(&live, std::slice::from_ref(entry)));
        }
        let (_disk, replayed) = redb();
        let mut again = Vec::new();
        for batch in entries.chunks(batch) {
            let read: Vec<_> = batch
                .iter()
                .map(|entry| record::decode(entry.index, &record::encode(entry.time_ms, &entry.command)).unwrap())
                .collect();
            prop_assert_eq!(&read, batch);
            again.extend(run(&replayed, &read));
        }
        prop_assert_eq!(again, answers);
        prop_assert_eq!(dump(&replayed), dump(&live));
    }

    /// A snapshot contains all rows except events.
    #[test]
    fn a_snapshot_equals_the_live_state(commands in prop::collection::vec(command(), 1..60)) {
        let live = MemoryTables::new();
        let entries = entries(commands);
        run(&live, &entries);
        let disk: Arc<dyn Disk> = SimDisk::new();
        let index = entries.len() as u64;
        snapshot::write(&disk, Path::new("/snapshots"), 5, &view(&live)).unwrap();
        let restored = MemoryTables::new();
        snapshot::load(&disk, Path::new("/snapshots"), index, &restored).unwrap();
        prop_assert_eq!(dump_of_truth(&restored), dump_of_truth(&live));
        prop_assert_eq!(view(&restored).index(), index);
    }

    /// After everything was deleted and has left the bin, only orphans, totals and reserved names remain.
    #[test]
    fn deleted_content_leaves_no_rows(commands in prop::collection::vec(command(), 1..60)) {
        let tables = MemoryTables::new();
        let mut all = commands;
        for name in REPOSITORIES {
            all.extend(MANIFESTS.map(|bytes| sample::delete(name, bytes)));
            all.extend(BLOBS.map(|blob| sample::unlink(name, blob)));
        }
        all.extend(BLOBS.map(|name| Command::ForgetBlob { digest: digest(name) }));
        let trial = MemoryTables::new();
        run(&trial, &entries(all.clone()));
        let deleted = view(&trial).bin().entries(&crate::BinScope::All, None, 1000).unwrap();
        all.extend(deleted.into_iter().map(|entry| Command::forget_deleted(entry.repository, entry.digest, u64::MAX)));
        run(&tables, &entries(all));
        for (table, mut rows) in dump(&tables) {
            rows.retain(|row| !row.key.starts_with(crate::RowKind::LastRemoval.prefix().as_bytes()));
            prop_assert!(rows.is_empty() || matches!(table, Table::Meta | Table::Events), "{:?}: {:?}", table, rows);
        }
        prop_assert_eq!(view(&tables).totals().unwrap(), crate::answer::Totals::default());
    }
}
