//! Ranks the members to decide which of them keep the replicas of a repository (its replica holders).
//!
//! A large repository is *spread*: its blobs are divided into parts, and each part has its own replica holders.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::NodeId;
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::placement::{self, Candidate, Ranking, WINDOW};
use dockless_overlay::spread::{Parts, rank_parts};
use dockless_registry::Error;
use dockless_transport::Member;
use futures_util::future::join_all;

use super::Locator;
use crate::wire::position;

/// The number of tags and of manifests that are read to find the writer of a repository.
const SAMPLE: usize = 64;

/// The orders in which members become replica holders of a repository.
pub struct Placement {
    /// The replica holders of the whole repository. If its blobs are spread over more members, the first members of
    /// this ranking hold only its tags and manifests.
    pub ranking: Ranking,
    /// The replica holders of each part of the blobs; empty unless the repository is spread.
    pub parts: Vec<(Parts, Vec<NodeId>)>,
    /// The member that has changed the repository, if there is only one. Without replication, this is the member that
    /// changed it last.
    pub writer: Option<NodeId>,
}

/// Members by id.
pub type Members = BTreeMap<NodeId, Member>;

impl Locator {
    /// The storage members whose replicas need no replacement, because these members answer or did so until recently. A
    /// member that has stopped responding is marked as disconnected.
    pub fn present(&self) -> Members {
        let now_ms = self.peers.runtime.clock.unix_ms();
        let silent = self.peers.statuses.silent();
        // A node that is leaving the swarm does not wait for absent members to return.
        let absent_after =
            if self.replicas.is_leaving() { 0 } else { self.peers.sharing.settings.absent_after.as_millis() };
        let mut members = self.peers.discovery.select(|member| (!member.is_cache).then(|| member.clone()));
        members.retain_mut(|member| {
            if silent.contains(&member.node) {
                member.connected = false;
                member.idle = false;
            }
            if member.is_reachable() {
                return true;
            }
            let absent_ms = u128::from(now_ms.saturating_sub(member.seen_ms));
            absent_ms < absent_after && !self.replicas.is_replaced(member)
        });
        members.into_iter().map(|member| (member.node, member)).collect()
    }

    /// Ranks this node and the members that may read a repository.
    pub fn placement(&self, repository: &RepositoryName, members: &Members) -> Result<Placement, Error> {
        let view = self.peers.registry.stored().view()?;
        let (mut changes, _) = view.changes(repository, None, SAMPLE)?;
        for digest in view.manifests(repository, None, SAMPLE)? {
            changes.extend(view.change(repository, &Reference::Digest(digest))?);
        }
        let writer = changes.iter().map(|change| change.stamp).max().map(|stamp| stamp.node);
        // If there are several writers, favour none of them in the ranking: otherwise each would receive the whole
        // repository in turn.
        let writer = writer.filter(|writer| {
            self.peers.sharing.settings.copies == 1
                || changes.iter().all(|change| change.stamp.node == *writer)
        });
        let readers = members.values().filter(|member| self.peers.sharing.may_read(Some(member), repository));
        // A member that is short of space (crowded) is not penalized if it has the repository already.
        let holders = &self.last_holders(repository) | &self.replicas.confirmed_holders(repository);
        let candidates = readers.map(|member| Candidate {
            node: member.node,
            position: member.position,
            zone: &member.zone,
            is_crowded: self.peers.statuses.of(member).is_crowded && !holders.contains(&member.node),
        });
        let node = self.peers.discovery.id();
        let zone = &*self.peers.sharing.settings.zone;
        let this_node = Candidate { node, position: self.peers.position, zone, is_crowded: false };
        let is_candidate = !self.replicas.is_leaving() && !self.peers.is_cache();
        let candidates = candidates.chain(is_candidate.then_some(this_node));
        let key = position(repository);
        let candidates = candidates.collect::<Vec<_>>();
        let parts = if self.replicas.is_spread(repository) {
            rank_parts(key, candidates.clone())
        } else {
            Vec::new()
        };
        Ok(Placement { ranking: placement::rank(key, writer, candidates), parts, writer })
    }

    /// Connects to those of the `named` members that may become replica holders of a repository. `named` comes from the
    /// answers to a lookup.
    pub(super) async fn connect_to_replica_holders(&self, repository: &RepositoryName, named: &[NodeId]) {
        let mut members = self.present();
        let new: BTreeSet<NodeId> =
            named.iter().copied().filter(|node| self.peers.discovery.member(node).is_none()).collect();
        for node in &new {
            let mut member = self.peers.member(node);
            // Assume that the member may read the repository. That is checked once it has described itself.
            member.accounts = true;
            member.shares_accounts = true;
            members.insert(*node, member);
        }
        let Ok(Placement { ranking, parts, .. }) = self.placement(repository, &members) else { return };
        let holder_count = if parts.is_empty() { self.peers.sharing.settings.copies } else { WINDOW };
        // Take one extra member, in case a replica holder refuses or the writer is not known yet.
        let best_ranked = ranking.nodes.iter().take(holder_count + 1);
        join_all(best_ranked.filter(|node| new.contains(node)).map(|node| self.peers.discovery.reach(node)))
            .await;
    }
}
