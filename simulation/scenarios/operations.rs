//! Renames and purges beside kills, pushes and each other.

use std::time::Duration;

use dockless_meta::RowKind;
use dockless_oci::{Reference, RepositoryName};
use dockless_testkit::Response;
use futures_util::future::join;
use serde_json::{Value, json};

use super::{APP, Change, Fault, IMAGE, INDEX, Kind, Observer, PLATFORM, REFERRER};
use super::{Scene, Seen, Setup, Upload, play, shown, swarm};

const NEW: &str = "team/new";
const TAGS: [(&str, usize); 3] = [("v1", IMAGE), ("note", REFERRER), ("latest", INDEX)];

/// An image that `TAGS` lacks.
const OTHER: usize = 2;

fn both_kinds() -> [Setup; 2] {
    [swarm(3, 2), Setup::plain(Kind::Cluster, 3, 3)]
}

impl Scene {
    async fn push_to_rename(&self) {
        for (tag, image) in TAGS {
            self.push(0, APP, tag, image).await;
        }
        self.wait(5).await;
        self.group.settle().await.unwrap();
    }

    async fn ask_to(&self, at: usize, action: &str, from: &str, to: &str) -> Response {
        self.group.host(at).admin("POST", &format!("{action}?repository={from}"), json!({ "to": to })).await
    }

    async fn purge_at(&self, at: usize, image: &str) -> Response {
        self.group
            .host(at)
            .admin("POST", &format!("bin/purge?repository={APP}"), json!({ "image": image }))
            .await
    }

    fn records_at(&self, member: usize, kind: RowKind) -> Vec<String> {
        self.group.host(member).view().unwrap().rows_below(kind.prefix()).unwrap().into_values().collect()
    }

    /// Waits until a row of the member has this text.
    async fn has_recorded(&self, member: usize, kind: RowKind, text: &str) {
        let clock = &self.group.world.clock;
        let deadline = clock.monotonic() + Duration::from_secs(20);
        while !self.records_at(member, kind).iter().any(|record| record.contains(text)) {
            assert!(clock.monotonic() < deadline, "no record has `{text}`");
            clock.sleep(Duration::from_micros(100)).await;
        }
    }

    /// Expects that the holds end, and that all members then have all images under one name and none under the other.
    async fn expect_only_under(&self, name: &str, other: &str) {
        let released = async || {
            let holds =
                Vec::from_iter(self.group.numbers().flat_map(|at| self.records_at(at, RowKind::Hold)));
            if holds.is_empty() { Ok(()) } else { Err(format!("{holds:?}")) }
        };
        self.group.eventually(released).await.unwrap();
        self.wait(6).await;
        for host in self.group.members() {
            let observer = Observer { users: &self.users, host };
            for (tag, image) in TAGS {
                assert_eq!(observer.pull(name, tag).await, Ok(Seen::Image(image)), "{name}:{tag}");
                assert_eq!(observer.pull(other, tag).await, Ok(Seen::Absent), "{other}:{tag}");
            }
        }
    }

    /// Pushes an image to all members, and deletes its tag.
    async fn leak(&self) {
        self.push(0, APP, "leaked", OTHER).await;
        self.wait(5).await;
        for member in self.group.numbers() {
            self.pull(member, "leaked", OTHER).await;
        }
        self.admin(0, "DELETE", &format!("repositories/{APP}/tags/leaked"), Value::Null).await;
    }

    async fn expect_purged(&self) {
        let purged = async || {
            let blobs = || self.users.images[OTHER].blobs();
            match self.group.members().find(|host| blobs().any(|blob| host.has_intact(blob))) {
                Some(host) => Err(format!("{} has a file of the image", host.name())),
                None => Ok(()),
            }
        };
        self.group.eventually(purged).await.unwrap();
        let confirmed = self.purge_at(0, "leaked").await.expect(200).json();
        assert_eq!([&confirmed["kept"], &confirmed["missing"]], [&json!([]); 2]);
        assert_eq!(self.records_at(0, RowKind::Purge), [""; 0]);
    }
}

#[test]
fn a_rename_goes_on_after_a_power_cut_in_each_phase() {
    for phase in ["copying", "deleting"] {
        for setup in both_kinds() {
            play(setup, "", async move |scene| {
                scene.push_to_rename().await;
                let crash = async {
                    scene.has_recorded(0, RowKind::Hold, phase).await;
                    scene.group.inflict(0, Fault::PowerCut);
                };
                assert_ne!(join(scene.ask_to(0, "rename", APP, NEW), crash).await.0.status, 200);
                scene.wait(10).await;
                scene.ask_to(1, "rename", NEW, APP).await.expect(503);
                let (whole, partial) = if phase == "copying" { (APP, NEW) } else { (NEW, APP) };
                let reader = scene.group.host(1);
                let tags =
                    async |name| reader.admin("GET", &format!("repositories/{name}/tags"), Value::Null).await;
                tags(partial).await.expect(503);
                let listed = tags(whole).await;
                if listed.status != 503 {
                    assert_eq!(listed.expect(200).json()["tags"].as_array().unwrap().len(), TAGS.len());
                }
                if reader.view().unwrap().member().unwrap().is_none() {
                    let catalog = reader.admin("GET", "repositories", Value::Null).await.expect(200).json();
                    assert!(catalog.to_string().contains(whole) && !catalog.to_string().contains(partial));
                }
                scene.group.heal().await.unwrap();
                scene.expect_only_under(NEW, APP).await;
                assert_eq!(scene.ask_to(1, "rename", APP, NEW).await.expect(200).json()["was_done"], true);
            });
        }
    }
}

#[test]
fn a_running_rename_is_joined_and_refuses_the_way_back() {
    for setup in both_kinds() {
        play(setup, "", async |scene| {
            scene.push_to_rename().await;
            let others = async {
                scene.has_recorded(0, RowKind::Hold, "copying").await;
                join(scene.ask_to(1, "rename", APP, NEW), scene.ask_to(2, "rename", NEW, APP)).await
            };
            let (first, (joined, back)) = join(scene.ask_to(0, "rename", APP, NEW), others).await;
            assert_eq!(first.expect(200).json(), joined.expect(200).json());
            assert!(shown(&back).contains("another rename"), "{}", shown(&back));
            scene.expect_only_under(NEW, APP).await;
        });
    }
}

#[test]
fn a_cancelled_rename_changes_nothing() {
    for setup in both_kinds() {
        play(setup, "", async |scene| {
            scene.push_to_rename().await;
            let cancel = async {
                scene.has_recorded(0, RowKind::Hold, "copying").await;
                scene.ask_to(1, "rename/cancel", APP, NEW).await.expect(200);
            };
            let stopped = shown(&join(scene.ask_to(0, "rename", APP, NEW), cancel).await.0);
            assert!(stopped.contains("was stopped"), "{stopped}");
            scene.expect_only_under(APP, NEW).await;
        });
    }
}

#[test]
fn a_push_at_another_member_waits_for_a_rename() {
    for setup in both_kinds() {
        play(setup, "", async |scene| {
            scene.push_to_rename().await;
            let push = async {
                scene.has_recorded(0, RowKind::Hold, "copying").await;
                let push = Change::Push { repository: APP, tag: "late", image: OTHER, upload: Upload::Whole };
                scene.users.change(scene.group.host(2), push).await.expect(201);
            };
            join(scene.ask_to(0, "rename", APP, NEW), push).await.0.expect(200);
            scene.expect_only_under(NEW, APP).await;
            scene.pull(1, "late", OTHER).await;
        });
    }
}

#[test]
fn a_rename_is_refused_while_a_member_is_away() {
    for setup in both_kinds() {
        play(setup, "", async |scene| {
            scene.push_to_rename().await;
            scene.group.inflict(2, Fault::Kill);
            scene.wait(10).await;
            let refused = shown(&scene.ask_to(0, "rename", APP, NEW).await.expect(503));
            assert!(refused.contains("does not answer"), "{refused}");
            scene.push(1, APP, "more", PLATFORM).await;
            scene.group.heal().await.unwrap();
            scene.expect_only_under(APP, NEW).await;
        });
    }
}

#[test]
fn a_purge_after_a_rename_leaves_nothing_under_the_old_name() {
    for setup in both_kinds() {
        play(setup, "", async |scene| {
            scene.push(0, NEW, "leaked", OTHER).await;
            scene.wait(5).await;
            scene.ask_to(1, "rename", NEW, APP).await.expect(200);
            scene.admin(0, "DELETE", &format!("repositories/{APP}/tags/leaked"), Value::Null).await;
            scene.wait(5).await;
            assert_eq!(scene.purge_at(0, "leaked").await.expect(200).json()["kept"], json!([]));
            let mut blobs = scene.users.images[OTHER].blobs();
            assert!(!blobs.any(|blob| scene.group.members().any(|host| host.has_intact(blob))));
        });
    }
}

#[test]
fn a_member_with_a_wrong_clock_refuses_a_rename_at_once() {
    play(swarm(3, 2), "", async |scene| {
        scene.push_to_rename().await;
        scene.group.inflict(0, Fault::ClockAhead { seconds: 3_600 });
        let refused = shown(&scene.ask_to(0, "rename", APP, NEW).await.expect(503));
        assert!(refused.contains("minutes ahead"), "{refused}");
        assert_eq!(scene.records_at(0, RowKind::Hold), [""; 0]);
        scene.group.heal().await.unwrap();
        scene.expect_only_under(APP, NEW).await;
    });
}

#[test]
fn a_purge_is_not_confirmed_before_its_tombstones_are_written() {
    play(swarm(3, 2), "", async |scene| {
        scene.leak().await;
        scene.group.inflict(0, Fault::ClockAhead { seconds: 3_600 });
        let refused = shown(&scene.purge_at(0, "leaked").await.expect(503));
        assert!(refused.contains("minutes ahead"), "{refused}");
        scene.group.heal().await.unwrap();
        // The node writes them without a second request.
        scene.wait(60).await;
        let repository = RepositoryName::parse(APP).unwrap();
        let image = Reference::Digest(scene.users.images[OTHER].manifest.digest.clone());
        let change = scene.group.host(0).view().unwrap().change(&repository, &image).unwrap();
        assert_eq!(change.unwrap().target, None);
        scene.expect_purged().await;
    });
}

#[test]
fn a_member_does_its_part_of_a_purge_when_it_returns() {
    for setup in both_kinds() {
        play(setup, "", async |scene| {
            scene.leak().await;
            scene.group.inflict(2, Fault::Kill);
            scene.wait(10).await;
            assert_ne!(scene.purge_at(0, "leaked").await.expect(200).json()["missing"], json!([]));
            scene.wait(600).await;
            scene.group.heal().await.unwrap();
            scene.expect_purged().await;
        });
    }
}

#[test]
fn a_purge_goes_on_after_a_power_cut() {
    for setup in both_kinds() {
        play(setup, "", async |scene| {
            scene.leak().await;
            let crash = async {
                scene.has_recorded(0, RowKind::Purge, "\"part\"").await;
                scene.group.inflict(0, Fault::PowerCut);
            };
            assert_ne!(join(scene.purge_at(0, "leaked"), crash).await.0.status, 200);
            scene.group.heal().await.unwrap();
            scene.expect_purged().await;
        });
    }
}
