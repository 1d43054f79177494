//! A node with keys, which serves `decrypted/REPOSITORY`.

use dockless_testkit::image::index;
use dockless_testkit::machine::{Kind, swarm};
use dockless_testkit::{ImageBuilder, Machine};
use serde_json::json;

use super::*;

/// `you`, `other` and `writer`, each with the password `secret`.
const HASH: &str = "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

/// A key for `secret/**`, and another for `other/**`.
fn rules() -> String {
    let [rsa, p256] = [key("keys/rsa.key"), key("keys/p256.key")];
    format!(
        "[{{ repositories = 'secret/**', keys = ['{rsa}'] }}, {{ repositories = 'other/**', keys = ['{p256}'] }}]"
    )
}

fn with_keys(settings: &[(&str, &str)]) -> Options {
    let mut environment = vec![("DOCKLESS_DECRYPTION".to_owned(), rules())];
    environment.extend(settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    Options { environment, ..Options::default() }
}

/// One layer is small enough for the node's cache.
fn image() -> Image {
    ImageBuilder::new(1).with_layers(vec![Content::random(1, 2_500_003), Content::random(2, 300)]).build()
}

fn blob_path(repository: &str, blob: &Content) -> String {
    format!("/v2/{repository}/blobs/{}", blob.digest)
}

async fn assert_denied(client: &Client, target: &str, cause: &str) {
    let response = client.get(target).send().await.expect(403);
    let message = response.json()["errors"][0]["message"].to_string();
    assert!(message.contains(cause), "{message}");
}

#[tokio::test]
async fn the_original_is_served_whole_and_in_ranges_until_it_is_deleted() {
    let (node, image) = (Process::start(&with_keys(&[])), image());
    add_encrypted(&node, "secret/app:1", &image).await;
    let (client, layer) = (node.client(), &image.layers[0]);
    assert_image(&client, "decrypted/secret/app", "1", &image).await;
    let tags = client.get("/v2/decrypted/secret/app/tags/list").send().await.expect(200).json();
    assert_eq!(tags, json!({ "name": "decrypted/secret/app", "tags": ["1"] }));
    let head = client.head("/v2/decrypted/secret/app/manifests/1").send().await.expect(200);
    assert_eq!(head.header("docker-content-digest"), Some(image.manifest.digest.as_str()));
    assert_eq!(head.content_length(), Some(image.manifest.bytes.len() as u64));
    // A client that resumes after a restart asks for no manifest first.
    let node = Process::start_in(node.kill(), &with_keys(&[]));
    let (client, target) = (node.client(), blob_path("decrypted/secret/app", layer));
    let range = client.get(&target).header("range", "bytes=1000003-2000000").send().await.expect(206);
    assert!(range.body == layer.bytes[1_000_003..=2_000_000]);
    assert_eq!(range.header("cache-control"), Some("private, no-store"));
    assert_eq!(client.head(&target).send().await.expect(200).content_length(), Some(2_500_003));
    assert_image(&client, "decrypted/secret/app", image.manifest.digest.as_str(), &image).await;
    client.get(&blob_path("secret/app", layer)).send().await.expect(404);
    client.get(&blob_path("decrypted/secret/other", layer)).send().await.expect(404);
    let encrypted = client.head("/v2/secret/app/manifests/1").send().await.expect(200);
    let encrypted =
        format!("/v2/secret/app/manifests/{}", encrypted.header("docker-content-digest").unwrap());
    client.delete(&encrypted).send().await.expect(202);
    for target in [target, format!("/v2/decrypted/secret/app/manifests/{}", image.manifest.digest)] {
        client.get(&target).send().await.expect(404);
    }
}

#[tokio::test]
async fn a_platform_without_a_key_does_not_spoil_the_index() {
    let (node, image, other) = (Process::start(&with_keys(&[])), image(), ImageBuilder::new(2).build());
    let client = node.client();
    add_encrypted(&node, "secret/app:1", &image).await;
    client.push_image("plain/app", Some("2"), &other).await;
    command(&node, "encrypt plain/app:2 secret/app:2 --recipient jwe:%keys/p384.pub").expect(0);
    let mut entries = Vec::new();
    for tag in ["1", "2"] {
        let bytes = client.get(&format!("/v2/secret/app/manifests/{tag}")).send().await.body;
        entries.push(Content::new(Algorithm::Sha256, media_type::OCI_MANIFEST, bytes));
    }
    client
        .push_manifest(
            "secret/app",
            "all",
            &index(Algorithm::Sha256, &[&entries[0], &entries[1]], &json!({})),
        )
        .await;
    let expected = index(Algorithm::Sha256, &[&image.manifest, &entries[1]], &json!({}));
    for reference in [expected.digest.as_str(), "all"] {
        let found = client.get(&format!("/v2/decrypted/secret/app/manifests/{reference}")).send().await;
        assert_eq!(found.expect(200).body, expected.bytes);
    }
    assert_image(&client, "decrypted/secret/app", image.manifest.digest.as_str(), &image).await;
    let without_key = format!("/v2/decrypted/secret/app/manifests/{}", entries[1].digest);
    assert_denied(&client, &without_key, "encrypted for jwe (EC P-384); tried RSA 2048").await;
}

#[tokio::test]
async fn no_byte_of_a_changed_layer_is_served() {
    let (node, image) = (Process::start(&with_keys(&[])), image());
    add_encrypted(&node, "secret/app:1", &image).await;
    let client = node.client();
    push_changed(&client, "secret/app", 0).await;
    client.get("/v2/decrypted/secret/app/manifests/changed").send().await.expect(200);
    let target = blob_path("decrypted/secret/app", &image.layers[0]);
    client.get(&target).header("range", "bytes=0-9").send().await.expect(403);
    assert_denied(&client, &target, "its HMAC does not match").await;
    assert_image(&client, "decrypted/secret/app", "1", &image).await;
}

#[tokio::test]
async fn keys_and_ciphertext_of_one_repository_are_of_no_use_in_another() {
    let (node, image) = (Process::start(&with_keys(&[])), image());
    add_encrypted(&node, "secret/app:1", &image).await;
    let client = node.client();
    assert_image(&client, "decrypted/secret/app", "1", &image).await;
    // With another key, and with the same key but without the ciphertext.
    command(&node, "tag secret/app:1 other/app:1 nokey/app:1").expect(0);
    let encrypted = client.get("/v2/secret/app/manifests/1").send().await.body;
    client.push_blob("secret/copy", &image.config).await;
    client
        .push_mention(
            "secret/copy",
            "1",
            &Content::new(Algorithm::Sha256, media_type::OCI_MANIFEST, encrypted),
        )
        .await;
    assert_denied(&client, "/v2/decrypted/other/app/manifests/1", "no key fits").await;
    client.get("/v2/decrypted/nokey/app/manifests/1").send().await.expect(404);
    client.get("/v2/decrypted/secret/copy/manifests/1").send().await.expect(200);
    for repository in ["decrypted/other/app", "decrypted/nokey/app", "decrypted/secret/copy"] {
        for layer in &image.layers {
            client.get(&blob_path(repository, layer)).send().await.expect(404);
        }
    }
}

#[tokio::test]
async fn nothing_is_pushed_to_a_decrypted_name_or_mounted_from_it() {
    let (node, image) = (Process::start(&with_keys(&[])), image());
    add_encrypted(&node, "secret/app:1", &image).await;
    let client = node.client();
    assert_image(&client, "decrypted/secret/app", "1", &image).await;
    client.post("/v2/decrypted/secret/app/blobs/uploads/").send().await.expect(403);
    client.put_manifest("decrypted/secret/app", "2", &image.manifest).await.expect(403);
    client.delete("/v2/decrypted/secret/app/manifests/1").send().await.expect(403);
    command(&node, "tag secret/app:1 decrypted/secret/app:2").expect(1).assert_stderr("push to secret/app");
    let mount = format!("/v2/copy/blobs/uploads/?mount={}&from=decrypted/secret/app", image.layers[1].digest);
    client.post(&mount).send().await.expect(202);
    client.push_image("decrypted/without/key", Some("1"), &ImageBuilder::new(2).build()).await;
}

#[tokio::test]
async fn without_logins_only_the_machine_itself_gets_plain_text() {
    let (node, image) = (Process::start(&with_keys(&[("DOCKLESS_ACCESS_TRUSTED_NETWORK", "true")])), image());
    add_encrypted(&node, "secret/app:1", &image).await;
    let (client, target) = (node.client(), blob_path("decrypted/secret/app", &image.layers[1]));
    for (name, value) in [("x-forwarded-for", "192.0.2.1"), ("host", "192.0.2.1:5000")] {
        client.get("/v2/secret/app/manifests/1").header(name, value).send().await.expect(200);
        client.get(&target).header(name, value).send().await.expect(403);
    }
    client.get(&target).send().await.expect(200);
}

#[tokio::test]
async fn with_logins_only_a_permission_of_ones_own_gives_plain_text() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, format!("you:{HASH}\nother:{HASH}\nwriter:{HASH}\n")).unwrap();
    let rules = "[{ users = ['anonymous'], repositories = ['**'], actions = ['pull'] },
                  { users = ['you'], repositories = ['secret/**'], actions = ['pull'] },
                  { users = ['other'], repositories = ['decrypted/**'], actions = ['pull'] },
                  { users = ['writer'], repositories = ['secret/**'], actions = ['push'] }]";
    let settings =
        [("DOCKLESS_ACCESS_HTPASSWD", users.path().to_str().unwrap()), ("DOCKLESS_ACCESS_RULES", rules)];
    let (node, image) = (Process::start(&with_keys(&settings)), image());
    add_encrypted(&node, "secret/app:1", &image).await;
    assert_image(&node.client().with_login("you", "secret"), "decrypted/secret/app", "1", &image).await;
    node.client().get("/v2/secret/app/manifests/1").send().await.expect(200);
    for target in
        ["/v2/decrypted/secret/app/manifests/1", &blob_path("decrypted/secret/app", &image.layers[1])]
    {
        node.client().get(target).send().await.expect(401);
        for user in ["other", "writer"] {
            assert_denied(&node.client().with_login(user, "secret"), target, "no permission of their own")
                .await;
        }
    }
}

#[tokio::test]
async fn members_of_a_swarm_exchange_only_ciphertext() {
    let (image, plain) = (image(), swarm::member(91, None, &[], &[]));
    let keyed = swarm::member(91, Some(plain.port()), &[("DOCKLESS_DECRYPTION", &rules())], &[]);
    keyed.knows(1).await;
    add_encrypted(plain.process(), "secret/app:1", &image).await;
    assert_image(&keyed.client(), "decrypted/secret/app", "1", &image).await;
    assert_only_ciphertext(keyed.process(), plain.process(), &image).await;
}

#[tokio::test]
async fn members_of_a_cluster_exchange_only_ciphertext() {
    let (image, plain) = (image(), Machine::new(Kind::Cluster).started());
    let keyed = Machine::new(Kind::Cluster).with(&[("DOCKLESS_DECRYPTION", &rules())]).started();
    add_encrypted(plain.process(), "secret/app:1", &image).await;
    plain.token("create");
    keyed.join(&plain);
    keyed.answers("/v2/secret/app/manifests/1", 200).await;
    assert_image(&keyed.client(), "decrypted/secret/app", "1", &image).await;
    assert_only_ciphertext(keyed.process(), plain.process(), &image).await;
}

#[tokio::test]
async fn a_mirror_decrypts_with_its_own_key_and_gets_no_plain_text_from_upstream() {
    let (upstream, image) = (Process::start(&with_keys(&[])), image());
    add_encrypted(&upstream, "secret/app:1", &image).await;
    let rule = format!("[{{ repositories = 'up.test/secret/*', keys = ['{}'] }}]", key("keys/rsa.key"));
    let arguments = vec!["--upstream".to_owned(), format!("up.test=http://{}", upstream.address())];
    let mirror = Process::start(&Options {
        arguments,
        environment: vec![("DOCKLESS_DECRYPTION".to_owned(), rule)],
        port: None,
    });
    assert_image(&mirror.client(), "decrypted/up.test/secret/app", "1", &image).await;
    assert_image(&upstream.client(), "decrypted/secret/app", "1", &image).await;
    for target in [
        "/v2/up.test/decrypted/secret/app/manifests/1",
        &blob_path("up.test/decrypted/secret/app", &image.layers[0]),
    ] {
        assert_ne!(mirror.client().get(target).send().await.status, 200);
    }
    assert_eq!(files_with_plain_text(&mirror.data(), &image), [] as [PathBuf; 0]);
}

/// Checks that `plain`, which has no key, cannot get what `keyed` has just served, and that neither stores it.
async fn assert_only_ciphertext(keyed: &Process, plain: &Process, image: &Image) {
    let client = plain.client();
    client.get("/v2/decrypted/secret/app/manifests/1").send().await.expect(404);
    for repository in ["decrypted/secret/app", "secret/app"] {
        for layer in &image.layers {
            client.get(&blob_path(repository, layer)).send().await.expect(404);
        }
    }
    for node in [keyed, plain] {
        assert_eq!(files_with_plain_text(&node.data(), image), [] as [PathBuf; 0]);
    }
}

#[tokio::test]
async fn a_provider_that_is_down_gives_503_until_it_is_back() {
    let folder = tempfile::tempdir().unwrap();
    let (script, providers) = (provider(folder.path()), folder.path().join("node.json"));
    let mut file: Value = serde_json::from_slice(&std::fs::read(&script).unwrap()).unwrap();
    let shell = folder.path().join("sh");
    file["key-providers"]["kms"]["cmd"]["path"] = shell.to_str().into();
    std::fs::write(&providers, file.to_string()).unwrap();
    let rule = format!(
        "[{{ repositories = 'secret/*', keys = ['provider:kms:alpha'], providers = '{}' }}]",
        providers.display()
    );
    let node = Process::start(&Options {
        environment: vec![("DOCKLESS_DECRYPTION".to_owned(), rule)],
        ..Options::default()
    });
    let (client, image) = (node.client(), ImageBuilder::new(1).build());
    client.push_image("plain/app", Some("1"), &image).await;
    command(
        &node,
        &format!("encrypt plain/app:1 secret/app:1 --recipient provider:kms:alpha --providers {script}"),
    )
    .expect(0);
    for reference in ["1", image.manifest.digest.as_str()] {
        client.get(&format!("/v2/decrypted/secret/app/manifests/{reference}")).send().await.expect(503);
    }
    std::os::unix::fs::symlink("/bin/sh", shell).unwrap();
    assert_image(&client, "decrypted/secret/app", "1", &image).await;
}

#[test]
fn a_node_does_not_start_with_an_unusable_key() {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("node.toml");
    std::fs::write(
        &config,
        format!("[[decryption]]\nrepositories = 'a/*'\nkeys = ['{}']", key("keys/rsa.pub")),
    )
    .unwrap();
    let refused = on(
        &folder.path().join("data"),
        &["serve", "--listen", "127.0.0.1:0", "--config", config.to_str().unwrap()],
    );
    refused.expect(2).assert_stderr("holds a public key, but a private key is needed");
}
