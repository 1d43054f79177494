//! What each registry of a fixture has. The archives depend on it, so it can only grow for new releases.

use dockless_oci::Algorithm;
use dockless_testkit::image::index;
use dockless_testkit::{Client, Image, ImageBuilder, Machine, pull};
use serde_json::{Value, json};

pub(super) const APP: &str = "team/app";
const BASE: &str = "other/base";
pub(super) const USER: &str = "alice";
pub(super) const OBJECT_PATH: &str = "/files/notes/today.txt";
pub(super) const OBJECT: &[u8] = b"an object";
pub(super) const SETTINGS: &str = "[[tags.immutable]]\nrepositories = 'team/**'\ntags = 'v*'\n";

pub(super) struct Content {
    /// Its layer is large enough to travel in pieces.
    pub(super) latest: Image,
    /// It has lost the tag `latest`.
    earlier: Image,
    /// It was pushed by its digest.
    pinned: Image,
    /// Its tag `v1` is immutable.
    release: Image,
    referrer: Image,
    platforms: [Image; 2],
    index: dockless_testkit::Content,
    base: Image,
    /// It was deleted by its digest.
    deleted: Image,
}

impl Content {
    pub(super) fn new() -> Self {
        let image = |seed| ImageBuilder::new(seed).layers(1, 200).build();
        let release = image(4);
        let referrer = ImageBuilder::new(5).layers(1, 200).artifact("application/vnd.example.note");
        let platforms = [image(6), image(7)];
        Self {
            latest: ImageBuilder::new(1).layers(1, 70_000).build(),
            earlier: image(2),
            pinned: image(3),
            referrer: referrer.subject(&release.manifest).build(),
            release,
            index: index(Algorithm::Sha256, &[&platforms[0].manifest, &platforms[1].manifest], &json!({})),
            platforms,
            base: image(8),
            deleted: image(9),
        }
    }

    pub(super) async fn push(&self, client: &Client) {
        let tagged = [("latest", &self.earlier), ("latest", &self.latest), ("v1", &self.release)];
        for (tag, image) in tagged.into_iter().chain([("deleted", &self.deleted), ("removed", &self.release)])
        {
            client.push_with_retries(APP, tag, image).await;
        }
        for image in self.platforms.iter().chain([&self.pinned, &self.referrer]) {
            client.push_image(APP, None, image).await;
        }
        client.push_manifest(APP, "multi", &self.index).await;
        client.push_image(BASE, Some("2"), &self.base).await;
        for name in [self.deleted.manifest.digest.as_str(), "removed"] {
            client.delete(&format!("/v2/{APP}/manifests/{name}")).send().await.expect(202);
        }
    }

    /// Compares what an export has: the tags, with their platforms and referrers.
    pub(super) async fn check_tagged(&self, client: &Client) {
        pull(client, APP, "latest", &self.latest).await;
        pull(client, APP, "v1", &self.release).await;
        pull(client, BASE, "2", &self.base).await;
        let index = client.get(&format!("/v2/{APP}/manifests/multi")).send().await.expect(200);
        assert_eq!(index.body, self.index.bytes);
        for image in self.platforms.iter().chain([&self.referrer]) {
            pull(client, APP, image.manifest.digest.as_str(), image).await;
        }
        let list = async |target: &str| client.get(target).send().await.expect(200).json();
        assert_eq!(list(&format!("/v2/{APP}/tags/list")).await["tags"], json!(["latest", "multi", "v1"]));
        assert_eq!(list(&format!("/v2/{BASE}/tags/list")).await["tags"], json!(["2"]));
        let referrers = list(&format!("/v2/{APP}/referrers/{}", self.release.manifest.digest)).await;
        let digests =
            Vec::from_iter(referrers["manifests"].as_array().unwrap().iter().map(|one| &one["digest"]));
        assert_eq!(digests, [self.referrer.manifest.digest.as_str()]);
    }

    /// Compares all images, and tries the rule of the settings.
    pub(super) async fn check(&self, client: &Client) {
        self.check_tagged(client).await;
        for image in [&self.earlier, &self.pinned] {
            pull(client, APP, image.manifest.digest.as_str(), image).await;
        }
        client.get(&format!("/v2/{APP}/manifests/{}", self.deleted.manifest.digest)).send().await.expect(404);
        client.put_manifest(APP, "v1", &self.latest.manifest).await.expect(409);
    }
}

/// Makes the volume `data`, with a file and a snapshot. Needs root.
pub(super) fn make_volume(node: &Machine) {
    node.run(&["volume", "create", "data", "--size", "64MiB"]).expect(0);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap();
    node.run(&["volume", "mount", "data", path]).expect(0);
    std::fs::write(folder.path().join("today.txt"), "a file").unwrap();
    node.run(&["volume", "unmount", "data"]).expect(0);
    node.run(&["volume", "snapshot", "data", "written"]).expect(0);
}

/// A new snapshot of the volume must have the blocks of the stored one.
pub(super) fn check_volume(node: &Machine, round: usize) {
    let name = format!("read-{round}");
    node.run(&["volume", "snapshot", "data", &name]).expect(0);
    let mut blocks: Vec<Value> = Vec::new();
    for snapshot in ["written", &name] {
        blocks.push(node.ok(&format!("inspect volumes/data:{snapshot}"))["manifest"]["manifests"].take());
    }
    assert!(blocks[0].as_array().is_some_and(|pages| !pages.is_empty()), "{blocks:?}");
    assert_eq!(blocks[0], blocks[1]);
}
