//! Answers the challenge of a registry with a password or a token.

use std::cmp::Reverse;
use std::time::Duration;

use dockless_runtime::{BoxFuture, ProblemKind};
use http::{HeaderValue, Method, StatusCode, header};
use reqwest::{Response, Url};

use super::attempts::{Attempt, Scope};
use super::{ANSWER_MAX, CATALOG, Request, UpstreamClient, is_rejected};
use crate::challenge::Challenge;
use crate::error::RequestError;
use crate::login::{Account, Credentials, Issued, is_trusted};

/// The media type of a form.
const FORM: &str = "application/x-www-form-urlencoded";

/// The maximum size of the response of a token server.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// The logins that one request tries: that of another request, its own, and its own with a renewed password.
const LOGINS_MAX: usize = 3;

const UNREADABLE: ProblemKind = ProblemKind::warning(
    "secret",
    "cannot reload the login of an upstream",
    "the previous one stays in use until the node restarts",
    "put the login back into its file",
);

/// Where a registry sends its clients for tokens.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct TokenServer {
    realm: Url,
    service: Option<String>,
}

impl TokenServer {
    /// The server in the challenge of a response, if that names the usual scope.
    fn of(answer: &Response) -> Option<Self> {
        let Challenge::Bearer { realm, service, scope } = Challenge::of(answer.headers())? else {
            return None;
        };
        let url = answer.url();
        if needed_scopes(url, scope) != default_scope(url) {
            return None;
        }
        Some(Self { realm: url.join(&realm).ok()?, service })
    }
}

impl UpstreamClient {
    pub(super) fn note_token_server(&self, answer: &Response) {
        if let Some(last) = &self.last_token_server
            && answer.status() == StatusCode::UNAUTHORIZED
            && self.is_own(answer.url())
        {
            *last.lock() = TokenServer::of(answer);
        }
    }

    /// Sends a request with an anonymous token from the server of the last challenge; `None` if it needs a challenge
    /// of its own.
    pub(super) async fn send_with_anticipated_token(
        &self,
        request: &Request<'_>,
        url: &Url,
    ) -> Result<Option<Response>, RequestError> {
        let Some(last) = &self.last_token_server else { return Ok(None) };
        if request.repository.is_empty() || !self.is_own(url) {
            return Ok(None);
        }
        // It stays forgotten if it fails or is silent.
        let Some(server) = last.lock().take() else { return Ok(None) };
        let now = self.runtime.clock.monotonic();
        let Ok(Ok(issued)) =
            self.token(&server.realm, server.service.as_deref(), &default_scope(url), None).await
        else {
            return Ok(None);
        };
        let Some((token, until)) = issued.authorization(now) else { return Ok(None) };
        *last.lock() = Some(server.clone());
        let answer = self.send_once(request, url, Some(&token)).await?;
        if !is_rejected(&answer) {
            self.logins.keep(url, request.repository, token, until);
        } else if TokenServer::of(&answer) != Some(server) {
            return Ok(None);
        }
        Ok(Some(answer))
    }

    /// The account with the longest path that matches a repository.
    pub(crate) fn account(&self, repository: &str) -> Option<Account> {
        let accounts = self.accounts.lock();
        let matching = accounts.iter().filter(|account| account.is_for(repository));
        matching.min_by_key(|account| Reverse(account.path.len())).cloned()
    }

    /// Whether it has any login.
    pub(crate) fn has_accounts(&self) -> bool {
        !self.accounts.lock().is_empty()
    }

    /// A client for each login that applies only to some repositories, which uses it for the catalog too.
    pub(crate) fn with_each_partial_account(&self) -> Vec<Self> {
        let accounts = self.accounts.lock().clone();
        let partial = accounts.into_iter().filter(|account| !account.path.is_empty());
        partial.map(|account| self.with_account(Account { path: String::new(), ..account })).collect()
    }

    /// Logs in with the challenge for `/v2/`; `None` if a credential helper has no login.
    pub(super) async fn log_in_for_catalog(&self) -> Result<Option<HeaderValue>, RequestError> {
        let began = self.runtime.clock.monotonic();
        let Some(credentials) = self.credentials("").await? else { return Ok(None) };
        let ping = Request::ping();
        let answer = self.send_once(&ping, &self.url(&ping)?, None).await?;
        if Challenge::of(answer.headers()).is_none() {
            return Ok(credentials.basic());
        }
        let rejected = || RequestError::LoginRejected(self.with_refusal("", credentials.owner()));
        let mut login = self.log_in("", &answer).await?;
        if login.is_none() && self.helper.forget_before(began).await {
            login = self.log_in("", &answer).await?;
        }
        let (authorization, until) = login.ok_or_else(rejected)?;
        self.logins.keep(&self.address.url, "", authorization.clone(), until);
        Ok(Some(authorization))
    }

    /// The current credentials for a repository. Files are read each time, because passwords expire.
    pub(crate) async fn credentials(&self, repository: &str) -> Result<Option<Credentials>, RequestError> {
        if let Some((files, reporter)) = &self.account_files {
            let (files, disk) = (files.clone(), self.runtime.disk.clone());
            let read = self.runtime.blocking("upstream logins", move || files.read(&*disk)).await?;
            let failure = |error| UNREADABLE.with(format_args!("{}: {error}", self.address.name()));
            reporter.set(read.as_ref().err().map(failure));
            // The file may be half written.
            if let Ok(accounts) = read {
                *self.accounts.lock() = accounts;
            }
        }
        match self.account(repository).map(|account| account.credentials) {
            Some(Credentials::Program(program)) => Ok(self.helper.ask(&self.runtime, program).await?),
            known => Ok(known),
        }
    }

    /// Repeats a request that was `rejected` with a login, and caches that under `key`. Concurrent requests share one
    /// login. `began` is when the request was first sent.
    pub(super) async fn repeat_with_login<'a>(
        &self,
        (repository, key): (&str, &str),
        (rejected, began): (Response, Duration),
        send: impl Fn(HeaderValue) -> BoxFuture<'a, Result<Response, RequestError>>,
    ) -> Result<Response, RequestError> {
        let (url, mut latest) = (rejected.url(), None);
        let is_basic = matches!(Challenge::of(rejected.headers()), Some(Challenge::Basic));
        for attempt in 0..LOGINS_MAX {
            let log_in = async {
                let _alone = self.logins.lock(url, key).await;
                let shared = self.logins.find(url, key, self.runtime.clock.monotonic());
                if let Some(shared) = shared.filter(|_| attempt == 0) {
                    return Ok(Some((shared, true)));
                }
                let Some((own, until)) = self.log_in(repository, &rejected).await? else { return Ok(None) };
                self.logins.keep(url, key, own.clone(), until);
                Ok(Some((own, false)))
            };
            // A token that lacks a permission says nothing about the password.
            let may_have_expired = match self.within(ANSWER_MAX, Box::pin(log_in)).await? {
                Some((authorization, is_shared)) => {
                    let answer = send(authorization.clone()).await?;
                    if !is_rejected(&answer) {
                        return Ok(answer);
                    }
                    self.logins.forget(url, key, &authorization);
                    if is_basic && answer.status() == StatusCode::UNAUTHORIZED {
                        self.attempts.doubt(authorization.as_bytes()).await;
                    }
                    latest = Some(answer);
                    if is_shared {
                        continue;
                    }
                    is_basic
                }
                None => Challenge::of(rejected.headers()).is_some(),
            };
            if !may_have_expired || !self.helper.forget_before(began).await {
                break;
            }
        }
        Ok(latest.unwrap_or(rejected))
    }

    /// The `Authorization` for a server that rejected a request, and when it expires; `None` if there is no suitable
    /// login. Another registry, reached by a redirect, only gets an anonymous token.
    pub(super) async fn log_in(
        &self,
        repository: &str,
        refused: &Response,
    ) -> Result<Option<(HeaderValue, Duration)>, RequestError> {
        self.log_in_for(repository, refused, Scope::Request).await
    }

    /// Like [`UpstreamClient::log_in`], for a scope.
    pub(super) async fn log_in_for(
        &self,
        repository: &str,
        refused: &Response,
        wanted: Scope,
    ) -> Result<Option<(HeaderValue, Duration)>, RequestError> {
        let (clock, url) = (&*self.runtime.clock, refused.url());
        let Some(challenge) = Challenge::of(refused.headers()) else { return Ok(None) };
        let credentials = if self.is_own(url) { self.credentials(repository).await? } else { None };
        let login = match challenge {
            Challenge::Basic => {
                let Some(credentials) = credentials else { return Ok(None) };
                let basic = credentials.basic().ok_or(RequestError::PasswordRequired)?;
                let mut attempt = Ok(());
                if !self.is_for_caller
                    && (wanted == Scope::Nothing || !self.attempts.is_accepted(basic.as_bytes()).await)
                {
                    let send =
                        |scope| -> BoxFuture<'_, _> { Box::pin(self.try_password(url, scope, &basic)) };
                    attempt = self.attempts.attempt((clock, basic.as_bytes()), wanted, send).await?;
                }
                attempt.map(|()| (basic, Duration::MAX))
            }
            Challenge::Bearer { realm, service, scope } => {
                let (now, realm) =
                    (clock.monotonic(), url.join(&realm).map_err(|_| RequestError::InvalidRealm)?);
                let scopes = needed_scopes(url, scope);
                let ask = |scope| -> BoxFuture<'_, _> {
                    let scopes = if scope == Scope::Request { scopes.as_str() } else { "" };
                    Box::pin(self.token(&realm, service.as_deref(), scopes, credentials.as_ref()))
                };
                let issued = match credentials
                    .as_ref()
                    .and_then(Credentials::secret)
                    .filter(|_| !self.is_for_caller)
                {
                    Some(secret) => self.attempts.attempt((clock, &secret), wanted, ask).await?,
                    None => ask(wanted).await?,
                };
                match issued {
                    Ok(issued) => Ok(issued.authorization(now).ok_or(RequestError::InvalidToken)?),
                    Err(reason) => Err(reason),
                }
            }
        };
        if wanted == Scope::Request || login.is_err() {
            self.refusals.insert(repository.to_owned(), login.as_ref().err().cloned().unwrap_or_default());
        }
        Ok(login.ok())
    }

    /// Adds to a message the reason with which the latest login for a repository was refused, if there is one.
    pub(crate) fn with_refusal(&self, repository: &str, message: String) -> String {
        match self.refusals.get(&repository.to_owned()).filter(|reason| !reason.is_empty()) {
            Some(reason) => format!("{message} ({reason})"),
            None => message,
        }
    }

    /// Finds out whether a registry without tokens takes a password, with a request that changes nothing.
    async fn try_password(
        &self,
        url: &Url,
        scope: Scope,
        basic: &HeaderValue,
    ) -> Result<Attempt<()>, RequestError> {
        let (ping, method) =
            (Request::ping(), if scope == Scope::Request { Method::HEAD } else { Method::GET });
        let url = match scope {
            // The challenge for the catalog is that of `/v2/`.
            Scope::Request if url.path().ends_with("/v2/") => {
                self.url(&Request { rest: CATALOG, ..Request::ping() })?
            }
            Scope::Request => url.clone(),
            Scope::Nothing => self.url(&ping)?,
        };
        let answer = self.send_once(&Request { method, ..ping }, &url, Some(basic)).await?;
        Ok(if answer.status() == StatusCode::UNAUTHORIZED { Err(self.reason(answer).await) } else { Ok(()) })
    }

    /// Requests a token from the server at `realm`.
    async fn token(
        &self,
        realm: &Url,
        service: Option<&str>,
        scope: &str,
        credentials: Option<&Credentials>,
    ) -> Result<Attempt<Issued>, RequestError> {
        let host = realm.host_str().unwrap_or_default().to_owned();
        let named = if self.is_for_caller { Some(host.as_str()) } else { self.token_server.as_deref() };
        if credentials.is_some() && !is_trusted(&self.address, realm, named) {
            return Err(RequestError::UntrustedTokenServer(host));
        }
        let request = match credentials {
            Some(Credentials::IdentityToken(token)) => {
                let form = form(service, scope, token);
                self.http.request(Method::POST, realm.clone()).header(header::CONTENT_TYPE, FORM).body(form)
            }
            known => {
                let basic = known.and_then(Credentials::basic).map(|basic| (header::AUTHORIZATION, basic));
                self.http
                    .request(Method::GET, with_scope(realm, service, scope))
                    .headers(basic.into_iter().collect())
            }
        };
        let failed = |error| RequestError::TokenServer { host: host.clone(), source: Box::new(error) };
        let answer = self.http.send(request).await.map_err(|error| failed(RequestError::from(error)))?;
        match answer.status() {
            status if status.is_success() => {
                let body = self.collect(answer, TOKEN_BYTES_MAX).await.map_err(failed)?;
                let read = serde_json::from_slice(&body).map_err(|_| failed(RequestError::InvalidToken))?;
                Ok(Ok(read))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Ok(Err(self.reason(answer).await)),
            StatusCode::TOO_MANY_REQUESTS => Err(RequestError::TokenLimit(Box::new(answer))),
            status => match self.reason(answer).await {
                reason if reason.is_empty() => Err(failed(RequestError::Status(status))),
                reason => Err(failed(RequestError::Refusal(status, reason))),
            },
        }
    }
}

/// The scopes of the token for a request whose challenge names these.
fn needed_scopes(url: &Url, challenged: Option<String>) -> String {
    // In the challenge for `/v2/`, ghcr.io has a placeholder as the scope.
    let Some(scopes) = challenged.filter(|_| !url.path().ends_with("/v2/")) else {
        return default_scope(url);
    };
    // The challenge for the status of an upload names only `pull`, but its token is kept for the next chunk.
    let is_status =
        url.path().contains("/blobs/uploads/") && !scopes.contains(' ') && scopes.ends_with(":pull");
    if is_status { scopes + ",push" } else { scopes }
}

/// The scope for `/v2/REPOSITORY/KIND/REFERENCE` or the catalog. A redirect may have renamed the repository.
fn default_scope(url: &Url) -> String {
    let (_, path) = url.path().split_once("/v2/").unwrap_or_default();
    if let Some((repository, _)) = path.rsplit_once("/blobs/uploads/") {
        return format!("repository:{repository}:pull,push");
    }
    match path.rsplitn(3, '/').nth(2) {
        Some(repository) => format!("repository:{repository}:pull"),
        None => "registry:catalog:*".to_owned(),
    }
}

/// The URL for a token with the given scopes.
fn with_scope(realm: &Url, service: Option<&str>, scope: &str) -> Url {
    let mut realm = realm.clone();
    let mut query = realm.query_pairs_mut();
    query.extend_pairs(service.map(|service| ("service", service)));
    query.extend_pairs(scope.split_whitespace().map(|scope| ("scope", scope)));
    drop(query);
    realm
}

/// The body of a request that exchanges an identity token for an access token (Docker's OAuth2 specification).
fn form(service: Option<&str>, scope: &str, token: &str) -> String {
    // Only the query of this URL is used, because it has the same encoding as a form.
    let Ok(mut form) = Url::parse("http://form") else { return String::new() };
    let fields = [("grant_type", "refresh_token"), ("client_id", "dockless"), ("refresh_token", token)];
    let mut pairs = form.query_pairs_mut();
    pairs.extend_pairs(fields).extend_pairs(service.map(|service| ("service", service)));
    // OAuth2 expects all scopes in one field.
    pairs.append_pair("scope", scope);
    drop(pairs);
    form.query().unwrap_or_default().to_owned()
}
