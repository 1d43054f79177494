//! Passes requests on to the cluster with the client's own credentials. The agent adds none, so it cannot write.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dockless_common::auth::challenge::TOKEN_PATH;
use dockless_common::body::BoxError;
use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_oci::endpoint::Endpoint;
use dockless_registry::{Error, PUSHED_HEADER, STORED_HEADER, SUPERSEDED_HEADER, UNVERIFIED_HEADER};
use dockless_rest::agents::PERMISSION_HEADER;
use dockless_rest::guests::RECEIPT_HEADER;
use futures_util::future::{Either, select};
use futures_util::{StreamExt as _, stream};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, header};

use crate::{Agent, Answer, Chunks, SendError, logins};

/// How long after a failure the cluster is not asked if the agent can do without it, so that a pull waits only once.
const FAILURE_HOLDS: Duration = Duration::from_secs(1);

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
const DROPPED: [HeaderName; 8] = [
    header::CONNECTION,
    header::DATE,
    header::TRANSFER_ENCODING,
    reply::TOKEN_KEY,
    reply::VOUCHER,
    HeaderName::from_static(PERMISSION_HEADER),
    HeaderName::from_static(RECEIPT_HEADER),
    HeaderName::from_static("keep-alive"),
];

/// The result of [`Agent::ask_or`].
pub(crate) enum Asked<T> {
    /// The response of a server, which may be an error.
    Answer(Response<Chunks>),
    Offline(T),
}

impl Agent {
    pub(crate) async fn forward(&self, call: &mut Call<'_>, uri: &Uri) -> Answer {
        let body = read_body(call.body).await?;
        let answer = self.send(request(call, uri, body)).await.map_err(|why| self.unreachable(why))?;
        relay(call, answer).await
    }

    /// Sends a request to the cluster. If no server answers, `offline` says what the cache can do instead. If that is
    /// nothing, the request goes on.
    pub(crate) async fn ask_or<T>(
        &self,
        request: Request<Bytes>,
        offline: impl Future<Output = Option<T>>,
    ) -> Result<Asked<T>, ApiError> {
        let clock = &*self.runtime.clock;
        let mut asking = Box::pin(self.send(request.map(Either::Left)));
        let mut failure = None;
        let was_just_away = self.away_at.lock().is_some_and(|at| clock.monotonic() < at + FAILURE_HOLDS);
        if !was_just_away {
            let answer = match select(&mut asking, self.registries.until_away()).await {
                Either::Left((answer, _)) => Some(answer),
                Either::Right(_) => None,
            };
            match answer {
                Some(Ok(answer)) if is_verdict(&answer) => return Ok(Asked::Answer(answer)),
                Some(Ok(answer)) => failure = Some(Ok(answer)),
                unanswered => {
                    *self.away_at.lock() = Some(clock.monotonic());
                    failure = unanswered;
                }
            }
        }
        if let Some(instead) = offline.await {
            return Ok(Asked::Offline(instead));
        }
        let answer = match failure {
            Some(failure) => failure,
            None => asking.await,
        };
        answer.map(Asked::Answer).map_err(|why| self.unreachable(why))
    }

    /// Sends a request to the cluster.
    pub(crate) async fn send(
        &self,
        mut request: Request<Either<Bytes, Chunks>>,
    ) -> Result<Response<Chunks>, SendError> {
        let is_read = request.method().is_safe();
        // A token of this cache stands for the client's credentials, but only within its scope.
        let authorization = match dockless_v2::endpoint(request.uri().path()) {
            Ok(endpoint) if is_read && endpoint != Endpoint::Catalog => {
                self.authorization(request.headers(), endpoint.repository())
            }
            _ => None,
        };
        if let Some(authorization) = authorization {
            request.headers_mut().insert(header::AUTHORIZATION, authorization);
        }
        let secret = logins::secret_of_headers(request.headers());
        let is_repeatable = is_read || [TOKEN_PATH, "/token"].contains(&request.uri().path());
        let answer = match request.into_parts() {
            (head, Either::Left(bytes)) if is_repeatable => {
                self.registries.send_briefly(Request::from_parts(head, bytes), false).await?
            }
            (head, body) => self.registries.send(Request::from_parts(head, body)).await?,
        };
        if is_verdict(&answer) {
            *self.away_at.lock() = None;
        }
        let (head, chunks) = answer.into_parts();
        if head.status == StatusCode::UNAUTHORIZED {
            self.memory.note_has_logins(true);
        }
        if let Some(secret) = secret {
            self.note_login(&secret, head.status, &head.headers).await;
        }
        Ok(Response::from_parts(head, chunks))
    }

    /// `503` for a cluster that gave no answer.
    pub(crate) fn unreachable(&self, why: SendError) -> ApiError {
        let who = if self.registries.is_guest() {
            "the registry of this guest"
        } else {
            "the cluster of this agent"
        };
        Error::Unavailable(format!("{who} {why}")).into()
    }
}

/// Whether a response overrules the cache. With [`SUPERSEDED_HEADER`], the copy of a tag is known to be outdated.
fn is_verdict(answer: &Response<Chunks>) -> bool {
    !answer.status().is_server_error() || answer.headers().contains_key(SUPERSEDED_HEADER)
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
