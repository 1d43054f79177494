//! Clusters of the real binary: three processes that agree on one state, and lose nothing when some of them are killed.

mod operations;
mod transfer;
mod upgrade;

use dockless_oci::media_type::OCI_MANIFEST;
use dockless_testkit::command::on;
use dockless_testkit::machine::Kind;
use dockless_testkit::machine::cluster::{is_settled, leader_first};
use dockless_testkit::wait::until;
use dockless_testkit::{Image, ImageBuilder, Machine, pull};
use serde_json::json;

/// Three nodes, of which the first had an image before.
pub(crate) async fn three(before: &Image) -> [Machine; 3] {
    let nodes = [(); 3].map(|()| Machine::new(Kind::Cluster).started());
    nodes[0].client().push_image("you/before", Some("v1"), before).await;
    let token = nodes[0].token("create");
    assert!(token.starts_with("dlc1-") && token.ends_with(&format!("@{}", nodes[0].address)), "{token}");
    for node in &nodes[1..] {
        node.run(&["cluster", "join", &token]).expect(0);
    }
    nodes
}

/// Waits until one node sees that all three have everything.
pub(crate) async fn is_complete(node: &Machine) {
    node.wait_for_cluster("the nodes are complete", |status| is_settled(status, 3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_push_is_lost_when_the_leader_or_two_of_three_nodes_are_killed() {
    let image = |seed| ImageBuilder::new(seed).layers(2, 300_000).build();
    let (before, first, second, third) = (image(1), image(2), image(3), image(4));
    let mut nodes = three(&before).await;
    for node in &nodes {
        pull(&node.client(), "you/before", "v1", &before).await;
    }
    nodes[0].client().push_image("you/app", Some("v1"), &first).await;
    let last = &nodes[2];
    until("the push does not arrive", async || {
        last.client().get("/v2/you/app/manifests/v1").send().await.status == 200
    })
    .await;
    pull(&last.client(), "you/app", "v1", &first).await;

    // The leader dies: pushes go on, and what it acknowledged is there.
    leader_first(&mut nodes);
    let [mut leader, one, mut other] = nodes;
    assert!(leader.leads());
    leader.kill();
    one.client().push_with_retries("you/app", "v2", &second).await;
    pull(&one.client(), "you/app", "v1", &first).await;
    pull(&one.client(), "you/app", "v2", &second).await;

    // Another one dies: the last one refuses pushes, and serves what it has.
    other.kill();
    until("pushes are not refused", async || {
        let refused = one.client().post("/v2/you/app/blobs/uploads/").send().await;
        refused.status == 503 && refused.header("retry-after").is_some()
    })
    .await;
    let client = one.client();
    let put = client.put("/v2/you/app/manifests/v3").header("content-type", OCI_MANIFEST);
    let refused = put.body(second.manifest.bytes.clone()).send().await.expect(503);
    assert!(refused.header("retry-after").is_some());
    pull(&one.client(), "you/app", "v2", &second).await;
    one.client().get("/readyz").send().await.expect(503);

    // Both return.
    let back = [leader.started(), other.started()];
    one.client().push_with_retries("you/app", "v3", &third).await;
    is_complete(&one).await;
    let leader = back.iter().chain([&one]).find(|node| node.leads()).unwrap();
    let metrics = leader.client().get("/metrics").send().await.expect(200);
    let metrics = String::from_utf8_lossy(&metrics.body);
    let value = |name: &str| -> Option<u64> {
        metrics.lines().find_map(|line| line.strip_prefix(&format!("dockless_cluster_{name} "))?.parse().ok())
    };
    assert!(value("term") > Some(1) && value("applied_index") > Some(1), "{metrics}");
    assert_eq!((value("leads"), value("writable"), value("missing_blobs")), (Some(1), Some(1), Some(0)));
    assert_eq!(metrics.matches("dockless_cluster_lag_changes{id=").count(), 2, "{metrics}");
    for node in back.iter().chain([&one]) {
        for (tag, image) in [("v1", &first), ("v2", &second), ("v3", &third)] {
            pull(&node.client(), "you/app", tag, image).await;
        }
        pull(&node.client(), "you/before", "v1", &before).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_disk_is_rebuilt_from_the_others() {
    let (before, image) = (ImageBuilder::new(1).build(), ImageBuilder::new(2).layers(3, 300_000).build());
    let [first, second, mut third] = three(&before).await;
    first.client().push_image("you/app", Some("v1"), &image).await;
    let token = first.token("token");
    third.wipe();
    third.set("DOCKLESS_CLUSTER_TOKEN", &token);
    third.start();
    is_complete(&third).await;
    for digest in image.blobs().map(|blob| &blob.digest).chain([&image.manifest.digest]) {
        let known = on(&third.data(), &["inspect", digest.as_str(), "--json"]).expect(0).json();
        assert_eq!(known["repositories"], json!(["you/app"]), "{known}");
        assert_eq!(known["nodes"].as_array().map(Vec::len), Some(3), "{known}");
    }
    // It counts for the majority.
    drop(second);
    third.client().push_with_retries("you/app", "v2", &before).await;
    pull(&third.client(), "you/app", "v1", &image).await;
    pull(&third.client(), "you/before", "v1", &before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_whose_requests_reach_different_nodes_succeeds() {
    let (before, image) = (ImageBuilder::new(1).build(), ImageBuilder::new(2).layers(2, 5_000_000).build());
    let nodes = three(&before).await;
    let clients = [0, 1, 2].map(|node: usize| nodes[node].client());
    for blob in image.blobs() {
        let begun = clients[0].post("/v2/you/app/blobs/uploads/").send().await.expect(202);
        let middle = blob.bytes.len() / 2;
        let location = begun.header("location").unwrap().to_owned();
        let sent = clients[1].patch(&location).body(blob.bytes.slice(..middle)).send().await.expect(202);
        // One of them sends its part from a wrong offset, and is told the right one.
        let location = sent.header("location").unwrap().to_owned();
        let patch = clients[2].patch(&location).header("content-range", "0-0").body(&b"x"[..]).send().await;
        patch.expect(416);
        let sent = clients[2].patch(&location).body(blob.bytes.slice(middle..)).send().await.expect(202);
        let location = sent.header("location").unwrap().to_owned();
        let standing = clients[0].get(&location).send().await.expect(204);
        assert_eq!(standing.header("range").unwrap(), format!("0-{}", blob.bytes.len() - 1));
        let end = format!("{location}&digest={}", blob.digest);
        clients[1].put(&end).send().await.expect(201);
        clients[1].get(&location).send().await.expect(404);
    }
    clients[1].push_manifest("you/app", "v1", &image.manifest).await;
    is_complete(&nodes[2]).await;
    for client in &clients {
        pull(client, "you/app", "v1", &image).await;
    }
    let wrong = clients[0].post("/v2/you/app/blobs/uploads/").send().await.expect(202);
    let end = format!("{}&digest={}", wrong.header("location").unwrap(), image.manifest.digest);
    clients[2].put(&end).body(&b"other"[..]).send().await.expect(400);
    clients[0].get(wrong.header("location").unwrap()).send().await.expect(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_was_acknowledged_is_seen_on_every_node() {
    let image = ImageBuilder::new(1).build();
    let nodes = three(&image).await;
    let clients = [0, 1, 2].map(|node: usize| nodes[node].client());
    for turn in 0..30 {
        let target = format!("/v2/you/before/manifests/v{turn}");
        let put = clients[turn % 3].put(&target).header("content-type", OCI_MANIFEST);
        put.body(image.manifest.bytes.clone()).send().await.expect(201);
        for client in &clients {
            client.get(&target).send().await.expect(200);
        }
        clients[(turn + 1) % 3].delete(&target).send().await.expect(202);
        for client in &clients {
            client.get(&target).send().await.expect(404);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blob_is_mounted_by_nodes_that_still_have_to_copy_it() {
    let nodes = three(&ImageBuilder::new(1).build()).await;
    let clients = [0, 1, 2].map(|node: usize| nodes[node].client());
    for seed in 0..5 {
        let image = ImageBuilder::new(seed).layers(1, 4_000_000).build();
        let blob = image.blobs().last().unwrap();
        let push = format!("/v2/you/app/blobs/uploads/?digest={}", blob.digest);
        clients[0].post(&push).body(blob.bytes.clone()).send().await.expect(201);
        for (number, client) in clients.iter().enumerate() {
            let mount = format!("/v2/you/{number}/blobs/uploads/?mount={}&from=you/app", blob.digest);
            client.post(&mount).send().await.expect(201);
            let got = client.get(&format!("/v2/you/{number}/blobs/{}", blob.digest)).send().await.expect(200);
            assert!(got.body == blob.bytes);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_now_keeps_layers_that_a_push_found_at_another_node() {
    let [image, unwanted] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    let [first, second, third] = three(&image).await;
    let client = first.client();
    client.push_image("you/before", Some("v2"), &unwanted).await;
    for deleted in [&image, &unwanted] {
        client
            .delete(&format!("/v2/you/before/manifests/{}", deleted.manifest.digest))
            .send()
            .await
            .expect(202);
    }
    is_complete(&first).await;
    let target = |digest: &dockless_oci::Digest| format!("/v2/you/before/blobs/{digest}");
    for blob in image.blobs() {
        client.head(&target(&blob.digest)).send().await.expect(200);
    }
    // An absent member does not hold the collection up.
    drop(third);
    until("nothing is collected", async || {
        on(&second.data(), &["gc", "--now"]).code == Some(0)
            && second.client().get(&target(&unwanted.layers[0].digest)).send().await.status == 404
    })
    .await;
    client.put_manifest("you/before", "v1", &image.manifest).await.expect(201);
    pull(&client, "you/before", "v1", &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_join_is_told_why_and_stays_as_it_was() {
    let image = ImageBuilder::new(1).build();
    let [first, other] = [(); 2].map(|()| Machine::new(Kind::Cluster).started());
    other.client().push_image("own", Some("v1"), &image).await;
    let (data, other_data) = (first.data(), other.data());
    on(&data, &["cluster", "token"]).expect(1).assert_stderr("this node is in no cluster");
    let created = on(&data, &["cluster", "create"]).expect(0).stdout;
    let token = created.split_whitespace().last().unwrap();
    assert_eq!(on(&data, &["cluster", "token"]).expect(0).stdout, created);
    on(&other_data, &["cluster", "join", "dlc1-0123"]).expect(1).assert_stderr("cut off or mistyped");
    on(&other_data, &["cluster", "join", token]).expect(1).assert_stderr("only an empty node can join");
    on(&data, &["swarm", "create"]).expect(1).assert_stderr("this node is in a cluster");
    pull(&other.client(), "own", "v1", &image).await;
    assert_eq!(other.ok("cluster status")["joined"], false);
    assert_eq!(first.ok("cluster status")["members"][0]["id"], first.own().id);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "removes a file of a real node")]
async fn a_member_without_a_layer_reads_its_spans_from_the_others() {
    let image = crate::lazy::image(dockless_testkit::layer::Packing::Gzip);
    let nodes = three(&image).await;
    is_complete(&nodes[2]).await;
    let data = nodes[2].data();
    std::fs::remove_file(dockless_store::blob_path(&data.join("store"), &image.layers[0].digest)).unwrap();
    assert_eq!(on(&data, &["cat", "you/before:v1", "link"]).expect(0).stdout, "hello\n");
    let metrics = nodes[2].client().get("/metrics").send().await.expect(200).body;
    assert!(String::from_utf8_lossy(&metrics).contains("span_received_bytes_total{source=\"cluster\"}"));
}

#[tokio::test]
async fn one_member_builds_an_index_and_the_others_receive_it() {
    let image = crate::lazy::image(dockless_testkit::layer::Packing::Gzip);
    let before = ImageBuilder::new(1).build();
    let nodes = three(&before).await;
    is_complete(&nodes[2]).await;
    crate::lazy::ask_as_a_mount(nodes[0].process(), "you/before", &before).await;
    nodes[1].client().push_with_retries("you/app", "v1", &image).await;
    // Each member indexes the small layer itself.
    for (node, expected) in nodes.iter().zip([(1, 1), (2, 0), (1, 1)]) {
        until("a member lacks an index", async || {
            let (built, received) = crate::lazy::indexes(node.process()).await;
            built + received >= 2
        })
        .await;
        assert_eq!(on(&node.data(), &["cat", "you/app:v1", "link"]).expect(0).stdout, "hello\n");
        assert_eq!(crate::lazy::indexes(node.process()).await, expected);
    }
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "removes files of real nodes")]
async fn a_layer_that_was_confirmed_and_then_lost_is_copied_before_the_next_push_succeeds() {
    // It is no container image, so that no indexer has its layer open.
    let image = ImageBuilder::new(1).layers(1, 300_000).artifact("application/vnd.example").build();
    let nodes = three(&image).await;
    is_complete(&nodes[2]).await;
    nodes[0].client().push_manifest_with_retries("you/before", "v2", &image.manifest).await;
    assert!(crate::lazy::metric(nodes[0].process(), "cluster_blob_checks_total").await >= 2);
    let file =
        |node: &Machine| dockless_store::blob_path(&node.data().join("store"), &image.layers[0].digest);
    nodes[1..].iter().for_each(|node| std::fs::remove_file(file(node)).unwrap());
    nodes[0].client().push_manifest_with_retries("you/before", "v3", &image.manifest).await;
    assert!(nodes[1..].iter().any(|node| file(node).exists()));
}
