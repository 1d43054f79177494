//! Images transferred in files: `export` on one node, `import` on another.
#![expect(clippy::disallowed_methods, reason = "reads and writes files of another machine")]

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dockless_oci::Digest;
use dockless_testkit::command::{on, run};
use dockless_testkit::process::Options;
use dockless_testkit::{Content, Image, ImageBuilder, Process, pull};
use serde_json::json;

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// A node with an image and its signature.
async fn source() -> (Process, Image, Image) {
    let node = Process::start(&Options::default());
    let image = ImageBuilder::new(1).layers(2, 100_000).build();
    let signature = ImageBuilder::new(2).artifact("application/x.signature").subject(&image.manifest).build();
    node.client().push_image("you/app", Some("1"), &image).await;
    node.client().push_image("you/app", None, &signature).await;
    (node, image, signature)
}

#[tokio::test]
async fn images_and_signatures_are_exported_and_imported() {
    let (node, image, signature) = source().await;
    let directory = tempfile::tempdir().unwrap();
    for name in ["stick/images", "images.tar"] {
        let path = directory.path().join(name);
        let said = on(&node.data(), &["export", "you/app", "--to", text(&path)]).expect(0).stdout;
        assert!(said.starts_with("exported you/app:1\n"), "{said}");
        let there = Process::start(&Options::default());
        let imported = on(&there.data(), &["import", text(&path), "--json"]).expect(0).json();
        assert_eq!(imported["images"][0]["image"], "you/app:1");
        assert_eq!(imported["images"][0]["digest"], image.manifest.digest.as_str());
        let client = there.client();
        assert_eq!(client.get("/v2/you/app/manifests/1").send().await.expect(200).body, image.manifest.bytes);
        for blob in image.blobs().chain(signature.blobs()) {
            let target = format!("/v2/you/app/blobs/{}", blob.digest);
            assert_eq!(client.get(&target).send().await.expect(200).body, blob.bytes);
        }
        let referrers = format!("/v2/you/app/referrers/{}", image.manifest.digest);
        let referrers = client.get(&referrers).send().await.expect(200).json();
        assert_eq!(referrers["manifests"][0]["digest"], signature.manifest.digest.as_str());
        // A second import copies nothing.
        let again = on(&there.data(), &["import", text(&path), "--json"]).expect(0).json();
        assert_eq!(again["copied_bytes"], 0);
    }
}

#[tokio::test]
async fn an_archive_names_no_signature_for_engines() {
    let (node, image, signature) = source().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("images.tar");
    on(&node.data(), &["export", "you/app", "--to", text(&path)]).expect(0);
    tar::Archive::new(fs::File::open(&path).unwrap()).unpack(directory.path()).unwrap();
    let index: serde_json::Value =
        serde_json::from_slice(&fs::read(directory.path().join("index.json")).unwrap()).unwrap();
    let entry = &index["manifests"][1];
    assert_eq!(entry["digest"], signature.manifest.digest.as_str());
    assert_eq!(entry["annotations"]["io.containerd.manifest.subject"], image.manifest.digest.as_str());
    assert_eq!(entry["annotations"].get("org.opencontainers.image.ref.name"), None);
}

/// `docker save --platform` lists the attestation and its signature beside the image, without names.
#[tokio::test]
async fn unnamed_attestations_of_docker_are_imported_with_their_image() {
    let [image, attestation] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    let signature =
        ImageBuilder::new(3).artifact("application/x.signature").subject(&attestation.manifest).build();
    let directory = tempfile::tempdir().unwrap();
    let mut entries = Vec::new();
    for (part, key, value) in [
        (&signature, "io.containerd.manifest.subject", attestation.manifest.digest.as_str()),
        (&image, "io.containerd.image.name", "docker.io/you/app:1"),
        (&attestation, "io.containerd.manifest.subject", image.manifest.digest.as_str()),
    ] {
        for content in part.blobs().chain([&part.manifest]) {
            let path = directory.path().join(dockless_oci::layout::blob_path(&content.digest));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, &content.bytes).unwrap();
        }
        let mut entry = part.manifest.descriptor();
        entry["annotations"] = json!({ key: value });
        entries.push(entry);
    }
    let index = json!({ "schemaVersion": 2, "manifests": entries });
    fs::write(directory.path().join("index.json"), index.to_string()).unwrap();
    fs::write(directory.path().join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();

    let node = Process::start(&Options::default());
    for (name, flags) in [("you/app", &[][..]), ("other", &["--as", "other:1"])] {
        on(&node.data(), &[&["import", text(directory.path())], flags].concat()).expect(0);
        pull(&node.client(), name, "1", &image).await;
        for part in [&attestation, &signature] {
            pull(&node.client(), name, part.manifest.digest.as_str(), part).await;
        }
    }
}

#[tokio::test]
async fn exporting_to_a_directory_adds_only_missing_content() {
    let (node, ..) = source().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("images");
    let export = || on(&node.data(), &["export", "--all", "--json", "--to", text(&path)]).expect(0).json();
    assert!(export()["copied_bytes"].as_u64().unwrap() > 200_000);
    node.client().push_image("you/db", Some("2"), &ImageBuilder::new(3).layers(1, 5_000).build()).await;
    let second = export()["copied_bytes"].as_u64().unwrap();
    assert!((5_000..10_000).contains(&second), "{second}");
    let there = Process::start(&Options::default());
    on(&there.data(), &["import", text(&path)]).expect(0);
    assert_eq!(
        there.client().get("/v2/_catalog").send().await.json()["repositories"].as_array().unwrap().len(),
        2
    );
}

#[tokio::test]
async fn invalid_files_are_rejected_with_the_reason() {
    let (node, image, _) = source().await;
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    on(&node.data(), &["export", "you/app:1", "--to", text(&path("images"))]).expect(0);
    on(&node.data(), &["export", "you/app:1", "--to", text(&path("images.tar"))]).expect(0);
    let there = Process::start(&Options::default());
    let import = |path: &Path| on(&there.data(), &["import", text(path)]).expect(1);

    let whole = fs::read(path("images.tar")).unwrap();
    fs::write(path("cut.tar"), &whole[..whole.len() / 2]).unwrap();
    import(&path("cut.tar")).assert_stderr("is truncated");
    fs::write(path("packed.tar"), [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0]).unwrap();
    import(&path("packed.tar")).assert_stderr("truncated or damaged");
    fs::write(path("text.tar"), "no archive ".repeat(100)).unwrap();
    import(&path("text.tar")).assert_stderr("is not a tar archive");
    import(directory.path()).assert_stderr("contains no images");
    import(&path("nowhere")).assert_stderr("No such file");

    let layer = image.layers[0].digest.hex();
    let blob = path("images").join("blobs/sha256").join(layer);
    let bytes = fs::read(&blob).unwrap();
    fs::write(&blob, vec![7; bytes.len()]).unwrap();
    import(&path("images")).assert_stderr("digest");
    fs::write(&blob, &bytes[1..]).unwrap();
    import(&path("images")).assert_stderr("missing or not whole");
    there.client().get("/v2/you/app/manifests/1").send().await.expect(404);
}

#[tokio::test]
async fn an_image_without_a_name_gets_the_given_one() {
    let (node, image, _) = source().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("images");
    on(&node.data(), &["export", "you/app:1", "--to", text(&path)]).expect(0);
    let index = format!(
        r#"{{"schemaVersion":2,"manifests":[{{"mediaType":"{}","digest":"{}","size":{}}}]}}"#,
        image.manifest.media_type,
        image.manifest.digest,
        image.manifest.bytes.len()
    );
    fs::write(path.join("index.json"), index).unwrap();
    on(&node.data(), &["import", text(&path)]).expect(2).assert_stderr("--as REPOSITORY:TAG");
    on(&node.data(), &["import", text(&path), "--as", "other/app:2"]).expect(0);
    assert_eq!(
        node.client().get("/v2/other/app/manifests/2").send().await.expect(200).body,
        image.manifest.bytes
    );
}

/// Writes a file in the storage layout of CNCF distribution.
fn write(root: &Path, name: &str, bytes: &[u8]) {
    let path = root.join("docker/registry/v2").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

fn write_blob(root: &Path, blob: &Content) {
    let hex = blob.digest.hex();
    write(root, &format!("blobs/sha256/{}/{hex}/data", &hex[..2]), &blob.bytes);
}

#[tokio::test]
async fn the_storage_of_another_registry_is_imported() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("registry");
    let (tagged, untagged) = (ImageBuilder::new(1).layers(2, 9_000).build(), ImageBuilder::new(2).build());
    let gone = Digest::sha256(b"deleted");
    for image in [&tagged, &untagged] {
        image.blobs().chain([&image.manifest]).for_each(|blob| write_blob(&root, blob));
        let revision =
            format!("repositories/team/web/_manifests/revisions/sha256/{}/link", image.manifest.digest.hex());
        write(&root, &revision, image.manifest.digest.as_str().as_bytes());
    }
    fs::create_dir_all(
        root.join("docker/registry/v2/repositories/team/web/_manifests/revisions/sha256").join(gone.hex()),
    )
    .unwrap();
    let tag = "repositories/team/web/_manifests/tags/v1/current/link";
    write(&root, tag, tagged.manifest.digest.as_str().as_bytes());

    // `serve` does not use it as an empty data directory.
    let refused = run(&["serve", "--listen", "127.0.0.1:0", "--data", text(&root)]).expect(1);
    refused.assert_stderr("dockless import");
    assert!(!root.join("format").exists());

    // On the same file system, files are linked instead of copied, and the other registry keeps its files.
    let node =
        Process::start_in(Arc::new(tempfile::tempdir_in(directory.path()).unwrap()), &Options::default());
    let imported = on(&node.data(), &["import", text(&root), "--json"]).expect(0).json();
    let blobs = tagged.blobs().chain(untagged.blobs()).count();
    assert_eq!((&imported["copied_blobs"], &imported["shared_blobs"]), (&0.into(), &blobs.into()));
    let layer = &tagged.layers[0];
    let hex = layer.digest.hex();
    let theirs = root.join(format!("docker/registry/v2/blobs/sha256/{}/{hex}/data", &hex[..2]));
    let ours = node.data().join(format!("store/blobs/sha256/{}/{hex}", &hex[..2]));
    let inode = |path: &Path| fs::metadata(path).unwrap().ino();
    assert_eq!(inode(&ours), inode(&theirs));
    on(&node.data(), &["rm", "team/web"]).expect(0);
    on(&node.data(), &["gc", "--now"]).expect(0);
    assert!(!ours.exists() && fs::read(&theirs).unwrap() == layer.bytes);

    let copied = on(&node.data(), &["import", text(&root), "--copy", "--json"]).expect(0).json();
    assert_eq!((&copied["copied_blobs"], &copied["shared_blobs"]), (&blobs.into(), &0.into()));
    assert_ne!(inode(&ours), inode(&theirs));
    on(&node.data(), &["rm", "team/web"]).expect(0);
    on(&node.data(), &["gc", "--now"]).expect(0);

    // A damaged file is rejected and left unchanged.
    fs::write(&theirs, vec![0; layer.bytes.len()]).unwrap();
    on(&node.data(), &["import", text(&root)]).expect(1).assert_stderr("digest");
    fs::write(&theirs, &layer.bytes).unwrap();
    on(&node.data(), &["import", text(&root)]).expect(0);
    fs::remove_dir_all(&root).unwrap();
    let client = node.client();
    let blob = client.get(&format!("/v2/team/web/blobs/{}", layer.digest)).send().await.expect(200);
    assert!(blob.body == layer.bytes);
    assert_eq!(client.get("/v2/team/web/manifests/v1").send().await.expect(200).body, tagged.manifest.bytes);
    client.get(&format!("/v2/team/web/manifests/{}", untagged.manifest.digest)).send().await.expect(200);
}

#[tokio::test]
async fn the_storage_of_distribd_is_imported_with_the_names_of_its_export() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("distribd");
    let (tagged, untagged) = (ImageBuilder::new(1).layers(2, 9_000).build(), ImageBuilder::new(2).build());
    let store = |kind: &str, content: &Content| {
        let hex = content.digest.hex();
        let path = root.join(kind).join(&hex[..2]).join(&hex[2..4]).join(&hex[4..6]).join(&hex[6..]);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, &content.bytes).unwrap();
    };
    let about = json!({
        "repositories": ["team/web"], "locations": [1], "size": 9, "content_type": null, "dependencies": null,
        "created": "2022-07-11T13:51:00.759548Z", "updated": "2022-07-11T13:51:00.759548Z",
    });
    for image in [&tagged, &untagged] {
        image.blobs().for_each(|blob| store("blobs", blob));
        store("manifests", &image.manifest);
    }
    let manifests = json!({
        tagged.manifest.digest.as_str(): about, untagged.manifest.digest.as_str(): about,
    });
    let tags = json!({ "team/web": { "v1": tagged.manifest.digest.as_str() } });
    let export = directory.path().join("export.json");
    fs::write(&export, json!({ "blobs": {}, "manifests": manifests, "tags": tags }).to_string()).unwrap();

    let node = Process::start(&Options::default());
    on(&node.data(), &["import", text(&root)]).expect(2).assert_stderr("distribd export");
    on(&node.data(), &["import", text(directory.path()), "--names", text(&export)])
        .expect(2)
        .assert_stderr("is not the storage of distribd");
    let broken = directory.path().join("broken.json");
    fs::write(&broken, "exported\n{}").unwrap();
    let refused = on(&node.data(), &["import", text(&root), "--names", text(&broken)]).expect(1);
    refused.assert_stderr("without other lines");
    on(&node.data(), &["import", text(&root), "--names", text(&export)]).expect(0);
    let client = node.client();
    assert_eq!(client.get("/v2/team/web/manifests/v1").send().await.expect(200).body, tagged.manifest.bytes);
    client.get(&format!("/v2/team/web/manifests/{}", untagged.manifest.digest)).send().await.expect(200);
    for blob in tagged.blobs().chain(untagged.blobs()) {
        let found = client.get(&format!("/v2/team/web/blobs/{}", blob.digest)).send().await.expect(200);
        assert!(found.body == blob.bytes);
    }
}

/// Writes a tagged image in the storage layout of CNCF distribution.
fn write_image(root: &Path, repository: &str, tag: &str, image: &Image, pushed_ms: u64) {
    image.blobs().chain([&image.manifest]).for_each(|blob| write_blob(root, blob));
    let link = format!("repositories/{repository}/_manifests/tags/{tag}/current/link");
    write(root, &link, image.manifest.digest.as_str().as_bytes());
    let file = fs::File::open(root.join("docker/registry/v2").join(link)).unwrap();
    file.set_modified(UNIX_EPOCH + Duration::from_millis(pushed_ms)).unwrap();
}

#[tokio::test]
async fn odd_images_are_named_and_the_others_imported() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let [empty, rotten, sound] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let old = ImageBuilder::new(4).member("schemaVersion", 1.into()).build();
    for (name, image) in
        [("empty", &empty), ("old", &old), ("rotten", &rotten), ("Upper", &sound), ("z", &sound)]
    {
        write_image(root, name, "1", image, 1);
    }
    write_blob(root, &Content { bytes: "".into(), ..empty.manifest });
    write_blob(root, &Content { bytes: vec![7; 1024].into(), ..rotten.layers[0].clone() });
    write(root, "repositories/z/_manifests/tags/0/current/link", b"");
    let node = Process::start(&Options::default());
    let report = on(&node.data(), &["import", text(root), "--json"]).expect(1).json();
    let mut named: Vec<_> =
        report["left_out"].as_array().unwrap().iter().map(|one| one["image"].as_str().unwrap()).collect();
    named.sort_unstable();
    assert_eq!(named, ["Upper", "empty:1", "old:1", "rotten:1", "z:0"]);
    pull(&node.client(), "z", "1", &sound).await;
}

#[tokio::test]
async fn push_times_and_signature_tags_survive_import_and_export() {
    const PUSHED_MS: u64 = 1_600_000_000_000;
    let directory = tempfile::tempdir().unwrap();
    let (root, layout) = (directory.path().join("registry"), directory.path().join("layout"));
    let [older, newer, signature] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let signed = format!("sha256-{}.sig", newer.manifest.digest.hex());
    write_image(&root, "app", "build-9", &older, PUSHED_MS - 1_000);
    write_image(&root, "app", "build-10", &newer, PUSHED_MS);
    write_image(&root, "app", &signed, &signature, PUSHED_MS + 1_000);
    let node = Process::start(&Options::default());
    on(&node.data(), &["import", text(&root)]).expect(0);
    let node = Process::start_in(node.kill(), &Options::default());
    let pruned = on(&node.data(), &["prune", "app", "--keep", "1", "--json"]).expect(0).json();
    assert_eq!(pruned["removed"], json!(["build-9"]));

    on(&node.data(), &["export", "app:build-10", "--to", text(&layout)]).expect(0);
    on(&node.data(), &["import", text(&layout), "--as", "copy:1"]).expect(0);
    pull(&node.client(), "copy", &signed, &signature).await;
    let tags = node.client().get("/api/v1/repositories/copy/tags").send().await.expect(200).json();
    assert_eq!(tags["tags"][0]["pushed_ms"], PUSHED_MS);
    node.client().put_manifest("copy", "2?pushed_ms=soon", &newer.manifest).await.expect(400);
}
