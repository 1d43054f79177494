//! `dockless garbage-collect`: the command of CNCF distribution, for the jobs that call it.

use std::path::{Path, PathBuf};

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_node::PRUNE_FILE;
use dockless_oci::distribution::ROOT;
use dockless_registry::access::Namespace;
use dockless_rest::operations as op;
use dockless_rest::storage::{Prune, Pruned};
use dockless_runtime::Runtime;
use dockless_runtime::disk::write_file_durable;

use super::gc::Gc;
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
    /// Lets a running node collect. A stopped or read-only one does so once it runs and takes changes.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (settings, environment) =
            crate::load_with(None, self.distribution.as_deref(), toml::Table::new())?;
        let data = crate::data_directory(&settings, &environment)?;
        let (dry_run, is_pruning) = (self.dry_run == Some(true), self.delete_untagged == Some(true));
        let mut client = match AdminClient::connect(&data).await {
            Ok(client) if dry_run || !settings.read_only => client,
            Err(failure) if failure.exit != Exit::Unreachable || dry_run => return Err(failure),
            _ if is_pruning => return leave_to_node(&data),
            _ => {
                return output::line(
                    "this is no longer needed: a running node collects its garbage by itself",
                );
            }
        };
        client.wait_for_jobs();
        if is_pruning {
            self.prune(&mut client, dry_run).await?;
        }
        if !(dry_run && is_pruning) {
            Gc::at_once(NodeArgs { remote: None, data: Some(data), config: None, json: false }, dry_run)
                .run()
                .await?;
        }
        let old = settings.distribution.directory.map(|root| root.join(ROOT).join("blobs"));
        if let Some(old) = old.filter(|old| Runtime::real().disk.stat(old).is_ok()) {
            output::note(&format!(
                "note: images of the old registry keep their space while `{}` exists",
                old.display()
            ));
        }
        Ok(())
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

fn leave_to_node(data: &Path) -> Result<(), Failure> {
    let Runtime { disk, .. } = Runtime::real();
    if disk.stat(&data.join("ledger")).is_err() {
        return Err(Failure::failed(format!("no node has run with the data directory `{}`", data.display()))
            .hint("run the command in the registry's running container; it need not be stopped"));
    }
    let written = write_file_durable(&*disk, &data.join(PRUNE_FILE), b"", false);
    written.map_err(|error| Failure::failed(format!("cannot write to `{}`: {error}", data.display())))?;
    output::line("the node deletes the untagged manifests at its next start without read-only mode")?;
    output::line("it need not be stopped or read-only for this command")
}
