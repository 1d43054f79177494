//! A member that stores nothing of a repository answers as a single node does.

use dockless_oci::Algorithm;
use dockless_testkit::image::index;
use dockless_testkit::machine::group_of;
use serde_json::json;

use super::*;

const CACHE: &str = "swarm.role = 'cache'";

/// A repository whose tag `1` named `old` and now names `new`, and whose tag `2` names `signed`.
struct Pushed {
    old: Image,
    new: Image,
    signed: Image,
    signature: Image,
}

async fn push(member: &Machine, repository: &str) -> Pushed {
    let [old, new, signed] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let bundle = "application/vnd.dev.sigstore.bundle.v0.3+json";
    let signature = ImageBuilder::new(4).artifact(bundle).subject(&signed.manifest).build();
    for (tag, image) in [(Some("1"), &old), (Some("1"), &new), (Some("2"), &signed), (None, &signature)] {
        member.client().push_image(repository, tag, image).await;
    }
    Pushed { old, new, signed, signature }
}

async fn status(member: &Machine, path: &str) -> u16 {
    member.client().get(&format!("/v2/{path}")).send().await.status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_repository_leaves_no_earlier_image_and_no_layer() {
    let [a, b, cache] = group_of(Kind::Swarm, ["", "", CACHE]).await;
    let Pushed { old, signed, .. } = push(&a, "app").await;
    b.wait_for("the replica arrives", |_| b.stores(&old) && b.stores(&signed)).await;
    a.ok("rm app:2");
    assert_eq!(cache.ok("rm app --yes")["removed"], json!(["app"]));
    for member in [&a, &b, &cache] {
        for image in [&old, &signed] {
            assert_eq!(status(member, &format!("app/manifests/{}", image.manifest.digest)).await, 404);
            assert_eq!(status(member, &format!("app/blobs/{}", image.layers[0].digest)).await, 404);
        }
    }
    cache.run(&["rm", "app", "--yes"]).expect(3);

    push(&a, "app").await;
    b.wait_for("the same content is replicated again", |_| {
        b.ok("ls").to_string().contains("\"manifests\":4")
    })
    .await;
    pull(&cache.client(), "app", "2", &signed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repository_whose_holder_is_away_is_not_reported_as_removed() {
    let [storage, cache] = group_of(Kind::Swarm, ["", CACHE]).await;
    let image = push(&storage, "app").await.new;
    drop(storage);
    cache.knows(0).await;
    cache.run(&["rm", "app", "--yes"]).expect(1).assert_stderr("swarm");
    assert_ne!(status(&cache, &format!("app/manifests/{}", image.manifest.digest)).await, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tags_are_set_from_tags_and_digests_with_their_signatures() {
    let [storage, cache] = group_of(Kind::Swarm, ["", CACHE]).await;
    let [by_tag, by_digest, across] =
        [push(&storage, "one").await, push(&storage, "two").await, push(&storage, "three").await];
    cache.ok("tag one:2 3");
    cache.ok(&format!("tag two@{} 1", by_digest.old.manifest.digest));
    cache.ok("tag three:2 copy:2");
    pull(&storage.client(), "one", "3", &by_tag.signed).await;
    pull(&storage.client(), "two", "1", &by_digest.old).await;
    pull(&storage.client(), "copy", "2", &across.signed).await;
    assert_eq!(status(&storage, &format!("copy/manifests/{}", across.signature.manifest.digest)).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_and_lists_are_those_of_the_holder() {
    let [storage, cache] = group_of(Kind::Swarm, ["", CACHE]).await;
    let pushed = push(&storage, "app").await;
    let both = index(Algorithm::Sha256, &[&pushed.old.manifest, &pushed.new.manifest], &json!({}));
    storage.client().push_manifest("app", "both", &both).await;
    let listed = cache.run(&["ls"]).expect(0);
    listed.assert_stderr("the swarm has 1 more repository");
    assert_eq!(listed.stdout, "");
    for (command, fields) in [
        ("tags app", &["tags"][..]),
        ("about app", &["tags", "manifests", "bytes", "tag"]),
        ("inspect app:2", &["tags", "referrers", "image_size"]),
        ("inspect app:both", &["tags", "image_size"]),
    ] {
        let (wanted, found) = (storage.ok(command), cache.ok(command));
        for field in fields {
            assert!(
                !wanted[field].is_null() && found[field] == wanted[field],
                "{command}: {found:#} {wanted:#}"
            );
        }
    }

    push(&storage, "other").await;
    let directory = tempfile::tempdir().unwrap();
    let exported = cache.ok(&format!("export --all --to {}", directory.path().join("all").display()));
    assert_eq!(exported["images"].as_array().unwrap().len(), 5, "{exported}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruning_removes_old_tags_and_untagged_images_of_the_holder() {
    let [storage, cache] = group_of(Kind::Swarm, ["", CACHE]).await;
    let [_, Pushed { old, new, .. }] = [push(&storage, "one").await, push(&storage, "two").await];
    cache.ok("prune one --keep 1 --yes");
    assert_eq!(tags(&storage.client(), "one").await, json!(["2"]));
    let pruned = cache.ok("prune two --untagged --yes");
    assert!(pruned.to_string().contains(old.manifest.digest.as_str()), "{pruned}");
    assert_eq!(status(&storage, &format!("two/manifests/{}", old.manifest.digest)).await, 404);
    pull(&cache.client(), "two", "1", &new).await;
}
