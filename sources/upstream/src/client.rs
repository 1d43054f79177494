//! HTTP requests to one registry, with logins, redirects and error messages.

mod absence;
mod attempts;
mod authenticate;
pub(crate) mod hosts;
mod pace;
mod reason;
mod rejection;
mod write;

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_fetch::{ERROR_HEADER, POLICY_REFUSAL, STILL_AWAITED, SUPERSEDED_HEADER, SourceError};
use dockless_http::{ClientOptions, DownloadError};
use dockless_runtime::{BoxFuture, Lru, Reporter, Runtime, timeout};
use futures_util::future::Either;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use parking_lot::Mutex;
use reqwest::{ClientBuilder, Response, Url};

use self::attempts::LoginAttempts;
use self::authenticate::TokenServer;
use self::hosts::RegistryHost;
use self::rejection::LoginChecks;
use crate::address::UpstreamAddress;
use crate::contact::{LastContact, Outcome};
use crate::credential_program::HelperCache;
use crate::error::{RequestError, UpstreamSetupError};
use crate::limits::{Limits, Operation, Pulls};
use crate::login::{Account, AccountFiles, Logins};
use crate::marks::Mark;
use crate::members::Members;
use crate::servers::Servers;
use crate::settings::{Settings, UpstreamMetrics};
use crate::upstream::CLUSTER;

pub(crate) use self::pace::Pace;
pub(crate) use self::write::Write;
/// The time limit for connecting.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// The time limit until the headers of a response, including logins and redirects. Registries with a remote storage
/// need seconds.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// How long a blob may take to begin. Proxy repositories and virus scanners fetch all of it before they pass it on.
const SPOOL_MAX: Duration = Duration::from_secs(10 * 60);

/// The maximum pause in the body of a response. A download then continues on another connection.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(8);

/// How long a request waits in total for pauses of the registry. Most clients give up if they get an error instead.
const PAUSED_MAX: Duration = Duration::from_secs(3);

/// How often a request is repeated after 429.
const RETRIES_MAX: u32 = 2;

/// The path of the list of repositories, below `/v2/`.
pub(crate) const CATALOG: &str = "_catalog";

/// The maximum number of redirects for a request. Storage services need one or two.
const REDIRECTS_MAX: usize = 5;

/// The maximum number of repositories with a borrowed token: as many as there are cached tokens.
const BORROWED_MAX: usize = 1_000;

/// Sends requests to one registry.
pub(crate) struct UpstreamClient {
    http: dockless_http::Client,
    pub(crate) runtime: Runtime,
    pub(crate) address: UpstreamAddress,
    /// Set if containerd's configuration has named this host.
    host: Option<RegistryHost>,
    /// The clients that are tried after this one.
    next_hosts: Vec<UpstreamClient>,
    /// Set if the client gets anonymous tokens without waiting for a challenge: the server of the last one.
    last_token_server: Option<Mutex<Option<TokenServer>>>,
    accounts: Mutex<Vec<Account>>,
    account_files: Option<(Arc<dyn AccountFiles>, Reporter)>,
    token_server: Option<String>,
    /// Whether the login is that of a client, which would itself send it to any token server that the registry names.
    is_for_caller: bool,
    via: Option<HeaderValue>,
    logins: Logins,
    attempts: Arc<LoginAttempts>,
    /// By repository, why its latest login was refused.
    refusals: Lru<String, String>,
    helper: Arc<HelperCache>,
    /// `None` if the login is not the node's own.
    login_checks: Option<LoginChecks>,
    /// Until when repositories are read with the token of a client.
    borrowed: Lru<String, Duration>,
    pub(crate) limits: Limits,
    /// Set for a copier, which waits for its turn. A mirror fails instead, because its clients would give up.
    pub(crate) pace: Option<Arc<Pace>>,
    metrics: UpstreamMetrics,
    pub(crate) contact: LastContact,
    /// The responses of a swarm that warn of missing entries.
    pub(crate) incomplete_lists: Arc<AtomicU64>,
    /// Whether the lists of one of two servers count as complete while the other one is off.
    pub(crate) trusts_one_of_two: Arc<AtomicBool>,
    /// For the cluster of an agent: its servers, and the login there.
    pub(crate) cluster: Option<(Arc<Servers>, ClusterLogin)>,
    /// For the registry beside a node: no request goes to another address, so redirects and challenges are errors.
    is_direct: bool,
}

/// How an agent logs in at its servers.
pub(crate) enum ClusterLogin {
    /// With its own `Authorization`.
    Agent(HeaderValue),
    /// A guest has none, and uses that of the client that pulls.
    Guest(Arc<Members>),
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

impl Request<'_> {
    /// `GET /v2/`
    pub(crate) fn ping() -> Self {
        Self { method: Method::GET, repository: "", rest: "", headers: HeaderMap::new() }
    }

    fn is_catalog(&self) -> bool {
        self.repository.is_empty() && self.rest.starts_with(CATALOG)
    }

    pub(crate) fn operation(&self) -> Operation {
        match self.rest.split('/').next() {
            Some("manifests") if self.method == Method::HEAD => Operation::HeadManifest,
            Some("manifests") => Operation::GetManifest,
            Some("blobs") => Operation::Blob,
            _ => Operation::List,
        }
    }
}

impl UpstreamClient {
    /// A client for the registry in `settings`. Does not connect yet.
    pub(crate) fn new(
        runtime: Runtime,
        settings: Settings,
        metrics: UpstreamMetrics,
    ) -> Result<Self, UpstreamSetupError> {
        let Some((first, others)) = settings.hosts.split_first() else {
            return Self::of_one_host(runtime, settings, metrics);
        };
        let open = |host: &RegistryHost| {
            Self::of_one_host(runtime.clone(), host.settings(&settings), metrics.clone())
        };
        Ok(Self { next_hosts: others.iter().map(open).collect::<Result<_, _>>()?, ..open(first)? })
    }

    fn of_one_host(
        runtime: Runtime,
        settings: Settings,
        metrics: UpstreamMetrics,
    ) -> Result<Self, UpstreamSetupError> {
        let mut builder = dockless_http::client(ClientOptions {
            ca: settings.ca.as_deref(),
            identity: settings.identity.as_ref(),
            proxy: settings.proxy.as_deref(),
        })?;
        if settings.hosts.iter().any(|host| host.skips_verification) {
            builder = builder.tls_backend_preconfigured(dockless_http::trusting_any()?);
        }
        let proxy = settings.proxy.clone();
        let client = Self::build(runtime, settings, metrics, builder)?;
        Ok(Self { http: client.http.clone().naming_proxy(proxy.as_deref()), ..client })
    }

    /// A client that connects only to the address in `settings`, without a proxy or a login.
    pub(crate) fn direct(runtime: Runtime, settings: Settings) -> Result<Self, UpstreamSetupError> {
        let builder = dockless_http::direct_client(settings.ca.as_deref())?;
        Ok(Self { is_direct: true, ..Self::build(runtime, settings, UpstreamMetrics::default(), builder)? })
    }

    /// A client for the admin socket of a node.
    pub(crate) fn at_socket(
        runtime: Runtime,
        socket: &std::path::Path,
        accounts: Vec<Account>,
        headers: &'static [(&'static str, &'static str)],
    ) -> Result<Self, UpstreamSetupError> {
        let builder = dockless_http::direct_client(None)?.unix_socket(socket);
        let settings = Settings { accounts, headers, ..Settings::new("http://localhost".parse()?) };
        Self::build(runtime, settings, UpstreamMetrics::default(), builder)
    }

    fn build(
        runtime: Runtime,
        settings: Settings,
        metrics: UpstreamMetrics,
        builder: ClientBuilder,
    ) -> Result<Self, UpstreamSetupError> {
        let header = |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        let headers = settings.headers.iter().map(header).collect();
        let http = dockless_http::Client::new(builder, CONNECT_MAX, headers)?;
        let Settings { address, mut hosts, accounts, account_files, token_server, via, .. } = settings;
        let via = via.and_then(|via| HeaderValue::from_str(&via).ok());
        let accounts = Mutex::new(accounts);
        let account_files = account_files.map(|files| (files, runtime.reporter()));
        let (logins, limits, contact) = (Logins::new(), Limits::default(), LastContact::default());
        Ok(Self {
            http,
            runtime,
            address,
            host: hosts.pop(),
            next_hosts: Vec::new(),
            last_token_server: None,
            accounts,
            account_files,
            token_server,
            is_for_caller: false,
            via,
            logins,
            attempts: Arc::default(),
            refusals: Lru::new(BORROWED_MAX),
            helper: Arc::default(),
            login_checks: Some(LoginChecks::default()),
            borrowed: Lru::new(BORROWED_MAX),
            limits,
            pace: None,
            metrics,
            contact,
            incomplete_lists: Arc::default(),
            trusts_one_of_two: Arc::default(),
            cluster: None,
            is_direct: false,
        })
    }

    /// A client with the same connections that logs in with `account`.
    pub(crate) fn with_account(&self, account: Account) -> Self {
        Self {
            http: self.http.clone(),
            runtime: self.runtime.clone(),
            address: self.address.clone(),
            host: self.host.clone(),
            next_hosts: Vec::new(),
            last_token_server: None,
            accounts: Mutex::new(vec![account]),
            account_files: None,
            token_server: self.token_server.clone(),
            is_for_caller: false,
            via: self.via.clone(),
            logins: Logins::new(),
            attempts: self.attempts.clone(),
            refusals: Lru::new(1),
            helper: self.helper.clone(),
            login_checks: None,
            borrowed: Lru::new(1),
            limits: Limits::default(),
            pace: self.pace.clone(),
            metrics: self.metrics.clone(),
            contact: LastContact::default(),
            incomplete_lists: self.incomplete_lists.clone(),
            trusts_one_of_two: self.trusts_one_of_two.clone(),
            cluster: None,
            is_direct: self.is_direct,
        }
    }

    /// As [`UpstreamClient::with_account`], for the login of a client of this node.
    pub(crate) fn for_caller(&self, account: Account) -> Self {
        let next_hosts = self.next_hosts.iter().map(|next| next.for_caller(account.clone())).collect();
        Self { is_for_caller: true, next_hosts, ..self.with_account(account) }
    }

    /// Lets a client without a login save the challenge for each further repository.
    pub(crate) fn anticipating_challenges(self) -> Self {
        Self { last_token_server: Some(Mutex::default()), ..self }
    }

    /// Uses the token of a client without a login for a repository, unless this one has a login or a token for it.
    pub(crate) fn share_anonymous_token(&self, anonymous: &Self, repository: &str) {
        for (own, other) in self.with_next_hosts().zip(anonymous.with_next_hosts()) {
            if own.account(repository).is_none() {
                own.logins.fill_from(
                    &other.logins,
                    &own.address.url,
                    repository,
                    self.runtime.clock.monotonic(),
                );
            }
        }
    }

    /// Uses the token of another client for a repository.
    pub(crate) fn borrow_login(&self, other: &Self, repository: &str, time: Duration) {
        let now = self.runtime.clock.monotonic();
        for (own, other) in self.with_next_hosts().zip(other.with_next_hosts()) {
            if let Some(authorization) = other.logins.find(&own.address.url, repository, now) {
                own.logins.keep(&own.address.url, repository, authorization, now + time);
                self.borrowed.insert(repository.to_owned(), now + time);
            }
        }
    }

    /// Whether a repository is read with the login of a client.
    pub(crate) fn has_borrowed_login(&self, repository: &str) -> bool {
        if let Some((_, ClusterLogin::Guest(members))) = &self.cluster {
            return members.login(repository).is_some();
        }
        self.borrowed.get(&repository.to_owned()).is_some_and(|until| self.runtime.clock.monotonic() < until)
    }

    /// Sends a request; `None` if the registry does not have the content.
    pub(crate) async fn send(&self, request: Request<'_>) -> Result<Option<Response>, SourceError> {
        let answer = self.exchange(&request).await?;
        self.evaluate(&request, answer).await
    }

    /// The result of [`UpstreamClient::send`] for this response.
    pub(crate) async fn evaluate(
        &self,
        request: &Request<'_>,
        answer: Response,
    ) -> Result<Option<Response>, SourceError> {
        match answer.status() {
            StatusCode::NOT_FOUND => {
                if !self.is_from_registry(answer).await {
                    return Err(self.unavailable("answers 404, also for /v2/: no registry is behind it"));
                }
                self.contact.set(Outcome::Answered);
                Ok(None)
            }
            status if status.is_success() => {
                self.contact.set(Outcome::Answered);
                Ok(Some(answer))
            }
            StatusCode::FORBIDDEN if is_web_page(&answer) => {
                Err(self.refused("answers 403 with a web page: a firewall or proxy may block it"))
            }
            status @ StatusCode::TOO_MANY_REQUESTS => Err(self.refused(&format!("answers {status}"))),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if self.is_direct => {
                Err(self.unavailable("requires a login: `swarm.beside` only supports public registries"))
            }
            StatusCode::LOOP_DETECTED if self.is_direct => Err(self
                .unavailable("is a node of Dockless: join its swarm instead of naming it in `swarm.beside`")),
            status if status.is_redirection() && self.is_direct => Err(self.unavailable(
                "redirects clients, which is not supported: disable redirects in its configuration",
            )),
            StatusCode::UNAUTHORIZED if matches!(self.cluster, Some((_, ClusterLogin::Agent(_)))) => {
                Err(self.refused(
                    "does not accept `agent.token`, so layers are not shared: get the token with \
                     `dockless cluster token --agent`",
                ))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                let repository = request.repository;
                if let Some(error) = Box::pin(self.rejected_login(repository)).await {
                    return Err(error);
                }
                let who = match self.account(repository) {
                    Some(account) => account.credentials.owner(),
                    None => "a node without a login".to_owned(),
                };
                let message = match request.is_catalog() {
                    true => format!("{who} may not list the repositories"),
                    false => format!("{who} may not read {repository}, or it does not exist"),
                };
                Err(SourceError::Denied(self.with_refusal(repository, message)))
            }
            StatusCode::LOOP_DETECTED => {
                Err(self
                    .unavailable("is this node itself: give the upstream the address of another registry"))
            }
            // This is about one tag, so it is no outage.
            StatusCode::SERVICE_UNAVAILABLE if answer.headers().contains_key(SUPERSEDED_HEADER) => {
                self.contact.set(Outcome::Answered);
                Err(superseded(answer.headers()))
            }
            status => Err(self.unavailable(&format!("answers {status}"))),
        }
    }

    /// Sends a request within the rate limits and a time limit, and returns the response whatever its status. It waits
    /// for short pauses.
    async fn exchange_with_host(&self, request: &Request<'_>) -> Result<Response, SourceError> {
        let (operation, clock) = (request.operation(), &self.runtime.clock);
        let limit = if operation == Operation::Blob { self.spool_max() } else { ANSWER_MAX };
        let send = || -> BoxFuture<'_, _> {
            Box::pin(async move {
                let answer = self.within(limit, Box::pin(self.follow(request))).await;
                self.or_token_limit(operation, answer).map_err(|why| self.unavailable(&why))
            })
        };
        if let Some(pace) = &self.pace {
            return pace.send((operation, request.repository), send).await;
        }
        let pause = || self.limits.pause(operation, clock.monotonic()).unwrap_or_default();
        let (mut wait, mut wait_left, mut retries) = (pause(), PAUSED_MAX, 0);
        if wait > wait_left {
            let seconds = wait.as_secs();
            return Err(self.refused(&format!("accepts no more requests of this kind for {seconds} s")));
        }
        loop {
            if !wait.is_zero() {
                clock.sleep(wait).await;
                wait_left -= wait;
            }
            let answer = send().await?;
            wait = pause();
            let is_limited = answer.status() == StatusCode::TOO_MANY_REQUESTS;
            if !is_limited || wait.is_zero() || wait > wait_left || retries == RETRIES_MAX {
                return Ok(answer);
            }
            retries += 1;
        }
    }

    /// Takes the 429 of a token server for the response of its registry, so that both slow the client down alike.
    fn or_token_limit(
        &self,
        operation: Operation,
        sent: Result<Response, RequestError>,
    ) -> Result<Response, RequestError> {
        let Err(RequestError::TokenLimit(answer)) = sent else { return sent };
        let clock = &self.runtime.clock;
        self.limits.learn(operation, answer.status(), answer.headers(), clock.monotonic(), clock.unix_ms());
        Ok(*answer)
    }

    /// How long a blob may take to begin. The registry beside a node has its blobs, and never spools.
    pub(crate) fn spool_max(&self) -> Duration {
        if self.is_direct { ANSWER_MAX } else { SPOOL_MAX }
    }

    async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        let done = timeout(&*self.runtime.clock, limit, work).await;
        done.unwrap_or(Err(RequestError::Timeout(limit)))
    }

    /// The most recent error, unless a later request succeeded.
    pub(crate) fn last_problem(&self) -> Option<String> {
        let of_greeting = match &self.cluster {
            Some((_, ClusterLogin::Guest(members))) => members.status().problem,
            _ => None,
        };
        of_greeting.or_else(|| self.contact.problem())
    }

    /// Records that the whole registry is unavailable.
    pub(crate) fn unavailable(&self, why: &(impl Display + ?Sized)) -> SourceError {
        SourceError::Unavailable(self.note_problem(Outcome::Outage, why))
    }

    /// Records a failure that must not keep other requests from being sent.
    pub(crate) fn refused(&self, why: &(impl Display + ?Sized)) -> SourceError {
        SourceError::Refused(self.note_problem(Outcome::Refusal, why))
    }

    fn note_problem(&self, outcome: fn(String) -> Outcome, why: &(impl Display + ?Sized)) -> String {
        let url = &self.address.url;
        let server = if self.is_direct { url.authority() } else { url.host_str().unwrap_or_default() };
        let why = format!("{server} {why}");
        self.contact.set(outcome(why.clone()));
        why
    }

    /// Whether a URL belongs to the registry itself.
    fn is_own(&self, url: &Url) -> bool {
        url.origin() == self.address.url.origin()
    }

    /// Sends a request and follows redirects.
    async fn follow(&self, request: &Request<'_>) -> Result<Response, RequestError> {
        let mut url = self.url(request)?;
        if let Some((servers, login)) = &self.cluster {
            // With `ns`, a name never stands for a repository of a registry that the cluster mirrors. An agent may read
            // these although its client may not; a guest asks just as its client did.
            if matches!(login, ClusterLogin::Agent(_)) {
                url.query_pairs_mut().append_pair("ns", CLUSTER);
            }
            let target = [Some(url.path()), url.query()].into_iter().flatten().collect::<Vec<_>>().join("?");
            let mut headers = request.headers.clone();
            let authorization = match login {
                ClusterLogin::Agent(own) => Some(own.clone()),
                ClusterLogin::Guest(members) => members.login(request.repository),
            };
            headers.extend(authorization.map(|value| (header::AUTHORIZATION, value)));
            let answer = servers.send(&request.method, &target, &headers, Either::Left(Bytes::new())).await?;
            self.learn(request.operation(), &answer);
            return Ok(answer);
        }
        if self.is_direct {
            return self.send_once(request, &url, None).await;
        }
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.log_in_and_send(request, &url).await?;
            let Some(next) = redirect(&answer)? else { return Ok(answer) };
            url = next;
        }
        Err(RequestError::TooManyRedirects(REDIRECTS_MAX))
    }

    /// Sends a request to one server, and logs in there if necessary.
    async fn log_in_and_send(&self, request: &Request<'_>, url: &Url) -> Result<Response, RequestError> {
        let (repository, began) = (request.repository, self.runtime.clock.monotonic());
        let cached = self.logins.find(url, repository, began);
        if cached.is_none()
            && self.last_token_server.is_some()
            && let Some(answer) = Box::pin(self.send_with_anticipated_token(request, url)).await?
        {
            return Ok(answer);
        }
        // Without a login, a registry may list its public repositories instead of sending a challenge.
        let needs_login = request.is_catalog() && self.is_own(url) && self.account(repository).is_some();
        let cached = match cached {
            None if needs_login => self.log_in_for_catalog().await?,
            cached => cached,
        };
        let mut answer = self.send_once(request, url, cached.as_ref()).await?;
        if let Some(cached) = cached.filter(|_| is_rejected(&answer)) {
            self.logins.forget(url, repository, &cached);
            // Amazon ECR answers an expired password with 403, and challenges only requests without one.
            if !needs_login && !answer.headers().contains_key(header::WWW_AUTHENTICATE) {
                answer = self.send_once(request, url, None).await?;
            }
        }
        // A challenge is answer enough for `/v2/`.
        if !is_rejected(&answer) || request.rest.is_empty() {
            return Ok(answer);
        }
        let send = |login: HeaderValue| -> BoxFuture<'_, _> {
            Box::pin(async move { self.send_once(request, url, Some(&login)).await })
        };
        self.repeat_with_login((repository, repository), (answer, began), send).await
    }

    async fn send_once(
        &self,
        request: &Request<'_>,
        url: &Url,
        authorization: Option<&HeaderValue>,
    ) -> Result<Response, RequestError> {
        let mut headers = request.headers.clone();
        if let Some(host) = &self.host
            && self.is_own(url)
        {
            headers.extend(host.headers.clone());
        }
        headers.extend(self.via.clone().filter(|_| self.is_own(url)).map(|via| (header::VIA, via)));
        headers.extend(authorization.map(|value| (header::AUTHORIZATION, value.clone())));
        let sent = self.http.request(request.method.clone(), url.clone()).headers(headers);
        let answer = self.http.send(sent).await?;
        self.learn(request.operation(), &answer);
        self.note_token_server(&answer);
        Ok(answer)
    }

    /// Evaluates the headers of a response.
    fn learn(&self, operation: Operation, answer: &Response) {
        let (name, status) = (self.address.name(), answer.status());
        let labels = [("upstream", name.to_owned()), ("status", status.as_str().to_owned())];
        self.metrics.requests.get_or_create(&labels).inc();
        let is_trusted =
            self.trusts_one_of_two.load(Ordering::Relaxed) && Mark::OneOfTwo.is_in(answer.headers());
        if Mark::Incomplete.is_in(answer.headers()) && !is_trusted {
            self.incomplete_lists.fetch_add(1, Ordering::Relaxed);
        }
        if self.is_own(answer.url()) {
            let clock = &self.runtime.clock;
            self.limits.learn(operation, status, answer.headers(), clock.monotonic(), clock.unix_ms());
        }
        if let Some(Pulls { left, .. }) = self.limits.pulls() {
            let gauge = self.metrics.pulls_left.get_or_create(&[("upstream", name.to_owned())]).clone();
            gauge.set(i64::try_from(left).unwrap_or(i64::MAX));
        }
    }

    fn url(&self, request: &Request<'_>) -> Result<Url, RequestError> {
        let between = if request.repository.is_empty() { "" } else { "/" };
        let mirror = self.host.as_ref().and_then(|host| host.api.as_ref());
        let api = match mirror {
            // A mirror below `/v2/PROJECT` answers only `/v2/` itself.
            Some(api) if !request.rest.is_empty() || !api.path().starts_with("/v2/") => {
                api.path().trim_end_matches('/')
            }
            _ => &self.address.api,
        };
        let path = format!("{api}/{}{between}{}", request.repository, request.rest);
        let mut url = self.address.url.join(&path).map_err(|_| RequestError::InvalidPath(path))?;
        if mirror.is_some() && !self.address.is_registry_itself() && !request.repository.is_empty() {
            url.query_pairs_mut().append_pair("ns", &self.address.name().replace('_', ":"));
        }
        Ok(url)
    }

    /// The next bytes of a response, if they come within `limit`; `None` at the end.
    pub(crate) async fn next(
        &self,
        answer: &mut Response,
        limit: Duration,
    ) -> Result<Option<Bytes>, RequestError> {
        let next = timeout(&*self.runtime.clock, limit, answer.chunk()).await;
        let next = next.map_err(|_| DownloadError::Stalled(limit))??;
        self.count_received(next.as_ref().map_or(0, Bytes::len) as u64);
        Ok(next)
    }

    /// Adds to the metric of received bytes.
    pub(crate) fn count_received(&self, bytes: u64) {
        let labels = [("upstream", self.address.name().to_owned())];
        self.metrics.received_bytes.get_or_create(&labels).inc_by(bytes);
        self.metrics.received_total.inc_by(bytes);
    }

    /// The complete body of a response, if it has at most `bytes_max` bytes.
    pub(crate) async fn collect(
        &self,
        mut answer: Response,
        bytes_max: usize,
    ) -> Result<Bytes, RequestError> {
        let mut all = BytesMut::new();
        while let Some(bytes) = self.next(&mut answer, STALL_MAX).await? {
            if all.len() + bytes.len() > bytes_max {
                return Err(RequestError::TooLarge(bytes_max));
            }
            all.extend_from_slice(&bytes);
        }
        Ok(all.freeze())
    }
}

/// The message with which the trust policy of a Dockless refuses an image, if this is such a refusal.
pub(crate) fn policy_refusal(answer: &Response) -> Option<&str> {
    let message = answer.headers().get(ERROR_HEADER)?.to_str().ok()?;
    (answer.status() == StatusCode::FORBIDDEN && message.starts_with(POLICY_REFUSAL)).then_some(message)
}

/// The error for a tag whose newest image is only on a member of a Dockless that is away.
fn superseded(headers: &HeaderMap) -> SourceError {
    let reason = headers.get(ERROR_HEADER).and_then(|text| text.to_str().ok());
    let why = format!("at the upstream registry, {}", reason.unwrap_or("the newest image is out of reach"));
    if headers.get(SUPERSEDED_HEADER).is_some_and(|stage| stage == STILL_AWAITED) {
        SourceError::Superseded(why)
    } else {
        SourceError::Refused(why)
    }
}

fn is_rejected(answer: &Response) -> bool {
    matches!(answer.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
}

/// Where a response redirects to.
fn redirect(answer: &Response) -> Result<Option<Url>, RequestError> {
    let location = answer.headers().get(header::LOCATION).filter(|_| answer.status().is_redirection());
    let Some(location) = location else { return Ok(None) };
    let next = location.to_str().ok().and_then(|location| answer.url().join(location).ok());
    let next = next.ok_or(RequestError::InvalidRedirect)?;
    if !matches!(next.scheme(), "http" | "https")
        || (answer.url().scheme() == "https" && next.scheme() == "http")
    {
        return Err(RequestError::InsecureRedirect);
    }
    Ok(Some(next))
}

/// Whether a response is the page of a gateway. Quay labels many replies as HTML, so only their status and their digest
/// tell that they are those of a registry.
pub(crate) fn is_web_page(answer: &Response) -> bool {
    let headers = answer.headers();
    headers.get(header::CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"text/html"))
        && !headers.contains_key("docker-content-digest")
        && !matches!(answer.status(), StatusCode::CREATED | StatusCode::ACCEPTED | StatusCode::NO_CONTENT)
}
