//! Keys, sessions and background work that the members of a cluster or swarm share.

mod older_clients;
mod replication;
mod scans;
mod sync;
mod webhooks;

use std::sync::atomic::{AtomicUsize, Ordering};

use dockless_testkit::machine::{Kind, form};
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Image, ImageBuilder, Machine, Process};

/// Members behind a load balancer, each with its own configuration file.
struct Group {
    machines: Vec<Machine>,
    turn: AtomicUsize,
}

impl Group {
    /// Starts nodes that do not know each other yet.
    fn apart(kind: Kind, configurations: &[&str]) -> Self {
        let machines = configurations.iter().map(|text| Machine::new(kind).configured(text).started());
        Self { machines: machines.collect(), turn: AtomicUsize::new(0) }
    }

    async fn start(kind: Kind, configurations: &[&str]) -> Self {
        let mut group = Self::apart(kind, configurations);
        form(&mut group.machines).await;
        group
    }

    fn node(&self, number: usize) -> &Process {
        self.machines[number].process()
    }

    fn running(&self) -> impl Iterator<Item = &Process> + Clone {
        self.machines.iter().filter_map(|machine| machine.process.as_ref())
    }

    /// The numbers of the running members that have logged a text since their start.
    fn have_logged(&self, text: &str) -> Vec<usize> {
        let has_logged = |node: &Process| node.stderr().contains(text);
        (0..self.machines.len())
            .filter(|at| self.machines[*at].process.as_ref().is_some_and(has_logged))
            .collect()
    }

    /// A client of the next running node.
    fn next(&self) -> Client {
        self.running().cycle().nth(self.turn.fetch_add(1, Ordering::Relaxed)).unwrap().client()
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
