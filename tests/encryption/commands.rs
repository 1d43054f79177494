//! `dockless encrypt`, `decrypt` and `recipients`.

use dockless_testkit::ImageBuilder;
use dockless_testkit::image::index;
use serde_json::json;

use super::*;

/// A node with the image `plain/app:1`.
async fn node_with_image() -> (Process, Image) {
    let node = Process::start(&Options::default());
    let image = ImageBuilder::new(1).layers(2, 700_001).build();
    node.client().push_image("plain/app", Some("1"), &image).await;
    (node, image)
}

#[tokio::test]
async fn each_kind_of_key_restores_the_image_with_its_digest() {
    let (node, image) = node_with_image().await;
    let folder = tempfile::tempdir().unwrap();
    let (providers, password) = (provider(folder.path()), folder.path().join("password"));
    std::fs::write(&password, "secret\r\n").unwrap();
    let recipients = "--recipient jwe:%keys/p256.pub --recipient pkcs7:%encryption/rsa.crt \
                      --recipient pgp:%encryption/curve.asc --recipient provider:kms:alpha";
    command(&node, &format!("encrypt plain/app:1 secret/app:1 {recipients} --providers {providers}"))
        .expect(0);
    let client = node.client();
    for layer in manifest(&client, "secret/app", "1").await["layers"].as_array().unwrap() {
        assert_eq!(layer["mediaType"], "application/vnd.oci.image.layer.v1.tar+gzip+encrypted");
        let blob = client.get(&format!("/v2/secret/app/blobs/{}", layer["digest"].as_str().unwrap()));
        assert!(!has_plain_text(&blob.send().await.expect(200).body, &image));
    }
    let keys = [
        "%keys/p256-aes.key",
        "%keys/rsa.key --key %encryption/rsa.crt",
        "%encryption/curve-secret.asc",
        "provider:kms:alpha",
    ];
    for (number, key) in keys.iter().enumerate() {
        let files = format!("--providers {providers} --password-file {}", password.display());
        let done =
            command(&node, &format!("decrypt secret/app:1 again/{number}:1 --key {key} {files} --json"));
        assert_eq!(done.expect(0).json()["digest"], image.manifest.digest.as_str());
        assert_image(&client, &format!("again/{number}"), "1", &image).await;
    }
    let refused = command(
        &node,
        &format!("decrypt secret/app:1 no/app:1 --key provider:kms:beta --providers {providers}"),
    );
    refused.expect(1).assert_stderr("`kms` failed: `/bin/sh` ended with exit status: 3: no such key");
}

#[tokio::test]
async fn a_recipient_is_added_without_encrypting_again() {
    let (node, image) = node_with_image().await;
    command(&node, "encrypt plain/app:1 secret/app:1 --recipient jwe:%keys/rsa.pub").expect(0);
    let add = "encrypt secret/app:1 shared/app:1 --recipient jwe:%keys/p384.pub";
    command(&node, add).expect(2).assert_stderr("--key");
    command(&node, &format!("{add} --key %keys/rsa.key")).expect(0);
    let [before, after] = ["secret", "shared"]
        .map(|name| command(&node, &format!("recipients {name}/app:1 --json")).expect(0).json());
    for layer in 0..2 {
        assert_eq!(after["layers"][layer]["layer"].as_str().unwrap(), before["layers"][layer]["layer"]);
        let both = json!([{ "scheme": "jwe", "key": "RSA 2048" }, { "scheme": "jwe", "key": "EC P-384" }]);
        assert_eq!(after["layers"][layer]["recipients"], both);
    }
    for key in ["rsa", "p384"] {
        command(&node, &format!("decrypt shared/app:1 {key}/app:1 --key %keys/{key}.key")).expect(0);
        assert_image(&node.client(), &format!("{key}/app"), "1", &image).await;
    }
    assert!(command(&node, "recipients plain/app:1").expect(0).stdout.contains("not encrypted"));
}

#[tokio::test]
async fn an_index_keeps_its_platforms_and_shared_layers_and_loses_attestations() {
    let (node, amd64) = node_with_image().await;
    let client = node.client();
    let arm64 =
        ImageBuilder::new(2).with_layers(vec![amd64.layers[0].clone(), Content::random(9, 500)]).build();
    let statement = Content::new(Algorithm::Sha256, "application/vnd.in-toto+json", "{\"files\":[]}");
    let attestation = ImageBuilder::new(3).with_layers(vec![statement]).build();
    let mut entries = [&attestation, &amd64, &arm64].map(|image| image.manifest.descriptor());
    entries[0]["annotations"] = json!({ "vnd.docker.reference.type": "attestation-manifest" });
    entries[2]["platform"] = json!({ "os": "linux", "architecture": "arm64" });
    for image in [&arm64, &attestation] {
        client.push_image("plain/app", None, image).await;
    }
    client
        .push_manifest("plain/app", "all", &index(Algorithm::Sha256, &[], &json!({ "manifests": entries })))
        .await;
    let done = command(&node, "encrypt plain/app:all secret/app:all --recipient jwe:%keys/p256.pub --json")
        .expect(0);
    done.assert_stderr("left out 1 attestation");
    assert_eq!(done.json()["layers"]["encrypted"], 3);
    command(&node, "decrypt secret/app:all again/app:all --key %keys/p256.key").expect(0);
    assert_eq!(manifest(&client, "again/app", "all").await["manifests"], json!(entries[1..]));
    for image in [&amd64, &arm64] {
        assert_image(&client, "again/app", image.manifest.digest.as_str(), image).await;
    }
}

#[tokio::test]
async fn a_wrong_key_or_a_changed_byte_leaves_nothing_behind() {
    let (node, image) =
        (Process::start(&Options::default()), ImageBuilder::new(1).layers(2, 700_001).build());
    add_encrypted(&node, "secret/app:1", &image).await;
    let wrong = command(&node, "decrypt secret/app:1 again/app:1 --key %keys/p256.key").expect(1);
    wrong.assert_stderr("no key fits layer sha256:");
    wrong.assert_stderr("encrypted for jwe (RSA 2048); tried EC P-256");
    // In one of the two runs, the other layer is complete by then.
    for layer in 0..2 {
        push_changed(&node.client(), "secret/app", layer).await;
        let changed = command(&node, "decrypt secret/app:changed again/app:1 --key %keys/rsa.key");
        changed.expect(1).assert_stderr("was changed after it was encrypted: its HMAC does not match");
    }
    command(&node, "tags again/app").expect(3);
    assert_eq!(files_with_plain_text(&node.data(), &image), [] as [PathBuf; 0]);
}

#[tokio::test]
async fn a_refused_tag_takes_the_decrypted_layers_with_it() {
    let environment = vec![(
        "DOCKLESS_TAGS_IMMUTABLE".to_owned(),
        r#"[{ repositories = "taken/app", tags = "*" }]"#.to_owned(),
    )];
    let node = Process::start(&Options { environment, ..Options::default() });
    let (client, image, other) = (node.client(), ImageBuilder::new(1).build(), ImageBuilder::new(2).build());
    client.push_image("plain/app", Some("1"), &image).await;
    client.push_image("taken/app", Some("1"), &other).await;
    command(&node, "encrypt plain/app:1 secret/app:1 --recipient jwe:%keys/rsa.pub").expect(0);
    command(&node, "decrypt secret/app:1 taken/app:1 --key %keys/rsa.key")
        .expect(1)
        .assert_stderr("immutable");
    for blob in image.blobs() {
        client.head(&format!("/v2/taken/app/blobs/{}", blob.digest)).send().await.expect(404);
    }
    assert_image(&client, "taken/app", "1", &other).await;
}

#[tokio::test]
async fn bad_input_is_refused_with_the_cause() {
    let (node, _) = node_with_image().await;
    let chart =
        Content::new(Algorithm::Sha256, "application/vnd.cncf.helm.chart.content.v1.tar+gzip", "chart");
    node.client()
        .push_image("plain/app", Some("chart"), &ImageBuilder::new(2).with_layers(vec![chart]).build())
        .await;
    for (words, code, cause) in [
        ("encrypt plain/app:1 new:1 --recipient %keys/rsa.pub", 2, "write jwe:FILE"),
        ("encrypt plain/app:1 new:1 --recipient jwe:%keys/rsa.key", 2, "holds a private key"),
        ("encrypt plain/app:1 new:1 --recipient pgp:you@example.org", 2, "gpg --export NAME"),
        ("encrypt plain/app:1 new:1 --recipient provider:kms", 2, "OCICRYPT_KEYPROVIDER_CONFIG"),
        ("encrypt plain/app:2 new:1 --recipient jwe:%keys/rsa.pub", 3, "has no tag `2`"),
        ("encrypt plain/app:chart new:1 --recipient jwe:%keys/rsa.pub", 1, "only tar layers"),
        ("decrypt plain/app:1 new:1 --key %keys/rsa.key", 1, "has no encrypted layer"),
        ("decrypt plain/app:1 new:1 --key %keys/p256-aes.key", 2, "--password-file"),
        ("decrypt plain/app:1 new:1 --key %keys/p256-aes.key:pass=secret", 2, "--password-file"),
        ("decrypt plain/app:1 new:1 --key %encryption/rsa.crt", 2, "holds a certificate"),
    ] {
        command(&node, words).expect(code).assert_stderr(cause);
    }
    command(&node, "tags new").expect(3);
}
