//! Manages accounts: users, organisations with teams, tokens, robots and public repositories.
//!
//! Accounts are rows in the ledger, the node's metadata store. `Directory` is a snapshot of these rows, and is
//! unrelated to LDAP. A user or organisation owns the namespace of its name: the repositories below `NAME/`.
//!
//! A robot is a token with its own user name (`OWNER+NAME`) and its own permissions. A workload, such as a CI job, logs
//! in as a robot with a token from an OpenID Connect issuer. A derived token is one that was created by a caller who
//! logged in with another token, its parent.

mod administrators;
mod callers;
mod confirmation;
mod expiry;
mod groups;
pub(crate) mod name;
mod public_key;
mod reserved;
mod robots;
#[cfg(test)]
mod tests;
mod unreadable;
mod without_effect;
mod workload;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, OnceLock, Weak};

use dockless_oci::RepositoryName;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::pool::{Consumer, InUse, Pool, Resource};
use dockless_runtime::{BoxFuture, ProblemKind, Reporter, Runtime};
use parking_lot::RwLock;

use crate::caller::Caller;
use crate::namespace::RuleKind;
use crate::passwords::Passwords;
use crate::pattern::Pattern;
use crate::rows::directory::{Directory, LINEAGE_MAX, ORGANISATION, PUBLIC, TOKEN, USER};
use crate::rows::groups::Case;
use crate::rows::record::{
    self, Grant, Organisation, Role, Team, Token, User, Workload, encode, namespace_of, reached_by,
};
use crate::rows::store::{ATTEMPTS_MAX, AccountStore, RowChange, RowError};
use crate::rules::CurrentRules;
use crate::secret;

pub use public_key::PublicKey;
pub(crate) use reserved::NameUse;
pub use reserved::{IfReserved, Namespaces};

/// Maximum number of wildcard patterns among the public repositories. Each request tries them all.
pub const PUBLIC_PATTERNS_MAX: usize = 1_000;

const PUBLIC_PATTERNS: Resource =
    Resource::new("public patterns with stars", "combine some, or name the repositories");

/// Maximum number of tokens per user or organisation. More suggest a script that never deletes its tokens.
pub const TOKENS_MAX: usize = 1_000;

/// Length of the random secret with which a token signs object storage (S3) requests. A secret that the node computes
/// from its own key has the same length.
const SIGNING_SECRET_BYTES: usize = 20;

/// The shortest password that is accepted.
pub const PASSWORD_CHARS_MIN: usize = 8;

/// The longest password. bcrypt ignores any further bytes.
const PASSWORD_BYTES_MAX: usize = 72;

/// Maximum number of derived tokens that are deleted together with their parent.
///
/// This is half the number of rows that fit into one ledger change. Any further derived tokens stay listed, but are
/// refused as well.
const DERIVED_DELETED_MAX: usize = 500;

/// Maximum number of groups per team.
const TEAM_GROUPS_MAX: usize = 100;
/// Maximum length of a group name in bytes.
const GROUP_BYTES_MAX: usize = 512;

const UNREADABLE: ProblemKind = ProblemKind::warning(
    "access",
    "the accounts cannot be read",
    "the last known ones stay in use, so new accounts and revocations have no effect here",
    "upgrade this node if a later release wrote them, or else run `dockless fsck`",
);

/// Why accounts were not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountError {
    /// The caller has no right to do this, or the account is not the caller's.
    #[error("{0}")]
    Denied(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The name is taken.
    #[error("{0}")]
    Exists(String),
    /// The request would overwrite a change that came in while it waited.
    #[error("{0}")]
    Conflict(String),
    /// There is no such account.
    #[error("{0}")]
    Unknown(String),
    /// The store failed, or the node has no accounts.
    #[error("{0}")]
    Unavailable(String),
}

impl From<RowError> for AccountError {
    fn from(error: RowError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

pub(crate) type Result<T> = std::result::Result<T, AccountError>;

/// A new token. Its secret is not stored, so it can be shown only now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewToken {
    pub id: String,
    /// The user name to log in with.
    pub user: String,
    /// The secret, used as a password. Empty for a token with a public key, and for the robot of a workload.
    pub secret: String,
    /// When the token expires, which is no later than `parent` does.
    pub expires_ms: Option<u64>,
    /// The id of the token that was used to create this token.
    pub parent: Option<String>,
}

/// The parameters of a new token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TokenRequest {
    /// The user or organisation that owns the token.
    pub owner: String,
    /// The name that the owner gives the token.
    pub name: String,
    /// Whether the token is a robot.
    pub robot: bool,
    /// The permissions of the token.
    pub grants: Vec<Grant>,
    /// When the token expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The workloads that log in as the robot, in place of a secret.
    pub workload: Option<Workload>,
    /// The public key that verifies the token's logins, in place of a secret.
    pub key: Option<PublicKey>,
}

/// The accounts of a node.
pub struct Accounts {
    runtime: Runtime,
    /// Set when the ledger is open.
    pub(crate) store: OnceLock<Arc<dyn AccountStore>>,
    /// Set when the registry is open.
    pub(crate) namespaces: OnceLock<Weak<dyn Namespaces>>,
    /// The cached result of the last successful read.
    loaded: RwLock<Arc<Directory>>,
    /// Held while the rows are read. Contains the sequence number of the last read whose result was cached.
    reading: Arc<tokio::sync::Mutex<u64>>,
    reads_begun: AtomicU64,
    reads_failed: AtomicU64,
    /// Divides the limit of `PUBLIC_PATTERNS_MAX` among the owners of namespaces.
    public_patterns: Arc<Pool>,
    rules: CurrentRules,
    /// The password file, which takes precedence over the passwords of accounts.
    passwords: Option<Arc<Passwords>>,
    /// Whether new tokens store a random secret for object storage. This is set in a cluster, because each member would
    /// compute a different secret from its own key.
    pub(crate) stores_signing_secrets: AtomicBool,
    reporter: Reporter,
    /// Whether the last read of the rows failed.
    has_failed: AtomicBool,
}

impl Accounts {
    pub(crate) fn new(runtime: Runtime, rules: CurrentRules, passwords: Option<Arc<Passwords>>) -> Self {
        Self {
            reporter: runtime.reporter(),
            has_failed: false.into(),
            reading: Arc::default(),
            reads_begun: AtomicU64::new(0),
            reads_failed: AtomicU64::new(0),
            public_patterns: Pool::new(&runtime, &PUBLIC_PATTERNS, PUBLIC_PATTERNS_MAX as u64),
            runtime,
            store: OnceLock::new(),
            namespaces: OnceLock::new(),
            loaded: RwLock::default(),
            rules,
            passwords,
            stores_signing_secrets: false.into(),
        }
    }

    /// Uses `store` from now on. Called once.
    pub(crate) fn connect(&self, store: Arc<dyn AccountStore>) {
        let _already_connected = self.store.set(store);
    }

    /// The cached accounts, without checking for changes. Empty while the settings disable accounts.
    fn loaded(&self) -> Arc<Directory> {
        static NONE: LazyLock<Arc<Directory>> = LazyLock::new(Arc::default);
        if !self.rules.load().settings.accounts {
            return NONE.clone();
        }
        self.loaded.read().clone()
    }

    /// The current accounts. If they cannot be read, returns the last version that was read successfully.
    pub(crate) async fn current(&self) -> Arc<Directory> {
        self.try_current().await.unwrap_or_else(|problem| self.last_known(&problem))
    }

    /// As [`Accounts::current`], for code that cannot wait. Only the first call after a change reads the rows.
    pub(crate) fn current_blocking(&self) -> Arc<Directory> {
        let current = self.changed_store().and_then(|store| match store {
            Some(store) => Ok(self.cache(Directory::load(&*store)?)),
            None => Ok(self.loaded()),
        });
        current.unwrap_or_else(|problem| self.last_known(&problem))
    }

    /// Reports a failed read, and returns the cached accounts.
    fn last_known(&self, problem: &dyn std::error::Error) -> Arc<Directory> {
        self.has_failed.store(true, Ordering::Relaxed);
        self.reads_failed.fetch_add(1, Ordering::Relaxed);
        self.reporter.set(Some(UNREADABLE.with(problem)));
        self.loaded()
    }

    /// The current accounts, read again if they have changed. Concurrent requests share one read (single-flight).
    pub(crate) async fn try_current(&self) -> Result<Arc<Directory>> {
        if self.changed_store()?.is_none() {
            return Ok(self.loaded());
        }
        let reads_before = self.reads_begun.load(Ordering::SeqCst);
        let last_cached_read = self.reading.clone().lock_owned().await;
        // Check again, because another request may have read the rows while this one waited for the lock.
        let Some(store) = self.changed_store()? else {
            return Ok(self.loaded());
        };
        // Reuse a read that began after this request: it includes every change that the request must see.
        if *last_cached_read > reads_before {
            return Ok(self.loaded());
        }
        let read_number = self.reads_begun.fetch_add(1, Ordering::SeqCst) + 1;
        // The lock moves into the blocking task, so that cancelling this request cannot let a second read start.
        let read =
            self.runtime.blocking("accounts", move || (Directory::load(&*store), last_cached_read)).await;
        let (directory, mut last_cached_read) = read.map_err(RowError::store)?;
        let directory = self.cache(directory?);
        *last_cached_read = read_number;
        Ok(directory)
    }

    /// The store, if its rows must be read again.
    fn changed_store(&self) -> std::result::Result<Option<Arc<dyn AccountStore>>, RowError> {
        let store = if self.rules.load().settings.accounts { self.store.get() } else { None };
        let Some(store) = store else { return Ok(None) };
        let has_changed = store.revision()? != self.loaded().rows.revision;
        // After a failed read, read again even if nothing has changed: a success clears the reported problem.
        Ok((has_changed || self.has_failed.load(Ordering::Relaxed)).then(|| store.clone()))
    }

    /// Caches `directory`. If that overwrites newer rows from another request, the next request notices the old
    /// revision and reads again.
    fn cache(&self, directory: Directory) -> Arc<Directory> {
        let directory = Arc::new(directory);
        self.has_failed.store(false, Ordering::Relaxed);
        self.reporter.set(None);
        *self.loaded.write() = directory.clone();
        directory
    }

    /// Like [`Accounts::update`], but if `decide` changes nothing, catches up with the cluster and decides again.
    ///
    /// The first decision may have been based on stale rows. Logins use plain `update`, so that they work without a
    /// quorum.
    pub(crate) async fn update_confirmed<T>(
        &self,
        decide: impl Fn(&Directory) -> Result<(Vec<(String, Option<String>)>, T)>,
    ) -> Result<T> {
        let (answer, is_changed) = self.apply(&decide).await?;
        if is_changed || !self.store()?.catch_up().await? {
            return Ok(answer);
        }
        drop(answer);
        self.update(decide).await
    }

    /// Makes the changes that `decide` derives from the current accounts. After a conflicting write, calls `decide`
    /// again.
    ///
    /// `decide` returns the changed rows and the result for the caller. Each row is a key with its new text, or with
    /// `None` to delete the row.
    pub(crate) async fn update<T>(
        &self,
        decide: impl Fn(&Directory) -> Result<(Vec<(String, Option<String>)>, T)>,
    ) -> Result<T> {
        let (answer, _is_changed) = self.apply(decide).await?;
        Ok(answer)
    }

    fn store(&self) -> Result<&dyn AccountStore> {
        let store = self.store.get().map(|store| &**store);
        store.ok_or_else(|| AccountError::Unavailable("this node has no accounts".into()))
    }

    /// Implements `update`, and also returns whether a row has changed.
    async fn apply<T>(
        &self,
        decide: impl Fn(&Directory) -> Result<(Vec<(String, Option<String>)>, T)>,
    ) -> Result<(T, bool)> {
        let store = self.store()?;
        for _ in 0..ATTEMPTS_MAX {
            let directory = self.try_current().await?;
            let (rows, answer) = decide(&directory)?;
            let mut changes = Vec::new();
            for (key, after) in rows {
                let before = directory.rows.rows.get(&key).cloned();
                if before != after {
                    changes.push(RowChange { key, before, after });
                }
            }
            let is_changed = !changes.is_empty();
            if !is_changed || store.change(changes).await? {
                return Ok((answer, is_changed));
            }
        }
        Err(RowError::Contended.into())
    }

    /// The users: all for an administrator, else only the caller.
    pub async fn users(&self, caller: &Caller) -> Result<Vec<(String, User)>> {
        self.users_after(caller, "", usize::MAX).await
    }

    /// At most `limit` of [`Accounts::users`], from behind `after`.
    pub async fn users_after(
        &self,
        caller: &Caller,
        after: &str,
        limit: usize,
    ) -> Result<Vec<(String, User)>> {
        let directory = self.try_current().await?;
        let is_visible =
            |name: &str| caller.is_administrator() || (caller.user() == Some(name) && !caller.has_token());
        let users =
            directory.users.range::<str, _>(behind(after)).filter(|(name, _)| is_visible(name)).take(limit);
        Ok(users.map(|(name, user)| (name.clone(), user.clone())).collect())
    }

    /// Adds a user. Without a password, the user can log in only at an OpenID provider or LDAP directory.
    pub fn add_user<'a>(
        &'a self,
        caller: &'a Caller,
        name: &'a str,
        password: Option<&'a str>,
        administrator: bool,
        if_reserved: IfReserved,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            require_administrator(caller)?;
            require_lasting(caller, name)?;
            name::check_user(name, &self.rules.load().settings.upstreams)?;
            let password = match password {
                Some(password) => Some(self.hash(password).await?),
                None => None,
            };
            let user = User { password, administrator, created_ms: self.now_ms(), ..User::default() };
            // An administrator reaches all repositories, whatever the name.
            let if_reserved = if administrator { IfReserved::TakeOver } else { if_reserved };
            let used = self.use_to_check(name, if_reserved).await?;
            self.update_confirmed(|directory| {
                check_free(directory, name)?;
                if let Some(used) = used {
                    self.check_unreserved(directory, name, used, &format!("user add {name}"))?;
                }
                Ok((vec![(format!("{USER}{name}"), Some(encode(&user)))], ()))
            })
            .await
        })
    }

    /// Removes a user with all tokens and memberships. The repositories stay.
    pub fn remove_user<'a>(&'a self, caller: &'a Caller, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            require_administrator(caller)?;
            self.check_not_in_file(name, "could still log in: disable the user, or remove that line first")
                .await?;
            let in_file = self.administrators_in_file().await;
            self.update_confirmed(|directory| {
                known_user(directory, name)?;
                self.keep_an_administrator(directory, caller, &in_file, (name, None))?;
                let mut rows = remove_account(directory, USER, name);
                for (key, organisation) in &directory.organisations {
                    let mut changed = organisation.clone();
                    changed.members.remove(name);
                    remove_from_teams(&mut changed, name);
                    if changed != *organisation {
                        rows.push((format!("{ORGANISATION}{key}"), Some(encode(changed))));
                    }
                }
                Ok((rows, ()))
            })
            .await
        })
    }

    /// Changes a password: one's own, or as an administrator that of another user. All sessions end.
    pub fn set_password<'a>(
        &'a self,
        caller: &'a Caller,
        name: &'a str,
        password: &'a str,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let may_change_own = caller.user() == Some(name) && !caller.is_limited();
            if !caller.is_administrator() && !may_change_own {
                return Err(AccountError::Denied(
                    "only an administrator may change the password of another user".into(),
                ));
            }
            require_lasting(caller, name)?;
            self.check_not_in_file(name, "the password there would stay valid: change it there").await?;
            let password = Some(self.hash(password).await?);
            self.update_confirmed(|directory| {
            let user = known_user(directory, name)?;
            if user.ldap_subject().is_some() {
                return Err(AccountError::Invalid(format!(
                    "{name} logs in at the LDAP directory: change the password there, or first run `dockless user \
                     unlink {name}`"
                )));
            }
            let user = User { password: password.clone(), ..user.clone() };
            Ok((vec![(format!("{USER}{name}"), Some(encode(user)))], ()))
        })
        .await
        })
    }

    /// Makes a user an administrator, or takes that away.
    pub fn set_administrator<'a>(
        &'a self,
        caller: &'a Caller,
        name: &'a str,
        administrator: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            require_administrator(caller)?;
            if administrator {
                require_lasting(caller, name)?;
            }
            self.change_user(caller, name, |user| user.administrator = administrator).await
        })
    }

    /// Disables a user, or enables the user again.
    pub fn set_disabled<'a>(
        &'a self,
        caller: &'a Caller,
        name: &'a str,
        disabled: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            require_administrator(caller)?;
            self.change_user(caller, name, |user| user.disabled = disabled).await
        })
    }

    /// Refuses a change if the user is in the password file, because the change would not stop that login.
    /// `consequence` completes the error message.
    pub(crate) async fn check_not_in_file(&self, name: &str, consequence: &str) -> Result<()> {
        match &self.passwords {
            Some(passwords) if passwords.has_now(name).await => Err(AccountError::Invalid(format!(
                "{name} is in the password file (`access.htpasswd`), and {consequence}"
            ))),
            _ => Ok(()),
        }
    }

    async fn change_user(&self, caller: &Caller, name: &str, change: impl Fn(&mut User)) -> Result<()> {
        let in_file = self.administrators_in_file().await;
        self.update_confirmed(|directory| {
            let mut user = known_user(directory, name)?.clone();
            change(&mut user);
            self.keep_an_administrator(directory, caller, &in_file, (name, Some(&user)))?;
            Ok((vec![(format!("{USER}{name}"), Some(encode(user)))], ()))
        })
        .await
    }

    /// The organisations: all for an administrator, else those of the caller.
    pub async fn organisations(&self, caller: &Caller) -> Result<Vec<(String, Organisation)>> {
        self.organisations_after(caller, "", usize::MAX).await
    }

    /// At most `limit` of [`Accounts::organisations`], from behind `after`.
    pub async fn organisations_after(
        &self,
        caller: &Caller,
        after: &str,
        limit: usize,
    ) -> Result<Vec<(String, Organisation)>> {
        let directory = self.try_current().await?;
        let user = caller.user().and_then(|name| directory.user(name));
        let groups = user.map(|user| (self.groups_of(user), Case::of(user)));
        let is_visible = |organisation: &Organisation| {
            let is_member = caller.user().is_some_and(|user| organisation.members.contains_key(user))
                || groups.is_some_and(|(groups, case)| organisation.teams_of(groups, case).next().is_some());
            caller.is_administrator() || (is_member && !caller.is_limited())
        };
        let organisations = directory
            .organisations
            .range::<str, _>(behind(after))
            .filter(|(_, organisation)| is_visible(organisation))
            .take(limit);
        Ok(organisations.map(|(name, organisation)| (name.clone(), organisation.clone())).collect())
    }

    /// The organisations whose owner the caller is.
    pub async fn owned_organisations(&self, caller: &Caller) -> Result<Vec<String>> {
        let directory = self.try_current().await?;
        let user = if caller.is_limited() { None } else { caller.user() };
        let owned =
            directory.organisations.keys().filter(|name| user.is_some_and(|user| directory.owns(user, name)));
        Ok(owned.cloned().collect())
    }

    /// Adds an organisation with its first owner.
    pub fn add_organisation<'a>(
        &'a self,
        caller: &'a Caller,
        name: &'a str,
        owner: Option<&'a str>,
        if_reserved: IfReserved,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            require_administrator(caller)?;
            name::check(name)?;
            let created_ms = self.now_ms();
            let used = self.use_to_check(name, if_reserved).await?;
            let is_owner_in_file = self.is_in_file(owner.unwrap_or_default()).await;
            self.update_confirmed(|directory| {
                check_free(directory, name)?;
                if let Some(used) = used {
                    self.check_unreserved(directory, name, used, &format!("org add {name}"))?;
                }
                if let Some(owner) = owner {
                    check_member(directory, owner, is_owner_in_file)?;
                }
                let members = owner.map(|owner| (owner.to_owned(), Role::Owner)).into_iter().collect();
                let organisation = Organisation { created_ms, members, ..Organisation::default() };
                Ok((vec![(format!("{ORGANISATION}{name}"), Some(encode(organisation)))], ()))
            })
            .await
        })
    }

    /// Removes an organisation with its teams and robots. The repositories stay.
    pub fn remove_organisation<'a>(&'a self, caller: &'a Caller, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            require_administrator(caller)?;
            self.update_confirmed(|directory| {
                if !directory.organisations.contains_key(name) {
                    return Err(unknown_organisation(name));
                }
                Ok((remove_account(directory, ORGANISATION, name), ()))
            })
            .await
        })
    }

    /// Adds a member or changes the member's role. If `role` is `None`, removes the member from the organisation and
    /// all its teams.
    pub fn set_member<'a>(
        &'a self,
        caller: &'a Caller,
        organisation: &'a str,
        member: &'a str,
        role: Option<Role>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let is_in_file = self.is_in_file(member).await;
            self.change_organisation(caller, organisation, |directory, organisation| {
                if role.is_some() {
                    check_member(directory, member, is_in_file)?;
                }
                let owners = organisation.members.iter().filter(|(_, role)| **role == Role::Owner);
                let is_only_owner = owners.map(|(name, _)| name).eq([member]);
                if is_only_owner && role != Some(Role::Owner) {
                    return Err(AccountError::Invalid(format!(
                        "{member} is the only owner: make somebody else an owner first"
                    )));
                }
                match role {
                    Some(role) => drop(organisation.members.insert(member.to_owned(), role)),
                    None => {
                        let removed = organisation.members.remove(member);
                        removed.ok_or_else(|| AccountError::Unknown(format!("{member} is not a member")))?;
                        remove_from_teams(organisation, member);
                    }
                }
                Ok(())
            })
            .await
        })
    }

    /// Whether a user of the accounts or the password file has this name.
    pub async fn has_user(&self, name: &str) -> bool {
        self.is_in_file(name).await || self.current().await.users.contains_key(name)
    }

    async fn is_in_file(&self, name: &str) -> bool {
        match &self.passwords {
            Some(passwords) => passwords.has_now(name).await,
            None => false,
        }
    }

    /// Adds a user to a team, and also to the organisation if necessary. If `is_member` is `false`, removes the user
    /// from the team only.
    pub fn set_team_member<'a>(
        &'a self,
        caller: &'a Caller,
        organisation: &'a str,
        team: &'a str,
        member: &'a str,
        is_member: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let is_in_file = self.is_in_file(member).await;
            self.change_organisation(caller, organisation, |directory, organisation| {
                let Some(Team { members, .. }) = organisation.teams.get_mut(team) else {
                    return Err(AccountError::Unknown(format!("there is no team {team}")));
                };
                if is_member {
                    check_member(directory, member, is_in_file)?;
                    members.insert(member.to_owned());
                    organisation.members.entry(member.to_owned()).or_insert(Role::Member);
                } else if !members.remove(member) {
                    return Err(AccountError::Unknown(format!("{member} is not in the team {team}")));
                }
                Ok(())
            })
            .await
        })
    }

    /// Adds or replaces a team. `team` holds the team and the identity provider's groups that belong to it. `None`
    /// removes the team.
    pub fn set_team<'a>(
        &'a self,
        caller: &'a Caller,
        organisation: &'a str,
        name: &'a str,
        team: Option<(Team, BTreeSet<String>)>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            name::check(name)?;
            if let Some((team, groups)) = &team {
                check_within(organisation, &team.grants)?;
                let fits = |group: &String| (1..=GROUP_BYTES_MAX).contains(&group.len());
                if groups.len() > TEAM_GROUPS_MAX || !groups.iter().all(fits) {
                    return Err(AccountError::Invalid(format!(
                        "a team has at most {TEAM_GROUPS_MAX} groups, with names of 1 to {GROUP_BYTES_MAX} bytes"
                    )));
                }
            }
            let at_arrival = OnceLock::new();
            self.change_organisation(caller, organisation, |_, organisation| {
                let stored_groups = organisation.groups.remove(name).unwrap_or_default();
                match &team {
                    Some((team, groups)) => {
                        // A second attempt must not bring back a member whose removal the sender cannot have seen.
                        let stored = organisation.teams.get(name).map(|team| (team.clone(), stored_groups));
                        let has_changed = *at_arrival.get_or_init(|| stored.clone()) != stored;
                        if has_changed && stored != Some((team.clone(), groups.clone())) {
                            return Err(AccountError::Conflict(format!(
                                "another change of the team {name} came first, so this one was not applied: read the \
                                 team again, and repeat it"
                            )));
                        }
                        if !groups.is_empty() {
                            organisation.groups.insert(name.to_owned(), groups.clone());
                        }
                        let non_member =
                            team.members.iter().find(|member| !organisation.members.contains_key(*member));
                        if let Some(member) = non_member {
                            let why =
                                format!("{member} is not a member of the organisation: add the member first");
                            return Err(AccountError::Invalid(why));
                        }
                        organisation.teams.insert(name.to_owned(), team.clone());
                    }
                    None => {
                        let removed = organisation.teams.remove(name);
                        removed.ok_or_else(|| AccountError::Unknown(format!("there is no team {name}")))?;
                    }
                }
                Ok(())
            })
            .await
        })
    }

    async fn change_organisation(
        &self,
        caller: &Caller,
        name: &str,
        change: impl Fn(&Directory, &mut Organisation) -> Result<()>,
    ) -> Result<()> {
        self.update_confirmed(|directory| {
            require_owner(directory, caller, name)?;
            let organisation = directory.organisations.get(name).ok_or_else(|| unknown_organisation(name))?;
            let mut changed = organisation.clone();
            change(directory, &mut changed)?;
            Ok((vec![(format!("{ORGANISATION}{name}"), Some(encode(changed)))], ()))
        })
        .await
    }

    /// The tokens that the caller may revoke, with their ids.
    ///
    /// These are the caller's own tokens, and the robots that belong to, or have grants in, a namespace that the caller
    /// owns. An administrator gets all tokens.
    pub async fn tokens(&self, caller: &Caller) -> Result<Vec<(String, Token)>> {
        self.tokens_after(caller, "", usize::MAX).await
    }

    /// At most `limit` of [`Accounts::tokens`], from behind `after`.
    pub async fn tokens_after(
        &self,
        caller: &Caller,
        after: &str,
        limit: usize,
    ) -> Result<Vec<(String, Token)>> {
        let directory = self.try_current().await?;
        let is_visible = |token: &Token| may_revoke(&directory, caller, token);
        let tokens = directory
            .tokens
            .range::<str, _>(behind(after))
            .filter(|(_, token)| is_visible(&token.record))
            .take(limit);
        Ok(tokens.map(|(id, token)| (id.clone(), token.record.clone())).collect())
    }

    /// Creates a token. If the caller logged in with a token, the new token is valid only as long as that parent.
    pub fn add_token<'a>(
        &'a self,
        caller: &'a Caller,
        request: &'a TokenRequest,
    ) -> BoxFuture<'a, Result<NewToken>> {
        self.make_token(caller, request, None)
    }

    /// The checks of a new token that need neither the accounts nor the clock.
    fn check_token_request(&self, request: &TokenRequest) -> Result<()> {
        let TokenRequest { name, robot, grants, workload, key, .. } = request;
        if workload.is_some() && key.is_some() {
            return Err(AccountError::Invalid("a token has either a key or an issuer".into()));
        }
        if let Some(workload) = workload {
            if !robot {
                return Err(AccountError::Invalid(
                    "only a robot can log in with the token of an issuer".into(),
                ));
            }
            workload.check(&self.rules.load().issuer_names())?;
        }
        if *robot {
            name::check(name)?;
            if grants.is_empty() {
                return Err(AccountError::Invalid(
                    "say what the robot may do: it has no other permissions".into(),
                ));
            }
        } else if name.trim().is_empty()
            || name.chars().count() > name::CHARS_MAX
            || name.chars().any(char::is_control)
        {
            return Err(AccountError::Invalid("give the token a short name that identifies it".into()));
        }
        Ok(())
    }

    /// Makes a token, and deletes the one with the id `replaced` in the same step.
    fn make_token<'a>(
        &'a self,
        caller: &'a Caller,
        request: &'a TokenRequest,
        replaced: Option<&'a str>,
    ) -> BoxFuture<'a, Result<NewToken>> {
        Box::pin(async move {
            let TokenRequest { owner, name, robot, grants, expires_ms, workload, key } = request;
            self.check_token_request(request)?;
            let created_ms = self.now_ms();
            if expires_ms.is_some_and(|end| end <= created_ms) {
                return Err(AccountError::Invalid("the expiry of the token is in the past".into()));
            }
            let parent = caller.login_token().map(str::to_owned);
            let expires_ms = expires_ms.iter().copied().chain(caller.login_expires_ms()).min();

            let entropy = &*self.runtime.entropy;
            let id = hex_id(entropy, secret::ID_BYTES);
            let (secret, hash) = secret::create(entropy, &id);
            // A token with a public key stores the key in place of the hash.
            let hash = key.as_ref().map_or(hash, PublicKey::stored);
            let secret = if workload.is_some() || key.is_some() { String::new() } else { secret };
            let is_stored = !secret.is_empty() && self.stores_signing_secrets.load(Ordering::Relaxed);
            let signing_secret = is_stored.then(|| hex_id(entropy, SIGNING_SECRET_BYTES));

            self.update_confirmed(|directory| {
                require_owner(directory, caller, owner)?;
                if let Some(parent) = &parent {
                    check_lineage(directory, parent)?;
                }
                check_token_owner(directory, request)?;
                if replaced.is_some_and(|id| !directory.tokens.contains_key(id)) {
                    return Err(AccountError::Unknown(format!("the robot {owner}+{name} was deleted meanwhile")));
                }
                if *robot {
                    check_reach(directory, caller, owner, grants)?;
                }
                let mut rows = make_room_for_token(directory, request, replaced, created_ms)?;
                if key.is_some() && directory.tokens.values().any(|token| token.record.hash == hash) {
                    let why = "another token has this key already: its owner or an administrator must delete that one";
                    return Err(AccountError::Exists(why.into()));
                }

                let token = Token {
                    owner: owner.clone(),
                    name: name.clone(),
                    robot: *robot,
                    hash: hash.clone(),
                    grants: grants.clone(),
                    created_ms,
                    expires_ms,
                    parent: parent.clone(),
                    workload: workload.clone(),
                    signing_secret: signing_secret.clone(),
                };
                let new_token = NewToken { id: id.clone(), user: token.user(), secret: secret.clone(), expires_ms, parent: parent.clone() };
                rows.push((format!("{TOKEN}{id}"), Some(encode(token))));
                Ok((rows, new_token))
            })
            .await
        })
    }

    /// Deletes a token and the tokens derived from it, and returns the token. All of them are refused at once.
    pub fn remove_token<'a>(&'a self, caller: &'a Caller, id: &'a str) -> BoxFuture<'a, Result<Token>> {
        Box::pin(async move {
            self.update_confirmed(|directory| {
                let token = directory.tokens.get(id);
                let token = token.filter(|token| may_revoke(directory, caller, &token.record));
                let token = token.ok_or_else(|| AccountError::Unknown(format!("you have no token {id}")))?;
                Ok((delete_tokens(directory, |other| *other == token.record), token.record.clone()))
            })
            .await
        })
    }

    /// The patterns of public repositories that the caller may change.
    pub async fn public(&self, caller: &Caller) -> Result<Vec<String>> {
        self.public_after(caller, "", usize::MAX).await
    }

    /// At most `limit` of [`Accounts::public`], from behind `after`.
    pub async fn public_after(&self, caller: &Caller, after: &str, limit: usize) -> Result<Vec<String>> {
        let directory = self.try_current().await?;
        let after = format!("{PUBLIC}{after}");
        let keys = directory
            .rows
            .rows
            .range::<str, _>(behind(&after))
            .map_while(|(key, _)| key.strip_prefix(PUBLIC));
        let managed = keys.filter(|pattern| require_owner(&directory, caller, namespace_of(pattern)).is_ok());
        Ok(managed.take(limit).map(str::to_owned).collect())
    }

    /// Makes the repositories that match a pattern public, so that everybody may list and pull them, or undoes that.
    pub fn set_public<'a>(
        &'a self,
        caller: &'a Caller,
        pattern: &'a Pattern,
        public: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let text = pattern.as_str();
            self.update_confirmed(|directory| {
                require_owner(directory, caller, namespace_of(text))?;
                let key = format!("{PUBLIC}{text}");
                let is_listed = directory.rows.rows.contains_key(&key);
                let patterns = directory.public.patterns();
                if !public && !is_listed {
                    let wider =
                        patterns.iter().find(|listed| listed.applies_to(text, RuleKind::PublicAccess));
                    let why = match wider {
                        Some(wider) => format!("{text} is public by the pattern {wider}: make that private"),
                        None => format!("{text} is not public"),
                    };
                    return Err(AccountError::Unknown(why));
                }
                let adds_wildcard = public && !is_listed && text.contains('*');
                if adds_wildcard && patterns.len() >= PUBLIC_PATTERNS_MAX {
                    let why =
                        format!("there are {PUBLIC_PATTERNS_MAX} public patterns already: combine some");
                    return Err(AccountError::Invalid(why));
                }
                // Limit each owner to a share of the wildcard patterns. Administrators are exempt.
                if adds_wildcard && !caller.is_administrator() {
                    let owner = namespace_of(text);
                    let of_owner =
                        patterns.iter().filter(|listed| namespace_of(listed.as_str()) == owner).count();
                    let in_use = InUse { own: of_owner as u64, all: patterns.len() as u64 };
                    if !self.public_patterns.allows(in_use, 1) {
                        let refusal = self.public_patterns.refuse(&Consumer::Account(owner.into()));
                        return Err(AccountError::Invalid(refusal.to_string()));
                    }
                }
                Ok((vec![(key, public.then(|| encode(record::Public {})))], ()))
            })
            .await
        })
    }

    /// Whether a repository is among the public repositories, by name or by pattern.
    pub async fn is_public(&self, repository: &RepositoryName) -> bool {
        self.current().await.public.allows(repository.as_str(), crate::policy::Action::Pull)
    }

    /// The wildcard patterns that make a repository public.
    pub async fn public_patterns(&self, repository: &RepositoryName) -> Vec<String> {
        let directory = self.current().await;
        let patterns = directory.public.patterns();
        let matching =
            patterns.iter().filter(|pattern| pattern.applies_to(repository.as_str(), RuleKind::PublicAccess));
        matching.map(ToString::to_string).collect()
    }

    /// Whether a repository is in the namespace of a user or organisation.
    pub async fn has_owner(&self, repository: &RepositoryName) -> bool {
        check_free(&*self.current().await, namespace_of(repository.as_str())).is_err()
    }

    /// Whether the caller may make a repository public or private.
    pub async fn manages(&self, caller: &Caller, repository: &RepositoryName) -> Result<bool> {
        let directory = self.try_current().await?;
        Ok(require_owner(&directory, caller, namespace_of(repository.as_str())).is_ok())
    }

    async fn hash(&self, password: &str) -> Result<String> {
        let invalid = |why: String| Err(AccountError::Invalid(why));
        if password.chars().count() < PASSWORD_CHARS_MIN {
            return invalid(format!("a password has at least {PASSWORD_CHARS_MIN} characters"));
        }
        if password.len() > PASSWORD_BYTES_MAX {
            return invalid(format!("a password has at most {PASSWORD_BYTES_MAX} bytes"));
        }
        if secret::id(password).is_some() {
            return invalid("a password cannot begin like a token".into());
        }
        let mut salt = [0; 16];
        let password = password.to_owned();
        self.runtime.entropy.fill(&mut salt);
        let hash = move || bcrypt::hash_with_salt(password, crate::htpasswd::usual_cost(), salt);
        let hashed = self.runtime.blocking("password hash", hash).await;
        let hashed = hashed.map_err(|lost| AccountError::Unavailable(lost.to_string()))?;
        let hashed = hashed.map_err(|error| AccountError::Invalid(error.to_string()))?;
        Ok(hashed.format_for_version(bcrypt::Version::TwoB))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.runtime.clock.unix_ms()
    }
}

pub(crate) fn require_administrator(caller: &Caller) -> Result<()> {
    if caller.is_administrator() {
        return Ok(());
    }
    Err(AccountError::Denied("only an administrator may do this".into()))
}

/// Checks that the caller may give `user` access that outlives the caller's own credential. No token may do that for
/// its own user, and an expiring token may not do it for anybody.
pub(crate) fn require_lasting(caller: &Caller, user: &str) -> Result<()> {
    let what = if caller.login_token().is_some() && caller.user() == Some(user) {
        "a token cannot change how its own user logs in"
    } else if caller.login_expires_ms().is_some() {
        "a token that expires cannot create access that lasts longer"
    } else {
        return Ok(());
    };
    Err(AccountError::Denied(format!(
        "{what}: log in without a token, or run the command on the node's own machine"
    )))
}

/// Checks that the caller may manage what belongs to a user or organisation. A token that is limited to some
/// repositories is not enough: it could create an unlimited token.
pub(crate) fn require_owner(directory: &Directory, caller: &Caller, name: &str) -> Result<()> {
    let owns = caller.user().is_some_and(|user| !caller.is_limited() && directory.owns(user, name));
    if caller.is_administrator() || owns {
        return Ok(());
    }
    Err(AccountError::Denied(format!("{} may not manage {name}", caller.subject())))
}

pub(crate) fn known_user<'a>(directory: &'a Directory, name: &str) -> Result<&'a User> {
    directory.users.get(name).ok_or_else(|| AccountError::Unknown(format!("there is no user {name}")))
}

fn unknown_organisation(name: &str) -> AccountError {
    AccountError::Unknown(format!("there is no organisation {name}"))
}

/// Checks that no user or organisation has this name. Users and organisations cannot share a name, because the name is
/// the first component of their repositories' names.
pub(crate) fn check_free(directory: &Directory, name: &str) -> Result<()> {
    if directory.users.contains_key(name) {
        return Err(AccountError::Exists(format!("there is a user {name} already")));
    }
    if directory.organisations.contains_key(name) {
        return Err(AccountError::Exists(format!("there is an organisation {name} already")));
    }
    Ok(())
}

/// Checks that one more token may be derived from `parent`. The number of ancestors of a token is limited.
fn check_lineage(directory: &Directory, parent: &str) -> Result<()> {
    if directory.lineage(parent).count() >= LINEAGE_MAX {
        return Err(AccountError::Denied(format!(
            "the chain of tokens created with other tokens is limited to {LINEAGE_MAX}: log in with a password, or use the console"
        )));
    }
    Ok(())
}

/// Checks that the owner of a new token exists, and can have a token of this kind.
fn check_token_owner(directory: &Directory, request: &TokenRequest) -> Result<()> {
    let owner = &request.owner;
    if directory.users.contains_key(owner) {
        return Ok(());
    }
    if !directory.organisations.contains_key(owner) {
        return Err(AccountError::Unknown(format!("there is no user or organisation {owner}")));
    }
    if !request.robot {
        let why = "an organisation cannot log in: create a robot for it";
        return Err(AccountError::Invalid(why.into()));
    }
    Ok(())
}

/// Checks that a new token's name is free, and that its owner has fewer than [`TOKENS_MAX`] live tokens.
///
/// Returns the row changes that delete the expired or `replaced` tokens that are in the new token's way.
fn make_room_for_token(
    directory: &Directory,
    request: &TokenRequest,
    replaced: Option<&str>,
    now_ms: u64,
) -> Result<Vec<(String, Option<String>)>> {
    let TokenRequest { owner, name, robot, .. } = request;
    let is_namesake = |token: &Token| token.name == *name && token.robot == *robot;
    let mut live: Vec<&Token> = Vec::new();
    let mut deletable: Vec<(&String, &Token)> = Vec::new();
    for (id, token) in &directory.tokens {
        let record = &token.record;
        if record.owner != *owner {
            continue;
        }
        let has_expired = record.expires_ms.is_some_and(|end_ms| end_ms <= now_ms);
        if has_expired || replaced == Some(id.as_str()) {
            deletable.push((id, record));
        } else {
            live.push(record);
        }
    }
    if live.len() >= TOKENS_MAX {
        return Err(AccountError::Invalid(format!("{owner} has {TOKENS_MAX} tokens: delete old ones first")));
    }
    if live.iter().any(|token| is_namesake(token)) {
        return Err(AccountError::Exists(format!("{owner} has a token {name} already")));
    }

    // Expired tokens stay listed until a new token needs their name, or the owner reaches `TOKENS_MAX`. Delete the
    // tokens with the new token's name first, then the tokens that expired earliest.
    deletable.sort_by_key(|(_, token)| (!is_namesake(token), token.expires_ms));
    let namesakes = deletable.iter().filter(|(_, token)| is_namesake(token)).count();
    let count_with_new = live.len() + deletable.len() + 1;
    // `DERIVED_DELETED_MAX` also serves here to keep the deletions within one ledger change.
    let surplus = count_with_new.saturating_sub(TOKENS_MAX).min(DERIVED_DELETED_MAX);
    deletable.truncate(surplus.max(namesakes));
    Ok(deletable.into_iter().map(|(id, _)| (format!("{TOKEN}{id}"), None)).collect())
}

/// Checks that grants are about repositories of `owner`.
fn check_within(owner: &str, grants: &[Grant]) -> Result<()> {
    let outside = grants.iter().find(|grant| namespace_of(grant.repositories.as_str()) != owner);
    match outside {
        None => Ok(()),
        Some(Grant { repositories, .. }) => Err(AccountError::Invalid(format!(
            "{repositories} is not among the repositories of {owner}: write {owner}/NAME or {owner}/**"
        ))),
    }
}

/// Checks the grants of a new robot.
///
/// An organisation's robot may have grants in other organisations that the caller owns, or anywhere if the caller is an
/// administrator. A user's robot may not, because its grants would outlast the user's membership.
fn check_reach(directory: &Directory, caller: &Caller, owner: &str, grants: &[Grant]) -> Result<()> {
    if !directory.organisations.contains_key(owner) {
        return check_within(owner, grants);
    }
    let is_owned = |name: &str| {
        directory.organisations.contains_key(name) && require_owner(directory, caller, name).is_ok()
    };
    let outside = grants
        .iter()
        .find(|grant| !caller.is_administrator() && !is_owned(namespace_of(grant.repositories.as_str())));
    match outside {
        None => Ok(()),
        Some(Grant { repositories, .. }) => Err(AccountError::Invalid(format!(
            "{repositories} is not among the repositories of {owner} or of another organisation that you own: write \
             {owner}/NAME or {owner}/**"
        ))),
    }
}

/// Whether the caller may revoke a token. The caller must manage the token's owner or, for a robot, a namespace in
/// which the robot has a grant.
fn may_revoke(directory: &Directory, caller: &Caller, token: &Token) -> bool {
    reached_by(token).chain([token.owner.as_str()]).any(|name| require_owner(directory, caller, name).is_ok())
}

/// The row changes that remove a user or organisation with its tokens. `prefix` is that of the account's row.
fn remove_account(directory: &Directory, prefix: &str, name: &str) -> Vec<(String, Option<String>)> {
    let mut rows = vec![(format!("{prefix}{name}"), None), reserved::note_removal(name)];
    rows.extend(delete_tokens(directory, |token| token.owner == name));
    // Robots of other owners may have grants in this namespace. Remove these grants, so that the robots get no access to
    // the repositories of a later account with the same name.
    for (id, token) in &directory.tokens {
        let key = format!("{TOKEN}{id}");
        let has_grants_here = reached_by(&token.record).any(|namespace| namespace == name);
        if has_grants_here && rows.iter().all(|(deleted_key, _)| *deleted_key != key) {
            let mut record = token.record.clone();
            record.grants.retain(|grant| namespace_of(grant.repositories.as_str()) != name);
            rows.push((key, Some(encode(record))));
        }
    }
    rows
}

/// Checks that a new member or owner exists, so that the membership cannot fall to whoever gets the name later.
fn check_member(directory: &Directory, member: &str, is_in_file: bool) -> Result<()> {
    if is_in_file || directory.users.contains_key(member) {
        return Ok(());
    }
    let member: String = member.chars().take(2 * name::CHARS_MAX).flat_map(char::escape_debug).collect();
    Err(AccountError::Unknown(format!(
        "there is no user {member}: the user must log in once, or an administrator must run `dockless user add`"
    )))
}

fn remove_from_teams(organisation: &mut Organisation, member: &str) {
    for team in organisation.teams.values_mut() {
        team.members.remove(member);
    }
}

/// The row changes that delete the tokens selected by `is_selected`, and the tokens derived from them.
pub(crate) fn delete_tokens(
    directory: &Directory,
    is_selected: impl Fn(&Token) -> bool,
) -> Vec<(String, Option<String>)> {
    let affected = directory.tokens.iter().filter(|(id, _)| directory.lineage(id).any(&is_selected));
    let (selected, derived): (Vec<_>, Vec<_>) = affected.partition(|(_, token)| is_selected(&token.record));
    let all = selected.iter().chain(derived.iter().take(DERIVED_DELETED_MAX));
    all.map(|(id, _)| (format!("{TOKEN}{id}"), None)).collect()
}

/// The keys that sort after `key`.
fn behind(key: &str) -> (Bound<&str>, Bound<&str>) {
    (Bound::Excluded(key), Bound::Unbounded)
}
