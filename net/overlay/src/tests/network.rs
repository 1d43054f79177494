//! The members of a simulated swarm, their tables and their connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_meta::{NodeId, Stamp};

use super::malicious::Conduct;
use super::repositories::Held;
use super::{ABSENT_AFTER, PROBED_EVERY, TICK, ZONES};
use crate::table::{self, Known, MEMBERS_MAX, NEIGHBOURS};
use crate::{Directory, Lease, Neighbour, Position};

/// The number of members in a bucket of Kademlia.
const BUCKET: usize = 20;

pub(super) struct Network {
    pub(super) nodes: Vec<Node>,
    pub(super) now: Duration,
    pub(super) random: fastrand::Rng,
    /// The latest version of each repository.
    pub(super) latest: Vec<u64>,
    /// The change that made each version of each repository.
    pub(super) stamps: BTreeMap<(usize, u64), Stamp>,
    /// The HTTP requests of all nodes.
    pub(super) requests: usize,
    /// The storage members by position, from which the model of Kademlia fills tables.
    storage: BTreeMap<u64, usize>,
}

pub(super) struct Node {
    pub(super) position: Position,
    pub(super) zone: &'static str,
    pub(super) is_cache: bool,
    pub(super) is_up: bool,
    pub(super) conduct: Conduct,
    /// Its side of a partition.
    pub(super) side: bool,
    pub(super) started: Duration,
    pub(super) table: BTreeMap<usize, Peer>,
    /// The members of the table that it has lost.
    pub(super) lost: BTreeSet<usize>,
    /// Each connection with its last use.
    pub(super) links: BTreeMap<usize, Duration>,
    pub(super) directory: Directory<usize>,
    pub(super) held: BTreeMap<usize, Held>,
    /// The version that it knows of each repository, with or without the content.
    pub(super) names: BTreeMap<usize, u64>,
    pub(super) leases: BTreeMap<usize, Lease>,
    /// Until when an answer about each repository is reused.
    pub(super) reused: BTreeMap<usize, Duration>,
    /// The members that came, went or restarted since its last tick.
    pub(super) moved: BTreeSet<usize>,
    neighbours: Vec<Neighbour>,
    /// The members that stay in the table, and whether they are probed.
    watched: BTreeMap<usize, bool>,
    /// The requests and handshakes that it has received.
    pub(super) load: usize,
}

/// What one node knows of another.
#[derive(Clone, Copy)]
pub(super) struct Peer {
    pub(super) position: Position,
    pub(super) is_cache: bool,
    pub(super) is_lost: bool,
    pub(super) met: Duration,
    pub(super) seen: Duration,
    pub(super) session: u64,
    started: Duration,
}

pub(super) fn id(node: usize) -> NodeId {
    let mut id = [0; 32];
    id[..8].copy_from_slice(&(node as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    id[24..].copy_from_slice(&(node as u64).to_be_bytes());
    NodeId(id)
}

pub(super) fn index(id: NodeId) -> usize {
    usize::try_from(u64::from_be_bytes(*id.0.last_chunk().unwrap())).unwrap()
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap()
}

impl Network {
    /// A swarm that has grown node by node. A tenth of them are caches.
    pub(super) fn new(count: usize, seed: u64) -> Self {
        let random = fastrand::Rng::with_seed(seed);
        let (nodes, latest, stamps, storage) = Default::default();
        let mut network = Self { nodes, now: Duration::ZERO, random, latest, stamps, requests: 0, storage };
        for node in 0..count {
            network.add(ZONES[node % ZONES.len()], node % 10 == 9);
            if node % 200 == 199 {
                network.now += TICK;
                (0..=node).for_each(|node| network.close_surplus_links(node));
            }
        }
        // Each has refreshed its Kademlia table once.
        (0..count).for_each(|node| network.bootstrap(node));
        network.tick();
        network
    }

    pub(super) fn add(&mut self, zone: &'static str, is_cache: bool) {
        let position = Position(self.random.u64(..));
        self.add_at(position, zone, is_cache);
    }

    pub(super) fn add_at(&mut self, position: Position, zone: &'static str, is_cache: bool) {
        self.nodes.push(Node {
            position,
            zone,
            is_cache,
            is_up: true,
            conduct: Conduct::Honest,
            side: false,
            started: self.now,
            table: BTreeMap::new(),
            lost: BTreeSet::new(),
            links: BTreeMap::new(),
            directory: Directory::new(position),
            held: BTreeMap::new(),
            names: BTreeMap::new(),
            leases: BTreeMap::new(),
            reused: BTreeMap::new(),
            moved: BTreeSet::new(),
            neighbours: Vec::new(),
            watched: BTreeMap::new(),
            load: 0,
        });
        self.bootstrap(self.nodes.len() - 1);
        self.storage.extend((!is_cache).then_some((position.0, self.nodes.len() - 1)));
    }

    /// The model of Kademlia: the node meets up to twenty storage members in each bucket, around a random key.
    pub(super) fn bootstrap(&mut self, node: usize) {
        let own = self.nodes[node].position.0;
        for bucket in 0..40 {
            let within = u64::MAX >> (bucket + 1);
            let first = (own ^ (within + 1)) & !within;
            let key = first | self.random.u64(..=within);
            let members = self.storage.range(key..=first | within).chain(self.storage.range(first..key));
            let members = members.map(|(_, member)| *member).filter(|member| self.reaches(node, *member));
            for member in members.take(BUCKET).collect::<Vec<_>>() {
                self.connect(node, member);
            }
        }
    }

    /// A restart loses everything but the disk.
    pub(super) fn restart(&mut self, node: usize) {
        let restarted = &mut self.nodes[node];
        (restarted.started, restarted.directory) = (self.now, Directory::new(restarted.position));
        restarted.held.values_mut().for_each(Held::restart);
        (restarted.leases, restarted.reused) = Default::default();
        for member in std::mem::take(&mut restarted.links).into_keys() {
            self.nodes[member].links.remove(&node);
            self.connect(node, member);
        }
    }

    /// A random running node.
    pub(super) fn any(&mut self) -> usize {
        loop {
            let node = self.random.usize(..self.nodes.len());
            if self.nodes[node].is_up {
                return node;
            }
        }
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.nodes[from].is_up && self.nodes[to].is_up && self.nodes[from].side == self.nodes[to].side
    }

    /// Uses or opens a connection. If that fails, the member counts as lost.
    pub(super) fn connect(&mut self, from: usize, to: usize) -> bool {
        let now = self.now;
        if !self.reaches(from, to) {
            let node = &mut self.nodes[from];
            node.links.remove(&to);
            if let Some(peer) = node.table.get_mut(&to).filter(|peer| !peer.is_lost) {
                (peer.is_lost, peer.seen) = (true, now);
                node.lost.insert(to);
                node.moved.insert(to);
            }
            return false;
        }
        self.nodes[to].load += usize::from(!self.nodes[from].links.contains_key(&to));
        self.meet(from, to);
        self.meet(to, from);
        true
    }

    fn meet(&mut self, node: usize, other: usize) {
        let Node { position, is_cache, started, .. } = self.nodes[other];
        let now = self.now;
        let node = &mut self.nodes[node];
        node.links.insert(other, now);
        let new = Peer { position, is_cache, is_lost: true, met: now, seen: now, session: 0, started };
        let peer = node.table.entry(other).or_insert(new);
        if peer.is_lost || peer.started != started {
            peer.session += 1;
            node.lost.remove(&other);
            node.moved.insert(other);
        }
        (peer.is_lost, peer.seen, peer.started) = (false, now, started);
    }

    /// Sends a request.
    pub(super) fn request(&mut self, from: usize, to: usize) -> bool {
        self.requests += 1;
        let is_reached = self.connect(from, to);
        self.nodes[to].load += usize::from(is_reached);
        is_reached && self.nodes[to].conduct != Conduct::Silent
    }

    /// The storage members that a node takes for reachable, including itself.
    pub(super) fn storage_members(&self, node: usize) -> impl Iterator<Item = (NodeId, Position)> {
        let own = &self.nodes[node];
        let others = own.table.iter().filter(|(_, peer)| !peer.is_lost && !peer.is_cache);
        let others = others.map(|(member, peer)| (id(*member), peer.position));
        others.chain((!own.is_cache).then_some((id(node), own.position)))
    }

    /// The `count` of these that are closest to a key.
    pub(super) fn closest_known(&self, node: usize, key: Position, count: usize) -> Vec<(NodeId, Position)> {
        let own = &self.nodes[node];
        let others = own.table.iter().filter(|(_, peer)| !peer.is_lost && !peer.is_cache);
        let mut members = Vec::with_capacity(own.table.len() + 1);
        others.for_each(|(member, peer)| members.push((key.distance(peer.position), *member)));
        members.extend((!own.is_cache).then_some((key.distance(own.position), node)));
        if count < members.len() {
            members.select_nth_unstable(count);
            members.truncate(count);
        }
        members.into_iter().map(|(distance, member)| (id(member), Position(key.0 ^ distance))).collect()
    }

    pub(super) fn tick(&mut self) {
        self.now += TICK;
        let running: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_up).collect();
        for node in &running {
            self.probe(*node);
            self.keep_directory(*node);
        }
        running.iter().for_each(|node| self.keep_repositories(*node));
        self.now += TICK / 3;
        running.iter().for_each(|node| self.close_surplus_links(*node));
        self.now -= TICK / 3;
        running.iter().for_each(|node| self.trim_table(*node));
    }

    fn trim_table(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        if node.table.len() <= MEMBERS_MAX {
            return;
        }
        let known = node.table.iter().map(|(member, peer)| Known {
            node: id(*member),
            position: peer.position,
            is_cache: peer.is_cache,
            is_in_use: node.links.contains_key(member) || node.watched.contains_key(member),
            seen_ms: millis(peer.seen),
        });
        let mut known: Vec<Known> = known.collect();
        while known.len() > MEMBERS_MAX
            && let Some(evicted) = table::evictee(node.position, &known)
        {
            known.retain(|member| member.node != evicted);
            node.table.remove(&index(evicted));
            node.lost.remove(&index(evicted));
            node.moved.insert(index(evicted));
        }
    }

    /// Pings, probes of watched members, and attempts to reach lost ones.
    fn probe(&mut self, node: usize) {
        let own = &self.nodes[node];
        let now = self.now;
        let mut due: Vec<usize> =
            own.links.keys().copied().filter(|member| !self.reaches(node, *member)).collect();
        due.extend(
            own.neighbours
                .iter()
                .map(|(member, ..)| index(*member))
                .filter(|member| *member != node && !own.links.contains_key(member)),
        );
        let mut moved = Vec::new();
        let probed = own.watched.iter().filter(|(_, is_probed)| **is_probed).map(|(member, _)| member);
        for (member, peer) in probed.chain(&own.lost).filter_map(|member| own.table.get_key_value(member)) {
            let unseen = now.saturating_sub(peer.seen);
            if peer.is_lost && unseen >= ABSENT_AFTER && unseen < ABSENT_AFTER + TICK {
                moved.push(*member);
            }
            let is_due = if peer.is_lost {
                unseen.as_secs() % PROBED_EVERY.as_secs() < TICK.as_secs()
            } else {
                unseen >= PROBED_EVERY && !own.links.contains_key(member)
            };
            due.extend(is_due.then_some(*member));
        }
        self.nodes[node].moved.extend(moved);
        for member in due {
            self.connect(node, member);
        }
    }

    fn keep_directory(&mut self, node: usize) {
        let own = &self.nodes[node];
        let now = self.now;
        let mut after = own.neighbours.clone();
        if !own.moved.is_empty() && !own.is_cache {
            let closest = table::closest(own.position, self.storage_members(node), NEIGHBOURS + 1);
            let session = |member: usize| own.table.get(&member).map_or(0, |peer| peer.session);
            after = closest
                .into_iter()
                .map(|id| (id, self.nodes[index(id)].position, session(index(id))))
                .collect();
            for (member, claims) in own.directory.handovers(&own.neighbours, &after, now) {
                if self.request(node, index(member)) {
                    for claim in claims {
                        self.nodes[index(member)].directory.inherit(
                            super::repositories::key(claim.name),
                            &claim,
                            now,
                        );
                    }
                }
            }
        }
        let own = &mut self.nodes[node];
        own.directory.sweep(now);
        own.watched.clear();
        for held in own.held.values() {
            for member in &held.chosen {
                *own.watched.entry(*member).or_default() |= !held.is_handed_over;
            }
        }
        if !own.is_cache {
            own.watched.extend(
                own.directory.replica_holders(&after).map(|replica_holder| (index(replica_holder), true)),
            );
        }
        own.neighbours = after;
    }

    fn close_surplus_links(&mut self, node: usize) {
        let needs = |one: usize, other: usize| {
            self.nodes[one].neighbours.iter().any(|(member, ..)| index(*member) == other)
        };
        let links = &self.nodes[node].links;
        if links.len() <= table::LINKS_MAX {
            return;
        }
        let closable = links.iter().filter(|(member, _)| !needs(node, **member) && !needs(**member, node));
        let closable = closable.map(|(member, used)| (*used, id(*member))).collect();
        for member in table::surplus_links(links.len(), closable, self.now) {
            self.nodes[node].links.remove(&index(member));
            self.nodes[index(member)].links.remove(&node);
        }
    }
}
