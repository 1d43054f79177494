//! `dockless fsck`: checks the data of a stopped node.

mod bucket;

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use dockless_backup::backup::{ListedBlob, Origin, blob_files, is_backup};
use dockless_backup::restored::Unfinished;
use dockless_config::failure::{Exit, Failure};
use dockless_meta::{Command, Ledger as _, LedgerError, LocalLedger, Replica, View};
use dockless_oci::digest::Hasher;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::Runtime;
use dockless_runtime::disk::{Disk, OpenMode, RealDisk, rename_durable};
use dockless_store::{
    DataDirectory, DataDirectoryError, PackedCheck, blob_path, check_packed, has_dependants, quarantine_path,
};
use serde::Serialize;

use self::bucket::{Buckets, GIVE_CONFIG, InBucket};
use crate::NodeArgs;
use crate::terminal::output::{self, Table};
use crate::terminal::progress::CopyBar;

/// The number of bytes that are read at once.
const PIECE_BYTES: usize = 1 << 20;

/// The number of blobs that are read from the ledger at once.
const PAGE: usize = 1_000;

/// The maximum number of repositories that are named for a blob.
const HOLDERS: usize = 3;

/// `dockless fsck`.
#[derive(Args)]
#[command(after_help = "\
Reads every blob and compares it with its digest. Nothing is changed without
--repair, which moves damaged and unused files to store/quarantine.
A damaged or missing blob is restored by the next push of its image,
or from another node of the swarm or cluster. The chunks and logs of volumes
are checked, too. Blobs in a bucket are listed, and compared by size; that needs
the configuration of the node.

On a member of a cluster, --repair removes nothing: the cluster may use files
that this node has not listed yet. Garbage collection decides about them later.

Exits with 1 when something is damaged or missing, or could not be checked.")]
pub(crate) struct Fsck {
    /// Move damaged and unused files to store/quarantine
    #[arg(long)]
    repair: bool,
    /// Rebuild the tables of the ledger from its newest snapshot and its journal
    #[arg(long)]
    rebuild: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// The problem of a file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum State {
    Missing,
    Damaged,
    /// No image refers to it.
    Unused,
    /// The tables of a cluster member do not list it. The raft log may, here or on other members.
    Unlisted,
}

#[derive(Serialize)]
struct Finding {
    state: State,
    digest: Digest,
    repositories: Vec<RepositoryName>,
}

#[derive(Default, Serialize)]
struct Report {
    /// The number of blobs that were read.
    blobs: u64,
    bytes: u64,
    /// The number of further blobs that the bucket has.
    blobs_in_bucket: u64,
    /// The number of blobs without a file that may be in a bucket, which the configuration does not name.
    blobs_unchecked: u64,
    findings: Vec<Finding>,
    repaired: bool,
}

impl Report {
    /// Counts a blob without a file, and returns its problem.
    fn count(&mut self, found: InBucket) -> Option<State> {
        match found {
            InBucket::Sound => self.blobs_in_bucket += 1,
            InBucket::Unknown => self.blobs_unchecked += 1,
            InBucket::Unsound(state) => return Some(state),
        }
        None
    }
}

/// The report with that of the volumes.
#[derive(Serialize)]
struct WholeReport<'a> {
    #[serde(flatten)]
    report: &'a Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    volumes: Option<&'a dockless_volume::Checked>,
}

fn broken(error: &LedgerError) -> Failure {
    Failure::failed(format!("the ledger cannot be read: {error}"))
}

impl Fsck {
    /// Runs all checks.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (runtime, data) = (Runtime::real(), self.node.data()?);
        if runtime.disk.stat(&data.join("format")).is_err() {
            return Err(Failure::failed(format!("`{}` does not contain the data of a node", data.display()))
                .hint("name its data directory with --data"));
        }
        let directory = DataDirectory::open(&*runtime.disk, &data).map_err(|error| {
            let failure = Failure::failed(error.to_string());
            match error {
                DataDirectoryError::Locked { .. } => failure.hint("stop the node first"),
                _ => failure,
            }
        })?;
        Unfinished::refuse(&*runtime.disk, &data)?;
        if dockless_cluster::is_member(&*runtime.disk, &directory.raft()) {
            return Box::pin(self.check_member(&runtime, &directory)).await;
        }
        if is_backup(&*runtime.disk, &data) {
            return Box::pin(self.check_backup(&*runtime.disk, &directory)).await;
        }
        let ledger = self.open_ledger(&runtime, &directory.ledger()).await?;
        let view = ledger.view().map_err(|error| broken(&error))?;
        let report = Box::pin(self.check(&runtime.disk, &directory, &view, State::Unused)).await?;
        drop(view);
        ledger.stop().await.map_err(|error| broken(&error))?;
        self.tell(&report, None)
    }

    /// Checks a node in a cluster, whose ledger does not have its own journal.
    async fn check_member(&self, runtime: &Runtime, directory: &DataDirectory) -> Result<(), Failure> {
        if self.rebuild {
            return Err(Failure::failed("the ledger of a node in a cluster cannot be rebuilt here").hint(
                "give the node an empty data directory and join the cluster again, which copies everything from the other nodes",
            ));
        }
        let settings = dockless_meta::Settings::default();
        let replica = Replica::open(runtime.clone(), directory.ledger(), settings);
        let replica = replica.map_err(|error| Failure::failed(error.to_string()))?;
        let report = self.check(&runtime.disk, directory, &replica.view(), State::Unlisted).await?;
        for finding in
            report.findings.iter().filter(|finding| self.repair && finding.state == State::Unlisted)
        {
            let expect = Command::ExpectBlob { digest: finding.digest.clone() };
            replica.apply_local(runtime.clock.unix_ms(), &expect).map_err(|error| broken(&error))?;
        }
        replica.close().map_err(|error| broken(&error))?;
        let volumes = dockless_cluster::saved_volumes(&*runtime.disk, &directory.raft())
            .map_err(|error| Failure::failed(format!("cannot read the catalog of volumes: {error}")))?;
        self.tell(&report, volumes.as_ref())
    }

    /// Checks a backup without opening its ledger, which would turn it into the directory of a node.
    async fn check_backup(&self, disk: &dyn Disk, directory: &DataDirectory) -> Result<(), Failure> {
        let origin = Origin::of_backup(disk, directory.path(), false)?;
        let blobs = origin.blobs(disk, directory.path())?;
        let unlisted = |error: io::Error| Failure::failed(format!("cannot list the blobs: {error}"));
        let (mut report, mut buckets) = (Report::default(), Buckets::new(self.node.config.clone(), None));
        let progress = CopyBar::of(blobs.bytes().map_err(unlisted)?);
        for blob in blobs.sorted() {
            let ListedBlob { digest, size, generation, .. } = blob.map_err(unlisted)?;
            let state = if origin.is_in_bucket(disk, &digest) {
                progress.add(size);
                report.count(buckets.look(&digest, size, generation).await?)
            } else {
                report.blobs += 1;
                report.bytes += size;
                let state = look(disk, &blob_path(&directory.store(), &digest), &digest, size, &progress);
                state.map_err(|error| Failure::failed(format!("cannot read {digest}: {error}")))?
            };
            report.findings.extend(state.map(|state| Finding { state, digest, repositories: Vec::new() }));
        }
        // The other files belong to earlier states.
        let mut of_newest = blobs.sorted();
        for digest in blob_files(disk, &directory.store()).map_err(unlisted)? {
            let digest = digest.map_err(unlisted)?;
            if of_newest.advance_to(&digest).map_err(unlisted)? {
                continue;
            }
            let path = blob_path(&directory.store(), &digest);
            let unreadable = |error: io::Error| Failure::failed(format!("cannot read {digest}: {error}"));
            let size = disk.stat(&path).map_err(unreadable)?.size;
            report.blobs += 1;
            report.bytes += size;
            let state = look(disk, &path, &digest, size, &progress).map_err(unreadable)?;
            report.findings.extend(state.map(|state| Finding { state, digest, repositories: Vec::new() }));
        }
        drop(progress);
        let hint = if report.blobs_unchecked > 0 {
            GIVE_CONFIG
        } else {
            "the next `dockless backup` repairs the blobs that the node still has"
        };
        self.tell(&report, None).map_err(|failure| failure.hint(hint))
    }

    /// Opens the ledger, which checks its journal from the newest checkpoint on.
    async fn open_ledger(&self, runtime: &Runtime, directory: &Path) -> Result<Arc<LocalLedger>, Failure> {
        let (tables, aside) = (directory.join("tables.redb"), directory.join("tables.redb.old"));
        let disk = &*runtime.disk;
        let failed =
            |error: io::Error| Failure::failed(format!("cannot move `{}`: {error}", tables.display()));
        let moved = self.rebuild && disk.stat(&tables).is_ok();
        if moved {
            rename_durable(disk, &tables, &aside).map_err(failed)?;
        }
        let opened =
            LocalLedger::open(runtime.clone(), directory.to_owned(), dockless_meta::Settings::default())
                .await;
        if moved {
            match &opened {
                Ok(_) => disk.remove(&aside).map_err(failed)?,
                // Restores the old tables.
                Err(_) => rename_durable(disk, &aside, &tables).map_err(failed)?,
            }
        }
        opened.map_err(|error| Failure::failed(error.to_string()))
    }

    /// `unknown` is the state of a file that `view` does not list.
    async fn check(
        &self,
        disk: &Arc<dyn Disk>,
        directory: &DataDirectory,
        view: &View,
        unknown: State,
    ) -> Result<Report, Failure> {
        let total = view.totals().map_err(|error| broken(&error))?.bytes;
        let progress = CopyBar::of(total);
        let (store, data) = (&directory.store(), directory.path());
        let mut report = Report { repaired: self.repair, ..Report::default() };
        let mut buckets =
            Buckets::new(self.node.config.clone(), Some((data, unknown == State::Unlisted, view)));
        let had_bucket = bucket::was_used(data);
        let mut after = None;
        loop {
            let page = view.blobs(after.as_ref(), PAGE).map_err(|error| broken(&error))?;
            for (digest, size) in &page {
                let path = blob_path(store, digest);
                let mut state = look(&**disk, &path, digest, *size, &progress)
                    .map_err(|error| Failure::failed(format!("cannot read `{}`: {error}", path.display())))?;
                if self.repair && state == Some(State::Damaged) {
                    rename_durable(&**disk, &path, &quarantine_path(store, digest)).map_err(|error| {
                        Failure::failed(format!("cannot quarantine `{}`: {error}", path.display()))
                    })?;
                }
                if state == Some(State::Missing) {
                    state = self.look_for_packed(&**disk, store, digest, &progress).map_err(|error| {
                        Failure::failed(format!("cannot check the packed layer {digest}: {error}"))
                    })?;
                }
                if state == Some(State::Missing) {
                    let row = view.shared_blob(digest).map_err(|error| broken(&error))?;
                    let generation = row.filter(|row| row.is_stored).map(|row| row.generation);
                    match buckets.look(digest, *size, generation).await? {
                        InBucket::Unknown if had_bucket => report.blobs_unchecked += 1,
                        InBucket::Unknown => {}
                        found => state = report.count(found),
                    }
                    if state.is_none() {
                        progress.add(*size);
                        continue;
                    }
                }
                report.blobs += 1;
                report.bytes += size;
                if let Some(state) = state {
                    let repositories =
                        view.blob_holders(digest, None, HOLDERS).map_err(|error| broken(&error))?;
                    report.findings.push(Finding { state, digest: digest.clone(), repositories });
                }
            }
            match page.last() {
                Some((last, _)) if page.len() == PAGE => after = Some(last.clone()),
                _ => break,
            }
        }
        let unlisted = |error: io::Error| Failure::failed(format!("cannot list the blobs: {error}"));
        for digest in blob_files(&**disk, store).map_err(unlisted)? {
            let digest = digest.map_err(unlisted)?;
            if !view.blob_holders(&digest, None, 1).map_err(|error| broken(&error))?.is_empty() {
                continue;
            }
            // The node removes these files by itself when they expire.
            if view.orphan(&digest).map_err(|error| broken(&error))?.is_some() {
                continue;
            }
            if has_dependants(&**disk, store, &digest).map_err(unlisted)? {
                continue;
            }
            if self.repair && unknown == State::Unused {
                let path = blob_path(store, &digest);
                // Not removed: a ledger that was lost or rolled back does not know the files that it needs.
                rename_durable(&**disk, &path, &quarantine_path(store, &digest)).map_err(|error| {
                    Failure::failed(format!("cannot quarantine `{}`: {error}", path.display()))
                })?;
            }
            report.findings.push(Finding { state: unknown, digest, repositories: Vec::new() });
        }
        Ok(report)
    }

    /// Rebuilds a blob that has no whole file. Returns its problem, if there is one.
    fn look_for_packed(
        &self,
        disk: &dyn Disk,
        store: &Path,
        digest: &Digest,
        progress: &CopyBar,
    ) -> io::Result<Option<State>> {
        match check_packed(disk, store, digest, |bytes| progress.add(bytes))? {
            PackedCheck::Sound => Ok(None),
            PackedCheck::Absent => Ok(Some(State::Missing)),
            PackedCheck::Damaged { path, quarantine } => {
                if self.repair {
                    rename_durable(disk, &path, &quarantine)?;
                }
                Ok(Some(State::Damaged))
            }
        }
    }

    /// Checks the volumes, and prints both results.
    fn tell(&self, report: &Report, saved_volumes: Option<&Bytes>) -> Result<(), Failure> {
        let (disk, data): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), self.node.data()?);
        let repair = self.repair && !is_backup(&*disk, &data);
        let volumes =
            dockless_volume::check(&disk, &data.join(dockless_volume::DIRECTORY), saved_volumes, repair);
        let volumes = volumes.map_err(|error| Failure::failed(error.to_string()))?;
        let of_blobs = self.tell_blobs(report, Some(&volumes).filter(|volumes| volumes.files > 0));
        let lost = volumes.findings.len() as u64;
        if !self.node.json && volumes.files > 0 {
            for dockless_volume::Finding { state, file, volumes } in &volumes.findings {
                let names: Vec<_> = volumes.iter().map(dockless_volume::VolumeName::as_str).collect();
                output::line(format!("{state}  {}  {}", file.display(), names.join(", ")).trim_end())?;
            }
            let (files, bytes) = (output::count(volumes.files, "file"), output::size(volumes.bytes));
            output::line(&format!("{files} of volumes read, {bytes}; {lost} damaged or missing"))?;
        }
        if lost == 0 {
            return of_blobs;
        }
        Err(Failure::failed(format!("{} of volumes damaged or missing", output::count(lost, "file"))).hint(
            "restore a snapshot or a backup of these volumes; a member of a cluster copies the files from the others \
             after --repair",
        ))
    }

    fn tell_blobs(&self, report: &Report, volumes: Option<&dockless_volume::Checked>) -> Result<(), Failure> {
        let lost = report
            .findings
            .iter()
            .filter(|finding| matches!(finding.state, State::Missing | State::Damaged))
            .count();
        if self.node.json {
            output::json(&WholeReport { report, volumes })?;
        } else {
            let mut table = Table::new(&["STATE", "DIGEST", "REPOSITORIES"]);
            for Finding { state, digest, repositories } in &report.findings {
                let state = match state {
                    State::Missing => "missing",
                    State::Damaged => "damaged",
                    State::Unused => "unused",
                    State::Unlisted => "unlisted",
                };
                let names: Vec<_> = repositories.iter().map(RepositoryName::as_str).collect();
                table.row(vec![state.to_owned(), digest.to_string(), names.join(", ")]);
            }
            if !report.findings.is_empty() {
                output::text(&table.render())?;
            }
            let (blobs, bytes) = (output::count(report.blobs, "blob"), output::size(report.bytes));
            output::line(&format!("{blobs} read, {bytes}; {lost} damaged or missing"))?;
            if report.blobs_in_bucket > 0 {
                output::line(&format!(
                    "{} found in the bucket",
                    output::count(report.blobs_in_bucket, "blob")
                ))?;
            }
        }
        if lost == 0 && report.blobs_unchecked == 0 {
            return Ok(());
        }
        if lost == 0 {
            let blobs = output::count(report.blobs_unchecked, "blob");
            return Err(Failure::failed(format!("{blobs} in the bucket not checked")).hint(GIVE_CONFIG));
        }
        let hint = if report.blobs_unchecked > 0 {
            "they may be in the node's bucket: give its configuration with --config; otherwise push the images again"
        } else if self.repair {
            "push the images again, or start the node and let it fetch them from its swarm or cluster"
        } else {
            "run it with --repair, then push the images again"
        };
        let message = format!("{} damaged or missing", output::count(lost as u64, "blob"));
        Err(Failure { exit: Exit::Failed, message, hint: Some(hint.to_owned()) })
    }
}

/// Reads a complete file. Returns its problem, if there is one.
fn look(
    disk: &dyn Disk,
    path: &Path,
    digest: &Digest,
    size: u64,
    progress: &CopyBar,
) -> io::Result<Option<State>> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Some(State::Missing)),
        file => file?,
    };
    if file.stat()?.size != size {
        return Ok(Some(State::Damaged));
    }
    let (mut hasher, mut at, mut buffer) = (Hasher::new(digest.algorithm()), 0, vec![0; PIECE_BYTES]);
    while at < size {
        match file.read_at(&mut buffer, at) {
            Ok(0) => return Ok(Some(State::Damaged)),
            Ok(read) => {
                hasher.update(&buffer[..read]);
                at += read as u64;
                progress.add(read as u64);
            }
            // An unreadable sector of the device.
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) => {
                return Ok(Some(State::Damaged));
            }
            Err(error) => return Err(error),
        }
    }
    Ok((hasher.finish() != *digest).then_some(State::Damaged))
}
