//! The bin, `rename`, and the backup of a whole swarm, with real processes.

use std::time::Duration;

use dockless_oci::Algorithm;
use dockless_store::blob_path;
use dockless_testkit::command::{on, run};
use dockless_testkit::image::index;
use dockless_testkit::machine::{Kind, Machine, group_of};
use dockless_testkit::process::Options;
use dockless_testkit::wait::{let_pass, until};
use dockless_testkit::{Client, Image, ImageBuilder, Process, pull};
use serde_json::{Value, json};

use crate::overview::page;

const CACHE: &str = "swarm.role = 'cache'";

/// A repository whose tag `1` has a signature, and whose tag `2` is an index.
struct Pushed {
    signed: Image,
    signature: Image,
    platform: Image,
}

impl Pushed {
    async fn to(client: &Client, repository: &str) -> Self {
        let [signed, platform] = [1, 2].map(|seed| ImageBuilder::new(seed).layers(1, 200_000).build());
        let signature =
            ImageBuilder::new(3).artifact("application/vnd.example.sig").subject(&signed.manifest).build();
        for (tag, image) in [(Some("1"), &signed), (None, &signature), (None, &platform)] {
            client.push_image(repository, tag, image).await;
        }
        client
            .push_manifest(repository, "2", &index(Algorithm::Sha256, &[&platform.manifest], &json!({})))
            .await;
        Self { signed, signature, platform }
    }

    async fn pull(&self, client: &Client, repository: &str) {
        pull(client, repository, "1", &self.signed).await;
        client.get(&format!("/v2/{repository}/manifests/2")).send().await.expect(200);
        for image in [&self.signature, &self.platform] {
            pull(client, repository, image.manifest.digest.as_str(), image).await;
        }
    }
}

fn fields(list: &Value, field: &str) -> Vec<Value> {
    list.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

fn push_times(member: &Machine, repository: &str) -> Vec<Value> {
    fields(&member.ok(&format!("tags {repository}"))["tags"], "pushed_ms")
}

/// Lets the second pass for which a member may reuse the answers of others.
async fn outlast_reuse() {
    let_pass(Duration::from_millis(1_100)).await;
}

/// The second member removes a repository, the third restores it, and the first purges one of its images.
async fn undo_and_purge([first, second, third]: [&Machine; 3]) {
    let pushed = Pushed::to(&first.client(), "you/app").await;
    second.ok("rm you/app --yes");
    third.answers("/v2/you/app/manifests/1", 404).await;
    let listed = third.ok("bin ls")["images"].take();
    assert_eq!(fields(&listed, "tag"), ["1", "2"]);
    assert_eq!(listed[0]["deleted_ms"], listed[1]["deleted_ms"]);
    assert_eq!(fields(&third.ok("bin restore you/app")["restored"], "tag"), ["1", "2"]);
    outlast_reuse().await;
    for member in [first, second, third] {
        pushed.pull(&member.client(), "you/app").await;
        assert_eq!(member.ok("bin ls")["images"], json!([]));
    }

    // Pushes ask for layers, which protects these from garbage collection.
    for member in [first, second, third] {
        let layer = format!("/v2/you/app/blobs/{}", pushed.signed.layers[0].digest);
        member.client().head(&layer).send().await.expect(200);
    }
    first.run(&["bin", "purge", "you/app:1"]).expect(3).assert_stderr("dockless rm");
    second.ok("rm you/app:1");
    first.ok("bin purge you/app:1");
    for member in [first, second, third] {
        assert!(!member.stores(&pushed.signed) && !member.stores(&pushed.signature));
        member.run(&["bin", "restore", "you/app:1"]).expect(3);
        pull(&member.client(), "you/app", pushed.platform.manifest.digest.as_str(), &pushed.platform).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_swarm_undo_and_purge() {
    let members = group_of(Kind::Swarm, ["", "", CACHE]).await;
    undo_and_purge(members.each_ref()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_cluster_undo_and_purge() {
    undo_and_purge(group_of(Kind::Cluster, [""; 3]).await.each_ref()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "files of real processes")]
async fn a_pull_from_a_returning_member_does_not_undo_a_purge() {
    let [mut first, second, mut third] = group_of(Kind::Swarm, ["swarm.copies = 3"; 3]).await;
    let leaked = ImageBuilder::new(1).build();
    third.client().push_image("you/app", Some("leaked"), &leaked).await;
    until("the other members have replicas", async || first.stores(&leaked) && second.stores(&leaked)).await;
    third.kill();
    first.ok("rm you/app:leaked");
    first.run(&["bin", "purge", "you/app:leaked", "--yes"]).expect(1);
    // The member that runs the purge is away, so that the pull comes first.
    first.stop();
    third.start();
    second.answers(&format!("/v2/you/app/manifests/{}", leaked.manifest.digest), 200).await;
    pull(&second.client(), "you/app", leaked.manifest.digest.as_str(), &leaked).await;
    first.start();
    let layer = format!("/v2/you/app/blobs/{}", leaked.layers[0].digest);
    until("no member has the layer", async || {
        let file = |member: &Machine| blob_path(&member.data().join("store"), &leaked.layers[0].digest);
        ![&first, &second, &third].into_iter().any(|member| file(member).exists())
    })
    .await;
    second.answers(&layer, 404).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_tag_stays_deleted_if_its_member_crashes() {
    let [mut first, second] = group_of(Kind::Swarm, ["", ""]).await;
    first.client().push_image("you/app", Some("1"), &ImageBuilder::new(1).build()).await;
    first.client().delete("/v2/you/app/manifests/1").send().await.expect(202);
    first.kill();
    second.client().get("/v2/you/app/manifests/1").send().await.expect(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bin_names_a_member_that_is_away() {
    let [mut storage, cache] = group_of(Kind::Swarm, ["", CACHE]).await;
    let pushed = Pushed::to(&storage.client(), "you/app").await;
    cache.ok("rm you/app --yes");
    storage.kill();
    for command in [&["bin", "ls"][..], &["bin", "restore", "you/app"]] {
        cache.run(command).expect(1);
    }
    storage.start();
    cache.knows(1).await;
    until("the restore fails", async || cache.run(&["bin", "restore", "you/app"]).stdout.contains("app:2"))
        .await;
    pushed.pull(&storage.client(), "you/app").await;
}

#[tokio::test]
async fn the_console_undoes_a_deletion() {
    let node = Process::start(&Options::default());
    let client = node.client();
    let pushed = Pushed::to(&client, "you/app").await;
    let post = async |path: &str, form: String| {
        let request = client.post(path).header("content-type", "application/x-www-form-urlencoded");
        request.header("sec-fetch-site", "same-origin").body(form).send().await.expect(303)
    };
    let deleted = post("/delete", "repository=you/app".to_owned()).await;
    let cookie = deleted.header("set-cookie").unwrap().split(';').next().unwrap();
    let confirmed = client.get("/").header("accept", "text/html").header("cookie", cookie).send().await;
    let confirmed = String::from_utf8(confirmed.expect(200).body.to_vec()).unwrap();
    assert!(confirmed.contains("<button>Undo</button>"), "{confirmed}");
    assert!(page(&client, "/bin").await.contains("Restore you/app:2"));
    let time = confirmed.split("name=\"deleted_ms\" value=\"").nth(1).unwrap().split('"').next().unwrap();
    post("/bin", format!("repository=you/app&deleted_ms={time}")).await;
    pushed.pull(&client, "you/app").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rename_keeps_push_times_and_names_the_rules() {
    let rule = "[[gc.retention]]\nrepositories = 'old/**'\nkeep_newest = 5";
    let [storage, cache] = group_of(Kind::Swarm, ["", CACHE]).await;
    storage.apply_settings(rule);
    until("the rule arrives", async || cache.ok("settings show").to_string().contains("old/**")).await;
    let pushed = Pushed::to(&storage.client(), "old/app").await;
    let times = push_times(&storage, "old/app");
    storage.client().push_image("new/taken", Some("9"), &pushed.signed).await;
    cache.run(&["rename", "old/app", "new/taken"]).expect(1).assert_stderr("exists already");
    let renamed = cache.ok("rename old/app new/app");
    assert_eq!(renamed["no_longer_apply"], json!(["the rule of gc.retention for old/**"]));
    outlast_reuse().await;
    pushed.pull(&storage.client(), "new/app").await;
    assert_eq!(push_times(&storage, "new/app"), times);
    storage.run(&["tags", "old/app"]).expect(3);
    storage.ok("rename new/app old/app");
    outlast_reuse().await;
    pushed.pull(&cache.client(), "old/app").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_backup_has_the_whole_swarm_without_what_was_deleted() {
    let [own, other] = group_of(Kind::Swarm, ["swarm.copies = 1"; 2]).await;
    let pushed = Pushed::to(&other.client(), "you/app").await;
    let [pinned, leaked] = [7, 8].map(|seed| ImageBuilder::new(seed).build());
    other.client().push_image("you/app", None, &pinned).await;
    other.client().push_image("you/leaked", Some("1"), &leaked).await;
    let directory = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let [backup, data] = ["backup", "data"].map(|name| directory.path().join(name).display().to_string());
    own.ok(&format!("backup {backup}"));
    other.ok("rm you/leaked --yes");
    outlast_reuse().await;
    assert_eq!(own.ok(&format!("backup {backup} --swarm"))["copied_bytes"], 0);
    until("the other member shows no backup", async || other.status().last_backup_ms.is_some()).await;
    let times = push_times(&other, "you/app");
    drop((own, other));

    run(&["fsck", "--data", &backup]).expect(0);
    run(&["restore", &backup, "--outside-swarm", "--data", &data]).expect(0);
    let restored = Process::start_in(directory, &Options::default());
    let client = restored.client();
    pushed.pull(&client, "you/app").await;
    pull(&client, "you/app", pinned.manifest.digest.as_str(), &pinned).await;
    client.get("/v2/you/leaked/manifests/1").send().await.expect(404);
    let tags = on(&restored.data(), &["tags", "you/app", "--json"]).expect(0).json();
    assert_eq!(fields(&tags["tags"], "pushed_ms"), times);
}

#[tokio::test]
async fn a_long_chain_of_referrers_is_restored_with_the_other_images() {
    let node = Process::start(&Options::default());
    let mut images = Vec::from([1, 2].map(|seed| ImageBuilder::new(seed).build()));
    node.client().push_image("you/app", Some("1"), &images[0]).await;
    node.client().push_image("you/app", Some("2"), &images[1]).await;
    for seed in 2..20 {
        images.push(ImageBuilder::new(seed + 1).subject(&images[seed as usize - 1].manifest).build());
        node.client().push_image("you/app", None, &images[seed as usize]).await;
    }
    on(&node.data(), &["rm", "you/app", "--yes"]).expect(0);
    on(&node.data(), &["bin", "restore", "you/app"]).expect(0);
    for image in &images {
        node.client()
            .get(&format!("/v2/you/app/manifests/{}", image.manifest.digest))
            .send()
            .await
            .expect(200);
    }
}
