//! The trust policy where images and signatures are on other nodes: mirrors, swarms and clusters.

use std::time::Duration;

use dockless_oci::Algorithm;
use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_testkit::command::on;
use dockless_testkit::image::index;
use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::{Kind, form, group_of};
use dockless_testkit::wait::{let_pass, until};
use dockless_testkit::{Machine, Process};
use futures_util::future::join_all;
use serde_json::json;

use super::{
    assert_refused, cosign_manifest, key, layer, manifest, pushed, rule, sign, sign_with, signature_tag,
    start, start_in, trust_of,
};

fn mirror_of(upstream: &Process, mode: &str) -> String {
    format!(
        "[[upstream]]\naddress = 'docker.io=http://{}'\n{}",
        upstream.address(),
        rule("docker.io/**", mode)
    )
}

#[tokio::test]
async fn a_mirror_verifies_offline_and_does_not_take_an_outage_for_unsigned() {
    let upstream = start("");
    let formats = ["cosign-tag", "cosign-bundle", "notation"];
    let mut images = Vec::new();
    for (seed, tag) in (1..).zip(formats) {
        images.push(pushed(&upstream.client(), "library/app", Some(tag), seed).await);
        sign_with(&upstream.data(), &format!("library/app:{tag}"), "p256.key", &["--format", tag]).expect(0);
    }
    let unsigned = pushed(&upstream.client(), "library/app", Some("unsigned"), 9).await;
    let (enforcing, warning) = (mirror_of(&upstream, "enforce"), mirror_of(&upstream, "warn"));
    let pull_all = async |node: &Process| {
        for (tag, image) in formats.iter().zip(&images) {
            manifest(&node.client(), "library/app", tag).await.expect(200);
            layer(&node.client(), "library/app", image).await.expect(200);
        }
    };
    let node = start(&enforcing);
    pull_all(&node).await;
    assert_refused(manifest(&node.client(), "app", "unsigned").await, "no signature");
    assert_refused(layer(&node.client(), "library/app", &unsigned).await, "blob");

    let _gone = upstream.kill();
    let node = start_in(node.stop().1, &enforcing);
    pull_all(&node).await;
    for tag in formats {
        on(&node.data(), &["verify", &format!("docker.io/library/app:{tag}"), "--key", &key("p256.pub")])
            .expect(0);
    }
    manifest(&node.client(), "library/app", "unsigned").await.expect_error(503, "UNAVAILABLE");
    assert_eq!(trust_of(&node.client(), "docker.io/library/app", "unsigned").await["verdict"], "unknown");
    let referrers = format!("/v2/docker.io/library/app/referrers/{}", unsigned.manifest.digest);
    node.client().get(&referrers).send().await.expect(503);
    let node = start_in(node.stop().1, &warning);
    manifest(&node.client(), "library/app", "unsigned").await.expect(200);
}

#[tokio::test]
async fn a_push_does_not_take_the_layers_of_a_refused_mirrored_image() {
    let upstream = start("");
    let image = pushed(&upstream.client(), "library/app", Some("1"), 1).await;
    let directory = std::sync::Arc::new(tempfile::tempdir().unwrap());
    write_file_durable(&RealDisk, &directory.path().join("users"), super::USERS.as_bytes(), true).unwrap();
    let rules = "[access]\nhtpasswd = 'users'\n\
                 [[access.rules]]\nusers = ['you']\nrepositories = ['library/**']\nactions = ['pull', 'push']\n\
                 [[access.rules]]\nusers = ['you']\nrepositories = ['docker.io/**']\nactions = ['pull']\n";
    let mirror = start_in(directory, &format!("{rules}{}", mirror_of(&upstream, "enforce")));
    let (client, path) = (
        mirror.client().with_basic("you", "secret"),
        format!("/v2/library/app/blobs/{}", image.layers[0].digest),
    );
    assert_refused(manifest(&client, "docker.io/library/app", 1).await, "no signature");
    let unverified = client.get("/v2/library/app/manifests/1").header("dockless-unverified", "true");
    assert_refused(unverified.send().await, "no signature");
    client.head(&path).send().await.expect(404);
    client.push_mention("library/app", "mine", &image.manifest).await;
    client.get(&path).send().await.expect(404);
}

#[tokio::test]
async fn a_mirror_follows_a_signature_that_is_deleted_upstream() {
    let upstream = start("");
    let image = pushed(&upstream.client(), "library/app", Some("1"), 1).await;
    sign_with(&upstream.data(), "library/app:1", "p256.key", &["--format", "cosign-tag"]).expect(0);
    let configuration = mirror_of(&upstream, "enforce");
    let node = start(&configuration);
    manifest(&node.client(), "library/app", 1).await.expect(200);
    on(&upstream.data(), &["rm", &format!("library/app:{}", signature_tag(&image.manifest))]).expect(0);
    // A restart ends the time for which answers count as fresh.
    let node = start_in(node.stop().1, &configuration);
    until("the image is refused", async || manifest(&node.client(), "library/app", 1).await.status == 403)
        .await;
}

async fn swarm<const N: usize>(copies: usize) -> [Machine; N] {
    let configuration = format!("[swarm]\ncopies = {copies}\n{}", rule("**", "enforce"));
    group_of(Kind::Swarm, [configuration.as_str(); N]).await
}

#[tokio::test]
async fn a_member_finds_index_and_signature_on_others_and_keeps_them() {
    let [holder, mut other] = swarm(1).await;
    let platform = pushed(&holder.client(), "app", None, 1).await;
    holder
        .client()
        .push_manifest("app", "1", &index(Algorithm::Sha256, &[&platform.manifest], &json!({})))
        .await;
    pushed(&holder.client(), "app", Some("unsigned"), 2).await;
    sign_with(&holder.data(), "app:1", "p256.key", &["--format", "cosign-bundle"]).expect(0);
    // As behind a load balancer: this member never served the index.
    until("the platform is served", async || {
        manifest(&other.client(), "app", &platform.manifest.digest).await.status == 200
    })
    .await;
    layer(&other.client(), "app", &platform).await.expect(200);
    assert_refused(manifest(&other.client(), "app", "unsigned").await, "no signature");

    other.remembers(1).await;
    drop(holder);
    other.stop();
    other.start();
    manifest(&other.client(), "app", &platform.manifest.digest).await.expect(200);
    layer(&other.client(), "app", &platform).await.expect(200);
    manifest(&other.client(), "app", "unsigned").await.expect_error(503, "UNAVAILABLE");
}

#[tokio::test]
async fn cosign_signers_on_different_members_keep_their_signatures() {
    let members = swarm::<3>(3).await;
    let clients = members.each_ref().map(Machine::client);
    let tag = signature_tag(&pushed(&clients[0], "app", Some("1"), 1).await.manifest);
    let signatures = [0, 1, 2].map(cosign_manifest);
    for (client, signature) in clients.iter().zip(&signatures) {
        for blob in signature.blobs() {
            client.push_blob("app", blob).await;
        }
    }
    let pushes = clients.iter().zip(&signatures);
    join_all(pushes.map(|(client, one)| client.push_manifest("app", &tag, &one.manifest))).await;
    for client in &clients {
        until("the tag has all signatures", async || {
            let response = manifest(client, "app", &tag).await;
            response.status == 200 && response.json()["layers"].as_array().unwrap().len() == 3
        })
        .await;
    }

    // What a user deletes stays deleted, although the members still compare their writes.
    clients[0].delete(&format!("/v2/app/manifests/{tag}")).send().await.expect(202);
    let later = cosign_manifest(3);
    clients[0].push_image("app", Some(&tag), &later).await;
    let_pass(Duration::from_secs(7)).await;
    assert_eq!(manifest(&clients[1], "app", &tag).await.body, later.manifest.bytes);
}

#[tokio::test]
async fn a_swarm_replicates_an_image_before_it_is_signed() {
    let [first, second] = swarm(2).await;
    let image = pushed(&first.client(), "app", Some("1"), 1).await;
    until("the other member has a replica", async || {
        let details = second.client().get("/api/v1/repositories/app/inspect/1").send().await.json();
        details["references"].as_array().is_some_and(|rows| rows.iter().all(|row| row["held"] == true))
    })
    .await;
    assert_refused(manifest(&first.client(), "app", 1).await, "no signature");
    sign(&second.data(), "app:1");
    until("the signature counts on both", async || manifest(&first.client(), "app", 1).await.status == 200)
        .await;
    drop(first);
    layer(&second.client(), "app", &image).await.expect(200);
}

#[tokio::test]
async fn all_nodes_of_a_cluster_follow_signing_and_deletion() {
    let mut machines = [(); 3].map(|()| Machine::new(Kind::Cluster));
    machines.iter_mut().for_each(|machine| machine.configure(&rule("**", "enforce")));
    form(&mut machines).await;
    let image = pushed(&machines[0].client(), "app", Some("1"), 1).await;
    settle(&machines).await;
    assert_refused(manifest(&machines[2].client(), "app", 1).await, "no signature");
    sign_with(&machines[1].data(), "app:1", "p256.key", &["--format", "cosign-tag"]).expect(0);
    for machine in &machines {
        machine.answers("/v2/app/manifests/1", 200).await;
        layer(&machine.client(), "app", &image).await.expect(200);
    }
    machines[0].run(&["rm", &format!("app:{}", signature_tag(&image.manifest))]).expect(0);
    for machine in &machines {
        machine.answers("/v2/app/manifests/1", 403).await;
    }
}
