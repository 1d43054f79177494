//! `dockless backup`.

mod node;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use dockless_backup::backup::{Copied, LeftOut, Origin, Retention, destination};
use dockless_config::failure::Failure;
use dockless_registry::BACKUP_JOB;
use dockless_rest::operations as op;
use dockless_rest::storage::{BackupEnd, BackupSnapshot, BackupTime, MemberVolume};
use dockless_runtime::disk::{RealDisk, remove_tree};
use dockless_runtime::{Disk, Runtime};

use crate::NodeArgs;
use crate::admin_client::{AdminClient, jobs};
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// `dockless backup DIR`.
#[derive(Args)]
#[command(after_help = "\
The node keeps serving; the backup is a snapshot from the start of the command.
It has the images and volumes of all members, also the blobs in a bucket, and the
node's keys and swarm membership, but no htpasswd or configuration file. DIR must
be empty or hold a backup of the same node. A second backup verifies the blobs in
DIR, and copies what is new or damaged.

DIR keeps earlier states, which share their blobs: the one before the newest, and
the first of each of the last seven days and four weeks that had a backup. It
remembers other numbers. With 0 for both, it has only the newest state.

A member that does not answer, and content that is damaged or that a member keeps to
itself, is named and skipped. The command then exits with 1, and DIR keeps its last
complete state.")]
pub(crate) struct Backup {
    /// The directory for the backup
    #[arg(value_name = "DIR", required_unless_present = "forget_schedule")]
    to: Option<PathBuf>,
    /// Has no effect: a backup always covers all members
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
        for (volume, name) in &copied.renamed_volumes {
            output::line(&output::visible(&format!("{volume} is called {name} there")))?;
        }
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
        output::note(&output::visible(&format!("{item}: {error}")));
    }
    let count = output::count(copied.left_out.len() as u64, "item");
    Err(Failure::failed(format!("{count} left out; everything else was copied")).hint(hint))
}

/// The state that the node has prepared, with what it has left out.
fn origin_of(data: &Path, begun: &BackupSnapshot) -> Result<Origin, Failure> {
    let mut origin = Origin::new(&RealDisk, data, &begun.directory, begun.snapshot)?;
    origin.node = Some(Box::new(node::Blobs {
        data: data.to_owned(),
        runtime: tokio::runtime::Handle::current(),
        not_in_bucket: begun.missing.iter().flat_map(|missing| missing.digests.clone()).collect(),
    }));
    origin.volumes = begun.volumes.as_ref().map(|volumes| dockless_volume::backup::Origin {
        directory: volumes.directory.clone(),
        state: dockless_volume::backup::State::Newest,
    });
    let mut left_out = Vec::from_iter(begun.swarm.iter().flat_map(|swarm| swarm.left_out.clone()));
    left_out.extend(begun.volumes.iter().flat_map(|volumes| volumes.left_out.clone()));
    // 0.4.0 does not ask them.
    let has_asked_members = begun.swarm.as_ref().is_some_and(|swarm| swarm.volumes.is_some());
    if !has_asked_members && (origin.is_member(&RealDisk) || RealDisk.stat(&data.join("raft")).is_ok()) {
        let why =
            "the node runs an earlier release, which does not ask them all: restart it with this release";
        left_out.push(("the other members".to_owned(), why.to_owned()));
    }
    origin.left_out.extend(left_out.into_iter().map(|(item, error)| LeftOut { item, error }));
    Ok(origin)
}

/// Tells the node, for its status. The backup is good also if that fails, as on a read-only node.
async fn note_end(client: &mut AdminClient) {
    if let Err(failure) = client.tell::<_, BackupTime>(op::NoteBackup::at(), &BackupEnd::default()).await {
        output::note(&format!("the status will not show this backup: {}", failure.message));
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
        crate::container::note_if_lost(to)?;
        client.wait_for_jobs();
        let begin = client.ask(op::BeginBackup::at().with("swarm", true));
        let begun: BackupSnapshot = jobs::follow(&self.node, BACKUP_JOB, begin).await?;
        let mut _held = None;
        if let Some(volumes) = &begun.volumes {
            let held = dockless_volume::backup::hold_frozen(&Runtime::real(), &volumes.directory).await;
            _held = Some(held.map_err(|error| Failure::failed(error.to_string()))?);
        }
        let origin = origin_of(&data, &begun);
        // An error is ignored, because the snapshot is small and the next backup replaces it.
        let _left_behind = remove_tree(disk, &begun.directory);
        let of_members = begun.swarm.and_then(|swarm| swarm.volumes).unwrap_or_default();
        let done = async { self.copy(origin?, &of_members, to).await }.await;
        // After an error, the node removes it.
        let _left_behind = begun.volumes.map(|volumes| remove_tree(disk, &volumes.directory));
        // The node closes a connection that was idle during a long copy.
        if done.is_ok()
            && let Ok(mut client) = AdminClient::connect(&data).await
        {
            note_end(&mut client).await;
        }
        done
    }

    async fn copy(
        &self,
        mut origin: Origin,
        of_members: &[MemberVolume],
        place: &Path,
    ) -> Result<(), Failure> {
        let (disk, data): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), self.node.data()?);
        let to = destination::open(&*disk, place, &origin)?;
        let blobs = origin.blobs(&*disk, to.path())?;
        let volumes_place = to.path().join(dockless_volume::DIRECTORY);
        for volume in of_members {
            let mut lender = node::Volume { data: &data, volume };
            let names = (volume.label.as_str(), volume.name.as_str());
            let added = origin.borrowed.add(&disk, &volumes_place, names, &mut lender, self.quick);
            Box::pin(added).await.map_err(not_written(place))?;
        }
        self.store_retention(to.path()).map_err(not_written(place))?;
        let (progress, quick) = (CopyBar::of(blobs.bytes().map_err(not_written(place))?), self.quick);
        let back_up = move || origin.back_up(&disk, &blobs, &to, quick, move |bytes| progress.add(bytes));
        // This thread drives the connections to the node meanwhile.
        let copied = Runtime::real().blocking("copy to the backup", back_up).await;
        let copied = copied.map_err(|lost| Failure::failed(lost.to_string()))?.map_err(not_written(place))?;
        let hint = "correct what is named above, and run the command again; push a damaged image again or delete it, \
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
