//! `dockless export --since`, and the import of its files.

use dockless_oci::{Algorithm, media_type};
use dockless_runtime::Disk as _;
use dockless_runtime::disk::{RealDisk, read_file, write_file_durable};
use dockless_testkit::command::on;
use dockless_testkit::image::random_bytes;
use dockless_testkit::layer::Packing;
use dockless_testkit::{Content, ImageBuilder, pull};

use super::{registry_with, release};

#[tokio::test]
async fn an_import_rebuilds_the_image_or_names_the_base_and_changes_nothing() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let (source, site) = (registry_with(&[&old, &new]).await, registry_with(&[]).await);
    let signature = ImageBuilder::new(5).artifact("a/signature").subject(&new.manifest).build();
    source.client().push_image("app", None, &signature).await;
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("update.tar");
    let path = archive.to_str().unwrap();
    on(&source.data(), &["export", "app:2", "--since", "app", "--to", path]).expect(2);
    on(&source.data(), &["export", "app:2", "--since", "app:9", "--to", path])
        .assert_stderr("no image `app:9`");
    let exported =
        on(&source.data(), &["export", "app:2", "--since", "app:1", "--to", path, "--json"]).expect(0).json();
    let size = new.layers[1].bytes.len();
    assert!(read_file(&RealDisk, &archive, size).unwrap().len() < size / 20);
    assert!(exported["saved_bytes"].as_u64().unwrap() > size as u64 * 9 / 10, "{exported}");

    on(&site.data(), &["import", path]).expect(1).assert_stderr("`--since app:1`");
    assert_eq!(site.client().get("/v2/_catalog").send().await.json()["repositories"], serde_json::json!([]));
    site.client().head(&format!("/v2/app/blobs/{}", new.config.digest)).send().await.expect(404);

    site.client().push_image("app", Some("1"), &old).await;
    on(&site.data(), &["import", path, "--as", "renamed"]).expect(0);
    pull(&site.client(), "renamed", "2", &new).await;
    pull(&site.client(), "renamed", signature.manifest.digest.as_str(), &signature).await;
}

#[tokio::test]
async fn a_directory_takes_a_chain_of_releases_and_an_archive_unrelated_layers() {
    let [first, second, third] = [1, 2, 3].map(|version| release(Packing::Tar, version));
    let other = Content::new(Algorithm::Sha256, media_type::OCI_LAYER, random_bytes(7, 5_000_000));
    let unrelated = ImageBuilder::new(1).with_layers(vec![third.layers[1].clone(), other]).build();
    let source = registry_with(&[&first, &second, &third, &unrelated]).await;
    let (site, folder) = (registry_with(&[&first]).await, tempfile::tempdir().unwrap());
    let [stick, archive] = ["stick", "4.tar"].map(|name| folder.path().join(name).display().to_string());
    for (image, since) in [("app:2", "app:1"), ("app:3", "app:2"), ("app:4", "app:3")] {
        on(&source.data(), &["export", image, "--since", since, "--to", &stick]).expect(0);
    }
    // Neither the same export nor one from a later image replaces the delta that the chain needs.
    for since in ["app:1", "app:3"] {
        on(&source.data(), &["export", "app:2", "--since", since, "--to", &stick]).expect(0);
        let whole = folder.path().join("stick/blobs/sha256").join(second.layers[1].digest.hex());
        assert_eq!(RealDisk.remove(&whole).is_ok(), since == "app:3");
    }
    for (image, since) in [("app:3", "app:2"), ("app:4", "app:3")] {
        on(&source.data(), &["export", image, "--since", since, "--to", &stick]).expect(0);
    }
    let file = folder.path().join("stick/deltas/sha256").join(second.layers[1].digest.hex());
    let delta = read_file(&RealDisk, &file, 100_000).unwrap();
    write_file_durable(&RealDisk, &file, &delta[..delta.len() - 1], false).unwrap();
    on(&site.data(), &["import", &stick]).expect(1).assert_stderr("the delta is damaged");
    site.client().head(&format!("/v2/app/blobs/{}", second.config.digest)).send().await.expect(404);
    write_file_durable(&RealDisk, &file, &delta, false).unwrap();
    on(&site.data(), &["import", &stick]).expect(0);
    for (tag, image) in [("2", &second), ("3", &third), ("4", &unrelated)] {
        pull(&site.client(), "app", tag, image).await;
    }

    on(&source.data(), &["export", "app:4", "--since", "app:1", "--to", &archive]).expect(0);
    let site = registry_with(&[&first]).await;
    on(&site.data(), &["import", &archive]).expect(0);
    pull(&site.client(), "app", "4", &unrelated).await;
}

#[tokio::test]
async fn a_directory_takes_a_chain_of_a_moving_tag() {
    let [first, second, third] = [1, 2, 3].map(|version| release(Packing::Tar, version));
    let (source, site) = (registry_with(&[&first]).await, registry_with(&[&first]).await);
    let folder = tempfile::tempdir().unwrap();
    let stick = folder.path().join("stick").display().to_string();
    let export = |image: &str, since: &str| {
        on(&source.data(), &["export", image, "--since", since, "--to", &stick]).expect(0);
    };
    let [one, two] = [&first, &second].map(|image| format!("app@{}", image.manifest.digest));
    for (image, since) in [(&second, &one), (&third, &two)] {
        source.client().push_image("app", Some("latest"), image).await;
        export("app:latest", since);
    }
    on(&site.data(), &["import", &stick]).expect(0);
    pull(&site.client(), "app", "latest", &third).await;

    // Exported again, an image is listed after the one that needs it.
    export(&two, &one);
    let site = registry_with(&[&first]).await;
    on(&site.data(), &["import", &stick]).expect(0);
    pull(&site.client(), "app", "latest", &third).await;
}

#[tokio::test]
async fn a_delivery_builds_on_the_previous_one_although_its_tag_has_moved() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let (source, folder) = (registry_with(&[&old]).await, tempfile::tempdir().unwrap());
    let [first, receipt] =
        ["first", "receipt.json"].map(|name| folder.path().join(name).display().to_string());
    let export =
        |since: &str, to: &str| on(&source.data(), &["export", "app:1", "--since", since, "--to", to]);
    on(&source.data(), &["export", "app:1", "--to", &first]).expect(0);
    source.client().push_image("app", Some("1"), &new).await;

    let refused = folder.path().join("refused");
    export("app:1", refused.to_str().unwrap()).expect(2).assert_stderr("with itself");
    export(&first, &first).expect(2).assert_stderr("with itself");
    export(&format!("{first}/index.json"), refused.to_str().unwrap()).expect(2).assert_stderr("the receipt");
    assert!(RealDisk.stat(&refused).is_err());

    for (number, since) in [&receipt, &first].into_iter().enumerate() {
        let (site, update) = (registry_with(&[]).await, folder.path().join(format!("{number}.tar")));
        on(&site.data(), &["import", &first, "--receipt", &receipt]).expect(0);
        export(since, update.to_str().unwrap()).expect(0);
        let size = new.layers[1].bytes.len();
        assert!(read_file(&RealDisk, &update, size).unwrap().len() < size / 20, "{since}");
        on(&site.data(), &["import", update.to_str().unwrap()]).expect(0);
        pull(&site.client(), "app", "1", &new).await;
    }
}

#[tokio::test]
async fn a_node_without_the_earlier_image_takes_it_from_the_delivery_or_writes_whole_layers() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let (earlier, source) = (registry_with(&[&old]).await, registry_with(&[&new]).await);
    let folder = tempfile::tempdir().unwrap();
    let [first, receipt] =
        ["first.tar", "receipt"].map(|name| folder.path().join(name).display().to_string());
    on(&earlier.data(), &["export", "app:1", "--to", &first]).expect(0);
    for (since, is_delta) in [(&first, true), (&receipt, false)] {
        let (site, update) = (registry_with(&[]).await, folder.path().join(format!("{is_delta}.tar")));
        on(&site.data(), &["import", &first, "--receipt", &receipt]).expect(0);
        on(&source.data(), &["export", "app:1", "--since", since, "--to", update.to_str().unwrap()])
            .expect(0);
        let size = new.layers[1].bytes.len();
        assert_eq!(read_file(&RealDisk, &update, size * 2).unwrap().len() < size / 20, is_delta);
        on(&site.data(), &["import", update.to_str().unwrap()]).expect(0);
        pull(&site.client(), "app", "1", &new).await;
    }
}
