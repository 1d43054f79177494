//! Immutable tags stay, whatever other members do.

use serde_json::json;

use super::*;

const RULE: (&str, &str) = ("DOCKLESS_TAGS_IMMUTABLE", "[{ repositories = '**', tags = 'v*' }]");

async fn until_served(members: &[&Machine], image: &Image) {
    for member in members {
        until("the tag has another image", async || {
            member.client().get("/v2/app/manifests/v1").send().await.body == image.manifest.bytes
        })
        .await;
        pull(&member.client(), "app", "v1", image).await;
        assert_eq!(tags(&member.client(), "app").await, json!(["v1"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_the_rule_neither_moves_nor_deletes_an_immutable_tag() {
    let [a, b] = swarm_of(141, &[RULE]).await;
    let careless = member(141, Some(a.port()), &[], &[]);
    careless.knows(2).await;
    let [release, mistake] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    a.client().push_image("app", Some("v1"), &release).await;
    b.client().put_manifest("app", "v1", &mistake.manifest.with_foreign_blobs()).await.expect(409);
    careless.client().push_image("app", Some("v1"), &mistake).await;
    for deleted in [None, Some("v1"), Some(release.manifest.digest.as_str())] {
        if let Some(reference) = deleted {
            careless.client().delete(&format!("/v2/app/manifests/{reference}")).send().await.expect(202);
        }
        for member in [&a, &b] {
            pull(&member.client(), "app", "v1", &release).await;
        }
        until_served(&[&careless], &release).await;
    }
    assert_eq!(a.swarm().tag_conflicts[0].rejected, [mistake.manifest.digest]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_member_deletes_a_platform_of_an_immutable_tag() {
    let [a, b] = swarm_of(149, &[RULE]).await;
    let careless = member(149, Some(a.port()), &[], &[]);
    careless.knows(2).await;
    let platform = ImageBuilder::new(1).build();
    let index =
        dockless_testkit::image::index(dockless_oci::Algorithm::Sha256, &[&platform.manifest], &json!({}));
    a.client().push_image("app", None, &platform).await;
    a.client().put_manifest("app", "v1", &index).await.expect(201);
    let digest = platform.manifest.digest.as_str();
    let path = format!("/v2/app/manifests/{digest}");
    a.client().delete(&path).send().await.expect(409);
    for member in [&a, &b, &careless] {
        member.has_enough_copies().await;
        member.answers("/v2/app/manifests/v1", 200).await;
    }
    careless.client().delete(&path).send().await.expect(405);
    for member in [&a, &b, &careless] {
        member.answers(&path, 200).await;
        pull(&member.client(), "app", digest, &platform).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_majority_sets_no_immutable_tag() {
    let [a, mut b] = swarm_of(150, &[RULE]).await;
    let [trial, release] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    a.client().push_image("app", None, &trial).await;
    b.remembers(1).await;
    b.kill();
    a.client().put_manifest("app", "v1", &trial.manifest).await.expect(503);
    b.start_again(&[RULE]);
    b.knows(1).await;
    b.client().push_image("app", Some("v1"), &release).await;
    until_served(&[&a, &b], &release).await;
    assert!(a.swarm().tag_conflicts.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_at_a_member_that_is_cut_off_and_lacks_the_rule_is_reported() {
    let [mut a, mut b] = swarm_of(142, &[RULE]).await;
    a.remembers(1).await;
    b.remembers(1).await;
    let [earlier, later] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    a.client().push_image("app", Some("v1"), &earlier).await;
    a.kill();
    b.kill();
    b.start_again(&[(RULE.0, "[]")]);
    b.client().push_image("app", Some("v1"), &later).await;
    b.kill();
    a.start_again(&[RULE]);
    // This does not make it the later push.
    a.client().push_image("app", Some("v1"), &earlier).await;
    b.start_again(&[]);
    until_served(&[&a, &b], &earlier).await;
    let (kept, rejected) = (&earlier.manifest.digest, &later.manifest.digest);
    for member in [&a, &b] {
        pull(&member.client(), "app", rejected.as_str(), &later).await;
    }
    let conflict = json!([{ "repository": "app", "tag": "v1", "kept": kept, "rejected": [rejected] }]);
    a.wait_for("the conflict is reported", |status| json!(status.tag_conflicts) == conflict).await;
    assert!(a.process().stderr_line("two images were pushed").contains(rejected.as_str()));
    assert!(a.run(&["swarm", "status"]).expect(0).stdout.contains(&format!("app@{rejected}")));
    a.client().delete(&format!("/v2/app/manifests/{rejected}")).send().await.expect(202);
    assert!(a.swarm().tag_conflicts.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_rule_does_not_bring_back_an_image_that_was_replaced_before() {
    let [mut a, mut away] = swarm_of(143, &[]).await;
    let [old, new] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    a.client().push_image("app", Some("v1"), &old).await;
    pull(&away.client(), "app", "v1", &old).await;
    away.remembers(1).await;
    away.kill();
    a.client().push_image("app", Some("v1"), &new).await;
    a.kill();
    a.start_again(&[RULE]);
    away.start_again(&[RULE]);
    until_served(&[&away, &a], &new).await;
    assert!(a.swarm().tag_conflicts.is_empty());
}
