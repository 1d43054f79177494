//! What follows from a user's groups at the identity provider. The node learns them only at a login, so they expire.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Accounts;
use super::record::{Organisation, Team, User};

/// What the groups of the identity provider mean on this node. Teams name their own groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRules {
    /// Only members of these groups log in at the provider; everybody if it is empty.
    pub allowed: Vec<String>,
    /// Their members are administrators.
    pub administrators: Vec<String>,
    /// How long the groups of a login count; `None` means until the next login.
    pub valid_for: Option<Duration>,
}

/// How the names of groups are compared. An LDAP directory ignores their case, and an OpenID provider may not.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Case {
    Exact,
    Ignored,
}

impl Case {
    pub(super) fn of(user: &User) -> Self {
        if user.ldap_subject().is_some() { Self::Ignored } else { Self::Exact }
    }

    fn finds(self, groups: &BTreeSet<String>, name: &str) -> bool {
        groups.contains(name)
            || (self == Self::Ignored && groups.iter().any(|one| one.eq_ignore_ascii_case(name)))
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
    pub(super) fn admit(&self, groups: &BTreeSet<String>, case: Case) -> bool {
        self.allowed.is_empty()
            || self.allowed.iter().chain(&self.administrators).any(|one| case.finds(groups, one))
    }
}

impl Organisation {
    /// The teams to which one of these groups belongs.
    pub(super) fn teams_of<'a>(
        &'a self,
        groups: &'a BTreeSet<String>,
        case: Case,
    ) -> impl Iterator<Item = &'a Team> {
        let linked =
            self.groups.iter().filter(move |(_, of_team)| of_team.iter().any(|one| case.finds(groups, one)));
        linked.filter_map(|(team, _)| self.teams.get(team))
    }
}

impl Accounts {
    /// The groups of a user that count now.
    pub fn groups_of<'a>(&self, user: &'a User) -> &'a BTreeSet<String> {
        static NONE: BTreeSet<String> = BTreeSet::new();
        let age = || Duration::from_millis(self.now_ms().saturating_sub(user.groups_ms.unwrap_or(0)));
        let counts = user.identity.is_some()
            && self.rules.load().group_rules(user).valid_for.is_none_or(|limit| age() < limit);
        if counts { &user.groups } else { &NONE }
    }

    /// Whether one of the user's groups makes administrators.
    pub fn is_administrator_by_group(&self, user: &User) -> bool {
        self.rules
            .load()
            .group_rules(user)
            .administrators
            .iter()
            .any(|group| Case::of(user).finds(self.groups_of(user), group))
    }

    /// Whether a user can only log in elsewhere, and is in no allowed group there, or in a directory that is not set.
    pub(crate) fn is_excluded(&self, user: &User) -> bool {
        let rules = self.rules.load();
        let is_admitted = || {
            (user.ldap_subject().is_none() || rules.ldap.is_some())
                && rules.group_rules(user).admit(self.groups_of(user), Case::of(user))
        };
        user.identity.is_some() && user.password.is_none() && !user.file_user && !is_admitted()
    }
}
