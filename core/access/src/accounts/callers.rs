//! Builds the `Caller` of a user, robot or anonymous client from the accounts and the access rules.
//!
//! A robot is a token with its own user name and permissions. `Directory` is a snapshot of all accounts, and `Htpasswd`
//! is the password file.

use super::Accounts;
use crate::caller::{AccountRights, Caller, LoginToken};
use crate::htpasswd::Htpasswd;
use crate::rows::directory::{Directory, ReadToken};

impl Accounts {
    /// The caller for the robot `token`. `login` is `None` if only the permissions are needed, and nobody has logged
    /// in.
    pub(crate) fn robot_caller(
        &self,
        directory: &Directory,
        token: &ReadToken,
        login: Option<LoginToken>,
    ) -> Caller {
        let account = token.grants.clone();
        let rights = AccountRights { account, public: directory.public(), login, ..AccountRights::default() };
        Caller::with_account(
            Some(token.record.user().into()),
            self.rules.load().account_policy.clone(),
            rights,
        )
    }

    /// The caller for `user`; `None` if the user cannot log in.
    pub(crate) fn user_caller(&self, file: &Htpasswd, directory: &Directory, user: &str) -> Option<Caller> {
        // If the password file has this name, use the account only if an administrator has linked the two.
        let own_account =
            directory.account(user).filter(|account| account.file_user || file.hash(user).is_none());
        // A disabled account blocks its name, even for a user of the password file.
        let is_disabled = directory.account(user).is_some_and(|account| account.disabled);
        if is_disabled || own_account.is_some_and(|account| self.is_excluded(account)) {
            return None;
        }
        let rules = self.rules.load();
        // `proof` changes with the password or the linked identity, and such a change revokes the tokens issued before.
        // `policy` is the rule set for users of the password file, and `account_policy` is the one for all other users.
        let (policy, mut proof, administrator) = match (file.hash(user), directory.user(user)) {
            (Some(hash), _) => (&rules.policy, hash.to_owned(), false),
            (None, Some(account)) => {
                let proof =
                    format!("{} {}", account.created_ms, account.password.as_deref().unwrap_or_default());
                (&rules.account_policy, proof, account.administrator)
            }
            (None, None) => return None,
        };
        if let Some(link) = own_account.and_then(|account| account.link_id.as_deref()) {
            proof.push_str(link);
        }
        let has_groups = own_account.is_some_and(|account| !self.groups_of(account).is_empty());
        let rights = AccountRights {
            administrator: administrator
                || rules.settings.administrators.iter().any(|name| name == user)
                || own_account.is_some_and(|account| self.is_administrator_by_group(account)),
            account: if has_groups { directory.rights_with_groups(user) } else { directory.rights(user) },
            public: directory.public(),
            login: None,
        };
        Some(Caller::with_account(Some(user.into()), policy.clone(), rights).proven_by(&proof))
    }

    pub(crate) fn anonymous_caller(&self, directory: &Directory) -> Caller {
        let rights = AccountRights { public: directory.public(), ..AccountRights::default() };
        Caller::with_account(None, self.rules.load().policy.clone(), rights)
    }
}
