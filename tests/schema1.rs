//! Manifests of schema 1, as the code of Docker 1.6.2 and 1.9.1 pushed them to `team/app:1`.

use dockless_oci::{Algorithm, Digest};
use dockless_testkit::process::Options;
use dockless_testkit::{Client, Content, ImageBuilder, Process, Response};
use serde_json::Value;

use crate::signing::{assert_refused, rule, sign, start};

/// A recorded push.
struct Push {
    agent: &'static str,
    manifest: &'static str,
    layers: [&'static [u8]; 2],
    /// The digest that Docker printed.
    digest: &'static str,
}

macro_rules! recorded {
    ($version:literal, $digest:literal) => {
        Push {
            agent: concat!("docker/", $version, " git-commit/a34a1d5 os/linux arch/amd64"),
            manifest: include_str!(concat!("../serve/legacy/fixtures/docker-", $version, "/manifest.json")),
            layers: [
                include_bytes!(concat!("../serve/legacy/fixtures/docker-", $version, "/base.layer")),
                include_bytes!(concat!("../serve/legacy/fixtures/docker-", $version, "/top.layer")),
            ],
            digest: $digest,
        }
    };
}

/// Signed with a key on the curve P-256.
const DOCKER_1_6: Push =
    recorded!("1.6.2", "sha256:cd6c3957db4305c256559268647bad7a6a3c5f7ebb1158888543348af90c6487");
/// Signed with an RSA key.
const DOCKER_1_9: Push =
    recorded!("1.9.1", "sha256:ad7e69a24ecb2fa499f154cb36d2bd3f1367ac3669e2b0790ee5cc07d3882906");

const TAG: &str = "/v2/team/app/manifests/1";

impl Push {
    async fn send_layers(&self, client: &Client) {
        for layer in self.layers {
            client.push_blob("team/app", &Content::new(Algorithm::Sha256, "", layer)).await;
        }
    }

    async fn put(&self, client: &Client, path: &str, manifest: &str) -> Response {
        client.put(path).header("user-agent", self.agent).body(manifest.to_owned()).send().await
    }

    async fn get(&self, client: &Client, path: &str) -> Response {
        client.get(path).header("user-agent", self.agent).send().await
    }
}

/// What the signatures of a manifest cover.
fn payload(manifest: &[u8]) -> String {
    format!("{}\n}}", str::from_utf8(manifest).unwrap().split(",\n   \"signatures\"").next().unwrap())
}

#[tokio::test]
async fn a_push_comes_back_under_its_digest_and_as_schema_2() {
    let node = Process::start(&Options::default());
    let client = node.client();
    for push in [DOCKER_1_6, DOCKER_1_9] {
        push.put(&client, TAG, push.manifest).await.expect_error(400, "MANIFEST_BLOB_UNKNOWN");
        push.send_layers(&client).await;
        let created = push.put(&client, TAG, push.manifest).await.expect(201);
        assert_eq!(created.header("docker-content-digest"), Some(push.digest));
        let pinned = push.get(&client, &format!("/v2/team/app/manifests/{}", push.digest)).await.expect(200);
        assert_eq!(payload(&pinned.body), payload(push.manifest.as_bytes()));
        let tagged = push.get(&client, TAG).await.expect(200);
        assert_eq!(tagged.json()["fsLayers"].as_array().unwrap().len(), 2);
        for pulled in [pinned, tagged] {
            let digest = Digest::sha256(payload(&pulled.body).as_bytes());
            assert_eq!(pulled.header("docker-content-digest"), Some(digest.as_str()));
            // The node checks its own signature like any other.
            push.put(&client, TAG, str::from_utf8(&pulled.body).unwrap()).await.expect(201);
        }
        let stored = client.get(TAG).send().await.expect(200).json();
        let layers =
            Vec::from_iter(stored["layers"].as_array().unwrap().iter().map(|layer| layer["digest"].clone()));
        assert_eq!(layers, push.layers.map(|layer| Value::from(Digest::sha256(layer).as_str())));
    }
    let moved = format!("/v2/team/app/manifests/{}", DOCKER_1_6.digest);
    DOCKER_1_6.get(&client, &moved).await.expect_error(404, "MANIFEST_UNKNOWN");
}

#[tokio::test]
async fn docker_1_6_gets_the_whole_url_of_an_upload() {
    let node = Process::start(&Options::default());
    let client = node.client();
    for (push, host) in [(DOCKER_1_6, format!("http://{}", node.address())), (DOCKER_1_9, String::new())] {
        let begun = client.post("/v2/team/app/blobs/uploads/").header("user-agent", push.agent).send().await;
        assert!(begun.header("location").unwrap().starts_with(&format!("{host}/v2/team/app/blobs/uploads/")));
    }
}

#[tokio::test]
async fn a_changed_unsigned_or_misplaced_manifest_is_refused() {
    let node = Process::start(&Options::default());
    let client = node.client();
    for push in [DOCKER_1_6, DOCKER_1_9] {
        push.send_layers(&client).await;
        for (path, manifest, cause) in [
            (TAG, push.manifest.replace("amd64", "arm64"), "does not match its signature"),
            (TAG, payload(push.manifest.as_bytes()), "has no signature"),
            (TAG, push.manifest.replace("S256\"", "none\""), "unknown algorithm"),
            ("/v2/team/app/manifests/2", push.manifest.to_owned(), "that it names"),
            ("/v2/team/other/manifests/1", push.manifest.to_owned(), "that it names"),
        ] {
            let refused = push.put(&client, path, &manifest).await;
            assert!(String::from_utf8_lossy(&refused.body).contains(cause), "{cause}: {refused:?}");
            refused.expect_error(400, "MANIFEST_INVALID");
            client.get(path).send().await.expect(404);
        }
    }
}

#[tokio::test]
async fn the_trust_policy_and_the_switch_of_the_protocol_apply() {
    let (node, push) = (start(&rule("**", "enforce")), DOCKER_1_9);
    let (client, by_digest) = (node.client(), format!("/v2/team/app/manifests/{}", push.digest));
    push.send_layers(&client).await;
    push.put(&client, TAG, push.manifest).await.expect(201);
    for path in [TAG, &by_digest] {
        assert_refused(push.get(&client, path).await, "no signature");
    }
    sign(&node.data(), "team/app:1");
    push.get(&client, &by_digest).await.expect(200);

    let node = start("protocols.docker_v1 = false");
    push.send_layers(&node.client()).await;
    push.put(&node.client(), TAG, push.manifest).await.expect_error(400, "MANIFEST_INVALID");
    node.client().push_image("team/app", Some("1"), &ImageBuilder::new(1).build()).await;
    assert_eq!(push.get(&node.client(), TAG).await.expect(200).json()["schemaVersion"], 2);
}
