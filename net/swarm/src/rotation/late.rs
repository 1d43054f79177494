//! Decides which pushes and deletions a member takes back when it learns late that a machine was excluded. No I/O.
//!
//! A machine is excluded by replacing the secret of the swarm. A member that misses the replacement keeps accepting
//! changes from that machine.

use std::collections::BTreeSet;

use dockless_meta::NameChange;
use serde::{Deserialize, Serialize};

/// An exclusion that this node has missed. All times are in milliseconds since 1970.
#[derive(Serialize, Deserialize)]
pub(crate) struct LateExclusion {
    /// When the machine was excluded, by the clock of the member that reported it.
    pub(crate) at_ms: u64,
    /// When the machine was excluded, by this node's clock.
    pub(crate) here_ms: u64,
    /// Since when this node has had a secret that the machine lacks; `None` if this node is only now getting such a
    /// secret.
    #[serde(default)]
    pub(crate) safe_since_ms: Option<u64>,
    /// The ids of the members from before the exclusion, whose signatures the machine cannot forge.
    #[serde(default)]
    pub(crate) trusted: BTreeSet<String>,
}

impl LateExclusion {
    /// Whether a change may come from the excluded machine `id`.
    ///
    /// The machine can forge the time of a change and sign it with a new key. So a change by an untrusted author is
    /// judged by the time at which it arrived here.
    pub(crate) fn covers(&self, id: &str, change: &NameChange, arrived_ms: Option<u64>) -> bool {
        let author = change.stamp.node.to_string();
        let unsafe_time = self.here_ms..self.safe_since_ms.unwrap_or(u64::MAX);
        let is_foreign = change.signature.is_some() && !self.trusted.contains(&author);
        (author == id && change.stamp.time_ms >= self.at_ms)
            || (is_foreign && arrived_ms.is_some_and(|arrived_ms| unsafe_time.contains(&arrived_ms)))
    }
}

#[cfg(test)]
mod tests {
    use dockless_meta::{NodeId, Stamp};

    use super::*;

    #[test]
    fn the_arrival_decides_unless_the_author_is_trusted() {
        let [excluded, trusted, new] = [1, 2, 3].map(|byte| NodeId([byte; 32]));
        let late = LateExclusion {
            at_ms: 100,
            here_ms: 200,
            safe_since_ms: Some(300),
            trusted: [trusted.to_string()].into(),
        };
        let covers = |node, time_ms, arrived_ms| {
            let change = NameChange {
                repository: "app".parse().unwrap(),
                name: dockless_oci::Reference::parse("v1").unwrap(),
                target: None,
                stamp: Stamp { time_ms, node },
                accounts: true,
                signature: Some([0; 64]),
                last_target: None,
            };
            late.covers(&excluded.to_string(), &change, arrived_ms)
        };
        assert!(covers(excluded, 100, None) && covers(excluded, 1, Some(200)) && covers(new, 1, Some(299)));
        assert!(!covers(excluded, 99, None) && !covers(excluded, 99, Some(199)));
        assert!(!covers(trusted, 150, Some(250)) && !covers(new, 350, Some(300)));
    }
}
