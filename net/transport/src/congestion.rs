//! Chooses the congestion control of connections between nodes.
//!
//! Cubic treats each lost packet as congestion, and almost stalls over long distances, so nodes use BBR. But BBR sizes
//! its window by the shortest round trip. In a LAN, a BBR sender almost stalls when a download to the same machine
//! delays its acknowledgements. Agents and guests (nodes that cache another registry) download while they send, so they
//! keep the system's default for connections to nearby nodes.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::{Clock, Lru};
use tokio::net::TcpStream;

/// A node that answers a ping within this time is near. At 1 % loss, Cubic still reaches about 30 Mbit/s with this
/// round trip.
const NEAR_WITHIN: Duration = Duration::from_millis(5);

/// How long a node counts as near after a fast ping. The time is long, because full queues delay all pings while many
/// nodes pull an image. It is limited, because a laptop may move.
const NEAR_FOR: Duration = Duration::from_secs(600);

/// The number of addresses that are remembered: several for each connected node.
const ADDRESSES_MAX: usize = 1_024;

pub(crate) struct CongestionControl {
    clock: Arc<dyn Clock>,
    /// Whether this node is an agent or a guest.
    is_agent: bool,
    /// When the node with each address last answered quickly.
    near: Lru<IpAddr, Duration>,
}

impl CongestionControl {
    pub(crate) fn new(clock: Arc<dyn Clock>, is_agent: bool) -> Self {
        Self { clock, is_agent, near: Lru::new(ADDRESSES_MAX) }
    }

    /// On an agent, marks these addresses as near if their node answered the ping quickly.
    pub(crate) fn on_ping(&self, addresses: &[SocketAddr], took: Duration) {
        if self.is_agent && took <= NEAR_WITHIN {
            let now = self.clock.monotonic();
            for address in addresses {
                self.near.insert(address.ip().to_canonical(), now);
            }
        }
    }

    fn needs_bbr(&self, address: IpAddr) -> bool {
        self.near.get(&address.to_canonical()).is_none_or(|at| self.clock.monotonic() > at + NEAR_FOR)
    }

    /// Switches the socket to BBR, unless its remote address is marked as near.
    pub(crate) fn choose(&self, socket: &TcpStream) {
        if socket.peer_addr().is_ok_and(|address| self.needs_bbr(address.ip())) {
            #[cfg(target_os = "linux")]
            if let Err(error) = socket2::SockRef::from(socket).set_tcp_congestion(b"bbr") {
                tracing::debug!(%error, "BBR is not available: load the kernel module tcp_bbr");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::simulation::Simulation;

    use super::*;

    #[test]
    fn only_an_agent_does_without_bbr_and_only_for_a_node_that_has_lately_been_near() {
        let simulation = Simulation::new(1);
        let clock = simulation.runtime().clock;
        let [agent, member] = [true, false].map(|is_agent| CongestionControl::new(clock.clone(), is_agent));
        let address = SocketAddr::from(([192, 0, 2, 1], 5001));
        agent.on_ping(&[address], 2 * NEAR_WITHIN);
        assert!(agent.needs_bbr(address.ip()));
        for took in [NEAR_WITHIN, 100 * NEAR_WITHIN] {
            agent.on_ping(&[address], took);
            member.on_ping(&[address], took);
            assert!(!agent.needs_bbr("::ffff:192.0.2.1".parse().unwrap()) && member.needs_bbr(address.ip()));
        }
        simulation.block_on(clock.sleep(2 * NEAR_FOR));
        assert!(agent.needs_bbr(address.ip()));
    }
}
