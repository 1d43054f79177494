//! Commands that query and change a running node.

use dockless_oci::Digest;
use dockless_oci::digest::Algorithm;
use dockless_runtime::Runtime;
use dockless_testkit::command::{on, run};
use dockless_testkit::process::Options;
use dockless_testkit::{Content, Image, ImageBuilder, Process};

/// A node with an image in `team/web` that has two tags and a signature.
async fn furnished() -> (Process, Image, Image) {
    let node = Process::start(&Options::default());
    let image = ImageBuilder::new(1).layers(2, 100_000).build();
    let signature = ImageBuilder::new(2).artifact("application/x.signature").subject(&image.manifest).build();
    let client = node.client();
    client.push_image("team/web", Some("v1"), &image).await;
    let _ = client.push_manifest("team/web", "v2", &image.manifest).await;
    client.push_image("team/web", None, &signature).await;
    client.push_image("you/app", Some("1"), &ImageBuilder::new(3).build()).await;
    (node, image, signature)
}

#[tokio::test]
async fn repositories_and_tags_are_listed_for_people_and_machines() {
    let (node, image, _) = furnished().await;
    let listed = on(&node.data(), &["ls"]).expect(0).stdout;
    let lines: Vec<Vec<&str>> = listed.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0], ["REPOSITORY", "TAGS", "MANIFESTS", "BLOBS", "SIZE"]);
    assert_eq!(lines[1][..4], ["team/web", "2", "2", "5"]);
    assert_eq!((lines[1][5], lines[2][0], lines.len()), ("KiB", "you/app", 3));

    let listed = on(&node.data(), &["ls", "you/", "--json"]).expect(0).json();
    assert_eq!(listed["repositories"].as_array().unwrap().len(), 1);
    assert_eq!(listed["repositories"][0]["name"], "you/app");

    let address = node.address();
    let tags = on(&node.data(), &["tags", &format!("{address}/team/web")]).expect(0).stdout;
    let lines: Vec<Vec<&str>> = tags.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0], ["TAG", "PUSHED", "SIZE", "DIGEST"]);
    let [tag, date, _time, size, unit, digest] = lines[2][..] else { panic!("{tags}") };
    assert_eq!((tag, size, unit, digest), ("v2", "196", "KiB", image.manifest.digest.as_str()));
    assert!(date.starts_with("20") && date.len() == 10, "{tags}");
    let tags = on(&node.data(), &["tags", "team/web", "--json"]).expect(0).json();
    assert_eq!(tags["tags"][1]["digest"], image.manifest.digest.as_str());
    let bytes: u64 = image.blobs().chain([&image.manifest]).map(|part| part.bytes.len() as u64).sum();
    assert_eq!(tags["tags"][1]["size"], bytes);
    let pushed = std::time::Duration::from_millis(tags["tags"][1]["pushed_ms"].as_u64().unwrap());
    let now = std::time::Duration::from_millis(Runtime::real().clock.unix_ms());
    assert!(now.saturating_sub(pushed) < std::time::Duration::from_secs(3600), "{tags}");
}

#[tokio::test]
async fn an_unknown_prefix_differs_from_an_empty_node() {
    let node = Process::start(&Options::default());
    on(&node.data(), &["ls", "zzz"]).expect(0).assert_stderr("no repositories yet");
    node.client().push_image("you/app", Some("1"), &ImageBuilder::new(3).build()).await;
    on(&node.data(), &["ls", "zzz"]).expect(0).assert_stderr("none begins with zzz");
    let named = format!("{}/you", node.address());
    assert!(on(&node.data(), &["ls", &named]).expect(0).stdout.contains("you/app"));
}

#[tokio::test]
async fn errors_for_unknown_names_list_similar_ones() {
    let (node, ..) = furnished().await;
    let data = node.data();
    for arguments in [&["inspect", "team/web"][..], &["inspect", "team/web:9"], &["tag", "team/web:9", "x"]] {
        on(&data, arguments).expect(3).assert_stderr("its tags are v1, v2");
    }
    on(&data, &["inspect", "you/app"]).expect(3).assert_stderr("write `you/app:1`");
    on(&data, &["inspect", "team/wep"]).expect(3).assert_stderr("did you mean `team/web`?");
    on(&data, &["tags", "nobody"]).expect(3).assert_stderr("`dockless ls` lists");
}

#[tokio::test]
async fn an_index_is_shown_with_platforms_and_sizes() {
    let node = Process::start(&Options::default());
    let client = node.client();
    let images = [ImageBuilder::new(1).layers(2, 100_000).build(), ImageBuilder::new(2).build()];
    let platforms = [
        serde_json::json!({ "os": "linux", "architecture": "amd64" }),
        serde_json::json!({ "os": "linux", "architecture": "arm", "variant": "v7" }),
    ];
    let mut manifests = Vec::new();
    for (image, platform) in images.iter().zip(platforms) {
        client.push_image("app", None, image).await;
        let mut descriptor = image.manifest.descriptor();
        descriptor["platform"] = platform;
        manifests.push(descriptor);
    }
    let media_type = "application/vnd.oci.image.index.v1+json";
    let index = serde_json::json!({ "schemaVersion": 2, "mediaType": media_type, "manifests": manifests });
    let index = Content::json(Algorithm::Sha256, media_type, &index);
    let _ = client.push_manifest("app", "latest", &index).await;
    let shown = on(&node.data(), &["inspect", "app"]).expect(0).stdout;
    let lines: Vec<Vec<&str>> = shown.lines().map(|line| line.split_whitespace().collect()).collect();
    for expected in [
        ["linux/amd64", "196", "KiB", images[0].manifest.digest.as_str()],
        ["linux/arm/v7", "1.59", "KiB", images[1].manifest.digest.as_str()],
    ] {
        assert!(lines.iter().any(|line| line == &expected), "{expected:?} is not in:\n{shown}");
    }
    let size =
        |image: &Image| image.blobs().chain([&image.manifest]).map(|part| part.bytes.len()).sum::<usize>();
    let tags = on(&node.data(), &["tags", "app", "--json"]).expect(0).json();
    assert_eq!(tags["tags"][0]["size"], size(&images[0]) + size(&images[1]) + index.bytes.len());
}

#[tokio::test]
async fn an_image_is_tagged_in_another_repository() {
    let (node, image, _) = furnished().await;
    let (data, client) = (node.data(), node.client());
    let named =
        on(&data, &["tag", "team/web:v1", "team/web:v3", "production/web:1", "copy/web"]).expect(0).stdout;
    let digest = &image.manifest.digest;
    assert_eq!(
        named,
        format!("team/web:v3 is {digest}\nproduction/web:1 is {digest}\ncopy/web:latest is {digest}\n")
    );
    let _ = client.get("/v2/team/web/manifests/v3").send().await.expect(200);
    let _ = on(&data, &["rm", &format!("team/web@{digest}")]).expect(0);
    for name in ["production/web/manifests/1", "copy/web/manifests/latest"] {
        let manifest = client.get(&format!("/v2/{name}")).send().await.expect(200);
        assert_eq!(manifest.body, image.manifest.bytes);
    }
    for blob in image.blobs() {
        let read = client.get(&format!("/v2/production/web/blobs/{}", blob.digest)).send().await.expect(200);
        assert_eq!(read.body, blob.bytes);
    }
    let set = on(&data, &["tag", "copy/web:latest", "x", "you/app:2", "--json"]).expect(0).json();
    assert_eq!((&set["tags"], &set["names"][1]), (&serde_json::json!(["x"]), &"you/app:2".into()));
}

#[tokio::test]
async fn an_error_does_not_prevent_other_removals() {
    let (node, ..) = furnished().await;
    let data = node.data();
    let removed = on(&data, &["rm", "team/web:v1", "missing:1", "team/web:v2"]).expect(1);
    assert_eq!(removed.stdout, "removed team/web:v1\nremoved team/web:v2\n");
    removed.assert_stderr("error: missing:1: there is no repository `missing`");
    removed.assert_stderr("1 of 3 were not removed");
    let removed = on(&data, &["rm", "you/app:9", "you/app:1", "--json"]).expect(1).json();
    assert_eq!(
        (&removed["removed"], &removed["failed"][0]["target"]),
        (&serde_json::json!(["you/app:1"]), &"you/app:9".into())
    );
    on(&data, &["rm", "missing:1", "missing:2"]).expect(3).assert_stderr("2 of 2");
    let _ = on(&data, &["rm", "missing:1", "missing:2", "--ignore-missing"]).expect(0);
}

#[tokio::test]
async fn all_pages_of_a_list_are_read() {
    let node = Process::start(&Options::default());
    let image = ImageBuilder::new(1).build();
    let client = node.client();
    client.push_image("many", Some("first"), &image).await;
    for hundred in 0..22 {
        let tags: Vec<_> = (0..50).map(|unit| format!("tag=t{:04}", hundred * 50 + unit)).collect();
        let target = format!("/v2/many/manifests/{}?{}", image.manifest.digest, tags.join("&"));
        let put = client.put(&target).header("content-type", &image.manifest.media_type);
        let _ = put.body(image.manifest.bytes.clone()).send().await.expect(201);
    }
    let tags = on(&node.data(), &["tags", "many", "--json"]).expect(0).json();
    let tags = tags["tags"].as_array().unwrap().clone();
    assert_eq!((tags.len(), tags[1100]["tag"].as_str()), (1101, Some("t1099")));
}

#[tokio::test]
async fn a_manifest_is_shown_with_references_and_referrers() {
    let (node, image, signature) = furnished().await;
    let shown = on(&node.data(), &["inspect", "team/web:v1"]).expect(0).stdout;
    for expected in [image.manifest.digest.as_str(), "v1, v2", signature.manifest.digest.as_str()] {
        assert!(shown.contains(expected), "{expected} is not in:\n{shown}");
    }
    let by_digest = format!("team/web@{}", signature.manifest.digest);
    let shown = on(&node.data(), &["inspect", &by_digest, "--json"]).expect(0).json();
    assert_eq!(shown["subject"], image.manifest.digest.as_str());
    assert_eq!(shown["artifact_type"], "application/x.signature");
    on(&node.data(), &["inspect", "team/web"]).expect(3).assert_stderr("error: ");
}

#[tokio::test]
async fn tags_are_set_and_removed() {
    let (node, image, _) = furnished().await;
    let data = node.data();
    let _ = on(&data, &["tag", "team/web:v1", "latest", "stable"]).expect(0);
    let digest = format!("team/web@{}", image.manifest.digest);
    let set = on(&data, &["tag", &digest, "again", "--json"]).expect(0).json();
    assert_eq!(set["digest"], image.manifest.digest.as_str());
    let client = node.client();
    let _ = client.get("/v2/team/web/manifests/stable").send().await.expect(200);

    assert_eq!(on(&data, &["rm", "team/web:stable"]).expect(0).stdout, "removed team/web:stable\n");
    client.get("/v2/team/web/manifests/stable").send().await.expect_error(404, "MANIFEST_UNKNOWN");
    on(&data, &["rm", "team/web:stable"]).expect(3).assert_stderr("team/web:stable");
    let _ = on(&data, &["rm", "team/web:stable", "--ignore-missing"]).expect(0);
    on(&data, &["tag", "team/web:nope", "x"]).expect(3).assert_stderr("error: ");
}

#[tokio::test]
async fn removing_a_manifest_removes_its_tags_and_unused_blobs() {
    let (node, image, _) = furnished().await;
    let data = node.data();
    let blob = format!("team/web@{}", image.layers[0].digest);
    on(&data, &["rm", "--blob", &blob]).expect(1).assert_stderr(image.manifest.digest.as_str());
    let removed =
        on(&data, &["rm", &format!("team/web@{}", image.manifest.digest), "--json"]).expect(0).json();
    assert_eq!(removed["removed"].as_array().unwrap().len(), 1);
    assert_eq!(on(&data, &["tags", "team/web"]).expect(0).stdout.lines().count(), 1, "only the header line");
    let _ = on(&data, &["rm", "--blob", &blob]).expect(0);
    let path = format!("/v2/team/web/blobs/{}", image.layers[0].digest);
    node.client().get(&path).send().await.expect_error(404, "BLOB_UNKNOWN");
}

#[tokio::test]
async fn the_total_usage_counts_shared_content_once() {
    let (node, image, _) = furnished().await;
    node.client().push_image("copy", Some("1"), &image).await;
    let usage = on(&node.data(), &["du", "--json"]).expect(0).json();
    let repositories = usage["repositories"].as_array().unwrap();
    let sum: u64 = repositories.iter().map(|repository| repository["bytes"].as_u64().unwrap()).sum();
    let image_bytes: u64 = image.blobs().chain([&image.manifest]).map(|part| part.bytes.len() as u64).sum();
    assert_eq!(usage["total"]["bytes"].as_u64().unwrap() + image_bytes, sum);
    let shown = on(&node.data(), &["du"]).expect(0).stdout;
    assert!(shown.lines().nth(1).unwrap().ends_with("team/web"), "{shown}");
    assert!(on(&node.data(), &["du", "copy"]).expect(0).stdout.ends_with(" in 3 blobs, 1 manifest, 1 tag\n"));
}

#[tokio::test]
async fn status_shows_the_state_of_a_node() {
    let node = Process::start(&Options::default());
    let status = on(&node.data(), &["status", "--json"]).expect(0).json();
    assert_eq!((status["ready"].as_bool(), status["login"].as_bool()), (Some(true), Some(false)));
    assert_eq!(status["data"], node.data().to_str().unwrap());
    assert_eq!(status["listeners"][0], format!("http://{}", node.address()));
    let shown = on(&node.data(), &["status"]).expect(0).stdout;
    assert!(shown.contains(status["trust"]["fingerprint"].as_str().unwrap()), "{shown}");
    assert_eq!(on(&node.data(), &["healthcheck"]).expect(0).stdout, "healthy\n");
    assert_eq!(on(&node.data(), &["healthcheck", "--ready"]).expect(0).stdout, "ready\n");
    assert_eq!(on(&node.data(), &["healthcheck", "--json"]).expect(0).json()["healthy"], true);
}

#[tokio::test]
async fn without_a_node_all_commands_explain_how_to_start_one() {
    let node = Process::start(&Options::default());
    let data = node.data();
    let (_, _directory) = node.stop();
    let digest = Digest::sha256(b"").to_string();
    let table: [&[&str]; 10] = [
        &["ls"],
        &["tags", "a"],
        &["inspect", "a"],
        &["tag", "a:b", "c"],
        &["rm", &format!("a@{digest}")],
        &["du"],
        &["engines"],
        &["pulls"],
        &["status"],
        &["healthcheck"],
    ];
    for arguments in table {
        on(&data, arguments).expect(4).assert_stderr("dockless serve --data");
    }
}

#[test]
fn some_commands_run_without_a_node() {
    assert_eq!(run(&["version", "--json"]).expect(0).json()["version"], env!("CARGO_PKG_VERSION"));
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = run(&["completion", shell]).expect(0).stdout;
        assert!(script.contains("healthcheck"), "{shell}");
        let answer = run(&["completion", shell, "--json"]).expect(0).json();
        assert_eq!((&answer["shell"], &answer["script"]), (&shell.into(), &script.into()));
    }
    assert!(run(&["reference", "man"]).expect(0).stdout.contains(".SH SYNOPSIS"));
    assert!(run(&["reference", "man", "serve"]).expect(0).stdout.contains(".TH dockless-serve 1"));
    run(&["reference", "man", "sevre"]).expect(2).assert_stderr("no command `sevre`");
    let help = run(&["--help"]).expect(0).stdout;
    let all = run(&["help", "all"]).expect(0).stdout;
    assert!(help.contains("dockless help all") && !help.contains("fsck"), "{help}");
    assert!(all.contains("Exit codes:") && all.contains("\n  fsck "), "{all}");
    assert_eq!(run(&["help"]).expect(0).stdout, help);
    assert_eq!(run(&["help", "serve"]).expect(0).stdout, run(&["serve", "--help"]).expect(0).stdout);
}

#[test]
fn usage_errors_and_failures_have_different_exit_codes() {
    run(&["sevre"]).expect(2).assert_stderr("serve");
    run(&["rm", "--blob", "team/web"]).expect(2).assert_stderr("team/web@DIGEST");
    run(&["rm", "--blob", "team/web:v1"]).expect(2).assert_stderr("REPOSITORY@DIGEST");
    run(&["tag", "team/web", "x"]).expect(2).assert_stderr("team/web:TAG");
    run(&["inspect", "Team/Web"]).expect(2).assert_stderr("Team/Web");
}
