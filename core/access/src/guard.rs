//! `Guard` checks credentials against the password file, the accounts and the signing key, and turns them into a
//! `Caller`.
//!
//! `Directory` is a snapshot of the accounts, and is unrelated to LDAP. Accounts have long-lived tokens that serve as
//! passwords: personal tokens, and robots (tokens with a user name of their own). The node also issues signed tokens,
//! such as access tokens and sessions, whose content is `Claims`.

mod workload;

pub(crate) mod ldap;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::entropy::hex_id;
use dockless_runtime::metric::{Counter, Family};
use dockless_runtime::{BoxFuture, Runtime};

use super::accounts::Accounts;
use super::caller::{Caller, LoginToken, TokenGrant};
use super::error::Refusal;
use super::htpasswd::Htpasswd;
use super::last_use::LastUses;
use super::ldap::Ldap;
use super::login::Logins;
use super::logouts::Logouts;
use super::passwords::Passwords;
use super::rows::directory::Directory;
use super::rules::CurrentRules;
use super::scope::ScopeClaim;
use super::secret;
use super::throttle::Throttle;
use super::token::{Claims, Purpose, Signer};

/// A token is refused if its issue time is more than this far in the future. The clock must have been set back, so the
/// token would live too long.
const CLOCK_STEP_MAX: Duration = Duration::from_secs(60);

/// The state that a node needs to check logins and tokens.
pub(super) struct Guard {
    pub(super) runtime: Runtime,
    pub(super) rules: CurrentRules,
    pub(super) passwords: Option<Arc<Passwords>>,
    /// An empty password file, used on nodes that have none.
    pub(super) no_file: Arc<Htpasswd>,
    pub(super) accounts: Accounts,
    pub(super) logins: Logins,
    pub(super) last_uses: Arc<LastUses>,
    pub(super) throttle: Throttle,
    pub(super) logouts: Logouts,
    pub(super) signer: Signer,
    pub(super) login_results: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Guard {
    /// The current password file; an empty one if the node has none.
    pub(super) async fn file(&self) -> Arc<Htpasswd> {
        match &self.passwords {
            Some(passwords) => passwords.current().await,
            None => self.no_file.clone(),
        }
    }

    /// Checks a user name and password, and records the result in the metrics.
    pub(super) fn login<'a>(
        &'a self,
        user: &'a str,
        password: &'a str,
        address: Option<IpAddr>,
    ) -> BoxFuture<'a, Result<Caller, Refusal>> {
        Box::pin(async move {
            let unavailable_if_unreadable = self.accounts.postpone_if_unreadable();
            let answer = self.try_login(user, password, address).await.map_err(unavailable_if_unreadable);
            let result = match &answer {
                Ok(caller) => {
                    self.last_uses.note(caller, self.runtime.clock.unix_ms());
                    "accepted"
                }
                Err(Refusal::TooMany | Refusal::Unavailable(_)) => "postponed",
                Err(Refusal::Invalid | Refusal::Expired | Refusal::Workload(_) | Refusal::Account(_)) => {
                    "refused"
                }
            };
            self.login_results.get_or_create(&[("result", result)]).inc();
            answer
        })
    }

    async fn try_login(
        &self,
        user: &str,
        password: &str,
        address: Option<IpAddr>,
    ) -> Result<Caller, Refusal> {
        // The password may be a personal or robot token, or else the OpenID Connect token of a workload such as a CI
        // job.
        if let Some(id) = secret::id(password) {
            return self.login_by_token(id, password, Some(user)).await;
        }
        let has_issuers = !self.rules.load().issuers.is_empty();
        if has_issuers && crate::workload::is_token(password) && self.file().await.hash(user).is_none() {
            return self.login_workload(user, password).await;
        }
        // Throttle by the lower-case name, because an LDAP directory ignores case.
        let attempt = self.throttle.admit(address, &user.to_lowercase()).await?;
        let file = self.file().await;
        let directory = self.accounts.current().await;
        if let Some(ldap) = self.ldap_for(&file, &directory, user) {
            let answer = self.login_by_ldap(&ldap, user, password).await;
            // An attempt counts as a failure unless it is marked as succeeded or cancelled.
            match answer {
                Ok(_) => attempt.succeed(),
                Err(Refusal::Unavailable(_)) => attempt.cancel(),
                Err(_) => {}
            }
            return answer;
        }
        // An unknown user is checked against a decoy hash, so that the timing does not reveal which users exist.
        let (mut hash, mut is_known) = file.hash_or_decoy(user);
        if !is_known
            && let Some(account) = directory.user(user)
            && account.ldap_subject().is_none()
            && let Some(account_hash) = account.password.as_deref()
        {
            hash = account_hash;
            is_known = true;
        }
        if !self.logins.check(hash, is_known, user, password).await? {
            return Err(Refusal::Invalid);
        }
        let caller = self.accounts.user_caller(&file, &directory, user).ok_or(Refusal::Invalid)?;
        attempt.succeed();
        self.check_confirmed(&file, &directory, user, None)?;
        Ok(caller)
    }

    /// The LDAP directory that checks the password of `user`. `None` for a user with a local password, which must never
    /// be sent to the directory.
    pub(super) fn ldap_for(&self, file: &Htpasswd, directory: &Directory, user: &str) -> Option<Arc<Ldap>> {
        let has_own_password = [user, &user.to_lowercase()].into_iter().any(|name| {
            file.hash(name).is_some()
                || directory
                    .account(name)
                    .is_some_and(|account| account.password.is_some() && account.ldap_subject().is_none())
        });
        if has_own_password { None } else { self.rules.load().ldap.clone() }
    }

    /// Logs in with the personal or robot token `id`, whose secret is `token`. If the client also sent a user name,
    /// `user` must be the token's user.
    pub(super) async fn login_by_token(
        &self,
        id: &str,
        token: &str,
        user: Option<&str>,
    ) -> Result<Caller, Refusal> {
        let unavailable_if_unreadable = self.accounts.postpone_if_unreadable();
        let directory = self.accounts.current().await;
        let now_ms = self.runtime.clock.unix_ms();
        let refusal = || directory.expiry(id, token, now_ms).map_or(Refusal::Invalid, Refusal::Account);
        let found = directory.token(id, now_ms).ok_or_else(refusal).map_err(unavailable_if_unreadable)?;
        let name = found.record.user();
        if found.record.hash != secret::hash(token) || user.is_some_and(|user| user != name) {
            return Err(Refusal::Invalid);
        }
        self.known(&name, Some(id)).await
    }

    /// The secret with which the token `id` signs object storage (S3) requests. `None` if the token is not valid now,
    /// or if it logs in without a secret.
    pub(super) async fn signing_secret(&self, id: &str) -> Option<String> {
        let directory = self.accounts.current().await;
        let token = directory.token(id, self.runtime.clock.unix_ms())?;
        let derived = || self.signer.signing_secret(id, &token.record.hash);
        let has_secret = token.record.workload.is_none() && !token.record.has_key();
        has_secret.then(|| token.record.signing_secret.clone().unwrap_or_else(derived))
    }

    /// The caller for the personal or robot token `id`, if that token is valid now. Does not check any secret.
    pub(super) async fn holder_of_token(&self, id: &str) -> Result<Caller, Refusal> {
        let unavailable_if_unreadable = self.accounts.postpone_if_unreadable();
        let directory = self.accounts.current().await;
        let token = directory.token(id, self.runtime.clock.unix_ms());
        let name = token.ok_or_else(|| unavailable_if_unreadable(Refusal::Invalid))?.record.user();
        self.known(&name, Some(id)).await
    }

    /// The caller for a user who has already been authenticated. `via` is the id of the personal or robot token that
    /// the user logged in with, if any. Refuses if that login would fail now.
    pub(super) async fn known(&self, user: &str, via: Option<&str>) -> Result<Caller, Refusal> {
        let caller = self.look_up(user, via).await?;
        self.last_uses.note(&caller, self.runtime.clock.unix_ms());
        Ok(caller)
    }

    /// As [`Guard::known`], but does not count as a use of the login.
    async fn look_up(&self, user: &str, via: Option<&str>) -> Result<Caller, Refusal> {
        let unavailable_if_unreadable = self.accounts.postpone_if_unreadable();
        let file = self.file().await;
        let mut directory = self.accounts.current().await;
        let is_file_user = via.is_none() && file.hash(user).is_some();
        // Check that the LDAP users on whom the login depends are still in the LDAP directory.
        let to_confirm = if is_file_user { Vec::new() } else { directory.ldap_users_behind(user, via) };
        if !to_confirm.is_empty() {
            for name in to_confirm {
                self.confirm(name, via.is_some()).await?;
            }
            directory = self.accounts.current().await;
        }
        self.check_confirmed(&file, &directory, user, via)?;
        self.known_in(&file, &directory, user, via).ok_or_else(|| unavailable_if_unreadable(Refusal::Invalid))
    }

    /// Refuses a login that waits for the OpenID provider to confirm a user.
    fn check_confirmed(
        &self,
        file: &Htpasswd,
        directory: &Directory,
        user: &str,
        via: Option<&str>,
    ) -> Result<(), Refusal> {
        // The account of this name says nothing about another person in the password file.
        let is_other_person = via.is_none()
            && directory.account(user).is_some_and(|account| account.is_shadowed(file.hash(user).is_some()));
        if is_other_person { Ok(()) } else { self.accounts.check_confirmed(directory, user, via) }
    }

    /// The part of `known` that needs no I/O. `None` if the user or the token can no longer log in.
    fn known_in(
        &self,
        file: &Htpasswd,
        directory: &Directory,
        user: &str,
        via: Option<&str>,
    ) -> Option<Caller> {
        let Some(id) = via else { return self.accounts.user_caller(file, directory, user) };
        let token =
            directory.token(id, self.runtime.clock.unix_ms()).filter(|token| token.record.user() == user)?;
        // An account is unusable if another person has its name in the password file, or if the settings no longer
        // admit its user. That also stops the tokens that were made with its tokens.
        let is_unusable = |owner: &str| {
            directory.user(owner).is_some_and(|account| {
                account.is_shadowed(file.hash(owner).is_some()) || self.accounts.is_excluded(account)
            })
        };
        let workload = token.record.workload.as_ref();
        let has_lost_issuer =
            workload.is_some_and(|workload| !self.rules.load().issuer_names().contains(&workload.issuer));
        if directory.lineage(id).any(|token| is_unusable(&token.owner)) || has_lost_issuer {
            return None;
        }
        let expires_ms = token.record.expires_ms;
        let login = Some(LoginToken {
            id: id.into(),
            grants: token.grants.clone(),
            expires_ms,
            is_workload: workload.is_some(),
        });
        let caller = if token.record.robot {
            self.accounts.robot_caller(directory, &token, login)
        } else {
            self.accounts.user_caller(file, directory, user)?.limited_by(login)
        };
        Some(caller.proven_by(&token.record.hash).until(expires_ms))
    }

    pub(super) fn anonymous_caller(&self, directory: &Directory) -> Caller {
        self.accounts.anonymous_caller(directory)
    }

    /// Whether a user or robot has this name.
    pub(super) fn knows(&self, user: &str) -> bool {
        let file = self.passwords.as_ref().map(|passwords| passwords.loaded());
        let directory = self.accounts.current_blocking();
        file.is_some_and(|file| file.hash(user).is_some())
            || directory.user(user).is_some()
            || directory.robot(user, self.runtime.clock.unix_ms()).is_some()
    }

    /// The caller with the rights of a user or robot, without checking credentials. Unknown names are anonymous.
    pub(super) fn by_name(&self, user: Option<&str>) -> Caller {
        let directory = self.accounts.current_blocking();
        let file =
            self.passwords.as_ref().map_or_else(|| self.no_file.clone(), |passwords| passwords.loaded());
        let Some(user) = user else { return self.anonymous_caller(&directory) };
        if let Some(token) = directory.robot(user, self.runtime.clock.unix_ms()) {
            return self.accounts.robot_caller(&directory, &token, None);
        }
        self.accounts
            .user_caller(&file, &directory, user)
            .unwrap_or_else(|| self.anonymous_caller(&directory))
    }

    /// The claims of a valid token, whether expired or not.
    pub(super) fn claims(&self, token: &str, service: &str, purpose: Purpose) -> Result<Claims, Refusal> {
        let claims = self.signer.verify(token).map_err(|_| Refusal::Invalid)?;
        let too_early = claims.iat > self.now_s() + CLOCK_STEP_MAX.as_secs();
        if claims.purpose != purpose || claims.aud != service || too_early || claims.exp < claims.iat {
            return Err(Refusal::Invalid);
        }
        Ok(claims)
    }

    /// The caller to whom a signed token of any purpose was issued, unless the login behind it has been revoked.
    pub(super) async fn subject_of(&self, claims: &Claims) -> Result<Caller, Refusal> {
        let Some(user) = &claims.sub else {
            return Ok(self.anonymous_caller(&*self.accounts.current().await));
        };
        let unavailable_if_unreadable = self.accounts.postpone_if_unreadable();
        let caller = self.look_up(user, claims.via.as_deref()).await?;
        if claims.purpose != Purpose::Voucher {
            self.last_uses.note(&caller, self.runtime.clock.unix_ms());
        }
        // A token carries a fingerprint (a keyed hash) of its user's credential, so a new password revokes the token.
        // Nodes that share a key accept each other's access tokens even without a matching fingerprint, because
        // another node's password file may have different salts.
        let may_be_from_another_node = || {
            let unchanged = |file: &Arc<Passwords>| file.is_unchanged_since(user, claims.iat);
            matches!(claims.purpose, Purpose::Access | Purpose::Voucher)
                && self.passwords.as_ref().is_some_and(unchanged)
        };
        let proof = caller.origin.proof.as_deref();
        let is_valid = proof.is_some_and(|proof| self.signer.has_fingerprint(claims, proof.as_bytes()))
            || may_be_from_another_node();
        if claims.purpose == Purpose::Session && self.logouts.contains(claims) {
            return Err(Refusal::Invalid);
        }
        if is_valid { Ok(caller) } else { Err(unavailable_if_unreadable(Refusal::Invalid)) }
    }

    pub(super) async fn token_caller(&self, claims: Claims) -> Result<Caller, Refusal> {
        let caller = self.subject_of(&claims).await?;
        Ok(caller.restricted_by(TokenGrant {
            scopes: claims.access.iter().filter_map(ScopeClaim::scope).collect(),
            issued_ms: claims.iat.saturating_mul(1000),
            expires_ms: claims.exp.saturating_mul(1000),
            expired: claims.exp <= self.now_s(),
        }))
    }

    /// The claims for a new token. The token expires no later than the caller's own credential.
    pub(super) fn new_claims(
        &self,
        caller: &Caller,
        service: &str,
        purpose: Purpose,
        expires_in: u64,
    ) -> Claims {
        let now = self.now_s();
        let latest = caller.origin.expires_ms.map_or(u64::MAX, |end| now.max(end / 1000));
        Claims {
            iss: "dockless".to_owned(),
            aud: service.to_owned(),
            sub: caller.user().map(str::to_owned),
            iat: now,
            nbf: now,
            exp: now.saturating_add(expires_in).min(latest),
            jti: hex_id(&*self.runtime.entropy, 8),
            purpose,
            access: Vec::new(),
            password: caller.origin.proof.as_ref().map(|proof| self.signer.fingerprint(proof.as_bytes())),
            via: caller.login_token().map(str::to_owned),
            content: None,
        }
    }

    pub(super) fn now_s(&self) -> u64 {
        self.runtime.clock.unix_ms() / 1000
    }
}
