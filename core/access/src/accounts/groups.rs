//! Evaluates a user's OpenID or LDAP groups. The groups can expire, and they decide whether the user may log in and
//! whether the user is an administrator.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Accounts;
use crate::rows::groups::Case;
use crate::rows::record::User;

impl Accounts {
    /// The user's groups; empty if they have expired or the user has no external identity.
    pub fn groups_of<'a>(&self, user: &'a User) -> &'a BTreeSet<String> {
        static NONE: BTreeSet<String> = BTreeSet::new();
        // `groups_ms` is when the groups were recorded. Without that time, they count as very old.
        let age = || Duration::from_millis(self.now_ms().saturating_sub(user.groups_ms.unwrap_or(0)));
        let are_valid = user.identity.is_some()
            && self.rules.load().group_rules(user).valid_for.is_none_or(|limit| age() < limit);
        if are_valid { &user.groups } else { &NONE }
    }

    /// Whether the user is in a group whose members are administrators.
    pub fn is_administrator_by_group(&self, user: &User) -> bool {
        self.rules
            .load()
            .group_rules(user)
            .administrators
            .iter()
            // `Case` decides whether the comparison of group names ignores case.
            .any(|group| Case::of(user).finds(self.groups_of(user), group))
    }

    /// Whether the user is locked out. This concerns only users whose sole login is through OpenID or LDAP.
    ///
    /// Such a user is locked out if the user is in no allowed group, or comes from an LDAP directory that is no longer
    /// configured.
    pub(crate) fn is_excluded(&self, user: &User) -> bool {
        let rules = self.rules.load();
        let has_only_external_login = user.identity.is_some() && !user.has_own_login();
        if !has_only_external_login {
            return false;
        }
        let has_lost_directory = user.ldap_subject().is_some() && rules.ldap.is_none();
        has_lost_directory || !rules.group_rules(user).admit(self.groups_of(user), Case::of(user))
    }
}
