//! Tags on the two sides of a partition.

use super::{IMAGE, play, swarm};
use crate::change::{Change, Upload};
use crate::plan::{APP, Fault};

#[test]
fn members_without_a_majority_mark_their_tags_wherever_the_replicas_are() {
    for (members, side) in [(4, [0, 1]), (4, [0, 2]), (4, [0, 3]), (5, [0, 1]), (5, [0, 4])] {
        play(swarm(members, 2), "", async move |scene| {
            scene.push_listed(0).await;
            scene.group.inflict(side[0], Fault::IsolateWith(side[1]));
            scene.wait(60).await;
            let tag = scene.get(0, &format!("/v2/{APP}/manifests/v1")).await.expect(200);
            assert_eq!(tag.header("dockless-unconfirmed"), Some("members_away"), "{side:?}");
            let list = scene.get(0, &format!("/v2/{APP}/tags/list")).await;
            assert!(list.status == 503 || list.header("warning").is_some(), "{side:?}");
        });
    }
}

#[test]
fn neither_of_two_members_serves_images_without_a_mark_in_a_partition() {
    play(swarm(2, 2), "", async |scene| {
        scene.push_listed(0).await;
        scene.group.inflict(0, Fault::Isolate);
        scene.wait(2).await;
        for member in 0..2 {
            scene.get(member, &format!("/v1/repositories/{APP}/tags/v1")).await.expect(503);
            scene.get(member, &format!("/v1/repositories/{APP}/tags")).await.expect(503);
            scene.get(member, &format!("/appc/{APP}/fetch/app-v1-linux-amd64.aci")).await.expect(503);
        }
    });
}

#[test]
fn a_tag_outlasts_an_earlier_deletion_that_its_member_has_missed() {
    let (repository, image) = (APP, IMAGE);
    let deletions =
        [Change::DeleteManifest { repository, image, by_rest: false }, Change::RemoveRepository(APP)];
    for deletion in deletions {
        for (tag, is_push) in [("v1", true), ("v2", true), ("v1", false), ("v2", false)] {
            play(swarm(3, 3), "", async move |scene| {
                scene.push(0, APP, "v1", IMAGE).await;
                scene.group.settle().await.unwrap();
                scene.group.inflict(0, Fault::Isolate);
                scene.wait(40).await;
                assert!(scene.users.change(scene.group.host(1), deletion).await.status < 300);
                let change = match is_push {
                    true => Change::Push { repository, tag, image, upload: Upload::Whole },
                    false => Change::SetTag { repository, tag, image },
                };
                assert!(scene.users.change(scene.group.host(0), change).await.status < 300);
                scene.group.heal().await.unwrap();
                scene.wait(10).await;
                for member in 0..3 {
                    scene.pull(member, tag, IMAGE).await;
                }
            });
        }
    }
}
