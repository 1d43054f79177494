//! Readiness: whether a node can serve all requests.

use std::sync::Weak;

use dockless_meta::LedgerError;

use crate::error::Error;
use crate::local::Membership;
use crate::quota::QuotaUse;
use crate::registry::Registry;

/// Why the registry is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// A word for programs: `stopping`, `ledger`, `disk`.
    pub code: &'static str,
    /// A sentence for people.
    pub message: String,
}

/// The disk of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that are free.
    pub free: u64,
    /// The part of them that pushes must leave free.
    pub reserve: u64,
}

impl Registry {
    /// The free space of the disk; `None` if it is unknown, or if the registry is in memory.
    pub fn disk(&self) -> Option<DiskSpace> {
        let budget = &self.local.runtime.budget;
        Some(DiskSpace { free: budget.free_bytes()?.ok()?, reserve: budget.reserve() })
    }

    /// The usage of all quotas. Reads every repository that has one.
    pub fn quotas(&self) -> Result<Vec<QuotaUse>, Error> {
        self.quotas.uses()
    }

    /// Why the registry is not ready; empty if it is. Reads the free space of the disk, so do not call it for every
    /// request. A registry with the setting `read_only` counts as ready.
    pub fn readiness(&self) -> Vec<Reason> {
        let mut reasons = Vec::new();
        if self.local.stopping().is_requested() {
            reasons.push(Reason { code: "stopping", message: "the registry is stopping".to_owned() });
        }
        if let Err(error) = self.local.ledger.check().and_then(|()| self.local.ledger.view().map(drop)) {
            reasons.push(Reason { code: "ledger", message: error.to_string() });
        }
        reasons.extend(self.disk_reason());
        reasons
    }

    /// A problem that only a restart of the node can solve.
    pub fn failure(&self) -> Option<String> {
        match self.local.ledger.check() {
            Err(error @ (LedgerError::Failed(_) | LedgerError::Damaged(_))) => Some(error.to_string()),
            _ => None,
        }
    }

    fn disk_reason(&self) -> Option<Reason> {
        let (directory, budget) = (self.local.settings.data_directory.as_ref()?, &self.local.runtime.budget);
        let limit = budget.reserve();
        let message = match budget.free_bytes()? {
            Ok(free) if free >= limit => return None,
            Ok(free) => {
                format!("the disk of {} has {free} bytes free, less than {limit}", directory.display())
            }
            Err(error) => format!("reading the free space of {} failed: {error}", directory.display()),
        };
        Some(Reason { code: "disk", message })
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

    /// When an open upload on this node last received bytes, in milliseconds since 1970; `None` without open uploads.
    pub async fn last_upload_ms(&self) -> Result<Option<u64>, Error> {
        let uploads = self.local.blobs.uploads().await?;
        Ok(uploads.iter().map(|upload| upload.touched_ms.max(upload.begun_ms)).max())
    }

    /// Whether a load balancer should send pulls here, even if the node takes no changes.
    pub fn serves_pulls(&self) -> bool {
        self.local.ledger.view().is_ok()
            && !self.local.membership().is_some_and(|membership| membership.is_left_behind())
    }
}
