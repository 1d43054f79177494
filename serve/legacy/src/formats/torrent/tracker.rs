//! Tells clients of a torrent about each other.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bt_bencode::Value;

use super::{Announce, Event, HASH_BYTES, InfoHash, bencode, dictionary};

/// How often clients announce themselves.
const INTERVAL: Duration = Duration::from_secs(30 * 60);

/// How often they may do so.
const INTERVAL_MIN: Duration = Duration::from_secs(60);

/// Clients that exchange one torrent. More would not find each other better.
pub const GROUP_PEERS_MAX: usize = 2_000;

/// Clients of all torrents. Each takes 100 bytes.
const PEERS_MAX: usize = 100_000;

/// The clients that are told about each other: those of one torrent that have the same access.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Group {
    /// The torrent.
    pub info_hash: InfoHash,
    /// The repository and digest of its content, if that is private.
    pub private: Option<String>,
}

/// The clients of all torrents. A restart forgets them until their next announce.
#[derive(Debug, Default)]
pub struct Tracker {
    pub(super) groups: HashMap<Group, Members>,
    pub(super) count: usize,
}

#[derive(Debug, Default)]
pub(super) struct Members {
    peers: HashMap<[u8; HASH_BYTES], Peer>,
    downloaded: u64,
}

#[derive(Clone, Debug)]
struct Peer {
    address: SocketAddr,
    is_complete: bool,
    seen: Duration,
}

/// An answer that tells why there is none. Its status is 200, so that clients show it.
#[must_use]
pub fn failure(reason: &str) -> Vec<u8> {
    bencode(&dictionary([("failure reason", Value::from(reason))]))
}

impl Tracker {
    /// Records a client at `address`, and tells it about others.
    pub fn announce(
        &mut self,
        group: &Group,
        address: IpAddr,
        announce: &Announce,
        now: Duration,
    ) -> Vec<u8> {
        self.expire(group, now);
        if announce.event == Event::Stopped {
            self.remove(group, &announce.peer_id);
        } else {
            if !self.knows(group, &announce.peer_id) {
                self.expire_all(now);
            }
            if !self.insert(group, address, announce, now) {
                return failure("too many clients are exchanging content: try again later");
            }
        }
        let nobody = Members::default();
        let members = self.groups.get(group).unwrap_or(&nobody);
        let (complete, incomplete) = members.counts();
        // A complete client needs no others that are complete.
        let useful = |(id, peer): &(&[u8; HASH_BYTES], &Peer)| {
            **id != announce.peer_id && !(announce.is_complete && peer.is_complete)
        };
        let wanted = if announce.event == Event::Stopped { 0 } else { announce.wanted };
        let peers: Vec<_> = members.peers.iter().filter(useful).take(wanted).collect();
        let mut answer = vec![
            ("interval", Value::from(INTERVAL.as_secs())),
            ("min interval", Value::from(INTERVAL_MIN.as_secs())),
            ("tracker id", Value::from("dockless")),
            ("complete", Value::from(complete)),
            ("incomplete", Value::from(incomplete)),
        ];
        if announce.compact {
            answer.push(("peers", Value::ByteStr(compact(&peers, false).into())));
            answer.push(("peers6", Value::ByteStr(compact(&peers, true).into())));
        } else {
            let peer = |(id, peer): &(&[u8; HASH_BYTES], &Peer)| {
                let mut members = vec![
                    ("ip", Value::from(peer.address.ip().to_string())),
                    ("port", Value::from(peer.address.port())),
                ];
                if !announce.no_peer_id {
                    members.push(("peer id", Value::ByteStr(id.to_vec().into())));
                }
                dictionary(members)
            };
            answer.push(("peers", Value::List(peers.iter().map(peer).collect())));
        }
        bencode(&dictionary(answer))
    }

    /// How many clients some torrents have.
    pub fn scrape(&mut self, groups: &[Group], now: Duration) -> Vec<u8> {
        let mut files = std::collections::BTreeMap::new();
        for group in groups {
            self.expire(group, now);
            let Some(members) = self.groups.get(group) else { continue };
            let (complete, incomplete) = members.counts();
            let counts = dictionary([
                ("complete", Value::from(complete)),
                ("downloaded", Value::from(members.downloaded)),
                ("incomplete", Value::from(incomplete)),
            ]);
            files.insert(group.info_hash.to_vec().into(), counts);
        }
        bencode(&dictionary([("files", Value::Dict(files))]))
    }

    fn knows(&self, group: &Group, id: &[u8; HASH_BYTES]) -> bool {
        self.groups.get(group).is_some_and(|members| members.peers.contains_key(id))
    }

    /// Returns whether there was room.
    fn insert(&mut self, group: &Group, address: IpAddr, announce: &Announce, now: Duration) -> bool {
        let is_new = !self.knows(group, &announce.peer_id);
        let members = self.groups.get(group).map_or(0, |members| members.peers.len());
        if is_new && (self.count >= PEERS_MAX || members >= GROUP_PEERS_MAX) {
            return false;
        }
        let members = self.groups.entry(group.clone()).or_default();
        let address = SocketAddr::new(address.to_canonical(), announce.port);
        let peer = Peer { address, is_complete: announce.is_complete, seen: now };
        members.peers.insert(announce.peer_id, peer);
        members.downloaded += u64::from(announce.event == Event::Completed);
        self.count += usize::from(is_new);
        true
    }

    fn remove(&mut self, group: &Group, id: &[u8; HASH_BYTES]) {
        let Some(members) = self.groups.get_mut(group) else { return };
        self.count -= usize::from(members.peers.remove(id).is_some());
        if members.peers.is_empty() {
            self.groups.remove(group);
        }
    }

    fn expire(&mut self, group: &Group, now: Duration) {
        let Some(members) = self.groups.get_mut(group) else { return };
        self.count -= members.expire(now);
        if members.peers.is_empty() {
            self.groups.remove(group);
        }
    }

    /// Makes room when there are many clients.
    fn expire_all(&mut self, now: Duration) {
        if self.count < PEERS_MAX / 2 {
            return;
        }
        let count = &mut self.count;
        self.groups.retain(|_, members| {
            *count -= members.expire(now);
            !members.peers.is_empty()
        });
    }
}

impl Members {
    /// Removes clients that are silent for two intervals; returns their number.
    fn expire(&mut self, now: Duration) -> usize {
        let before = self.peers.len();
        self.peers.retain(|_, peer| peer.seen + 2 * INTERVAL > now);
        before - self.peers.len()
    }

    fn counts(&self) -> (u64, u64) {
        let complete = self.peers.values().filter(|peer| peer.is_complete).count();
        (complete as u64, (self.peers.len() - complete) as u64)
    }
}

/// The addresses of one family as bytes.
fn compact(peers: &[(&[u8; HASH_BYTES], &Peer)], six: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (_, peer) in peers.iter().filter(|(_, peer)| peer.address.is_ipv6() == six) {
        match peer.address.ip() {
            IpAddr::V4(address) => bytes.extend_from_slice(&address.octets()),
            IpAddr::V6(address) => bytes.extend_from_slice(&address.octets()),
        }
        bytes.extend_from_slice(&peer.address.port().to_be_bytes());
    }
    bytes
}
