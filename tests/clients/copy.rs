//! Copies, replication and a move between a node and Debian's docker-registry, which has no referrers API, deletes no
//! tags, and takes its tokens from another host.

use std::sync::atomic::{AtomicBool, Ordering};

use dockless_testkit::process::binary;
use dockless_testkit::{Client, Image, ImageBuilder};

use crate::inside::registry::DockerRegistry;
use crate::inside::tool::contains_all;
use crate::inside::{Node, Sandbox};
use crate::tokens::issuer;

/// Runs a command for the node with the logins of the sandbox.
fn dockless(sandbox: &Sandbox, node: &Node, words: &str) -> crate::inside::tool::Tool {
    sandbox.tool(binary().to_str().unwrap()).words(words).env("DOCKLESS_DATA", node.data())
}

async fn manifest(client: &Client, repository: &str, tag: &str) -> dockless_testkit::Response {
    let accepted = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json";
    client.get(&format!("/v2/{repository}/manifests/{tag}")).header("accept", accepted).send().await
}

#[test]
fn signatures_go_there_and_back_with_the_login_of_skopeo() {
    let (sandbox, node, back) = (Sandbox::new(), Node::start(), Node::start());
    let issuer = issuer(&sandbox);
    let realm = format!("http://{}/v2/token", issuer.host());
    let registry = DockerRegistry::with_tokens(&sandbox, "docker-registry", &realm, "plain");
    let (host, image) = (registry.host(), ImageBuilder::new(1).layers(1, 9 << 20).build());
    let sbom = ImageBuilder::new(2).artifact("application/spdx+json").subject(&image.manifest).build();
    node.block_on(node.client().push_image("app", Some("1"), &image));
    node.block_on(node.client().push_image("app", None, &sbom));
    let copy = |node: &Node, names: &str| {
        dockless(&sandbox, node, &format!("copy {names} --token-server 127.0.0.1"))
    };
    contains_all(&copy(&node, &format!("app:1 {host}/alice/app")).fails(), &["without a login"]);
    let login = sandbox.tool("skopeo").words("login --tls-verify=false --username alice --password-stdin");
    login.arg(&host).input("wonderland").ok();
    copy(&node, &format!("app:1 {host}/alice/app")).ok();
    let found =
        sandbox.tool("oras").words(&format!("discover --plain-http --format json {host}/alice/app:1"));
    contains_all(
        &found.words("--username alice --password wonderland").ok(),
        &[sbom.manifest.digest.as_str()],
    );
    contains_all(&copy(&node, &format!("{host}/alice/app {host}/alice/two")).ok(), &["copied 0 B"]);
    contains_all(&copy(&back, &format!("{host} /")).fails(), &["catalog"]);
    copy(&back, &format!("{host}/alice/two app")).ok();
    assert_eq!(back.manifest("app", "1").0, image.manifest.digest);
    let referrers = back.get(&format!("/v2/app/referrers/{}", image.manifest.digest)).json();
    assert_eq!(referrers["manifests"][0]["digest"], sbom.manifest.digest.as_str());
}

#[test]
fn a_copy_fails_if_an_image_has_the_tag_for_its_referrers() {
    let (sandbox, node, image) = (Sandbox::new(), Node::start(), ImageBuilder::new(1).build());
    let (registry, tag) =
        (DockerRegistry::start(&sandbox), format!("sha256-{}", image.manifest.digest.hex()));
    let sbom = ImageBuilder::new(2).artifact("application/spdx+json").subject(&image.manifest).build();
    node.block_on(node.client().push_image("app", Some("1"), &image));
    node.block_on(node.client().push_image("app", None, &sbom));
    node.block_on(registry.client().push_image("app", Some(&tag), &image));
    let copy = dockless(&sandbox, &node, &format!("copy app:1 {}/app", registry.host()));
    contains_all(&copy.fails(), &["no referrers API", &tag]);
    assert_eq!(node.block_on(manifest(&registry.client(), "app", &tag)).body, image.manifest.bytes);
}

#[test]
fn a_deletion_spares_the_other_tags_of_an_image() {
    let (sandbox, node, image) = (Sandbox::new(), Node::start(), ImageBuilder::new(1).build());
    let registry = DockerRegistry::start(&sandbox);
    for tag in ["1", "2"] {
        node.block_on(node.client().push_image("app", Some(tag), &image));
    }
    let rule = format!("[[replication]]\nname = 'r'\nto = 'http://{}'\ndelete = true\n", registry.host());
    node.command("settings apply").arg(sandbox.write("settings.toml", &rule)).ok();
    for words in ["replicate r", "rm app:1", "replicate r"] {
        node.command(words).ok();
    }
    let statuses = ["1", "2"].map(|tag| node.block_on(manifest(&registry.client(), "app", tag)).status);
    assert_eq!(statuses, [404, 200]);
}

#[test]
fn no_request_fails_during_a_move() {
    let (sandbox, node) = (Sandbox::new(), Node::start());
    let (registry, image) = (DockerRegistry::start(&sandbox), |seed: u64| ImageBuilder::new(seed).build());
    let pull = async |tag: String, image: Image| {
        assert_eq!(
            manifest(node.client(), "app", &tag).await.expect(200).body,
            image.manifest.bytes,
            "{tag}"
        );
        for blob in image.blobs() {
            let _ = node.client().get(&format!("/v2/app/blobs/{}", blob.digest)).send().await.expect(200);
        }
    };
    for seed in 0..30 {
        node.block_on(registry.client().push_image("app", Some(&format!("old{seed}")), &image(seed)));
    }
    let is_done = AtomicBool::new(false);
    let rounds = std::thread::scope(|scope| {
        let [first, again, last] = ["", "", "--finish"]
            .map(|flag| dockless(&sandbox, &node, &format!("move-in {} {flag}", registry.host())));
        let moving = scope.spawn(|| {
            let results = [first, again, last].map(crate::inside::tool::Tool::run);
            is_done.store(true, Ordering::SeqCst);
            results
        });
        while !is_done.load(Ordering::SeqCst) && !node.command("status").ok().contains("moves in") {
            std::thread::yield_now();
        }
        let mut round = 0;
        while !is_done.load(Ordering::SeqCst) && round < 1_000 {
            node.block_on(async {
                pull(format!("old{}", 29 - round % 20), image(29 - round % 20)).await;
                node.client()
                    .push_image("app", Some(&format!("old{}", round % 10)), &image(100 + round))
                    .await;
                pull(format!("old{}", round % 10), image(100 + round)).await;
            });
            round += 1;
        }
        moving.join().unwrap().into_iter().for_each(|result| drop(result.ok()));
        round
    });
    assert!(rounds > 0);
    drop(registry);
    for seed in 0..30 {
        let latest = (0..rounds).rfind(|round| round % 10 == seed).map_or(seed, |round| 100 + round);
        node.block_on(pull(format!("old{seed}"), image(latest)));
    }
}
