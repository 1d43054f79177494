//! Chooses the addresses that this node announces. A machine can have thousands, such as those of all Kubernetes
//! Services, at which other machines cannot reach it. Other members keep only eight addresses of a node, and drop its
//! libp2p Identify message if the message exceeds 4 KiB.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};

use libp2p::Multiaddr;

use crate::transport::{ip_address, multiaddr, socket_address};

/// The maximum number of announced addresses that other machines can dial directly. Members keep one more: the address
/// that worked last.
const DIRECT_MAX: usize = 7;

/// The maximum number of announced loopback addresses: one for each IP version.
const LOOPBACK_MAX: usize = 2;

/// The maximum number of announced addresses through relays.
const RELAYED_MAX: usize = 8;

/// Up to this number of addresses, each change is announced at once. With more addresses, changes are announced in
/// batches.
const FEW: usize = 32;

/// The addresses on which this node listens.
pub(crate) struct OwnAddresses {
    /// The addresses from the settings, which are announced first.
    advertised: Vec<Multiaddr>,
    listening: Vec<Multiaddr>,
    /// The addresses at which other members have seen this node.
    confirmed: HashSet<IpAddr>,
    chosen: Vec<Multiaddr>,
    has_changed: bool,
}

impl OwnAddresses {
    pub(crate) fn new(advertised: &[SocketAddr]) -> Self {
        let advertised = advertised.iter().copied().map(multiaddr).collect();
        Self {
            advertised,
            listening: Vec::new(),
            confirmed: HashSet::new(),
            chosen: Vec::new(),
            has_changed: true,
        }
    }

    pub(crate) fn add(&mut self, address: Multiaddr) {
        let is_link_local =
            matches!(ip_address(&address), Some(IpAddr::V6(ip)) if ip.is_unicast_link_local());
        if !is_link_local && !self.listening.contains(&address) {
            self.listening.push(address);
            self.has_changed = true;
        }
    }

    pub(crate) fn remove(&mut self, address: &Multiaddr) {
        self.listening.retain(|known| known != address);
        self.has_changed = true;
    }

    /// Records that a member sees this node at `ip`. Returns true if this node listens at `ip` and no member had
    /// confirmed that address before.
    pub(crate) fn confirm(&mut self, ip: IpAddr) -> bool {
        if self.confirmed.contains(&ip) {
            return false;
        }
        let is_own = self.listening.iter().filter_map(socket_address).any(|socket| socket.ip() == ip);
        if is_own {
            self.confirmed.insert(ip);
            self.has_changed = true;
        }
        is_own
    }

    pub(crate) fn are_few(&self) -> bool {
        self.listening.len() <= FEW
    }

    /// The addresses that were announced so far, and those to announce now; `None` if they are the same.
    pub(crate) fn choose(&mut self) -> Option<(Vec<Multiaddr>, Vec<Multiaddr>)> {
        if !self.has_changed {
            return None;
        }
        self.has_changed = false;

        let (loopback, mut direct): (Vec<SocketAddr>, Vec<SocketAddr>) =
            self.listening.iter().filter_map(socket_address).partition(|address| address.ip().is_loopback());
        let mut network_sizes: HashMap<u128, usize> = HashMap::new();
        for socket in &direct {
            *network_sizes.entry(network(socket.ip())).or_default() += 1;
        }
        // Prefer confirmed addresses, then networks with few local addresses: a real interface has only a few.
        let rank = |address: &SocketAddr| {
            if self.confirmed.contains(&address.ip()) { 0 } else { network_sizes[&network(address.ip())] }
        };
        direct.sort_by_key(rank);
        // Drop the unconfirmed addresses in networks with more than `DIRECT_MAX` local addresses, unless there are no
        // others.
        if direct.first().is_some_and(|best| rank(best) <= DIRECT_MAX) {
            direct.retain(|address| rank(address) <= DIRECT_MAX);
        }
        direct.truncate(DIRECT_MAX.saturating_sub(self.advertised.len()));

        let sockets = direct.into_iter().chain(loopback.into_iter().take(LOOPBACK_MAX)).map(multiaddr);
        let mut chosen = self.advertised.clone();
        chosen.extend(sockets.filter(|address| !self.advertised.contains(address)));
        let relayed = self.listening.iter().rev().filter(|address| socket_address(address).is_none());
        chosen.extend(relayed.take(RELAYED_MAX).cloned());
        if chosen == self.chosen {
            return None;
        }
        let before = std::mem::replace(&mut self.chosen, chosen.clone());
        Some((before, chosen))
    }
}

/// The prefix of an address that the Services of a Kubernetes cluster share: 12 bits in IPv4, and 64 in IPv6.
fn network(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits() >> 20),
        IpAddr::V6(ip) => ip.to_bits() >> 64 << 64,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Multiaddr {
        multiaddr(SocketAddr::new(text.parse().unwrap(), 5001))
    }

    /// A machine with 500 Services, 100 pods, and then its own address.
    fn machine(own: &str) -> OwnAddresses {
        let mut addresses = OwnAddresses::new(&[]);
        (0..500).for_each(|at| addresses.add(address(&format!("10.96.{}.{}", at / 250, at % 250 + 1))));
        (1..=100).for_each(|at| addresses.add(address(&format!("fe80::{at}"))));
        [own, "127.0.0.1"].into_iter().for_each(|own| addresses.add(address(own)));
        addresses
    }

    #[test]
    fn the_addresses_of_services_and_pods_are_not_announced() {
        let mut addresses = machine("10.9.0.2");
        assert_eq!(addresses.choose().unwrap().1, [address("10.9.0.2"), address("127.0.0.1")]);
        assert!(addresses.choose().is_none());
    }

    #[test]
    fn an_address_among_those_of_services_is_announced_once_a_member_has_seen_it() {
        let mut addresses = machine("10.96.9.9");
        assert_eq!(addresses.choose().unwrap().1.len(), DIRECT_MAX + 1);
        assert!(!addresses.confirm("192.0.2.1".parse().unwrap()), "it is that of a NAT");
        assert!(addresses.confirm("10.96.9.9".parse().unwrap()));
        assert_eq!(addresses.choose().unwrap().1, [address("10.96.9.9"), address("127.0.0.1")]);
    }
}
