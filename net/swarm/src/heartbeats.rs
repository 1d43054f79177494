//! Heartbeats between members. They spread the news of members that have left or are away, compare the shared
//! accounts, and reveal machines that were cloned with their key.
//!
//! An *instance* is one process of a node, identified by a random number that the node chooses at each start. To detect
//! clones, the receiver numbers the heartbeats that arrive with one key, and each sender echoes the last number that it
//! got. If the numbers of two instances overlap, both instances ran at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dockless_accounts::SharedAccounts;
use dockless_meta::NodeId;
use dockless_peers::calls::{self, HEARTBEAT_EVERY, Outgoing};
use dockless_peers::wire::{Heartbeat, HeartbeatReply};
use dockless_peers::{PeerError, Peers, ids};
use dockless_runtime::Lru;
use dockless_runtime::UnixTime;
use dockless_transport::Member;
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::pair::Pair;

/// The number of witnesses: the members closest to a node's id, which get all its heartbeats. A clone has the same id,
/// so it chooses the same witnesses.
const WITNESSES: usize = 2;

/// The number of members that get each heartbeat because they are silent or of unknown status. It is small, because in
/// an overloaded swarm all members seem silent or of unknown status.
const UNCERTAIN_MAX: usize = 3;

/// The number of senders that are remembered.
const REMEMBERED_MAX: usize = 1_000;

/// The maximum number of instances of one member that a witness compares.
const INSTANCES_MAX: usize = 16;

/// Sends and answers heartbeats.
pub(crate) struct Heartbeats {
    peers: Arc<Peers>,
    accounts: Arc<SharedAccounts>,
    pair: Arc<Pair>,
    witnessed: Lru<NodeId, Arc<Mutex<Witness>>>,
    /// The last sequence number that each member returned, keyed by the member's instance id.
    echoes: Lru<u64, u64>,
}

/// The heartbeats that arrived with one key.
#[derive(Default)]
struct Witness {
    sequence: u64,
    instances: Vec<Instance>,
}

/// A process that ran at least from the sequence number `first` to `echoed`.
struct Instance {
    id: u64,
    first: u64,
    echoed: u64,
}

impl Witness {
    /// Records a heartbeat. Returns whether its sender ran at the same time as an earlier process with the same key.
    ///
    /// Only echoed numbers count, so that a delayed heartbeat from before a restart proves nothing.
    fn is_clone(&mut self, id: u64, echo: u64) -> bool {
        self.sequence += 1;
        let Some(at) = self.instances.iter().position(|instance| instance.id == id) else {
            if self.instances.len() == INSTANCES_MAX {
                // Keep the earliest instances, because otherwise a large number of clones could keep evicting each
                // other and never be detected.
                self.instances.remove(INSTANCES_MAX / 2);
            }
            self.instances.push(Instance { id, first: self.sequence, echoed: 0 });
            return false;
        };
        self.instances[at].echoed = echo;
        let first = self.instances[at].first;
        self.instances[..at].iter().any(|earlier| earlier.echoed > first && echo > earlier.first)
    }
}

impl Heartbeats {
    pub(crate) fn new(peers: Arc<Peers>, accounts: Arc<SharedAccounts>, pair: Arc<Pair>) -> Self {
        Self { peers, accounts, pair, witnessed: Lru::new(REMEMBERED_MAX), echoes: Lru::new(REMEMBERED_MAX) }
    }

    /// Tells the connected members that this node leaves. They pass the news on to the other members.
    pub(crate) async fn announce_departure(&self) {
        self.peers.client.ask_all(&ids(&self.heartbeat_receivers()), calls::Leave::request(&())).await;
    }

    /// Tells the connected members who has left, so that the news does not depend on this node's next heartbeats.
    pub(crate) async fn spread_departures(&self) {
        let receivers = ids(&self.heartbeat_receivers());
        let request = calls::SendDepartures::request(&self.peers.departures.departed());
        // Members that do not answer learn of the departures from a heartbeat.
        self.peers.client.ask_all(&receivers, request).await;
    }

    pub(crate) fn on_heartbeat(&self, node: &NodeId, heartbeat: &Heartbeat) -> HeartbeatReply {
        self.pair.on_handovers(node, heartbeat.handovers);
        let is_current = heartbeat.departed == self.peers.departures.checksum();
        let departed = if is_current { BTreeMap::new() } else { self.peers.departures.departed() };
        let status = self.peers.own_status(self.peers.discovery.member(node).as_ref());
        let witness = self.witnessed.get_or_insert_with(node, 0, Arc::default);
        let mut witness = witness.lock();
        // A heartbeat with this node's own id comes from a clone, unless this very process sent it.
        let is_clone = if *node == self.peers.discovery.id() {
            heartbeat.instance != self.peers.discovery.instance()
        } else {
            witness.is_clone(heartbeat.instance, heartbeat.echo)
        };
        // Compare the checksums of the shared accounts and settings, if both nodes have them.
        let differ = heartbeat.rows.zip(self.accounts.store.checksum()).map(|(theirs, own)| theirs != own);
        if let Some(differ) = differ {
            self.accounts.note_comparison(*node, differ);
        }
        HeartbeatReply {
            sequence: witness.sequence,
            is_clone,
            departed,
            absentees: self.peers.absentees_to_tell(witness.sequence),
            status,
            rows_differ: differ == Some(true),
            instance: self.peers.discovery.instance(),
            now_ms: self.peers.runtime.clock.unix_ms(),
        }
    }

    fn heartbeat_receivers(&self) -> Vec<Member> {
        let mut members = self.peers.discovery.members();
        members.retain(|member| member.connected && member.has_description());
        members
    }

    /// Sends a heartbeat to the witnesses, to one more member (round-robin), and to some members that are silent or of
    /// unknown status. Returns whether this node is a clone.
    pub(crate) async fn heartbeat(&self, round: usize) -> bool {
        let members = self.heartbeat_receivers();
        let nodes = members.iter().map(|member| member.node);
        let witnesses = self.peers.discovery.closest_of(&self.peers.discovery.id().0, nodes, WITNESSES);
        let mut chosen = witnesses.clone();
        if let Some(turn) = round.checked_rem(members.len()) {
            chosen.push(members[turn].node);
        }
        let silent = self.peers.statuses.silent();
        let is_uncertain =
            |member: &&Member| silent.contains(&member.node) || !self.peers.statuses.of(member).is_registered;
        let mut uncertain: Vec<NodeId> =
            members.iter().filter(is_uncertain).map(|member| member.node).collect();
        let start = (round * UNCERTAIN_MAX).checked_rem(uncertain.len()).unwrap_or(0);
        uncertain.rotate_left(start);
        chosen.extend(uncertain.into_iter().take(UNCERTAIN_MAX));
        let sending = members.iter().filter(|member| chosen.contains(&member.node));
        let sending = sending.map(|member| self.send(member, witnesses.contains(&member.node)));
        self.peers.client.close_unused();
        let mut replies = join_all(sending).await;
        // Also look for machines with this node's own key: if all machines are clones of one, there is no witness.
        for stream in self.peers.discovery.connect_to_own_key().await {
            if let Ok(Some(reply)) = self.peers.client.ask_over(stream, self.request(0)).await {
                replies.push(reply.json().ok());
            }
        }
        for reply in replies.iter().flatten() {
            self.peers.merge_departures(&reply.departed);
        }
        replies.iter().flatten().any(|reply| reply.is_clone)
    }

    /// Sends a heartbeat to each of `nodes` that is not known to be silent. Returns the members that answered, each
    /// with whether its accounts and settings match this node's (if both share them).
    pub(crate) async fn call(&self, nodes: BTreeSet<NodeId>) -> BTreeMap<NodeId, bool> {
        let call = |member: Member| async move {
            let reply = self.send(&member, true).await?;
            // Do not count a member that has restarted: it may have another disk, and the connection may not show the
            // restart yet.
            let known = self.peers.member(&member.node).instance;
            if reply.instance != known {
                self.peers
                    .spawn("check a description", renew_if_stale(self.peers.clone(), member.node, known));
                return None;
            }
            Some((member.node, !reply.rows_differ))
        };
        let members =
            nodes.iter().map(|node| self.peers.member(node)).filter(|member| self.peers.answers(member));
        join_all(members.map(call)).await.into_iter().flatten().collect()
    }

    fn request(&self, echo: u64) -> Outgoing<HeartbeatReply> {
        let instance = self.peers.discovery.instance();
        let departed = self.peers.departures.checksum();
        calls::SendHeartbeat::request(&Heartbeat {
            instance,
            echo,
            departed,
            rows: self.accounts.store.checksum(),
            handovers: self.pair.handovers(),
        })
    }

    /// Sends one heartbeat. With `is_direct`, or to a silent member, the heartbeat uses a separate connection instead
    /// of the shared libp2p connection.
    async fn send(&self, member: &Member, is_direct: bool) -> Option<HeartbeatReply> {
        let Peers { client, statuses, .. } = &*self.peers;
        let node = member.node;
        let heartbeat = self.request(self.echoes.get(&member.instance).unwrap_or(0));
        let was_silent = !self.peers.answers(member);
        let answer = if is_direct || was_silent {
            client.ask(&node, heartbeat).await
        } else {
            client.ask_over_libp2p(&node, heartbeat).await
        };
        if let Err(PeerError::Timeout(_) | PeerError::Connect(_)) = answer {
            statuses.note_silence(node);
            client.close_idle(&node);
            // Probe the member to find out whether it is down, or whether the network is only busy.
            self.peers.probe(&node);
            return None;
        }
        statuses.note_heard(&node);
        let reply = answer.ok()??.json().ok()?;
        self.peers.heard(&node);
        self.echoes.insert(member.instance, reply.sequence);
        statuses.note(member, reply.status);
        self.peers.merge_absentees(&reply.absentees);
        self.peers.note_clock(node, UnixTime::from_ms(reply.now_ms));
        if member.shares_accounts {
            self.accounts.note_comparison(node, reply.rows_differ);
        }
        if was_silent {
            self.peers.spawn("check a connection", replace_if_dead(self.peers.clone(), node));
        }
        Some(reply)
    }
}

/// Disconnects from a member unless it soon describes itself with a new instance id. The known id, `instance`, may
/// belong to the member's previous process; 0 means unknown.
async fn renew_if_stale(peers: Arc<Peers>, node: NodeId, instance: u64) {
    peers.runtime.clock.sleep(HEARTBEAT_EVERY).await;
    if instance != 0 && peers.member(&node).instance == instance {
        peers.discovery.disconnect(node).await;
    }
}

/// Ends the libp2p connection to a member that answers only on new connections, as after a NAT has dropped the mapping.
/// The pings of libp2p would take a minute to notice.
async fn replace_if_dead(peers: Arc<Peers>, node: NodeId) {
    let probe = |limit| calls::Probe::request().within(limit);
    if let Err(PeerError::Timeout(_)) = peers.client.ask_over_libp2p(&node, probe(HEARTBEAT_EVERY)).await
        && peers.client.ask(&node, probe(HEARTBEAT_EVERY / 3)).await.is_ok()
    {
        peers.discovery.disconnect(node).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The instances that are called clones, given heartbeats as instance and echo.
    fn clones(heartbeats: &[(u64, u64)]) -> Vec<u64> {
        let mut witness = Witness::default();
        heartbeats.iter().filter(|(id, echo)| witness.is_clone(*id, *echo)).map(|(id, _)| *id).collect()
    }

    #[test]
    fn the_later_of_two_concurrent_processes_is_the_clone() {
        assert_eq!(clones(&[(7, 0), (8, 0), (7, 1), (8, 2), (7, 3), (8, 4), (7, 5)]), [8]);
    }

    #[test]
    fn delayed_heartbeats_from_before_a_restart_are_no_clone() {
        assert!(clones(&[(7, 0), (8, 0), (7, 1), (8, 2), (7, 1), (8, 4)]).is_empty());
        assert!(clones(&[(8, 0), (7, 0), (8, 1), (8, 3), (7, 0)]).is_empty());
    }
}
