//! This member's state in the raft group that orders the changes of volumes. `volumes.rs` runs the group.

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

/// The name of the group's subdirectory in the cluster's directory.
pub(crate) const DIRECTORY: &str = "volumes";

/// The part of a member that serves volumes.
pub(crate) struct MemberVolumes {
    pub(crate) directory: PathBuf,
    /// The engine, which applies the commands to the volumes. It is set while the node starts.
    pub(crate) attached: OnceLock<Arc<Engine>>,
    /// Empty until the group's raft has started on this node.
    pub(crate) group: OnceCell<Group>,
    /// The last entry that a running member has applied. This node votes for no candidate with a shorter log.
    pub(crate) election_floor: Arc<ElectionFloor>,
}

/// The running raft of volumes on this node.
pub(crate) struct Group {
    pub(crate) raft: openraft::Raft<Types, VolumeMachine>,
    pub(crate) log: RaftLog,
    /// The proposed commands whose callers wait for the outcome.
    pub(crate) tickets: Arc<Tickets<Outcome>>,
    /// The number of the last applied entry.
    pub(crate) applied: watch::Receiver<u64>,
    /// The number of the last entry that the engine has begun to apply.
    pub(crate) begun: Arc<AtomicU64>,
    /// The leader holds this lock while it changes the members.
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

    /// On the leader: the id of each other node, with the number of the last entry that the node has confirmed.
    pub(crate) fn replicated(&self) -> Vec<(u64, u64)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.replication.iter().flatten().filter_map(|(id, at)| Some((*id, at.as_ref()?.index))).collect()
    }
}
