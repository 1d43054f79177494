//! Request bodies that the handler did not read.

use std::time::Duration;

use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::connection::{Connection, Peer};
use dockless_runtime::{Clock, Runtime, timeout};
use http::request::Parts;
use http::{HeaderValue, Response, Version, header};

/// A refused body of at most this size is read to its end, so that the connection can be reused.
const SMALL_BODY_BYTES: u64 = 64 << 10;

/// How long that may take. Such a body has usually arrived already.
const SMALL_BODY_TIME: Duration = Duration::from_secs(1);

/// The same for a body of unknown length, which may be an endless stream.
const UNKNOWN_BODY_TIME: Duration = Duration::from_millis(100);

/// How much of a long body is discarded after the response, before its HTTP/2 stream is reset.
const STREAM_LINGER_BYTES: u64 = 16 << 20;

/// The same limit as a duration.
const STREAM_LINGER_TIME: Duration = Duration::from_secs(2);

/// Discards a short unread body, so that the connection can be reused. For a longer one, the response is sent at once
/// and the connection (see [`crate::server::stream`]) or the HTTP/2 stream is closed slowly: clients that are still
/// sending look for the response only later, and a reset would discard it.
pub(super) async fn discard_body(
    response: &mut Response<ResponseBody>,
    parts: &Parts,
    body: &mut RequestBody,
    connection: &Connection,
    runtime: &Runtime,
) {
    let has_streams = parts.version >= Version::HTTP_2;
    // Other nodes keep the response of a stream that is reset, as RFC 9113, section 8.1 demands. curl 7.88 does not.
    let may_reset = has_streams && matches!(connection.peer, Peer::Member(_) | Peer::Guest(_));
    if body.is_finished() || may_reset || discard_if_short(parts, body, &*runtime.clock).await {
        return;
    }
    if has_streams {
        let (mut body, clock) = (body.take(), runtime.clock.clone());
        runtime.spawn("unread request body", async move {
            let _ = timeout(&*clock, STREAM_LINGER_TIME, discard(&mut body, STREAM_LINGER_BYTES)).await;
        });
        return;
    }
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    if let Some(activity) = &connection.activity {
        activity.ask_linger();
    }
}

/// Returns whether the body was read to its end.
async fn discard_if_short(parts: &Parts, body: &mut RequestBody, clock: &dyn Clock) -> bool {
    // Reading a body that waits for `100 Continue` would request it.
    if parts.headers.contains_key(header::EXPECT) && body.received() == 0 {
        return false;
    }
    let limit = match body.length() {
        Some(length) if length <= SMALL_BODY_BYTES => SMALL_BODY_TIME,
        Some(_) => return false,
        // Clients that use chunked encoding do so for empty bodies, too.
        None => UNKNOWN_BODY_TIME,
    };
    timeout(clock, limit, discard(body, SMALL_BODY_BYTES)).await.is_ok() && body.is_finished()
}

async fn discard(body: &mut RequestBody, bytes_max: u64) {
    let end = body.received() + bytes_max;
    while body.received() < end && matches!(body.next().await, Some(Ok(_))) {}
}
