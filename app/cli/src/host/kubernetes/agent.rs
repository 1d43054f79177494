//! `dockless kubernetes agent`: a node that keeps the containerd of its machine configured for it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_runtime::disk::RealDisk;
use dockless_runtime::{ProblemKind, Runtime, Worker};
use futures_util::FutureExt as _;

use super::hosts::Hosts;
use super::release::{OWNER, Release};
use crate::host::client_files::Machine;
use crate::host::mirror::clients::Node;
use crate::node::serve::Serve;

/// How often the files are checked. k3s and configuration management replace them.
const REPAIR_EVERY: Duration = Duration::from_secs(10);

/// The part of the disk that the cache leaves free. By default, kubelet evicts pods below 15 % on the disk with its
/// images, and below 10 % on any other.
const FREE_PERCENT: u64 = 16;

const NOT_CONFIGURED: ProblemKind = ProblemKind::warning(
    "machine",
    "cannot configure containerd",
    "it may not pull through this agent",
    "correct or delete the file on the machine, or take its registry out of one of the releases",
);

#[derive(Args, Clone)]
pub(super) struct Agent {
    /// The release of this agent
    #[arg(long, value_name = "NAMESPACE/NAME")]
    release: Release,
    /// Below which directories of the machine are mounted
    #[arg(long, value_name = "DIR")]
    root: PathBuf,
    /// Where the machine has the data directory
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    hosts: Hosts,
}

/// Checks and repairs the machine.
struct Keeper {
    agent: Arc<Agent>,
    runtime: Runtime,
    worker: Worker,
    /// The data directory, as this process sees it.
    data: PathBuf,
    /// The latest address of the fallback. It stays while DNS fails.
    fallback: Option<Node>,
}

impl Agent {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let (settings, environment) = crate::load(None, toml::Table::new())?;
        let owner = Release::of(&self.machine(), &crate::data_directory(&settings, &environment)?)?;
        if let Some(owner) = owner.filter(|owner| *owner != self.release) {
            return Err(Failure::failed(format!("`{}` belongs to the release {owner}", self.data.display())).hint(format!(
                "give this release its own `agents.dataDir`, `agents.port` and `agents.peerPort`; if that one is gone, delete `{}`",
                self.data.join(OWNER).display()
            )));
        }
        let before_serving = |runtime: &Runtime, settings: &Settings, data: &Path| {
            if let (None, Ok(disk)) = (&settings.storage.reserve, rustix::fs::statvfs(data)) {
                runtime
                    .budget
                    .raise_cache_floor(disk.f_blocks.saturating_mul(disk.f_frsize) / 100 * FREE_PERCENT);
            }
            let agent = Arc::new(self.clone());
            let worker = Worker::every(runtime, "keeping containerd configured", REPAIR_EVERY)
                .first_after(REPAIR_EVERY)
                .reporting(&NOT_CONFIGURED);
            Keeper { agent, runtime: runtime.clone(), worker, data: data.to_owned(), fallback: None }
                .start()
                .boxed_local()
        };
        Serve::behind_containerd(self.hosts.directory(&self.root)).run(Some(&before_serving))
    }

    fn machine(&self) -> Machine<'_> {
        Machine { disk: &RealDisk, root: &self.root, shared: true, user: None }
    }

    /// Blocks.
    fn repair(&self, data: &Path, fallback: Option<&Node>) -> Result<(), Failure> {
        let machine = self.machine();
        self.release.claim(&machine, &self.data, data)?;
        self.hosts.adopt_record(&machine, &self.release, data)?;
        self.hosts.repair(&machine, &self.release, fallback)
    }
}

impl Keeper {
    /// Returns after the first check, so that containerd uses an agent that is ready.
    async fn start(mut self) {
        self.check().await;
        self.runtime.clone().spawn("keep containerd configured", async move {
            while self.worker.next_round().await {
                self.check().await;
            }
        });
    }

    async fn check(&mut self) {
        let (agent, data, known) = (self.agent.clone(), self.data.clone(), self.fallback.clone());
        let repair = move || {
            // The machine itself does not know the name of a Service.
            let fallback = agent.hosts.fallback.as_ref().and_then(|node| node.resolved().ok()).or(known);
            (agent.repair(&data, fallback.as_ref()).map_err(|failure| failure.message), fallback)
        };
        if let Ok((repaired, fallback)) = self.runtime.blocking("check containerd's files", repair).await {
            self.worker.record(&repaired);
            self.fallback = fallback;
        }
    }
}
