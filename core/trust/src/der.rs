//! Reads and writes DER, one element at a time. Only single-byte tags are supported, which is enough for keys,
//! timestamps and PKCS#7 envelopes.

/// The tag of an INTEGER.
pub const INTEGER: u8 = 0x02;
/// The tag of a BIT STRING.
pub const BIT_STRING: u8 = 0x03;
/// The tag of an OCTET STRING.
pub const OCTET_STRING: u8 = 0x04;
/// The tag of an OBJECT IDENTIFIER.
pub const OID: u8 = 0x06;
/// The tag of a SEQUENCE.
pub const SEQUENCE: u8 = 0x30;
/// The tag of a SET.
pub const SET: u8 = 0x31;

/// One element.
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    pub tag: u8,
    /// The bytes after tag and length.
    pub content: &'a [u8],
    /// The whole element, including tag and length.
    pub encoded: &'a [u8],
}

/// A cursor over consecutive elements. Each method returns `None`, and does not advance, if the input does not match.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// The next element, whatever its tag.
    pub fn any(&mut self) -> Option<Element<'a>> {
        let (&[tag, length_byte], rest) = self.0.split_first_chunk()?;
        // A length below 128 is this byte itself. Otherwise the low bits count the length bytes that follow.
        let (length, rest) = match length_byte {
            0..=0x7f => (usize::from(length_byte), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(length_byte - 0x80))?;
                (digits.iter().fold(0, |length, &digit| length << 8 | usize::from(digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        let encoded = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element { tag, content, encoded })
    }

    /// The next element, if it has this tag.
    pub fn element(&mut self, tag: u8) -> Option<Element<'a>> {
        if self.0.first() == Some(&tag) { self.any() } else { None }
    }

    /// The content of the next element, if it has this tag.
    pub fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.element(tag).map(|element| element.content)
    }

    /// A cursor over the content of the next element, if it has this tag.
    pub fn enter(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.take(tag).map(Reader)
    }

    /// The next element as an integer, if it is an INTEGER that fits in a `u32`.
    pub fn integer(&mut self) -> Option<u32> {
        let mut ahead = *self;
        let digits = ahead.take(INTEGER)?;
        let value =
            digits.iter().try_fold(0u32, |value, &digit| Some(value.checked_mul(256)? | u32::from(digit)))?;
        *self = ahead;
        Some(value)
    }
}

/// An element whose content is `parts`, one after the other.
pub fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let digits = length.to_be_bytes();
    // Drop leading zero bytes, but keep at least one digit.
    let zero_bytes = (length.leading_zeros() as usize / 8).min(digits.len() - 1);
    let digits = &digits[zero_bytes..];
    let mut encoded = vec![tag];
    if length >= 0x80 {
        encoded.push(0x80 | digits.len() as u8);
    }
    encoded.extend(digits);
    encoded.extend(parts.iter().copied().flatten());
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_of_every_length_form_are_read_back() {
        for length in [0, 1, 127, 128, 255, 256, 70_000] {
            let content = vec![7; length];
            let encoded = encode(OCTET_STRING, &[&content]);
            assert_eq!(Reader(&encoded).take(OCTET_STRING), Some(&content[..]));
            assert!(Reader(&encoded[..encoded.len() - 1]).any().is_none());
        }
    }
}
