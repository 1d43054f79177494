//! `dockless rm`: removes tags, manifests, blobs or repositories.

use std::io::IsTerminal as _;

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::target::Target;
use dockless_oci::{ErrorCode, Reference, RepositoryName};
use dockless_rest::operations::{self as op, Request, Typed};
use dockless_rest::repositories::{Removed, RemovedRepository};
use serde_json::json;

use super::reach;
use crate::NodeArgs;
use crate::admin_client::guest::Guest;
use crate::admin_client::{AdminClient, missing};
use crate::terminal::{self, output};

/// `dockless rm TARGET...`.
#[derive(Args)]
#[command(after_help = "\
REPOSITORY:TAG removes the tag and keeps the manifest. REPOSITORY@DIGEST
removes the manifest and every tag that points to it; with --blob it removes
the blob from the repository. REPOSITORY alone removes the whole repository,
after a question if there is a terminal.
In REPOSITORY:TAG@DIGEST only the digest counts, as for docker.

In a swarm, a removal applies to all members. The command names the tags that
it concerns first, and asks on a terminal if this node did not have them all.

If an image has containers on some machine (`dockless running`), the command
asks. Without a terminal it refuses, unless --force is given.

Removed images wait in the bin for a day (`gc.grace`), and `dockless bin restore`
brings them back. Then garbage collection deletes the files that nothing else
needs; `dockless gc --now` deletes them immediately.")]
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
    /// Do not ask before removing a repository, or tags that only other members of a swarm have
    #[arg(long, short)]
    yes: bool,
    /// Remove images that run on some machine, too
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Rm {
    /// Removes the targets one after another. An error does not prevent the other removals.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        self.targets.iter().try_for_each(|target| self.check(target))?;
        let mut client = self.node.connect().await?;
        if self.targets.iter().any(|target| Guest::in_registry(&target.repository).is_some())
            && client.guest().is_some()
        {
            output::note(
                "this node is a guest, so names that begin with `cluster/` are removed only from its cache",
            );
        }
        let (mut removed, mut failures) = (Vec::new(), Vec::new());
        for target in &self.targets {
            match self.remove(&mut client, target).await {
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
        if !self.blob && !removed.is_empty() && std::io::stderr().is_terminal() {
            let undo = if let [only] = &removed[..] { format!("restore {only}") } else { "ls".to_owned() };
            output::note(&format!("to undo it: dockless bin {undo}"));
        }
        self.outcome(failures)
    }

    async fn remove(&self, client: &mut AdminClient, target: &Target) -> Result<(), Failure> {
        let repository = &target.repository;
        match &target.reference {
            None => {
                reach::announce(client, repository, reach::Deletion::Everything, true).await?;
                if terminal::will_ask(self.yes) {
                    confirm_removal(client, repository).await?;
                }
            }
            Some(Reference::Digest(digest)) if self.blob => {
                let _: Removed = client.ask(op::DeleteBlob::at(repository, digest)).await?;
                return Ok(());
            }
            Some(Reference::Digest(digest)) => {
                reach::announce(client, repository, reach::Deletion::Manifest(digest), self.yes).await?;
            }
            Some(Reference::Tag(_)) => {}
        }
        let mut is_forced = self.force;
        loop {
            match request_removal(client, target, is_forced).await? {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err((ErrorCode::Denied, failure)) if !is_forced && terminal::will_ask(self.yes) => {
                    output::note(&output::visible(&failure.message));
                    terminal::ask_if_possible(&format!("Remove {target} although it runs?"), false)?;
                    is_forced = true;
                }
                Err((ErrorCode::TagImmutable, failure)) if target.reference.is_none() => {
                    return Err(name_immutable_tags(client, repository, failure).await);
                }
                Err((_, failure)) => return Err(failure),
            }
        }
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

    /// Refuses a target that cannot be a blob.
    fn check(&self, Target { repository, reference }: &Target) -> Result<(), Failure> {
        match reference {
            Some(Reference::Tag(_)) if self.blob => {
                Err(Failure::usage("a blob has no tag").hint("name it as REPOSITORY@DIGEST"))
            }
            None if self.blob => Err(Failure::usage(format!("`{repository}` is a whole repository"))
                .hint(format!("name the blob as `{repository}@DIGEST`"))),
            _ => Ok(()),
        }
    }
}

/// Sends one request. Returns whether the removal is complete, or what stands against it.
async fn request_removal(
    client: &mut AdminClient,
    Target { repository, reference }: &Target,
    is_forced: bool,
) -> Result<Result<bool, (ErrorCode, Failure)>, Failure> {
    fn forced<O: Typed>(request: Request<O>, is_forced: bool) -> Request<O> {
        if is_forced { request.with("force", true) } else { request }
    }
    Ok(match reference {
        None => {
            let request = forced(op::DeleteRepository::at().with("name", repository), is_forced);
            client.ask_or_conflict(request).await?.map(|removed: RemovedRepository| removed.complete)
        }
        Some(Reference::Digest(digest)) => {
            let request = forced(op::DeleteManifest::at(repository, digest), is_forced);
            client.ask_or_conflict(request).await?.map(|_: Removed| true)
        }
        Some(Reference::Tag(tag)) => {
            let request = forced(op::DeleteTag::at(repository, tag), is_forced);
            client.ask_or_conflict(request).await?.map(|_: Removed| true)
        }
    })
}

/// Says which tags have kept a repository from being removed; returns `failure` if they cannot be listed.
async fn name_immutable_tags(
    client: &mut AdminClient,
    repository: &RepositoryName,
    failure: Failure,
) -> Failure {
    let mut tags = client.tags(repository).await.unwrap_or_default();
    tags.retain(|row| row.immutable);
    let Some(first) = tags.first() else { return failure };
    let count = output::count(tags.len() as u64, "immutable tag");
    Failure::failed(format!("it has {count}, such as `{}`, so nothing was removed", first.tag))
        .hint("remove the other tags by their names, or change the rule in `tags.immutable` first")
}

/// To docker, a name without a tag means `latest`, so the user may have forgotten the tag.
async fn confirm_removal(client: &mut AdminClient, repository: &RepositoryName) -> Result<(), Failure> {
    let tags = match client.tags(repository).await {
        // The removal reports that.
        Err(failure) if failure.exit == Exit::NotFound => return Ok(()),
        tags => tags?,
    };
    // The tags of engines have no digest, and stay.
    let count = tags.iter().filter(|row| row.digest.is_some()).count();
    let question =
        format!("Remove the whole repository {repository} with {}?", output::count(count as u64, "tag"));
    terminal::ask_if_possible(&question, false)
        .map_err(|failure| failure.hint(format!("`dockless rm {repository}:TAG` removes one tag")))
}
