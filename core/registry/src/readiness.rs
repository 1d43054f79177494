//! Readiness: whether a node can serve all requests.
//!
//! The *ledger* is the node's metadata database, which holds repositories, tags and manifests. The members of a cluster
//! replicate it.

use std::sync::Weak;

use dockless_local::{Error, Membership, QuotaUse};
use dockless_meta::LedgerError;
use dockless_runtime::{Impact, Problem, ProblemKind};

use crate::registry::Registry;

/// The problem of a node that is stopping.
pub const STOPPING: ProblemKind = ProblemKind {
    code: "stopping",
    impact: Impact::Pulls,
    summary: None,
    effect: "it soon accepts no requests",
    remedy: "use another node",
};

/// The ledger accepts no changes, for example because the cluster has no quorum.
const NO_CHANGES: ProblemKind = ProblemKind {
    code: "ledger",
    impact: Impact::Changes,
    summary: None,
    effect: "pushes and other changes are refused, and pulls continue",
    remedy: "start the members that `dockless cluster status` shows as away; if they are gone for good, run \
             `dockless cluster recover`",
};

/// The ledger cannot be read, or the cluster continues without this node.
const LEFT_BEHIND: ProblemKind = ProblemKind {
    impact: Impact::Pulls,
    effect: "images that this node does not know get 503",
    remedy: "see `dockless cluster status`",
    ..NO_CHANGES
};

/// The ledger has failed or is damaged.
const FAILED: ProblemKind = ProblemKind {
    impact: Impact::Restart,
    effect: "all changes are refused",
    remedy: "check the disk and restart the node; if that does not help, run `dockless fsck`",
    ..NO_CHANGES
};

/// The free space of the disk is below the reserve, or cannot be read.
const FULL_DISK: ProblemKind = ProblemKind {
    code: "disk",
    remedy: "free space: `dockless du` shows what takes it, and `dockless gc --now` removes what was deleted",
    ..NO_CHANGES
};

/// The ledger has no disk space for further changes.
const NO_ROOM: ProblemKind = ProblemKind { code: "ledger", ..FULL_DISK };

/// The disk of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that are free.
    pub free: u64,
    /// The number of bytes that pushes must leave free.
    pub reserve: u64,
}

impl Registry {
    /// The free space of the disk; `None` if it is unknown, or if the registry is in memory.
    pub fn disk(&self) -> Option<DiskSpace> {
        let budget = &self.local.runtime.budget;
        Some(DiskSpace { free: budget.free_bytes()?.ok()?, reserve: budget.reserve() })
    }

    /// The usage of all quotas. Reads every repository that has a quota.
    pub fn quotas(&self) -> Result<Vec<QuotaUse>, Error> {
        self.upkeep.quotas.uses()
    }

    /// The usage of the given quotas, which need not be in force.
    pub fn use_of_quotas(&self, quotas: &[dockless_local::Quota]) -> Result<Vec<QuotaUse>, Error> {
        self.upkeep.quotas.uses_of(quotas)
    }

    /// Why the registry is not ready; empty if it is. Reads the free space of the disk, so do not call it for every
    /// request. A registry with the setting `read_only` counts as ready.
    pub fn readiness(&self) -> Vec<Problem> {
        let stopping =
            self.local.stopping().is_requested().then(|| STOPPING.with("the registry is stopping"));
        stopping.into_iter().chain(self.ledger_problem()).chain(self.disk_problem()).collect()
    }

    /// The message of a problem that only a restart of the node can solve, if there is such a problem.
    pub fn failure(&self) -> Option<String> {
        self.ledger_problem()
            .filter(|problem| problem.kind.impact == Impact::Restart)
            .map(|problem| problem.message)
    }

    fn ledger_problem(&self) -> Option<Problem> {
        let ledger = &self.local.ledger;
        if let Err(error @ (LedgerError::Failed(_) | LedgerError::Damaged(_))) = ledger.check() {
            return Some(FAILED.with(error));
        }
        let error = ledger.check().and_then(|()| ledger.view().map(drop)).err()?;
        Some(match error {
            _ if !self.serves_pulls() => LEFT_BEHIND.with(error),
            LedgerError::Full => NO_ROOM.with(error),
            // Report nothing if the disk hangs, because that is reported as a separate problem.
            _ if self.local.runtime.disk_watch.check().is_err() => return None,
            _ => NO_CHANGES.with(error),
        })
    }

    fn disk_problem(&self) -> Option<Problem> {
        let directory = self.local.settings.data_directory.as_ref()?;
        let budget = &self.local.runtime.budget;
        let limit = budget.reserve();
        let message = match budget.free_bytes()? {
            Ok(free) if free >= limit => return None,
            Ok(0) => format!("the disk of {} has 0 bytes free, or no inodes", directory.display()),
            Ok(free) => {
                format!("the disk of {} has {free} bytes free, less than {limit}", directory.display())
            }
            Err(error) => format!("reading the free space of {} failed: {error}", directory.display()),
        };
        Some(FULL_DISK.with(message))
    }

    /// Connects the registry with its cluster. A second call has no effect.
    pub fn set_membership(&self, membership: Weak<dyn Membership>) {
        self.local.set_membership(membership);
    }

    /// Whether the node is in a cluster.
    pub fn is_in_cluster(&self) -> bool {
        self.local.membership().is_some_and(|membership| membership.is_member())
    }

    /// The name of this node in its cluster.
    pub fn member_name(&self) -> Option<String> {
        self.local.membership()?.name()
    }

    /// Whether a load balancer should send pulls here, even if the node takes no changes.
    fn serves_pulls(&self) -> bool {
        self.local.ledger.view().is_ok()
            && !self.local.membership().is_some_and(|membership| membership.is_left_behind())
    }
}
