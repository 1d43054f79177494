//! The earlier states of a backup, so that the backup after a mistake does not replace the last good one.
//!
//! The backup's own directory has the newest state. Before that is replaced, its snapshot, its keys and its catalog of
//! volumes are copied to `states/TIME`. Blobs and chunks are stored once, and stay while a state needs them.

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use dockless_meta::snapshot::{self, SnapshotError};
use dockless_registry::REGISTRY_ID_FILE;
use dockless_runtime::Disk;
use dockless_runtime::disk::{create_dir_durable, remove_tree, rename_durable};
use dockless_volume::backup as volumes;
use serde::Serialize;

use super::incomplete::Incomplete;
use super::retention::{Retention, is_misdated};
use super::{Copied, HAS_BUCKET, LeftOut, Origin, names_in, snapshots_in, unreadable};
use crate::error::Error;

const DIRECTORY: &str = "states";

/// The name of a state while it is written.
const UNFINISHED: &str = "states/unfinished";

/// The extension of a state that was given up, until its blobs and chunks are removed.
const GIVEN_UP: &str = "removed";

/// A state of a backup.
#[derive(Clone, Debug, Serialize)]
pub struct State {
    /// When its backup began, in milliseconds since 1970.
    pub time_ms: u64,
    /// Whether that backup has left nothing out.
    pub complete: bool,
    /// Whether an earlier release has left its blobs in the bucket.
    pub needs_bucket: bool,
    /// Whether its time does not fit between those of the states before and after it.
    pub misdated: bool,
    #[serde(skip)]
    pub(super) is_newest: bool,
    /// The directory with its snapshot.
    #[serde(skip)]
    directory: PathBuf,
}

impl State {
    /// The states of a backup, in the order in which they were made.
    pub fn all(disk: &dyn Disk, backup: &Path) -> Result<Vec<Self>, Error> {
        let newest = Origin::of_backup(disk, backup, false)?;
        let mut places = earlier(disk, backup).map_err(unreadable)?;
        // If its snapshot is damaged, the earlier states are needed all the more.
        let newest_ms = newest.time_ms().ok();
        add_newest(&mut places, backup, newest_ms);
        let times = Vec::from_iter(places.iter().map(|(time_ms, _)| *time_ms));
        let mut states = Vec::new();
        for (at, (time_ms, directory)) in places.into_iter().enumerate() {
            states.push(Self {
                time_ms,
                complete: Incomplete::read(disk, &directory).map_err(unreadable)?.newest.is_empty(),
                needs_bucket: disk.stat(&directory.join(HAS_BUCKET)).is_ok(),
                misdated: is_misdated(&times, at),
                is_newest: newest_ms == Some(time_ms),
                directory,
            });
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

/// The time and the directory of a state.
type Place = (u64, PathBuf);

/// The earlier states, in the order of their ledgers. Unlike a clock, a ledger never goes back within one backup.
fn earlier(disk: &dyn Disk, backup: &Path) -> io::Result<Vec<Place>> {
    let mut states = Vec::new();
    for name in names_in(disk, &backup.join(DIRECTORY))? {
        let Ok(time_ms) = name.parse::<u64>() else { continue };
        let directory = backup.join(DIRECTORY).join(name);
        let index = snapshot::list(disk, &snapshots_in(&directory)).map_err(io::Error::other)?.pop();
        states.push((index, (time_ms, directory)));
    }
    states.sort();
    Ok(states.into_iter().map(|(_, place)| place).collect())
}

/// Adds the newest state to the earlier ones. After an interrupted backup they have its copy, which is the intact one.
fn add_newest(places: &mut Vec<Place>, backup: &Path, newest_ms: Option<u64>) {
    let Some(newest_ms) = newest_ms else { return };
    let copy = places.iter().position(|(time_ms, _)| *time_ms == newest_ms).map(|at| places.remove(at));
    places.push(copy.unwrap_or_else(|| (newest_ms, backup.to_owned())));
}

/// The newest state of a backup with its time; `None` if there is none, or its snapshot is damaged.
fn sound_newest(disk: &dyn Disk, backup: &Path) -> io::Result<Option<(Origin, u64)>> {
    if snapshot::list(disk, &snapshots_in(backup)).map_err(io::Error::other)?.is_empty() {
        return Ok(None);
    }
    let origin = Origin::of_backup(disk, backup, false).map_err(io::Error::other)?;
    match origin.read_lines(&mut |_| Ok(ControlFlow::Continue(()))) {
        Err(SnapshotError::Damaged { .. }) => return Ok(None),
        verified => verified.map_err(io::Error::other)?,
    }
    let time_ms = origin.time_ms().map_err(io::Error::other)?;
    Ok(Some((origin, time_ms)))
}

/// Copies the newest state of a backup to the earlier ones, unless an interrupted backup has done that.
pub(super) fn keep_newest(disk: &dyn Disk, backup: &Path) -> io::Result<()> {
    // A damaged one cannot be restored, and must not keep the next backup from replacing it.
    let Some((origin, time_ms)) = sound_newest(disk, backup)? else { return Ok(()) };
    if earlier(disk, backup)?.iter().any(|(kept_ms, _)| *kept_ms == time_ms) {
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

/// Gives up the earlier states that would not stay beside a new one, before that is written. Returns the directories of
/// the others.
pub(super) fn give_up(
    disk: &dyn Disk,
    backup: &Path,
    retention: Retention,
    new_ms: u64,
) -> io::Result<Vec<PathBuf>> {
    let mut places = earlier(disk, backup)?;
    let Some((_, newest_ms)) = sound_newest(disk, backup)? else {
        // They are all that can be restored.
        return Ok(places.into_iter().map(|(_, directory)| directory).collect());
    };
    add_newest(&mut places, backup, Some(newest_ms));
    let mut kept = retention.select(&Vec::from_iter(places.iter().map(|(time_ms, _)| *time_ms)), new_ms);
    kept.insert(places.len() - 1);
    places.retain(|(_, directory)| directory != backup);
    keep_only(disk, backup, places, |at| kept.contains(&at))
}

/// Gives up the earlier states that do not stay beside the newest one, and returns the directories of the others.
pub(super) fn apply_retention(disk: &dyn Disk, backup: &Path, newest_ms: u64) -> io::Result<Vec<PathBuf>> {
    let places = earlier(disk, backup)?;
    let times = Vec::from_iter(places.iter().map(|(time_ms, _)| *time_ms));
    let kept = Retention::read(disk, backup)?.select(&times, newest_ms);
    keep_only(disk, backup, places, |at| kept.contains(&at))
}

/// Creates no file, because the disk may be full.
fn keep_only(
    disk: &dyn Disk,
    backup: &Path,
    places: Vec<Place>,
    stays: impl Fn(usize) -> bool,
) -> io::Result<Vec<PathBuf>> {
    remove_tree(disk, &backup.join(UNFINISHED))?;
    let mut directories = Vec::new();
    for (at, (_, directory)) in places.into_iter().enumerate() {
        if stays(at) {
            directories.push(directory);
        } else {
            let given_up = directory.with_extension(GIVEN_UP);
            remove_tree(disk, &given_up)?;
            rename_durable(disk, &directory, &given_up)?;
            remove_tree(disk, &snapshots_in(&given_up))?;
        }
    }
    Ok(directories)
}

/// The directories of the states that were given up, and whose blobs and chunks may still be there.
pub(super) fn given_up(disk: &dyn Disk, backup: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = backup.join(DIRECTORY);
    let paths = names_in(disk, &directory)?.into_iter().map(|name| directory.join(name));
    Ok(paths.filter(|path| path.extension().is_some_and(|extension| extension == GIVEN_UP)).collect())
}

/// Removes those directories.
pub(super) fn forget(disk: &dyn Disk, given_up: &[PathBuf]) -> io::Result<()> {
    given_up.iter().try_for_each(|directory| remove_tree(disk, directory))
}
