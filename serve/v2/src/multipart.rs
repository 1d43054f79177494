//! Several ranges in one response: `multipart/byteranges` (RFC 9110, section 14.6).

use std::collections::VecDeque;

use bytes::Bytes;
use dockless_common::body::response::{Part, ResponseBody};
use dockless_common::reply;
use dockless_oci::range::Range;
use dockless_runtime::Entropy;
use dockless_runtime::entropy::hex_id;
use http::{HeaderValue, Response, StatusCode, header};

/// Random bytes in a boundary, so that a blob cannot be prepared to contain one. In hex, because containers/image
/// accepts only `[A-Za-z-0-9:]+`.
const BOUNDARY_BYTES: usize = 16;

/// `206` with each range as a separate part. `content_type` and `size` describe the whole content.
pub(super) fn response(
    entropy: &dyn Entropy,
    ranges: &[Range],
    content_type: &str,
    size: u64,
    piece: impl Fn(&Range) -> Part,
) -> Response<ResponseBody> {
    let boundary = hex_id(entropy, BOUNDARY_BYTES);
    let mut parts = VecDeque::with_capacity(ranges.len() * 2 + 1);
    let mut line_end = "";
    for range in ranges {
        let head = format!(
            "{line_end}--{boundary}\r\nContent-Type: {content_type}\r\nContent-Range: bytes {}-{}/{size}\r\n\r\n",
            range.first, range.last
        );
        parts.push_back(Part::Memory(Bytes::from(head)));
        parts.push_back(piece(range));
        line_end = "\r\n";
    }
    parts.push_back(Part::Memory(Bytes::from(format!("\r\n--{boundary}--\r\n"))));
    let body = ResponseBody::several(parts);
    let length = body.remaining();
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    reply::set(headers, header::CONTENT_TYPE, &format!("multipart/byteranges; boundary={boundary}"));
    response
}
