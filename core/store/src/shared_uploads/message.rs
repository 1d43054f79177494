//! The messages that two nodes exchange when a client continues an upload on a node that does not have it.
//!
//! ```text
//! length u32 | length of the header u32 | header, JSON
//! ```
//! Integers are little-endian. The first length counts all bytes after it. The header is the whole message. The
//! protocol of a cluster includes these messages, so their names and layout must not change.

use std::io;

use dockless_oci::{Algorithm, RepositoryName};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::error::StoreError;
use crate::upload::{UploadId, UploadStatus};

/// The maximum length of a message, which carries little more than an id or the text of an error.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// A request to the node that has an upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UploadRequest {
    /// Appends to the upload. After the response, the requesting node sends length-prefixed pieces. An empty piece
    /// marks the end.
    #[serde(rename = "write_upload")]
    Write {
        /// The upload.
        id: String,
        /// The length that the upload must have before the write; `None` accepts any length.
        at: Option<u64>,
    },
    /// Asks for the bytes of the upload, which follow the response.
    #[serde(rename = "read_upload")]
    Read {
        /// The upload.
        id: String,
    },
    /// Deletes the upload.
    #[serde(rename = "cancel_upload")]
    Cancel {
        /// The upload.
        id: String,
    },
}

impl UploadRequest {
    /// Receives a request.
    ///
    /// # Errors
    /// The connection failed, or the bytes are not a request.
    pub async fn receive(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        receive(stream).await
    }

    /// The upload; `None` if the id is invalid.
    #[must_use]
    pub fn id(&self) -> Option<UploadId> {
        let (Self::Write { id, .. } | Self::Read { id } | Self::Cancel { id }) = self;
        id.parse().ok()
    }
}

/// The response to an [`UploadRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UploadResponse {
    /// The size of the upload; `None` if the responding node does not have the upload.
    Blob {
        size: Option<u64>,
    },
    UploadFailed(UploadProblem),
    Done,
}

pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let header = serde_json::to_vec(message)?;
    let length = u32::try_from(header.len()).map_err(io::Error::other)?;
    stream.write_all(&[&(length + 4).to_le_bytes()[..], &length.to_le_bytes(), &header].concat()).await?;
    stream.flush().await
}

pub(super) async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let length = stream.read_u32_le().await? as usize;
    if !(4..=MESSAGE_BYTES_MAX).contains(&length) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the message has an invalid length"));
    }
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes[4..])?)
}

/// The status of an upload, in the form that nodes exchange. `subject` is the user who began the upload, and `hint` is
/// the digest algorithm that the client announced.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HeldUpload {
    repository: String,
    subject: String,
    offset: u64,
    begun_ms: u64,
    touched_ms: u64,
    hint: Option<String>,
}

/// Why an upload cannot continue. The forwarding node passes the error on to its client.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UploadProblem {
    Unknown,
    /// Another request has taken over the upload.
    Fenced,
    /// The write does not begin at the end of the upload, which has `held` bytes.
    Offset {
        held: u64,
    },
    TooLarge {
        limit: u64,
    },
    DiskFull,
    Other(String),
}

impl From<StoreError> for UploadProblem {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::UploadUnknown => Self::Unknown,
            StoreError::Fenced => Self::Fenced,
            StoreError::OffsetMismatch { held } => Self::Offset { held },
            StoreError::TooLarge { limit } => Self::TooLarge { limit },
            StoreError::DiskFull => Self::DiskFull,
            other => Self::Other(other.to_string()),
        }
    }
}

impl From<UploadProblem> for StoreError {
    fn from(problem: UploadProblem) -> Self {
        match problem {
            UploadProblem::Unknown => Self::UploadUnknown,
            UploadProblem::Fenced => Self::Fenced,
            UploadProblem::Offset { held } => Self::OffsetMismatch { held },
            UploadProblem::TooLarge { limit } => Self::TooLarge { limit },
            // Do not return `DiskFull`, because that error would blame the disk of this node.
            UploadProblem::DiskFull => Self::Refused(
                "the disk of the registry is full on the member where this upload began: `dockless du` there shows what \
                 takes the space"
                    .to_owned(),
            ),
            UploadProblem::Other(why) => Self::Io(why),
        }
    }
}

impl From<UploadStatus> for HeldUpload {
    fn from(status: UploadStatus) -> Self {
        Self {
            repository: status.repository.to_string(),
            subject: status.subject,
            offset: status.offset,
            begun_ms: status.begun_ms,
            touched_ms: status.touched_ms,
            hint: status.hint.map(|hint| hint.as_str().to_owned()),
        }
    }
}

impl HeldUpload {
    /// Converts this to a status; `None` if another release sent a repository name that this release cannot parse.
    #[must_use]
    pub fn status(self, id: &UploadId) -> Option<UploadStatus> {
        Some(UploadStatus {
            id: id.clone(),
            repository: RepositoryName::parse(&self.repository).ok()?,
            subject: self.subject,
            offset: self.offset,
            begun_ms: self.begun_ms,
            touched_ms: self.touched_ms,
            hint: self.hint.and_then(|hint| Algorithm::parse(&hint).ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_have_the_bytes_of_earlier_releases() {
        let request = UploadRequest::Write { id: "a".to_owned(), at: Some(5) };
        let mut bytes = Vec::new();
        send(&mut bytes, &request).await.unwrap();
        assert_eq!(bytes, b"\x26\0\0\0\x22\0\0\0{\"write_upload\":{\"id\":\"a\",\"at\":5}}");
        assert_eq!(UploadRequest::receive(&mut &bytes[..]).await.unwrap(), request);
        let response = UploadResponse::UploadFailed(UploadProblem::Offset { held: 3 });
        assert_eq!(serde_json::to_string(&response).unwrap(), r#"{"upload_failed":{"offset":{"held":3}}}"#);
    }

    #[tokio::test]
    async fn invalid_messages_are_refused() {
        for bytes in [&[255, 255, 255, 255][..], &[2, 0, 0, 0, 1, 2], &[6, 0, 0, 0, 2, 0, 0, 0, b'[', b']']] {
            assert!(UploadRequest::receive(&mut &*bytes).await.is_err(), "{bytes:?}");
        }
    }
}
