//! Well-formed and malformed responses.

use std::io;

use futures_util::FutureExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use proptest::prelude::*;

use super::*;

/// The messages of a body that arrives in pieces of `piece` bytes, and how the call ended.
fn read(body: &[u8], piece: usize, trailers: &[(&'static str, &str)]) -> (Vec<Bytes>, Result<(), GrpcError>) {
    let trailers = trailers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    let mut frames: Vec<_> =
        body.chunks(piece).map(|part| Frame::data(Bytes::copy_from_slice(part))).collect();
    frames.push(Frame::trailers(trailers.collect()));
    let body = StreamBody::new(stream::iter(frames).map(Ok::<_, io::Error>));
    let (mut responses, mut messages) = (Responses::new(Response::new(body), 1000).unwrap(), Vec::new());
    loop {
        match responses.next().now_or_never().unwrap() {
            Ok(Some(message)) => messages.push(message),
            end => return (messages, end.map(drop)),
        }
    }
}

#[test]
fn malformed_messages_are_refused() {
    for (rest, words) in [
        (&[0, 0, 0, 3, 0xe9][..], "found 1001 bytes"),
        (&[1, 0, 0, 0, 0], "compressed"),
        (&[0, 0, 0, 0, 1], "Unexpected EOF"),
    ] {
        let (messages, end) = read(&[b"\0\0\0\0\x04four", rest].concat(), 3, &[("grpc-status", "0")]);
        assert_eq!(messages, ["four"]);
        assert!(matches!(&end, Err(GrpcError::Invalid(why)) if why.contains(words)), "{end:?}");
    }
    assert_eq!(read(b"", 1, &[]).1, Err(GrpcError::NoStatus));
}

#[test]
fn error_messages_are_decoded() {
    for (sent, words) in [
        ("image \"a\": not found", "image \"a\": not found"),
        ("50%25 of %C3%A9", "50% of é"),
        ("%", "%"),
        ("%2", "%2"),
        ("%zz%41", "%zzA"),
    ] {
        let trailers =
            [("grpc-status", "2"), ("grpc-message", sent), ("grpc-status-details-bin", "not base64")];
        let status = GrpcError::Status { code: Code::Unknown, message: words.to_owned() };
        assert_eq!(read(b"", 1, &trailers).1, Err(status));
    }
    let not_utf8 = read(b"", 1, &[("grpc-status", "13"), ("grpc-message", "%FF")]).1;
    assert!(matches!(not_utf8, Err(GrpcError::Status { .. })), "{not_utf8:?}");
}

proptest! {
    #[test]
    fn messages_may_arrive_in_pieces_of_any_size(messages: Vec<Vec<u8>>, piece in 1_usize..40) {
        let framed = |message: &Vec<u8>| [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let sent: Vec<u8> = messages.iter().flat_map(framed).collect();
        let (read, end) = read(&sent, piece, &[("grpc-status", "0")]);
        prop_assert_eq!(end, Ok(()));
        prop_assert_eq!(read, messages);
    }
}
