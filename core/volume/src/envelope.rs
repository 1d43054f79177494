//! Encodes small files, and the commands that change the catalog (the list of volumes). The encoding has a version,
//! JSON, raw bytes and a checksum.
//!
//! ```text
//! version u8 | bytes of the JSON u32 | JSON | raw bytes | CRC-32 u32 of all before
//! ```

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

const VERSION: u8 = 1;

pub(crate) fn encode<'a>(value: &impl Serialize, raw: impl IntoIterator<Item = &'a Bytes>) -> Bytes {
    let json = serde_json::to_vec(value).expect("these types have string keys and no failing serializer");
    let raw: Vec<&Bytes> = raw.into_iter().collect();
    let mut bytes = Vec::with_capacity(9 + json.len() + raw.iter().map(|part| part.len()).sum::<usize>());
    bytes.push(VERSION);
    bytes.extend_from_slice(&u32::try_from(json.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend_from_slice(&json);
    for part in raw {
        bytes.extend_from_slice(part);
    }
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
    bytes.into()
}

/// Returns the value and the raw bytes; `None` if the input is damaged or comes from a later release.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Option<(T, Bytes)> {
    let (covered, checksum) = bytes.split_last_chunk()?;
    let (length, rest) = covered.strip_prefix(&[VERSION])?.split_first_chunk()?;
    let (json, raw) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    if u32::from_le_bytes(*checksum) != crc32fast::hash(covered) {
        return None;
    }
    Some((serde_json::from_slice(json).ok()?, bytes.slice_ref(raw)))
}
