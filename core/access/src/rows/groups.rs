//! Rules for a user's groups at the identity provider. The node learns a user's groups only at a login, so it trusts
//! them only for a limited time.

use std::collections::BTreeSet;
use std::time::Duration;

use super::record::{Organisation, Team, User};

/// Which groups of the identity provider may log in, and which are administrators. The groups that are linked to teams
/// are stored with each organisation instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRules {
    /// The groups whose members may log in through the provider. If the list is empty, everybody may log in.
    pub allowed: Vec<String>,
    /// The groups whose members are administrators.
    pub administrators: Vec<String>,
    /// How long a login at the provider confirms a user and the groups; `None` means until the next login.
    pub valid_for: Option<Duration>,
}

/// How group names are compared. An LDAP directory ignores case, whereas an OpenID provider might distinguish it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Case {
    Exact,
    Ignored,
}

impl Case {
    pub(crate) fn of(user: &User) -> Self {
        if user.ldap_subject().is_some() { Self::Ignored } else { Self::Exact }
    }

    /// Whether `groups` contains the group `name`.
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
    /// The teams that are linked to at least one of these groups.
    pub(crate) fn teams_of<'a>(
        &'a self,
        groups: &'a BTreeSet<String>,
        case: Case,
    ) -> impl Iterator<Item = &'a Team> {
        let linked = self
            .groups
            .iter()
            .filter(move |(_, team_groups)| team_groups.iter().any(|group| case.finds(groups, group)));
        linked.filter_map(|(team, _)| self.teams.get(team))
    }
}
