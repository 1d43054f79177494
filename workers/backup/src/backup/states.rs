//! The earlier states of a backup, so that the backup after a mistake does not replace the last good one.
//!
//! The backup's own directory has the newest state. Before that is replaced, its snapshot, its keys and its catalog of
//! volumes are copied to `states/TIME`. Blobs and chunks are stored once, and stay while a state needs them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use dockless_meta::snapshot::{self, SnapshotError};
use dockless_registry::REGISTRY_ID_FILE;
use dockless_runtime::disk::{create_dir_durable, remove_tree, rename_durable};
use dockless_runtime::{Disk, StateFile};
use dockless_volume::backup as volumes;
use serde::{Deserialize, Serialize};

use super::incomplete::Incomplete;
use super::{Copied, HAS_BUCKET, LeftOut, Origin, SMALL_BYTES_MAX, snapshots_in, unreadable};
use crate::error::Error;

const DIRECTORY: &str = "states";

/// The name of a state while it is written or removed.
const UNFINISHED: &str = "states/unfinished";

/// The [`Retention`], once it was changed.
const RETENTION_FILE: &str = "states/keep.json";

const DAY_MS: u64 = 24 * 3600 * 1000;

/// How many earlier states a backup keeps. It is stored there, so that a run without options removes no more.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Retention {
    /// The number of days whose first state is kept. Only days with a backup count.
    pub daily: usize,
    /// The same for weeks.
    pub weekly: usize,
}

impl Retention {
    fn file(backup: &Path) -> StateFile<Self> {
        StateFile::json(backup.join(RETENTION_FILE), SMALL_BYTES_MAX).public().creating_directory()
    }

    /// That of a backup.
    pub fn read(disk: &dyn Disk, backup: &Path) -> io::Result<Self> {
        Ok(Self::file(backup).load(disk)?.unwrap_or(Self { daily: 7, weekly: 4 }))
    }

    /// Makes it that of a backup.
    pub fn write(self, disk: &dyn Disk, backup: &Path) -> io::Result<()> {
        Self::file(backup).save(disk, &self)
    }

    /// Those of the ascending `times` that stay. The latest does, unless none is kept.
    fn select(self, times: &[u64]) -> BTreeSet<u64> {
        let mut kept = BTreeSet::new();
        // The first day of 1970 was a Thursday, and weeks begin on Monday.
        for (count, days, offset) in [(self.daily, 1, 0), (self.weekly, 7, 3)] {
            let mut firsts = BTreeMap::new();
            for time_ms in times {
                firsts.entry((time_ms / DAY_MS + offset) / days).or_insert(*time_ms);
            }
            kept.extend(firsts.into_values().rev().take(count));
        }
        if !kept.is_empty() {
            kept.extend(times.last());
        }
        kept
    }
}

/// A state of a backup.
#[derive(Clone, Debug, Serialize)]
pub struct State {
    /// When its backup began, in milliseconds since 1970.
    pub time_ms: u64,
    /// Whether that backup has left nothing out.
    pub complete: bool,
    /// Whether an earlier release has left its blobs in the bucket.
    pub needs_bucket: bool,
    /// The directory with its snapshot.
    #[serde(skip)]
    directory: PathBuf,
}

impl State {
    /// The states of a backup, the oldest first.
    pub fn all(disk: &dyn Disk, backup: &Path) -> Result<Vec<Self>, Error> {
        let newest = Origin::of_backup(disk, backup, false)?;
        let mut places = BTreeMap::new();
        // If its snapshot is damaged, the earlier states are needed all the more.
        places.extend(newest.time_ms().ok().map(|time_ms| (time_ms, backup.to_owned())));
        // After an interrupted backup, the copy of the newest state is the intact one.
        places.extend(earlier(disk, backup).map_err(unreadable)?);
        let mut states = Vec::new();
        for (time_ms, directory) in places {
            let complete = Incomplete::read(disk, &directory).map_err(unreadable)?.newest.is_empty();
            let needs_bucket = disk.stat(&directory.join(HAS_BUCKET)).is_ok();
            states.push(Self { time_ms, complete, needs_bucket, directory });
        }
        Ok(states)
    }

    /// Uses it as the source of a copy.
    pub fn open(&self, disk: &dyn Disk, backup: &Path) -> Result<Origin, Error> {
        let mut origin = Origin::of_backup(disk, &self.directory, false)?;
        origin.data = backup.to_owned();
        origin.volumes = Some(volumes::Origin {
            directory: backup.join(dockless_volume::DIRECTORY),
            state: volumes::State::Kept(self.directory.join(dockless_volume::DIRECTORY)),
        });
        Ok(origin)
    }
}

/// The directories of the earlier states, by their times.
fn earlier(disk: &dyn Disk, backup: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let directory = backup.join(DIRECTORY);
    let entries = match disk.list(&directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?,
    };
    let mut states = BTreeMap::new();
    for entry in entries {
        if let Ok(time_ms) = entry.name.to_string_lossy().parse() {
            states.insert(time_ms, directory.join(&entry.name));
        }
    }
    Ok(states)
}

/// Copies the newest state of a backup to the earlier ones, unless an interrupted backup has done that.
pub(super) fn keep_newest(disk: &dyn Disk, backup: &Path) -> io::Result<()> {
    let origin = Origin::of_backup(disk, backup, false).map_err(io::Error::other)?;
    match origin.read_lines(&mut |_| Ok(ControlFlow::Continue(()))) {
        // It cannot be restored, and must not keep the next backup from replacing it.
        Err(SnapshotError::Damaged { .. }) => return Ok(()),
        verified => verified.map_err(io::Error::other)?,
    }
    let time_ms = origin.time_ms().map_err(io::Error::other)?;
    if earlier(disk, backup)?.contains_key(&time_ms) {
        return Ok(());
    }
    let (to, mut copied) = (backup.join(UNFINISHED), Copied::default());
    remove_tree(disk, &to)?;
    create_dir_durable(disk, &to)?;
    origin.copy_keys(disk, &to, &mut copied)?;
    for name in [REGISTRY_ID_FILE, HAS_BUCKET] {
        origin.copy_small(disk, Path::new(name), &to, &mut copied)?;
    }
    if let Some(from) = &origin.volumes
        && let Err(error) = volumes::keep_state(disk, from, &to.join(dockless_volume::DIRECTORY))
    {
        copied.left_out.push(LeftOut { item: "the volumes".to_owned(), error: error.to_string() });
    }
    copied.left_out.extend(origin.left_out.iter().cloned());
    Incomplete { newest: copied.left_out, previous: None }.write(disk, &to)?;
    origin.copy_snapshot(disk, &to)?;
    rename_durable(disk, &to, &backup.join(DIRECTORY).join(time_ms.to_string()))
}

/// Removes the earlier states that the [`Retention`] does not keep, and returns the directories of the others.
pub(super) fn apply_retention(disk: &dyn Disk, backup: &Path) -> io::Result<Vec<PathBuf>> {
    let states = earlier(disk, backup)?;
    let kept = Retention::read(disk, backup)?.select(&Vec::from_iter(states.keys().copied()));
    let (mut directories, unfinished) = (Vec::new(), backup.join(UNFINISHED));
    remove_tree(disk, &unfinished)?;
    for (time_ms, directory) in states {
        if kept.contains(&time_ms) {
            directories.push(directory);
        } else {
            rename_durable(disk, &directory, &unfinished)?;
            remove_tree(disk, &unfinished)?;
        }
    }
    Ok(directories)
}

/// The snapshots in the directory of an earlier state.
pub(super) fn snapshots_of(disk: &dyn Disk, state: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = snapshots_in(state);
    let indexes = snapshot::list(disk, &directory).map_err(io::Error::other)?;
    Ok(indexes.into_iter().map(|index| snapshot::path_of(&directory, index)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = DAY_MS / 24;

    /// The hours since a Monday that stay after backups at these.
    fn kept(retention: Retention, hours: impl Iterator<Item = u64>) -> Vec<u64> {
        let (monday_ms, mut times) = (4 * DAY_MS, Vec::new());
        for hour in hours {
            times.push(monday_ms + hour * HOUR_MS);
            times = Vec::from_iter(retention.select(&times));
        }
        times.iter().map(|time_ms| (time_ms - monday_ms) / HOUR_MS).collect()
    }

    #[test]
    fn nightly_backups_leave_seven_days_and_four_weeks() {
        let hours = kept(Retention { daily: 7, weekly: 4 }, (0..60).map(|day| day * 24));
        let days = Vec::from_iter(hours.iter().map(|hour| hour / 24));
        assert_eq!(days, [35, 42, 49, 53, 54, 55, 56, 57, 58, 59]);
    }

    #[test]
    fn many_backups_of_one_day_displace_no_other_day() {
        assert_eq!(kept(Retention { daily: 2, weekly: 0 }, 0..70), [24, 48, 69]);
        assert_eq!(kept(Retention { daily: 0, weekly: 0 }, 0..70), [0; 0]);
    }
}
