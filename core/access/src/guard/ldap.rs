//! The accounts of people in an LDAP directory: their logins, and the regular check that they are still there.
//!
//! Nodes that share their accounts each query the LDAP directory themselves, and write changes into the account. A node
//! that finds a person missing clears the account's `groups_ms`. The account is then unconfirmed, which makes all other
//! nodes query again.
//!
//! In comments, "the directory" is the LDAP directory. The type `Directory` is something else: a snapshot of the node's
//! accounts. A person's subject is the id of the LDAP entry, or its DN if the directory shows no id. Because a DN can
//! be reused, such an account also stores a mark (`Identity::entry`), which a later entry would not have.

use std::sync::Arc;

use dockless_oci::Digest;
use dockless_runtime::BoxFuture;
use dockless_runtime::entropy::hex_id;

use super::Guard;
use crate::accounts::name::{account_name, is_promised, is_reserved};
use crate::accounts::{AccountError, NameUse, check_free, delete_tokens};
use crate::caller::Caller;
use crate::error::Refusal;
use crate::ldap::{Check, Continuity, Found, Ldap, Person, Query, is_name, mark_after_absence};
use crate::rows::directory::{Directory, USER};
use crate::rows::groups::Case;
use crate::rows::record::{Identity, LDAP_ISSUER, User, encode};

/// Prefix that marks a subject of `dockless user link` as a name in the LDAP directory.
pub(crate) const LINK_PREFIX: &str = "ldap:";

/// Prefix of Docker Hub's access tokens, which docker also sends to its mirrors.
pub(crate) const HUB_TOKEN_PREFIX: &str = "dckr_";

/// What is known about a user name and password without querying the LDAP directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordHistory {
    /// The node checks the password itself, or the LDAP directory accepted it last time.
    Harmless,
    /// The password would be sent to the directory for the first time.
    Untried,
    /// The directory refused the password last time, or it is a credential for another registry.
    Refused,
}

impl User {
    /// Whether `person`, who has the subject of this account, is still the person to whom the account belongs.
    fn continuity(&self, person: &Person) -> Continuity {
        self.identity.as_ref().map_or(Continuity::Same, |Identity { subject, entry, .. }| {
            person.continuity(subject, entry.as_deref(), self.created_ms, self.groups_ms)
        })
    }

    /// The account after the directory has confirmed its person. Sessions end if the password has changed there.
    fn confirmed(&self, person: &Person, now_ms: u64) -> Self {
        // The link id is `RANDOM:HASH`, where `HASH` is the hash of the time of the last password change. A change of
        // the link id ends the sessions.
        let link_id = match &person.password_time {
            Some(time) => {
                let random_part =
                    self.link_id.as_deref().and_then(|id| id.split(':').next()).unwrap_or_default();
                Some(format!("{random_part}:{:.16}", Digest::sha256(time.as_bytes()).hex()))
            }
            None => self.link_id.clone(),
        };
        Self {
            // Keep the existing subject, so that the stored account does not change.
            identity: Some(identity_of(person, self.ldap_subject().unwrap_or(&person.subject))),
            link_id,
            groups: person.groups.clone(),
            groups_ms: if self.groups == person.groups {
                self.groups_ms.or(Some(now_ms))
            } else {
                Some(now_ms)
            },
            ..self.clone()
        }
    }

    /// The account after its person has disappeared from the directory. Sessions end permanently; tokens are refused
    /// until the person is back.
    fn unconfirmed(&self, link_id: &str) -> Self {
        if self.groups_ms.is_none() {
            return self.clone();
        }
        Self {
            link_id: Some(link_id.to_owned()),
            groups: Default::default(),
            groups_ms: None,
            ..self.clone()
        }
    }
}

fn identity_of(person: &Person, subject: &str) -> Identity {
    Identity { issuer: LDAP_ISSUER.to_owned(), subject: subject.to_owned(), entry: person.mark_for(subject) }
}

impl Directory {
    /// The names of the LDAP users on whom a login depends. For a login with the token `via`, these are the owners of
    /// that token and of its parent tokens. Otherwise it is `user` alone.
    pub(crate) fn ldap_users_behind<'a>(&'a self, user: &'a str, via: Option<&str>) -> Vec<&'a str> {
        let is_of_ldap =
            |name: &&str| self.user(name).is_some_and(|account| account.ldap_subject().is_some());
        match via {
            Some(id) => self.lineage(id).map(|token| token.owner.as_str()).filter(is_of_ldap).collect(),
            None => [user].into_iter().filter(is_of_ldap).collect(),
        }
    }

    fn account_of(&self, person: &Person) -> Option<(&String, &User)> {
        self.users.iter().find(|(_, account)| {
            account.ldap_subject().is_some_and(|subject| person.has_subject(subject))
                && account.continuity(person) != Continuity::Other
        })
    }
}

/// The identity of the person with this name.
pub(crate) async fn identity_by_name(ldap: &Ldap, name: &str) -> Result<Identity, AccountError> {
    match ldap.ask(Query::Name(name)).await {
        Ok(Found::Person(person)) => Ok(identity_of(&person, &person.subject)),
        Ok(_) => Err(AccountError::Unknown(format!("the LDAP directory has no enabled user {name:?}"))),
        Err(refusal) => Err(AccountError::Unavailable(refusal.to_string())),
    }
}

impl Guard {
    /// Logs in with a password of the directory. The first login creates the account.
    pub(crate) fn login_by_ldap<'a>(
        &'a self,
        ldap: &'a Ldap,
        user: &'a str,
        password: &'a str,
    ) -> BoxFuture<'a, Result<Caller, Refusal>> {
        Box::pin(async move {
            let cache = &ldap.cache;
            let now = self.runtime.clock.monotonic();
            if password.starts_with(HUB_TOKEN_PREFIX) {
                return Err(Refusal::Invalid);
            }
            let key = cache.key_of(user, password);
            let remembered = cache
                .passwords
                .get(&key)
                .filter(|(_, at)| now < at.saturating_add(ldap.settings.check_every));
            if let Some((account, _)) = remembered {
                // A cached `None` means that the password was wrong.
                let (name, before) = account.as_deref().ok_or(Refusal::Invalid)?;
                let is_same =
                    |account: &User| account.identity == before.identity && account.link_id == before.link_id;
                if self.accounts.current().await.user(name).is_some_and(is_same) {
                    return self.known_by_ldap(name).await;
                }
            }
            let person = match ldap.ask(Query::Login { name: user, password }).await? {
                Found::Person(person) => self.with_named_groups(ldap, *person).await,
                Found::Nobody => return Err(Refusal::Invalid),
                Found::WrongPassword => {
                    cache.passwords.insert(key, (None, now));
                    return Err(Refusal::Invalid);
                }
            };
            let (name, account) = self.store_login(ldap, &person).await.map_err(refusal)?;
            let subject = account.ldap_subject().unwrap_or_default();
            *cache.check_of(subject).lock().await = Some(Check { is_present: true, at: now });
            if !ldap.settings.groups.admit(&person.groups, Case::Ignored) {
                return Err(refusal(excluded(&person)));
            }
            cache.passwords.insert(key, (Some(Arc::new((name.clone(), account))), now));
            self.known_by_ldap(&name).await
        })
    }

    /// Adds the groups that the settings or a team name by their DN. An account stores no other DNs, which are long.
    async fn with_named_groups(&self, ldap: &Ldap, mut person: Person) -> Person {
        let directory = self.accounts.current().await;
        let rules = &ldap.settings.groups;
        let of_teams =
            directory.organisations.values().flat_map(|organisation| organisation.groups.values()).flatten();
        for named in rules.allowed.iter().chain(&rules.administrators).chain(of_teams) {
            if person.memberships.has_dn(named) {
                person.groups.insert(named.clone());
            } else if Case::Ignored.finds(&person.memberships.ambiguous, named) {
                tracing::warn!(
                    group = named,
                    user = person.name,
                    "several LDAP groups have this name, so it gives the user no permissions; name the group by its DN"
                );
            }
        }
        person
    }

    async fn known_by_ldap(&self, name: &str) -> Result<Caller, Refusal> {
        // Refuse a name that is in the password file: `known` would return the rights of that other user.
        if self.file().await.hash(name).is_some() {
            return Err(Refusal::Account(format!("there is another user {name} in the password file")));
        }
        self.known(name, None).await
    }

    /// Writes what the directory says into the person's account, and returns its name and record.
    async fn store_login(&self, ldap: &Ldap, person: &Person) -> Result<(String, User), AccountError> {
        let new_name = account_name(person.name.split('@').next().unwrap_or_default(), &person.subject);
        let is_admitted = ldap.settings.groups.admit(&person.groups, Case::Ignored);
        let directory = self.accounts.current().await;
        let is_new = directory.account_of(person).is_none() && directory.account(&new_name).is_none();
        let is_in_file = self.file().await.hash(&new_name).is_some();
        let used = if is_new && is_admitted { Some(self.accounts.use_of(&new_name).await?) } else { None };
        let now_ms = self.accounts.now_ms();
        let decide = |directory: &Directory| -> Result<_, AccountError> {
            let (name, account) = match directory.account_of(person) {
                Some((name, account)) => (name.clone(), account.clone()),
                None if !is_admitted => return Err(excluded(person)),
                None => {
                    (new_name.clone(), self.first_ldap_login(directory, person, &new_name, is_in_file, used)?)
                }
            };
            if account.disabled {
                return Err(AccountError::Denied(format!("{name} is disabled")));
            }
            // Delete the account's tokens if the directory cannot prove that this is still the same person.
            let is_unproven = account.continuity(person) == Continuity::Unproven;
            let mut rows = delete_tokens(directory, |token| is_unproven && token.owner == name);
            let account = account.confirmed(person, now_ms);
            rows.push((format!("{USER}{name}"), Some(encode(&account))));
            Ok((rows, (name, account)))
        };
        self.accounts.update(decide).await
    }

    /// The account for an unknown person: one that an administrator prepared, or a new one. `used` is `None` if the
    /// login began with an account.
    fn first_ldap_login(
        &self,
        directory: &Directory,
        person: &Person,
        name: &str,
        is_in_file: bool,
        used: Option<NameUse>,
    ) -> Result<User, AccountError> {
        let refused = |why: String| {
            let subject = format!("{LINK_PREFIX}{}", person.name.replace('\'', r"'\''"));
            AccountError::Denied(format!(
                "{why}. An administrator can connect this login to an account: `dockless user link NAME \
                 --subject='{subject}'`, for a new account after `dockless user add NAME --ldap`"
            ))
        };
        // The directory assigns names, so an administrator who wrote this name into a rule meant this person.
        // That does not hold if `name` is only a simplified form of the person's name, which many people may share.
        let is_meant = person.name.eq_ignore_ascii_case(name);
        if let Some(account) = directory.account(name) {
            if !account.is_prepared() || !is_meant || is_in_file {
                return Err(refused(format!("there is another user {name} here")));
            }
            return Ok(account.clone());
        }
        check_free(directory, name).map_err(|error| refused(error.to_string()))?;
        let used = used.ok_or_else(|| refused("the accounts have changed meanwhile".to_owned()))?;
        let unreserved =
            self.accounts.check_unreserved(directory, name, used, &format!("user add {name} --ldap"));
        unreserved.map_err(|error| refused(error.to_string()))?;
        let rules = self.rules.load();
        let is_named = rules.settings.administrators.iter().any(|user| user == name)
            || rules.account_policy.rules().iter().any(|rule| rule.users.iter().any(|user| user == name));
        let is_for_this_person = is_meant && is_named;
        let is_for_another = is_promised(&rules, directory, name) && !is_for_this_person;
        if is_in_file || is_reserved(&rules, directory, name) || is_for_another {
            return Err(refused(format!("the name {name} is reserved here")));
        }
        Ok(User { created_ms: self.accounts.now_ms(), ..User::default() })
    }

    /// Checks that the person of an account is still in the directory, and updates the groups.
    ///
    /// `by_token` says that the login uses a token. A token may be very old, so a matching DN alone does not prove that
    /// it belongs to the same person.
    pub(crate) fn confirm<'a>(&'a self, name: &'a str, by_token: bool) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let ldap = self.rules.load().ldap.clone().ok_or(Refusal::Invalid)?;
            let directory = self.accounts.current().await;
            let subject = directory.account(name).and_then(User::ldap_subject).ok_or(Refusal::Invalid)?;
            let check = ldap.cache.check_of(subject);
            let mut check = check.lock().await;
            let now = self.runtime.clock.monotonic();
            let is_confirmed =
                self.accounts.current().await.account(name).is_some_and(|user| user.groups_ms.is_some());
            // Reuse a recent check only if it agrees with the account, which another node may have changed.
            let is_current = |check: &Check| {
                now < check.at.saturating_add(ldap.settings.check_every) && check.is_present == is_confirmed
            };
            let is_present = match check.filter(is_current) {
                Some(check) => check.is_present,
                None => {
                    let is_present = self.ask_and_store(&ldap, name, subject).await?;
                    *check = Some(Check { is_present, at: now });
                    is_present
                }
            };
            if !is_present {
                return Err(Refusal::Invalid);
            }
            // Refuse a token if the subject is only a DN and there is no mark, because the token could belong to an
            // earlier person with the same DN.
            let has_no_mark =
                |account: &User| account.identity.as_ref().is_some_and(|identity| identity.entry.is_none());
            if by_token
                && is_name(subject)
                && self.accounts.current().await.account(name).is_some_and(has_no_mark)
            {
                return Err(Refusal::Account(format!(
                    "the LDAP directory shows no id of {name}, so a token could be that of an earlier user of this name: \
                     log in with the password, or let `ldap.bind_dn` read `entryUUID` or `createTimestamp`"
                )));
            }
            Ok(())
        })
    }

    /// Queries the directory and updates the account. Returns whether the person is still in the directory.
    async fn ask_and_store(&self, ldap: &Ldap, name: &str, subject: &str) -> Result<bool, Refusal> {
        let person = match ldap.ask(Query::Subject(subject)).await? {
            Found::Person(person) => Some(self.with_named_groups(ldap, *person).await),
            Found::Nobody | Found::WrongPassword => None,
        };
        let now_ms = self.accounts.now_ms();
        let link_id = hex_id(&*self.runtime.entropy, 8);
        let decide = |directory: &Directory| -> Result<_, AccountError> {
            let account = directory.account(name).filter(|account| account.ldap_subject() == Some(subject));
            let account =
                account.ok_or_else(|| AccountError::Denied(format!("{name} has changed meanwhile")))?;
            let changed = match &person {
                Some(person) if account.continuity(person) == Continuity::Same => {
                    account.confirmed(person, now_ms)
                }
                Some(_) => account.unconfirmed(&link_id),
                None => {
                    let identity = account.identity.clone().map(|identity| Identity {
                        entry: mark_after_absence(subject, identity.entry),
                        ..identity
                    });
                    User { identity, ..account.unconfirmed(&link_id) }
                }
            };
            let is_changed = changed != *account;
            Ok((vec![(format!("{USER}{name}"), Some(encode(changed)))], is_changed))
        };
        let directory = self.accounts.current().await;
        let is_same = |person: &Person| {
            directory.account(name).is_some_and(|account| account.continuity(person) == Continuity::Same)
        };
        let stored = self.accounts.update(decide).await;
        if person.as_ref().is_some_and(is_same) {
            return stored.map(|_| true).map_err(refusal);
        }
        // Refuse the user even if the account could not be updated. Skip the log message if the account was already up
        // to date (`Ok(false)`).
        if stored != Ok(false) {
            tracing::info!(
                user = name,
                "a user is removed, disabled or replaced in the LDAP directory; sessions and tokens are refused"
            );
        }
        Ok(false)
    }
}

fn excluded(person: &Person) -> AccountError {
    let mut why = format!("{} is in none of `ldap.allowed_groups`", person.name);
    if let Some(name) = person.memberships.ambiguous.first() {
        why = format!("{why}; a name that several groups have, such as {name}, counts only as a DN");
    }
    AccountError::Denied(why)
}

fn refusal(error: AccountError) -> Refusal {
    match error {
        AccountError::Unavailable(reason) => {
            tracing::warn!(reason, "cannot store what the LDAP directory says about a user, who gets 503");
            Refusal::Unavailable("the account cannot be updated from the LDAP directory now")
        }
        error => Refusal::Account(error.to_string()),
    }
}
