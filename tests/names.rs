//! A name means one repository: every entrance, with every spelling, for every kind of repository.

mod entrances;
mod reserved;

use std::collections::{BTreeMap, BTreeSet};

use dockless_testkit::image::random_bytes;
use dockless_testkit::layer::{Packing, file, image_of};
use dockless_testkit::machine::Kind;
use dockless_testkit::machine::swarm::machine;
use dockless_testkit::process::free_port;
use dockless_testkit::{Client, Image, Machine, pull};

use self::entrances::{Entrance, Read};
use crate::encryption::{add_encrypted, key};

const PASSWORD: &str = "password";
const HASH: &str = "$2y$05$RrLK8L0CbxICgaGDVH/y8eKnM1/SD8.OlRyHv/jXn0ECr.j.kAzl.";

/// `owner` may do everything. Everybody may pull `*/*`, which has the short names of private images too.
const RULES: &str = "
[[access.rules]]
users = ['owner']
repositories = ['**']
actions = ['pull', 'push']
[[access.rules]]
users = ['anonymous']
repositories = ['*/*', 'docker.io/library/*', 'quay.io/open/*']
actions = ['pull']
[[access.rules]]
users = ['other']
repositories = ['other/*']
actions = ['pull', 'push']
";

/// Where the repositories of docker.io come from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Cached,
    Imported,
}

struct Repository {
    name: &'static str,
    is_public: bool,
    image: Image,
}

/// A name as a client writes it, and the query that belongs to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Spelling {
    name: String,
    query: String,
}

impl Repository {
    fn new(name: &'static str, is_public: bool) -> Self {
        let image = image_of(&[(
            Packing::Gzip,
            &[file("name", name), file("data", random_bytes(name.len() as u64, 300))],
        )]);
        Self { name, is_public, image }
    }

    /// All its spellings. The full name comes last, so that the others get no help from it.
    fn spellings(&self) -> Vec<Spelling> {
        let prefix = if self.name.starts_with("decrypted/") { "decrypted/" } else { "" };
        let mut spellings = Vec::new();
        let mut add = |name: &str, query: &str| {
            spellings.push(Spelling { name: format!("{prefix}{name}"), query: query.to_owned() });
        };
        let full = &self.name[prefix.len()..];
        let (host, path) = full.split_once('/').unwrap();
        if host.contains('.') {
            add(path, "");
            add(path, &format!("?ns={host}"));
        } else {
            add(full, "?ns=docker.io");
            add(&format!("docker.io/{full}"), "");
        }
        if host == "docker.io" {
            add(path, "?ns=registry-1.docker.io");
            add(&format!("index.docker.io/{path}"), "");
            add(&format!("registry-1.docker.io/{path}"), "");
        }
        if let Some(official) = path.strip_prefix("library/") {
            add(official, "");
            add(&format!("docker.io/{official}"), "");
        }
        add(full, "");
        spellings
    }
}

fn owner(machine: &Machine) -> Client {
    machine.client().with_basic("owner", PASSWORD)
}

/// Gives a stopped machine the users, and `more` after the keys of its configuration.
fn with_users(mut machine: Machine, more: &str) -> Machine {
    let users = machine.write("users", &format!("owner:{HASH}\nother:{HASH}\n"));
    machine.configure(&format!("access.htpasswd = '{users}'\nlog.access = false\n{more}"));
    machine
}

/// Plays docker.io, where only `library/*` is public.
async fn hub(repositories: &[Repository]) -> Machine {
    let rules = "access.rules = [{ users = ['owner'], repositories = ['**'], actions = ['pull', 'push'] },
                                 { users = ['anonymous'], repositories = ['library/*'], actions = ['pull'] }]";
    let hub = with_users(Machine::new(Kind::Swarm), rules).started();
    for repository in repositories {
        if let Some(path) = repository.name.strip_prefix("docker.io/") {
            owner(&hub).push_image(path, Some("1"), &repository.image).await;
        }
    }
    hub
}

fn upstream(hub: &Machine) -> String {
    let address = hub.client().address();
    format!(
        "[[upstream]]\naddress = 'docker.io=http://{address}'\nusername = 'owner'\npassword = '{PASSWORD}'\n"
    )
}

/// Starts a node with users, and gives it all repositories.
async fn keeper(machine: Machine, hub: Option<&Machine>, ndn_port: u16, all: &[Repository]) -> Machine {
    let settings = format!(
        "ndn = {{ name = '/test', listen = ['tcp://127.0.0.1:{ndn_port}'], serve = ['**'] }}
         decryption = [{{ repositories = '**', keys = ['{}'] }}]\n{RULES}\n{}",
        key("keys/rsa.key"),
        hub.map(upstream).unwrap_or_default()
    );
    let keeper = with_users(machine, &settings).started();
    if keeper.kind == Kind::Cluster {
        keeper.token("create");
    }
    for Repository { name, image, .. } in all {
        if let Some(encrypted) = name.strip_prefix("decrypted/") {
            add_encrypted(keeper.process(), &format!("{encrypted}:1"), image).await;
        } else if hub.is_some() && name.starts_with("docker.io/") {
            pull(&owner(&keeper), name, "1", image).await;
        } else {
            owner(&keeper).push_image(name, Some("1"), image).await;
        }
    }
    keeper
}

/// The repositories in which a node stores images, also those that no list shows. A member caches a public layer under
/// any name for which it is asked.
fn stored(machine: &Machine) -> BTreeSet<String> {
    let usage = machine.ok("du");
    let rows = usage["repositories"].as_array().unwrap().iter().filter(|row| row["manifests"] != 0);
    rows.map(|row| row["name"].as_str().unwrap().to_owned()).collect()
}

/// The spellings that have given the content of their repository, by entrance and repository.
type Served = BTreeMap<(String, &'static str), BTreeSet<Spelling>>;

async fn try_all(entrances: &[Entrance], repositories: &[Repository]) -> Served {
    let mut served = Served::new();
    for entrance in entrances {
        for repository in repositories {
            let mut giving = BTreeSet::new();
            for spelling in repository.spellings() {
                if entrance.gives(&spelling, &repository.image).await {
                    giving.insert(spelling);
                }
            }
            let (place, name) = (entrance.to_string(), repository.name);
            let full = repository.spellings().pop().unwrap();
            assert!(giving.is_empty() || giving.contains(&full), "{place} gives {name} only as {giving:?}");
            assert!(giving.is_empty() || repository.is_public || entrance.is_owner(), "{place} gives {name}");
            served.insert((place, name), giving);
        }
    }
    served
}

async fn cross(origin: Origin) {
    let repositories = [
        Repository::new("docker.io/library/app", true),
        Repository::new("docker.io/you/private", false),
        Repository::new("quay.io/open/app", true),
        Repository::new("quay.io/you/closed", false),
        Repository::new("team/app", true),
        Repository::new("team/secret/app", false),
        Repository::new("decrypted/quay.io/you/sealed", false),
        Repository::new("decrypted/team/sealed", false),
    ];
    let hub = hub(&repositories).await;
    let mirrored = (origin == Origin::Cached).then_some(&hub);
    let ndn_port = free_port();
    let server = keeper(Machine::new(Kind::Cluster), mirrored, free_port(), &repositories).await;
    let keeper = keeper(machine(81, None, &[]), mirrored, ndn_port, &repositories).await;
    let member = machine(81, Some(keeper.port()), &[]).started();
    member.knows(1).await;
    let guest = crate::guests::guest(&crate::guests::guest_token(&keeper));
    let agent_token = server.run(&["cluster", "token", "--agent"]).expect(0).stdout;
    let servers = format!("http://{}", server.client().address());
    let [agent] = crate::agents::agents(&[("AGENT_TOKEN", &agent_token), ("AGENT_SERVERS", &servers)]).await;
    guest.answers("/v2/team/app/manifests/1", 200).await;

    let mut entrances = Vec::new();
    let mut add = |node: &'static str, machine: &Machine, user: Option<&'static str>, reads: &[Read]| {
        entrances.extend(reads.iter().map(|read| Entrance::new(node, machine, user, *read)));
    };
    add("member", &member, None, &Read::ALL);
    for user in [None, Some("other"), Some("owner")] {
        add("guest", &guest, user, &Read::PULLS);
        add("agent", &agent, user, &Read::PULLS);
        add("cluster", &server, user, &Read::PULLS);
    }
    add("keeper", &keeper, None, &[Read::Ndn(ndn_port), Read::Tag, Read::Console]);
    add("keeper", &keeper, Some("other"), &Read::ALL);
    add("keeper", &keeper, Some("owner"), &Read::PULLS);
    let served = try_all(&entrances, &repositories).await;

    for entrance in &entrances {
        let giving = &served[&(entrance.to_string(), "docker.io/library/app")];
        assert!(!giving.is_empty(), "{entrance} gives nothing, so it proves nothing");
    }
    for place in
        ["member: Tag by nobody", "keeper: Tag by nobody", "keeper: Tag by owner", "cluster: Tag by other"]
    {
        let giving = &served[&(place.to_owned(), "docker.io/library/app")];
        assert_eq!(*giving, BTreeSet::from_iter(repositories[0].spellings()), "{place}");
    }
    for repository in &repositories {
        assert!(
            !served[&("keeper: Tag by owner".to_owned(), repository.name)].is_empty(),
            "{}",
            repository.name
        );
    }
    // All spellings have been used by now. None has changed an answer, or has made a repository.
    entrances.retain(|entrance| entrance.read == Read::Tag);
    for (key, giving) in try_all(&entrances, &repositories).await {
        assert_eq!(giving, served[&key], "{key:?}");
    }
    let pushed = BTreeSet::from_iter(repositories.iter().map(|one| one.name.replace("decrypted/", "")));
    for machine in [&keeper, &member, &server] {
        let mut made = &stored(machine) - &pushed;
        made.retain(|name| !name.starts_with("other/"));
        assert_eq!(made, BTreeSet::new());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_spelling_gives_more_than_the_full_name_beside_a_mirror() {
    cross(Origin::Cached).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_spelling_gives_more_than_the_full_name_of_an_import() {
    cross(Origin::Imported).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_name_works_at_a_member_without_the_upstream() {
    let all =
        [Repository::new("docker.io/library/app", true), Repository::new("docker.io/you/private", false)];
    let hub = hub(&all).await;
    let mirror = machine(82, None, &[]).configured(&upstream(&hub)).started();
    let member = machine(82, Some(mirror.port()), &[]).started();
    member.knows(1).await;
    pull(&mirror.client(), "library/app", "1", &all[0].image).await;
    pull(&mirror.client(), "you/private", "1", &all[1].image).await;

    pull(&member.client(), "library/app", "1", &all[0].image).await;
    member.client().get("/v2/you/private/manifests/1").send().await.expect(404);
    // A push under another spelling would be hidden by the cache.
    for host in ["docker.io", "index.docker.io", "registry-1.docker.io"] {
        for node in [&mirror, &member] {
            let path = format!("/v2/{host}/library/app/blobs/uploads/");
            node.client().post(&path).send().await.expect_error(403, "DENIED");
        }
    }
    assert_eq!(stored(&member), BTreeSet::from([all[0].name.to_owned()]));
}
