//! A node that speaks all protocols, with users, content and a small OpenID provider.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dockless_runtime::Runtime;
use dockless_runtime::disk::{RealDisk, read_file, write_file_durable};
use dockless_testkit::command::on;
use dockless_testkit::machine::Kind;
use dockless_testkit::process::{Options, binary, free_port};
use dockless_testkit::{Client, Image, ImageBuilder, Machine, Process, Response};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::policies::Policy;

/// The password of all users, and the content of the secret file.
pub(super) const PASSWORD: &str = "wonderland";
const HASH: &str = "$2y$05$gz.0xYumKv36OJu.PMR4l.wn4xePV45xS68rUXLo.Att03.AEShuS";

/// `root` is an administrator. The account `alice`, `fred` of the password file and `olga` of the provider own the
/// organisations `acme`, `s3` and `volumes`. There are the images `acme/app:1` and `alice/app:1`, the bucket `oss`
/// and the volume `existing`.
pub(super) struct Site {
    pub(super) node: Process,
    pub(super) objects: Client,
    pub(super) ndn_port: u16,
    pub(super) image: Image,
    /// All requests to the provider, which is also the node's webhook.
    pub(super) received: Arc<Mutex<String>>,
    /// The rule that refuses all images, if any.
    pub(super) policy: Option<Policy>,
    /// A guest that gets the requests for the routes that it passes on.
    pub(super) guest: Option<Machine>,
    options: Options,
    /// The other members of its swarm or cluster.
    others: Vec<Site>,
    /// The number of requests so far.
    turn: AtomicUsize,
}

impl Site {
    pub(super) async fn start() -> Self {
        Self::start_with(&binary(), "").await
    }

    pub(super) async fn start_with(binary: &Path, more_settings: &str) -> Self {
        let received = Arc::default();
        let issuer = provider(Arc::clone(&received)).await;
        let site = Self::empty(binary, &issuer, received, more_settings);
        site.fill().await;
        if binary == self::binary() { site.with_volume() } else { site }
    }

    /// Three members of a `swarm` or `cluster`, which get the requests in turn. Only one member of the swarm has a
    /// replica, and one is a cache.
    pub(super) async fn start_group(group: &str) -> Self {
        let received: Arc<Mutex<String>> = Arc::default();
        let issuer = provider(received.clone()).await;
        let member = |role: &str| {
            let mut settings = format!("swarm.mdns = false\n{group}.listen = ['127.0.0.1:{}']", free_port());
            if group == "swarm" {
                settings += &format!("\nswarm.copies = 1\nswarm.role = '{role}'");
            }
            Self::empty(&binary(), &issuer, received.clone(), &settings)
        };
        let (first, others) = (member("storage"), vec![member("storage"), member("cache")]);
        let token = first.run(&format!("{group} create"))["token"].as_str().unwrap().to_owned();
        for other in &others {
            other.run(&format!("{group} join {token}"));
        }
        for member in others.iter().chain([&first]) {
            let is_complete = async || {
                let status = member.run(&format!("{group} status"));
                let connected =
                    status["members"].as_array().unwrap().iter().filter(|one| one["connected"] == true);
                connected.filter(|one| one["own"] != true && one["role"] != "joining").count() == 2
            };
            super::until("the members meet", is_complete).await;
        }
        let site = Self { others, ..first.with_volume() };
        site.fill().await;
        site
    }

    /// A swarm of one, with a guest.
    pub(super) async fn start_with_guest() -> Self {
        let settings = format!("swarm.mdns = false\nswarm.listen = ['127.0.0.1:{}']", free_port());
        let site = Self::start_with(&binary(), &settings).await;
        site.run("swarm create");
        let token = site.run("swarm token --guest")["token"].as_str().unwrap().to_owned();
        Self {
            guest: Some(Machine::new(Kind::Swarm).with(&[("DOCKLESS_SWARM_TOKEN", &token)]).started()),
            ..site
        }
    }

    /// The member for the next request.
    pub(super) fn next(&self) -> &Self {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % (self.others.len() + 1);
        self.others.get(turn).unwrap_or(self)
    }

    /// A session's cookie for this member. Its name has the port, which is the same behind a load balancer.
    pub(super) fn own_cookie(&self, session: &str) -> String {
        match session.split_once('=') {
            Some((_, value)) => format!("dockless-{}={value}", self.node.address().port()),
            None => session.to_owned(),
        }
    }

    fn empty(binary: &Path, issuer: &str, received: Arc<Mutex<String>>, more_settings: &str) -> Self {
        let (s3_port, ndn_port) = (free_port(), free_port());
        let settings = format!(
            "access = {{ accounts = true, htpasswd = 'users', administrators = ['setup'] }}
             audit.file = 'audit.log'
             log.access = false
             http.trusted_proxies = ['127.0.0.1']
             storage.quotas = [{{ repositories = 'acme/app', bytes = '1GB' }}, {{ repositories = 'alice/app', bytes = '1GB' }}]
             openid.issuer = '{issuer}'
             openid.client_secret_file = 'secret'
             openid.create_users = true
             webhook = [{{ url = '{issuer}/hook', authorization_file = 'secret', repositories = ['hooked'] }}]
             ndn = {{ name = '/test', listen = ['tcp://127.0.0.1:{ndn_port}'], serve = ['**'] }}
             s3.listen = ['127.0.0.1:{s3_port}']
             s3.keys = [{{ id = 'configured', secret_file = 'secret', user = 'alice' }}]
             {more_settings}"
        );
        let directory = Arc::new(tempfile::tempdir().unwrap());
        let users = format!("setup:{HASH}\nfred:{HASH}\n");
        for (name, text) in [("node.toml", settings.as_str()), ("users", &users), ("secret", PASSWORD)] {
            write_file_durable(&RealDisk, &directory.path().join(name), text.as_bytes(), true).unwrap();
        }
        let arguments = vec!["--config".to_owned(), "node.toml".to_owned()];
        let environment = vec![("DOCKLESS_VOLUMES_DOCKYARD".to_owned(), "/nonexistent".to_owned())];
        let options = Options { arguments, environment, port: Some(free_port()) };
        // An older release knows no volumes.
        let is_current = binary == self::binary();
        let environment = if is_current { options.environment.clone() } else { Vec::new() };
        let node = Process::start_binary(binary, directory, &Options { environment, ..options.clone() });
        let objects = Client::new(([127, 0, 0, 1], s3_port).into());
        let image = ImageBuilder::new(1).layers(1, 100).build();
        let (others, turn) = Default::default();
        Self { node, objects, ndn_port, image, received, policy: None, guest: None, options, others, turn }
    }

    fn with_volume(self) -> Self {
        if self.run("volume ls")["volumes"] == json!([]) {
            self.run("volume create existing");
        }
        self
    }

    async fn fill(&self) {
        let setup = self.client("setup", PASSWORD);
        post(&setup, "users", json!({ "name": "root", "password": PASSWORD, "administrator": true })).await;
        post(&setup, "users", json!({ "name": "alice", "password": PASSWORD })).await;
        post(&setup, "users", json!({ "name": "olga" })).await;
        post(&setup, "users", json!({ "name": "guest" })).await;
        for name in ["acme", "s3", "volumes"] {
            post(&setup, "organisations", json!({ "name": name })).await;
            for user in ["alice", "fred", "olga"] {
                post(&setup, &format!("organisations/{name}/members/{user}"), json!({ "role": "owner" }))
                    .await;
            }
        }
        for repository in ["acme/app", "alice/app"] {
            setup.push_image(repository, Some("1"), &self.image).await;
            setup.push_image(repository, Some("deleted"), &self.image).await;
            setup.delete(&format!("/v2/{repository}/manifests/deleted")).send().await.expect(202);
            setup.put(&format!("/app/v1/{repository}/linux/amd64/tool")).body("x").send().await.expect(200);
        }
        let file = setup.post("/oss/v1/file").header("path", "file").header("fragment-index", "0");
        file.header("bytes-range", "0-1").header("is-last", "true").body("x").send().await.expect(200);
    }

    /// Kills the node and starts the current binary with its data.
    pub(super) fn restart(self) -> Self {
        Self { node: Process::start_in(self.node.kill(), &self.options), ..self }.with_volume()
    }

    /// Restarts the node with a rule that refuses the images it has.
    pub(super) fn with_policy(self, policy: Policy) -> Self {
        self.write("node.toml", format!("{}\n{}", self.read("node.toml"), policy.settings("**")).as_bytes());
        Self { policy: Some(policy), ..self }.restart()
    }

    pub(super) fn client(&self, user: &str, password: &str) -> Client {
        self.next().node.client().with_basic(user, password)
    }

    /// Runs a command on the node's machine.
    pub(super) fn run(&self, command: &str) -> Value {
        on(&self.next().node.data(), &command.split(' ').chain(["--json"]).collect::<Vec<_>>())
            .expect(0)
            .json()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.node.directory().path().join(name)
    }

    pub(super) fn read(&self, name: &str) -> String {
        read(&self.path(name))
    }

    pub(super) fn write(&self, name: &str, bytes: &[u8]) {
        write_file_durable(&RealDisk, &self.path(name), bytes, true).unwrap();
    }

    pub(super) async fn form(&self, session: &str, target: &str, form: &str) -> Response {
        let member = self.next();
        let client = member.node.client();
        client
            .post(target)
            .header("cookie", member.own_cookie(session))
            .body(form.replace('+', "%2B"))
            .send()
            .await
    }

    pub(super) async fn session(&self, user: &str, password: &str) -> String {
        cookie(&self.form("", "/login", &format!("user={user}&password={password}")).await.expect(303))
    }

    /// Logs in as the provider's user `name`.
    pub(super) async fn openid(&self, name: &str) -> Response {
        self.openid_from("/login/openid", name).await
    }

    pub(super) async fn openid_from(&self, link: &str, name: &str) -> Response {
        // The cookie between the two steps belongs to one address.
        let client = self.next().node.client();
        let begun = client.get(link).send().await.expect(303);
        let [state, nonce] =
            ["state=", "nonce="].map(|key| between(begun.header("location").unwrap(), key, "&"));
        let callback = format!("/login/openid/callback?state={state}&code={nonce}-{name}");
        client.get(&callback).header("cookie", cookie(&begun)).send().await
    }
}

/// Calls the REST API.
pub(super) async fn post(client: &Client, path: &str, body: Value) -> Value {
    client.post(&format!("/api/v1/{path}")).body(body.to_string()).send().await.expect(200).json()
}

pub(super) fn read(path: &Path) -> String {
    String::from_utf8(read_file(&RealDisk, path, 1 << 20).unwrap()).unwrap()
}

pub(super) fn text(response: &Response) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

pub(super) fn cookie(response: &Response) -> String {
    between(response.header("set-cookie").unwrap(), "", ";").to_owned()
}

/// The text after the first `start`, up to the next `end`.
pub(super) fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("no `{start}` in {text}"));
    rest.split(end).next().unwrap()
}

/// Starts a provider whose codes are `NONCE-NAME`, followed by `~GROUP` for each group, and returns its address.
async fn provider(received: Arc<Mutex<String>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let issuer = address.clone();
    Runtime::real().spawn("provider", async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (mut socket, mut request) = (BufReader::new(socket), String::new());
            while !request.ends_with("\r\n\r\n") && socket.read_line(&mut request).await.unwrap() > 0 {}
            let answer = if request.starts_with("POST /token") {
                let length = between(&request, "content-length: ", "\r").parse().unwrap();
                (&mut socket).take(length).read_to_string(&mut request).await.unwrap();
                let (nonce, name) = between(&request, "&code=", "&").split_once('-').unwrap();
                let (name, groups) = name.split_once('~').unwrap_or((name, ""));
                let claims = json!({
                    "groups": groups.split_terminator('~').collect::<Vec<_>>(),
                    "iss": issuer, "aud": "dockless", "exp": u64::MAX, "nonce": nonce,
                    "sub": format!("id-{name}"), "preferred_username": name,
                });
                json!({ "id_token": format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims.to_string())) })
            } else {
                json!({
                    "issuer": issuer, "authorization_endpoint": issuer, "token_endpoint": format!("{issuer}/token"),
                    "token_endpoint_auth_methods_supported": ["client_secret_post"],
                })
            };
            received.lock().unwrap().push_str(&request);
            socket.write_all(format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{answer}").as_bytes()).await.unwrap();
        }
    });
    address
}
