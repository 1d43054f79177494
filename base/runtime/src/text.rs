//! Turns the bytes of a user's file into text.

use encoding_rs::UTF_8;

/// The bytes are neither UTF-8 nor UTF-16 with a byte-order mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8 text; save it as UTF-8")]
pub struct NotText {
    /// The first invalid line, counted from 1.
    pub line: usize,
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark, which Windows PowerShell writes. The mark is removed. A carriage
/// return without a line feed, with which spreadsheets for the Mac end lines, becomes one.
pub fn decode_text(bytes: &[u8]) -> Result<String, NotText> {
    let (text, _encoding, is_malformed) = UTF_8.decode(bytes);
    // No text has NUL, but UTF-16 without a mark is valid UTF-8 that is full of them.
    let is_invalid = |letter| letter == '\0' || (is_malformed && letter == char::REPLACEMENT_CHARACTER);
    match text.find(is_invalid) {
        Some(at) => Err(NotText { line: 1 + text[..at].matches('\n').count() }),
        None => Ok(Vec::from_iter(text.split("\r\n").map(|part| part.replace('\r', "\n"))).join("\r\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn the_mark_chooses_the_encoding_and_is_removed() {
        let marked = "\u{feff}grüße\r\n";
        for bytes in [marked.into(), utf16(marked, u16::to_le_bytes), utf16(marked, u16::to_be_bytes)] {
            assert_eq!(decode_text(&bytes).unwrap(), "grüße\r\n");
        }
        assert_eq!(decode_text("a\r\u{fffd}".as_bytes()).unwrap(), "a\n\u{fffd}");
    }

    #[test]
    fn other_encodings_are_refused_with_their_line() {
        assert_eq!(decode_text(b"a\nm\xfcller\n"), Err(NotText { line: 2 }));
        assert_eq!(decode_text(&utf16("a\n", u16::to_le_bytes)), Err(NotText { line: 1 }));
        assert_eq!(decode_text(b"\xff\xfea\0\n\0b"), Err(NotText { line: 2 }));
    }
}
