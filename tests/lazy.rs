//! Indexes and spans with the real binary, as far as they need no mount: files of images, ranges, and `commit`.
#![expect(clippy::disallowed_methods, reason = "reads and damages the files of real nodes")]

mod groups;

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::image::random_bytes;
use dockless_testkit::layer::{Kind, Packing, file, image_of, special};
use dockless_testkit::process::Options;
use dockless_testkit::wait::{let_pass, until};
use dockless_testkit::{Client, Image, Process};
use serde_json::Value;

use crate::encryption::{add_encrypted, assert_image, key};

/// Two layers with 8 MiB that no compression shrinks, and small files between them.
pub(crate) fn image(packing: Packing) -> Image {
    let lower = [
        special("etc", Kind::Directory, ""),
        file("etc/gone", "old"),
        file("first", random_bytes(1, 4 << 20)),
        file("etc/greeting", "hello\n"),
        file("second", random_bytes(2, 4 << 20)),
    ];
    let upper = [file("etc/.wh.gone", ""), special("link", Kind::Symlink, "/etc/greeting")];
    image_of(&[(packing, &lower), (Packing::Gzip, &upper)])
}

const IN_BACKGROUND: (&str, &str) = ("DOCKLESS_INDEX_BACKGROUND", "true");

fn with(settings: &[(&str, &str)]) -> Options {
    let environment =
        settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Options { environment, ..Options::default() }
}

fn run(node: &Process, words: &str) -> CommandResult {
    on(&node.data(), &words.split(' ').collect::<Vec<_>>())
}

fn paths(node: &Process, words: &str) -> Vec<String> {
    let list = run(node, &format!("files {words} --json")).expect(0).json();
    list["files"].as_array().unwrap().iter().map(|file| file["path"].as_str().unwrap().to_owned()).collect()
}

/// The files with this name below a directory of a node.
fn find(directory: &Path, name: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                find(&path, name)
            } else {
                Vec::from_iter(path.ends_with(name).then_some(path))
            }
        })
        .collect()
}

/// The sum of the metrics whose lines begin with `name`.
pub(crate) async fn metric(node: &Process, name: &str) -> u64 {
    let page = node.client().get("/metrics").send().await.expect(200).body;
    let (page, name) = (String::from_utf8_lossy(&page), format!("dockless_{name}"));
    let lines = page.lines().filter(|line| line.starts_with(&name));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// How many indexes a node has built, and how many it has received instead.
pub(crate) async fn indexes(node: &Process) -> (u64, u64) {
    let built = metric(node, "layer_indexes_total{origin=\"built\"}").await;
    (built, metric(node, "layer_indexes_total{origin=\"received\"}").await)
}

/// Sends the first request of an agent that mounts the image.
pub(crate) async fn ask_as_a_mount(node: &Process, repository: &str, image: &Image) {
    node.client()
        .get(&format!("/v2/{repository}/blobs/{}.order", image.layers[0].digest))
        .send()
        .await
        .expect(200);
}

async fn content(client: &Client, repository: &str, path: &str) -> dockless_testkit::Response {
    client.get(&format!("/api/v1/repositories/{repository}/content/1?path={path}")).send().await
}

#[tokio::test]
async fn files_are_listed_and_read_in_every_compression() {
    let node = Process::start(&Options::default());
    for packing in [Packing::Tar, Packing::Gzip, Packing::GzipMembers, Packing::Zstd, Packing::ZstdFrames] {
        node.client().push_image("app", Some("1"), &image(packing)).await;
        assert_eq!(
            paths(&node, "app:1"),
            ["/etc", "/etc/greeting", "/first", "/link", "/second"],
            "{packing:?}"
        );
        assert_eq!(run(&node, "cat app:1 link").expect(0).stdout, "hello\n");
        assert!(
            content(&node.client(), "app", "second").await.expect(200).body == random_bytes(2, 4 << 20),
            "{packing:?}"
        );
    }
    assert_eq!(paths(&node, "app:1 --shallow"), ["/etc", "/first", "/link", "/second"]);
    assert_eq!(paths(&node, "app:1 etc/greeting"), ["/etc/greeting"]);
    assert!(run(&node, "files app:1").expect(0).stdout.contains("/link -> /etc/greeting"));
    run(&node, "cat app:1 /etc/gone").expect(3).assert_stderr("has no file");
    run(&node, "cat app:1 /etc").expect(1).assert_stderr("not a regular file");
    run(&node, "files app:2").expect(3);

    let (mut listed, mut after) = (Vec::new(), String::new());
    loop {
        let page = format!("/api/v1/repositories/app/files/1?recursive=true&n=1&after={after}");
        let page = node.client().get(&page).send().await.expect(200).json();
        listed.push(page["files"][0]["path"].as_str().unwrap().to_owned());
        let Some(next) = page["next"].as_str() else { break };
        after = next.to_owned();
    }
    assert_eq!(listed, paths(&node, "app:1"));
    let page = node.client().get("/files/app:1?path=/link").send().await.expect(200);
    assert!(String::from_utf8_lossy(&page.body).contains("<pre>hello\n</pre>"));
}

#[tokio::test]
async fn a_zstd_frame_that_is_too_long_for_a_span_is_unpacked() {
    let (node, zeros) = (Process::start(&Options::default()), vec![0; 17 << 20]);
    let image = image_of(&[(Packing::Zstd, &[file("zeros", zeros.clone()), file("last", "end")])]);
    node.client().push_image("app", Some("1"), &image).await;
    assert_eq!(run(&node, "cat app:1 last").expect(0).stdout, "end");
    assert!(content(&node.client(), "app", "zeros").await.expect(200).body == zeros);
}

#[tokio::test]
async fn hostile_layers_are_refused_and_can_still_be_pulled() {
    let node = Process::start(&Options::default());
    let mut lying = image_of(&[(Packing::Gzip, &[file("a", "one")])]);
    let other = image_of(&[(Packing::Gzip, &[file("a", "two")])]).config;
    lying = dockless_testkit::ImageBuilder::new(0).with_layers(lying.layers).with_config(other).build();
    for (image, cause) in [
        (image_of(&[(Packing::Gzip, &[file("../outside", "")])]), "../outside"),
        (
            image_of(&[(Packing::Gzip, &[special("out", Kind::Symlink, "../.."), file("out/file", "")])]),
            "leads out of the image",
        ),
        (
            image_of(&[(Packing::Tar, &[special("shadow", Kind::HardLink, "/etc/shadow")])]),
            "not a file of the image",
        ),
        (lying, "diff ID"),
    ] {
        node.client().push_image("app", Some("1"), &image).await;
        run(&node, "files app:1").expect(1).assert_stderr(cause);
        assert_image(&node.client(), "app", "1", &image).await;
    }
}

#[tokio::test]
async fn an_index_is_built_after_a_push_changes_no_list_and_is_collected() {
    let (node, image) = (Process::start(&with(&[IN_BACKGROUND])), image(Packing::Gzip));
    let (client, indexes) = (node.client(), || find(&node.data().join("index"), "index"));
    client.push_image("app", Some("1"), &image).await;
    until("both layers are indexed", async || indexes().len() == 2).await;
    let referrers =
        client.get(&format!("/v2/app/referrers/{}", image.manifest.digest)).send().await.expect(200);
    assert_eq!(referrers.json()["manifests"], serde_json::json!([]));
    assert_eq!(client.get("/v2/app/tags/list").send().await.json()["tags"], serde_json::json!(["1"]));

    for path in indexes() {
        fs::write(path, "damaged").unwrap();
    }
    assert_eq!(run(&node, "cat app:1 link").expect(0).stdout, "hello\n");
    run(&node, &format!("rm app@{}", image.manifest.digest)).expect(0);
    run(&node, "gc --now").expect(0);
    assert_eq!(find(&node.data(), "index"), Vec::<PathBuf>::new());
}

#[tokio::test]
async fn layers_are_indexed_ahead_only_after_a_mount() {
    let small = |text: &'static str| image_of(&[(Packing::Gzip, &[file("name", text)])]);
    let node = Process::start(&Options::default());
    for name in ["browsed", "earlier"] {
        node.client().push_image(name, Some("1"), &small(name)).await;
    }
    assert_eq!(run(&node, "cat browsed:1 name").expect(0).stdout, "browsed");
    // The node looks for new images twice a second.
    let_pass(Duration::from_millis(1500)).await;
    assert_eq!(indexes(&node).await, (1, 0));

    ask_as_a_mount(&node, "browsed", &small("browsed")).await;
    until("the earlier image is indexed", async || indexes(&node).await == (2, 0)).await;
    let node = Process::start_in(node.stop().1, &Options::default());
    node.client().push_image("later", Some("1"), &small("later")).await;
    until("an image is indexed after a restart", async || indexes(&node).await == (1, 0)).await;

    let node = Process::start_in(node.stop().1, &with(&[(IN_BACKGROUND.0, "false")]));
    node.client().push_image("last", Some("1"), &small("last")).await;
    let_pass(Duration::from_millis(1500)).await;
    assert_eq!(indexes(&node).await, (0, 0));
}

#[tokio::test]
async fn a_manifest_that_only_mentions_a_layer_shows_none_of_its_files() {
    let (node, image) = (Process::start(&Options::default()), image(Packing::Gzip));
    let client = node.client();
    client.push_image("private", Some("1"), &image).await;
    content(&client, "private", "link").await.expect(200);
    client.push_blob("other", &image.config).await;
    client.push_mention("other", "1", &image.manifest).await;
    content(&client, "other", "link").await.expect(404);
    for part in ["index", "order"] {
        client.get(&format!("/v2/other/blobs/{}.{part}", image.layers[0].digest)).send().await.expect(404);
    }
}

#[tokio::test]
async fn the_trust_policy_applies_to_files_and_indexes() {
    let policy =
        format!("[{{ repositories = '**', mode = 'enforce', keys = ['{}'] }}]", key("keys/p256.pub"));
    let (node, image) = (Process::start(&with(&[("DOCKLESS_TRUST_POLICY", &policy)])), image(Packing::Gzip));
    node.client().push_image("app", Some("1"), &image).await;
    let index = format!("/v2/app/blobs/{}.index", image.layers[0].digest);
    node.client().get(&index).send().await.expect(403);
    for command in ["files app:1", "cat app:1 link", "mount app:1 /nonexistent"] {
        run(&node, command).expect(1).assert_stderr("trust policy");
    }
    run(&node, &format!("sign app:1 --key {}", key("keys/p256.key"))).expect(0);
    assert_eq!(run(&node, "cat app:1 link").expect(0).stdout, "hello\n");
    node.client().get(&index).send().await.expect(200);
}

#[tokio::test]
async fn the_soci_view_adds_one_referrer_also_to_earlier_images() {
    let (node, image) = (Process::start(&Options::default()), image(Packing::Gzip));
    node.client().push_image("app", Some("1"), &image).await;
    let node = Process::start_in(node.stop().1, &with(&[("DOCKLESS_INDEX_SOCI", "app,later")]));
    let client = node.client();
    for repository in ["without", "later"] {
        client.push_image(repository, Some("1"), &image).await;
    }
    let referrers = async |repository: &str| -> Value {
        let path = format!("/v2/{repository}/referrers/{}", image.manifest.digest);
        client.get(&path).send().await.expect(200).json()["manifests"].take()
    };
    until("the later image has an index", async || referrers("later").await[0].is_object()).await;
    assert_eq!(referrers("later").await[0]["artifactType"], "application/vnd.amazon.soci.index.v1+json");
    assert_eq!(referrers("app").await, referrers("later").await);
    assert_eq!(referrers("without").await, serde_json::json!([]));
}

#[tokio::test]
async fn a_directory_becomes_the_same_image_each_time() {
    let node = Process::start(&Options::default());
    let root = node.directory().path().join("root");
    let long = format!("{}/ä b", "d".repeat(120));
    fs::create_dir_all(root.join(&long)).unwrap();
    fs::write(root.join(&long).join("file"), "content").unwrap();
    fs::set_permissions(root.join(&long).join("file"), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(root.join(&long).join("file"), root.join("hard")).unwrap();
    symlink("/hard", root.join("soft")).unwrap();
    let commit = |tag: &str| run(&node, &format!("commit {} app:{tag} --json", root.display()));
    assert_eq!(commit("1").expect(0).json(), commit("2").expect(0).json());
    assert_eq!(run(&node, "cat app:1 soft").expect(0).stdout, "content");
    assert_eq!(run(&node, "files app:1 hard --json").json()["files"][0]["mode"], "-rwsr-x---");
    assert!(paths(&node, "app:1").contains(&format!("/{long}/file")));

    fs::write(root.join(".wh.hard"), "").unwrap();
    commit("3").expect(1).assert_stderr("means a deletion");
    run(&node, "files app:3").expect(3);
    run(&node, "commit /nonexistent app:4").expect(1).assert_stderr("cannot read `/nonexistent`");
}
