//! Known members of the swarm.
//!
//! After connecting, a member *describes* itself with a line of `key=value` words. The code calls this description
//! `agent`, because libp2p's Identify protocol sends it as the agent version.

use std::net::SocketAddr;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_overlay::Position;

use crate::identity::position_of_node;
use crate::protocol::{Incompatible, Protocol};

/// The maximum number of addresses of a member: both IP versions on several interfaces, and its public ones.
const ADDRESSES_MAX: usize = 8;

/// The maximum length of a host name that is shown.
const NAME_CHARS_MAX: usize = 64;

/// The maximum length of a description. libp2p drops Identify messages above 4 KiB, addresses and key included.
const AGENT_BYTES_MAX: usize = 2 << 10;

/// How to connect to a member, as far as this node or another member knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    pub node: NodeId,
    /// Its addresses; if there are none, they are looked up.
    pub addresses: Vec<SocketAddr>,
    /// Whether it is behind a NAT, so that its relays must be looked up if the addresses fail.
    pub uses_relay: bool,
    /// Its zone; empty without one.
    pub zone: String,
}

/// A member of the swarm, as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// The Kademlia key of its id.
    pub position: Position,
    /// The host name that it reports.
    pub name: String,
    /// Whether it reports that it has user accounts.
    pub accounts: bool,
    /// Whether it reports that it has the accounts and settings of the swarm.
    pub shares_accounts: bool,
    /// Whether it reports that it keeps no replicas.
    pub is_cache: bool,
    /// The zone that it reports; empty without one.
    pub zone: String,
    /// The names of the registries that it reports to mirror.
    pub upstreams: Vec<String>,
    /// Its addresses; the one that worked last comes first.
    pub addresses: Vec<SocketAddr>,
    /// Whether there is a connection now.
    pub connected: bool,
    /// Whether the connection was closed because it was unused, and no attempt to connect has failed since.
    pub idle: bool,
    /// Whether it has announced a relay.
    pub uses_relay: bool,
    /// Whether the only connection is relayed by another member.
    pub relayed: bool,
    /// When it was last connected, in milliseconds since 1970.
    pub seen_ms: u64,
    /// When this node first met it, in milliseconds since 1970.
    pub met_ms: u64,
    /// When it last returned or restarted, in milliseconds since 1970. Its disk may have been replaced or restored
    /// between two sessions, so facts about its content hold for one session only.
    pub session_ms: u64,
    /// A random number that it chooses at each start; 0 if unknown.
    pub instance: u64,
    /// The number of the [`Protocol`] that it announced; 0 until it has described itself.
    pub protocol: u32,
    /// The lowest number that it works with; 0 if it announces none, as 0.4.0 does.
    pub(crate) minimum: u32,
    /// Whether it has described itself on the current connection.
    pub(crate) is_described: bool,
    /// The round-trip time of a packet.
    pub round_trip: Option<Duration>,
}

impl Member {
    /// A member of which only the id is known.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            position: position_of_node(&node),
            name: String::new(),
            is_cache: false,
            idle: false,
            uses_relay: false,
            is_described: false,
            accounts: false,
            shares_accounts: false,
            zone: String::new(),
            upstreams: Vec::new(),
            addresses: Vec::new(),
            connected: false,
            relayed: false,
            seen_ms: 0,
            met_ms: 0,
            session_ms: 0,
            instance: 0,
            protocol: 0,
            minimum: 0,
            round_trip: None,
        }
    }

    /// A member of which only the id and the name are known.
    #[must_use]
    pub fn named(node: NodeId, name: &str) -> Self {
        Self { name: plain(name), ..Self::new(node) }
    }

    /// A member that this node knows only from another member's answer.
    pub(crate) fn introduced(contact: &Contact) -> Self {
        let addresses = contact.addresses.iter().copied().take(ADDRESSES_MAX).collect();
        Self {
            addresses,
            uses_relay: contact.uses_relay,
            zone: plain(&contact.zone),
            ..Self::new(contact.node)
        }
    }

    /// Whether it is connected or idle, as opposed to lost.
    #[must_use]
    pub fn is_reachable(&self) -> bool {
        self.connected || self.idle
    }

    /// Whether it is connected, and its description and session are current.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.connected && self.is_described
    }

    /// Whether it has described itself since it was last lost, or since this node started.
    #[must_use]
    pub fn has_description(&self) -> bool {
        self.protocol > 0
    }

    /// Why this node refuses it, if its description says so. The message calls it `name`.
    #[must_use]
    pub fn incompatibility(&self, name: &str) -> Option<Incompatible> {
        if !self.has_description() {
            return None;
        }
        Protocol { number: self.protocol, minimum: self.minimum }.check(name).err()
    }

    /// How to connect to it.
    #[must_use]
    pub fn contact(&self) -> Contact {
        let addresses = self.addresses.clone();
        let zone = self.zone.clone();
        Contact { node: self.node, addresses, uses_relay: self.uses_relay, zone }
    }

    /// Adds an address that worked; it is tried first from now on.
    pub(crate) fn reached_at(&mut self, address: SocketAddr) {
        self.addresses.retain(|known| *known != address);
        self.addresses.insert(0, address);
        self.addresses.truncate(ADDRESSES_MAX);
    }

    /// Takes the addresses that the member announced. Only the address that worked last stays ahead of them; other
    /// earlier addresses stay if there is room.
    pub(crate) fn announces(&mut self, addresses: &[SocketAddr]) {
        let earlier = self.addresses.split_off(self.addresses.len().min(1));
        for address in addresses.iter().chain(&earlier) {
            if self.addresses.len() < ADDRESSES_MAX && !self.addresses.contains(address) {
                self.addresses.push(*address);
            }
        }
    }

    /// Records a new connection, and the `address` that was dialled for it. Returns whether the member was lost before.
    pub(crate) fn on_connection(
        &mut self,
        address: Option<SocketAddr>,
        is_relayed: bool,
        now_ms: u64,
    ) -> bool {
        let was_lost = !self.is_reachable();
        // The description stays valid only if another connection to the member was still open.
        self.is_described &= self.connected;
        if was_lost {
            self.begin_session(now_ms);
            self.protocol = 0;
            self.instance = 0;
        }
        self.connected = true;
        self.idle = false;
        self.relayed = is_relayed;
        self.seen_ms = now_ms;
        if let Some(address) = address {
            self.reached_at(address);
        }
        was_lost
    }

    /// Records what the member says about itself. Returns whether it is new, has restarted or has moved.
    pub(crate) fn on_description(&mut self, agent: &str, addresses: &[SocketAddr], now_ms: u64) -> bool {
        let instance_before = self.instance;
        let was_unknown = !self.has_description();
        self.describe(agent);
        // The member restarted before its old connection timed out, or while it was idle.
        if instance_before != 0 && instance_before != self.instance {
            self.begin_session(now_ms);
        }
        let addresses_before = self.addresses.clone();
        self.announces(addresses);
        was_unknown || instance_before != self.instance || addresses_before != self.addresses
    }

    /// Starts a new session. Its time is always later than that of the previous one, because it identifies the session.
    fn begin_session(&mut self, now_ms: u64) {
        self.session_ms = now_ms.max(self.session_ms + 1);
    }

    /// Parses the description that a member sends. It is shown to users, so only harmless characters are kept.
    pub(crate) fn describe(&mut self, agent: &str) {
        self.upstreams.clear();
        self.zone.clear();
        self.shares_accounts = false;
        // A description without a `protocol` word means version 1.
        self.protocol = 1;
        self.minimum = 0;
        self.instance = 0;
        self.is_cache = false;
        self.is_described = true;
        for word in agent.split(' ') {
            match word.split_once('=') {
                Some(("name", name)) => self.name = plain(name),
                Some(("zone", zone)) => self.zone = plain(zone),
                Some(("accounts", accounts)) => self.accounts = accounts == "yes",
                Some(("shares", shares)) => self.shares_accounts = shares == "accounts",
                Some(("role", role)) => self.is_cache = role == "cache",
                Some(("upstream", name)) => self.upstreams.push(name.to_owned()),
                Some(("protocol", version)) => self.protocol = version.parse().unwrap_or(1).max(1),
                Some(("minimum", version)) => self.minimum = version.parse().unwrap_or(0),
                Some(("instance", number)) => self.instance = number.parse().unwrap_or(0),
                _ => {}
            }
        }
    }
}

/// The characters of a name that are harmless in a terminal.
fn plain(name: &str) -> String {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "-._".contains(*letter);
    name.chars().filter(is_plain).take(NAME_CHARS_MAX).collect()
}

/// The description of this node for other members, which [`Member::describe`] parses.
pub(crate) fn agent(name: &str, accounts: bool, zone: &str, is_cache: bool, instance: u64) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let zone = if zone.is_empty() { String::new() } else { format!(" zone={zone}") };
    let accounts = if accounts { "yes" } else { "no" };
    let role = if is_cache { " role=cache" } else { "" };
    let protocol = format!("protocol={} minimum={}", Protocol::OWN.number, Protocol::OWN.minimum);
    format!("dockless/{version} name={name} accounts={accounts}{zone}{role} {protocol} instance={instance}")
}

/// Adds the registries that this node mirrors to its description, as many as fit.
pub(crate) fn with_upstreams(mut agent: String, upstreams: &[String]) -> String {
    for word in upstreams.iter().map(|name| format!(" upstream={name}")) {
        if agent.len() + word.len() <= AGENT_BYTES_MAX {
            agent.push_str(&word);
        }
    }
    agent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_of_a_member_contains_only_safe_characters() {
        let mut member = Member::new(NodeId([1; 32]));
        member.describe(&agent("host-1.lan", true, "rack-7", true, 9));
        assert!(member.is_cache);
        assert_eq!((member.protocol, member.instance), (Protocol::OWN.number, 9));
        let described = (member.name.as_str(), member.accounts, member.zone.as_str());
        assert_eq!(described, ("host-1.lan", true, "rack-7"));
        member.describe("x name=\u{1b}[31mred accounts=maybe =");
        assert_eq!((member.name.as_str(), member.accounts), ("31mred", false));
        assert_eq!(member.protocol, 1);
    }

    #[test]
    fn the_description_decides_whether_a_member_is_refused() {
        let mut member = Member::new(NodeId([1; 32]));
        assert_eq!(member.incompatibility("b"), None);
        for (description, expected) in [
            ("dockless/0.3.0 protocol=4", Some(Incompatible::TooOld("b".to_owned()))),
            ("protocol=100 minimum=99", Some(Incompatible::TooNew("b".to_owned()))),
            ("dockless/0.4.0 protocol=5", None),
            (&agent("b", false, "", false, 9), None),
        ] {
            member.describe(description);
            assert_eq!(member.incompatibility("b"), expected, "{description}");
        }
        assert_eq!(member.minimum, Protocol::OWN.minimum);
    }

    #[test]
    fn the_last_working_address_comes_first() {
        let mut member = Member::new(NodeId([1; 32]));
        let at = |port| SocketAddr::from(([192, 0, 2, 1], port));
        member.announces(&(1..=10).map(at).collect::<Vec<_>>());
        member.reached_at(at(20));
        member.reached_at(at(3));
        assert_eq!((member.addresses[0], member.addresses[1], member.addresses.len()), (at(3), at(20), 8));
        member.announces(&[at(30)]);
        assert_eq!(member.addresses[..2], [at(3), at(30)], "a full list takes a new address");
    }
}
