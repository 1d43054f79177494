//! The state of the raft group of volumes on this member. `volumes.rs` runs the group.

mod machine;

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use dockless_volume::{Engine, Outcome};
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::{OnceCell, watch};

pub(crate) use self::machine::VolumeMachine;
pub use self::machine::saved_volumes;
use crate::entry::{Members, Types};
use crate::log::RaftLog;
use crate::machine::Tickets;
use crate::rollback::ElectionFloor;

/// The directory of the group in that of the cluster.
pub(crate) const DIRECTORY: &str = "volumes";

/// The part of a member that serves volumes.
pub(crate) struct MemberVolumes {
    pub(crate) directory: PathBuf,
    pub(crate) attached: OnceLock<Arc<Engine>>,
    pub(crate) group: OnceCell<Group>,
    pub(crate) election_floor: Arc<ElectionFloor>,
}

/// This node in the raft group of volumes.
pub(crate) struct Group {
    pub(crate) raft: openraft::Raft<Types, VolumeMachine>,
    pub(crate) log: RaftLog,
    pub(crate) tickets: Arc<Tickets<Outcome>>,
    /// The number of the last applied entry.
    pub(crate) applied: watch::Receiver<u64>,
    /// The number of the last entry that the engine has, or is being given.
    pub(crate) begun: Arc<AtomicU64>,
    /// Held by the leader while it changes the members.
    pub(crate) changing_members: tokio::sync::Mutex<()>,
}

impl MemberVolumes {
    pub(crate) fn new(directory: PathBuf) -> Self {
        let election_floor = Arc::new(ElectionFloor::unknown());
        Self { directory, attached: OnceLock::new(), group: OnceCell::new(), election_floor }
    }

    pub(crate) fn engine(&self) -> Option<&Arc<Engine>> {
        self.attached.get()
    }

    /// The number of the last applied entry; 0 without a group.
    pub(crate) fn applied(&self) -> u64 {
        self.group.get().map_or(0, |group| *group.applied.borrow())
    }

    /// The number of the last entry in the log; 0 without a group.
    pub(crate) fn last(&self) -> u64 {
        self.group.get().and_then(|group| group.log.last()).map_or(0, |last| last.index)
    }
}

impl Group {
    pub(crate) fn members(&self) -> Members {
        self.raft.metrics().borrow_watched().membership_config.membership().into()
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().current_leader
    }

    /// The last entry that each other node has confirmed to this leader.
    pub(crate) fn replicated(&self) -> Vec<(u64, u64)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.replication.iter().flatten().filter_map(|(id, at)| Some((*id, at.as_ref()?.index))).collect()
    }
}
