//! `dockless prune`: removes old tags of a repository.

use clap::Args;
use dockless_rest::storage::{self, Pruned};

use super::target::Target;
use super::{NodeArgs, missing, reach};
use crate::config::units::Period;
use crate::failure::Failure;
use crate::output;

/// `dockless prune REPOSITORY`.
#[derive(Args)]
#[command(after_help = "\
For example: dockless prune you/app --keep 10 --older-than 30d
keeps the ten tags that were pushed last and all of the last 30 days. Immutable
tags stay. To prune automatically, see `gc.retention` in the configuration.")]
pub(crate) struct Prune {
    /// The repository
    repository: Target,
    /// Keep this number of the most recently pushed tags
    #[arg(long, value_name = "NUMBER", required_unless_present = "older_than")]
    keep: Option<usize>,
    /// Keep tags that were pushed within this time, such as 30d
    #[arg(long, value_name = "TIME")]
    older_than: Option<Period>,
    /// Only show which tags would be removed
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
        if !self.dry_run {
            reach::announce(&mut client, repository, None, self.yes).await?;
        }
        let body = storage::Prune {
            repository: repository.clone(),
            keep: self.keep.unwrap_or(0),
            older_than_ms: self.older_than.map(|time| u64::try_from(time.0.as_millis()).unwrap_or(u64::MAX)),
            dry_run: self.dry_run,
        };
        let answer: Pruned = client.post("prune", &body).await.map_err(missing::about(repository))?;
        if self.node.json {
            return output::json(&answer);
        }
        let done = if self.dry_run { "would remove" } else { "removed" };
        for tag in &answer.removed {
            output::line(&format!("{done} {repository}:{tag}"))?;
        }
        let removed = output::count(answer.removed.len() as u64, "tag");
        output::line(&format!("{done} {removed}, {} stay", answer.kept))
    }
}
