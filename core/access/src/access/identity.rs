//! Maps users of the OpenID identity provider to accounts. `Directory` is a snapshot of all accounts, not LDAP.
//!
//! Issuer and subject identify the account. The user's name matters only at the first login, and never grants
//! permissions that were meant for somebody else.

use std::collections::BTreeSet;
use std::sync::Weak;

use dockless_runtime::entropy::hex_id;

use super::Access;
use crate::accounts::name::{account_name, is_promised, is_reserved};
use crate::accounts::{
    AccountError, NameUse, Namespaces, Result, check_free, known_user, name, require_administrator,
    require_lasting,
};
use crate::caller::Caller;
use crate::guard::Guard;
use crate::guard::ldap::{LINK_PREFIX, identity_by_name};
use crate::openid::{NameProof, ProvenUser};
use crate::rows::directory::{Directory, USER};
use crate::rows::record::{Identity, User, encode};

/// The longest subject (OpenID Connect Core, section 2).
const SUBJECT_BYTES_MAX: usize = 255;

impl ProvenUser {
    /// The name that a new account of this user gets.
    pub fn account_name(&self) -> String {
        account_name(&self.name, &self.identity.subject)
    }

    /// Explains a refusal, with the command that resolves it.
    fn refusal(&self, why: &str) -> String {
        let subject = self.identity.subject.replace('\'', r"'\''");
        format!(
            "{why}. An administrator can connect this login to an account: `dockless user link NAME --subject='{subject}'`, \
             for a new account after `dockless user add NAME --openid`"
        )
    }

    /// Checks that this user may take over the existing account `name` at the first login. An administrator must have
    /// prepared the account, so that it has no password or identity yet.
    fn claim(&self, name: &str, account: &User) -> Result<()> {
        if account.identity.as_ref().is_some_and(|known| known.subject == self.identity.subject) {
            let why = format!(
                "{name} is known by another address of the provider, which `openid.former_issuers` must list"
            );
            return Err(AccountError::Exists(self.refusal(&why)));
        }
        if !account.is_prepared() {
            return Err(AccountError::Exists(self.refusal(&format!("there is another user {name} here"))));
        }
        // Require the exact name, because many names simplify to the same account name.
        if self.proof != NameProof::Verified || !self.name.eq_ignore_ascii_case(name) {
            let why = format!(
                "the account {name} needs exactly this user name, or a verified address in one of `openid.domains`"
            );
            return Err(AccountError::Denied(self.refusal(&why)));
        }
        Ok(())
    }
}

impl Access {
    /// Supplies the lookup that tells whether a name had images. Until this is called, a new account can only take its
    /// name over.
    pub fn connect_namespaces(&self, namespaces: Weak<dyn Namespaces>) {
        if let Some(guard) = &self.prepared_guard {
            let _already_connected = guard.accounts.namespaces.set(namespaces);
        }
    }

    /// Logs in a user whom the provider has authenticated.
    pub async fn log_in_proven(&self, user: &ProvenUser) -> Result<Caller> {
        let guard = self.guard_with_accounts()?;
        let known = guard.accounts.current().await;
        let is_new =
            self.linked(&known, &user.identity).is_none() && known.account(&user.account_name()).is_none();
        let is_admitted =
            self.rules.load().settings.groups.admit(&user.groups, crate::rows::groups::Case::Exact);
        let excluded = || {
            if user.are_groups_left_out {
                let why = crate::openid::GROUPS_LEFT_OUT;
                return AccountError::Denied(format!("`openid.allowed_groups` cannot be checked: {why}"));
            }
            let groups = Vec::from_iter(user.groups.iter().map(String::as_str)).join(", ");
            let groups = if groups.is_empty() {
                "none; check `openid.groups_claim` and `openid.scopes`"
            } else {
                &groups
            };
            AccountError::Denied(format!(
                "you are in none of `openid.allowed_groups`. The provider names these: {groups}"
            ))
        };
        let groups_ms = Some(guard.accounts.now_ms());
        let used = if is_new && is_admitted {
            Some(guard.accounts.use_of(&user.account_name()).await?)
        } else {
            None
        };
        let file = guard.file().await;
        let decide = |directory: &Directory| {
            let (name, account) = match self.linked(directory, &user.identity) {
                Some((name, account)) => (name.clone(), account.clone()),
                None if !is_admitted => return Err(excluded()),
                None => self.first_login(guard, directory, user, used)?,
            };
            let account = User {
                identity: Some(user.identity.clone()),
                groups: user.groups.clone(),
                groups_ms,
                ..account
            };
            // Refuse if a different person has this name in the password file.
            if account.is_shadowed(file.hash(&name).is_some()) {
                return Err(AccountError::Exists(
                    user.refusal(&format!("there is another user {name} here")),
                ));
            }
            if account.disabled {
                return Err(AccountError::Denied(format!("{name} is disabled")));
            }
            Ok((vec![(format!("{USER}{name}"), Some(encode(account)))], name))
        };
        // Update an existing account even if the user is no longer admitted, so that the user's tokens lose the former
        // groups.
        let name = guard.accounts.update(decide).await?;
        if !is_admitted {
            return Err(excluded());
        }
        guard.known(&name, None).await.map_err(|_| AccountError::Denied(format!("{name} may not log in")))
    }

    /// Links the provider's user `subject` to the local user `name`, who has an account or is in the password file. If
    /// `subject` is `None`, removes the link.
    ///
    /// The user's tokens and memberships stay, but the sessions end. The subject `ldap:NAME` means a user of the LDAP
    /// directory. The LDAP password then replaces the account's password.
    pub async fn link(&self, caller: &Caller, name: &str, subject: Option<&str>) -> Result<()> {
        require_administrator(caller)?;
        require_lasting(caller, name)?;
        let guard = self.guard_with_accounts()?;
        let identity = match subject {
            Some(subject) => Some(Box::pin(self.identity(subject)).await?),
            None => None,
        };
        let is_ldap_identity = identity.as_ref().is_some_and(Identity::is_of_ldap);
        if is_ldap_identity {
            let consequence = "could log in without the LDAP directory: remove that line first";
            guard.accounts.check_not_in_file(name, consequence).await?;
        }
        let links_file_user = identity.is_some() && guard.file().await.hash(name).is_some();
        let used = if links_file_user { guard.accounts.use_of(name).await? } else { NameUse::default() };
        // The administrator's word counts as the first confirmation by the provider.
        let confirmed_ms = (identity.is_some() && !is_ldap_identity).then(|| guard.accounts.now_ms());
        // A new random link id ends the user's sessions.
        let link_id = Some(hex_id(&*guard.runtime.entropy, 8));
        let decide = |directory: &Directory| {
            let linked = identity.as_ref().and_then(|identity| self.linked(directory, identity));
            if let Some((other, _)) = linked.filter(|(other, _)| *other != name) {
                let why =
                    format!("this subject logs in as {other}: first run `dockless user unlink {other}`");
                return Err(AccountError::Exists(why));
            }
            let account = if links_file_user && directory.account(name).is_none() {
                name::check_user(name, &self.rules.load().settings.upstreams)?;
                check_free(directory, name)?;
                guard.accounts.check_unreserved(
                    directory,
                    name,
                    used,
                    &format!("user add {name} --openid"),
                )?;
                User { created_ms: guard.accounts.now_ms(), ..User::default() }
            } else {
                known_user(directory, name)?.clone()
            };
            if identity.is_none() && account.identity.is_none() {
                return Ok((Vec::new(), ()));
            }
            // Refuse if the account belongs to a different person than the user in the password file. That person's
            // tokens would otherwise get the permissions of the user in the file.
            if account.is_shadowed(links_file_user) && linked.is_none() {
                let why =
                    format!("somebody else has the account {name}: first run `dockless user rm {name}`");
                return Err(AccountError::Exists(why));
            }
            let file_user = (account.file_user || links_file_user) && !is_ldap_identity;
            let account = User {
                password: if is_ldap_identity { None } else { account.password.clone() },
                identity: identity.clone(),
                link_id: link_id.clone(),
                file_user,
                groups: BTreeSet::new(),
                groups_ms: confirmed_ms,
                ..account
            };
            Ok((vec![(format!("{USER}{name}"), Some(encode(account)))], ()))
        };
        guard.accounts.update_confirmed(decide).await
    }

    /// Resolves a subject that an administrator has entered: `ldap:NAME`, or the provider's `sub` claim.
    async fn identity(&self, subject: &str) -> Result<Identity> {
        let ldap = self.rules.load().ldap.clone();
        if let Some(ldap) = ldap
            && let Some(name) = subject.strip_prefix(LINK_PREFIX)
        {
            return identity_by_name(&ldap, name).await;
        }
        let invalid = |why: &str| AccountError::Invalid(why.to_owned());
        let issuer = self.rules.load().settings.issuer.clone();
        let issuer =
            issuer.ok_or_else(|| invalid("this node has no identity provider: set `openid.issuer`, or write `ldap:NAME` for a user of `ldap.servers`"))?;
        if subject.is_empty() || subject.len() > SUBJECT_BYTES_MAX || subject.trim() != subject {
            return Err(invalid(
                "the subject is the claim `sub` of the provider: 1 to 255 characters, without blanks around them",
            ));
        }
        Ok(Identity { issuer, subject: subject.to_owned(), entry: None })
    }

    /// The account that is linked to this identity. If there is none, looks for the same subject at the former
    /// addresses of the provider.
    fn linked<'a>(&self, directory: &'a Directory, identity: &Identity) -> Option<(&'a String, &'a User)> {
        let rules = self.rules.load();
        std::iter::once(&identity.issuer).chain(&rules.settings.former_issuers).find_map(|issuer| {
            let is_same = |known: &Identity| {
                known.subject == identity.subject
                    && known.issuer.trim_end_matches('/') == issuer.trim_end_matches('/')
            };
            directory.users.iter().find(|(_, account)| account.identity.as_ref().is_some_and(is_same))
        })
    }

    /// The account for an unknown identity: one that an administrator prepared, or a new one. `used` is `None` if the
    /// login began with an account.
    fn first_login(
        &self,
        guard: &Guard,
        directory: &Directory,
        user: &ProvenUser,
        used: Option<NameUse>,
    ) -> Result<(String, User)> {
        let denied = |why: &str| AccountError::Denied(user.refusal(why));
        if user.proof == NameProof::ForeignDomain {
            return Err(denied("you have no verified address in one of `openid.domains`"));
        }
        let name = user.account_name();
        let rules = self.rules.load();
        if let Some(account) = directory.account(&name) {
            user.claim(&name, account)?;
            return Ok((name, account.clone()));
        }
        check_free(directory, &name)
            .map_err(|error| AccountError::Exists(user.refusal(&error.to_string())))?;
        if !rules.settings.create_users {
            let hint = if user.name.contains('@') {
                "; only an address in `openid.domains` counts without its domain"
            } else {
                ""
            };
            return Err(denied(&format!("there is no account {name}{hint}")));
        }
        let used = used.ok_or_else(|| denied("the accounts have changed meanwhile"))?;
        let unreserved =
            guard.accounts.check_unreserved(directory, &name, used, &format!("user add {name} --openid"));
        unreserved.map_err(|error| denied(&error.to_string()))?;
        // Refuse a name that has another purpose, or is mentioned in the settings. The new account would get what was
        // meant for somebody else.
        if is_reserved(&rules, directory, &name) || is_promised(&rules, directory, &name) {
            return Err(denied(&format!("the name {name} is reserved here")));
        }
        Ok((name, User { created_ms: guard.accounts.now_ms(), ..User::default() }))
    }

    fn guard_with_accounts(&self) -> Result<&Guard> {
        let guard = if self.rules.load().settings.accounts { self.guard() } else { None };
        guard.ok_or_else(|| AccountError::Unavailable("this node has no accounts".to_owned()))
    }
}
