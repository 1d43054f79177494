//! Request bodies that the handler did not read.

use std::time::Duration;

use dockless_common::body::request::RequestBody;
use dockless_common::body::response::ResponseBody;
use dockless_common::connection::Connection;
use dockless_runtime::{Clock, timeout};
use http::request::Parts;
use http::{HeaderValue, Response, header};

/// A refused body of at most this size is read to its end, so that the connection can be reused.
const SMALL_BODY_BYTES: u64 = 64 << 10;

/// How long that may take. Such a body has usually arrived already.
const SMALL_BODY_TIME: Duration = Duration::from_secs(1);

/// The same for a body of unknown length, which may be an endless stream.
const UNKNOWN_BODY_TIME: Duration = Duration::from_millis(100);

/// Discards a short unread body, so that the connection can be reused. For a longer one, the response is sent at once
/// and the connection is closed slowly (see [`crate::server::stream`]): clients that are still sending look for the
/// response only later, and a reset would discard it.
pub(super) async fn discard_body(
    response: &mut Response<ResponseBody>,
    parts: &Parts,
    body: &mut RequestBody,
    connection: &Connection,
    clock: &dyn Clock,
) {
    if body.is_finished() {
        return;
    }
    // Reading a body that waits for `100 Continue` would request it.
    let announced = parts.headers.contains_key(header::EXPECT) && body.received() == 0;
    if !announced {
        let limit = match body.length() {
            Some(length) if length <= SMALL_BODY_BYTES => SMALL_BODY_TIME,
            Some(_) => Duration::ZERO,
            // Clients that use chunked encoding do so for empty bodies, too.
            None => UNKNOWN_BODY_TIME,
        };
        if !limit.is_zero() && timeout(clock, limit, discard(body)).await.is_ok() && body.is_finished() {
            return;
        }
    }
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    if let Some(activity) = &connection.activity {
        activity.ask_linger();
    }
}

/// Reads and discards at most the size of a short body.
async fn discard(body: &mut RequestBody) {
    let end = body.received() + SMALL_BODY_BYTES;
    while body.received() < end && matches!(body.next().await, Some(Ok(_))) {}
}
