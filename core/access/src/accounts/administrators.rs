//! Whether a change of a user would leave the node without an administrator.

use super::{AccountError, Accounts, Directory, Result, User};
use crate::{Caller, Principal};

/// A user's name, and the record after a change; `None` if the change removes the user.
type Changed<'a> = (&'a str, Option<&'a User>);

impl Accounts {
    /// Whether nobody can log in yet, as after the first start.
    pub async fn is_unused(&self) -> bool {
        let rules = self.rules.load_full();
        let has_others = self.passwords.is_some() || rules.settings.issuer.is_some() || rules.ldap.is_some();
        !has_others && self.try_current().await.is_ok_and(|directory| directory.users.is_empty())
    }

    /// Whether no administrator could log in without this user.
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

    /// Refuses a change after which no administrator could log in. Only the operator may make it.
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
        Err(AccountError::Invalid(format!(
            "{} is the last administrator: make another one first, or run the command on the node's own machine",
            changed.0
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

    pub(crate) fn has_administrator(
        &self,
        directory: &Directory,
        in_file: &[String],
        changed: Option<Changed<'_>>,
    ) -> bool {
        let rules = self.rules.load();
        let settings = &rules.settings;
        let changed = |name: &str| changed.filter(|(own, _)| *own == name).map(|(_, user)| user);
        let is_enabled = |name: &String| {
            changed(name).unwrap_or(directory.account(name)).is_none_or(|user| !user.disabled)
        };
        let is_provider = |issuer: &str| {
            let mut known = settings.issuer.iter().chain(&settings.former_issuers);
            settings.issuer.is_some()
                && known.any(|one| one.trim_end_matches('/') == issuer.trim_end_matches('/'))
        };
        let can_log_in = |user: &User| {
            let is_known = user
                .identity
                .as_ref()
                .is_some_and(|identity| identity.is_of_ldap() || is_provider(&identity.issuer));
            !user.disabled && (user.password.is_some() || (is_known && !self.is_excluded(user)))
        };
        let is_administrator = |(name, user): (&String, &User)| {
            changed(name).unwrap_or(Some(user)).is_some_and(|user| {
                can_log_in(user)
                    && (user.administrator
                        || settings.administrators.contains(name)
                        || self.is_administrator_by_group(user))
            })
        };
        in_file.iter().any(is_enabled) || directory.users.iter().any(is_administrator)
    }
}
