//! Replication rules whose node is interrupted.

use std::time::Duration;

use dockless_oci::{RepositoryName, Tag};

use super::{APP, IMAGE, Scene, play, swarm};
use crate::change::Change;
use crate::front::{FRONT, Front};
use crate::host::PORT;
use crate::plan::{Fault, FrontKind};

const DELETION: Change = Change::DeleteTag { repository: APP, tag: "v1", by_rest: false };

impl Scene {
    /// Starts a registry, and a rule that passes pushes and deletions on to it.
    async fn start_target(&self) -> Front {
        let target = Front::new(&self.group, FrontKind::Target, 1);
        target.connect(&self.group, &self.users).await.unwrap();
        let address = format!("http://10.0.0.{FRONT}:{PORT}");
        self.apply(0, &format!("[[replication]]\nname = 'out'\nto = '{address}'\ndelete = true")).await;
        self.wait(10).await;
        target
    }
}

fn has_tag(target: &Front) -> bool {
    let (repository, tag) = (RepositoryName::parse(APP).unwrap(), Tag::parse("v1").unwrap());
    target.host.view().unwrap().tag(&repository, &tag).unwrap().is_some()
}

#[test]
fn a_deletion_follows_a_copy_whose_node_was_killed_or_had_a_full_disk() {
    for is_killed in [true, false] {
        play(swarm(1, 1), "", async move |scene| {
            let (group, target) = (&scene.group, scene.start_target().await);
            scene.push(0, APP, "v1", IMAGE).await;
            if !is_killed {
                group.inflict(0, Fault::FullDisk { free: 0 });
            }
            let until = group.world.clock.monotonic() + Duration::from_secs(5);
            while !has_tag(&target) && group.world.clock.monotonic() < until {
                group.world.clock.sleep(Duration::from_micros(200)).await;
            }
            if is_killed {
                assert!(has_tag(&target));
                group.inflict(0, Fault::Kill);
            }
            scene.wait(1).await;

            // Otherwise the next comparison would record the copy before the deletion.
            target.host.stop().await.unwrap();
            group.host(0).repair_disk();
            scene.start(0).await;
            scene.users.change(group.host(0), DELETION).await.expect(202);
            target.host.start().await.unwrap();
            scene.wait(400).await;
            assert!(!has_tag(&target), "killed: {is_killed}");
        });
    }
}

#[test]
fn a_member_that_is_cut_off_passes_a_deletion_on_only_when_it_is_back() {
    play(swarm(3, 2), "", async |scene| {
        let target = scene.start_target().await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.wait(10).await;
        assert!(has_tag(&target));
        scene.group.inflict(0, Fault::Isolate);
        scene.wait(60).await;
        scene.users.change(scene.group.host(0), DELETION).await.expect(202);
        scene.wait(60).await;
        assert!(has_tag(&target), "the others may have got a later push");
        scene.group.heal().await.unwrap();
        scene.wait(400).await;
        assert!(!has_tag(&target));
    });
}

#[test]
fn a_deleted_tag_that_a_member_copied_while_cut_off_goes_when_it_is_back() {
    // Only one of them keeps the rule afterwards.
    for away in 0..3 {
        play(swarm(3, 3), "", async move |scene| {
            let target = scene.start_target().await;
            target.host.stop().await.unwrap();
            scene.push(away, APP, "v1", IMAGE).await;
            scene.wait(10).await;
            scene.group.inflict(away, Fault::Isolate);
            scene.wait(60).await;
            scene.users.change(scene.group.host((away + 1) % 3), DELETION).await.expect(202);
            target.host.start().await.unwrap();
            scene.wait(60).await;
            assert!(has_tag(&target), "member {away} cannot know of the deletion");
            scene.group.heal().await.unwrap();
            scene.wait(60).await;
            assert!(!has_tag(&target), "member {away} is back");
        });
    }
}

#[test]
fn an_excluded_machine_stops_its_rules() {
    play(swarm(3, 2), "", async |scene| {
        let target = scene.start_target().await;
        scene.group.exclude(2).await.unwrap();
        scene.push(2, APP, "v1", IMAGE).await;
        scene.wait(120).await;
        assert!(!has_tag(&target));
        scene.push(0, APP, "v1", IMAGE).await;
        scene.wait(120).await;
        assert!(has_tag(&target), "the members go on");
    });
}
