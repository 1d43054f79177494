//! Names of blobs, compatible with "Docker Registry over NDN": prefix, repository, digest, segment.

use std::time::Duration;

use bytes::Bytes;

use super::data::DataFields;
use super::name::{Name, kind};
use super::signature::Signer;

/// Bytes of content in a segment, but the last. Another size makes other content of the same names, so caches mix them up.
pub const SEGMENT_BYTES_DEFAULT: usize = 7777;

/// The largest segment that leaves 1000 bytes of a packet for its name, its signature and link headers.
pub const SEGMENT_BYTES_MAX: usize = 7800;

/// How long caches may answer with a segment when fresh Data is asked for. The content of a digest never changes.
const FRESHNESS: Duration = Duration::from_hours(24);

/// A blob in a repository.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct BlobName {
    /// The repository; slashes are part of its one component.
    pub repository: String,
    /// The SHA-256.
    pub sha256: [u8; 32],
}

impl BlobName {
    /// The name of the blob below `prefix`. Its segments have one component more.
    #[must_use]
    pub fn below(&self, prefix: &Name) -> Name {
        prefix.with(kind::GENERIC, self.repository.as_bytes()).with(kind::GENERIC, &self.sha256)
    }

    /// Reads the name of a segment below `prefix`; `None` if it is none.
    #[must_use]
    pub fn read(prefix: &Name, name: &Name) -> Option<(Self, u64)> {
        let rest = name.value().strip_prefix(&prefix.value()[..])?;
        let rest = Name::decode(name.value().slice_ref(rest)).ok()?;
        let mut parts = rest.components();
        let (repository, digest, segment) = (parts.next()?, parts.next()?, parts.next()?.segment()?);
        if parts.next().is_some() || repository.kind != kind::GENERIC || digest.kind != kind::GENERIC {
            return None;
        }
        let repository = String::from_utf8(repository.value.to_vec()).ok()?;
        Some((Self { repository, sha256: digest.value.try_into().ok()? }, segment))
    }
}

/// The number of segments of a blob. An empty one has one empty segment.
#[must_use]
pub fn segments(total: u64, segment_bytes: usize) -> u64 {
    total.div_ceil(segment_bytes as u64).max(1)
}

/// Makes the packet of a segment. `total` is the size of the blob.
#[must_use]
pub fn segment(name: &Name, content: &[u8], total: u64, segment_bytes: usize, signer: &Signer) -> Bytes {
    let final_segment = Some(segments(total, segment_bytes) - 1);
    DataFields { freshness: FRESHNESS, final_segment, ..DataFields::default() }.encode(name, content, signer)
}
