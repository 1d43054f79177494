//! Each section takes effect without a restart, alone and beside the configuration file.

use dockless_testkit::machine::Kind;
use dockless_testkit::process::Options;
use dockless_testkit::wait::until;
use dockless_testkit::{ImageBuilder, Process};
use rustix::process::Signal;

use super::*;
use crate::webhooks::Receiver;

const KEYS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../core/trust/fixtures/keys");

fn trusting(key: &str) -> String {
    format!("[[trust.policy]]\nrepositories = '**'\nkeys = ['{KEYS}/{key}.pub']\n")
}

#[tokio::test]
async fn logins_and_rules_take_effect_and_tokens_follow_them() {
    let mut node = node("");
    push(&node.client(), "team/app", "1", 1).await;
    apply(&node, ACCOUNTS);
    assert_eq!(pull(&node.client(), "team/app", "1").await, 401);
    let bob = node.client().with_basic("bob", &add_user(&node, &["bob"]));
    assert_ne!(pull(&bob, "team/app", "1").await, 200);
    let rule = "[[access.rules]]\nusers = ['bob']\nrepositories = ['team/*']\nactions = ['pull']\n";
    let granted =
        format!("{ACCOUNTS}access.token_lifetime = '2m'\naccess.administrators = ['carol']\n{rule}");
    apply(&node, &granted);
    let issued = bob.get("/v2/token?scope=repository:team/app:pull").send().await.expect(200).json();
    assert_eq!(issued["expires_in"], 120);
    let token = format!("Bearer {}", issued["token"].as_str().unwrap());
    let with_token = async |node: &Machine| {
        node.client().get("/v2/team/app/manifests/1").header("authorization", &token).send().await.status
    };
    assert_eq!(with_token(&node).await, 200);
    node.stop();
    node.start();
    assert_eq!((pull(&node.client(), "team/app", "1").await, with_token(&node).await), (401, 200));
    apply(&node, ACCOUNTS);
    assert_ne!(with_token(&node).await, 200);

    try_apply(&node, "").expect(1).assert_stderr("would switch logins off");
    apply(&node, "access.open = true");
    assert_eq!(pull(&node.client(), "team/app", "1").await, 200);
    node.stop();
    node.start();
    assert_eq!(pull(&node.client(), "team/app", "1").await, 200);
}

#[tokio::test]
async fn a_provider_and_issuers_appear_and_go() {
    let node = node(ACCOUNTS);
    let root = node.client().with_basic("root", &add_user(&node, &["root", "--administrator"]));
    let offered = async || {
        let page = node.client().get("/login").send().await.expect(200).body;
        let issuers = root.get("/api/v1/issuers").send().await.expect(200).body;
        (
            String::from_utf8_lossy(&page).contains("Company"),
            String::from_utf8_lossy(&issuers).contains("jobs"),
        )
    };
    apply(
        &node,
        "[openid]\nissuer = 'http://127.0.0.1:1'\nlabel = 'Company'\n[[access.issuers]]\nname = 'jobs'\n\
         url = 'http://127.0.0.1:1'\naudience = 'a'\nkeys_file = '{\"keys\":[]}'",
    );
    assert_eq!(offered().await, (true, true));
    apply(&node, "");
    assert_eq!(offered().await, (false, false));
}

#[tokio::test]
async fn immutable_tags_and_quotas_take_effect() {
    let node = node("");
    let client = node.client();
    push(&client, "app", "v1", 1).await;
    apply(&node, &format!("{IMMUTABLE}[[storage.quotas]]\nrepositories = 'small'\nbytes = '100'"));
    let blob = dockless_testkit::Content::random(1, 1000);
    let upload = async || {
        let target = format!("/v2/small/blobs/uploads/?digest={}", blob.digest);
        client.post(&target).body(blob.bytes.clone()).send().await
    };
    assert!(!can_move(&client, "app", "v1", 2).await);
    assert!(String::from_utf8_lossy(&upload().await.body).contains("quota"));
    apply(&node, "");
    assert!(can_move(&client, "app", "v1", 3).await);
    assert_eq!(upload().await.status, 201);
}

#[tokio::test]
async fn a_tag_stays_if_the_file_or_the_ledger_keeps_it() {
    let keeping =
        |repository, tag| format!("[[gc.retention]]\nrepositories = '{repository}'\nkeep_tags = ['{tag}']\n");
    let node = node(&keeping("both", "a"));
    for repository in ["both", "ledger"] {
        for (seed, tag) in (1..).zip(["a", "b", "c"]) {
            push(&node.client(), repository, tag, seed).await;
        }
    }
    apply(&node, &keeping("**", "b"));
    node.run(&["gc", "--now"]).expect(0);
    for (repository, kept) in [("both", &["a", "b"][..]), ("ledger", &["b"])] {
        let tags = node.client().get(&format!("/v2/{repository}/tags/list")).send().await.json();
        assert_eq!(tags["tags"], serde_json::json!(kept), "{repository}");
    }
}

#[tokio::test]
async fn the_trust_policies_of_file_and_ledger_both_apply_and_no_verdict_outlives_its_rule() {
    let mut node = node("");
    let (client, layer) = (node.client(), ImageBuilder::new(1).build().layers.remove(0));
    let statuses = async || {
        let blob = client.get(&format!("/v2/app/blobs/{}", layer.digest)).send().await;
        [pull(&client, "app", "1").await, blob.status]
    };
    push(&client, "app", "1", 1).await;
    apply(&node, &trusting("p256"));
    assert!(show(&node).contains("BEGIN PUBLIC KEY"));
    assert_eq!(statuses().await, [403; 2]);
    node.run(&["sign", "app:1", "--key", &format!("{KEYS}/p256.key")]).expect(0);
    assert_eq!(statuses().await, [200; 2]);
    apply(&node, &trusting("p384"));
    assert_eq!(statuses().await, [403; 2]);

    node.configure(&trusting("p256"));
    let process = node.process();
    process.signal(Signal::HUP);
    let _ = process.stderr_line("read the configuration again");
    assert_eq!(statuses().await, [403; 2]);
    node.run(&["sign", "app:1", "--key", &format!("{KEYS}/p384.key")]).expect(0);
    assert_eq!(statuses().await, [200; 2]);
    push(&client, "app", "2", 2).await;
    node.run(&["sign", "app:2", "--key", &format!("{KEYS}/p384.key")]).expect(0);
    assert_eq!(pull(&client, "app", "2").await, 403);
}

#[tokio::test]
async fn a_node_gets_its_first_upstream_and_syncs_from_it() {
    let (node, first, second) =
        (node(""), Process::start(&Options::default()), Process::start(&Options::default()));
    let upstream =
        |process: &Process| format!("[[upstream]]\naddress = 'hub.example=http://{}'\n", process.address());
    push(&first.client(), "app", "1", 1).await;
    push(&first.client(), "synced", "1", 2).await;
    push(&second.client(), "app", "2", 3).await;
    push(&second.client(), "late", "1", 4).await;
    let client = node.client();
    assert_eq!(pull(&client, "hub.example/app", "1").await, 404);
    apply(&node, &format!("{}[[sync]]\nimages = ['hub.example/synced:1']", upstream(&first)));
    assert_eq!(
        [pull(&client, "hub.example/app", "1").await, pull(&client, "hub.example/app", "2").await],
        [200, 404]
    );
    let _ = node.process().stderr_line("fetched an image");
    apply(&node, &upstream(&second));
    assert_eq!(pull(&client, "hub.example/app", "2").await, 200);
    apply(&node, "");
    assert_eq!(pull(&client, "hub.example/late", "1").await, 404);
    assert_eq!(node.run(&["status", "--json"]).expect(0).json()["upstreams"], serde_json::json!([]));
}

#[tokio::test]
async fn a_new_upstream_does_not_turn_pushed_images_into_its_cache() {
    let (mut node, hub) = (node(""), Process::start(&Options::default()));
    let upstream = |name: &str| format!("[[upstream]]\naddress = '{name}=http://{}'\n", hub.address());
    push(&node.client(), "hub.example/app", "1", 1).await;
    try_apply(&node, &upstream("hub.example")).expect(1).assert_stderr("hub.example/app");
    node.configure(&upstream("hub.example"));
    let process = node.process();
    process.signal(Signal::HUP);
    let _ = process.stderr_line("hub.example/app into a cache");
    assert_eq!(pull(&node.client(), "hub.example/app", "1").await, 200);
    apply(&node, &upstream("hub.ex"));
}

#[tokio::test]
async fn a_webhook_gets_the_events_while_it_is_set_and_keeps_its_secret() {
    let (node, receiver) = (node(""), Receiver::start().await);
    let webhook = format!("[[webhook]]\nurl = '{}'\nauthorization = 'Bearer secret'\n", receiver.url);
    push(&node.client(), "app", "before", 1).await;
    apply(&node, &webhook);
    apply(&node, &format!("{}{IMMUTABLE}", show(&node)));
    push(&node.client(), "app", "1", 2).await;
    assert_eq!(receiver.changes(1).await, ["push app:1"]);
    apply(&node, "");
    push(&node.client(), "app", "between", 3).await;
    apply(&node, &webhook);
    push(&node.client(), "app", "2", 4).await;
    assert_eq!(receiver.changes(2).await, ["push app:1", "push app:2"]);
}

#[tokio::test]
async fn sighup_reloads_the_rules_of_the_file_but_never_opens_the_node() {
    let mut node = node("");
    let client = node.client();
    push(&client, "app", "v1", 1).await;
    let mut reload = |text: &str, logged: &str| {
        node.configure(text);
        let process = node.process();
        process.signal(Signal::HUP);
        let _ = process.stderr_line(logged);
    };
    reload(IMMUTABLE, "read the configuration again");
    assert!(!can_move(&client, "app", "v1", 2).await);
    reload("[[trust.policy]]\nrepositories = '**'\nkeys = ['absent']", "its rules stay as they were");
    assert!(!can_move(&client, "app", "v1", 3).await);
    reload(ACCOUNTS, "the configuration no longer has");
    until("logins are not needed", async || pull(&client, "app", "v1").await == 401).await;
    reload("# nothing", "no setting says so");
    assert_eq!(pull(&client, "app", "v1").await, 401);
}

#[tokio::test]
async fn a_restored_backup_has_the_settings() {
    let (node, mut restored) = (node(""), Machine::new(Kind::Cluster));
    push(&node.client(), "app", "v1", 1).await;
    apply(&node, &format!("{ACCOUNTS}{IMMUTABLE}"));
    let password = add_user(&node, &["root", "--administrator"]);
    let backup = node.directory.path().join("backup").display().to_string();
    node.run(&["backup", &backup]).expect(0);
    restored.run(&["restore", &backup]).expect(0);
    restored.start();
    assert_eq!(show(&restored), show(&node));
    assert_eq!(pull(&restored.client(), "app", "v1").await, 401);
    assert!(!can_move(&restored.client().with_basic("root", &password), "app", "v1", 2).await);
    assert!(restored.run(&["config"]).expect(0).stdout.contains("# [[tags.immutable]]"));
}
