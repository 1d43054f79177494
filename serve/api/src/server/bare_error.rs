//! JSON bodies for the errors that hyper answers by itself, such as a malformed or oversized request head.
//!
//! hyper sends them with `connection: close` and an empty body. Clients that parse error bodies as JSON would then
//! report a parse error. So the stream replaces hyper's response by one with the same status and a JSON body. Responses
//! of the handler are recognised by their `x-request-id` header and pass unchanged.

use dockless_oci::error_code::{ErrorBody, ErrorCode};

/// hyper's own error responses have four lines; anything longer is not one.
const BARE_BYTES_MAX: usize = 256;

/// The response to send in place of `head`, if that is one of hyper's own errors.
pub(crate) fn replacement(head: &[u8]) -> Option<Vec<u8>> {
    let refused = head.starts_with(b"HTTP/1.1 4") || head.starts_with(b"HTTP/1.0 4");
    if !refused || head.len() > BARE_BYTES_MAX {
        return None;
    }
    let text = std::str::from_utf8(head).ok()?;
    let lower = text.to_ascii_lowercase();
    if !text.ends_with("\r\n\r\n")
        || lower.contains("x-request-id")
        || !lower.contains("content-length: 0\r\n")
    {
        return None;
    }
    let status = text.lines().next()?.split_once(' ')?.1;
    let message = match status.get(..3)? {
        "414" => "the request line is too long",
        "431" => "the request head is too large",
        _ => "the request is not valid HTTP",
    };
    Some(response(status, message))
}

/// A complete HTTP/1.1 error response that closes the connection.
pub(crate) fn response(status: &str, message: &str) -> Vec<u8> {
    let body = ErrorBody::one(ErrorCode::Unsupported, message).to_json();
    let mut response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\
         docker-distribution-api-version: registry/2.0\r\nx-content-type-options: nosniff\r\n\
         connection: close\r\n\r\n",
        body.len()
    )
    .into_bytes();
    response.extend_from_slice(&body);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hypers_own_errors_are_replaced() {
        let bare =
            b"HTTP/1.1 431 Request Header Fields Too Large\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        let replacement = String::from_utf8(replacement(bare).unwrap()).unwrap();
        assert!(replacement.starts_with("HTTP/1.1 431 Request Header Fields Too Large\r\n"), "{replacement}");
        assert!(replacement.contains("the request head is too large"), "{replacement}");
        assert!(super::replacement(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n").is_some());
        for ours in [
            &b"HTTP/1.1 404 Not Found\r\nx-request-id: 1\r\ncontent-length: 0\r\n\r\n"[..],
            b"HTTP/1.1 204 No Content\r\ncontent-length: 0\r\n\r\n",
            b"{}",
            b"HTTP/1.1 4",
        ] {
            assert!(super::replacement(ours).is_none(), "{}", String::from_utf8_lossy(ours));
        }
    }
}
