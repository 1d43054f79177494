//! Decodes the text files of users, which editors may save as UTF-8 or UTF-16.

use std::borrow::Cow;

/// The text of a file in UTF-8 or UTF-16, without a byte order mark. Invalid bytes become U+FFFD.
pub fn decode(file: &[u8]) -> Cow<'_, str> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        Cow::Owned(String::from_utf16_lossy(&units))
    };
    match file {
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8_lossy(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Without a byte order mark, assume UTF-16 if the file begins with two ASCII characters in that encoding.
        [1..0x80, 0, 1..0x80, 0, ..] => utf16(file, u16::from_le_bytes),
        [0, 1..0x80, 0, 1..0x80, ..] => utf16(file, u16::from_be_bytes),
        _ => String::from_utf8_lossy(file),
    }
}
