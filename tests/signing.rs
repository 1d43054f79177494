//! `dockless sign`, `dockless verify` and the trust policy, with the real binary.

mod groups;

use std::path::Path;
use std::sync::Arc;

use dockless_oci::{Algorithm, media_type};
use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::image::{Content, index};
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Image, ImageBuilder, Process, Response};
use dockless_trust::keys::PrivateKey;
use dockless_trust::signatures::Signer;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tempfile::TempDir;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../core/trust/fixtures");
const COSIGN_PAYLOAD: &str = "application/vnd.dev.cosign.simplesigning.v1+json";

pub(crate) fn key(name: &str) -> String {
    format!("{FIXTURES}/keys/{name}")
}

/// A rule that trusts the key `p256.key`.
pub(crate) fn rule(repositories: &str, mode: &str) -> String {
    format!(
        "[[trust.policy]]\nrepositories = '{repositories}'\nmode = '{mode}'\nkeys = ['{}']\n",
        key("p256.pub")
    )
}

pub(crate) fn start(configuration: &str) -> Process {
    start_in(Arc::new(tempfile::tempdir().unwrap()), configuration)
}

fn start_in(directory: Arc<TempDir>, configuration: &str) -> Process {
    write_file_durable(&RealDisk, &directory.path().join("node.toml"), configuration.as_bytes(), true)
        .unwrap();
    let arguments = vec!["--config".to_owned(), "node.toml".to_owned()];
    Process::start_in(directory, &Options { arguments, ..Options::default() })
}

fn sign_with(data: &Path, image: &str, private: &str, further: &[&str]) -> CommandResult {
    on(data, &[&["sign", image, "--key", &key(private)], further].concat())
}

pub(crate) fn sign(data: &Path, image: &str) {
    sign_with(data, image, "p256.key", &[]).expect(0);
}

async fn pushed(client: &Client, repository: &str, tag: Option<&str>, seed: u64) -> Image {
    let image = ImageBuilder::new(seed).build();
    client.push_image(repository, tag, &image).await;
    image
}

async fn manifest(client: &Client, repository: &str, reference: impl std::fmt::Display) -> Response {
    client.get(&format!("/v2/{repository}/manifests/{reference}")).send().await
}

async fn layer(client: &Client, repository: &str, image: &Image) -> Response {
    client.get(&format!("/v2/{repository}/blobs/{}", image.layers[0].digest)).send().await
}

#[track_caller]
pub(crate) fn assert_refused(response: Response, reason: &str) {
    let body = String::from_utf8_lossy(&response.body).into_owned();
    assert!(body.contains("trust policy") && body.contains(reason), "{reason}: {response:?}");
    response.expect_error(403, "DENIED");
}

fn signature_tag(manifest: &Content) -> String {
    format!("sha256-{}.sig", manifest.digest.hex())
}

async fn trust_of(client: &Client, repository: &str, tag: &str) -> Value {
    let path = format!("/api/v1/repositories/{repository}/inspect/{tag}");
    client.get(&path).send().await.expect(200).json()["trust"].take()
}

#[tokio::test]
async fn verify_names_the_signer_or_the_cause() {
    let node = start("");
    let (client, data) = (node.client(), node.data());
    let verify = |image: &str, public: &str| on(&data, &["verify", image, "--key", &key(public), "--json"]);
    let (first, second) =
        (pushed(&client, "app", Some("1"), 1).await, pushed(&client, "app", Some("2"), 2).await);
    verify("app:1", "p256.pub").expect(1).assert_stderr("it has no signature");
    sign(&data, "app:1");
    let report = verify("app:1", "p256.pub").expect(0).json();
    let formats: Vec<_> =
        report["signatures"].as_array().unwrap().iter().filter(|row| row["trusted"] == true).collect();
    assert_eq!(formats.len(), 3, "{report}");
    assert!(formats.iter().all(|row| row["signer"].as_str().unwrap().ends_with("(p256.pub)")), "{report}");
    verify("app:1", "rsa.pub").expect(1).assert_stderr("the key is not trusted");
    let moved = manifest(&client, "app", signature_tag(&first.manifest)).await.expect(200);
    let moved = Content::new(Algorithm::Sha256, media_type::OCI_MANIFEST, moved.body);
    client.push_manifest("app", &signature_tag(&second.manifest), &moved).await;
    verify("app:2", "p256.pub")
        .expect(1)
        .assert_stderr(&format!("for another digest, {}", first.manifest.digest));
    verify("app:3", "p256.pub").expect(3);
    verify("app:1", "p256.key").expect(2).assert_stderr("holds a private key");
    on(&data, &["verify", "app:1"]).expect(2).assert_stderr("--key");
}

#[tokio::test]
async fn a_refused_signing_writes_nothing() {
    let node = start("");
    pushed(&node.client(), "app", Some("1"), 1).await;
    let stored = || on(&node.data(), &["du", "--json"]).expect(0).json()["total"].clone();
    let before = stored();
    let certificate = key("p256.crt");
    for (private, further, cause) in [
        ("p256.pub", &[][..], "holds a public key"),
        ("cosign.key", &[], "--password-file"),
        ("cosign.key", &["--password-file", &certificate], "the password is wrong"),
        ("rsa.key", &["--certificate", &certificate], "for the signing key"),
        ("p256.key", &["--certificate", &certificate], "not for signing code"),
        ("ed25519.key", &["--format", "cosign-tag,notation"], "notation accepts no Ed25519 key"),
        ("missing.key", &[], "cannot read"),
    ] {
        sign_with(&node.data(), "app:1", private, further).expect(2).assert_stderr(cause);
    }
    assert_eq!(stored(), before);
}

#[tokio::test]
async fn a_keyless_bundle_of_cosign_admits_its_image() {
    let root = format!("{FIXTURES}/signatures/trusted_root.json");
    let issuer = "https://login.example.org";
    let node = start(&format!(
        "[[trust.policy]]\nrepositories = '**'\ntrusted_root = '{root}'\nissuer = '{issuer}'\nidentities = ['alice@*']"
    ));
    let content = |kind, bytes: &'static [u8]| Content::new(Algorithm::Sha256, kind, bytes);
    let image =
        content(media_type::OCI_MANIFEST, include_bytes!("../core/trust/fixtures/signatures/image.json"));
    node.client().push_blob("app", &content(media_type::OCI_CONFIG, b"{}")).await;
    node.client().push_manifest("app", "1", &image).await;
    assert_refused(manifest(&node.client(), "app", 1).await, "no signature");
    let kind = "application/vnd.dev.sigstore.bundle.v0.3+json";
    let bundle = content(kind, include_bytes!("../core/trust/fixtures/signatures/keyless.bundle.json"));
    let signature = ImageBuilder::new(1).artifact(kind).with_layers(vec![bundle]).subject(&image).build();
    node.client().push_image("app", None, &signature).await;
    manifest(&node.client(), "app", 1).await.expect(200);
    assert!(on(&node.data(), &["verify", "app:1"]).expect(0).stdout.contains("alice@example.org"));
    let other =
        ["verify", "app:1", "--trusted-root", &root, "--issuer", issuer, "--identity", "bob@example.org"];
    on(&node.data(), &other).expect(1).assert_stderr("the identity is not trusted");
}

#[tokio::test]
async fn signatures_in_the_repository_that_a_rule_names_count_and_are_kept() {
    let kept_apart = format!("{}signature_repository = 'signatures'\n", rule("app", "enforce"));
    let node = start(&format!(
        "gc.grace = '1s'\ngc.untagged_after = '1s'\n{kept_apart}{}",
        rule("other", "enforce")
    ));
    let (client, data, public) = (node.client(), node.data(), key("p256.pub"));
    for (seed, format) in [(1, "cosign-tag"), (2, "cosign-bundle")] {
        let image = pushed(&client, "app", Some(format), seed).await;
        pushed(&client, "other", Some(format), seed).await;
        assert_refused(manifest(&client, "app", format).await, "no signature");
        // As cosign does, this stores the signature without its image.
        let private =
            PrivateKey::parse(include_bytes!("../core/trust/fixtures/keys/p256.key"), Some(b"secret"));
        let signer = Signer::new(private.unwrap(), Vec::new(), 0).unwrap();
        let subject = serde_json::from_value(image.manifest.descriptor()).unwrap();
        let signed = signer.sign(serde_json::from_value(json!(format)).unwrap(), "app", &subject, 0).unwrap();
        let [config, layers @ ..] = signed.blobs.map(|blob| Content::new(Algorithm::Sha256, "", blob));
        let holder = Content::new(Algorithm::Sha256, media_type::OCI_MANIFEST, signed.manifest);
        let tag = (format == "cosign-tag").then(|| signature_tag(&image.manifest));
        let signature = Image { config, layers: layers.into(), manifest: holder };
        client.push_image("signatures", tag.as_deref(), &signature).await;

        let untagged = pushed(&client, "free", None, 9).await.manifest.digest;
        until("an untagged manifest is not collected", async || {
            on(&data, &["gc", "--now"]).expect(0);
            !on(&data, &["ls"]).expect(0).stdout.contains("free")
        })
        .await;
        manifest(&client, "free", untagged).await.expect(404);
        manifest(&client, "app", format).await.expect(200);
        layer(&client, "app", &image).await.expect(200);
        assert_eq!(trust_of(&client, "app", format).await["signatures"][0]["trusted"], true);
        assert_refused(manifest(&client, "other", format).await, "no signature");
        let verify = ["verify", &format!("other:{format}"), "--key", &public];
        on(&data, &verify).expect(1);
        on(&data, &[&verify[..], &["--signature-repository", "signatures"]].concat()).expect(0);

        client
            .delete(&format!("/v2/signatures/manifests/{}", signature.manifest.digest))
            .send()
            .await
            .expect(202);
        assert_refused(manifest(&client, "app", format).await, "no signature");
    }
}

#[tokio::test]
async fn an_image_is_served_from_its_signing_until_the_signature_is_deleted() {
    let node = start(&format!("{}{}", rule("free/**", "off"), rule("**", "enforce")));
    let (client, data) = (node.client(), node.data());
    let image = pushed(&client, "app", Some("1"), 1).await;
    pushed(&client, "free/app", Some("1"), 1).await;
    manifest(&client, "free/app", 1).await.expect(200);
    let assert_all_refused = async |reason| {
        assert_refused(manifest(&client, "app", 1).await, reason);
        assert_refused(manifest(&client, "app", &image.manifest.digest).await, reason);
        assert_refused(layer(&client, "app", &image).await, "no image with a trusted signature");
        assert_eq!(trust_of(&client, "app", "1").await["verdict"], "refused");
    };
    assert_all_refused("it has no signature").await;
    layer(&client, "app", &ImageBuilder::new(9).build()).await.expect(404);
    sign_with(&data, "app:1", "rsa.key", &["--format", "cosign-bundle"]).expect(0);
    assert_all_refused("the key is not trusted").await;
    for format in ["cosign-tag", "notation"] {
        sign_with(&data, "app:1", "p256.key", &["--format", format]).expect(0);
        manifest(&client, "app", 1).await.expect(200);
        layer(&client, "app", &image).await.expect(200);
        let trust = trust_of(&client, "app", "1").await;
        assert_eq!(trust["verdict"], "allowed");
        assert!(
            trust["signatures"]
                .as_array()
                .unwrap()
                .iter()
                .any(|row| row["format"] == format && row["trusted"] == true)
        );
        let path = format!(
            "/v2/app/referrers/{}?artifactType=application/vnd.cncf.notary.signature",
            image.manifest.digest
        );
        let listed = client.get(&path).send().await.json();
        let holder = listed["manifests"][0]["digest"]
            .as_str()
            .map_or_else(|| signature_tag(&image.manifest), str::to_owned);
        client.delete(&format!("/v2/app/manifests/{holder}")).send().await.expect(202);
        assert_all_refused("the key is not trusted").await;
    }
}

#[tokio::test]
async fn warn_serves_with_a_warning() {
    let node = start(&rule("**", "warn"));
    let image = pushed(&node.client(), "app", Some("1"), 1).await;
    let warned = manifest(&node.client(), "app", 1).await.expect(200);
    assert!(warned.header("warning").unwrap().contains("it has no signature"), "{warned:?}");
    assert!(node.stderr_line("does not meet the trust policy").contains("app:1"));
    layer(&node.client(), "app", &image).await.expect(200);
    sign(&node.data(), "app:1");
    assert_eq!(manifest(&node.client(), "app", 1).await.expect(200).header("warning"), None);
}

#[tokio::test]
async fn a_signed_index_covers_its_platforms_also_after_a_restart() {
    let node = start(&rule("**", "enforce"));
    let client = node.client();
    let (listed, other) = (pushed(&client, "app", None, 1).await, pushed(&client, "app", None, 2).await);
    client.push_manifest("app", "1", &index(Algorithm::Sha256, &[&listed.manifest], &json!({}))).await;
    assert_refused(manifest(&client, "app", 1).await, "no signature");
    sign(&node.data(), "app:1");
    let node = start_in(node.kill(), &rule("**", "enforce"));
    let client = node.client();
    layer(&client, "app", &listed).await.expect(200);
    manifest(&client, "app", &listed.manifest.digest).await.expect(200);
    // An index that lists a signed index beside an unsigned image does not cover that image.
    let signed = index(Algorithm::Sha256, &[&listed.manifest], &json!({}));
    client
        .push_manifest("app", "mixed", &index(Algorithm::Sha256, &[&signed, &other.manifest], &json!({})))
        .await;
    manifest(&client, "app", "mixed").await.expect(200);
    assert_refused(manifest(&client, "app", &other.manifest.digest).await, "no signature");
    assert_refused(layer(&client, "app", &other).await, "blob");
}

#[tokio::test]
async fn an_image_cannot_pose_as_an_attachment() {
    let node = start(&rule("**", "enforce"));
    let client = node.client();
    let signed = pushed(&client, "app", Some("1"), 1).await;
    sign(&node.data(), "app:1");
    let disguised = Content::new(Algorithm::Sha256, COSIGN_PAYLOAD, Content::random(7, 900).bytes);
    let at_tag = format!("sha256-{}.att", signed.manifest.digest.hex());
    let mut relabelled = ImageBuilder::new(6).build().config.descriptor();
    relabelled["mediaType"] = "application/spdx+json".into();
    let sbom = || ImageBuilder::new(5).artifact("application/spdx+json").subject(&signed.manifest);
    for (image, tag) in [
        (ImageBuilder::new(2).subject(&signed.manifest).build(), None),
        (ImageBuilder::new(3).build(), Some(&at_tag[..])),
        (
            ImageBuilder::new(4).with_layers(vec![disguised]).subject(&signed.manifest).build(),
            Some(&at_tag[..]),
        ),
        (sbom().layers(2, 10).build(), Some("latest")),
        (ImageBuilder::new(6).subject(&signed.manifest).member("config", relabelled).build(), None),
        (sbom().member("Config", signed.config.descriptor()).build(), None),
    ] {
        client.push_image("app", tag, &image).await;
        assert_refused(manifest(&client, "app", &image.manifest.digest).await, "no signature");
        assert_refused(
            manifest(&client, "app", tag.unwrap_or(image.manifest.digest.as_str())).await,
            "no signature",
        );
    }
    let sbom = sbom().build();
    client.push_image("app", None, &sbom).await;
    manifest(&client, "app", &sbom.manifest.digest).await.expect(200);
    layer(&client, "app", &sbom).await.expect(200);
}

#[tokio::test]
async fn a_build_cache_needs_no_signature_but_an_image_cannot_pose_as_one() {
    const CACHE_CONFIG: &str = "application/vnd.buildkit.cacheconfig.v0";
    let node = start(&rule("**", "enforce"));
    let client = node.client();
    let config = Content::json(Algorithm::Sha256, CACHE_CONFIG, &json!({ "layers": [], "records": [] }));
    let cache = ImageBuilder::new(1).with_config(config).build();
    client.push_image("app", Some("cache"), &cache).await;
    dockless_testkit::pull(&client, "app", "cache", &cache).await;
    // Earlier versions of BuildKit list the blobs in an index.
    let index = index(Algorithm::Sha256, &[&cache.layers[0], &cache.config], &json!({}));
    client.push_manifest("app", "older", &index).await;
    manifest(&client, "app", "older").await.expect(200);

    let mut relabelled = ImageBuilder::new(2).build().config.descriptor();
    relabelled["mediaType"] = CACHE_CONFIG.into();
    let disguised = ImageBuilder::new(2).member("config", relabelled).build();
    client.push_image("app", Some("disguised"), &disguised).await;
    assert_refused(manifest(&client, "app", "disguised").await, "no signature");
    assert_refused(layer(&client, "app", &disguised).await, "no signature");
}

#[tokio::test]
async fn only_those_who_may_push_read_an_unsigned_image() {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    write_file_durable(&RealDisk, &directory.path().join("users"), USERS.as_bytes(), true).unwrap();
    let rules = "[access]\nhtpasswd = 'users'\n\
                 [[access.rules]]\nusers = ['you']\nrepositories = ['**']\nactions = ['pull', 'push']\n\
                 [[access.rules]]\nusers = ['anonymous']\nrepositories = ['**']\nactions = ['pull']\n";
    let node = start_in(directory, &format!("{rules}{}", rule("**", "enforce")));
    let (reader, pusher) = (node.client(), node.client().with_basic("you", "secret"));
    let image = pushed(&pusher, "app", Some("1"), 1).await;
    for (client, status) in [(&reader, 403), (&pusher, 200)] {
        let path = "/v2/app/manifests/1";
        client.head(path).send().await.expect(status);
        client.get(path).header("user-agent", "cosign/v2.6.5 (linux; amd64)").send().await.expect(status);
        client.get(path).header("dockless-unverified", "true").send().await.expect(status);
        client.get(path).header("user-agent", "oras/1.2.3").send().await.expect(status);
        let blob = format!("/v2/app/blobs/{}", image.config.digest);
        client.get(&blob).header("user-agent", "oras/1.2.3").send().await.expect(403);
        client.get(path).send().await.expect(403);
        client.head(path).header("user-agent", "docker/26.1.5").send().await.expect(403);
    }
}

#[tokio::test]
async fn a_pusher_reads_back_its_image_but_cannot_pull_it() {
    let node = start(&rule("**", "enforce"));
    let (client, image) = (node.client(), ImageBuilder::new(1).build());
    for blob in image.blobs() {
        client.push_blob("app", blob).await;
    }
    let put = client.put("/v2/app/manifests/1").header("content-type", media_type::OCI_MANIFEST);
    put.header("user-agent", "docker/26.1.5").body(image.manifest.bytes.clone()).send().await.expect(201);
    // An SBOM must not supply the config that an engine lacks.
    let sbom = ImageBuilder::new(2).artifact("application/spdx+json").subject(&image.manifest);
    client.push_image("app", None, &sbom.with_layers(vec![image.config.clone()]).build()).await;
    let paths = [
        "manifests/1".to_owned(),
        format!("blobs/{}", image.config.digest),
        format!("blobs/{}", image.layers[0].digest),
    ];
    for (agent, statuses) in [
        ("docker/26.1.5", [200, 403, 403]),
        ("docker/28.2.2", [403, 403, 403]),
        ("containerd/1.7.24", [403, 403, 403]),
        ("containerd/2.0.5+unknown", [200, 403, 403]),
        ("skopeo/1.18.0", [200, 200, 403]),
    ] {
        for (path, status) in paths.iter().zip(statuses) {
            let response = client.get(&format!("/v2/app/{path}")).header("user-agent", agent).send().await;
            assert_eq!(response.status, status, "{agent} {path}");
        }
    }
}

#[tokio::test]
async fn a_layer_shared_with_many_unsigned_images_is_served_after_a_restart() {
    let node = start(&rule("**", "enforce"));
    let (client, base) = (node.client(), ImageBuilder::new(1).build());
    client.push_image("app", None, &base).await;
    let build = |number: u32| {
        ImageBuilder::new(1).member("annotations", json!({ "build": number.to_string() })).build()
    };
    let builds: Vec<_> = (0..520).map(build).collect();
    for some in builds.chunks(20) {
        join_all(
            some.iter().map(|one| client.push_manifest("app", one.manifest.digest.as_str(), &one.manifest)),
        )
        .await;
    }
    assert_refused(layer(&client, "app", &base).await, "it has no signature");
    let last = builds.iter().map(|one| one.manifest.digest.as_str()).max().unwrap();
    sign(&node.data(), &format!("app@{last}"));
    let node = start_in(node.kill(), &rule("**", "enforce"));
    layer(&node.client(), "app", &base).await.expect(200);
}

#[tokio::test]
async fn a_decrypted_layer_is_served_if_any_of_its_images_is_signed() {
    let decryption = format!("[[decryption]]\nrepositories = 'secret/**'\nkeys = ['{}']\n", key("rsa.key"));
    let settings = format!("{decryption}{}", rule("secret/**", "enforce"));
    let mut node = start(&settings);
    let (plain, recipient) =
        (pushed(&node.client(), "open", Some("1"), 1).await, format!("jwe:{}", key("rsa.pub")));
    for name in ["secret/app:build", "secret/app:release"] {
        on(&node.data(), &["encrypt", "open:1", name, "--recipient", &recipient]).expect(0);
    }
    sign(&node.data(), "secret/app:release");
    node = start_in(node.kill(), &settings);
    assert_eq!(
        layer(&node.client(), "decrypted/secret/app", &plain).await.expect(200).body,
        plain.layers[0].bytes
    );
}

/// The output of `htpasswd -nbB -C 4 you secret`.
const USERS: &str = "you:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";

#[tokio::test]
async fn older_protocols_and_export_follow_the_policy() {
    let protocols = "[protocols]\ndocker_v1 = true\nappc = true\ntorrents = true\n";
    let node = start(&format!("{protocols}{}", rule("**", "enforce")));
    let (client, data) = (node.client(), node.data());
    let layer = Content::new(Algorithm::Sha256, media_type::OCI_LAYER, vec![0; 1024]);
    let config = json!({"architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [layer.digest]}});
    let config = Content::json(Algorithm::Sha256, media_type::OCI_CONFIG, &config);
    let image = ImageBuilder::new(1).with_config(config).with_layers(vec![layer.clone()]).build();
    client.push_image("you/app", Some("1"), &image).await;
    let id = client.get("/v1/repositories/you/app/tags").send().await.expect(200).json()["1"].take();
    let get =
        async |path: &str| client.get(path).header("cookie", "docker-v1-repository=you/app").send().await;
    let paths = [
        format!("/v1/images/{}/layer", id.as_str().unwrap()),
        "/appc/you/app/fetch/app-1-linux-amd64.aci".to_owned(),
        "/v2/you/app/manifests/1/torrent".to_owned(),
        format!("/v2/you/app/blobs/{}/torrent", layer.digest),
    ];
    for path in &paths {
        let response = get(path).await.expect(403);
        assert!(String::from_utf8_lossy(&response.body).contains("trust policy"), "{path}: {response:?}");
    }
    let to = node.directory().path().join("exported").display().to_string();
    on(&data, &["export", "you/app:1", "--to", &to]).expect(1).assert_stderr("it has no signature");
    on(&data, &["export", "you/app:1", "--unverified", "--to", &to]).expect(0);
    sign(&data, "you/app:1");
    for path in &paths {
        get(path).await.expect(200);
    }
    on(&data, &["export", "you/app:1", "--to", &to]).expect(0);
    let other = start(&rule("**", "enforce"));
    on(&other.data(), &["import", &to]).expect(0);
    manifest(&other.client(), "you/app", 1).await.expect(200);
}

#[tokio::test]
async fn ndn_carries_only_the_blobs_of_signed_images() {
    let face = format!("tcp://127.0.0.1:{}", free_port());
    let node = start(&format!(
        "[ndn]\nname = '/test'\nlisten = ['{face}']\nserve = ['**']\n{}",
        rule("**", "enforce")
    ));
    // The gateway falls back to a node without a policy, and says so.
    let fallback = start("");
    let mut images = Vec::new();
    for (seed, tag) in [(1, "signed"), (2, "unsigned")] {
        pushed(&fallback.client(), "app", Some(tag), seed).await;
        images.push(pushed(&node.client(), "app", Some(tag), seed).await);
    }
    sign(&node.data(), "app:signed");
    let (listen, upstream) = (format!("127.0.0.1:{}", free_port()), format!("http://{}", fallback.address()));
    let arguments =
        ["ndn", "client", "--listen", &listen, "--upstream", &upstream, "--name", "/test", "--router", &face];
    let gateway = Process::start_command(listen.parse().unwrap(), &arguments);
    for image in &images {
        layer(&gateway.client(), "app", image).await.expect(200);
    }
    assert!(gateway.stderr_line("falling back to HTTP").contains(images[1].layers[0].digest.hex()));
}

#[tokio::test]
async fn objects_need_no_signature_but_images_in_a_bucket_do() {
    let listen = format!("127.0.0.1:{}", free_port());
    let node =
        start(&format!("[s3]\nlisten = ['{listen}']\n{}require_encryption = true", rule("**", "enforce")));
    let objects = Client::new(listen.parse().unwrap());
    objects.put("/files").send().await.expect(200);
    objects.put("/files/note").body(vec![7; 100_000]).send().await.expect(200);
    assert_eq!(objects.get("/files/note").send().await.expect(200).body.len(), 100_000);
    let image = ImageBuilder::new(1).build();
    assert_refused(node.client().put_manifest("s3/files", "1", &image.manifest).await, "not encrypted");
}

/// What cosign 2 writes under its tag if it found no signature there.
fn cosign_manifest(signer: u64) -> Image {
    let payload = Content::json(Algorithm::Sha256, COSIGN_PAYLOAD, &json!({"signer": signer}));
    ImageBuilder::new(signer).with_layers(vec![payload]).build()
}

#[tokio::test]
async fn concurrent_cosign_signers_all_keep_their_signature() {
    let node = start("");
    let client = node.client();
    let tag = signature_tag(&pushed(&client, "app", Some("1"), 1).await.manifest);
    let signatures: Vec<_> = (0..8).map(cosign_manifest).collect();
    join_all(signatures.iter().map(|one| client.push_image("app", Some(&tag), one))).await;
    let count = async || manifest(&client, "app", &tag).await.json()["layers"].as_array().unwrap().len();
    assert_eq!(count().await, 8);
    client.push_image("app", Some(&tag), &signatures[0]).await;
    assert_eq!(count().await, 1, "a manifest that adds nothing removes the others");
}

#[tokio::test]
async fn required_encryption_refuses_plain_layers_but_not_signatures() {
    let node = start("[[trust.policy]]\nrepositories = 'secret/**'\nrequire_encryption = true");
    let (client, data) = (node.client(), node.data());
    let plain = pushed(&client, "open", Some("1"), 1).await;
    assert_refused(client.put_manifest("secret/app", "1", &plain.manifest).await, "is not encrypted");
    on(&data, &["tag", "open:1", "secret/app:1"]).expect(1).assert_stderr("is not encrypted");
    manifest(&client, "secret/app", 1).await.expect(404);
    on(&data, &["encrypt", "open:1", "secret/app:1", "--recipient", &format!("jwe:{}", key("rsa.pub"))])
        .expect(0);
    sign(&data, "secret/app:1");
    manifest(&client, "secret/app", 1).await.expect(200);
    let count = plain.layers.len();
    let expected = json!({"layers": count, "encrypted_layers": count, "schemes": ["jwe"]});
    assert_eq!(trust_of(&client, "secret/app", "1").await["encryption"], expected);
    let node = start_in(node.kill(), "[[trust.policy]]\nrepositories = '**'\nrequire_encryption = true");
    assert_refused(manifest(&node.client(), "open", 1).await, "is not encrypted");
}

#[tokio::test]
async fn a_node_decrypts_only_what_is_signed() {
    let decryption = format!("[[decryption]]\nrepositories = 'secret/**'\nkeys = ['{}']\n", key("rsa.key"));
    let node = start(&format!("{decryption}{}", rule("secret/**", "enforce")));
    let (client, data) = (node.client(), node.data());
    let plain = pushed(&client, "open", Some("1"), 1).await;
    on(&data, &["encrypt", "open:1", "secret/app:1", "--recipient", &format!("jwe:{}", key("rsa.pub"))])
        .expect(0);
    assert_refused(manifest(&client, "decrypted/secret/app", 1).await, "no signature");
    assert_refused(layer(&client, "decrypted/secret/app", &plain).await, "blob");
    sign(&data, "secret/app:1");
    manifest(&client, "decrypted/secret/app", 1).await.expect(200);
    assert_eq!(layer(&client, "decrypted/secret/app", &plain).await.expect(200).body, plain.layers[0].bytes);
}

#[tokio::test]
async fn signatures_follow_their_image_through_tag_backup_and_gc() {
    let configuration = format!(
        "[gc]\ngrace = '1s'\nuntagged_after = '1s'\n[[gc.retention]]\nrepositories = '**'\nkeep_newest = 2\n{}",
        rule("**", "enforce")
    );
    let node = start(&configuration);
    let (client, data) = (node.client(), node.data());
    let (image, unsigned) =
        (pushed(&client, "app", Some("1"), 1).await, pushed(&client, "app", Some("2"), 2).await);
    sign(&data, "app:1");
    on(&data, &["tag", "app:1", "released/app:1"]).expect(0);
    on(&data, &["rm", "app:1"]).expect(0);
    let path = format!("/v2/app/referrers/{}", image.manifest.digest);
    until("the signatures are collected with their image", async || {
        on(&data, &["gc"]).expect(0);
        client.get(&path).send().await.json()["manifests"] == json!([])
            && manifest(&client, "app", signature_tag(&image.manifest)).await.status == 404
    })
    .await;

    let restored = Arc::new(tempfile::tempdir().unwrap());
    let backup = restored.path().join("backup").display().to_string();
    on(&data, &["backup", &backup]).expect(0);
    on(&restored.path().join(data.file_name().unwrap()), &["restore", &backup]).expect(0);
    let node = start_in(restored, &configuration);
    let trust = trust_of(&node.client(), "released/app", "1").await;
    assert_eq!(
        (&trust["verdict"], trust["signatures"].as_array().unwrap().len()),
        (&json!("allowed"), 3),
        "{trust}"
    );
    sign(&node.data(), "app:2");
    layer(&node.client(), "app", &unsigned).await.expect(200);
}

#[tokio::test]
async fn signature_tags_go_with_their_image_without_a_retention_rule() {
    let node = start("");
    let (client, data) = (node.client(), node.data());
    let mut images = Vec::new();
    for seed in 1..=4 {
        images.push(pushed(&client, "app", Some(&seed.to_string()), seed).await);
        sign(&data, &format!("app:{seed}"));
    }
    let of_another_registry = signature_tag(&ImageBuilder::new(5).build().manifest);
    client.push_image("app", Some(&of_another_registry), &cosign_manifest(5)).await;
    on(&data, &["rm", "app:1"]).expect(0);
    for image in &images[1..3] {
        on(&data, &["rm", &format!("app@{}", image.manifest.digest)]).expect(0);
    }
    pushed(&client, "app", Some("3"), 3).await;
    on(&data, &["gc", "--now"]).expect(0);
    for (image, status) in images.iter().zip([404, 404, 200, 200]) {
        manifest(&client, "app", signature_tag(&image.manifest)).await.expect(status);
    }
    manifest(&client, "app", of_another_registry).await.expect(200);
}

#[tokio::test]
async fn one_signed_platform_does_not_verify_its_index() {
    let node = start(&rule("**", "enforce"));
    let client = node.client();
    let (signed, other) = (pushed(&client, "app", None, 1).await, pushed(&client, "app", None, 2).await);
    let top = index(Algorithm::Sha256, &[&signed.manifest, &other.manifest], &json!({}));
    client.push_manifest("app", "1", &top).await;
    sign(&node.data(), &format!("app@{}", signed.manifest.digest));
    on(&node.data(), &["verify", "app:1"]).expect(1).assert_stderr("the index has no signature");
    sign(&node.data(), "app:1");
    on(&node.data(), &["verify", "app:1"]).expect(0);
}

#[tokio::test]
async fn the_console_shows_verdict_and_signers() {
    let node = start(&rule("**", "enforce"));
    pushed(&node.client(), "app", Some("1"), 1).await;
    let page = async || {
        let page = node.client().get("/images/app:1").header("accept", "text/html").send().await.expect(200);
        String::from_utf8_lossy(&page.body).into_owned()
    };
    assert!(page().await.contains("The trust policy refuses this image: it has no signature"));
    sign(&node.data(), "app:1");
    let page = page().await;
    assert!(
        page.contains("(p256.pub)") && page.contains("allows this image") && !page.contains("refuses"),
        "{page}"
    );
}

#[test]
fn a_rule_that_cannot_work_stops_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    for (text, cause) in [
        ("[[trust.policy]]\nrepositories = '**'".to_owned(), "it requires nothing"),
        (rule("**", "enforce").replace("p256.pub", "none.pub"), "cannot read"),
        (rule("**", "enforce").replace("p256.pub", "p256.key"), "holds a private key"),
        (rule("**", "enforce") + "identities = ['a@example.org']", "need all three"),
        (rule("**", "enforce") + "subjects = ['CN=a']", "no certificate is trusted"),
        (rule("**", "warn") + &rule("production/**", "enforce"), "it never applies"),
    ] {
        write_file_durable(&RealDisk, &file, text.as_bytes(), true).unwrap();
        on(&directory.path().join("data"), &["serve", "--config", file.to_str().unwrap()])
            .expect(2)
            .assert_stderr(cause);
    }
}
