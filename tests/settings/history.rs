//! Changes of single rules and sections, their effects, and their undo.

use serde_json::{Value, json};

use super::*;

const WEBHOOK: &str = "[[webhook]]\nurl = 'http://127.0.0.1:9/hook'\nauthorization = 'Bearer very-secret'\n";

#[test]
fn a_partial_file_keeps_the_protections_and_a_whole_one_names_their_loss() {
    let node = node("");
    apply(&node, IMMUTABLE);
    let whole = settings(&node.data(), &["diff"], WEBHOOK.as_bytes()).expect(0).stdout;
    assert!(whole.contains("effect: a protection is removed: tags.immutable"), "{whole}");
    settings(&node.data(), &["apply", "--partial"], WEBHOOK.as_bytes()).expect(0);
    assert!(show(&node).contains("[[tags.immutable]]") && show(&node).contains("[[webhook]]"));
}

#[test]
fn an_undo_restores_secrets_after_a_restart_and_keeps_later_changes() {
    let mut node = node("");
    let history =
        |node: &Machine| node.run(&["settings", "history", "--json"]).expect(0).json()["history"].take();
    node.run(&["settings", "undo"]).assert_stderr("no such change");
    apply(&node, WEBHOOK);
    apply(&node, "");
    apply(&node, IMMUTABLE);
    node.stop();
    node.start();
    let past = history(&node);
    assert!(!past.to_string().contains("very-secret") && past[1]["user"] == "administrator", "{past}");
    node.run(&["settings", "undo", past[1]["id"].as_str().unwrap()]).expect(0);
    let both = format!("{IMMUTABLE}{WEBHOOK}");
    assert_eq!(apply(&node, &both), "no changes\n");

    apply(&node, &both.replace("v*", "stable"));
    node.run(&["settings", "undo", past[0]["id"].as_str().unwrap()]).expect(1).assert_stderr("changed again");
    // Each goes one step further back.
    for _ in 0..2 {
        node.run(&["settings", "undo"]).expect(0);
    }
    assert_eq!(apply(&node, WEBHOOK), "no changes\n");
}

#[tokio::test]
async fn one_rule_is_changed_by_its_name_and_the_plan_says_who_gains_and_loses() {
    let node = node("");
    push(&node.client(), "prod/app", "1", 1).await;
    apply(&node, ACCOUNTS);
    let password = add_user(&node, &["root", "--administrator"]);
    add_user(&node, &["bob"]);
    let client = node.client().with_basic("root", &password);
    let rule = |user: &str| json!({ "value": { "name": "pull prod", "users": [user], "repositories": "prod/**", "actions": ["pull"] } });
    let post = async |path: &str, body: Value| {
        let request =
            client.post(&format!("/api/v1/settings/rules/{path}")).header("content-type", "application/json");
        request.body(body.to_string()).send().await
    };
    let effects = |applied: Value| {
        Vec::from_iter(applied["effects"].as_array().unwrap().iter().map(|one| one["description"].clone()))
    };
    let id = async || client.get("/api/v1/settings").send().await.json()["rules"][0]["id"].take();

    assert_eq!(
        effects(post("access.rules", rule("bob")).await.expect(200).json()),
        ["bob may pull in prod/app"]
    );
    let first = id().await;
    let opened = post("access.rules/pull%20prod", rule("anonymous")).await.expect(200).json();
    assert_eq!(effects(opened), ["these repositories become public: prod/app"]);
    assert_eq!((id().await, pull(&node.client(), "prod/app", "1").await), (first.clone(), 200));
    post("access.rules/other", rule("bob")).await.expect(404);
    post("access.accounts", rule("bob")).await.expect(400);
    post("access.rules", json!({ "value": { "users": null } })).await.expect(400);

    let path = format!("/api/v1/settings/rules/access.rules/{}", first.as_str().unwrap());
    client.delete(&format!("{path}?dry_run=true")).send().await.expect(200);
    client.delete(&path).send().await.expect(200);
    assert_eq!(pull(&node.client(), "prod/app", "1").await, 401);
    assert!(node.run(&["settings", "history"]).expect(0).stdout.lines().next().unwrap().ends_with("root"));
}

#[tokio::test]
async fn a_removed_upstream_returns_unless_images_were_pushed_below_its_name() {
    let (hub, node) = (node(""), node(""));
    push(&hub.client(), "team/app", "1", 1).await;
    apply(&node, &format!("[[upstream]]\naddress = 'hub.example=http://{}'\n", hub.process().address()));
    let is_cached = async || {
        pull(&node.client(), "hub.example/team/app", "1").await == 200
            && node.run(&["inspect", "hub.example/team/app:1"]).code == Some(0)
    };
    dockless_testkit::wait::until("the image is not cached", is_cached).await;
    apply(&node, "");
    node.run(&["settings", "undo"]).expect(0);
    apply(&node, "");
    push(&node.client(), "hub.example/own", "1", 2).await;
    node.run(&["settings", "undo"]).assert_stderr("such as hub.example/own into a cache");
}
