//! Errors of replication.

use dockless_meta::LedgerError;
use dockless_oci::Digest;
use dockless_registry::Error;

use crate::client::PeerError;

/// Why a member has not confirmed a replica.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicationError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Registry(#[from] Error),
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    #[error("it is a cache node, or may not read the repository")]
    NotEligible,
    #[error("its release cannot store a part of a spread repository: upgrade it")]
    PartsUnsupported,
    #[error("it stores only a part of the repository, which is spread")]
    Spread,
    #[error("this node mirrors the repository, so it stores no replica of pushed images")]
    Mirrored,
    #[error("a change has a timestamp in the future: check the clocks")]
    FutureChange,
    #[error("it has not confirmed {0}")]
    Unconfirmed(Digest),
    /// The problem in its receipt.
    #[error("{0}")]
    Reported(String),
}

impl ReplicationError {
    /// Whether the member takes no replica of the repository, however long it is tried.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::NotEligible
                | Self::PartsUnsupported
                | Self::Peer(PeerError::Status(http::StatusCode::FORBIDDEN))
        )
    }
}

/// Why a node that leaves its swarm has not handed over its replicas.
#[derive(Debug, thiserror::Error)]
pub enum HandOverError {
    /// The ledger cannot be read.
    #[error(transparent)]
    Registry(#[from] Error),
    /// The accounts may have changes that only this node has.
    #[error("no other storage member has confirmed the accounts and settings of this node")]
    Accounts,
    /// Some repositories exist only on this node.
    #[error(
        "{count} repositories have no confirmed replica on another member, for instance {} ({problem})",
        .examples.join(", ")
    )]
    Unconfirmed {
        /// Their number.
        count: usize,
        /// The names of the first ones.
        examples: Vec<String>,
        /// Why replicating the first one failed.
        problem: String,
    },
}
