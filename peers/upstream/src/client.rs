//! HTTP requests to one registry, with logins, redirects and error messages.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_http::{ClientOptions, root_cause};
use dockless_registry::SourceError;
use dockless_runtime::{Runtime, timeout};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use reqwest::{Response, Url};

use crate::address::UpstreamAddress;
use crate::challenge::Challenge;
use crate::limits::{Limits, Pulls};
use crate::login::{Account, Credentials, Issued, Logins, is_trusted};
use crate::upstream::{Settings, UpstreamMetrics};

/// The time limit for connecting.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// The time limit until the headers of a response, including logins and redirects. Registries with a remote storage
/// need seconds.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// The maximum pause in the body of a response. Shorter than the patience of the code that waits for a transfer, so
/// that it can continue on another connection.
const STALL_MAX: Duration = Duration::from_secs(8);

/// The maximum number of redirects for a request. Storage services need one or two.
const REDIRECTS_MAX: usize = 5;

/// The media type of a form.
const FORM: &str = "application/x-www-form-urlencoded";

/// The maximum size of the response of a token server.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// Sends requests to one registry.
pub(crate) struct UpstreamClient {
    http: reqwest::Client,
    pub(crate) runtime: Runtime,
    pub(crate) address: UpstreamAddress,
    /// The logins, sorted by the length of their paths, the longest first.
    accounts: Vec<Account>,
    token_server: Option<String>,
    via: Option<HeaderValue>,
    logins: Logins,
    pub(crate) limits: Limits,
    metrics: UpstreamMetrics,
    problem: Mutex<Option<String>>,
}

/// A request for a repository.
pub(crate) struct Request<'a> {
    pub(crate) method: Method,
    /// The name of the repository in the registry; empty if the request is not about one.
    pub(crate) repository: &'a str,
    /// The part of the path after it.
    pub(crate) rest: &'a str,
    pub(crate) headers: HeaderMap,
}

impl UpstreamClient {
    /// A client for the registry in `settings`. Does not connect yet.
    pub(crate) fn new(
        runtime: Runtime,
        settings: Settings,
        metrics: UpstreamMetrics,
    ) -> Result<Self, String> {
        let options = ClientOptions {
            ca: settings.ca.as_deref(),
            identity: settings.identity.as_ref(),
            proxy: settings.proxy.as_deref(),
        };
        let builder = dockless_http::client(options).map_err(|error| error.to_string())?;
        let http = builder.connect_timeout(CONNECT_MAX).build().map_err(|error| plain(&error))?;
        let Settings { address, mut accounts, token_server, via, .. } = settings;
        let via = via.and_then(|via| HeaderValue::from_str(&via).ok());
        accounts.sort_by_key(|account| std::cmp::Reverse(account.path.len()));
        let (logins, limits, problem) = (Logins::default(), Limits::default(), Mutex::default());
        Ok(Self { http, runtime, address, accounts, token_server, via, logins, limits, metrics, problem })
    }

    /// Sends a request; `None` if the registry does not have the content.
    pub(crate) async fn send(&self, request: Request<'_>) -> Result<Option<Response>, SourceError> {
        if let Some(pause) = self.limits.pause(&request.method, self.runtime.clock.monotonic()) {
            return Err(
                self.unavailable(&format!("accepts no more requests for {} s", pause.as_secs().max(1)))
            );
        }
        let answer = timeout(&*self.runtime.clock, ANSWER_MAX, self.log_in_and_send(&request)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("does not answer within {ANSWER_MAX:?}")));
        let answer = answer.map_err(|why| self.unavailable(&why))?;
        match answer.status() {
            StatusCode::NOT_FOUND => {
                *self.problem() = None;
                Ok(None)
            }
            status if status.is_success() => {
                *self.problem() = None;
                Ok(Some(answer))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                let repository = request.repository;
                let who = match self.account(repository) {
                    Some(account) => account.credentials.owner(),
                    None => "a node without a login".to_owned(),
                };
                let why = format!("{who} may not read {repository}, or it does not exist");
                Err(SourceError::Denied(why))
            }
            StatusCode::LOOP_DETECTED => {
                Err(self
                    .unavailable("is this node itself: give the upstream the address of another registry"))
            }
            status => Err(self.unavailable(&format!("answers {status}"))),
        }
    }

    /// The most recent error, unless a later request succeeded.
    pub(crate) fn last_problem(&self) -> Option<String> {
        self.problem().clone()
    }

    /// The account for a repository.
    fn account(&self, repository: &str) -> Option<&Account> {
        self.accounts.iter().find(|account| account.is_for(repository))
    }

    /// The credentials for a repository.
    async fn credentials(&self, repository: &str) -> Result<Option<Credentials>, String> {
        match self.account(repository).map(|account| &account.credentials) {
            Some(Credentials::Program(program)) => {
                let asked = program.ask(&self.runtime).await;
                asked.map(Some).map_err(|why| format!("wants a login: {why}"))
            }
            known => Ok(known.cloned()),
        }
    }

    /// Records that the whole registry is unavailable.
    pub(crate) fn unavailable(&self, why: &str) -> SourceError {
        let why = format!("{} {why}", self.address.url.host_str().unwrap_or_default());
        *self.problem() = Some(why.clone());
        SourceError::Unavailable(why)
    }

    fn problem(&self) -> MutexGuard<'_, Option<String>> {
        self.problem.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn log_in_and_send(&self, request: &Request<'_>) -> Result<Response, String> {
        let now = self.runtime.clock.monotonic();
        let known = self.logins.find(request.repository, now);
        let answer = self.follow(request, known.as_ref()).await?;
        // If another server rejected the request after a redirect, this login does not apply.
        if answer.status() != StatusCode::UNAUTHORIZED || answer.url().origin() != self.address.url.origin() {
            return Ok(answer);
        }
        match self.log_in(request.repository, answer.headers()).await? {
            Some(authorization) => self.follow(request, Some(&authorization)).await,
            None => Ok(answer),
        }
    }

    /// Sends a request and follows redirects. Only the registry itself gets `authorization`.
    async fn follow(
        &self,
        request: &Request<'_>,
        authorization: Option<&HeaderValue>,
    ) -> Result<Response, String> {
        let mut url = self.url(request)?;
        for _ in 0..=REDIRECTS_MAX {
            let mut sent = self.http.request(request.method.clone(), url.clone());
            sent = sent.headers(request.headers.clone());
            if url.origin() == self.address.url.origin() {
                let own = [(header::VIA, self.via.as_ref()), (header::AUTHORIZATION, authorization)];
                let own = own.into_iter().filter_map(|(name, value)| Some((name, value?.clone())));
                sent = sent.headers(own.collect());
            }
            let answer = sent.send().await.map_err(|error| plain(&error))?;
            self.learn(&request.method, &answer);
            let location =
                answer.headers().get(header::LOCATION).filter(|_| answer.status().is_redirection());
            let Some(location) = location else { return Ok(answer) };
            let next = location.to_str().ok().and_then(|location| url.join(location).ok());
            let next = next.ok_or("redirects to an invalid address")?;
            if !matches!(next.scheme(), "http" | "https")
                || (url.scheme() == "https" && next.scheme() == "http")
            {
                return Err("redirects from HTTPS to an unencrypted address".to_owned());
            }
            url = next;
        }
        Err(format!("redirects more than {REDIRECTS_MAX} times"))
    }

    /// Evaluates the headers of a response.
    fn learn(&self, method: &Method, answer: &Response) {
        let (name, status) = (self.address.name(), answer.status());
        let labels = [("upstream", name.to_owned()), ("status", status.as_str().to_owned())];
        self.metrics.requests.get_or_create(&labels).inc();
        if answer.url().origin() == self.address.url.origin() {
            let clock = &self.runtime.clock;
            self.limits.learn(method, status, answer.headers(), (clock.monotonic(), clock.unix_ms()));
        }
        if let Some(Pulls { left, .. }) = self.limits.pulls() {
            let gauge = self.metrics.pulls_left.get_or_create(&[("upstream", name.to_owned())]).clone();
            gauge.set(i64::try_from(left).unwrap_or(i64::MAX));
        }
    }

    fn url(&self, request: &Request<'_>) -> Result<Url, String> {
        let between = if request.repository.is_empty() { "" } else { "/" };
        let path = format!("/v2/{}{between}{}", request.repository, request.rest);
        self.address.url.join(&path).map_err(|_| format!("does not accept the path {path}"))
    }

    /// The `Authorization` for a registry that rejected a request; `None` if there is no suitable login.
    async fn log_in(&self, repository: &str, refused: &HeaderMap) -> Result<Option<HeaderValue>, String> {
        let now = self.runtime.clock.monotonic();
        let Some(challenge) = Challenge::of(refused) else { return Ok(None) };
        let credentials = self.credentials(repository).await?;
        let (authorization, until) = match challenge {
            Challenge::Basic => match &credentials {
                Some(credentials) => {
                    let basic = credentials.basic();
                    (
                        basic.ok_or("requires a password, but the node has only an identity token")?,
                        Duration::MAX,
                    )
                }
                None => return Ok(None),
            },
            Challenge::Bearer { realm, service, scope } => {
                let realm =
                    self.address.url.join(&realm).map_err(|_| "does not name a valid token server")?;
                let scope = scope.unwrap_or_else(|| {
                    if repository.is_empty() {
                        "registry:catalog:*".to_owned()
                    } else {
                        format!("repository:{repository}:pull")
                    }
                });
                match self.token(&realm, (service.as_deref(), &scope), credentials.as_ref()).await? {
                    Some(issued) => issued.authorization(now).ok_or("returned an invalid token")?,
                    None => return Ok(None),
                }
            }
        };
        self.logins.keep(repository, &authorization, until);
        Ok(Some(authorization))
    }

    /// Requests a token from the server at `realm`; `None` if it rejects the login.
    async fn token(
        &self,
        realm: &Url,
        (service, scope): (Option<&str>, &str),
        credentials: Option<&Credentials>,
    ) -> Result<Option<Issued>, String> {
        let host = realm.host_str().unwrap_or_default().to_owned();
        if credentials.is_some() && !is_trusted(&self.address, realm, self.token_server.as_deref()) {
            return Err(format!(
                "requires sending the password to another host, {host}: if that is correct, set it in `token_server` of this \
                 upstream"
            ));
        }
        let request = match credentials {
            Some(Credentials::IdentityToken(token)) => {
                let form = form(service, scope, token);
                self.http.post(realm.clone()).header(header::CONTENT_TYPE, FORM).body(form)
            }
            known => {
                let basic = known.and_then(Credentials::basic).map(|basic| (header::AUTHORIZATION, basic));
                self.http.get(with_scope(realm, service, scope)).headers(basic.into_iter().collect())
            }
        };
        let failed = |why: String| format!("uses the token server {host}, which {why}");
        let answer = request.send().await.map_err(|error| failed(plain(&error)))?;
        match answer.status() {
            status if status.is_success() => {
                let body = self.collect(answer, TOKEN_BYTES_MAX).await.map_err(failed)?;
                let read =
                    serde_json::from_slice(&body).map_err(|_| failed("returned no token".to_owned()))?;
                Ok(Some(read))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Ok(None),
            status => Err(failed(format!("answers {status}"))),
        }
    }

    /// The next bytes of a response; `None` at the end.
    pub(crate) async fn next(&self, answer: &mut Response) -> Result<Option<Bytes>, String> {
        let next = timeout(&*self.runtime.clock, STALL_MAX, answer.chunk()).await;
        let next = next.map_err(|_| format!("sent nothing for {STALL_MAX:?}"))?;
        let next = next.map_err(|error| plain(&error))?;
        if let Some(bytes) = &next {
            let labels = [("upstream", self.address.name().to_owned())];
            self.metrics.received_bytes.get_or_create(&labels).inc_by(bytes.len() as u64);
        }
        Ok(next)
    }

    /// The complete body of a response, if it has at most `bytes_max` bytes.
    pub(crate) async fn collect(&self, mut answer: Response, bytes_max: usize) -> Result<Bytes, String> {
        let mut all = BytesMut::new();
        while let Some(bytes) = self.next(&mut answer).await? {
            if all.len() + bytes.len() > bytes_max {
                return Err(format!("returned more than {bytes_max} bytes"));
            }
            all.extend_from_slice(&bytes);
        }
        Ok(all.freeze())
    }
}

/// The URL for a token with the given scopes.
fn with_scope(realm: &Url, service: Option<&str>, scope: &str) -> Url {
    let mut realm = realm.clone();
    let mut query = realm.query_pairs_mut();
    query.extend_pairs(service.map(|service| ("service", service)));
    query.extend_pairs(scope.split(' ').map(|scope| ("scope", scope)));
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

/// Describes a connection error without the URL, which may contain a signature.
fn plain(error: &reqwest::Error) -> String {
    let cause = root_cause(error);
    match error {
        error if error.is_connect() || error.is_timeout() => format!("cannot be reached: {cause}"),
        _ => format!("broke off: {cause}"),
    }
}
