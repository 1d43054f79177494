//! Protocol Buffers by field number, so that the fake does not share the message definitions that it tests.

use bytes::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// A message that is being built.
#[derive(Default)]
pub(super) struct Message(Vec<u8>);

impl Message {
    pub(super) fn bytes(mut self, tag: u32, bytes: impl AsRef<[u8]>) -> Self {
        prost::encoding::bytes::encode(tag, &bytes.as_ref().to_vec(), &mut self.0);
        self
    }

    pub(super) fn number(mut self, tag: u32, value: u64) -> Self {
        encode_key(tag, WireType::Varint, &mut self.0);
        encode_varint(value, &mut self.0);
        self
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A message with its gRPC frame header.
pub(super) fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

/// The values of a field: each a number, or a length and its bytes.
pub(super) fn values_in(message: &Bytes, wanted: u32) -> Vec<(u64, Bytes)> {
    let (mut rest, mut values) = (message.clone(), Vec::new());
    while !rest.is_empty() {
        let ((tag, kind), number) = (decode_key(&mut rest).unwrap(), decode_varint(&mut rest).unwrap());
        let bytes = rest.split_to(if kind == WireType::Varint { 0 } else { number as usize });
        values.extend((tag == wanted).then_some((number, bytes)));
    }
    values
}

pub(super) fn number_in(message: &Bytes, tag: u32) -> u64 {
    values_in(message, tag).pop().unwrap_or_default().0
}

pub(super) fn bytes_in(message: &Bytes, tag: u32) -> Bytes {
    values_in(message, tag).pop().unwrap_or_default().1
}

pub(super) fn text_in(message: &Bytes, tag: u32) -> String {
    String::from_utf8(bytes_in(message, tag).into()).unwrap()
}
