//! This node's directory, which lists who has, changes and reads the repositories whose keys are close to the node's
//! id. It answers the lookups of other members, and hands entries over to members that are closer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{NodeId, Stamp};
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::placement::WINDOW;
use dockless_overlay::table::{NEIGHBOURS, closest};
use dockless_overlay::{Claim, DIRECTORY_MEMBERS, Handover, LEASE, Listing, Neighbour, Position, Query};
use dockless_transport::Member;

use super::Locator;
use crate::client::post;
use crate::compat;
use crate::message::Request;
use crate::wire::{HandedClaim, Hint, LookupAnswer, position};

/// The number of closer members in an answer.
const HINTS: usize = 8;

/// The number of claims in one request: at most some 500 KiB.
const HANDED_AT_ONCE: usize = 1_000;

/// The time limit for one such request.
const HANDED_WITHIN: Duration = Duration::from_secs(10);

/// Whether a member may keep a directory. An idle member counts: after a restart of this node, its protocol is unknown.
pub(super) fn keeps_directory(member: &Member) -> bool {
    member.is_reachable() && !member.is_cache && (compat::has_directories(member) || member.idle)
}

/// A checksum of the members closest to `key`. Two nodes compare it to see whether they agree on these members.
pub(super) fn checksum(key: Position, members: &[(NodeId, Position)]) -> u64 {
    let nodes = closest(key, members.iter().copied(), DIRECTORY_MEMBERS);
    nodes
        .iter()
        .filter_map(|node| node.0.first_chunk())
        .fold(0, |sum, bytes| sum ^ u64::from_be_bytes(*bytes))
}

impl Locator {
    /// The members that keep directories, including this node if it does.
    pub(super) fn directory_members(&self) -> Vec<(NodeId, Position)> {
        let mut members = self
            .peers
            .discovery
            .select(|member| keeps_directory(member).then_some((member.node, member.position)));
        if !self.peers.is_cache() {
            members.push((self.peers.discovery.id(), self.peers.position));
        }
        members
    }

    /// Records a query in the directory. Returns the members that the directory lists, and separately the replica
    /// holders that are unreachable.
    pub fn consult(&self, repository: &RepositoryName, node: NodeId, query: Query) -> (Listing, Vec<NodeId>) {
        let key = position(repository);
        let now = self.peers.runtime.clock.monotonic();
        let mut listing = self.directory.lock().on_query(key, repository, node, query, now);
        let own_id = self.peers.discovery.id();
        let mut away = Vec::new();
        let mut is_present = |node: &NodeId, is_holder: bool| match self.peers.discovery.member(node) {
            Some(member) => {
                if is_holder && !member.is_reachable() {
                    away.push(*node);
                }
                member.is_reachable()
            }
            None => *node != own_id && !self.peers.departures.has_left(node),
        };
        listing.holders.retain(|(node, claim)| is_present(node, *claim >= Claim::Replica));
        listing.writers.retain(|node| is_present(node, false));
        listing.readers.retain(|node| is_present(node, false));
        (listing, away)
    }

    /// The members that may be changing names of a repository, except this node.
    pub fn writers(&self, repository: &RepositoryName) -> BTreeSet<NodeId> {
        let key = position(repository);
        let now = self.peers.runtime.clock.monotonic();
        let writers = self.directory.lock().writers(key, repository, now);
        writers.into_iter().filter(|writer| *writer != self.peers.discovery.id()).collect()
    }

    /// Records that a member is about to change a name, if that is a tag.
    pub fn announce(&self, repository: &RepositoryName, name: &Reference, node: NodeId) {
        if let Reference::Tag(tag) = name {
            let announcement = Stamp { time_ms: self.peers.runtime.clock.unix_ms(), node };
            self.directory.lock().announce(position(repository), repository, tag.as_str(), announcement);
        }
    }

    /// The last announcement of a change of a tag, unless its writer is known to be gone.
    pub fn announcement(&self, repository: &RepositoryName, name: &Reference) -> Option<Stamp> {
        let Reference::Tag(tag) = name else { return None };
        let key = position(repository);
        let now_ms = self.peers.runtime.clock.unix_ms();
        let announcement = self.directory.lock().announcement(key, repository, tag.as_str(), now_ms)?;
        let writer = self.peers.discovery.member(&announcement.node);
        let is_present = writer
            .map_or(!self.peers.departures.has_left(&announcement.node), |member| member.is_reachable());
        is_present.then_some(announcement)
    }

    /// After a change, the time until which other members may still serve the old tags under a lease.
    pub fn leased_until(&self, repository: &RepositoryName) -> Option<Duration> {
        let key = position(repository);
        let now = self.peers.runtime.clock.monotonic();
        self.directory.lock().may_be_leased(key, repository, now).then_some(now + LEASE)
    }

    /// Records that a lookup at the time `at` has found that members may hold leases on the tags of a repository.
    pub fn note_leases(&self, repository: &RepositoryName, at: Duration) {
        self.directory.lock().note_leases(position(repository), repository, at);
    }

    /// Whether so many members read a repository here that this node should hold a lease for them.
    pub fn has_many_readers(&self, repository: &RepositoryName, now: Duration) -> bool {
        let members = self.peers.discovery.select(|_| Some(())).len();
        self.directory.lock().has_many_readers(position(repository), repository, members, now)
    }

    /// The part of an answer that serves the lookup of a member.
    pub fn entry_for(&self, asker: &Member, repository: &RepositoryName, request: &Request) -> LookupAnswer {
        let query = Query {
            claim: request.get("claim").and_then(|claim| serde_json::from_value(claim.into()).ok()),
            is_read: matches!(request.get("lookup"), Some("read" | "locate")),
            is_change: request.get("changing").is_some(),
            is_notice: false,
            wants_lease: request.get("renewing").is_some(),
        };
        let (listing, away) = self.consult(repository, asker.node, query);
        let hints = |nodes: &[NodeId]| nodes.iter().map(|node| Hint::of(&self.peers.member(node))).collect();
        LookupAnswer {
            status: self.peers.own_status(Some(asker)),
            claim: self.claim(repository),
            holders: listing
                .holders
                .iter()
                .map(|(node, claim)| (Hint::of(&self.peers.member(node)), *claim))
                .collect(),
            writers: hints(&listing.writers),
            readers: hints(&listing.readers),
            closer: hints(&self.closer_members(asker, position(repository), request)),
            away: away.iter().map(ToString::to_string).collect(),
            is_hot: listing.is_hot,
            ..LookupAnswer::default()
        }
    }

    /// The members close to a repository, unless the asker knows them.
    fn closer_members(&self, asker: &Member, key: Position, request: &Request) -> Vec<NodeId> {
        let members = self.directory_members();
        let count = match request.get("closest").and_then(|text| text.parse::<u64>().ok()) {
            _ if request.get("window").is_some() => WINDOW,
            Some(asker_checksum) if checksum(key, &members) == asker_checksum => 0,
            _ => HINTS,
        };
        let mut nodes = closest(key, members.into_iter(), count);
        if asker.accounts {
            // An asker with accounts trusts only the directories of members with accounts, so add the closest of those.
            let trusted = self.peers.discovery.select(|member| {
                (keeps_directory(member) && member.accounts).then_some((member.node, member.position))
            });
            nodes.extend(closest(key, trusted.into_iter(), DIRECTORY_MEMBERS + 1));
            nodes.sort_unstable();
            nodes.dedup();
        }
        nodes.retain(|node| *node != asker.node && *node != self.peers.discovery.id());
        nodes
    }

    /// This node and the closest members that keep directories.
    pub(super) fn neighbours(&self) -> Vec<Neighbour> {
        let mut neighbours = self.peers.discovery.select(|member| {
            keeps_directory(member).then_some((member.node, member.position, member.session_ms))
        });
        neighbours.push((self.peers.discovery.id(), self.peers.position, 0));
        neighbours.sort_unstable_by_key(|(_, position, _)| self.peers.position.distance(*position));
        neighbours.truncate(NEIGHBOURS + 1);
        neighbours
    }

    /// Passes claims to the members that have become responsible for them. Distant holders would not notice the change,
    /// and so would not register again.
    pub(super) fn hand_over_claims(self: &Arc<Self>, before: &[Neighbour], after: &[Neighbour]) {
        let handovers = self.directory.lock().handovers(before, after, self.peers.runtime.clock.monotonic());
        for (node, mut claims) in handovers {
            let locator = self.clone();
            self.peers.spawn("hand over a directory", async move {
                let Some(member) = locator.peers.discovery.reach(&node).await else { return };
                let peers = &locator.peers;
                // Drop the claims of holders that have left: a new member may not know that, and would wait for them.
                let is_gone = |node| peers.discovery.member(&node).is_none() && peers.departures.has_left(&node);
                claims.retain(|claim| peers.sharing.may_read(Some(&member), &claim.name) && !is_gone(claim.holder));
                for claims in claims.chunks(HANDED_AT_ONCE) {
                    let handed = claims.iter().map(|claim| HandedClaim {
                        repository: claim.name.clone(),
                        holder: claim.holder.to_string(),
                        claim: claim.claim,
                        left_ms: claim.left.as_millis() as u64,
                    });
                    let request = post("/peer/v1/directory", &handed.collect::<Vec<_>>());
                    if let Err(error) = locator.peers.client.ask(&node, request, HANDED_WITHIN).await {
                        return tracing::debug!(member = ?node, %error, "handing over directory entries failed; their holders register them again later");
                    }
                }
            });
        }
    }

    /// Handles `POST /peer/v1/directory`.
    pub fn inherit_claims(&self, sender: Option<&Member>, claims: Vec<HandedClaim>) {
        for HandedClaim { repository, holder, claim, left_ms } in claims {
            let Ok(holder) = holder.parse() else { continue };
            if self.peers.sharing.may_read(sender, &repository) {
                let key = position(&repository);
                let handover =
                    Handover { name: repository, holder, claim, left: Duration::from_millis(left_ms) };
                self.directory.lock().inherit(key, &handover, self.peers.runtime.clock.monotonic());
            }
        }
    }
}
