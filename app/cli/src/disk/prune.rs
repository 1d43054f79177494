//! `dockless prune`: removes old tags and untagged manifests of a repository.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_config::units::Period;
use dockless_oci::target::Target;
use dockless_registry::fleet::runs_on;
use dockless_registry::gc::COLLECTION_JOB;
use dockless_rest::operations as op;
use dockless_rest::storage::{self, Pruned};

use crate::NodeArgs;
use crate::admin_client::{jobs, missing};
use crate::images::reach;
use crate::terminal::output;

/// `dockless prune REPOSITORY`.
#[derive(Args)]
#[command(after_help = "\
For example: dockless prune you/app --keep 10 --older-than 30d
keeps the ten images that were pushed last, and all tags of the last 30 days.
Immutable tags stay, and so do images that run. To prune automatically, see
`gc.retention` in the configuration.

dockless prune you/cache --untagged
keeps all tags, and frees the images that have lost theirs, such as the earlier
states of a build cache. These can no longer be pulled by digest.")]
pub(crate) struct Prune {
    /// The repository
    repository: Target,
    /// Keep the tags of this number of the most recently pushed images
    #[arg(long, value_name = "NUMBER", required_unless_present_any = ["older_than", "untagged"])]
    keep: Option<usize>,
    /// Keep tags that were pushed within this time, such as 30d
    #[arg(long, value_name = "TIME", value_parser = Period::unambiguous)]
    older_than: Option<Period>,
    /// Remove manifests without a tag, and free their space at once; with a time,
    /// only those that have had no tag and no pull for that long
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, value_parser = Period::unambiguous)]
    untagged: Option<Option<Period>>,
    /// Only show what would be removed
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before removing tags that only other members of a swarm have
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Prune {
    /// Removes the tags and lists them.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let repository = self.repository.whole()?;
        let mut client = self.node.connect().await?;
        let prunes_tags = self.keep.is_some() || self.older_than.is_some();
        let millis = |time: Period| u64::try_from(time.0.as_millis()).unwrap_or(u64::MAX);
        let body = storage::Prune {
            repository: repository.clone(),
            keep: self.keep,
            older_than_ms: self.older_than.map(millis),
            untagged_ms: self.untagged.map(|time| time.map_or(0, millis)),
            dry_run: self.dry_run,
        };
        client.wait_for_jobs();
        if prunes_tags && !self.dry_run {
            reach::announce(&mut client, repository, reach::Deletion::Pruned(&body), self.yes).await?;
        }
        let answer = jobs::follow(&self.node, COLLECTION_JOB, client.tell(op::Prune::at(), &body)).await;
        let answer: Pruned = answer.map_err(missing::about(repository))?;
        if self.node.json {
            return output::json(&answer);
        }
        let done = if self.dry_run { "would remove" } else { "removed" };
        for tag in &answer.removed {
            output::line(&format!("{done} {repository}:{tag}"))?;
        }
        for (tag, machines) in &answer.running {
            output::line(&format!("{repository}:{tag} kept: {}", runs_on(*machines)))?;
        }
        if prunes_tags {
            let removed = output::count(answer.removed.len() as u64, "tag");
            output::line(&format!("{done} {removed}, {} stay", answer.kept))?;
        }
        if self.untagged.is_none() {
            return Ok(());
        }
        for digest in &answer.untagged {
            output::line(&format!("{done} {repository}@{digest}"))?;
        }
        let removed = output::count(answer.untagged.len() as u64, "untagged manifest");
        let freed =
            if self.dry_run { String::new() } else { format!(", freed {}", output::size(answer.bytes)) };
        output::line(&format!("{done} {removed}{freed}"))
    }
}
