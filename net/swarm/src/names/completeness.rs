//! Decides whether a lookup has found all names (tags and digests) of a repository.
//!
//! The list is complete if one replica holder (a member chosen to store the repository) has contributed. So no list is
//! refused while fewer than `swarm.copies` members are lost.

use std::collections::BTreeSet;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_registry::{Freshness, NamesError};

use super::{NameLookup, NameResolver};

impl NameResolver {
    /// Fails if the list from a lookup may be incomplete. The `failed` members have not sent their part of it.
    pub(super) fn completeness(
        &self,
        repository: &RepositoryName,
        lookup: &NameLookup,
        failed: &BTreeSet<NodeId>,
    ) -> Result<Freshness, NamesError> {
        let NameLookup { coverage, found, .. } = lookup;
        if self.peers.is_only_member() {
            return Ok(Freshness::Current);
        }
        let has_replica = self.locator.has_replica(repository);
        // No other member has answered.
        if !self.is_answered(coverage) {
            let is_cut_off = has_replica && found.answered.is_empty();
            return if is_cut_off { Ok(Freshness::Unconfirmed) } else { Err(coverage.why_unanswered()) };
        }
        // A node that has just connected may not have met the replica holders yet.
        if !has_replica && found.holders.is_empty() && self.is_joining(coverage) {
            return Err(NamesError::NotConnected);
        }
        // Check for a connected member that is changing the repository and has not answered. The replica holders may
        // not have its last push yet.
        let lacks_writer = found
            .writers
            .iter()
            .any(|node| !found.answered.contains(node) && self.peers.member(node).is_reachable());
        // Members that were only late, and that the lookup did not need, are no reason for doubt.
        let silent = &self.peers.statuses.silent() | failed;
        let is_doubtful = lacks_writer
            || coverage.holders_away
            || found.replica_holders_away > 0
            || self.holders_may_be_away(repository, None, &silent);
        if is_doubtful {
            return Err(NamesError::ListersUnreachable);
        }
        if self.is_in_minority(repository, &[], found) {
            return Ok(Freshness::Unconfirmed);
        }
        Ok(Freshness::Current)
    }
}
