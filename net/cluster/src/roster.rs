//! The roster: what a member has learned outside the raft log and must still know after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use dockless_runtime::{Runtime, StateFile};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use crate::entry::{from_json, to_json};
use crate::profile::Profile;

const FILE: &str = "roster.json";

/// The size limit of the file: enough for dozens of members with thousands of retention or tag rules each.
const FILE_BYTES_MAX: usize = 16 << 20;

/// Why a node is excluded from its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Exclusion {
    #[error(
        "this node was removed from its cluster: start it without `cluster.token` and `cluster.founders` to use it \
         alone, or with an empty data directory to join again"
    )]
    Removed,
    #[error(
        "the cluster was recovered without this node: export the images that only it has, then join again with an \
         empty data directory"
    )]
    Superseded,
    #[error(
        "this node has changes that the other members have lost: export the images that only it has, then join again \
         with an empty data directory"
    )]
    Diverged,
    /// The only exclusion that ends by itself, so it is not stored.
    #[error(
        "another running node has a copy of this data directory: stop one of them, and let it join with an empty data \
         directory"
    )]
    Duplicate,
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Roster {
    /// Whether this node has ever applied a membership that contains it.
    pub(crate) admitted: bool,
    /// Whether this node has joined and not yet copied all files of the cluster.
    pub(crate) is_filling: bool,
    pub(crate) exclusion: Option<Exclusion>,
    /// The release and settings that each other member last announced, by member id. A profile stays in force while its
    /// member is unreachable.
    pub(crate) profiles: BTreeMap<u64, Profile>,
    /// The newest version of the log's record format that all members have understood at some time. The log may contain
    /// records of this version.
    pub(crate) records_in_use: u8,
    /// The ids of the members that were dropped when this node recovered the cluster from a lost quorum.
    pub(crate) superseded: BTreeSet<u64>,
}

/// A roster and its file.
pub(crate) struct RosterFile {
    runtime: Runtime,
    file: StateFile<Roster>,
    pub(crate) current: watch::Sender<Roster>,
    /// The roster as it is in the file.
    saved: Mutex<Roster>,
}

impl RosterFile {
    pub(crate) async fn open(runtime: &Runtime, directory: &Path) -> io::Result<Self> {
        let file = StateFile::with_format(
            directory.join(FILE),
            FILE_BYTES_MAX,
            |roster: &Roster| Ok(to_json(roster)),
            |bytes| Ok(from_json(bytes, "roster")?),
        );
        let roster = file.load_async(runtime).await?.unwrap_or_default();
        let current = watch::Sender::new(roster.clone());
        Ok(Self { runtime: runtime.clone(), file, current, saved: Mutex::new(roster) })
    }

    pub(crate) fn get(&self) -> watch::Ref<'_, Roster> {
        self.current.borrow()
    }

    /// Changes the roster in memory; [`RosterFile::save`] makes that durable.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Roster)) {
        self.current.send_modify(change);
    }

    /// Writes the file if the roster has changed.
    pub(crate) async fn save(&self) -> io::Result<()> {
        let mut saved = self.saved.lock().await;
        let roster = self.get().clone();
        if roster != *saved {
            self.file.save_async(&self.runtime, &roster).await?;
            *saved = roster;
        }
        Ok(())
    }
}
