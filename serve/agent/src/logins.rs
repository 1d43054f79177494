//! Recognises the clients of an agent or guest, which has no accounts, and logs them in while no server does.
//!
//! A login is known by a slow hash of its credentials. Clients get a new token for each pull, so the cache remembers which
//! login each token is for. A token of the cache itself grants nothing: `outage.rs` decides each read.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use dockless_common::auth::challenge::{self, ChallengeReason};
use dockless_common::auth::credentials::credentials;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{Action, Credentials, Resource, Scope};
use dockless_runtime::entropy::hex_id;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, header};
use serde::Deserialize;
use serde_json::Value;

use crate::forward::Asked;
use crate::{Agent, Answer, forward};

/// How long the tokens of a cache last.
const TOKEN_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// A form holds a refresh token (up to 8 KiB), a password and scopes.
const FORM_BYTES_MAX: usize = 64 << 10;

/// The token that every server takes for no credentials.
const ANONYMOUS: &str = "anonymous";

/// The beginning of personal tokens and those of robots, which clients may send in place of a token for one pull.
const PERSONAL_PREFIX: &str = "dockless_";

/// Who has sent a request, by credentials that are not verified.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Client {
    Anonymous,
    /// The hash of its credentials.
    Login(String),
    /// Its token is expired, or was not issued through this cache since its start.
    Unknown,
}

impl Client {
    pub(crate) fn login(&self) -> Option<&str> {
        match self {
            Self::Login(hash) => Some(hash),
            Self::Anonymous | Self::Unknown => None,
        }
    }
}

/// A token that a client got through this cache.
#[derive(Clone)]
pub(crate) struct Session {
    client: Client,
    /// The repositories from which it asked to pull.
    scopes: Vec<RepositoryName>,
    /// The time on the monotonic clock at which it expires.
    until: Duration,
    /// For a token of the cache itself, which no server accepts: the `Authorization` that the client got it for.
    stands_for: Option<HeaderValue>,
}

#[derive(Deserialize)]
struct Issued {
    token: String,
    expires_in: u64,
}

impl Agent {
    /// Passes on a request for a token, or answers it if no server does.
    pub(crate) async fn log_in(&self, call: &mut Call<'_>, uri: &Uri) -> Answer {
        let body = call.body.collect(FORM_BYTES_MAX).await?;
        let form = std::str::from_utf8(&body).ok().and_then(|text| Query::parse(text).ok());
        let form = form.filter(|_| *call.method == Method::POST);
        let secret = match (&form, credentials(call.headers)) {
            (Some(form), _) => Some(secret_of_form(form)),
            (None, Ok(Credentials::Basic { user, password })) => Some(basic(&user, &password)),
            (None, Ok(Credentials::None)) => None,
            (None, _) => return self.forward(call, uri).await,
        };
        let client = match &secret {
            Some(secret) => self.client_with(secret).await,
            None => Client::Anonymous,
        };
        let asked = Scope::parse_all(form.as_ref().unwrap_or(&call.query).all("scope")).unwrap_or_default();
        let scopes: Vec<RepositoryName> = asked.iter().filter_map(pulled_repository).collect();
        let is_pull = asked.iter().all(|scope| scope.actions.iter().all(|action| action == Action::Pull));
        // Another agent may know the login, and it may still pull what was public. Only `docker login` names no scope.
        let can_answer = is_pull && (!scopes.is_empty() || self.knows(&client));
        let offline = std::future::ready(can_answer.then_some(()));
        let Asked::Answer(answer) = self.ask_or(forward::request(call, uri, body), offline).await? else {
            return Ok(self.issue(client, scopes, secret.as_deref()));
        };
        if let (StatusCode::UNAUTHORIZED, Some(login)) = (answer.status(), client.login()) {
            self.end_login(login).await;
        }
        if answer.status() != StatusCode::OK {
            return forward::relay(call, answer).await;
        }
        let (head, chunks) = answer.into_parts();
        let bytes = forward::collect(chunks).await?;
        if let Ok(Issued { token, expires_in }) = serde_json::from_slice(&bytes) {
            // A server ignores the login that docker has for Docker Hub, and so has not confirmed it.
            let is_anonymous =
                token == ANONYMOUS || claims(&token).is_some_and(|claims| claims["sub"].is_null());
            let client = match client {
                _ if is_anonymous => Client::Anonymous,
                Client::Login(login) => {
                    self.accept_login(&login, head.headers.get(reply::VOUCHER));
                    Client::Login(login)
                }
                Client::Anonymous | Client::Unknown => Client::Unknown,
            };
            let until = self.runtime.clock.monotonic().saturating_add(Duration::from_secs(expires_in));
            self.sessions.insert(key(&token), Session { client, scopes, until, stands_for: None });
        }
        forward::relay(call, Response::from_parts(head, stream::iter([Ok(bytes)]).boxed())).await
    }

    /// Passes on `GET /v2/`. docker sends credentials only if that is answered with a challenge.
    pub(crate) async fn ping(&self, call: &mut Call<'_>, uri: &Uri) -> Answer {
        let client = self.client(call, None).await;
        let has_credentials = call.headers.contains_key(header::AUTHORIZATION);
        let ok = || Some(Ok(reply::json(StatusCode::OK, b"{}".to_vec())));
        let offline = match (self.memory.has_logins(), self.challenge(call, &Endpoint::Base, &client)) {
            (_, Some(challenge)) => Some(Err(challenge)),
            (Some(true), None) if self.knows(&client) => ok(),
            (Some(false), None) => ok(),
            // Without this answer, docker and podman would not ask for the images that need no cluster.
            (None, None) if !has_credentials && !self.registries.is_guest() => ok(),
            _ => None,
        };
        match self.ask_or(forward::request(call, uri, Bytes::new()), std::future::ready(offline)).await? {
            Asked::Answer(answer) => {
                if !has_credentials && answer.status() == StatusCode::OK {
                    self.memory.note_has_logins(false);
                }
                forward::relay(call, answer).await
            }
            Asked::Offline(answer) => answer,
        }
    }

    /// The `401` in an outage, for a client that should get a token first. `None` unless the servers have logins.
    pub(crate) fn challenge(
        &self,
        call: &Call<'_>,
        endpoint: &Endpoint,
        client: &Client,
    ) -> Option<ApiError> {
        let why = match client {
            _ if self.memory.has_logins() != Some(true) => return None,
            _ if !call.headers.contains_key(header::AUTHORIZATION) => ChallengeReason::Missing,
            Client::Unknown => ChallengeReason::Invalid,
            Client::Anonymous | Client::Login(_) => return None,
        };
        let wanted = dockless_v2::wanted(endpoint, call.method, &call.query);
        Some(challenge::unauthorized(&call.realm, call.access.service(), &wanted, why))
    }

    /// Who has sent a request. With a `scope`, a token counts only if it is for pulls from that repository.
    pub(crate) async fn client(&self, call: &Call<'_>, scope: Option<&RepositoryName>) -> Client {
        if let Some(secret) = secret_of_headers(call.headers) {
            return self.client_with(&secret).await;
        }
        match credentials(call.headers) {
            Ok(Credentials::None) => Client::Anonymous,
            Ok(Credentials::Bearer(token)) if token == ANONYMOUS => Client::Anonymous,
            _ => self.session(call.headers, scope).map_or(Client::Unknown, |session| session.client),
        }
    }

    /// The `Authorization` of a read of `scope`, or of `/v2/`, as the servers get it.
    pub(crate) fn authorization(
        &self,
        headers: &HeaderMap,
        scope: Option<&RepositoryName>,
    ) -> Option<HeaderValue> {
        let own = self.session(headers, scope).and_then(|session| session.stands_for);
        own.or_else(|| headers.get(header::AUTHORIZATION).cloned())
    }

    /// Records what a response says about the password or personal token of its request.
    pub(crate) async fn note_login(&self, secret: &str, status: StatusCode, headers: &HeaderMap) {
        let challenge = headers.get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
        // Other challenges only say that a permission is missing.
        let is_rejected = status == StatusCode::UNAUTHORIZED
            && challenge.is_some_and(|text| text.contains("error=\"invalid_token\""));
        let voucher = headers.get(reply::VOUCHER);
        if !is_rejected && voucher.is_none() {
            return;
        }
        match self.client_with(secret).await {
            Client::Login(login) if is_rejected => self.end_login(&login).await,
            Client::Login(login) => self.accept_login(&login, voucher),
            Client::Anonymous | Client::Unknown => {}
        }
    }

    /// Servers of 0.4.0 send no voucher.
    fn accept_login(&self, login: &str, voucher: Option<&HeaderValue>) {
        let voucher = voucher.and_then(|voucher| voucher.to_str().ok());
        let expires_ms = voucher.and_then(|voucher| claims(voucher)?["exp"].as_u64()?.checked_mul(1000));
        self.memory.note_has_logins(true);
        self.memory.accept_login(login, voucher, expires_ms);
    }

    /// Ends all consents of a login, also on the disk, because a crash must not undo a refusal.
    async fn end_login(&self, login: &str) {
        if self.memory.refuse_login(login, false) {
            self.memory.save().await;
        }
    }

    fn knows(&self, client: &Client) -> bool {
        *client == Client::Anonymous || client.login().is_some_and(|login| self.memory.knows_login(login))
    }

    /// A token of this cache.
    fn issue(
        &self,
        client: Client,
        scopes: Vec<RepositoryName>,
        secret: Option<&str>,
    ) -> Response<ResponseBody> {
        let mut token = ANONYMOUS.to_owned();
        if let Some(secret) = secret {
            token = format!("offline-{}", hex_id(&*self.runtime.entropy, 16));
            let until = self.runtime.clock.monotonic() + TOKEN_LIFETIME;
            let stands_for = HeaderValue::from_str(secret).ok();
            self.sessions.insert(key(&token), Session { client, scopes, until, stands_for });
        }
        let body = serde_json::json!({ "token": token, "access_token": token, "expires_in": TOKEN_LIFETIME.as_secs() });
        let mut response = reply::json(StatusCode::OK, body.to_string().into_bytes());
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    fn session(&self, headers: &HeaderMap, scope: Option<&RepositoryName>) -> Option<Session> {
        let Ok(Credentials::Bearer(token)) = credentials(headers) else { return None };
        let session = self.sessions.get(&key(&token))?;
        let is_in_scope = scope.is_none_or(|name| session.scopes.contains(name));
        (is_in_scope && self.runtime.clock.monotonic() < session.until).then_some(session)
    }

    /// The client with credentials in the form of an `Authorization`.
    async fn client_with(&self, secret: &str) -> Client {
        self.passwords.hash(secret).await.map_or(Client::Unknown, Client::Login)
    }
}

fn key(token: &str) -> Digest {
    Digest::sha256(token.as_bytes())
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

fn pulled_repository(scope: &Scope) -> Option<RepositoryName> {
    match &scope.resource {
        Resource::Repository(name) if scope.actions.contains(Action::Pull) => Some(name.clone()),
        _ => None,
    }
}

/// The password or personal token of a request, in the form of an `Authorization`. `None` for a registry token, which
/// expires while its login stays valid.
pub(crate) fn secret_of_headers(headers: &HeaderMap) -> Option<String> {
    match credentials(headers).ok()? {
        Credentials::Basic { user, password } => Some(basic(&user, &password)),
        Credentials::Bearer(token) => token.starts_with(PERSONAL_PREFIX).then(|| format!("Bearer {token}")),
        Credentials::None => None,
    }
}

/// The credentials of a request by OAuth2, in the form of an `Authorization`.
fn secret_of_form(form: &Query) -> String {
    let field = |name| form.get(name).unwrap_or_default();
    match field("grant_type") {
        "refresh_token" => format!("Bearer {}", field("refresh_token")),
        _ => basic(field("username"), field("password")),
    }
}

/// The claims of a token or voucher that a server has just sent.
fn claims(token: &str) -> Option<Value> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()
}
