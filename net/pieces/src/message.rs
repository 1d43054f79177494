//! The wire format of the messages that two nodes exchange about one blob.
//!
//! ```text
//! type u8 | length of the rest u32 | rest        integers are big-endian
//! 1  status   inbound u8 | next piece u32 | pieces that are missing, one bit each
//! 2  begin    piece u32            the sender begins a piece, which follows in blocks
//! 3  block    bytes                at most 64 KiB; the piece ends with its last byte
//! 4  cancel   piece u32            the receiver does not want the piece
//! 5  stop     -                    the sender gives up the piece that it began
//! 6  list     index u32 | 32 bytes each   SHA-256 states at the borders of the pieces, from this one on
//! 7  done     piece u32            the receiver has the whole piece
//! 8  asks     one bit each         of the missing pieces, those that the other node may send
//! 13 role     0 (unplaced), 2 (no chain), 4 (aside), or 1 or 3 | number u32 | lot u32 | speed u8   its part in the chain
//! 14 skip     number u32 | lot u32 | speed u8   the sender has skipped the node at this place, which lags
//! ```
//!
//! A blob travels in *pieces*, and a piece in *blocks*. The SHA-256 states let a receiver verify each piece by itself.
//! A *chain* is a line of nodes, each of which gets all pieces from its *parent*, the node before it. A *place* in the
//! chain consists of a number, a *lot* that breaks ties or identifies the queue of places, and the node's speed. Roles
//! 1 (placed) and 3 (origin) carry a place. Types 9 to 12 are control messages, which are defined separately.

use bytes::{BufMut as _, Bytes, BytesMut};

use crate::exchange::Status;
use crate::laggards::BLOCK_BYTES_MAX;
use crate::piece_set::PieceSet;
use crate::place::{Place, Role};

/// The size of a message's header, which holds its type and length.
pub const HEADER_BYTES: usize = 5;

/// The maximum length of any message: a list of hash states for a blob of 1 TiB.
const MESSAGE_BYTES_MAX: usize = 8 << 20;

/// The length of a hash state.
const STATE_BYTES: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// What the sender of the message lacks.
    Status(Status),
    /// The sender begins a piece.
    Begin(usize),
    /// A part of the piece that was begun.
    Block(Bytes),
    /// The receiver does not want this piece.
    Cancel(usize),
    /// The sender gives up the piece that it began.
    Stop,
    /// SHA-256 states at the borders of the pieces.
    List {
        /// The index of the first of `states` in the blob's whole list.
        first: usize,
        states: Vec<[u8; STATE_BYTES]>,
    },
    /// The receiver has the whole piece.
    Done(usize),
    /// The pieces that the sender of this message asks for. The request applies only to pieces that the sender still
    /// lacks.
    Asks(PieceSet),
    /// The sender's role in the chain.
    Role(Role),
    /// The sender has skipped its parent at this place, which lags.
    Skip(Place),
}

/// A message is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an invalid message of type {0}")]
pub struct MessageError(pub(crate) u8);

/// Reads from a header how many bytes of the message follow it.
///
/// # Errors
/// If it is longer than any message.
pub fn message_length(header: [u8; HEADER_BYTES]) -> Result<usize, MessageError> {
    let [kind, length @ ..] = header;
    let length = usize::try_from(u32::from_be_bytes(length)).map_err(|_| MessageError(kind))?;
    if length > MESSAGE_BYTES_MAX { Err(MessageError(kind)) } else { Ok(length) }
}

impl Message {
    /// The encoded message. To send a block without copying it, use [`Message::block_header`].
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let (kind, rest) = match self {
            Self::Status(status) => {
                let mut rest = BytesMut::new();
                rest.put_u8(u8::try_from(status.inbound).unwrap_or(u8::MAX));
                rest.put_u32(number(status.next));
                rest.put_slice(&status.lacks.to_bytes());
                (1, rest.freeze())
            }
            Self::Begin(piece) => (2, Bytes::copy_from_slice(&number(*piece).to_be_bytes())),
            Self::Block(bytes) => (3, bytes.clone()),
            Self::Cancel(piece) => (4, Bytes::copy_from_slice(&number(*piece).to_be_bytes())),
            Self::Stop => (5, Bytes::new()),
            Self::List { first, states } => {
                let mut rest = BytesMut::new();
                rest.put_u32(number(*first));
                states.iter().for_each(|state| rest.put_slice(state));
                (6, rest.freeze())
            }
            Self::Done(piece) => (7, Bytes::copy_from_slice(&number(*piece).to_be_bytes())),
            Self::Asks(pieces) => (8, pieces.to_bytes().into()),
            Self::Role(Role::Unplaced) => (13, Bytes::from_static(&[0])),
            Self::Role(Role::Placed(place)) => (13, with_place(&[1], *place)),
            Self::Role(Role::NoChain) => (13, Bytes::from_static(&[2])),
            Self::Role(Role::Origin(place)) => (13, with_place(&[3], *place)),
            Self::Role(Role::Aside) => (13, Bytes::from_static(&[4])),
            Self::Skip(place) => (14, with_place(&[], *place)),
        };
        let mut message = BytesMut::with_capacity(HEADER_BYTES + rest.len());
        message.put_u8(kind);
        message.put_u32(number(rest.len()));
        message.put_slice(&rest);
        message.freeze()
    }

    /// The header of a block of this length.
    #[must_use]
    pub fn block_header(length: usize) -> [u8; HEADER_BYTES] {
        let [a, b, c, d] = number(length).to_be_bytes();
        [3, a, b, c, d]
    }

    /// Decodes a message of type `kind` about a blob with this number of pieces.
    pub fn decode(kind: u8, rest: Bytes, pieces: usize) -> Result<Self, MessageError> {
        let error = MessageError(kind);
        let piece = || {
            let number = u32::from_be_bytes(rest[..].try_into().map_err(|_| error)?);
            usize::try_from(number).ok().filter(|piece| *piece < pieces).ok_or(error)
        };
        Ok(match kind {
            1 => {
                let (inbound, more) = rest.split_first().ok_or(error)?;
                let (next, lacks) = more.split_first_chunk::<4>().ok_or(error)?;
                let next = usize::try_from(u32::from_be_bytes(*next)).map_err(|_| error)?;
                let lacks = PieceSet::from_bytes(pieces, lacks).ok_or(error)?;
                Self::Status(Status { lacks, inbound: usize::from(*inbound), next })
            }
            2 => Self::Begin(piece()?),
            3 if (1..=BLOCK_BYTES_MAX).contains(&rest.len()) => Self::Block(rest),
            4 => Self::Cancel(piece()?),
            5 if rest.is_empty() => Self::Stop,
            6 => {
                let (first, states) = rest.split_first_chunk::<4>().ok_or(error)?;
                let first = usize::try_from(u32::from_be_bytes(*first)).map_err(|_| error)?;
                let (states, more) = states.as_chunks();
                if !more.is_empty() || first.saturating_add(states.len()) >= pieces {
                    return Err(error);
                }
                Self::List { first, states: states.to_vec() }
            }
            7 => Self::Done(piece()?),
            8 => Self::Asks(PieceSet::from_bytes(pieces, &rest).ok_or(error)?),
            13 => Self::Role(match rest[..] {
                [0] => Role::Unplaced,
                [1, ..] => Role::Placed(place_of(&rest[1..]).ok_or(error)?),
                [2] => Role::NoChain,
                [3, ..] => Role::Origin(place_of(&rest[1..]).ok_or(error)?),
                [4] => Role::Aside,
                _ => return Err(error),
            }),
            14 => Self::Skip(place_of(&rest).ok_or(error)?),
            _ => return Err(error),
        })
    }
}

fn place_of(bytes: &[u8]) -> Option<Place> {
    let [n0, n1, n2, n3, l0, l1, l2, l3, speed] = *bytes else { return None };
    let [number, lot] = [[n0, n1, n2, n3], [l0, l1, l2, l3]].map(u32::from_be_bytes);
    Some(Place { number, lot, speed })
}

fn with_place(start: &[u8], Place { number, lot, speed }: Place) -> Bytes {
    [start, &number.to_be_bytes(), &lot.to_be_bytes(), &[speed]].concat().into()
}

/// Converts a piece number or a length for the wire. Both are far below 2^32.
fn number(value: usize) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(encoded: &Bytes, pieces: usize) -> Result<Message, MessageError> {
        let header = encoded[..HEADER_BYTES].try_into().unwrap();
        assert_eq!(message_length(header).unwrap(), encoded.len() - HEADER_BYTES);
        Message::decode(encoded[0], encoded.slice(HEADER_BYTES..), pieces)
    }

    #[test]
    fn messages_are_read_as_they_were_written() {
        let mut lacks = PieceSet::full(10);
        lacks.remove(1);
        for message in [
            Message::Status(Status { lacks, inbound: 2, next: 3 }),
            Message::Begin(9),
            Message::Block(Bytes::from_static(b"bytes")),
            Message::Cancel(0),
            Message::Stop,
            Message::List { first: 4, states: vec![[7; 32]; 5] },
            Message::Done(4),
            Message::Asks(PieceSet::full(10)),
            Message::Role(Role::Unplaced),
            Message::Role(Role::NoChain),
            Message::Role(Role::Aside),
            Message::Skip(Place { number: 1, lot: 2, speed: 3 }),
            Message::Role(Role::Placed(Place { number: 1, lot: 2, speed: 3 })),
            Message::Role(Role::Origin(Place { number: 1, lot: 2, speed: 3 })),
        ] {
            assert_eq!(decode(&message.encode(), 10), Ok(message));
        }
        let block = Message::Block(Bytes::from_static(b"x")).encode();
        assert_eq!(block[..HEADER_BYTES], Message::block_header(1));
    }

    #[test]
    fn a_status_has_one_form_on_the_wire() {
        let mut lacks = PieceSet::empty(10);
        lacks.insert(9);
        let status = Message::Status(Status { lacks, inbound: 1, next: 9 });
        assert_eq!(status.encode()[..], [1, 0, 0, 0, 7, 1, 0, 0, 0, 9, 0, 0x40]);
    }

    #[test]
    fn a_place_has_one_form_on_the_wire() {
        let place = Place { number: 2, lot: 258, speed: 45 };
        let bytes = [13, 0, 0, 0, 10, 1, 0, 0, 0, 2, 0, 0, 1, 2, 45];
        assert_eq!(Message::Role(Role::Placed(place)).encode()[..], bytes);
        assert_eq!(decode(&Bytes::copy_from_slice(&bytes), 10), Ok(Message::Role(Role::Placed(place))));
    }

    #[test]
    fn invalid_messages_are_refused() {
        for (kind, rest) in [
            (0, &b""[..]),
            (1, b"\x01\x00\x00\x00\x09\x00"),
            (1, b"\x01\x00\x00\x00\x09\x00\x01"),
            (2, b"\x00\x00\x00\x0a"),
            (2, b"\x00"),
            (3, b""),
            (5, b"x"),
            (6, &[0; 35]),
            (6, b"\x00\x00\x00\x0a"),
            (7, b"\x00\x00\x00\x0a"),
            (8, b"\xff\xff"),
            (13, b"\x01"),
            (13, b"\x04\x01"),
        ] {
            assert!(Message::decode(kind, Bytes::from_static(rest), 10).is_err(), "{kind} {rest:?}");
        }
        assert_eq!(message_length([3, 0xff, 0, 0, 0]), Err(MessageError(3)));
    }
}
