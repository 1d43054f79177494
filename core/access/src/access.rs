//! Authenticates requests and issues tokens.
//!
//! Users come from a password file or from accounts, which the node stores itself. An account can have long-lived
//! personal tokens and robots (tokens with a user name of their own). These differ from the short-lived access tokens
//! that this module issues. The `Guard` does the actual checks of credentials.

mod audience;
mod comparison;
mod identity;
mod ldap;
mod link;
mod lockout;
mod public_key;
mod reserved;
mod voucher;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arc_swap::ArcSwap;
use dockless_runtime::metric::Family;
use dockless_runtime::{MetricRegistry, Runtime};

pub use self::audience::{Audience, Reader, Visibility};
pub use self::comparison::{AccessChange, Comparison, Difference, without_secrets};
pub use self::link::LINK_LIFETIME;
use crate::accounts::{AccountError, Accounts};
use crate::caller::{Caller, Principal, TokenGrant};
use crate::error::{OpenError, Refusal, ScopesTooLong};
use crate::guard::Guard;
use crate::htpasswd::Htpasswd;
use crate::issuer::{SharedClaims, TokenServer, TokenSigner};
use crate::jwt;
use crate::last_use::LastUses;
use crate::ldap::Ldap;
use crate::login::Logins;
use crate::logouts::{Logouts, SESSION_LIFETIME};
use crate::openid::IdentityProvider;
use crate::passwords::Passwords;
use crate::policy::{Action, Rule};
use crate::rows::store::AccountStore;
use crate::rules::{AccessRules, CurrentRules};
use crate::scope::{Actions, Resource, Scope, ScopeClaim};
use crate::secret;
use crate::settings::Settings;
use crate::throttle::Throttle;
use crate::token::{KEY_BYTES, Purpose, Signer, TokenKey};

/// The token that a node without access control issues.
const OPEN_TOKEN: &str = "anonymous";

/// The credentials of a request.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// The request has no credentials.
    None,
    /// A user name and a password (RFC 7617).
    Basic {
        /// The user name.
        user: String,
        password: String,
    },
    /// A token from [`Access::issue`] (RFC 6750).
    Bearer(String),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::None => formatter.write_str("None"),
            Self::Basic { user, .. } => {
                formatter.debug_struct("Basic").field("user", user).finish_non_exhaustive()
            }
            Self::Bearer(_) => formatter.write_str("Bearer(..)"),
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct IssuedToken {
    /// The value for `Authorization: Bearer`.
    pub token: String,
    /// Its lifetime in seconds.
    pub expires_in: u64,
    /// In milliseconds since 1970.
    pub issued_at_ms: u64,
    /// The granted scopes. A requested scope is omitted if none of its actions is allowed.
    pub scopes: Vec<Scope>,
}

/// The access control of a node.
pub struct Access {
    service: String,
    token_server: Option<TokenServer>,
    pub(crate) rules: CurrentRules,
    /// The names of the registries that earlier rules mirrored. They are kept because metrics still carry these names.
    former_upstreams: ArcSwap<BTreeSet<String>>,
    /// Issues tokens for other registries.
    signer: Option<TokenSigner>,
    /// The guard, which exists even while no logins are required. [`Access::guard`] returns it only if they are.
    pub(crate) prepared_guard: Option<Guard>,
}

impl Access {
    /// Disables access control permanently: everybody may do everything, and credentials are ignored.
    pub fn anonymous() -> Self {
        Self {
            service: Settings::default().service,
            token_server: None,
            rules: Arc::new(ArcSwap::from_pointee(AccessRules::open())),
            former_upstreams: ArcSwap::default(),
            signer: None,
            prepared_guard: None,
        }
    }

    /// Opens access control for the users of a password file. Blocks; call it while the node starts.
    ///
    /// Without `rules`, every user may do everything and anonymous callers nothing. `key` signs the tokens
    /// ([`open_or_create_key`](crate::open_or_create_key)).
    pub fn from_htpasswd(
        runtime: Runtime,
        path: PathBuf,
        rules: Vec<Rule>,
        key: [u8; KEY_BYTES],
        settings: Settings,
    ) -> Result<Self, OpenError> {
        Self::open(runtime, Some(path), rules, key, settings)
    }

    /// As [`Access::from_htpasswd`], but the password file may be missing if there are accounts
    /// ([`Settings::accounts`]). Empty `rules` give full access only to the users of the password file.
    pub fn open(
        runtime: Runtime,
        path: Option<PathBuf>,
        rules: Vec<Rule>,
        key: [u8; KEY_BYTES],
        settings: Settings,
    ) -> Result<Self, OpenError> {
        let current = Arc::new(ArcSwap::from_pointee(AccessRules::new(rules, settings.clone())?));
        let passwords = path
            .map(|path| Passwords::open(runtime.clone(), path, settings.password_file_checked))
            .transpose()?
            .map(Arc::new);
        let guard = Guard {
            rules: current.clone(),
            passwords: passwords.clone(),
            no_file: Arc::new(Htpasswd::empty()),
            accounts: Accounts::new(runtime.clone(), current.clone(), passwords),
            logins: Logins::new(runtime.clone(), &settings),
            last_uses: Arc::default(),
            throttle: Throttle::new(runtime.clock.clone()),
            logouts: Logouts::default(),
            signer: Signer::new(&key),
            login_results: Family::default(),
            runtime,
        };
        let Settings { service, token_server, .. } = settings;
        Ok(Self { service, token_server, rules: current, prepared_guard: Some(guard), ..Self::anonymous() })
    }

    /// Replaces the rules for all later requests. Tokens that were already issued grant no more than the new rules.
    ///
    /// Keys, throttles and cached logins stay, as do the service name, the token server and the password file.
    pub fn replace(&self, rules: AccessRules) {
        let former = self.rules.load().settings.upstreams.clone();
        self.former_upstreams.rcu(|known| known.iter().chain(&former).cloned().collect::<BTreeSet<_>>());
        self.rules.store(Arc::new(rules));
    }

    /// The guard, if logins are needed now.
    pub(crate) fn guard(&self) -> Option<&Guard> {
        if self.rules.load().required { self.prepared_guard.as_ref() } else { None }
    }

    /// The OpenID Connect issuers, such as CI systems, whose tokens a robot can accept as its password.
    pub fn issuers(&self) -> impl Iterator<Item = crate::IssuerSettings> {
        let issuers = self.rules.load().issuers.clone();
        issuers.into_iter().map(|issuer| issuer.settings.clone())
    }

    /// Issues tokens for other registries as well.
    #[must_use]
    pub fn with_signer(self, signer: TokenSigner) -> Self {
        Self { signer: Some(signer), ..self }
    }

    /// Signs new tokens with a key that all members of a cluster share. `None` switches back to the node's own key.
    pub fn set_cluster_key(&self, key: Option<&[u8; KEY_BYTES]>) {
        if let Some(guard) = &self.prepared_guard {
            guard.signer.set_shared_keys(key.copied().as_slice(), true);
            guard.accounts.stores_signing_secrets.store(key.is_some(), Ordering::Relaxed);
        }
    }

    /// Where clients get their tokens, if not from this node.
    pub fn token_realm(&self) -> Option<&str> {
        self.token_server.as_ref().map(|server| server.realm.as_str())
    }

    /// The OpenID provider at which users can log in; `None` if the node has no provider or no accounts.
    pub fn provider(&self) -> Option<Arc<dyn IdentityProvider>> {
        if self.accounts().is_some() { self.rules.load().provider.clone() } else { None }
    }

    /// Whether users can log in at an LDAP directory.
    pub fn has_directory(&self) -> bool {
        self.rules.load().ldap.is_some()
    }

    /// Stores logouts in `store` from now on. Accounts are stored there too, while the settings enable accounts.
    pub fn connect(&self, store: Arc<dyn AccountStore>) {
        if let Some(guard) = &self.prepared_guard {
            guard.logouts.connect(store.clone());
            guard.accounts.connect(store);
        }
    }

    /// The accounts; `None` if the node has none.
    pub fn accounts(&self) -> Option<&Accounts> {
        if !self.rules.load().settings.accounts {
            return None;
        }
        self.guard().map(|guard| &guard.accounts)
    }

    /// When this node has last accepted each user and token.
    pub fn last_uses(&self) -> Arc<LastUses> {
        self.prepared_guard.as_ref().map(|guard| guard.last_uses.clone()).unwrap_or_default()
    }

    /// Registers the login counter.
    pub fn register(&self, metrics: &MetricRegistry) {
        if let Some(guard) = &self.prepared_guard {
            metrics.register("logins", "Logins with a password, by result", guard.login_results.clone());
        }
    }

    /// Whether there is access control. If not, requests are never challenged.
    pub fn required(&self) -> bool {
        self.guard().is_some()
    }

    /// Whether users may have different rights.
    pub fn has_rules(&self) -> bool {
        let rules = self.rules.load();
        rules.required && (rules.settings.accounts || !rules.account_policy.rules().is_empty())
    }

    /// Whether a rule lets clients push or delete without a login.
    pub fn has_anonymous_writes(&self) -> bool {
        self.rules.load().has_anonymous_writes
    }

    /// Whether `principal` may pull from a repository, regardless of token scopes. Used by image sources, which may
    /// know the repository by a different name than the request.
    pub fn may_pull(&self, principal: &Principal, repository: &str) -> bool {
        if *principal == Principal::Owner {
            return true;
        }
        let user = principal.user();
        let Some(guard) = self.guard() else { return true };
        // Allow a user whom only the external token server knows. That server has already authorised the repository
        // name in the request, and it knows no other name for the repository.
        if self.token_server.is_some() && user.is_some_and(|user| !guard.knows(user)) {
            return true;
        }
        guard.by_name(user).is_entitled_by_name(repository, Action::Pull)
    }

    /// The names of the mirrored registries.
    pub fn upstreams(&self) -> Vec<String> {
        self.rules.load().settings.upstreams.clone()
    }

    /// Whether a registry of this name has been mirrored since the node started.
    pub fn has_mirrored(&self, name: &str) -> bool {
        self.rules.load().settings.upstreams.iter().any(|upstream| upstream == name)
            || self.former_upstreams.load().contains(name)
    }

    /// A stable substitute for a name that a caller must not learn. It is a keyed hash, so the caller cannot check
    /// guesses against it.
    pub fn pseudonym(&self, name: &str) -> String {
        let Some(guard) = self.guard() else { return name.to_owned() };
        format!("private-{:.12}", guard.signer.fingerprint(format!("name\0{name}").as_bytes()))
    }

    /// The service name in challenges and tokens.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// The reason why a changed password file is unused or only partly used, if there is one.
    ///
    /// During an LDAP outage, this call also checks in the background whether the LDAP directory is back.
    pub fn problem(&self) -> Option<String> {
        self.rules.load().ldap.iter().for_each(Ldap::recheck);
        let passwords = self.guard().and_then(|guard| guard.passwords.as_ref());
        passwords.and_then(|passwords| passwords.problem()).map(|problem| problem.to_string())
    }

    /// Authenticates a request. Without credentials, the caller is anonymous. Wrong credentials are refused even if
    /// none are needed.
    pub async fn authenticate(&self, credentials: Credentials) -> Result<Caller, Refusal> {
        self.authenticate_from(credentials, None).await
    }

    /// As [`Access::authenticate`], for a client at `address`. Its wrong passwords delay only logins from there.
    pub async fn authenticate_from(
        &self,
        credentials: Credentials,
        address: Option<IpAddr>,
    ) -> Result<Caller, Refusal> {
        let caller = self.authenticate_upload(credentials, address).await?;
        if caller.is_expired() { Err(Refusal::Expired) } else { Ok(caller) }
    }

    /// As [`Access::authenticate`], for requests to an existing upload. An expired token is accepted here; its caller
    /// [may only continue](Caller::may_continue) an upload that began while the token was valid.
    pub async fn authenticate_upload(
        &self,
        credentials: Credentials,
        address: Option<IpAddr>,
    ) -> Result<Caller, Refusal> {
        let Some(guard) = self.guard() else { return Ok(Caller::anonymous()) };
        match credentials {
            Credentials::None => Ok(guard.anonymous_caller(&*guard.accounts.current().await)),
            Credentials::Basic { user, password } => guard.login(&user, &password, address).await,
            // Treat the caller as anonymous. While accounts are being enabled across a cluster, a member that has no
            // access control yet can still issue this token.
            Credentials::Bearer(token) if token == OPEN_TOKEN => {
                Ok(guard.anonymous_caller(&*guard.accounts.current().await))
            }
            Credentials::Bearer(token) => {
                // A personal or robot token is recognised by its format.
                if let Some(id) = secret::id(&token) {
                    return guard.login_by_token(id, &token, None).await;
                }
                // Accept an access token of this node. If it is not one, try it as a token of the external server.
                match (guard.claims(&token, &self.service, Purpose::Access), &self.token_server) {
                    (Err(_), Some(server)) => {
                        let now = guard.now_s();
                        server
                            .verify(&token, &self.service, now)
                            .map(|(claims, expired)| foreign_token_caller(&claims, expired))
                    }
                    (claims, _) => guard.token_caller(claims?).await,
                }
            }
        }
    }

    /// The user of a refresh token. The token is invalid after its lifetime, or if the user was removed or changed the
    /// password.
    pub async fn redeem(&self, refresh_token: &str) -> Result<Caller, Refusal> {
        // The current setting applies, not the one when the token was issued.
        let lifetime = self.rules.load().settings.refresh_lifetime;
        self.redeem_for(refresh_token, Purpose::Refresh, lifetime).await
    }

    /// The user of a browser's session ([`Access::begin_session`]). It ends after [`SESSION_LIFETIME`], at a logout,
    /// or if the user was removed or changed the password.
    pub async fn session(&self, session: &str) -> Result<Caller, Refusal> {
        self.redeem_for(session, Purpose::Session, Some(SESSION_LIFETIME)).await
    }

    /// Ends a session, including all copies of it. Does nothing if the session is invalid or has already ended.
    pub async fn end_session(&self, session: &str) -> Result<(), AccountError> {
        let Some(guard) = self.guard() else { return Ok(()) };
        let Ok(claims) = guard.claims(session, &self.service, Purpose::Session) else {
            return Ok(());
        };
        if claims.exp <= guard.now_s() {
            return Ok(());
        }
        let ended = guard.logouts.insert(&claims, guard.now_s()).await;
        ended.map_err(|why| {
            AccountError::Unavailable(format!("copies of the session stay valid until it expires: {why}"))
        })
    }

    async fn redeem_for(
        &self,
        token: &str,
        purpose: Purpose,
        lifetime: Option<Duration>,
    ) -> Result<Caller, Refusal> {
        let Some(guard) = self.guard() else { return Ok(Caller::anonymous()) };
        let claims = guard.claims(token, &self.service, purpose)?;
        let mut caller = guard.subject_of(&claims).await?;
        let end_s = lifetime.map(|lifetime| claims.iat.saturating_add(lifetime.as_secs()));
        if end_s.is_some_and(|end| end <= guard.now_s()) {
            return Err(Refusal::Expired);
        }
        caller.origin.began_s = Some(claims.iat);
        Ok(caller.until(end_s.map(|end| end.saturating_mul(1000))))
    }

    /// Issues a token for the allowed part of `scopes`. That part may be empty, as it is for clients that only log in.
    ///
    /// `service` names the registry that the token is for: this registry, or another one with which the node shares a
    /// key.
    pub fn issue(
        &self,
        caller: &Caller,
        scopes: &[Scope],
        service: Option<&str>,
    ) -> Result<IssuedToken, ScopesTooLong> {
        let expires_in = self.rules.load().settings.token_lifetime.as_secs();
        let Some(guard) = self.guard() else {
            // Without access control, the content of the token does not matter.
            let scopes = scopes.to_vec();
            return Ok(IssuedToken { token: OPEN_TOKEN.to_owned(), expires_in, issued_at_ms: 0, scopes });
        };
        let granted: Vec<Scope> = scopes.iter().filter_map(|scope| allowed_part(caller, scope)).collect();
        let mut claims = guard.new_claims(caller, &self.service, Purpose::Access, expires_in);
        // The lifetime is shorter than configured if the caller's own credential expires sooner.
        let expires_in = claims.exp - claims.iat;
        claims.access = granted.iter().map(ScopeClaim::from).collect();
        if let Some((signer, service)) = self.signer.as_ref().zip(service)
            && signer.serves(service)
        {
            let claims = SharedClaims {
                iss: signer.issuer().to_owned(),
                sub: claims.sub.unwrap_or_default(),
                aud: jwt::Audience::One(service.to_owned()),
                exp: claims.exp,
                nbf: claims.nbf,
                iat: claims.iat,
                jti: claims.jti,
                access: claims.access,
            };
            let token = signer.sign(&claims).ok_or(ScopesTooLong)?;
            return Ok(IssuedToken { token, expires_in, issued_at_ms: claims.iat * 1000, scopes: granted });
        }
        let token = guard.signer.sign(&claims).ok_or(ScopesTooLong)?;
        Ok(IssuedToken { token, expires_in, issued_at_ms: claims.iat * 1000, scopes: granted })
    }

    /// Signs a token from [`Access::issue`] again for agents, and returns it with the public key. `None` unless the
    /// token is for this registry.
    ///
    /// Agents are nodes that use a cluster. They verify such a token without asking the cluster.
    pub fn for_agents(&self, token: &str) -> Option<(String, TokenKey)> {
        let guard = self.guard()?;
        guard.signer.sign_for_agents(&guard.claims(token, &self.service, Purpose::Access).ok()?)
    }

    /// The caller for a user who was authenticated in another way, such as by a signature.
    pub async fn user_with_proof(&self, name: &str) -> Result<Caller, Refusal> {
        let Some(guard) = self.guard() else { return Ok(Caller::anonymous()) };
        guard.known(name, None).await
    }

    /// The secret that signs object storage (S3) requests for the personal or robot token `id`.
    ///
    /// A standalone node derives the secret from its own key, so that the secret need not be stored.
    pub async fn signing_secret(&self, id: &str) -> Option<String> {
        let guard = self.guard()?;
        guard.signing_secret(id).await
    }

    /// The caller for the personal or robot token `id`. The signature of the request must already have been verified.
    pub async fn holder_of_token(&self, id: &str) -> Result<Caller, Refusal> {
        self.guard().ok_or(Refusal::Invalid)?.holder_of_token(id).await
    }

    /// Whether `docker login` gets a refresh token, which it stores instead of the password. Tools that read docker's
    /// credentials file without docker, such as the kubelet, only support passwords.
    pub fn replaces_passwords(&self) -> bool {
        self.rules.load().settings.refresh_lifetime.is_some()
    }

    /// A refresh token for a user with a password or a refresh token; `None` for other callers.
    pub fn issue_refresh(&self, caller: &Caller) -> Option<String> {
        let expires_in =
            self.rules.load().settings.refresh_lifetime.map_or(u64::MAX, |lifetime| lifetime.as_secs());
        self.issue_for(caller, Purpose::Refresh, expires_in)
    }

    /// A session for a browser whose user logged in with a password; `None` for other callers.
    pub fn begin_session(&self, caller: &Caller) -> Option<String> {
        self.issue_for(caller, Purpose::Session, SESSION_LIFETIME.as_secs())
    }

    /// Issues a refresh token or a session. `None` for anonymous callers, callers with an access token, and workloads.
    fn issue_for(&self, caller: &Caller, purpose: Purpose, expires_in: u64) -> Option<String> {
        let guard = self.guard()?;
        let mut claims = guard.new_claims(caller, &self.service, purpose, expires_in);
        // Exchanging a refresh token for another one does not restart its lifetime.
        claims.iat = caller.origin.began_s.unwrap_or(claims.iat);
        // Refuse a workload (such as a CI job), because its login must end when the token from its issuer expires.
        let is_refused = caller.user().is_none() || caller.has_token() || caller.is_workload();
        if is_refused { None } else { guard.signer.sign(&claims) }
    }
}

/// The caller for a token of an external token server. The token's scopes alone decide what the caller may do.
fn foreign_token_caller(claims: &SharedClaims, expired: bool) -> Caller {
    let user = Some(claims.sub.as_str()).filter(|user| !user.is_empty());
    Caller::of_token(
        user,
        TokenGrant {
            scopes: claims.access.iter().filter_map(ScopeClaim::scope).collect(),
            issued_ms: claims.iat.max(claims.nbf).saturating_mul(1000),
            expires_ms: claims.exp.saturating_mul(1000),
            expired,
        },
    )
}

/// The part of a scope that the caller is allowed; `None` if none of its actions is allowed.
fn allowed_part(caller: &Caller, scope: &Scope) -> Option<Scope> {
    let actions: Actions = match &scope.resource {
        Resource::Catalog if caller.may_list() => scope.actions.iter().collect(),
        Resource::Catalog => return None,
        Resource::Repository(name) => {
            scope.actions.iter().filter(|action| caller.may(name, *action)).collect()
        }
    };
    (!actions.is_empty()).then(|| Scope { resource: scope.resource.clone(), actions })
}
