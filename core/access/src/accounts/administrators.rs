//! Checks whether a change to a user would leave the node without an administrator.
//!
//! Users come from the accounts (`Directory` is a snapshot of them) or from the password file. The parameter `in_file`
//! always lists the configured administrators who are in the password file.

use super::{AccountError, Accounts, Directory, Result, User};
use crate::{Caller, Principal, Settings};

/// A planned change: the user's name and the new record. The record is `None` if the change removes the user.
type Changed<'a> = (&'a str, Option<&'a User>);

impl Accounts {
    /// Whether nobody can log in yet, as after the first start.
    pub async fn is_unused(&self) -> bool {
        let rules = self.rules.load_full();
        let has_others = self.passwords.is_some() || rules.settings.issuer.is_some() || rules.ldap.is_some();
        !has_others && self.try_current().await.is_ok_and(|directory| directory.users.is_empty())
    }

    /// Whether disabling this user would leave no administrator who can log in.
    pub async fn is_last_administrator(&self, name: &str) -> bool {
        let directory = self.current().await;
        let in_file = self.administrators_in_file().await;
        let disabled = directory.users.get(name).map(|user| User { disabled: true, ..user.clone() });
        self.loses_last_administrator(&directory, &in_file, (name, disabled.as_ref()))
    }

    /// The users in `access.administrators` who are in the password file.
    pub(super) async fn administrators_in_file(&self) -> Vec<String> {
        let mut found = Vec::new();
        for name in &self.rules.load_full().settings.administrators {
            if let Some(passwords) = &self.passwords
                && passwords.has_now(name).await
            {
                found.push(name.clone());
            }
        }
        found
    }

    /// Refuses a change after which no administrator could log in. Only the operator, who uses the node's admin socket
    /// (`Principal::Owner`), may make such a change.
    pub(super) fn keep_an_administrator(
        &self,
        directory: &Directory,
        caller: &Caller,
        in_file: &[String],
        changed: Changed<'_>,
    ) -> Result<()> {
        if caller.principal() == Principal::Owner
            || !self.loses_last_administrator(directory, in_file, changed)
        {
            return Ok(());
        }
        let (name, _) = changed;
        Err(AccountError::Invalid(format!(
            "{name} is the last administrator: make another one first, or run the command on the node's own machine"
        )))
    }

    fn loses_last_administrator(
        &self,
        directory: &Directory,
        in_file: &[String],
        changed: Changed<'_>,
    ) -> bool {
        self.has_administrator(directory, in_file, None)
            && !self.has_administrator(directory, in_file, Some(changed))
    }

    /// Whether any administrator can log in. If `changed` is given, answers as if that change had been made.
    pub(crate) fn has_administrator(
        &self,
        directory: &Directory,
        in_file: &[String],
        changed: Option<Changed<'_>>,
    ) -> bool {
        let rules = self.rules.load();
        let settings = &rules.settings;
        let is_enabled = |name: &String| {
            record_after(changed, name, directory.account(name)).is_none_or(|user| !user.disabled)
        };
        if in_file.iter().any(is_enabled) {
            return true;
        }
        for (name, stored) in &directory.users {
            let Some(user) = record_after(changed, name, Some(stored)) else { continue };
            if !self.can_log_in(settings, user) {
                continue;
            }
            if user.administrator
                || settings.administrators.contains(name)
                || self.is_administrator_by_group(user)
            {
                return true;
            }
        }
        false
    }

    /// Whether an account is enabled and has a way to log in: a password, or an OpenID or LDAP identity that the
    /// settings still admit.
    fn can_log_in(&self, settings: &Settings, user: &User) -> bool {
        if user.disabled {
            return false;
        }
        if user.password.is_some() {
            return true;
        }
        let Some(identity) = &user.identity else { return false };
        let has_known_issuer = identity.is_of_ldap() || is_provider(settings, &identity.issuer);
        has_known_issuer && !self.is_excluded(user)
    }
}

/// The record that the user `name` has after a change. `stored` is the record before it.
fn record_after<'a>(changed: Option<Changed<'a>>, name: &str, stored: Option<&'a User>) -> Option<&'a User> {
    match changed {
        Some((changed_name, record)) if changed_name == name => record,
        _ => stored,
    }
}

/// Whether the node has an identity provider, and `issuer` is its current or a former address.
fn is_provider(settings: &Settings, issuer: &str) -> bool {
    let mut addresses = settings.issuer.iter().chain(&settings.former_issuers);
    settings.issuer.is_some()
        && addresses.any(|address| address.trim_end_matches('/') == issuer.trim_end_matches('/'))
}
