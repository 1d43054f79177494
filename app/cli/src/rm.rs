//! `dockless rm`: removes tags, manifests, blobs or repositories.

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::Reference;
use dockless_rest::repositories::{Removed, RemovedRepository};
use serde_json::json;

use super::admin_client::AdminClient;
use super::target::Target;
use super::{NodeArgs, missing, reach};
use crate::output;

/// `dockless rm TARGET...`.
#[derive(Args)]
#[command(after_help = "\
REPOSITORY:TAG removes the tag and keeps the manifest. REPOSITORY@DIGEST
removes the manifest and every tag that points to it; with --blob it removes
the blob from the repository. REPOSITORY alone removes the whole repository.
In REPOSITORY:TAG@DIGEST only the digest counts, as for docker.

In a swarm, a removal applies to all members. The command names the tags that
it concerns first, and asks on a terminal if this node did not have them all.

Removed content can no longer be pulled. Garbage collection deletes its files
after a day (`gc.grace`), unless they are still referenced; `dockless gc --now`
deletes them immediately.")]
pub(crate) struct Rm {
    /// What to remove: REPOSITORY:TAG, REPOSITORY@DIGEST or REPOSITORY
    #[arg(required = true, value_name = "TARGET")]
    targets: Vec<Target>,
    /// Treat the digests as blob digests
    #[arg(long)]
    blob: bool,
    /// Ignore targets that do not exist
    #[arg(long)]
    ignore_missing: bool,
    /// Do not ask before removing tags that only other members of a swarm have
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Rm {
    /// Removes the targets one after another. An error does not prevent the other removals.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let paths = self.targets.iter().map(|target| self.path(target)).collect::<Result<Vec<_>, _>>()?;
        let mut client = self.node.connect().await?;
        let (mut removed, mut failures) = (Vec::new(), Vec::new());
        for (target, path) in self.targets.iter().zip(paths) {
            match self.remove(&mut client, target, &path).await {
                Ok(()) => {
                    removed.push(target.to_string());
                    if !self.node.json {
                        output::line(&format!("removed {target}"))?;
                    }
                }
                Err(failure) if self.ignore_missing && failure.exit == Exit::NotFound => {}
                Err(failure) => {
                    let lost = failure.exit == Exit::Unreachable;
                    let failure = if self.blob {
                        failure
                    } else {
                        missing::explain(&mut client, target, failure).await
                    };
                    failures.push((target, failure));
                    if lost {
                        break;
                    }
                }
            }
        }
        if self.node.json {
            let row = |(target, failure): &(&Target, Failure)| json!({ "target": target.to_string(), "error": failure.message });
            output::json(
                &json!({ "removed": removed, "failed": failures.iter().map(row).collect::<Vec<_>>() }),
            )?;
        }
        self.outcome(failures)
    }

    async fn remove(&self, client: &mut AdminClient, target: &Target, path: &str) -> Result<(), Failure> {
        match &target.reference {
            None => {
                reach::announce(client, &target.repository, reach::Deletion::Everything, self.yes).await?;
                return remove_all(client, path).await;
            }
            Some(Reference::Digest(digest)) if !self.blob => {
                reach::announce(client, &target.repository, reach::Deletion::Manifest(digest), self.yes)
                    .await?;
            }
            Some(_) => {}
        }
        client.delete::<Removed>(path).await.map(drop)
    }

    /// The result of the command: the error of a single target, or the number of errors if there are several targets.
    fn outcome(&self, mut failures: Vec<(&Target, Failure)>) -> Result<(), Failure> {
        for (target, failure) in &mut failures {
            failure.message = format!("{target}: {}", failure.message);
        }
        if self.targets.len() == 1 {
            return failures.pop().map_or(Ok(()), |(_, failure)| Err(failure));
        }
        failures.iter().for_each(|(_, failure)| output::failure(failure));
        match failures.first() {
            None => Ok(()),
            Some((_, first)) => {
                let alike = failures.len() == self.targets.len()
                    && failures.iter().all(|(_, failure)| failure.exit == first.exit);
                let exit = if alike { first.exit } else { Exit::Failed };
                let message = format!("{} of {} were not removed", failures.len(), self.targets.len());
                Err(Failure { exit, message, hint: None })
            }
        }
    }

    /// The path of a target in the admin API.
    fn path(&self, target: &Target) -> Result<String, Failure> {
        let repository = &target.repository;
        match &target.reference {
            Some(Reference::Digest(digest)) if self.blob => {
                Ok(format!("repositories/{repository}/blobs/{digest}"))
            }
            Some(Reference::Digest(digest)) => Ok(format!("repositories/{repository}/manifests/{digest}")),
            Some(Reference::Tag(tag)) if !self.blob => Ok(format!("repositories/{repository}/tags/{tag}")),
            Some(Reference::Tag(_)) => {
                Err(Failure::usage("a blob has no tag").hint("name it as REPOSITORY@DIGEST"))
            }
            None if self.blob => Err(Failure::usage(format!("`{repository}` is a whole repository"))
                .hint(format!("name the blob as `{repository}@DIGEST`"))),
            None => Ok(format!("repositories?name={repository}")),
        }
    }
}

/// Removes a complete repository, without a time limit.
async fn remove_all(client: &mut AdminClient, path: &str) -> Result<(), Failure> {
    while !client.delete::<RemovedRepository>(path).await?.complete {}
    Ok(())
}
