//! Entry points for fuzzing: one total function for each reader of foreign bytes, with its invariants inside.
//!
//! The unit test replays the committed corpus and mutations of it; a fuzzer can be linked to the same list.

use std::convert::Infallible;

use bytes::Bytes;
use dockless_fetch::{Principal, RequestContext};
use dockless_grpc::{GrpcError, Responses};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message as _;

use crate::archive::{Archive, ArchiveError, Event};
use crate::containerd::messages::{One, Text, WriteResponse};
use crate::containerd::services;
use crate::name::{EngineName, candidates, listed};

/// A function that takes any bytes and panics only when an invariant of ours is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 5] = [
    ("archive", archive),
    ("call_frames", call_frames),
    ("call_images", call_images),
    ("call_changes", call_changes),
    ("name", name),
];

/// An archive reads the same in one piece and byte by byte, and gives each file as long as it announced it.
pub fn archive(bytes: &[u8]) {
    assert_eq!(files(bytes, bytes.len().max(1)), files(bytes, 1));
}

fn files(archive: &[u8], piece: usize) -> Result<Vec<(u64, Vec<u8>)>, ArchiveError> {
    let (mut reader, mut files) = (Archive::new(), Vec::new());
    for part in archive.chunks(piece) {
        let mut input = Bytes::copy_from_slice(part);
        while let Some(event) = reader.next(&mut input)? {
            match event {
                Event::Begin(size) => files.push((size, Vec::new())),
                Event::Data(data) => files.last_mut().expect("a file has begun").1.extend_from_slice(&data),
                Event::End => {
                    let (size, bytes) = files.last().expect("a file has begun");
                    assert_eq!(*size, bytes.len() as u64);
                }
            }
        }
        assert!(input.is_empty());
    }
    reader.finish().map(|()| files)
}

/// A name that is read and listed leads back to the image.
pub fn name(bytes: &[u8]) {
    let Some(name) = std::str::from_utf8(bytes).ok().and_then(EngineName::parse) else { return };
    for local in [false, true] {
        let Some(repository) = listed(&name.repository, local) else { continue };
        let context = RequestContext {
            repository,
            namespace: None,
            host: None,
            principal: Principal::Anonymous,
            is_prefetch: false,
        };
        assert!(candidates(&context, local).contains(&name.repository));
    }
}

/// The answer to a call of containerd holds the same messages in one piece and byte by byte.
pub fn call_frames(bytes: &[u8]) {
    assert_eq!(messages(bytes, bytes.len().max(1)), messages(bytes, 1));
}

fn messages(response: &[u8], piece: usize) -> (Vec<Bytes>, Result<(), GrpcError>) {
    let frames: Vec<_> =
        response.chunks(piece).map(|part| Frame::data(Bytes::copy_from_slice(part))).collect();
    let body = StreamBody::new(stream::iter(frames).map(Ok::<_, Infallible>));
    let mut responses = Responses::new(http::Response::new(body), 1 << 16).expect("the head is valid");
    let mut messages = Vec::new();
    loop {
        match responses.next().now_or_never().expect("the body is in memory") {
            Ok(Some(message)) => messages.push(message),
            end => return (messages, end.map(drop)),
        }
    }
}

/// The names and targets that are parsed from a list of containerd occur in it.
pub fn call_images(bytes: &[u8]) {
    let Ok(Some(images)) = services::images(bytes) else { return };
    for image in images {
        for text in [image.name.as_bytes(), image.target.as_str().as_bytes()] {
            assert!(text.is_empty() || bytes.windows(text.len()).any(|window| window == text));
        }
    }
}

/// The id of a lease that is parsed from a response of containerd occurs in it.
pub fn call_changes(bytes: &[u8]) {
    if let Ok(One { item: Text { text: id } }) = One::decode(bytes) {
        assert!(id.is_empty() || bytes.windows(id.len()).any(|window| window == id.as_bytes()));
    }
    let _ = WriteResponse::decode(bytes).map(|response| response.offset);
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, dockless_corpus::TEXT);
    }
}
