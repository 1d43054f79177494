//! Pauses the logins of an OpenID user whom the provider has not confirmed for a while.
//!
//! A provider does not tell the node that a user has left. So the user must log in there within each period of
//! `openid.groups_valid_for`, and all that depends on the account waits for that login.

use std::time::Duration;

use super::Accounts;
use crate::error::Refusal;
use crate::rows::directory::Directory;
use crate::rows::record::User;

impl Accounts {
    /// Whether the user must log in at the OpenID provider before the password and the tokens work again.
    pub fn is_paused(&self, user: &User) -> bool {
        self.is_overdue(user, user.created_ms)
    }

    /// Refuses a login that depends on a paused user. `via` is the id of the token of the login, if it has one.
    pub(crate) fn check_confirmed(
        &self,
        directory: &Directory,
        user: &str,
        via: Option<&str>,
    ) -> Result<(), Refusal> {
        let paused = match via {
            Some(id) => {
                let made_ms = directory.lineage(id).last().map_or(0, |root| root.created_ms);
                let mut owners = directory.lineage(id).map(|token| token.owner.as_str());
                owners
                    .find(|owner| directory.user(owner).is_some_and(|owner| self.is_overdue(owner, made_ms)))
            }
            None => {
                // Without a password, only a login at the provider can have begun the session.
                let is_paused = |account: &User| {
                    (account.groups_ms.is_some() || account.has_own_login()) && self.is_paused(account)
                };
                directory.user(user).is_some_and(is_paused).then_some(user)
            }
        };
        match paused {
            Some(name) => Err(Refusal::Account(format!(
                "the OpenID provider has not confirmed {name} for too long: this login works again once {name} has \
                 logged in to the console through the provider"
            ))),
            None => Ok(()),
        }
    }

    /// Whether the last confirmation is too old. An account may have no record of one; the period then counts from
    /// `unrecorded_ms`.
    fn is_overdue(&self, user: &User, unrecorded_ms: u64) -> bool {
        let rules = self.rules.load();
        let is_of_provider = user.identity.as_ref().is_some_and(|identity| !identity.is_of_ldap());
        // Once the provider is removed from the settings, a user with a password is an ordinary user again.
        if !is_of_provider || (rules.settings.issuer.is_none() && user.has_own_login()) {
            return false;
        }
        let age =
            Duration::from_millis(self.now_ms().saturating_sub(user.groups_ms.unwrap_or(unrecorded_ms)));
        rules.settings.groups.valid_for.is_some_and(|period| age >= period)
    }
}
