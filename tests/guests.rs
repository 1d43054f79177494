//! Guests of a swarm and of a cluster.

mod front;
mod modified;

use std::path::Path;

use dockless_runtime::disk::{RealDisk, create_dir_durable, write_file_durable};
use dockless_testkit::client::basic;
use dockless_testkit::command::run_with;
use dockless_testkit::machine::Kind;
use dockless_testkit::machine::swarm::member;
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Image, ImageBuilder, Machine, pull};
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};

/// All bytes of the members' secret.
const SECRET: u8 = 50;

/// A layer that is exchanged in four pieces.
const LAYER_BYTES: usize = 1 << 20;

const ACCOUNTS: (&str, &str) = ("DOCKLESS_ACCESS_ACCOUNTS", "true");

pub(crate) fn guest(token: &str) -> Machine {
    Machine::new(Kind::Swarm).with(&[("DOCKLESS_SWARM_TOKEN", token)]).started()
}

fn restart(mut guest: Machine, token: &str) -> Machine {
    guest.stop();
    guest.with(&[("DOCKLESS_SWARM_TOKEN", token)]).started()
}

pub(crate) fn guest_token(member: &Machine) -> String {
    let command = member.run(&["swarm", "token", "--guest"]).expect(0).stdout;
    command.trim().strip_prefix("dockless join ").unwrap().to_owned()
}

/// Stores a login for a guest, as `docker login` does in `directory`.
pub(crate) fn store_login(directory: &Path, guest: &Machine, (user, password): (&str, &str)) {
    let auth = basic(user, password).replace("Basic ", "");
    let text = json!({ "auths": { guest.client().address().to_string(): { "auth": auth } } }).to_string();
    create_dir_durable(&RealDisk, directory).unwrap();
    write_file_durable(&RealDisk, &directory.join("config.json"), text.as_bytes(), true).unwrap();
}

/// Adds a user, and returns a token of theirs, which is faster to check than a password.
fn user(member: &Machine, arguments: &[&str]) -> String {
    member.run(&[&["user", "add"], arguments].concat()).expect(0);
    let added = member.run(&["token", "add", "--json", "login", "--for", arguments[0]]).expect(0).json();
    added["token"].as_str().unwrap().to_owned()
}

/// Waits until a guest reaches exactly this many members and other guests.
async fn reaches(guest: &Machine, members: usize, guests: usize) {
    until("the guest reaches other nodes than expected", async || {
        let status = guest.status().guest.unwrap();
        status.members.iter().filter(|one| one.reached).count() == members && status.guests == guests
    })
    .await;
}

/// The bytes that a guest has received from the members.
pub(crate) async fn from_members(guest: &Machine) -> usize {
    let metrics = guest.client().get("/metrics").send().await.expect(200).body;
    let mut lines = std::str::from_utf8(&metrics).unwrap().lines();
    let line = lines.find(|line| line.starts_with("dockless_upstream_received_bytes_total"));
    line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).layers(1, LAYER_BYTES).build()
}

fn paths(repository: &str, image: &Image) -> [String; 3] {
    [
        format!("/v2/{repository}/manifests/1"),
        format!("/v2/{repository}/manifests/{}", image.manifest.digest),
        format!("/v2/{repository}/blobs/{}", image.layers[0].digest),
    ]
}

async fn login_status(client: &Client, user: &str, password: &str) -> u16 {
    client.with_basic(user, password).get("/v2/token").send().await.status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_works_on_after_losing_a_server_and_removing_a_user() {
    let a = member(SECRET, None, &[ACCOUNTS], &[]);
    let [b, c] = [(); 2].map(|()| member(SECRET, Some(a.port()), &[], &[]));
    for server in [&a, &b, &c] {
        server.knows(2).await;
    }
    let (alice, bob) = (user(&a, &["alice", "--administrator"]), user(&a, &["bob"]));
    for server in [&b, &c] {
        let client = server.client();
        until("the users are not shared", async || {
            client.get("/v2/").send().await.status == 401 && login_status(&client, "bob", &bob).await == 200
        })
        .await;
    }
    let token = guest_token(&a);
    assert_eq!(token.matches(',').count(), 2, "the token lacks the other members");
    let token = token.split(',').next().unwrap().to_owned();
    let (of_alice, of_bob) = (guest(&token), guest(&token));
    reaches(&of_alice, 3, 1).await;
    reaches(&of_bob, 3, 1).await;
    assert!(of_bob.run(&["status"]).stdout.contains("guest; reaches 3 of 3 members"));

    let (private, as_bob) = (image(1), of_bob.client().with_login("bob", &bob));
    as_bob.push_image("bob/app", Some("1"), &private).await;
    as_bob.post("/v2/alice/app/blobs/uploads/").send().await.expect(403);
    until("the image is not replicated", async || {
        [&a, &b, &c].iter().all(|server| {
            let has = server.run(&["inspect", "bob/app:1"]).code == Some(0);
            has && server.swarm().too_few_copies == 0
        })
    })
    .await;

    // The only server in the token is lost.
    drop(a);
    let of_alice = restart(of_alice, &token);
    reaches(&of_alice, 2, 1).await;
    pull(&as_bob, "bob/app", "1", &private).await;
    let as_alice = of_alice.client().with_login("alice", &alice);
    pull(&as_alice, "bob/app", "1", &private).await;
    assert!(from_members(&of_alice).await < LAYER_BYTES, "the layer did not come from the other guest");
    for path in paths("bob/app", &private) {
        of_alice.client().get(&path).send().await.expect(401);
    }

    b.run(&["user", "rm", "bob"]).expect(0);
    for node in [&c, &of_bob] {
        let client = node.client();
        until("the user can log in", async || login_status(&client, "bob", &bob).await == 401).await;
    }
    as_alice.push_image("alice/app", Some("1"), &image(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_share_a_layer_act_as_their_users_and_end_with_a_rotation() {
    let server = member(SECRET, None, &[ACCOUNTS, ("DOCKLESS_AUDIT_FILE", "-")], &[]);
    let (alice, token) = (user(&server, &["alice"]), guest_token(&server));
    let mut with_file = Machine::new(Kind::Swarm);
    let file = with_file.write("token", &format!("{token}\n"));
    with_file.set("DOCKLESS_SWARM_TOKEN_FILE", &file);
    let guests = [with_file.started(), guest(&token), guest(&token)];
    for guest in &guests {
        reaches(guest, 1, 2).await;
    }
    let clients = guests.each_ref().map(|guest| guest.client().with_login("alice", &alice));
    let large = ImageBuilder::new(1).layers(1, 4 * LAYER_BYTES).build();
    clients[0].push_image("alice/app", Some("1"), &large).await;
    join_all(clients.iter().map(|client| pull(client, "alice/app", "1", &large))).await;
    let sent: usize = join_all(guests.iter().map(from_members)).await.into_iter().sum();
    // Two guests may begin in the same moment.
    assert!((4 * LAYER_BYTES..9 * LAYER_BYTES).contains(&sent), "the member sent {sent} bytes");
    let audit = server.process().stdout();
    let mut entries = audit.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let push =
        entries.find(|entry| entry["target"] == "/v2/alice/app/manifests/1" && entry["result"] == "done");
    assert_eq!(push.unwrap()["user"], "alice");

    for command in
        ["swarm token", "swarm token --guest", "swarm rotate", "swarm create", "cluster create", "user ls"]
    {
        guests[0].run(&command.split(' ').collect::<Vec<_>>()).expect(1).assert_stderr("is a guest");
    }
    server.run(&["swarm", "join", &token]).expect(1).assert_stderr("cannot become a guest");

    server.run(&["swarm", "rotate"]).expect(0);
    let [_, _, last] = guests;
    last.client().with_basic("alice", &alice).get("/v2/alice/app/manifests/2").send().await.expect(503);
    assert!(last.run(&["status"]).stdout.contains("the guest token was replaced"));
    let last = restart(last, &guest_token(&server));
    last.client().with_login("alice", &alice).get("/v2/alice/app/tags/list").send().await.expect(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_sends_no_login_to_an_excluded_member_also_after_a_restart() {
    let mut server = member(SECRET, None, &[ACCOUNTS], &[]);
    let excluded = member(SECRET, Some(server.port()), &[], &[]);
    server.knows(1).await;
    let (alice, token) = (user(&server, &["alice"]), guest_token(&server));
    let laptop = guest(&token);
    reaches(&laptop, 2, 0).await;
    server.run(&["swarm", "rotate", "--without", &excluded.id()]).expect(0);
    until("the guest goes on", async || laptop.run(&["status"]).stdout.contains("token was replaced")).await;
    assert_eq!(login_status(&laptop.client(), "alice", &alice).await, 503);
    server.stop();
    let laptop = restart(laptop, &token);
    assert_eq!(login_status(&laptop.client(), "alice", &alice).await, 503);
    assert_eq!(login_status(&excluded.client(), "alice", &alice).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_guest_reports_no_engine_and_no_other_guests() {
    let server = member(SECRET, None, &[], &[]);
    let laptop = guest(&guest_token(&server));
    reaches(&laptop, 1, 0).await;
    laptop.client().push_image("you/app", Some("1"), &image(1)).await;
    let tags = laptop.run(&["tags", "cluster/you/app"]).expect(0).stdout;
    assert!(tags.contains("not on this node"), "{tags}");
    let status = laptop.run(&["swarm", "status"]).expect(0).stdout;
    assert_eq!(status, "this node is a guest; `dockless status` shows its members\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offline_guest_serves_each_user_what_they_may_pull() {
    let server = member(SECRET, None, &[ACCOUNTS], &[]);
    let (alice, root) = (user(&server, &["alice"]), user(&server, &["root", "--administrator"]));
    let (bob, carol, token) = (user(&server, &["bob"]), user(&server, &["carol"]), guest_token(&server));
    let laptop = guest(&token);
    let (client, owner) = (laptop.client(), server.client().with_login("root", &root));
    let [private, public, of_bob] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    for (repository, image) in [("alice/app", &private), ("alice/open", &public), ("bob/app", &of_bob)] {
        owner.push_image(repository, Some("1"), image).await;
    }
    server.run(&["public", "add", "alice/open"]).expect(0);
    pull(&client.with_login("alice", &alice), "alice/app", "1", &private).await;
    pull(&client.with_login("bob", &bob), "bob/app", "1", &of_bob).await;
    pull(&client, "alice/open", "1", &public).await;
    assert_eq!(login_status(&client, "carol", &carol).await, 200);
    until("the tags are not copied", async || {
        let has_tag = |name| laptop.run(&["inspect", name]).code == Some(0);
        ["cluster/alice/app:1", "cluster/alice/open:1", "cluster/bob/app:1"].into_iter().all(has_tag)
    })
    .await;
    server.run(&["user", "rm", "bob"]).expect(0);
    assert_eq!(login_status(&client, "bob", &bob).await, 401);

    drop(server);
    let mut laptop = restart(laptop, &token);
    let client = laptop.client();
    client.get("/v2/").send().await.expect(401);
    pull(&client.with_login("alice", &alice), "alice/app", "1", &private).await;
    pull(&client, "alice/open", "1", &public).await;
    let ([_, _, layer], [of_bob, ..]) = (paths("alice/app", &private), paths("bob/app", &of_bob));
    let refused = [
        (client.with_login("carol", &carol), &layer),
        (client.with_login("alice", "wrong"), &layer),
        (client.with_basic("alice", "wrong"), &layer),
        (client.with_login("bob", &bob), &of_bob),
    ];
    for response in join_all(refused.iter().map(|(client, path)| client.get(path).send())).await {
        response.expect(503);
    }
    client.get(&layer).send().await.expect(401);
    #[expect(clippy::disallowed_methods, reason = "a file of a real process")]
    let stored = std::fs::read_to_string(laptop.data().join("agent.json")).unwrap();
    assert!(!stored.contains(&alice));

    // A week later.
    let (file, mut stored) =
        (laptop.data().join("agent.json"), serde_json::from_str::<Value>(&stored).unwrap());
    for pull in stored["allowed_logins"].as_array_mut().unwrap() {
        pull[1] = (pull[1].as_u64().unwrap() - 7 * 24 * 3_600_000).into();
    }
    laptop.stop();
    #[expect(clippy::disallowed_methods, reason = "a file of a real process")]
    std::fs::write(file, stored.to_string()).unwrap();
    laptop.start();
    laptop.client().with_basic("alice", &alice).get(&layer).send().await.expect(503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_credentials_end_offline_access_to_all_repositories() {
    let server = member(SECRET, None, &[ACCOUNTS], &[]);
    let logins = ["alice", "bob"].map(|name| (name, user(&server, &[name])));
    let (laptop, private) = (guest(&guest_token(&server)), ImageBuilder::new(1).build());
    let [alice, bob] = logins.each_ref().map(|(name, token)| laptop.client().with_basic(name, token));
    for (client, repository) in [(&alice, "alice/app"), (&bob, "bob/app")] {
        client.push_image(repository, Some("1"), &private).await;
        pull(client, repository, "1", &private).await;
    }
    server.run(&["user", "rm", "bob"]).expect(0);
    bob.get("/v2/bob/other/manifests/1").send().await.expect(401);
    assert_ne!(alice.get("/v2/bob/other/manifests/1").send().await.status, 200);

    drop(server);
    alice.get(&paths("alice/app", &private)[1]).send().await.expect(200);
    bob.get(&paths("bob/app", &private)[1]).send().await.expect(503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_member_does_not_make_a_guest_offline() {
    let first = member(SECRET, None, &[ACCOUNTS], &[]);
    let (alice, token) = (user(&first, &["alice"]), guest_token(&first));
    // It goes on using the only member that there is at its start.
    let laptop = guest(&token);
    let (client, private) = (laptop.client().with_basic("alice", &alice), image(1));
    client.push_image("alice/app", Some("1"), &private).await;
    pull(&client, "alice/app", "1", &private).await;
    let second = member(SECRET, Some(first.port()), &[], &[]);
    reaches(&laptop, 2, 0).await;
    first.process().signal(Signal::STOP);
    // The command waits for the silent member, but the change is made.
    drop(second.run(&["user", "rm", "alice"]));
    client.get(&paths("alice/app", &private)[1]).send().await.expect(401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_has_guests_too() {
    let mut server = Machine::new(Kind::Cluster);
    server.set("DOCKLESS_ACCESS_ACCOUNTS", "true");
    server.start();
    server.run(&["swarm", "token", "--guest"]).expect(1).assert_stderr("only members");
    server.token("create");
    let password = server.run(&["user", "add", "alice", "--json"]).expect(0).json()["password"].clone();
    let token = server.run(&["cluster", "token", "--guest"]).expect(0).stdout;
    let guests = [guest(&token), guest(&token)];
    reaches(&guests[1], 1, 1).await;
    let clients = guests.each_ref().map(|one| one.client().with_login("alice", password.as_str().unwrap()));
    let private = image(1);
    clients[0].push_image("alice/app", Some("1"), &private).await;
    for client in &clients {
        pull(client, "alice/app", "1", &private).await;
    }
    assert!(from_members(&guests[1]).await < LAYER_BYTES, "the layer did not come from the other guest");
    server.run(&["cluster", "rotate"]).expect(0);
    reaches(&guests[1], 0, 1).await;
}

#[test]
fn settings_that_a_guest_would_ignore_are_refused() {
    let token = modified::issuer().token(vec!["127.0.0.1:1".to_owned()]).to_string();
    let whole = ("DOCKLESS_SWARM_TOKEN", &*token);
    for (variables, cause) in [
        (&[("DOCKLESS_SWARM_TOKEN", &token[..100])][..], "cut off"),
        (&[whole, ACCOUNTS], "a guest cannot have `access.accounts`"),
        (&[whole, ("DOCKLESS_AGENT_SERVERS", "http://127.0.0.1:1")], "remove `agent.servers`"),
    ] {
        run_with(variables, &["config"]).expect(2).assert_stderr(cause);
    }
}
