//! Copies between registries: `copy`, `login`, `move-in`, replication rules and the history of tags.
#![expect(clippy::disallowed_methods, reason = "files and sockets of real processes")]

mod air_gap;
mod history;
mod hosted;
mod logins;
mod losses;
mod move_in;
mod profiles;
mod rules;

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dockless_oci::digest::Algorithm;
use dockless_oci::media_type;
use dockless_rest::node::Status;
use dockless_testkit::command::{CommandResult, on, run_with};
use dockless_testkit::process::{Options, binary};
use dockless_testkit::{Client, Content, Image, ImageBuilder, Process, admin};
use serde_json::{Value, json};

fn start() -> Process {
    Process::start(&Options::default())
}

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).build()
}

/// The digest of a tag, as a pull gets it.
pub(crate) async fn digest(client: &Client, name: &str) -> Option<String> {
    let (repository, tag) = name.split_once(':').unwrap();
    let response = client.get(&format!("/v2/{repository}/manifests/{tag}")).send().await;
    assert!(matches!(response.status, 200 | 404), "{name}: {}", response.status);
    response.header("docker-content-digest").map(str::to_owned)
}

pub(crate) async fn has(client: &Client, name: &str, image: &Image) -> bool {
    digest(client, name).await == Some(image.manifest.digest.to_string())
}

async fn push(node: &Process, name: &str, image: &Image) {
    let (repository, tag) = name.split_once(':').unwrap();
    node.client().push_image(repository, Some(tag), image).await;
}

async fn assert_blobs(client: &Client, repository: &str, image: &Image) {
    for blob in image.blobs() {
        let response = client.get(&format!("/v2/{repository}/blobs/{}", blob.digest)).send().await;
        assert_eq!(response.expect(200).body, blob.bytes);
    }
}

pub(crate) fn apply(node: &Process, settings: &str) -> CommandResult {
    let file = node.directory().path().join("settings.toml");
    std::fs::write(&file, settings).unwrap();
    on(&node.data(), &["settings", "apply", file.to_str().unwrap()])
}

fn copy(node: &Process, source: &str, target: &str, further: &[&str]) -> CommandResult {
    on(&node.data(), &[&["copy", source, target, "--json"], further].concat())
}

/// Pushes `app:1` with three platforms, and returns the index and them.
async fn push_index(client: &Client) -> (Content, [Image; 3]) {
    let images = [11, 12, 13].map(image);
    let mut entries = Vec::new();
    for (image, architecture) in images.iter().zip(["amd64", "arm64", "s390x"]) {
        client.push_image("app", None, image).await;
        let mut entry = image.manifest.descriptor();
        entry["platform"] = json!({ "os": "linux", "architecture": architecture });
        entries.push(entry);
    }
    let index = json!({ "schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": entries });
    let index = Content::json(Algorithm::Sha256, media_type::OCI_INDEX, &index);
    client.push_manifest("app", "1", &index).await;
    (index, images)
}

#[tokio::test]
async fn an_image_takes_its_platforms_referrers_and_signatures_along() {
    let (node, other) = (start(), start());
    let (index, platforms) = push_index(&node.client()).await;
    let sbom = ImageBuilder::new(2).artifact("application/spdx+json").subject(&platforms[1].manifest).build();
    node.client().push_image("app", None, &sbom).await;
    let signature = format!("sha256-{}.sig", index.digest.hex());
    push(&node, &format!("app:{signature}"), &image(3)).await;
    let (target, client) = (format!("{}/team/app", other.address()), other.client());

    let planned = copy(&node, "app:1", &target, &["--dry-run"]).expect(0).json();
    assert_eq!(client.get("/v2/team/app/tags/list").send().await.status, 404);
    let copied = copy(&node, "app:1", &target, &[]).expect(0).json();
    assert_eq!((&planned["bytes"], &copied["images"][0]["copied"]), (&copied["bytes"], &json!(true)));
    assert_eq!(digest(&client, "team/app:1").await, Some(index.digest.to_string()));
    assert!(has(&client, &format!("team/app:{signature}"), &image(3)).await);
    let referrers =
        client.get(&format!("/v2/team/app/referrers/{}", platforms[1].manifest.digest)).send().await;
    assert_eq!(referrers.json()["manifests"][0]["digest"], sbom.manifest.digest.as_str());
    for image in platforms.iter().chain([&sbom]) {
        assert_blobs(&client, "team/app", image).await;
    }

    let again = copy(&node, "app", &target, &[]).expect(0).json();
    assert_eq!((&again["bytes"], again["images"].as_array().unwrap().len()), (&json!(0), 1));
    assert_eq!(again["images"][0]["copied"], false);
}

#[tokio::test]
async fn platforms_can_be_left_out() {
    let node = start();
    let (index, platforms) = push_index(&node.client()).await;
    let select =
        |tag: &str, platforms| copy(&node, "app:1", &format!("some:{tag}"), &["--platform", platforms]);
    select("one", "linux/arm64").expect(0);
    assert!(has(&node.client(), "some:one", &platforms[1]).await);
    select("two", "linux/amd64,linux/arm64").expect(0);
    let two = node.client().get("/v2/some/manifests/two").send().await.json();
    assert_eq!(two["manifests"].as_array().unwrap().len(), 2);
    let left_out = format!("/v2/some/manifests/{}", platforms[2].manifest.digest);
    assert_eq!(node.client().get(&left_out).send().await.status, 404);
    let all = select("all", "linux/amd64,linux/arm64,linux/s390x").expect(0).json();
    assert_eq!(all["images"][0]["digest"], index.digest.as_str());
    select("none", "linux/riscv64").expect(1).assert_stderr("no platform linux/riscv64");
}

#[tokio::test]
async fn a_shared_layer_is_sent_once_and_a_failure_stops_nothing_else() {
    let (node, other) = (start(), start());
    let base = Content::random(1, 100_000);
    let images = [1, 2, 3, 4].map(|seed| ImageBuilder::new(seed).with_layers(vec![base.clone()]).build());
    for (name, image) in ["team/a:v1", "team/b:v1", "team/full:v1", "team/a:dev"].iter().zip(&images) {
        push(&other, name, image).await;
    }
    apply(&node, "[[storage.quotas]]\nrepositories = 'acme/full'\nbytes = '0'\n").expect(0);
    let result = copy(&node, &format!("{}/team/*:v*", other.address()), "acme", &[]).expect(1);
    let report = result.json();
    assert!(
        has(&node.client(), "acme/a:v1", &images[0]).await
            && has(&node.client(), "acme/b:v1", &images[1]).await
    );
    assert_eq!(digest(&node.client(), "acme/a:dev").await, None);
    assert!((100_000..110_000).contains(&report["bytes"].as_u64().unwrap()), "{report}");
    assert_eq!(report["failures"][0]["source"], format!("{}/team/full:v1", other.address()));
    result.assert_stderr("quota");
}

#[tokio::test]
async fn a_stored_login_is_used_until_it_expires() {
    let (node, other) = (
        start(),
        Process::start(&Options { arguments: vec!["--accounts".to_owned()], ..Options::default() }),
    );
    let added = on(&other.data(), &["user", "add", "you", "--json"]).expect(0).json();
    let (home, host, data) = (tempfile::tempdir().unwrap(), other.address().to_string(), node.data());
    let login = |password: &str| {
        let mut command = Command::new(binary());
        command.env_clear().env("HOME", home.path()).args(["login", &host, "-u", "you", "--password-stdin"]);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(password.as_bytes()).unwrap();
        child.wait().unwrap().code()
    };
    let as_user = |words: &[&str]| {
        run_with(&[("HOME", home.path().to_str().unwrap()), ("DOCKLESS_DATA", data.to_str().unwrap())], words)
    };
    let send = |name: &str| as_user(&["copy", "app:1", &format!("{host}/{name}")]);
    push(&node, "app:1", &image(1)).await;
    assert_eq!(login("wrong"), Some(1));
    send("you/app").expect(1).assert_stderr("without a login");
    assert_eq!(login(added["password"].as_str().unwrap()), Some(0));
    send("you/app").expect(0);
    assert!(as_user(&["--host", &host, "ls"]).expect(0).stdout.contains("you/app"));
    let between = as_user(&["copy", &format!("{host}/you/app"), &format!("{host}/you/other"), "--json"]);
    assert_eq!(between.expect(0).json()["bytes"], 0, "mounted");
    send("theirs/app").expect(1).assert_stderr("cannot push to theirs/app");
    on(&other.data(), &["user", "password", "you"]).expect(0);
    send("you/app").expect(1).assert_stderr("rejects the login of the user you");
    as_user(&["logout", &host]).expect(0);
    as_user(&["logout", &host]).expect(3);
}

/// Passes connections on, and cuts the first one that has sent `limit` bytes. Returns its address, and the bytes of all.
fn cutting_proxy(node: SocketAddr, limit: usize) -> (SocketAddr, Arc<AtomicUsize>) {
    let (listener, total) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(AtomicUsize::new(0)));
    let result = (listener.local_addr().unwrap(), total.clone());
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let (mut server, total) = (TcpStream::connect(node).unwrap(), total.clone());
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            std::thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(read @ 1..) = client.read(&mut buffer) {
                    let before = total.fetch_add(read, Ordering::SeqCst);
                    if server.write_all(&buffer[..read]).is_err() || (before..before + read).contains(&limit)
                    {
                        break;
                    }
                }
                let _ = (client.shutdown(Shutdown::Both), server.shutdown(Shutdown::Both));
            });
        }
    });
    result
}

#[tokio::test]
async fn an_interrupted_upload_continues_at_its_offset() {
    let (node, other, large) = (start(), start(), ImageBuilder::new(1).layers(1, 12 << 20).build());
    push(&node, "app:1", &large).await;
    let (proxy, sent) = cutting_proxy(other.address(), 10 << 20);
    copy(&node, "app:1", &format!("http://{proxy}"), &[]).expect(0);
    assert_blobs(&other.client(), "app", &large).await;
    assert!(sent.load(Ordering::SeqCst) < 18 << 20, "{sent:?}");
}

#[tokio::test]
async fn what_the_target_only_passes_on_is_copied() {
    let (node, old) = (start(), start());
    push(&old, "app:1", &image(1)).await;
    let rule = "[[replication]]\nname = 'm'\nmove_in = true\nrepositories = ['app']\n";
    apply(&node, &format!("{rule}from = 'http://{}'\n", old.address())).expect(0);
    on(&node.data(), &["replicate", "m"]).expect(0);
    push(&old, "app:2", &image(2)).await;
    let copied = copy(&node, &format!("{}/app:2", old.address()), "/", &[]).expect(0).json();
    assert_eq!(copied["images"][0]["copied"], true);
    apply(&node, "# none").expect(0);
    assert!(has(&node.client(), "app:2", &image(2)).await);
    assert_blobs(&node.client(), "app", &image(2)).await;
}

#[tokio::test]
async fn naming_a_blob_in_a_manifest_does_not_get_it_mounted() {
    let (node, other, secret) = (start(), start(), image(1));
    push(&other, "secret:1", &secret).await;
    node.client().push_mention("app", "1", &secret.manifest).await;
    copy(&node, "app:1", &other.address().to_string(), &[]).expect(0);
    // Nor does a manifest whose blobs the source has lost.
    push(&node, "lost:1", &secret).await;
    dockless_testkit::machine::lose_blob(&node.data(), &secret.layers[0]);
    copy(&node, "lost:1", &other.address().to_string(), &[]).expect(1).assert_stderr("lacks the blob");
    let layer = format!("/v2/lost/blobs/{}", secret.layers[0].digest);
    assert_eq!(other.client().get(&layer).send().await.status, 404);
    let config = format!("/v2/app/blobs/{}", secret.config.digest);
    assert_eq!(other.client().get(&config).send().await.status, 404);
}

#[test]
fn import_and_export_point_to_copy() {
    let node = start();
    for words in [
        &["import", "registry.lan/team/app:1"][..],
        &["import", "old.lan:5000"],
        &["import", "docker://quay.io/app"],
        &["export", "app:1", "--to", "registry.lan:5000/app"],
        &["export", "127.0.0.1:1/app:1", "--to", "images"],
    ] {
        on(&node.data(), words).expect(2).assert_stderr("dockless copy");
    }
}

/// The status of the only replication rule.
pub(crate) fn rule_status(node: &Process) -> Value {
    json!(admin::get::<Status>(&node.data(), "status").replication.first())
}
