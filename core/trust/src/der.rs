//! Walks and builds DER one element at a time, on the ASN.1 library of `x509-parser`. Only single-byte tags are
//! supported, which is enough for keys, timestamps and PKCS#7 envelopes.
//!
//! The crate `der` cannot do this: it refuses a tag that the OCIcrypt library writes.

use x509_parser::asn1_rs::{Any, FromDer as _, Length, ToDer as _};

/// The tag of an INTEGER.
pub(crate) const INTEGER: u8 = 0x02;
/// The tag of a BIT STRING.
pub(crate) const BIT_STRING: u8 = 0x03;
/// The tag of an OCTET STRING.
pub(crate) const OCTET_STRING: u8 = 0x04;
/// The tag of an OBJECT IDENTIFIER.
pub(crate) const OID: u8 = 0x06;
/// The tag of a SEQUENCE.
pub(crate) const SEQUENCE: u8 = 0x30;
/// The tag of a SET.
pub(crate) const SET: u8 = 0x31;

/// One element.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a> {
    pub(crate) tag: u8,
    /// The bytes after tag and length.
    pub(crate) content: &'a [u8],
    /// The whole element, including tag and length.
    pub(crate) encoded: &'a [u8],
}

/// A cursor over consecutive elements. Each method returns `None`, and does not advance, if the input does not match.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    /// The next element, whatever its tag.
    pub(crate) fn any(&mut self) -> Option<Element<'a>> {
        let (rest, any) = Any::from_der(self.0).ok()?;
        let encoded = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element { tag: encoded[0], content: any.data, encoded })
    }

    /// The next element, if it has this tag.
    pub(crate) fn element(&mut self, tag: u8) -> Option<Element<'a>> {
        if self.0.first() == Some(&tag) { self.any() } else { None }
    }

    /// The content of the next element, if it has this tag.
    pub(crate) fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.element(tag).map(|element| element.content)
    }

    /// A cursor over the content of the next element, if it has this tag.
    pub(crate) fn enter(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.take(tag).map(Reader)
    }

    /// The next element as an integer, if it is an INTEGER that fits in a `u32`.
    pub(crate) fn integer(&mut self) -> Option<u32> {
        let mut ahead = *self;
        let digits = ahead.take(INTEGER)?;
        let value =
            digits.iter().try_fold(0u32, |value, &digit| Some(value.checked_mul(256)? | u32::from(digit)))?;
        *self = ahead;
        Some(value)
    }
}

/// An element whose content is `parts`, one after the other.
pub(crate) fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = Length::Definite(content.len()).to_der_vec().expect("a vector takes any bytes");
    [vec![tag], length, content].concat()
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
