//! A machine with a disk and a node of the real binary, alone or as a member of a swarm or cluster.

#![expect(clippy::disallowed_methods, reason = "the files and the start of real processes")]

mod accounts;
pub mod cluster;
pub mod swarm;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_rest::node::Status;
use dockless_store::blob_path;
use serde_json::Value;
use tempfile::TempDir;

use crate::command::{CommandResult, on};
use crate::process::{Options, binary, free_port};
use crate::wait::until;
use crate::{Client, Content, Image, Process, admin};

/// The kind of group that a node can join.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Equal members; also agents and guests.
    Swarm,
    /// Members that agree by raft.
    Cluster,
}

impl Kind {
    /// The command that manages it.
    #[must_use]
    pub fn command(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Cluster => "cluster",
        }
    }
}

/// Its node can be stopped, changed and started again. Changes of the fields apply at the next start.
pub struct Machine {
    /// The group for whose members it listens.
    pub kind: Kind,
    /// The release of its node.
    pub binary: PathBuf,
    /// The parent of the data directory.
    pub directory: Arc<TempDir>,
    /// Where it listens for the other members.
    pub address: String,
    /// The arguments and environment of its node.
    pub options: Options,
    /// The node, while it runs.
    pub process: Option<Process>,
}

/// An address for members on the loopback interface.
#[must_use]
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// An empty directory for [`Machine::directory`].
#[must_use]
pub fn empty_disk() -> Arc<TempDir> {
    Arc::new(TempDir::with_prefix("dockless-test-").expect("the temporary directory can be written"))
}

/// Removes the file of a blob from the data directory `data`, as a failing disk does.
pub fn lose_blob(data: &Path, blob: &Content) {
    std::fs::remove_file(blob_path(&data.join("store"), &blob.digest)).expect("the node has the blob");
}

impl Machine {
    /// An empty machine whose node is not running.
    #[must_use]
    pub fn new(kind: Kind) -> Self {
        let (directory, address, options) = (empty_disk(), free_address(), Options::default());
        Self { kind, binary: binary(), directory, address, options, process: None }
    }

    /// Sets environment variables.
    #[must_use]
    pub fn with(mut self, variables: &[(&str, &str)]) -> Self {
        variables.iter().for_each(|(name, value)| self.set(name, value));
        self
    }

    /// Sets the configuration file.
    #[must_use]
    pub fn configured(mut self, text: &str) -> Self {
        self.configure(text);
        self
    }

    /// Starts the node.
    #[must_use]
    pub fn started(mut self) -> Self {
        self.start();
        self
    }

    /// Sets an environment variable for the next start.
    pub fn set(&mut self, name: &str, value: &str) {
        self.options.environment.retain(|(other, _)| other != name);
        self.options.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Writes the configuration file for the next start.
    pub fn configure(&mut self, text: &str) {
        let path = self.write("dockless.toml", text);
        self.set("DOCKLESS_CONFIG", &path);
    }

    /// Writes a file beside the data directory, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> String {
        let path = self.directory.path().join(name);
        std::fs::write(&path, text).expect("the temporary directory can be written");
        path.display().to_string()
    }

    /// Starts the node, and waits until it listens.
    pub fn start(&mut self) {
        let address = self.address.clone();
        match self.kind {
            Kind::Cluster => self.set("DOCKLESS_CLUSTER_LISTEN", &address),
            Kind::Swarm => {
                self.set("DOCKLESS_SWARM_LISTEN", &address);
                self.set("DOCKLESS_SWARM_MDNS", "false");
            }
        }
        self.process = Some(Process::start_binary(&self.binary, self.directory.clone(), &self.options));
    }

    /// Stops the node, which must exit with 0.
    #[track_caller]
    pub fn stop(&mut self) {
        let (status, _) = self.process.take().expect("the node runs").stop();
        assert!(status.success(), "{status}");
    }

    /// Kills the node.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the node and gives the machine an empty disk.
    pub fn wipe(&mut self) {
        self.kill();
        self.directory = empty_disk();
    }

    /// A copy of the disk of a stopped node.
    #[must_use]
    pub fn snapshot(&self) -> Arc<TempDir> {
        let copy = empty_disk();
        let copied = std::process::Command::new("cp").arg("-a").arg(self.data()).arg(copy.path()).status();
        assert!(copied.is_ok_and(|status| status.success()));
        copy
    }

    /// The running node, for a test that needs nothing else of the machine.
    #[must_use]
    pub fn into_process(mut self) -> Process {
        self.process.take().expect("the node is running")
    }

    /// The running node.
    #[must_use]
    #[track_caller]
    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the node runs")
    }

    /// The port of [`Self::address`].
    #[must_use]
    pub fn port(&self) -> u16 {
        let port = self.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        port.expect("the address ends with a port")
    }

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// A client without credentials.
    #[must_use]
    #[track_caller]
    pub fn client(&self) -> Client {
        self.process().client()
    }

    /// Runs a command for this node.
    pub fn run(&self, arguments: &[&str]) -> CommandResult {
        on(&self.data(), arguments)
    }

    /// Runs a command that must succeed, with `--json`.
    #[track_caller]
    pub fn ok(&self, command: &str) -> Value {
        self.run(&command.split(' ').chain(["--json"]).collect::<Vec<_>>()).expect(0).json()
    }

    /// What `dockless status` shows.
    #[must_use]
    #[track_caller]
    pub fn status(&self) -> Status {
        admin::get(&self.data(), "status")
    }

    /// The token that `swarm COMMAND` or `cluster COMMAND` prints.
    #[track_caller]
    pub fn token(&self, command: &str) -> String {
        let printed = self.run(&[self.kind.command(), command]).expect(0).stdout;
        printed.split_whitespace().last().expect("the command prints a token").to_owned()
    }

    /// Joins the group of `member`.
    #[track_caller]
    pub fn join(&self, member: &Self) {
        self.run(&[self.kind.command(), "join", &member.token("token")]).expect(0);
    }

    /// Whether all blobs of an image are on this disk.
    #[must_use]
    pub fn stores(&self, image: &Image) -> bool {
        image.blobs().all(|blob| blob_path(&self.data().join("store"), &blob.digest).exists())
    }

    /// Waits until a `GET` is answered with this status.
    pub async fn answers(&self, target: &str, status: u16) {
        until(&format!("{target} is not {status}"), async || {
            self.client().get(target).send().await.status == status
        })
        .await;
    }

    /// Pushes `app:TAG`, with retries.
    pub async fn push(&self, tag: &str, image: &Image) {
        self.client().push_with_retries("app", tag, image).await;
    }

    /// Pulls `app:TAG`, once the node has the tag.
    pub async fn pull(&self, tag: &str, image: &Image) {
        self.answers(&format!("/v2/app/manifests/{tag}"), 200).await;
        crate::pull(&self.client(), "app", tag, image).await;
    }
}

/// Starts the stopped nodes at the same time, since members of a cluster wait for each other.
pub fn start_all(machines: &mut [Machine]) {
    std::thread::scope(|scope| {
        for machine in machines.iter_mut().filter(|machine| machine.process.is_none()) {
            scope.spawn(|| machine.start());
        }
    });
}

/// Starts the nodes and makes them one swarm or cluster, as an operator does. The first one creates it.
pub async fn form(machines: &mut [Machine]) {
    start_all(machines);
    let (kind, token) = (machines[0].kind, machines[0].token("create"));
    for machine in &machines[1..] {
        machine.run(&[kind.command(), "join", &token]).expect(0);
    }
    match kind {
        Kind::Swarm => swarm::meet(machines).await,
        Kind::Cluster => cluster::settle(machines).await,
    }
}

/// A swarm or cluster with a member for each configuration file.
pub async fn group_of<const N: usize>(kind: Kind, configurations: [&str; N]) -> [Machine; N] {
    let mut machines = configurations.map(|text| Machine::new(kind).configured(text));
    form(&mut machines).await;
    machines
}
