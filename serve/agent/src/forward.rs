//! Passes requests on to the cluster with the client's own credentials. The agent adds none, so it cannot write.

use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use dockless_common::auth::challenge::TOKEN_PATH;
use dockless_common::body::BoxError;
use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_registry::access::TokenKey;
use dockless_registry::{Error, PUSHED_HEADER, STORED_HEADER, UNVERIFIED_HEADER};
use dockless_rest::guests::RECEIPT_HEADER;
use futures_util::future::Either;
use futures_util::{StreamExt as _, stream};
use http::{HeaderName, HeaderValue, Method, Request, Response, Uri, header};

use crate::{Agent, Answer, Chunks, SendError, offline};

/// How long after a failure the cluster is not asked if the agent can do without it, so that a pull waits only once.
const FAILURE_HOLDS_MS: u64 = 1_000;

/// A body of at most this size is kept in memory, so that it can be sent to another server. Nearly all manifests fit.
const REPEATABLE_BYTES_MAX: usize = 1 << 20;

/// The maximum size of a response without a length, as a proxy may make it of a list.
const UNSIZED_BYTES_MAX: usize = 16 << 20;

/// The headers of a client that the cluster gets. Cookies, and what proxies and browsers say, stay here.
const SENT: [HeaderName; 14] = [
    header::ACCEPT,
    header::AUTHORIZATION,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::RANGE,
    header::USER_AGENT,
    reply::REQUEST_ID,
    HeaderName::from_static(UNVERIFIED_HEADER),
    HeaderName::from_static(PUSHED_HEADER),
    HeaderName::from_static(STORED_HEADER),
];

/// The headers of the cluster that the client does not get.
const DROPPED: [HeaderName; 6] = [
    header::CONNECTION,
    header::DATE,
    header::TRANSFER_ENCODING,
    reply::TOKEN_KEY,
    HeaderName::from_static(RECEIPT_HEADER),
    HeaderName::from_static("keep-alive"),
];

impl Agent {
    pub(crate) async fn forward(&self, call: &mut Call<'_>, uri: &Uri) -> Answer {
        // A request that comes back from `agent.servers` would do so without end.
        if call.headers.contains_key(reply::AGENT) {
            return Err(
                Error::Denied("`agent.servers` leads to an agent: name servers there".to_owned()).into()
            );
        }
        let body = read_body(call.body).await?;
        let answer = self.send(request(call, uri, body), false).await.map_err(|why| self.unreachable(why))?;
        relay(call, answer).await
    }

    /// Sends a request to the cluster. If the agent can do without the response, it waits only briefly.
    pub(crate) async fn send(
        &self,
        mut request: Request<Either<Bytes, Chunks>>,
        is_optional: bool,
    ) -> Result<Response<Chunks>, SendError> {
        if let Some(authorization) = self.logins.as_ref().and_then(|_| self.authorization(request.headers()))
        {
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }
        let secret = self.logins.as_ref().and_then(|_| offline::secret_of_headers(request.headers()));
        // A guest can tell quickly whether any member is there.
        let is_brief = is_optional || (self.logins.is_some() && request.method().is_safe());
        let answer = match request.into_parts() {
            (head, Either::Left(bytes)) if is_brief => {
                self.send_briefly(Request::from_parts(head, bytes), is_optional).await?
            }
            (head, body) => self.registries.send(Request::from_parts(head, body)).await?,
        };
        let key = answer.headers().get(reply::TOKEN_KEY).and_then(|key| TokenKey::parse(key.to_str().ok()?));
        if let Some(key) = key {
            self.memory.note_key(key);
        }
        let is_rejected = offline::rejects_credentials(answer.status(), answer.headers());
        if is_rejected && let Some(secret) = secret {
            self.forget_login(&secret).await;
        }
        Ok(answer)
    }

    async fn send_briefly(
        &self,
        request: Request<Bytes>,
        is_optional: bool,
    ) -> Result<Response<Chunks>, SendError> {
        let clock = &*self.runtime.clock;
        let now_ms = || u64::try_from(clock.monotonic().as_millis()).unwrap_or(u64::MAX);
        let failed_ms = self.cluster_failed_ms.load(Ordering::Relaxed);
        if is_optional && failed_ms > 0 && now_ms().saturating_sub(failed_ms) < FAILURE_HOLDS_MS {
            return Err(SendError::BackingOff);
        }
        let answer = self.registries.send_briefly(request, is_optional).await;
        if answer.is_err() {
            self.cluster_failed_ms.store(now_ms(), Ordering::Relaxed);
        }
        answer
    }

    /// `503` for a cluster that gave no answer.
    pub(crate) fn unreachable(&self, why: SendError) -> ApiError {
        let who =
            if self.logins.is_some() { "the registry of this guest" } else { "the cluster of this agent" };
        Error::Unavailable(format!("{who} {why}")).into()
    }
}

/// The client's request as the cluster gets it.
pub(crate) fn request<B>(call: &Call<'_>, uri: &Uri, body: B) -> Request<B> {
    let mut request = Request::new(body);
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    let headers = request.headers_mut();
    for (name, value) in call.headers.iter().filter(|(name, _)| SENT.contains(name)) {
        headers.append(name, value.clone());
    }
    headers.insert(reply::AGENT, HeaderValue::from_static("1"));
    request
}

pub(crate) async fn read_body(body: &mut RequestBody) -> Result<Either<Bytes, Chunks>, ApiError> {
    let mut begun = BytesMut::new();
    while begun.len() <= REPEATABLE_BYTES_MAX {
        let Some(bytes) = body.next().await.transpose()? else { return Ok(Either::Left(begun.freeze())) };
        begun.extend_from_slice(&bytes);
    }
    let rest = stream::unfold(body.take(), |mut body| async move {
        let next = body.next().await?;
        Some((next.map_err(|error| BoxError::from(format!("the client's request ended: {error:?}"))), body))
    });
    Ok(Either::Right(stream::iter([Ok(begun.freeze())]).chain(rest).boxed()))
}

/// The cluster's response as the client gets it.
pub(crate) async fn relay(call: &mut Call<'_>, answer: Response<Chunks>) -> Answer {
    let (mut head, chunks) = answer.into_parts();
    for name in DROPPED {
        head.headers.remove(name);
    }
    // The cluster leaves out the address of its token endpoint, so that clients reach it through this agent.
    if let Some(challenge) = head.headers.get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok())
    {
        let challenge =
            challenge.replace(&format!("realm=\"{TOKEN_PATH}\""), &format!("realm=\"{}\"", call.realm));
        reply::set(&mut head.headers, header::WWW_AUTHENTICATE, &challenge);
    }
    let length =
        head.headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    let body = match length {
        _ if *call.method == Method::HEAD => ResponseBody::empty(),
        Some(length) if length > REPEATABLE_BYTES_MAX as u64 => ResponseBody::stream(chunks, length),
        _ => ResponseBody::memory(collect(chunks).await?),
    };
    Ok(Response::from_parts(head, body))
}

/// The whole body of a short response.
pub(crate) async fn collect(mut chunks: Chunks) -> Result<Bytes, ApiError> {
    let mut whole = BytesMut::new();
    while let Some(bytes) = chunks.next().await {
        whole.extend_from_slice(&bytes.map_err(|error| Error::Unavailable(error.to_string()))?);
        if whole.len() > UNSIZED_BYTES_MAX {
            let why = "the cluster of this agent sent a long response without its length";
            return Err(Error::Unavailable(why.to_owned()).into());
        }
    }
    Ok(whole.freeze())
}
