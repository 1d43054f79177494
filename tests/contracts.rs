//! A node agrees with the programs around it: signers, proxies, and registries with their own addresses.

use dockless_testkit::machine::{Kind, free_address};
use dockless_testkit::{Content, Image, ImageBuilder, Machine, pull};
use serde_json::json;

fn node(configuration: &str) -> Machine {
    Machine::new(Kind::Swarm).configured(configuration).started()
}

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).build()
}

fn attestation_tag(image: &Image) -> String {
    format!("sha256-{}.att", image.manifest.digest.hex())
}

#[tokio::test]
async fn immutable_tags_allow_a_second_attestation() {
    let node = node("[[tags.immutable]]\nrepositories = '**'\ntags = '*'\n");
    let [release, first, second] = [1, 2, 3].map(image);
    node.push("1", &release).await;
    for attestations in [&first, &second] {
        node.push(&attestation_tag(&release), attestations).await;
    }
    node.pull(&attestation_tag(&release), &second).await;
    assert_ne!(node.client().put_manifest("app", "1", &second.manifest).await.status, 201);
    node.pull("1", &release).await;
}

#[tokio::test]
async fn a_tag_in_another_repository_takes_all_referrers_along() {
    let node = node("");
    let [release, attestations] = [1, 2].map(image);
    let about = |seed, subject: &Image| {
        ImageBuilder::new(seed).artifact("application/spdx+json").subject(&subject.manifest).build()
    };
    let sbom = about(3, &release);
    let remark = about(4, &sbom);
    node.push("1", &release).await;
    node.push(&attestation_tag(&release), &attestations).await;
    for referrer in [&sbom, &remark] {
        node.client().push_image("app", None, referrer).await;
    }
    node.run(&["tag", "app:1", "production/app:1"]).expect(0);
    pull(&node.client(), "production/app", &attestation_tag(&release), &attestations).await;
    for referrer in [&sbom, &remark] {
        pull(&node.client(), "production/app", referrer.manifest.digest.as_str(), referrer).await;
    }

    // Each side gets an attestation that the other lacks.
    let later = image(5);
    node.push(&attestation_tag(&release), &later).await;
    node.run(&["tag", "app:1", "production/app:stable"]).expect(0);
    let path = format!("/v2/production/app/manifests/{}", attestation_tag(&release));
    let merged = node.client().get(&path).send().await.expect(200).json();
    let both = attestations.layers.iter().chain(&later.layers).map(Content::descriptor);
    assert_eq!(merged["layers"], json!(Vec::from_iter(both)));
}

#[tokio::test]
async fn the_layers_of_an_unfinished_push_are_listed_and_named_by_the_refusal() {
    let node = node("[[storage.quotas]]\nrepositories = 'team/**'\nbytes = '100KiB'\n");
    let client = node.client();
    client.push_blob("team/model", &Content::random(1, 90_000)).await;
    let layer = Content::random(2, 20_000);
    let upload = client.post(&format!("/v2/team/web/blobs/uploads/?digest={}", layer.digest));
    let refusal = upload.body(layer.bytes).send().await.expect(403);
    assert!(String::from_utf8_lossy(&refusal.body).contains("`dockless du` lists them"));
    assert!(node.run(&["du"]).expect(0).stdout.contains("team/model (layers without an image)"));
}

#[tokio::test]
async fn export_takes_the_patterns_of_copy() {
    let node = node("");
    for (seed, name, tag) in
        [(1, "you/app", "1.0"), (2, "you/app", "2.0"), (3, "you/db", "1.5"), (4, "app", "1.0")]
    {
        node.client().push_image(name, Some(tag), &image(seed)).await;
    }
    let directory = tempfile::tempdir().unwrap();
    let to = directory.path().join("images");
    let exported =
        node.run(&["export", "you/**:1.*", "--to", to.to_str().unwrap(), "--json"]).expect(0).json();
    let names = Vec::from_iter(exported["images"].as_array().unwrap().iter().map(|row| row["image"].clone()));
    assert_eq!(names, [json!("you/app:1.0"), json!("you/db:1.5")]);
    node.run(&["export", "nobody/*", "--to", to.to_str().unwrap()]).expect(3);
}

#[tokio::test]
async fn the_address_of_an_upstream_may_have_v2() {
    let hub = node("");
    hub.client().push_image("project/app", Some("1"), &image(1)).await;
    let address = hub.client().address();
    let mirror = node(&format!(
        "[[upstream]]\naddress = 'all=http://{address}/v2'\n[[upstream]]\naddress = 'one=http://{address}/v2/project'\n"
    ));
    for name in ["all/project/app", "one/app"] {
        pull(&mirror.client(), name, "1", &image(1)).await;
    }
}

#[tokio::test]
async fn a_proxy_fails_only_the_requests_that_need_it_and_is_named() {
    let hub = node("");
    hub.push("1", &image(1)).await;
    let closed = format!("http://{}", free_address());
    let upstreams = format!(
        "[[upstream]]\naddress = 'near=http://{}'\n[[upstream]]\naddress = 'plain=http://registry.invalid'\n\
         [[upstream]]\naddress = 'secure=registry.invalid'\n",
        hub.client().address()
    );
    let proxies = [("HTTP_PROXY", closed.as_str()), ("HTTPS_PROXY", "socks5://127.0.0.1:1080")];
    let environment = proxies.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let directory = tempfile::tempdir().unwrap();
    let arguments = vec!["--config".to_owned(), crate::mirror::config(directory.path(), &upstreams)];
    let options = dockless_testkit::process::Options { arguments, environment, ..Default::default() };
    let mirror = dockless_testkit::Process::start(&options);
    pull(&mirror.client(), "near/app", "1", &image(1)).await;
    for (name, cause) in [("plain", closed.as_str()), ("secure", "`HTTPS_PROXY` is not the address")] {
        let failure = mirror.client().get(&format!("/v2/{name}/app/manifests/1")).send().await.expect(503);
        let said = String::from_utf8_lossy(&failure.body);
        assert!(said.contains(cause), "{said}");
    }
}
