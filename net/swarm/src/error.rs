//! Errors of replication, of joining and leaving a swarm, and of merging accounts.
//!
//! The *ledger* is a node's metadata store. A *spread* repository is so large that its blobs are divided among several
//! members.

use std::io;

use dockless_meta::LedgerError;
use dockless_oci::Digest;
use dockless_peers::PeerError;
use dockless_registry::Error;
use dockless_transport::{StartError, TokenError};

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
    #[error("it stores only a part of the repository, which is spread")]
    Spread,
    #[error("this node mirrors the repository, so it stores no replica of pushed images")]
    Mirrored,
    #[error("a change has a timestamp in the future: check the clocks")]
    FutureChange,
    #[error("it has not confirmed {0}")]
    Unconfirmed(Digest),
    /// The problem that the member reported in its response.
    #[error("{0}")]
    Reported(String),
}

impl ReplicationError {
    /// Whether the member refuses to store a replica of the repository, so that retrying does not help.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::NotEligible | Self::Peer(PeerError::Status(http::StatusCode::FORBIDDEN)))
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
        /// The number of these repositories.
        count: usize,
        /// The names of the first few repositories.
        examples: Vec<String>,
        /// Why replicating the first one failed.
        problem: String,
    },
}

/// Why a node cannot join or leave a swarm.
#[derive(Debug, thiserror::Error)]
pub enum SwarmError {
    /// The node is in a swarm already.
    #[error("this node is already in a swarm: `dockless swarm leave` first")]
    Joined,
    /// The node is not in a swarm.
    #[error(
        "this node is in no swarm: create one with `dockless swarm create`, or join one with `dockless join TOKEN`"
    )]
    Alone,
    /// The token is invalid.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The node cannot listen for other nodes, or failed to start for another reason.
    #[error("{0}{fix}", fix = fix_of(.0))]
    Start(#[from] StartError),
    /// The node's state files cannot be read or written.
    #[error("cannot read or write the files of the swarm: {0}")]
    State(#[from] io::Error),
    /// A rotation of the secret has not begun.
    #[error(
        "the secret was not replaced, because this node cannot write its files ({0}): repair that, or run the command \
         on another member"
    )]
    NotRotated(#[source] io::Error),
    /// A rotation has failed after the new secret was sent.
    #[error(
        "the other members were sent a new secret, but this node has not switched to it ({0}): it keeps trying, and \
         `dockless swarm token` on another member prints the new token"
    )]
    NotSwitched(#[source] Box<SwarmError>),
    /// The ledger failed.
    #[error("{0}")]
    Registry(#[from] Error),
    /// No member has this name.
    #[error(
        "no member is called `{0}`: use a name or all eight digits of an id that `dockless swarm status` shows"
    )]
    NoSuchMember(String),
    /// The member to forget is connected.
    #[error(
        "`{0}` is connected: run `dockless swarm leave` there, or shut it out with `dockless swarm rotate --without`"
    )]
    Connected(String),
    /// Several members have this name.
    #[error("several members match `{0}`: use an id that `dockless swarm status` shows")]
    Ambiguous(String),
    /// Other members do not have everything that this node has.
    #[error("{0}: wait, or leave anyway with --force")]
    NotHandedOver(#[from] HandOverError),
    /// The node has a volume, which no other member gets.
    #[error(
        "only this machine has the volume {0}: clone a snapshot of it on another member and remove it here, or leave \
         with --force and keep this disk"
    )]
    KeepsVolume(String),
    /// The node has a repository that it does not share.
    #[error(
        "only this machine has {0}, which it does not share (`swarm.share`, `swarm.private`): share or remove it, or \
         leave with --force and keep this disk"
    )]
    KeepsRepository(dockless_oci::RepositoryName),
    /// The shared accounts cannot be read or changed.
    #[error(transparent)]
    Accounts(#[from] LedgerError),
    /// Accounts cannot be merged.
    #[error(transparent)]
    Merge(#[from] MergeError),
}

/// A hint on how to fix the error, to append to its message; empty if there is none.
fn fix_of(error: &StartError) -> &'static str {
    if matches!(error, StartError::Listen { .. }) { "; `swarm.listen` names another address" } else { "" }
}

/// Why accounts were not merged.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    /// The node is an agent, a kind of node that has no accounts of its own.
    #[error("agents have no accounts of their own, so a swarm of agents shares none")]
    Agent,
    /// No member with the shared accounts answers, so the conflicts cannot be determined.
    #[error(
        "no member with the shared accounts answers ({0}): connect one, or `dockless swarm forget` those that are lost"
    )]
    Unreachable(String),
    /// The accounts of a node cannot be read.
    #[error("the accounts of {0} cannot be merged: {1}")]
    Unreadable(String, #[source] dockless_registry::access::RowError),
    /// The merge plan has changed since the user confirmed it.
    #[error(
        "members, accounts or conflicts have changed since they were shown, so nothing was merged: run the command again"
    )]
    Outdated,
    /// There is no conflict to resolve for this account name.
    #[error("no account has lost the name `{0}`: `dockless swarm status` lists the conflicts")]
    NoConflict(String),
}
