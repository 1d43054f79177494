//! Copies the audit events of changes to other members, so that they outlive the member that has made them.
//!
//! All members choose the same few *keepers*. Each sends them its own changes as they happen, and a keeper that it meets
//! for the first time also the copies that it has. So the events survive the replacement of all members in turn.

use std::collections::{BTreeMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_registry::jobs::{Jobs, Question, Unanswered, Worker as Member};
use dockless_runtime::disk::{self, OpenMode};
use dockless_runtime::{Disk, Runtime, StateFile, Worker};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::sync::{Mutex, watch};

use super::{Class, append, read_all};

/// The name of the question, and the key by which the keepers are chosen.
const KIND: &str = "audit-copy";

/// Makes a keeper store copies. The answer is always true.
const KEEP: Question<Batch, bool> = Question::new(KIND, Duration::from_secs(30));

/// The members that keep copies.
const KEEPERS: usize = 3;

/// The lines of one query. Escaped as JSON, they must fit into a request between members.
const BATCH_BYTES_MAX: usize = 256 << 10;

/// The pause after a round, in which changes gather; and the longest wait for the next, as the keepers may change.
const PAUSE: Duration = Duration::from_secs(1);
const CHECKED_EVERY: Duration = Duration::from_secs(60);

/// The file with the [`KeeperProgress`] of each keeper, and its largest size.
const PROGRESS_FILE: &str = "copied.json";
const PROGRESS_BYTES_MAX: usize = 1 << 20;

/// A place in the two files of a class. The inode stays when a file becomes the older one.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    inode: u64,
    offset: u64,
}

/// What a keeper has got from this node.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct KeeperProgress {
    copies: Cursor,
    changes: Cursor,
    /// Whether it has got all that this node had when they met.
    has_caught_up: bool,
}

#[derive(Serialize, Deserialize)]
struct Batch {
    /// One event in each line.
    lines: String,
    /// Whether the keeper may have some of them from other members.
    is_old: bool,
}

/// Sends and keeps the copies.
pub(super) struct Copier {
    runtime: Runtime,
    directory: PathBuf,
    jobs: Arc<Jobs>,
    /// By the id of the keeper; `None` until it was read. Locked during a round.
    progress: Mutex<Option<BTreeMap<String, KeeperProgress>>>,
    progress_file: StateFile<BTreeMap<String, KeeperProgress>>,
    /// Locked while copies are written.
    keeping: Mutex<()>,
}

impl Copier {
    /// Copies whenever `changes` announces some, until that is closed.
    pub(super) fn start(
        runtime: &Runtime,
        directory: PathBuf,
        jobs: &Arc<Jobs>,
        changes: watch::Receiver<()>,
    ) -> Arc<Self> {
        let (progress, keeping) = Default::default();
        let progress_file = StateFile::json(directory.join(PROGRESS_FILE), PROGRESS_BYTES_MAX);
        let (runtime, jobs) = (runtime.clone(), jobs.clone());
        let copier = Arc::new(Self { runtime, directory, jobs, progress, progress_file, keeping });
        KEEP.answer(&copier.jobs, &copier, |copier, _, batch| async move {
            let _alone = copier.keeping.lock().await;
            let kept = copier.on_disk(move |disk, directory| keep(disk, directory, &batch)).await;
            kept.map(|()| true).map_err(Unanswered::failed)
        });
        Worker::every(&copier.runtime, "copying audit events", CHECKED_EVERY)
            .first_after(CHECKED_EVERY)
            .woken_by_changes(changes)
            .spawn(&copier, |copier| async move {
                let copied = copier.copy().await;
                let clock = copier.runtime.clock.clone();
                drop(copier);
                clock.sleep(PAUSE).await;
                copied
            });
        copier
    }

    /// Sends each keeper what it lacks. What fails is sent in the next round. The error is that of saving the progress.
    pub(super) async fn copy(&self) -> io::Result<()> {
        let workers = self.jobs.workers();
        let mut keepers = workers.ranked(KIND, |member| member.shares_state);
        keepers.truncate(KEEPERS);
        keepers.retain(|keeper| !workers.is_own(keeper));
        if keepers.is_empty() || !workers.own.shares_state {
            return Ok(());
        }
        let mut known = self.progress.lock().await;
        if known.is_none() {
            // Without the file, keepers get everything again.
            *known = self.progress_file.load_async(&self.runtime).await.ok().flatten();
        }
        let known = known.get_or_insert_default();
        let before = known.clone();
        known.retain(|id, _| workers.others.iter().any(|member| member.id == *id));
        for keeper in keepers {
            let progress = known.entry(keeper.id.clone()).or_default();
            if let Err(error) = self.send(keeper, &workers.own.name, progress).await {
                tracing::debug!(member = keeper.name, %error, "copying audit events failed; retrying later");
            }
        }
        let has_sent = |(id, now): (&String, &KeeperProgress)| {
            let before = before.get(id).copied().unwrap_or_default();
            (before.changes, before.copies) != (now.changes, now.copies)
        };
        if known.iter().any(has_sent) {
            self.progress_file.save_async(&self.runtime, known).await?;
        }
        Ok(())
    }

    async fn send(&self, keeper: &Member, own_name: &str, progress: &mut KeeperProgress) -> io::Result<()> {
        let is_old = !progress.has_caught_up;
        let streams = [(Class::Copy, &mut progress.copies), (Class::Change, &mut progress.changes)];
        for (class, cursor) in streams.into_iter().filter(|(class, _)| is_old || *class == Class::Change) {
            loop {
                let from = *cursor;
                let read = move |disk: &dyn Disk, directory: &Path| read_after(disk, directory, class, from);
                let Some((bytes, next)) = self.on_disk(read).await? else { break };
                let batch = Batch { lines: with_member(&bytes, own_name), is_old };
                KEEP.ask(&self.jobs, keeper, &batch).await.map_err(io::Error::other)?;
                *cursor = next;
            }
        }
        progress.has_caught_up = true;
        Ok(())
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (disk, directory) = (self.runtime.disk.clone(), self.directory.clone());
        self.runtime
            .blocking("copy audit events", move || work(&*disk, &directory))
            .await
            .map_err(io::Error::other)?
    }
}

fn keep(disk: &dyn Disk, directory: &Path, Batch { lines, is_old }: &Batch) -> io::Result<()> {
    let mut new: HashSet<&[u8]> = lines.lines().map(str::as_bytes).collect();
    for path in Class::Copy.files(directory).0.iter().filter(|_| *is_old) {
        read_all(disk, path)?.split(|byte| *byte == b'\n').for_each(|line| _ = new.remove(line));
    }
    let kept = lines.split_inclusive('\n').filter(|line| new.contains(line.trim_end().as_bytes()));
    append(disk, directory, Class::Copy, String::from_iter(kept).as_bytes())
}

/// The next whole lines after a cursor, and their end; `None` if there are none.
fn read_after(
    disk: &dyn Disk,
    directory: &Path,
    class: Class,
    cursor: Cursor,
) -> io::Result<Option<(Vec<u8>, Cursor)>> {
    let mut files = Vec::new();
    for path in class.files(directory).0.iter().rev() {
        match disk.open(path, OpenMode::Read) {
            Ok(file) => files.push((file.stat()?, file)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let current = files.iter().position(|(stat, _)| stat.inode == cursor.inode && stat.size >= cursor.offset);
    for (number, (stat, file)) in files.iter().enumerate().skip(current.unwrap_or(0)) {
        let offset = if current == Some(number) { cursor.offset } else { 0 };
        let mut bytes =
            vec![0; usize::try_from(stat.size - offset).unwrap_or(usize::MAX).min(BATCH_BYTES_MAX)];
        disk::read_exact_at(&**file, &mut bytes, offset)?;
        let last = bytes.iter().rposition(|byte| *byte == b'\n');
        // A line that fills a batch is skipped.
        if let Some(end) =
            last.map(|last| last + 1).or((bytes.len() == BATCH_BYTES_MAX).then_some(BATCH_BYTES_MAX))
        {
            bytes.truncate(end);
            return Ok(Some((bytes, Cursor { inode: stat.inode, offset: offset + end as u64 })));
        }
    }
    Ok(None)
}

/// The events among some lines, each with the member that has made it.
fn with_member(bytes: &[u8], own_name: &str) -> String {
    let events =
        bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<Map<_, _>>(line).ok());
    let line = |mut event: Map<String, Value>| {
        event.entry("member").or_insert(own_name.into());
        Value::from(event).to_string() + "\n"
    };
    events.map(line).collect()
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;

    use super::*;

    #[test]
    fn a_cursor_follows_its_file_and_old_copies_are_kept_once() {
        let (disk, directory) = (Simulation::new(1).runtime().disk, Path::new("audit"));
        let add = |id: &str| {
            append(&*disk, directory, Class::Change, format!("{{\"id\":{id}}}\n").as_bytes()).unwrap()
        };
        let copy_all = |mut cursor| {
            while let Some((bytes, next)) = read_after(&*disk, directory, Class::Change, cursor).unwrap() {
                let is_old = cursor == Cursor::default() || cursor.inode != next.inode;
                keep(&*disk, directory, &Batch { lines: with_member(&bytes, "a"), is_old }).unwrap();
                cursor = next;
            }
            cursor
        };
        add("1");
        let cursor = copy_all(Cursor::default());
        add("2");
        disk.rename(&directory.join("changes"), &directory.join("changes.old")).unwrap();
        add("3");
        copy_all(cursor);
        copy_all(Cursor::default());
        let kept = String::from_utf8(read_all(&*disk, &directory.join("copies")).unwrap()).unwrap();
        let expected = [1, 2, 3].map(|id| format!("{{\"id\":{id},\"member\":\"a\"}}"));
        assert_eq!(Vec::from_iter(kept.split_whitespace()), expected);
    }
}
