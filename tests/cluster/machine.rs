//! A machine of a cluster, whose node can be stopped, moved, rolled back and started again.

#![expect(clippy::disallowed_methods, reason = "the files and the start of real processes")]

use std::path::PathBuf;
use std::sync::Arc;

use dockless_testkit::process::{Options, binary, free_port};
use dockless_testkit::{Client, Image, Process};
use serde_json::Value;
use tempfile::TempDir;

use super::until;
use crate::cli::{CommandResult, on};

pub(crate) struct Machine {
    pub(crate) binary: PathBuf,
    pub(crate) directory: Arc<TempDir>,
    /// Where it listens for the other members.
    pub(crate) address: String,
    pub(crate) options: Options,
    pub(crate) process: Option<Process>,
}

pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

impl Machine {
    /// An empty machine whose node is not running.
    pub(crate) fn new() -> Self {
        let directory = Arc::new(tempfile::tempdir().unwrap());
        Self {
            binary: binary(),
            directory,
            address: free_address(),
            options: Options::default(),
            process: None,
        }
    }

    /// Sets `DOCKLESS_{name}` for the next start.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        let name = format!("DOCKLESS_{name}");
        self.options.environment.retain(|(other, _)| *other != name);
        self.options.environment.push((name, value.to_owned()));
    }

    /// Sets the configuration file for the next start.
    pub(crate) fn configure(&mut self, text: &str) {
        let path = self.directory.path().join("dockless.toml");
        std::fs::write(&path, text).unwrap();
        self.set("CONFIG", path.to_str().unwrap());
    }

    pub(crate) fn start(&mut self) {
        self.set("CLUSTER_LISTEN", &self.address.clone());
        self.process = Some(Process::start_binary(&self.binary, self.directory.clone(), &self.options));
    }

    pub(crate) fn stop(&mut self) {
        assert!(self.process.take().unwrap().stop().0.success());
    }

    pub(crate) fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the node and gives the machine an empty disk.
    pub(crate) fn wipe(&mut self) {
        self.kill();
        self.directory = Arc::new(tempfile::tempdir().unwrap());
    }

    /// A copy of the disk of a stopped node.
    pub(crate) fn snapshot(&self) -> Arc<TempDir> {
        let copy = tempfile::tempdir().unwrap();
        assert!(
            std::process::Command::new("cp")
                .arg("-a")
                .arg(self.data())
                .arg(copy.path())
                .status()
                .unwrap()
                .success()
        );
        Arc::new(copy)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub(crate) fn client(&self) -> Client {
        self.process.as_ref().unwrap().client()
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> CommandResult {
        on(&self.data(), arguments)
    }

    /// The token that `cluster COMMAND` prints.
    pub(crate) fn token(&self, command: &str) -> String {
        self.run(&["cluster", command]).expect(0).stdout.split_whitespace().last().unwrap().to_owned()
    }

    pub(crate) fn join(&self, member: &Self) {
        self.run(&["cluster", "join", &member.token("token")]).expect(0);
    }

    pub(crate) fn status(&self) -> Value {
        self.run(&["cluster", "status", "--json"]).expect(0).json()
    }

    /// A field of this node's row in its status.
    pub(crate) fn own(&self, field: &str) -> String {
        let status = self.status();
        let own = status["members"].as_array().unwrap().iter().find(|member| member["own"] == true);
        own.unwrap()[field].as_str().unwrap().to_owned()
    }

    /// Waits until the status names a problem.
    pub(crate) async fn reports(&self, part: &str) {
        until(&format!("`{part}` is not reported"), async || {
            self.status()["problems"].to_string().contains(part)
        })
        .await;
    }

    /// Waits until a `GET` is answered with this status.
    pub(crate) async fn answers(&self, target: &str, status: u16) {
        until(&format!("{target} is not {status}"), async || {
            self.client().get(target).send().await.status == status
        })
        .await;
    }

    /// Pushes `app:TAG`.
    pub(crate) async fn push(&self, tag: &str, image: &Image) {
        super::push(&self.client(), "app", tag, image).await;
    }

    /// Pulls `app:TAG`, once the node has the tag.
    pub(crate) async fn pull(&self, tag: &str, image: &Image) {
        self.answers(&format!("/v2/app/manifests/{tag}"), 200).await;
        crate::swarm::pull(&self.client(), "app", tag, image).await;
    }
}

/// Starts the stopped nodes at the same time, since members wait for each other.
pub(crate) fn start_all(machines: &mut [Machine]) {
    std::thread::scope(|scope| {
        for machine in machines.iter_mut().filter(|machine| machine.process.is_none()) {
            scope.spawn(|| machine.start());
        }
    });
}

/// Starts the nodes and makes them a cluster with the images of the first.
pub(crate) async fn form(machines: &mut [Machine]) {
    start_all(machines);
    machines[0].token("create");
    machines[1..].iter().for_each(|machine| machine.join(&machines[0]));
    settle(machines).await;
}

/// Waits until these nodes are the members, at their present addresses, and each has everything.
pub(crate) async fn settle(machines: &[Machine]) {
    for machine in machines {
        until("the cluster does not settle", async || {
            let status = machine.status();
            let members = status["members"].as_array().unwrap();
            let is_settled = |member: &Value| {
                member["missing_blobs"] == 0
                    && member["role"] != "joining"
                    && member["applied"] == members[0]["applied"]
                    && machines.iter().any(|machine| member["addresses"][0] == *machine.address)
            };
            status["writable"] == true && members.len() == machines.len() && members.iter().all(is_settled)
        })
        .await;
    }
}

/// Moves the leader to the front.
pub(crate) fn leader_first(machines: &mut [Machine]) {
    machines.sort_by_cached_key(|machine| machine.own("role") != "leader");
}
