//! Rules for a user's groups at the identity provider. The node learns the groups only at a login, so they expire.

use std::collections::BTreeSet;
use std::time::Duration;

use super::record::{Organisation, Team, User};

/// What the groups of the identity provider mean on this node. Teams name their own groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRules {
    /// Only members of these groups log in at the provider; everybody if it is empty.
    pub allowed: Vec<String>,
    /// The groups whose members are administrators.
    pub administrators: Vec<String>,
    /// How long the groups of a login count; `None` means until the next login.
    pub valid_for: Option<Duration>,
}

/// How the names of groups are compared. An LDAP directory ignores their case, and an OpenID provider may not.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Case {
    Exact,
    Ignored,
}

impl Case {
    pub(crate) fn of(user: &User) -> Self {
        if user.ldap_subject().is_some() { Self::Ignored } else { Self::Exact }
    }

    pub(crate) fn finds(self, groups: &BTreeSet<String>, name: &str) -> bool {
        groups.contains(name)
            || (self == Self::Ignored && groups.iter().any(|group| group.eq_ignore_ascii_case(name)))
    }
}

impl Default for GroupRules {
    fn default() -> Self {
        Self {
            allowed: Vec::new(),
            administrators: Vec::new(),
            valid_for: Some(Duration::from_secs(30 * 24 * 3600)),
        }
    }
}

impl GroupRules {
    /// Whether somebody with these groups may log in at the provider.
    pub(crate) fn admit(&self, groups: &BTreeSet<String>, case: Case) -> bool {
        self.allowed.is_empty()
            || self.allowed.iter().chain(&self.administrators).any(|group| case.finds(groups, group))
    }
}

impl Organisation {
    /// The teams to which one of these groups belongs.
    pub(crate) fn teams_of<'a>(
        &'a self,
        groups: &'a BTreeSet<String>,
        case: Case,
    ) -> impl Iterator<Item = &'a Team> {
        let linked = self
            .groups
            .iter()
            .filter(move |(_, of_team)| of_team.iter().any(|group| case.finds(groups, group)));
        linked.filter_map(|(team, _)| self.teams.get(team))
    }
}
