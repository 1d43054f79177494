//! `dockless backup`.

mod node;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use dockless_backup::backup::{Copied, LeftOut, Origin, Retention, Round, destination};
use dockless_config::failure::Failure;
use dockless_registry::BACKUP_JOB;
use dockless_rest::operations as op;
use dockless_rest::storage::{BackupEnd, BackupSnapshot, BackupTime, MemberVolume};
use dockless_runtime::disk::{RealDisk, remove_tree};
use dockless_runtime::{Disk, DiskFile, Runtime};
use dockless_store::DataDirectory;

use super::long_copy::{blocking, until_interrupted, wait_for_lock};
use crate::NodeArgs;
use crate::admin_client::{AdminClient, jobs};
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// `dockless backup DIR`.
#[derive(Args)]
#[command(after_help = "\
The node keeps serving; the backup is a snapshot from the start of the command, or
a later one if the node has deleted content of that one before it was copied.
It has the images and volumes of all members, also the blobs in a bucket, and the
node's keys and swarm membership, but no htpasswd or configuration file. DIR must
be empty or hold a backup of the same node. A second backup verifies the blobs in
DIR, and copies what is new or damaged.

DIR keeps earlier states, which share their blobs: the one before the newest, and
the first of each of the last seven days and four weeks that had a backup. It
remembers other numbers. With 0 for both, it has only the newest state. States
that are no longer kept are removed before anything is copied.

The command waits while another one uses DIR. After an interruption, it continues.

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

/// The frozen volumes of the node, which it keeps until this is dropped.
struct FrozenVolumes {
    directory: PathBuf,
    _lock: Arc<dyn DiskFile>,
}

impl Drop for FrozenVolumes {
    fn drop(&mut self) {
        // After an error, the node removes it.
        let _left_behind = remove_tree(&RealDisk, &self.directory);
    }
}

/// A state that the node has prepared.
struct Prepared {
    origin: Origin,
    of_members: Vec<MemberVolume>,
    _frozen: Option<FrozenVolumes>,
}

impl Backup {
    /// Copies a running node.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let data = self.node.data()?;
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
        // The node closes a connection that is idle, so each step has its own.
        drop(client);
        crate::container::note_if_lost(to)?;
        let stopped = || {
            Failure::failed(format!(
                "the backup has stopped; the earlier states in `{}` are intact",
                to.display()
            ))
            .hint("run the same command again, which continues it")
        };
        until_interrupted(Box::pin(self.copy(&data, to)), stopped).await?;
        if let Ok(mut client) = AdminClient::connect(&data).await {
            note_end(&mut client).await;
        }
        Ok(())
    }

    /// Has the node write a snapshot.
    async fn prepare(&self, data: &Path) -> Result<Prepared, Failure> {
        let mut client = self.node.connect().await?;
        client.wait_for_jobs();
        let begin = client.ask(op::BeginBackup::at().with("swarm", true));
        let begun: BackupSnapshot = jobs::follow(&self.node, BACKUP_JOB, begin).await?;
        let origin = origin_of(data, &begun);
        // An error is ignored, because the snapshot is small and a later backup removes it.
        let _left_behind = remove_tree(&RealDisk, &begun.directory);
        let mut frozen = None;
        if let Some(volumes) = begun.volumes {
            let lock = dockless_volume::backup::hold_frozen(&Runtime::real(), &volumes.directory).await;
            let lock = lock.map_err(|error| Failure::failed(error.to_string()))?;
            frozen = Some(FrozenVolumes { directory: volumes.directory, _lock: lock });
        }
        let of_members = begun.swarm.and_then(|swarm| swarm.volumes).unwrap_or_default();
        Ok(Prepared { origin: origin?, of_members, _frozen: frozen })
    }

    /// Copies the blobs of one state after the other, until one has not lost any to the node's deletions.
    async fn copy_blobs(&self, data: &Path, to: &Arc<DataDirectory>) -> Result<(Prepared, Round), Failure> {
        let stored = Retention::read(&RealDisk, to.path()).map_err(not_written(to.path()))?;
        let retention = Retention {
            daily: self.keep_daily.unwrap_or(stored.daily),
            weekly: self.keep_weekly.unwrap_or(stored.weekly),
        };
        let mut before = None;
        loop {
            let (prepared, to, quick) = (Box::pin(self.prepare(data)).await?, to.clone(), self.quick);
            let (prepared, round) = blocking(move || {
                let (disk, origin): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), &prepared.origin);
                let failed = not_written(to.path());
                destination::check(&*disk, &to, origin)?;
                let blobs = origin.make_room(&disk, &to, retention).map_err(&failed)?;
                let bar = CopyBar::of(blobs.bytes().map_err(&failed)?);
                let round =
                    origin.copy_round(&*disk, blobs, &to, (quick, before.as_ref()), |bytes| bar.add(bytes));
                let round = round.map_err(&failed)?;
                Ok((prepared, round))
            })
            .await?;
            if !round.needs_another() {
                return Ok((prepared, round));
            }
            before = Some(round);
        }
    }

    async fn copy(&self, data: &Path, place: &Path) -> Result<(), Failure> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        // Before the snapshot, which must be later than that of the backup that this one waits for.
        let to = Arc::new(wait_for_lock(place, || Ok(destination::try_lock(&RealDisk, place)?)).await?);
        let (mut prepared, round) = self.copy_blobs(data, &to).await?;
        let volumes_place = to.path().join(dockless_volume::DIRECTORY);
        for volume in &prepared.of_members {
            let mut lender = node::Volume { data, volume };
            let names = (volume.label.as_str(), volume.name.as_str());
            let added = prepared.origin.borrowed.add(&disk, &volumes_place, names, &mut lender, self.quick);
            Box::pin(added).await.map_err(not_written(place))?;
        }
        let (origin, quick) = (prepared.origin, self.quick);
        let commit = move || origin.commit(&disk, round, &to, quick).map_err(not_written(to.path()));
        let copied = blocking(commit).await?;
        let hint = "correct what is named above, and run the command again; push a damaged image again or delete it, \
                    and restore or remove a damaged volume";
        report(&copied, place, self.node.json, hint)
    }
}
