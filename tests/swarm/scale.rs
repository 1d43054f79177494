//! Established swarms, whose members ask directories instead of each other: costs, roles, zones and large numbers.

use dockless_testkit::tier;
use serde_json::json;

use super::*;

const CACHE: (&str, &str) = ("DOCKLESS_SWARM_ROLE", "cache");

/// The requests that members have sent to each other, without heartbeats.
async fn requests(members: &[Machine]) -> u64 {
    let mut sum = 0;
    for member in members {
        let name = "dockless_swarm_requests_total";
        let metrics = member.client().get("/metrics").send().await.expect(200);
        let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
        let lines = metrics.lines().filter(|line| line.starts_with(name) && !line.contains("heartbeat"));
        sum += lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>();
    }
    sum
}

/// The requests that a member sends for a `GET` whose answer it cannot reuse.
async fn cost(member: &Machine, path: &str, status: u16) -> u64 {
    outlast_reuse().await;
    let before = requests(std::slice::from_ref(member)).await;
    member.client().get(path).send().await.expect(status);
    requests(std::slice::from_ref(member)).await - before
}

/// Waits until a `GET` costs no more than `limit` requests, which it does once the standing of the others is known.
pub(super) async fn becomes_cheap(member: &Machine, path: &str, status: u16, limit: u64) {
    let mut costs = Vec::new();
    while costs.last().is_none_or(|cost| *cost > limit) {
        assert!(costs.len() < 40, "{path} costs {costs:?} requests");
        costs.push(cost(member, path, status).await);
    }
}

async fn establish(members: &[Machine]) {
    for member in members {
        member.wait_for("it is established", |status| status.established).await;
    }
    for member in members.iter().take(10) {
        becomes_cheap(member, "/v2/docker.io/you/unknown/manifests/v1", 404, 4).await;
    }
    // A short name may also mean an image that another member has imported, which is a second lookup.
    becomes_cheap(&members[0], "/v2/unknown/manifests/v1", 404, 2 * 4).await;
}

fn start(secret: u8, count: usize, settings: &[(&str, &str)]) -> Vec<Machine> {
    let mut members = vec![member(secret, None, settings, &[])];
    for number in 1..count {
        members.push(member(secret, Some(members[number / 2].port()), settings, &[]));
    }
    members
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_are_read_from_few_members_and_are_never_stale() {
    let members = start(170, 8, &[]);
    establish(&members).await;
    let images = [1, 2, 3, 4, 5, 6].map(|seed| ImageBuilder::new(seed).build());
    members[0].client().push_image("app", Some("v1"), &images[0]).await;
    pull(&members[7].client(), "app", "v1", &images[0]).await;
    becomes_cheap(&members[7], "/v2/app/manifests/v1", 200, 4).await;
    becomes_cheap(&members[7], "/v2/app/manifests/v2", 404, 10).await;

    // Each reader still has an answer that it would reuse.
    for (number, image) in images.iter().enumerate() {
        let repository = format!("moved{}", number / 2);
        members[number].client().push_image(&repository, Some("v1"), image).await;
        for reader in &members {
            pull(&reader.client(), &repository, "v1", image).await;
        }
    }
    for (number, reader) in members.iter().enumerate() {
        let path = format!("/v2/new{number}/manifests/v1");
        reader.client().get(&path).send().await.expect(404);
        members[7 - number].client().push_image(&format!("new{number}"), Some("v1"), &images[1]).await;
        reader.client().get(&path).send().await.expect(200);
    }

    // A load balancer may send the layers and the manifest of a push to different members.
    let split = ImageBuilder::new(7).build();
    for blob in split.blobs() {
        members[2].client().push_blob("split", blob).await;
    }
    members[3].client().push_manifest("split", "v1", &split.manifest).await;
    assert!(members[3].stores(&split));

    let path = format!("/v2/app/manifests/{}", images[0].manifest.digest);
    members[4].client().delete(&path).send().await.expect(202);
    for member in &members {
        member.answers(&path, 404).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_copy_is_found_after_restarts_of_the_directory_members() {
    let settings = [("DOCKLESS_SWARM_COPIES", "1")];
    let mut members = start(171, 6, &settings);
    let images = [1, 2, 3, 4].map(|seed| (format!("app{seed}"), ImageBuilder::new(seed).build()));
    for (repository, image) in &images {
        members[0].client().push_image(repository, Some("v1"), image).await;
    }
    members[0].knows(5).await;
    for _ in 0..4 {
        members[1].remembers(5).await;
        members[1].kill();
        members[1].start_again(&settings);
        members[1..].rotate_left(1);
    }
    establish(&members).await;
    for (number, (repository, image)) in images.iter().enumerate() {
        pull(&members[number + 1].client(), repository, "v1", image).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_keeps_no_replicas_and_hands_over_what_is_pushed_to_it() {
    let settings = [("DOCKLESS_SWARM_COPIES", "2"), CACHE];
    let storage = member(172, None, &settings[..1], &[]);
    let cache = member(172, Some(storage.port()), &settings, &[]);
    storage
        .wait_for("the role is shown", |status| status.members.first().is_some_and(|one| one.role == "cache"))
        .await;
    let [kept, pushed] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    storage.client().push_image("kept", Some("v1"), &kept).await;
    cache.client().push_image("pushed", Some("v1"), &pushed).await;
    assert!(storage.stores(&pushed) && !cache.stores(&kept));

    pull(&cache.client(), "kept", "v1", &kept).await;
    cache.wait_for("it owes only its own push", |status| status.too_few_copies == 1).await;
    assert_eq!(
        json!(cache.swarm().repositories),
        json!([{ "name": "pushed", "copies": 1, "problem": null }])
    );
    assert_eq!(storage.swarm().too_few_copies, 2, "the copies of a cache do not count");
    storage.run(&["swarm", "leave"]).expect(1).assert_stderr("no confirmed replica");

    let second = member(172, Some(storage.port()), &settings[..1], &[]);
    storage.has_enough_copies().await;
    drop(cache);
    storage.knows(1).await;
    assert_eq!(storage.swarm().copies_away, 0);
    pull(&second.client(), "pushed", "v1", &pushed).await;
    second.client().get("/v2/unknown/manifests/v1").send().await.expect(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_storage_member_that_becomes_a_cache_hands_over_its_replicas() {
    let two = [("DOCKLESS_SWARM_COPIES", "2"), ("DOCKLESS_SWARM_ACKNOWLEDGE", "2")];
    let [writer, mut keeper] = swarm_of(173, &two).await;
    let image = ImageBuilder::new(1).build();
    writer.client().push_image("app", Some("v1"), &image).await;
    keeper.remembers(1).await;
    drop(writer);
    keeper.kill();
    keeper.start_again(&[CACHE]);
    let heir = member(173, Some(keeper.port()), &[], &[]);
    heir.wait_for("the only copy is handed over", |_| heir.stores(&image)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_go_to_another_zone_and_not_to_a_member_that_is_short_of_space() {
    let zone = |name| vec![("DOCKLESS_SWARM_ZONE", name), ("DOCKLESS_SWARM_COPIES", "2")];
    let writer = member(174, None, &zone("east"), &[]);
    let [near, far] = ["east", "west"].map(|name| member(174, Some(writer.port()), &zone(name), &[]));
    let reserve = free_bytes(&writer) * 3 / 4;
    let reserve = format!("{}MiB", reserve >> 20);
    let settings = [zone("north"), vec![("DOCKLESS_STORAGE_RESERVE", &reserve)]].concat();
    let crowded = member(174, Some(writer.port()), &settings, &[]);
    for member in [&writer, &near, &far, &crowded] {
        member.knows(3).await;
    }
    crowded.wait_for("it has looked at its disk", |status| status.crowded).await;
    let images = [1, 2, 3, 4, 5, 6].map(|seed| ImageBuilder::new(seed).build());
    for (number, image) in images.iter().enumerate() {
        writer.client().push_image(&format!("app{number}"), Some("v1"), image).await;
    }
    writer.has_enough_copies().await;
    assert!(images.iter().all(|image| far.stores(image) && !near.stores(image) && !crowded.stores(image)));
}

fn free_bytes(member: &Machine) -> u64 {
    Runtime::real().disk.free_bytes(&member.data()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_that_returns_is_sent_only_the_differences() {
    let two = [("DOCKLESS_SWARM_COPIES", "2")];
    let [a, mut b] = swarm_of(175, &two).await;
    let images: Vec<_> =
        (0..tier::count(70, 700) as u64).map(|seed| ImageBuilder::new(seed).build()).collect();
    for (number, image) in images.iter().enumerate().skip(1) {
        a.client().push_image("app", Some(&format!("v{number}")), image).await;
    }
    a.has_enough_copies().await;
    b.remembers(1).await;
    let lost = blob_path(&b.data().join("store"), &images[7].layers[0].digest);
    b.kill();
    Runtime::real().disk.remove(&lost).unwrap();
    a.knows(0).await;
    a.client().push_image("app", Some("v0"), &images[0]).await;
    a.client().delete("/v2/app/manifests/v1").send().await.expect(202);
    let offered = counter(&a.client(), "dockless_swarm_offered_total").await;
    b.start_again(&two);
    a.knows(1).await;
    a.has_enough_copies().await;
    let offered = counter(&a.client(), "dockless_swarm_offered_total").await - offered;
    assert!(offered < images.len() as u64 / 2, "{offered} names and manifests were offered");
    drop(a);
    assert!(b.stores(&images[0]) && b.stores(&images[7]));
    let tags = tags(&b.client(), "app").await;
    assert!(tags.as_array().is_some_and(|tags| tags.contains(&json!("v0")) && !tags.contains(&json!("v1"))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: seventy processes"]
async fn seventy_members_have_few_connections_and_keep_their_promises() {
    let mut members = start(176, 70, &[]);
    establish(&members).await;
    for member in &members {
        member.wait_for("unused connections are closed", |status| connected(status) <= 48).await;
    }
    let images = [1, 2, 3, 4].map(|seed| ImageBuilder::new(seed).build());
    members[0].client().push_image("app", Some("v1"), &images[0]).await;
    pull(&members[69].client(), "app", "v1", &images[0]).await;
    becomes_cheap(&members[69], "/v2/app/manifests/v1", 200, 4).await;

    // So many readers at once make the tag hot.
    let clients: Vec<Client> = members.iter().map(Machine::client).collect();
    for (writer, image) in members.iter().zip(&images) {
        writer.client().push_image("hot", Some("v1"), image).await;
        for _ in 0..4 {
            let reads = clients.iter().map(|client| client.get("/v2/hot/manifests/v1").send());
            assert!(
                join_all(reads).await.into_iter().all(|read| read.expect(200).body == image.manifest.bytes)
            );
        }
    }

    let excluded = members.pop().unwrap();
    members[0].run(&["swarm", "rotate", "--without", &excluded.id()]).expect(0);
    let secret = members[0].secret();
    for member in &members {
        member.wait_for("the new secret arrives", |_| member.secret() == secret).await;
    }
    excluded.knows(0).await;
    assert_ne!(excluded.secret(), secret);
    establish(&members).await;
    pull(&members[33].client(), "app", "v1", &images[0]).await;
}
