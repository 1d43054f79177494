//! Passes requests on to the cluster with the client's own credentials. The agent adds none, so it cannot write.

use bytes::{Bytes, BytesMut};
use dockless_common::auth::challenge::TOKEN_PATH;
use dockless_common::body::BoxError;
use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::reply;
use dockless_registry::Error;
use dockless_registry::access::TokenKey;
use futures_util::future::Either;
use futures_util::{StreamExt as _, stream};
use http::{HeaderName, HeaderValue, Method, Request, Response, Uri, header};

use crate::{Agent, Answer, Chunks};

/// A body of at most this size is kept in memory, so that it can be sent to another server. Nearly all manifests fit.
const REPEATABLE_BYTES_MAX: usize = 1 << 20;

/// The maximum size of a response without a length, as a proxy may make it of a list.
const UNSIZED_BYTES_MAX: usize = 16 << 20;

/// The headers of a client that the cluster gets. Cookies, and what proxies and browsers say, stay here.
const SENT: [HeaderName; 12] = [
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
    HeaderName::from_static("dockless-unverified"),
];

/// The headers of the cluster that the client does not get.
const DROPPED: [HeaderName; 5] = [
    header::CONNECTION,
    header::DATE,
    header::TRANSFER_ENCODING,
    reply::TOKEN_KEY,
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
        let answer = self.registries.send(request(call, uri, body)).await.map_err(unreachable)?;
        let key = answer.headers().get(reply::TOKEN_KEY).and_then(|key| TokenKey::parse(key.to_str().ok()?));
        if let Some(key) = key {
            self.memory.note_key(key);
        }
        relay(call, answer).await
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

async fn read_body(body: &mut RequestBody) -> Result<Either<Bytes, Chunks>, ApiError> {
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
    let (mut head, mut chunks) = answer.into_parts();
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
        _ => {
            let mut whole = BytesMut::new();
            while let Some(bytes) = chunks.next().await {
                whole.extend_from_slice(&bytes.map_err(|error| Error::Unavailable(error.to_string()))?);
                if whole.len() > UNSIZED_BYTES_MAX {
                    return Err(unreachable("sent a long response without its length"));
                }
            }
            ResponseBody::memory(whole.freeze())
        }
    };
    Ok(Response::from_parts(head, body))
}

/// `503` for a cluster that gave no answer.
pub(crate) fn unreachable(why: impl std::fmt::Display) -> ApiError {
    Error::Unavailable(format!("the cluster of this agent {why}")).into()
}
