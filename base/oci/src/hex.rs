//! Lower-case hexadecimal.

/// Encodes `bytes`.
#[must_use]
pub fn encode(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Decodes lower-case hexadecimal; `None` for anything else.
#[must_use]
pub fn decode(text: &str) -> Option<Vec<u8>> {
    if is_lower_case(text) { hex::decode(text).ok() } else { None }
}

/// Whether `text` has only lower-case hexadecimal digits.
pub(crate) fn is_lower_case(text: &str) -> bool {
    text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_read_as_it_was_written() {
        let bytes: Vec<u8> = (0..=u8::MAX).collect();
        assert_eq!(decode(&encode(&bytes)), Some(bytes));
        assert_eq!(encode(&[0, 0x1f, 0xa0]), "001fa0");
        assert_eq!(decode(""), Some(Vec::new()));
    }

    #[test]
    fn anything_else_is_no_hexadecimal() {
        for text in ["0", "0g", "AB", "0x", " 00", "00 ", "\u{e9}"] {
            assert_eq!(decode(text), None, "{text:?}");
        }
    }
}
