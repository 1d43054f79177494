//! The TLV encoding: each element has a type, a length and a value.

use bytes::{Bytes, BytesMut};

use super::PACKET_BYTES_MAX;

/// The bytes are no valid packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed NDN packet: {0}")]
pub struct Malformed(pub &'static str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Element<'a> {
    /// Its type.
    pub kind: u32,
    pub value: &'a [u8],
    /// The whole element with type and length.
    pub wire: &'a [u8],
}

impl Element<'_> {
    /// The value as a `NonNegativeInteger`.
    ///
    /// # Errors
    /// If it has not 1, 2, 4 or 8 bytes.
    pub fn number(&self) -> Result<u64, Malformed> {
        number(self.value)
    }
}

/// Reads a `NonNegativeInteger`, which need not be the shortest encoding.
pub(super) fn number(value: &[u8]) -> Result<u64, Malformed> {
    match value.len() {
        1 | 2 | 4 | 8 => Ok(value.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))),
        _ => Err(Malformed("an integer is not 1, 2, 4 or 8 bytes long")),
    }
}

/// Reads elements one after another.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads the elements in `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The next element; `None` at the end.
    ///
    /// # Errors
    /// If the rest is no element.
    pub fn read(&mut self) -> Result<Option<Element<'a>>, Malformed> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let truncated = Malformed("an element is longer than the one that contains it");
        let (kind, header, length) = header(self.rest)?.ok_or(truncated)?;
        let end = usize::try_from(length).ok().and_then(|length| header.checked_add(length));
        let end = end.filter(|end| *end <= self.rest.len()).ok_or(truncated)?;
        let (wire, rest) = self.rest.split_at(end);
        self.rest = rest;
        Ok(Some(Element { kind, value: &wire[header..], wire }))
    }
}

/// Reads the elements of a packet, which have a fixed order. Unknown, repeated and misplaced elements are skipped, unless
/// their type says that they are critical: odd, or at most 31.
#[derive(Clone, Debug)]
pub(super) struct Fields<'a> {
    reader: Reader<'a>,
    order: &'static [u32],
}

impl<'a> Fields<'a> {
    pub(super) fn new(bytes: &'a [u8], order: &'static [u32]) -> Self {
        Self { reader: Reader::new(bytes), order }
    }

    pub(super) fn read(&mut self) -> Result<Option<Element<'a>>, Malformed> {
        while let Some(element) = self.reader.read()? {
            if let Some(at) = self.order.iter().position(|kind| *kind == element.kind) {
                self.order = &self.order[at + 1..];
                return Ok(Some(element));
            }
            if element.kind <= 31 || element.kind % 2 == 1 {
                return Err(Malformed("a critical element is unknown or misplaced"));
            }
        }
        Ok(None)
    }
}

/// The type, the length of the header and the length of the value; `None` if more bytes are needed.
fn header(bytes: &[u8]) -> Result<Option<(u32, usize, u64)>, Malformed> {
    let Some((kind, kind_bytes)) = variable(bytes)? else { return Ok(None) };
    let kind = u32::try_from(kind).map_err(|_| Malformed("a type is too large"))?;
    if kind == 0 {
        return Err(Malformed("a type is 0"));
    }
    let Some((length, length_bytes)) = variable(&bytes[kind_bytes..])? else { return Ok(None) };
    Ok(Some((kind, kind_bytes + length_bytes, length)))
}

/// A VAR-NUMBER and its length; `None` if more bytes are needed.
fn variable(bytes: &[u8]) -> Result<Option<(u64, usize)>, Malformed> {
    let Some(first) = bytes.first() else { return Ok(None) };
    let (length, least) = match first {
        253 => (2, 253),
        254 => (4, 1 << 16),
        255 => (8, 1 << 32),
        _ => return Ok(Some((u64::from(*first), 1))),
    };
    let Some(number) = bytes.get(1..=length) else { return Ok(None) };
    let number = self::number(number)?;
    if number < least {
        return Err(Malformed("a type or length is not in its shortest form"));
    }
    Ok(Some((number, length + 1)))
}

/// Takes the next packet out of a stream; `None` if it is not complete yet.
///
/// # Errors
/// The stream cannot be continued: it has no packets, or one longer than [`PACKET_BYTES_MAX`].
pub fn next_packet(buffer: &mut BytesMut) -> Result<Option<Bytes>, Malformed> {
    let Some((_, header, length)) = header(buffer)? else { return Ok(None) };
    if length > (PACKET_BYTES_MAX - header) as u64 {
        return Err(Malformed("a packet is longer than 8800 bytes"));
    }
    let end = header + usize::try_from(length).unwrap_or(PACKET_BYTES_MAX);
    Ok((buffer.len() >= end).then(|| buffer.split_to(end).freeze()))
}

/// Writes type and length of an element whose value follows.
pub fn put_header(out: &mut Vec<u8>, kind: u32, length: usize) {
    put_variable(out, u64::from(kind));
    put_variable(out, length as u64);
}

/// Writes an element.
pub fn put(out: &mut Vec<u8>, kind: u32, value: &[u8]) {
    put_header(out, kind, value.len());
    out.extend_from_slice(value);
}

/// Writes an element with a `NonNegativeInteger`.
pub fn put_number(out: &mut Vec<u8>, kind: u32, number: u64) {
    let (bytes, used) = shortest(number);
    put(out, kind, &bytes[8 - used..]);
}

/// An element as bytes.
#[must_use]
pub fn element(kind: u32, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 10);
    put(&mut out, kind, value);
    out
}

/// A number in network order, and how many of the last bytes its shortest `NonNegativeInteger` has.
pub(super) fn shortest(number: u64) -> ([u8; 8], usize) {
    let used = match number {
        0..=0xFF => 1,
        0x100..=0xFFFF => 2,
        0x1_0000..=0xFFFF_FFFF => 4,
        _ => 8,
    };
    (number.to_be_bytes(), used)
}

fn put_variable(out: &mut Vec<u8>, number: u64) {
    let bytes = number.to_be_bytes();
    match number {
        0..=252 => out.push(bytes[7]),
        253..=0xFFFF => {
            out.push(253);
            out.extend_from_slice(&bytes[6..]);
        }
        0x1_0000..=0xFFFF_FFFF => {
            out.push(254);
            out.extend_from_slice(&bytes[4..]);
        }
        _ => {
            out.push(255);
            out.extend_from_slice(&bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shortest_header_is_accepted() {
        for bad in [&[253, 0, 252, 0][..], &[8, 253, 0, 1, 7], &[0, 0], &[255, 0, 0, 0, 1, 0, 0, 0, 0, 0]] {
            assert!(Reader::new(bad).read().is_err(), "{bad:?}");
        }
        let long = element(300, &[7; 260]);
        assert_eq!(&long[..6], [253, 1, 44, 253, 1, 4]);
        let read = Reader::new(&long).read().unwrap().unwrap();
        assert_eq!((read.kind, read.value.len(), read.wire.len()), (300, 260, 266));
    }

    #[test]
    fn a_stream_is_cut_into_packets_at_any_boundary() {
        let packets = [element(5, b"one"), element(6, &[1; 300]), element(100, b"")];
        let stream = packets.concat();
        for step in 1..stream.len() {
            let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
            for chunk in stream.chunks(step) {
                buffer.extend_from_slice(chunk);
                while let Some(packet) = next_packet(&mut buffer).unwrap() {
                    found.push(packet.to_vec());
                }
            }
            assert_eq!(found, packets, "chunks of {step}");
        }
        let mut endless = BytesMut::from(&[6, 254, 0, 1, 0, 0][..]);
        assert!(next_packet(&mut endless).is_err());
    }
}
