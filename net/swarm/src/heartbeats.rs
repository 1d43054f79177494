//! Heartbeats between members. They spread which members have left, compare the shared accounts, and reveal machines
//! that were cloned with their key.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_runtime::Lru;
use dockless_transport::Member;
use futures_util::future::join_all;

use crate::accounts::SharedAccounts;
use crate::client::{PeerError, post};
use crate::peers::Peers;
use crate::wire::{Heartbeat, HeartbeatReply};
use crate::{compat, lock};

/// The interval between heartbeats, and their timeout.
pub(crate) const HEARTBEAT_EVERY: Duration = Duration::from_secs(3);

/// The number of members closest to its id that get every heartbeat of a node. A clone chooses the same ones.
const WITNESSES: usize = 2;

/// The number of members that get each heartbeat because they are silent or of unknown status. It is small, because
/// all members of an overloaded swarm look like that.
const UNCERTAIN_MAX: usize = 3;

/// The number of senders that are remembered.
const REMEMBERED_MAX: usize = 1_000;

/// The number of starts of one member that a witness compares.
const INSTANCES_MAX: usize = 16;

/// Sends and answers heartbeats.
pub(crate) struct Heartbeats {
    peers: Arc<Peers>,
    accounts: Arc<SharedAccounts>,
    witnessed: Lru<NodeId, Arc<Mutex<Witness>>>,
    /// The last sequence number from each member, by its instance.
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
    /// Only echoed numbers count, so that a delayed heartbeat from before a restart proves nothing.
    fn is_clone(&mut self, id: u64, echo: u64) -> bool {
        self.sequence += 1;
        let Some(at) = self.instances.iter().position(|instance| instance.id == id) else {
            if self.instances.len() == INSTANCES_MAX {
                // The first ones stay, so that any number of clones cannot displace each other for ever.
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
    pub(crate) fn new(peers: Arc<Peers>, accounts: Arc<SharedAccounts>) -> Self {
        Self { peers, accounts, witnessed: Lru::new(REMEMBERED_MAX), echoes: Lru::new(REMEMBERED_MAX) }
    }

    /// Tells the connected members that this node leaves. The others learn it from them.
    pub(crate) async fn announce_departure(&self) {
        let members = self.heartbeat_receivers();
        join_all(
            members.iter().map(|member| {
                self.peers.client.ask(&member.node, post("/peer/v1/leave", &()), HEARTBEAT_EVERY)
            }),
        )
        .await;
    }

    /// Tells the connected members who has left, so that it does not depend on this node's next heartbeats.
    pub(crate) async fn spread_departures(&self) {
        let (members, departed) = (self.heartbeat_receivers(), self.peers.departures.departed());
        let tell = |member: &Member| {
            let (node, request) = (member.node, post("/peer/v1/departures", &departed));
            async move { self.peers.client.ask(&node, request, HEARTBEAT_EVERY).await }
        };
        // Those that do not answer, or are of an earlier release, learn it from a heartbeat.
        join_all(members.iter().map(tell)).await;
    }

    pub(crate) fn on_heartbeat(&self, node: &NodeId, heartbeat: &Heartbeat) -> HeartbeatReply {
        let is_current = heartbeat.departed == self.peers.departures.checksum();
        let departed = if is_current { BTreeMap::new() } else { self.peers.departures.departed() };
        let status = self.peers.own_status(self.peers.discovery.member(node).as_ref());
        let witness = self.witnessed.get_or_insert_with(node, 0, Arc::default);
        let mut witness = lock(&witness);
        let is_clone = if *node == self.peers.discovery.id() {
            heartbeat.instance != self.peers.discovery.instance()
        } else {
            witness.is_clone(heartbeat.instance, heartbeat.echo)
        };
        let differ = heartbeat.rows.zip(self.accounts.store.checksum()).map(|(theirs, own)| theirs != own);
        if let Some(differ) = differ {
            self.accounts.note_comparison(*node, differ);
        }
        HeartbeatReply {
            sequence: witness.sequence,
            is_clone,
            departed,
            status,
            rows_differ: differ == Some(true),
        }
    }

    fn heartbeat_receivers(&self) -> Vec<Member> {
        let mut members = self.peers.discovery.members();
        members.retain(|member| member.connected && compat::takes_heartbeats(member));
        members
    }

    /// Sends a heartbeat to the witnesses, to one more member in turn, and to those of unknown status. Returns whether
    /// this node is a clone.
    pub(crate) async fn heartbeat(&self, round: usize) -> bool {
        let request = |echo| {
            let (instance, departed) = (self.peers.discovery.instance(), self.peers.departures.checksum());
            post(
                "/peer/v1/heartbeat",
                &Heartbeat { instance, echo, departed, rows: self.accounts.store.checksum() },
            )
        };
        let members = self.heartbeat_receivers();
        let nodes = members.iter().map(|member| member.node);
        let witnesses = self.peers.discovery.closest_of(&self.peers.discovery.id().0, nodes, WITNESSES);
        let mut chosen = witnesses.clone();
        chosen.extend(round.checked_rem(members.len()).map(|turn| members[turn].node));
        let silent = self.peers.statuses.silent();
        let is_uncertain = |one: &&Member| {
            silent.contains(&one.node)
                || (compat::has_directories(one) && !self.peers.statuses.of(one).is_registered)
        };
        let mut uncertain: Vec<NodeId> = members.iter().filter(is_uncertain).map(|one| one.node).collect();
        let first = (round * UNCERTAIN_MAX).checked_rem(uncertain.len()).unwrap_or(0);
        uncertain.rotate_left(first);
        chosen.extend(uncertain.into_iter().take(UNCERTAIN_MAX));
        let witnesses = &witnesses;
        let sending =
            members.iter().filter(|member| chosen.contains(&member.node)).map(|member| async move {
                let request = request(self.echoes.get(&member.instance).unwrap_or(0));
                let answer = if witnesses.contains(&member.node) {
                    self.peers.client.ask(&member.node, request, HEARTBEAT_EVERY).await
                } else {
                    self.peers.client.ask_over_libp2p(&member.node, request, HEARTBEAT_EVERY).await
                };
                match answer {
                    Err(PeerError::Timeout(_)) => self.peers.statuses.note_silence(member.node),
                    _ => self.peers.statuses.note_heard(&member.node),
                }
                let reply: HeartbeatReply = serde_json::from_slice(&answer.ok()??.1).ok()?;
                self.echoes.insert(member.instance, reply.sequence);
                self.peers.statuses.note(member, reply.status);
                if member.shares_accounts {
                    self.accounts.note_comparison(member.node, reply.rows_differ);
                }
                Some(reply)
            });
        self.peers.client.close_unused();
        let mut replies = join_all(sending).await;
        // If all machines are clones of one, there is no witness.
        for stream in self.peers.discovery.connect_to_own_key().await {
            if let Ok(Some((_, body))) = self.peers.client.ask_over(stream, request(0), HEARTBEAT_EVERY).await
            {
                replies.push(serde_json::from_slice(&body).ok());
            }
        }
        replies.iter().flatten().for_each(|reply| self.peers.merge_departures(&reply.departed));
        replies.iter().flatten().any(|reply| reply.is_clone)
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
