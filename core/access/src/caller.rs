//! The caller of a request, and its rights.
//!
//! Two kinds of token occur here. A login token (`LoginToken`) is long-lived and is used as a password. It is either a
//! user's personal token or that of a robot, which is a machine account. An access token (`TokenGrant`) is a
//! short-lived bearer token with scopes. "Token" alone means an access token.

use std::sync::{Arc, LazyLock};

use dockless_oci::RepositoryName;
use dockless_runtime::pool::Consumer;

use crate::pattern::Pattern;
use crate::policy::{ANONYMOUS, Action, Policy};
use crate::public::PublicRepositories;
use crate::scope::{Actions, Resource, Scope};

/// The party on whose behalf content is requested from this node or from another source of images.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Principal {
    /// A client on this machine without a login, or another member, which gets only what was offered to it.
    Anonymous,
    /// A user on this machine, by name.
    User(Arc<str>),
    /// A client on another machine or behind a proxy, with its user if it has logged in.
    Remote(Option<Arc<str>>),
    /// The operator, who uses the admin socket, or the node itself. No rule applies.
    Owner,
}

impl Principal {
    /// The name of the user who has logged in.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::User(name) | Self::Remote(Some(name)) => Some(name),
            Self::Anonymous | Self::Remote(None) | Self::Owner => None,
        }
    }
}

/// Maximum number of public repositories that a listing looks up one by one. Beyond that, reading all names is faster.
const PREFIXES_MAX: usize = 50;

static OPEN: LazyLock<Arc<Policy>> = LazyLock::new(|| Arc::new(Policy::open()));
static WITHOUT_LOGINS: LazyLock<Arc<Policy>> = LazyLock::new(|| Arc::new(Policy::without_logins()));
static PULL_ONLY: LazyLock<Arc<Policy>> = LazyLock::new(|| Arc::new(Policy::pull_only()));

/// An authenticated caller. For one request only, because rights may change.
///
/// Rights come from the current rules and accounts. A token can only restrict these rights. A login token never takes
/// away what everybody may do.
#[derive(Clone, Debug)]
pub struct Caller {
    user: Option<Arc<str>>,
    /// Whether the caller is the operator, who uses the admin socket.
    owner: bool,
    /// Whether the user is an administrator.
    administrator: bool,
    /// The rules of the configuration.
    policy: Arc<Policy>,
    /// What the user's account and organisations allow.
    account: Option<Arc<Policy>>,
    public: Arc<PublicRepositories>,
    /// The personal token or robot's token with which the caller logged in.
    login: Option<LoginToken>,
    token: Option<Arc<TokenGrant>>,
    pub(super) origin: Origin,
    address: Option<std::net::IpAddr>,
    is_remote: bool,
    /// The actions that the node denies to everybody except its operator.
    barred: Actions,
}

/// The credential that a caller presented. Tokens issued to the caller are valid only as long as this credential.
#[derive(Clone, Default)]
pub(super) struct Origin {
    /// The stored hash of the password or token, plus other values whose change must revoke issued tokens.
    pub(super) proof: Option<Arc<str>>,
    /// When the refresh token or session was issued, in seconds since 1970.
    pub(super) began_s: Option<u64>,
    /// When it expires, in milliseconds since 1970.
    pub(super) expires_ms: Option<u64>,
}

impl std::fmt::Debug for Origin {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Origin").field("expires_ms", &self.expires_ms).finish_non_exhaustive()
    }
}

/// A token that was used as a password.
#[derive(Clone, Debug)]
pub(super) struct LoginToken {
    pub(super) id: Arc<str>,
    /// The permissions to which the token is limited; `None` if it is unlimited.
    pub(super) grants: Option<Arc<Policy>>,
    /// When it expires, in milliseconds since 1970.
    pub(super) expires_ms: Option<u64>,
    /// Whether the token belongs to a robot that logs in with tokens from an OpenID Connect issuer, as CI jobs do.
    pub(super) is_workload: bool,
}

/// The rights of a user's account.
#[derive(Clone, Debug, Default)]
pub(super) struct AccountRights {
    pub(super) administrator: bool,
    pub(super) account: Option<Arc<Policy>>,
    pub(super) public: Arc<PublicRepositories>,
    pub(super) login: Option<LoginToken>,
}

/// The scopes and validity of a token.
#[derive(Debug)]
pub(super) struct TokenGrant {
    pub(super) scopes: Vec<Scope>,
    pub(super) issued_ms: u64,
    pub(super) expires_ms: u64,
    pub(super) expired: bool,
}

impl TokenGrant {
    fn grants(&self, repository: &RepositoryName, action: Action) -> bool {
        let mut scopes = self.scopes.iter();
        scopes.any(|scope| {
            scope.actions.contains(action)
                && matches!(&scope.resource, Resource::Repository(name) if name == repository)
        })
    }

    fn grants_catalog(&self) -> bool {
        self.scopes.iter().any(|scope| scope.resource == Resource::Catalog && !scope.actions.is_empty())
    }
}

impl Caller {
    /// The caller on a node without access control. This caller may do everything, except with volumes.
    pub fn anonymous() -> Self {
        Self::new(None, WITHOUT_LOGINS.clone())
    }

    /// Another member, whose permission has been checked already.
    pub fn member() -> Self {
        Self::new(None, OPEN.clone())
    }

    /// A caller without a name who may pull from every repository, and nothing else.
    pub fn reader() -> Self {
        Self::new(None, PULL_ONLY.clone())
    }

    /// The operator, who uses the admin socket and may do everything.
    pub fn administrator() -> Self {
        Self { owner: true, ..Self::new(Some("administrator".into()), OPEN.clone()) }
    }

    /// A user with these rules, without a password file.
    pub fn with_rules(user: Option<&str>, rules: Vec<super::Rule>) -> Self {
        Self::new(user.map(Into::into), Arc::new(Policy::new(rules).expect("valid rules")))
    }

    /// A user who may do everything, with a token for pushing to one repository. Times are milliseconds since
    /// 1970.
    pub fn with_push_token(
        user: &str,
        repository: &str,
        issued_ms: u64,
        expires_ms: u64,
        expired: bool,
    ) -> Self {
        let scopes =
            Scope::parse_all([format!("repository:{repository}:push").as_str()]).expect("a valid scope");

        let token = TokenGrant { scopes, issued_ms, expires_ms, expired };
        Self::new(Some(user.into()), OPEN.clone()).restricted_by(token)
    }

    /// Sets the address of the caller's client.
    #[must_use]
    pub fn at(self, address: Option<std::net::IpAddr>) -> Self {
        Self { address, ..self }
    }

    /// Sets whether the client is on another machine, or behind a proxy.
    #[must_use]
    pub fn on_other_machine(self, is_remote: bool) -> Self {
        Self { is_remote, ..self }
    }

    /// Denies these actions to the caller, whatever the rules say. Has no effect on the operator.
    #[must_use]
    pub fn without(self, barred: Actions) -> Self {
        if self.owner { self } else { Self { barred, ..self } }
    }

    /// Whether [`Caller::without`] has taken this action away.
    pub fn is_barred(&self, action: Action) -> bool {
        self.barred.contains(action)
    }

    /// The consumer whose resource limits this caller's requests count against: the user, or the client's address if
    /// the caller is anonymous.
    pub fn consumer(&self) -> Consumer {
        self.user.clone().map_or_else(|| Consumer::at(self.address), Consumer::Account)
    }

    pub(super) fn new(user: Option<Arc<str>>, policy: Arc<Policy>) -> Self {
        Self::with_account(user, policy, AccountRights::default())
    }

    pub(super) fn with_account(user: Option<Arc<str>>, policy: Arc<Policy>, rights: AccountRights) -> Self {
        let AccountRights { administrator, account, public, login } = rights;
        Self {
            user,
            owner: false,
            administrator,
            policy,
            account,
            public,
            login,
            address: None,
            is_remote: false,
            barred: Actions::NONE,
            token: None,
            origin: Origin::default(),
        }
    }

    /// A caller whose rights are exactly the scopes of a token.
    pub(super) fn of_token(user: Option<&str>, token: TokenGrant) -> Self {
        Self::new(user.map(Into::into), OPEN.clone()).restricted_by(token)
    }

    pub(super) fn limited_by(self, login: Option<LoginToken>) -> Self {
        Self { login, ..self }
    }

    pub(super) fn restricted_by(self, token: TokenGrant) -> Self {
        let expires_ms = Some(token.expires_ms);
        Self { token: Some(Arc::new(token)), ..self }.until(expires_ms)
    }

    pub(super) fn proven_by(mut self, proof: &str) -> Self {
        self.origin.proof = Some(proof.into());
        self
    }

    /// Makes the caller's credential expire at `expires_ms`, unless it already expires earlier.
    pub(super) fn until(mut self, expires_ms: Option<u64>) -> Self {
        self.origin.expires_ms = self.origin.expires_ms.into_iter().chain(expires_ms).min();
        self
    }

    /// Whether the caller may do `action` in `repository`. Always `false` for an expired token (see
    /// [`Caller::may_continue`]).
    pub fn may(&self, repository: &RepositoryName, action: Action) -> bool {
        let granted =
            self.token.as_ref().is_none_or(|token| !token.expired && token.grants(repository, action));
        granted && self.is_entitled(repository, action)
    }

    /// Whether this user may do `action` in `repository`, whatever the scopes of the token. If so, a client with too
    /// narrow a token can get the access by requesting a new token.
    pub fn is_entitled(&self, repository: &RepositoryName, action: Action) -> bool {
        self.is_entitled_by_name(repository.as_str(), action)
    }

    /// As [`Caller::is_entitled`], for checks that do not ask the client for a new token.
    ///
    /// If the token comes from an external token server, its scopes decide, because nothing else is known about the
    /// user.
    pub fn has_permission(&self, repository: &RepositoryName, action: Action) -> bool {
        // A caller with an external server's token has the `OPEN` policy (see `of_token`).
        let has_foreign_token = self.token.is_some() && Arc::ptr_eq(&self.policy, &OPEN);
        if has_foreign_token { self.may(repository, action) } else { self.is_entitled(repository, action) }
    }

    /// As [`Caller::is_entitled`], for a name that was not parsed.
    pub fn is_entitled_by_name(&self, repository: &str, action: Action) -> bool {
        if self.is_withheld(repository) || self.is_barred(action) {
            return false;
        }
        if self.is_open_to_all(repository, action) {
            return !self.is_private_despite_wildcard(repository, action)
                || self.has_own_right_by_name(repository, action);
        }
        let allows = |policy: &Policy| policy.allows(self.user(), repository, action);
        if !self.login_limit().is_none_or(allows) {
            return false;
        }
        self.administrator || allows(&self.policy) || self.account.as_deref().is_some_and(allows)
    }

    fn is_open_to_all(&self, repository: &str, action: Action) -> bool {
        self.public.allows(repository, action) || self.policy.allows(None, repository, action)
    }

    /// Whether a repository that [is open to all](Caller::is_open_to_all) is so only by a wildcard, and may have come with
    /// the node's login at an upstream.
    fn is_private_despite_wildcard(&self, repository: &str, action: Action) -> bool {
        let is_published =
            matches!(action, Action::Pull | Action::Catalog) && self.public.names.contains(repository);
        !is_published && self.policy.keeps_private(repository, action)
    }

    /// Whether the caller could pull from a cached repository if its upstream confirmed that it is public.
    pub fn awaits_upstream(&self, repository: &RepositoryName) -> bool {
        self.is_open_to_all(repository.as_str(), Action::Pull) && !self.is_entitled(repository, Action::Pull)
    }

    /// As [`Caller::is_entitled`], but ignores the permissions that everybody has.
    pub fn has_own_right(&self, repository: &RepositoryName, action: Action) -> bool {
        self.has_own_right_by_name(repository.as_str(), action)
    }

    fn has_own_right_by_name(&self, repository: &str, action: Action) -> bool {
        let Some(user) = self.user() else { return false };
        if self.owner {
            return true;
        }
        let allows = |policy: &Policy| policy.allows_login(user, repository, action);
        let is_granted =
            self.administrator || allows(&self.policy) || self.account.as_deref().is_some_and(allows);
        if !is_granted || self.is_withheld(repository) || self.is_barred(action) {
            return false;
        }
        self.login_limit().is_none_or(|limit| limit.allows(Some(user), repository, action))
    }

    /// The permissions to which the login token is limited; `None` without such a limit.
    fn login_limit(&self) -> Option<&Policy> {
        self.login.as_ref()?.grants.as_deref()
    }

    /// The patterns and actions that are granted to this caller in particular. Of the `common` policy, only the rules
    /// that name the user are included.
    pub(super) fn own_grants(&self, common: &Arc<Policy>) -> Vec<(&[Pattern], &[Action])> {
        let is_own = |rule: &&super::Rule| {
            !Arc::ptr_eq(&self.policy, common)
                || rule.users.iter().any(|name| Some(name.as_str()) == self.user())
        };
        let of_account = self.account.iter().flat_map(|policy| policy.rules());
        let rules = self.policy.rules().iter().filter(is_own).chain(of_account);
        rules.map(|rule| (rule.repositories.as_slice(), rule.actions.as_slice())).collect()
    }

    /// Whether the repository is hidden from this caller because of a name conflict. Administrators still reach it.
    ///
    /// A conflict arises when nodes that share their accounts create two accounts with the same name concurrently.
    fn is_withheld(&self, repository: &str) -> bool {
        !self.administrator && self.public.withholds(repository)
    }

    /// As [`Caller::is_entitled`], for listing repositories.
    pub fn is_entitled_to_list(&self) -> bool {
        let lists = |policy: &Policy| policy.allows_somewhere(self.user(), Action::Catalog);
        self.administrator
            || lists(&self.policy)
            || self.account.as_deref().is_some_and(lists)
            || !self.public.is_empty()
    }

    /// Whether the caller may list repositories; [`Caller::sees`] tells which ones.
    pub fn may_list(&self) -> bool {
        let granted = self.token.as_ref().is_none_or(|token| !token.expired && token.grants_catalog());
        granted && self.is_entitled_to_list()
    }

    /// Whether the caller sees this repository in lists.
    pub fn sees(&self, repository: &RepositoryName) -> bool {
        self.may_list() && self.is_entitled(repository, Action::Catalog)
    }

    /// The patterns of the repositories to which the user may push, for the message of a refusal.
    pub fn push_patterns(&self) -> Vec<&str> {
        let policies = match self.login.as_ref().and_then(|login| login.grants.as_ref()) {
            Some(limit) => [Some(limit), None],
            None => [self.account.as_ref(), Some(&self.policy)],
        };
        let patterns =
            policies.into_iter().flatten().flat_map(|policy| policy.patterns(self.user(), Action::Push));
        // Check each pattern with a sample name that matches it, because a login token may list repositories to which
        // its user has since lost access.
        let is_granted = |pattern: &&str| self.is_entitled_by_name(&pattern.replace('*', "a"), Action::Push);
        patterns.map(Pattern::as_str).filter(is_granted).collect()
    }

    /// Prefixes that cover all repositories that the caller may see. They may also match repositories that the caller
    /// may not see.
    pub fn visible_prefixes(&self) -> Vec<&str> {
        if !self.may_list() {
            return Vec::new();
        }
        let policies = [Some(&self.policy), self.account.as_ref()].into_iter().flatten();
        let own = policies.flat_map(|policy| policy.patterns(self.user(), Action::Catalog));
        // The empty prefix covers everything. It is used for administrators, and if many repositories are public.
        match self.public.prefixes(PREFIXES_MAX) {
            Some(public) if !self.administrator => own.map(Pattern::literal_prefix).chain(public).collect(),
            _ => vec![""],
        }
    }

    /// Whether the caller may append to, finish or cancel an upload to `repository`.
    ///
    /// The user `subject` began the upload at `begun_ms` (milliseconds since 1970). The caller must be that user and
    /// have push permission. An expired token is still accepted if the upload began while the token was valid.
    pub fn may_continue(&self, repository: &RepositoryName, subject: &str, begun_ms: u64) -> bool {
        let granted = self.token.as_ref().is_none_or(|token| {
            let in_time = begun_ms >= token.issued_ms && begun_ms < token.expires_ms;
            token.grants(repository, Action::Push) && (!token.expired || in_time)
        });
        granted && subject == self.subject() && self.is_entitled(repository, Action::Push)
    }

    /// The name that identifies the caller in logs and as the owner of uploads: the user name, or `anonymous`. No user
    /// can be called `anonymous`.
    pub fn subject(&self) -> &str {
        self.user().unwrap_or(ANONYMOUS)
    }

    /// The user name; `None` for a caller without credentials.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// The principal on whose behalf sources of images are asked when they serve this caller.
    pub fn principal(&self) -> Principal {
        if self.owner {
            return Principal::Owner;
        }
        if self.is_remote {
            return Principal::Remote(self.user.clone());
        }
        self.user.clone().map_or(Principal::Anonymous, Principal::User)
    }

    /// Whether the caller may manage the node itself and its accounts. A token for pulling and pushing is not enough.
    pub fn is_administrator(&self) -> bool {
        self.owner || (self.administrator && !self.is_limited())
    }

    /// Whether the caller has fewer rights than the user, because of a token.
    pub fn is_limited(&self) -> bool {
        self.token.is_some() || self.login.as_ref().is_some_and(|login| login.grants.is_some())
    }

    /// The id of the personal token or robot's token with which the caller logged in.
    pub fn login_token(&self) -> Option<&str> {
        self.login.as_ref().map(|login| &*login.id)
    }

    /// When the token of [`Caller::login_token`] expires.
    pub(super) fn login_expires_ms(&self) -> Option<u64> {
        self.login.as_ref()?.expires_ms
    }

    /// Whether the caller logged in with a token from an OpenID Connect issuer.
    pub(super) fn is_workload(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.is_workload)
    }

    /// Whether the caller presented an access token.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Whether the caller's token has expired, so that it may only continue uploads.
    pub fn is_expired(&self) -> bool {
        self.token.as_ref().is_some_and(|token| token.expired)
    }
}
