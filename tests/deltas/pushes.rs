//! Pushes through an agent leave it as deltas.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_testkit::layer::Packing;
use dockless_testkit::push::with_parameter;
use dockless_testkit::wait::{let_pass, until};
use dockless_testkit::{Content, Image, Machine, pull};

use super::{Link, release};

/// A server, an agent behind `link`, and the password of alice.
async fn behind(link: &Arc<Link>) -> (Machine, Machine, String) {
    let server = crate::agents::server();
    let password = crate::agents::user(&server, "alice");
    let token = server.run(&["cluster", "token", "--agent"]).expect(0).stdout;
    let servers = format!("http://{}", link.to(server.client().address()).await);
    let [agent] = crate::agents::agents(&[("AGENT_TOKEN", &token), ("AGENT_SERVERS", &servers)]).await;
    (server, agent, password)
}

fn percent(link: &Link, image: &Image) -> usize {
    link.sent.swap(0, Ordering::Relaxed) * 100 / image.layers[1].bytes.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_layer_is_pushed_as_a_delta() {
    let [first, second, third] = [1, 2, 3].map(|version| release(Packing::Gzip, version));
    let link = Arc::new(Link { is_slow: true.into(), ..Link::default() });
    let (server, agent, password) = behind(&link).await;
    let client = agent.client().with_basic("alice", &password);
    client.push_image("alice/app", Some("1"), &first).await;
    assert!(percent(&link, &first) >= 100);
    client.push_image("alice/app", Some("2"), &second).await;
    let share = percent(&link, &second);
    assert!(share < 10, "{share} %\n{}", agent.process().stderr());

    // As docker sends it, and with a digest that only the registry can refuse.
    let layer = &third.layers[1];
    for (digest, status) in [(&first.config.digest, 400), (&layer.digest, 201)] {
        let upload = client.post("/v2/alice/app/blobs/uploads/").send().await.expect(202).location();
        let upload = client.patch(&upload).body(layer.bytes.clone()).send().await.expect(202).location();
        client.put(&with_parameter(&upload, &format!("digest={digest}"))).send().await.expect(status);
    }
    assert!(percent(&link, &third) < 20);
    let direct = server.client().with_basic("alice", &password);
    direct.push_blob("alice/app", &third.config).await;
    direct.push_manifest("alice/app", "3", &third.manifest).await;
    pull(&direct, "alice/app", "2", &second).await;
    pull(&direct, "alice/app", "3", &third).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_removes_the_layer_that_an_agent_keeps_as_a_base() {
    let image = release(Packing::Gzip, 1);
    let (server, agent, password) = behind(&Arc::new(Link { is_slow: true.into(), ..Link::default() })).await;
    agent.client().with_basic("alice", &password).push_image("alice/app", Some("1"), &image).await;
    let is_kept = || crate::purged_copies::has_file(&agent.data(), &image.layers[1]);
    assert!(is_kept());
    server.ok("rm alice/app:1");
    server.ok("bin purge alice/app:1");
    until("the agent keeps the layer", async || !is_kept()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_whose_delta_is_not_taken_sends_the_layer() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let replaced = Some((&b"Gsha256:"[..], &b"Gsha512:"[..]));
    let link = Arc::new(Link { is_slow: true.into(), replaced, ..Link::default() });
    let (server, agent, password) = behind(&link).await;
    let client = agent.client().with_basic("alice", &password);
    client.push_image("alice/app", Some("1"), &old).await;
    percent(&link, &old);
    client.push_image("alice/app", Some("2"), &new).await;
    assert!((100..120).contains(&percent(&link, &new)));
    pull(&server.client().with_basic("alice", &password), "alice/app", "2", &new).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_push_of_a_layer_goes_on_after_an_outage() {
    let link = Arc::new(Link { is_slow: true.into(), ..Link::default() });
    let (server, agent, password) = behind(&link).await;
    let (client, layer) = (agent.client().with_basic("alice", &password), Content::random(1, 24 << 20));
    let outage = async {
        link.has_carried(3_000_000).await;
        link.is_cut.store(true, Ordering::Relaxed);
        let_pass(Duration::from_secs(2)).await;
        link.is_slow.store(false, Ordering::Relaxed);
        link.is_cut.store(false, Ordering::Relaxed);
    };
    tokio::join!(client.push_blob("alice/app", &layer), outage);
    assert!(link.sent.load(Ordering::Relaxed) < layer.bytes.len() + 1_500_000);
    let stored = server.client().with_basic("alice", &password);
    assert!(stored.get(&format!("/v2/alice/app/blobs/{}", layer.digest)).send().await.body == layer.bytes);
}
