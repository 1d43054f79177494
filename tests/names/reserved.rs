//! A name that had images falls neither to Docker Hub nor to a new account.

use dockless_testkit::machine::swarm::{member, swarm_of};
use dockless_testkit::machine::{Kind, lose_blob};
use dockless_testkit::wait::until;
use dockless_testkit::{Image, ImageBuilder, Machine, pull};

fn node(configuration: &str) -> Machine {
    Machine::new(Kind::Swarm).configured(configuration).started()
}

fn address(node: &Machine) -> String {
    format!("http://{}", node.process().address())
}

/// A stand-in for Docker Hub on which somebody else has these names, that person's image, and the section of a mirror.
async fn hub(names: &[&str]) -> (Machine, Image, String) {
    let (hub, image) = (node(""), ImageBuilder::new(9).build());
    for name in names {
        hub.client().push_image(name, Some("1"), &image).await;
    }
    let upstream = format!("[[upstream]]\naddress = 'docker.io={}'\n", address(&hub));
    (hub, image, upstream)
}

async fn status(node: &Machine, name: &str) -> u16 {
    node.client().get(&format!("/v2/{name}/manifests/1")).send().await.status
}

#[tokio::test]
async fn a_former_name_means_the_hub_only_after_it_is_freed() {
    let names = ["acme/renamed", "acme/removed", "acme/collected"];
    let (_hub, theirs, upstream) = hub(&names).await;
    let (mut node, ours) = (node(&upstream), ImageBuilder::new(1).build());
    for name in names {
        node.client().push_image(name, Some("1"), &ours).await;
    }
    node.run(&["unreserve", "acme/removed"]).expect(1).assert_stderr("still has content");
    for command in ["rename acme/renamed acme/new", "rm acme/removed", "rm acme/collected:1", "gc --now"] {
        node.ok(command);
    }
    node.stop();
    node.start();
    for name in names {
        assert_eq!(status(&node, name).await, 404, "{name}");
        pull(&node.client(), &format!("docker.io/{name}"), "1", &theirs).await;
    }
    node.ok("unreserve acme/removed");
    pull(&node.client(), "acme/removed", "1", &theirs).await;
    node.client().push_image("acme/removed", Some("1"), &ours).await;
    node.ok("rm acme/removed");
    assert_eq!(status(&node, "acme/removed").await, 404);
}

#[tokio::test]
async fn a_new_account_gets_a_name_that_had_images_only_by_a_hand_over() {
    let (node, image) = (node("access.accounts = true"), ImageBuilder::new(1).build());
    let password = node.add_user("alex");
    node.client().with_basic("alex", &password).push_image("alex/app", Some("1"), &image).await;
    node.ok("user rm alex");
    let expect_refusals = || {
        for kind in ["user", "org"] {
            node.run(&[kind, "add", "alex"]).expect(1).assert_stderr("--take-over");
        }
    };
    expect_refusals();
    let password = node.add_user("alex --take-over");
    pull(&node.client().with_basic("alex", &password), "alex/app", "1", &image).await;
    for command in ["user rm alex", "rm alex/app", "bin purge alex/app --yes", "gc --now"] {
        node.ok(command);
    }
    expect_refusals();
    node.ok("unreserve alex/app");
    node.add_user("alex");
}

#[tokio::test]
async fn a_name_is_reserved_before_its_images_have_moved_in() {
    let (_hub, theirs, upstream) = hub(&["acme/app", "library/base"]).await;
    let (old, node, ours) = (node(""), node(&upstream), ImageBuilder::new(1).build());
    old.client().push_image("first", Some("1"), &ours).await;
    node.ok(&format!("move-in {}", address(&old)));
    old.client().push_image("acme/app", Some("1"), &ours).await;
    pull(&node.client(), "acme/app", "1", &ours).await;
    pull(&node.client(), "library/base", "1", &theirs).await;

    old.client().push_image("dana/app", Some("1"), &ours).await;
    let settings = node.run(&["settings", "show"]).expect(0).stdout;
    node.apply_settings(&format!("access.accounts = true\n{settings}"));
    node.run(&["user", "add", "dana"]).expect(1).assert_stderr("images below dana/");
    node.add_user("erin");
}

#[tokio::test]
async fn a_name_stays_reserved_after_a_move_that_skipped_it() {
    let (_hub, _, upstream) = hub(&["acme/app"]).await;
    let (old, node, ours) = (node(""), node(&upstream), ImageBuilder::new(1).layers(1, 100_000).build());
    old.client().push_image("acme/app", Some("1"), &ours).await;
    lose_blob(&old.data(), &ours.layers[0]);
    node.run(&["move-in", &address(&old)]).expect(1);
    node.run(&["move-in", &address(&old), "--finish", "--skip-failed"]).expect(0);
    assert_eq!(status(&node, "acme/app").await, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_stays_reserved_at_a_member_that_joins_after_the_removal() {
    let (_hub, theirs, upstream) = hub(&["acme/app"]).await;
    let [first, second] = swarm_of(221, &[]).await;
    first.apply_settings(&upstream);
    first.client().push_image("acme/app", Some("1"), &ImageBuilder::new(1).build()).await;
    // A swarm that has just formed answers 503 for a moment.
    until("the repository is not removed", async || first.run(&["rm", "acme/app"]).code == Some(0)).await;
    let late = member(221, Some(first.port()), &[], &[]);
    late.knows(2).await;
    until("the new member mirrors the Hub", async || status(&late, "docker.io/acme/app").await == 200).await;
    for member in [&first, &second, &late] {
        until("the name is not known to be absent", async || {
            let status = status(member, "acme/app").await;
            assert_ne!(status, 200);
            status == 404
        })
        .await;
    }
    until("the name is not freed", async || second.run(&["unreserve", "acme/app"]).code == Some(0)).await;
    for member in [&first, &second, &late] {
        member.answers("/v2/acme/app/manifests/1", 200).await;
        pull(&member.client(), "acme/app", "1", &theirs).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_does_not_mean_the_hub_while_its_replicas_are_away() {
    let (_hub, theirs, upstream) = hub(&["acme/app", "library/base"]).await;
    let mut storing = member(222, None, &[], &[]);
    storing.apply_settings(&upstream);
    storing.client().push_image("acme/app", Some("1"), &ImageBuilder::new(1).build()).await;
    let cache = member(222, Some(storing.port()), &[("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    until("the cache mirrors the Hub", async || status(&cache, "docker.io/acme/app").await == 200).await;
    storing.kill();
    assert_ne!(status(&cache, "acme/app").await, 200);
    pull(&cache.client(), "library/base", "1", &theirs).await;
}
