//! Compares the registry's settings between the members: whether all members apply the settings that are stored in the
//! ledger (the replicated metadata), and whether their configuration files agree.

use std::sync::Arc;

use crate::cluster::Cluster;
use crate::profile::{Policy, Profile, Versions};
use crate::raft_member::RaftMember;

impl RaftMember {
    /// The release and the settings that this node announces to the other members.
    pub(crate) fn profile(&self) -> Arc<Profile> {
        self.profile.lock().clone()
    }
}

impl Cluster {
    /// Announces the settings of this node's configuration from now on. `hash` covers all registry settings in that
    /// configuration.
    pub fn announce_rules(&self, mut policy: Policy, hash: u64) {
        policy.rules = Some(hash);
        policy.upstreams.clone_from(&self.policy.read().upstreams);
        self.announce(policy);
    }

    /// Announces the upstreams of this node's configuration that it mirrors, so that no member accepts pushes below their
    /// names.
    pub fn announce_upstreams(&self, upstreams: Vec<String>) {
        let mut policy = self.policy.read().clone();
        if policy.upstreams != upstreams {
            policy.upstreams = upstreams;
            self.announce(policy);
        }
    }

    fn announce(&self, policy: Policy) {
        *self.policy.write() = policy.clone();
        if let Some(member) = self.member() {
            *member.profile.lock() = Arc::new(Profile::new(policy));
        }
    }

    /// The members that may ignore settings that this release stores in the ledger, because their release is older.
    #[must_use]
    pub fn members_without_settings(&self) -> Vec<String> {
        let Some(member) = self.member() else { return Vec::new() };
        let is_outdated = |id: u64| member.versions_of(id).settings < Versions::OWN.settings;
        member.others().iter().filter(|(id, _)| is_outdated(**id)).map(|(id, node)| node.label(*id)).collect()
    }

    /// The members whose configured registry settings differ from this node's.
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
