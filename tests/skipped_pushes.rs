//! Clients skip a manifest that a `HEAD` reports. What the node only sees elsewhere must be pushed all the same.

use dockless_testkit::machine::swarm::member;
use dockless_testkit::process::Options;
use dockless_testkit::{Client, Image, ImageBuilder, Process, pull};

const ANY_TYPE: &str =
    "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, */*";
const ONE_TYPE: &str = "application/vnd.oci.image.manifest.v1+json, */*";

/// The `User-Agent` and `Accept` of each client's check, and whether it also skips a tag.
const PUSHERS: [(&str, &str, bool); 3] = [
    ("docker/29.6.0 containerd-client/2.2.4", ONE_TYPE, true),
    ("crane/v0.20.6 go-containerregistry/v0.20.6", ANY_TYPE, true),
    ("oras/1.3.0", ANY_TYPE, false),
];

/// Demands that the checks of all pushers for the image `NAME:1` get this status.
pub(crate) async fn expect_checks(client: &Client, name: &str, digest: &str, status: u16) {
    for (program, accept, skips_tags) in PUSHERS {
        let references = if skips_tags { vec![digest, "1"] } else { vec![digest] };
        for reference in references {
            let request = client.head(&format!("/v2/{name}/manifests/{reference}"));
            let response = request.header("user-agent", program).header("accept", accept).send().await;
            assert_eq!(response.status, status, "{program} asks for {reference}");
        }
    }
}

/// Pushes as docker does after its check of the manifest has failed: it skips the blobs that exist.
async fn push(client: &Client, name: &str, image: &Image) {
    for blob in image.blobs() {
        if client.head(&format!("/v2/{name}/blobs/{}", blob.digest)).send().await.status != 200 {
            client.push_blob(name, blob).await;
        }
    }
    client.push_manifest(name, "1", &image.manifest).await;
}

/// The node `with_source` sees `team/app:1` in another registry. After a push, it has the image without that.
async fn push_what_another_registry_has(with_source: impl FnOnce(&str) -> Options) {
    let (registry, image) = (Process::start(&Options::default()), ImageBuilder::new(1).build());
    registry.client().push_image("team/app", Some("1"), &image).await;
    let node = Process::start(&with_source(&format!("http://{}", registry.address())));
    let (client, digest) = (node.client(), image.manifest.digest.as_str());
    pull(&client, "team/app", "1", &image).await;
    // The `HEAD` of a pull still finds it.
    let request = client.head("/v2/team/app/manifests/1").header("user-agent", PUSHERS[0].0);
    request.header("accept", ANY_TYPE).send().await.expect(200);

    expect_checks(&client, "team/app", digest, 404).await;
    push(&client, "team/app", &image).await;
    expect_checks(&client, "team/app", digest, 200).await;
    let node = Process::start_in(node.stop().1, &Options::default());
    pull(&node.client(), "team/app", "1", &image).await;
}

#[tokio::test]
async fn a_pusher_skips_nothing_that_only_an_upstream_has() {
    push_what_another_registry_has(|address| Options {
        arguments: vec!["--upstream".to_owned(), format!("docker.io={address}")],
        ..Options::default()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pusher_skips_nothing_that_only_the_cache_of_a_member_has() {
    let (registry, image) = (Process::start(&Options::default()), ImageBuilder::new(2).build());
    registry.client().push_image("team/app", Some("1"), &image).await;
    let mut mirror =
        member(75, None, &[], &["--upstream", &format!("docker.io=http://{}", registry.address())]);
    let other = member(75, Some(mirror.port()), &[], &[]);
    other.knows(1).await;
    for machine in [&mirror, &other] {
        pull(&machine.client(), "team/app", "1", &image).await;
    }
    let digest = image.manifest.digest.as_str();
    expect_checks(&other.client(), "team/app", digest, 404).await;
    push(&other.client(), "team/app", &image).await;
    expect_checks(&mirror.client(), "team/app", digest, 200).await;
    mirror.kill();
    let tags = other.client().get("/v2/team/app/tags/list").send().await.expect(200).json();
    assert_eq!(tags["tags"], serde_json::json!(["1"]));
    pull(&other.client(), "team/app", "1", &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_without_members_lets_no_push_end() {
    let (mut server, image) = (member(76, None, &[], &[]), ImageBuilder::new(3).build());
    server.client().push_image("team/app", Some("1"), &image).await;
    let guest = crate::guests::guest(&crate::guests::guest_token(&server));
    guest.answers("/v2/team/app/manifests/1", 200).await;
    pull(&guest.client(), "team/app", "1", &image).await;
    expect_checks(&guest.client(), "team/app", image.manifest.digest.as_str(), 200).await;
    server.kill();
    expect_checks(&guest.client(), "team/app", image.manifest.digest.as_str(), 503).await;
}
