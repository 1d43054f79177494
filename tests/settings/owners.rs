//! The rules that owners set for their organisation.

use dockless_testkit::Response;
use dockless_testkit::machine::group_of;
use dockless_testkit::wait::until;
use serde_json::{Value, json};

use super::*;

const PUBLIC_KEY: &str = "-----BEGIN PUBLIC KEY-----
MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEfmQ2VtlE2M+OyGE1Uco/HWGJ67Aa
8t/JeZJQhLc42s0cZD4lqjpdqvUfZxZpbhwero7xFub75TIJV08uvG/0yA==
-----END PUBLIC KEY-----
";

/// Applies these settings, and adds `acme` with its owner, whose password is returned.
fn add_acme(machine: &Machine, settings: &str) -> String {
    apply(machine, &format!("{ACCOUNTS}{settings}"));
    let password = machine.add_user("alice");
    machine.ok("org add acme --owner alice");
    password
}

async fn add_rule(owner: &Client, kind: &str, value: Value) -> Response {
    let request = owner.post(&format!("/api/v1/organisations/acme/rules/{kind}"));
    request.body(json!({ "value": value }).to_string()).send().await
}

#[tokio::test]
async fn a_rule_applies_at_every_member_and_outlasts_the_files_of_administrators() {
    for kind in [Kind::Cluster, Kind::Swarm] {
        let mut machines = group_of(kind, [""; 2]).await;
        let password = add_acme(&machines[0], "");
        let [first, second] = machines.each_ref().map(|one| one.client().with_basic("alice", &password));
        push(&first, "acme/app", "v1", 1).await;
        let rule = json!({ "name": "releases", "repositories": "acme/**", "tags": "v*" });
        add_rule(&first, "immutable", rule).await.expect(200);
        let is_immutable = async || {
            let tags = second.get("/api/v1/repositories/acme/app/tags").send().await;
            tags.json()["tags"][0]["immutable"] == true
        };
        until("the other member has the rule", &is_immutable).await;
        assert!(!can_move(&second, "acme/app", "v1", 2).await);

        assert!(!show(&machines[0]).contains("releases"));
        apply(&machines[0], &format!("{ACCOUNTS}[[storage.quotas]]\nrepositories = 'ci/**'\nbytes = '1GiB'"));
        machines[0].run(&["settings", "undo"]).expect(0);
        machines[0].stop();
        machines[0].start();
        assert_eq!(machines[0].ok("org rule acme")["rules"][0]["value"]["name"], "releases");
        let first = machines[0].client().with_basic("alice", &password);
        assert!(!can_move(&first, "acme/app", "v1", 3).await);

        machines[0].ok("org rule acme immutable releases --rm");
        until("the rule is gone", async || !is_immutable().await).await;
    }
}

#[tokio::test]
async fn retention_of_owners_deletes_nothing_that_administrators_keep() {
    let machine = node("");
    let kept = "[[gc.retention]]\nrepositories = 'acme/kept'\nkeep_tags = ['a']\nkeep_newest = 1\n";
    let owner = machine.client().with_basic("alice", &add_acme(&machine, &format!("{kept}{IMMUTABLE}")));
    for repository in ["acme/kept", "acme/free", "alice/own"] {
        for (seed, tag) in [(1, "v1"), (2, "a"), (3, "b"), (4, "c")] {
            push(&owner, repository, tag, seed).await;
        }
    }
    let effect = machine.run(&["org", "rule", "acme", "retention", "few", "--keep-newest", "1", "--dry-run"]);
    assert!(effect.expect(0).stdout.contains("acme/free"));
    assert_eq!(machine.ok("org rule acme")["rules"], json!([]));
    machine.ok("org rule acme retention few --keep-newest 1");
    machine.run(&["gc", "--now"]).expect(0).assert_stderr("retention removed 3 tags");
    let is_logged =
        async || machine.process().stderr().contains("retention removed a tag repository=acme/kept tag=b");
    until("the removal is not logged", is_logged).await;
    for (repository, tags) in [
        ("acme/kept", json!(["a", "c", "v1"])),
        ("acme/free", json!(["c", "v1"])),
        ("alice/own", json!(["a", "b", "c", "v1"])),
    ] {
        let listed = owner.get(&format!("/v2/{repository}/tags/list")).send().await.expect(200).json();
        assert_eq!(listed["tags"], tags, "{repository}");
    }
}

#[tokio::test]
async fn owners_tighten_the_trust_policy_and_cannot_loosen_it() {
    let machine = node("");
    let required = "[[trust.policy]]\nrepositories = 'acme/secret'\nrequire_encryption = true\n";
    let owner = machine.client().with_basic("alice", &add_acme(&machine, ""));
    let statuses = async || [pull(&owner, "acme/secret", "1").await, pull(&owner, "acme/app", "1").await];
    for repository in ["acme/secret", "acme/app"] {
        push(&owner, repository, "1", 1).await;
    }
    apply(&machine, &format!("{ACCOUNTS}{required}"));
    add_rule(&owner, "policy", json!({ "repositories": "acme/**", "mode": "off" })).await.expect(400);
    let warning =
        json!({ "name": "signed", "repositories": "acme/**", "keys": [PUBLIC_KEY], "mode": "warn" });
    add_rule(&owner, "policy", warning).await.expect(200);
    assert_eq!(statuses().await, [403, 200]);
    machine.ok(&format!("org rule acme policy signed --key {}", machine.write("cosign.pub", PUBLIC_KEY)));
    assert_eq!(statuses().await, [403, 403]);
}

#[tokio::test]
async fn a_rule_of_owners_reaches_nothing_outside_their_organisation() {
    let machine = node("");
    let owner = machine.client().with_basic("alice", &add_acme(&machine, IMMUTABLE));
    let key_file = machine.write("cosign.pub", PUBLIC_KEY);
    let before = machine.ok("settings history");
    for (kind, value) in [
        ("retention", json!({ "repositories": "**", "keep_newest": 1 })),
        ("retention", json!({ "repositories": "acme*/**", "keep_newest": 1 })),
        ("retention", json!({ "repositories": ["acme/**", "labs/**"], "keep_newest": 1 })),
        ("retention", json!({ "keep_newest": 1 })),
        ("policy", json!({ "repositories": "acme/**", "keys": [key_file] })),
        ("webhook", json!({ "repositories": "acme/**", "url": "http://127.0.0.1:1/" })),
    ] {
        add_rule(&owner, kind, value).await.expect(400);
    }
    let of_administrators = machine.ok("settings show")["rules"][0]["id"].as_str().unwrap().to_owned();
    let path = format!("/api/v1/organisations/acme/rules/immutable/{of_administrators}");
    owner.delete(&path).send().await.expect(404);
    assert_eq!(machine.ok("settings history"), before);
}
