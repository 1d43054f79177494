//! `dockless restore`.

mod live;
mod owner;
mod repository;
mod states;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use dockless_backup::backup::{Copied, Origin, destination, is_node};
use dockless_backup::restored::{Unfinished, set_may_be_drill};
use dockless_config::failure::Failure;
use dockless_config::units::Period;
use dockless_node::restore::{self, RestoreOptions};
use dockless_oci::RepositoryName;
use dockless_runtime::disk::RealDisk;
use dockless_runtime::{Disk, Runtime};
use dockless_store::{DataDirectory, StoreError};

use super::backup::{not_written, report};
use super::long_copy::{blocking, until_interrupted, wait_for_lock};
use crate::NodeArgs;
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// `dockless restore DIR`.
#[derive(Args)]
#[command(after_help = "\
The target must hold no data yet: give a new data directory with --data, and
start a node there afterwards. Each blob or volume that the backup lacks is named,
the rest is restored, and the command exits with 1. After an interruption, no node
starts there until the same command has finished the restore.

A restored copy may be a drill, so it sends no webhooks and runs no replication
rule. If it is the registry, add --live, or run `dockless restore --live` later.

With --repository, the node of --data runs, and gets those tags of one repository
that it lacks, with their signatures. Images that were deleted before the backup,
and purged content, do not come back.

The backup of a member of a swarm replaces that member: it joins the swarm again,
and follows its deletions. To get deleted images back, use --repository.

--from-bucket needs no backup: it takes the metadata that the registry has saved
into the bucket of the configuration. It first waits 15 seconds for nodes that
still run on that prefix, and refuses if one answers.

Examples:
  dockless restore /media/backup --list
  dockless restore /media/backup --date 2026-03-01 --repository acme/shop
  dockless restore --from-bucket --config dockless.toml --data /var/lib/dockless")]
pub(crate) struct Restore {
    /// The directory that `dockless backup` wrote
    #[arg(value_name = "DIR", required_unless_present_any = ["from_bucket", "live"])]
    from: Option<PathBuf>,
    /// Recover a registry that has lost its disks from its bucket
    #[arg(long, conflicts_with_all = ["from", "previous"])]
    from_bucket: bool,
    /// List the states of the backup, and restore nothing
    #[arg(long, conflicts_with_all = ["from_bucket", "state", "repository", "outside_swarm"])]
    list: bool,
    /// Take the newest state of this day in UTC, or the one with this time from --list
    #[arg(long, value_name = "DATE", group = "state", conflicts_with = "from_bucket")]
    date: Option<String>,
    /// Take the newest state that is at least this old, such as 2d
    #[arg(long, value_name = "TIME", group = "state", value_parser = Period::unambiguous)]
    older_than: Option<Period>,
    /// Take the last complete state before the newest one
    #[arg(long, group = "state")]
    previous: bool,
    /// Bring only this repository back, into a running node
    #[arg(long, value_name = "NAME", conflicts_with_all = ["from_bucket", "outside_swarm"])]
    repository: Option<RepositoryName>,
    /// Make a single node of the backup of a swarm member, which never meets that swarm
    #[arg(long, conflicts_with = "from_bucket")]
    outside_swarm: bool,
    /// The restored copy is the registry, and no drill: let it send webhooks and replicate
    #[arg(long, conflicts_with_all = ["list", "repository"])]
    live: bool,
    #[command(flatten)]
    node: NodeArgs,
}

fn in_use(data: &Path) -> Failure {
    Failure::failed(format!("`{}` already contains the data of a node", data.display()))
        .hint("name a new directory with --data, or move the old one away")
}

/// Makes the data directory of a new node. Blocks.
fn make_node(origin: &Origin, to: &DataDirectory, options: RestoreOptions) -> Result<Copied, Failure> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    if !options.outside_swarm && origin.is_member(&*disk) {
        output::note(
            "this is the backup of a member of a swarm: the node joins that swarm again, and follows its deletions; to get \
             deleted images back, use --repository, or restore it into another directory with --outside-swarm",
        );
    }
    let copied = restore::copy_backup(&disk, origin, to, options, |total| {
        let bar = CopyBar::of(total);
        move |bytes| bar.add(bytes)
    })?;
    if !copied.lacks_keys {
        owner::hand_over(to.path())?;
        Unfinished::finish(&*disk, to).map_err(not_written(to.path()))?;
    }
    Ok(copied)
}

impl Restore {
    /// Does what the options say.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let Some(from) = &self.from else {
            return if self.from_bucket { Box::pin(self.recover()).await } else { self.go_live().await };
        };
        if self.list {
            return states::print(from, self.node.json);
        }
        let stopped = || {
            let left = match &self.repository {
                Some(name) => format!("{name} may still lack images, but has no partial one"),
                None => "no node starts in a directory that is restored in part".to_owned(),
            };
            Failure::failed(format!("the restore has stopped; {left}"))
                .hint("run the same command again, which continues it")
        };
        until_interrupted(Box::pin(self.restore(from)), stopped).await
    }

    async fn go_live(&self) -> Result<(), Failure> {
        if self.date.is_some() || self.older_than.is_some() || self.previous || self.outside_swarm {
            return Err(Failure::usage("these options need a backup").hint("name its directory"));
        }
        Box::pin(live::confirm(&self.node)).await
    }

    async fn restore(&self, from: &Path) -> Result<(), Failure> {
        let open = || match (&self.date, self.older_than) {
            (Some(date), _) => states::of_date(from, date),
            (None, Some(age)) => states::older_than(from, age.0),
            (None, None) => Ok(Origin::of_backup(&RealDisk, from, self.previous)?),
        };
        let _lock = wait_for_lock(from, || Ok(destination::try_lock_to_read(&RealDisk, from))).await?;
        let origin = open()?;
        if let Some(name) = &self.repository {
            return Box::pin(repository::bring_back(&self.node, from, &origin, name)).await;
        }
        let to = self.open_target()?;
        let options = RestoreOptions { outside_swarm: self.outside_swarm, live: self.live };
        let data = to.path().to_owned();
        let copied = blocking(move || make_node(&origin, &to, options)).await?;
        if copied.lacks_keys {
            let hint = "no node starts without the keys that are named above: run the command again as a user who can \
                        read them, or remove them from the backup";
            return report(&copied, &data, self.node.json, hint);
        }
        self.note_drill();
        let hint = "start the node, and push the images with these blobs again; after an incomplete backup, \
                    --previous restores the last complete state into another directory";
        report(&copied, &data, self.node.json, hint)
    }

    fn note_drill(&self) {
        if !self.live {
            output::note(
                "this copy sends no webhooks and replicates nothing; if it is the registry and no drill, run \
                 `dockless restore --live` with the same data directory",
            );
        }
    }

    /// Locks the data directory, which must not have a node yet.
    fn open_target(&self) -> Result<DataDirectory, Failure> {
        let (disk, data) = (&RealDisk, self.node.data()?);
        let check = || {
            let is_continued = matches!(Unfinished::exists(disk, &data), Ok(true));
            let is_used = is_node(disk, &data) || (!is_continued && disk.stat(&data.join("ledger")).is_ok());
            if is_used { Err(in_use(&data)) } else { Ok(()) }
        };
        check()?;
        let to = DataDirectory::open(disk, &data).map_err(|error| Failure::failed(error.to_string()))?;
        // Another process may have used it until then.
        check().map(|()| to)
    }

    /// As [`Restore::open_target`], but a node may have been started there, as a service manager does on a new disk.
    async fn open_unused_target(&self, runtime: &Runtime) -> Result<DataDirectory, Failure> {
        let (disk, data) = (&RealDisk, self.node.data()?);
        let to = DataDirectory::open(disk, &data).map_err(|error| Failure::failed(error.to_string()))?;
        Unfinished::refuse(disk, &data)?;
        let has_ledger = disk.stat(&to.ledger()).is_ok();
        if disk.stat(&to.raft()).is_ok() || (has_ledger && !restore::is_unused(runtime, &to.ledger()).await?)
        {
            return Err(in_use(&data));
        }
        Ok(to)
    }

    /// Makes it from the metadata in the bucket.
    async fn recover(&self) -> Result<(), Failure> {
        let (runtime, disk) = (Runtime::real(), &RealDisk);
        let (settings, _) = crate::load(self.node.config.clone(), toml::Table::new())?;
        let Some(bucket) = settings.buckets(disk)?.pop().filter(|bucket| !bucket.leaving) else {
            return Err(Failure::usage("the configuration names no bucket in `storage.driver`")
                .hint("give the configuration of the lost registry with --config"));
        };
        let (key, to) = (settings.metadata_key(disk)?, self.open_unused_target(&runtime).await?);
        let (data, now_ms) = (to.path(), runtime.clock.unix_ms());
        let until_ms = self.older_than.map(|age| now_ms.saturating_sub(age.0.as_millis() as u64));
        let refused = |error: StoreError| {
            Failure::failed(format!("cannot recover from the bucket: {error}")).hint(match error {
                StoreError::Unavailable(_) => "stop all nodes with this prefix, and run the command again",
                _ => "the configuration must have the bucket and the prefix of the lost registry",
            })
        };
        // Before the ledger, which takes effect at once.
        set_may_be_drill(disk, data, !self.live).map_err(not_written(data))?;
        let recovered = restore::from_bucket(&runtime, &bucket, key.as_ref(), until_ms, &to, &refused).await;
        if recovered.is_err() {
            set_may_be_drill(disk, data, false).map_err(not_written(data))?;
        }
        let recovered = recovered?;
        owner::hand_over(data)?;
        self.note_drill();
        if self.node.json {
            output::json(&recovered)?;
        } else {
            let age = output::elapsed(now_ms.saturating_sub(recovered.saved_ms) / 1_000);
            let (blobs, bytes) = (output::count(recovered.blobs, "blob"), output::size(recovered.bytes));
            output::line(&format!(
                "{} has the state of {age} ago; the bucket holds {bytes} in {blobs}",
                data.display()
            ))?;
        }
        if recovered.missing_blobs == 0 {
            return Ok(());
        }
        for digest in &recovered.missing {
            output::note(&format!("{digest}: not in the bucket"));
        }
        let count = output::count(recovered.missing_blobs, "blob");
        Err(Failure::failed(format!("the bucket lacks {count}; everything else was recovered"))
            .hint("start the node, and push the images with these blobs again, or delete them"))
    }
}
