//! Retention rules in swarms, clusters and mirrors of the real binary.

use std::path::Path;
use std::sync::Arc;

use dockless_runtime::Runtime;
use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_testkit::process::{Options, binary, free_port, old_binary};
use dockless_testkit::{ImageBuilder, Process};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::cli::on;
use crate::cluster::{push, push_manifest, until};
use crate::model::eventually;
use crate::swarm::pull;

const BY_USE: &str = "[[gc.retention]]\nrepositories = '**'\nkeep_pulled_within = '14d'\n";

/// The file is in the working directory of the node.
fn options() -> Options {
    Options { arguments: vec!["--config".to_owned(), "node.toml".to_owned()], ..Options::default() }
}

fn start(binary: &Path, configuration: &str) -> Process {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    write_file_durable(&RealDisk, &directory.path().join("node.toml"), configuration.as_bytes(), true)
        .unwrap();
    Process::start_binary(binary, directory, &options())
}

/// Starts a node that can become a member of a `group`, which is `swarm` or `cluster`.
fn member(binary: &Path, group: &str, rules: &str) -> Process {
    let mdns = if group == "swarm" { "mdns = false" } else { "" };
    start(binary, &format!("{rules}[{group}]\nlisten = ['127.0.0.1:{}']\n{mdns}", free_port()))
}

async fn connect(group: &str, first: &Process, others: &[&Process]) {
    let created = on(&first.data(), &[group, "create", "--json"]).expect(0).json();
    for other in others {
        on(&other.data(), &[group, "join", created["token"].as_str().unwrap()]).expect(0);
        eventually(async || {
            let status = on(&other.data(), &[group, "status", "--json"]).expect(0).json();
            let has_joined = status["writable"] == true || status["members"][0]["connected"] == true;
            if has_joined { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    }
}

async fn push_tags(node: &Process) {
    for (seed, tag) in [(1, "idle"), (2, "used")] {
        node.client().push_image("app", Some(tag), &ImageBuilder::new(seed).build()).await;
    }
}

async fn assert_push_times_replicate(from: &Process, to: &Process) {
    from.client().push_image("imported", Some("1?pushed_ms=1000"), &ImageBuilder::new(3).build()).await;
    eventually(async || {
        let tags = to.client().get("/api/v1/repositories/imported/tags").send().await.json();
        if tags["tags"][0]["pushed_ms"] == 1000 { Ok(()) } else { Err(tags.to_string()) }
    })
    .await;
}

/// Collects until the node reports that it is `paused` or not; returns the tags that are left.
async fn tags_after_gc(node: &Process, paused: bool) -> Value {
    eventually(async || {
        let done = on(&node.data(), &["gc", "--json"]);
        let is_expected = done.code == Some(0) && done.json()["warning"].is_string() == paused;
        if is_expected { Ok(()) } else { Err(done.stdout + &done.stderr) }
    })
    .await;
    node.client().get("/v2/app/tags/list").send().await.expect(200).json()["tags"].take()
}

#[tokio::test]
async fn retention_waits_for_the_uses_of_an_absent_member() {
    for group in ["swarm", "cluster"] {
        let [first, second, third] = [(); 3].map(|()| member(&binary(), group, BY_USE));
        connect(group, &first, &[&second, &third]).await;
        push_tags(&first).await;
        assert_push_times_replicate(&first, &third).await;
        third.client().head("/v2/app/manifests/used").send().await.expect(200);
        let directory = third.kill();
        assert_eq!(tags_after_gc(&first, true).await, json!(["idle", "used"]), "{group}");
        let _third = Process::start_in(directory, &options());
        assert_eq!(tags_after_gc(&first, false).await, json!(["used"]), "{group}");
    }
}

#[tokio::test]
async fn members_that_are_never_on_together_do_not_stop_retention() {
    let [first, one, two] = [BY_USE, "", ""].map(|rules| member(&binary(), "swarm", rules));
    connect("swarm", &first, &[&one, &two]).await;
    push_tags(&first).await;
    two.client().head("/v2/app/manifests/used").send().await.expect(200);
    let directory = two.stop().1;
    assert_eq!(tags_after_gc(&first, true).await, json!(["idle", "used"]));
    drop(one);
    // Only the member that is gone now could have pulled this.
    first.client().push_image("app", Some("new"), &ImageBuilder::new(3).build()).await;
    let _two = Process::start_in(directory, &options());
    eventually(async || {
        let tags = tags_after_gc(&first, true).await;
        if tags == json!(["new", "used"]) { Ok(()) } else { Err(tags.to_string()) }
    })
    .await;
}

#[tokio::test]
async fn uses_on_a_member_without_the_rule_count_also_after_it_left() {
    for leaves in [false, true] {
        let [first, second] = [BY_USE, ""].map(|rules| member(&binary(), "swarm", rules));
        connect("swarm", &first, &[&second]).await;
        push_tags(&first).await;
        second.client().head("/v2/app/manifests/used").send().await.expect(200);
        if leaves {
            on(&second.data(), &["swarm", "leave"]).expect(0);
        }
        assert_eq!(tags_after_gc(&first, false).await, json!(["used"]));
    }
}

#[tokio::test]
async fn expiry_does_not_override_a_push_beyond_a_partition() {
    const NEWEST: &str = "[[gc.retention]]\nrepositories = '**'\nkeep_newest = 1\n";
    let [first, second, remote] = [(); 3].map(|()| member(&binary(), "swarm", NEWEST));
    connect("swarm", &first, &[&second, &remote]).await;
    push_tags(&first).await;
    let directories = [first, second].map(|node| node.stop().1);
    let newer = ImageBuilder::new(3).build();
    remote.client().push_image("app", Some("idle"), &newer).await;
    let directory = remote.stop().1;

    let [first, _second] = directories.map(|directory| Process::start_in(directory, &options()));
    assert_eq!(tags_after_gc(&first, false).await, json!(["used"]));
    let remote = Process::start_in(directory, &options());
    for node in [&first, &remote] {
        eventually(async || {
            let response = node.client().get("/v2/app/manifests/idle").send().await;
            let is_agreed =
                response.body == newer.manifest.bytes && !response.headers.contains_key("warning");
            if is_agreed { Ok(()) } else { Err(format!("status {}", response.status)) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: hundreds of pushes that race a collection"]
async fn retention_spares_tags_that_are_being_pushed_again_on_another_member_of_a_cluster() {
    const RECENT: &str = "[[gc.retention]]\nrepositories = '**'\nkeep_pushed_within = '1h'\n";
    let [first, second] = [(); 2].map(|()| member(&binary(), "cluster", RECENT));
    connect("cluster", &first, &[&second]).await;
    push(&first.client(), "app", "probe?pushed_ms=1000", &ImageBuilder::new(2).build()).await;
    assert_eq!(tags_after_gc(&first, false).await, json!([]));
    let (client, image) = (second.client(), ImageBuilder::new(1).build());
    let tags: Vec<String> = (100..400).map(|number| format!("t{number}")).collect();
    for tags in tags.chunks(100) {
        let all = tags.join("&tag=");
        push(&client, "app", &format!("{}?pushed_ms=1000&tag={all}", tags[0]), &image).await;
    }
    // The pushes begin at the other end, and meet the collection.
    let pushing = async {
        until("no tag expires", async || client.head("/v2/app/manifests/t100").send().await.status == 404)
            .await;
        for tags in tags.rchunks(20) {
            join_all(tags.iter().map(|tag| push_manifest(&client, "app", tag, &image))).await;
        }
    };
    let (runtime, data) = (Runtime::real(), first.data());
    let collecting = runtime.blocking("collect", move || on(&data, &["gc"]).expect(0).stdout);
    tokio::join!(pushing, collecting).1.unwrap();
    assert_eq!(client.get("/v2/app/tags/list").send().await.json()["tags"], json!(tags));
}

#[tokio::test]
async fn a_forgotten_member_may_have_used_every_image() {
    let [first, second] = [BY_USE, ""].map(|rules| member(&binary(), "swarm", rules));
    connect("swarm", &first, &[&second]).await;
    push_tags(&first).await;
    let status = on(&second.data(), &["swarm", "status", "--json"]).expect(0).json();
    drop(second);
    eventually(async || {
        let forgotten = on(&first.data(), &["swarm", "forget", status["id"].as_str().unwrap()]);
        if forgotten.code == Some(0) { Ok(()) } else { Err(forgotten.stderr) }
    })
    .await;
    assert_eq!(tags_after_gc(&first, false).await, json!(["idle", "used"]));
}

#[tokio::test]
#[ignore = "long: needs the binary of an older release"]
async fn an_older_member_pauses_retention_by_use() {
    for group in ["swarm", "cluster"] {
        let [old, new] = [old_binary(), binary()].map(|binary| member(&binary, group, BY_USE));
        connect(group, &old, &[&new]).await;
        push_tags(&new).await;
        assert_push_times_replicate(&new, &old).await;
        assert_eq!(tags_after_gc(&new, true).await, json!(["idle", "used"]), "{group}");
    }
}

#[tokio::test]
async fn prefetched_images_keep_their_signatures_despite_rules_for_pushes() {
    let registry = Process::start(&Options::default());
    let images = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let signed = format!("sha256-{}.sig", images[0].manifest.digest.hex());
    let tagged = ["b1", "b2", &signed].into_iter().zip(&images);
    for (tag, image) in tagged.clone() {
        registry.client().push_image("path/team/app", Some(tag), image).await;
    }
    let rules = "[[gc.retention]]\nrepositories = '**'\nkeep_newest = 1\n\
                 [[tags.immutable]]\nrepositories = '**'\ntags = 'b2'\n";
    let node = start(
        &binary(),
        &format!("{rules}[[upstream]]\naddress = 'hub.lan=http://{}/path'", registry.address()),
    );
    on(&node.data(), &["prefetch", "--referrers", "hub.lan/team/*:b*"]).expect(0);
    drop(registry);
    on(&node.data(), &["gc", "--now"]).expect(0);
    for (tag, image) in tagged {
        pull(&node.client(), "hub.lan/team/app", tag, image).await;
    }
    on(&node.data(), &["rm", "hub.lan/team/app:b2"]).expect(0);
}
