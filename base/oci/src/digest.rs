//! Digests: `algorithm:hex`, which identify content by its bytes (image-spec, descriptor.md, "Digests").

pub mod hasher;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::hex;

pub use hasher::{Hasher, Sha256State};

/// The supported algorithms. Each encodes as lower-case hexadecimal of a fixed length.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Algorithm {
    /// SHA-256, supported by all clients.
    Sha256,
    /// SHA-512.
    Sha512,
    /// BLAKE3 with its default 256-bit output (registered on the image-spec's main branch).
    Blake3,
}

impl Algorithm {
    /// All algorithms, oldest first.
    pub const ALL: [Algorithm; 3] = [Algorithm::Sha256, Algorithm::Sha512, Algorithm::Blake3];

    /// The registered name, which is the part of a digest before the colon.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Algorithm::Sha256 => "sha256",
            Algorithm::Sha512 => "sha512",
            Algorithm::Blake3 => "blake3",
        }
    }

    /// The number of hexadecimal characters after the colon.
    #[must_use]
    pub fn hex_len(self) -> usize {
        match self {
            Algorithm::Sha256 | Algorithm::Blake3 => 64,
            Algorithm::Sha512 => 128,
        }
    }

    /// Parses a registered name.
    ///
    /// # Errors
    /// `InvalidSyntax` if the text cannot be the name of any algorithm, `UnsupportedAlgorithm` for other algorithms.
    pub fn parse(text: &str) -> Result<Self, DigestError> {
        match Self::ALL.into_iter().find(|algorithm| algorithm.as_str() == text) {
            Some(algorithm) => Ok(algorithm),
            None if is_algorithm_name(text) => Err(DigestError::UnsupportedAlgorithm(text.to_owned())),
            None => Err(DigestError::InvalidSyntax),
        }
    }
}

impl std::fmt::Display for Algorithm {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl std::str::FromStr for Algorithm {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text)
    }
}

/// Error messages truncate the names of unknown algorithms to this length. The longest registered one has six
/// characters.
const ALGORITHM_NAME_BYTES_MAX: usize = 32;

/// `component (sep component)*` with `component = [a-z0-9]+` and `sep = [+._-]`.
fn is_algorithm_name(text: &str) -> bool {
    text.len() <= ALGORITHM_NAME_BYTES_MAX
        && text.split(['+', '.', '_', '-']).all(|component| {
            !component.is_empty()
                && component.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
        })
}

/// Why a text is not a supported digest.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DigestError {
    /// Not `algorithm:encoded`, or the encoded part is not lower-case hexadecimal of the algorithm's length.
    #[error("not a digest: expected algorithm:hex, such as sha256 and 64 lower-case hexadecimal digits")]
    InvalidSyntax,
    /// Well formed, but the algorithm is not supported.
    #[error("unsupported digest algorithm {0}: supported are sha256, sha512 and blake3")]
    UnsupportedAlgorithm(String),
}

/// The digest of some content. Two digests are equal if their texts are equal; they are ordered by the bytes of the
/// text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest {
    text: Arc<str>,
    algorithm: Algorithm,
}

impl Digest {
    /// Parses `algorithm:hex` strictly: a supported algorithm, lower-case hexadecimal, the exact length.
    ///
    /// # Errors
    /// As described at [`DigestError`].
    pub fn parse(text: &str) -> Result<Self, DigestError> {
        let (name, encoded) = text.split_once(':').ok_or(DigestError::InvalidSyntax)?;
        let algorithm = Algorithm::parse(name)?;
        if encoded.len() != algorithm.hex_len() || !hex::is_lower_case(encoded) {
            return Err(DigestError::InvalidSyntax);
        }
        Ok(Self { text: text.into(), algorithm })
    }

    /// The digest of `bytes` by `algorithm`.
    #[must_use]
    pub fn of(algorithm: Algorithm, bytes: &[u8]) -> Self {
        let mut hasher = Hasher::new(algorithm);
        hasher.update(bytes);
        hasher.finish()
    }

    /// The SHA-256 digest of `bytes`.
    #[must_use]
    pub fn sha256(bytes: &[u8]) -> Self {
        Self::of(Algorithm::Sha256, bytes)
    }

    /// Whether content with this digest can have `size` bytes. Only the digest of no bytes allows 0.
    #[must_use]
    pub fn allows_size(&self, size: u64) -> bool {
        size > 0 || *self == Self::of(self.algorithm(), &[])
    }

    /// The algorithm, which is the part before the colon.
    #[must_use]
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// The hexadecimal part after the colon.
    #[must_use]
    pub fn hex(&self) -> &str {
        &self.text[self.algorithm.as_str().len() + 1..]
    }

    /// The whole text, `algorithm:hex`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The digest with these raw bytes; `None` if their number does not match `algorithm`.
    #[must_use]
    pub fn from_bytes(algorithm: Algorithm, bytes: &[u8]) -> Option<Self> {
        (bytes.len() * 2 == algorithm.hex_len()).then(|| Self::from_output(algorithm, bytes))
    }

    /// The raw bytes, decoded from the hexadecimal part.
    pub fn bytes(&self) -> impl Iterator<Item = u8> {
        ::hex::decode(self.hex()).expect("a digest holds hexadecimal only").into_iter()
    }

    /// Builds a digest from the raw output of `algorithm`.
    fn from_output(algorithm: Algorithm, output: &[u8]) -> Self {
        debug_assert_eq!(output.len() * 2, algorithm.hex_len(), "output of the wrong length");
        let text = [algorithm.as_str(), ":", &hex::encode(output)].concat();
        Self { text: text.into(), algorithm }
    }
}

crate::text::text_type!(Digest, DigestError);
