//! Docker 29 pulls the attestation of its platform with each image, and asks for the referrers of that.

use dockless_oci::{Algorithm, media_type};
use dockless_runtime::Disk as _;
use dockless_runtime::disk::RealDisk;
use dockless_testkit::command::on;
use dockless_testkit::machine::swarm::member;
use dockless_testkit::process::Options;
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Content, Image, ImageBuilder, Process, Response, pull};
use serde_json::json;

use super::mirror_of;

const DOCKER: &str = "docker/29.6.0 go/go1.26 containerd-client/2.2.4";
const NAME: &str = "docker.io/team/app";

/// A platform of an index.
struct Build {
    image: Image,
    attestation: Image,
    /// That of the attestation.
    signature: Image,
}

/// Pushes `team/app:1` for amd64 and arm64, as BuildKit does.
async fn push_attested(registry: &Client, seed: u64) -> [Build; 2] {
    let builds = [seed, seed + 10].map(|seed| {
        let attestation = ImageBuilder::new(seed + 1).build();
        let signature =
            ImageBuilder::new(seed + 2).artifact("application/x.signature").subject(&attestation.manifest);
        Build { image: ImageBuilder::new(seed).build(), signature: signature.build(), attestation }
    });
    let mut entries = Vec::new();
    for (Build { image, attestation, signature }, architecture) in builds.iter().zip(["amd64", "arm64"]) {
        for part in [image, attestation, signature] {
            registry.push_image("team/app", None, part).await;
        }
        let mut entry = image.manifest.descriptor();
        entry["platform"] = json!({ "os": "linux", "architecture": architecture });
        entries.push(entry);
        let mut entry = attestation.manifest.descriptor();
        entry["platform"] = json!({ "os": "unknown", "architecture": "unknown" });
        entry["annotations"] = json!({ "vnd.docker.reference.digest": image.manifest.digest });
        entries.push(entry);
    }
    let index = json!({ "schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": entries });
    let index = Content::json(Algorithm::Sha256, media_type::OCI_INDEX, &index);
    registry.push_manifest("team/app", "1", &index).await;
    builds
}

async fn pull_by_digest(node: &Process, image: &Image) {
    pull(&node.client(), NAME, image.manifest.digest.as_str(), image).await;
}

async fn referrers(client: &Client, name: &str, image: &Image, program: &str) -> Response {
    let target = format!("/v2/{name}/referrers/{}", image.manifest.digest);
    client.get(&target).header("user-agent", program).send().await
}

#[tokio::test]
async fn a_prefetch_takes_the_attestation_of_its_platform_with_its_signature() {
    let registry = Process::start(&Options::default());
    let [amd64, arm64] = push_attested(&registry.client(), 1).await;
    let node = mirror_of(&registry, &[]);
    on(&node.data(), &["prefetch", &format!("{NAME}:1"), "--platform", "linux/amd64"]).expect(0);
    drop(registry);
    for image in [&amd64.image, &amd64.attestation, &amd64.signature] {
        pull_by_digest(&node, image).await;
    }
    let listed = referrers(&node.client(), "team/app", &amd64.attestation, DOCKER).await.expect(200).json();
    assert_eq!(listed["manifests"][0]["digest"], amd64.signature.manifest.digest.as_str());
    let other = format!("/v2/{NAME}/manifests/{}", arm64.attestation.manifest.digest);
    node.client().get(&other).send().await.expect(503);
}

#[tokio::test]
async fn a_moved_tag_brings_its_attestation_if_the_previous_one_was_pulled() {
    let registry = Process::start(&Options::default());
    let [before, _] = push_attested(&registry.client(), 1).await;
    let node = mirror_of(&registry, &[]);
    let tag = format!("/v2/{NAME}/manifests/1");
    node.client().get(&tag).send().await.expect(200);
    pull_by_digest(&node, &before.image).await;
    pull_by_digest(&node, &before.attestation).await;

    let [after, _] = push_attested(&registry.client(), 100).await;
    node.client().head(&tag).send().await.expect(200);
    let layer = &after.attestation.layers[0].digest;
    let file = dockless_store::blob_path(&node.data().join("store"), layer);
    until("the attestation is not downloaded", async || RealDisk.stat(&file).is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_referrers_fail_for_signing_tools_but_end_no_pull_of_an_engine() {
    let mut registry = member(74, None, &[], &[]);
    let image = ImageBuilder::new(1).build();
    registry.client().push_image("team/app", Some("1"), &image).await;
    let mirror = mirror_of(registry.process(), &[]);
    let guest = crate::guests::guest(&crate::guests::guest_token(&registry));
    guest.answers("/v2/team/app/manifests/1", 200).await;
    pull(&mirror.client(), NAME, "1", &image).await;
    registry.kill();
    for (client, name) in
        [(mirror.client(), NAME), (mirror.client(), "team/app"), (guest.client(), "team/app")]
    {
        let listed = referrers(&client, name, &image, DOCKER).await.expect(200);
        assert_eq!(listed.json()["manifests"], json!([]));
        for program in ["cosign/v3.0.0", "dockless/0.3.0"] {
            referrers(&client, name, &image, program).await.expect(503);
        }
    }
}
