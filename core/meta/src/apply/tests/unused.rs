//! The list of unused content. After removing it, exactly the content that tags refer to remains.

use std::collections::{BTreeMap, BTreeSet};

use dockless_oci::digest::Digest;
use dockless_oci::manifest::{ManifestFacts, ReferenceFact, ReferenceKind};
use proptest::prelude::*;

use super::{command, entries, run, view};
use crate::answer::{Keeper, UnusedCause};
use crate::command::{Command, JournalEntry, PutManifest};
use crate::conformance::sample::{self, digest, link, put_with_layers, repository, set_tag, tag};
use crate::event::Event;
use crate::tables::Tables;
use crate::tables::memory::MemoryTables;
use crate::view::View;

const KINDS: [ReferenceKind; 2] = [ReferenceKind::Blob, ReferenceKind::Manifest];

/// Removes unused content until none is listed.
fn collect(tables: &dyn Tables, mut index: u64) {
    loop {
        let view = view(tables);
        let listed: Vec<_> = KINDS.iter().flat_map(|kind| view.unused(*kind, None, 999).unwrap()).collect();
        if listed.is_empty() {
            return;
        }
        for unused in listed {
            index += 1;
            assert!(index < 10_000, "the removal does not end");
            let kind = unused.kind;
            let since_ms = unused.since_ms;
            let command = Command::RemoveUnused {
                repository: unused.repository,
                digest: unused.digest,
                kind,
                since_ms,
            };
            let applied = run(tables, &[JournalEntry { index, time_ms: 9_000, command }]);
            assert!(applied[0].outcome.is_ok());
        }
    }
}

/// The manifests of a repository that tags refer to, found by an exhaustive search.
fn reached(view: &View, name: &str) -> BTreeSet<Digest> {
    let repository = repository(name);
    let held = view.manifests(&repository, None, 999).unwrap();
    let facts: BTreeMap<_, _> =
        held.iter().map(|digest| (digest, view.facts(&repository, digest).unwrap().unwrap())).collect();
    let tagged = |digest: &&Digest| !view.tags_of(&repository, digest, 1).unwrap().is_empty();
    let mut reached: BTreeSet<Digest> = held.iter().filter(tagged).cloned().collect();
    loop {
        let listed = reached.iter().flat_map(|digest| &facts[digest].references);
        let listed: BTreeSet<_> = listed.map(|reference| &reference.digest).collect();
        let is_reached = |digest: &&Digest| {
            let subject = &facts[*digest].subject;
            listed.contains(*digest) || subject.as_ref().is_some_and(|subject| reached.contains(subject))
        };
        let more: Vec<_> = held.iter().filter(is_reached).cloned().collect();
        let before = reached.len();
        reached.extend(more);
        if reached.len() == before {
            return reached;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// These references may be circular, which is impossible with real digests, except for subjects together with
    /// indexes.
    #[test]
    fn removing_unused_content_keeps_tagged_images(commands in prop::collection::vec(command(), 1..60)) {
        let tables = MemoryTables::new();
        run(&tables, &entries(commands));
        let before = view(&tables);
        let expected = super::REPOSITORIES.map(|name| reached(&before, name));
        collect(&tables, 1_000);
        let after = view(&tables);
        for (name, expected) in super::REPOSITORIES.iter().zip(expected) {
            let repository = repository(name);
            let left: BTreeSet<_> = after.manifests(&repository, None, 999).unwrap().into_iter().collect();
            prop_assert_eq!(&left, &expected, "manifests of {}", name);
            for blob in super::BLOBS {
                let used = before.blob(&repository, &digest(blob)).unwrap().is_some() && left.iter().any(|by| {
                    let facts = after.facts(&repository, by).unwrap().unwrap();
                    facts.references.iter().any(|reference| reference.digest == digest(blob))
                });
                let held = after.blob(&repository, &digest(blob)).unwrap().is_some();
                prop_assert_eq!(held, used, "{} in {}", blob, name);
            }
        }
    }
}

fn submit(tables: &dyn Tables, index: u64, command: Command) -> Vec<Event> {
    run(tables, &[JournalEntry { index, time_ms: index * 10, command }]).remove(0).outcome.unwrap()
}

fn listed(tables: &dyn Tables) -> Vec<(Digest, u64, UnusedCause)> {
    let view = view(tables);
    let all = KINDS.iter().flat_map(|kind| view.unused(*kind, None, 99).unwrap());
    all.map(|one| (one.digest, one.since_ms, one.cause)).collect()
}

fn remove(kind: ReferenceKind, text: &str, since_ms: u64) -> Command {
    Command::RemoveUnused { repository: repository("a"), digest: digest(text), kind, since_ms }
}

#[test]
fn blobs_of_an_unused_manifest_are_unused_for_as_long() {
    let tables = MemoryTables::new();
    submit(&tables, 1, link("a", "x"));
    submit(&tables, 2, put_with_layers("a", "one", &["x"]));
    submit(&tables, 3, set_tag("a", "v1", "one"));
    submit(&tables, 4, sample::put("a", "two", &["v1"]));
    assert_eq!(
        listed(&tables),
        [(digest("x"), 10, UnusedCause::Pushed), (digest("one"), 40, UnusedCause::TagMoved)]
    );
    assert_eq!(submit(&tables, 5, remove(ReferenceKind::Blob, "x", 10)), [], "it is used");
    assert_eq!(
        submit(&tables, 6, remove(ReferenceKind::Manifest, "one", 20)),
        [],
        "listed again with a later time"
    );
    assert_eq!(submit(&tables, 7, remove(ReferenceKind::Manifest, "one", 40)).len(), 1);
    assert_eq!(listed(&tables), [(digest("x"), 40, UnusedCause::Released)]);
    submit(&tables, 8, link("a", "x"));
    assert_eq!(submit(&tables, 9, remove(ReferenceKind::Blob, "x", 40)), [], "pushed again");
    assert_eq!(submit(&tables, 10, remove(ReferenceKind::Blob, "x", 80)).len(), 2, "the link and the file");
    let orphans = view(&tables).orphans(None, 9).unwrap();
    assert_eq!(orphans[0].since_ms, 80);
}

/// An index that lists its own subject, as attestations may do.
#[test]
fn an_index_and_its_subject_do_not_keep_each_other() {
    let tables = MemoryTables::new();
    let child =
        ReferenceFact { digest: digest("image"), kind: ReferenceKind::Manifest, size: 5, foreign: false };
    let facts =
        ManifestFacts { references: vec![child], subject: Some(digest("image")), ..ManifestFacts::default() };
    submit(&tables, 1, sample::put("a", "image", &["v1"]));
    submit(&tables, 2, Command::PutManifest(PutManifest { facts, ..sample::manifest("a", "index") }));
    let keeper = |text: &str| view(&tables).keeper(&repository("a"), &digest(text)).unwrap();
    let by_tag = Some(Keeper::Tag { tag: tag("v1"), of: digest("image") });
    assert_eq!((keeper("index"), keeper("image")), (by_tag.clone(), by_tag));
    submit(&tables, 3, sample::delete_tag("a", "v1"));
    assert_eq!((keeper("index"), keeper("image")), (None, None));
    collect(&tables, 10);
    assert_eq!(view(&tables).manifests(&repository("a"), None, 9).unwrap(), []);
}

#[test]
fn pulls_are_only_recorded_for_existing_content() {
    let tables = MemoryTables::new();
    submit(&tables, 1, sample::put("a", "one", &["v1"]));
    let manifests = ["one", "never"].map(|text| (repository("a"), digest(text))).into();
    submit(&tables, 2, Command::NotePulls { manifests });
    let pulled = |text: &str| view(&tables).pulled(&repository("a"), &digest(text)).unwrap();
    assert_eq!((pulled("one"), pulled("never")), (Some(20), None));
}
