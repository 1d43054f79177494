//! `dockless backup`.

mod swarm;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use dockless_backup::backup::{Copied, LeftOut, Origin, Retention, destination};
use dockless_config::failure::{Exit, Failure};
use dockless_registry::BACKUP_JOB;
use dockless_rest::nodes::SwarmRepositories;
use dockless_rest::operations as op;
use dockless_rest::storage::{BackupEnd, BackupSnapshot, BackupTime, BackupVolumes, MissingBlobs};
use dockless_runtime::disk::{RealDisk, remove_tree};
use dockless_runtime::{Disk, Runtime};

use self::swarm::OtherMembers;
use crate::NodeArgs;
use crate::admin_client::{AdminClient, jobs};
use crate::members::swarm::safe;
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// The repositories that a note names.
const NAMED_MAX: usize = 5;

/// `dockless backup DIR`.
#[derive(Args)]
#[command(after_help = "\
The node keeps serving; the backup is a snapshot from the start of the command.
It has every image and volume, the node's keys and its swarm membership, but no
htpasswd or configuration file. DIR must be empty or hold a backup of the same
node. A second backup verifies the blobs in DIR, and copies what is new or
damaged. Blobs that are in a bucket stay there: the node checks that the bucket
has them, and the backup is restored for a node with the same bucket.

With --swarm, a member also gets the images and objects that only other members
have. Volumes are only in the backup of their own member.

DIR keeps earlier states, which share their blobs: the one before the newest, and
the first of each of the last seven days and four weeks that had a backup. It
remembers other numbers. With 0 for both, it has only the newest state.

A blob or volume that is damaged on the node is reported and skipped. The command then
exits with 1, and DIR keeps its last complete state.")]
pub(crate) struct Backup {
    /// The directory for the backup
    #[arg(value_name = "DIR", required_unless_present = "forget_schedule")]
    to: Option<PathBuf>,
    /// In a swarm, back up the images of all members
    #[arg(long)]
    swarm: bool,
    /// Do not read the blobs that DIR has already; only compare their sizes
    #[arg(long)]
    quick: bool,
    /// Keep earlier states of this many days [default: 7]
    #[arg(long, value_name = "N")]
    keep_daily: Option<usize>,
    /// Keep earlier states of this many weeks [default: 4]
    #[arg(long, value_name = "N")]
    keep_weekly: Option<usize>,
    /// Make no backup, and end the problem that regular backups have stopped
    #[arg(long, conflicts_with_all = ["to", "swarm", "quick", "keep_daily", "keep_weekly"])]
    forget_schedule: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) fn not_written(place: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::failed(format!("cannot copy to `{}`: {error}", place.display()))
}

/// Prints the result. Fails with `hint` if something was left out.
pub(super) fn report(copied: &Copied, place: &Path, json: bool, hint: &str) -> Result<(), Failure> {
    if json {
        output::json(copied)?;
    } else {
        let (blobs, bytes) = (output::count(copied.blobs, "blob"), output::size(copied.bytes));
        let new = output::size(copied.copied_bytes);
        let volumes = match copied.volumes {
            0 => String::new(),
            count => {
                format!(" and {} in {}", output::size(copied.volume_bytes), output::count(count, "volume"))
            }
        };
        output::line(&format!("{} holds {bytes} in {blobs}{volumes}, {new} of it new", place.display()))?;
        if copied.earlier_states > 0 {
            output::line(&format!(
                "it also keeps {}",
                output::count(copied.earlier_states, "earlier state")
            ))?;
        }
        if copied.blobs_in_bucket > 0 {
            let blobs = output::count(copied.blobs_in_bucket, "blob");
            output::line(&format!("not copied: {blobs} in the bucket, which a restored node needs too"))?;
        }
    }
    if copied.left_out.is_empty() {
        return Ok(());
    }
    for LeftOut { item, error } in &copied.left_out {
        output::note(&format!("{item}: {error}"));
    }
    let count = output::count(copied.left_out.len() as u64, "item");
    Err(Failure::failed(format!("{count} left out; everything else was copied")).hint(hint))
}

/// Records what the node has found out about its bucket.
fn note_bucket(origin: &mut Origin, missing: Option<MissingBlobs>) {
    origin.has_bucket = true;
    let error = match missing {
        Some(MissingBlobs { count, digests }) => {
            let unnamed = count.saturating_sub(digests.len() as u64);
            origin.not_in_bucket.extend(digests);
            (unnamed > 0).then(|| format!("it lacks {}", output::count(unnamed, "further blob")))
        }
        None => Some("the node has not checked its blobs: restart it with this release".to_owned()),
    };
    origin.left_out.extend(error.map(|error| LeftOut { item: "the bucket".to_owned(), error }));
}

/// What the backup of a member lacks of its swarm; `None` if nothing, or outside a swarm.
async fn lacking_of_swarm(client: &mut AdminClient) -> Option<String> {
    let members = client.ask_optional(op::ListSwarmMembers::at()).await.ok()??.members?;
    if members.is_empty() {
        return None;
    }
    let lacking = match client.ask::<_, SwarmRepositories>(op::ListSwarmRepositories::at()).await {
        Ok(SwarmRepositories { elsewhere, .. }) => {
            let names = Vec::from_iter(elsewhere.iter().take(NAMED_MAX).map(|name| name.as_str()));
            names.first()?;
            format!(
                "may lack images of {}, such as {}",
                safe::repositories(elsewhere.len()),
                names.join(", ")
            )
        }
        Err(failure) => format!("may lack repositories ({})", failure.message),
    };
    Some(format!("this is a backup of one member, and {lacking}; --swarm adds the images of all members"))
}

/// Tells the node, for its status. The backup is good also if that fails, as on a read-only node.
async fn note_end(client: &mut AdminClient) {
    match client.tell::<_, BackupTime>(op::NoteBackup::at(), &BackupEnd::default()).await {
        // An earlier release does not know the request.
        Ok(_) | Err(Failure { exit: Exit::NotFound, .. }) => {}
        Err(failure) => output::note(&format!("the status will not show this backup: {}", failure.message)),
    }
}

impl Backup {
    /// Copies a running node.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (disk, data) = (&RealDisk, self.node.data()?);
        let mut client = self.node.connect().await?;
        let Some(to) = &self.to else {
            let time: BackupTime =
                client.tell(op::NoteBackup::at(), &BackupEnd { forget_schedule: true }).await?;
            return if self.node.json {
                output::json(&time)
            } else {
                output::line("no further backup is expected")
            };
        };
        client.note_cache_only();
        crate::container::note_if_lost(to)?;
        client.wait_for_jobs();
        let begin =
            if self.swarm { op::BeginBackup::at().with("swarm", true) } else { op::BeginBackup::at() };
        let BackupSnapshot { directory, snapshot, has_bucket, missing, volumes, swarm } =
            jobs::follow(&self.node, BACKUP_JOB, client.ask(begin)).await?;
        let mut _held = None;
        if let Some(volumes) = &volumes {
            let held = dockless_volume::backup::hold_frozen(&Runtime::real(), &volumes.directory).await;
            _held = Some(held.map_err(|error| Failure::failed(error.to_string()))?);
        }
        let mut origin = Origin::new(disk, &data, &directory, snapshot);
        if let Ok(origin) = &mut origin
            && has_bucket
        {
            note_bucket(origin, missing);
        }
        let others = self.swarm.then(|| OtherMembers::read(swarm)).transpose();
        // An error is ignored, because the snapshot is small and the next backup replaces it.
        let _left_behind = remove_tree(disk, &directory);
        let done = async { self.copy(origin?, volumes.as_ref(), others?, to).await }.await;
        // After an error, the node removes it.
        let _left_behind = volumes.map(|volumes| remove_tree(disk, &volumes.directory));
        // The node closes a connection that was idle during a long copy.
        if let Ok(mut client) = AdminClient::connect(&data).await {
            if !self.swarm {
                lacking_of_swarm(&mut client).await.inspect(|text| output::note(text));
            }
            if done.is_ok() {
                note_end(&mut client).await;
            }
        }
        done
    }

    async fn copy(
        &self,
        mut origin: Origin,
        volumes: Option<&BackupVolumes>,
        others: Option<OtherMembers>,
        place: &Path,
    ) -> Result<(), Failure> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        origin.volumes = volumes.map(|volumes| dockless_volume::backup::Origin {
            directory: volumes.directory.clone(),
            state: dockless_volume::backup::State::Newest,
        });
        let not_frozen = volumes.into_iter().flat_map(|volumes| volumes.left_out.clone());
        origin.left_out.extend(not_frozen.map(|(item, error)| LeftOut { item, error }));
        let to = destination::open(&*disk, place, &origin)?;
        let blobs = origin.blobs(&*disk, to.path())?;
        if let Some(others) = others {
            Box::pin(others.fetch(&self.node.data()?, &mut origin, &to, self.quick)).await?;
        }
        self.store_retention(to.path()).map_err(not_written(place))?;
        let progress = CopyBar::of(blobs.bytes().map_err(not_written(place))?);
        let copied = origin.back_up(&disk, &blobs, &to, self.quick, move |bytes| progress.add(bytes));
        let copied = copied.map_err(not_written(place))?;
        let hint = "if a blob was deleted or still arriving, run the command again; otherwise push its image again or delete it, \
                    and restore or remove a damaged volume";
        report(&copied, place, self.node.json, hint)
    }

    fn store_retention(&self, backup: &Path) -> io::Result<()> {
        if self.keep_daily.is_none() && self.keep_weekly.is_none() {
            return Ok(());
        }
        let stored = Retention::read(&RealDisk, backup)?;
        let (daily, weekly) =
            (self.keep_daily.unwrap_or(stored.daily), self.keep_weekly.unwrap_or(stored.weekly));
        Retention { daily, weekly }.write(&RealDisk, backup)
    }
}
