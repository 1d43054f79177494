//! The latest entries of this node's audit log, for the console and the REST API. They are kept whether or not
//! `audit.file` is set, in files of a fixed size. No request waits for them.

mod copies;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_registry::access::Pattern;
use dockless_registry::jobs::{Jobs, Question, Unanswered};
use dockless_rest::activity::AuditEvent;
use dockless_runtime::disk::{self, OpenMode};
use dockless_runtime::{Disk, Runtime, timeout};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot, watch};

use self::copies::Copier;
use super::description::complete;
use super::kind;

/// Makes a member search its events.
pub const SEARCH: Question<Filter, Found> = Question::new("audit", Duration::from_secs(5));

/// The entries that wait to be written. More are dropped.
const QUEUE_MAX: usize = 4096;

/// The most events of an answer, and the size of their lines.
const EVENTS_MAX: usize = 1_001;
const ANSWER_BYTES_MAX: usize = 512 << 10;

/// How long a search waits for the entries before it.
const WRITTEN_WITHIN: Duration = Duration::from_secs(1);

/// How long a leaving node waits for members that take its changes.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(10);

/// Which file an entry goes to. Anybody can cause routine ones, so they must not displace the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// A change of an image, an account or a setting.
    Change,
    /// A login, a refusal, an uploaded blob or an object.
    Routine,
    /// A change at another member: see [`copies`].
    Copy,
}

impl Class {
    const ALL: [Self; 3] = [Self::Change, Self::Routine, Self::Copy];

    /// The file that is written, the one before it, and the size at which it takes that place.
    fn files(self, directory: &Path) -> ([PathBuf; 2], u64) {
        let (name, bytes_max) = match self {
            Self::Change => ("changes", 8 << 20),
            Self::Routine => ("routine", 2 << 20),
            Self::Copy => ("copies", 8 << 20),
        };
        ([directory.join(name), directory.join(format!("{name}.old"))], bytes_max)
    }
}

#[derive(Debug)]
enum Message {
    Line(Class, Vec<u8>),
    Flush(oneshot::Sender<()>),
}

/// Which events are wanted.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    /// Only those of this kind, or group of kinds.
    pub kind: Option<String>,
    /// Whether the accepted uploads of blobs are left out. The push of their manifest stands for them.
    pub omits_uploads: bool,
    /// Only those of this user.
    pub user: Option<String>,
    /// Only those about these repositories.
    pub repositories: Option<Pattern>,
    /// Only those about one of these organisations or its repositories.
    pub organisations: Option<Vec<String>>,
    /// Only those from this time on, in milliseconds since 1970.
    pub since_ms: u64,
    /// Only those whose [`position`] is before this one.
    pub before: Option<(u64, String)>,
    /// The number of the newest ones.
    pub limit: usize,
}

impl Filter {
    /// Whether an event is of a kind that is wanted.
    #[must_use]
    fn wants_kind_of(&self, event: &AuditEvent) -> bool {
        match &self.kind {
            Some(wanted) => kind::matches(wanted, &event.kind),
            None => {
                !(self.omits_uploads && event.kind == kind::Kind::BlobUpload.name() && event.result == "done")
            }
        }
    }

    fn matches(&self, event: &AuditEvent) -> bool {
        let (repository, position) = (event.repository.as_deref(), position(event));
        let namespace = repository.and_then(|name| Some(name.split_once('/')?.0));
        let is_about = |name: &String| [event.organisation.as_deref(), namespace].contains(&Some(name));
        self.user.as_ref().is_none_or(|user| *user == event.user || Some(user) == event.claimed.as_ref())
            && self
                .repositories
                .as_ref()
                .is_none_or(|pattern| repository.is_some_and(|name| pattern.matches(name)))
            && self.organisations.as_ref().is_none_or(|names| names.iter().any(is_about))
            && self.wants_kind_of(event)
            && position.0 >= self.since_ms
            && self.before.as_ref().is_none_or(|before| position < *before)
    }
}

/// The order of events, also among those of several members.
#[must_use]
pub fn position(event: &AuditEvent) -> (u64, String) {
    let time = event.time.parse::<jiff::Timestamp>().map(jiff::Timestamp::as_millisecond);
    (time.unwrap_or(0).try_into().unwrap_or(0), event.request_id.clone())
}

/// The newest events that a node has for a [`Filter`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Found {
    /// Newest first.
    pub events: Vec<AuditEvent>,
    /// Whether it has older ones.
    pub has_more: bool,
}

/// Keeps and searches the entries.
pub struct RecentEvents {
    runtime: Runtime,
    directory: PathBuf,
    sender: mpsc::Sender<Message>,
    /// One search at a time reads the files, which bounds the memory.
    searching: tokio::sync::Mutex<()>,
    copier: Arc<Copier>,
}

impl std::fmt::Debug for RecentEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecentEvents").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl RecentEvents {
    /// Starts to write into `directory`, to copy the changes to other members, and to answer these.
    #[must_use]
    pub fn start(runtime: &Runtime, directory: PathBuf, jobs: &Arc<Jobs>) -> Arc<Self> {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        let (written, changes) = watch::channel(());
        runtime.spawn("recent audit events", run(runtime.clone(), directory.clone(), receiver, written));
        let copier = Copier::start(runtime, directory.clone(), jobs, changes);
        let recent =
            Arc::new(Self { runtime: runtime.clone(), directory, sender, searching: ().into(), copier });
        SEARCH.answer(jobs, &recent, |recent, _, filter| async move {
            recent.search(filter).await.map_err(Unanswered::failed)
        });
        recent
    }

    pub(super) fn add(&self, class: Class, line: Vec<u8>) {
        if self.sender.try_send(Message::Line(class, line)).is_err() {
            tracing::debug!("the disk is too slow for the recent audit events; dropping one");
        }
    }

    /// Waits a moment for the entries so far.
    pub(super) async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self.sender.try_send(Message::Flush(done)).is_ok() {
            let _slow_disk = timeout(&*self.runtime.clock, WRITTEN_WITHIN, written).await;
        }
    }

    /// Copies the changes so far to other members, before this node leaves them.
    pub async fn hand_over(&self) {
        self.flush().await;
        let _slow_members = timeout(&*self.runtime.clock, HANDED_OVER_WITHIN, self.copier.copy()).await;
    }

    /// Searches the entries of this node.
    pub async fn search(&self, filter: Filter) -> io::Result<Found> {
        self.flush().await;
        let _alone = self.searching.lock().await;
        let (disk, directory) = (self.runtime.disk.clone(), self.directory.clone());
        let search = move || search(&*disk, &directory, &filter);
        self.runtime.blocking("search audit events", search).await.map_err(io::Error::other)?
    }
}

/// Writes the entries, and announces on `changes` when there are new changes.
async fn run(
    runtime: Runtime,
    directory: PathBuf,
    mut receiver: mpsc::Receiver<Message>,
    changes: watch::Sender<()>,
) {
    let (mut messages, mut has_failed) = (Vec::new(), false);
    while receiver.recv_many(&mut messages, QUEUE_MAX).await > 0 {
        let (mut lines, mut flushed) = (Class::ALL.map(|_| Vec::new()), Vec::new());
        for message in messages.drain(..) {
            match message {
                Message::Line(class, line) => lines[class as usize].extend(line),
                Message::Flush(done) => flushed.push(done),
            }
        }
        let has_changes = !lines[Class::Change as usize].is_empty();
        let (disk, directory) = (runtime.disk.clone(), directory.clone());
        let write = move || {
            Class::ALL
                .iter()
                .try_for_each(|class| append(&*disk, &directory, *class, &lines[*class as usize]))
        };
        let Ok(written) = runtime.blocking("write audit events", write).await else { return };
        if let (Err(error), false) = (&written, has_failed) {
            tracing::warn!(%error, "cannot keep audit events for the console; it lacks those from now on");
        }
        has_failed = written.is_err();
        if has_changes {
            changes.send_replace(());
        }
        // Dropping them ends the waits.
        drop(flushed);
    }
}

fn append(disk: &dyn Disk, directory: &Path, class: Class, lines: &[u8]) -> io::Result<()> {
    if lines.is_empty() {
        return Ok(());
    }
    let ([path, old], bytes_max) = class.files(directory);
    if disk.stat(&path).is_ok_and(|stat| stat.size >= bytes_max) {
        disk.rename(&path, &old)?;
    }
    let file = match disk.open(&path, OpenMode::ReadWrite) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            disk.create_dir_all(directory)?;
            disk.open(&path, OpenMode::CreateNewPrivate)?
        }
        opened => opened?,
    };
    // A crash may have cut off the last line.
    disk::write_all_at(&*file, &[b"\n", lines].concat(), file.stat()?.size)
}

/// Nothing if the file does not exist.
fn read_all(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let mut bytes = vec![0; usize::try_from(file.stat()?.size).map_err(io::Error::other)?];
    disk::read_exact_at(&*file, &mut bytes, 0)?;
    Ok(bytes)
}

fn search(disk: &dyn Disk, directory: &Path, filter: &Filter) -> io::Result<Found> {
    let (limit, mut found) = (filter.limit.min(EVENTS_MAX), std::collections::BTreeMap::new());
    let mut has_more = false;
    for path in Class::ALL.into_iter().flat_map(|class| class.files(directory).0) {
        let bytes = read_all(disk, &path)?;
        for line in bytes.split(|byte| *byte == b'\n') {
            let Ok(mut event) = serde_json::from_slice::<AuditEvent>(line) else { continue };
            complete(&mut event);
            if filter.matches(&event) {
                found.entry((position(&event), event.summary.clone())).or_insert((event, line.len()));
            }
            has_more |= found.len() > limit && found.pop_first().is_some();
        }
    }
    let (count, mut bytes) = (found.len(), 0);
    let fits = |(_, length): &(AuditEvent, usize)| {
        bytes += length;
        bytes - length < ANSWER_BYTES_MAX
    };
    let events = Vec::from_iter(found.into_values().rev().take_while(fits).map(|(event, _)| event));
    Ok(Found { has_more: has_more || events.len() < count, events })
}
