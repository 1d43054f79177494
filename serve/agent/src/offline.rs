//! A guest without members: it serves each user what they have pulled through it before.
//!
//! A guest has no accounts, so it knows a user by their credentials, of which it stores a slow hash. Clients get a new
//! token for each pull, so the guest answers these requests itself while no member does.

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
use dockless_registry::Credentials;
use dockless_runtime::Lru;
use dockless_runtime::entropy::hex_id;
use futures_util::future::Either;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, header};
use serde::Deserialize;

use crate::{Agent, Answer, copies, forward};

/// The number of remembered tokens. Each pull gets one.
const SESSIONS_MAX: usize = 10_000;

/// How long the tokens of a guest last.
const TOKEN_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// A form holds a refresh token (up to 8 KiB), a password and scopes.
const FORM_BYTES_MAX: usize = 64 << 10;

/// The token that every member takes for no credentials.
const ANONYMOUS: &str = "anonymous";

/// The beginning of personal tokens and those of robots, which clients may send in place of a token for one pull.
const PERSONAL_PREFIX: &str = "dockless_";

/// A user of this guest: the hash of their credentials.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Login(String);

impl Login {
    fn anonymous() -> Self {
        Self(ANONYMOUS.to_owned())
    }
}

/// A token that a client got through this guest.
#[derive(Clone)]
struct Session {
    login: Login,
    /// The time on the monotonic clock at which it expires.
    until: Duration,
    /// For a token of the guest itself, which no member accepts: the `Authorization` that the client got it for.
    stands_for: Option<HeaderValue>,
}

/// The logins that a guest has seen since its start.
pub(crate) struct Logins {
    sessions: Lru<Digest, Session>,
}

impl Logins {
    pub(crate) fn new() -> Self {
        Self { sessions: Lru::new(SESSIONS_MAX) }
    }
}

#[derive(Deserialize)]
struct Issued {
    token: String,
    expires_in: u64,
}

impl Agent {
    /// Passes on a request for a token, or answers it if no member does.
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
        let login = match &secret {
            Some(secret) => self.hash(secret).await,
            None => Some(Login::anonymous()),
        };
        let is_known = login.as_ref().is_some_and(|login| self.knows(login));
        let answer = match self.send(forward::request(call, uri, Either::Left(body)), is_known).await {
            Ok(answer) if !answer.status().is_server_error() => answer,
            _ if is_known => return Ok(self.issue(login.zip(secret))),
            // It may still pull what was public.
            _ if form.as_ref().unwrap_or(&call.query).get("scope").is_some() => return Ok(self.issue(None)),
            failed => return forward::relay(call, failed.map_err(|why| self.unreachable(why))?).await,
        };
        let Some(login) = login else { return forward::relay(call, answer).await };
        if answer.status() == StatusCode::UNAUTHORIZED {
            self.memory.forget_pulls(&key(&login, None, None)).await;
        }
        if answer.status() != StatusCode::OK {
            return forward::relay(call, answer).await;
        }
        let (head, chunks) = answer.into_parts();
        let bytes = forward::collect(chunks).await?;
        if let Ok(Issued { token, expires_in }) = serde_json::from_slice(&bytes) {
            // A member ignores the login that docker has for Docker Hub, and so has not confirmed it.
            let login = if lacks_subject(&token) { Login::anonymous() } else { login };
            self.memory.note_pull(key(&login, None, None));
            self.begin_session(&token, login, Duration::from_secs(expires_in), None);
        }
        let chunks = futures_util::StreamExt::boxed(futures_util::stream::iter([Ok(bytes)]));
        forward::relay(call, Response::from_parts(head, chunks)).await
    }

    /// Passes on `GET /v2/`. docker sends credentials only if that is answered with a challenge.
    pub(crate) async fn ping(&self, call: &mut Call<'_>, uri: &Uri) -> Answer {
        match self.send(forward::request(call, uri, Either::Left(Bytes::new())), true).await {
            Ok(answer) if !answer.status().is_server_error() => forward::relay(call, answer).await,
            _ => {
                let login = self.login_of(call).await.filter(|login| self.knows(login));
                let challenge = self.challenge(call, &Endpoint::Base, login.as_ref());
                challenge.map_or_else(|| Ok(reply::json(StatusCode::OK, b"{}".to_vec())), Err)
            }
        }
    }

    /// The `401` of a guest without members for a client that should get a token first.
    pub(crate) fn challenge(
        &self,
        call: &Call<'_>,
        endpoint: &Endpoint,
        login: Option<&Login>,
    ) -> Option<ApiError> {
        self.logins.as_ref()?;
        let why = match login {
            _ if !call.headers.contains_key(header::AUTHORIZATION) => ChallengeReason::Missing,
            None => ChallengeReason::Invalid,
            Some(_) => return None,
        };
        let wanted = dockless_v2::wanted(endpoint, call.method, &call.query);
        Some(challenge::unauthorized(&call.realm, call.access.service(), &wanted, why))
    }

    /// Who sent a request, by credentials that are not verified yet; `None` on an agent, and for an unknown token.
    pub(crate) async fn login_of(&self, call: &Call<'_>) -> Option<Login> {
        self.logins.as_ref()?;
        match credentials(call.headers).ok()? {
            Credentials::None => Some(Login::anonymous()),
            Credentials::Basic { user, password } => self.hash(&basic(&user, &password)).await,
            Credentials::Bearer(token) if token == ANONYMOUS => Some(Login::anonymous()),
            Credentials::Bearer(token) if token.starts_with(PERSONAL_PREFIX) => {
                self.hash(&format!("Bearer {token}")).await
            }
            Credentials::Bearer(token) => Some(self.session(&token)?.login),
        }
    }

    /// The `Authorization` of a request as members get it.
    pub(crate) fn authorization(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let own = match credentials(headers) {
            Ok(Credentials::Bearer(token)) => self.session(&token).and_then(|session| session.stands_for),
            _ => None,
        };
        own.or_else(|| headers.get(header::AUTHORIZATION).cloned())
    }

    /// Whether this user, or one without a login, has pulled content or a manifest that leads to it.
    pub(crate) fn has_pulled(
        &self,
        call: &Call<'_>,
        login: Option<&Login>,
        copy: &RepositoryName,
        digest: &Digest,
    ) -> bool {
        let anonymous = Login::anonymous();
        let was_pulled = |digest: &Digest| {
            login
                .into_iter()
                .chain([&anonymous])
                .any(|login| self.memory.has_pull(&key(login, Some(copy), Some(digest))))
        };
        copies::is_part_of(call.registry, copy, digest, was_pulled)
    }

    /// Records a member's response to a read. `digest` is that of the content, if the user may read it.
    pub(crate) async fn note_answer(
        &self,
        login: &Login,
        copy: &RepositoryName,
        status: StatusCode,
        digest: Option<&Digest>,
    ) {
        match digest {
            Some(digest) => {
                self.memory.note_pull(key(login, Some(copy), Some(digest)));
            }
            _ if status == StatusCode::UNAUTHORIZED || status == StatusCode::FORBIDDEN => {
                self.memory.forget_pulls(&key(login, Some(copy), None)).await;
            }
            _ => {}
        }
    }

    /// Forgets all pulls of credentials that a member has rejected.
    pub(crate) async fn forget_login(&self, secret: &str) {
        if let Some(login) = self.hash(secret).await {
            self.memory.forget_pulls(&key(&login, None, None)).await;
        }
    }

    fn knows(&self, login: &Login) -> bool {
        *login == Login::anonymous() || self.memory.has_pull(&key(login, None, None))
    }

    /// A token of this guest, for a known login with its credentials or for no login.
    fn issue(&self, known: Option<(Login, String)>) -> Response<ResponseBody> {
        let mut token = ANONYMOUS.to_owned();
        if let Some((login, secret)) = known {
            token = format!("offline-{}", hex_id(&*self.runtime.entropy, 16));
            self.begin_session(&token, login, TOKEN_LIFETIME, HeaderValue::from_str(&secret).ok());
        }
        let body = serde_json::json!({ "token": token, "access_token": token, "expires_in": TOKEN_LIFETIME.as_secs() });
        let mut response = reply::json(StatusCode::OK, body.to_string().into_bytes());
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }

    fn begin_session(&self, token: &str, login: Login, lifetime: Duration, stands_for: Option<HeaderValue>) {
        let until = self.runtime.clock.monotonic().saturating_add(lifetime);
        if token != ANONYMOUS
            && let Some(logins) = self.logins.as_ref()
        {
            logins.sessions.insert(Digest::sha256(token.as_bytes()), Session { login, until, stands_for });
        }
    }

    fn session(&self, token: &str) -> Option<Session> {
        let session = self.logins.as_ref()?.sessions.get(&Digest::sha256(token.as_bytes()))?;
        (self.runtime.clock.monotonic() < session.until).then_some(session)
    }

    /// The login of credentials in the form of an `Authorization`.
    async fn hash(&self, secret: &str) -> Option<Login> {
        self.logins.as_ref()?;
        self.passwords.hash(secret).await.map(Login)
    }
}

/// The entry of a login, or of its pull of content. That of a login, or of a repository, begins all entries below it.
fn key(login: &Login, copy: Option<&RepositoryName>, digest: Option<&Digest>) -> String {
    let parts = copy.map(RepositoryName::as_str).into_iter().chain(digest.map(Digest::as_str));
    parts.fold(format!("{} ", login.0), |key, part| key + &Digest::sha256(part.as_bytes()).hex()[..32])
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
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

/// Whether a response says that credentials are invalid, and not only that they lack a permission.
pub(crate) fn rejects_credentials(status: StatusCode, headers: &HeaderMap) -> bool {
    let challenge = headers.get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
    status == StatusCode::UNAUTHORIZED
        && challenge.is_some_and(|text| text.contains("error=\"invalid_token\""))
}

/// The credentials of a request by OAuth2, in the form of an `Authorization`.
fn secret_of_form(form: &Query) -> String {
    let field = |name| form.get(name).unwrap_or_default();
    match field("grant_type") {
        "refresh_token" => format!("Bearer {}", field("refresh_token")),
        _ => basic(field("username"), field("password")),
    }
}

/// Whether a token of the cluster was issued without a login. Most clients get such a token for public images.
pub(crate) fn lacks_subject(token: &str) -> bool {
    let claims = token.split('.').nth(1).and_then(|claims| URL_SAFE_NO_PAD.decode(claims).ok());
    let claims = claims.and_then(|claims| serde_json::from_slice::<serde_json::Value>(&claims).ok());
    claims.is_some_and(|claims| claims["sub"].is_null())
}
