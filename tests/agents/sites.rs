//! Agents and guests with a subscription, and what their servers know of them.

use dockless_testkit::machine::{Kind, group_of};
use dockless_testkit::wait::until;
use dockless_testkit::{Image, ImageBuilder, Machine, pull};
use serde_json::Value;

use super::{server, url, user};

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).layers(1, 100_000).build()
}

/// The subscriptions that `dockless status` lists.
fn subscriptions(node: &Machine) -> Vec<Value> {
    let status = node.ok("status");
    status["caches"].as_array().into_iter().flatten().map(|cache| cache["subscription"].clone()).collect()
}

fn guest_token(member: &Machine, kind: Kind) -> String {
    member.ok(&format!("{} token --guest", kind.command()))["token"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_site_keeps_what_is_pushed_and_its_server_knows_what_it_lacks() {
    let mut server = server();
    let (alice, bob) = (user(&server, "alice"), user(&server, "bob"));
    let pusher = server.client().with_login("alice", &alice);
    let [first, second, third] = [1, 2, 3].map(image);
    // Its eviction must leave the layer that it shares.
    let other =
        ImageBuilder::new(4).with_layers([&first, &image(4)].map(|one| one.layers[0].clone()).into()).build();
    pusher.push_image("alice/app", Some("v1"), &first).await;
    pusher.push_image("alice/app", Some("test"), &other).await;

    // Each has room for no image.
    let mut sites = [(); 2]
        .map(|()| Machine::new(Kind::Swarm).with(&[("DOCKLESS_LIMITS_COPIES_BYTES_MAX", "1KiB")]).started());
    let [agent, guest] = &sites;
    let of_agents = server.ok("cluster token --agent")["join"].as_str().unwrap().to_owned();
    agent.run(&["join", &of_agents, "--keep", "Alice"]).expect(1).assert_stderr("`agent.keep`");
    agent.run(&["join", &of_agents, "--keep", "alice/**:v*"]).expect(0);
    let of_guests = guest_token(&server, Kind::Cluster);
    let join = |token: &str| guest.run(&["join", &of_guests, "--keep", "alice/**:v*", "--pull-token", token]);
    join("password").expect(1).assert_stderr("no token of a user or robot");
    join(&bob).expect(1).assert_stderr("no tag matches that this node may pull");
    assert!(!guest.stores(&first));
    join(&alice).expect(0);
    // A new token does not end the subscription.
    guest.run(&["join", &of_guests]).expect(0);

    pusher.push_image("alice/app", Some("v2"), &second).await;
    for site in &sites {
        until("a site lacks a tag", async || site.stores(&first) && site.stores(&second)).await;
        assert!(!site.stores(&other));
        pull(&site.client().with_login("alice", &alice), "alice/app", "test", &other).await;
        site.client().with_login("bob", &bob).get("/v2/alice/app/manifests/v1").send().await.expect(403);
    }
    let signature = ImageBuilder::new(5).artifact("application/example").subject(&first.manifest).build();
    pusher.push_image("alice/app", None, &signature).await;
    server.run(&["rm", "alice/app:v2"]).expect(0);
    for site in &sites {
        until("a site lacks a referrer", async || site.stores(&signature)).await;
        until("a site keeps more than its subscription", async || {
            site.run(&["gc"]).expect(0);
            !site.stores(&other) && !site.stores(&second)
        })
        .await;
        assert!(site.stores(&first) && site.stores(&signature));
    }
    let is_complete = |one: &Value| one["tags"] == 1 && one["lacking"] == 0 && one["problem"].is_null();
    until("the server lacks a site", async || {
        subscriptions(&server).iter().filter(|one| is_complete(one)).count() == 2
    })
    .await;

    sites.iter_mut().for_each(Machine::kill);
    pusher.push_image("alice/app", Some("v3"), &third).await;
    server.stop();
    server.start();
    until("the server does not know what the sites lack", async || {
        let lacks = |one: &&Value| {
            one["lacking_tags"].as_array().unwrap().iter().any(|tag| tag["image"] == "alice/app:v3")
        };
        subscriptions(&server).iter().filter(lacks).count() == 2
    })
    .await;
    let shown = server.run(&["status"]).expect(0).stdout;
    assert!(shown.contains("last contact") && shown.contains("alice/app:v3"), "{shown}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_keeps_the_tags_of_a_member_without_replicas_and_all_members_list_it() {
    let members = group_of(Kind::Swarm, ["swarm.copies = 1"; 2]).await;
    let mut site = Machine::new(Kind::Swarm);
    let token = guest_token(&members[0], Kind::Swarm);
    site.options.arguments = ["--join", &token, "--keep", "prod/**"].map(str::to_owned).to_vec();
    let site = site.started();
    for (number, member) in (1..).zip(&members) {
        let (name, pushed) = (format!("prod/app{number}"), image(number));
        member.client().push_image(&name, Some("1"), &pushed).await;
        let sbom =
            ImageBuilder::new(10 + number).artifact("application/example").subject(&pushed.manifest).build();
        member.client().push_image(&name, None, &sbom).await;
        until("the site lacks an image", async || site.stores(&pushed) && site.stores(&sbom)).await;
    }
    for member in &members {
        let has_both =
            async || subscriptions(member).iter().any(|one| one["tags"] == 2 && one["lacking"] == 0);
        until("a member does not list the site", has_both).await;
    }
    let page = members[1].client().get("/nodes").header("accept", "text/html").send().await.expect(200);
    assert!(String::from_utf8_lossy(&page.body).contains("prod/**: has all tags (2)"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefetch_is_no_pull_for_the_retention_of_its_registry() {
    let rule = "[[gc.retention]]\nrepositories = '**'\nkeep_pulled_within = '14d'\n";
    let centre = Machine::new(Kind::Cluster).configured(rule).started();
    let [fetched, pulled] = [1, 2].map(image);
    centre.client().push_image("fetched", Some("1"), &fetched).await;
    centre.client().push_image("pulled", Some("1"), &pulled).await;
    let configuration = format!(
        "[[upstream]]\naddress = 'centre={}'\n[[sync]]\nimages = ['centre/fetched:*']\n",
        url(&centre)
    );
    let mirror = Machine::new(Kind::Cluster).configured(&configuration).started();
    until("the mirror lacks the image", async || mirror.stores(&fetched)).await;
    pull(&mirror.client(), "centre/pulled", "1", &pulled).await;
    centre.run(&["gc"]).expect(0);
    centre.answers("/v2/fetched/manifests/1", 404).await;
    centre.answers("/v2/pulled/manifests/1", 200).await;
}
