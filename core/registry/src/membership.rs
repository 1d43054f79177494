//! What the registry needs to know about the node's place in a cluster.

use std::sync::{Arc, Weak};

use dockless_meta::LedgerError;

use crate::error::Error;
use crate::inner::Inner;
use crate::registry::Registry;

/// A node's place in a cluster.
pub trait Membership: Send + Sync {
    /// Whether all members are known to have this node's retention rules and immutable tags.
    fn shares_retention(&self) -> bool;

    /// Whether the cluster is known to go on without this node: it has not joined yet, is behind, or was removed.
    fn is_left_behind(&self) -> bool;
}

impl Registry {
    /// Connects the registry with its cluster. A second call has no effect.
    pub fn set_membership(&self, membership: Weak<dyn Membership>) {
        let _ = self.inner.membership.set(membership);
    }

    /// Whether a load balancer should send pulls here, even if the node takes no changes.
    pub fn serves_pulls(&self) -> bool {
        self.inner.ledger.view().is_ok()
            && !self.inner.membership().is_some_and(|membership| membership.is_left_behind())
    }
}

impl Inner {
    fn membership(&self) -> Option<Arc<dyn Membership>> {
        self.membership.get()?.upgrade()
    }

    /// Refuses on a cluster member whose ledger may lack acknowledged changes.
    pub(crate) fn follows_cluster(&self) -> Result<(), Error> {
        match self.ledger.is_replicated().then(|| self.ledger.check()) {
            None | Some(Ok(()) | Err(LedgerError::Full)) => Ok(()),
            Some(Err(error)) => Err(error.into()),
        }
    }

    /// Whether this node's retention rules may be applied.
    pub(crate) fn members_share_retention(&self) -> bool {
        self.membership().is_none_or(|membership| membership.shares_retention())
    }
}
