//! What happens to a quarter of the hosts during a rollout.

use std::process::Command;

use super::driver;
use super::hosts::{Hosts, Node};

/// The uplink of a host that trickles, in kbit/s. It still receives at the full rate, so others wait for its pieces.
const TRICKLE_KBIT: u32 = 500;

/// A fault of a host. Its connections stay open.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    Vanish,
    Freeze,
    Trickle,
}

impl Fault {
    pub(super) const ALL: [Self; 3] = [Self::Vanish, Self::Freeze, Self::Trickle];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Vanish => "vanish",
            Self::Freeze => "freeze",
            Self::Trickle => "trickle",
        }
    }

    /// Lets it happen to a host and its node.
    pub(super) fn strike(self, host: usize, node: &Node) -> Result<(), String> {
        match self {
            Self::Vanish => {
                driver::run(Hosts::within("sw", "ip").args(["link", "set", &format!("p{host}"), "nomaster"]))
            }
            Self::Freeze => {
                driver::run(Command::new("sh").args(["-c", &format!("kill -STOP {}", node.0.id())]))
            }
            Self::Trickle => {
                let shape =
                    format!("qdisc replace dev e0 root tbf rate {TRICKLE_KBIT}kbit burst 16kb latency 100ms");
                driver::run(Hosts::within(host, "tc").args(shape.split(' ')))
            }
        }
    }
}
