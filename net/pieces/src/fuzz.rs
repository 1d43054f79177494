//! Entry points for fuzzing the messages of other nodes.

use bytes::Bytes;

use crate::{Control, HEADER_BYTES, Message, message_length};

/// A function that takes any bytes and panics only when an invariant is broken.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 1] = [("messages", messages)];

/// The number of pieces in one byte, then a stream of messages. Each accepted message has only one encoding.
fn messages(bytes: &[u8]) {
    let Some((pieces, mut stream)) = bytes.split_first() else { return };
    while let Some(header) = stream.first_chunk::<HEADER_BYTES>() {
        let Ok(length) = message_length(*header) else { return };
        let Some((encoded, rest)) = stream.split_at_checked(HEADER_BYTES + length) else { return };
        let body = Bytes::copy_from_slice(&encoded[HEADER_BYTES..]);
        if let Ok(message) = Message::decode(header[0], body, usize::from(*pieces)) {
            assert_eq!(message.encode(), encoded);
        }
        if let Ok(Some(control)) = Control::decode(header[0], &encoded[HEADER_BYTES..]) {
            // Unknown flags are ignored.
            assert_eq!(control.encode().len(), encoded.len());
        }
        stream = rest;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, &[&[0], &[1], &[6], &[255; 4]]);
    }
}
