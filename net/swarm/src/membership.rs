//! Heartbeats between members. They spread which members have left, and reveal machines that were cloned with their key.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_overlay::Position;
use dockless_runtime::Lru;
use dockless_transport::{DIRECTORIES, Member};
use futures_util::future::join_all;

use crate::client::{PeerError, post};
use crate::lock;
use crate::swarm::{Running, Swarm};
use crate::wire::{Heartbeat, HeartbeatReply, OFFERS_AND_HEARTBEATS};

/// The interval between heartbeats, and their timeout.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(3);

/// The number of members closest to its id that get every heartbeat of a node. A clone chooses the same ones.
const WITNESSES: usize = 2;

/// The number of members that get each heartbeat because they are silent or of unknown standing. It is small, because
/// all members of an overloaded swarm look like that.
const UNCERTAIN_MAX: usize = 3;

/// The number of departures and senders that are remembered.
const REMEMBERED_MAX: usize = 1_000;

/// The number of starts of one member that a witness compares.
const INSTANCES_MAX: usize = 16;

/// How long multicast DNS may need to find the first member.
const FOUND_ON_LAN_WITHIN: Duration = Duration::from_secs(5);

/// The state of the heartbeats.
pub(crate) struct Membership {
    /// When members left, by id, in milliseconds since 1970.
    departed: Mutex<BTreeMap<String, u64>>,
    witnessed: Lru<NodeId, Arc<Mutex<Witness>>>,
    /// The last sequence number from each member, by its instance.
    echoes: Lru<u64, u64>,
}

/// The storage members as they were when a task last looked: position, session, reachability and protocol.
#[derive(Default)]
pub(crate) struct Sessions(BTreeMap<NodeId, (Position, u64, bool, u32)>);

impl Sessions {
    /// The storage members that have come, gone or changed since the last call.
    pub(crate) fn changed<'a>(
        &mut self,
        members: impl Iterator<Item = &'a Member>,
    ) -> Vec<(NodeId, Position)> {
        let state =
            |one: &Member| (one.node, (one.position, one.session_ms, one.is_reachable(), one.protocol));
        let before = std::mem::replace(&mut self.0, members.filter(|one| !one.is_cache).map(state).collect());
        let new = self.0.iter().filter(|(node, state)| before.get(node) != Some(state));
        let gone = before.iter().filter(|(node, _)| !self.0.contains_key(node));
        new.chain(gone).map(|(node, (position, ..))| (*node, *position)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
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

impl Membership {
    pub(crate) fn new(departed: BTreeMap<String, u64>) -> Self {
        Self {
            departed: Mutex::new(departed),
            witnessed: Lru::new(REMEMBERED_MAX),
            echoes: Lru::new(REMEMBERED_MAX),
        }
    }

    pub(crate) fn departed(&self) -> BTreeMap<String, u64> {
        lock(&self.departed).clone()
    }

    pub(crate) fn has_left(&self, node: &NodeId) -> bool {
        lock(&self.departed).contains_key(&node.to_string())
    }

    fn checksum(&self) -> u64 {
        lock(&self.departed).values().fold(0, |sum, left_ms| sum.wrapping_add(*left_ms))
    }

    fn add(&self, node: NodeId, left_ms: u64) {
        let mut departed = lock(&self.departed);
        let known_ms = departed.entry(node.to_string()).or_default();
        *known_ms = left_ms.max(*known_ms);
        if departed.len() > REMEMBERED_MAX {
            let oldest_ms = departed.values().min().copied();
            departed.retain(|_, left_ms| Some(*left_ms) != oldest_ms);
        }
    }
}

impl Swarm {
    /// Sends heartbeats while the node is in a swarm, and replaces its key if it is a clone.
    pub(crate) async fn send_heartbeats(self: Arc<Self>) {
        for round in 0.. {
            self.runtime.clock.sleep(HEARTBEAT_EVERY).await;
            let Some(running) = self.running() else { continue };
            let is_clone = running.until_stopped(running.heartbeat(round)).await == Some(true);
            drop(running);
            if is_clone && let Err(error) = self.replace_key().await {
                tracing::error!(%error, "this node has the same key as another member, and cannot replace it");
            }
        }
    }
}

impl Running {
    /// Whether the swarm has no other member, as opposed to members that this node has not reached.
    pub(crate) fn is_only_member(&self) -> bool {
        let searches_lan = self.sharing.settings.mdns
            && self.joined_at.is_some_and(|at| self.runtime.clock.monotonic() < at + FOUND_ON_LAN_WITHIN);
        let has_met_others = !lock(&self.membership.departed).is_empty();
        self.discovery.select(|_| Some(())).is_empty()
            && (has_met_others || !(searches_lan || self.discovery.expects_members()))
    }

    /// Records that a member has left. It disappears from the list once it is disconnected.
    pub(crate) fn note_departure(&self, node: NodeId) {
        self.membership.add(node, self.runtime.clock.unix_ms().max(self.member(&node).session_ms));
        self.forget_departed();
    }

    /// Removes the members that have not connected again since they left.
    pub(crate) fn forget_departed(&self) {
        let departed = lock(&self.membership.departed);
        self.discovery.forget(|member| {
            departed.get(&member.node.to_string()).is_some_and(|left_ms| member.session_ms <= *left_ms)
        });
    }

    /// Tells the connected members that this node leaves. The others learn it from them.
    pub(crate) async fn announce_departure(&self) {
        let members = self.heartbeat_receivers();
        join_all(
            members
                .iter()
                .map(|member| self.client.ask(&member.node, post("/peer/v1/leave", &()), HEARTBEAT_EVERY)),
        )
        .await;
    }

    pub(crate) fn on_heartbeat(&self, node: &NodeId, heartbeat: &Heartbeat) -> HeartbeatReply {
        let is_current = heartbeat.departed == self.membership.checksum();
        let departed = if is_current { BTreeMap::new() } else { self.membership.departed() };
        let standing = self.standing(self.discovery.member(node).as_ref());
        let witness = self.membership.witnessed.get_or_insert_with(node, 0, Arc::default);
        let mut witness = lock(&witness);
        let is_clone = if *node == self.discovery.id() {
            heartbeat.instance != self.discovery.instance()
        } else {
            witness.is_clone(heartbeat.instance, heartbeat.echo)
        };
        HeartbeatReply { sequence: witness.sequence, is_clone, departed, standing }
    }

    fn heartbeat_receivers(&self) -> Vec<Member> {
        let mut members = self.discovery.members();
        members.retain(|member| member.connected && member.protocol >= OFFERS_AND_HEARTBEATS);
        members
    }

    /// Sends a heartbeat to the witnesses, to one more member in turn, and to those of uncertain standing. Returns whether this node is a clone.
    async fn heartbeat(&self, round: usize) -> bool {
        let request = |echo| {
            let (instance, departed) = (self.discovery.instance(), self.membership.checksum());
            post("/peer/v1/heartbeat", &Heartbeat { instance, echo, departed })
        };
        let members = self.heartbeat_receivers();
        let nodes = members.iter().map(|member| member.node);
        let witnesses = self.discovery.closest_of(&self.discovery.id().0, nodes, WITNESSES);
        let mut chosen = witnesses.clone();
        chosen.extend(round.checked_rem(members.len()).map(|turn| members[turn].node));
        let silent = self.standings.silent();
        let is_uncertain = |one: &&Member| {
            silent.contains(&one.node)
                || (one.protocol >= DIRECTORIES && !self.standings.of(one).is_registered)
        };
        let mut uncertain: Vec<NodeId> = members.iter().filter(is_uncertain).map(|one| one.node).collect();
        let first = (round * UNCERTAIN_MAX).checked_rem(uncertain.len()).unwrap_or(0);
        uncertain.rotate_left(first);
        chosen.extend(uncertain.into_iter().take(UNCERTAIN_MAX));
        let witnesses = &witnesses;
        let sending =
            members.iter().filter(|member| chosen.contains(&member.node)).map(|member| async move {
                let request = request(self.membership.echoes.get(&member.instance).unwrap_or(0));
                let answer = if witnesses.contains(&member.node) {
                    self.client.ask(&member.node, request, HEARTBEAT_EVERY).await
                } else {
                    self.client.ask_in_passing(&member.node, request, HEARTBEAT_EVERY).await
                };
                match answer {
                    Err(PeerError::TooLate(_)) => self.standings.note_silence(member.node),
                    _ => self.standings.note_heard(&member.node),
                }
                let reply: HeartbeatReply = serde_json::from_slice(&answer.ok()??.1).ok()?;
                self.membership.echoes.insert(member.instance, reply.sequence);
                self.standings.note(member, reply.standing);
                Some(reply)
            });
        self.client.close_unused();
        let mut replies = join_all(sending).await;
        // If all machines are clones of one, there is no witness.
        for stream in self.discovery.connect_to_own_key().await {
            if let Ok(Some((_, body))) = self.client.ask_over(stream, request(0), HEARTBEAT_EVERY).await {
                replies.push(serde_json::from_slice(&body).ok());
            }
        }
        let newest_ms = self.newest_plausible_ms();
        for (node, left_ms) in
            replies.iter().flatten().flat_map(|reply| reply.departed.iter().take(REMEMBERED_MAX))
        {
            if let Ok(node) = node.parse()
                && *left_ms <= newest_ms
            {
                self.membership.add(node, *left_ms);
            }
        }
        self.forget_departed();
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
