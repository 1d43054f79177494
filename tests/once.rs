//! Keys, sessions and background work that the members of a cluster or swarm share.
#![expect(clippy::disallowed_methods, reason = "writes the configuration of nodes")]

mod older_clients;
mod replication;
mod scans;
mod sync;
mod webhooks;

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dockless_testkit::process::{Options, free_port};
use dockless_testkit::{Client, Image, ImageBuilder, Process};
use tempfile::TempDir;

use crate::cli::on;
use crate::cluster::until;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Cluster,
    Swarm,
}

/// Nodes that each have their own configuration file.
struct Group {
    kind: Kind,
    nodes: Vec<Option<Process>>,
    options: Vec<Options>,
    turn: AtomicUsize,
}

impl Group {
    /// Starts nodes that do not know each other yet.
    fn apart(kind: Kind, configurations: &[&str]) -> Self {
        let mut group = Self { kind, nodes: Vec::new(), options: Vec::new(), turn: AtomicUsize::new(0) };
        for configuration in configurations {
            let directory = Arc::new(tempfile::tempdir().unwrap());
            fs::write(directory.path().join("node.toml"), configuration).unwrap();
            let listen =
                if kind == Kind::Cluster { "DOCKLESS_CLUSTER_LISTEN" } else { "DOCKLESS_SWARM_LISTEN" };
            let environment = vec![
                (listen.to_owned(), format!("127.0.0.1:{}", free_port())),
                ("DOCKLESS_SWARM_MDNS".to_owned(), "false".to_owned()),
            ];
            let arguments = vec!["--config".to_owned(), "node.toml".to_owned()];
            let options = Options { arguments, environment, port: None };
            group.nodes.push(Some(Process::start_in(directory, &options)));
            group.options.push(options);
        }
        group
    }

    async fn start(kind: Kind, configurations: &[&str]) -> Self {
        let group = Self::apart(kind, configurations);
        group.join().await;
        group
    }

    /// Lets the others join the first node, which leads a cluster.
    async fn join(&self) {
        let word = if self.kind == Kind::Cluster { "cluster" } else { "swarm" };
        let created = on(&self.node(0).data(), &[word, "create"]).expect(0).stdout;
        for node in self.running().skip(1) {
            on(&node.data(), &[word, "join", created.split_whitespace().last().unwrap()]).expect(0);
        }
        let others = self.nodes.len() - usize::from(self.kind == Kind::Swarm);
        for node in self.running() {
            until("the members meet", async || {
                let status = on(&node.data(), &[word, "status", "--json"]).expect(0).json();
                let members = status["members"].as_array().unwrap().iter();
                members.filter(|one| one["connected"] == true && one["role"] != "joining").count() >= others
            })
            .await;
        }
    }

    /// Replaces the shared settings.
    fn apply(&self, settings: &str) {
        let file = self.node(0).directory().path().join("settings.toml");
        fs::write(&file, settings).unwrap();
        on(&self.node(0).data(), &["settings", "apply", &file.display().to_string()]).expect(0);
    }

    fn node(&self, number: usize) -> &Process {
        self.nodes[number].as_ref().unwrap()
    }

    fn running(&self) -> impl Iterator<Item = &Process> {
        self.nodes.iter().flatten()
    }

    /// A client of the next running node, as behind a load balancer.
    fn next(&self) -> Client {
        self.nodes.iter().flatten().cycle().nth(self.turn.fetch_add(1, Ordering::Relaxed)).unwrap().client()
    }

    fn kill(&mut self, number: usize) -> Arc<TempDir> {
        self.nodes[number].take().unwrap().kill()
    }

    fn restart(&mut self, number: usize, directory: Arc<TempDir>) {
        self.nodes[number] = Some(Process::start_in(directory, &self.options[number]));
    }

    /// Waits until the remaining members of a cluster take changes again.
    async fn wait_until_ready(&self) {
        for node in self.running() {
            let client = node.client();
            let begin = async || {
                client.post("/v2/probe/blobs/uploads/?digest=sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855").send().await.status == 201
            };
            until("the members take changes", begin).await;
        }
    }
}

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).build()
}
