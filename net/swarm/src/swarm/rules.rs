//! Compares registry settings across members: whether the others apply the settings in the ledger (the metadata store),
//! and whether their configuration files have the same settings.
//!
//! The code calls the registry settings in a configuration file *rules*.

use std::sync::atomic::Ordering;

use dockless_transport::Member;

use super::Swarm;

impl Swarm {
    /// Sets the hash of this node's rules, which is sent to the other members.
    pub fn announce_rules(&self, hash: u64) {
        self.connection.rules_hash.store(hash, Ordering::Relaxed);
    }

    /// Whether this node is in a swarm whose other members do not get its settings.
    #[must_use]
    pub fn keeps_settings_apart(&self) -> bool {
        self.connection.running().is_some() && !self.connection.accounts.is_shared()
    }

    /// If this node shares its settings: the members that do not share them and have not reported their status yet.
    #[must_use]
    pub fn members_without_settings(&self) -> Vec<String> {
        let Some(running) = self.connection.running() else { return Vec::new() };
        let is_outdated = |member: &&Member| {
            self.connection.accounts.is_shared() && running.peers.statuses.given(member).is_none()
        };
        let members = running.peers.discovery.members();
        members.iter().filter(|member| !member.shares_accounts).filter(is_outdated).map(label).collect()
    }

    /// The members whose rules differ from this node's.
    #[must_use]
    pub fn members_with_other_rules(&self) -> Vec<String> {
        let Some(running) = self.connection.running() else { return Vec::new() };
        let own = self.connection.rules_hash.load(Ordering::Relaxed);
        let members = running.peers.discovery.members();
        let differs =
            |member: &&Member| running.peers.statuses.given(member).is_some_and(|status| status.rules != own);
        members.iter().filter(differs).map(label).collect()
    }
}

fn label(member: &Member) -> String {
    format!("node {} ({:.12})", member.name, member.node.to_string())
}
