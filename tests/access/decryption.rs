//! Decrypted images reach no protocol but `/v2`, and no file.

use dockless_oci::Digest;
use dockless_testkit::{Content, ImageBuilder};

use super::matrix::sends_segment;
use super::routes::Request;
use super::signature::sign;
use super::site::{PASSWORD, Site, between, post};
use super::*;
use crate::encryption::{add_encrypted, assert_image, files_with_plain_text, has_plain_text, key};

#[tokio::test]
async fn plain_text_reaches_no_other_protocol_no_file_and_no_backup() {
    let rule = format!("decryption = [{{ repositories = '**', keys = ['{}'] }}]", key("keys/rsa.key"));
    let mut site = Site::start_with(&binary(), &rule).await;
    let image = ImageBuilder::new(7).layers(1, 200).build();
    let (root, layer) = (site.client("root", PASSWORD), image.layers[0].digest.hex());
    for repository in ["acme/secret", "s3/secret"] {
        add_encrypted(&site.node, &format!("{repository}:1"), &image).await;
        site.run(&format!("public add {repository}"));
        assert_image(&site.client("alice", PASSWORD), &format!("decrypted/{repository}"), "1", &image).await;
    }
    post(&root, "users", json!({ "name": "outsider", "password": PASSWORD })).await;
    site.client("outsider", PASSWORD).get("/v2/decrypted/acme/secret/manifests/1").send().await.expect(403);

    // The ciphertext shows that each protocol is asked in the right way.
    let manifest = root.get("/v2/acme/secret/manifests/1").send().await.expect(200).json();
    let digest: Digest = manifest["layers"][0]["digest"].as_str().unwrap().parse().unwrap();
    let bytes = root.get(&format!("/v2/acme/secret/blobs/{digest}")).send().await.expect(200).body;
    let torrent = root.get(&format!("/v2/acme/secret/blobs/{digest}/torrent")).send().await.expect(200);
    let link = between(&text(&torrent), "/torrents/", "/").to_owned();
    let seeded = root.get(&format!("/torrents/{link}/acme/secret/blobs/sha256-{}", digest.hex()));
    assert_eq!(seeded.send().await.expect(200).body, bytes);
    site.image.layers = vec![Content { bytes, digest, ..image.layers[0].clone() }];
    assert!(sends_segment(&site, "acme/secret").await);

    site.image = image.clone();
    for repository in ["decrypted/acme/secret", "acme/secret"] {
        assert!(!sends_segment(&site, repository).await);
        for target in [
            format!("/v2/{repository}/blobs/sha256:{layer}/torrent"),
            format!("/v2/{repository}/manifests/{}/torrent", image.manifest.digest),
            format!("/torrents/{link}/{repository}/blobs/sha256-{layer}"),
            format!("/v1/images/{layer}/layer"),
            format!("/appc/{repository}/fetch/secret-1-linux-amd64.aci"),
        ] {
            let request = root.get(&target).header("cookie", format!("docker-v1-repository={repository}"));
            assert_ne!(request.send().await.status, 200, "{target}");
        }
    }
    root.get("/v2/decrypted/acme/secret/manifests/1/torrent").send().await.expect(404);
    let by_digest = format!("/secret/{layer}");
    for (target, status) in
        [("/oss/file", 200), ("/secret/1", 404), (by_digest.as_str(), 404), ("/decrypted/s3/secret/1", 404)]
    {
        let mut request = Request::parse(&format!("GET {target}"));
        sign(&mut request, ("configured", PASSWORD), false);
        let signed = request
            .headers
            .iter()
            .fold(site.objects.get(target), |get, (name, value)| get.header(name, value));
        let response = signed.send().await;
        assert!(
            (response.status == 200) == (status == 200) && !has_plain_text(&response.body, &image),
            "{target}"
        );
    }
    site.run(&format!("backup {}", site.path("backup").display()));
    site.run(&format!("export --all --to {}", site.path("export").display()));
    assert_eq!(files_with_plain_text(site.node.directory().path(), &image), [] as [std::path::PathBuf; 0]);
}
