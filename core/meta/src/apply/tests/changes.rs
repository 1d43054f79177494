//! Changes of tags and manifests in a swarm: timestamps, merging and deletions.

use dockless_oci::Reference;
use dockless_oci::manifest::ReferenceKind;

use crate::UnusedCause;
use crate::change::{Member, NameChange, NewStamp, NodeId, Restamp, Stamp};
use crate::command::{Command, JournalEntry, Rejection};
use crate::conformance::sample::{delete, delete_tag, digest, manifest, put, repository, set_tag, tag};
use crate::tables::Tables as _;
use crate::tables::memory::MemoryTables;
use crate::view::View;

const US: NodeId = NodeId([1; 32]);
const OTHER: NodeId = NodeId([2; 32]);

/// A ledger without a journal.
struct Node {
    tables: MemoryTables,
    index: u64,
}

impl Node {
    fn member(node: NodeId) -> Self {
        let mut new = Self { tables: MemoryTables::default(), index: 0 };
        new.submit(0, Command::SetMember { member: Some(Member { node, accounts: false }) }).unwrap();
        new
    }

    fn submit(&mut self, time_ms: u64, command: Command) -> Result<(), Rejection> {
        self.index += 1;
        let entry = JournalEntry { index: self.index, time_ms, command };
        let mut outcome = None;
        let write = self.tables.write(&mut |tables| {
            outcome = super::super::apply_batch(tables, std::slice::from_ref(&entry))?.pop();
            Ok(())
        });
        write.unwrap();
        outcome.unwrap().outcome.map(drop)
    }

    fn view(&self) -> View {
        View::new(self.tables.read().unwrap()).unwrap()
    }

    /// The target of a tag.
    fn tag(&self, name: &str) -> Option<String> {
        self.view().tag(&repository("a"), &tag(name)).unwrap().map(|digest| digest.to_string())
    }

    fn changes(&self) -> Vec<NameChange> {
        let (changes, next) = self.view().changes(&repository("a"), None, 100).unwrap();
        assert_eq!(next, None);
        changes
    }

    fn take_from(&mut self, other: &Self) {
        self.submit(0, Command::MergeChanges { changes: other.changes() }).unwrap();
    }
}

fn of_tag(name: &str, target: Option<&str>, time_ms: u64, node: NodeId) -> NameChange {
    NameChange {
        repository: repository("a"),
        name: Reference::Tag(tag(name)),
        target: target.map(digest),
        stamp: Stamp { time_ms, node },
        accounts: false,
        signature: None,
        last_target: None,
    }
}

#[test]
fn the_later_push_wins_on_both_nodes_in_any_order() {
    let mut a = Node::member(US);
    let mut b = Node::member(OTHER);
    a.submit(10, put("a", "old", &["v1"])).unwrap();
    b.submit(20, put("a", "new", &["v1"])).unwrap();
    a.take_from(&b);
    b.take_from(&a);
    let new = Some(digest("new").to_string());
    assert_eq!((a.tag("v1"), b.tag("v1")), (new.clone(), new));
    assert_eq!(a.changes(), b.changes());
}

#[test]
fn a_push_after_a_merge_wins_despite_a_slow_clock() {
    let mut node = Node::member(US);
    let merged = vec![of_tag("v1", Some("theirs"), 1_000, OTHER)];
    node.submit(10, Command::MergeChanges { changes: merged }).unwrap();
    node.submit(20, put("a", "ours", &["v1"])).unwrap();
    let change = node.view().change(&repository("a"), &Reference::Tag(tag("v1"))).unwrap().unwrap();
    assert_eq!(change.stamp, Stamp { time_ms: 1_001, node: US });
}

#[test]
fn a_deleted_tag_stays_deleted_when_an_old_node_returns() {
    let mut a = Node::member(US);
    let mut old = Node::member(OTHER);
    old.submit(10, put("a", "x", &["v1"])).unwrap();
    a.take_from(&old);
    assert!(a.tag("v1").is_some());
    a.submit(20, delete_tag("a", "v1")).unwrap();
    a.take_from(&old);
    assert_eq!(a.tag("v1"), None);
    old.take_from(&a);
    assert_eq!(old.tag("v1"), None);
}

#[test]
fn tags_from_before_the_swarm_lose_against_later_changes() {
    let mut a = Node { tables: MemoryTables::default(), index: 0 };
    a.submit(500, put("a", "x", &["v1", "v2"])).unwrap();
    a.submit(500, Command::SetMember { member: Some(Member { node: US, accounts: false }) }).unwrap();
    assert_eq!(a.changes(), [of_tag("v1", Some("x"), 0, US), of_tag("v2", Some("x"), 0, US)]);
    let merged = vec![of_tag("v1", Some("y"), 1, OTHER)];
    a.submit(600, Command::MergeChanges { changes: merged }).unwrap();
    assert_eq!(a.tag("v1"), Some(digest("y").to_string()));
    assert_eq!(a.tag("v2"), Some(digest("x").to_string()));
}

#[test]
fn a_deleted_manifest_is_only_copied_after_a_new_push() {
    let mut a = Node::member(US);
    a.submit(10, put("a", "x", &["v1"])).unwrap();
    a.submit(20, delete("a", "x")).unwrap();
    assert_eq!(a.changes().len(), 2, "the tag and the manifest");
    assert_eq!(a.submit(30, Command::CopyManifest(manifest("a", "x"))), Err(Rejection::ManifestUnknown));
    let mut b = Node::member(OTHER);
    b.submit(15, put("a", "x", &["v1"])).unwrap();
    b.take_from(&a);
    assert!(
        b.tag("v1").is_none() && b.view().manifest_head(&repository("a"), &digest("x")).unwrap().is_none()
    );
    b.submit(40, put("a", "x", &[])).unwrap();
    b.submit(50, set_tag("a", "v2", "x")).unwrap();
    a.submit(60, put("a", "x", &[])).unwrap();
    a.submit(70, Command::CopyManifest(manifest("a", "x"))).unwrap();
}

#[test]
fn an_object_is_listed_as_long_as_its_tag_and_its_manifest_are_here() {
    let object = r#"{"annotations":{"dev.dockless.object.key":"x/1"}}"#;
    let name = format!("object.{}", digest("x/1").hex());
    let mut a = Node::member(US);
    let mut b = Node::member(OTHER);
    a.submit(10, put("a", object, &[&name])).unwrap();
    let listed = |node: &Node| node.view().objects(&repository("a"), "object", "", b"", 9).unwrap().len();
    b.take_from(&a);
    assert_eq!((listed(&a), listed(&b)), (1, 0), "only the tag came");
    b.submit(20, Command::CopyManifest(manifest("a", object))).unwrap();
    assert_eq!(listed(&b), 1);
    b.submit(30, Command::DropCopy { repository: repository("a"), digest: digest(object) }).unwrap();
    assert_eq!(listed(&b), 0);
    b.submit(40, Command::CopyManifest(manifest("a", object))).unwrap();
    a.submit(50, delete("a", object)).unwrap();
    b.take_from(&a);
    assert_eq!(listed(&b), 0);
}

#[test]
fn old_deletions_are_removed() {
    let mut node = Node::member(US);
    for number in 0..10 {
        node.submit(number + 1, put("a", "x", &[&format!("v{number}")])).unwrap();
    }
    node.submit(50, delete_tag("a", "v3")).unwrap();
    let mut seen = Vec::new();
    let mut after = None;
    loop {
        let (page, next) = node.view().changes(&repository("a"), after.as_ref(), 3).unwrap();
        seen.extend(page);
        match next {
            Some(next) => after = Some(next),
            None => break,
        }
    }
    assert_eq!(seen, node.changes());
    assert_eq!(seen.len(), 10);
    node.submit(60, Command::ForgetDeletions { before_ms: 50 }).unwrap();
    assert_eq!(node.changes().len(), 10);
    node.submit(60, Command::ForgetDeletions { before_ms: 51 }).unwrap();
    assert_eq!(node.changes().len(), 9);
}

#[test]
fn each_command_forgets_the_deletions_of_one_page() {
    let mut node = Node::member(US);
    for page in 0..3 {
        let tags: Vec<String> = (0..500).map(|number| format!("v{page}-{number}")).collect();
        node.submit(1, put("a", "x", &tags.iter().map(String::as_str).collect::<Vec<_>>())).unwrap();
    }
    node.submit(50, delete_tag("a", "v2-7")).unwrap();
    assert!(!node.view().has_deletions_before(50).unwrap());
    for is_left in [true, false] {
        node.submit(60, Command::ForgetDeletions { before_ms: 51 }).unwrap();
        assert_eq!(node.view().has_deletions_before(51).unwrap(), is_left);
        assert_eq!(node.view().is_forgetting_deletions().unwrap(), is_left);
    }
}

#[test]
fn a_tag_that_arrives_after_its_deletion_releases_its_image() {
    let cause = |pushed_ms| {
        let mut node = Node::member(US);
        node.submit(pushed_ms, put("a", "image", &[])).unwrap();
        for change in [of_tag("v1", None, 30, OTHER), of_tag("v1", Some("image"), 20, OTHER)] {
            node.submit(50, Command::MergeChanges { changes: vec![change] }).unwrap();
        }
        assert_eq!(node.tag("v1"), None);
        let unused = node.view().unused_since(ReferenceKind::Manifest, &repository("a"), &digest("image"));
        unused.unwrap().unwrap().cause
    };
    assert_eq!(cause(20), UnusedCause::Released);
    assert_eq!(cause(40), UnusedCause::Pushed, "it was pushed again after the deletion");
}

#[test]
fn the_deletion_of_a_tag_releases_only_the_image_that_its_node_had() {
    let mut deleting = Node::member(OTHER);
    deleting.submit(10, put("a", "seen", &["v1"])).unwrap();
    deleting.submit(30, delete_tag("a", "v1")).unwrap();
    // This node has never had the tag, and only passes the deletion on.
    let mut relay = Node::member(NodeId([3; 32]));
    relay.submit(40, Command::MergeChanges { changes: deleting.changes() }).unwrap();
    let cause = |image, changes| {
        let mut node = Node::member(US);
        node.submit(20, put("a", image, &["v1"])).unwrap();
        node.submit(50, Command::MergeChanges { changes }).unwrap();
        assert_eq!(node.tag("v1"), None);
        let unused = node.view().unused_since(ReferenceKind::Manifest, &repository("a"), &digest(image));
        unused.unwrap().unwrap().cause
    };
    assert_eq!(cause("seen", relay.changes()), UnusedCause::Released);
    assert_eq!(cause("unseen", relay.changes()), UnusedCause::TagMoved);
    let of_earlier_release = of_tag("v1", None, 30, OTHER);
    assert_eq!(cause("unseen", vec![of_earlier_release]), UnusedCause::Released);
}

#[test]
fn a_restamp_skips_a_name_that_has_changed_meanwhile() {
    use crate::change::{NewStamp, Restamp};
    let mut node = Node::member(US);
    let name = Reference::Tag(tag("v1"));
    let target = Some(digest("elsewhere"));
    let stamp = Stamp { time_ms: 900, node: OTHER };
    let change = NameChange {
        repository: repository("a"),
        name: name.clone(),
        target,
        stamp,
        accounts: true,
        signature: None,
        last_target: None,
    };
    node.submit(0, Command::MergeChanges { changes: vec![change] }).unwrap();
    let mut restamp = |from_ms, to| {
        let names =
            vec![Restamp { repository: repository("a"), name: name.clone(), from_ms: Some(from_ms), to }];
        node.submit(0, Command::Restamp { names }).unwrap();
        (node.changes().pop().map(|one| (one.stamp, one.accounts)), node.tag("v1").is_some())
    };
    assert_eq!(restamp(899, NewStamp::Forgotten), (Some((stamp, true)), true));
    assert_eq!(restamp(900, NewStamp::Corrected(5)), (Some((Stamp { time_ms: 5, node: US }, true)), true));
    assert_eq!(restamp(5, NewStamp::Brought(7)), (Some((Stamp { time_ms: 7, node: US }, false)), true));
    assert_eq!(restamp(7, NewStamp::Forgotten), (None, false), "its manifest is not here");
}

#[test]
fn every_change_of_a_push_time_is_listed_but_is_no_event() {
    let mut node = Node { tables: MemoryTables::default(), index: 0 };
    node.submit(10, put("a", "m", &["v"])).unwrap();
    let name = Reference::Tag(tag("v"));
    let to = NewStamp::Brought(5);
    let names = vec![Restamp { repository: repository("a"), name: name.clone(), from_ms: None, to }];
    let commands =
        [(20, put("a", "m", &["v"])), (30, set_tag("a", "v", "m")), (5, Command::Restamp { names })];
    for (pushed_ms, command) in commands {
        let before = node.index;
        node.submit(pushed_ms, command).unwrap();
        let view = node.view();
        assert_eq!(view.tag_times(&repository("a")).unwrap(), [(pushed_ms, tag("v"))]);
        assert!(view.names_since(&repository("a"), before, 10).unwrap().unwrap().contains(&name));
        let events = view.events(before, 10).unwrap();
        assert!(events.iter().all(|(_, event)| !matches!(event, crate::event::Event::TagSet { .. })));
    }
}

#[test]
fn a_forgotten_tag_is_listed_but_is_no_deletion() {
    let mut other = Node::member(OTHER);
    other.submit(10, put("a", "m", &["v"])).unwrap();
    let mut node = Node::member(US);
    node.take_from(&other);
    let before = node.index;
    let name = Reference::Tag(tag("v"));
    let to = NewStamp::Forgotten;
    let names = vec![Restamp { repository: repository("a"), name: name.clone(), from_ms: Some(10), to }];
    node.submit(20, Command::Restamp { names }).unwrap();
    assert_eq!(node.tag("v"), None);
    let view = node.view();
    assert_eq!(view.names_since(&repository("a"), before, 10).unwrap(), Some([name].into()));
    assert!(view.changes_after(before, 10).unwrap().iter().all(|command| command.changes.is_empty()));
}
