//! The kinds of trust policy, and the ways in which a reader might get what they refuse.

use serde_json::json;

use super::matrix::sends_segment;
use super::site::{PASSWORD, Site, post, text};

/// A rule that refuses the images of a [`Site`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    Signatures,
    Encryption,
    Scans,
}

impl Policy {
    pub(super) fn settings(self, repositories: &str) -> String {
        let rule = format!("[[trust.policy]]\nrepositories = '{repositories}'");
        match self {
            Self::Signatures => {
                format!(
                    "{rule}\nkeys = ['{}/../core/trust/fixtures/keys/p256.pub']",
                    env!("CARGO_MANIFEST_DIR")
                )
            }
            Self::Encryption => format!("{rule}\nrequire_encryption = true"),
            Self::Scans => format!(
                "{rule}\nrequire_scans = true\n[[scan]]\nname = 'failing'\nrepositories = '{repositories}'\ncommand = ['false']"
            ),
        }
    }
}

/// `bob` may pull from `acme/**`, which has the rule, and push below his own name, which has none.
async fn a_reader_gets_no_copy(policy: Policy) {
    let site = Site::start().await;
    let setup = site.client("setup", PASSWORD);
    post(&setup, "users", json!({ "name": "bob", "password": PASSWORD })).await;
    post(&setup, "organisations/acme/members/bob", json!({ "role": "member" })).await;
    site.run("public add acme/**");
    let unused = dockless_testkit::image::Content::random(9, 100);
    setup.push_blob("acme/app", &unused).await;
    site.write("node.toml", format!("{}\n{}", site.read("node.toml"), policy.settings("acme/**")).as_bytes());
    let site = site.restart();
    let (bob, alice) = (site.client("bob", PASSWORD), site.client("alice", PASSWORD));
    let (layer, body) =
        (&site.image.layers[0].digest, json!({ "tag": "1", "from": "1", "from_repository": "acme/app" }));

    assert!(!sends_segment(&site, "acme/app").await);
    bob.get(&format!("/v2/acme/app/blobs/{}", unused.digest)).send().await.expect(403);
    let copied =
        bob.post("/api/v1/repositories/bob/copy/tags").body(body.to_string()).send().await.expect(403);
    assert!(text(&copied).contains("trust policy"), "{copied:?}");
    for from in ["&from=acme/app", ""] {
        bob.post(&format!("/v2/bob/copy/blobs/uploads/?mount={layer}{from}")).send().await.expect(202);
    }
    bob.get(&format!("/v2/bob/copy/blobs/{layer}")).send().await.expect(404);
    bob.get("/v2/bob/copy/manifests/1").send().await.expect(404);
    let report = bob.get("/api/v1/repositories/acme/app/inspect/1").send().await.expect(200).json();
    assert_eq!(report["trust"]["verdict"], "refused");

    // The policy hides nothing from a user who may push to the source.
    alice
        .post(&format!("/v2/alice/mounted/blobs/uploads/?mount={layer}&from=acme/app"))
        .send()
        .await
        .expect(201);
    post(&alice, "repositories/alice/copy/tags", body).await;
    alice.get(&format!("/v2/alice/copy/blobs/{layer}")).send().await.expect(200);
}

#[tokio::test]
async fn a_reader_cannot_copy_or_mount_an_unsigned_image() {
    a_reader_gets_no_copy(Policy::Signatures).await;
}

#[tokio::test]
async fn a_reader_cannot_copy_or_mount_a_plain_image() {
    a_reader_gets_no_copy(Policy::Encryption).await;
}

#[tokio::test]
async fn a_reader_cannot_copy_or_mount_an_image_that_fails_its_scan() {
    a_reader_gets_no_copy(Policy::Scans).await;
}
