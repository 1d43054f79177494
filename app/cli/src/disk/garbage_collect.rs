//! `dockless garbage-collect`: the command of CNCF distribution, for the jobs that call it.

use std::path::{Path, PathBuf};

use clap::Args;
use dockless_config::Settings;
use dockless_config::failure::{Exit, Failure};
use dockless_node::{COLLECT_FILE, PRUNE_FILE};
use dockless_registry::access::Namespace;
use dockless_rest::operations as op;
use dockless_rest::storage::{Collect, Deleted, Prune, Pruned};
use dockless_runtime::{Runtime, StateFile};

use super::brief_node::BriefNode;
use super::gc::{self, Gc};
use crate::NodeArgs;
use crate::admin_client::AdminClient;
use crate::terminal::output;

/// `dockless garbage-collect [CONFIG]`.
#[derive(Args)]
pub(crate) struct GarbageCollect {
    /// The configuration file of distribution
    #[arg(value_name = "CONFIG.yml")]
    distribution: Option<PathBuf>,
    /// Only show what would be deleted
    #[arg(long, short, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dry_run: Option<bool>,
    /// Also delete the manifests that have no tag
    #[arg(long, short = 'm', value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    delete_untagged: Option<bool>,
    /// Do not list the manifests
    #[arg(long, short)]
    quiet: bool,
}

impl GarbageCollect {
    /// Lets the node collect. If none runs, one is started for that. A read-only one does it once it takes changes.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (settings, environment) =
            crate::load_with(None, self.distribution.as_deref(), toml::Table::new())?;
        let data = crate::data_directory(&settings, &environment)?;
        if settings.distribution.read_only_data.is_some() && !self.is_dry_run() {
            return Err(
                Failure::failed("the volume is mounted read-only").hint("mount it writable for this command")
            );
        }
        match AdminClient::connect(&data).await {
            Ok(client) if self.is_dry_run() || !settings.read_only => {
                return self.collect(client, &data).await;
            }
            Ok(_) => return self.leave_to_node(&data, "the node is read-only"),
            Err(failure) if failure.exit != Exit::Unreachable => return Err(failure),
            Err(_) => {}
        }
        // A new node would not know what the real one needs, and would take its bucket away.
        if Runtime::real().disk.stat(&data.join("ledger")).is_err() {
            return Err(Failure::failed(format!(
                "no node has run with the data directory `{}`",
                data.display()
            ))
            .hint("give this job the registry's volume, or run the command in its running container"));
        }
        if !settings.replaces_distribution() || is_member(&settings, &data) {
            return self.leave_to_node(&data, "the node does not run");
        }
        let (node, client) = BriefNode::start(self.distribution.as_deref(), &data).await?;
        let collected = self.collect(client, &data).await;
        collected.and(node.stop().await)
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run == Some(true)
    }

    fn is_pruning(&self) -> bool {
        self.delete_untagged == Some(true)
    }

    async fn collect(&self, mut client: AdminClient, data: &Path) -> Result<(), Failure> {
        client.wait_for_jobs();
        if self.is_dry_run() {
            if self.is_pruning() {
                return self.prune(&mut client, true).await;
            }
            let node = NodeArgs { remote: None, data: Some(data.to_owned()), config: None, json: false };
            return Gc::dry_run(node).run().await;
        }
        let (request, mut all) = (Collect { now: true, old_registry: true, after: None }, Deleted::default());
        // This also waits until the old images are taken over, so that the untagged ones among them are known.
        let mut warning = gc::collect(&mut client, request.clone(), &mut all).await?;
        if self.is_pruning() {
            self.prune(&mut client, false).await?;
            warning = gc::collect(&mut client, request, &mut all).await?;
        }
        if let Some(warning) = warning {
            output::note(&warning);
        }
        gc::show_freed(&all)
    }

    /// Asks for the collection at the next start, `because` it cannot be done now.
    fn leave_to_node(&self, data: &Path, because: &str) -> Result<(), Failure> {
        let Runtime { disk, .. } = Runtime::real();
        if self.is_dry_run() {
            return Err(Failure {
                exit: Exit::Unreachable,
                message: because.to_owned(),
                hint: Some("start it".to_owned()),
            });
        }
        let request = data.join(if self.is_pruning() { PRUNE_FILE } else { COLLECT_FILE });
        StateFile::marker(request)
            .public()
            .save(&*disk, &())
            .map_err(|error| Failure::failed(error.to_string()))?;
        output::line(&format!("{because}; it collects at its next start without read-only mode"))?;
        output::line("it need not be stopped or read-only for this command")
    }

    async fn prune(&self, client: &mut AdminClient, dry_run: bool) -> Result<(), Failure> {
        let (done, mut count) = (if dry_run { "would remove" } else { "removed" }, 0);
        for one in client.repositories_of_node().await? {
            if !one.held
                || matches!(Namespace::of(one.name.as_str()), Some(Namespace::Volumes | Namespace::Buckets))
            {
                continue;
            }
            let repository = one.name;
            let body = Prune {
                repository: repository.clone(),
                keep: None,
                older_than_ms: None,
                untagged_ms: Some(0),
                dry_run,
            };
            let answer: Pruned = client.tell(op::Prune::at(), &body).await?;
            count += answer.untagged.len() as u64;
            for digest in answer.untagged.iter().filter(|_| !self.quiet) {
                output::line(&format!("{done} {repository}@{digest}"))?;
            }
        }
        output::line(&format!("{done} {}", output::count(count, "untagged manifest")))
    }
}

/// Whether a node with this directory would need other members to know what is deleted.
fn is_member(settings: &Settings, data: &Path) -> bool {
    let Runtime { disk, .. } = Runtime::real();
    let has_files = |folder: &str| disk.list(&data.join(folder)).is_ok_and(|files| !files.is_empty());
    settings.agent.is_on() || has_files("swarm") || has_files("raft")
}
