//! Default settings lose no image: tags name whole images, lost layers are pushed again, and upstreams take no names.

#![expect(clippy::disallowed_methods, reason = "damages the files of a real process")]

use std::path::PathBuf;

use dockless_oci::Algorithm;
use dockless_store::blob_path;
use dockless_testkit::image::index;
use dockless_testkit::machine::{Kind, form};
use dockless_testkit::wait::until;
use dockless_testkit::{Content, Image, ImageBuilder, Machine, pull};
use serde_json::json;

/// Larger than what a node keeps in memory.
const LAYER_BYTES: usize = 300_000;

fn node() -> Machine {
    Machine::new(Kind::Swarm).started()
}

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).layers(1, LAYER_BYTES).build()
}

fn file_of(node: &Machine, blob: &Content) -> PathBuf {
    blob_path(&node.data().join("store"), &blob.digest)
}

/// The status of the `HEAD` with which crane begins a push.
async fn asked_by_crane(node: &Machine, reference: &str) -> u16 {
    let client = node.client();
    let request = client.head(&format!("/v2/app/manifests/{reference}"));
    request.header("user-agent", "crane/v0.20 go-containerregistry/v0.20").send().await.status
}

#[tokio::test]
async fn a_manifest_without_its_layers_moves_no_tag() {
    let node = node();
    let (client, live, next) = (node.client(), image(1), image(2));
    client.push_image("prod", Some("live"), &live).await;
    client.push_image("staging", Some("next"), &next).await;
    client.put_manifest("prod", "live", &next.manifest).await.expect_error(400, "MANIFEST_BLOB_UNKNOWN");
    pull(&client, "prod", "live", &live).await;
}

#[tokio::test]
async fn a_lost_or_empty_layer_is_absent_for_every_way_to_push() {
    let harms: [fn(PathBuf); 2] =
        [|file| std::fs::remove_file(file).unwrap(), |file| std::fs::write(file, "").unwrap()];
    // Each question gets a node of its own, because the first one makes the loss known.
    for (harm, question) in harms.into_iter().flat_map(|harm| (0..6).map(move |question| (harm, question))) {
        let node = node();
        let (client, first) = (node.client(), image(1));
        let layer = &first.layers[0];
        let multi = index(Algorithm::Sha256, &[&first.manifest], &json!({}));
        client.push_image("app", Some("1"), &first).await;
        client.push_manifest("app", "multi", &multi).await;
        assert_eq!(asked_by_crane(&node, "multi").await, 200);
        harm(file_of(&node, layer));
        match question {
            0 => drop(client.head(&format!("/v2/app/blobs/{}", layer.digest)).send().await.expect(404)),
            1 => {
                let mount = format!("/v2/other/blobs/uploads/?mount={}&from=app", layer.digest);
                client.post(&mount).send().await.expect(202);
            }
            2 => drop(client.put_manifest("app", "2", &first.manifest).await.expect(400)),
            3 => drop(client.put_manifest("app", "2", &multi).await.expect(400)),
            4 => node.run(&["tag", "app:1", "2"]).expect(1).assert_stderr("push"),
            _ => assert_eq!(asked_by_crane(&node, "multi").await, 404),
        }
        client.get("/v2/app/manifests/2").send().await.expect(404);
        client.push_blob("app", layer).await;
        pull(&client, "app", "1", &first).await;
        assert_eq!(asked_by_crane(&node, "1").await, 200);
    }
}

#[tokio::test]
async fn pushes_work_after_the_folder_of_the_blobs_was_removed() {
    let node = node();
    node.push("1", &image(1)).await;
    std::fs::remove_dir_all(node.data().join("store/blobs")).unwrap();
    node.client().push_image("app", Some("1"), &image(1)).await;
    pull(&node.client(), "app", "1", &image(1)).await;
}

fn upstream(hub: &Machine) -> String {
    format!("[[upstream]]\naddress = 'hub.example=http://{}'\n", hub.client().address())
}

fn restart(node: &mut Machine, configuration: &str) {
    node.stop();
    node.configure(configuration);
    node.start();
}

fn leaves_out_upstream(node: &Machine) -> bool {
    node.ok("status").to_string().contains("`hub.example` is left out")
}

async fn mirrors(node: &Machine, image: &Image) {
    node.answers("/v2/hub.example/app/manifests/1", 200).await;
    pull(&node.client(), "hub.example/app", "1", image).await;
}

#[tokio::test]
async fn an_upstream_of_the_file_returns_to_its_cache_but_takes_no_pushed_image() {
    let (hub, mut node) = (node(), node());
    let (public, own) = (image(1), image(2));
    hub.push("1", &public).await;
    for _ in 0..2 {
        restart(&mut node, &upstream(&hub));
        assert!(!leaves_out_upstream(&node));
        mirrors(&node, &public).await;
        restart(&mut node, "");
    }
    // As an import does, which keeps the time of the first push.
    for blob in own.blobs() {
        node.client().push_blob("hub.example/app", blob).await;
    }
    node.client().push_manifest("hub.example/app", "1?pushed_ms=1000", &own.manifest).await;
    for _ in 0..2 {
        restart(&mut node, &upstream(&hub));
        assert!(leaves_out_upstream(&node));
        pull(&node.client(), "hub.example/app", "1", &own).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upstream_of_one_member_takes_no_image_that_was_pushed_at_another() {
    let hub = node();
    hub.push("1", &image(1)).await;
    for kind in [Kind::Swarm, Kind::Cluster] {
        let (mut members, own) = ([Machine::new(kind), Machine::new(kind)], image(2));
        form(&mut members).await;
        members[0].client().push_with_retries("hub.example/app", "1", &own).await;
        until("the image is not copied", async || members[1].stores(&own)).await;
        restart(&mut members[1], &upstream(&hub));
        members[1].answers("/readyz", 200).await;
        mirrors(&members[1], &own).await;
        assert!(leaves_out_upstream(&members[1]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_joins_with_an_upstream_takes_no_image_of_its_cluster() {
    let (hub, own) = (node(), image(2));
    hub.push("1", &image(1)).await;
    let first = Machine::new(Kind::Cluster).started();
    first.client().push_image("hub.example/app", Some("1"), &own).await;
    let mut members = [first, Machine::new(Kind::Cluster).configured(&upstream(&hub))];
    form(&mut members).await;
    mirrors(&members[1], &own).await;
    assert!(leaves_out_upstream(&members[1]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_cluster_get_an_upstream_one_after_the_other() {
    let (hub, public, later) = (node(), image(1), image(3));
    hub.push("1", &public).await;
    hub.push("2", &later).await;
    let mut members = [Machine::new(Kind::Cluster), Machine::new(Kind::Cluster)];
    form(&mut members).await;
    restart(&mut members[0], &upstream(&hub));
    mirrors(&members[0], &public).await;
    let is_refused =
        async || members[1].client().post("/v2/hub.example/own/blobs/uploads/").send().await.status == 403;
    until("a push below the name of a cache is accepted", is_refused).await;
    restart(&mut members[1], &upstream(&hub));
    members[1].answers("/v2/hub.example/app/manifests/2", 200).await;
    assert!(!leaves_out_upstream(&members[1]));
}
