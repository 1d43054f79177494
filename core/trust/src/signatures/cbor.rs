//! The part of CBOR (RFC 8949) that COSE envelopes use: items of definite length. Tags are skipped.

/// The maximum nesting depth. A COSE envelope has three levels.
const DEPTH_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Item<'a> {
    Integer(i64),
    Bytes(&'a [u8]),
    Text(&'a str),
    Array(Vec<Item<'a>>),
    Map(Vec<(Item<'a>, Item<'a>)>),
    /// A boolean, null or a float.
    Other,
}

impl<'a> Item<'a> {
    pub(super) fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let value = Self::read(&mut bytes, DEPTH_MAX)?;
        bytes.is_empty().then_some(value)
    }

    fn read(input: &mut &'a [u8], depth: usize) -> Option<Self> {
        let head = *input.split_off_first()?;
        let depth = depth.checked_sub(1)?;
        // The low five bits hold the item's argument (a value, length or count), or select how many of the following
        // bytes hold it. The high three bits are the major type.
        let argument = match head & 31 {
            small @ 0..24 => u64::from(small),
            size @ 24..28 => {
                let digits = input.split_off(..1usize << (size - 24))?;
                digits.iter().fold(0, |number, &digit| number << 8 | u64::from(digit))
            }
            _ => return None,
        };
        let mut item = || Self::read(input, depth);
        Some(match head >> 5 {
            0 => Self::Integer(argument.try_into().ok()?),
            1 => Self::Integer(-1 - i64::try_from(argument).ok()?),
            4 => Self::Array((0..argument).map(|_| item()).collect::<Option<_>>()?),
            5 => Self::Map((0..argument).map(|_| Some((item()?, item()?))).collect::<Option<_>>()?),
            // A tag is skipped in favour of the item that follows it.
            6 => item()?,
            2 => Self::Bytes(input.split_off(..usize::try_from(argument).ok()?)?),
            3 => Self::Text(str::from_utf8(input.split_off(..usize::try_from(argument).ok()?)?).ok()?),
            _ => Self::Other,
        })
    }

    /// The value of a key in a map.
    pub(super) fn get(&self, key: &Item<'_>) -> Option<&Self> {
        let Self::Map(entries) = self else { return None };
        entries.iter().find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// The items of an array, or else this item alone.
    pub(super) fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { std::slice::from_ref(self) }
    }

    pub(super) fn bytes(&self) -> Option<&'a [u8]> {
        if let Self::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    pub(super) fn text(&self) -> Option<&'a str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }
}

/// Encodes a CBOR byte string, with the shortest header for its length.
pub(super) fn encode_bytes(bytes: &[u8]) -> Vec<u8> {
    let head = match bytes.len() {
        length @ 0..24 => vec![0x40 | length as u8],
        length @ 24..256 => vec![0x58, length as u8],
        length @ 256..65_536 => [&[0x59][..], &(length as u16).to_be_bytes()].concat(),
        length => [&[0x5a][..], &(length as u32).to_be_bytes()].concat(),
    };
    [&head, bytes].concat()
}
