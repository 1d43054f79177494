//! This node's directory: its part of the swarm's distributed index of repositories. It covers the repositories whose
//! keys are close to the node's id, answers lookups, and hands entries over to members that are closer.
//!
//! An entry lists a repository's *holders* (members that have some of it), writers and readers. A holder's *claim* says
//! what it has, such as a replica. A *lease* lets a member serve a tag for a while without asking the replica holders.
//! A member is *idle* if its connection was closed because it was unused.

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
use crate::calls;
use crate::message::Request;
use crate::wire::{HandedClaim, Hint, LookupAnswer, position};

/// The number of members close to the repository that an answer names as the next ones to ask.
const HINTS: usize = 8;

/// The number of claims in one handover request, which then takes at most about 500 KiB.
const HANDED_AT_ONCE: usize = 1_000;

/// Whether a member may keep a directory. An idle member need not have described itself since this node started.
pub(super) fn keeps_directory(member: &Member) -> bool {
    member.is_reachable() && !member.is_cache && (member.has_description() || member.idle)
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
        // A writer must learn of the readers that it cannot tell, to wait for their answers to expire.
        if !query.is_change {
            listing.readers.retain(|node| is_present(node, false));
        }
        (listing, away)
    }

    /// The members that may be changing tags or manifests of a repository, except this node.
    pub fn writers(&self, repository: &RepositoryName) -> BTreeSet<NodeId> {
        let key = position(repository);
        let now = self.peers.runtime.clock.monotonic();
        let writers = self.directory.lock().writers(key, repository, now);
        writers.into_iter().filter(|writer| *writer != self.peers.discovery.id()).collect()
    }

    /// Records that a member is about to change a tag. Does nothing if `name` is a digest.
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

    /// The time until which other members may still serve old tags under a lease, if a change is made now. `None` if no
    /// lease can be running.
    pub fn leased_until(&self, repository: &RepositoryName) -> Option<Duration> {
        let key = position(repository);
        let now = self.peers.runtime.clock.monotonic();
        self.directory.lock().may_be_leased(key, repository, now).then_some(now + LEASE)
    }

    /// Records that a lookup at the time `at` has found that members may hold leases on the tags of a repository.
    pub fn note_leases(&self, repository: &RepositoryName, at: Duration) {
        self.directory.lock().note_leases(position(repository), repository, at);
    }

    /// Whether enough members read a repository through this node that it should hold a lease on their behalf.
    pub fn has_many_readers(&self, repository: &RepositoryName, now: Duration) -> bool {
        let members = self.peers.discovery.select(|_| Some(())).len();
        self.directory.lock().has_many_readers(position(repository), repository, members, now)
    }

    /// Records the lookup of `asker`, and returns the directory's part of the answer.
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

    /// The members close to a repository, unless the asker's checksum shows that it knows them already.
    fn closer_members(&self, asker: &Member, key: Position, request: &Request) -> Vec<NodeId> {
        let members = self.directory_members();
        let count = match request.get("closest").and_then(|text| text.parse::<u64>().ok()) {
            // The asker wants all members from which replica holders are chosen.
            _ if request.get("window").is_some() => WINDOW,
            Some(asker_checksum) if checksum(key, &members) == asker_checksum => 0,
            _ => HINTS,
        };
        let mut nodes = closest(key, members.into_iter(), count);
        if asker.accounts {
            // An asker that requires logins trusts only the directories of members that do too, so add the closest such
            // members.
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
        // The third value reveals restarts of a member, so for this node it is a constant.
        neighbours.push((self.peers.discovery.id(), self.peers.position, 0));
        neighbours.sort_unstable_by_key(|(_, position, _)| self.peers.position.distance(*position));
        neighbours.truncate(NEIGHBOURS + 1);
        neighbours
    }

    /// Passes claims to the members that have become responsible for them. Distant holders would not notice the change,
    /// so they would not register their claims with these members.
    pub(super) fn hand_over_claims(self: &Arc<Self>, before: &[Neighbour], after: &[Neighbour]) {
        let handovers = self.directory.lock().handovers(before, after, self.peers.runtime.clock.monotonic());
        for (node, mut claims) in handovers {
            let locator = self.clone();
            self.peers.spawn("hand over a directory", async move {
                let Some(member) = locator.peers.discovery.reach(&node).await else { return };
                let peers = &locator.peers;
                // Drop the claims of holders that have left: a new member may not know that they have left, and would
                // wait for them.
                let is_gone = |node| peers.discovery.member(&node).is_none() && peers.departures.has_left(&node);
                claims.retain(|claim| peers.sharing.may_read(Some(&member), &claim.name) && !is_gone(claim.holder));
                for claims in claims.chunks(HANDED_AT_ONCE) {
                    let handed = claims.iter().map(|claim| HandedClaim {
                        repository: claim.name.clone(),
                        holder: claim.holder.to_string(),
                        claim: claim.claim,
                        left_ms: claim.left.as_millis() as u64,
                    });
                    let request = calls::HandOverClaims::request(&handed.collect());
                    if let Err(error) = locator.peers.client.ask(&node, request).await {
                        return tracing::debug!(member = ?node, %error, "handing over directory entries failed; their holders register them again later");
                    }
                }
            });
        }
    }

    /// Handles [`calls::HandOverClaims`]: stores the claims that another member hands over.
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
