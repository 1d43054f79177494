//! Swarms of the real binary: nodes that find each other and work as one registry.

mod absence;
mod accounts;
mod backups;
mod bad_peers;
mod balanced;
mod beside;
mod console;
mod convergence;
mod immutable;
mod lifetime;
mod lists;
mod malicious_member;
mod replicas;
mod rollouts;
mod scale;
mod spread;
mod upgrade;
mod without_replica;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dockless_oci::media_type::OCI_MANIFEST;
use dockless_rest::nodes::{Transfer, Transfers};
use dockless_runtime::clock::real::RealClock;
use dockless_runtime::{Clock as _, Runtime};
use dockless_store::blob_path;
use dockless_testkit::command::on;
use dockless_testkit::machine::Kind;
use dockless_testkit::machine::swarm::{connected, machine, member, swarm_of};
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::wait::{eventually, let_pass, until};
use dockless_testkit::{Client, Image, ImageBuilder, Machine, Process, admin, pull};
use futures_util::future::join_all;
use malicious_member::{MaliciousMember, Pieces, Reply};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

/// The output of `htpasswd -nbB -C 4 you secret`.
const USERS: &str = "you:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";

/// Lets the second pass for which a member may reuse the answers of others.
async fn outlast_reuse() {
    let_pass(Duration::from_millis(1_100)).await;
}

async fn tags(client: &Client, repository: &str) -> Value {
    client.get(&format!("/v2/{repository}/tags/list")).send().await.expect(200).json()["tags"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swarm_of_eight_serves_images_when_some_nodes_die() {
    let mut members = vec![member(1, None, &[], &[])];
    for _ in 1..8 {
        let last = members.last().map(|member| member.port());
        members.push(member(1, last, &[], &[]));
    }
    for member in &members {
        member.knows(7).await;
    }
    let image = ImageBuilder::new(1).layers(3, 300_000).build();
    members[0].client().push_image("you/app", Some("v1"), &image).await;
    pull(&members[7].client(), "you/app", "v1", &image).await;
    assert_eq!(tags(&members[4].client(), "you/app").await, serde_json::json!(["v1"]));
    let catalog = members[5].client().get("/v2/_catalog").send().await.expect(200).json();
    assert_eq!(catalog["repositories"], serde_json::json!(["you/app"]));

    // Kills the node that received the push and knows all others, after its content was copied.
    members[0].has_enough_copies().await;
    drop(members.remove(0));
    for member in &members {
        pull(&member.client(), "you/app", "v1", &image).await;
    }

    // Two more nodes are killed during pulls of images that only some nodes have.
    let images: Vec<Image> =
        (2..12).map(|seed| ImageBuilder::new(seed).layers(2, 1_000_000).build()).collect();
    for (number, image) in images.iter().enumerate() {
        members[number % 5].client().push_image(&format!("many/app{number}"), Some("v1"), image).await;
    }
    for member in &members {
        member.has_enough_copies().await;
    }
    let survivors: Vec<Client> = members[..5].iter().map(Machine::client).collect();
    let victims = members.split_off(5);
    let pulls = join_all((0..50).map(|number| {
        let (client, image) = (&survivors[number % 5], &images[number % 10]);
        async move { pull(client, &format!("many/app{}", number % 10), "v1", image).await }
    }));
    let deaths = async {
        for victim in victims {
            let_pass(Duration::from_millis(100)).await;
            drop(victim);
        }
    };
    tokio::join!(pulls, deaths);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_is_found_on_a_member_that_answers_late() {
    let settings = [("DOCKLESS_SWARM_COPIES", "1")];
    let holder = member(24, None, &settings, &[]);
    let others =
        [member(24, Some(holder.port()), &settings, &[]), member(24, Some(holder.port()), &settings, &[])];
    for other in &others {
        other.knows(2).await;
    }
    let image = ImageBuilder::new(1).build();
    holder.client().push_image("you/app", Some("v1"), &image).await;
    holder.process().signal(Signal::STOP);
    let goes_on = async {
        let_pass(Duration::from_secs(1)).await;
        holder.process().signal(Signal::CONT);
    };
    let clients = [others[0].client(), others[1].client()];
    let (listed, ..) =
        tokio::join!(tags(&clients[0], "you/app"), pull(&clients[1], "you/app", "v1", &image), goes_on);
    assert_eq!(listed, serde_json::json!(["v1"]));

    // The others know an older image by now.
    let newer = ImageBuilder::new(2).build();
    holder.client().push_image("you/app", Some("v1"), &newer).await;
    holder.process().signal(Signal::STOP);
    let goes_on = async {
        let_pass(Duration::from_secs(1)).await;
        holder.process().signal(Signal::CONT);
    };
    tokio::join!(pull(&clients[1], "you/app", "v1", &newer), goes_on);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_push_and_deletion_win_on_all_nodes() {
    let a = member(2, None, &[], &[]);
    let b = member(2, Some(a.port()), &[], &[]);
    let mut c = member(2, Some(a.port()), &[], &[]);
    for node in [&a, &b, &c] {
        node.knows(2).await;
    }
    let (old, new) = (ImageBuilder::new(1).build(), ImageBuilder::new(2).build());
    a.client().push_image("app", Some("v1"), &old).await;
    pull(&b.client(), "app", "v1", &old).await;
    c.client().push_image("app", Some("v1"), &new).await;
    pull(&a.client(), "app", "v1", &new).await;
    pull(&b.client(), "app", "v1", &new).await;
    let signature = ImageBuilder::new(3).artifact("example/signature").subject(&new.manifest).build();
    a.client().push_image("app", None, &signature).await;
    let path = format!("/v2/app/referrers/{}", new.manifest.digest);
    let referrers = b.client().get(&path).send().await.expect(200).json();
    assert_eq!(referrers["manifests"][0]["digest"], signature.manifest.digest.as_str());

    // One node is down during the deletion.
    for node in [&a, &b, &c] {
        node.has_enough_copies().await;
    }
    c.kill();
    b.client().delete("/v2/app/manifests/v1").send().await.expect(202);
    b.client().delete(&format!("/v2/app/manifests/{}", old.manifest.digest)).send().await.expect(202);
    for node in [&a, &b] {
        node.client().get("/v2/app/manifests/v1").send().await.expect(404);
        assert_eq!(tags(&node.client(), "app").await, serde_json::json!([]));
    }
    c.start_again(&[]);
    c.knows(2).await;
    for node in [&a, &b, &c] {
        node.client().get("/v2/app/manifests/v1").send().await.expect(404);
        node.answers(&format!("/v2/app/manifests/{}", old.manifest.digest), 404).await;
    }

    // A node without connections serves what it has, with a warning that it could not ask others.
    a.client().push_image("app", Some("v2"), &new).await;
    pull(&c.client(), "app", "v2", &new).await;
    drop((a, b));
    c.knows(0).await;
    let answer = c.client().get("/v2/app/manifests/v2").send().await.expect(200);
    assert!(answer.header("warning").is_some_and(|text| text.starts_with("110 ")), "{:?}", answer.headers);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_cannot_change_private_or_protected_content() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::io::Write::write_all(&mut users.as_file(), USERS.as_bytes()).unwrap();
    let rules = tempfile::NamedTempFile::new().unwrap();
    let text = "[[access.rules]]\nusers = ['anonymous']\nrepositories = ['public/**']\nactions = ['pull']\n\
                [[access.rules]]\nusers = ['*']\nrepositories = ['**']\nactions = ['pull', 'push', 'delete']\n";
    std::io::Write::write_all(&mut rules.as_file(), text.as_bytes()).unwrap();
    let (users, rules) = (users.path().to_str().unwrap(), rules.path().to_str().unwrap());
    let guarded = member(3, None, &[], &["--htpasswd", users, "--config", rules]);
    let open = member(3, Some(guarded.port()), &[], &[]);
    guarded.knows(1).await;
    open.knows(1).await;
    let owner = guarded.client().with_login("you", "secret");
    let (ours, theirs) = (ImageBuilder::new(1).build(), ImageBuilder::new(2).build());
    owner.push_image("public/app", Some("v1"), &ours).await;
    owner.push_image("secret/app", Some("v1"), &ours).await;
    pull(&open.client(), "public/app", "v1", &ours).await;
    open.client().get("/v2/secret/app/manifests/v1").send().await.expect(404);
    let by_digest = format!("/v2/secret/app/manifests/{}", ours.manifest.digest);
    open.client().get(&by_digest).send().await.expect(404);
    let catalog = open.client().get("/v2/_catalog").send().await.expect(200).json();
    assert_eq!(catalog["repositories"], serde_json::json!(["public/app"]));

    // Everybody may push to the open node, but the other one keeps its own images.
    for repository in ["public/app", "secret/app"] {
        open.client().push_image(repository, Some("v1"), &theirs).await;
        pull(&owner, repository, "v1", &ours).await;
    }
    owner.get(&format!("/v2/public/app/manifests/{}", ours.manifest.digest)).send().await.expect(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_and_leaves_with_commands() {
    let [a, b] = [(); 2].map(|()| Machine::new(Kind::Swarm).started());
    assert_eq!(a.ok("swarm status"), serde_json::json!({ "joined": false }));
    let created = on(&a.data(), &["swarm", "create"]).expect(0).stdout;
    let token = created.trim().strip_prefix("dockless join ").unwrap().to_owned();
    on(&b.data(), &["swarm", "join", &token[..30]]).expect(1).assert_stderr("cut off");
    assert!(b.membership().is_none());
    let nowhere = format!("127.0.0.1:{}", free_port());
    let mistyped = format!("{}@{nowhere}", token.split_once('@').unwrap().0);
    on(&b.data(), &["swarm", "join", &mistyped])
        .expect(1)
        .assert_stderr(&format!("no member was reached at {nowhere}"));
    assert!(b.membership().is_none());
    on(&a.data(), &["swarm", "join", &token]).expect(0);
    let joined = on(&b.data(), &["swarm", "join", &token, "--json"]).expect(0).json();
    assert_eq!(joined["members"][0]["connected"], true);
    assert_eq!(b.ok("swarm status")["members"][0]["id"], a.id());
    let image = ImageBuilder::new(1).build();
    b.client().push_image("app", Some("v1"), &image).await;
    let found = on(&a.data(), &["swarm", "lookup", "app"]).expect(0).stdout;
    assert_eq!(on(&a.data(), &["ls", "--swarm", "ap"]).expect(0).stdout, "app\n");
    assert!(found.contains("connected"), "{found}");
    on(&b.data(), &["swarm", "leave"]).expect(0);
    assert!(b.membership().is_none());
    a.knows(0).await;
    pull(&a.client(), "app", "v1", &image).await;
    pull(&b.client(), "app", "v1", &image).await;
    assert_eq!(image.manifest.media_type, OCI_MANIFEST);
    on(&b.data(), &["swarm", "leave"]).expect(1).assert_stderr("in no swarm");
}

/// How a malicious member responds to requests for a blob that it announces.
#[derive(Clone, Copy, Debug)]
enum Attack {
    WrongBytes,
    WrongSize,
    TooFewBytes,
    Silence,
    Refusal,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_bytes_are_rejected_and_a_retry_uses_another_member() {
    for attack in
        [Attack::WrongBytes, Attack::WrongSize, Attack::TooFewBytes, Attack::Silence, Attack::Refusal]
    {
        // With one copy, the third node has only what it pulled.
        let settings = &[("DOCKLESS_SWARM_COPIES", "1")][..];
        let honest = member(4, None, settings, &[]);
        let puller = member(4, Some(honest.port()), settings, &[]);
        let image = ImageBuilder::new(7).layers(1, 3_000_000).build();
        honest.client().push_image("app", Some("v1"), &image).await;
        let layer = image.layers[0].clone();
        let answers = move |method: &str, path: &str| {
            if !path.contains(layer.digest.as_str()) {
                return Some(Reply::missing());
            }
            let length = layer.bytes.len();
            let wrong = vec![7; length];
            match attack {
                Attack::WrongBytes => Some(Reply::of(wrong)),
                Attack::WrongSize => Some(Reply::of(vec![7; length - 1])),
                Attack::TooFewBytes => Some(Reply { length, ..Reply::of(&layer.bytes[..length / 2]) }),
                Attack::Silence if method == "GET" => None,
                Attack::Refusal if method == "GET" => Some(Reply::missing()),
                Attack::Silence | Attack::Refusal => Some(Reply::of(wrong)),
            }
        };
        let malicious_member = MaliciousMember::start(4, honest.port(), Arc::new(answers)).await;
        puller.knows(2).await;
        pull_manifest(&puller.client(), &image).await;
        let path = format!("/v2/app/blobs/{}", image.layers[0].digest);
        let mut tries = 0;
        loop {
            tries += 1;
            match puller.client().get(&path).try_send().await {
                Ok(answer) if answer.status == 200 => {
                    assert!(
                        answer.body == image.layers[0].bytes,
                        "{attack:?}: a download of wrong bytes succeeded"
                    );
                    break;
                }
                // The download was aborted or rejected. A client would retry.
                Ok(answer) => assert!(answer.status == 503 || answer.status == 404, "{attack:?}: {answer:?}"),
                Err(_) => {}
            }
            assert!(tries < 10, "{attack:?}: no correct response\n{}", puller.process().stderr());
        }
        drop(malicious_member);
    }
}

async fn pull_manifest(client: &Client, image: &Image) {
    let answer = client.get("/v2/app/manifests/v1").send().await.expect(200);
    assert_eq!(answer.body, image.manifest.bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_and_outdated_changes_of_tags_are_ignored() {
    let settings = &[("DOCKLESS_SWARM_COPIES", "1")][..];
    let honest = member(5, None, settings, &[]);
    let puller = member(5, Some(honest.port()), settings, &[]);
    let image = ImageBuilder::new(1).build();
    honest.client().push_image("app", Some("v1"), &image).await;
    let writer = honest.id();
    let evil = ImageBuilder::new(2).build();
    let evil_digest = evil.manifest.digest.to_string();
    let key = dockless_transport::NodeKey::from_seed([200; 32]);
    let now_ms = RealClock::new().unix_ms();
    let change = move |node: &str, time_ms: u64| {
        let text = format!("dockless change 1\napp\nv1\n{evil_digest}\n{time_ms}\n{node}\naccounts\n");
        let signature = dockless_oci::hex::encode(&key.sign(text.as_bytes()));
        serde_json::json!({ "repository": "app", "name": "v1", "target": evil_digest, "time_ms": time_ms,
                            "node": node, "accounts": true, "signature": signature })
    };
    let attacker_id = dockless_transport::NodeKey::from_seed([200; 32]).id().to_string();
    let changes = [
        // Changes in the name of another node, from the far future, and from long ago.
        change(&writer, now_ms + 1_000),
        change(&attacker_id, now_ms + 24 * 3_600_000),
        change(&attacker_id, 1),
    ];
    let answer = serde_json::json!({ "now_ms": now_ms, "changes": changes }).to_string();
    let answers = move |_: &str, path: &str| {
        Some(if path.starts_with("/peer/v1/changes") { Reply::of(answer.clone()) } else { Reply::missing() })
    };
    let malicious_member = MaliciousMember::start(5, honest.port(), Arc::new(answers)).await;
    puller.knows(2).await;
    honest.knows(2).await;
    for node in [&puller, &honest] {
        pull_manifest(&node.client(), &image).await;
    }
    assert!(malicious_member.asked.lock().unwrap().iter().any(|asked| asked.contains("/peer/v1/changes")));
    assert_eq!(malicious_member.key.id().to_string(), attacker_id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_secret_reaches_all_members_except_the_excluded_one() {
    let a = member(6, None, &[], &[]);
    let b = member(6, Some(a.port()), &[], &[]);
    let mut away = member(6, Some(a.port()), &[], &[]);
    let stolen = member(6, Some(a.port()), &[], &[]);
    for node in [&a, &b, &away, &stolen] {
        node.knows(3).await;
    }
    away.remembers(3).await;
    away.kill();
    a.knows(2).await;
    let id = stolen.id();
    on(&a.data(), &["swarm", "rotate", "--without", "nobody"]).expect(1).assert_stderr("no member is called");
    on(&a.data(), &["swarm", "rotate", "--without", &id[..12]]).expect(0);
    a.knows(1).await;
    b.knows(1).await;
    stolen.knows(0).await;
    // This node was down meanwhile.
    away.start_again(&[]);
    away.knows(2).await;
    assert_eq!(connected(&stolen.swarm()), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_pull_the_same_layer_exchange_pieces() {
    let source = member(21, None, &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    let pullers: Vec<Machine> =
        (0..4).map(|_| member(21, Some(source.port()), &[("DOCKLESS_SWARM_COPIES", "1")], &[])).collect();
    for puller in &pullers {
        puller.knows(4).await;
    }
    let image = ImageBuilder::new(5).layers(1, 24 << 20).build();
    source.client().push_image("large", Some("v1"), &image).await;
    let clients: Vec<Client> = pullers.iter().map(Machine::client).collect();
    join_all(clients.iter().map(|client| pull(client, "large", "v1", &image))).await;
    let own = source.id()[..8].to_owned();
    let mut from_others = 0;
    for client in &clients {
        let metrics = client.get("/metrics").send().await.expect(200);
        let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
        let received = metrics.lines().filter(|line| line.starts_with("dockless_swarm_received_bytes_total"));
        let others = received.filter(|line| !line.contains(&own));
        from_others += others.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>();
    }
    assert!(from_others > 24 << 20, "only {from_others} bytes came from members that were still receiving");
}

/// Bytes of blobs that a node received from these members.
async fn received_from(client: &Client, members: &[String]) -> u64 {
    let metrics = client.get("/metrics").send().await.expect(200);
    let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
    let received = metrics.lines().filter(|line| line.starts_with("dockless_swarm_received_bytes_total"));
    let received = received.filter(|line| members.iter().any(|member| line.contains(member)));
    received.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_layer_reaches_another_zone_once() {
    const LAYER_BYTES: u64 = 16 << 20;
    let zone = |name| [("DOCKLESS_SWARM_ZONE", name), ("DOCKLESS_SWARM_COPIES", "1")];
    let source = member(23, None, &zone("east"), &[]);
    let near = member(23, Some(source.port()), &zone("east"), &[]);
    let far: Vec<Machine> = (0..4).map(|_| member(23, Some(source.port()), &zone("west"), &[])).collect();
    for member in far.iter().chain([&near]) {
        member.knows(5).await;
    }
    let image = ImageBuilder::new(7).layers(1, LAYER_BYTES as usize).build();
    source.client().push_image("large", Some("v1"), &image).await;
    let clients: Vec<Client> = far.iter().map(Machine::client).collect();
    join_all(clients.iter().map(|client| pull(client, "large", "v1", &image))).await;
    let east: Vec<String> = [&source, &near].map(|member| member.id()[..8].to_owned()).into();
    let mut crossed = 0;
    for client in &clients {
        crossed += received_from(client, &east).await;
    }
    assert!((LAYER_BYTES..LAYER_BYTES * 2).contains(&crossed), "{crossed} bytes crossed the zones");
    assert_eq!(near.swarm().zone, "east");
}

/// The exchange of a blob on a node, once `holds` is true for it.
async fn transfer(node: &Machine, holds: impl Fn(&Transfer) -> bool) -> Transfer {
    eventually(async || {
        let Transfers { transfers } = admin::get(&node.data(), "swarm/transfers");
        transfers.iter().find(|transfer| holds(transfer)).cloned().ok_or_else(|| format!("{transfers:#?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_goes_on_after_the_node_was_killed() {
    const LAYER_BYTES: u64 = 24 << 20;
    let limits = [("DOCKLESS_SWARM_UPLOAD_LIMIT", "4MiB"), ("DOCKLESS_SWARM_COPIES", "1")];
    let source = member(24, None, &limits, &[]);
    let image = ImageBuilder::new(8).layers(1, LAYER_BYTES as usize).build();
    source.client().push_image("large", Some("v1"), &image).await;
    let mut puller = member(24, Some(source.port()), &limits[1..], &[]);
    puller.knows(1).await;
    let (client, digest) = (puller.client(), image.blobs().last().unwrap().digest.clone());
    Runtime::real().spawn("interrupted pull", async move {
        let _ = client.get(&format!("/v2/large/blobs/{digest}")).try_send().await;
    });
    let held = transfer(&puller, |transfer| transfer.held > LAYER_BYTES / 2).await.held;
    puller.kill();
    puller.start_again(&limits[1..]);
    puller.knows(1).await;
    pull(&puller.client(), "large", "v1", &image).await;
    let again = counter(&puller.client(), "dockless_swarm_received_bytes_total").await;
    // The last pieces may not have reached the disk.
    let saved = held * 3 / 4;
    assert!(again < LAYER_BYTES - saved, "{again} bytes were received again, after {held}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_that_has_failed_without_its_holder_resumes() {
    const LAYER_BYTES: u64 = 24 << 20;
    let limits = [("DOCKLESS_SWARM_UPLOAD_LIMIT", "2MiB"), ("DOCKLESS_SWARM_COPIES", "1")];
    let mut source = member(224, None, &limits, &[]);
    let image = ImageBuilder::new(8).layers(1, LAYER_BYTES as usize).build();
    source.client().push_image("large", Some("v1"), &image).await;
    let puller = member(224, Some(source.port()), &[("DOCKLESS_SWARM_ROLE", "cache"), limits[1]], &[]);
    puller.knows(1).await;
    let (client, digest) = (puller.client(), &image.blobs().last().unwrap().digest);
    let kill = async {
        let held = transfer(&puller, |transfer| transfer.held > LAYER_BYTES / 3).await.held;
        source.kill();
        held
    };
    let target = format!("/v2/large/blobs/{digest}");
    let (first, held) = tokio::join!(client.get(&target).try_send(), kill);
    assert!(first.is_err(), "the first pull has not failed");
    source.start_again(&limits[1..]);
    puller.knows(1).await;
    pull(&puller.client(), "large", "v1", &image).await;
    let received = counter(&puller.client(), "dockless_swarm_received_bytes_total").await;
    assert!(
        received < LAYER_BYTES + held * 3 / 4,
        "{received} bytes were received, {held} before the failure"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pullers_finish_without_the_source_once_they_have_every_piece() {
    const LAYER_BYTES: u64 = 24 << 20;
    let limits = |limit| [("DOCKLESS_SWARM_UPLOAD_LIMIT", limit), ("DOCKLESS_SWARM_COPIES", "1")];
    let source = member(25, None, &limits("3MiB"), &[]);
    let pullers: Vec<Machine> =
        (0..4).map(|_| member(25, Some(source.port()), &limits("1MiB"), &[])).collect();
    for puller in &pullers {
        puller.knows(4).await;
    }
    let image = ImageBuilder::new(9).layers(1, LAYER_BYTES as usize).build();
    source.client().push_image("large", Some("v1"), &image).await;
    let clients: Vec<Client> = pullers.iter().map(Machine::client).collect();
    let pulling = join_all(clients.iter().map(|client| pull(client, "large", "v1", &image)));
    let killing = async {
        let sent = |transfer: &Transfer| transfer.sent.values().sum::<u64>();
        // Once the pullers have every piece together, they no longer ask the source.
        let mut before = 0;
        loop {
            let now = sent(&transfer(&source, |transfer| sent(transfer) >= LAYER_BYTES).await);
            if std::mem::replace(&mut before, now) == now {
                break;
            }
            let_pass(Duration::from_secs(1)).await;
        }
        // The first puller of a chain has all pieces by now.
        let is_pulling = |puller: &Machine| {
            let Transfers { transfers } = admin::get(&puller.data(), "swarm/transfers");
            transfers.iter().any(|transfer| transfer.held < LAYER_BYTES)
        };
        assert!(pullers.iter().any(is_pulling), "the pulls were over before");
        drop(source);
    };
    futures_util::future::join(pulling, killing).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_send_wrong_pieces_or_none_waste_little() {
    const LAYER_BYTES: u64 = 24 << 20;
    let source = member(26, None, &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    let pullers: Vec<Machine> =
        (0..4).map(|_| member(26, Some(source.port()), &[("DOCKLESS_SWARM_COPIES", "1")], &[])).collect();
    let wasted = Arc::new(AtomicU64::new(0));
    let mut malicious = Vec::new();
    for behaviour in [Pieces::Wrong, Pieces::Wrong, Pieces::Stalled] {
        let pieces = (behaviour, LAYER_BYTES, wasted.clone());
        malicious.push(MaliciousMember::with_pieces(26, source.port(), pieces).await);
    }
    for puller in &pullers {
        puller.knows(7).await;
    }
    let image = ImageBuilder::new(10).layers(1, LAYER_BYTES as usize).build();
    source.client().push_image("large", Some("v1"), &image).await;
    let clients: Vec<Client> = pullers.iter().map(Machine::client).collect();
    join_all(clients.iter().map(|client| pull(client, "large", "v1", &image))).await;
    let wasted = wasted.load(Ordering::Relaxed);
    let wanted = LAYER_BYTES * pullers.len() as u64;
    assert!(wasted > 0 && wasted < wanted / 10, "{wasted} bytes were wasted to get {wanted}");
}

/// The sum of a counter over all labels.
async fn counter(client: &Client, name: &str) -> u64 {
    let metrics = client.get("/metrics").send().await.expect(200);
    let metrics = String::from_utf8_lossy(&metrics.body).into_owned();
    let values = metrics.lines().filter(|line| line.starts_with(name));
    values.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swarm_pulls_a_layer_from_upstream_only_once() {
    const LAYER_BYTES: u64 = 24 << 20;
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(6).layers(1, LAYER_BYTES as usize).build();
    registry.client().push_image("library/app", Some("v1"), &image).await;
    let upstream = format!("docker.io=http://{}", registry.address());
    let first = member(22, None, &[], &["--upstream", &upstream]);
    let mut members: Vec<Machine> =
        (0..5).map(|_| member(22, Some(first.port()), &[], &["--upstream", &upstream])).collect();
    members.push(first);
    for member in &members {
        member.knows(5).await;
    }
    let clients: Vec<Client> = members.iter().map(Machine::client).collect();
    join_all(clients.iter().map(|client| pull(client, "library/app", "v1", &image))).await;
    let sent = counter(&registry.client(), "dockless_http_sent_bytes_total").await;
    let logs: Vec<String> = members.iter().map(|member| member.process().stderr()).collect();
    assert!(
        sent < LAYER_BYTES * 3 / 2,
        "the registry sent {sent} bytes to six nodes\n{}",
        logs.join("\n==\n")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_is_served_before_the_bytes_in_front_of_it_arrive() {
    let settings = [("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB"), ("DOCKLESS_SWARM_COPIES", "1")];
    let sender = member(25, None, &settings, &[]);
    let receiver = member(25, Some(sender.port()), &settings[1..], &[]);
    receiver.knows(1).await;
    let image = ImageBuilder::new(1).layers(1, 24 << 20).build();
    sender.client().push_image("you/app", Some("v1"), &image).await;
    let layer = &image.layers[0];
    let client = receiver.client();
    client.get("/v2/you/app/manifests/v1").send().await.expect(200);
    let path = format!("/v2/you/app/blobs/{}", layer.digest);
    let (from, to) = (20_000_000, 20_099_999);
    let range = client.get(&path).header("range", format!("bytes={from}-{to}")).send().await.expect(206);
    assert!(range.body == layer.bytes.slice(from..=to), "the bytes differ");
    let top = on(&receiver.data(), &["swarm", "top", "--json"]).expect(0).json();
    let held = top["transfers"][0]["held"].as_u64().unwrap_or(u64::MAX);
    assert!(held < 12 << 20, "{held} bytes arrived before the range: {top}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_keeps_to_its_upload_limit_and_shows_what_it_sends() {
    let settings = [("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB"), ("DOCKLESS_SWARM_COPIES", "1")];
    let sender = member(21, None, &settings, &[]);
    let receiver = member(21, Some(sender.port()), &settings[1..], &[]);
    receiver.knows(1).await;
    let image = ImageBuilder::new(1).layers(1, 6 << 20).build();
    sender.client().push_image("you/app", Some("v1"), &image).await;
    let (client, (done, pulled)) = (receiver.client(), tokio::sync::oneshot::channel());
    let runtime = Runtime::real();
    let begun = runtime.clock.monotonic();
    runtime.spawn("pull", async move {
        pull(&client, "you/app", "v1", &image).await;
        let _ = done.send(());
    });
    for (node, direction) in [(&sender, "sent"), (&receiver, "received")] {
        let transfer = eventually(async || {
            let top = node.ok("swarm top");
            let transfer = &top["transfers"][0];
            let has_one_member = transfer[direction].as_object().is_some_and(|members| members.len() == 1);
            if has_one_member { Ok(transfer.clone()) } else { Err(top.to_string()) }
        })
        .await;
        assert_eq!(transfer["repository"], "you/app");
        let speed = transfer[format!("{direction}_per_second")].as_u64().unwrap();
        assert!(speed < 2 << 20, "{transfer}");
    }
    pulled.await.unwrap();
    assert!(runtime.clock.monotonic() - begun > Duration::from_secs(5));
}
