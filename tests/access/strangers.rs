//! Every route of every protocol, without a login, at each kind of node.

use std::net::Ipv4Addr;

use dockless_oci::Digest;
use dockless_testkit::machine::{Kind, free_address};
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Image, ImageBuilder, Machine, Response};

use super::routes::{self, Level, Request, Route};
use super::site::text;

const AGENT_TOKEN: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// A node with all protocols.
struct Node {
    kind: &'static str,
    machine: Machine,
    objects: Client,
    /// That of the user `acme`, if the registry has logins.
    password: Option<String>,
}

impl Node {
    fn start(kind: &'static str, mut machine: Machine) -> Self {
        let objects = free_address();
        // Agents and guests have no buckets. Their registry's port gets those requests.
        let is_cache = ["agent", "guest"].contains(&kind);
        if !is_cache {
            machine.set("DOCKLESS_S3_LISTEN", &objects);
            machine.set("DOCKLESS_VOLUMES_DOCKYARD", "/nonexistent");
        }
        // Otherwise wrong passwords would be delayed.
        machine.set("DOCKLESS_HTTP_TRUSTED_PROXIES", "127.0.0.1");
        machine.start();
        let objects = if is_cache { machine.client() } else { Client::new(objects.parse().unwrap()) };
        Self { kind, machine, objects, password: None }
    }

    /// A node that is, or will be, part of the registry of `self`.
    fn beside(&self, kind: &'static str, machine: Machine) -> Self {
        Self { password: self.password.clone(), ..Self::start(kind, machine) }
    }

    /// The owner of `acme/`, on the node's machine.
    fn owner(&self) -> Client {
        let client = self.machine.client();
        self.password.as_ref().map_or(client.clone(), |password| client.with_login("acme", password))
    }

    /// Sends each route's request for `acme/app`, as a client behind a proxy does. NDN has no proxies, and the matrix
    /// tries it.
    async fn walk(&self, image: &Image) -> Vec<(Route, Request, Response)> {
        let mut answers = Vec::new();
        for (serial, route) in (1..).zip(routes::all()).filter(|(_, route)| route.protocol != "ndn") {
            let mut template = route.template.replace("{organisation}/", "{owner}/");
            for (placeholders, value) in [
                ("{repository}", "acme/app"),
                ("{owner}", "acme"),
                ("{tag} {reference}", "1"),
                ("{user} {team} {token} {organisation} {volume} {rule} {login} {secret}", "none"),
                ("{kind}", "retention"),
                ("{digest}", Digest::sha256(b"missing").as_str()),
                ("{layer}", image.layers[0].digest.hex()),
                ("{manifest}", image.manifest.digest.hex()),
            ] {
                for placeholder in placeholders.split(' ') {
                    template = template.replace(placeholder, value);
                }
            }
            let mut request = Request::parse(&template);
            let address = Ipv4Addr::from_bits((10 << 24) + serial);
            request.headers.insert("x-forwarded-for".into(), address.to_string());
            let client = if route.protocol == "s3" { self.objects.clone() } else { self.machine.client() };
            let response = request.send(&client).await;
            answers.push((route, request, response));
        }
        assert!(answers.len() > 250);
        answers
    }
}

/// One node of each kind. All have, or have cached, the image `acme/app:1`.
async fn all_kinds(has_logins: bool, image: &Image) -> Vec<Node> {
    let first = async |kind, group| {
        let settings = [
            ("DOCKLESS_ACCESS_ACCOUNTS", if has_logins { "true" } else { "false" }),
            ("DOCKLESS_CLUSTER_AGENT_TOKEN", AGENT_TOKEN),
        ];
        let mut node = Node::start(kind, Machine::new(group).with(&settings));
        node.password = has_logins.then(|| node.machine.add_user("acme"));
        node.owner().push_image("acme/app", Some("1"), image).await;
        node
    };
    let single = first("single node", Kind::Swarm).await;
    let swarm = first("founder of a swarm", Kind::Swarm).await;
    let cluster = first("founder of a cluster", Kind::Cluster).await;
    swarm.machine.ok("swarm create");
    cluster.machine.ok("cluster create");
    // None of the others is told to need logins.
    let member = swarm.beside("member of a swarm", Machine::new(Kind::Swarm));
    let cache =
        swarm.beside("cache of a swarm", Machine::new(Kind::Swarm).with(&[("DOCKLESS_SWARM_ROLE", "cache")]));
    let follower = cluster.beside("member of a cluster", Machine::new(Kind::Cluster));
    for (node, first) in [(&member, &swarm), (&cache, &swarm), (&follower, &cluster)] {
        node.machine.join(&first.machine);
    }
    let token = swarm.machine.ok("swarm token --guest")["token"].as_str().unwrap().to_owned();
    let guest = swarm.beside("guest", Machine::new(Kind::Swarm).with(&[("DOCKLESS_SWARM_TOKEN", &token)]));
    let server = format!("http://{}", single.machine.client().address());
    let of_agent = [("DOCKLESS_AGENT_TOKEN", AGENT_TOKEN), ("DOCKLESS_AGENT_SERVERS", &server)];
    let agent = single.beside("agent", Machine::new(Kind::Swarm).with(&of_agent));
    let nodes = vec![single, swarm, member, cache, cluster, follower, guest, agent];
    for node in &nodes {
        let has_image = async || node.owner().get("/v2/acme/app/manifests/1").send().await.status == 200;
        until(node.kind, has_image).await;
        dockless_testkit::pull(&node.owner(), "acme/app", "1", image).await;
    }
    nodes
}

/// Whether a response has something of the image that no request names.
fn reveals(response: &Response, image: &Image) -> bool {
    text(response).contains(image.config.digest.hex()) || response.body == image.layers[0].bytes
}

fn image() -> Image {
    ImageBuilder::new(1).layers(1, 100).build()
}

#[tokio::test]
async fn with_logins_no_kind_of_node_gives_a_stranger_anything() {
    let image = image();
    let nodes = all_kinds(true, &image).await;
    let mut wrong = Vec::new();
    for node in &nodes {
        for (route, request, response) in node.walk(&image).await {
            // A token without a login grants nothing.
            let is_harmless = route.needs == Level::Nothing || route.template == "GET /v2/token";
            let is_served = match request.shows {
                Some(shown) => shown.split(" or ").any(|part| text(&response).contains(part)),
                None => (200..300).contains(&response.status),
            };
            if reveals(&response, &image) || (is_served && !is_harmless) {
                wrong.push(format!("{}: {}: {}", node.kind, route.template, response.status));
            }
        }
        dockless_testkit::pull(&node.owner(), "acme/app", "1", &image).await;
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn without_logins_no_kind_of_node_serves_a_proxy() {
    let image = image();
    let nodes = all_kinds(false, &image).await;
    let mut wrong = Vec::new();
    for node in &nodes {
        for (route, request, response) in node.walk(&image).await {
            let is_own_metric = request.target == "/metrics" && ["agent", "guest"].contains(&node.kind);
            let is_probe = ["/healthz", "/readyz"].contains(&request.target.as_str()) || is_own_metric;
            let names_image = text(&response).contains("acme/app");
            if (response.status != 403 && !is_probe) || names_image {
                wrong.push(format!("{}: {}: {}", node.kind, route.template, response.status));
            }
        }
        dockless_testkit::pull(&node.owner(), "acme/app", "1", &image).await;
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn in_place_of_distribution_a_proxy_gets_only_its_paths() {
    let (image, mut machine) = (image(), Machine::new(Kind::Swarm));
    let storage = machine.directory.path().join("registry");
    let file = format!("version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\n", storage.display());
    machine.options.arguments.push(machine.write("config.yml", &file));
    let mut node = Node::start("replacement", machine);
    node.machine.client().push_image("acme/app", Some("1"), &image).await;
    for (route, request, response) in node.walk(&image).await {
        let target = request.target.as_str();
        if route.protocol == "s3" {
            assert_eq!(response.status, 403, "{}", route.template);
        } else if target == "/" || target.starts_with("/?") || ["/healthz", "/readyz"].contains(&target) {
            assert!(
                response.status == 200 && !text(&response).contains("acme"),
                "{}: {response:?}",
                route.template
            );
        } else if !target.starts_with("/v2/") {
            assert!(response.status == 404 && text(&response).contains("only /v2"), "{}", route.template);
        }
    }
    let through_proxy = async |node: &Node, target: &str| {
        node.machine.client().get(target).header("x-real-ip", "192.0.2.7").send().await.status
    };
    assert_eq!(through_proxy(&node, "/v2/acme/app/manifests/1").await, 200);
    node.machine.client().get("/api/v1/repositories").send().await.expect(200);

    // The proxy protects only the paths below the prefix.
    node.machine.stop();
    node.machine.set("REGISTRY_HTTP_PREFIX", "/registry/");
    node.machine.start();
    assert_eq!(through_proxy(&node, "/registry/v2/acme/app/manifests/1").await, 200);
    assert_eq!(through_proxy(&node, "/v2/acme/app/manifests/1").await, 404);

    node.machine.stop();
    node.machine.set("DOCKLESS_ACCESS_TRUSTED_NETWORK", "true");
    node.machine.start();
    assert_eq!(through_proxy(&node, "/registry/api/v1/repositories").await, 200);
}

#[tokio::test]
async fn without_logins_volumes_need_the_admin_socket() {
    let image = image();
    let node = Node::start(
        "trusted",
        Machine::new(Kind::Swarm).with(&[("DOCKLESS_ACCESS_TRUSTED_NETWORK", "true")]),
    );
    let (machine, client) = (&node.machine, node.machine.client());
    client.push_image("acme/app", Some("1"), &image).await;
    machine.ok("volume create ledgers");
    machine.ok("volume snapshot ledgers monday");
    let digest = machine.ok("inspect volumes/ledgers:monday")["digest"].as_str().unwrap().to_owned();
    // From this machine, and for the volume in place of each repository.
    let mut wrong = Vec::new();
    for route in
        routes::all().into_iter().filter(|route| !["ndn", "s3", "oss"].contains(&route.protocol.as_str()))
    {
        let template =
            route.template.replace("{repository}", "volumes/ledgers").replace("{volume}", "ledgers");
        let template = template.replace("{manifest}", &digest[7..]).replace("{digest}", &digest);
        let template =
            template.replace("{reference}", "monday").replace("{tag}", "monday").replace(":1", ":monday");
        let request = Request::parse(&template.replace("/1", "/monday").replace(['{', '}'], ""));
        let response = request.send(&client).await;
        // Those for administrators show the state of the node, which has at most the sizes of volumes.
        let is_about_it = route.needs != Level::Administer
            && [&request.target, &request.body].iter().any(|text| text.contains("ledgers"));
        let is_served = (200..300).contains(&response.status) && route.needs != Level::Nothing;
        let is_dockyard = request.target.starts_with("/volume/") || request.target == "/volume";
        if is_served && (is_about_it || is_dockyard) && request.shows.is_none() {
            wrong.push(format!("{}: {}", route.template, response.status));
        }
        if !is_about_it && route.needs < Level::Own && text(&response).contains("ledgers") {
            wrong.push(format!("{} names it", route.template));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    let refusal = client.get("/v2/volumes/ledgers/manifests/monday").send().await.expect(403);
    assert!(text(&refusal).contains("volumes need a login"), "{refusal:?}");
    assert_eq!(machine.ok("inspect volumes/ledgers:monday")["digest"], digest);
    machine.ok("volume rm ledgers");
}
