//! Counts how often this node has served each image and repository. The counts are only informational: no deletion
//! depends on them, and a crash loses the counts of the last minute.
//!
//! The counts are saved in a text file. Each line is `PULLS MILLISECONDS REPOSITORY`, followed by ` DIGEST` for a
//! manifest. `MILLISECONDS` is the time of the last pull.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_local::{LocalStorage, Manifest};
use dockless_oci::{Digest, RepositoryName, media_type};
use dockless_runtime::{Disk, Runtime, StateFile};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::manifest_parts::is_attached;

const FILE: &str = "pulls.txt";

const SAVED_EVERY: Duration = Duration::from_secs(60);

/// The maximum number of counts, which take about 30 MB. When the limit is exceeded, the least recently pulled half of
/// the entries is dropped.
const ENTRIES_MAX: usize = 200_000;

/// The size limit of the file. It is large enough for the maximum number of entries with the longest names.
const FILE_BYTES_MAX: usize = 128 << 20;

/// The pulls of a manifest or repository from this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PullCount {
    /// How many there were.
    pub count: u64,
    /// The time of the last one, in milliseconds since 1970.
    pub last_ms: Option<u64>,
}

impl PullCount {
    fn add(&mut self, count: u64, at_ms: Option<u64>) {
        *self = Self { count: self.count.saturating_add(count), last_ms: self.last_ms.max(at_ms) };
    }
}

#[derive(Clone, Copy, Default)]
struct PullTally {
    pulls: PullCount,
    /// Whether the manifest is an image, so that its pulls also count for the repository. `None` until the manifest is
    /// first pulled after the node has started.
    is_image: Option<bool>,
}

/// A key without a digest counts the pulls of the whole repository.
type Key = (RepositoryName, Option<Digest>);

#[derive(Default)]
struct Table {
    entries: HashMap<Key, PullTally>,
    is_changed: bool,
}

/// The counts of a node.
pub struct PullCounts {
    /// `None` for a registry that is kept only in memory.
    file: Option<StateFile<Vec<u8>>>,
    table: Mutex<Table>,
    /// Whether the file has been read. This lock is held while the file is read or written.
    is_loaded: Mutex<bool>,
}

impl PullCounts {
    /// Starts to save the counts regularly, until the shutdown.
    pub(crate) fn start(local: &Arc<LocalStorage>) -> Arc<Self> {
        let data = local.settings.data_directory.as_ref();
        let file = data.map(|data| StateFile::bytes(data.join(FILE), FILE_BYTES_MAX));
        let counts = Arc::new(Self { file, table: Mutex::default(), is_loaded: Mutex::default() });
        if counts.file.is_some() {
            let counts = counts.clone();
            local.worker("saving pull counts", SAVED_EVERY).spawn(local, move |local| {
                let counts = counts.clone();
                async move { local.ignoring_outage(counts.synchronize(&local.runtime).await) }
            });
        }
        counts
    }

    /// Counts a pull of a manifest. The count of the repository rises only for an image, because clients fetch an index
    /// and signatures as part of the same pull.
    pub(crate) fn count(&self, repository: &RepositoryName, manifest: &Manifest, now_ms: u64) {
        let mut table = self.table.lock();
        let entry = table.entries.entry((repository.clone(), Some(manifest.digest.clone()))).or_default();
        entry.pulls.add(1, Some(now_ms));
        let is_image = || !media_type::is_index(&manifest.media_type) && !is_attached(manifest);
        if *entry.is_image.get_or_insert_with(is_image) {
            table.entries.entry((repository.clone(), None)).or_default().pulls.add(1, Some(now_ms));
        }
        table.is_changed = true;
        if table.entries.len() > ENTRIES_MAX {
            let mut times: Vec<_> = table.entries.values().map(|entry| entry.pulls.last_ms).collect();
            let (_, &mut median, _) = times.select_nth_unstable(ENTRIES_MAX / 2);
            table.entries.retain(|_, entry| entry.pulls.last_ms > median);
        }
    }

    /// The pulls of a manifest, or of all images of a repository.
    pub fn get(&self, repository: &RepositoryName, digest: Option<&Digest>) -> PullCount {
        let key = (repository.clone(), digest.cloned());
        self.table.lock().entries.get(&key).map(|entry| entry.pulls).unwrap_or_default()
    }

    /// The repositories that were pulled from, and how often.
    pub(crate) fn of_repositories(&self) -> HashMap<RepositoryName, u64> {
        let table = self.table.lock();
        let pulled =
            table.entries.iter().filter(|((_, digest), entry)| digest.is_none() && entry.pulls.count > 0);
        pulled.map(|((name, _), entry)| (name.clone(), entry.pulls.count)).collect()
    }

    /// Drops the counts of a deleted repository.
    pub fn forget(&self, repository: &RepositoryName) {
        let mut table = self.table.lock();
        table.entries.retain(|(name, _), _| name != repository);
        table.is_changed = true;
    }

    /// Reads the file on the first call, and writes it if a count has changed.
    pub async fn synchronize(self: &Arc<Self>, runtime: &Runtime) -> io::Result<()> {
        let Some(file) = self.file.clone() else { return Ok(()) };
        let this = self.clone();
        let disk = runtime.disk.clone();
        let saving = runtime.blocking("pull counts", move || this.load_and_save(&*disk, &file));
        saving.await.map_err(io::Error::other)?
    }

    fn load_and_save(&self, disk: &dyn Disk, file: &StateFile<Vec<u8>>) -> io::Result<()> {
        let mut is_loaded = self.is_loaded.lock();
        if !*is_loaded {
            let bytes = file.load(disk)?.unwrap_or_default();
            for Line { key, count, at_ms } in String::from_utf8_lossy(&bytes).lines().filter_map(parse) {
                self.table.lock().entries.entry(key).or_default().pulls.add(count, Some(at_ms));
            }
            *is_loaded = true;
        }
        let was_changed = std::mem::take(&mut self.table.lock().is_changed);
        if !was_changed {
            return Ok(());
        }
        let entries = self.table.lock().entries.clone();
        let mut text = String::new();
        for ((repository, digest), PullTally { pulls, .. }) in entries {
            let digest = digest.map(|digest| format!(" {digest}")).unwrap_or_default();
            let _ = writeln!(text, "{} {} {repository}{digest}", pulls.count, pulls.last_ms.unwrap_or(0));
        }
        file.save(disk, &text.into_bytes()).inspect_err(|_| self.table.lock().is_changed = true)
    }
}

/// A line of the file.
struct Line {
    key: Key,
    count: u64,
    at_ms: u64,
}

fn parse(line: &str) -> Option<Line> {
    let mut words = line.split(' ');
    let count = words.next()?.parse().ok()?;
    let at_ms = words.next()?.parse().ok()?;
    let repository: RepositoryName = words.next()?.parse().ok()?;
    let digest: Option<Digest> = match words.next() {
        Some(word) => Some(word.parse().ok()?),
        None => None,
    };
    Some(Line { key: (repository, digest), count, at_ms })
}
