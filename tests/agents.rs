//! Agents in front of a cluster and of other registries.

mod following;
mod machines;
mod mirroring;
mod running;
mod sites;

use dockless_oci::{Digest, hex};
use dockless_runtime::disk::{RealDisk, read_file};
use dockless_testkit::client::parameter;
use dockless_testkit::command::{on, run_with};
use dockless_testkit::machine::swarm::meet;
use dockless_testkit::machine::{Kind, free_address};
use dockless_testkit::process::free_port;
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Image, ImageBuilder, Machine, pull};
use dockless_transport::Secret;
use futures_util::future::join_all;

type Settings<'a> = &'a [(&'a str, &'a str)];

/// A stopped agent that knows the address of at most one other.
fn stopped_agent(knows: Option<u16>, settings: Settings<'_>) -> Machine {
    let known = knows.map(|port| format!("127.0.0.1:{port}")).unwrap_or_default();
    let mut agent = Machine::new(Kind::Swarm).with(&[("DOCKLESS_SWARM_BOOTSTRAP", &known)]);
    settings.iter().for_each(|(name, value)| agent.set(&format!("DOCKLESS_{name}"), value));
    agent
}

pub(crate) async fn agents<const N: usize>(settings: Settings<'_>) -> [Machine; N] {
    let mut first = None;
    let agents = [(); N].map(|()| {
        let agent = stopped_agent(first, settings).started();
        first.get_or_insert(agent.port());
        agent
    });
    meet(&agents).await;
    agents
}

/// Starts a stopped agent, which must remember the others.
fn start_again(agent: Machine, settings: Settings<'_>) -> Machine {
    Machine { options: stopped_agent(None, settings).options, ..agent }.started()
}

/// A cluster of one server with accounts.
pub(crate) fn server() -> Machine {
    let mut server = Machine::new(Kind::Cluster);
    server.set("DOCKLESS_ACCESS_ACCOUNTS", "true");
    server.start();
    server.token("create");
    server
}

/// Waits until a node lists a problem with this code, or no longer does.
async fn has_problem(node: &Machine, code: &str, is_listed: bool) {
    let holds = async || node.status().problems.iter().any(|problem| problem.code == code) == is_listed;
    until(&format!("the problem `{code}` is listed: {}", !is_listed), holds).await;
}

/// A registry that speaks TLS at `localhost`, and the certificate that clients must trust.
fn with_tls(settings: Settings<'_>) -> (Machine, String) {
    let mut node = Machine::new(Kind::Cluster).with(settings).with(&[("DOCKLESS_TLS_NAMES", "localhost")]);
    node.options.port = Some(free_port());
    node.start();
    let pem = node.ok("status")["trust"]["pem"].as_str().unwrap().to_owned();
    (node, pem)
}

fn url(machine: &Machine) -> String {
    format!("http://{}", machine.client().address())
}

/// Adds a user, and returns a token of theirs, which is faster to check than a password.
pub(crate) fn user(server: &Machine, name: &str) -> String {
    server.run(&["user", "add", name]).expect(0);
    token(server, &["login", "--for", name])
}

fn token(server: &Machine, arguments: &[&str]) -> String {
    let added = server.run(&[&["token", "add", "--json"], arguments].concat()).expect(0).json();
    added["token"].as_str().unwrap().to_owned()
}

/// The `Authorization` for pulls from a repository, as a client gets it through an agent.
pub(crate) async fn bearer(agent: &Client, (user, password): (&str, &str), repository: &str) -> String {
    let target = format!("/v2/token?scope=repository:{repository}:pull");
    let issued = agent.with_basic(user, password).get(&target).send().await.expect(200).json();
    format!("Bearer {}", issued["token"].as_str().unwrap())
}

/// What an agent has stored for outages.
fn remembered(agent: &Machine) -> String {
    String::from_utf8(read_file(&RealDisk, &agent.data().join("agent.json"), 1 << 20).unwrap_or_default())
        .unwrap()
}

async fn sent_bytes(server: &Client) -> usize {
    let metrics = server.get("/metrics").send().await.expect(200).body;
    let mut lines = std::str::from_utf8(&metrics).unwrap().lines();
    lines.find_map(|line| line.strip_prefix("dockless_http_sent_bytes_total ")).unwrap().parse().unwrap()
}

fn paths(repository: &str, image: &Image) -> [String; 3] {
    [
        format!("/v2/{repository}/manifests/1"),
        format!("/v2/{repository}/manifests/{}", image.manifest.digest),
        format!("/v2/{repository}/blobs/{}", image.layers[0].digest),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn private_layers_leave_the_cluster_once_and_reach_only_its_users() {
    const LAYER_BYTES: usize = 6 << 20;
    let server = server();
    let (alice, bob) = (user(&server, "alice"), user(&server, "bob"));
    let secret = server.run(&["cluster", "token", "--agent"]).expect(0).stdout;
    // One of the servers is down.
    let servers = format!("http://{},{}", free_address(), url(&server));
    let agents: [Machine; 3] = agents(&[("AGENT_TOKEN", &secret), ("AGENT_SERVERS", &servers)]).await;
    let status = agents[0].run(&["swarm", "status"]).expect(0).stdout;
    assert!(status.contains("this node is an agent") && !status.contains("merge"), "{status}");
    let clients = agents.each_ref().map(|agent| agent.client());
    let logins = clients.each_ref().map(|client| client.with_login("alice", &alice));
    let image = ImageBuilder::new(1).layers(1, LAYER_BYTES).build();
    logins[0].push_image("alice/app", Some("1"), &image).await;
    let before = sent_bytes(&server.client()).await;
    join_all(logins.iter().map(|client| pull(client, "alice/app", "1", &image))).await;
    let sent = sent_bytes(&server.client()).await - before;
    assert!((LAYER_BYTES..LAYER_BYTES * 3 / 2).contains(&sent), "the cluster sent {sent} bytes");

    let of_bob = bearer(&clients[1], ("bob", &bob), "bob/app").await;
    for path in paths("alice/app", &image) {
        let refused = clients[1].get(&path).send().await.expect(401);
        let realm = parameter(refused.header("www-authenticate").unwrap(), "realm");
        assert_eq!(realm, Some(format!("http://{}/v2/token", clients[1].address())));
        clients[1].with_login("bob", &bob).get(&path).send().await.expect(403);
        clients[1].get(&path).header("authorization", &of_bob).send().await.expect(403);
        // The name of the copy leads nowhere.
        clients[1].get(&path.replace("/v2/", "/v2/cluster/")).send().await.expect(401);
        logins[1].get(&format!("{path}?ns=other.example")).send().await.expect_error(404, "NAME_UNKNOWN");
    }
    // A manifest that names the layer does not make it part of another repository, also on an agent that lacks it.
    let manifest =
        server.client().with_login("bob", &bob).push_mention("bob/app", "1", &image.manifest).await;
    let settings = [("AGENT_TOKEN", &*secret), ("AGENT_SERVERS", &*servers)];
    let empty = stopped_agent(Some(agents[0].port()), &settings).started();
    empty.knows(3).await;
    let [manifest, _, layer] = paths("bob/app", &Image { manifest, ..image.clone() });
    for client in [empty.client(), agents[1].client()] {
        let of_bob = bearer(&client, ("bob", &bob), "bob/app").await;
        client.get(&manifest).header("authorization", &of_bob).send().await.expect(200);
        for range in ["bytes=0-", "bytes=0-99"] {
            let response =
                client.get(&layer).header("authorization", &of_bob).header("range", range).send().await;
            assert_eq!(response.status, 404, "{range}");
        }
    }
    for path in ["/api/v1/repositories", "/v1/search?q=app", "/login"] {
        logins[1].get(path).send().await.expect(404);
    }
    assert!(!String::from_utf8_lossy(&clients[1].get("/metrics").send().await.body).contains("alice"));

    // The token of agents reads images, and does nothing else.
    let shared = Secret(hex::decode(secret.trim().trim_start_matches("dla1-")).unwrap().try_into().unwrap());
    let login = format!("Bearer {}", hex::encode(&shared.derive("agent login")));
    for (method, path, status) in [
        ("GET", "/v2/alice/app/manifests/1", 200),
        ("POST", "/v2/alice/app/blobs/uploads/", 401),
        ("PUT", "/v2/alice/app/manifests/2", 401),
        ("DELETE", "/v2/alice/app/manifests/1", 401),
        ("GET", "/v2/s3/bucket/tags/list", 401),
        ("GET", "/v2/token", 401),
        ("GET", "/api/v1/repositories", 401),
    ] {
        server.client().request(method, path).header("authorization", &login).send().await.expect(status);
    }
    on(&agents[0].data(), &["cluster", "join", secret.trim()]).expect(1).assert_stderr("not a cluster token");

    // Moved tags, deletions and revocations count with the next request.
    let next = ImageBuilder::new(2).build();
    server.client().with_login("alice", &alice).push_image("alice/app", Some("1"), &next).await;
    join_all(logins.iter().map(|client| pull(client, "alice/app", "1", &next))).await;
    let [by_tag, by_digest, _] = paths("alice/app", &image);
    logins[0].delete(&by_digest).send().await.expect(202);
    logins[1].get(&by_digest).send().await.expect(404);
    let of_alice = bearer(&clients[1], ("alice", &alice), "alice/app").await;
    clients[1].get(&by_tag).header("authorization", &of_alice).send().await.expect(200);
    server.run(&["user", "set", "alice", "--disabled", "true"]).expect(0);
    clients[1].get(&by_tag).header("authorization", &of_alice).send().await.expect(401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_its_cluster_an_agent_serves_known_logins_and_what_was_public() {
    let mut server = server();
    let alice = user(&server, "alice");
    let (secret, servers) = (server.run(&["cluster", "token", "--agent"]).expect(0).stdout, url(&server));
    let settings = [("AGENT_TOKEN", &*secret), ("AGENT_SERVERS", &*servers)];
    let [mut agent] = agents(&settings).await;
    let (client, owner) = (agent.client(), agent.client().with_login("alice", &alice));
    let [public, later, private] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    owner.push_image("alice/open", Some("1"), &public).await;
    owner.push_image("alice/app", Some("1"), &private).await;
    server.run(&["public", "add", "alice/open"]).expect(0);
    pull(&client, "alice/open", "1", &public).await;
    pull(&owner, "alice/app", "1", &private).await;
    let earlier = bearer(&client, ("alice", &alice), "alice/app").await;
    // Nobody pulls this release while the cluster is up.
    owner.push_image("alice/app", Some("2"), &later).await;
    agent.run(&["prefetch", "cluster/alice/app:2"]).expect(0);
    until("the tags are not copied", async || {
        let has_tag = |name| agent.run(&["inspect", name]).code == Some(0);
        has_tag("cluster/alice/app:1") && has_tag("cluster/alice/open:1")
    })
    .await;
    until("the cluster has not confirmed the release", async || {
        let entry = Digest::sha256(format!("cluster/alice/app@{}", later.manifest.digest).as_bytes());
        remembered(&agent).contains(&entry.hex()[..32])
    })
    .await;
    assert!(!remembered(&agent).contains(&alice));

    server.kill();
    agent.stop();
    let agent = start_again(agent, &settings);
    let client = agent.client();
    client.get("/v2/").send().await.expect(401);
    client.get("/readyz?for=pulls").send().await.expect(200);
    pull(&client, "alice/open", "1", &public).await;
    pull(&client.with_login("alice", &alice), "alice/app", "2", &later).await;
    let token = bearer(&client, ("alice", &alice), "alice/app").await;
    for path in paths("alice/app", &private) {
        let served = client.get(&path).header("authorization", &token).send().await.expect(200);
        assert_eq!(served.header("warning").is_some(), path.ends_with("/1"), "{path}");
    }
    let [_, _, layer] = paths("alice/app", &private);
    let (of_open, wrong) = (
        bearer(&client, ("alice", &alice), "alice/open").await,
        bearer(&client, ("alice", "wrong"), "alice/app").await,
    );
    for (request, status) in [
        (client.get(&layer), 401),
        (client.get(&layer).header("authorization", &earlier), 401),
        (client.get(&layer).header("authorization", &of_open), 401),
        (client.get(&layer).header("authorization", &wrong), 503),
        // A push would skip the layer.
        (client.head(&layer).header("authorization", &token), 503),
        (client.post("/v2/alice/app/blobs/uploads/").header("authorization", &token), 503),
    ] {
        request.send().await.expect(status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_an_outage_a_pod_moves_to_an_agent_that_never_saw_its_login() {
    let mut server = server();
    let (alice, bob) = (user(&server, "alice"), user(&server, "bob"));
    let (secret, servers) = (server.run(&["cluster", "token", "--agent"]).expect(0).stdout, url(&server));
    let [first, second] = agents(&[("AGENT_TOKEN", &secret), ("AGENT_SERVERS", &servers)]).await;
    let (image, owner) = (ImageBuilder::new(1).build(), first.client().with_login("alice", &alice));
    owner.push_image("alice/app", Some("1"), &image).await;
    pull(&owner, "alice/app", "1", &image).await;
    first.client().with_login("bob", &bob).get("/v2/alice/app/manifests/1").send().await.expect(403);
    second.client().get("/v2/").send().await.expect(401);
    until("the tag is not copied", async || first.run(&["inspect", "cluster/alice/app:1"]).code == Some(0))
        .await;

    server.kill();
    pull(&second.client().with_login("alice", &alice), "alice/app", "1", &image).await;
    second.client().with_login("bob", &bob).get("/v2/alice/app/manifests/1").send().await.expect(503);
}

#[tokio::test]
async fn a_voucher_is_no_credential_and_only_caches_learn_who_may_pull() {
    let server = server();
    let (alice, client) = (user(&server, "alice"), server.client());
    client
        .with_basic("alice", &alice)
        .push_image("alice/app", Some("1"), &ImageBuilder::new(1).build())
        .await;
    let login = client.with_basic("alice", &alice).get("/v2/").header("dockless-agent", "1").send().await;
    let voucher = login.header("dockless-voucher").unwrap();
    let manifest =
        client.get("/v2/alice/app/manifests/1").header("authorization", format!("Bearer {voucher}"));
    manifest.send().await.expect(401);
    let form = format!("grant_type=refresh_token&refresh_token={voucher}");
    client.post("/v2/token").body(form).send().await.expect(401);
    let query = serde_json::json!({ "vouchers": [voucher], "repositories": [] }).to_string();
    client.with_basic("alice", &alice).post("/agent/v1/consents").body(query).send().await.expect(401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_of_the_cluster_hold_for_cached_layers_and_during_an_outage() {
    let mut server = server();
    let (alice, bob) = (user(&server, "alice"), user(&server, "bob"));
    let (secret, servers) = (server.run(&["cluster", "token", "--agent"]).expect(0).stdout, url(&server));
    let settings = [("AGENT_TOKEN", &*secret), ("AGENT_SERVERS", &*servers)];
    let [mut agent] = agents(&settings).await;
    let client = agent.client();
    let [public, deleted, of_bob] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    client.with_login("alice", &alice).push_image("alice/open", Some("1"), &public).await;
    client.with_login("alice", &alice).push_image("alice/app", Some("1"), &deleted).await;
    client.with_login("bob", &bob).push_image("bob/app", Some("1"), &of_bob).await;
    server.run(&["public", "add", "alice/open"]).expect(0);
    // docker and skopeo get a token also without a login.
    let issued = client.get("/v2/token?scope=repository:alice/open:pull").send().await.expect(200).json();
    let pulls = [
        (paths("alice/open", &public), format!("Bearer {}", issued["token"].as_str().unwrap())),
        (paths("alice/app", &deleted), bearer(&client, ("alice", &alice), "alice/app").await),
        (paths("bob/app", &of_bob), bearer(&client, ("bob", &bob), "bob/app").await),
    ];
    for (paths, token) in &pulls {
        for path in paths {
            client.get(path).header("authorization", token).send().await.expect(200);
        }
    }
    until("the tag is not copied", async || agent.run(&["inspect", "cluster/alice/open:1"]).code == Some(0))
        .await;
    let [(public, _), (deleted, _), (of_bob, bobs_token)] = &pulls;

    server.run(&["rm", "alice/app"]).expect(0);
    server.run(&["user", "set", "bob", "--disabled", "true"]).expect(0);
    let new = bearer(&client, ("alice", &alice), "alice/app").await;
    client.get(&deleted[2]).header("authorization", &new).send().await.expect(404);
    client.get(&deleted[1]).header("authorization", &new).send().await.expect(404);
    client.get(&of_bob[1]).header("authorization", bobs_token).send().await.expect(401);

    server.kill();
    agent.kill();
    let agent = start_again(agent, &settings);
    for path in public {
        agent.client().get(path).send().await.expect(200);
    }
    for (paths, (user, password)) in [(deleted, ("alice", &alice)), (of_bob, ("bob", &bob))] {
        for path in paths {
            agent.client().with_basic(user, password).get(path).send().await.expect(503);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_upstream_image_goes_only_to_callers_whom_the_upstream_accepts() {
    let mut registry = server();
    let (alice, bob) = (user(&registry, "alice"), user(&registry, "bob"));
    let (private, public) = (ImageBuilder::new(1).layers(1, 1 << 20).build(), ImageBuilder::new(2).build());
    let owner = registry.client().with_login("alice", &alice);
    owner.push_image("alice/app", Some("1"), &private).await;
    owner.push_image("alice/open", Some("1"), &public).await;
    registry.run(&["public", "add", "alice/open"]).expect(0);
    let address = url(&registry);
    let upstreams = format!(
        "[{{ address = 'hub.example={address}' }},
          {{ address = 'open.example={address}', username = 'alice', password = '{alice}', share_private = true }}]"
    );
    let secret = "ab".repeat(32);
    let settings = [("AGENT_TOKEN", &*secret), ("UPSTREAM", &*upstreams)];
    let [first, mut second] = agents(&settings).await;
    let mirrored = paths("alice/app", &private).map(|path| format!("{path}?ns=hub.example"));
    let before = sent_bytes(&registry.client()).await;
    for client in [first.client(), second.client()] {
        for path in &mirrored {
            client.with_basic("alice", &alice).get(path).send().await.expect(200);
            let refused = client.get(path).send().await.expect(401);
            assert!(refused.header("www-authenticate").unwrap().starts_with("Basic"));
            client.with_basic("bob", &bob).get(path).send().await.expect(403);
        }
        // A login for the agent itself is not passed on.
        for path in paths("hub.example/alice/app", &private) {
            client.with_basic("alice", &alice).get(&path).send().await.expect(403);
        }
    }
    assert!(sent_bytes(&registry.client()).await - before < 3 << 19, "the layer was sent twice");
    pull(&second.client(), "open.example/alice/app", "1", &private).await;
    pull(&second.client(), "hub.example/alice/open", "1", &public).await;
    second.client().post("/v2/hub.example/alice/app/blobs/uploads/").send().await.expect(403);

    registry.kill();
    second.stop();
    let second = start_again(second, &settings);
    pull(&second.client(), "hub.example/alice/open", "1", &public).await;
    for path in &mirrored {
        second.client().get(path).send().await.expect(401);
        second.client().with_basic("alice", "any").get(path).send().await.expect(503);
    }
}

#[test]
fn settings_that_an_agent_would_ignore_are_refused() {
    let secret = "ab".repeat(32);
    let (token, servers) =
        (("DOCKLESS_AGENT_TOKEN", &*secret), ("DOCKLESS_AGENT_SERVERS", "http://127.0.0.1:1"));
    for (variables, cause) in [
        (&[servers][..], "needs `agent.token`"),
        (&[token], "has no cluster"),
        (&[token, ("DOCKLESS_AGENT_SERVERS", "a.lan:5000")], "only scheme, host and port"),
        (&[token, servers, ("DOCKLESS_ACCESS_ACCOUNTS", "true")], "cannot have `access.accounts`"),
        (&[("DOCKLESS_UPSTREAM", "[{ address = '*' }]")], "only an agent"),
        (&[token, ("DOCKLESS_UPSTREAM", "[{ address = '*', share_private = true }]")], "for one registry"),
        (&[token, servers, ("DOCKLESS_READ_ONLY", "true")], "cannot have `read_only`"),
    ] {
        run_with(variables, &["config"]).expect(2).assert_stderr(cause);
    }
}
