//! Requests that change a registry, and the check of a login.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dockless_fetch::{BlobStream, SourceError};
use dockless_runtime::{BoxFuture, timeout};
use futures_util::StreamExt as _;
use http::{HeaderMap, HeaderValue, Method, header};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use reqwest::{Body, Response, Url};

use super::attempts::Scope;
use super::{ANSWER_MAX, REDIRECTS_MAX, Request, UpstreamClient, is_rejected, redirect};
use crate::challenge::Challenge;
use crate::error::RequestError;
use crate::limits::Operation;

/// How often the progress of a body is checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A request that needs more than the permission to pull.
#[derive(Clone)]
pub(crate) struct Write<'a> {
    pub(crate) method: Method,
    pub(crate) url: Url,
    pub(crate) repository: &'a str,
    /// Tells apart the tokens for one repository: those to push, to delete, and to mount from each other one.
    pub(crate) purpose: &'a str,
    pub(crate) headers: HeaderMap,
    /// How long it may go without sending a byte or getting its response.
    pub(crate) silence_max: Duration,
}

/// A body of a known length that counts its bytes.
struct Streamed {
    /// Never contended. The HTTP client needs a body that is `Sync`.
    bytes: Mutex<BlobStream>,
    left: u64,
    sent: Arc<AtomicU64>,
}

impl http_body::Body for Streamed {
    type Data = Bytes;
    type Error = SourceError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, SourceError>>> {
        let next = std::task::ready!(self.bytes.lock().poll_next_unpin(context));
        if let Some(Ok(bytes)) = &next {
            self.left = self.left.saturating_sub(bytes.len() as u64);
            self.sent.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        Poll::Ready(next.map(|next| next.map(Frame::data)))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

impl Write<'_> {
    fn login_key(&self) -> String {
        format!("{} {}", self.repository, self.purpose)
    }
}

impl UpstreamClient {
    /// Sends a request with a small body, logs in if necessary, and returns the response whatever its status.
    pub(crate) async fn write(&self, write: &Write<'_>, body: Bytes) -> Result<Response, RequestError> {
        let mut write = write.clone();
        for _ in 0..=REDIRECTS_MAX {
            let answer = self.log_in_and_write(&write, &body).await;
            let answer = self.or_token_limit(Operation::Write, answer)?;
            // The others ask for a `GET`.
            let is_repeated = matches!(answer.status().as_u16(), 307 | 308);
            let Some(next) = redirect(&answer)?.filter(|_| is_repeated) else { return Ok(answer) };
            write.url = next;
        }
        Err(RequestError::TooManyRedirects(REDIRECTS_MAX))
    }

    async fn log_in_and_write(&self, write: &Write<'_>, body: &Bytes) -> Result<Response, RequestError> {
        let (key, url) = (write.login_key(), &write.url);
        let send = |authorization: Option<HeaderValue>| -> BoxFuture<'_, _> {
            let sending = self.write_once(write, authorization, body.len() as u64, body.clone().into());
            Box::pin(self.within(write.silence_max, sending))
        };
        let began = self.runtime.clock.monotonic();
        let cached = self.logins.find(url, &key, began);
        let mut answer = send(cached.clone()).await?;
        if let Some(cached) = cached.filter(|_| is_rejected(&answer)) {
            self.logins.forget(url, &key, &cached);
            if Challenge::of(answer.headers()).is_none() {
                answer = send(None).await?;
            }
        }
        if !is_rejected(&answer) {
            return Ok(answer);
        }
        self.repeat_with_login((write.repository, &key), (answer, began), |login| send(Some(login))).await
    }

    /// Sends a body that cannot be repeated, with the login of an earlier [`UpstreamClient::write`].
    pub(crate) async fn write_stream(
        &self,
        write: &Write<'_>,
        length: u64,
        bytes: BlobStream,
    ) -> Result<Response, RequestError> {
        // A token that is about to expire is still better than none.
        let authorization = self.logins.find(&write.url, &write.login_key(), Duration::ZERO);
        let sent = Arc::<AtomicU64>::default();
        let body = Body::wrap(Streamed { bytes: Mutex::new(bytes), left: length, sent: sent.clone() });
        let mut sending = Box::pin(self.write_once(write, authorization, length, body));
        let mut silence = Duration::ZERO;
        while silence < write.silence_max {
            let before = sent.load(Ordering::Relaxed);
            if let Ok(answer) = timeout(&*self.runtime.clock, CHECK_EVERY, &mut sending).await {
                return answer;
            }
            silence =
                if sent.load(Ordering::Relaxed) == before { silence + CHECK_EVERY } else { Duration::ZERO };
        }
        Err(RequestError::Timeout(write.silence_max))
    }

    async fn write_once(
        &self,
        write: &Write<'_>,
        authorization: Option<HeaderValue>,
        length: u64,
        body: Body,
    ) -> Result<Response, RequestError> {
        let mut headers = write.headers.clone();
        headers.insert(header::CONTENT_LENGTH, length.into());
        headers.extend(self.via.clone().filter(|_| self.is_own(&write.url)).map(|via| (header::VIA, via)));
        headers.extend(authorization.map(|value| (header::AUTHORIZATION, value)));
        let request = self.http.request(write.method.clone(), write.url.clone()).headers(headers).body(body);
        let answer = self.http.send(request).await?;
        self.learn(Operation::Write, &answer);
        Ok(answer)
    }

    /// Asks for `/v2/` with the login that applies to all repositories, if there is one and the registry wants it.
    /// Returns the response, or [`RequestError::LoginRejected`].
    pub(crate) async fn greet(&self) -> Result<Response, RequestError> {
        self.greet_for("").await
    }

    /// The same with the login for a repository.
    pub(super) async fn greet_for(&self, repository: &str) -> Result<Response, RequestError> {
        let began = self.runtime.clock.monotonic();
        let greeted = self.greet_once(repository).await;
        if matches!(greeted, Err(RequestError::LoginRejected(_))) && self.helper.forget_before(began).await {
            return self.greet_once(repository).await;
        }
        greeted
    }

    async fn greet_once(&self, repository: &str) -> Result<Response, RequestError> {
        let greet = async {
            let ping = Request::ping();
            let mut answer = self.send_once(&ping, &self.url(&ping)?, None).await?;
            for _ in 0..REDIRECTS_MAX {
                let Some(next) = redirect(&answer)? else { break };
                answer = self.send_once(&ping, &next, None).await?;
            }
            if Challenge::of(answer.headers()).is_none() || !self.is_own(answer.url()) {
                return Ok(answer);
            }
            let Some(credentials) = self.credentials(repository).await? else { return Ok(answer) };
            let rejected = || RequestError::LoginRejected(self.with_refusal(repository, credentials.owner()));
            let (authorization, _) =
                self.log_in_for(repository, &answer, Scope::Nothing).await?.ok_or_else(rejected)?;
            let answer = self.send_once(&ping, answer.url(), Some(&authorization)).await?;
            if is_rejected(&answer) { Err(rejected()) } else { Ok(answer) }
        };
        self.or_token_limit(Operation::List, self.within(ANSWER_MAX, Box::pin(greet)).await)
    }
}
