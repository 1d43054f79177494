//! Why a request to a member fails. Between members, the error travels in `Answer::Refused`.

use std::io;

use dockless_meta::LedgerError;
use dockless_transport::Incompatible;

use crate::entry::FormatError;
use crate::message::Answer;
use crate::roster::Exclusion;

/// Why this node or another member did not carry out a request.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// Another member refused, with this message.
    #[error("{0}")]
    Refused(String),
    /// Another member refused because its disk is full, with this message.
    #[error("{0}")]
    DiskFull(String),
    /// The node at these addresses did not respond.
    #[error("{} does not answer: {source}", .addresses.join(", "))]
    NoResponse {
        /// The addresses of the node.
        addresses: Vec<String>,
        /// The error of the connection.
        source: io::Error,
    },
    /// A message violates the protocol.
    #[error("{0}")]
    Protocol(&'static str),
    /// A later attempt may succeed.
    #[error("{0}")]
    NotReady(&'static str),
    /// The request would break a rule of the membership.
    #[error("{0}")]
    NotAllowed(&'static str),
    /// The members cannot dial a joining node at these addresses.
    #[error("the members cannot reach the node at {}: open that port, or correct `cluster.advertise`", .0.join(", "))]
    JoinerUnreachable(Vec<String>),
    /// The named member is needed, but does not respond.
    #[error("{0} does not answer: start it, or remove it")]
    MemberDown(String),
    /// The named member cannot apply a record.
    #[error("this change needs a newer release on {0}: upgrade all members first")]
    Outdated(String),
    /// The releases of the two nodes do not work together.
    #[error(transparent)]
    Incompatible(#[from] Incompatible),
    /// The named member has later changes, so a recovery from a lost quorum should run there.
    #[error("{0} has later changes: run the command there")]
    LaterChanges(String),
    /// This many blobs could not be replicated to this node.
    #[error("{0} blobs are missing")]
    BlobsMissing(usize),
    /// Only this many of the remaining members have every blob, which is too few for a quorum.
    #[error("only {0} of the other nodes have all images: wait, or remove it anyway with --force")]
    TooFewReplicas(usize),
    /// The node to be removed is using this volume: it holds the volume's lease.
    #[error("the volume {0} is in use there: unmount it, or remove the node anyway with --force")]
    VolumeInUse(String),
    /// The node to be removed is still in the raft group of volumes.
    #[error("it cannot leave the raft group of volumes: {0}")]
    StillInVolumeGroup(#[source] Box<MemberError>),
    /// A member did not store the new secret.
    #[error("{member}: {source}; run the command again")]
    RotationInterrupted {
        /// The name of the member.
        member: String,
        source: Box<MemberError>,
    },
    /// This node is excluded from its cluster, for example because it was removed.
    #[error(transparent)]
    Excluded(#[from] Exclusion),
    /// The node that got the request is excluded from its cluster.
    #[error("the node that was asked says: {0}")]
    ReceiverExcluded(#[source] Exclusion),
    /// A message or log entry cannot be decoded.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The ledger (the registry's metadata) failed.
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    /// The registry failed.
    #[error(transparent)]
    Registry(#[from] dockless_registry::Error),
    /// The engine of volumes failed.
    #[error(transparent)]
    Volume(#[from] dockless_volume::Error),
    /// The disk or a connection failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The raft failed. Its error type differs for each call.
    #[error(transparent)]
    Raft(Box<dyn std::error::Error + Send + Sync>),
}

impl MemberError {
    pub(crate) const STARTING: Self = Self::NotReady("the node is starting");
    pub(crate) const STOPPING: Self = Self::NotReady("the node is stopping");
    pub(crate) const BEHIND: Self = Self::NotReady("this node is behind");

    pub(crate) fn raft(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Raft(Box::new(error))
    }

    /// Whether the disk of this node or of the other member is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        matches!(self, Self::DiskFull(_) | Self::Registry(dockless_registry::Error::DiskFull))
    }

    /// The error for a response other than the expected one.
    pub(crate) fn unexpected(answer: Answer) -> Self {
        match answer {
            Answer::Refused { why, is_disk_full } => {
                // A member of 0.4.0 says it only with these words, and searches our message for them.
                let is_disk_full =
                    is_disk_full.unwrap_or_else(|| why.contains("the disk of the registry is full"));
                if is_disk_full { Self::DiskFull(why) } else { Self::Refused(why) }
            }
            Answer::Unsupported => Self::Protocol("another node does not support the request: upgrade it"),
            _ => Self::Protocol("another node sent an unexpected response"),
        }
    }
}

impl From<MemberError> for Answer {
    fn from(error: MemberError) -> Self {
        Self::Refused { why: error.to_string(), is_disk_full: Some(error.is_disk_full()) }
    }
}

impl Answer {
    /// A refusal for another reason than a full disk.
    pub(crate) fn refused(why: &dyn std::fmt::Display) -> Self {
        Self::Refused { why: why.to_string(), is_disk_full: Some(false) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_full_disk_is_known_by_its_field_and_from_the_previous_release_by_its_words() {
        let is_full = |sent| MemberError::unexpected(serde_json::from_value(sent).unwrap()).is_disk_full();
        let words = "the disk of the registry is full";
        let sent = json!(Answer::from(MemberError::from(dockless_registry::Error::DiskFull)));
        assert!(sent["refused"]["why"].as_str().unwrap().contains(words));
        assert!(is_full(sent));
        assert!(is_full(json!({ "refused": { "why": "other words", "is_disk_full": true } })));
        assert!(!is_full(json!(Answer::refused(&words))));
        assert!(is_full(json!({ "refused": { "why": words } })));
        assert!(!is_full(json!({ "refused": { "why": "the node is starting" } })));
    }
}
