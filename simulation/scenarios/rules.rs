//! Rules, teams and their history at several members, and the plans of changes.

use serde_json::{Value, json};

use super::{APP, Change, Fault, IMAGE, Kind, PLATFORM, Scene, Setup, Users, descriptions, play, swarm};
use crate::change::Right;

fn retention(rules: &[(&str, u32)]) -> String {
    let rule = |(pattern, keep): &(&str, u32)| {
        format!("[[gc.retention]]\nrepositories = '{pattern}'\nkeep_newest = {keep}\n")
    };
    rules.iter().map(rule).fold("# rules\n".to_owned(), |text, rule| text + &rule)
}

impl Scene {
    async fn tags_after_collection(&self) -> Value {
        for member in 0..2 {
            self.admin(member, "POST", "gc", json!({ "now": true })).await;
        }
        self.wait(2).await;
        self.get(0, &format!("/v2/{APP}/tags/list")).await.expect(200).json()["tags"].take()
    }

    async fn push_three_tags(&self) {
        for (tag, image) in [("v1", 2), ("v2", 3), ("v3", IMAGE)] {
            self.push(0, APP, tag, image).await;
            self.wait(1).await;
        }
        self.group.settle().await.unwrap();
    }
}

#[test]
fn rules_that_nobody_has_ordered_delete_nothing_until_they_are_confirmed() {
    // Each side is the first once, whatever the ids are.
    for (own, other) in [(APP, "team/**"), ("team/**", APP)] {
        play(swarm(2, 2), "", async move |scene| {
            scene.push_three_tags().await;
            scene.group.partition(&[]);
            scene.apply(0, &retention(&[(own, 9)])).await;
            scene.apply(1, &retention(&[("ci/**", 5), (other, 1)])).await;
            scene.apply(0, &retention(&[("a/**", 5), ("b/**", 5), ("c/**", 5), (own, 9)])).await;
            scene.group.heal().await.unwrap();
            let shown = scene.agreed(&[0, 1], "settings").await;
            assert!(shown["problems"][0].as_str().unwrap().contains("at the same time"), "{shown}");
            assert_eq!(scene.tags_after_collection().await, json!(["v1", "v2", "v3"]));

            let effects = scene.apply(1, &retention(&[(other, 1)])).await;
            assert_eq!(effects, ["retention deletes 2 more tags: team/app (v1, v2)"]);
            assert_eq!(scene.agreed(&[0, 1], "settings").await["problems"], json!([]));
            assert_eq!(scene.tags_after_collection().await, json!(["v3"]));
        });
    }
}

#[test]
fn a_removed_retention_rule_deletes_nothing_although_it_was_edited() {
    play(swarm(2, 2), "", async |scene| {
        scene.apply(0, &retention(&[("team/**", 9)])).await;
        scene.push_three_tags().await;
        scene.group.partition(&[]);
        scene.apply(0, &retention(&[])).await;
        scene.apply(1, &retention(&[("team/*", 1)])).await;
        scene.group.heal().await.unwrap();
        assert_eq!(scene.agreed(&[0, 1], "settings").await["rules"], json!([]));
        assert_eq!(scene.tags_after_collection().await, json!(["v1", "v2", "v3"]));
    });
}

#[test]
fn a_member_without_a_replica_shows_the_effects_and_undoes_the_change_of_another() {
    play(Setup { has_cache: true, ..swarm(3, 2) }, "", async |scene| {
        scene.push_three_tags().await;
        let plan = scene
            .admin(2, "POST", "settings", json!({ "text": retention(&[("**", 2)]), "dry_run": true }))
            .await;
        assert_eq!(descriptions(&plan)[0], "retention deletes 1 more tag: team/app (v1)");

        scene.apply(0, &retention(&[("**", 9)])).await;
        scene.apply(1, &retention(&[("**", 8)])).await;
        scene.admin(2, "POST", "settings/undo", json!({})).await;
        assert_eq!(scene.agreed(&[0, 1, 2], "settings").await["rules"][0]["value"]["keep_newest"], 9);
        let history = scene.agreed(&[0, 1, 2], "settings/history").await["history"].take();
        assert_eq!(history[0]["undoes"], history[1]["id"]);
    });
}

#[test]
fn the_later_of_two_new_teams_is_reported_until_it_is_resolved() {
    play(swarm(2, 2), "", async |scene| {
        scene.apply(0, "access.accounts = true").await;
        scene.wait(5).await;
        scene.admin(0, "POST", "users", json!({ "name": "root" })).await;
        scene.admin(0, "POST", "organisations", json!({ "name": "acme", "owner": "root" })).await;
        scene.agreed(&[0, 1], "organisations").await;
        scene.group.partition(&[]);
        let team = |pattern| json!({ "members": ["root"], "grants": [{ "repositories": pattern, "permission": "push" }] });
        scene.admin(1, "POST", "organisations/acme/teams/ci", team("acme/web")).await;
        scene.admin(0, "POST", "organisations/acme/teams/ci", team("acme/prod")).await;
        scene.group.heal().await.unwrap();
        scene.reports(0, "acme/ci").await;
        scene.admin(0, "POST", "swarm/resolve", json!({ "names": ["acme/ci"] })).await;
        assert_eq!(
            scene.agreed(&[0, 1], "organisations").await["organisations"][0]["teams"]["ci"],
            team("acme/web")
        );
        assert_eq!(scene.admin(1, "GET", "swarm", Value::Null).await["name_conflicts"], json!([]));
    });
}

#[test]
fn the_plan_of_a_merge_names_what_happens_to_the_repositories_of_both_sides() {
    play(swarm(2, 2), "", async |scene| {
        let node = 2;
        scene.start(node).await;
        scene.push_three_tags().await;
        scene.push(0, "lib/licensed", "v1", IMAGE).await;
        scene.push(node, APP, "v3", PLATFORM).await;
        scene.push(node, "oss/draft", "v1", PLATFORM).await;
        let rule = |user, pattern| {
            format!("[[access.rules]]\nusers = ['{user}']\nrepositories = '{pattern}'\nactions = ['pull']\n")
        };
        scene.apply(0, &format!("access.accounts = true\n{}", rule("anonymous", "oss/**"))).await;
        scene
            .apply(
                node,
                &format!(
                    "access.accounts = true\n{}{}",
                    rule("boss", "team/**"),
                    retention(&[("team/**", 2)])
                ),
            )
            .await;
        scene.wait(5).await;
        scene.admin(node, "POST", "users", json!({ "name": "boss" })).await;
        scene.admin(node, "POST", "public", json!({ "repositories": "lib/**", "public": true })).await;
        scene
            .admin(node, "POST", "swarm/join", scene.admin(0, "GET", "swarm/token", Value::Null).await)
            .await;
        scene.wait(10).await;
        assert_eq!(
            descriptions(&scene.admin(node, "POST", "swarm/merge", json!({})).await),
            [
                "in the swarm, these repositories become public: lib/licensed",
                "on this node, these repositories become public: oss/draft",
                "in the swarm, retention deletes 1 more tag: team/app (v1)",
                "these tags name different images, of which one replaces the other: team/app:v3",
                "in the swarm, boss may pull in team/app",
            ]
        );
    });
}

#[test]
fn a_member_without_a_quorum_does_not_confirm_that_a_permission_is_revoked_already() {
    for right in [Right::ByRule("bob"), Right::AsAdministrator] {
        play(Setup::plain(Kind::Cluster, 3, 3), "", async move |scene| {
            let mut users = Users::new(&scene.group.setup);
            users.require_logins(scene.group.host(0)).await.unwrap();
            let set = async |at, is_given| {
                users.change(scene.group.host(at), Change::Right { right, is_given }).await
            };
            set(0, false).await.expect(200);
            set(2, false).await.expect(200);
            scene.group.inflict(2, Fault::Isolate);
            set(0, true).await.expect(200);
            set(2, false).await.expect(503);
        });
    }
}

#[test]
fn a_member_without_a_quorum_does_not_confirm_that_a_user_is_unlinked_already() {
    let configuration = "access.accounts = true\nopenid.issuer = 'https://127.0.0.1'\n";
    play(Setup::plain(Kind::Cluster, 3, 3), configuration, async |scene| {
        let change = async |at, change| scene.users.change(scene.group.host(at), change).await;
        scene.admin(0, "POST", "users", json!({ "name": "bob" })).await;
        change(2, Change::Unlink).await.expect(200);
        scene.group.inflict(2, Fault::Isolate);
        change(0, Change::Link).await.expect(200);
        change(2, Change::Unlink).await.expect(503);
    });
}

/// Both requests arrive before either is stored. Each keeps the rule that the other one removes.
#[test]
fn of_two_concurrent_applies_that_conflict_one_is_refused_and_can_be_repeated() {
    for (setup, other) in [(swarm(1, 1), 0), (Setup::plain(Kind::Cluster, 3, 3), 1)] {
        play(setup, "", async move |scene| {
            let rules = [("first/**", 1), ("second/**", 2)];
            scene.apply(0, &retention(&rules)).await;
            scene.agreed(&[0, other], "settings").await;
            let keep_only = async |at: usize, kept: usize| {
                let body = json!({ "text": retention(&rules[kept..=kept]) });
                scene.group.host(at).admin("POST", "settings", body).await.status
            };
            let stored = async || {
                let settings = scene.agreed(&[0, other], "settings").await.to_string();
                rules.map(|(pattern, _)| settings.contains(pattern))
            };
            let statuses: [u16; 2] = tokio::join!(keep_only(0, 0), keep_only(other, 1)).into();
            assert!(statuses == [200, 409] || statuses == [409, 200], "{statuses:?}");
            assert_eq!(stored().await, statuses.map(|status| status == 200));

            let refused = usize::from(statuses[1] == 409);
            assert_eq!(keep_only(other, refused).await, 200);
            assert_eq!(stored().await, statuses.map(|status| status == 409));
        });
    }
}
