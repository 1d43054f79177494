//! The compacted form of a volume is a tree: a *root* lists *pages*, a page lists the *chunks* of one GiB, and a chunk
//! has the blocks of one MiB.
//!
//! Blocks, chunks and pages that are all zeros are left out. Integers are little-endian.
//!
//! ```text
//! chunk: "DKC1" | bitmap of 256 blocks | CRC-32 u32 of each block in it | CRC-32 u32 of all before | the blocks
//! ```
//! The checksums let a read verify one block without hashing the chunk.

use std::fmt;

use dockless_oci::{Algorithm, Digest};
use serde::{Deserialize, Serialize};

/// The size of a block in bytes.
pub(crate) const BLOCK: usize = 4096;

/// The number of blocks in a chunk. Smaller chunks mean more files; larger ones make each scattered write cost more.
pub(crate) const CHUNK_BLOCKS: u32 = 256;

/// The number of chunks in a page, which covers one GiB.
pub(crate) const PAGE_CHUNKS: u32 = 1024;

const CHUNK_MAGIC: &[u8; 4] = b"DKC1";
const BITMAP_BYTES: usize = CHUNK_BLOCKS as usize / 8;

/// The maximum length of a chunk's header.
pub(crate) const HEADER_BYTES_MAX: usize = 4 + BITMAP_BYTES + 4 * CHUNK_BLOCKS as usize + 4;

/// The size limit for files of the chunk store. The largest files are the parts of a replicated log of writes, when
/// such a part ends with an append of the maximum size.
pub(crate) const FILE_BYTES_MAX: usize = 4 << 20;

/// The SHA-256 of a file in the chunk store: a chunk, a pack (scattered blocks), a page, or a part of a replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ChunkId(pub(crate) [u8; 32]);

impl ChunkId {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self::from_digest(&Digest::sha256(bytes)).expect("the algorithm is SHA-256")
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        // A file with upper-case letters in its name is not a chunk.
        if text.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return None;
        }
        hex::FromHex::from_hex(text).ok().map(Self)
    }

    pub(crate) fn from_digest(digest: &Digest) -> Option<Self> {
        if digest.algorithm() == Algorithm::Sha256 { Self::parse(digest.hex()) } else { None }
    }

    /// The same hash as the digest of a blob.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::from_bytes(Algorithm::Sha256, &self.0).expect("SHA-256 has 32 bytes")
    }
}

impl fmt::Display for ChunkId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&hex::encode(self.0))
    }
}

impl TryFrom<String> for ChunkId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("not a SHA-256")
    }
}

impl From<ChunkId> for String {
    fn from(id: ChunkId) -> Self {
        id.to_string()
    }
}

/// All blocks of a volume at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Root {
    /// The number and the file of each page, sorted by number. This is not a map, because JSON has no numeric keys.
    pub(crate) pages: Vec<(u32, ChunkId)>,
    /// The total size in bytes of all chunks and packs.
    pub(crate) used: u64,
}

impl Root {
    pub(crate) fn page(&self, number: u32) -> Option<ChunkId> {
        let position = self.pages.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        Some(self.pages[position].1)
    }
}

/// Encodes the blocks of a chunk; `None` if all are zero.
pub(crate) fn encode_chunk(data: &[u8]) -> Option<Vec<u8>> {
    let blocks: Vec<_> = data.chunks(BLOCK).enumerate().filter(|(_, block)| *block != [0; BLOCK]).collect();
    if blocks.is_empty() {
        return None;
    }
    let mut bytes = Vec::with_capacity(HEADER_BYTES_MAX + blocks.len() * BLOCK);
    bytes.extend_from_slice(CHUNK_MAGIC);
    bytes.resize(4 + BITMAP_BYTES, 0);
    for (position, block) in &blocks {
        bytes[4 + position / 8] |= 1 << (position % 8);
        bytes.extend_from_slice(&crc32fast::hash(block).to_le_bytes());
    }
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
    for (_, block) in blocks {
        bytes.extend_from_slice(block);
    }
    Some(bytes)
}

/// The header of a chunk.
pub(crate) struct ChunkHeader {
    /// The position and checksum of each stored block, in order.
    pub(crate) blocks: Vec<(usize, u32)>,
    /// The length of the header, and so the offset of the first stored block.
    pub(crate) bytes: usize,
}

impl ChunkHeader {
    /// Decodes the beginning of a chunk.
    pub(crate) fn decode(chunk: &[u8]) -> Option<Self> {
        let (bitmap, rest) = chunk.strip_prefix(CHUNK_MAGIC)?.split_first_chunk::<BITMAP_BYTES>()?;
        let stored =
            (0..CHUNK_BLOCKS as usize).filter(|position| bitmap[position / 8] >> (position % 8) & 1 == 1);
        let checksums = rest.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word));
        let blocks: Vec<_> = stored.zip(checksums).collect();
        let (covered, rest) = chunk.split_at_checked(4 + BITMAP_BYTES + 4 * blocks.len())?;
        let is_intact = u32::from_le_bytes(*rest.first_chunk()?) == crc32fast::hash(covered);
        is_intact.then_some(Self { blocks, bytes: covered.len() + 4 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_does_not_change() {
        let mut data = vec![0; 10 * BLOCK];
        assert_eq!(encode_chunk(&data), None);
        data[9 * BLOCK] = 1;
        let chunk = encode_chunk(&data).unwrap();
        assert_eq!((&chunk[..6], chunk.len()), (&b"DKC1\0\x02"[..], 44 + BLOCK));
        let header = ChunkHeader::decode(&chunk).unwrap();
        assert_eq!((header.blocks, header.bytes), (vec![(9, crc32fast::hash(&data[9 * BLOCK..]))], 44));
    }

    #[test]
    fn a_cut_or_changed_header_is_refused() {
        let chunk = encode_chunk(&[1; 2 * BLOCK]).unwrap();
        for at in 0..48 {
            let mut changed = chunk.clone();
            changed[at] ^= 4;
            assert!(ChunkHeader::decode(&changed).is_none() && ChunkHeader::decode(&chunk[..at]).is_none());
        }
    }
}
