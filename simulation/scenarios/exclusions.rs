//! Rotations that exclude members, while others are away or rotate too.

use serde_json::{Value, json};

use super::{APP, Fault, IMAGE, Observer, PLATFORM, Scene, Seen, play, swarm};

impl Scene {
    async fn id(&self, number: usize) -> Value {
        self.admin(number, "GET", "swarm", Value::Null).await["id"].take()
    }

    async fn exclude(&self, at: usize, id: Value) {
        self.admin(at, "POST", "swarm/rotate", json!({ "without": [id] })).await;
    }

    async fn secret(&self, number: usize) -> String {
        let token = self.admin(number, "GET", "swarm/token", Value::Null).await["token"].take();
        token.as_str().unwrap().split('@').next().unwrap().to_owned()
    }

    /// Waits until each of these members is connected to the others, and to nobody else.
    async fn are_one_swarm(&self, members: &[usize]) {
        let connected = async || {
            for member in members {
                let status = self.group.host(*member).must("GET", "swarm", Value::Null).await?;
                let others =
                    status["members"].as_array().into_iter().flatten().filter(|one| one["connected"] == true);
                if others.count() + 1 != members.len() || status["catching_up"] == true {
                    return Err(format!("{member} has {status}"));
                }
            }
            Ok(())
        };
        self.group.eventually(connected).await.unwrap();
    }

    async fn add_user(&self, at: usize, name: &str) {
        self.admin(at, "POST", "users", json!({ "name": name })).await;
    }

    async fn user_names(&self, members: &[usize]) -> Vec<String> {
        let users = self.agreed(members, "users").await["users"].take();
        users.as_array().unwrap().iter().map(|user| user["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Accounts, with which everybody may push and pull.
    pub(super) async fn turn_accounts_on(&self) {
        let rule =
            "users = ['anonymous']\nrepositories = '**'\nactions = ['pull', 'push', 'delete', 'catalog']";
        self.apply(0, &format!("access.accounts = true\n[[access.rules]]\n{rule}")).await;
        self.wait(5).await;
        self.group.settle().await.unwrap();
    }
}

#[test]
fn concurrent_exclusions_end_in_one_swarm_without_both() {
    play(swarm(5, 2), "", async |scene| {
        let (first, second) = (scene.id(3).await, scene.id(4).await);
        scene.group.partition(&[&[0, 1, 4], &[2, 3]]);
        scene.exclude(0, first).await;
        scene.exclude(2, second).await;
        scene.wait(5).await;
        scene.group.partition(&[&[0, 1, 2, 3, 4]]);
        scene.are_one_swarm(&[0, 1, 2]).await;
        scene.wait(120).await;
        let secret = scene.secret(0).await;
        assert!(secret != scene.secret(3).await && secret != scene.secret(4).await);
        scene.are_one_swarm(&[0, 1, 2]).await;
    });
}

#[test]
fn a_returning_member_takes_nothing_from_an_excluded_machine() {
    play(swarm(3, 3), "", async |scene| {
        scene.turn_accounts_on().await;
        scene.stop(1).await;
        scene.exclude(0, scene.id(2).await).await;
        scene.add_user(2, "finder").await;
        scene.push(2, APP, "v1", PLATFORM).await;
        scene.start(1).await;
        scene.are_one_swarm(&[0, 1]).await;
        assert_eq!(scene.user_names(&[0, 1]).await, [""; 0]);
        assert_eq!(scene.group.host(1).blobs(), [""; 0]);
    });
}

#[test]
fn what_came_from_an_excluded_machine_is_taken_back_also_at_second_hand() {
    play(swarm(4, 4), "", async |scene| {
        scene.turn_accounts_on().await;
        for name in ["alice", "bob"] {
            scene.add_user(0, name).await;
        }
        scene.push(0, APP, "v1", IMAGE).await;
        scene.push(0, APP, "v2", IMAGE).await;
        scene.wait(5).await;
        scene.group.settle().await.unwrap();
        let excluded = scene.id(3).await;
        scene.group.partition(&[&[0], &[1, 2], &[2, 3]]);
        scene.exclude(0, excluded).await;
        scene.add_user(3, "finder").await;
        scene.admin(3, "DELETE", "users/alice", Value::Null).await;
        scene.push(3, APP, "v1", PLATFORM).await;
        scene.admin(3, "DELETE", &format!("repositories/{APP}/tags/v2"), Value::Null).await;
        assert_eq!(scene.user_names(&[1, 2, 3]).await, ["bob", "finder"]);
        scene.wait(60).await;
        scene.pull(2, "v1", PLATFORM).await;
        scene.add_user(1, "accomplice").await;
        scene.admin(1, "DELETE", "users/bob", Value::Null).await;
        scene.stop(1).await;
        scene.start(1).await;

        scene.group.partition(&[&[0, 1, 2, 3]]);
        scene.are_one_swarm(&[0, 1, 2]).await;
        assert_eq!(scene.user_names(&[0, 1, 2]).await, ["alice"]);
        for (member, tag) in (0..3).flat_map(|member| [(member, "v1"), (member, "v2")]) {
            let observer = Observer { users: &scene.users, host: scene.group.host(member) };
            let is_right = async || match observer.pull(APP, tag).await? {
                Seen::Image(IMAGE) => Ok(()),
                Seen::Image(_) => panic!("{member} serves the excluded machine's {tag}"),
                other => Err(format!("{member} has {other:?} as {tag}")),
            };
            scene.group.eventually(is_right).await.unwrap();
        }
    });
}

#[test]
fn backdated_pushes_and_those_under_a_new_key_are_taken_back() {
    play(swarm(5, 5), "", async |scene| {
        // The others forget it, so it returns as a stranger.
        scene.admin(4, "POST", "swarm/leave", json!({ "force": true })).await;
        scene.push(3, APP, "earlier", IMAGE).await;
        scene.wait(600).await;
        let excluded = scene.id(3).await;
        scene.group.partition(&[&[0], &[1, 2, 3]]);
        scene.exclude(0, excluded).await;
        scene.group.host(3).set_clock_ahead(-120_000);
        scene.push(3, APP, "backdated", PLATFORM).await;
        scene.push(1, APP, "honest", IMAGE).await;
        scene.wait(5).await;
        scene.group.partition(&[&[0], &[1, 2, 3, 4]]);
        scene.admin(4, "POST", "swarm/join", scene.admin(3, "GET", "swarm/token", Value::Null).await).await;
        scene.wait(30).await;
        scene.push(4, APP, "new-key", PLATFORM).await;
        scene.wait(60).await;
        let tags = async |at| scene.get(at, &format!("/v2/{APP}/tags/list")).await.json()["tags"].take();
        assert_eq!(tags(2).await, json!(["backdated", "earlier", "honest", "new-key"]));

        scene.group.partition(&[&[0, 1, 2, 3, 4]]);
        scene.wait(300).await;
        for member in 0..3 {
            assert_eq!(tags(member).await, json!(["earlier", "honest"]), "{member}");
        }
    });
}

#[test]
fn deletions_under_the_accounts_of_an_excluded_machine_are_taken_back() {
    play(swarm(3, 3), "", async |scene| {
        scene.turn_accounts_on().await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.group.settle().await.unwrap();
        let excluded = scene.id(2).await;
        scene.group.partition(&[&[0], &[1, 2]]);
        scene.exclude(0, excluded).await;
        scene.add_user(2, "finder").await;
        assert_eq!(scene.user_names(&[1, 2]).await, ["finder"]);
        scene.admin(1, "DELETE", &format!("repositories/{APP}/tags/v1"), Value::Null).await;
        scene.group.partition(&[&[0, 1, 2]]);
        scene.are_one_swarm(&[0, 1]).await;
        scene.wait(120).await;
        for member in 0..2 {
            scene.pull(member, "v1", IMAGE).await;
        }
    });
}

#[test]
fn members_that_never_reached_the_excluded_machine_keep_their_changes() {
    play(swarm(4, 2), "", async |scene| {
        scene.turn_accounts_on().await;
        scene.add_user(3, "earlier").await;
        let excluded = scene.id(3).await;
        scene.wait(1).await;
        scene.group.partition(&[&[0, 3], &[1, 2]]);
        scene.exclude(0, excluded).await;
        scene.add_user(1, "one").await;
        scene.add_user(2, "two").await;
        scene.group.partition(&[&[0, 1, 2], &[3]]);
        scene.are_one_swarm(&[0, 1, 2]).await;
        assert_eq!(scene.user_names(&[0, 1, 2]).await, ["earlier", "one", "two"]);
    });
}

#[test]
fn an_excluded_machine_cannot_exclude_the_member_that_has_excluded_it() {
    play(swarm(4, 2), "", async |scene| {
        let (first, last) = (scene.id(0).await, scene.id(3).await);
        scene.stop(1).await;
        scene.exclude(0, last).await;
        scene.wait(2).await;
        scene.exclude(3, first).await;
        scene.start(1).await;
        scene.wait(120).await;
        scene.are_one_swarm(&[0, 1, 2]).await;
    });
}

#[test]
fn the_revenge_of_an_excluded_machine_does_not_spread_through_a_returning_member() {
    play(swarm(4, 3), "", async |scene| {
        scene.turn_accounts_on().await;
        scene.push(0, APP, "v1", IMAGE).await;
        scene.add_user(0, "alice").await;
        let (first, last) = (scene.id(0).await, scene.id(3).await);
        scene.stop(2).await;
        scene.group.partition(&[&[0, 1], &[2, 3]]);
        scene.exclude(0, last).await;
        scene.exclude(3, first).await;
        scene.start(2).await;
        scene.wait(15).await;
        scene.group.partition(&[&[0, 1, 2, 3]]);
        scene.wait(120).await;
        scene.are_one_swarm(&[0, 1, 2]).await;
        for member in 0..3 {
            scene.pull(member, "v1", IMAGE).await;
        }
        assert_eq!(scene.user_names(&[0, 1, 2]).await, ["alice"]);
        assert_ne!(scene.secret(3).await, scene.secret(0).await);
    });
}

#[test]
fn an_excluded_machine_is_named_and_says_that_it_is_excluded() {
    play(swarm(3, 2), "", async |scene| {
        let id = scene.id(2).await;
        let short = json!({ "without": [id.as_str().unwrap()[..2]] });
        scene.group.host(0).admin("POST", "swarm/rotate", short).await.expect(400);
        let eight = json!({ "without": [id.as_str().unwrap()[..8]] });
        assert_eq!(scene.admin(0, "POST", "swarm/rotate", eight).await["excluded"][0]["id"], id);
        scene.reports(2, "\"excluded\":true").await;
        assert!(scene.readiness(2).await.unwrap_err().contains("excluded"));
        assert_eq!(scene.readiness(1).await, Ok(()));
    });
}

#[test]
fn an_excluded_machine_that_is_given_the_token_returns_under_a_new_id() {
    play(swarm(3, 2), "", async |scene| {
        let old = scene.id(2).await;
        scene.exclude(0, old.clone()).await;
        scene.admin(2, "POST", "swarm/leave", json!({ "force": true })).await;
        scene.admin(2, "POST", "swarm/join", scene.admin(0, "GET", "swarm/token", Value::Null).await).await;
        scene.wait(30).await;
        assert_ne!(scene.id(2).await, old);
        scene.admin(1, "POST", "swarm/rotate", json!({})).await;
        scene.wait(5).await;
        scene.are_one_swarm(&[0, 1, 2]).await;
    });
}

#[test]
fn a_rotation_on_a_full_disk_is_refused_and_changes_nothing() {
    play(swarm(2, 2), "", async |scene| {
        let before = scene.secret(0).await;
        scene.group.inflict(1, Fault::FullDisk { free: 0 });
        let refused = scene.group.host(1).admin("POST", "swarm/rotate", json!({})).await.expect(500);
        scene.wait(10).await;
        assert_eq!(scene.secret(0).await, before);
        assert!(String::from_utf8_lossy(&refused.body).contains("the secret was not replaced"));
    });
}

#[test]
fn another_member_prints_the_new_tokens_as_soon_as_a_rotation_has_returned() {
    for path in ["swarm/token", "swarm/guest-token"] {
        play(swarm(2, 2), "", async move |scene| {
            let before = scene.admin(0, "GET", path, Value::Null).await;
            assert!(scene.group.rotate(1).await);
            let at_once = scene.admin(0, "GET", path, Value::Null).await;
            assert_ne!(at_once, before, "{path}");
            scene.wait(10).await;
            assert_eq!(at_once, scene.admin(0, "GET", path, Value::Null).await, "{path}");
        });
    }
}
