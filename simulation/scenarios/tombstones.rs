//! How long a swarm remembers deletions while its members are present, away for months, replaced or forgotten.

use serde_json::{Value, json};

use super::{APP, Change, Fault, IMAGE, PLATFORM, Scene, Setup, play, swarm};

impl Scene {
    /// Moves the calendar on, and restarts the running members, which then look for old tombstones.
    async fn let_days_pass(&self, days: i64) {
        let running = Vec::from_iter(self.group.numbers().filter(|member| self.group.host(*member).is_up()));
        for member in &running {
            self.stop(*member).await;
        }
        self.group.calendar.jump_wall(days * 86_400_000);
        for member in &running {
            self.start(*member).await;
        }
        self.wait(120).await;
    }

    /// The number of tombstones on the running members.
    fn tombstones(&self) -> usize {
        let views = self.group.members().filter(|host| host.is_up()).filter_map(|host| host.view());
        views.map(|view| view.find_changes(|change, _| change.target.is_none()).unwrap().len()).sum()
    }

    /// All members get `v1` and `v2`. Returns the id of member 2.
    async fn push_two_images(&self) -> Value {
        self.push(0, APP, "v1", IMAGE).await;
        self.push(0, APP, "v2", PLATFORM).await;
        self.group.settle().await.unwrap();
        for member in self.group.numbers() {
            self.pull(member, "v1", IMAGE).await;
        }
        self.wait(5).await;
        self.admin(2, "GET", "swarm", Value::Null).await["id"].take()
    }

    async fn delete_first_image(&self) {
        let deletion = Change::DeleteManifest { repository: APP, image: IMAGE, by_rest: false };
        self.users.change(self.group.host(0), deletion).await.expect(202);
        self.wait(5).await;
    }

    async fn expect_deleted(&self, at: usize) {
        for reference in ["v1", self.users.images[IMAGE].manifest.digest.as_str()] {
            self.get(at, &format!("/v2/{APP}/manifests/{reference}")).await.expect(404);
        }
        self.pull(at, "v2", PLATFORM).await;
    }
}

#[test]
fn a_deletion_holds_when_a_member_returns_after_a_year() {
    for has_cache in [false, true] {
        play(Setup { has_cache, ..swarm(3, 3) }, "", async |scene| {
            scene.push_two_images().await;
            scene.group.inflict(2, Fault::Kill);
            scene.delete_first_image().await;
            for _ in 0..2 {
                scene.let_days_pass(183).await;
            }
            assert!(scene.tombstones() > 0);
            scene.group.heal().await.unwrap();
            scene.let_days_pass(0).await;
            assert_eq!(scene.tombstones(), 0);
            for member in 0..3 {
                scene.expect_deleted(member).await;
            }
        });
    }
}

#[test]
fn a_member_that_has_missed_a_new_secret_follows_the_deletion_of_a_newer_member() {
    play(swarm(3, 3), "", async |scene| {
        scene.push_two_images().await;
        scene.stop(2).await;
        scene.group.machines[2].is_member.set(false);
        assert!(scene.group.rotate(0).await);
        scene.wait(10).await;
        scene.group.begin_join(3).await.unwrap();
        scene.wait(30).await;
        let deletion = Change::DeleteManifest { repository: APP, image: IMAGE, by_rest: false };
        scene.users.change(scene.group.host(3), deletion).await.expect(202);
        scene.let_days_pass(100).await;
        let token = scene.admin(0, "GET", "swarm/token", Value::Null).await["token"].take();
        scene.group.host(2).configuration.borrow_mut().push_str(&format!("swarm.token = {token}\n"));
        scene.group.machines[2].is_member.set(true);
        scene.group.heal().await.unwrap();
        scene.wait(30).await;
        for member in 0..4 {
            scene.expect_deleted(member).await;
        }
    });
}

#[test]
fn tombstones_go_after_ninety_days_when_all_members_have_them() {
    for members in [1, 4] {
        play(swarm(members, 2), "", async |scene| {
            scene.push(0, APP, "v1", IMAGE).await;
            scene.push(0, APP, "v2", PLATFORM).await;
            scene.delete_first_image().await;
            scene.let_days_pass(89).await;
            assert!(scene.tombstones() > 0);
            scene.let_days_pass(2).await;
            assert_eq!(scene.tombstones(), 0);
            scene.expect_deleted(0).await;
            assert_eq!(scene.tombstones(), 0);
        });
    }
}

#[test]
fn tombstones_stay_for_a_member_that_cannot_store_them() {
    play(swarm(3, 3), "", async |scene| {
        scene.push_two_images().await;
        scene.group.inflict(2, Fault::Kill);
        scene.delete_first_image().await;
        scene.group.partition(&[&[0, 1]]);
        scene.let_days_pass(100).await;
        scene.start(2).await;
        scene.group.inflict(2, Fault::HungDisk);
        scene.group.partition(&[&[0, 1, 2]]);
        for member in 0..2 {
            scene.stop(member).await;
            scene.start(member).await;
        }
        scene.wait(180).await;
        assert!(scene.tombstones() > 0);
        scene.group.heal().await.unwrap();
        scene.expect_deleted(2).await;
    });
}

#[test]
fn members_that_never_met_an_absent_one_keep_its_tombstones_until_it_is_forgotten() {
    play(swarm(3, 3), "", async |scene| {
        let id = scene.push_two_images().await;
        scene.group.inflict(2, Fault::Kill);
        scene.delete_first_image().await;
        scene.group.machines[2].is_member.set(false);
        for member in 0..2 {
            scene.group.replace_disk(member, true).await.unwrap();
            scene.wait(120).await;
        }
        assert!(
            !scene.admin(0, "GET", "swarm", Value::Null).await.to_string().contains(id.as_str().unwrap())
        );
        scene.let_days_pass(100).await;
        assert!(scene.tombstones() > 0);
        scene.admin(0, "POST", "swarm/forget", json!({ "member": id })).await;
        scene.let_days_pass(0).await;
        assert_eq!(scene.tombstones(), 0);
    });
}

#[test]
fn tombstones_stay_for_a_member_whose_address_a_new_one_has_taken() {
    play(swarm(3, 3), "", async |scene| {
        let id = scene.push_two_images().await;
        scene.group.replace_disk(2, false).await.unwrap();
        scene.group.settle().await.unwrap();
        scene.delete_first_image().await;
        scene.wait(60).await;
        assert!(
            !scene.admin(0, "GET", "swarm", Value::Null).await.to_string().contains(id.as_str().unwrap())
        );
        scene.let_days_pass(100).await;
        assert!(scene.tombstones() > 0);
        scene.admin(0, "POST", "swarm/forget", json!({ "member": id })).await;
        scene.let_days_pass(0).await;
        assert_eq!(scene.tombstones(), 0);
    });
}
