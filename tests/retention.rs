//! Retention rules in swarms, clusters and mirrors of the real binary.

use dockless_runtime::Runtime;
use dockless_testkit::command::on;
use dockless_testkit::machine::{Kind, group_of};
use dockless_testkit::process::Options;
use dockless_testkit::wait::{eventually, until};
use dockless_testkit::{ImageBuilder, Machine, Process, pull};
use futures_util::future::join_all;
use serde_json::{Value, json};

const BY_USE: &str = "[[gc.retention]]\nrepositories = '**'\nkeep_pulled_within = '14d'\n";

async fn push_tags(node: &Machine) {
    for (seed, tag) in [(1, "idle"), (2, "used")] {
        node.client().push_image("app", Some(tag), &ImageBuilder::new(seed).build()).await;
    }
}

async fn assert_push_times_replicate(from: &Machine, to: &Machine) {
    from.client().push_image("imported", Some("1?pushed_ms=1000"), &ImageBuilder::new(3).build()).await;
    eventually(async || {
        let tags = to.client().get("/api/v1/repositories/imported/tags").send().await.json();
        if tags["tags"][0]["pushed_ms"] == 1000 { Ok(()) } else { Err(tags.to_string()) }
    })
    .await;
}

/// Collects until the node reports that it is `paused` or not; returns the tags that are left.
async fn tags_after_gc(node: &Machine, paused: bool) -> Value {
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
    for group in [Kind::Swarm, Kind::Cluster] {
        let [first, _second, mut third] = group_of(group, [BY_USE; 3]).await;
        push_tags(&first).await;
        assert_push_times_replicate(&first, &third).await;
        third.client().head("/v2/app/manifests/used").send().await.expect(200);
        third.kill();
        assert_eq!(tags_after_gc(&first, true).await, json!(["idle", "used"]), "{group:?}");
        third.start();
        assert_eq!(tags_after_gc(&first, false).await, json!(["used"]), "{group:?}");
    }
}

#[tokio::test]
async fn members_that_are_never_on_together_do_not_stop_retention() {
    let [first, one, mut two] = group_of(Kind::Swarm, [BY_USE, "", ""]).await;
    push_tags(&first).await;
    two.client().head("/v2/app/manifests/used").send().await.expect(200);
    two.stop();
    assert_eq!(tags_after_gc(&first, true).await, json!(["idle", "used"]));
    drop(one);
    // Only the member that is gone now could have pulled this.
    first.client().push_image("app", Some("new"), &ImageBuilder::new(3).build()).await;
    two.start();
    eventually(async || {
        let tags = tags_after_gc(&first, true).await;
        if tags == json!(["new", "used"]) { Ok(()) } else { Err(tags.to_string()) }
    })
    .await;
}

#[tokio::test]
async fn uses_on_a_member_without_the_rule_count_also_after_it_left() {
    for leaves in [false, true] {
        let [first, second] = group_of(Kind::Swarm, [BY_USE, ""]).await;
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
    let [mut first, mut second, mut remote] = group_of(Kind::Swarm, [NEWEST; 3]).await;
    push_tags(&first).await;
    first.stop();
    second.stop();
    let newer = ImageBuilder::new(3).build();
    remote.client().push_image("app", Some("idle"), &newer).await;
    remote.stop();

    first.start();
    second.start();
    assert_eq!(tags_after_gc(&first, false).await, json!(["used"]));
    remote.start();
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
    let [first, second] = group_of(Kind::Cluster, [RECENT; 2]).await;
    first.client().push_with_retries("app", "probe?pushed_ms=1000", &ImageBuilder::new(2).build()).await;
    assert_eq!(tags_after_gc(&first, false).await, json!([]));
    let (client, image) = (second.client(), ImageBuilder::new(1).build());
    let tags: Vec<String> = (100..400).map(|number| format!("t{number}")).collect();
    for tags in tags.chunks(100) {
        let all = tags.join("&tag=");
        client.push_with_retries("app", &format!("{}?pushed_ms=1000&tag={all}", tags[0]), &image).await;
    }
    // The pushes begin at the other end, and meet the collection.
    let pushing = async {
        until("no tag expires", async || client.head("/v2/app/manifests/t100").send().await.status == 404)
            .await;
        for tags in tags.rchunks(20) {
            join_all(tags.iter().map(|tag| client.push_manifest_with_retries("app", tag, &image.manifest)))
                .await;
        }
    };
    let (runtime, data) = (Runtime::real(), first.data());
    let collecting = runtime.blocking("collect", move || on(&data, &["gc"]).expect(0).stdout);
    tokio::join!(pushing, collecting).1.unwrap();
    assert_eq!(client.get("/v2/app/tags/list").send().await.json()["tags"], json!(tags));
}

#[tokio::test]
async fn a_forgotten_member_may_have_used_every_image() {
    let [first, second] = group_of(Kind::Swarm, [BY_USE, ""]).await;
    push_tags(&first).await;
    let id = second.id();
    drop(second);
    eventually(async || {
        let forgotten = on(&first.data(), &["swarm", "forget", &id]);
        if forgotten.code == Some(0) { Ok(()) } else { Err(forgotten.stderr) }
    })
    .await;
    assert_eq!(tags_after_gc(&first, false).await, json!(["idle", "used"]));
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
    let upstream = format!("[[upstream]]\naddress = 'hub.lan=http://{}/path'", registry.address());
    let node = Machine::new(Kind::Cluster).configured(&format!("{rules}{upstream}")).started();
    on(&node.data(), &["prefetch", "--referrers", "hub.lan/team/*:b*"]).expect(0);
    drop(registry);
    on(&node.data(), &["gc", "--now"]).expect(0);
    for (tag, image) in tagged {
        pull(&node.client(), "hub.lan/team/app", tag, image).await;
    }
    on(&node.data(), &["rm", "hub.lan/team/app:b2"]).expect(0);
}
