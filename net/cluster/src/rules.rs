//! Compares the registry's settings between the members: whether all apply the settings in the ledger, and whether
//! their configuration files agree.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::profile::{Policy, Profile, Versions};
use crate::raft_member::RaftMember;

impl RaftMember {
    /// What this node announces.
    pub(crate) fn profile(&self) -> Arc<Profile> {
        self.profile.lock().clone()
    }
}

impl Cluster {
    /// Announces the settings of this node's configuration from now on. `hash` is that of all its settings of the
    /// registry.
    pub fn announce_rules(&self, mut policy: Policy, hash: u64) {
        policy.rules = Some(hash);
        *self.policy.write() = policy.clone();
        if let Some(member) = self.member() {
            *member.profile.lock() = Arc::new(Profile::new(policy));
        }
    }

    /// The members that are not known to apply the settings that this release can store.
    #[must_use]
    pub fn members_without_settings(&self) -> Vec<String> {
        let Some(member) = self.member() else { return Vec::new() };
        let is_outdated = |id: u64| member.versions_of(id).settings < Versions::OWN.settings;
        member.others().iter().filter(|(id, _)| is_outdated(**id)).map(|(id, node)| node.label(*id)).collect()
    }

    /// The members whose configuration has other settings of the registry than this node's.
    #[must_use]
    pub fn members_with_other_rules(&self) -> Vec<String> {
        let Some(member) = self.member() else { return Vec::new() };
        let own_hash = member.profile().policy.rules;
        let roster = member.roster.get();
        let differs = |id: &u64| {
            let their_hash = roster.profiles.get(id).and_then(|profile| profile.policy.rules);
            own_hash.is_some() && their_hash.is_some() && own_hash != their_hash
        };
        member.others().iter().filter(|(id, _)| differs(id)).map(|(id, node)| node.label(*id)).collect()
    }
}
