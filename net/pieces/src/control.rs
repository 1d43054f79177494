//! The messages that let the exchanges of several blobs share a connection.
//!
//! ```text
//! type u8 | length of the rest u32 | rest        as for the other messages
//! 9   channel  number u32           the following messages belong to this channel
//! 10  open     text                 the digest of a blob, a blank, its repository, and ` chain`
//! 11  accept   size u64 | flags u8  the answer to open; flag 1: the node is a relay; 2: always set
//! 12  close    -                    refuses or ends the exchange
//! ```
//!
//! An *exchange* transfers one blob in pieces, and has its own *channel* on the connection. A *relay* is a node that
//! has just received the blob itself. A *chain* is a line of nodes in which each passes the pieces on to the next.

use crate::message::MessageError;

/// The maximum length of the text that names a blob.
const TEXT_BYTES_MAX: usize = 512;

/// Only release 0.4.0 reads this flag, and forms no chain with a node that omits it.
const KNOWS_CHAINS: u8 = 2;

/// A message about a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// The following messages belong to this channel.
    Channel(u32),
    /// Begins the exchange of the blob that the text names.
    Open(String),
    /// Accepts an `Open`: the node has the blob or is fetching it.
    Accept {
        /// The size of the blob.
        size: u64,
        /// The node has just received the blob itself. It is therefore asked before the nodes that had the blob from
        /// the beginning.
        is_relay: bool,
    },
    /// Refuses or ends the exchange.
    Close,
}

impl Control {
    /// The length of an encoded [`Control::Channel`].
    pub const CHANNEL_BYTES: usize = 9;

    /// The encoded message.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let framed = |kind: u8, rest: &[u8]| {
            [&[kind], &u32::try_from(rest.len()).unwrap_or(u32::MAX).to_be_bytes()[..], rest].concat()
        };
        match self {
            Self::Channel(number) => framed(9, &number.to_be_bytes()),
            Self::Open(text) => framed(10, text.as_bytes()),
            Self::Accept { size, is_relay } => {
                let flags = u8::from(*is_relay) | KNOWS_CHAINS;
                framed(11, &[&size.to_be_bytes()[..], &[flags]].concat())
            }
            Self::Close => framed(12, &[]),
        }
    }

    /// Decodes a message of type `kind`; `None` if `kind` is not the type of a control message.
    pub fn decode(kind: u8, rest: &[u8]) -> Result<Option<Self>, MessageError> {
        let error = MessageError(kind);
        Ok(Some(match (kind, rest) {
            (9, _) => Self::Channel(u32::from_be_bytes(rest.try_into().map_err(|_| error)?)),
            (10, _) if rest.len() <= TEXT_BYTES_MAX => {
                Self::Open(str::from_utf8(rest).map_err(|_| error)?.to_owned())
            }
            (11, [size @ .., flags]) => {
                let size = u64::from_be_bytes(size.try_into().map_err(|_| error)?);
                Self::Accept { size, is_relay: flags & 1 != 0 }
            }
            (12, []) => Self::Close,
            (10..=12, _) => return Err(error),
            _ => return Ok(None),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HEADER_BYTES;

    #[test]
    fn messages_have_fixed_bytes_and_are_decoded_again() {
        let golden: [(Control, &[u8]); 4] = [
            (Control::Channel(258), &[9, 0, 0, 0, 4, 0, 0, 1, 2]),
            (Control::Open("a b".to_owned()), b"\x0a\0\0\0\x03a b"),
            (Control::Accept { size: 7, is_relay: true }, &[11, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 7, 3]),
            (Control::Close, &[12, 0, 0, 0, 0]),
        ];
        for (message, bytes) in golden {
            assert_eq!(message.encode(), bytes);
            assert_eq!(Control::decode(bytes[0], &bytes[HEADER_BYTES..]), Ok(Some(message)));
        }
        assert_eq!(Control::Channel(1).encode().len(), Control::CHANNEL_BYTES);
    }

    #[test]
    fn invalid_messages_are_rejected() {
        let long = [b'a'; TEXT_BYTES_MAX + 1];
        for (kind, rest) in [(9, &[1][..]), (10, &[255]), (10, &long), (11, &[]), (11, &[0; 8]), (12, &[0])] {
            assert!(Control::decode(kind, rest).is_err(), "{kind} {rest:?}");
        }
        assert_eq!(Control::decode(3, &[1]), Ok(None));
    }
}
