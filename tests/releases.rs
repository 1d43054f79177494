//! The data that each release has written opens in this one, with all its content.
//!
//! `fixtures/RELEASE.tar.zst` has the data directories of a node, a swarm with a guest, and a cluster with an agent, and
//! the node's backup and export. [`write`] makes such an archive. Those in `fixtures/` were written with a clock more than
//! a year behind, so nothing in them is recent.

#![expect(clippy::disallowed_methods, reason = "the files of real processes")]

mod content;
mod write;

use std::path::{Path, PathBuf};

use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::swarm::meet;
use dockless_testkit::machine::{Kind, free_address, start_all};
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Machine, pull};
use tempfile::TempDir;

use self::content::{APP, Content, OBJECT, OBJECT_PATH, USER};

/// The files of one release.
struct Fixture {
    release: String,
    directory: TempDir,
}

impl Fixture {
    fn unpack(release: &str) -> Self {
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{release}.tar.zst"));
        let directory = tempfile::tempdir().unwrap();
        let decoder = zstd::Decoder::new(std::fs::File::open(archive).unwrap()).unwrap();
        tar::Archive::new(decoder).unpack(directory.path()).unwrap();
        Self { release: release.to_owned(), directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    /// A stopped machine with an empty disk. Its address is part of the data, so each release has its own.
    fn new_machine(&self, kind: Kind, number: usize) -> Machine {
        let minor: usize = self.release.split('.').nth(1).unwrap().parse().unwrap();
        let port = if kind == Kind::Swarm { 19502 } else { 19501 };
        Machine { address: format!("127.0.{}.{number}:{port}", 100 + minor), ..Machine::new(kind) }
    }

    /// The members of the swarm or cluster, stopped.
    fn new_members(&self, kind: Kind) -> Vec<Machine> {
        let count = if kind == Kind::Swarm { 2 } else { 3 };
        let settings = [("DOCKLESS_ACCESS_ACCOUNTS", "true"), ("DOCKLESS_SWARM_COPIES", "2")];
        let member = |number| self.new_machine(kind, number).with(&settings);
        (1..=count).map(member).collect()
    }

    /// The guest of a swarm, or the agent of a cluster, stopped.
    fn new_cache(&self, members: &[Machine]) -> Machine {
        let token = self.text(&format!("{}-token", cache_name(members[0].kind)));
        let cache = Machine::new(Kind::Swarm);
        if members[0].kind == Kind::Swarm {
            return cache.with(&[("DOCKLESS_SWARM_TOKEN", &token)]);
        }
        let server = format!("http://{}", members[0].client().address());
        cache.with(&[("DOCKLESS_AGENT_TOKEN", &token), ("DOCKLESS_AGENT_SERVERS", &server)])
    }

    /// Gives a machine the data directory `name`.
    fn mount(&self, name: &str, machine: &Machine) {
        std::fs::rename(self.path(name), machine.data()).unwrap();
    }

    /// A client with the token of the group's user.
    fn client(&self, kind: Kind, machine: &Machine) -> Client {
        machine.client().with_basic(USER, &self.text(&format!("{}-login", kind.command())))
    }
}

fn cache_name(kind: Kind) -> &'static str {
    if kind == Kind::Swarm { "guest" } else { "agent" }
}

/// Starts a single node, and returns a client of its object storage.
fn start_with_objects(node: &mut Machine) -> Client {
    let address = free_address();
    node.set("DOCKLESS_S3_LISTEN", &address);
    node.start();
    Client::new(address.parse().unwrap())
}

/// Checks a single node as it was found, and again after this release has changed and collected it.
async fn check_node(mut node: Machine) {
    let content = Content::new();
    for round in 0..2 {
        let objects = start_with_objects(&mut node);
        content.check(&node.client()).await;
        assert_eq!(objects.get(OBJECT_PATH).send().await.expect(200).body, OBJECT);
        content::check_volume(&node, round);
        node.run(&["gc", "--now"]).expect(0);
        node.stop();
        node.run(&["fsck"]).expect(0);
    }
}

async fn node_backup_and_export(release: &str) {
    let fixture = Fixture::unpack(release);
    let node = Machine::new(Kind::Swarm);
    fixture.mount("node", &node);
    check_node(node).await;

    let restored = Machine::new(Kind::Swarm);
    restored.run(&["restore", fixture.path("backup").to_str().unwrap()]).expect(0);
    check_node(restored).await;

    let importer = Machine::new(Kind::Swarm).started();
    importer.run(&["import", fixture.path("export").to_str().unwrap()]).expect(0);
    Content::new().check_tagged(&importer.client()).await;
}

async fn group_and_cache(release: &str, kind: Kind) {
    let fixture = Fixture::unpack(release);
    let content = Content::new();
    let mut members = fixture.new_members(kind);
    for (number, member) in (1..).zip(&members) {
        fixture.mount(&format!("{}-{number}", kind.command()), member);
        member.run(&["fsck"]).expect(0);
    }
    start_all(&mut members);
    match kind {
        Kind::Swarm => meet(&members).await,
        Kind::Cluster => settle(&members).await,
    }
    for member in &members {
        assert!(member.stores(&content.latest), "nothing has pulled it yet");
        member.run(&["gc", "--now"]).expect(0);
    }
    for member in &members {
        assert!(member.admits(USER, &fixture.text(&format!("{}-password", kind.command()))).await);
        member.client().get("/v2/_catalog").send().await.expect(401);
        content.check(&fixture.client(kind, member)).await;
    }

    let mut cache = fixture.new_cache(&members);
    fixture.mount(cache_name(kind), &cache);
    cache.start();
    let client = fixture.client(kind, &cache);
    let target = format!("/v2/{APP}/manifests/latest");
    until("the cache reaches no member", async || client.get(&target).send().await.status == 200).await;
    pull(&client, APP, "latest", &content.latest).await;
    let received = crate::guests::from_members(&cache).await;
    assert!(received < content.latest.layers[0].bytes.len(), "the layer was not in the cache: {received}");
    for machine in std::iter::once(&mut cache).chain(&mut members) {
        machine.stop();
        machine.run(&["fsck"]).expect(0);
    }
}

macro_rules! releases {
    ($($module:ident $release:literal)*) => {$(
        mod $module {
            use super::*;

            #[tokio::test]
            async fn a_node_its_backup_and_its_export_have_all_content() {
                node_backup_and_export($release).await;
            }

            #[tokio::test]
            async fn a_swarm_and_its_guest_have_all_content() {
                group_and_cache($release, Kind::Swarm).await;
            }

            #[tokio::test]
            async fn a_cluster_and_its_agent_have_all_content() {
                group_and_cache($release, Kind::Cluster).await;
            }
        }
    )*};
}

releases!(v0_2_0 "0.2.0" v0_3_0 "0.3.0" v0_4_0 "0.4.0");
