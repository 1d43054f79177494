//! `dockless bin`: lists deleted images, restores them, or removes them for good.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use dockless_config::failure::{Exit, Failure};
use dockless_config::units::Period;
use dockless_oci::RepositoryName;
use dockless_oci::target::Target;
use dockless_rest::bin::{self, BinPage, DeletedImage, Purged, Restored, SharedContent};
use dockless_rest::operations as op;
use dockless_runtime::Runtime;

use super::interruption::Interruptions;
use crate::NodeArgs;
use crate::admin_client::AdminClient;
use crate::admin_client::pages::Pages;
use crate::terminal;
use crate::terminal::output::{self, JsonList, Table};

/// `dockless bin`.
#[derive(Args)]
#[command(after_help = "\
Deleted images wait in the bin for a day (`gc.grace`), whoever has deleted them.
They go earlier if the disk is short, and `dockless gc --now` empties the bin.

  dockless bin ls
  dockless bin restore you/app           undoes the last deletion in you/app
  dockless bin restore you/app:1
  dockless bin restore --since 2h        undoes all deletions of two hours
  dockless bin purge you/app:leaked")]
pub(crate) struct Bin {
    #[command(subcommand)]
    command: BinCommand,
}

#[derive(Subcommand)]
enum BinCommand {
    /// List what was deleted, by whom, and until when it can be restored
    Ls(List),
    /// Bring deleted images back, with their signatures and push times
    Restore(Restore),
    /// Remove a deleted image from all members at once, as after a leaked secret
    Purge(Purge),
}

#[derive(Args)]
struct List {
    /// Only this repository
    repository: Option<Target>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
#[command(after_help = "\
This is a push, and needs that permission. A tag that has another image by now
keeps it; the command then exits with 1, as for an image that is gone.")]
struct Restore {
    /// REPOSITORY:TAG, REPOSITORY@DIGEST, or REPOSITORY for all that its last deletion took
    #[arg(value_name = "TARGET", required_unless_present_any = ["since", "deletion"])]
    target: Option<Target>,
    /// Undo all deletions of this time, such as 2h
    #[arg(long, value_name = "TIME", value_parser = Period::unambiguous, conflicts_with = "deletion")]
    since: Option<Period>,
    /// Undo the deletion with this number from `dockless bin ls`
    #[arg(long, value_name = "NUMBER")]
    deletion: Option<u64>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
#[command(after_help = "\
Remove the image with `dockless rm` first. Layers that tagged images and other
repositories need stay, and these are named. The command exits with 1 if the image
itself or all of its layers stay, if anything else does, or if a member, agent or
guest has not confirmed it. That one does its part when it is back, and the same
command confirms it. It does not reach backups and engines.")]
struct Purge {
    /// REPOSITORY:TAG, REPOSITORY@DIGEST, or REPOSITORY for all of its bin
    #[arg(value_name = "TARGET")]
    target: Target,
    /// Do not ask on a terminal
    #[arg(long, short)]
    yes: bool,
    /// Succeed although other images have all of its layers, as when the secret was in an ENV
    #[arg(long)]
    allow_shared_layers: bool,
    /// Succeed although agents or guests have long been silent, as when they are gone for good
    #[arg(long)]
    allow_absent_caches: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Bin {
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.command {
            BinCommand::Ls(list) => list.run().await,
            BinCommand::Restore(restore) => restore.run().await,
            BinCommand::Purge(purge) => purge.run().await,
        }
    }
}

/// Passes each page of the bin to `visit`. Returns the members that were not asked.
async fn read(
    client: &mut AdminClient,
    repository: Option<&RepositoryName>,
    mut visit: impl FnMut(Vec<DeletedImage>) -> Result<(), Failure>,
) -> Result<Vec<String>, Failure> {
    let name = repository.map(RepositoryName::as_str).unwrap_or_default();
    let mut pages = Pages::of(op::ListBin::at().with("repository", name));
    let mut missing = BTreeSet::new();
    while let Some(page) = pages.next(client).await? {
        missing.extend(page.missing);
        visit(page.images)?;
    }
    Ok(Vec::from_iter(missing))
}

fn incomplete(missing: &[String]) -> Failure {
    Failure::failed(format!("the bin may have more, on members that were not asked ({})", missing.join("; ")))
}

impl List {
    async fn run(&self) -> Result<(), Failure> {
        let repository = self.repository.as_ref().map(Target::whole).transpose()?;
        let now_ms = Runtime::real().clock.unix_ms();
        let mut json = JsonList::new("images");
        let mut table = Table::new(&["IMAGE", "DELETED", "BY", "KEPT FOR", "DELETION"]);
        let mut is_empty = true;
        let print = |images: Vec<DeletedImage>| {
            is_empty &= images.is_empty();
            if self.node.json {
                return json.extend(images);
            }
            add_rows(&mut table, &images, now_ms);
            table.print_if_long()
        };
        let missing = read(&mut self.node.connect().await?, repository, print).await?;
        if self.node.json {
            json.finish(&BinPage { images: Vec::new(), next: None, missing: missing.clone() })?;
        } else if !is_empty {
            output::text(&table.render())?;
        } else if missing.is_empty() {
            output::note("the bin is empty");
        }
        if missing.is_empty() { Ok(()) } else { Err(incomplete(&missing)) }
    }
}

fn add_rows(table: &mut Table, images: &[DeletedImage], now_ms: u64) {
    for image in images {
        table.row(vec![
            image.name(),
            format!("{} ago", output::elapsed(now_ms.saturating_sub(image.deleted_ms) / 1000)),
            image.deleted_by.clone().unwrap_or_else(|| "-".to_owned()),
            output::elapsed(image.until_ms.saturating_sub(now_ms) / 1000),
            image.deleted_ms.to_string(),
        ]);
    }
}

impl Restore {
    async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let request = bin::Restore {
            image: self.target.as_ref().and_then(|target| target.reference.as_ref()).map(ToString::to_string),
            deleted_ms: self.deletion,
            within_ms: self.since.map(|time| u64::try_from(time.0.as_millis()).unwrap_or(u64::MAX)),
        };
        let (repositories, missing) = match &self.target {
            Some(target) => (BTreeSet::from([target.repository.clone()]), Vec::new()),
            None => {
                let mut repositories = BTreeSet::new();
                let note = |images: Vec<DeletedImage>| {
                    repositories.extend(images.into_iter().map(|image| image.repository));
                    Ok(())
                };
                let missing = read(&mut client, None, note).await?;
                (repositories, missing)
            }
        };
        let mut all = Restored::default();
        for repository in &repositories {
            let restore = op::RestoreImages::at().with("repository", repository);
            let done = match client.without_limit(restore, &request).await {
                // The node's clock decides which deletions are meant.
                Err(failure) if failure.exit == Exit::NotFound && self.target.is_none() => continue,
                Err(failure) if failure.exit == Exit::NotFound => return Err(not_in_bin(failure)),
                done => done?,
            };
            if !self.node.json {
                self.print(repository, &done)?;
            }
            all.add(done);
        }
        if self.node.json {
            output::json(&all)?;
        }
        let failed = all.failed();
        if failed > 0 {
            return Err(Failure::failed(format!(
                "{failed} of {} were not restored",
                failed + all.succeeded()
            )));
        }
        if !missing.is_empty() {
            return Err(incomplete(&missing));
        }
        if all.restored.is_empty() {
            let message = "the bin has no such deletion".to_owned();
            return Err(not_in_bin(Failure { exit: Exit::NotFound, message, hint: None }));
        }
        Ok(())
    }

    fn print(&self, repository: &RepositoryName, done: &Restored) -> Result<(), Failure> {
        for image in &done.restored {
            output::line(&format!("restored {}", image.name()))?;
        }
        if done.omitted.restored > 0 {
            output::line(&format!("restored {}", output::count(done.omitted.restored, "more image")))?;
        }
        for image in &done.replaced {
            output::note(&format!(
                "{} has another image by now, and keeps it; the deleted one was {repository}@{}",
                image.name(),
                image.digest
            ));
        }
        for image in &done.lost {
            output::note(&format!("{} cannot be restored: a part of it was removed", image.name()));
        }
        for name in &done.expiring {
            output::note(&format!("the retention rule will remove {name} again, unless you change the rule"));
        }
        note_omitted(done.omitted.replaced, "tags with another image by now");
        note_omitted(done.omitted.lost, "images that cannot be restored");
        note_omitted(done.omitted.expiring, "images that the retention rule will remove again");
        if done.others > 0 && self.target.as_ref().is_some_and(|target| target.reference.is_none()) {
            output::note(&format!(
                "the bin keeps {} of other deletions in {repository}; --since restores several",
                output::count(done.others, "image")
            ));
        }
        Ok(())
    }
}

fn note_omitted(count: u64, what: &str) {
    if count > 0 {
        output::note(&format!("further {what}: {count}"));
    }
}

fn not_in_bin(failure: Failure) -> Failure {
    failure.hint("`dockless bin ls` lists what can be restored; `dockless restore --repository` takes it from a backup")
}

impl Purge {
    async fn run(&self) -> Result<(), Failure> {
        let (Target { repository, reference }, mut client) = (&self.target, self.node.connect().await?);
        if terminal::will_ask(self.yes) {
            let what = match reference {
                Some(_) => self.target.to_string(),
                None => {
                    let mut count = 0;
                    let add = |images: Vec<DeletedImage>| {
                        count += images.len();
                        Ok(())
                    };
                    read(&mut client, Some(repository), add).await?;
                    format!("{} of {repository}", output::count(count as u64, "deleted image"))
                }
            };
            terminal::ask_if_possible(&format!("Remove {what} for good?"), false)?;
        }
        let request = bin::Purge { image: reference.as_ref().map(ToString::to_string) };
        let purging = client.without_limit(op::PurgeImages::at().with("repository", repository), &request);
        let Some(purged) = Interruptions::catch()?.during(purging).await else {
            return Err(Failure::failed("the purge was not stopped: the node goes on with it")
                .hint("the same command waits for its end"));
        };
        let purged: Purged = purged.map_err(|failure| match failure.exit {
            Exit::NotFound => failure.hint("only deleted images are purged: run `dockless rm` first"),
            _ => failure,
        })?;
        let verdict = self.verdict(&purged);
        if self.node.json {
            output::json(&purged)?;
            return verdict;
        }
        if verdict.is_ok() {
            for image in &purged.purged {
                output::line(&format!("purged {}", image.name()))?;
            }
            if purged.omitted.purged > 0 {
                output::line(&format!("purged {}", output::count(purged.omitted.purged, "more image")))?;
            }
        }
        output::line(&format!("{} freed", output::size(purged.bytes)))?;
        explain_kept(repository, &purged);
        if let Some(machines) = purged.running.in_words() {
            let machines = output::visible(&machines);
            output::note(&format!(
                "warning: it still {machines}; their engines keep it until it is removed there"
            ));
        }
        for cache in &purged.absent_caches {
            output::note(&format!("{}; it deletes its copies when it is back", output::visible(cache)));
        }
        note_omitted(purged.omitted.absent_caches, "absent agents and guests");
        verdict
    }

    /// Fails if anything may still serve more of the images than their shared layers.
    fn verdict(&self, purged: &Purged) -> Result<(), Failure> {
        let repository = &self.target.repository;
        let kept = BTreeSet::from_iter(&purged.kept);
        if let Some(image) = purged.purged.iter().find(|image| kept.contains(&image.digest)) {
            let shared = purged.shared.iter().find(|content| content.digest == image.digest);
            let place = match shared.map(|content| content.images.first()) {
                None => repository.as_str(),
                Some(Some(name)) => name.split(':').next().unwrap_or(name),
                Some(None) => "REPOSITORY",
            };
            let by = shared.map(|content| format!(" by {}", holders(content))).unwrap_or_default();
            return Err(Failure::failed(format!("the image of {} is still in use{by}", image.name())).hint(format!(
                "`dockless rm {place}@{}` removes it with all its tags; purge that name, and then run this command again",
                image.digest
            )));
        }
        if !purged.missing.is_empty() {
            return Err(Failure::failed(format!(
                "not all members have purged it ({})",
                purged.missing.join("; ")
            ))
            .hint("they do their part when they are back; the same command then confirms it"));
        }
        if !purged.exposed.is_empty() {
            let hint = match purged.exposed.iter().find_map(|content| content.image.as_ref()) {
                Some(image) => format!(
                    "remove and purge each image that is named, as with `dockless rm {repository}@{image}` and \
                     `dockless bin purge {repository}@{image}`; then run this command again"
                ),
                None => format!(
                    "`dockless bin purge {repository}` also purges the other deleted images; then run this command again"
                ),
            };
            return Err(
                Failure::failed(format!("the registry still has content of {}", self.target)).hint(hint)
            );
        }
        if purged.keeps_all_layers && !self.allow_shared_layers {
            return Err(Failure::failed(format!("other images still have every layer of {}", self.target)).hint(
                "if the secret is in a file, remove and purge the images that are named, and run this command again; \
                 if it was only in the configuration, which is named if it stays, add --allow-shared-layers",
            ));
        }
        if !purged.pending_caches.is_empty() {
            let mut names = purged.pending_caches.join("; ");
            if purged.omitted.pending_caches > 0 {
                names = format!("{names}; {} more", purged.omitted.pending_caches);
            }
            return Err(Failure::failed(format!(
                "the members have purged it, but agents or guests may still serve it ({names})"
            ))
            .hint("they delete their copies when they reach a server; the same command then confirms it"));
        }
        if !purged.absent_caches.is_empty() && !self.allow_absent_caches {
            return Err(Failure::failed("the members have purged it, but absent agents or guests may still serve it")
                .hint("the same command confirms it once they are back; if they are gone for good, add --allow-absent-caches"));
        }
        Ok(())
    }
}

fn holders(content: &SharedContent) -> String {
    let described = |name: &String| {
        if name.contains(':') { name.clone() } else { format!("an untagged or deleted image of {name}") }
    };
    let names = Vec::from_iter(content.images.iter().map(described)).join(", ");
    match (names.is_empty(), content.has_more) {
        (true, _) => "a repository that you may not see".to_owned(),
        (false, true) => format!("{names}, and possibly others"),
        (false, false) => names,
    }
}

fn explain_kept(repository: &RepositoryName, purged: &Purged) {
    let exposed = BTreeMap::from_iter(purged.exposed.iter().map(|content| (&content.digest, &content.image)));
    let shared = BTreeMap::from_iter(purged.shared.iter().map(|content| (&content.digest, content)));
    for digest in &purged.kept {
        let why = match (exposed.get(digest), shared.get(digest)) {
            (Some(Some(image)), _) => format!("the untagged image {repository}@{image} has it"),
            (Some(None), _) => {
                "another deleted image needs it, or it has just been pushed or pulled".to_owned()
            }
            (None, Some(content)) => format!("it is part of {}", holders(content)),
            (None, None) => "a tagged image or another repository needs it".to_owned(),
        };
        output::note(&format!("{digest} stays, because {why}"));
    }
    note_omitted(purged.omitted.kept, "manifests and layers that stay");
}
