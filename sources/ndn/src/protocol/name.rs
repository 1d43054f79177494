//! Names and their components.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::tlv::{self, Malformed, Reader};

/// The type of a name.
pub(super) const NAME: u32 = 7;

/// The types of components.
pub mod kind {
    /// The SHA-256 of a Data packet. Only in Interests.
    pub const IMPLICIT_DIGEST: u32 = 1;
    /// The SHA-256 of an Interest's parameters.
    pub const PARAMETERS_DIGEST: u32 = 2;
    /// Any bytes.
    pub const GENERIC: u32 = 8;
    /// The number of a segment.
    pub const SEGMENT: u32 = 50;
    pub const VERSION: u32 = 54;
}

/// The largest type of a component.
const KIND_MAX: u32 = 0xFFFF;

/// Components with a number, by the prefix that URIs have for them.
const NUMBERED: [(&str, u32); 5] = [("seg", 50), ("off", 52), ("v", 54), ("t", 56), ("seq", 58)];

/// Components with a digest, by the prefix that URIs have for them.
const DIGESTS: [(&str, u32); 2] =
    [("sha256digest", kind::IMPLICIT_DIGEST), ("params-sha256", kind::PARAMETERS_DIGEST)];

/// What URIs escape in a component.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A name. Comparison is the canonical order.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    /// The components as elements, without the header of the name.
    value: Bytes,
}

/// A component of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Component<'a> {
    /// Its type.
    pub kind: u32,
    pub value: &'a [u8],
}

impl Component<'_> {
    /// The number of a segment. A longer encoding of the same number is another name, and therefore no segment.
    #[must_use]
    pub fn segment(&self) -> Option<u64> {
        let number = tlv::number(self.value).ok()?;
        (self.kind == kind::SEGMENT && tlv::shortest(number).1 == self.value.len()).then_some(number)
    }
}

impl Name {
    /// Reads the value of a name element.
    ///
    /// # Errors
    /// If it has no valid components.
    pub fn decode(value: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(&value);
        while let Some(component) = reader.read()? {
            let digest = matches!(component.kind, kind::IMPLICIT_DIGEST | kind::PARAMETERS_DIGEST);
            if component.kind > KIND_MAX || (digest && component.value.len() != 32) {
                return Err(Malformed("a component of a name is invalid"));
            }
        }
        Ok(Self { value })
    }

    /// The components as elements, without the header of the name.
    #[must_use]
    pub fn value(&self) -> &Bytes {
        &self.value
    }

    /// The name as an element.
    #[must_use]
    pub fn to_element(&self) -> Vec<u8> {
        tlv::element(NAME, &self.value)
    }

    pub fn components(&self) -> impl Iterator<Item = Component<'_>> {
        let mut reader = Reader::new(&self.value);
        std::iter::from_fn(move || {
            let element = reader.read().ok()??;
            Some(Component { kind: element.kind, value: element.value })
        })
    }

    /// The number of components.
    #[must_use]
    pub fn len(&self) -> usize {
        self.components().count()
    }

    /// Whether there is no component.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.value.is_empty()
    }

    /// The name with another component.
    #[must_use]
    pub fn with(&self, kind: u32, value: &[u8]) -> Self {
        let mut longer = Vec::with_capacity(self.value.len() + value.len() + 6);
        longer.extend_from_slice(&self.value);
        tlv::put(&mut longer, kind, value);
        Self { value: longer.into() }
    }

    /// The name with another component that has a number.
    #[must_use]
    pub fn with_number(&self, kind: u32, number: u64) -> Self {
        let (bytes, used) = tlv::shortest(number);
        self.with(kind, &bytes[8 - used..])
    }

    /// Whether this name is `prefix` or continues it.
    #[must_use]
    pub fn starts_with(&self, prefix: &Self) -> bool {
        self.value.starts_with(&prefix.value)
    }

    /// The name without its last component, and that component. `None` for the empty name.
    #[must_use]
    pub fn split_last(&self) -> Option<(Self, Component<'_>)> {
        let mut reader = Reader::new(&self.value);
        let mut last = None;
        while let Ok(Some(element)) = reader.read() {
            last = Some(element);
        }
        let last = last?;
        let parent = self.value.slice(..self.value.len() - last.wire.len());
        Some((Self { value: parent }, Component { kind: last.kind, value: last.value }))
    }

    /// The lengths in bytes of all prefixes, from the empty name to this one.
    pub(super) fn prefix_lengths(&self) -> Vec<usize> {
        let mut reader = Reader::new(&self.value);
        let mut lengths = vec![0];
        let mut end = 0;
        while let Ok(Some(element)) = reader.read() {
            end += element.wire.len();
            lengths.push(end);
        }
        lengths
    }
}

impl Borrow<[u8]> for Name {
    fn borrow(&self) -> &[u8] {
        &self.value
    }
}

/// The text is no name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an NDN name: write it like `/example/docker`")]
pub struct NotAName(String);

impl FromStr for Name {
    type Err = NotAName;

    fn from_str(text: &str) -> Result<Self, NotAName> {
        let invalid = || NotAName(text.to_owned());
        let path = text.strip_prefix("ndn:").unwrap_or(text).strip_prefix('/').ok_or_else(invalid)?;
        let mut name = Self::default();
        // A slash at the end is usual.
        let path = path.strip_suffix('/').unwrap_or(path);
        for part in path.split('/').filter(|_| !path.is_empty()) {
            let (kind, value) = component(part).ok_or_else(invalid)?;
            name = name.with(kind, &value);
        }
        Self::decode(name.value).map_err(|_| invalid())
    }
}

/// Reads a component of a URI.
fn component(text: &str) -> Option<(u32, Vec<u8>)> {
    let Some((prefix, rest)) = text.split_once('=') else { return Some((kind::GENERIC, unescape(text)?)) };
    if let Some((_, kind)) = NUMBERED.iter().find(|(name, _)| *name == prefix) {
        let (bytes, used) = tlv::shortest(rest.parse().ok()?);
        return Some((*kind, bytes[8 - used..].to_vec()));
    }
    if let Some((_, kind)) = DIGESTS.iter().find(|(name, _)| *name == prefix) {
        return Some((*kind, hex::decode(rest).ok().filter(|digest| digest.len() == 32)?));
    }
    let kind = prefix.parse().ok().filter(|kind| (1..=KIND_MAX).contains(kind))?;
    Some((kind, unescape(rest)?))
}

/// Three periods are the empty component; more than three stand for three less.
fn unescape(text: &str) -> Option<Vec<u8>> {
    let bytes: Vec<u8> = percent_decode_str(text).collect();
    if !text.bytes().all(|byte| byte == b'.') {
        return Some(bytes);
    }
    text.len().checked_sub(3).map(|periods| vec![b'.'; periods])
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("/");
        }
        self.components().try_for_each(|component| write!(f, "/{component}"))
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Component<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((prefix, _)) = DIGESTS.iter().find(|(_, kind)| *kind == self.kind) {
            return write!(f, "{prefix}={}", hex::encode(self.value));
        }
        let number = tlv::number(self.value).ok();
        let number = number.filter(|number| tlv::shortest(*number).1 == self.value.len());
        let numbered = NUMBERED.iter().find(|(_, kind)| *kind == self.kind);
        if let (Some((prefix, _)), Some(number)) = (numbered, number) {
            return write!(f, "{prefix}={number}");
        }
        if self.kind != kind::GENERIC {
            write!(f, "{}=", self.kind)?;
        }
        if self.value.iter().all(|byte| *byte == b'.') {
            f.write_str("...")?;
        }
        write!(f, "{}", percent_encode(self.value, ESCAPED))
    }
}
