//! `prefetch` and `tag` fetch all that was asked for, or name what is missing.

use dockless_oci::{Algorithm, media_type};
use dockless_testkit::command::on;
use dockless_testkit::process::Options;
use dockless_testkit::{Content, Image, ImageBuilder, Process};
use serde_json::json;

use super::mirror_of;

/// A registry with `team/app:1` for amd64 and arm64.
async fn two_platforms() -> (Process, [Image; 2]) {
    let (registry, images) =
        (Process::start(&Options::default()), [1, 2].map(|seed| ImageBuilder::new(seed).build()));
    let mut entries = Vec::new();
    for (image, architecture) in images.iter().zip(["amd64", "arm64"]) {
        registry.client().push_image("team/app", None, image).await;
        let mut entry = image.manifest.descriptor();
        entry["platform"] = json!({ "os": "linux", "architecture": architecture });
        entries.push(entry);
    }
    let index = json!({ "schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": entries });
    let index = Content::json(Algorithm::Sha256, media_type::OCI_INDEX, &index);
    registry.client().push_manifest("team/app", "1", &index).await;
    (registry, images)
}

async fn assert_complete(node: &Process, repository: &str, image: &Image) {
    let client = node.client();
    client.get(&format!("/v2/{repository}/manifests/{}", image.manifest.digest)).send().await.expect(200);
    for blob in image.blobs() {
        client.get(&format!("/v2/{repository}/blobs/{}", blob.digest)).send().await.expect(200);
    }
}

#[tokio::test]
async fn a_prefetch_names_missing_images_and_fetches_the_others() {
    let (registry, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    registry.client().push_image("team/web", Some("1"), &image).await;
    let node = mirror_of(&registry, &[]);
    let names = ["docker.io/team/gone:1", "docker.io/team/*:x*", "docker.io/team/web:1"];
    let done = on(&node.data(), &[&["prefetch", "--json"], &names[..]].concat()).expect(3);
    done.assert_stderr(names[0]);
    done.assert_stderr(names[1]);
    assert_eq!(done.json()["images"][0]["image"], names[2]);
    drop(registry);
    dockless_testkit::pull(&node.client(), "docker.io/team/web", "1", &image).await;
    on(&node.data(), &["prefetch", "docker.io/**:1"]).expect(1).assert_stderr("cannot list the repositories");
}

#[tokio::test]
async fn a_prefetch_names_a_platform_that_the_image_lacks() {
    let (registry, [amd64, _]) = two_platforms().await;
    let node = mirror_of(&registry, &[]);
    on(
        &node.data(),
        &["prefetch", "docker.io/team/app:1", "--platform=linux/s390x", "--platform=linux/amd64"],
    )
    .expect(1)
    .assert_stderr("`docker.io/team/app:1`: it has no platform linux/s390x");
    drop(registry);
    assert_complete(&node, "docker.io/team/app", &amd64).await;
}

#[tokio::test]
async fn a_tag_from_a_mirror_has_all_platforms_or_is_not_set() {
    let (registry, images) = two_platforms().await;
    let (early, late) = (mirror_of(&registry, &[]), mirror_of(&registry, &[]));
    for node in [&early, &late] {
        on(&node.data(), &["prefetch", "docker.io/team/app:1", "--platform=linux/amd64"]).expect(0);
    }
    let tag = |node: &Process, name| on(&node.data(), &["tag", "docker.io/team/app:1", name]);
    tag(&early, "own.lan/app:1").expect(0);
    drop(registry);
    tag(&early, "own.lan/other:1").expect(0);
    for image in &images {
        assert_complete(&early, "own.lan/app", image).await;
    }
    let refused = tag(&late, "own.lan/app:1").expect(1);
    refused.assert_stderr("cannot fetch the platform linux/arm64");
    refused.assert_stderr("not set: own.lan/app:1");
    assert!(!on(&late.data(), &["ls"]).expect(0).stdout.contains("own.lan"));
}

#[tokio::test]
async fn a_tag_fetches_an_uncached_image_and_refuses_an_incomplete_one() {
    let (registry, images) = two_platforms().await;
    let broken = ImageBuilder::new(3).build();
    registry.client().push_image("team/app", Some("broken"), &broken).await;
    dockless_testkit::machine::lose_blob(&registry.data(), &broken.layers[0]);
    let node = mirror_of(&registry, &[]);
    let refused = on(&node.data(), &["tag", "docker.io/team/app:broken", "own.lan/app:broken"]).expect(1);
    refused.assert_stderr(&format!("lacks the blob {}", broken.layers[0].digest));
    on(&node.data(), &["tag", "docker.io/team/app:1", "own.lan/app:1"]).expect(0);
    drop(registry);
    for image in &images {
        assert_complete(&node, "own.lan/app", image).await;
    }
    assert!(!on(&node.data(), &["tags", "own.lan/app"]).expect(0).stdout.contains("broken"));
}
