//! Replication rules of a single node.

use std::time::Duration;

use dockless_runtime::Clock as _;
use dockless_runtime::clock::real::RealClock;
use dockless_testkit::command::on;
use dockless_testkit::process::Options;
use dockless_testkit::wait::{let_pass, until};
use dockless_testkit::{ImageBuilder, Process};

use super::{apply, assert_blobs, digest, has, image, push, rule_status, start};
use crate::signing::key;

fn rule(direction: &str, other: &Process, further: &str) -> String {
    format!("[[replication]]\nname = 'r'\n{direction} = 'http://{}'\n{further}\n", other.address())
}

async fn at_rest(node: &Process) {
    until("the rule comes to rest", async || {
        let status = rule_status(node);
        status["pending"] == 0 && status["comparison"].is_object()
    })
    .await;
}

#[tokio::test]
async fn changes_during_an_outage_arrive_after_a_restart() {
    let (node, other) = (start(), start());
    let (client, port) = (other.client(), Some(other.address().port()));
    for name in ["team/app:v1", "team/app:v2", "team/app:dev", "mine:v1"] {
        push(&node, name, &image(1)).await;
    }
    apply(&node, &rule("to", &other, "repositories = ['team/**']\ntags = ['v*']\ndelete = true")).expect(0);
    at_rest(&node).await;
    assert!(has(&client, "team/app:v1", &image(1)).await);
    assert_eq!((digest(&client, "team/app:dev").await, digest(&client, "mine:v1").await), (None, None));

    let stopped = other.kill();
    push(&node, "team/app:v3", &image(3)).await;
    on(&node.data(), &["rm", "team/app:v1"]).expect(0);
    until("the failures are reported", async || {
        let failures = rule_status(&node)["failures"].to_string();
        failures.contains("team/app:v1") && failures.contains("team/app:v3")
    })
    .await;
    // The push of v2 may be noticed after the first comparison, and then waits too.
    let pending = rule_status(&node)["pending"].as_u64().unwrap();
    assert!((2..=3).contains(&pending), "{pending}");
    assert!(on(&node.data(), &["status"]).stdout.contains(&format!("{pending} pending")));
    let metric = format!("dockless_replication_pending{{rule=\"r\"}} {pending}");
    for (path, text) in [("/metrics", metric.as_str()), ("/activity", "cannot be reached")] {
        let page = node.client().get(path).send().await.expect(200);
        assert!(String::from_utf8_lossy(&page.body).contains(text), "{path}");
    }

    let directory = node.kill();
    let _other = Process::start_in(stopped, &Options { port, ..Options::default() });
    let node = Process::start_in(directory, &Options::default());
    until("the changes arrive", async || has(&client, "team/app:v3", &image(3)).await).await;
    at_rest(&node).await;
    assert_eq!(digest(&client, "team/app:v1").await, None);
    assert!(has(&client, "team/app:v2", &image(1)).await, "another tag of the same image");
}

#[tokio::test]
async fn an_image_that_the_source_refuses_counts_as_withheld() {
    let (centre, site) = (start(), start());
    push(&centre, "app:1", &image(1)).await;
    apply(&centre, &format!("[[trust.policy]]\nrepositories = '**'\nkeys = ['{}']\n", key("p256.pub")))
        .expect(0);
    apply(&site, &rule("from", &centre, "repositories = ['app']")).expect(0);
    assert_eq!(on(&site.data(), &["replicate", "r", "--json"]).expect(0).json()["comparison"]["withheld"], 1);
    assert_eq!(digest(&site.client(), "app:1").await, None);
}

#[tokio::test]
async fn only_signed_images_leave() {
    let (node, other) = (start(), start());
    let policy = format!("[[trust.policy]]\nrepositories = '**'\nkeys = ['{}']\n", key("p256.pub"));
    apply(&node, &(policy.clone() + &rule("to", &other, ""))).expect(0);
    apply(&other, &policy).expect(0);
    push(&node, "app:1", &image(1)).await;
    assert_eq!(on(&node.data(), &["replicate", "r", "--json"]).expect(0).json()["comparison"]["withheld"], 1);
    on(&node.data(), &["copy", "app:1", &other.address().to_string()]).expect(1).assert_stderr("403");
    assert_eq!(digest(&other.client(), "app:1").await, None);
    on(&node.data(), &["sign", "app:1", "--key", &key("p256.key")]).expect(0);
    until("the signed image arrives", async || has(&other.client(), "app:1", &image(1)).await).await;
    assert_blobs(&other.client(), "app", &image(1)).await;
}

#[tokio::test]
async fn two_registries_that_push_to_each_other_come_to_rest() {
    let nodes = [start(), start()];
    for (node, other) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
        apply(node, &rule("to", other, "delete = true")).expect(0);
        at_rest(node).await;
    }
    let (one, two) = (image(20), image(21));
    tokio::join!(push(&nodes[0], "app:both", &one), push(&nodes[1], "app:both", &two));
    // The echo of each push meets the next one.
    for seed in 1..=6 {
        push(&nodes[0], "app:latest", &image(seed)).await;
        let_pass(Duration::from_millis(90 * seed)).await;
    }
    let changes = || nodes.each_ref().map(|node| on(&node.data(), &["changes", "--json"]).stdout);
    until("nothing changes any more", async || {
        let before = changes();
        let_pass(Duration::from_secs(1)).await;
        before == changes() && nodes.iter().all(|node| rule_status(node)["pending"] == 0)
    })
    .await;
    assert_eq!(digest(&nodes[0].client(), "app:both").await, digest(&nodes[1].client(), "app:both").await);
    for node in &nodes {
        assert!(has(&node.client(), "app:latest", &image(6)).await);
    }
}

#[tokio::test]
async fn a_pull_keeps_its_limit_and_deletes_only_if_asked() {
    let (node, other, clock) = (start(), start(), RealClock::new());
    let large = ImageBuilder::new(1).layers(2, 128 << 10).build();
    push(&other, "app:1", &large).await;
    push(&other, "app:2", &large).await;
    let run = |further: &str| {
        apply(&node, &rule("from", &other, &format!("prefix = 'copy'\n{further}"))).expect(0);
        on(&node.data(), &["replicate", "r"]).expect(0)
    };
    let began = clock.monotonic();
    run("bandwidth = '128KiB'");
    assert!(clock.monotonic() - began > Duration::from_millis(1800));
    assert_blobs(&node.client(), "copy/app", &large).await;
    on(&other.data(), &["rm", "app:1"]).expect(0);
    run("");
    on(&other.data(), &["rm", "app:2"]).expect(0);
    run("delete = true");
    assert!(has(&node.client(), "copy/app:1", &large).await);
    assert_eq!(digest(&node.client(), "copy/app:2").await, None);
}

#[tokio::test]
async fn going_back_after_a_deletion_is_passed_on() {
    let (node, other) = (start(), start());
    apply(&node, &rule("to", &other, "")).expect(0);
    let run = |words: &[&str]| on(&node.data(), words).expect(0);
    for seed in [1, 2] {
        push(&node, "app:1", &image(seed)).await;
        run(&["replicate", "r"]);
    }
    for words in [&["rm", "app:1"][..], &["tag", &format!("app@{}", image(1).manifest.digest), "1"]] {
        run(words);
        run(&["replicate", "r"]);
    }
    assert!(has(&other.client(), "app:1", &image(1)).await);
}

fn pushed_ms(node: &Process, repository: &str) -> serde_json::Value {
    on(&node.data(), &["tags", repository, "--json"]).expect(0).json()["tags"][0]["pushed_ms"].clone()
}

#[tokio::test]
async fn a_copy_keeps_its_push_time_and_a_follower_pulls_nothing() {
    let (node, follower, target) = (start(), start(), start());
    push(&node, "app:1", &image(1)).await;
    let retention = "[[gc.retention]]\nrepositories = '**'\nkeep_pulled_within = '14d'\n";
    apply(&follower, &rule("from", &node, "")).expect(0);
    on(&follower.data(), &["replicate", "r"]).expect(0);
    apply(&follower, &rule("to", &target, "")).expect(0);
    on(&follower.data(), &["replicate", "r"]).expect(0);
    on(&target.data(), &["copy", &format!("{}/app", follower.address()), "copied"]).expect(0);
    for (copy, repository) in [(&follower, "app"), (&target, "app"), (&target, "copied")] {
        assert_eq!(pushed_ms(copy, repository), pushed_ms(&node, "app"));
    }
    let file = node.directory().path().join("retention.toml");
    std::fs::write(&file, retention).unwrap();
    on(&node.data(), &["settings", "apply", "--yes", file.to_str().unwrap()]).expect(0);
    on(&node.data(), &["gc"]).expect(0);
    assert_eq!(digest(&node.client(), "app:1").await, None);
}

#[tokio::test]
async fn a_deletion_at_the_target_lasts_until_the_next_push() {
    let (node, other) = (start(), start());
    push(&node, "app:1", &image(1)).await;
    apply(&node, &rule("to", &other, "delete = true")).expect(0);
    at_rest(&node).await;
    on(&other.data(), &["rm", "app:1"]).expect(0);
    let node = Process::start_in(node.kill(), &Options::default());
    until("it is compared", async || rule_status(&node)["comparison"]["kept"] == 1).await;
    assert_eq!(digest(&other.client(), "app:1").await, None);
    push(&node, "app:1", &image(1)).await;
    let _node = Process::start_in(node.kill(), &Options::default());
    until("it is copied again", async || has(&other.client(), "app:1", &image(1)).await).await;
}

#[tokio::test]
async fn a_deletion_spares_a_tag_that_was_set_again_at_the_target() {
    let (node, other) = (start(), start());
    for tag in ["again", "once"] {
        push(&node, &format!("app:{tag}"), &image(1)).await;
    }
    apply(&node, &rule("to", &other, "delete = true")).expect(0);
    on(&node.data(), &["replicate", "r"]).expect(0);
    on(&other.data(), &["rm", "app:again"]).expect(0);
    on(&other.data(), &["tag", "app:once", "again"]).expect(0);
    for name in ["app:again", "app:once"] {
        on(&node.data(), &["rm", name]).expect(0);
    }
    on(&node.data(), &["replicate", "r"]).expect(0);
    assert!(has(&other.client(), "app:again", &image(1)).await);
    assert_eq!(digest(&other.client(), "app:once").await, None);
}

#[tokio::test]
async fn backups_of_each_other_under_a_path_come_to_rest() {
    let nodes = [start(), start()];
    for (node, other, path) in [(&nodes[0], &nodes[1], "a"), (&nodes[1], &nodes[0], "b")] {
        apply(node, &format!("[[replication]]\nname = 'r'\nto = 'http://{}/{path}'", other.address()))
            .expect(0);
    }
    push(&nodes[0], "a/app:1", &image(1)).await;
    for seed in [1, 2] {
        push(&nodes[0], "app:1", &image(seed)).await;
        for node in nodes.iter().cycle().take(4) {
            on(&node.data(), &["replicate", "r"]).expect(0);
        }
    }
    let catalog = nodes[1].client().get("/v2/_catalog").send().await.json();
    assert_eq!(catalog["repositories"], serde_json::json!(["a/a/app", "a/app"]));
    assert!(has(&nodes[1].client(), "a/app:1", &image(2)).await);
}

#[tokio::test]
async fn a_small_image_does_not_wait_behind_a_large_one() {
    let (node, other) = (start(), start());
    push(&node, "large:1", &ImageBuilder::new(1).layers(1, 8 << 20).build()).await;
    apply(&node, &rule("to", &other, "bandwidth = '32KiB'")).expect(0);
    until("the large one has begun", async || rule_status(&node)["pending"] == 1).await;
    push(&node, "small:1", &image(2)).await;
    until("the small one arrives", async || has(&other.client(), "small:1", &image(2)).await).await;
    assert_eq!(digest(&other.client(), "large:1").await, None);
}

#[test]
fn a_wrong_rule_is_refused_with_its_cause() {
    let node = start();
    for (fields, cause) in [
        ("", "either `to` or `from`"),
        ("to = 'a.lan'\nfrom = 'b.lan'", "either `to` or `from`"),
        ("to = 'ftp://a.lan'", "write a registry as"),
        ("to = 'a.lan/Team'", "the path `Team`"),
        ("to = 'a.lan'\nmove_in = true", "needs `from`"),
        ("to = 'a.lan'\nevery = '1s'", "at least `10s`"),
        ("to = 'a.lan'\ntags = ['a/b']", "matches no tag"),
        ("to = 'a.lan'\nusername = 'you'", "needs `password`"),
    ] {
        apply(&node, &format!("[[replication]]\nname = 'r'\n{fields}\n")).expect(1).assert_stderr(cause);
    }
}
