//! Receives the state of the raft leader as a snapshot. An interrupted transfer can be resumed, even after a restart.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{Replica, snapshot};
use dockless_runtime::disk::{create_dir_durable, remove_tree, write_all_at};
use dockless_runtime::{Disk, DiskFile, OpenMode, StateFile, timeout};
use dockless_transport::PeerStream;
use openraft::alias::SnapshotMetaOf;
use openraft::{Snapshot, SnapshotMeta};
use tokio::io::AsyncReadExt as _;

use crate::entry::{AppliedLog, LogId, Types, Vote};
use crate::machine::State;
use crate::message::{self, Answer, REPORT_EVERY, Transfer};
use crate::server::Responder;

/// How long the leader may take to send the next piece of a snapshot.
const STALL_MAX: Duration = Duration::from_secs(20);

/// The number of bytes that are written at once.
const PIECE_BYTES: usize = 1 << 20;

/// The progress is made durable each time this many bytes have arrived. A crash loses at most this many bytes.
const SAVED_EVERY: u64 = 16 << 20;

/// The progress file, which is beside the snapshot. It holds a [`Transfer`], whose offset says how much of the snapshot
/// is synced.
fn progress_file(directory: &Path) -> StateFile<Transfer> {
    StateFile::json(directory.join("received.json"), 1024).public()
}

/// Returns how many bytes of the snapshot `id` are durable. Without a readable progress file, returns 0, so that the
/// transfer begins again.
fn received(disk: &dyn Disk, directory: &Path, id: u64) -> u64 {
    match progress_file(directory).load(disk) {
        Ok(Some(saved)) if saved.id == id => saved.offset,
        _ => 0,
    }
}

/// Opens the file for the snapshot that ends at the log entry `index`. A transfer with an offset above 0 resumes the
/// existing file. Otherwise the files of earlier attempts are removed.
fn open(
    disk: &dyn Disk,
    directory: &Path,
    index: u64,
    Transfer { id, offset }: Transfer,
) -> io::Result<Arc<dyn DiskFile>> {
    let path = snapshot::path_of(directory, index);
    if offset == 0 {
        remove_tree(disk, directory)?;
        create_dir_durable(disk, directory)?;
        return disk.open(&path, OpenMode::CreateNewPrivate);
    }
    match disk.open(&path, OpenMode::ReadWrite) {
        Ok(file) if received(disk, directory, id) >= offset && file.stat()?.size >= offset => Ok(file),
        _ => {
            remove_tree(disk, directory)?;
            Err(io::Error::other("the beginning of the snapshot is gone"))
        }
    }
}

impl Responder {
    /// Answers [`Request::Received`](crate::message::Request::Received).
    pub(crate) async fn received(&self, id: u64) -> io::Result<u64> {
        // Wait for the interrupted attempt, which saves its progress when it ends.
        let _guard = self.installing.lock().await;
        self.in_snapshots(move |disk, directory| Ok(received(disk, directory, id))).await
    }

    /// Receives the leader's snapshot and installs it. Tells the leader regularly that the installation is advancing.
    pub(crate) async fn install(
        &self,
        stream: &mut PeerStream,
        vote: Vote,
        progress: &AppliedLog,
        bytes: u64,
        transfer: Transfer,
    ) -> io::Result<Vote> {
        let _guard = self.installing.lock().await;
        let index = progress.applied.map_or(0, |position| position.index);
        let file = self.in_snapshots(move |disk, directory| open(disk, directory, index, transfer)).await?;
        self.receive(stream, file, bytes, transfer).await?;
        tracing::info!(bytes, "got the state of the cluster as a snapshot from its leader");
        let meta: SnapshotMetaOf<Types> = SnapshotMeta {
            last_log_id: progress.applied.map(LogId::from),
            last_membership: progress.membership()?,
        };
        let snapshot = Snapshot { meta, snapshot: State::File(index) };
        let mut installing = std::pin::pin!(self.member.raft.install_full_snapshot(vote, snapshot));
        let answer = loop {
            if let Ok(answer) = timeout(&*self.member.runtime.clock, REPORT_EVERY, &mut installing).await {
                break answer;
            }
            let jobs = self.member.runtime.jobs.list();
            if jobs.iter().any(|job| job.name == Replica::INSTALL_JOB && job.idle < REPORT_EVERY) {
                // Ignore an error: the snapshot is useful even if its sender is gone.
                let _ = message::send(stream, &Answer::Installing, &[]).await;
            }
        };
        // Delete the snapshot after an error too, because a damaged file would cause the same error again.
        self.in_snapshots(|disk, directory| remove_tree(disk, directory)).await?;
        Ok(answer.map_err(io::Error::other)?.vote)
    }

    /// Writes the snapshot, `bytes` long, from `stream` to `file`. Saves the progress for a resume.
    async fn receive(
        &self,
        stream: &mut PeerStream,
        file: Arc<dyn DiskFile>,
        bytes: u64,
        transfer: Transfer,
    ) -> io::Result<()> {
        let Transfer { id, mut offset } = transfer;
        let job = self.member.runtime.job(Replica::INSTALL_JOB);
        let mut saved_offset = offset;
        job.begin_step("bytes received", Some(bytes));
        job.advance(usize::try_from(offset).unwrap_or(usize::MAX));
        while offset < bytes {
            let length = usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(PIECE_BYTES);
            let mut piece = vec![0; length];
            let read = timeout(&*self.member.runtime.clock, STALL_MAX, stream.read_exact(&mut piece)).await;
            let timed_out =
                |_| Err(io::Error::new(io::ErrorKind::TimedOut, "receiving the snapshot timed out"));
            let read = read.unwrap_or_else(timed_out);
            if read.is_ok() {
                let file = file.clone();
                self.in_snapshots(move |_, _| write_all_at(&*file, &piece, offset)).await?;
                offset += length as u64;
                job.advance(length);
            }
            let is_last_piece = read.is_err() || offset == bytes;
            if is_last_piece || offset - saved_offset >= SAVED_EVERY {
                let file = file.clone();
                let save = move |disk: &dyn Disk, directory: &Path| {
                    file.sync_data()?;
                    progress_file(directory).save(disk, &Transfer { id, offset })
                };
                self.in_snapshots(save).await?;
                saved_offset = offset;
            }
            read?;
        }
        Ok(())
    }

    /// Runs blocking work on the directory of received snapshots.
    async fn in_snapshots<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk = self.member.runtime.disk.clone();
        let directory = self.snapshots.clone();
        self.member
            .runtime
            .blocking("raft-install", move || work(&*disk, &directory))
            .await
            .map_err(io::Error::other)?
    }
}
