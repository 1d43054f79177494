//! The times of the latest uses of manifests, in memory and in an append-only file.
//!
//! The ledger (the metadata database) stores pulls too, but only once per garbage collection, only for manifests that
//! the node holds, and not at all on a read-only node or without a quorum.
//!
//! A line `MILLISECONDS REPOSITORY DIGEST` in the file records a use. A line with only `MILLISECONDS` says that uses
//! until that time may be missing. The line `start` says the same of the time at which the file is first read.
//!
//! After a use is recorded, further uses of that manifest are not recorded for a while. This interval is the
//! *resolution*, and the entry *covers* the uses within it.

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dockless_meta::{ImageParts, View};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::disk::{read_file, write_all_at, write_file_durable};
use dockless_runtime::{Disk, OpenMode};
use parking_lot::Mutex;

use super::millis;
use crate::error::Error;
use crate::settings::StorageSettings;

const FILE: &str = "uses.log";

/// The maximum number of entries, about 20 MB. Beyond it, the older half is dropped, and every manifest counts as used
/// at the time of the newest dropped entry.
const ENTRIES_MAX: usize = 100_000;

/// The file is compacted after this many new lines.
const APPENDED_MAX: usize = ENTRIES_MAX / 4;

/// The size limit of the file. The maximum number of entries fits even with the longest repository names.
const FILE_BYTES_MAX: usize = 128 << 20;

/// The shortest resolution.
const RESOLUTION_MIN: Duration = Duration::from_millis(100);
/// The longest resolution.
const RESOLUTION_MAX: Duration = Duration::from_secs(3600);

/// Marks a copy of a data directory so that all uses before its first start count as unknown. Blocks the thread.
pub fn mark_uses_unknown(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    write_file_durable(disk, &data.join(FILE), b"start\n", false)
}

/// The latest uses on this node, and those that other members have reported.
pub struct UseLog {
    /// `None` for a registry in memory.
    path: Option<PathBuf>,
    table: Mutex<Table>,
    /// Held during [`UseLog::synchronize`].
    pub(super) writing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Table {
    resolution_ms: u64,
    /// The longest of the earlier resolutions.
    former_resolution_ms: u64,
    /// When the resolution last changed.
    resolution_changed_ms: u64,
    used_ms: HashMap<RepositoryName, HashMap<Digest, u64>>,
    /// The number of entries in `used_ms`, in all repositories together.
    count: usize,
    /// Uses until this time may be missing, so every manifest counts as used then; 0 if none are missing.
    unknown_until_ms: u64,
    is_loaded: bool,
    /// Whether the file exists and lacks only `unwritten`.
    may_append: bool,
    /// The lines that still have to be appended to the file.
    unwritten: String,
    /// The number of uses that were recorded since the file was last rewritten.
    appended: usize,
}

impl UseLog {
    pub(crate) fn new(settings: &StorageSettings) -> Self {
        Self {
            path: settings.data_directory.as_ref().map(|data| data.join(FILE)),
            table: Mutex::new(Table { resolution_ms: resolution_ms(settings), ..Table::default() }),
            writing: tokio::sync::Mutex::default(),
        }
    }

    /// Adapts the resolution to changed retention rules.
    pub(crate) fn apply_settings(&self, settings: &StorageSettings, now_ms: u64) {
        self.table.lock().set_resolution(resolution_ms(settings), now_ms);
    }

    /// Records a use in memory; returns false if a recent entry already covers it.
    pub(super) fn note(&self, repository: &RepositoryName, digest: &Digest, now_ms: u64) -> bool {
        let mut table = self.table.lock();
        let is_new = table.get(repository, digest).is_none_or(|at_ms| at_ms + table.resolution_ms <= now_ms);
        if is_new {
            table.insert(repository, digest.clone(), now_ms);
        }
        is_new
    }

    /// Records the uses that another member knows, in memory.
    pub(super) fn merge(&self, repository: &RepositoryName, unknown_until_ms: u64, uses: Vec<(Digest, u64)>) {
        let mut table = self.table.lock();
        table.mark_unknown(unknown_until_ms);
        for (digest, at_ms) in uses {
            table.insert(repository, digest, at_ms);
        }
    }

    /// Records in memory that uses until `until_ms` may be missing.
    pub(super) fn mark_unknown(&self, until_ms: u64) {
        self.table.lock().mark_unknown(until_ms);
    }

    /// The time until which uses may be missing, and the entries of a repository.
    pub(super) fn entries(&self, repository: &RepositoryName) -> (u64, HashMap<Digest, u64>) {
        let table = self.table.lock();
        (table.unknown_until_ms, table.used_ms.get(repository).cloned().unwrap_or_default())
    }

    /// The latest time at which an image may have been used, including uses that an earlier entry covers; 0 if it was
    /// never used.
    pub(super) fn last_pull(
        &self,
        view: &View,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<u64, Error> {
        let last_ms = self.last_recorded(view, repository, image)?;
        Ok(if last_ms == 0 { 0 } else { self.table.lock().covered_until(last_ms) })
    }

    /// The latest recorded use of an image or one of its platforms; 0 if there is none.
    pub fn last_recorded(
        &self,
        view: &View,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<u64, Error> {
        let mut last_ms = self.table.lock().unknown_until_ms;
        // Ignore whether the walk stopped at its limit, because a pull of such a large index is recorded for the index
        // itself.
        let _ = view.walk_image(repository, image, ImageParts::Entries, |digest, _| {
            let logged_ms = self.table.lock().get(repository, &digest);
            let in_ledger_ms = view.pulled(repository, &digest)?;
            last_ms = last_ms.max(logged_ms.unwrap_or(0)).max(in_ledger_ms.unwrap_or(0));
            Ok::<_, Error>(())
        })?;
        Ok(last_ms)
    }

    /// Whether [`UseLog::synchronize`] has nothing to do.
    pub(super) fn is_synchronized(&self) -> bool {
        let table = self.table.lock();
        table.is_loaded && table.unwritten.is_empty() && (table.may_append || table.is_empty())
    }

    pub(super) fn needs_compaction(&self) -> bool {
        self.table.lock().appended >= APPENDED_MAX
    }

    /// Makes the next write replace the file. If the log is large, first drops each entry whose time the ledger already
    /// has, or whose manifest is not in the ledger.
    pub(super) fn compact(&self, view: &View) -> Result<(), Error> {
        let entries = {
            let mut table = self.table.lock();
            table.may_append = false;
            if table.count < APPENDED_MAX {
                return Ok(());
            }
            table.used_ms.clone()
        };
        let mut redundant = HashSet::new();
        for (repository, digests) in &entries {
            for (digest, at_ms) in digests {
                if view.pulled(repository, digest)? >= Some(*at_ms)
                    || view.manifest_head(repository, digest)?.is_none()
                {
                    redundant.insert((repository, digest, *at_ms));
                }
            }
        }
        self.table
            .lock()
            .retain(|repository, digest, at_ms| !redundant.contains(&(repository, digest, at_ms)));
        Ok(())
    }

    /// Reads the file on the first call, and makes all entries durable. Blocks.
    pub(super) fn synchronize(&self, disk: &dyn Disk, now_ms: u64) -> io::Result<()> {
        if !self.table.lock().is_loaded {
            self.load(disk, now_ms);
        }
        let (text, appends) = self.table.lock().take_text();
        let Some(path) = self.path.as_ref() else { return Ok(()) };
        if text.is_empty() {
            return Ok(());
        }
        let append = || {
            let file = disk.open(path, OpenMode::ReadWrite)?;
            write_all_at(&*file, text.as_bytes(), file.stat()?.size)?;
            file.sync_data()
        };
        let written = if appends { append() } else { write_file_durable(disk, path, text.as_bytes(), true) };
        written.inspect_err(|_| self.table.lock().may_append = false)
    }

    fn load(&self, disk: &dyn Disk, now_ms: u64) {
        let read = self.path.as_ref().map_or(Ok(Vec::new()), |path| read_file(disk, path, FILE_BYTES_MAX));
        let mut table = self.table.lock();
        table.is_loaded = true;
        let is_complete = match read {
            Ok(bytes) => table.load_text(&String::from_utf8_lossy(&bytes), now_ms),
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        if !is_complete {
            tracing::warn!("`{FILE}` is damaged or unreadable, so all images count as used now");
            table.mark_unknown(now_ms);
        }
    }
}

impl Table {
    fn set_resolution(&mut self, resolution_ms: u64, now_ms: u64) {
        if resolution_ms != self.resolution_ms {
            self.former_resolution_ms = self.former_resolution_ms.max(self.resolution_ms);
            self.resolution_ms = resolution_ms;
            self.resolution_changed_ms = now_ms;
        }
    }

    /// The end of the interval that an entry at `at_ms` covers. The entry may have been made with an earlier
    /// resolution.
    fn covered_until(&self, at_ms: u64) -> u64 {
        let formerly_ms = (at_ms + self.former_resolution_ms).min(self.resolution_changed_ms);
        formerly_ms.max(at_ms + self.resolution_ms)
    }

    fn is_empty(&self) -> bool {
        self.count == 0 && self.unknown_until_ms == 0
    }

    fn get(&self, repository: &RepositoryName, digest: &Digest) -> Option<u64> {
        self.used_ms.get(repository)?.get(digest).copied()
    }

    fn insert(&mut self, repository: &RepositoryName, digest: Digest, at_ms: u64) {
        if self.get(repository, &digest).unwrap_or(self.unknown_until_ms) >= at_ms {
            return;
        }
        self.appended += 1;
        if self.appended > APPENDED_MAX {
            self.may_append = false;
        }
        if self.may_append {
            self.unwritten.push_str(&line(repository, &digest, at_ms));
        }
        let before = self.used_ms.entry(repository.clone()).or_default().insert(digest, at_ms);
        if before.is_none() {
            self.count += 1;
        }
        if self.count > ENTRIES_MAX {
            let mut times: Vec<u64> = self.used_ms.values().flat_map(HashMap::values).copied().collect();
            let (_, &mut median_ms, _) = times.select_nth_unstable(ENTRIES_MAX / 2);
            self.mark_unknown(median_ms);
        }
    }

    /// Makes all manifests count as used at `until_ms`, and drops the older entries, which are then redundant.
    fn mark_unknown(&mut self, until_ms: u64) {
        if until_ms > self.unknown_until_ms {
            self.unknown_until_ms = until_ms;
            self.may_append = false;
            self.retain(|_, _, at_ms| at_ms > until_ms);
        }
    }

    fn retain(&mut self, keeps: impl Fn(&RepositoryName, &Digest, u64) -> bool) {
        self.used_ms.retain(|repository, digests| {
            digests.retain(|digest, at_ms| keeps(repository, digest, *at_ms));
            !digests.is_empty()
        });
        self.count = self.used_ms.values().map(HashMap::len).sum();
    }

    /// The text to write, and whether it is appended to the file instead of replacing it.
    fn take_text(&mut self) -> (String, bool) {
        let unwritten = std::mem::take(&mut self.unwritten);
        if self.may_append || self.is_empty() {
            return (unwritten, true);
        }
        self.may_append = true;
        self.appended = 0;
        let mut text = format!("{}\n", self.unknown_until_ms);
        for (repository, digests) in &self.used_ms {
            text.extend(digests.iter().map(|(digest, at_ms)| line(repository, digest, *at_ms)));
        }
        (text, false)
    }

    /// Loads the lines of the file. Stops and returns false at a line that is damaged or lacks its newline.
    fn load_text(&mut self, text: &str, now_ms: u64) -> bool {
        for line in text.split_inclusive('\n') {
            let Some(line) = line.strip_suffix('\n') else { return false };
            if self.load_line(line, now_ms).is_none() {
                return false;
            }
        }
        true
    }

    fn load_line(&mut self, line: &str, now_ms: u64) -> Option<()> {
        // Accept a time in the future, because the clock may not have been set yet.
        let time = |text: &str| text.parse::<i64>().ok().and_then(|time| u64::try_from(time).ok());
        match line.split(' ').collect::<Vec<_>>()[..] {
            // `start` is not a number, and so becomes `now_ms`.
            [until] => self.mark_unknown(time(until).unwrap_or(now_ms)),
            [at, repository, digest] => {
                self.insert(&repository.parse().ok()?, digest.parse().ok()?, time(at)?)
            }
            _ => return None,
        }
        Some(())
    }
}

/// The resolution: 1/24 of the shortest period for which the settings keep content, within the two limits.
fn resolution_ms(settings: &StorageSettings) -> u64 {
    let periods = settings
        .retention_rules()
        .flat_map(|rule| [rule.keep.pulled_within, rule.keep.untagged_for])
        .flatten();
    let shortest = periods.chain(settings.gc_untagged_after).fold(settings.gc_grace, Duration::min);
    millis((shortest / 24).clamp(RESOLUTION_MIN, RESOLUTION_MAX))
}

fn line(repository: &RepositoryName, digest: &Digest, at_ms: u64) -> String {
    format!("{at_ms} {repository} {digest}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finer_resolution_forgets_no_earlier_use() {
        let mut table = Table { resolution_ms: 1000, ..Table::default() };
        table.set_resolution(100, 5000);
        assert_eq!([2000, 4500, 6000].map(|at_ms| table.covered_until(at_ms)), [3000, 5000, 6100]);
    }

    #[test]
    fn a_full_table_forgets_no_use() {
        let mut table = Table::default();
        let repository = RepositoryName::parse("a").unwrap();
        let digest = |at_ms: u64| Digest::sha256(&at_ms.to_le_bytes());
        let times = 1..=ENTRIES_MAX as u64 + 1;
        times.clone().for_each(|at_ms| table.insert(&repository, digest(at_ms), at_ms));
        assert_eq!(table.count, ENTRIES_MAX / 2);
        for at_ms in times.step_by(100) {
            assert!(table.get(&repository, &digest(at_ms)).unwrap_or(table.unknown_until_ms) >= at_ms);
        }
    }
}
