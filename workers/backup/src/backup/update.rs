//! Gives a backup a new state, in three steps: make room, copy the blobs, and let the state take effect.
//!
//! The node goes on meanwhile, so a collection or a purge may delete a blob of the snapshot before it is copied. The
//! first two steps are then repeated with a later snapshot. Such a *round* copies only what was pushed since the one
//! before, so it hardly loses a blob again. Until the last step, the backup has the state that it had.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dockless_meta::snapshot;
use dockless_runtime::disk::remove_durable;
use dockless_runtime::{Disk, OpenMode};
use dockless_store::{DataDirectory, blob_path};
use dockless_volume::backup as volumes;

use super::incomplete::Incomplete;
use super::{
    BlobList, Copied, HAS_BUCKET, Origin, Retention, UNFINISHED_EXTENSION, Unread, blob_files, blob_folders,
    names_in, snapshots_in, states,
};
use crate::restored::set_may_be_drill;

/// The most rounds of one backup. Only a node that deletes blobs as fast as it gets them needs more than two.
const ROUNDS_MAX: usize = 4;

/// The blobs of one snapshot, after they were copied to a backup.
pub struct Round {
    blobs: BlobList,
    copied: Copied,
    /// The digests of those that were left out.
    missed: BTreeSet<String>,
    /// Whether one of these was not left out by the round before.
    has_new_miss: bool,
    /// Counts from 1.
    number: usize,
}

impl Round {
    /// Whether a later snapshot may have fewer missing blobs.
    #[must_use]
    pub fn needs_another(&self) -> bool {
        self.has_new_miss && self.number < ROUNDS_MAX
    }
}

impl Origin {
    /// All steps in one round, with the retention that the backup has.
    pub fn back_up(
        &self,
        machine: &Arc<dyn Disk>,
        blobs: &BlobList,
        to: &DataDirectory,
        quick: bool,
        progress: impl Fn(u64) + Sync,
    ) -> io::Result<Copied> {
        self.make_room(machine, to, Retention::read(&**machine, to.path())?)?;
        let unread = if quick { Unread::All } else { Unread::None };
        let copied = self.copy_blobs(&**machine, blobs, to, unread, &progress)?;
        self.take_effect(machine, blobs, to, quick, copied)
    }

    /// Removes from the backup `to` what it would not keep beside this state, but never its newest state. Returns the
    /// blobs of this state.
    pub fn make_room(
        &self,
        machine: &Arc<dyn Disk>,
        to: &DataDirectory,
        retention: Retention,
    ) -> io::Result<BlobList> {
        let (disk, place) = (&**machine, to.path());
        let time_ms = self.time_ms().map_err(io::Error::other)?;
        let kept_states = states::give_up(disk, place, retention, time_ms)?;
        // After that, because a long list needs room too.
        let blobs = self.blobs(disk, place).map_err(io::Error::other)?;
        // Any blob may belong to a damaged snapshot. The last step replaces or reports that.
        if let Ok(kept) = kept_blobs(disk, place, &snapshots_of(disk, place)?, &kept_states) {
            remove_other_blobs(disk, to, &blobs, &kept)?;
        }
        let given_up = states::given_up(disk, place)?;
        // Not otherwise, because it also removes the chunks with which an interrupted backup continues.
        if !given_up.is_empty() {
            remove_other_chunks(machine, place, false, &kept_states)?;
        }
        states::forget(disk, &given_up)?;
        retention.write(disk, place)?;
        Ok(blobs)
    }

    /// Copies `blobs`, which are those of this state, to the backup `to`. Those that it has already are verified, unless
    /// `quick` is set or the round `before` has done that. `progress` gets the bytes that are done.
    pub fn copy_round(
        &self,
        disk: &dyn Disk,
        blobs: BlobList,
        to: &DataDirectory,
        (quick, before): (bool, Option<&Round>),
        progress: impl Fn(u64) + Sync,
    ) -> io::Result<Round> {
        let unread = match before {
            _ if quick => Unread::All,
            Some(before) => Unread::Listed(&before.blobs, &before.missed),
            None => Unread::None,
        };
        let mut copied = self.copy_blobs(disk, &blobs, to, unread, &progress)?;
        copied.copied_bytes += before.map_or(0, |before| before.copied.copied_bytes);
        let missed = BTreeSet::from_iter(copied.left_out.iter().map(|one| one.item.clone()));
        let has_new_miss = before.map_or(!missed.is_empty(), |before| !missed.is_subset(&before.missed));
        let number = before.map_or(1, |before| before.number + 1);
        Ok(Round { blobs, copied, missed, has_new_miss, number })
    }

    /// Makes this the newest state of the backup `to`, after its `round`.
    pub fn commit(
        &self,
        machine: &Arc<dyn Disk>,
        round: Round,
        to: &DataDirectory,
        quick: bool,
    ) -> io::Result<Copied> {
        self.take_effect(machine, &round.blobs, to, quick, round.copied)
    }

    fn take_effect(
        &self,
        machine: &Arc<dyn Disk>,
        blobs: &BlobList,
        to: &DataDirectory,
        quick: bool,
        copied: Copied,
    ) -> io::Result<Copied> {
        let (disk, place) = (&**machine, to.path());
        // A node can be started in a backup.
        set_may_be_drill(disk, place, true)?;
        let before = Incomplete::read(disk, place)?;
        let has_state = !snapshots_of(disk, place)?.is_empty();
        if has_state {
            states::keep_newest(disk, place)?;
        }
        let previous = before.previous.or_else(|| has_state.then(|| before.newest.clone()));
        // The volumes take effect during the copy, which may be interrupted afterwards.
        let newest = [&self.left_out[..], &copied.left_out[..], &before.newest[..]].concat();
        Incomplete { newest, previous: previous.clone() }.write(disk, place)?;
        let mut copied = self.copy_rest(machine, to, quick, copied)?;
        Incomplete { newest: copied.left_out.clone(), previous }.write(disk, place)?;
        let time_ms = self.time_ms().map_err(io::Error::other)?;
        let kept_states = states::apply_retention(disk, place, time_ms)?;
        copied.earlier_states = kept_states.len() as u64;
        self.remove_earlier(machine, blobs, to, copied.left_out.is_empty(), &kept_states)?;
        states::forget(disk, &states::given_up(disk, place)?)?;
        if copied.left_out.is_empty() {
            remove_durable(disk, &place.join(HAS_BUCKET))?;
        }
        Ok(copied)
    }

    /// Removes from a backup what neither this state nor the `kept_states` need. If this one is incomplete, the oldest
    /// snapshot stays, which is the last complete one.
    fn remove_earlier(
        &self,
        machine: &Arc<dyn Disk>,
        blobs: &BlobList,
        to: &DataDirectory,
        is_complete: bool,
        kept_states: &[PathBuf],
    ) -> io::Result<()> {
        let (disk, place) = (&**machine, to.path());
        remove_other_chunks(machine, place, is_complete, kept_states)?;
        let mut earlier = snapshots_of(disk, place)?;
        earlier.retain(|path| *path != snapshot::path_of(&snapshots_in(place), self.index));
        let (staying, replaced) = earlier.split_at(usize::from(!is_complete && !earlier.is_empty()));
        for path in replaced {
            remove_durable(disk, path)?;
        }
        remove_other_blobs(disk, to, blobs, &kept_blobs(disk, place, staying, kept_states)?)?;
        // A restored node must not return to a swarm that it has left.
        let entries = match disk.list(&to.swarm()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries?,
        };
        for entry in entries.into_iter().filter(|entry| !entry.is_dir) {
            let original = disk.stat(&self.data.join("swarm").join(&entry.name));
            if original.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
                remove_durable(disk, &to.swarm().join(&entry.name))?;
            }
        }
        Ok(())
    }
}

/// The snapshots in the directory of a backup or of an earlier state, the oldest first.
fn snapshots_of(disk: &dyn Disk, state: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = snapshots_in(state);
    let indexes = snapshot::list(disk, &directory).map_err(io::Error::other)?;
    Ok(indexes.into_iter().map(|index| snapshot::path_of(&directory, index)).collect())
}

/// The blobs of some `snapshots` and earlier `states` of a backup.
fn kept_blobs(
    disk: &dyn Disk,
    backup: &Path,
    snapshots: &[PathBuf],
    states: &[PathBuf],
) -> io::Result<BlobList> {
    let mut kept = BlobList::default();
    for path in snapshots {
        kept.add(disk, disk.open(path, OpenMode::Read)?, path, backup)?;
    }
    for state in states {
        for path in snapshots_of(disk, state)? {
            kept.add(disk, disk.open(&path, OpenMode::Read)?, &path, backup).map_err(|error| {
                io::Error::other(format!("{error}; to give up that state, remove `{}`", state.display()))
            })?;
        }
    }
    Ok(kept)
}

/// Removes the blobs that are in neither list, and the parts that an interrupted backup has written.
fn remove_other_blobs(
    disk: &dyn Disk,
    to: &DataDirectory,
    new: &BlobList,
    kept: &BlobList,
) -> io::Result<()> {
    let (store, mut new, mut kept) = (to.store(), new.sorted(), kept.sorted());
    for digest in blob_files(disk, &store)? {
        let digest = digest?;
        if !new.advance_to(&digest)? && !kept.advance_to(&digest)? {
            disk.remove(&blob_path(&store, &digest))?;
        }
    }
    for (_, folder) in blob_folders(disk, &store)? {
        for path in names_in(disk, &folder)?.into_iter().map(|name| folder.join(name)) {
            if path.extension().is_some_and(|extension| extension == UNFINISHED_EXTENSION) {
                disk.remove(&path)?;
            }
        }
    }
    Ok(())
}

/// See [`volumes::remove_earlier`].
fn remove_other_chunks(
    disk: &Arc<dyn Disk>,
    backup: &Path,
    is_complete: bool,
    kept_states: &[PathBuf],
) -> io::Result<()> {
    let catalogs = Vec::from_iter(kept_states.iter().map(|state| state.join(dockless_volume::DIRECTORY)));
    volumes::remove_earlier(disk, &backup.join(dockless_volume::DIRECTORY), is_complete, &catalogs)
        .map_err(io::Error::other)
}
