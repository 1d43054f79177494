//! Data of earlier releases can be read by this one.
//!
//! `fixtures/9afc5f2.tar.zst` is the data directory of a node built from that commit, without its keys. It is the
//! first format that all later releases must read. The node was stopped and restarted once, and was killed in the end.

use std::sync::Arc;

use dockless_oci::Digest;
use dockless_testkit::command::on;
use dockless_testkit::process::Options;
use dockless_testkit::push::with_parameter;
use dockless_testkit::{Client, Process};
use serde_json::Value;

const DATA: &[u8] = include_bytes!("fixtures/9afc5f2.tar.zst");

const APP: &str = "sha256:db7762ffc28ed20152d2d35cca8d3027f92c344399ebb247dbcb1995682e6661";
/// The repositories and tags of the images.
const TAGS: [(&str, &str, &str); 3] = [
    ("team/app", "1", APP),
    ("team/app", "latest", APP),
    ("other/base", "2", "sha256:64632922455a1792604405ef6e02cd378f02a56599215968a0e818763ede9bda"),
];
/// The signature of [`APP`].
const SIGNATURE: &str = "sha256:c02e1967c9a8e20df36db4342be2f63ec0df07084749f61130b1d4d5755a861c";
/// The image to which `team/app:latest` pointed earlier.
const UNTAGGED: &str = "sha256:b0280289ced752f3b9c5124ba3c9097a1eb50eb5e823ef77a99c7d72094376b8";
/// An image whose manifest was deleted.
const DELETED: &str = "sha256:e1cf4980da49b7de30c47ecc7149a9666d2e27736d0969b2edb94d24fcaa0096";
/// An open upload that contains the first 50,000 bytes of [`upload`].
const UPLOAD: &str = "/v2/team/app/blobs/uploads/8392b32e2e559f72d03c456ec1088818";

/// The complete blob of the open upload.
fn upload() -> Vec<u8> {
    (0..60_000_u32).map(|at| u8::try_from((at * 19 + (at >> 8)) % 251).unwrap()).collect()
}

/// Pulls an image with all blobs and checks their digests.
pub(crate) async fn pull(client: &Client, repository: &str, reference: &str, digest: &str) {
    let manifest = client.get(&format!("/v2/{repository}/manifests/{reference}")).send().await.expect(200);
    assert_eq!(Digest::sha256(&manifest.body).as_str(), digest, "{repository}:{reference}");
    let manifest = manifest.json();
    let layers = manifest["layers"].as_array().unwrap();
    for blob in layers.iter().chain([&manifest["config"]]) {
        let wanted = blob["digest"].as_str().unwrap();
        let blob = client.get(&format!("/v2/{repository}/blobs/{wanted}")).send().await.expect(200);
        assert_eq!(Digest::sha256(&blob.body).as_str(), wanted, "{repository}:{reference}");
    }
}

/// Checks everything that the old node contained.
async fn check(client: &Client) {
    for (repository, tag, digest) in TAGS {
        pull(client, repository, tag, digest).await;
    }
    pull(client, "team/app", SIGNATURE, SIGNATURE).await;
    pull(client, "team/app", UNTAGGED, UNTAGGED).await;
    let catalog = client.get("/v2/_catalog").send().await.expect(200).json();
    assert_eq!(catalog["repositories"], serde_json::json!(["other/base", "team/app"]));
    let tags = client.get("/v2/team/app/tags/list").send().await.expect(200).json();
    assert_eq!(tags["tags"], serde_json::json!(["1", "latest"]));
    let referrers = client.get(&format!("/v2/team/app/referrers/{APP}")).send().await.expect(200).json();
    let found: Vec<&Value> =
        referrers["manifests"].as_array().unwrap().iter().map(|one| &one["digest"]).collect();
    assert_eq!(found, [SIGNATURE]);
    let deleted = client.get(&format!("/v2/team/app/manifests/{DELETED}")).send().await;
    deleted.expect_error(404, "MANIFEST_UNKNOWN");
}

#[tokio::test]
async fn data_in_the_first_format_is_read_completely() {
    let directory = tempfile::tempdir().unwrap();
    tar::Archive::new(zstd::Decoder::new(DATA).unwrap()).unpack(directory.path()).unwrap();
    // Otherwise the open upload in the fixture would expire.
    let options = Options {
        environment: vec![("DOCKLESS_UPLOADS_EXPIRE_AFTER".to_owned(), "36500d".to_owned())],
        ..Options::default()
    };
    let node = Process::start_in(Arc::new(directory), &options);
    let client = node.client();
    check(&client).await;

    let status = client.get(UPLOAD).send().await.expect(204);
    assert_eq!(status.header("range"), Some("0-49999"));
    let (bytes, target) = (upload(), status.location());
    let digest = Digest::sha256(&bytes);
    let put = client.put(&with_parameter(&target, &format!("digest={digest}")));
    let _ = put.body(bytes[50_000..].to_vec()).send().await.expect(201);
    let blob = client.get(&format!("/v2/team/app/blobs/{digest}")).send().await.expect(200);
    assert!(blob.body == bytes);

    // This release can also read the data after changing it, and finds no damage.
    let (status, directory) = node.stop();
    assert!(status.success());
    on(&directory.path().join("data"), &["fsck"]).expect(0);
    let node = Process::start_in(directory, &options);
    check(&node.client()).await;
    // Garbage collection works on old content, too.
    on(&node.data(), &["gc", "--now"]).expect(0);
    for (repository, tag, digest) in TAGS {
        pull(&node.client(), repository, tag, digest).await;
    }
}
