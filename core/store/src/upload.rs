//! Uploads: their ids, their status and the trait that writes them.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use dockless_oci::digest::Algorithm;
use dockless_oci::name::RepositoryName;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Entropy, async_trait};

use crate::error::StoreError;

/// The number of random bytes in an [`UploadId`]: enough that the id cannot be guessed.
const ID_BYTES: usize = 16;

/// The id of an upload: 32 lower-case hexadecimal digits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UploadId(Box<str>);

/// The text is not an [`UploadId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an upload id is 32 lower-case hex digits")]
pub struct UploadIdError;

impl UploadId {
    /// A new id that cannot be guessed.
    #[must_use]
    pub fn random(entropy: &dyn Entropy) -> Self {
        Self(hex_id(entropy, ID_BYTES).into())
    }

    /// The 32 digits.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for UploadId {
    type Err = UploadIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid =
            text.len() == ID_BYTES * 2 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if is_valid { Ok(Self(text.into())) } else { Err(UploadIdError) }
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for UploadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The properties of a new upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewUpload {
    pub repository: RepositoryName,
    /// The name of the user who began the upload; at most 1,024 bytes ([`BlobStore::begin`](crate::BlobStore::begin)
    /// refuses more).
    pub subject: String,
    /// The algorithm of the final digest, if the client named it: that digest is then computed during the upload.
    /// SHA-256 is always computed.
    pub hint: Option<Algorithm>,
    /// Whether a client may resume the upload after a crash. If so, the data is synced periodically, which takes time.
    pub resumable: bool,
}

/// The maximum length of the user name in bytes: four times the limit for names in the password file.
pub(crate) const SUBJECT_BYTES_MAX: usize = 1024;

impl NewUpload {
    /// The status of this upload at its beginning.
    pub(crate) fn status(self, id: UploadId, now_ms: u64) -> Result<UploadStatus, StoreError> {
        let Self { repository, subject, hint, .. } = self;
        if subject.len() > SUBJECT_BYTES_MAX {
            return Err(StoreError::Io(format!(
                "the user name of the upload is longer than {SUBJECT_BYTES_MAX} bytes"
            )));
        }
        Ok(UploadStatus { id, repository, subject, offset: 0, begun_ms: now_ms, touched_ms: now_ms, hint })
    }
}

/// The status of an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadStatus {
    pub id: UploadId,
    pub repository: RepositoryName,
    /// The user who began it.
    pub subject: String,
    /// Bytes received so far, which is where the next request continues.
    pub offset: u64,
    /// When it began, in milliseconds since 1970.
    pub begun_ms: u64,
    /// When it last received bytes, in milliseconds since 1970.
    pub touched_ms: u64,
    /// As in [`NewUpload::hint`].
    pub hint: Option<Algorithm>,
}

/// What happens to the bytes of an upload next, which decides how they are best written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NextUse {
    /// They are stored.
    #[default]
    Stored,
    /// They are stored, and clients read them meanwhile.
    Followed,
    /// Clients read them, and then the upload is probably cancelled.
    Discarded,
}

/// Writes the body of one request to an upload.
///
/// If it is dropped without [`UploadWriter::close`], what was written is kept, so that the client can resume.
#[async_trait]
pub trait UploadWriter: Send {
    /// A hint that changes only the speed.
    fn expect(&mut self, _next_use: NextUse) {}

    /// Accepts bytes, and buffers them until a write is worthwhile. Waits while the buffer is full.
    ///
    /// # Errors
    /// [`StoreError::Fenced`] (another request has taken over the upload), [`StoreError::TooLarge`] (none of `bytes`
    /// are accepted), [`StoreError::DiskFull`], [`StoreError::Io`]. After any error except `TooLarge`, the writer
    /// accepts nothing more.
    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError>;

    /// Writes the buffered bytes and returns the size of the upload. The bytes survive the end of this process, but
    /// after a power failure the upload may be shorter.
    ///
    /// # Errors
    /// As [`UploadWriter::write`].
    async fn close(self: Box<Self>) -> Result<u64, StoreError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_32_lower_case_hex_digits_are_an_id() {
        let id = "0123456789abcdef0123456789abcdef";
        assert_eq!(id.parse::<UploadId>().unwrap().as_str(), id);
        for bad in [
            "",
            "..",
            "0123456789ABCDEF0123456789abcdef",
            &id[1..],
            &format!("{id}0"),
            "../4567890123456789012345678901/",
        ] {
            assert!(bad.parse::<UploadId>().is_err(), "{bad}");
        }
    }
}
