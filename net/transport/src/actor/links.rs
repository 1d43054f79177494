//! Keeps the number of connections bounded. A member whose connection was closed by agreement is *idle*: it counts as
//! reachable until an attempt to connect fails. An unreachable member is *lost*.
//!
//! To *probe* an idle member is to connect to it, to check that it is still there. Other parts of the node can *watch*
//! a member to have it probed at an interval.

use std::collections::HashSet;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_overlay::table::{self, NEIGHBOURS};
use libp2p::PeerId;
use tokio::sync::oneshot;

use super::{Actor, Retry};
use crate::identity::{node_of, peer_of};
use crate::member::Contact;
use crate::parting;
use crate::transport::multiaddr;

/// How long a connection stays open after it last carried HTTP. The transfer of a blob in pieces may pause that long.
const ROUTE_UNUSED: Duration = Duration::from_secs(60);

/// The maximum number of members that are probed in one tick of the actor.
const PROBED_AT_ONCE: usize = 8;

/// The number of ticks between two probes of the idle member that was seen longest ago. These probes keep the member
/// table current.
const TICKS_PER_PROBE: u32 = 30;

/// Callers that wait for a member to connect and describe itself.
#[derive(Default)]
pub(super) struct Reaching {
    waiting: Vec<oneshot::Sender<()>>,
    /// Whether to look up the member's addresses if the known addresses fail.
    may_search: bool,
    is_searching: bool,
}

impl Actor {
    /// Connects to a member. `done` is dropped when the member has sent its description (libp2p Identify) or cannot be
    /// reached.
    pub(super) fn reach(&mut self, contact: &Contact, done: oneshot::Sender<()>) {
        if self.shared.members().get(&contact.node).is_some_and(|member| member.is_ready()) {
            return;
        }
        let peer = peer_of(&contact.node);
        if self.is_refused(&peer) && self.swarm.is_connected(&peer) {
            return;
        }
        let reaching = self.reaching.entry(peer).or_default();
        reaching.waiting.push(done);
        // Allow a search for the member's addresses if none is known, or if the member is behind a relay. Do not start
        // a second search while one is running.
        reaching.may_search = !reaching.is_searching && (contact.uses_relay || contact.addresses.is_empty());
        if contact.addresses.is_empty() {
            // Without an address the dial cannot succeed, so go to the failure handler, which starts the search.
            self.on_dial_failed(&peer);
        }
        self.dial(&peer, contact.addresses.iter().copied().map(multiaddr).collect());
    }

    /// Handles a failed attempt to connect: starts a lookup of the member if that is allowed, or else gives up.
    pub(super) fn on_dial_failed(&mut self, peer: &PeerId) {
        if self.swarm.is_connected(peer) {
            return;
        }
        if let Some(reaching) = self.reaching.get_mut(peer) {
            if reaching.may_search {
                reaching.may_search = false;
                reaching.is_searching = true;
                // The lookup ends at the member itself, and thus connects to it.
                self.swarm.behaviour_mut().kademlia.get_closest_peers(*peer);
            }
            if reaching.is_searching {
                return;
            }
        }
        self.reaching.remove(peer);
        let Some(node) = node_of(peer) else { return };
        let is_idle = self.shared.members().get(&node).is_some_and(|member| member.idle);
        if is_idle {
            self.on_member_gone(peer);
        }
    }

    /// Closes surplus connections, and connects to idle members that this node relies on.
    pub(super) fn balance_links(&mut self, now: Duration) {
        // End the attempts to connect for which nobody waits any more.
        for reaching in self.reaching.values_mut() {
            reaching.waiting.retain(|done| !done.is_closed());
        }
        let given_up = self.reaching.extract_if(|_, reaching| reaching.waiting.is_empty());
        for (peer, _) in given_up.collect::<Vec<_>>() {
            self.on_dial_failed(&peer);
        }

        // Probe idle members.
        let needed = self.needed_members(now);
        for contact in self.members_to_probe(&needed) {
            let (done, reached) = oneshot::channel();
            self.reach(&contact, done);
            let clock = self.runtime.clock.clone();
            self.runtime.spawn("probe of a member", async move {
                // Hold the receiver until the timeout, because an attempt counts as failed once nobody waits for it.
                let _ = dockless_runtime::timeout(&*clock, crate::shared::PARTED_WITHIN, reached).await;
            });
        }

        // Ask members to close the surplus connections.
        let members = self.shared.members();
        let mut usage = self.shared.usage.lock();
        usage.needed = needed;
        // Drop the expired agreements to close a connection, and the last-use times of disconnected members.
        usage.parting.retain(|_, until| now < *until);
        usage.used.retain(|node, _| members.get(node).is_some_and(|member| member.connected));
        // Each candidate is paired with the time when its connection was last used.
        let closable = members.values().filter(|member| member.connected && member.has_description());
        let closable = closable.map(|member| member.node).filter(|node| !usage.needed.contains(node));
        let closable = closable.map(|node| (usage.used.get(&node).copied().unwrap_or_default(), node));
        let count = self.links.len().saturating_sub(self.parting.len());
        for node in table::surplus_links(count, closable.collect(), now) {
            // Mark the connection as used, so that other members are asked first next time, in case this member
            // refuses.
            usage.used.insert(node, now);
            let clock = self.runtime.clock.clone();
            let streams = self.streams.clone();
            let peer = peer_of(&node);
            self.parting.push(Box::pin(async move { (peer, parting::ask(&*clock, streams, peer).await) }));
        }
    }

    /// Closes the connection to a member that has agreed to it, unless this node needs the connection again.
    pub(super) fn part(&mut self, peer: PeerId) {
        let now = self.runtime.clock.monotonic();
        if node_of(&peer).is_some_and(|node| self.shared.usage.lock().agree_to_part(node, now)) {
            // An error means that the member has closed it first.
            let _ = self.swarm.disconnect_peer_id(peer);
        }
    }

    /// The members whose connections must stay open: the closest storage members in the key space, the members involved
    /// in relaying, and those whose connections recently carried HTTP.
    fn needed_members(&self, now: Duration) -> HashSet<NodeId> {
        // Collect this node's relays, the members that use this node as their relay, and both ends of each connection
        // that this node relays.
        let relayed = self.relays.values().chain(&self.reservations);
        let relayed = relayed.chain(self.circuits.iter().flatten());
        let mut needed: HashSet<NodeId> = relayed.filter_map(node_of).collect();
        let carries_http =
            |node: &NodeId| self.shared.route_used(node).is_some_and(|at| now < at + ROUTE_UNUSED);
        needed.extend(self.links.keys().filter_map(node_of).filter(carries_http));
        if !self.settings.is_cache {
            let members = self.shared.members();
            let storage = members.values().filter(|member| member.is_reachable() && !member.is_cache);
            let storage = storage.map(|member| (member.node, member.position));
            needed.extend(table::closest(self.position, storage, NEIGHBOURS));
        }
        needed
    }

    /// The idle members to connect to now: those that are needed or due for a probe, and occasionally the one that was
    /// seen longest ago.
    fn members_to_probe(&self, needed: &HashSet<NodeId>) -> Vec<Contact> {
        let now_ms = self.runtime.clock.unix_ms();
        let members = self.shared.members();
        let usage = self.shared.usage.lock();
        let mut idle: Vec<_> = members.values().filter(|member| member.idle).collect();
        idle.sort_unstable_by_key(|member| member.seen_ms);
        let oldest = if self.ticks.is_multiple_of(TICKS_PER_PROBE) || self.links.is_empty() {
            idle.first()
        } else {
            None
        };
        let due = idle.iter().filter(|member| {
            let unseen = Duration::from_millis(now_ms.saturating_sub(member.seen_ms));
            // The interval is `None` if the member is not watched, or is watched without probes.
            let probe_interval = usage.watched.get(&member.node).copied().flatten();
            needed.contains(&member.node) || probe_interval.is_some_and(|interval| unseen >= interval)
        });
        let due = due.chain(oldest).filter(|member| !self.reaching.contains_key(&peer_of(&member.node)));
        due.take(PROBED_AT_ONCE).map(|member| member.contact()).collect()
    }

    /// Marks a member as idle or lost after its last connection has ended, or after an idle member could not be
    /// reached.
    pub(super) fn on_member_gone(&mut self, peer: &PeerId) {
        let Some(node) = node_of(peer) else { return };
        let now = self.runtime.clock.monotonic();
        let now_ms = self.runtime.clock.unix_ms();
        let is_idle = self.shared.usage.lock().parting.remove(&node).is_some();
        self.with_member(peer, |member| {
            member.connected = false;
            member.idle = is_idle;
            member.seen_ms = now_ms;
        });
        self.shared.forget_route(&node);
        self.reservations.remove(peer);
        if is_idle {
            return;
        }
        if self.links.is_empty() {
            // Resolve the bootstrap names again: all addresses may have changed.
            self.bootstrap = Retry::at_once();
        }
        tracing::info!(member = ?node, "a member of the swarm disconnected");
        self.retries.insert(node, Retry { at: now + super::RETRY_MIN, ..Retry::at_once() });
        self.shared.notify_member_change();
    }
}
